"""Compares how long etcd is unavailable during a rollback of three members, and during a plain restart.

The members are units of a stand-in for systemd behind real ssh servers. They have a cluster of 5,000 Nodes, or the data
of `--snapshot FILE`. The outage is the longest time in which no member serves a linearizable read. The restart stops
the followers, stops the leader, and starts all members. With a link speed, the ssh connections share that bandwidth.
The benchmark needs root, because it runs in its own network namespace.

The old cluster keeps serving during the upload. The additional outage comes from ssh commands, so it does not shrink
with the database.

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
import time
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from pathlib import Path

from bench.bench_workloads import generate, write
from bench.programs import PROGRAM, precompile
from bench.rounds import alternate, format_ratio, format_spread
from bench.ssh_cluster import enter_network_namespace, limit_link, recording_reads, run_over_ssh, ssh_cluster
from etcd_dr.concurrency import run_all
from real.local_nodes import LocalNodes
from real.peers.control_planes import RunningControlPlane
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, LocalCluster, preferred_etcd_binaries
from real.peers.sshd import sshd_skip_reason


def generate_database(directory: Path, binaries: EtcdBinaries, nodes: int) -> Path:
    settings = ClusterSettings(size=1, quota_bytes=8 << 30)
    with LocalCluster(directory / "source", binaries=binaries, settings=settings) as cluster:
        write(cluster, generate(directory / "kubernetes", nodes))
        cluster.stop()
        return (cluster.members[0].data_dir / "member/snap/db").rename(directory / "source.db")


def measure_outage(cluster: LocalCluster, action: Callable[[], object]) -> float:
    os.sync()
    with recording_reads(cluster) as answered_at:
        time.sleep(1)
        action()
        time.sleep(1)
    return max(later - earlier for earlier, later in pairwise(sorted(answered_at)))


def restart(plane: RunningControlPlane) -> None:
    def systemctl(verb: str, member) -> None:
        run_over_ssh(plane, member.name, f"systemctl {verb} etcd.service")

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
    options = parser.parse_args()
    if reason := sshd_skip_reason(os.environ):
        print(f"not measured: {reason}")
        return
    enter_network_namespace()
    precompile()
    binaries = preferred_etcd_binaries(os.environ)
    with tempfile.TemporaryDirectory() as name:
        database = options.snapshot or generate_database(Path(name), binaries, options.nodes)
        with ssh_cluster(database, Path(name), binaries) as (site, plane):
            actions = {"rollback": partial(roll_back, site), "restart": partial(restart, plane)}
            contenders = {label: partial(measure_outage, site.cluster, action) for label, action in actions.items()}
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
