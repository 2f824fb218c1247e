"""What every ChangeFeed and every KeyHistory promises: fakes, files, data directories and real members alike.

A rig is one keyspace that a test writes to. `feed` lends a feed of it, `past` what can be read of it by then.
"""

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
from fakes.data_directory import FakeDataDirectory, opened
from fakes.etcd import FakeCluster
from fakes.etcd_section import etcd_section
from fakes.objects import file_of
from real.peers.local_cluster import LocalCluster, encoded
from real.snapshot_rig import compact_through

SECONDS = 60.0
A, B, C = b"/registry/configmaps/shop/a", b"/registry/configmaps/shop/b", b"/registry/namespaces/shop"
MEMBERS = 1
"""What is written is compared revision by revision, so nothing may have to be written twice."""


class FakeRig:
    def __init__(self) -> None:
        self._cluster = FakeCluster.of_three()
        self._cluster.hold(self._cluster.history)
        self.write, self.compact = self._cluster.commit, self._cluster.compact

    def lose_leader(self) -> None:
        self._cluster.elect(None)

    def grant(self, seconds: int) -> int:
        self._cluster.leases[7] = seconds
        return 7

    def revoke(self, lease: int) -> None:
        del self._cluster.leases[lease]

    def feed(self, since: int | None = None) -> AbstractContextManager[ChangeFeed]:
        return FakeChangeFeeds(self._cluster).open_feed(self._cluster["m1"].endpoint, since=since, deadline=SECONDS)

    def past(self) -> AbstractContextManager[KeyHistory]:
        return boltdb.open_versions(file_of(self._cluster.history))


class DirectoryRig(FakeDataDirectory):
    """The database is as old as the last compaction, and the log has what came after it."""

    def compact(self, revision: int) -> None:
        super().compact(revision)
        self.purge()

    def past(self) -> AbstractContextManager[KeyHistory]:
        return opened(self.path)


class MemberRig:
    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster, self.endpoint = cluster, cluster.endpoints[0]
        self.section = etcd_section(cluster.endpoints, cluster.client_tls)
        self.connector = GrpcEtcdConnector(self.section, clock=SystemClock())

    def write(self, *operations: tuple[bytes, bytes | None], lease: int = 0) -> int:
        """Put, or with None delete, several keys in one transaction; return its revision."""
        changes = [
            {"requestDeleteRange": {"key": encoded(key)}}
            if value is None
            else {"requestPut": {"key": encoded(key), "value": encoded(value), "lease": str(lease)}}
            for key, value in operations
        ]
        return int(self._call("/v3/kv/txn", {"success": changes})["header"]["revision"])

    def compact(self, revision: int) -> None:
        with self.cluster.gateway() as gateway:
            compact_through(gateway, revision)

    def grant(self, seconds: int) -> int:
        return int(self._call("/v3/lease/grant", {"TTL": seconds})["ID"])

    def revoke(self, lease: int) -> None:
        self._call("/v3/lease/revoke", {"ID": str(lease)})

    def lose_leader(self) -> None:
        for member in self.cluster.members[1:]:
            member.kill()

    def feed(self, since: int | None = None) -> AbstractContextManager[ChangeFeed]:
        return self.connector.open_feed(self.endpoint, since=since, deadline=SECONDS)

    def past(self) -> AbstractContextManager[KeyHistory]:
        return self.connector.history(self.endpoint, deadline=SECONDS)

    def snapshot(self) -> AbstractContextManager[KeyHistory]:
        with (
            closing(self.connector.connect(self.endpoint)) as member,
            member.snapshot(stall_deadline=SECONDS, total_deadline=SECONDS) as stream,
        ):
            return boltdb.open_versions(b"".join(chunk.blob for chunk in stream))

    def _call(self, path: str, body: dict[str, object]) -> dict[str, Any]:
        with self.cluster.gateway() as gateway:
            return gateway.call(path, body)


Rig = FakeRig | MemberRig


def taken(feed: ChangeFeed, up_to: int) -> list[ReceivedChanges]:
    """Return what comes until a revision is there."""
    found = []
    for changes in feed:
        found.append(changes)
        if changes.last >= up_to:
            return found
    raise AssertionError("it ended")


def changes_of(received: list[ReceivedChanges]) -> list[tuple[int, int, bytes]]:
    """Return revision, place and key or value of all changes, as whoever builds from them reads them."""
    writer = PayloadWriter()
    for changes in received:
        for events in changes.revisions:
            writer.add_revision(events, received_ms=1)
    found = parse_payload(writer.payload(), received[0].first)
    return [(each.revision, each.sub, each.record) for each in found]


