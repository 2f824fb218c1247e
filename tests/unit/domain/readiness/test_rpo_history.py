"""The periods in which the RPO was met, was missed, or is unknown because snapshots were pruned."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from itertools import pairwise

import pytest
from hypothesis import example, given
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
from fakes.catalog import catalog_of, snapshot, utc_time

START = utc_time("2026-08-01 00:00")
HOUR = timedelta(hours=1)
LONG_AGO = START - 5000 * HOUR
KEEP_ALL = RetentionPolicy()


def at(hour: float) -> datetime:
    return START + hour * HOUR


def snapshots_at(*hours: float) -> list[Snapshot]:
    return [snapshot(at(hour)) for hour in hours]


def rpo_history(
    snapshots: Sequence[Snapshot],
    *,
    now: datetime,
    rpo: timedelta = 2 * HOUR,
    window: timedelta = 720 * HOUR,
    monitored_since: datetime | None = None,
    policy: RetentionPolicy = KEEP_ALL,
) -> RpoHistory | None:
    """Evaluate an RPO that must be met for 90% of the window."""
    objectives = Objectives(rpo=rpo, rpo_share=0.9, window=window)
    return evaluate_objectives(
        catalog_of(*snapshots), objectives, now=now, policy=policy, monitored_since=monitored_since
    ).history


def first_day_history(
    *,
    snapshot_hours: Sequence[int],
    uncertain_hours: Sequence[int] = (),
    deletions_recorded_since: datetime = LONG_AGO,
) -> RpoHistory:
    """Evaluate a two-hour RPO for the first day, a month later, when retention has pruned that day's snapshots."""
    evidence = RpoEvidence(
        [SnapshotTiming.of(at(hour), at(hour)) for hour in snapshot_hours],
        uncertain_points=[SnapshotTiming.of(at(hour), at(hour)) for hour in uncertain_hours],
        retained_times=[at(744)],
        deletions_recorded_since=deletions_recorded_since,
        policy=RetentionPolicy(keep_last=1),
    )
    return compute_rpo_history(evidence, objective=2 * HOUR, target_share=0.9, since=START, until=at(24), now=at(744))


def test_only_the_part_of_a_gap_that_exceeds_the_rpo_is_missed() -> None:
    history = rpo_history(snapshots_at(0, 5), now=at(6))

    assert history.met == 3 * HOUR
    assert history.missed == 3 * HOUR
    assert history.unknown == timedelta(0)
    assert history.worst == 5 * HOUR
    assert history.breaches == 1
    assert history.share == 0.5


def test_missed_time_reduces_the_error_budget() -> None:
    history = rpo_history(snapshots_at(*range(0, 51, 2), *range(56, 99, 2)), now=at(100), window=100 * HOUR)

    assert history.missed == 4 * HOUR
    assert history.allowed == 10 * HOUR
    assert history.budget_left == pytest.approx(0.6)


def test_new_installation_has_the_error_budget_of_a_full_window() -> None:
    history = rpo_history(snapshots_at(0, 5), now=at(6))

    assert history.allowed == 72 * HOUR
    assert history.budget_left == pytest.approx(1 - 3 / 72)


def test_snapshot_counts_only_after_it_finishes() -> None:
    history = rpo_history([snapshot(at(0)), snapshot(at(2), minutes=60)], now=at(3.5))

    assert history.missed == HOUR
    assert history.worst == 3 * HOUR


def test_ignores_damaged_and_unverified_snapshots() -> None:
    snapshots = [
        snapshot(at(0)),
        snapshot(at(1), state="damaged"),
        snapshot(at(2), state="unverified"),
        snapshot(at(3)),
    ]

    assert rpo_history(snapshots, now=at(4)).missed == HOUR


def test_late_first_snapshot_misses_the_rpo() -> None:
    history = rpo_history(snapshots_at(6), monitored_since=START, now=at(7))

    assert history.since == START
    assert history.missed == 4 * HOUR


