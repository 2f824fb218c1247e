"""Measures a restore of three destroyed kubeadm machines on blank machines.

The baseline is `kubeadm init` and two `kubeadm join` commands on machines that already have the images. It creates an
empty cluster, and includes no download, verification or snapshot. All machines share this machine's CPUs. Run
`make tools SUITE=cluster` first.

The time until the cluster is recovered runs from the start of the command to the end of the last step. The entire
command also waits for the workloads, which the baseline does not have. Each restore prints its timeline to stderr.

etcd-dr waits for connections to the lost machines to fail, because one that returns may have newer data. It probes them
at the start, before the switch, during the verification and at the end. Each probe must see the state at its own point
in the recovery, so the probes cannot be combined.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_new_machines.py [--cases 1 2 3] [--smallest]
"""

from __future__ import annotations

import argparse
import compileall
import json
import os
import sys
import tempfile
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from real.kubeadm.fixtures import kubeadm_skip_reason
from real.kubeadm.machines import Network
from real.kubeadm.production import ProductionSite
from real.kubeadm.sites import CREDENTIALS, STORE_FLAG
from real.kubeadm.store import ExternalS3Server
from real.kubeadm.user import User
from real.peers.local_cluster import preferred_etcd_binaries
from real.programs import locate_program
from tools import kubeadm
from tools.image_archive import build_archive_from_checkout

NODES = 3
# The label, the numbers of the new addresses, and whether packets to the old addresses are dropped without an error.
_CASES = (
    ("old addresses", (1, 2, 3), False),
    ("new addresses, no route to the old ones", (7, 8, 9), False),
    ("new addresses, the old ones drop packets", (1, 2, 3), True),
)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--smallest", action="store_true", help="run with one node as a smoke test")
    parser.add_argument("--cases", type=int, nargs="+", default=[1, 2, 3], help="the rows of the table to measure")
    options = parser.parse_args()
    kit = kubeadm.find(os.environ)
    skip_reason = kubeadm_skip_reason()
    zstd = locate_program("zstd")
    if kit is None or skip_reason or zstd is None:
        print(f"not measured: {skip_reason or 'zstd is not installed: run `make tools`'}")
        return 0

    compileall.compile_dir(Path(__file__).parents[2] / "operator", quiet=1)  # A release includes its bytecode.
    etcd = preferred_etcd_binaries(os.environ)
    programs = [path for path in (etcd.etcd, etcd.etcdctl, etcd.etcdutl) if path is not None]
    with (
        tempfile.TemporaryDirectory(prefix="etcd-dr-bench-", ignore_cleanup_errors=True) as directory,
        Network(Path(directory)) as network,
        ExternalS3Server(network.directory / "store", network) as store,
    ):
        release = Path(tempfile.mkdtemp(dir=directory))
        archive = build_archive_from_checkout(release, environ=os.environ, etcd=programs)
        site = ProductionSite(network, store, kit=kit, archive=archive, zstd=zstd)
        with site.cleanup:
            site.create(1 if options.smallest else NODES, etcd)
            user = site.save_snapshot()
            print("| new machines at | kubeadm s | steps s | ratio | recovered s | ratio | entire command s | ratio |")
            print("| --- |" + " ---: |" * 7)
            for label, numbers, drops_packets in (_CASES[case - 1] for case in options.cases):
                times = measure_restore(site, user, numbers, drops_packets=drops_packets)
                cells = (f"{seconds:.1f} | {seconds / site.kubeadm_seconds:.2f}" for seconds in times)
                print(f"| {label} | {site.kubeadm_seconds:.1f} | {' | '.join(cells)} |", flush=True)
    return 0


def measure_restore(
    site: ProductionSite, user: User, numbers: Sequence[int], *, drops_packets: bool
) -> tuple[float, float, float]:
    """Replace all machines. Return the seconds of the steps, until the recovery, and of the entire command."""
    names = [machine.name for machine in site.machines]
    old_addresses = [machine.address for machine in site.machines]
    flags = site.replace_machines(names, dict(zip(names, numbers, strict=False)))
    user.machine.run("ip", "neighbor", "flush", "all")
    for address in old_addresses if drops_packets else ():  # No machine has this MAC address.
        user.machine.run("ip", "neighbor", "replace", address, "lladdr", "02:00:00:00:ff:ff", "dev", "eth0")
    started_at = datetime.now(UTC)
    result = user.run_in_terminal(f"{CREDENTIALS}\netcd-dr restore {STORE_FLAG} --identity etcd-dr.key {flags}")
    seconds = (datetime.now(UTC) - started_at).total_seconds()
    if result.status != 0:
        raise SystemExit(result.output)
    site.assert_works()
    report = json.loads(max(user.home.glob(".local/state/etcd-dr/prod/recoveries/*/report.json")).read_text())
    begun, ended = (
        (datetime.fromisoformat(report[key]) - started_at).total_seconds() for key in ("begun_at", "ended_at")
    )
    phases = (f"{phase['title']} {phase['seconds']:.1f}" for phase in report["phases"])
    print(f"planning and checks {begun:.1f}", *phases, sep=", ", file=sys.stderr)
    return ended - begun, ended, seconds


if __name__ == "__main__":
    sys.exit(main())
