"""The parts of a recorder: a feed becomes pieces, pieces become segments, and each snapshot is compared with them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import replace
from datetime import timedelta
from functools import cached_property
from pathlib import Path
from threading import Event

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.domain.changes.payload import PayloadWriter, parse_payload
from etcd_dr.domain.changes.recording import RecordedEnd
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.manifest import ComparedChanges, LatePeriod
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import LocalStorageFull, RevisionUnavailable, StoreDenied, StoreUnreachable
from etcd_dr.ports.etcd import ChangeFeed
from etcd_dr.workflows.changes import record
from etcd_dr.workflows.changes.compare import ChangeDigests
from etcd_dr.workflows.changes.read import read_change_log, read_segment, read_segment_header
from etcd_dr.workflows.changes.record import ChangeRecorder, FeedReader
from etcd_dr.workflows.changes.store import RecordedBatch, RecordingWriter
from etcd_dr.workflows.snapshots.attempt import SnapshotHooks
from fakes.change_feed import FakeChangeFeeds
from fakes.clock import MORNING
from fakes.etcd import FakeCluster, named_member
from fakes.objects import message
from rows import bend, rows

SECOND = timedelta(seconds=1)
KEY, EVENT, LEASE = b"/registry/configmaps/shop/a", b"/registry/events/shop/a", b"/registry/leases/node-1"
STRETCH = SnapshotId.parse("20261222T063330Z-f374baa2da18")


def empty_cluster(*, cluster_id: int = 0xCDF8, raft_index: int = 10) -> FakeCluster:
    member = replace(named_member("m1"), revision=1, raft_index=raft_index)
    return FakeCluster(member, cluster_id=cluster_id)


class RecorderWorld(FakeEnvironment):
    """The recorder knows a cluster at revision 2, pieces are stored from 11 on, and digests lie behind a snapshot."""

    def __init__(self, directory: Path | None = None) -> None:
        super().__init__(directory, keys=50)
        self.feeds, self.added = FakeChangeFeeds(empty_cluster()), (10, MORNING)
        self.recorder = ChangeRecorder(
            RecordedEnd(self.feeds.cluster.commit((KEY, b"0")), "cdf8"), since=None, clock=self.clock
        )
        self.receive(is_new=True)

    def follow(self) -> AbstractContextManager[ChangeFeed]:
        return self.feeds.open_feed(self.feeds.cluster.endpoints[0], since=self.recorder.end.revision, deadline=1)

    def receive(self, *, is_new: bool = False) -> None:
        """Let what was written come, over an open feed or over a new one."""
        with self.follow() as feed:
            if is_new:
                self.recorder.on_watch_opened(feed.initial_position, at=self.clock.now(), overlaps=True)
            self.recorder.add_changes(next(iter(feed)))

    def see(self, *writes: tuple[bytes, bytes | None], after: int = 0, lease: int = 0) -> None:
        """Write one revision so many seconds later, and receive it."""
        self.clock.advance(after)
        self.feeds.cluster.commit(*writes or [(KEY, b"1")], lease=lease)
        self.receive()

    def pieces(self) -> list[RecordedBatch]:
        self.recorder.finish_batch()
        pieces = []
        while (piece := self.recorder.next_batch) is not None:
            pieces.append(piece)
            self.recorder.drop_batch()
        return pieces

    @cached_property
    def writer(self) -> RecordingWriter:
        return RecordingWriter(self.scratch, base_snapshot_id=STRETCH)

    def add(self, seconds: int = 10, *, pause: int = 0) -> int:
        """Give the writer a piece with the next revision, and return its size."""
        revision, since = self.added[0] + 1, self.added[1] + pause * SECOND
        until, payload = since + seconds * SECOND, PayloadWriter()
        payload.add_revision([message(_2=message(_1="/a", _3=revision))], received_ms=int(until.timestamp() * 1000))
        self.writer.add(RecordedBatch(revision, revision, since, until, 1, payload.payload(), "cdf8"))
        self.added = revision, until
        return len(payload.payload())

    def put(self) -> str:
        """Store all that waits, read each segment to its last byte, and return their revisions."""
        while self.writer.store_next(self.archive, self.encoder) is not None:
            pass
        segments = [segment for span in read_change_log(self.archive).spans for segment in span.segments]
        for segment in segments:
            read_segment(self.archive, segment, decoder=self.decoder)
        return " ".join(f"{each.name.first}-{each.name.last}" for each in segments)

    @cached_property
    def base(self) -> Snapshot:
        return self.take().snapshot

    def digest(self, **limits: int) -> int:
        """Begin to note what is recorded, as a process does that takes over, and return the revision."""
        self.digests = ChangeDigests(self.directory, **limits)
        self.digests.reset(self.base.id, after=self.database.revision)
        return self.database.revision

    def write(self, *keys: bytes, deletes: bool = False, recorded_value: bytes = b"as it is") -> None:
        """Write some keys to the database, or delete them, and note one segment of it."""
        first, payload = self.database.revision + 1, PayloadWriter()
        for key in keys:
            at = self.database.delete(key) if deletes else self.database.put(key, b"as it is")
            record = self.database.records[-1].stored
            event = message(_1=[1] * deletes, _2=record.replace(b"as it is", recorded_value))
            payload.add_revision([event], received_ms=at)
        self.digests.add_payload(payload.payload(), first)

    def compared(self) -> ComparedChanges:
        self.share(self.database)
        self.outcome = self.take(hooks=SnapshotHooks(changes=self.digests))
        return self.outcome.snapshot.manifest.changes


@pytest.fixture
def world(tmp_path: Path) -> Iterator[RecorderWorld]:
    world = RecorderWorld(tmp_path)
    yield world
    world.writer.close()


def spans(pieces: list[RecordedBatch]) -> list[tuple[float, ...]]:
    """Return the first and last revision of each piece, its changes, and its seconds since the recorder began."""
    seconds = [((each.since - MORNING) / SECOND, (each.until - MORNING) / SECOND) for each in pieces]
    return [(each.first, each.last, each.changes, *times) for each, times in zip(pieces, seconds, strict=True)]


def test_a_piece_has_what_came_since_the_last_one(world: RecorderWorld) -> None:
    world.see((KEY, b"1"), (KEY + b"b", b"1"), after=5)
    [first] = world.pieces()
    world.see((KEY, None), after=5)
    [second] = world.pieces()

    assert spans([first, second]) == [(3, 3, 2, 0, 5), (4, 4, 1, 5, 10)]
    assert [each.is_deletion for each in parse_payload(second.payload, 4)] == [True]


def test_what_was_missed_carries_the_moment_at_which_the_feed_was_opened(world: RecorderWorld) -> None:
    """The time before it is in no piece: nobody knows when in it a revision was written."""
    world.see(after=5)
    world.feeds.cluster.commit((KEY, b"2"))

    pieces = bend(world, "clock.advance 60; receive is_new=True").pieces()

    assert spans(pieces) == [(3, 3, 1, 0, 5), (4, 4, 1, 65, 65)]
    assert [each.at for each in parse_payload(pieces[1].payload, 4)] == [MORNING + 65 * SECOND]


def test_a_clock_that_is_set_back_stands_still_for_the_log(world: RecorderWorld) -> None:
    [piece] = bend(world, "see after=5; see after=-3600").pieces()

    assert spans([piece]) == [(3, 4, 2, 0, 5)]
    assert {each.at for each in parse_payload(piece.payload, 3)} == {MORNING + 5 * SECOND}


def test_a_quiet_time_is_known_when_the_cluster_was_asked(world: RecorderWorld) -> None:
    """A piece without revisions says so; while something is on its way, nothing is said."""
    for said in ([(3, 2, 0, 0, 60)], []):
        world.clock.advance(60)
        with world.follow() as feed:
            world.recorder.record_position(feed.position(deadline=1), queried_at=world.clock.now())

        assert spans(world.pieces()) == said
        world.feeds.cluster.commit((KEY, b"1"))


OTHER_HISTORY = {
    "by what was written at the last revision": (b"another", {}),
    "by how far raft had come": (KEY, {"raft_index": -1}),
    "by the cluster's id": (KEY, {"cluster_id": 1}),
}


@rows("key, cluster", OTHER_HISTORY)
def test_another_history_is_refused(world: RecorderWorld, key: bytes, cluster: dict[str, int]) -> None:
    world.see()
    world.feeds.cluster = empty_cluster(**{"raft_index": 100, **cluster})
    world.feeds.cluster.commit((KEY, b"0"))
    world.feeds.cluster.commit((key, b"1"))

    with pytest.raises(RevisionUnavailable) as refused:
        world.receive(is_new=True)

    assert refused.value.context["reason"] == "history"


def test_a_piece_ends_before_it_is_large(world: RecorderWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    """Never within a revision: one that is larger by itself is a piece of its own."""
    monkeypatch.setattr(record, "MAX_BATCH_BYTES", 1000)
    for size in (400, 400, 400, 3000, 10):
        world.feeds.cluster.commit((KEY, bytes(size)))

    assert [each[:2] for each in spans(bend(world, "receive").pieces())] == [(3, 4), (5, 5), (6, 6), (7, 7)]


def test_each_lease_is_asked_for_once_and_stands_before_its_changes(world: RecorderWorld) -> None:
    bend(world, "see lease=7; see lease=7")

    assert (world.recorder.next_lease(), world.recorder.next_lease()) == (7, None)
    world.recorder.record_lease(7, 600)
    assert [parse_payload(piece.payload, 3).leases for piece in world.pieces()] == [{7: 600}]


def test_a_slow_disk_ends_the_feed_and_fills_no_memory(world: RecorderWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    """The member still has what comes next."""
    monkeypatch.setattr(record, "MAX_BATCH_BYTES", 1000)
    monkeypatch.setattr(record, "MAX_BUFFERED_BYTES", 3000)
    is_cancelled, stored = Event(), list[RecordedBatch]()
    for _ in range(9):
        world.feeds.cluster.commit((KEY, bytes(900)))

    def put(piece: RecordedBatch) -> None:
        assert is_cancelled.wait(60)
        stored.append(piece)

    reader = FeedReader(world.recorder, world.clock, SECOND, on_batch=put, should_continue=lambda: True, wake=Event())
    with world.follow() as feed:
        cancel = feed.cancel
        monkeypatch.setattr(feed, "cancel", lambda: (cancel(), is_cancelled.set()))
        reader.read(feed)

    assert stored[-1].last == world.recorder.end.revision == world.feeds.cluster.revision


@rows("refusals, objects", {"the small ones go": (0, 2), "a bucket that refuses to delete has both": (100, 6)})
def test_neighbours_grow_together_after_ten_minutes(world: RecorderWorld, refusals: int, objects: int) -> None:
    assert bend(world, "add 120; put; " * 4).put() == "11-11 12-12 13-13 14-14"
    if refusals:
        world.store.fail("delete", StoreDenied("no"), times=refusals)

    assert (bend(world, "add 120").put(), world.writer.pending_bytes) == ("11-14 15-15", 0)
    assert len([key for key in world.store.keys if "/changes/" in key]) == objects


def test_what_waited_for_the_store_becomes_one_segment(world: RecorderWorld) -> None:
    world.store.fail("put", StoreUnreachable("away"), times=1)

    with pytest.raises(StoreUnreachable):
        bend(world, "add; add; add; put")

    assert (world.writer.pending_bytes > 0, world.put()) == (True, "11-13")


def test_the_one_after_a_lost_answer_names_what_is_stored(world: RecorderWorld) -> None:
    """The second try was encrypted anew, and is not what the store has."""
    world.store.lose_answer(f"-{(MORNING + 10 * SECOND):%Y%m%dT%H%M%SZ}")
    with pytest.raises(StoreUnreachable):
        bend(world, "add; put")

    [first, second] = read_change_log(bend(world, "put; add; put").archive).spans[0].segments

    assert read_segment_header(world.archive, second)[0].previous == read_segment_header(world.archive, first)[1]


def test_a_piece_that_a_full_disk_cut_off_is_added_again(world: RecorderWorld) -> None:
    """What was written of it stays out of the log: each segment has the digest that its first line names."""
    world.scratch.capacity_bytes = 27
    assert world.add() == 18
    with pytest.raises(LocalStorageFull):
        world.add()

    assert bend(world, "scratch.capacity_bytes=None; add").put() == "11-11 12-12"


def test_nothing_grows_over_a_time_that_nobody_saw_and_nothing_is_left_on_disk(world: RecorderWorld) -> None:
    assert bend(world, "add; add pause=30").put() == "11-11 12-12"

    bend(world, "add pause=30; writer.close")

    assert (list((world.directory / "scratch").iterdir()), world.writer.is_done) == ([], True)


def test_nothing_is_stored_until_there_is_a_snapshot_to_go_behind(world: RecorderWorld) -> None:
    assert bend(world, "writer.base_snapshot_id=None; add").put() == ""

    world.writer.set_base(STRETCH, previous=None)

    assert world.put() == "11-11"


def test_a_log_agrees_with_the_snapshot_behind_it_whatever_was_compacted(world: RecorderWorld) -> None:
    """Each snapshot looks at what came since the one before; no private key is needed for it."""
    begun = world.digest()
    world.write(LEASE, EVENT, LEASE, KEY)
    world.write(EVENT, deletes=True)
    world.write(LEASE, KEY)
    world.database.compact(world.database.revision - 1)

    first = world.compared()
    world.write(LEASE)
    second = world.compared()

    assert (first.agrees, first.detail, first.stretch) == (True, "", str(world.base.id))
    assert (first.after, first.up_to, first.records) == (begun, begun + 7, 3)
    assert (second.agrees, second.after, second.records, world.digests.mismatched_snapshot) == (
        True,
        begun + 7,
        1,
        None,
    )


def test_a_record_that_differs_is_told_at_once(world: RecorderWorld) -> None:
    """The recording begins anew behind the snapshot that showed it, which is sound itself."""
    world.digest()
    world.write(LEASE)
    world.write(KEY)
    world.write(KEY, recorded_value=b"AS IT IS")

    compared, snapshot = world.compared(), world.outcome.snapshot

    assert (compared.agrees, f"revision {world.database.revision}" in compared.detail) == (False, True)
    assert (snapshot.is_verified, world.digests.mismatched_snapshot) == (True, snapshot)
    assert "changes.differ" in world.events.names
    assert any("Recording restarts" in warning for warning in world.outcome.warnings)

    world.digests.reset(snapshot.id, after=world.database.revision)
    world.write(LEASE)
    assert (world.digests.mismatched_snapshot, world.compared().agrees) == (None, True)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_record_that_only_the_log_has_is_found(world: RecorderWorld, is_compacted: bool) -> None:
    """A compaction explains what was superseded, and nothing else."""
    bend(world, "digest").write(LEASE, KEY, LEASE)
    if is_compacted:
        world.database.compact(world.database.revision)
    del world.database.records[-2]

    compared = world.compared()

    assert (compared.agrees, "missing an uncompacted record" in compared.detail) == (False, True)


def test_what_the_log_has_not_come_to_is_left_for_the_next_snapshot(world: RecorderWorld) -> None:
    """A segment is closed every few seconds, and a compaction behind the last one explains nothing yet."""
    begun = world.digest()
    world.write(LEASE, KEY)
    world.database.compact(world.database.put(LEASE, b"in a segment that is not closed yet"))

    compared = world.compared()

    assert (compared.agrees, compared.after, compared.up_to, compared.records) == (True, begun, begun + 2, 1)


def test_a_replica_that_takes_over_claims_only_what_it_recorded(world: RecorderWorld) -> None:
    """Behind a hole, too, comparing begins anew."""
    bend(world, "digest").write(LEASE, KEY)
    taken_over_at = world.digest()
    world.write(LEASE)
    assert world.compared().after == taken_over_at

    world.digests.add_payload(b"\xff\xff", world.database.put(LEASE, b""))
    world.write(LEASE)
    assert world.compared().after == world.database.revision - 1


def test_many_changes_wait_on_disk_up_to_a_limit(world: RecorderWorld) -> None:
    """The oldest ones are forgotten, and the manifest says from where on was compared."""
    world.digest(max_changes=8, max_in_memory=4)
    for _ in range(9):
        world.write(LEASE, KEY)

    compared = world.compared()

    assert (compared.agrees, compared.records, compared.after) == (True, 10, world.database.revision - 10)


def test_a_snapshot_tells_once_when_the_store_was_behind(world: RecorderWorld) -> None:
    """What waited meanwhile comes in several pieces, and a store that is as slow as ever is not behind."""
    world.digest()
    for after, stored in ((0, 11), (10, 22), (20, 400), (200, 402), (390, 404), (404, 414)):
        world.digests.record_upload(MORNING + after * SECOND, at=MORNING + stored * SECOND)

    assert world.compared().late == (LatePeriod(since=MORNING + 20 * SECOND, until=MORNING + 402 * SECOND),)
    assert world.compared().late == ()
