"""Tests for batching watch events, uploading batches as segments, and comparing snapshots with the change log."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import replace
from datetime import timedelta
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
from etcd_dr.workflows.snapshots.take import SnapshotOutcome
from fakes.change_feed import FakeChangeFeeds
from fakes.clock import START_TIME, FakeClock
from fakes.etcd import FakeCluster, named_member
from fakes.objects import protobuf_message

SECOND = timedelta(seconds=1)
KEY = b"/registry/configmaps/shop/a"
EVENT = b"/registry/events/shop/a"
LEASE = b"/registry/leases/node-1"
BASE_SNAPSHOT_ID = SnapshotId.parse("20261222T063330Z-f374baa2da18")


def empty_cluster(*, cluster_id: int = 0xCDF8, raft_index: int = 10) -> FakeCluster:
    member = replace(named_member("m1"), revision=1, raft_index=raft_index)
    return FakeCluster(member, cluster_id=cluster_id)


class Watch:
    """Connects a `ChangeRecorder` to a fake cluster. The first recorded revision is 3."""

    def __init__(self) -> None:
        self.clock = FakeClock(START_TIME)
        self.feeds = FakeChangeFeeds(empty_cluster())
        revision = self.feeds.cluster.commit((KEY, b"0"))
        self.recorder = ChangeRecorder(RecordedEnd(revision, "cdf8"), since=None, clock=self.clock)
        self.receive(reconnect=True)

    def open_feed(self) -> AbstractContextManager[ChangeFeed]:
        return self.feeds.open_feed(self.feeds.cluster.endpoints[0], since=self.recorder.end.revision, deadline=1)

    def receive(self, *, reconnect: bool = False) -> None:
        """Pass the pending changes to the recorder. With `reconnect`, they arrive on a new watch."""
        with self.open_feed() as feed:
            if reconnect:
                self.recorder.on_watch_opened(feed.initial_position, at=self.clock.now(), overlaps=True)
            self.recorder.add_changes(next(iter(feed)))

    def commit_and_receive(self, *writes: tuple[bytes, bytes | None], after_seconds: int = 0, lease: int = 0) -> None:
        self.clock.advance(after_seconds)
        self.feeds.cluster.commit(*writes or [(KEY, b"1")], lease=lease)
        self.receive()

    def query_position(self) -> None:
        with self.open_feed() as feed:
            self.recorder.record_position(feed.position(deadline=1), queried_at=self.clock.now())

    def drain_batches(self) -> list[RecordedBatch]:
        self.recorder.finish_batch()
        batches = []
        while (batch := self.recorder.next_batch) is not None:
            batches.append(batch)
            self.recorder.drop_batch()
        return batches


@pytest.fixture
def watch() -> Watch:
    return Watch()


def assert_batch(batch: RecordedBatch, *, revisions: tuple[int, int], changes: int, seconds: tuple[int, int]) -> None:
    """Assert the revision range, the number of changes and the time range since the recorder started."""
    assert (batch.first, batch.last) == revisions
    assert batch.changes == changes
    assert ((batch.since - START_TIME) / SECOND, (batch.until - START_TIME) / SECOND) == seconds


def test_batch_contains_the_changes_since_the_previous_batch(watch: Watch) -> None:
    watch.commit_and_receive((KEY, b"1"), (KEY + b"b", b"1"), after_seconds=5)
    [first] = watch.drain_batches()
    watch.commit_and_receive((KEY, None), after_seconds=5)
    [second] = watch.drain_batches()

    assert_batch(first, revisions=(3, 3), changes=2, seconds=(0, 5))
    assert_batch(second, revisions=(4, 4), changes=1, seconds=(5, 10))
    assert [change.is_deletion for change in parse_payload(second.payload, 4)] == [True]


def test_changes_count_as_current_only_after_a_linearizable_read(watch: Watch) -> None:
    """A member that has stalled delivers old changes when it continues."""
    watch.commit_and_receive(after_seconds=30)
    [unconfirmed] = watch.drain_batches()
    watch.commit_and_receive(after_seconds=5)
    watch.query_position()
    [confirmed] = watch.drain_batches()

    assert unconfirmed.current_at == START_TIME
    assert confirmed.current_at is None


def test_missed_changes_get_the_time_of_the_reconnection(watch: Watch) -> None:
    """No batch covers the disconnected period, because the write times in it are unknown."""
    watch.commit_and_receive(after_seconds=5)
    watch.feeds.cluster.commit((KEY, b"2"))
    watch.clock.advance(60)

    watch.receive(reconnect=True)

    first, second = watch.drain_batches()
    assert_batch(first, revisions=(3, 3), changes=1, seconds=(0, 5))
    assert_batch(second, revisions=(4, 4), changes=1, seconds=(65, 65))
    assert [change.at for change in parse_payload(second.payload, 4)] == [START_TIME + 65 * SECOND]


def test_timestamps_do_not_decrease_if_the_clock_is_set_back(watch: Watch) -> None:
    watch.commit_and_receive(after_seconds=5)
    watch.commit_and_receive(after_seconds=-3600)

    [batch] = watch.drain_batches()

    assert_batch(batch, revisions=(3, 4), changes=2, seconds=(0, 5))
    assert {change.at for change in parse_payload(batch.payload, 3)} == {START_TIME + 5 * SECOND}


def test_records_an_idle_period_as_an_empty_batch_unless_changes_are_pending(watch: Watch) -> None:
    watch.clock.advance(60)
    watch.query_position()
    [batch] = watch.drain_batches()
    assert_batch(batch, revisions=(3, 2), changes=0, seconds=(0, 60))

    watch.feeds.cluster.commit((KEY, b"1"))
    watch.clock.advance(60)
    watch.query_position()
    assert watch.drain_batches() == []


@pytest.mark.parametrize(
    ("last_key", "raft_index", "cluster_id"),
    [
        pytest.param(b"another", 100, 0xCDF8, id="different change at the last revision"),
        pytest.param(KEY, -1, 0xCDF8, id="lower Raft index"),
        pytest.param(KEY, 100, 1, id="different cluster ID"),
    ],
)
def test_rejects_a_cluster_with_a_different_history(
    watch: Watch, last_key: bytes, raft_index: int, cluster_id: int
) -> None:
    watch.commit_and_receive()
    watch.feeds.cluster = empty_cluster(cluster_id=cluster_id, raft_index=raft_index)
    watch.feeds.cluster.commit((KEY, b"0"))
    watch.feeds.cluster.commit((last_key, b"1"))

    with pytest.raises(RevisionUnavailable) as raised:
        watch.receive(reconnect=True)

    assert raised.value.context["reason"] == "history"


def test_limits_the_batch_size_without_splitting_a_revision(watch: Watch, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(record, "MAX_BATCH_BYTES", 1000)
    for size in (400, 400, 400, 3000, 10):
        watch.feeds.cluster.commit((KEY, bytes(size)))

    watch.receive()

    assert [(batch.first, batch.last) for batch in watch.drain_batches()] == [(3, 4), (5, 5), (6, 6), (7, 7)]


def test_queries_a_lease_once_and_stores_it_with_its_changes(watch: Watch) -> None:
    watch.commit_and_receive(lease=7)
    watch.commit_and_receive(lease=7)

    assert watch.recorder.next_lease() == 7
    assert watch.recorder.next_lease() is None
    watch.recorder.record_lease(7, 600)
    assert [parse_payload(batch.payload, 3).leases for batch in watch.drain_batches()] == [{7: 600}]


def test_queries_a_new_lease_without_waiting_for_the_next_poll(watch: Watch, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(record, "_POLL_SECONDS", 3600)
    watch.feeds.cluster.leases[7] = 20
    watch.feeds.cluster.commit((KEY, b"1"), lease=7)
    stored: list[RecordedBatch] = []
    one_poll = iter([True, False])
    reader = FeedReader(
        watch.recorder, watch.clock, SECOND, on_batch=stored.append, should_continue=one_poll.__next__, wake=Event()
    )

    with watch.open_feed() as feed:
        reader.read(feed)

    assert [parse_payload(batch.payload, 3).leases for batch in stored] == [{7: 20}]


def test_cancels_the_watch_if_a_slow_disk_fills_the_buffer(watch: Watch, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing is lost, because the member still has the later changes."""
    monkeypatch.setattr(record, "MAX_BATCH_BYTES", 1000)
    monkeypatch.setattr(record, "MAX_BUFFERED_BYTES", 3000)
    is_cancelled = Event()
    stored: list[RecordedBatch] = []
    for _ in range(9):
        watch.feeds.cluster.commit((KEY, bytes(900)))

    def store_slowly(batch: RecordedBatch) -> None:
        assert is_cancelled.wait(60)
        stored.append(batch)

    reader = FeedReader(
        watch.recorder, watch.clock, SECOND, on_batch=store_slowly, should_continue=lambda: True, wake=Event()
    )
    with watch.open_feed() as feed:
        cancel = feed.cancel
        monkeypatch.setattr(feed, "cancel", lambda: (cancel(), is_cancelled.set()))
        reader.read(feed)

    assert stored[-1].last == watch.recorder.end.revision == watch.feeds.cluster.revision