class ChangeFeedContract:
    """Heirs bring `rig`, in which nothing else is written."""

    def test_every_revision_comes_once_and_whole(self, rig: Rig) -> None:
        """A transaction is one revision, whatever it does; the revision that was asked for comes first."""
        first = rig.write((A, b"1"), (B, b"1"))

        with rig.feed(first) as feed:
            second, last = rig.write((A, None), (B, b"2")), rig.write((A, b"3"))
            changes = changes_of(taken(feed, last))

        assert [each[:2] for each in changes] == [(first, 0), (first, 1), (second, 0), (second, 1), (last, 0)]
        assert (feed.initial_position.revision, changes[2][2].endswith(A)) == (first, True)

    def test_without_a_revision_it_begins_with_the_next_one_and_names_leases(self, rig: Rig) -> None:
        """`opened` says which one was the last before it. A lease that is gone was granted no time."""
        before, lease = rig.write((A, b"1")), rig.grant(600)

        with rig.feed() as feed:
            [changes] = taken(feed, rig.write((A, b"2"), lease=lease))
            granted = feed.granted_seconds(lease, deadline=SECONDS)
            rig.revoke(lease)
            assert (granted, feed.granted_seconds(lease, deadline=SECONDS)) == (600, 0)

        assert (feed.initial_position.revision, changes.first, len(changes.revisions)) == (before, before + 1, 1)
        assert changes.leases == {lease}

    def test_what_was_compacted_is_said_and_not_left_out(self, rig: Rig) -> None:
        """The first revision that is still there is named, and a feed can begin with it."""
        first, _, kept, last = (rig.write((A, b"%d" % number)) for number in range(4))
        rig.compact(kept)

        with rig.feed(first) as feed, pytest.raises(RevisionUnavailable) as refused:
            next(iter(feed))
        with rig.feed(kept) as feed:
            assert taken(feed, last)[0].first == kept
        assert (refused.value.context["reason"], refused.value.context["revision"]) == ("compacted", kept)

    def test_a_deletion_that_was_compacted_itself_is_passed_over(self, rig: Rig) -> None:
        """Where the first revision that is asked for was the last to be compacted, nothing may be left of it."""
        _, gone = rig.write((A, b"1")), rig.write((A, None))
        rig.compact(gone)

        with rig.feed(gone) as feed:
            received = taken(feed, last := rig.write((A, b"2")))

        assert (received[0].first in (gone, last), received[-1].last) == (True, last)

    def test_a_revision_that_is_not_there_yet_is_refused(self, rig: Rig) -> None:
        """Else a cluster that was restored would pass for a quiet one."""
        with pytest.raises(RevisionUnavailable) as refused, rig.feed(rig.write((A, b"1")) + 10):
            pytest.fail("it began")

        assert refused.value.context["reason"] == "future"

    def test_it_is_cancelled_out_of_a_wait_by_another_thread(self, rig: Rig) -> None:
        with rig.feed() as feed:
            Timer(0.05, feed.cancel).start()
            with pytest.raises(Cancelled):
                next(iter(feed))

    def test_a_large_transaction_comes_whole(self, rig: Rig) -> None:
        """Also where more was missed than a request may have."""
        written = [rig.write((A, bytes(600_000)), (B, bytes(600_000))) for _ in range(4)]

        with rig.feed(written[0]) as feed:
            changes = changes_of(taken(feed, written[-1]))

        assert [(at, len(record) > 600_000) for at, _, record in changes] == [(at, True) for at in sorted(written * 2)]


class TestFake(ChangeFeedContract):
    @pytest.fixture
    def rig(self) -> FakeRig:
        return FakeRig()


@pytest.mark.every_etcd
class TestMember(ChangeFeedContract):
    @pytest.fixture
    def rig(self, shared_cluster: LocalCluster) -> MemberRig:
        return MemberRig(shared_cluster)


@pytest.mark.parametrize("is_real", [False, True])
def test_a_member_without_a_leader_ends_a_feed(is_real: bool, fresh_cluster: Callable[..., LocalCluster]) -> None:
    """It would be silent for ever, and pass for a quiet one."""
    rig = MemberRig(fresh_cluster(size=3)) if is_real else FakeRig()
    rig.write((A, b"1"))

    with rig.feed() as feed:
        rig.lose_leader()
        with pytest.raises(MemberTimeout):
            next(iter(feed))


