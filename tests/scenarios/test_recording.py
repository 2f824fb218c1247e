"""What the operator does when its recording meets trouble: it goes on, or begins anew and names the gap."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from etcd_dr.config.cluster import ChangesSection, RetentionSection
from etcd_dr.domain.changes.change_log import ChangeLog
from etcd_dr.domain.changes.payload import parse_payload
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
from fakes.change_log import compared
from fakes.etcd import FakeCluster
from fakes.etcd_database import EtcdDatabase
from fakes.leadership import FakeLeadership
from rows import bend, rows

KEY = b"/registry/configmaps/shop/a"
DEADLINE_SECONDS = 120.0


class RecordingWorld(OperatorHarness):
    """An operator that records behind its first snapshot. Its clock goes on while a test waits for something."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.share(EtcdDatabase.of_keys(200))
        self.base = self.take().snapshot
        self.scope.digests = self.digests = ChangeDigests()
        self.record()

    def record(self) -> None:
        """Record as a process does that has just started."""
        runs = SnapshotRunner(self.scope)
        self.recording = ChangeRecording(self.scope, runs, connector=self.connector, feeds=self.feeds)
        self.recording.start()

    def write(self, count: int = 1) -> int:
        """Write so many revisions, and return the last revision."""
        for number in range(count):
            self.database.put(KEY, b"%d" % number)
        self.share(self.database)
        return self.database.revision

    @property
    def log(self) -> ChangeLog:
        return read_change_log(self.archive)

    def wait_for(self, condition: Callable[[], object]) -> None:
        end = time.monotonic() + DEADLINE_SECONDS
        while not condition():
            assert time.monotonic() < end, self.events.told
            self.clock.advance(1)
            time.sleep(0.005)

    def wait_for_state(self, field: str) -> None:
        self.wait_for(lambda: getattr(self.scope.state.recording, field, None))

    def stored(self, revision: int, *, behind: Snapshot | None = None) -> int:
        """Wait until a revision is in the stretch behind a snapshot; that is the first one unless another is named."""
        stretch = (behind or self.base).id
        self.wait_for(lambda: any(span.recording_id == stretch and span.last >= revision for span in self.log.spans))
        return revision


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RecordingWorld]:
    """One revision is stored already."""
    monkeypatch.setattr(jobs, "_FIRST_PAUSE_SECONDS", 0.01)
    for module in (changes, record):
        monkeypatch.setattr(module, "_POLL_SECONDS", 0.01)
    monkeypatch.setattr(segments, "_STORE_EVERY_SECONDS", 0.01)
    world = RecordingWorld(tmp_path)
    try:
        world.stored(world.write())
        yield world
    finally:
        world.recording.stop()


def test_what_is_stored_is_counted(world: RecordingWorld) -> None:
    """Each change once, also after this replica did not lead for a while."""
    bend(world, "recording.stop; record").stored(world.cluster.commit((KEY, b"1"), (KEY + b"b", b"x")))
    world.recording.stop()

    place = {"cluster": "prod", "store": world.scope.labels["store"]}
    stored = sum(segment.size_bytes for span in world.log.spans for segment in span.segments)
    assert world.value("etcd_dr_changes_recorded_total", **place) == 3
    assert world.value("etcd_dr_changes_stored_bytes_total", **place) == stored


def test_a_log_that_a_snapshot_refutes_begins_anew_behind_it(world: RecordingWorld) -> None:
    second = world.take().snapshot

    world.digests.on_snapshot_committed(compared(second, world.base, agrees=False))
    world.stored(world.write(), behind=second)

    [gap] = world.events.of("recording.gap")
    assert "does not match snapshot" in str(gap.fields["reason"])


def test_a_restored_cluster_carries_no_changes_of_the_time_before(world: RecordingWorld) -> None:
    """Its revisions were used before: a moment of then is built on a snapshot of then."""
    world.write(4)
    before = world.database.copy()
    last = world.stored(world.write(30))
    bend(world, "cluster.elect None; wait_for_state failure")

    world.share(before.copy(restored_at=before.revision - 3))
    world.cluster.elect("m1")
    world.wait_for(lambda: world.events.of("recording.gap"))
    world.write(3)
    world.wait_for(lambda: any(span.recording_id != world.base.id for span in world.log.spans))

    assert world.log.at_revision(last - 5, world.catalog.snapshots).snapshot.id == world.base.id


def test_the_next_snapshot_tells_that_the_store_was_away(world: RecordingWorld) -> None:
    """The log is whole afterwards, and would else show nothing of it."""
    bend(
        world, "store.faults.is_gone=True; write; wait_for_state failure; clock.advance 60; store.faults.is_gone=False"
    )
    world.stored(world.database.revision)
    world.wait_for(lambda: world.events.of("recording.works_again"))

    *_, away = world.take(hooks=SnapshotHooks(changes=world.digests)).snapshot.manifest.changes.late

    assert away.until - away.since >= timedelta(minutes=1)


