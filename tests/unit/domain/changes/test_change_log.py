"""Which moments the log of changes covers, from what each is built, and what is taken and told where it covers none."""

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
from fakes.catalog import catalog_of, snapshot, trusting_catalog
from fakes.change_log import compared

NOON = datetime(2026, 8, 20, 12, tzinfo=UTC)


def at(seconds: float) -> datetime:
    return NOON + timedelta(seconds=seconds)


def taken(seconds: int, revision: int, **more: Any) -> Snapshot:
    return snapshot(at(seconds), revision=revision, **{"entries": revision, **more})


def segment(base: Snapshot, first: int, last: int, since: int, until: int) -> Segment:
    return Segment(base.id, SegmentName(first, last, at(since), at(until)), 100)


FIRST, SECOND = taken(0, 100), taken(60, 160)
SEGMENTS = [segment(FIRST, 101 + start, 110 + start, start, start + 10) for start in range(0, 100, 10)]
"""One change a second, from the first snapshot on."""
BOTH = [FIRST, SECOND]
REFUTED = [FIRST, compared(SECOND, FIRST, agrees=False)]
ELSEWHERE = compared(SECOND, FIRST, agrees=False, stretch=SECOND)
LATER = compared(taken(90, 190), taken(30, 130), agrees=False, stretch=FIRST)
HOLE = SEGMENTS[:3] + SEGMENTS[4:]
LONG = [segment(FIRST, 99, 700, -1, 600)]
ANEW = segment(SECOND, 161, 460, 60, 360)
AHEAD = [*SEGMENTS[:3], segment(FIRST, 131, 135, 30, 275), segment(FIRST, 136, 140, 275, 280), ANEW]
"""Four minutes ahead for ten seconds: the log seems to know those minutes, and then comes another recording in them."""
BEGAN_AHEAD = [segment(FIRST, 101, 160, 240, 300), ANEW]
QUIET = [segment(FIRST, 101, 100, start, start + 60) for start in range(0, 600, 60)]
QUIET += [segment(FIRST, *each) for each in ((101, 110, 600, 610), (111, 110, 610, 900), (111, 120, 900, 910))]
RESTORED = taken(60, 160, cluster_id="1111111111111111")

# Segments, snapshots, a second or a revision; the revisions of the snapshot that is built on and of the last segment.
MOMENTS = [
    pytest.param(
        SEGMENTS, BOTH, "95 s", (160, 200), id="the newest snapshot before it, so that the fewest changes are read"
    ),
    pytest.param(SEGMENTS, BOTH, "59 s", (100, 160), id="one that was only begun by then may hold what came later"),
    pytest.param(SEGMENTS, BOTH, "165", (160, 170), id="a revision"),
    pytest.param(LONG, [FIRST], "300 s", (100, 700), id="the recording begins a little before the first snapshot"),
    pytest.param(SEGMENTS, REFUTED, "30 s", None, id="a time that a snapshot refutes"),
    pytest.param(SEGMENTS, REFUTED, "130", None, id="a revision that a snapshot refutes"),
    pytest.param(SEGMENTS, REFUTED, "190", (160, 190), id="what follows the refuting snapshot"),
    pytest.param(SEGMENTS, [FIRST, ELSEWHERE], "130", (100, 130), id="a refutation of another recording"),
    pytest.param(SEGMENTS[:3], [FIRST, LATER], "130", (100, 130), id="a refutation of what came after its end"),
    pytest.param(HOLE, BOTH, "45 s", None, id="behind a missing segment"),
    pytest.param(AHEAD, BOTH, "25 s", (100, 130), id="before the clock was ahead"),
    pytest.param(AHEAD, BOTH, "270 s", (160, 460), id="a time that the wrong clock had claimed"),
    pytest.param(AHEAD, BOTH, "138", (100, 140), id="a revision needs no clock"),
    pytest.param(BEGAN_AHEAD, BOTH, "270 s", (160, 460), id="a recording that began with a wrong clock has no times"),
    pytest.param(
        SEGMENTS, [FIRST, RESTORED], "95 s", (100, 200), id="a snapshot of another history carries no changes"
    ),
    pytest.param(SEGMENTS, trusting_catalog(FIRST).snapshots, "50 s", None, id="nor does one that nobody vouches for"),
    pytest.param(QUIET, [FIRST], "30 s", (100, None), id="a quiet beginning has nothing to read"),
    pytest.param(QUIET, [FIRST], "800 s", (100, 110), id="quiet hours are known"),
]


