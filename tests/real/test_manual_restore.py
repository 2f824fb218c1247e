"""Tests backups of a cluster that was restored manually with etcdutl, as the etcd and Kubernetes docs describe."""

from __future__ import annotations

import re
import shlex
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_dr import boltdb
from real.etcd_command_line import command_line
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.suite("quick")

_DEFAULT_CLUSTER_ID = "cdf818194e3a8c32"
"""The ID of every cluster that etcdutl restores with its default flags."""


def restore_with_etcdutl(cluster: LocalCluster, snapshot: Path, *options: str) -> None:
    """Wipe the only member, restore a snapshot, and start the member."""
    [member] = cluster.members
    member.wipe()
    StockTools(cluster.binaries).etcdutl("snapshot", "restore", snapshot, "--data-dir", member.data_dir, *options)
    member.start()
    member.wait_until_healthy()


def put(cluster: LocalCluster, *keys: str) -> None:
    with cluster.gateway() as gateway:
        for key in keys:
            gateway.put_with_retries(key.encode(), f"value of {key}".encode())


def test_recognizes_a_restored_cluster_but_not_another_with_the_same_id(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """Backups continue with any etcdutl flags, and the backups of two clusters are never mixed."""
    cluster = fresh_cluster(size=1)
    other = fresh_cluster(size=1)
    cli = command_line(cluster, tmp_path)
    other_cli = command_line(other, tmp_path)
    snapshot = tmp_path / "x.db"
    [member] = cluster.members
    put(cluster, *(f"/ours/{number}" for number in range(20)))
    assert cli("snapshot", "save").status == 0
    assert cli("snapshot", "download", "--to", str(snapshot)).status == 0

    restore_with_etcdutl(cluster, snapshot)
    put(cluster, "/ours/0", "/ours/since")
    without_a_name = cli("snapshot", "save", "-o", "json")
    peer = member.settings.peer_url
    names = f"--name={member.name}", f"--initial-cluster={member.name}={peer}", f"--initial-advertise-peer-urls={peer}"
    restore_with_etcdutl(cluster, snapshot, *names, "--initial-cluster-token=another")
    with_a_name = cli("snapshot", "save", "-o", "json")

    put(other, *(f"/other/{number}" for number in range(30)))
    restore_with_etcdutl(other, StockTools(other.binaries).save_snapshot(other, tmp_path / "other.db"))
    rejected = other_cli("snapshot", "save", "-o", "json")
    named = other_cli("snapshot", "save", "--cluster", "other")
    accepted = other_cli("snapshot", "save", "--cluster", "default", "--accept-new-cluster-id")

    for result in (without_a_name, with_a_name):
        assert result.status == 0, result.err
        assert any("the same" in warning for warning in result.document["warnings"])
    assert rejected.status == 78
    assert rejected.error["code"] == "etcd.foreign_cluster"
    assert _DEFAULT_CLUSTER_ID in rejected.error["message"]
    assert named.status == 0, named.err
    assert accepted.status == 0, accepted.err


@pytest.mark.suite("integration")
def test_ambiguous_revision_is_rejected_with_a_command_for_each_history(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    snapshot = tmp_path / "x.db"
    fetched = tmp_path / "then.db"
    cli = command_line(cluster, tmp_path)
    put(cluster, *(f"/common/{number}" for number in range(10)))
    assert cli("snapshot", "save").status == 0
    assert cli("snapshot", "download", "--to", str(snapshot)).status == 0
    put(cluster, *(f"/abandoned/{number}" for number in range(10)))
    revision = cli("snapshot", "save", "-o", "json").document["snapshot"]["revision"]
    abandoned_at = int(time.time())
    restore_with_etcdutl(cluster, snapshot)
    put(cluster, *(f"/since/{number}" for number in range(10)))
    # Snapshot times have a resolution of one second.
    cluster.members[0].wait_until(lambda: time.time() >= abandoned_at + 1, deadline_seconds=60)
    assert cli("snapshot", "save").status == 0

    rejected = cli("snapshot", "download", "--at-revision", str(revision), "--to", str(fetched), "--overwrite")

    assert rejected.status == 66
    assert not fetched.exists()
    fetched_keys = []
    for command in re.findall(r"etcd-dr (.+)", rejected.err):
        result = cli(*shlex.split(command))
        assert result.status == 0, result.err
        fetched_keys.append({key for key, _ in boltdb.records_with(fetched, (b"/abandoned/0", b"/since/0"))})
    assert fetched_keys == [{b"/abandoned/0"}, {b"/since/0"}]


@pytest.mark.suite("recovery")
def test_printed_commands_restore_a_cluster_without_configured_nodes(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """etcd-dr has no access to the nodes, so an administrator runs the commands there."""
    cluster = fresh_cluster(size=3)
    cli = command_line(cluster, tmp_path)
    stock = StockTools(cluster.binaries)
    put(cluster, "/before")
    assert cli("snapshot", "save").status == 0
    for member in cluster.members:
        member.wipe()

    rejected = cli("recover", "plan", "--assume-lost", ",".join(member.name for member in cluster.members))
    [command] = re.findall(r"etcd-dr (snapshot download \S+) --to", rejected.err)
    fetched = cli(*shlex.split(command), "--to", str(tmp_path / "x.db"), "-o", "json")
    for member in cluster.members:
        restore = fetched.document["member_commands"][member.name].replace("NEW-DIRECTORY", str(member.data_dir))
        stock.etcdutl(*shlex.split(restore)[1:])
    cluster.start()

    assert rejected.status == 69
    members = cli("members", "-o", "json").document["members"]
    assert {member["label"] for member in members} == {member.name for member in cluster.members}
    assert cli("snapshot", "save").status == 0
