"""Health rules for drills, recovery objectives and the change log.

Each class covers one finding code, with cases that trigger the finding and similar cases that must not.
"""

from __future__ import annotations

from datetime import timedelta

from builders.findings import assert_finding, assert_no_finding
from builders.health_check import HealthCheckBuilder
from builders.snapshot_facts import DAY, HOUR, MINUTE
from etcd_dr.domain.changes.recording import RecordingGap
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.readiness.objectives import Objectives
from etcd_dr.domain.snapshots.verification import VerificationResult
from etcd_dr.errors import Failure
from fakes.clock import START_TIME


class TestDrillStale:
    def test_warning_if_the_last_drill_is_too_old(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_drill(VerificationResult.PASSED, days_ago=11)
        store.drill_max_age = 10 * DAY

        report = health.report()

        finding = assert_finding(report.findings, "drill.stale", Severity.WARNING)
        assert finding.evidence["max_age_seconds"] == 864_000

    def test_not_reported_at_the_maximum_age(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_drill(VerificationResult.PASSED, days_ago=10)
        store.drill_max_age = 10 * DAY

        report = health.report()

        assert_no_finding(report.findings, "drill.stale")

    def test_warning_if_no_drill_has_ever_run(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.drill_max_age = 10 * DAY

        report = health.report()

        assert_finding(report.findings, "drill.stale", Severity.WARNING)

    def test_not_reported_if_drills_are_not_required(self) -> None:
        health = HealthCheckBuilder()
        health.add_store()

        report = health.report()

        assert_no_finding(report.findings, "drill.stale")

    def test_info_until_the_first_drill_is_due(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.drill_max_age = 10 * DAY
        store.set_marker(days_ago=10)

        report = health.report()

        assert_finding(report.findings, "drill.stale", Severity.INFO)

    def test_not_reported_for_a_new_store_that_requires_no_drills(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_marker(days_ago=0)

        report = health.report()

        assert_no_finding(report.findings, "drill.stale")


class TestDrillFailed:
    def test_critical_after_a_failed_drill(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_drill(VerificationResult.FAILED)

        report = health.report()

        assert_finding(report.findings, "drill.failed", Severity.CRITICAL)

    def test_not_reported_after_a_successful_drill(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_drill(VerificationResult.PASSED)

        report = health.report()

        assert_no_finding(report.findings, "drill.failed")


class TestObjectiveRpoBroken:
    def test_critical_if_the_snapshot_is_older_than_the_rpo(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rpo=0.9997 * HOUR), snapshot_ages=[HOUR])

        report = health.report()

        finding = assert_finding(report.findings, "objective.rpo_broken", Severity.CRITICAL)
        assert finding.evidence["age_seconds"] == 3600.0

    def test_not_reported_if_the_age_equals_the_rpo(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rpo=HOUR), snapshot_ages=[HOUR])

        report = health.report()

        assert_no_finding(report.findings, "objective.rpo_broken")

    def test_critical_even_if_the_store_is_unreachable(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rpo=HOUR), snapshot_ages=[3 * HOUR])
        store.failure = Failure("store.unreachable", "request failed")

        report = health.report()

        assert_finding(report.findings, "objective.rpo_broken", Severity.CRITICAL)

    def test_not_reported_if_the_rpo_is_met_and_the_store_is_unreachable(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rpo=3 * HOUR), snapshot_ages=[3 * HOUR])
        store.failure = Failure("store.unreachable", "request failed")

        report = health.report()

        assert_no_finding(report.findings, "objective.rpo_broken")


class TestObjectiveRpoAtRisk:
    def test_warning_if_the_next_run_is_too_late(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rpo=2 * HOUR), snapshot_ages=[HOUR], next_run_in=1.01 * HOUR)

        report = health.report()

        finding = assert_finding(report.findings, "objective.rpo_at_risk", Severity.WARNING)
        assert finding.evidence["projected_seconds"] == 7236.0

    def test_not_reported_if_the_next_run_is_just_in_time(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rpo=2 * HOUR), snapshot_ages=[HOUR], next_run_in=HOUR)

        report = health.report()

        assert_no_finding(report.findings, "objective.rpo_at_risk")


class TestObjectiveScheduleTooSlow:
    def test_warning_if_the_interval_exceeds_the_rpo(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rpo=2 * HOUR), snapshot_ages=[HOUR], schedule_gap=2.1 * HOUR)

        report = health.report()

        finding = assert_finding(report.findings, "objective.schedule_too_slow", Severity.WARNING)
        assert finding.evidence["schedule_seconds"] == 7560.0

    def test_not_reported_if_the_interval_equals_the_rpo(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rpo=2 * HOUR), snapshot_ages=[HOUR], schedule_gap=2 * HOUR)

        report = health.report()

        assert_no_finding(report.findings, "objective.schedule_too_slow")

    def test_warning_even_with_a_recent_snapshot(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(
            Objectives(rpo=HOUR), snapshot_ages=[0.02 * HOUR], next_run_in=0 * HOUR, schedule_gap=6 * HOUR
        )

        report = health.report()

        assert_finding(report.findings, "objective.schedule_too_slow", Severity.WARNING)

    def test_not_reported_for_a_sufficient_schedule_and_a_recent_snapshot(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(
            Objectives(rpo=6 * HOUR), snapshot_ages=[0.02 * HOUR], next_run_in=0 * HOUR, schedule_gap=6 * HOUR
        )

        report = health.report()

        assert_no_finding(report.findings, "objective.schedule_too_slow")


class TestObjectiveRpoBudgetSpent:
    def test_warning_if_the_budget_is_used_up(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rpo=2 * HOUR, rpo_share=0.75, window=4 * HOUR), snapshot_ages=[HOUR, 4 * HOUR])

        report = health.report()

        finding = assert_finding(report.findings, "objective.rpo_budget_spent", Severity.WARNING)
        assert finding.evidence["missed_seconds"] == 3600
        assert finding.evidence["breaches"] == 1

    def test_not_reported_if_some_budget_remains(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rpo=2 * HOUR, rpo_share=0.74, window=4 * HOUR), snapshot_ages=[HOUR, 4 * HOUR])

        report = health.report()

        assert_no_finding(report.findings, "objective.rpo_budget_spent")


