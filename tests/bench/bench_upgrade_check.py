"""Compares `etcd-dr upgrade check` with manual checks of one running member over ssh.

- Read files: reads the member list, the newest raft snapshot and the write-ahead log as etcd-dr does, with a new
  connection and with an open one.
- `etcd-dr upgrade check`: runs the entire command, including startup.
- `etcdutl check v2store`: does not read the member list, and exists only in 3.5.30 and later patch releases.
- tar: copies the data directory, which is the alternative for other versions.

The methods alternate while a client writes continuously. The node is this machine, reached through a real sshd.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_upgrade_check.py [--log-mb 300] [--rounds 7] [--smallest]
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from bench.rounds import format_ratio, format_spread
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.nodes.member_files import read_member_records
from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.ports.control_plane import Node
from etcd_dr.wiring.nodes import open_nodes
from real.peers.control_planes import RunningControlPlane, systemd_plane
from real.peers.load_writer import LoadWriter
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster, preferred_etcd_binaries
from real.peers.sshd import find_sshd, sshd_skip_reason

VALUE_BYTES = 250_000
TIMEOUT_SECONDS = 60.0
COMMAND = "etcd-dr upgrade check"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--log-mb", type=int, default=300)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument(
        "--smallest", action="store_true", help="run one round with a small write-ahead log as a smoke test"
    )
    options = parser.parse_args()
    log_mb = 5 if options.smallest else options.log_mb
    rounds = 1 if options.smallest else options.rounds
    program = find_sshd(os.environ)
    skip_reason = sshd_skip_reason(os.environ)
    if program is None or skip_reason:
        print(f"not measured: {skip_reason}")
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
                gateway.put_with_retries(b"/filling/%d" % (number % 100), os.urandom(VALUE_BYTES))
        with LoadWriter(cluster, seed=1) as load:
            load.wait_for(50)
            durations = measure(build_methods(plane, binaries, Path(directory)), rounds=rounds)
        wal_bytes = sum(path.stat().st_size for path in cluster.members[0].data_dir.rglob("*.wal"))
    print("\n".join(format_table(durations, log_mb=wal_bytes // 1_000_000)))
    return 0


def build_methods(
    plane: RunningControlPlane, binaries: EtcdBinaries, directory: Path
) -> Mapping[str, Callable[[], object]]:
    """Return the functions to measure, by row label."""
    [member] = plane.cluster.members
    [node] = plane.control.nodes
    section = ControlPlaneSection.model_validate(plane.section())
    config = directory / "etcd-dr.yaml"
    tls = plane.cluster.client_tls
    etcd = {"endpoints": [member.endpoint], "cacert": str(tls.ca), "cert": str(tls.certificate), "key": str(tls.key)}
    cluster = {"name": "bench", "store": "here", "etcd": etcd, "control_plane": plane.section()}
    (directory / "store").mkdir()
    stores = [{"name": "here", "directory": {"path": str(directory / "store")}}]
    config.write_text(json.dumps({"clusters": [cluster], "stores": stores, "encryption": {"enabled": False}}))

    def connect_and_read() -> None:
        opened = open_nodes(section, CancellationSwitch())
        try:
            read(opened.nodes[0])
        finally:
            opened.close()

    def read(source: Node = node) -> None:
        files = source.member_files(deadline=TIMEOUT_SECONDS)
        records = read_member_records(files, member_id=1)  # The command already knows the ID at this point.
        assert not records.read_errors, records.read_errors

    def check() -> None:
        command = [Path(sys.executable).with_name("etcd-dr"), "--config", config, "upgrade", "check", "--to", "3.6"]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        assert "SETTINGS" in result.stdout, result.stderr
        assert "not checked" not in result.stdout, result.stdout

    login = ["ssh", "-F", str(section.ssh.config_file), member.name]

    def run_over_ssh(command: str) -> None:
        subprocess.run([*login, command], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=True)

    methods: dict[str, Callable[[], object]] = {
        "read files, new connection": connect_and_read,
        "read files, open connection": read,
        COMMAND: check,
    }
    etcdutl = binaries.etcdutl
    if etcdutl and not subprocess.run([etcdutl, "check", "--help"], capture_output=True, check=False).returncode:
        methods["etcdutl check v2store"] = lambda: run_over_ssh(f"{etcdutl} check v2store --data-dir={member.data_dir}")
    # GNU tar exits with status 1 if a file changes while it is read.
    methods["tar of the data directory"] = lambda: run_over_ssh(f"tar cf - {member.data_dir} || [ $? = 1 ]")
    return methods


def measure(methods: Mapping[str, Callable[[], object]], *, rounds: int) -> Mapping[str, list[float]]:
    """Run the methods in turn, and return their durations in seconds."""
    durations: dict[str, list[float]] = {name: [] for name in methods}
    for _ in range(rounds):
        for name, method in methods.items():
            started = time.perf_counter()
            method()
            durations[name].append(time.perf_counter() - started)
    return durations


def format_table(durations: Mapping[str, list[float]], *, log_mb: int) -> list[str]:
    return [
        f"write-ahead log: {log_mb} MB",
        "| method | seconds | ratio of the entire command to this method |",
        "| --- | ---: | ---: |",
        *(
            f"| {name} | {format_spread(seconds)} | {format_ratio(durations[COMMAND], seconds)} |"
            for name, seconds in durations.items()
        ),
    ]


if __name__ == "__main__":
    raise SystemExit(main())
