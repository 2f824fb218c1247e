"""Checks that the bbolt reader reports the same facts about a snapshot as running etcd members do.

The load consists of puts of up to 256 KB, deletes, transactions, leases and compactions. A snapshot of any member must
have the same hash as each member's HashKV, at that member's revision and compact revision.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.boltdb import examine, hash_kv
from etcd_dr.domain.database import DatabaseStatus
from etcd_dr.errors import EtcdError, RevisionUnavailable
from etcd_dr.ports.etcd import EtcdMember
from fakes.bolt_file import BoltFile, Shape
from fakes.etcd_section import etcd_section
from fakes.sample_databases import SHAPES, random_history
from real.peers.etcd_tools import StockTools
from real.peers.load_writer import LoadWriter
from real.peers.local_cluster import LocalCluster, to_base64

pytestmark = pytest.mark.suite("integration")

TIMEOUT_SECONDS = 30.0
KEPT_REVISIONS = 1000
"""Several seconds of load, so that a revision is not compacted if the machine pauses briefly."""
FreshCluster = Callable[..., LocalCluster]
NewWriter = Callable[..., LoadWriter]


@contextlib.contextmanager
def connect_members(cluster: LocalCluster) -> Iterator[list[EtcdMember]]:
    connector = GrpcEtcdConnector(etcd_section(cluster.endpoints, cluster.client_tls), clock=SystemClock())
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(contextlib.closing(connector.connect(endpoint))) for endpoint in cluster.endpoints]


def live_key_count(cluster: LocalCluster, revision: int) -> int:
    everything = {"key": to_base64(b"\0"), "range_end": to_base64(b"\0"), "count_only": True, "revision": str(revision)}
    with cluster.gateway() as gateway:
        return int(gateway.call("/v3/kv/range", everything).get("count", 0))


def assert_status_matches_etcdutl(path: Path, tools: StockTools) -> DatabaseStatus:
    """Assert that the file is intact and that etcdutl reports the same status. Return the status."""
    examination = examine(path, with_hash_kv=True, check_trailer=True)
    expected = tools.snapshot_status(path)
    status = examination.status
    assert examination.is_intact, examination.findings
    assert status.status_hash == expected["hash"]
    assert status.revision == expected["revision"]
    assert status.total_size_bytes == expected["totalSize"]
    assert (status.storage_version or "") == expected.get("version", "")
    assert expected["totalKey"] == (status.live_key_count if tools.binaries.release >= (3, 6) else status.record_count)
    return status


def compare_hashes(path: Path, members: list[EtcdMember], revision: int) -> int:
    """Assert that the file has each member's hash at a revision. Return the number of comparisons."""
    count = 0
    for member in members:
        try:
            expected = member.hash_kv(revision=revision, deadline=TIMEOUT_SECONDS)
        except RevisionUnavailable:
            continue  # The revision was compacted. The next round uses a later revision.
        assert hash_kv(path, revision=expected.revision, compact_revision=expected.compact_revision) == expected
        count += 1
    return count


def compare_snapshots_under_load(
    cluster: LocalCluster, tools: StockTools, writers: NewWriter, directory: Path, *, rounds: int
) -> int:
    """Snapshot the members in turn, check each file, and return the number of hash comparisons."""
    comparisons = 0
    load = writers(cluster, seed=7, retained_revisions=KEPT_REVISIONS)
    load.wait_until_compacted()
    with connect_members(cluster) as members:
        for number in range(rounds):
            load.wait_for(60)
            path = tools.save_snapshot(cluster, directory / f"{number}.db", member=number % len(members))
            status = assert_status_matches_etcdutl(path, tools)
            comparisons += sum(compare_hashes(path, members, status.current_revision - offset) for offset in (0, 20))
            assert status.hash_kv == hash_kv(path)
            with contextlib.suppress(EtcdError):  # compacted meanwhile
                assert status.live_key_count == live_key_count(cluster, status.current_revision)
            if number == rounds // 3:
                tools.etcdctl(cluster, "defrag", endpoints=cluster.endpoints[2:])
    return comparisons


@pytest.mark.suite("snapshots")
def test_snapshot_hash_matches_every_member_under_load(
    fresh_cluster: FreshCluster, stock_tools: StockTools, load_writer: NewWriter, tmp_path: Path
) -> None:
    assert compare_snapshots_under_load(fresh_cluster(), stock_tools, load_writer, tmp_path, rounds=3) >= 6


