"""A moment of the last days that could be had before retention can be had after, and the log does not grow for ever."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta

from hypothesis import example, given
from hypothesis import strategies as st

from etcd_dr.domain.changes.change_log import ChangeLog, RestorePoint, Segment, SegmentName
from etcd_dr.domain.changes.retention import RetainedLog, redundant_segments, removable_segments
from etcd_dr.domain.retention.policy import RetentionPlan, RetentionPolicy, RetentionReasonCode, decide_retention
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from fakes.catalog import State, catalog_of, moment, snapshot
from fakes.change_log import compared

NOW = moment("2026-08-20 12:00")
HOUR, DAY = timedelta(hours=1), timedelta(days=1)
KEEP = 3 * DAY


@dataclass(frozen=True)
class Recorded:
    """Snapshots, and the log behind them. A revision is a second here, so each moment has its own."""

    snapshots: tuple[Snapshot, ...]
    segments: tuple[Segment, ...]

    def after(self, policy: RetentionPolicy) -> tuple[Recorded, RetentionPlan]:
        """Apply retention to the snapshots, then to the log."""
        kept = RetainedLog(ChangeLog.of(self.segments), KEEP)
        plan = decide_retention(catalog_of(*self.snapshots), policy, now=NOW, changes=kept)
        left = tuple(decision.snapshot for decision in plan.kept)
        gone = {each for one in removable_segments(self.segments, plan.kept_bases, keep=KEEP) for each in one.segments}
        return Recorded(left, tuple(each for each in self.segments if each not in gone)), plan

    def at(self, when: datetime) -> RestorePoint | None:
        return ChangeLog.of(self.segments).at_time(when, self.snapshots)


def recorded(base: Snapshot, *, until: datetime, step: timedelta = HOUR) -> Iterable[Segment]:
    """The log behind a snapshot, in segments of so long."""
    at = base.taken_at
    while at < until:
        end = min(at + step, until)
        name = SegmentName(int(at.timestamp()) + 1, int(end.timestamp()), at, end)
        yield Segment(base.id, name, 1000)
        at = end


def hourly(days: int) -> list[Snapshot]:
    return [snapshot(NOW - number * HOUR) for number in range(days * 24, -1, -1)]


def test_one_snapshot_a_day_and_the_one_before_carry_the_log() -> None:
    """Hourly ones would go at once, if the log did not need them."""
    snapshots = hourly(6)
    world = Recorded(tuple(snapshots), tuple(recorded(snapshots[0], until=NOW)))

    left, plan = world.after(RetentionPolicy(keep_last=1))

    assert [f"{each.taken_at:%d %Hh}" for each in left.snapshots] == ["17 12h", "17 23h", "18 23h", "19 23h", "20 12h"]
    assert left.segments[0].name.until == moment("2026-08-17 12:00")
    reasons = [reason for decision in plan.kept[:2] for reason in decision.reasons]
    assert [reason.code for reason in reasons] == [RetentionReasonCode.CHANGES] * 2
    assert "point-in-time recovery since 2026-08-17 12:00" in str(reasons[0])


def test_what_a_damaged_snapshot_refuted_stays_refuted() -> None:
    """Its record is what tells that the log is wrong there; its data are not needed for that."""
    first, *others = hourly(1)
    refuting = compared(snapshot(others[3].taken_at, state="damaged"), others[2], agrees=False, stretch=first)
    before = Recorded((first, *others[:3], refuting, *others[4:]), tuple(recorded(first, until=NOW)))
    half_past = others[2].taken_at + HOUR / 2

    after, _ = before.after(RetentionPolicy(keep_last=1))

    assert (before.at(half_past), after.at(half_past)) == (None, None)
    assert after.at(others[1].taken_at + HOUR / 2) is not None


def test_without_a_log_decisions_are_as_ever() -> None:
    """Nothing is kept for what is not there."""
    catalog, policy = catalog_of(*hourly(3)), RetentionPolicy(keep_last=2)

    with_none = decide_retention(catalog, policy, now=NOW, changes=RetainedLog(ChangeLog(), KEEP))

    assert with_none == decide_retention(catalog, policy, now=NOW)


def test_a_pinned_snapshot_keeps_no_log() -> None:
    """What is behind it goes when it is older than any moment is to be had."""
    old = snapshot(NOW - 30 * DAY, pinned=True)
    snapshots = [old, *hourly(5)]
    segments = [*recorded(old, until=NOW - 29 * DAY), *recorded(snapshots[1], until=NOW)]

    left, _ = Recorded(tuple(snapshots), tuple(segments)).after(RetentionPolicy(keep_last=1))

    assert old in left.snapshots
    assert {segment.recording_id for segment in left.segments} == {snapshots[1].id}


def test_what_no_snapshot_is_left_for_goes_a_day_later() -> None:
    """The snapshot that it begins behind may only just be stored, or be unreadable here."""
    lost, newest = snapshot(NOW - 2 * DAY), snapshot(NOW)
    old = tuple(recorded(lost, until=NOW - 1.5 * DAY))
    young = tuple(recorded(snapshot(NOW - HOUR), until=NOW))

    removals = removable_segments([*old, *young], [newest], keep=KEEP)

    assert [removal.segments for removal in removals] == [old]
    assert not removable_segments(old, [newest], keep=KEEP, uncertain_ids=[str(lost.id)])


def test_nothing_goes_where_no_snapshot_is_proven() -> None:
    """As with snapshots: until one is, it is not known what anything is worth."""
    one = snapshot(NOW - 30 * DAY, state="unproven")

    assert not removable_segments(recorded(one, until=NOW), [one], keep=KEEP)


def test_small_segments_that_have_grown_together_are_told() -> None:
    """Each with the one that has what it has."""
    base = snapshot(NOW - DAY)
    small = list(recorded(base, until=NOW - 20 * HOUR))
    (grown,) = recorded(base, until=NOW - 21 * HOUR, step=DAY)

    assert dict(redundant_segments([*small, grown])) == dict.fromkeys(small[:3], grown)


@dataclass(frozen=True)
class Recording:
    """Behind which snapshot it began, for how many hours, in segments of so many, and which of these is missing."""

    behind: int
    hours: int
    step: int
    hole: int


STATES = st.sampled_from(["proven", "proven", "unproven", "damaged"])
SNAPSHOTS = st.dictionaries(st.integers(0, 32), st.tuples(STATES, st.sampled_from([0, 0, 5])), min_size=2, max_size=7)
"""By the quarter of a day in which they are taken; and the seconds that passed until the member sent them."""
RECORDINGS = st.lists(
    st.builds(Recording, st.integers(0, 6), st.integers(1, 192), st.sampled_from([12, 30]), st.integers(0, 40)),
    max_size=3,
    unique_by=lambda each: each.behind,
)
POLICIES = st.builds(RetentionPolicy, keep_last=st.integers(0, 2), keep_daily=st.integers(0, 2))


@given(SNAPSHOTS, RECORDINGS, POLICIES)
@example(  # the log ends in the very second in which the kept time begins
    dict.fromkeys([3, 5, 32], ("proven", 0)), [Recording(0, 102, 12, 0)], RetentionPolicy(keep_last=1)
)
def test_a_moment_that_could_be_had_can_be_had_after(
    taken: dict[int, tuple[State, int]], recordings: list[Recording], policy: RetentionPolicy
) -> None:
    """Whatever was recorded, with whatever holes; and retention that runs again finds nothing more to do."""
    snapshots = []
    for number, (state, seconds) in sorted(taken.items()):
        at = NOW - 8 * DAY + number * 6 * HOUR
        snapshots.append(snapshot(at, state=state, revision=int(at.timestamp()) + seconds))
    segments = [
        segment
        for each in recordings
        if each.behind < len(snapshots)
        for number, segment in enumerate(_recorded(each, snapshots[each.behind]))
        if number != each.hole
    ]
    world = Recorded(tuple(snapshots), tuple(segments))
    newest = next((each for each in reversed(snapshots) if each.is_verified), snapshots[-1])

    left, _ = world.after(policy)

    for hours in range(int(KEEP / HOUR) + 1):
        before, after = (each.at(newest.taken_at - hours * HOUR) for each in (world, left))
        assert before is None or (after is not None and revision_of(after.snapshot) <= revision_of(before.snapshot))
    assert left.after(policy)[0] == left


def _recorded(recording: Recording, base: Snapshot) -> Iterable[Segment]:
    until = min(NOW, base.taken_at + recording.hours * HOUR)
    return recorded(base, until=until, step=recording.step * HOUR)