def test_empty_store_misses_the_rpo_after_the_first_snapshot_is_due() -> None:
    assert rpo_history([], monitored_since=START, now=at(24)).missed == 22 * HOUR


def test_empty_store_has_no_history_if_it_was_never_monitored() -> None:
    assert rpo_history([], now=START) is None


def test_counts_only_the_time_within_the_window() -> None:
    history = rpo_history(snapshots_at(0, 216), now=at(217), window=24 * HOUR)

    assert history.since == at(193)
    assert history.missed == 23 * HOUR
    assert history.met == HOUR
    assert history.worst == 216 * HOUR


def test_gap_that_retention_may_have_caused_is_unknown() -> None:
    policy = RetentionPolicy(keep_last=4, keep_daily=7)

    history = rpo_history(snapshots_at(23, 47, 71, 72, 73, 74, 75), now=at(76), policy=policy)

    assert history.missed == timedelta(0)
    assert history.unknown == 44 * HOUR
    assert history.met == 9 * HOUR
    assert history.share == 1
    assert history.known_share == pytest.approx(9 / 53)
    assert history.worst == HOUR


def test_gap_in_a_period_that_retention_keeps_is_missed() -> None:
    history = rpo_history(snapshots_at(0, 72, 77), now=at(77), policy=RetentionPolicy(keep_within=12 * HOUR))

    assert history.missed == 3 * HOUR
    assert history.unknown == 70 * HOUR


def test_empty_hours_are_missed_if_retention_keeps_hourly_snapshots() -> None:
    history = rpo_history(snapshots_at(0.5, 1.5, 4.5, 5.5), now=at(6), rpo=HOUR, policy=RetentionPolicy(keep_hourly=24))

    assert history.missed == 1.5 * HOUR
    assert history.unknown == 0.5 * HOUR
    assert history.breaches == 1
    assert history.worst == 2.5 * HOUR


def test_time_after_the_newest_snapshot_is_never_unknown() -> None:
    history = rpo_history(snapshots_at(0), now=at(5), policy=RetentionPolicy(keep_yearly=1))

    assert history.met == 2 * HOUR
    assert history.missed == 3 * HOUR
    assert history.unknown == timedelta(0)


def test_gap_longer_than_the_period_is_listed_in_full_but_counted_in_part() -> None:
    history = first_day_history(snapshot_hours=[-4, 27])

    assert history.missed == 24 * HOUR
    assert history.unknown == timedelta(0)
    assert history.worst == 28 * HOUR
    assert [(gap.start, gap.end) for gap in history.gaps] == [(at(-2), at(27))]


def test_gap_is_unknown_until_deletions_were_recorded() -> None:
    history = first_day_history(snapshot_hours=[0, 24], deletions_recorded_since=at(12))

    assert history.unknown == 12 * HOUR
    assert history.worst == 12 * HOUR
    assert [(gap.is_known, gap.end - gap.start) for gap in history.gaps] == [(False, 12 * HOUR), (True, 10 * HOUR)]


def test_time_covered_only_by_an_uncertain_snapshot_is_unknown() -> None:
    history = first_day_history(snapshot_hours=[0, 24], uncertain_hours=[8])

    assert history.met == 2 * HOUR
    assert history.missed == 20 * HOUR
    assert history.unknown == 2 * HOUR


QUARTER_HOURS = st.lists(st.integers(0, 4 * 24 * 5), min_size=1, max_size=40, unique=True).map(sorted)


def assert_does_not_overstate(reported: RpoHistory, actual: RpoHistory) -> None:
    assert reported.missed <= actual.missed
    assert reported.met <= actual.met
    assert reported.met + reported.missed + reported.unknown == reported.until - reported.since


