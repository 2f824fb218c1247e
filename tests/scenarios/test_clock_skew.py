"""Timestamps in the future are reported, produce no impossible ages, and do not delay the schedule."""

from __future__ import annotations

from datetime import timedelta

import pytest

from builders.environment import FakeEnvironment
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
from fakes.catalog import catalog_of, snapshot, utc_time, with_verification

NOON = utc_time("2026-08-20 12:00")
HOUR = timedelta(hours=1)
FUTURE = utc_time("2031-01-01 00:00")


@pytest.fixture
def env() -> FakeEnvironment:
    """A store with one snapshot dated yesterday and one dated 2031. Both were uploaded today at noon."""
    env = FakeEnvironment(now=NOON)
    env.add_stored_snapshot(snapshot("2026-08-19 12:00", revision=100))
    env.add_stored_snapshot(snapshot(FUTURE, revision=200, minutes=3))
    return env


def test_uses_the_upload_time_for_a_snapshot_dated_in_the_future(env: FakeEnvironment) -> None:
    catalog = env.catalog_at(NOON + HOUR)
    evaluation = evaluate_clock(catalog, now=NOON + HOUR)

    assert catalog.newest_verified.taken_at == NOON - timedelta(minutes=3)
    assert evaluate_rpo(catalog, 2 * HOUR, now=NOON + HOUR).age == HOUR + timedelta(minutes=3)
    assert evaluation.severity is Severity.INFO
    assert all(time in evaluation.summary for time in ("2031-01-01", "2026-08-20 13:00"))


def test_future_date_does_not_hide_newer_snapshots(env: FakeEnvironment) -> None:
    """This applies to `latest-verified`, to a listing of the newest snapshots and to the schedule."""
    newer = env.add_stored_snapshot(snapshot(NOON + HOUR, revision=300))
    env.clock.advance(2 * HOUR.total_seconds())
    catalog = env.catalog
    hourly = CronSchedule("0 * * * *", "UTC", "prod")

    assert select(catalog, Latest(verified=True)).snapshot.id == newer.id
    [listed] = read_catalog(env.archive, newest=1).snapshots
    assert listed.id == newer.id
    last = catalog.last_taken_at(now=NOON + 2 * HOUR)
    assert next_run(hourly, newest_taken_at=last, now=NOON + 2 * HOUR).is_due(NOON + 2 * HOUR)


def test_small_clock_skew_does_not_pause_the_schedule() -> None:
    """A skew of four minutes is too small for a finding, but a per-minute schedule would miss four snapshots."""
    env = FakeEnvironment(now=NOON)
    env.add_stored_snapshot(snapshot(NOON + timedelta(minutes=4)))

    last = env.catalog.last_taken_at(now=NOON + timedelta(minutes=1))

    now = NOON + timedelta(minutes=1)
    assert next_run(CronSchedule("* * * * *", "UTC", "prod"), newest_taken_at=last, now=now).is_due(now)


def test_age_is_unknown_if_the_upload_time_is_also_in_the_future(env: FakeEnvironment) -> None:
    """The local clock may be wrong, so a data loss of 0 s must not be reported."""
    earlier = NOON - 30 * HOUR
    catalog = env.catalog_at(earlier)
    rpo = evaluate_rpo(catalog, 2 * HOUR, now=earlier)
    evaluation = evaluate_age(snapshot(FUTURE), now=earlier, interval=HOUR, thresholds=Thresholds())

    assert rpo.age is None
    assert rpo.projected is None
    assert rpo.status == ObjectiveStatus.UNKNOWN
    assert "timedatectl" in rpo.next_step
    assert evaluation.code == "snapshot.clock"
    assert evaluation.severity == Severity.WARNING
    assert catalog.last_taken_at(now=earlier) is None


def test_orders_by_revision_if_no_timestamp_is_reliable(env: FakeEnvironment) -> None:
    """In a directory store, the modification time comes from the same wrong clock."""
    key = env.layout.manifest(snapshot(FUTURE).id)
    env.store.add_object(key, env.store.body(key), modified_at=FUTURE)
    env.add_stored_snapshot(snapshot(NOON + HOUR, revision=300))

    assert [s.manifest.database.revision for s in env.catalog_at(NOON + HOUR).snapshots] == [100, 200, 300]


def test_retention_keeps_a_future_snapshot_without_counting_it(env: FakeEnvironment) -> None:
    plan = decide_retention(env.catalog, RetentionPolicy(keep_last=1), now=NOON)

    assert plan.removed == ()
    assert {reason.code for reason in plan.decisions[-1].reasons} == {RetentionReasonCode.FUTURE}


def test_drill_dated_in_the_future_does_not_count_as_recent(env: FakeEnvironment) -> None:
    drilled = with_verification(snapshot(NOON), VerificationLevel.RESTORABLE, at=FUTURE)

    evaluation = evaluate_drills(catalog_of(drilled), now=NOON, max_age=30 * 24 * HOUR)

    assert evaluation.code == "drill.stale"
    assert not evaluation.is_ok
    assert "2031-01-01" in evaluation.summary
    assert drill_is_due(env.catalog, CronSchedule("0 3 * * *", "UTC", "prod"), now=NOON)


def test_tolerates_a_small_skew_without_a_negative_age() -> None:
    ahead = NOON + timedelta(minutes=2)

    assert time_since(ahead, now=NOON) == timedelta(0)
    assert format_time_ago(ahead, now=NOON) == "0s ago"
    assert format_table_age(ahead, now=NOON) == "0s"
    assert format_table_age(FUTURE, now=NOON) == "unknown"
    assert correct_for_clock_skew(ahead, stored_at=NOON, now=NOON) == ahead
    assert "2031-01-01" in format_time_ago(FUTURE, now=NOON)


def test_suspects_the_local_clock_only_if_all_snapshots_are_in_the_future() -> None:
    assert "this machine" not in diagnose_clock_skew(FUTURE, oldest_other=NOON - HOUR, now=NOON)
    assert "this machine" in diagnose_clock_skew(FUTURE, oldest_other=FUTURE - HOUR, now=NOON)