class TestObjectiveRtoBroken:
    def test_warning_if_the_drill_exceeded_the_rto(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rto=timedelta(seconds=99)), drill_seconds=100)

        report = health.report()

        finding = assert_finding(report.findings, "objective.rto_broken", Severity.WARNING)
        assert finding.evidence["expected_seconds"] == 100.0
        assert finding.evidence["basis"] == "drill"

    def test_not_reported_if_the_drill_just_met_the_rto(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rto=timedelta(seconds=100)), drill_seconds=100)

        report = health.report()

        assert_no_finding(report.findings, "objective.rto_broken")


class TestObjectiveRtoAtRisk:
    def test_warning_if_the_drill_took_80_percent_of_the_rto(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rto=timedelta(seconds=125)), drill_seconds=100)

        report = health.report()

        finding = assert_finding(report.findings, "objective.rto_at_risk", Severity.WARNING)
        assert finding.evidence["measured_seconds"] == 100.0

    def test_not_reported_below_80_percent_of_the_rto(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rto=timedelta(seconds=126)), drill_seconds=100)

        report = health.report()

        assert_no_finding(report.findings, "objective.rto_at_risk")


class TestObjectiveRtoUnmeasured:
    def test_info_for_an_rto_without_a_drill(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(rto=timedelta(seconds=3600)))

        report = health.report()

        finding = assert_finding(report.findings, "objective.rto_unmeasured", Severity.INFO)
        assert finding.evidence["basis"] == "estimate"

    def test_not_reported_without_an_rto(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_objectives(Objectives(), snapshot_ages=[HOUR])

        report = health.report()

        assert_no_finding(report.findings, "objective.rto_unmeasured")


class TestChangesStopped:
    def test_warning_if_recording_fails(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_changes(failure=Failure("etcd.denied", "the user may not read all keys"))

        report = health.report()

        finding = assert_finding(report.findings, "changes.stopped", Severity.WARNING)
        assert finding.evidence["age_seconds"] == 60
        assert finding.evidence["error_code"] == "etcd.denied"

    def test_not_reported_while_recording_works(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_changes()

        report = health.report()

        assert_no_finding(report.findings, "changes.stopped")


class TestChangesBehind:
    def test_warning_at_a_lag_of_four_minutes(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_changes(lag_minutes=4)

        report = health.report()

        finding = assert_finding(report.findings, "changes.behind", Severity.WARNING)
        assert finding.evidence["age_seconds"] == 240
        assert finding.evidence["interval_seconds"] == 10.0

    def test_not_reported_at_a_lag_of_three_minutes(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_changes(lag_minutes=3)

        report = health.report()

        assert_no_finding(report.findings, "changes.behind")


class TestChangesGap:
    def test_warning_for_an_open_gap(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_changes(gap=RecordingGap(START_TIME - MINUTE, None, "etcd had compacted"))

        report = health.report()

        finding = assert_finding(report.findings, "changes.gap", Severity.WARNING)
        assert finding.evidence["seconds"] == 60
        assert finding.evidence["until"] is None

    def test_not_reported_for_a_closed_gap(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_changes(gap=RecordingGap(START_TIME - 2 * MINUTE, START_TIME - MINUTE, "etcd had compacted"))

        report = health.report()

        assert_no_finding(report.findings, "changes.gap")


class TestChangesDisagrees:
    def test_warning_if_the_log_does_not_match_a_snapshot(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_changes(matches_snapshot=False)

        report = health.report()

        finding = assert_finding(report.findings, "changes.disagrees", Severity.WARNING)
        assert finding.evidence["after_revision"] == int((START_TIME - HOUR).timestamp())

    def test_not_reported_if_the_log_matches_the_snapshot(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_changes(matches_snapshot=True)

        report = health.report()

        assert_no_finding(report.findings, "changes.disagrees")


class TestChangesWaiting:
    def test_warning_if_the_buffer_is_nearly_full(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_changes(waiting_mib=900)

        report = health.report()

        finding = assert_finding(report.findings, "changes.waiting", Severity.WARNING)
        assert finding.evidence["waiting_bytes"] == 900 << 20
        assert finding.evidence["max_waiting_bytes"] == 1 << 30

    def test_not_reported_below_the_threshold(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_changes(waiting_mib=800)

        report = health.report()

        assert_no_finding(report.findings, "changes.waiting")


class TestChangesLossyMember:
    def test_info_for_the_last_affected_release(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_changes()
        health.set_status("m2", version="3.5.17")

        report = health.report()

        finding = assert_finding(report.findings, "changes.lossy_member", Severity.INFO, member="m2")
        assert finding.evidence["version"] == "3.5.17"

    def test_not_reported_for_the_first_fixed_release(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_changes()
        health.set_status("m2", version="3.5.18")

        report = health.report()

        assert_no_finding(report.findings, "changes.lossy_member")
