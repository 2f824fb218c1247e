"""Tests for the recovery windows of a change log and for the selection of restore points."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.changes.change_log import ChangeLog, RestorePoint, Segment, SegmentName
from etcd_dr.domain.changes.selection import RestorePointSelection, select_restore_point
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime, Latest, parse_time_selector
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import RevisionAmbiguous, UsageError
from fakes.catalog import catalog_of, signature_checked_catalog, snapshot
from fakes.change_log import with_log_comparison

NOON = datetime(2026, 8, 20, 12, tzinfo=UTC)


def at(seconds: float) -> datetime:
    return NOON + timedelta(seconds=seconds)


def snapshot_at(seconds: int, revision: int, **fields: Any) -> Snapshot:
    return snapshot(at(seconds), revision=revision, **{"entries": revision, **fields})


def segment(base: Snapshot, first: int, last: int, since: int, until: int) -> Segment:
    return Segment(base.id, SegmentName(first, last, at(since), at(until)), 100)


FIRST = snapshot_at(0, 100)
SECOND = snapshot_at(60, 160)
SEGMENTS = [segment(FIRST, 101 + start, 110 + start, start, start + 10) for start in range(0, 100, 10)]
"""One change per second, starting at the first snapshot."""
BOTH = [FIRST, SECOND]
MISMATCHED = [FIRST, with_log_comparison(SECOND, FIRST, agrees=False)]
OTHER_RECORDING_MISMATCH = with_log_comparison(SECOND, FIRST, agrees=False, recording_base=SECOND)
LATER_MISMATCH = with_log_comparison(snapshot_at(90, 190), snapshot_at(30, 130), agrees=False, recording_base=FIRST)
WITH_GAP = SEGMENTS[:3] + SEGMENTS[4:]
LONG = [segment(FIRST, 99, 700, -1, 600)]
SECOND_RECORDING = segment(SECOND, 161, 460, 60, 360)
CLOCK_AHEAD = [*SEGMENTS[:3], segment(FIRST, 131, 135, 30, 275), segment(FIRST, 136, 140, 275, 280), SECOND_RECORDING]
"""For ten seconds, the clock is four minutes ahead. A second recording then covers the same four minutes."""
CLOCK_AHEAD_AT_START = [segment(FIRST, 101, 160, 240, 300), SECOND_RECORDING]
IDLE = [segment(FIRST, 101, 100, start, start + 60) for start in range(0, 600, 60)]
IDLE += [segment(FIRST, 101, 110, 600, 610), segment(FIRST, 111, 110, 610, 900), segment(FIRST, 111, 120, 900, 910)]
RESTORED = snapshot_at(60, 160, cluster_id="1111111111111111")


@pytest.mark.parametrize(
    ("segments", "snapshots", "second", "base", "last_revision"),
    [
        pytest.param(SEGMENTS, BOTH, 95, SECOND, 200, id="newest earlier snapshot minimizes the replay"),
        pytest.param(SEGMENTS, BOTH, 59, FIRST, 160, id="snapshot that may contain later changes is skipped"),
        pytest.param(LONG, [FIRST], 300, FIRST, 700, id="recording starts before the first snapshot"),
        pytest.param(CLOCK_AHEAD, BOTH, 25, FIRST, 130, id="before the clock jumped"),
        pytest.param(CLOCK_AHEAD, BOTH, 270, SECOND, 460, id="time also claimed by the wrong clock"),
        pytest.param(CLOCK_AHEAD_AT_START, BOTH, 270, SECOND, 460, id="recording started with a wrong clock"),
        pytest.param(SEGMENTS, [FIRST, RESTORED], 95, FIRST, 200, id="snapshot of another history is skipped"),
        pytest.param(IDLE, [FIRST], 30, FIRST, None, id="idle start needs no segments"),
        pytest.param(IDLE, [FIRST], 800, FIRST, 110, id="idle period between changes"),
    ],
)
def test_selects_the_base_snapshot_and_segments_for_a_time(
    segments: list[Segment], snapshots: list[Snapshot], second: int, base: Snapshot, last_revision: int | None
) -> None:
    point = ChangeLog.of(segments).at_time(at(second), snapshots)

    assert point.snapshot.id == base.id
    assert max((part.name.last for part in point.segments), default=None) == last_revision
    assert point.uncertain_period is None


@pytest.mark.parametrize(
    ("segments", "snapshots", "revision", "base", "last_revision"),
    [
        pytest.param(SEGMENTS, BOTH, 165, SECOND, 170, id="newest earlier snapshot"),
        pytest.param(SEGMENTS, MISMATCHED, 190, SECOND, 190, id="after a mismatched snapshot"),
        pytest.param(SEGMENTS, [FIRST, OTHER_RECORDING_MISMATCH], 130, FIRST, 130, id="mismatch in another recording"),
        pytest.param(SEGMENTS[:3], [FIRST, LATER_MISMATCH], 130, FIRST, 130, id="mismatch after the end of the log"),
        pytest.param(CLOCK_AHEAD, BOTH, 138, FIRST, 140, id="wrong clock is irrelevant"),
    ],
)
def test_selects_the_base_snapshot_and_segments_for_a_revision(
    segments: list[Segment], snapshots: list[Snapshot], revision: int, base: Snapshot, last_revision: int
) -> None:
    point = ChangeLog.of(segments).at_revision(revision, snapshots)

    assert point.snapshot.id == base.id
    assert max(part.name.last for part in point.segments) == last_revision
    assert point.uncertain_period is None


@pytest.mark.parametrize(
    ("segments", "snapshots", "second"),
    [
        pytest.param(SEGMENTS, MISMATCHED, 30, id="invalidated by a mismatched snapshot"),
        pytest.param(WITH_GAP, BOTH, 45, id="after a missing segment"),
        pytest.param(SEGMENTS, signature_checked_catalog(FIRST).snapshots, 50, id="snapshot has no trusted signature"),
    ],
)
def test_uncovered_time_has_no_restore_point(segments: list[Segment], snapshots: list[Snapshot], second: int) -> None:
    assert ChangeLog.of(segments).at_time(at(second), snapshots) is None


def test_revision_invalidated_by_a_mismatched_snapshot_has_no_restore_point() -> None:
    assert ChangeLog.of(SEGMENTS).at_revision(130, MISMATCHED) is None


CLOCK_CORRECTED = [segment(FIRST, 101, 160, 0, 9000), segment(SECOND, 161, 170, 60, 70)]
# An expected window is (start second, end second, first revision, last revision).
WINDOW_CASES = [
    pytest.param(LONG, [FIRST], [(0, 600, 101, 700)], id="starts at the first snapshot"),
    pytest.param(SEGMENTS, MISMATCHED, [(60, 100, 161, 200)], id="mismatch causes a gap"),
    pytest.param(SEGMENTS[:3], MISMATCHED, [], id="mismatch invalidates the entire log"),
    pytest.param(SEGMENTS[:3], [snapshot_at(60, 130)], [], id="only snapshot is newer than the log"),
    pytest.param(CLOCK_AHEAD_AT_START, BOTH, [(60, 360, 161, 460)], id="recording started with a wrong clock"),
    pytest.param(
        WITH_GAP,
        BOTH,
        [(0, 30, 101, 130), (60, 100, 161, 200)],
        id="missing segment causes a gap until the next snapshot",
    ),
    pytest.param(CLOCK_CORRECTED, BOTH, [(0, 70, 101, 170)], id="a clock that was ahead does not lengthen the log"),
    pytest.param(IDLE[:2], [FIRST], [(0, 120, 101, 100)], id="no changes yet"),
    pytest.param(IDLE, [FIRST], [(0, 910, 101, 120)], id="changes after empty segments"),
]


@pytest.mark.parametrize(("segments", "snapshots", "covered"), WINDOW_CASES)
def test_computes_recovery_windows(
    segments: list[Segment], snapshots: list[Snapshot], covered: list[tuple[int, ...]]
) -> None:
    windows = [
        (window.since, window.until, window.first_revision, window.last_revision)
        for window in ChangeLog.of(segments).recovery_windows(snapshots)
    ]

    assert windows == [(at(since), at(until), *revisions) for since, until, *revisions in covered]


def test_changes_recorded_with_a_fast_clock_are_uncertain_and_not_the_newest() -> None:
    point = ChangeLog.of(CLOCK_AHEAD).at_time(at(50), BOTH)

    assert point.snapshot == FIRST
    assert point.segments[-1].name.last == 130
    assert point.uncertain_period == (at(30), at(60))
    assert ChangeLog.of(CLOCK_AHEAD_AT_START).newest.last == 460


def test_describes_a_recovery_window() -> None:
    [covered] = ChangeLog.of([segment(FIRST, 101, 200, 7, 7200)]).recovery_windows([FIRST])

    assert covered.describe(now=at(7208)) == "any point in time from 20 Aug 12:01 UTC until 8 s ago"


def test_each_change_is_read_once() -> None:
    """A merged segment replaces its parts, an empty segment is skipped, and overlapping replicas form one span."""
    merged = segment(FIRST, 101, 200, 0, 100)
    empty = segment(FIRST, 201, 200, 100, 160)
    hours = [segment(FIRST, 101 + 10 * hour, 110 + 10 * hour, 3600 * hour, 3600 * (hour + 1)) for hour in range(168)]
    other = [segment(FIRST, 96 + 10 * hour, 105 + 10 * hour, 3600 * hour, 3600 * (hour + 1)) for hour in range(1, 168)]

    assert ChangeLog.of([*SEGMENTS, merged]).at_revision(155, [FIRST]).segments == (merged,)
    assert ChangeLog.of([*SEGMENTS, empty]).at_time(at(150), [FIRST]).segments == tuple(SEGMENTS)
    assert [list(span.segments) for span in ChangeLog.of([*hours, *other]).spans] == [hours]


@st.composite
def recorded_histories(draw: st.DrawFn) -> tuple[list[int], list[Snapshot], list[Segment], set[int]]:
    """Generate the times of the revisions after 100, snapshots, segments from two replicas, and invalid revisions."""
    times = sorted(draw(st.lists(st.integers(1, 300), min_size=1, max_size=40)))
    first = snapshot_at(0, 100)

    def revision_at(second: int) -> int:
        return 100 + sum(time <= second for time in times)

    snapshots = [first]
    invalid_revisions = set()
    before = 100
    for second in sorted(draw(st.sets(st.integers(2, 299), max_size=4))):
        late = draw(st.integers(0, 2))  # A snapshot includes writes made while it was starting.
        current = snapshot_at(
            second, revision_at(second + late), state=draw(st.sampled_from(["verified", "verified", "damaged"]))
        )
        agrees = draw(st.sampled_from([True, True, True, False]))
        if draw(st.booleans()):
            current = with_log_comparison(current, snapshots[-1], recording_base=first, agrees=agrees)
            invalid_revisions |= set() if agrees else set(range(before + 1, revision_of(current) + 1))
        snapshots.append(current)
        before = revision_of(current)
    segments = []
    for _ in range(2):
        boundaries = [0, *sorted(draw(st.sets(st.integers(1, 300), max_size=8))), 301]
        for since, until in pairwise(boundaries):
            if draw(st.sampled_from([True, True, True, False])):
                segments.append(segment(first, revision_at(since) + 1, revision_at(until), since, until))
    kept = draw(st.lists(st.sampled_from(snapshots), unique_by=lambda candidate: candidate.id))
    usable = [candidate for candidate in snapshots if candidate in kept or candidate.manifest.changes is not None]
    return times, usable, segments, invalid_revisions


@given(recorded_histories(), st.integers(0, 301), st.integers(100, 141))
def test_restore_point_is_exact_or_absent(
    history: tuple[list[int], list[Snapshot], list[Segment], set[int]], second: int, revision: int
) -> None:
    """Segments may be missing, invalid or duplicated.

    A restore point still has exactly the changes up to its target.
    """
    times, snapshots, segments, invalid_revisions = history
    log = ChangeLog.of(segments)

    by_time = log.at_time(at(second), snapshots)
    by_revision = log.at_revision(revision, snapshots)

    assert not any(point.snapshot.is_damaged for point in (by_time, by_revision) if point is not None)
    if by_time is not None:
        assert replay(by_time, times, invalid_revisions) == 100 + sum(time <= second for time in times)
    if by_revision is not None:
        assert replay(by_revision, times, invalid_revisions) == revision
    covered = any(window.since <= at(second) <= window.until for window in log.recovery_windows(snapshots))
    assert covered == (by_time is not None)


def replay(point: RestorePoint, times: list[int], invalid_revisions: set[int]) -> int:
    """Simulate replaying the segments onto the snapshot, and return the last revision."""
    reached = revision_of(point.snapshot)
    for part in point.segments:
        assert part.name.first <= reached + 1
        for revision in range(reached + 1, part.name.last + 1):
            is_later = at(times[revision - 101]) > point.at if point.revision is None else revision > point.revision
            if is_later:
                return reached
            assert revision not in invalid_revisions
            reached = revision
    return reached


BEFORE = snapshot_at(0, 100, entries=110)
RECOVERED = snapshot_at(3600, 1_000_200, entries=20)
"""A recovery bumped the revision by one million."""
TEN_MINUTES = segment(BEFORE, 101, 150, 0, 600)
LOG = ChangeLog.of([TEN_MINUTES, segment(RECOVERED, 1_000_201, 1_000_250, 3600, 4200)])


def select_point(selector: AtTime | AtRevision | Latest, *, now: int = 4800) -> RestorePointSelection:
    return select_restore_point(catalog_of(BEFORE, RECOVERED), LOG, selector, now=at(now))


NOTE_CASES = [
    pytest.param(AtTime(at(1800)), 4800, False, "12:10:00Z.*20 min earlier\n.*T13:00:00Z", id="time in a gap"),
    pytest.param(
        AtRevision(5000), 4800, False, "skipped by a revision bump.*\n.*1000200", id="revision skipped by a recovery"
    ),
    pytest.param(AtTime(at(3900)), 600, True, "1 h ahead of this machine's clock", id="local clock is slow"),
    pytest.param(AtTime(at(4204)), 4204, False, "not reached the store yet", id="latest changes are not uploaded yet"),
]


@pytest.mark.parametrize(("selector", "now", "is_exact", "note_pattern"), NOTE_CASES)
def test_note_explains_the_selected_restore_point(
    selector: AtTime | AtRevision, now: int, is_exact: bool, note_pattern: str
) -> None:
    selection = select_point(selector, now=now)

    assert selection.is_exact is is_exact
    assert re.search(note_pattern, selection.note), selection.note


def test_selects_the_last_state_before_a_gap_and_rejects_a_future_time() -> None:
    with pytest.raises(UsageError) as raised:
        select_point(AtTime(at(36_000)))

    assert "--at 2026-08-20T13:10:00Z" in raised.value.next_step
    assert select_point(AtTime(at(1800))).restore_point.at.replace(microsecond=0) == at(600)
    assert select_point(AtRevision(5000)).restore_point.revision == 150
    assert select_point(Latest()).restore_point.snapshot == RECOVERED


@pytest.mark.parametrize("revision", [120, 140])
def test_revision_reused_after_a_restore_is_ambiguous(revision: int) -> None:
    """This also applies if only the log contains the revision. Each suggested command selects one of the histories."""
    restored = snapshot_at(3600, 130, entries=35, cluster_id="cdf818194e3a8c32")
    log = ChangeLog.of([TEN_MINUTES, segment(restored, 131, 180, 3600, 4200)])
    select = partial(select_restore_point, catalog_of(BEFORE, restored), log)

    with pytest.raises(RevisionAmbiguous) as raised:
        select(AtRevision(revision))

    times = re.findall(r"(--at-revision \d+ )?--at (\S+)", raised.value.next_step)
    selectors = [
        AtRevision(revision, by=parse_time_selector(time).timestamp) if exact else parse_time_selector(time)
        for exact, time in times
    ]
    assert [select(selector).restore_point.snapshot for selector in (*selectors, AtRevision(170))] == [
        BEFORE,
        restored,
        restored,
    ]
    assert {select(selector).restore_point.revision for selector in selectors} <= {revision, None}


def test_does_not_replay_an_abandoned_history_for_a_revision_of_a_later_history() -> None:
    """Recording restarted after the revision, so the closest state is the snapshot that both histories share."""
    restored = snapshot_at(3600, 170, entries=75, cluster_id="cdf818194e3a8c32")

    selection = select_restore_point(catalog_of(BEFORE, restored), ChangeLog.of([TEN_MINUTES]), AtRevision(160))

    assert selection.restore_point.snapshot == BEFORE
    assert selection.restore_point.segments == ()
    assert not selection.is_exact


def test_time_during_a_recorder_handover_selects_the_state_before_it() -> None:
    """No revision is missing, but the write times during the handover are unknown."""
    log = ChangeLog.of([TEN_MINUTES, segment(BEFORE, 151, 170, 840, 1200)])

    selection = select_restore_point(catalog_of(BEFORE), log, AtTime(at(720)))

    assert selection.restore_point.segments == (TEN_MINUTES,)
    assert not selection.is_exact
    assert "using the state at 2026-08-20T12:10:00Z" in selection.note