@pytest.mark.parametrize(("segments", "snapshots", "asked", "revisions"), MOMENTS)
def test_moment_is_built_on(segments: list[Segment], snapshots: list[Snapshot], asked: str, revisions: object) -> None:
    log, number = ChangeLog.of(segments), int(asked.split(maxsplit=1)[0])

    moment = log.at_time(at(number), snapshots) if asked.endswith("s") else log.at_revision(number, snapshots)

    last = moment and max((each.name.last for each in moment.segments), default=None)
    assert (moment and (revision_of(moment.snapshot), last)) == revisions
    assert moment is None or moment.uncertain_period is None


SET_RIGHT = [segment(FIRST, 101, 160, 0, 9000), segment(SECOND, 161, 170, 60, 70)]
# Segments, snapshots; the seconds and the revisions of each covered time.
COVERED = [
    pytest.param(LONG, [FIRST], [(0, 600, 101, 700)], id="from the first snapshot on"),
    pytest.param(SEGMENTS, REFUTED, [(60, 100, 161, 200)], id="what a snapshot refutes is a gap"),
    pytest.param(
        HOLE, BOTH, [(0, 30, 101, 130), (60, 100, 161, 200)], id="a missing segment is one until the next snapshot"
    ),
    pytest.param(SET_RIGHT, BOTH, [(0, 70, 101, 170)], id="a clock that was ahead does not lengthen the log"),
    pytest.param(QUIET[:2], [FIRST], [(0, 120, 101, 100)], id="nothing was written yet"),
    pytest.param(QUIET, [FIRST], [(0, 910, 101, 120)], id="a later segment begins at the revision of the quiet marks"),
]


@pytest.mark.parametrize(("segments", "snapshots", "covered"), COVERED)
def test_log_covers(segments: list[Segment], snapshots: list[Snapshot], covered: list[tuple[int, ...]]) -> None:
    told = [
        (c.since, c.until, c.first_revision, c.last_revision)
        for c in ChangeLog.of(segments).recovery_windows(snapshots)
    ]

    assert told == [(at(since), at(until), *revisions) for since, until, *revisions in covered]


def test_what_was_recorded_while_the_clock_was_ahead_is_unsure_and_not_the_newest() -> None:
    meanwhile = ChangeLog.of(AHEAD).at_time(at(50), BOTH)

    assert (meanwhile.snapshot, meanwhile.segments[-1].name.last, meanwhile.uncertain_period) == (
        FIRST,
        130,
        (at(30), at(60)),
    )
    assert ChangeLog.of(BEGAN_AHEAD).newest.last == 460


def test_covered_time_is_said_in_the_words_that_are_used_everywhere() -> None:
    [covered] = ChangeLog.of([segment(FIRST, 101, 200, 7, 7200)]).recovery_windows([FIRST])

    assert covered.describe(now=at(7208)) == "any point in time from 20 Aug 12:01 UTC until 8 s ago"


def test_each_change_is_read_once() -> None:
    """A grown segment takes the place of its parts, a quiet mark is not read, and two replicas' week is one span."""
    grown, mark = segment(FIRST, 101, 200, 0, 100), segment(FIRST, 201, 200, 100, 160)
    hours = [segment(FIRST, 101 + 10 * hour, 110 + 10 * hour, 3600 * hour, 3600 * (hour + 1)) for hour in range(168)]
    other = [segment(FIRST, 96 + 10 * hour, 105 + 10 * hour, 3600 * hour, 3600 * (hour + 1)) for hour in range(1, 168)]

    assert ChangeLog.of([*SEGMENTS, grown]).at_revision(155, [FIRST]).segments == (grown,)
    assert ChangeLog.of([*SEGMENTS, mark]).at_time(at(150), [FIRST]).segments == tuple(SEGMENTS)
    assert [list(span.segments) for span in ChangeLog.of([*hours, *other]).spans] == [hours]


