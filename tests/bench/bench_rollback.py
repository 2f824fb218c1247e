"""Compares how long etcd is unavailable during a rollback of three members, and during a plain restart.

The members are units of a stand-in for systemd behind real ssh servers. They have a cluster of 5,000 Nodes, or the data
of `--snapshot FILE`. The outage is the longest time in which no member serves a linearizable read. The restart stops
the followers, stops the leader, and starts all members. With a link speed, the ssh connections share that bandwidth.
The benchmark needs root, because it runs in its own network namespace.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_rollback.py [--rounds 3] [--megabits 0 100] [--snapshot FILE]
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import pairwise
from pathlib import Path

from bench.bench_workloads import generate, write
from bench.programs import PROGRAM, precompile
from bench.rounds import alternate, format_ratio, format_spread
from etcd_dr.concurrency import run_all
from etcd_dr.errors import EtcdError
from real.local_nodes import LocalNodes
from real.peers.control_planes import RunningControlPlane, systemd_plane
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster, preferred_etcd_binaries
from real.peers.sshd import find_sshd, sshd_skip_reason

_RESTORE_FLAGS = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-cluster-token=", "--initial-advertise-")


def generate_database(directory: Path, binaries: EtcdBinaries, nodes: int) -> Path:
    settings = ClusterSettings(size=1, quota_bytes=8 << 30)
    with LocalCluster(directory / "source", binaries=binaries, settings=settings) as cluster:
        write(cluster, generate(directory / "kubernetes", nodes))
        cluster.stop()
        return (cluster.members[0].data_dir / "member/snap/db").rename(directory / "source.db")


def load(cluster: LocalCluster, database: Path) -> None:
    for member in cluster.members:
        member.wipe()
        flags = [
            word for word in member.settings.command_line(cluster.binaries.etcd) if word.startswith(_RESTORE_FLAGS)
        ]
        command = [cluster.binaries.etcdutl, "snapshot", "restore", database, "--skip-hash-check", *flags]
        subprocess.run(command, check=True, capture_output=True)


def limit_link(plane: RunningControlPlane, megabits: int) -> None:
    subprocess.run(["tc", "qdisc", "del", "dev", "lo", "root"], capture_output=True, check=False)
    if not megabits:
        return
    rules = ["qdisc add dev lo root handle 1: htb"]
    for flow, direction in (("1:1", "dport"), ("1:2", "sport")):
        rules.append(f"class add dev lo parent 1: classid {flow} htb rate {megabits}mbit quantum 65536")
        for host in plane.hosts.values():
            rules.append(
                f"filter add dev lo parent 1: protocol ip u32 match ip {direction} {host.port} 0xffff flowid {flow}"
            )
    subprocess.run(["tc", "-batch", "-"], input="\n".join(rules), text=True, check=True)


def measure_outage(cluster: LocalCluster, action: Callable[[], object]) -> float:
    answered_at = []
    finished = threading.Event()

    def poll(member) -> None:
        with member.gateway(timeout_seconds=0.5) as gateway:
            while not finished.wait(0.1):
                with suppress(EtcdError):
                    gateway.call("/v3/kv/range", {"key": "eA=="})
                    answered_at.append(time.monotonic())

    os.sync()
    for member in cluster.members:
        threading.Thread(target=poll, args=(member,), daemon=True).start()
    time.sleep(1)
    action()
    time.sleep(1)
    finished.set()
    return max(later - earlier for earlier, later in pairwise(sorted(answered_at)))


def restart(plane: RunningControlPlane) -> None:
    def systemctl(verb: str, member) -> None:
        login = ["ssh", "-F", plane.directory / "ssh_config", "-oControlMaster=auto", "-oControlPersist=30"]
        command = [*login, f"-oControlPath={tempfile.gettempdir()}/%C", member.name, f"systemctl {verb} etcd.service"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def is_leader(member) -> bool:
        with member.gateway() as gateway:
            status = gateway.call_with_retries("/v3/maintenance/status", {})
        return status.get("leader") == status["header"]["member_id"]

    *followers, leader = members = sorted(plane.cluster.members, key=is_leader)
    run_all(partial(systemctl, "cat"), members)  # Log in before the outage.
    run_all(partial(systemctl, "stop"), followers)
    systemctl("stop", leader)
    run_all(partial(systemctl, "start --no-block"), members)
    plane.wait_for(lambda: all(member.is_running for member in members))
    plane.cluster.wait_until_healthy(deadline_seconds=300)


def roll_back(site: LocalNodes) -> None:
    """Omit the snapshots, which are taken before and after the outage."""
    flags = ["--yes", "--allow-data-loss", "--allow-cluster-mismatch", "--no-store-writes", "-o", "json"]
    result = subprocess.run(
        [PROGRAM, "restore", *flags], cwd=site.directory, capture_output=True, text=True, check=False
    )
    if result.returncode:
        sys.exit(f"the rollback failed:\n{result.stdout}{result.stderr}")
    phases = json.loads(result.stdout)["report"]["phases"]
    print(*(f"{phase['title']} {phase['seconds']:.1f}" for phase in phases), sep=", ", file=sys.stderr)
    for member in site.cluster.members:
        for old_data in member.data_dir.parent.glob(f"{member.data_dir.name}.etcd-dr-*"):
            shutil.rmtree(old_data)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--megabits", type=int, nargs="+", default=[0, 100], help="the link speeds; 0 is unlimited")
    parser.add_argument("--nodes", type=int, default=5000)
    parser.add_argument("--snapshot", type=Path)
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if reason := sshd_skip_reason(os.environ):
        print(f"not measured: {reason}")
        return
    if not options.in_namespace:
        sys.exit(subprocess.call(["unshare", "--net", sys.executable, *sys.argv, "--in-namespace"]))
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    precompile()
    binaries = preferred_etcd_binaries(os.environ)
    settings = ClusterSettings(
        quota_bytes=8 << 30, durable=True, heartbeat_milliseconds=100, election_milliseconds=1000
    )
    with (
        tempfile.TemporaryDirectory() as name,
        LocalCluster(Path(name, "etcd"), binaries=binaries, settings=settings) as cluster,
    ):
        load(cluster, options.snapshot or generate_database(Path(name), binaries, options.nodes))
        with systemd_plane(cluster, find_sshd(os.environ)) as plane:
            site = LocalNodes(cluster, Path(name))
            site.document["clusters"][0]["control_plane"] = plane.section()
            site.write()
            subprocess.run([PROGRAM, "snapshot", "save"], cwd=name, check=True)
            actions = {"rollback": partial(roll_back, site), "restart": partial(restart, plane)}
            contenders = {label: partial(measure_outage, cluster, action) for label, action in actions.items()}
            for megabits in options.megabits:
                limit_link(plane, megabits)
                ours, baseline = alternate(contenders, rounds=options.rounds).values()
                print(
                    f"{f'{megabits} Mbit/s' if megabits else 'loopback'}: unavailable for {format_spread(ours)} s "
                    f"against {format_spread(baseline)} s, ratio {format_ratio(ours, baseline)}",
                    flush=True,
                )


if __name__ == "__main__":
    main()
