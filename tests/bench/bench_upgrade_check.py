"""What an upgrade check reads of a member that runs and is written to, over ssh, against what people do by hand.

- *ours*: the member list, the newest raft snapshot and the log, as `etcd-dr upgrade check` reads them on a node: first with a new connection,
  then over the one that is open. *the command* is all of `etcd-dr upgrade check` for that one member, with its start.
- *by hand*: `etcdutl check v2store` over ssh where that program has it (3.5.30 and newer patches), which reads no member list; and the
  directory as a tar archive, which is what there is elsewhere.

All are made in turns, beside a client that writes all the time; the node is this machine, behind a real sshd. Target: less than a second.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_upgrade_check.py [--log-mb 300] [--rounds 7] [--smallest]
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.platforms import open_nodes
from etcd_dr.adapters.platforms.member_files import read_member_records
from etcd_dr.config.connections import ControlPlaneSection
from real.peers.control_planes import Plane, systemd_plane
from real.peers.load_writer import LoadWriter
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster, preferred_etcd_binaries
from real.peers.sshd import find_sshd, why_not

TARGET_SECONDS = 1.0
VALUE_BYTES = 250_000
SECONDS = 60.0
OURS, OPEN, COMMAND, UTILITY, COPY = (
    "ours, with a new connection",
    "ours, over an open one",
    "etcd-dr upgrade check",
    "etcdutl check v2store",
    "the directory as tar",
)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--log-mb", type=int, default=300)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--smallest", action="store_true", help="one round on a small log, to see that all of it runs")
    options = parser.parse_args()
    log_mb, rounds = (5, 1) if options.smallest else (options.log_mb, options.rounds)
    program, obstacle = find_sshd(os.environ), why_not(os.environ)
    if program is None or obstacle:
        print(f"not measured: {obstacle}")
        return 0
    binaries = preferred_etcd_binaries(os.environ)
    settings = ClusterSettings(size=1, quota_bytes=4 << 30)
    with (
        tempfile.TemporaryDirectory(prefix="check-") as directory,
        LocalCluster(Path(directory) / "cluster", binaries=binaries, settings=settings) as cluster,
        systemd_plane(cluster, program) as plane,
    ):
        with cluster.gateway() as gateway:
            for number in range(log_mb * 1_000_000 // VALUE_BYTES):
                gateway.put_through(b"/filling/%d" % (number % 100), os.urandom(VALUE_BYTES))
        with LoadWriter(cluster, seed=1) as load:
            load.wait_for(50)
            found = measure(ways(plane, binaries, Path(directory)), rounds=rounds)
        written = sum(path.stat().st_size for path in cluster.members[0].data_dir.rglob("*.wal"))
    print("\n".join(table(found, log_mb=written // 1_000_000)))
    return 0


def ways(plane: Plane, binaries: EtcdBinaries, directory: Path) -> Mapping[str, Callable[[], object]]:
    """Return everything that is measured, by its row."""
    [member], [node] = plane.cluster.members, plane.control.nodes
    section = ControlPlaneSection.model_validate(plane.section())
    config = directory / "etcd-dr.yaml"
    tls = plane.cluster.client_tls
    etcd = {"endpoints": [member.endpoint], "cacert": str(tls.ca), "cert": str(tls.certificate), "key": str(tls.key)}
    cluster = {"name": "bench", "store": "here", "etcd": etcd, "control_plane": plane.section()}
    (directory / "store").mkdir()
    stores = [{"name": "here", "directory": {"path": str(directory / "store")}}]
    config.write_text(json.dumps({"clusters": [cluster], "stores": stores, "encryption": {"enabled": False}}))

    def read_anew() -> None:
        opened = open_nodes(section, CancellationSwitch())
        try:
            read(opened.nodes[0])
        finally:
            opened.close()

    def read(chosen: object = node) -> None:
        files = chosen.member_files(deadline=SECONDS)  # type: ignore[attr-defined]
        records = read_member_records(files, member_id=1)  # a look at the directory told it before
        assert not records.read_errors, records.read_errors

    def check() -> None:
        command = [Path(sys.executable).with_name("etcd-dr"), "--config", config, "upgrade", "check", "--to", "3.6"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert "SETTINGS" in done.stdout, done.stderr
        assert "not looked at" not in done.stdout, done.stdout

    login = ["ssh", "-F", str(section.ssh.config_file), member.name]

    def by_hand(command: str) -> None:
        subprocess.run([*login, command], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=True)

    found: dict[str, Callable[[], object]] = {OURS: read_anew, OPEN: read, COMMAND: check}
    utility = binaries.etcdutl
    if utility and not subprocess.run([utility, "check", "--help"], capture_output=True, check=False).returncode:
        found[UTILITY] = lambda: by_hand(f"{utility} check v2store --data-dir={member.data_dir}")
    # GNU tar ends with 1 where a file changed while it was read.
    found[COPY] = lambda: by_hand(f"tar cf - {member.data_dir} || [ $? = 1 ]")
    return found


def measure(asked: Mapping[str, Callable[[], object]], *, rounds: int) -> Mapping[str, list[float]]:
    """Return the seconds of each way; they are taken in turns."""
    found: dict[str, list[float]] = {name: [] for name in asked}
    for _ in range(rounds):
        for name, way in asked.items():
            begun = time.perf_counter()
            way()
            found[name].append(time.perf_counter() - begun)
    return found


def table(found: Mapping[str, list[float]], *, log_mb: int) -> list[str]:
    median = {name: statistics.median(seconds) for name, seconds in found.items()}
    lines = [f"a log of {log_mb} MB", "| way | median s | slowest s | ours is |", "| --- | ---: | ---: | ---: |"]
    lines += [
        f"| {name} | {median[name]:.2f} | {max(seconds):.2f} | {median[OURS] / median[name]:.2f} |"
        for name, seconds in found.items()
    ]
    return [*lines, f"Target: {TARGET_SECONDS:.0f} s for ours."]


if __name__ == "__main__":
    raise SystemExit(main())