@st.composite
def recorded(draw: st.DrawFn) -> tuple[list[int], list[Snapshot], list[Segment], set[int]]:
    """Draw when each revision behind 100 came, the snapshots, what two replicas stored of it, and what is refuted."""
    times = sorted(draw(st.lists(st.integers(1, 300), min_size=1, max_size=40)))
    first = taken(0, 100)

    def revision_at(second: int) -> int:
        return 100 + sum(each <= second for each in times)

    snapshots, refuted, before = [first], set(), 100
    for second in sorted(draw(st.sets(st.integers(2, 299), max_size=4))):
        late = draw(st.integers(0, 2))  # a snapshot has what came while it began
        one = taken(second, revision_at(second + late), state=draw(st.sampled_from(["proven", "proven", "damaged"])))
        agrees = draw(st.sampled_from([True, True, True, False]))
        if draw(st.booleans()):
            one = compared(one, snapshots[-1], stretch=first, agrees=agrees)
            refuted |= set() if agrees else set(range(before + 1, revision_of(one) + 1))
        snapshots.append(one)
        before = revision_of(one)
    segments = []
    for _ in range(2):
        cuts = [0, *sorted(draw(st.sets(st.integers(1, 300), max_size=8))), 301]
        for since, until in pairwise(cuts):
            if draw(st.sampled_from([True, True, True, False])):
                segments.append(segment(first, revision_at(since) + 1, revision_at(until), since, until))
    kept = draw(st.lists(st.sampled_from(snapshots), unique_by=lambda each: each.id))
    usable = [each for each in snapshots if each in kept or each.manifest.changes is not None]
    return times, usable, segments, refuted


@given(recorded(), st.integers(0, 301), st.integers(100, 141))
def test_every_moment_is_the_true_one_or_none(
    world: tuple[list[int], list[Snapshot], list[Segment], set[int]], second: int, revision: int
) -> None:
    """Whatever is missing, refuted, or recorded twice: what is built has all that had come by then, and no more."""
    times, snapshots, segments, refuted = world
    log = ChangeLog.of(segments)

    by_time, by_revision = log.at_time(at(second), snapshots), log.at_revision(revision, snapshots)

    assert not any(each.snapshot.is_damaged for each in (by_time, by_revision) if each is not None)
    if by_time is not None:
        assert built(by_time, times, refuted) == 100 + sum(each <= second for each in times)
    if by_revision is not None:
        assert built(by_revision, times, refuted) == revision
    covered = any(each.since <= at(second) <= each.until for each in log.recovery_windows(snapshots))
    assert covered == (by_time is not None)


def built(moment: RestorePoint, times: list[int], refuted: set[int]) -> int:
    """Put the changes behind the snapshot as a builder does, and return the last revision."""
    reached = revision_of(moment.snapshot)
    for each in moment.segments:
        assert each.name.first <= reached + 1
        for revision in range(reached + 1, each.name.last + 1):
            is_later = at(times[revision - 101]) > moment.at if moment.revision is None else revision > moment.revision
            if is_later:
                return reached
            assert revision not in refuted
            reached = revision
    return reached


BEFORE, RECOVERED = taken(0, 100, entries=110), taken(3600, 1_000_200, entries=20)
"""A recovery raised revisions by a million."""
TEN_MINUTES = segment(BEFORE, 101, 150, 0, 600)
LOG = ChangeLog.of([TEN_MINUTES, segment(RECOVERED, 1_000_201, 1_000_250, 3600, 4200)])


