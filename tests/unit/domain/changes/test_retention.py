"""Retention must limit the size of the change log without losing a recent restore point."""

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
from fakes.catalog import State, catalog_of, snapshot, utc_time
from fakes.change_log import with_log_comparison

NOW = utc_time("2026-08-20 12:00")
HOUR = timedelta(hours=1)
DAY = timedelta(days=1)
KEEP = 3 * DAY


@dataclass(frozen=True)
class Backups:
    """Snapshots and their change log. Revisions are Unix times in seconds."""

    snapshots: tuple[Snapshot, ...]
    segments: tuple[Segment, ...]

    def prune(self, policy: RetentionPolicy) -> tuple[Backups, RetentionPlan]:
        """Apply retention to the snapshots, then to the log."""
        kept = RetainedLog(ChangeLog.of(self.segments), KEEP)
        plan = decide_retention(catalog_of(*self.snapshots), policy, now=NOW, changes=kept)
        remaining = tuple(decision.snapshot for decision in plan.kept)
        removed = {
            segment
            for removal in removable_segments(self.segments, plan.kept_bases, keep=KEEP)
            for segment in removal.segments
        }
        return Backups(remaining, tuple(segment for segment in self.segments if segment not in removed)), plan

    def at(self, when: datetime) -> RestorePoint | None:
        return ChangeLog.of(self.segments).at_time(when, self.snapshots)


def segments_after(base: Snapshot, *, until: datetime, step: timedelta = HOUR) -> Iterable[Segment]:
    """Yield the segments of a recording that starts at `base`, each `step` long."""
    at = base.taken_at
    while at < until:
        end = min(at + step, until)
        name = SegmentName(int(at.timestamp()) + 1, int(end.timestamp()), at, end)
        yield Segment(base.id, name, 1000)
        at = end


def hourly_snapshots(days: int) -> list[Snapshot]:
    return [snapshot(NOW - number * HOUR) for number in range(days * 24, -1, -1)]


def test_keeps_one_base_snapshot_per_day_and_one_at_the_start_of_the_window() -> None:
    """The policy alone would keep only the newest snapshot."""
    snapshots = hourly_snapshots(6)
    backups = Backups(tuple(snapshots), tuple(segments_after(snapshots[0], until=NOW)))

    remaining, plan = backups.prune(RetentionPolicy(keep_last=1))

    assert [f"{kept.taken_at:%d %Hh}" for kept in remaining.snapshots] == [
        "17 12h",
        "17 23h",
        "18 23h",
        "19 23h",
        "20 12h",
    ]
    assert remaining.segments[0].name.until == utc_time("2026-08-17 12:00")
    reasons = [reason for decision in plan.kept[:2] for reason in decision.reasons]
    assert [reason.code for reason in reasons] == [RetentionReasonCode.CHANGES] * 2
    assert "point-in-time recovery since 2026-08-17 12:00" in str(reasons[0])


def test_period_invalidated_by_a_damaged_snapshot_stays_invalid() -> None:
    """The manifest records the mismatch, so it matters even if the snapshot's data is damaged."""
    first, *others = hourly_snapshots(1)
    mismatched = with_log_comparison(
        snapshot(others[3].taken_at, state="damaged"), others[2], agrees=False, recording_base=first
    )
    before = Backups((first, *others[:3], mismatched, *others[4:]), tuple(segments_after(first, until=NOW)))
    half_past = others[2].taken_at + HOUR / 2

    after, _ = before.prune(RetentionPolicy(keep_last=1))

    assert before.at(half_past) is None
    assert after.at(half_past) is None
    assert after.at(others[1].taken_at + HOUR / 2) is not None


def test_empty_log_does_not_affect_snapshot_retention() -> None:
    catalog = catalog_of(*hourly_snapshots(3))
    policy = RetentionPolicy(keep_last=2)

    with_empty_log = decide_retention(catalog, policy, now=NOW, changes=RetainedLog(ChangeLog(), KEEP))

    assert with_empty_log == decide_retention(catalog, policy, now=NOW)


