"""After a failure, the change recording either resumes, or restarts from a snapshot and reports the gap."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import timedelta

import pytest

from builders.operator import OperatorHarness
from etcd_dr.config.cluster import ChangeLogSection, RetentionSection
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.changes.payload import parse_payload
from etcd_dr.domain.changes.recording import RecordingState
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import StoreError
from etcd_dr.operator import changes, jobs, segments
from etcd_dr.operator.changes import ChangeRecording
from etcd_dr.operator.snapshots import SnapshotRunner
from etcd_dr.ports.operator import LeadershipMode, Term
from etcd_dr.workflows.changes import record
from etcd_dr.workflows.changes.compare import ChangeDigests
from etcd_dr.workflows.changes.read import read_change_log, read_segment
from etcd_dr.workflows.snapshots.attempt import SnapshotHooks
from fakes.change_feed import FakeChangeFeeds
from fakes.change_log import with_log_comparison
from fakes.etcd import FakeCluster
from fakes.etcd_database import EtcdDatabase
from fakes.leadership import FakeLeadership

KEY = b"/registry/configmaps/shop/a"
DEADLINE_SECONDS = 120.0


class Recorder:
    """Runs the operator's change recording in its threads. `base` is the snapshot at which the change log starts."""

    def __init__(self, operator: OperatorHarness, base: Snapshot) -> None:
        self._operator = operator
        self.base = base
        self.digests = ChangeDigests()
        operator.scope.digests = self.digests

    def start(self) -> None:
        """Start recording, as a new process does."""
        operator = self._operator
        runner = SnapshotRunner(operator.scope)
        self._recording = ChangeRecording(operator.scope, runner, connector=operator.connector, feeds=operator.feeds)
        self._recording.start()

    def stop(self) -> None:
        self._recording.stop()

    @property
    def log(self) -> ChangeLog:
        return read_change_log(self._operator.archive)

    @property
    def state(self) -> RecordingState:
        return self._operator.scope.state.recording or RecordingState()

    def advance_until(self, condition: Callable[[], object]) -> None:
        """Advance the fake clock until the condition is true."""
        deadline = time.monotonic() + DEADLINE_SECONDS
        while not condition():
            assert time.monotonic() < deadline, self._operator.events.emitted
            self._operator.clock.advance(1)
            time.sleep(0.005)

    def wait_until_stored(self, revision: int, *, base: Snapshot | None = None) -> None:
        """Wait until the revision is in the recording that starts at `base`, by default the first snapshot."""
        recording_id = (base or self.base).id
        self.advance_until(
            lambda: any(span.recording_id == recording_id and span.last >= revision for span in self.log.spans)
        )


@pytest.fixture
def recorder(operator: OperatorHarness, monkeypatch: pytest.MonkeyPatch) -> Iterator[Recorder]:
    """Provide a running recorder that has stored one revision after the first snapshot."""
    monkeypatch.setattr(jobs, "_FIRST_PAUSE_SECONDS", 0.01)
    for module in (changes, record):
        monkeypatch.setattr(module, "_POLL_SECONDS", 0.01)
    monkeypatch.setattr(segments, "_STORE_EVERY_SECONDS", 0.01)
    operator.set_database(EtcdDatabase.with_keys(200))
    recorder = Recorder(operator, base=operator.take_snapshot().snapshot)
    recorder.start()
    try:
        recorder.wait_until_stored(write_revisions(operator))
        yield recorder
    finally:
        recorder.stop()


def write_revisions(operator: OperatorHarness, *, count: int = 1) -> int:
    """Write to etcd, and return the last revision."""
    for number in range(count):
        operator.database.put(KEY, b"%d" % number)
    operator.set_database(operator.database)
    return operator.database.revision


def assert_starts_a_new_recording(operator: OperatorHarness, recorder: Recorder) -> None:
    recorder.advance_until(lambda: len(operator.events.named("recording.begun")) > 1)
    revision = write_revisions(operator)
    recorder.advance_until(lambda: any(span.last >= revision for span in recorder.log.spans))


def test_counts_each_change_once_even_after_the_recording_resumes(
    operator: OperatorHarness, recorder: Recorder
) -> None:
    recorder.stop()
    recorder.start()

    recorder.wait_until_stored(operator.cluster.commit((KEY, b"1"), (KEY + b"b", b"x")))
    recorder.stop()

    stored_bytes = sum(segment.size_bytes for span in recorder.log.spans for segment in span.segments)
    assert operator.metric("etcd_dr_changes_recorded_total", cluster="prod", store="main") == 3
    assert operator.metric("etcd_dr_changes_stored_bytes_total", cluster="prod", store="main") == stored_bytes


