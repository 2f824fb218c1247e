"""Interactions between health rules: each cause produces one finding, and uncertain evidence produces none."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from builders.findings import assert_no_finding, critical, info, outlines, warning
from builders.health_check import HealthCheckBuilder, latencies
from builders.snapshot_facts import HOUR
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.health.findings.evaluation import should_recheck
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.members.observation import CertificateRole, PeerCertificate, ProbeResult
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.readiness.objectives import Objectives
from etcd_dr.hints import hint_commands
from fakes.clock import START_TIME
from fakes.observations import certificate, endpoint_of, healthy, member_id, member_list_entry


def test_healthy_cluster_with_history_and_a_store_has_no_findings() -> None:
    health = HealthCheckBuilder()
    health.advance(minutes=60)
    health.add_store()

    report = health.report()

    assert report.findings == ()


def test_single_check_ignores_election_and_failure_counters() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", leader_changes=500, proposals_failed=500)

    report = health.report()

    assert report.findings == ()


def test_single_check_reports_no_database_growth() -> None:
    health = HealthCheckBuilder()
    health.set_database_size("m2", file_mib=1024, used_mib=1000)

    report = health.report()

    assert report.findings == ()


def test_single_check_does_not_report_a_learner_as_stuck() -> None:
    health = HealthCheckBuilder(voters=3, learners=1)

    report = health.report()

    assert outlines(report.findings) == [info("member.learner", "m4")]


def test_members_with_equal_revisions_have_not_diverged() -> None:
    health = HealthCheckBuilder(voters=5)
    health.set_status("m1", "m2", "m3", "m4", "m5", revision=5)
    health.advance(minutes=1)

    report = health.report()

    assert report.findings == ()


def test_slow_writes_at_startup_are_only_a_note() -> None:
    """Two slow writes during cluster setup are the 99th percentile of the first 150 writes."""
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=148, slow=2))

    report = health.report()

    assert outlines(report.findings) == [info("disk.slow_fsync", "m2")]


def test_slow_wal_and_slow_commits_are_one_finding() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=0, slow=1000))
    health.set_metrics("m2", backend_commit=latencies(fast=0, slow=1000))

    report = health.report()

    assert outlines(report.findings) == [warning("disk.slow_fsync", "m2")]


def test_recheck_clears_a_disk_that_is_now_fast() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=148, slow=2))
    health.advance(minutes=0.05)
    health.set_metrics("m2", wal_fsync=latencies(fast=300, slow=2))

    report = health.report()

    assert report.findings == ()


def test_slow_startup_writes_are_ignored_after_half_a_minute() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=148, slow=2))
    health.advance(minutes=0.5)
    health.set_metrics("m2", wal_fsync=latencies(fast=158, slow=2))

    report = health.report()

    assert report.findings == ()


def test_check_without_metrics_does_not_revive_slow_startup_writes() -> None:
    health = HealthCheckBuilder()
    health.remove_metrics()
    health.advance(minutes=8.5)
    health.reset_members(voters=3)
    health.set_metrics("m2", wal_fsync=latencies(fast=148, slow=2))
    health.advance(minutes=0.5)
    health.set_metrics("m2", wal_fsync=latencies(fast=358, slow=2))

    report = health.report()

    assert report.findings == ()


def test_check_of_an_earlier_process_does_not_revive_slow_startup_writes() -> None:
    health = HealthCheckBuilder()
    health.restart("m2")
    health.advance(minutes=8.5)
    health.reset_members(voters=3)
    health.set_metrics("m2", wal_fsync=latencies(fast=148, slow=2))
    health.advance(minutes=0.5)
    health.set_metrics("m2", wal_fsync=latencies(fast=358, slow=2))

    report = health.report()

    assert report.findings == ()


def test_two_more_slow_writes_make_a_slow_disk_critical() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=100, slow=50))
    health.advance(minutes=0.05)
    health.set_metrics("m2", wal_fsync=latencies(fast=100, slow=52))

    report = health.report()

    assert outlines(report.findings) == [critical("disk.slow_fsync", "m2")]


def test_one_more_slow_write_remains_a_warning() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=100, slow=50))
    health.advance(minutes=0.05)
    health.set_metrics("m2", wal_fsync=latencies(fast=100, slow=51))

    report = health.report()

    assert outlines(report.findings) == [warning("disk.slow_fsync", "m2")]


def test_two_slow_writes_out_of_five_remain_a_warning() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=100, slow=50))
    health.advance(minutes=0.05)
    health.set_metrics("m2", wal_fsync=latencies(fast=103, slow=52))

    report = health.report()

    assert outlines(report.findings) == [warning("disk.slow_fsync", "m2")]


def test_small_sample_is_reported_if_most_writes_are_slow() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=5, slow=15))

    report = health.report()

    assert outlines(report.findings) == [info("disk.slow_fsync", "m2")]


def test_small_sample_is_ignored_if_most_writes_are_fast() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=15, slow=5))

    report = health.report()

    assert report.findings == ()


def test_fewer_than_20_writes_are_ignored() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=0, slow=19))

    report = health.report()

    assert report.findings == ()


def test_one_slow_write_out_of_99_is_ignored() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=98, slow=1))

    report = health.report()

    assert report.findings == ()


def test_lifetime_disk_latency_is_used_without_history() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=500, slow=100_000))

    report = health.report()

    assert outlines(report.findings) == [warning("disk.slow_fsync", "m2")]


def test_recent_fast_writes_override_lifetime_disk_latency() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=0, slow=100_000))
    health.advance(minutes=5)
    health.set_metrics("m2", wal_fsync=latencies(fast=500, slow=100_000))

    report = health.report()

    assert report.findings == ()


def test_slow_reads_on_all_followers_are_attributed_to_the_leader() -> None:
    health = HealthCheckBuilder(voters=6)
    health.set_read_latency("m2", "m3", "m4", "m5", "m6", seconds=1.7)

    report = health.report()

    assert outlines(report.findings) == [warning("quorum.even_voters"), warning("member.slow", "m1")]


def test_slow_links_to_the_leader_are_attributed_to_the_leader() -> None:
    health = HealthCheckBuilder(voters=6)
    health.set_peer_latency("m2", peers=["m1"], slow=30)
    health.set_peer_latency("m3", peers=["m1"], slow=30)
    health.set_peer_latency("m4", peers=["m1"], slow=30)
    health.set_peer_latency("m5", peers=["m1"], slow=30)
    health.set_peer_latency("m6", peers=["m1"], slow=30)
    health.set_peer_latency("m1", peers=["m2", "m3", "m4", "m5", "m6"], slow=30)

    report = health.report()

    assert outlines(report.findings) == [warning("quorum.even_voters"), info("peer.slow", "m1")]


def test_lag_on_all_followers_is_attributed_to_the_leader() -> None:
    health = HealthCheckBuilder(voters=6)
    health.set_status("m1", revision=90_000, raft_applied_index=91_000, raft_index=91_000)

    report = health.report()

    assert outlines(report.findings) == [warning("quorum.even_voters"), warning("member.revision_lag", "m1")]


def test_small_clock_offsets_are_ignored() -> None:
    health = HealthCheckBuilder()
    health.set_clock_offsets({"m1": 0.4, "m2": -0.4, "m3": 1.4})

    report = health.report()

    assert report.findings == ()


def test_clock_skew_is_attributed_to_the_outlier() -> None:
    health = HealthCheckBuilder()
    health.set_clock_offsets({"m1": 0, "m2": 0, "m3": 3})

    report = health.report()

    assert outlines(report.findings) == [warning("clock.skew", "m3")]


def test_clock_skew_is_attributed_to_the_local_clock_if_members_agree() -> None:
    health = HealthCheckBuilder()
    health.set_clock_offsets({"m1": 5, "m2": 5.2, "m3": 4.8})

    report = health.report()

    assert outlines(report.findings) == [warning("clock.skew")]


def test_clock_skew_is_reported_per_member_if_members_disagree() -> None:
    health = HealthCheckBuilder()
    health.set_clock_offsets({"m1": 5, "m2": 5.2, "m3": -5})

    report = health.report()

    assert outlines(report.findings) == [
        warning("clock.skew", "m1"),
        warning("clock.skew", "m2"),
        warning("clock.skew", "m3"),
    ]


def test_clock_skew_in_a_single_member_cluster_is_attributed_to_the_member() -> None:
    health = HealthCheckBuilder(voters=1)
    health.set_clock_offsets({"m1": 5})

    report = health.report()

    assert outlines(report.findings) == [warning("clock.skew", "m1"), info("quorum.no_tolerance")]


def test_certificate_with_31_days_left_is_not_reported() -> None:
    health = HealthCheckBuilder()
    health.set_server_certificate("m2", days_left=31)

    report = health.report()

    assert report.findings == ()


def test_certificate_with_29_days_left_is_a_warning() -> None:
    health = HealthCheckBuilder()
    health.set_server_certificate("m2", days_left=29)

    report = health.report()

    assert outlines(report.findings) == [warning("certificate.expiring", "m2")]


def test_certificate_with_less_than_7_days_left_is_critical() -> None:
    health = HealthCheckBuilder()
    health.set_server_certificate("m2", days_left=6.9)

    report = health.report()

    assert outlines(report.findings) == [critical("certificate.expiring", "m2")]


def test_one_day_certificate_is_not_reported_before_its_last_quarter() -> None:
    health = HealthCheckBuilder()
    health.set_server_certificate("m2", days_left=0.26, lifetime_days=1)

    report = health.report()

    assert report.findings == ()


def test_one_day_certificate_is_a_warning_in_its_last_quarter() -> None:
    health = HealthCheckBuilder()
    health.set_server_certificate("m2", days_left=0.24, lifetime_days=1)

    report = health.report()

    assert outlines(report.findings) == [warning("certificate.expiring", "m2")]


def test_one_day_certificate_is_critical_just_before_it_expires() -> None:
    health = HealthCheckBuilder()
    health.set_server_certificate("m2", days_left=0.05, lifetime_days=1)

    report = health.report()

    assert outlines(report.findings) == [critical("certificate.expiring", "m2")]


def test_four_week_certificate_with_10_days_left_is_not_reported() -> None:
    health = HealthCheckBuilder()
    health.set_server_certificate("m2", days_left=10, lifetime_days=28)

    report = health.report()

    assert report.findings == ()


def test_certificate_shared_by_all_members_is_reported_once() -> None:
    health = HealthCheckBuilder()
    health.set_server_certificate("m1", "m2", "m3", days_left=1)

    report = health.report()

    assert outlines(report.findings) == [critical("certificate.expiring", "m1")]


def test_expired_unused_ca_is_informational() -> None:
    health = HealthCheckBuilder()
    health.add_local_certificate(CertificateRole.CA, days_left=3000)
    health.add_local_certificate(CertificateRole.CA, days_left=-5, subject="CN=old-ca", serial="old")

    report = health.report()

    assert outlines(report.findings) == [info("certificate.expired", "/ca.crt")]


def test_key_id_distinguishes_cas_with_the_same_subject() -> None:
    health = HealthCheckBuilder()
    health.set_server_certificate("m1", "m2", "m3", days_left=365, issuer_key_id="aa")
    health.add_local_certificate(CertificateRole.CA, days_left=3000, key_id="aa")
    health.add_local_certificate(CertificateRole.CA, days_left=-5, key_id="bb", serial="old")

    report = health.report()

    assert outlines(report.findings) == [info("certificate.expired", "/ca.crt")]


def test_tls_failure_with_a_valid_client_certificate_is_attributed_to_the_member() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m2", error_code="etcd.tls")
    health.add_local_certificate(CertificateRole.CLIENT, days_left=31)

    report = health.report()

    assert outlines(report.findings) == [warning("member.unreachable", "m2")]


def test_snapshot_age_breaks_no_objective_if_none_is_set() -> None:
    health = HealthCheckBuilder()
    store = health.add_store()
    store.set_objectives(Objectives(), snapshot_ages=[900 * HOUR])

    report = health.report()

    assert report.findings == ()


def test_rpo_is_not_at_risk_if_the_next_run_is_in_time() -> None:
    health = HealthCheckBuilder()
    store = health.add_store()
    store.set_objectives(Objectives(rpo=2 * HOUR), snapshot_ages=[HOUR], next_run_in=0.5 * HOUR)

    report = health.report()

    assert report.findings == ()


def test_missed_rto_is_not_also_reported_as_at_risk() -> None:
    health = HealthCheckBuilder()
    store = health.add_store()
    store.set_objectives(Objectives(rto=timedelta(seconds=99)), drill_seconds=100)

    report = health.report()

    assert outlines(report.findings) == [warning("objective.rto_broken")]


def test_rto_at_risk_is_not_also_reported_as_missed() -> None:
    health = HealthCheckBuilder()
    store = health.add_store()
    store.set_objectives(Objectives(rto=timedelta(seconds=110)), drill_seconds=100)

    report = health.report()

    assert outlines(report.findings) == [warning("objective.rto_at_risk")]


def test_rto_with_enough_margin_is_not_reported() -> None:
    health = HealthCheckBuilder()
    store = health.add_store()
    store.set_objectives(Objectives(rto=timedelta(seconds=200)), drill_seconds=100)

    report = health.report()

    assert report.findings == ()


def test_no_data_loss_is_reported_if_the_revision_is_unknown() -> None:
    """Talos does not report revisions."""
    health = HealthCheckBuilder(voters=1)
    health.set_status("m1", revision=0)
    store = health.add_store()
    store.add_snapshot(days_ago=0.04, revision=1001)

    report = health.report()

    assert_no_finding(report.findings, "data.older_than_snapshot")


def test_no_data_loss_is_reported_if_unreachable_members_may_have_the_data() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m2", "m3")
    health.lose_quorum()
    store = health.add_store()
    store.add_snapshot(days_ago=0.04, revision=1001)

    report = health.report()

    assert_no_finding(report.findings, "data.older_than_snapshot")


def test_no_data_loss_is_reported_for_a_snapshot_that_was_just_taken() -> None:
    health = HealthCheckBuilder()
    store = health.add_store()
    store.add_snapshot(revision=1001)

    report = health.report()

    assert_no_finding(report.findings, "data.older_than_snapshot")


def test_no_data_loss_is_reported_for_a_new_snapshot_after_lease_grants() -> None:
    health = HealthCheckBuilder()
    store = health.add_store()
    store.add_snapshot(revision=1000, entries=9000)

    report = health.report()

    assert_no_finding(report.findings, "data.older_than_snapshot")


def test_no_data_loss_is_reported_after_a_new_cluster_id_was_accepted() -> None:
    health = HealthCheckBuilder()
    store = health.add_store()
    store.add_snapshot(days_ago=0.04, revision=1001, cluster_id="beef")
    store.add_snapshot()
    store.confirm_snapshot()

    report = health.report()

    assert_no_finding(report.findings, "data.older_than_snapshot")


@pytest.mark.parametrize(
    ("versions", "severities"),
    [
        pytest.param(["3.4.38", "3.5.23", "3.6.5", "3.7.0", "built-from-source"], [], id="no known bugs"),
        pytest.param(["3.4.37", "3.5.20", "3.5.22", "3.6.4"], [Severity.INFO], id="one minor bug"),
        pytest.param(["3.5.3", "3.5.19"], [Severity.INFO, Severity.INFO], id="two minor bugs"),
        pytest.param(["3.5.0"], [Severity.WARNING, Severity.INFO], id="one serious and one minor bug"),
        pytest.param(["3.5.2"], [Severity.WARNING, Severity.INFO, Severity.INFO], id="one serious and two minor bugs"),
    ],
)
def test_known_bugs_are_reported_only_for_affected_versions(versions: list[str], severities: list[Severity]) -> None:
    """The versions are the boundaries of the table in docs/reference/health-thresholds.md."""
    for version in versions:
        health = HealthCheckBuilder()
        health.set_status("m2", version=version)

        findings = health.report().by_code("member.version_affected")

        assert [finding.severity for finding in findings] == severities, version


def assert_slow_disk_needs_recheck(report: HealthReport) -> None:
    """Assert that the only finding is a note based on the latency since m2 started."""
    assert outlines(report.findings) == [info("disk.slow_fsync", "m2")]
    assert report.findings[0].evidence["window_seconds"] is None
    assert should_recheck(report.findings)


def test_slow_disk_in_a_single_check_needs_a_recheck() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=148, slow=2))

    report = health.report()

    assert_slow_disk_needs_recheck(report)


def test_recheck_with_few_new_writes_does_not_clear_a_slow_disk() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=148, slow=2))
    health.advance(minutes=0.05)
    health.set_metrics("m2", wal_fsync=latencies(fast=158, slow=2))

    report = health.report()

    assert_slow_disk_needs_recheck(report)


def test_histograms_from_different_processes_are_not_subtracted() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=0, slow=100))
    health.advance(minutes=5)
    health.restart("m2")
    health.set_metrics("m2", wal_fsync=latencies(fast=0, slow=200))

    report = health.report()

    assert outlines(report.findings) == [warning("disk.slow_fsync", "m2")]
    assert report.findings[0].evidence["window_seconds"] is None


def test_informational_finding_needs_no_recheck() -> None:
    health = HealthCheckBuilder()
    health.set_metrics("m2", wal_fsync=latencies(fast=900, slow=100, slow_seconds=0.032))

    findings = health.report().findings

    assert outlines(findings) == [info("disk.slow_fsync", "m2")]
    assert not should_recheck(findings)


def test_slow_follower_is_reported_instead_of_the_leader_that_waits_for_it() -> None:
    """With one of three members down, every quorum read needs the slow follower."""
    health = HealthCheckBuilder()
    health.make_unreachable("m3")
    health.set_read_latency("m1", "m2", seconds=1.7)
    slow_status = replace(health.endpoint("m2").status, seconds=1.5)
    health.update_endpoint("m2", status=slow_status, status_again=slow_status)

    assert outlines(health.report().by_code("member.slow")) == [warning("member.slow", "m2")]


def test_divergence_is_not_reported_while_a_member_applies_entries() -> None:
    """etcd does not read the revision and the index atomically, so they can be inconsistent under load."""
    health = HealthCheckBuilder()
    health.set_status("m3", revision=1001, raft_index=2001)
    health.update_endpoint("m3", status=healthy().endpoints[2].status)
    health.advance(minutes=1)

    assert health.report().findings == ()


def test_leader_reported_only_by_a_learner_is_ignored() -> None:
    """A learner never starts an election, so it reports its last leader indefinitely."""
    health = HealthCheckBuilder(voters=1, learners=1)
    health.set_leader("m1", leader=None)

    report = health.report()

    assert report.by_code("leader.none")
    assert not report.by_code("member.isolated")


def test_quorum_is_lost_even_if_a_learner_reports_a_leader() -> None:
    health = HealthCheckBuilder(voters=2, learners=1)
    health.make_unreachable("m2")
    health.lose_quorum()
    health.set_status("m3", leader_id=1)

    assert health.report().quorum.verdict is QuorumVerdict.LOST_MAY_RETURN


def test_unstarted_learner_does_not_count_toward_quorum() -> None:
    health = HealthCheckBuilder()
    unstarted = member_list_entry("m4", has_started=False, is_learner=True)
    health.set_member_list("m1", "m2", "m3", voters=["m1", "m2", "m3"], extra=unstarted)

    [finding] = health.report().by_code("member.never_started")

    assert finding.evidence["is_learner"] is True
    assert "quorum" not in finding.summary


@pytest.mark.parametrize("error_code", ["config", "etcd.tls"])
def test_local_fault_is_reported_once_and_not_attributed_to_members(error_code: str) -> None:
    health = HealthCheckBuilder()
    health.add_local_certificate(CertificateRole.CLIENT, days_left=-1)
    health.make_unreachable("m1", "m2", "m3", error_code=error_code, hint="Renew it.")

    report = health.report()

    [finding] = report.by_code("access.local_fault")
    assert finding.next_step == "Renew it."
    assert not report.by_code("member.unreachable")
    assert not report.by_code("endpoint.unreachable")
    assert report.quorum.verdict is QuorumVerdict.CANNOT_TELL
    assert "this machine" in report.quorum.reason


def test_evidence_shows_that_an_unreachable_member_still_serves_http() -> None:
    health = HealthCheckBuilder()
    health.make_unreachable("m3")
    health.update_endpoint("m3", http=healthy().endpoints[2].http)

    [finding] = health.report().by_code("member.unreachable")

    assert finding.evidence["http"] == "answers"
    assert finding.evidence["certificate_not_after"]


def test_member_that_waits_for_quorum_is_not_reported_as_hung() -> None:
    """Password authentication needs quorum, but /health needs no authentication."""
    health = HealthCheckBuilder()
    health.make_unreachable("m3", error_code="etcd.timeout")
    health.fail_health_endpoint("m3", reason="RAFT NO LEADER")

    [finding] = health.report().by_code("member.unreachable")

    assert finding.evidence["reason"] == "RAFT NO LEADER"
    assert finding.evidence["error_code"] == "etcd.timeout"
    assert "hung" not in finding.next_step


def test_expired_peer_certificate_is_reported_before_a_peer_reconnects() -> None:
    url = "https://m2.example:2380"
    peer = PeerCertificate(
        member_id("m2"), url, ProbeResult(certificate(CertificateRole.PEER, url, days=-2)), START_TIME
    )
    health = HealthCheckBuilder()
    health.observation = replace(health.observation, peer_certificates=(peer,))

    findings = health.report().findings

    assert outlines(findings) == [critical("certificate.expired", "m2")]
    assert "m2.example:2380" in str(findings[0].evidence["source"])


def test_only_the_first_nospace_alarm_lists_the_commands() -> None:
    health = HealthCheckBuilder()
    health.raise_alarm("m1", "m2", "m3", kind="NOSPACE")

    first, second, third = health.report().by_code("alarm.nospace")

    assert hint_commands(first.next_step)
    assert not hint_commands(second.next_step)
    assert not hint_commands(third.next_step)
    assert first.member in third.next_step


def test_endpoint_cannot_inject_a_shell_command_into_a_hint() -> None:
    hostile = f"{endpoint_of('x')}/;echo $HOME"
    health = HealthCheckBuilder()
    health.set_status("m2", cluster_id=1)
    health.update_endpoint("m2", endpoint=hostile)

    [finding] = health.report().by_code("endpoint.foreign")

    assert ";echo" not in finding.next_step.replace(f"'--endpoints={hostile}'", "")
