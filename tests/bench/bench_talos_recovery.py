"""Compares `recover run` with the manual procedure after two of three Talos nodes lose their disks.

The nodes are simulated by `tests/real/peers/talos` with realistic delays, and the control plane's endpoints include a
load balancer. The manual procedure follows the Talos documentation: take a snapshot of the survivor, reset it, upload
the snapshot and bootstrap it. It is timed until all three members vote, without time for typing or reading. etcd-dr
also copies the data, compares the members and takes a snapshot.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_talos_recovery.py [--smallest]
"""

from __future__ import annotations

import argparse
import json
import os
import re
import tempfile
import time
from pathlib import Path
from typing import Any

from grpclib import GRPCError

from etcd_dr.adapters.talos.proto import machine_pb2
from real.peers.local_cluster import preferred_etcd_binaries
from real.peers.talos import TalosSimulator
from real.peers.talos.client import reset_request
from real.peers.talos.settings import REAL_TIMINGS, TalosSettings, Timings
from real.programs import locate_program
from real.talos_harness import TalosHarness

_TIMEOUT_SECONDS = 900.0


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--smallest", action="store_true", help="run with short delays as a smoke test (the times are not meaningful)"
    )
    pace = Timings() if parser.parse_args().smallest else REAL_TIMINGS
    with tempfile.TemporaryDirectory(prefix="bench-talos-recovery-") as scratch:
        directory = Path(scratch)
        manual = _measure_manual(directory / "manual", pace)
        talos_only = _measure_recovery(directory / "talos-only", pace, has_etcd_access=False)
        with_etcd = _measure_recovery(directory / "with-etcd", pace, has_etcd_access=True)
    print("| step | seconds with `talos` | seconds with `talos` and `etcd` |\n| --- | ---: | ---: |")
    for step, seconds in talos_only.items():
        print(f"| {step} | {seconds:.1f} | {with_etcd.get(step, 0.0):.1f} |")
    total = sum(talos_only.values())
    total_with_etcd = sum(with_etcd.values())
    print(f"| **total** | **{total:.0f}** | **{total_with_etcd:.0f}** |")
    print(
        f"\nManual procedure: {manual:.0f} s. Ratio: {total / manual:.2f}, or {total_with_etcd / manual:.2f} with etcd access."
    )


def _create_simulator(directory: Path, pace: Timings) -> TalosSimulator:
    directory.mkdir()
    binaries = preferred_etcd_binaries(os.environ)
    talosctl = locate_program("talosctl")
    if talosctl is None:
        raise SystemExit("talosctl is not installed: add it to PATH, or run `make tools`")
    settings = TalosSettings(binaries, talosctl, timings=pace, load_balancer=True)
    return TalosSimulator(directory / "double", settings=settings)


def _measure_manual(directory: Path, pace: Timings) -> float:
    """Return the seconds from the snapshot of the survivor until all members are voters."""
    with _create_simulator(directory, pace) as simulator:
        survivor, *lost = simulator.machines
        TalosHarness(simulator, directory).wipe(*lost)
        caller = simulator.client(survivor)
        started = time.monotonic()
        snapshot = caller.download("EtcdSnapshot")
        caller.call("Reset", reset_request("EPHEMERAL"))
        simulator.wait_until(lambda: survivor.node.etcd_directory_is_empty, deadline_seconds=_TIMEOUT_SECONDS)
        simulator.wait_for_state(survivor, "Preparing", deadline_seconds=_TIMEOUT_SECONDS)
        caller.upload(snapshot)
        caller.call("Bootstrap", machine_pb2.BootstrapRequest(recover_etcd=True))
        while not _all_vote(simulator):
            time.sleep(0.1)
        return time.monotonic() - started


def _all_vote(simulator: TalosSimulator) -> bool:
    try:
        members = simulator.members()
    except (GRPCError, OSError):  # etcd is not serving requests yet.
        return False
    return len(members) == len(simulator.machines) and not any(member.isLearner for member in members)


def _measure_recovery(directory: Path, pace: Timings, *, has_etcd_access: bool) -> dict[str, float]:
    """Return the total seconds for each kind of recovery step."""
    with _create_simulator(directory, pace) as simulator:
        harness = TalosHarness(
            simulator, directory, cluster={"etcd": _etcd_settings(simulator)} if has_etcd_access else {}
        )
        harness.save_snapshot()
        simulator.put(b"/newer", b"than the snapshot")  # Make the survivor the best recovery source.
        harness.wipe(*simulator.machines[1:])
        harness.plan()
        result = harness.run_plan()
        assert result.status == 0, result.err
        journal = sorted(directory.glob("store/v1/prod/recoveries/*/journal/*.json"))
        entries: list[dict[str, Any]] = [json.loads(path.read_text()) for path in journal]
    steps: dict[str, float] = {}
    for entry in entries:
        if entry["kind"] == "done":
            kind = re.sub(r"^\d+-|-(talos-\d+|[\d.]+)$", "", entry["step"])
            steps[kind] = steps.get(kind, 0.0) + (entry.get("seconds") or 0.0)
    return steps


def _etcd_settings(simulator: TalosSimulator) -> dict[str, Any]:
    tls = simulator.etcd_tls
    files = {"cacert": str(tls.ca), "cert": str(tls.certificate), "key": str(tls.key)}
    return {"endpoints": list(simulator.etcd_endpoints), **files}


if __name__ == "__main__":
    main()