@given(
    quarters=QUARTER_HOURS,
    rpo_half_hours=st.integers(1, 30),
    keep_counts=st.tuples(*[st.integers(0, 5)] * 3),
    keep_within=st.sampled_from([None, 3 * HOUR, 30 * HOUR]),
)
def test_pruning_never_increases_the_missed_or_met_time(
    quarters: list[int], rpo_half_hours: int, keep_counts: tuple[int, int, int], keep_within: timedelta | None
) -> None:
    last, hourly, daily = keep_counts
    policy = RetentionPolicy(keep_last=last, keep_hourly=hourly, keep_daily=daily, keep_within=keep_within)
    rpo = rpo_half_hours * HOUR / 2
    times = [at(quarter / 4) for quarter in quarters]
    now = times[-1] + HOUR
    all_snapshots = [snapshot(time) for time in times]
    retained: list[Snapshot] = []
    for newest in all_snapshots:  # As in production, retention runs after every snapshot.
        plan = decide_retention(catalog_of(*retained, newest), policy, now=newest.taken_at)
        retained = [decision.snapshot for decision in plan.kept]

    actual = rpo_history(all_snapshots, now=now, rpo=rpo, monitored_since=START)
    before_pruning = rpo_history(all_snapshots, now=now, rpo=rpo, monitored_since=START, policy=policy)
    after_pruning = rpo_history(retained, now=now, rpo=rpo, monitored_since=START, policy=policy)

    assert_does_not_overstate(before_pruning, actual)
    assert_does_not_overstate(after_pruning, actual)
    gaps = [later - earlier for earlier, later in pairwise([START, *times, now])]
    assert actual.missed == sum((gap - rpo for gap in gaps if gap > rpo), timedelta(0))
    assert actual.met == now - START - actual.missed


@given(
    quarters=QUARTER_HOURS,
    deleted_indexes=st.sets(st.integers(0, 39)),
    recorded_since=st.integers(0, 24 * 5).map(at),
    since=st.integers(0, 60).map(at),
    window_hours=st.integers(1, 60),
)
@example(quarters=[1, 3], deleted_indexes={0}, recorded_since=at(1), since=at(0), window_hours=1)
def test_unrecorded_deletions_never_increase_the_missed_or_met_time(
    quarters: list[int], deleted_indexes: set[int], recorded_since: datetime, since: datetime, window_hours: int
) -> None:
    all_snapshots = [snapshot(at(quarter / 4)) for quarter in quarters]
    deleted = [
        entry
        for index, entry in enumerate(all_snapshots[:-1])
        if index in deleted_indexes and entry.taken_at < recorded_since
    ]
    remaining = [entry for entry in all_snapshots if entry not in deleted]

    def compute(snapshots: list[Snapshot], **fields: object) -> RpoHistory:
        timings = [snapshot_timing(entry) for entry in snapshots]
        evidence = RpoEvidence(timings, retained_times=[all_snapshots[-1].taken_at], monitored_since=START, **fields)
        until = since + window_hours * HOUR
        return compute_rpo_history(
            evidence, objective=3 * HOUR, target_share=0.99, since=since, until=until, now=at(200)
        )

    actual = compute(all_snapshots, deletions_recorded_since=None, policy=KEEP_ALL)
    reported = compute(remaining, deletions_recorded_since=recorded_since, policy=RetentionPolicy(keep_last=1))

    assert_does_not_overstate(reported, actual)
    # A deletion can make the worst loss appear larger, but never turns it into a breach of the objective.
    assert reported.worst <= max(actual.worst, 3 * HOUR)


def test_taking_a_first_snapshot_of_unknown_age_is_no_breach() -> None:
    evidence = RpoEvidence([SnapshotTiming.of(at(0), at(0.1), lag=None)], monitored_since=at(0))

    history = compute_rpo_history(evidence, objective=2 * HOUR, target_share=0.9, since=at(-1), until=at(1), now=at(1))

    assert (history.missed, history.unknown) == (0 * HOUR, 0.9 * HOUR)
    assert history.worst < HOUR