def test_restarts_from_a_snapshot_that_does_not_match_the_change_log(
    operator: OperatorHarness, recorder: Recorder
) -> None:
    second = operator.take_snapshot().snapshot

    recorder.digests.on_snapshot_committed(with_log_comparison(second, recorder.base, agrees=False))
    recorder.wait_until_stored(write_revisions(operator), base=second)

    [gap] = operator.events.named("recording.gap")
    assert "does not match snapshot" in str(gap.fields["reason"])


def test_restored_cluster_gets_a_separate_recording(operator: OperatorHarness, recorder: Recorder) -> None:
    """The restored cluster reuses revisions, so an earlier point in time must be built from an earlier snapshot."""
    write_revisions(operator, count=4)
    before = operator.database.copy()
    last = write_revisions(operator, count=30)
    recorder.wait_until_stored(last)
    operator.cluster.elect(None)
    recorder.advance_until(lambda: recorder.state.failure)

    operator.set_database(before.copy(restored_at=before.revision - 3))
    operator.cluster.elect("m1")
    recorder.advance_until(lambda: operator.events.named("recording.gap"))
    write_revisions(operator, count=3)
    recorder.advance_until(lambda: any(span.recording_id != recorder.base.id for span in recorder.log.spans))

    assert recorder.log.at_revision(last - 5, operator.catalog.snapshots).snapshot.id == recorder.base.id


def test_a_fork_that_only_the_change_log_shows_is_a_loss(operator: OperatorHarness, recorder: Recorder) -> None:
    last = operator.take_snapshot().snapshot
    image = operator.database.copy()
    recorder.wait_until_stored(write_revisions(operator, count=10))
    recorder.stop()
    for _ in range(20):
        image.put(b"/heartbeat", b"")
    operator.set_database(image)

    recorder.start()
    recorder.advance_until(lambda: operator.catalog.timeline.loss)
    operator.take_snapshot()

    loss = operator.catalog.timeline.loss
    assert loss.last.id == last.id
    assert recorder.log.at_time(loss.fork.logged_until, operator.catalog.snapshots).snapshot.id == last.id


def test_a_clone_records_changes_only_after_the_move_is_accepted(operator: OperatorHarness, recorder: Recorder) -> None:
    recorder.stop()
    for member in operator.cluster.members:
        member.endpoint = f"https://{member.name}.staging.example:2379"
    del operator.connector
    operator.restart()
    revision = write_revisions(operator)

    recorder.start()
    recorder.advance_until(lambda: recorder.state.failure)
    assert recorder.log.newest.last < revision

    operator.take_snapshot(accept_new_cluster_id=True)
    revision = write_revisions(operator)
    recorder.advance_until(lambda: recorder.log.newest.last == revision)


def test_next_snapshot_records_a_store_outage(operator: OperatorHarness, recorder: Recorder) -> None:
    """The change log is complete after the outage, so it does not show the delay."""
    operator.store.faults.is_unreachable = True
    write_revisions(operator)
    recorder.advance_until(lambda: recorder.state.failure)
    operator.clock.advance(60)
    operator.store.faults.is_unreachable = False
    recorder.wait_until_stored(operator.database.revision)
    recorder.advance_until(lambda: operator.events.named("recording.works_again"))

    snapshot = operator.take_snapshot(hooks=SnapshotHooks(changes=recorder.digests)).snapshot

    outage = snapshot.manifest.changes.late[-1]
    assert outage.until - outage.since >= timedelta(minutes=1)


def test_prunes_a_full_store_to_save_changes(operator: OperatorHarness, recorder: Recorder) -> None:
    """Otherwise, changes would be buffered until the local disk is full, although a snapshot has expired."""
    settings = {"retention": RetentionSection(keep_last=1), "change_log": ChangeLogSection(enabled=True)}
    operator.scope.target = replace(operator.scope.target, **settings)
    operator.scope.main.policy = operator.scope.target.retention.policy
    operator.take_snapshot()
    newest = operator.take_snapshot().snapshot
    operator.store.faults.capacity_bytes = sum(len(operator.store.body(key)) for key in operator.store.keys)

    recorder.wait_until_stored(write_revisions(operator))

    assert [snapshot.id for snapshot in operator.catalog.snapshots] == [recorder.base.id, newest.id]


def test_resumes_without_a_gap_after_etcd_elects_a_leader(operator: OperatorHarness, recorder: Recorder) -> None:
    operator.cluster.elect(None)
    recorder.advance_until(lambda: recorder.state.failure)

    operator.cluster.elect("m1")
    recorder.wait_until_stored(write_revisions(operator))
    recorder.advance_until(lambda: recorder.state.failure is None)

    assert recorder.state.gap is None
    assert recorder.state.recording_id == recorder.base.id
    assert len(recorder.log.spans) == 1


