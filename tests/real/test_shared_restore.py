"""Members that were built with one database between them are a whole cluster, in every version of etcd."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.etcd_programs import InstalledPrograms
from etcd_dr.adapters.restorer import EtcdutlRestorer
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.ports.programs import MemberRestoreRequest
from real.peers.etcd_tools import StockTools
from real.peers.local_cluster import LocalCluster

pytestmark = pytest.mark.every_etcd
DATABASE = Path("member", "snap", "db")


def restore(cluster: LocalCluster, snapshot: Path, name: str, data_dir: Path, *, database: Path | None = None) -> None:
    """Build the data of one member; revisions go up where its etcd can raise them."""
    server = EtcdVersion.parse(cluster.binaries.version)
    assert server is not None
    order = MemberRestoreRequest(
        source=snapshot,
        data_dir=data_dir,
        name=name,
        peer_urls=(cluster.member(name).settings.peer_url,),
        initial_cluster={member.name: (member.settings.peer_url,) for member in cluster.members},
        token="shared",
        bump_revision=1_000_000 if server.can_bump else 0,
        database=database,
    )
    restorer = EtcdutlRestorer(InstalledPrograms([cluster.binaries.etcd.parent]))
    restorer.restore(order, server=server, cancellation=CancellationSwitch())


def hashes(cluster: LocalCluster, tools: StockTools) -> set[int]:
    """Return what the members answer to HashKV, all at the same revision."""
    told = set()
    for member in cluster.members:
        tools.etcdctl(cluster, "get", "anything", endpoints=(member.endpoint,))  # which has all that is written by then
        [answer] = json.loads(tools.etcdctl(cluster, "endpoint", "hashkv", "-w", "json", endpoints=(member.endpoint,)))
        told.add(answer["HashKV"]["hash"])
    return told


def test_members_with_one_database_live_on_as_a_cluster(
    fresh_cluster: Callable[..., LocalCluster], stock_tools: StockTools, tmp_path: Path
) -> None:
    """They elect, write, compact, defragment, restart and send snapshots, and hold equal data all along."""
    cluster = fresh_cluster()
    with cluster.gateway() as gateway:
        for number in range(30):
            gateway.put_through(b"key-%d" % number, b"before")
    snapshot = stock_tools.save_snapshot(cluster, tmp_path / "saved.db")
    first, *others = cluster.members
    for member in cluster.members:
        member.wipe()

    restore(cluster, snapshot, first.name, first.data_dir)
    for member in others:
        restore(cluster, snapshot, member.name, member.data_dir, database=first.data_dir / DATABASE)
    # The log of a member is the same to the last bit, whether the whole database was restored or shared.
    whole, shared = tmp_path / "whole", others[0].data_dir
    restore(cluster, snapshot, others[0].name, whole)
    [log] = (path.relative_to(whole) for path in (whole / "member" / "wal").glob("*.wal"))
    assert (shared / log).read_bytes() == (whole / log).read_bytes()
    assert [path.name for path in sorted(shared.rglob("*"))] == [path.name for path in sorted(whole.rglob("*"))]
    assert (shared / DATABASE).read_bytes() == (first.data_dir / DATABASE).read_bytes()
    assert len({(member.data_dir / DATABASE).stat().st_ino for member in cluster.members}) == len(cluster.members)
    cluster.start()
    cluster.wait_until_healthy()

    assert len(hashes(cluster, stock_tools)) == 1
    assert stock_tools.etcdctl(cluster, "get", "key-29", "--print-value-only") == "before\n"
    stock_tools.change(cluster, "put", "key-29", "after")
    revision = json.loads(stock_tools.etcdctl(cluster, "get", "key-29", "-w", "json"))["header"]["revision"]
    stock_tools.change(cluster, "compact", str(revision))
    for member in cluster.members:
        stock_tools.etcdctl(cluster, "defrag", endpoints=(member.endpoint,))
        member.restart()
    cluster.wait_until_healthy()
    stock_tools.change(cluster, "put", "key-30", "after")
    assert len(hashes(cluster, stock_tools)) == 1
    for number, _ in enumerate(cluster.members):
        again = stock_tools.save_snapshot(cluster, tmp_path / f"again-{number}.db", member=number)
        assert stock_tools.snapshot_status(again)["revision"] == revision + 1
