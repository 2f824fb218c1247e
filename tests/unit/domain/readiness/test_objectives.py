"""Evaluation of the recovery point objective (RPO) and the recovery time objective (RTO)."""

from __future__ import annotations

from datetime import datetime, timedelta

import pytest

from etcd_dr.domain.readiness.objectives import (
    ObjectiveStatus,
    RpoStatus,
    RtoBasis,
    RtoStatus,
    ScheduleForecast,
    evaluate_rpo,
    evaluate_rto,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult, drill_record
from fakes.catalog import catalog_of, snapshot, utc_time, with_verification

SECOND = timedelta(seconds=1)
MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)


def at(time: str) -> datetime:
    return utc_time(f"2026-08-20 {time}")


def hourly_rpo(*, now: str, objective: timedelta | None = 2 * HOUR, next_run: str = "", failures: int = 0) -> RpoStatus:
    """Evaluate an hourly schedule whose only snapshot started at 03:00 and took three minutes."""
    forecast = ScheduleForecast(next_start_at=at(next_run) if next_run else None, longest_gap=HOUR, failures=failures)
    catalog = catalog_of(snapshot(at("03:00"), minutes=3))
    return evaluate_rpo(catalog, objective, now=at(now), outlook=forecast)


def test_data_loss_is_the_age_of_the_newest_verified_snapshot() -> None:
    catalog = catalog_of(snapshot(at("03:00")), snapshot(at("04:00"), state="unverified"))

    rpo = evaluate_rpo(catalog, 2 * HOUR, now=at("04:30"))

    assert rpo.status is ObjectiveStatus.MET
    assert rpo.age == 90 * MINUTE
    assert rpo.taken_at == at("03:00")
    assert rpo.breaks_at == at("05:00")


def test_rpo_is_broken_if_the_data_loss_exceeds_it() -> None:
    rpo = hourly_rpo(now="05:01", next_run="05:01")

    assert rpo.status is ObjectiveStatus.BROKEN
    assert "etcd-dr snapshot save" in rpo.next_step


def test_rpo_is_at_risk_if_the_next_snapshot_will_finish_too_late() -> None:
    rpo = hourly_rpo(now="03:30", next_run="04:58")

    assert rpo.status is ObjectiveStatus.AT_RISK
    assert rpo.projected == 121 * MINUTE


def test_rpo_is_met_near_its_limit_if_the_next_snapshot_will_finish_in_time() -> None:
    assert hourly_rpo(now="03:59", objective=65 * MINUTE, next_run="04:00").status is ObjectiveStatus.MET


def test_failing_runs_are_no_risk_below_80_percent_of_the_rpo() -> None:
    assert hourly_rpo(now="04:30", next_run="04:35", failures=3).status is ObjectiveStatus.MET


def test_failing_runs_are_a_risk_at_80_percent_of_the_rpo() -> None:
    assert hourly_rpo(now="04:36", next_run="04:40", failures=3).status is ObjectiveStatus.AT_RISK


def test_overdue_run_is_projected_to_start_now() -> None:
    assert hourly_rpo(now="04:58", next_run="04:00").projected == 121 * MINUTE


@pytest.mark.parametrize(("rpo_minutes", "is_too_slow"), [(62, True), (63, False)])
def test_schedule_is_too_slow_if_its_interval_plus_one_run_exceeds_the_rpo(rpo_minutes: int, is_too_slow: bool) -> None:
    assert hourly_rpo(now="03:10", objective=rpo_minutes * MINUTE).schedule_is_too_slow is is_too_slow


@pytest.mark.parametrize(
    ("monitored_since", "status"),
    [
        pytest.param(None, ObjectiveStatus.AT_RISK, id="unknown installation time"),
        pytest.param(at("02:00"), ObjectiveStatus.AT_RISK, id="new installation"),
        pytest.param(at("01:59"), ObjectiveStatus.BROKEN, id="installation older than the RPO"),
    ],
)
def test_empty_store_breaks_the_rpo_only_after_a_snapshot_was_due(
    monitored_since: datetime | None, status: ObjectiveStatus
) -> None:
    rpo = evaluate_rpo(catalog_of(), HOUR, now=at("03:00"), monitored_since=monitored_since)

    assert rpo.status is status
    assert rpo.age is None


def test_reports_the_data_loss_even_if_no_rpo_is_set() -> None:
    rpo = hourly_rpo(now="12:00", objective=None)

    assert rpo.status is ObjectiveStatus.UNSET
    assert rpo.age == 9 * HOUR


def test_snapshot_dated_slightly_in_the_future_has_age_zero() -> None:
    rpo = hourly_rpo(now="02:55")

    assert rpo.age == timedelta(0)
    assert rpo.taken_at == at("03:00")