@pytest.fixture
def env(tmp_path: Path) -> FakeEnvironment:
    return FakeEnvironment(tmp_path, keys=50)


@pytest.fixture
def writer(env: FakeEnvironment) -> Iterator[RecordingWriter]:
    writer = RecordingWriter(env.scratch, base_snapshot_id=BASE_SNAPSHOT_ID)
    yield writer
    writer.close()


def make_batch(revision: int, *, seconds: tuple[int, int]) -> RecordedBatch:
    """Return a batch with one change. `seconds` is its time range, relative to `START_TIME`."""
    since, until = (START_TIME + offset * SECOND for offset in seconds)
    payload = PayloadWriter()
    payload.add_revision(
        [protobuf_message(_2=protobuf_message(_1="/a", _3=revision))], received_ms=int(until.timestamp() * 1000)
    )
    return RecordedBatch(revision, revision, since, until, 1, payload.payload(), "cdf8")


def upload(env: FakeEnvironment, writer: RecordingWriter) -> list[tuple[int, int]]:
    """Upload the pending batches, verify every segment of the log, and return their revision ranges."""
    while writer.store_next(env.archive, env.encoder) is not None:
        pass
    segments = [segment for span in read_change_log(env.archive).spans for segment in span.segments]
    for segment in segments:
        read_segment(env.archive, segment, decoder=env.decoder)
    return [(segment.name.first, segment.name.last) for segment in segments]


