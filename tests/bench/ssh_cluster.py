"""Three members that are units of a stand-in for systemd, behind real ssh servers and a link with a limited speed."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import IO

from bench.programs import PROGRAM
from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.errors import EtcdError
from real.local_nodes import LocalNodes
from real.peers.control_planes import RunningControlPlane, systemd_plane
from real.peers.local_cluster import ClusterSettings, EtcdBinaries, EtcdProcess, LocalCluster
from real.peers.sshd import find_sshd

_RESTORE_FLAGS = ("--name=", "--data-dir=", "--initial-cluster=", "--initial-cluster-token=", "--initial-advertise-")
_IN_NAMESPACE = "ETCD_DR_TEST_IN_NAMESPACE"


def enter_network_namespace() -> None:
    """Restart this script in its own network namespace, so that `limit_link` affects nothing else. This needs root."""
    if _IN_NAMESPACE not in os.environ:
        os.execvpe("unshare", ["unshare", "--net", sys.executable, *sys.argv], {**os.environ, _IN_NAMESPACE: "1"})
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


@contextmanager
def ssh_cluster(
    database: Path, directory: Path, binaries: EtcdBinaries
) -> Iterator[tuple[LocalNodes, RunningControlPlane]]:
    """Provide running members with the data of `database`, and a directory store with their snapshot."""
    settings = ClusterSettings(
        quota_bytes=8 << 30, durable=True, heartbeat_milliseconds=100, election_milliseconds=1000
    )
    with LocalCluster(directory / "etcd", binaries=binaries, settings=settings) as cluster:
        for member in cluster.members:
            member.wipe()
            # The node scripts lock the parent of the data directory, which real nodes do not share.
            member.settings = replace(member.settings, data_dir=directory / member.name / "etcd")
            subprocess.run(restore_command(member, database), check=True, capture_output=True)
        with systemd_plane(cluster, find_sshd(os.environ)) as plane:
            site = LocalNodes(cluster, directory)
            site.document["clusters"][0]["control_plane"] = plane.section()
            site.write()
            subprocess.run([PROGRAM, "snapshot", "save"], cwd=directory, stdout=sys.stderr, check=True)
            yield site, plane


def restore_command(member: EtcdProcess, database: Path) -> list[str]:
    flags = [word for word in member.settings.command_line(member.binaries.etcd) if word.startswith(_RESTORE_FLAGS)]
    return [str(member.binaries.etcdutl), "snapshot", "restore", str(database), "--skip-hash-check", *flags]


def run_over_ssh(plane: RunningControlPlane, node: str, script: str, *, stdin: IO[bytes] | None = None) -> None:
    login = ["ssh", "-F", str(plane.directory / "ssh_config"), "-oControlMaster=auto", "-oControlPersist=30"]
    command = [*login, f"-oControlPath={tempfile.gettempdir()}/%C", node, script]
    subprocess.run(
        command, check=True, stdin=stdin or subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
    )


def limit_link(plane: RunningControlPlane, megabits: int) -> None:
    """Let all ssh connections share this bandwidth in each direction. 0 removes the limit."""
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


@contextmanager
def recording_reads(cluster: LocalCluster) -> Iterator[list[float]]:
    """Poll every member, and collect the monotonic times at which one has served a linearizable read."""
    answered_at: list[float] = []
    finished = threading.Event()

    def poll(member: EtcdProcess) -> None:
        with member.gateway(timeout_seconds=0.5) as gateway:
            while not finished.wait(0.1):
                with suppress(EtcdError):
                    gateway.call("/v3/kv/range", {"key": "eA=="})
                    answered_at.append(time.monotonic())

    with DaemonThreadPool() as pool:
        for member in cluster.members:
            pool.submit(poll, member)
        try:
            yield answered_at
        finally:
            finished.set()