def chosen(selector: AtTime | AtRevision | Latest, *, now: int = 4800) -> RestorePointSelection:
    return select_restore_point(catalog_of(BEFORE, RECOVERED), LOG, selector, now=at(now))


# What is asked for, the second on this machine's clock, whether it is had exactly, and a pattern for the note.
CHOSEN = [
    pytest.param(
        AtTime(at(1800)), 4800, False, "12:10:00Z.*20 min earlier\n.*T13:00:00Z", id="a gap names the moments around it"
    ),
    pytest.param(
        AtRevision(5000), 4800, False, "skipped by a revision bump.*\n.*1000200", id="a recovery skipped the revision"
    ),
    pytest.param(AtTime(at(3900)), 600, True, "1 h ahead of this machine's clock", id="this machine's clock is behind"),
    pytest.param(AtTime(at(4204)), 4204, False, "not reached the store yet", id="the last seconds are no gap"),
]


@pytest.mark.parametrize(("asked", "now", "is_exact", "note"), CHOSEN)
def test_person_is_told_what_was_taken(asked: AtTime | AtRevision, now: int, is_exact: bool, note: str) -> None:
    selection = chosen(asked, now=now)

    assert (selection.is_exact, bool(re.search(note, selection.note))) == (is_exact, True), selection.note


def test_the_last_state_before_a_gap_is_taken_and_none_for_a_time_to_come() -> None:
    with pytest.raises(UsageError) as refused:
        chosen(AtTime(at(36_000)))

    assert "--at 2026-08-20T13:10:00Z" in refused.value.next_step
    assert chosen(AtTime(at(1800))).restore_point.at.replace(microsecond=0) == at(600)
    assert (chosen(AtRevision(5000)).restore_point.revision, chosen(Latest()).restore_point.snapshot) == (
        150,
        RECOVERED,
    )


@pytest.mark.parametrize("revision", [120, 140])
def test_revision_that_was_written_again_after_a_restore_is_asked_about(revision: int) -> None:
    """Also where only the log has it, in one history or in both; each command that is named means one of them."""
    again = taken(3600, 130, entries=35, cluster_id="cdf818194e3a8c32")
    log = ChangeLog.of([TEN_MINUTES, segment(again, 131, 180, 3600, 4200)])
    select = partial(select_restore_point, catalog_of(BEFORE, again), log)

    with pytest.raises(RevisionAmbiguous) as refused:
        select(AtRevision(revision))

    times = re.findall(r"(--at-revision \d+ )?--at (\S+)", refused.value.next_step)
    wanted = [
        AtRevision(revision, by=parse_time_selector(t).timestamp) if exact else parse_time_selector(t)
        for exact, t in times
    ]
    assert [select(each).restore_point.snapshot for each in (*wanted, AtRevision(170))] == [BEFORE, again, again]
    assert {select(each).restore_point.revision for each in wanted} <= {revision, None}


def test_revision_that_only_a_later_history_had_is_not_looked_for_in_the_abandoned_one() -> None:
    """Nothing has it, since the recording began again behind it: both have what was restored."""
    again = taken(3600, 170, entries=75, cluster_id="cdf818194e3a8c32")

    selection = select_restore_point(catalog_of(BEFORE, again), ChangeLog.of([TEN_MINUTES]), AtRevision(160))

    assert (selection.restore_point.snapshot, selection.restore_point.segments, selection.is_exact) == (
        BEFORE,
        (),
        False,
    )


def test_time_in_which_the_recording_changed_hands_is_told() -> None:
    """No revision is missing, but nobody saw when each was written: the state before all of them is taken."""
    log = ChangeLog.of([TEN_MINUTES, segment(BEFORE, 151, 170, 840, 1200)])

    selection = select_restore_point(catalog_of(BEFORE), log, AtTime(at(720)))

    assert (selection.restore_point.segments, selection.is_exact) == ((TEN_MINUTES,), False)
    assert "using the state at 2026-08-20T12:10:00Z" in selection.note
