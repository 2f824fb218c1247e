"""The log of changes in a store: it goes only when it is old, and no stranger changes what it covers."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import pairwise, repeat
from pathlib import Path
from typing import Any

import pytest

from builders.environment import FakeEnvironment
from etcd_dr.config.cluster import ChangesSection
from etcd_dr.domain.changes.change_log import ChangeLog, Segment, SegmentName
from etcd_dr.domain.layout import ClusterLayout
from etcd_dr.domain.retention.policy import RetentionPolicy, RetentionReasonCode
from etcd_dr.errors import StoreDenied, StoreError, UsageError
from etcd_dr.ports.object_store import StoreEntry
from etcd_dr.ports.signatures import NO_SIGNATURES
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import list_changes, read_change_log
from etcd_dr.workflows.changes.record import find_resume_point
from etcd_dr.workflows.changes.store import RecordedBatch, store_segment
from etcd_dr.workflows.snapshots.removal import check_deletable
from etcd_dr.workflows.snapshots.retention import RetentionOutcome, apply_retention
from fakes.catalog import moment, snapshot
from fakes.change_log import compared
from fakes.codec import FakeEncoder
from fakes.context import fake_context
from fakes.object_store import FakeObjectStore
from fakes.signers import Person

NOON = moment("2026-08-20 12:00")
MINUTE, HOUR, DAY = timedelta(minutes=1), timedelta(hours=1), timedelta(days=1)
ON = ChangesSection(enabled=True, keep=3 * DAY)
FAR = 10**15


class LoggedWorld(FakeEnvironment):
    """A snapshot every six hours, and one segment between two. A revision is a second.

    With a directory for their keys there is an owner, who signs the segments and alone is trusted, and a stranger.
    """

    def __init__(self, directory: Path | None = None, *, days: int = 6) -> None:
        super().__init__(directory, now=NOON)
        self.store = FakeObjectStore(now=self.clock.now, object_lock=True)
        self.taken = [self.plant(snapshot(NOON - number * 6 * HOUR)) for number in range(4 * days, -1, -1)]
        self.known = self.catalog  # of before anybody was trusted by name: these snapshots are not signed
        if directory is not None:
            self.owner, self.stranger = Person(directory, "owner"), Person(directory, "stranger")
            self.store.signatures = self.owner.signatures(trusting=[self.owner])
        self.ours = [self.record(since.taken_at, until.taken_at) for since, until in pairwise(self.taken)]

    def record(self, since: datetime, until: datetime, first: int = 0, last: int = 0, after: Any = None) -> Segment:
        revisions = first or int(since.timestamp()) + 1, last or int(until.timestamp())
        recorded, stretch = RecordedBatch(*revisions, since, until, 0, b"", "9e2fa4cf38d7116f"), self.taken[0].id
        segment, self.named = store_segment(self.archive, stretch, recorded, encoder=FakeEncoder(), previous=after)
        return segment

    def forge(self, since: datetime, until: datetime, **revisions: int) -> Segment:
        """Store a segment that the stranger signed, sound in all else."""
        trusted, self.store.signatures = self.store.signatures, self.stranger.signatures()
        forged = self.record(since, until, **revisions)
        self.store.signatures = trusted
        return forged

    def key(self, segment: Segment) -> str:
        return f"{self.layout.recording(segment.recording_id)}{segment.name}"

    def copy(self, segment: Segment, **place: Any) -> None:
        self.store.plant(self.key(replace(segment, **place)), self.store.body(self.key(segment)))

    def prune(self, *, changes: ChangesSection = ON, dry_run: bool = False, **policy: int) -> RetentionOutcome:
        catalog = self.catalog if self.store.signatures is NO_SIGNATURES else self.known
        rules = RetentionPolicy(**policy)
        return apply_retention(self.archive, catalog, policy=rules, dry_run=dry_run, changes=changes)

    @property
    def segments(self) -> list[Segment]:
        return sorted(list_changes(self.archive))

    @property
    def log(self) -> ChangeLog:
        return read_change_log(self.archive)


def test_the_log_and_what_it_needs_stay_for_as_long_as_is_said() -> None:
    """A dry run tells the same, and removes nothing."""
    world = LoggedWorld()

    told = world.prune(dry_run=True, keep_last=1)
    assert len(world.segments) == 24
    done = world.prune(keep_last=1)

    assert [(NOON - each.taken_at) / HOUR for each in world.catalog.snapshots] == [72, 66, 42, 18, 0]
    assert RetentionReasonCode.CHANGES in {reason.code for reason in done.plan.kept[0].reasons}
    assert (world.segments[0].name.until, told.changes) == (NOON - 3 * DAY, done.changes)
    assert "changes.pruned" in world.events.names


def test_a_log_that_is_no_longer_recorded_keeps_no_snapshots() -> None:
    """It goes when it is old, like everything."""
    world = LoggedWorld()

    world.prune(changes=ChangesSection(keep=3 * DAY), keep_last=1)

    assert [each.taken_at for each in world.catalog.snapshots] == [NOON]
    assert world.segments[0].name.until > NOON - DAY


def test_locked_segments_wait_and_a_missing_right_is_told() -> None:
    """Where nothing else is to be removed here, another identity does it, and nothing is told."""
    world = LoggedWorld()
    oldest = world.segments[0]
    world.store.lock(world.key(oldest), until=NOON + DAY)

    assert world.prune(keep_last=100).failure is None
    assert world.segments[0] == oldest

    world.clock.advance(2 * DAY.total_seconds())
    world.store.refuse_deletion(world.key(oldest), StoreDenied("may not delete"))
    assert isinstance(world.prune(keep_last=100).failure, StoreDenied)
    assert world.prune().failure is None


@pytest.mark.parametrize(
    "is_sound",
    [
        pytest.param(True, id="both at once"),
        pytest.param(False, id="whoever can write to the store could put a useless one there"),
    ],
)
def test_small_segments_go_where_a_sound_large_one_has_the_same(is_sound: bool) -> None:
    world = LoggedWorld()
    young = world.segments[-8:]
    large, other = (world.record(four[0].name.since, four[3].name.until) for four in (young[:4], young[4:]))
    if not is_sound:
        world.store.plant(world.key(other), b"{}\n")

    world.prune(keep_last=100)

    left = [large, other] if is_sound else sorted([large, *young[4:], replace(other, size_bytes=3)])
    assert [each for each in world.segments if each.name.first >= young[0].name.first] == left


def test_what_shows_the_log_to_be_wrong_is_not_deleted_in_passing() -> None:
    """That part would be believed again."""
    world = LoggedWorld(days=1)

    with pytest.raises(UsageError, match="marks part of the change log as invalid"):
        check_deletable(world.archive, compared(world.taken[3], world.taken[0], agrees=False), world.catalog)
    check_deletable(world.archive, world.taken[3], world.catalog)


@pytest.fixture
def signed(tmp_path: Path) -> LoggedWorld:
    return LoggedWorld(tmp_path, days=2)


def over_a_gap(world: LoggedWorld) -> None:
    lost = world.ours.pop(3)
    world.store.lose(world.key(lost))
    world.forge(lost.name.since, lost.name.until)


def from_another_cluster(world: LoggedWorld) -> None:
    world.layout = ClusterLayout(prefix="backups", cluster="staging")
    theirs = world.record(NOON, NOON + HOUR)
    body = world.store.body(world.key(theirs))
    del world.layout
    world.store.plant(world.key(theirs), body)


FIRST, NEXT = NOON - 2 * DAY, int(NOON.timestamp()) + 1


@pytest.mark.parametrize(
    "forge",
    [
        pytest.param(over_a_gap, id="in the place of a part that was removed"),
        pytest.param(
            lambda w: w.store.plant(w.key(w.ours.pop(3)), b'{"version":1}\nanything'),
            id="another object under the same name",
        ),
        pytest.param(lambda w: w.forge(NOON, NOON + 900 * DAY), id="into the future"),
        pytest.param(lambda w: w.forge(FIRST, NOON, last=FAR), id="over all of ours"),
        pytest.param(
            lambda w: w.forge(NOON - 900 * DAY, NOON - 899 * DAY, first=1, last=FAR),
            id="as if ours had come before the snapshots",
        ),
        pytest.param(
            lambda w: w.forge(NOON, NOON + DAY, first=NEXT, last=NEXT - 1), id="a time in which nothing was written"
        ),
        pytest.param(lambda w: w.copy(w.ours[0], recording_id=w.taken[4].id), id="ours in another stretch"),
        pytest.param(from_another_cluster, id="ours from another cluster"),
        pytest.param(
            lambda w: w.copy(w.ours[0], name=SegmentName(NEXT, FAR, NOON, NOON + DAY)),
            id="ours under a name that says more",
        ),
        pytest.param(
            lambda w: [w.forge(FIRST, NOON + number * HOUR) for number in range(1, 20)], id="each hides the ones before"
        ),
    ],
)
def test_what_no_trusted_signer_wrote_covers_nothing(signed: LoggedWorld, forge: Callable[..., object]) -> None:
    """What was taken away is a gap, the recording goes on where ours ends, and retention removes none of ours."""
    forge(signed)

    assert signed.log == ChangeLog.of(signed.ours)
    assert find_resume_point(signed.archive, signed.log).until == NOON
    signed.prune(keep_last=100)
    assert set(signed.ours) <= set(signed.segments)


def test_each_first_line_is_read_once_and_none_where_nobody_is_trusted_by_name(signed: LoggedWorld) -> None:
    """An operator looks at the log every few minutes. Without signatures, who can write to the bucket is believed."""
    signed.forge(NOON, NOON + DAY)
    first = signed.log
    signed.store.calls.clear()

    assert signed.log == first
    signed.store.signatures = NO_SIGNATURES
    assert signed.log.spans[-1].until == NOON + DAY
    assert {operation for operation, _ in signed.store.calls} == {"list"}


def test_a_day_is_judged_by_a_few_reads(signed: LoggedWorld) -> None:
    """Each segment names the one before. Who looks again reads some more of them, and at once one that has changed."""
    previous = None
    for minute in range(0, 1440, 10):
        signed.ours.append(signed.record(NOON + minute * MINUTE, NOON + (minute + 10) * MINUTE, after=previous))
        previous = signed.named
    signed.store.calls.clear()

    assert signed.log == ChangeLog.of(signed.ours)
    assert len(signed.store.calls) < 30
    assert [signed.log for _ in range(6)] == [ChangeLog.of(signed.ours)] * 6

    signed.clock.advance(1)
    key = signed.key(signed.ours[-44])
    signed.store.plant(key, signed.store.body(key).replace(b"prod", b"test"))
    assert len(signed.log.spans) == 2


def test_one_that_the_store_cannot_give_hides_none_of_the_others(signed: LoggedWorld) -> None:
    """Retention goes on, and where nothing at all can be read, that is no empty log."""
    lost = [signed.key(signed.ours.pop(3))]

    def refuse(_: str, key: str) -> None:
        if key in lost:
            raise StoreError("lies in an archive tier", subject=key)

    signed.store.faults.on_chunk = refuse
    assert (signed.log, signed.prune(keep_last=100).failure) == (ChangeLog.of(signed.ours), None)

    lost += map(signed.key, signed.ours)
    signed.store.signatures = signed.owner.signatures(trusting=[signed.owner])
    with pytest.raises(StoreError, match="archive"):
        _ = signed.log


def test_a_name_that_a_stranger_guessed_is_ours(signed: LoggedWorld) -> None:
    """Names can be foretold while nothing is written. What is recorded would be lost for one that is there already."""
    guessed = signed.forge(NOON, NOON + MINUTE)

    signed.record(NOON, NOON + MINUTE)

    assert guessed in signed.segments


def test_a_name_at_the_end_of_time_covers_nothing() -> None:
    """Whoever reckons with its times would fail, and with it every list of snapshots."""
    world = LoggedWorld(days=1)
    world.record(NOON, datetime.max.replace(tzinfo=UTC))

    assert world.log == ChangeLog.of(world.ours)


def test_a_folder_full_of_names_is_refused() -> None:
    """Ten million of them would take the operator's memory, and with it the snapshots."""

    class Flooded(FakeObjectStore):
        def list(self, prefix: str) -> Iterator[StoreEntry]:
            return repeat(StoreEntry(f"{prefix}x", 1, NOON))

    with pytest.raises(StoreError, match="has too many objects"):
        list_changes(Archive(Flooded(), ClusterLayout("", "prod"), fake_context()))