def test_an_answer_that_is_larger_than_is_taken_comes_in_parts(shared_cluster: LocalCluster) -> None:
    """Only a change that is too large by itself ends the feed: it is missing, and a snapshot has it."""
    rig = MemberRig(shared_cluster)
    connection = partial(MemberConnection, rig.section, rig.endpoint, clock=SystemClock())
    first, *_ = [rig.write((A, bytes(1_200_000))) for _ in range(4)]

    with closing(connection(max_message_bytes=3 << 20)) as member:
        received = taken(GrpcChangeFeed(member, since=first, deadline=SECONDS), first + 3)
    with closing(connection(max_message_bytes=1 << 20)) as member, pytest.raises(RevisionUnavailable) as refused:
        next(iter(GrpcChangeFeed(member, since=first, deadline=SECONDS)))

    assert [revision for revision, _, _ in changes_of(received)] == [*range(first, first + 4)]
    assert refused.value.context == {"reason": "missing", "revision": first}


def keeps_its_history(rig: Rig | DirectoryRig, *readers: Callable[[], AbstractContextManager[KeyHistory]]) -> None:
    """The contract of KeyHistory. It is one life of a keyspace, because only a new member has an empty one."""

    def histories() -> Iterator[KeyHistory]:
        for reader in readers:
            with reader() as history:
                yield history

    for history in histories():  # nothing was ever written, and nothing is waited for
        assert (history.revision, history.compact_revision, [*history.changes()], [*history.keys()]) == (1, 0, [], [])

    first, second = rig.write((A, b"1"), (B, b"1")), rig.write((A, b"2"), (B, None), (C, b"1"))
    third, last = rig.write((A, None)), rig.write((A, b"3"))
    for history in histories():  # the newest first, with how often a key was written since it was made
        assert (history.revision, history.compact_revision, list(history.keys())) == (last, 0, [A, C])
        assert list(history.changes()) == [
            *(KeyVersion(A, last, b"3", last, 1), KeyVersion(A, third, None)),
            *(
                KeyVersion(C, second, b"1", second, 1),
                KeyVersion(B, second, None),
                KeyVersion(A, second, b"2", first, 2),
            ),
            *(KeyVersion(B, first, b"1", first, 1), KeyVersion(A, first, b"1", first, 1)),
        ]
        assert history.versions_at({A: first, B: second, C: first}) == {A: KeyVersion(A, first, b"1", first, 1)}
        assert (history.versions_at({A: second})[A].value, history.versions_at({})) == (b"2", {})

    untouched, kept, last = last, rig.write((B, b"2")), rig.write((A, b"4"))
    rig.compact(kept)
    for history in histories():  # the state at the compaction is still there, and what was before is refused
        assert (history.revision, history.compact_revision) == (last, kept)
        assert [change.revision for change in history.changes()] == [last]
        assert {key: each.value for key, each in history.versions_at({A: kept, B: kept}).items()} == {A: b"3", B: b"2"}
        with pytest.raises(RevisionUnavailable) as caught:
            history.versions_at({A: untouched})
        assert caught.value.context["reason"] == "compacted"

    rig.compact(last)
    for history in histories():
        assert (history.revision, history.compact_revision, list(history.changes())) == (last, last, [])
        assert sorted(history.keys()) == [A, B, C]


@pytest.mark.parametrize("is_directory", [False, True])
def test_file_and_data_directory_keep_a_history(is_directory: bool, tmp_path: Path) -> None:
    rig = DirectoryRig(tmp_path / "etcd") if is_directory else FakeRig()

    keeps_its_history(rig, rig.past)


def test_member_and_its_snapshot_keep_a_history(fresh_cluster: Callable[..., LocalCluster]) -> None:
    """A member sends a thousand revisions at once, and parts of a large answer. A compaction in between is told."""
    rig = MemberRig(fresh_cluster(size=1))
    keeps_its_history(rig, rig.past, rig.snapshot)
    with rig.cluster.gateway() as gateway:
        large = [gateway.put(A, bytes([number]) * 600_000) for number in range(8)]
        small = [gateway.put(B, b"%d" % number) for number in range(1100)]

    with rig.past() as history:
        changes = list(history.changes())
        rig.compact(small[-1])
        with pytest.raises(RevisionUnavailable):
            history.versions_at({A: large[0]})

    assert [change.revision for change in changes] == [*large, *small][::-1]
    assert {len(change.value) for change in changes if change.key == A} == {600_000}


def test_learner_serves_no_feed_and_a_member_that_hangs_no_history(fresh_cluster: Callable[..., LocalCluster]) -> None:
    rig = MemberRig(fresh_cluster(size=1))
    learner = rig.cluster.add_learner()

    with pytest.raises(EtcdError) as refused, rig.connector.open_feed(learner.endpoint, since=None, deadline=SECONDS):
        pytest.fail("it began")
    rig.cluster.members[0].pause()
    with pytest.raises(MemberTimeout), rig.connector.history(rig.endpoint, deadline=1.0) as history:
        list(history.changes())
    rig.cluster.members[0].resume()

    assert refused.value.context["reason"] == "learner"