@pytest.mark.suite("snapshots")
@pytest.mark.every_etcd
def test_snapshot_hash_matches_every_member_in_every_etcd_version(
    fresh_cluster: FreshCluster, stock_tools: StockTools, load_writer: NewWriter, tmp_path: Path
) -> None:
    assert compare_snapshots_under_load(fresh_cluster(), stock_tools, load_writer, tmp_path, rounds=12) >= 30


@pytest.mark.every_etcd
def test_snapshot_taken_during_a_compaction_has_the_members_hash(
    fresh_cluster: FreshCluster, stock_tools: StockTools, tmp_path: Path
) -> None:
    release = stock_tools.binaries.release
    prefix = "" if release >= (3, 6) else "experimental-"
    # etcd 3.4 compacts 1,000 records at a time and then sleeps for 0.1 s. Later versions can be slowed down.
    slow = (f"--{prefix}compaction-batch-limit=10", f"--{prefix}compaction-sleep-interval=1s")
    flags = () if release < (3, 5) else slow
    # The compaction takes many seconds, and the snapshot starts within milliseconds.
    record_count = 60_000 if release < (3, 5) else 600
    cluster = fresh_cluster(size=1, flags=flags)
    path = tmp_path / "half-compacted.db"
    with cluster.gateway() as gateway, connect_members(cluster) as [member]:
        member.status(deadline=TIMEOUT_SECONDS)  # Connect before the compaction starts.
        for number in range(0, record_count, 100):
            puts = [
                {"requestPut": {"key": to_base64(b"/key/%d" % (n % 40)), "value": ""}}
                for n in range(number, number + 40)
            ]
            for start in range(0, 100, 40):
                gateway.call("/v3/kv/txn", {"success": puts[: 100 - start]})
        revision = gateway.put(b"/key/1", b"last")
        gateway.call("/v3/kv/deleterange", {"key": to_base64(b"/key/2")})

        gateway.call("/v3/kv/compaction", {"revision": str(revision), "physical": False})
        with member.snapshot(stall_deadline=30, total_deadline=60) as stream:
            path.write_bytes(b"".join(chunk.blob for chunk in stream))
        expected = member.hash_kv(revision=revision + 1, deadline=TIMEOUT_SECONDS)

    status = examine(path, check_trailer=True).status
    assert status.compact_revision == revision
    assert (status.finished_compact_revision or 0) < revision, "the compaction finished before the snapshot started"
    assert hash_kv(path, revision=expected.revision, compact_revision=expected.compact_revision) == expected


@pytest.mark.every_etcd
def test_members_alarms_and_leases_are_read_as_etcd_reports_them(
    fresh_cluster: FreshCluster, stock_tools: StockTools, tmp_path: Path
) -> None:
    cluster = fresh_cluster(size=1)
    path = tmp_path / "small.db"
    with cluster.gateway() as gateway:
        member_id = int(gateway.call("/v3/maintenance/status", {})["header"]["member_id"])
        gateway.put(b"/small", b"")  # etcd 3.4 stores its raft index only with the first write.
        gateway.call("/v3/lease/grant", {"TTL": "3600", "ID": "77"})
        gateway.call("/v3/lease/grant", {"TTL": "3600", "ID": str((1 << 62) + 1)})
        gateway.call("/v3/maintenance/alarm", {"action": "ACTIVATE", "memberID": str(member_id), "alarm": "NOSPACE"})
        listed: list[dict[str, Any]] = gateway.call("/v3/cluster/member/list", {})["members"]

    stock_tools.save_snapshot(cluster, path)

    status = assert_status_matches_etcdutl(path, stock_tools)
    [member] = status.members
    assert member.id == member_id
    assert member.name == listed[0]["name"]
    assert list(member.peer_urls) == listed[0]["peerURLs"]
    assert [(alarm.member_id, alarm.kind) for alarm in status.alarms] == [(member_id, "NOSPACE")]
    assert status.lease_count == 2
    assert status.consistent_index
    assert not status.auth_enabled


@pytest.mark.every_etcd
def test_etcdutl_accepts_the_generated_databases_of_the_unit_tests(stock_tools: StockTools, tmp_path: Path) -> None:
    """etcdutl runs bbolt's own consistency check on each file."""
    history = random_history()
    history.put(b"/large", bytes(50_000))
    history.compact(200)
    for shape in (*SHAPES.values(), Shape(leaf_records=10, padding=5)):
        (tmp_path / "built.db").write_bytes(BoltFile(history.buckets(), shape).snapshot_bytes())
        assert_status_matches_etcdutl(tmp_path / "built.db", stock_tools)