def test_pinned_snapshot_does_not_retain_expired_segments() -> None:
    old = snapshot(NOW - 30 * DAY, pinned=True)
    snapshots = [old, *hourly_snapshots(5)]
    segments = [*segments_after(old, until=NOW - 29 * DAY), *segments_after(snapshots[1], until=NOW)]

    remaining, _ = Backups(tuple(snapshots), tuple(segments)).prune(RetentionPolicy(keep_last=1))

    assert old in remaining.snapshots
    assert {segment.recording_id for segment in remaining.segments} == {snapshots[1].id}


def test_removes_segments_without_a_base_snapshot_after_a_day() -> None:
    """The base snapshot may still be uploading, or may be unreadable from this machine."""
    lost = snapshot(NOW - 2 * DAY)
    newest = snapshot(NOW)
    old = tuple(segments_after(lost, until=NOW - 1.5 * DAY))
    recent = tuple(segments_after(snapshot(NOW - HOUR), until=NOW))

    removals = removable_segments([*old, *recent], [newest], keep=KEEP)

    assert [removal.segments for removal in removals] == [old]
    assert not removable_segments(old, [newest], keep=KEEP, uncertain_ids=[str(lost.id)])


def test_removes_no_segments_if_no_snapshot_is_verified() -> None:
    """As for snapshots, retention cannot determine which data is needed until a snapshot is verified."""
    unverified = snapshot(NOW - 30 * DAY, state="unverified")

    assert not removable_segments(segments_after(unverified, until=NOW), [unverified], keep=KEEP)


def test_maps_redundant_segments_to_the_merged_segment() -> None:
    base = snapshot(NOW - DAY)
    small = list(segments_after(base, until=NOW - 20 * HOUR))
    (merged,) = segments_after(base, until=NOW - 21 * HOUR, step=DAY)

    assert dict(redundant_segments([*small, merged])) == dict.fromkeys(small[:3], merged)


@dataclass(frozen=True)
class Recording:
    """The parameters of a generated recording."""

    base_index: int
    hours: int
    segment_hours: int
    missing_index: int


STATES = st.sampled_from(["verified", "verified", "unverified", "damaged"])
SNAPSHOTS = st.dictionaries(st.integers(0, 32), st.tuples(STATES, st.sampled_from([0, 0, 5])), min_size=2, max_size=7)
"""Maps a six-hour slot to the snapshot's state and the delay in seconds before the member sent it."""
RECORDINGS = st.lists(
    st.builds(Recording, st.integers(0, 6), st.integers(1, 192), st.sampled_from([12, 30]), st.integers(0, 40)),
    max_size=3,
    unique_by=lambda recording: recording.base_index,
)
POLICIES = st.builds(RetentionPolicy, keep_last=st.integers(0, 2), keep_daily=st.integers(0, 2))


@given(SNAPSHOTS, RECORDINGS, POLICIES)
@example(  # The log ends exactly at the start of the retention period.
    dict.fromkeys([3, 5, 32], ("verified", 0)), [Recording(0, 102, 12, 0)], RetentionPolicy(keep_last=1)
)
def test_retention_preserves_recent_restore_points_and_is_idempotent(
    snapshot_specs: dict[int, tuple[State, int]], recordings: list[Recording], policy: RetentionPolicy
) -> None:
    snapshots = []
    for number, (state, seconds) in sorted(snapshot_specs.items()):
        at = NOW - 8 * DAY + number * 6 * HOUR
        snapshots.append(snapshot(at, state=state, revision=int(at.timestamp()) + seconds))
    segments = [
        segment
        for recording in recordings
        if recording.base_index < len(snapshots)
        for number, segment in enumerate(segments_of(recording, snapshots[recording.base_index]))
        if number != recording.missing_index
    ]
    backups = Backups(tuple(snapshots), tuple(segments))
    newest = next((candidate for candidate in reversed(snapshots) if candidate.is_verified), snapshots[-1])

    remaining, _ = backups.prune(policy)

    for hours in range(int(KEEP / HOUR) + 1):
        before = backups.at(newest.taken_at - hours * HOUR)
        after = remaining.at(newest.taken_at - hours * HOUR)
        assert before is None or (after is not None and revision_of(after.snapshot) <= revision_of(before.snapshot))
    assert remaining.prune(policy)[0] == remaining


def segments_of(recording: Recording, base: Snapshot) -> Iterable[Segment]:
    until = min(NOW, base.taken_at + recording.hours * HOUR)
    return segments_after(base, until=until, step=recording.segment_hours * HOUR)
