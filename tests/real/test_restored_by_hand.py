"""A cluster that a person restored with etcd's own tool, as its manual and Kubernetes' say, goes on in its store."""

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

_EVERYBODYS_ID = "cdf818194e3a8c32"
"""What etcdutl makes of its defaults."""


def restore_by_hand(cluster: LocalCluster, snapshot: Path, *options: str) -> None:
    """Wipe the only member, and start it on what the stock tool makes of a snapshot."""
    [member] = cluster.members
    member.wipe()
    StockTools(cluster.binaries).etcdutl("snapshot", "restore", snapshot, "--data-dir", member.data_dir, *options)
    member.start()
    member.wait_until_healthy()


def put(cluster: LocalCluster, *keys: str) -> None:
    with cluster.gateway() as gateway:
        for key in keys:
            gateway.put_through(key.encode(), f"value of {key}".encode())


@pytest.mark.quick
def test_cluster_is_known_again_and_another_one_with_its_id_is_not(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """Backups go on whatever was said to the tool; those of two clusters never mix."""
    ours, other = fresh_cluster(size=1), fresh_cluster(size=1)
    cli, others = command_line(ours, tmp_path), command_line(other, tmp_path)
    snapshot, [member] = tmp_path / "x.db", ours.members
    put(ours, *(f"/ours/{number}" for number in range(20)))
    assert cli("snapshot", "save").status == 0
    assert cli("snapshot", "fetch", "--to", str(snapshot)).status == 0

    restore_by_hand(ours, snapshot)
    put(ours, "/ours/0", "/ours/since")
    without_a_name = cli("snapshot", "save", "-o", "json")
    peer = member.settings.peer_url
    names = f"--name={member.name}", f"--initial-cluster={member.name}={peer}", f"--initial-advertise-peer-urls={peer}"
    restore_by_hand(ours, snapshot, *names, "--initial-cluster-token=another")
    with_a_name = cli("snapshot", "save", "-o", "json")

    put(other, *(f"/other/{number}" for number in range(30)))
    restore_by_hand(other, StockTools(other.binaries).save_snapshot(other, tmp_path / "other.db"))
    refused = others("snapshot", "save", "-o", "json")
    named = others("snapshot", "save", "--cluster", "other")
    accepted = others("snapshot", "save", "--cluster", "default", "--accept-new-cluster-id")

    for done in (without_a_name, with_a_name):
        assert done.status == 0, done.err
        assert any("the same" in warning for warning in done.document["warnings"])
    assert (refused.status, refused.error["code"]) == (78, "etcd.foreign_cluster")
    assert _EVERYBODYS_ID in refused.error["message"]
    assert named.status == 0, named.err
    assert accepted.status == 0, accepted.err


def test_revision_that_was_written_twice_is_asked_about(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """Nothing is written until a person says which one is meant, with a command that the error has."""
    cluster, snapshot, fetched = fresh_cluster(size=1), tmp_path / "x.db", tmp_path / "then.db"
    cli = command_line(cluster, tmp_path)
    put(cluster, *(f"/common/{number}" for number in range(10)))
    assert cli("snapshot", "save").status == 0
    assert cli("snapshot", "fetch", "--to", str(snapshot)).status == 0
    put(cluster, *(f"/abandoned/{number}" for number in range(10)))
    revision = cli("snapshot", "save", "-o", "json").document["snapshot"]["revision"]
    abandoned_at = int(time.time())
    restore_by_hand(cluster, snapshot)
    put(cluster, *(f"/since/{number}" for number in range(10)))
    # A snapshot's time has seconds only.
    cluster.members[0].wait_until(lambda: time.time() >= abandoned_at + 1, deadline_seconds=60)
    assert cli("snapshot", "save").status == 0

    refused = cli("snapshot", "fetch", "--at-revision", str(revision), "--to", str(fetched), "--overwrite")

    assert refused.status == 66
    assert not fetched.exists()
    found = []
    for command in re.findall(r"etcd-dr (.+)", refused.err):
        done = cli(*shlex.split(command))
        assert done.status == 0, done.err
        found.append({key for key, _ in boltdb.records_with(fetched, (b"/abandoned/0", b"/since/0"))})
    assert found == [{b"/abandoned/0"}, {b"/since/0"}]


def test_members_are_restored_as_one_cluster_where_no_node_is_known(
    fresh_cluster: Callable[..., LocalCluster], tmp_path: Path
) -> None:
    """All are lost, and nothing can be done from here: what is printed is enough for whoever is on the nodes."""
    cluster = fresh_cluster(size=3)
    cli, stock = command_line(cluster, tmp_path), StockTools(cluster.binaries)
    put(cluster, "/before")
    assert cli("snapshot", "save").status == 0
    for member in cluster.members:
        member.wipe()

    refused = cli("recover", "plan", "--lost", ",".join(member.name for member in cluster.members))
    [command] = re.findall(r"etcd-dr (snapshot fetch \S+) --to", refused.err)
    fetched = cli(*shlex.split(command), "--to", str(tmp_path / "x.db"), "-o", "json")
    for member in cluster.members:
        restore = fetched.document["member_commands"][member.name].replace("NEW-DIRECTORY", str(member.data_dir))
        stock.etcdutl(*shlex.split(restore)[1:])
    cluster.start()
    cluster.wait_until_healthy()

    assert refused.status == 69
    found = cli("members", "-o", "json").document["members"]
    assert {member["label"] for member in found} == {member.name for member in cluster.members}
    assert cli("snapshot", "save").status == 0