@pytest.mark.parametrize(
    ("can_delete", "object_count"),
    [pytest.param(True, 2, id="parts are deleted"), pytest.param(False, 6, id="store denies deletion")],
)
def test_merges_adjacent_segments_after_ten_minutes(
    env: FakeEnvironment, writer: RecordingWriter, can_delete: bool, object_count: int
) -> None:
    for revision, start in enumerate([0, 120, 240, 360], start=11):
        writer.add(make_batch(revision, seconds=(start, start + 120)))
        upload(env, writer)
    assert upload(env, writer) == [(11, 11), (12, 12), (13, 13), (14, 14)]
    if not can_delete:
        env.store.fail("delete", StoreDenied("access denied"), times=100)

    writer.add(make_batch(15, seconds=(480, 600)))

    assert upload(env, writer) == [(11, 14), (15, 15)]
    assert writer.pending_bytes == 0
    assert len([key for key in env.store.keys if "/changes/" in key]) == object_count


def test_lag_and_its_catch_up_are_not_merged(env: FakeEnvironment, writer: RecordingWriter) -> None:
    confirmed_seconds = [8, 8, 8, 38, 48, 58]
    for revision, second in enumerate(confirmed_seconds, start=11):
        start = (revision - 11) * 10
        batch = make_batch(revision, seconds=(start, start + 10))
        writer.add(replace(batch, current_at=START_TIME + second * SECOND))
    writer.finish()

    assert upload(env, writer) == [(11, 12), (13, 13), (14, 14), (15, 16)]


def test_batches_buffered_during_a_store_outage_become_one_segment(
    env: FakeEnvironment, writer: RecordingWriter
) -> None:
    env.store.fail("put", StoreUnreachable("connection refused"), times=1)
    writer.add(make_batch(11, seconds=(0, 10)))
    writer.add(make_batch(12, seconds=(10, 20)))
    writer.add(make_batch(13, seconds=(20, 30)))

    with pytest.raises(StoreUnreachable):
        upload(env, writer)

    assert writer.pending_bytes > 0
    assert upload(env, writer) == [(11, 13)]