def test_changes_make_room_in_a_full_store(world: RecordingWorld) -> None:
    """They would wait until the disk here is full as well, though a snapshot is there that the policy gives up."""
    settings = {"retention": RetentionSection(keep_last=1), "changes": ChangesSection(enabled=True)}
    world.scope.target = replace(world.scope.target, **settings)
    world.scope.main.policy = world.scope.target.retention.policy
    _, newest = world.take().snapshot, world.take().snapshot
    world.store.faults.capacity_bytes = sum(len(world.store.body(key)) for key in world.store.keys)

    world.stored(world.write())

    assert [each.id for each in world.catalog.snapshots] == [world.base.id, newest.id]


def test_a_member_without_a_leader_is_left_until_there_is_one(world: RecordingWorld) -> None:
    bend(world, "cluster.elect None; wait_for_state failure; cluster.elect m1").stored(world.write())

    world.wait_for(lambda: world.scope.state.recording.failure is None)
    state = world.scope.state.recording
    assert (state.gap, state.recording_id, len(world.log.spans)) == (None, world.base.id, 1)


def test_without_leases_another_replica_records_once_the_log_stands_still(world: RecordingWorld) -> None:
    """The one that led last goes on by itself; where it is gone, two minutes tell so."""
    world.recording.stop()
    ended_at, stop = world.log.newest.until, world.cancellation
    survivor = Term("prod", stop, stop, LeadershipMode.SURVIVAL, was_last_leader=False)
    world.scope.leadership = FakeLeadership(LeadershipMode.SURVIVAL, term=survivor)

    bend(world, "write; record").stored(world.database.revision)

    assert world.clock.now() - ended_at > timedelta(minutes=2)
    assert len(world.log.spans) == 1


def test_a_revision_that_no_member_sends_is_a_gap(world: RecordingWorld) -> None:
    """Another try is made first; the event names the version, because old ones lose events."""
    first = world.database.revision
    world.feeds.left_out.add(first + 1)

    world.write(2)
    world.wait_for(lambda: world.events.of("recording.gap"))

    missing, gap = world.events.of("recording.revision_missing"), world.events.of("recording.gap")[0]
    assert [each.fields["revision"] for each in missing] == [first + 1]
    assert (gap.fields["revision"], gap.fields["etcd_version"]) == (first, "3.5.30")


def test_a_snapshot_that_does_not_fit_is_not_followed_by_another_at_once(world: RecordingWorld) -> None:
    """Each reads a whole database: the endpoints of two clusters, mixed up, must not cost one every second."""
    world.recording.stop()
    world.feeds = FakeChangeFeeds(other := FakeCluster.of_three())
    other.hold(world.database)
    other.cluster_id += 1
    bend(world, "record").wait_for(lambda: len(world.catalog.snapshots) > 1)

    until = world.catalog.newest.taken_at + timedelta(seconds=40)
    world.wait_for(lambda: world.clock.now() > until)

    assert len(world.catalog.snapshots) == 2


@rows("is_archived", {"damaged": False, "in an archive tier, and etcd has compacted since": True})
def test_a_log_whose_end_cannot_be_read_begins_anew(world: RecordingWorld, is_archived: bool) -> None:
    """One object must not end the recording until retention removes it."""
    world.recording.stop()
    newest = world.log.spans[-1].segments[-1]

    def refuse(_: str, key: str) -> None:
        if key.endswith(str(newest.name)):
            raise StoreError("lies in an archive tier", subject=key)

    if is_archived:
        world.store.faults.on_chunk = refuse
        world.cluster.compact(world.database.revision)
    else:
        world.store.plant(f"{world.layout.recording(newest.recording_id)}{newest.name}", bytes(newest.size_bytes))
    world.record()

    world.wait_for(lambda: len(world.events.of("recording.begun")) > 1)
    second = world.write()
    world.wait_for(lambda: any(span.last >= second for span in world.log.spans))


@pytest.mark.parametrize("ahead", [timedelta(days=365), timedelta(minutes=4)])
def test_a_clock_that_was_ahead_is_not_waited_for(world: RecordingWorld, ahead: timedelta) -> None:
    """Times never run backwards in a recording: it begins anew, and whoever comes next goes on there."""
    true_time = world.clock.now
    with pytest.MonkeyPatch.context() as wrong:
        wrong.setattr(world.clock, "now", lambda: true_time() + ahead)
        world.stored(world.write())

    world.wait_for(lambda: any(span.recording_id != world.base.id for span in world.log.spans))
    second = bend(world, "recording.stop; record").write()
    world.wait_for(lambda: any(span.last >= second for span in world.log.spans))

    [anew] = [span for span in world.log.spans if span.recording_id != world.base.id]
    assert anew.last == second
    assert anew.since < anew.until <= world.clock.now()
    assert world.events.of("recording.gap_ended")


def test_what_the_disk_lost_is_read_from_etcd_again(world: RecordingWorld) -> None:
    """It waited there for the store. Nothing incomplete is stored, and no gap is left."""
    bend(world, "store.faults.is_gone=True; write; wait_for_state waiting_bytes")
    for name in world.scratch.left_behind:
        os.truncate(world.directory / "scratch" / name, 0)

    bend(world, "store.faults.is_gone=False").stored(world.database.revision)

    [span] = world.log.spans
    for segment in span.segments:
        _, payload = read_segment(world.archive, segment, decoder=world.decoder)
        assert parse_payload(payload, segment.name.first).next_revision == segment.name.last + 1
    assert not world.events.of("recording.gap")