def test_standby_takes_over_a_stalled_recording_in_survival_mode(operator: OperatorHarness, recorder: Recorder) -> None:
    """The previous leader normally keeps recording. It is presumed dead after two minutes without a segment."""
    recorder.stop()
    ended_at = recorder.log.newest.until
    stop = operator.cancellation
    survivor = Term("prod", stop, stop, LeadershipMode.SURVIVAL, was_last_leader=False)
    operator.scope.leadership = FakeLeadership(LeadershipMode.SURVIVAL, term=survivor)

    revision = write_revisions(operator)
    recorder.start()
    recorder.wait_until_stored(revision)

    assert operator.clock.now() - ended_at > timedelta(minutes=2)
    assert len(recorder.log.spans) == 1


def test_revision_that_no_member_sends_is_reported_as_a_gap(operator: OperatorHarness, recorder: Recorder) -> None:
    """The watch is retried first. The log includes the etcd version, because old versions lose watch events."""
    first = operator.database.revision
    operator.feeds.dropped_revisions.add(first + 1)

    write_revisions(operator, count=2)
    recorder.advance_until(lambda: operator.events.named("recording.gap"))

    assert [event.fields["revision"] for event in operator.events.named("recording.revision_missing")] == [first + 1]
    gap = operator.events.named("recording.gap")[0]
    assert gap.fields["revision"] == first
    assert gap.fields["etcd_version"] == "3.5.30"


def test_waits_before_replacing_a_base_snapshot_that_does_not_match(
    operator: OperatorHarness, recorder: Recorder
) -> None:
    """A snapshot reads the entire database, so mixed-up endpoints of two clusters must not cause one every second."""
    recorder.stop()
    other_cluster = FakeCluster.of_three()
    operator.feeds = FakeChangeFeeds(other_cluster)
    other_cluster.set_history(operator.database)
    other_cluster.cluster_id += 1
    recorder.start()
    recorder.advance_until(lambda: len(operator.catalog.snapshots) > 1)

    until = operator.catalog.newest.taken_at + timedelta(seconds=40)
    recorder.advance_until(lambda: operator.clock.now() > until)

    assert len(operator.catalog.snapshots) == 2


def test_restarts_if_the_last_segment_is_damaged(operator: OperatorHarness, recorder: Recorder) -> None:
    """One unreadable object must not stop the recording until retention deletes the object."""
    recorder.stop()
    segment = recorder.log.spans[-1].segments[-1]
    operator.store.add_object(segment.key(operator.layout), bytes(segment.size_bytes))

    recorder.start()

    assert_starts_a_new_recording(operator, recorder)


def test_restarts_if_the_last_segment_is_archived_and_etcd_has_compacted(
    operator: OperatorHarness, recorder: Recorder
) -> None:
    recorder.stop()
    segment = recorder.log.spans[-1].segments[-1]

    def reject_archived_segment(_: str, key: str) -> None:
        if key.endswith(str(segment.name)):
            raise StoreError("the object is in an archive tier", subject=key)

    operator.store.faults.on_chunk = reject_archived_segment
    operator.cluster.compact(operator.database.revision)

    recorder.start()

    assert_starts_a_new_recording(operator, recorder)


@pytest.mark.parametrize("ahead", [timedelta(days=365), timedelta(minutes=4)])
def test_restarts_after_the_clock_is_set_back(operator: OperatorHarness, recorder: Recorder, ahead: timedelta) -> None:
    """Timestamps never decrease within a recording. The next process must continue the new recording."""
    true_time = operator.clock.now
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(operator.clock, "now", lambda: true_time() + ahead)
        recorder.wait_until_stored(write_revisions(operator))

    recorder.advance_until(lambda: any(span.recording_id != recorder.base.id for span in recorder.log.spans))
    recorder.stop()
    recorder.start()
    revision = write_revisions(operator)
    recorder.advance_until(lambda: any(span.last >= revision for span in recorder.log.spans))

    [new_span] = [span for span in recorder.log.spans if span.recording_id != recorder.base.id]
    assert new_span.last == revision
    assert new_span.since < new_span.until <= operator.clock.now()
    assert operator.events.named("recording.gap_ended")


def test_changes_lost_from_the_disk_buffer_are_read_from_etcd_again(
    operator: OperatorHarness, recorder: Recorder
) -> None:
    operator.store.faults.is_unreachable = True
    write_revisions(operator)
    recorder.advance_until(lambda: recorder.state.waiting_bytes)
    for name in operator.scratch.leftover_files:
        os.truncate(operator.directory / "scratch" / name, 0)

    operator.store.faults.is_unreachable = False
    recorder.wait_until_stored(operator.database.revision)

    [span] = recorder.log.spans
    for segment in span.segments:
        _, payload = read_segment(operator.archive, segment, decoder=operator.decoder)
        assert parse_payload(payload, segment.name.first).next_revision == segment.name.last + 1
    assert not operator.events.named("recording.gap")