def test_next_segment_links_to_the_stored_segment_after_a_lost_response(
    env: FakeEnvironment, writer: RecordingWriter
) -> None:
    """The retry encrypts the segment again, so its bytes differ from the stored object."""
    env.store.drop_response(f"-{(START_TIME + 10 * SECOND):%Y%m%dT%H%M%SZ}")
    writer.add(make_batch(11, seconds=(0, 10)))
    with pytest.raises(StoreUnreachable):
        upload(env, writer)

    upload(env, writer)
    writer.add(make_batch(12, seconds=(10, 20)))
    upload(env, writer)

    first, second = read_change_log(env.archive).spans[0].segments
    _, link_to_first = read_segment_header(env.archive, first)
    second_header, _ = read_segment_header(env.archive, second)
    assert second_header.previous == link_to_first


def test_batch_truncated_by_a_full_disk_can_be_added_again(env: FakeEnvironment, writer: RecordingWriter) -> None:
    """The partial write must not reach the log, where it would cause a digest mismatch."""
    first = make_batch(11, seconds=(0, 10))
    second = make_batch(12, seconds=(10, 20))
    assert len(first.payload) == 18
    env.scratch.capacity_bytes = 27
    writer.add(first)
    with pytest.raises(LocalStorageFull):
        writer.add(second)

    env.scratch.capacity_bytes = None
    writer.add(second)

    assert upload(env, writer) == [(11, 11), (12, 12)]


def test_does_not_merge_across_a_time_gap_and_removes_its_files_on_close(
    env: FakeEnvironment, writer: RecordingWriter
) -> None:
    writer.add(make_batch(11, seconds=(0, 10)))
    writer.add(make_batch(12, seconds=(40, 50)))
    assert upload(env, writer) == [(11, 11), (12, 12)]

    writer.add(make_batch(13, seconds=(80, 90)))
    writer.close()

    assert list((env.directory / "scratch").iterdir()) == []
    assert writer.is_done


def test_uploads_nothing_until_a_base_snapshot_exists(env: FakeEnvironment, writer: RecordingWriter) -> None:
    writer.base_snapshot_id = None
    writer.add(make_batch(11, seconds=(0, 10)))
    assert upload(env, writer) == []

    writer.set_base(BASE_SNAPSHOT_ID, previous=None)

    assert upload(env, writer) == [(11, 11)]


@pytest.fixture
def base(env: FakeEnvironment) -> Snapshot:
    return env.take_snapshot().snapshot


@pytest.fixture
def digests(env: FakeEnvironment, base: Snapshot) -> ChangeDigests:
    digests = ChangeDigests(env.directory)
    digests.reset(base.id, after=env.database.revision)
    return digests


def write_keys(
    env: FakeEnvironment,
    digests: ChangeDigests,
    *keys: bytes,
    delete: bool = False,
    recorded_value: bytes = b"original",
) -> None:
    """Write or delete the keys in the database, and add the changes to `digests` as one payload."""
    first = env.database.revision + 1
    payload = PayloadWriter()
    for key in keys:
        revision = env.database.delete(key) if delete else env.database.put(key, b"original")
        key_value = env.database.records[-1].stored.replace(b"original", recorded_value)
        event = protobuf_message(_1=1, _2=key_value) if delete else protobuf_message(_2=key_value)
        payload.add_revision([event], received_ms=revision)
    digests.add_payload(payload.payload(), first)


def take_compared_snapshot(env: FakeEnvironment, digests: ChangeDigests) -> SnapshotOutcome:
    env.set_database(env.database)
    return env.take_snapshot(hooks=SnapshotHooks(changes=digests))


def compare_with_new_snapshot(env: FakeEnvironment, digests: ChangeDigests) -> ComparedChanges:
    return take_compared_snapshot(env, digests).snapshot.manifest.changes


def test_log_matches_the_next_snapshot_despite_compaction(
    env: FakeEnvironment, digests: ChangeDigests, base: Snapshot
) -> None:
    """A snapshot is compared with the changes since the previous snapshot. This needs no private key."""
    start = env.database.revision
    write_keys(env, digests, LEASE, EVENT, LEASE, KEY)
    write_keys(env, digests, EVENT, delete=True)
    write_keys(env, digests, LEASE, KEY)
    env.database.compact(env.database.revision - 1)

    first = compare_with_new_snapshot(env, digests)
    write_keys(env, digests, LEASE)
    second = compare_with_new_snapshot(env, digests)

    assert first.agrees
    assert first.detail == ""
    assert first.stretch == str(base.id)
    assert first.after == start
    assert first.up_to == start + 7
    assert first.records == 3
    assert second.agrees
    assert second.after == start + 7
    assert second.records == 1
    assert digests.mismatched_snapshot is None


