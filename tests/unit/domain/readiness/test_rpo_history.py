"""How well the RPO was kept, and what the store does not remember any more.

Time is in hours since BEGIN. A row of HISTORIES has a history, and the fields of it that the row is about.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta
from functools import partial
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.readiness.objectives import Objectives, evaluate_objectives
from etcd_dr.domain.readiness.rpo_history import (
    RpoEvidence,
    RpoHistory,
    SnapshotTiming,
    compute_rpo_history,
    snapshot_timing,
)
from etcd_dr.domain.retention.policy import RetentionPolicy, decide_retention
from etcd_dr.domain.snapshots.snapshot import Snapshot
from fakes.catalog import catalog_of, moment, snapshot
from rows import rows

BEGIN, HOUR = moment("2026-08-01 00:00"), timedelta(hours=1)


def at(hour: float | None) -> datetime | None:
    return None if hour is None else BEGIN + hour * HOUR


def history(
    *taken: Snapshot | float, now: float, rpo: float = 2, window: int = 720, since: int | None = None, **policy: object
) -> Callable[[], RpoHistory | None]:
    """Nine tenths of the window are to be kept; snapshots are due `since` then."""
    return lambda: (
        evaluate_objectives(
            catalog_of(*(each if isinstance(each, Snapshot) else snapshot(at(each)) for each in taken)),
            Objectives(rpo=rpo * HOUR, rpo_share=0.9, window=window * HOUR),
            now=at(now),
            policy=RetentionPolicy(**policy),
            monitored_since=at(since),
        ).history
    )


def of_a_day(*taken: int, doubtful: tuple[int, ...] = (), lines_since: int = -5000) -> Callable[[], RpoHistory | None]:
    """The first day with an objective of 2 hours, a month later; retention has left the newest snapshot alone."""
    past = RpoEvidence(
        [SnapshotTiming.of(at(hour), at(hour)) for hour in taken],
        uncertain_points=[SnapshotTiming.of(at(hour), at(hour)) for hour in doubtful],
        retained_times=[at(744)],
        deletions_recorded_since=at(lines_since),
        policy=RetentionPolicy(keep_last=1),
    )
    return partial(
        compute_rpo_history, past, objective=2 * HOUR, target_share=0.9, since=BEGIN, until=at(24), now=at(744)
    )


HISTORIES = {
    "a gap is missed for what exceeds the objective": (
        history(0, 5, now=6),
        {"met": 3, "missed": 3, "unknown": 0, "worst": 5, "breaches": 1, "share": 0.5},
    ),
    "the budget is what may be missed less what was": (
        history(*range(0, 51, 2), *range(56, 99, 2), now=100, window=100),
        {"missed": 4, "allowed": 10, "budget_left": 0.6},
    ),
    "the first hours do not spend a month": (history(0, 5, now=6), {"allowed": 72, "budget_left": 1 - 3 / 72}),
    "a snapshot helps once it is finished": (
        history(0, snapshot(at(2), minutes=60), now=3.5),
        {"missed": 1, "worst": 3},
    ),
    "damaged and unproven ones never were": (
        history(0, snapshot(at(1), state="damaged"), snapshot(at(2), state="unproven"), 3, now=4),
        {"missed": 1},
    ),
    "a first one that came late is missed time": (history(6, since=0, now=7), {"since": 0, "missed": 4}),
    "so is an empty store since snapshots are due": (history(since=0, now=24), {"missed": 22}),
    "only the window counts": (
        history(0, 216, now=217, window=24),
        {"since": 193, "missed": 23, "met": 1, "worst": 216},
    ),
    "a gap that retention may have made proves nothing": (
        history(23, 47, 71, 72, 73, 74, 75, now=76, keep_last=4, keep_daily=7),
        {"missed": 0, "unknown": 44, "met": 9, "share": 1, "known_share": 9 / 53, "worst": 1},
    ),
    "a gap among those that it keeps is missed": (
        history(0, 72, 77, now=77, keep_within=12 * HOUR),
        {"missed": 3, "unknown": 70},
    ),
    "empty hours are missed where the newest of each is kept": (
        history(0.5, 1.5, 4.5, 5.5, now=6, rpo=1, keep_hourly=24),
        {"missed": 1.5, "unknown": 0.5, "breaches": 1, "worst": 2.5},
    ),
    "the present loss is certain": (history(0, now=5, keep_yearly=1), {"met": 2, "missed": 3, "unknown": 0}),
    "a day has its own hours of a longer gap": (of_a_day(-4, 27), {"missed": 24, "unknown": 0, "worst": 28}),
    "what was removed without a line may have helped": (of_a_day(0, 24, lines_since=12), {"unknown": 12, "worst": 12}),
    "so may one that cannot be judged": (of_a_day(0, 24, doubtful=(8,)), {"met": 2, "missed": 20, "unknown": 2}),
}


def in_hours(value: datetime | timedelta | float) -> float:
    since_begin = value - BEGIN if isinstance(value, datetime) else value
    return since_begin / HOUR if isinstance(since_begin, timedelta) else since_begin


@rows("tell, fields", HISTORIES)
def test_history_is_told(tell: Callable[[], RpoHistory], fields: dict[str, float]) -> None:
    told = tell()

    assert {name: in_hours(getattr(told, name)) for name in fields} == pytest.approx(fields)


def test_gaps_are_told_from_end_to_end_and_nothing_of_an_empty_store() -> None:
    long, partly_known = of_a_day(-4, 27)().gaps, of_a_day(0, 24, lines_since=12)().gaps

    assert [(each.start, each.end) for each in long] == [(at(-2), at(27))]
    assert [(each.is_known, in_hours(each.end - each.start)) for each in partly_known] == [(False, 12), (True, 10)]
    assert history(now=0)() is None


QUARTERS = st.lists(st.integers(0, 4 * 24 * 5), min_size=1, max_size=40, unique=True).map(sorted)


def assert_claims_no_more(told: RpoHistory, truth: RpoHistory) -> None:
    assert told.missed <= truth.missed
    assert told.met <= truth.met
    assert told.met + told.missed + told.unknown == told.until - told.since


@given(QUARTERS, st.integers(1, 30), st.tuples(*[st.integers(0, 5)] * 3), st.sampled_from([None, 3 * HOUR, 30 * HOUR]))
def test_what_retention_removes_is_never_told_as_missed_nor_as_kept(
    quarters: list[int], half_hours: int, counts: tuple[int, int, int], within: timedelta | None
) -> None:
    """Retention runs after each snapshot, as in life; nothing is claimed then that the whole past does not bear out."""
    policy = {"keep_last": counts[0], "keep_hourly": counts[1], "keep_daily": counts[2], "keep_within": within}
    hours, rpo, left = [quarter / 4 for quarter in quarters], half_hours / 2, []
    for hour in hours:
        plan = decide_retention(catalog_of(*left, snapshot(at(hour))), RetentionPolicy(**policy), now=at(hour))
        left = [decision.snapshot for decision in plan.kept]
    now = hours[-1] + 1

    truth = history(*hours, now=now, rpo=rpo, since=0)()

    assert_claims_no_more(history(*left, now=now, rpo=rpo, since=0, **policy)(), truth)
    assert_claims_no_more(history(*hours, now=now, rpo=rpo, since=0, **policy)(), truth)
    missed = sum(max(later - earlier - rpo, 0) for earlier, later in pairwise([0, *hours, now]))
    assert (in_hours(truth.missed), in_hours(truth.met)) == (missed, now - missed)


@given(QUARTERS, st.sets(st.integers(0, 39)), st.integers(0, 24 * 5), st.tuples(st.integers(0, 60), st.integers(1, 60)))
def test_what_was_removed_without_a_line_is_never_told_as_missed_nor_as_kept(
    quarters: list[int], removed: set[int], lines_since: int, window: tuple[int, int]
) -> None:
    everything = [snapshot(at(quarter / 4)) for quarter in quarters]
    forgotten = [s for n, s in enumerate(everything[:-1]) if n in removed and s.taken_at < at(lines_since)]

    def of(left: list[Snapshot], **known: object) -> RpoHistory:
        past = RpoEvidence(
            [snapshot_timing(s) for s in left], retained_times=[everything[-1].taken_at], monitored_since=BEGIN, **known
        )
        since, until = at(window[0]), at(sum(window))
        return compute_rpo_history(past, objective=3 * HOUR, target_share=0.99, since=since, until=until, now=at(200))

    truth = of(everything, deletions_recorded_since=None, policy=RetentionPolicy())
    told = of(
        [s for s in everything if s not in forgotten],
        deletions_recorded_since=at(lines_since),
        policy=RetentionPolicy(keep_last=1),
    )

    assert_claims_no_more(told, truth)
    assert told.worst <= truth.worst