def test_durations_are_precise_enough_to_distinguish_the_data_loss_from_the_rpo() -> None:
    """A message such as "1 min would be lost (RPO: 1 min)" would not explain why the RPO is broken."""
    rpo = evaluate_rpo(catalog_of(snapshot(at("03:00"))), 50 * SECOND, now=at("03:01"))

    assert rpo.reason.startswith("1 min of writes would be lost (RPO: 50 s)")


PHASES = {"fetching": 40.0, "verifying": 10.0, "restoring": 30.0, "starting": 20.0, "comparing": 500.0}
RESTORE_TIME = 100 * SECOND  # All phases except the comparison.


def undrilled(*, day: int, records: int = 1000, size_bytes: int = 1_000_000) -> Snapshot:
    base = snapshot(f"2026-08-{day} 03:00")
    database = base.manifest.database.replace(all_records=records, size_bytes=size_bytes)
    return base.with_records(manifest=base.manifest.replace(database=database))


def drilled(
    *, day: int, phases: dict[str, float] = PHASES, result: VerificationResult = VerificationResult.PASSED
) -> Snapshot:
    record = drill_record(phases, objective=None, restored_with="", started_with="", keys_compared=0)
    return with_verification(undrilled(day=day), VerificationLevel.RESTORABLE, result, drill=record)


def rto_for(*snapshots: Snapshot, objective: timedelta | None = 3 * MINUTE) -> RtoStatus:
    return evaluate_rto(catalog_of(*snapshots), objective)


FULL_DRILL = drilled(day=19)
DRILL_WITHOUT_FETCHING = drilled(
    day=20, phases={name: seconds for name, seconds in PHASES.items() if name != "fetching"}
)


def test_restore_time_comes_from_the_newest_drill_and_excludes_the_comparison() -> None:
    rto = rto_for(drilled(day=19, phases=dict.fromkeys(PHASES, 1.0)), drilled(day=20))

    assert rto.status is ObjectiveStatus.MET
    assert rto.measured == RESTORE_TIME
    assert rto.expected == RESTORE_TIME
    assert rto.basis is RtoBasis.DRILL
    assert rto.drilled_at == at("03:00")


@pytest.mark.parametrize(
    "newest",
    [
        pytest.param(undrilled(day=21, records=2500), id="more records"),
        pytest.param(undrilled(day=21, size_bytes=2_500_000), id="more bytes"),
    ],
)
def test_expected_restore_time_grows_with_the_database(newest: Snapshot) -> None:
    rto = rto_for(FULL_DRILL, newest)

    assert rto.status is ObjectiveStatus.BROKEN
    assert rto.measured == RESTORE_TIME
    assert rto.expected == 2.5 * RESTORE_TIME


def test_expected_restore_time_does_not_shrink_with_the_database() -> None:
    assert rto_for(FULL_DRILL, undrilled(day=21, records=10, size_bytes=10), objective=None).expected == RESTORE_TIME


@pytest.mark.parametrize(
    ("rto_seconds", "status"),
    [
        pytest.param(99, ObjectiveStatus.BROKEN, id="above the RTO"),
        pytest.param(101, ObjectiveStatus.AT_RISK, id="above 80 percent of the RTO"),
        pytest.param(126, ObjectiveStatus.MET, id="below 80 percent of the RTO"),
    ],
)
def test_compares_the_restore_time_with_the_rto(rto_seconds: int, status: ObjectiveStatus) -> None:
    assert rto_for(FULL_DRILL, objective=rto_seconds * SECOND).status is status


def test_drill_of_a_scratch_copy_can_meet_the_rto() -> None:
    rto = rto_for(DRILL_WITHOUT_FETCHING)

    assert rto.status is ObjectiveStatus.MET
    assert rto.basis is RtoBasis.DRILL_WITHOUT_FETCHING


def test_estimates_the_download_time_if_the_drill_did_not_measure_it() -> None:
    assert rto_for(DRILL_WITHOUT_FETCHING).expected > 60 * SECOND


def test_prefers_a_full_drill_even_if_it_is_older() -> None:
    assert rto_for(FULL_DRILL, DRILL_WITHOUT_FETCHING).basis is RtoBasis.DRILL


def test_rto_is_unknown_if_the_restore_time_is_only_estimated() -> None:
    rto = rto_for(undrilled(day=20))

    assert rto.status is ObjectiveStatus.UNKNOWN
    assert rto.basis is RtoBasis.ESTIMATE
    assert rto.expected is not None
    assert "etcd-dr drill run" in rto.next_step


def test_rto_is_at_risk_if_a_later_drill_failed() -> None:
    rto = rto_for(FULL_DRILL, drilled(day=21, result=VerificationResult.FAILED))

    assert rto.status is ObjectiveStatus.AT_RISK
    assert rto.measured == RESTORE_TIME


def test_empty_store_breaks_the_rto() -> None:
    assert rto_for().status is ObjectiveStatus.BROKEN


def test_empty_store_is_not_a_breach_if_no_rto_is_set() -> None:
    assert rto_for(objective=None).status is ObjectiveStatus.UNSET