def test_reports_a_mismatched_record_and_restarts_from_the_snapshot(
    env: FakeEnvironment, digests: ChangeDigests
) -> None:
    write_keys(env, digests, LEASE)
    write_keys(env, digests, KEY)
    write_keys(env, digests, KEY, recorded_value=b"modified")

    outcome = take_compared_snapshot(env, digests)

    snapshot = outcome.snapshot
    assert not snapshot.manifest.changes.agrees
    assert f"revision {env.database.revision}" in snapshot.manifest.changes.detail
    assert snapshot.is_verified
    assert digests.mismatched_snapshot == snapshot
    assert "changes.differ" in env.events.names
    assert any("Recording restarts" in warning for warning in outcome.warnings)

    digests.reset(snapshot.id, after=env.database.revision)
    write_keys(env, digests, LEASE)
    assert digests.mismatched_snapshot is None
    assert compare_with_new_snapshot(env, digests).agrees


@pytest.mark.parametrize("is_compacted", [False, True])
def test_detects_a_record_that_is_missing_from_the_snapshot(
    env: FakeEnvironment, digests: ChangeDigests, is_compacted: bool
) -> None:
    """Compaction removes only superseded records."""
    write_keys(env, digests, LEASE, KEY, LEASE)
    if is_compacted:
        env.database.compact(env.database.revision)
    del env.database.records[-2]

    comparison = compare_with_new_snapshot(env, digests)

    assert not comparison.agrees
    assert "missing an uncompacted record" in comparison.detail


def test_comparison_stops_at_the_last_recorded_revision(env: FakeEnvironment, digests: ChangeDigests) -> None:
    """A segment is closed every few seconds, so the snapshot and its compaction can be ahead of the log."""
    start = env.database.revision
    write_keys(env, digests, LEASE, KEY)
    env.database.compact(env.database.put(LEASE, b"in a segment that is not closed yet"))

    comparison = compare_with_new_snapshot(env, digests)

    assert comparison.agrees
    assert comparison.after == start
    assert comparison.up_to == start + 2
    assert comparison.records == 1


def test_comparison_restarts_after_a_takeover_or_a_malformed_payload(
    env: FakeEnvironment, digests: ChangeDigests, base: Snapshot
) -> None:
    write_keys(env, digests, LEASE, KEY)
    takeover_revision = env.database.revision
    successor = ChangeDigests(env.directory)
    successor.reset(base.id, after=takeover_revision)
    write_keys(env, successor, LEASE)
    assert compare_with_new_snapshot(env, successor).after == takeover_revision

    successor.add_payload(b"\xff\xff", env.database.put(LEASE, b""))
    write_keys(env, successor, LEASE)
    assert compare_with_new_snapshot(env, successor).after == env.database.revision - 1


def test_digests_spill_to_disk_up_to_a_limit(env: FakeEnvironment, base: Snapshot) -> None:
    """The oldest digests are dropped, and the manifest records the revision at which the comparison started."""
    digests = ChangeDigests(env.directory, max_changes=8, max_in_memory=4)
    digests.reset(base.id, after=env.database.revision)
    for _ in range(9):
        write_keys(env, digests, LEASE, KEY)

    comparison = compare_with_new_snapshot(env, digests)

    assert comparison.agrees
    assert comparison.records == 10
    assert comparison.after == env.database.revision - 10


def test_only_the_next_snapshot_records_a_period_of_late_uploads(env: FakeEnvironment, digests: ChangeDigests) -> None:
    """Overlapping late uploads form one period. The normal upload delay does not count."""
    for since, uploaded in ((0, 11), (10, 22), (20, 400), (200, 402), (390, 404), (404, 414)):
        digests.record_upload(START_TIME + since * SECOND, at=START_TIME + uploaded * SECOND)

    first = compare_with_new_snapshot(env, digests)
    second = compare_with_new_snapshot(env, digests)

    assert first.late == (LatePeriod(since=START_TIME + 20 * SECOND, until=START_TIME + 402 * SECOND),)
    assert second.late == ()
