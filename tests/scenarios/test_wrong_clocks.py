"""A clock was wrong once: no figure that cannot be true is shown, nothing waits until that time comes, and it is said."""

from __future__ import annotations

from datetime import timedelta

import pytest

from etcd_dr.domain.clock_skew import (
    correct_for_clock_skew,
    diagnose_clock_skew,
    format_table_age,
    format_time_ago,
    time_since,
)
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.readiness.objectives import ObjectiveStatus, evaluate_rpo
from etcd_dr.domain.retention.policy import RetentionPolicy, RetentionReasonCode, decide_retention
from etcd_dr.domain.snapshots.evaluation import evaluate_age, evaluate_clock, evaluate_drills
from etcd_dr.domain.snapshots.schedule import CronSchedule, drill_is_due, next_run
from etcd_dr.domain.snapshots.selection import Latest, select
from etcd_dr.domain.snapshots.verification import VerificationLevel
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.workflows.snapshots.catalog import read_catalog
from fakes.catalog import catalog_of, moment, snapshot, with_proof
from scenarios.kept_world import NOON, KeptWorld

HOUR = timedelta(hours=1)
FUTURE = moment("2031-01-01 00:00")


@pytest.fixture
def world() -> KeptWorld:
    """Yesterday's snapshot, and one that says 2031; the store got both today at noon."""
    world = KeptWorld()
    world.plant(snapshot("2026-08-19 12:00", revision=100))
    world.plant(snapshot(FUTURE, revision=200, minutes=3))
    return world


def test_the_stores_time_counts_where_only_the_snapshots_is_still_to_come(world: KeptWorld) -> None:
    """So its age and the loss are true again, in every command."""
    catalog = world.catalog_at(NOON + HOUR)
    said = evaluate_clock(catalog, now=NOON + HOUR)

    assert catalog.newest_verified.taken_at == NOON - timedelta(minutes=3)
    assert evaluate_rpo(catalog, 2 * HOUR, now=NOON + HOUR).age == HOUR + timedelta(minutes=3)
    assert said.severity is Severity.INFO
    assert all(time in said.summary for time in ("2031-01-01", "2026-08-20 13:00"))


def test_newer_snapshots_are_the_latest_again(world: KeptWorld) -> None:
    """2031 is not waited for: neither by `latest-verified`, nor by the schedule, nor by a list of the newest."""
    newer = world.plant(snapshot(NOON + HOUR, revision=300))
    world.clock.advance(2 * HOUR.total_seconds())
    catalog = world.catalog
    hourly = CronSchedule("0 * * * *", "UTC", "prod")

    assert select(catalog, Latest(verified=True)).snapshot.id == newer.id
    [listed] = read_catalog(world.archive, newest=1).snapshots
    assert listed.id == newer.id
    last = catalog.last_taken_at(now=NOON + 2 * HOUR)
    assert next_run(hourly, newest_taken_at=last, now=NOON + 2 * HOUR).is_due(NOON + 2 * HOUR)


def test_schedule_does_not_stand_still_until_the_time_of_a_snapshot_comes() -> None:
    """Four minutes ahead is no finding, and still four snapshots of a schedule that takes one each minute."""
    world = KeptWorld()
    world.plant(snapshot(NOON + timedelta(minutes=4)))

    last = world.catalog.last_taken_at(now=NOON + timedelta(minutes=1))

    now = NOON + timedelta(minutes=1)
    assert next_run(CronSchedule("* * * * *", "UTC", "prod"), newest_taken_at=last, now=now).is_due(now)


def test_where_the_store_is_ahead_as_well_no_age_is_told(world: KeptWorld) -> None:
    """This machine's clock may be the wrong one: the finding is told, with both times, and no loss of 0 s."""
    earlier = NOON - 30 * HOUR
    catalog = world.catalog_at(earlier)
    standing = evaluate_rpo(catalog, 2 * HOUR, now=earlier)
    judged = evaluate_age(FUTURE, now=earlier, interval=HOUR, thresholds=Thresholds())

    assert (standing.age, standing.projected, standing.status) == (None, None, ObjectiveStatus.UNKNOWN)
    assert "timedatectl" in standing.next_step
    assert (judged.age, judged.severity) == (None, Severity.WARNING)
    assert catalog.last_taken_at(now=earlier) is None


def test_higher_revision_tells_which_is_newer_where_no_clock_does(world: KeptWorld) -> None:
    """A directory's file times came from the same wrong clock."""
    key = world.layout.manifest(snapshot(FUTURE).id)
    world.store.plant(key, world.store.body(key), modified_at=FUTURE)
    world.plant(snapshot(NOON + HOUR, revision=300))

    assert [s.manifest.database.revision for s in world.catalog_at(NOON + HOUR).snapshots] == [100, 200, 300]


def test_retention_keeps_it_and_lets_it_stand_for_nothing(world: KeptWorld) -> None:
    plan = decide_retention(world.catalog, RetentionPolicy(keep_last=1), now=NOON)

    assert (plan.removed, {reason.code for reason in plan.decisions[-1].reasons}) == ((), {RetentionReasonCode.FUTURE})


def test_drill_from_the_future_is_no_recent_one(world: KeptWorld) -> None:
    drilled = with_proof(snapshot(NOON), VerificationLevel.RESTORABLE, at=FUTURE)

    judged = evaluate_drills(catalog_of(drilled), now=NOON, max_age=30 * 24 * HOUR)

    assert (judged.age, judged.is_ok) == (None, False)
    assert "2031-01-01" in judged.summary
    assert drill_is_due(world.catalog, CronSchedule("0 3 * * *", "UTC", "prod"), now=NOON)


def test_clocks_may_differ_by_minutes() -> None:
    """That is no finding, and never a negative age."""
    ahead = NOON + timedelta(minutes=2)

    assert time_since(ahead, now=NOON) == timedelta(0)
    assert (format_time_ago(ahead, now=NOON), format_table_age(ahead, now=NOON)) == ("0s ago", "0s")
    assert format_table_age(FUTURE, now=NOON) == "unknown"
    assert correct_for_clock_skew(ahead, stored_at=NOON, now=NOON) == ahead
    assert "2031-01-01" in format_time_ago(FUTURE, now=NOON)


def test_whose_clock_is_likely_wrong_is_said() -> None:
    """One leap ahead was the writer's fault; where everything is to come, this machine's clock is behind."""
    assert "this machine" not in diagnose_clock_skew(FUTURE, oldest_other=NOON - HOUR, now=NOON)
    assert "this machine" in diagnose_clock_skew(FUTURE, oldest_other=FUTURE - HOUR, now=NOON)
