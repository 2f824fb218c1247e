"""The `ChangeFeed` and `KeyHistory` contracts, for fakes, snapshot files, data directories and real members."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing
from functools import partial
from pathlib import Path
from threading import Timer
from typing import Any

import pytest

from etcd_dr import boltdb
from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.etcd.changes import GrpcChangeFeed
from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
from etcd_dr.adapters.etcd.connection import MemberConnection
from etcd_dr.domain.changes.payload import PayloadWriter, parse_payload
from etcd_dr.domain.database import KeyVersion
from etcd_dr.errors import Cancelled, EtcdError, MemberTimeout, RevisionUnavailable
from etcd_dr.ports.etcd import ChangeFeed, KeyHistory, ReceivedChanges
from fakes.change_feed import FakeChangeFeeds
from fakes.data_directory import FakeDataDirectory, open_key_history
from fakes.etcd import FakeCluster
from fakes.etcd_section import etcd_section
from fakes.objects import snapshot_bytes_of
from real.peers.local_cluster import LocalCluster, to_base64
from real.snapshot_harness import compact_with_retries

TIMEOUT_SECONDS = 60.0
A = b"/registry/configmaps/shop/a"
B = b"/registry/configmaps/shop/b"
C = b"/registry/namespaces/shop"
MEMBERS = 1
"""The tests compare exact revisions. A single member has no elections, so no write has to be retried."""


class FakeKeyspace:
    def __init__(self) -> None:
        self._cluster = FakeCluster.of_three()
        self._cluster.set_history(self._cluster.history)
        self.write = self._cluster.commit
        self.compact = self._cluster.compact

    def lose_leader(self) -> None:
        self._cluster.elect(None)

    def grant(self, seconds: int) -> int:
        self._cluster.leases[7] = seconds
        return 7

    def revoke(self, lease: int) -> None:
        del self._cluster.leases[lease]

    def feed(self, since: int | None = None) -> AbstractContextManager[ChangeFeed]:
        return FakeChangeFeeds(self._cluster).open_feed(
            self._cluster["m1"].endpoint, since=since, deadline=TIMEOUT_SECONDS
        )

    def open_history(self) -> AbstractContextManager[KeyHistory]:
        return boltdb.open_versions(snapshot_bytes_of(self._cluster.history))


class DirectoryKeyspace(FakeDataDirectory):
    """A data directory whose database ends at the last compaction. Later changes are only in the WAL."""

    def compact(self, revision: int) -> None:
        super().compact(revision)
        self.purge()

    def open_history(self) -> AbstractContextManager[KeyHistory]:
        return open_key_history(self.path)


class MemberKeyspace:
    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self.endpoint = cluster.endpoints[0]
        self.section = etcd_section(cluster.endpoints, cluster.client_tls)
        self.connector = GrpcEtcdConnector(self.section, clock=SystemClock())

    def write(self, *operations: tuple[bytes, bytes | None], lease: int = 0) -> int:
        """Write keys in one transaction and return its revision. A value of None deletes the key."""
        changes = [
            {"requestDeleteRange": {"key": to_base64(key)}}
            if value is None
            else {"requestPut": {"key": to_base64(key), "value": to_base64(value), "lease": str(lease)}}
            for key, value in operations
        ]
        return int(self._call("/v3/kv/txn", {"success": changes})["header"]["revision"])

    def compact(self, revision: int) -> None:
        with self.cluster.gateway() as gateway:
            compact_with_retries(gateway, revision)

    def grant(self, seconds: int) -> int:
        return int(self._call("/v3/lease/grant", {"TTL": seconds})["ID"])

    def revoke(self, lease: int) -> None:
        self._call("/v3/lease/revoke", {"ID": str(lease)})

    def lose_leader(self) -> None:
        for member in self.cluster.members[1:]:
            member.kill()

    def feed(self, since: int | None = None) -> AbstractContextManager[ChangeFeed]:
        return self.connector.open_feed(self.endpoint, since=since, deadline=TIMEOUT_SECONDS)

    def open_history(self) -> AbstractContextManager[KeyHistory]:
        return self.connector.history(self.endpoint, deadline=TIMEOUT_SECONDS)

    def snapshot(self) -> AbstractContextManager[KeyHistory]:
        with (
            closing(self.connector.connect(self.endpoint)) as member,
            member.snapshot(stall_deadline=TIMEOUT_SECONDS, total_deadline=TIMEOUT_SECONDS) as stream,
        ):
            return boltdb.open_versions(b"".join(chunk.blob for chunk in stream))

    def _call(self, path: str, body: dict[str, object]) -> dict[str, Any]:
        with self.cluster.gateway() as gateway:
            return gateway.call(path, body)


Keyspace = FakeKeyspace | MemberKeyspace


def receive_until(feed: ChangeFeed, up_to: int) -> list[ReceivedChanges]:
    """Read from the feed until it has delivered revision `up_to`."""
    received = []
    for changes in feed:
        received.append(changes)
        if changes.last >= up_to:
            return received
    raise AssertionError(f"the feed ended before revision {up_to}")


def decode_changes(received: list[ReceivedChanges]) -> list[tuple[int, int, bytes]]:
    """Return the revision, sub-revision and record of each change, as read back from a change log payload."""
    writer = PayloadWriter()
    for changes in received:
        for events in changes.revisions:
            writer.add_revision(events, received_ms=1)
    parsed = parse_payload(writer.payload(), received[0].first)
    return [(change.revision, change.sub, change.record) for change in parsed]


class ChangeFeedContract:
    """Subclasses provide the `keyspace` fixture, which has no other writers."""

    def test_delivers_each_transaction_once_from_the_requested_revision(self, keyspace: Keyspace) -> None:
        first = keyspace.write((A, b"1"), (B, b"1"))

        with keyspace.feed(first) as feed:
            second = keyspace.write((A, None), (B, b"2"))
            last = keyspace.write((A, b"3"))
            changes = decode_changes(receive_until(feed, last))

        assert [change[:2] for change in changes] == [(first, 0), (first, 1), (second, 0), (second, 1), (last, 0)]
        assert feed.initial_position.revision == first
        assert changes[2][2].endswith(A) is True

    def test_starts_at_the_next_revision_by_default_and_reports_leases(self, keyspace: Keyspace) -> None:
        """The granted TTL of a revoked lease is reported as zero."""
        before = keyspace.write((A, b"1"))
        lease = keyspace.grant(600)

        with keyspace.feed() as feed:
            [changes] = receive_until(feed, keyspace.write((A, b"2"), lease=lease))
            granted = feed.granted_seconds(lease, deadline=TIMEOUT_SECONDS)
            keyspace.revoke(lease)
            assert granted == 600
            assert feed.granted_seconds(lease, deadline=TIMEOUT_SECONDS) == 0

        assert feed.initial_position.revision == before
        assert changes.first == before + 1
        assert len(changes.revisions) == 1
        assert changes.leases == {lease}

    def test_compaction_error_reports_the_first_available_revision(self, keyspace: Keyspace) -> None:
        first, _, kept, last = (keyspace.write((A, b"%d" % number)) for number in range(4))
        keyspace.compact(kept)

        with keyspace.feed(first) as feed, pytest.raises(RevisionUnavailable) as raised:
            next(iter(feed))
        with keyspace.feed(kept) as feed:
            assert receive_until(feed, last)[0].first == kept
        assert raised.value.context["reason"] == "compacted"
        assert raised.value.context["revision"] == kept

    def test_can_start_at_a_compacted_deletion(self, keyspace: Keyspace) -> None:
        """Compaction can remove a deletion at the compaction revision itself, so the feed may skip that revision."""
        _ = keyspace.write((A, b"1"))
        deleted = keyspace.write((A, None))
        keyspace.compact(deleted)

        with keyspace.feed(deleted) as feed:
            received = receive_until(feed, last := keyspace.write((A, b"2")))

        assert received[0].first in (deleted, last)
        assert received[-1].last == last

    def test_rejects_a_future_revision(self, keyspace: Keyspace) -> None:
        """Otherwise, a cluster that was restored to an older revision would appear idle."""
        with pytest.raises(RevisionUnavailable) as raised, keyspace.feed(keyspace.write((A, b"1")) + 10):
            pytest.fail("the feed was opened")

        assert raised.value.context["reason"] == "future"

    def test_another_thread_can_cancel_a_waiting_feed(self, keyspace: Keyspace) -> None:
        with keyspace.feed() as feed:
            Timer(0.05, feed.cancel).start()
            with pytest.raises(Cancelled):
                next(iter(feed))

    def test_delivers_large_transactions_completely(self, keyspace: Keyspace) -> None:
        """The backlog exceeds etcd's request size limit."""
        written = [keyspace.write((A, bytes(600_000)), (B, bytes(600_000))) for _ in range(4)]

        with keyspace.feed(written[0]) as feed:
            changes = decode_changes(receive_until(feed, written[-1]))

        assert [(revision, len(record) > 600_000) for revision, _, record in changes] == [
            (revision, True) for revision in sorted(written * 2)
        ]


