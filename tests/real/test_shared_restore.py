"""Checks that members restored from one shared database form a working cluster in every etcd version."""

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

pytestmark = [pytest.mark.suite("recovery"), pytest.mark.every_etcd]
DATABASE = Path("member", "snap", "db")


def restore(cluster: LocalCluster, snapshot: Path, name: str, data_dir: Path, *, database: Path | None = None) -> None:
    """Restore one member's data directory, with a revision bump if its etcd version supports one."""
    server = EtcdVersion.parse(cluster.binaries.version)
    assert server is not None
    request = MemberRestoreRequest(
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
    restorer.restore(request, server=server, cancellation=CancellationSwitch())


def hashes(cluster: LocalCluster, tools: StockTools) -> set[int]:
    """Return the members' distinct HashKV values at the current revision."""
    values = set()
    for member in cluster.members:
        # A linearizable read waits until the member has applied all writes.
        tools.etcdctl(cluster, "get", "anything", endpoints=(member.endpoint,))
        [response] = json.loads(
            tools.etcdctl(cluster, "endpoint", "hashkv", "-w", "json", endpoints=(member.endpoint,))
        )
        values.add(response["HashKV"]["hash"])
    return values


def test_members_restored_from_one_database_form_a_working_cluster(
    fresh_cluster: Callable[..., LocalCluster], stock_tools: StockTools, tmp_path: Path
) -> None:
    """Their data stays equal through an election, writes, compaction, defragmentation and restarts."""
    cluster = fresh_cluster()
    with cluster.gateway() as gateway:
        for number in range(30):
            gateway.put_with_retries(b"key-%d" % number, b"before")
    snapshot = stock_tools.save_snapshot(cluster, tmp_path / "saved.db")
    first, *others = cluster.members
    for member in cluster.members:
        member.wipe()

    restore(cluster, snapshot, first.name, first.data_dir)
    for member in others:
        restore(cluster, snapshot, member.name, member.data_dir, database=first.data_dir / DATABASE)
    # A member's WAL is identical whether its database was restored separately or shared.
    separate = tmp_path / "whole"
    shared = others[0].data_dir
    restore(cluster, snapshot, others[0].name, separate)
    [wal] = (path.relative_to(separate) for path in (separate / "member" / "wal").glob("*.wal"))
    assert (shared / wal).read_bytes() == (separate / wal).read_bytes()
    assert [path.name for path in sorted(shared.rglob("*"))] == [path.name for path in sorted(separate.rglob("*"))]
    assert (shared / DATABASE).read_bytes() == (first.data_dir / DATABASE).read_bytes()
    assert len({(member.data_dir / DATABASE).stat().st_ino for member in cluster.members}) == len(cluster.members)
    cluster.start()

    assert len(hashes(cluster, stock_tools)) == 1
    assert stock_tools.etcdctl(cluster, "get", "key-29", "--print-value-only") == "before\n"
    stock_tools.etcdctl_with_retries(cluster, "put", "key-29", "after")
    revision = json.loads(stock_tools.etcdctl(cluster, "get", "key-29", "-w", "json"))["header"]["revision"]
    stock_tools.etcdctl_with_retries(cluster, "compact", str(revision))
    for member in cluster.members:
        stock_tools.etcdctl(cluster, "defrag", endpoints=(member.endpoint,))
        member.restart()
    cluster.wait_until_healthy()
    stock_tools.etcdctl_with_retries(cluster, "put", "key-30", "after")
    assert len(hashes(cluster, stock_tools)) == 1
    for number, _ in enumerate(cluster.members):
        again = stock_tools.save_snapshot(cluster, tmp_path / f"again-{number}.db", member=number)
        assert stock_tools.snapshot_status(again)["revision"] == revision + 1