class TestFake(ChangeFeedContract):
    @pytest.fixture
    def keyspace(self) -> FakeKeyspace:
        return FakeKeyspace()


@pytest.mark.every_etcd
class TestMember(ChangeFeedContract):
    @pytest.fixture
    def keyspace(self, shared_cluster: LocalCluster) -> MemberKeyspace:
        return MemberKeyspace(shared_cluster)


@pytest.mark.parametrize("is_real", [pytest.param(False, id="fake"), pytest.param(True, id="real")])
@pytest.mark.suite("integration")
def test_feed_fails_if_the_member_loses_its_leader(is_real: bool, fresh_cluster: Callable[..., LocalCluster]) -> None:
    """Otherwise, the feed would wait forever and the cluster would appear idle."""
    keyspace = MemberKeyspace(fresh_cluster(size=3)) if is_real else FakeKeyspace()
    keyspace.write((A, b"1"))

    with keyspace.feed() as feed:
        keyspace.lose_leader()
        with pytest.raises(MemberTimeout):
            next(iter(feed))


def test_response_over_the_message_limit_is_delivered_in_fragments(shared_cluster: LocalCluster) -> None:
    """The feed fails only if a single change exceeds the limit. A snapshot is then needed to capture that change."""
    keyspace = MemberKeyspace(shared_cluster)
    connection = partial(MemberConnection, keyspace.section, keyspace.endpoint, clock=SystemClock())
    first, *_ = [keyspace.write((A, bytes(1_200_000))) for _ in range(4)]

    with closing(connection(max_message_bytes=3 << 20)) as member:
        received = receive_until(GrpcChangeFeed(member, since=first, deadline=TIMEOUT_SECONDS), first + 3)
    with closing(connection(max_message_bytes=1 << 20)) as member, pytest.raises(RevisionUnavailable) as raised:
        next(iter(GrpcChangeFeed(member, since=first, deadline=TIMEOUT_SECONDS)))

    assert [revision for revision, _, _ in decode_changes(received)] == [*range(first, first + 4)]
    assert raised.value.context == {"reason": "missing", "revision": first}


def check_history_contract(
    keyspace: Keyspace | DirectoryKeyspace, *readers: Callable[[], AbstractContextManager[KeyHistory]]
) -> None:
    """Check the `KeyHistory` contract. The steps share one keyspace, because only a new member has an empty one."""

    def histories() -> Iterator[KeyHistory]:
        for reader in readers:
            with reader() as history:
                yield history

    for history in histories():  # reading an empty history must not block
        assert history.revision == 1
        assert history.compact_revision == 0
        assert [*history.changes()] == []
        assert [*history.keys()] == []

    first = keyspace.write((A, b"1"), (B, b"1"))
    second = keyspace.write((A, b"2"), (B, None), (C, b"1"))
    third = keyspace.write((A, None))
    last = keyspace.write((A, b"3"))
    for history in histories():  # changes are listed newest first, with the key's version number
        assert history.revision == last
        assert history.compact_revision == 0
        assert list(history.keys()) == [A, C]
        assert list(history.changes()) == [
            KeyVersion(A, last, b"3", last, 1),
            KeyVersion(A, third, None),
            KeyVersion(C, second, b"1", second, 1),
            KeyVersion(B, second, None),
            KeyVersion(A, second, b"2", first, 2),
            KeyVersion(B, first, b"1", first, 1),
            KeyVersion(A, first, b"1", first, 1),
        ]
        assert history.versions_at({A: first, B: second, C: first}) == {A: KeyVersion(A, first, b"1", first, 1)}
        assert history.versions_at({A: second})[A].value == b"2"
        assert history.versions_at({}) == {}

    untouched = last
    kept = keyspace.write((B, b"2"))
    last = keyspace.write((A, b"4"))
    keyspace.compact(kept)
    for history in histories():  # the compaction revision is readable, but earlier revisions are not
        assert history.revision == last
        assert history.compact_revision == kept
        assert [change.revision for change in history.changes()] == [last]
        assert {key: change.value for key, change in history.versions_at({A: kept, B: kept}).items()} == {
            A: b"3",
            B: b"2",
        }
        with pytest.raises(RevisionUnavailable) as raised:
            history.versions_at({A: untouched})
        assert raised.value.context["reason"] == "compacted"

    keyspace.compact(last)
    for history in histories():
        assert history.revision == last
        assert history.compact_revision == last
        assert list(history.changes()) == []
        assert sorted(history.keys()) == [A, B, C]


def test_reads_the_history_of_a_snapshot_file() -> None:
    keyspace = FakeKeyspace()

    check_history_contract(keyspace, keyspace.open_history)


def test_reads_the_history_of_a_data_directory(tmp_path: Path) -> None:
    keyspace = DirectoryKeyspace(tmp_path / "etcd")

    check_history_contract(keyspace, keyspace.open_history)


@pytest.mark.suite("integration")
def test_reads_the_history_of_a_member_and_its_snapshot(fresh_cluster: Callable[..., LocalCluster]) -> None:
    """Also covers etcd's batches of 1,000 revisions, fragmented responses, and a compaction between two reads."""
    keyspace = MemberKeyspace(fresh_cluster(size=1))
    check_history_contract(keyspace, keyspace.open_history, keyspace.snapshot)
    with keyspace.cluster.gateway() as gateway:
        large = [gateway.put(A, bytes([number]) * 600_000) for number in range(8)]
        small = [gateway.put(B, b"%d" % number) for number in range(1100)]

    with keyspace.open_history() as history:
        changes = list(history.changes())
        keyspace.compact(small[-1])
        with pytest.raises(RevisionUnavailable):
            history.versions_at({A: large[0]})

    assert [change.revision for change in changes] == [*large, *small][::-1]
    assert {len(change.value) for change in changes if change.key == A} == {600_000}


@pytest.mark.suite("integration")
def test_learner_rejects_a_feed_and_a_paused_member_times_out(fresh_cluster: Callable[..., LocalCluster]) -> None:
    keyspace = MemberKeyspace(fresh_cluster(size=1))
    learner = keyspace.cluster.add_learner()

    with (
        pytest.raises(EtcdError) as raised,
        keyspace.connector.open_feed(learner.endpoint, since=None, deadline=TIMEOUT_SECONDS),
    ):
        pytest.fail("the feed was opened")
    keyspace.cluster.members[0].pause()
    with pytest.raises(MemberTimeout), keyspace.connector.history(keyspace.endpoint, deadline=1.0) as history:
        list(history.changes())
    keyspace.cluster.members[0].resume()

    assert raised.value.context["reason"] == "learner"
