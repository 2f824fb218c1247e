"""Health rules for the reachability, latency, clock and certificates of each member.

Each class covers one finding code, with cases that trigger the finding and similar cases that must not.
"""

from __future__ import annotations

from builders.findings import assert_finding, assert_no_finding
from builders.health_check import HealthCheckBuilder, failed_probe
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.members.observation import CertificateRole
from fakes.observations import endpoint_of


class TestMemberUnwatched:
    def test_warning_for_a_member_without_an_endpoint(self) -> None:
        health = HealthCheckBuilder()
        health.remove_endpoint("m3")

        report = health.report()

        finding = assert_finding(report.findings, "member.unwatched", Severity.WARNING, member="m3")
        assert finding.evidence["client_urls"] == endpoint_of("m3")

    def test_not_reported_for_an_unreachable_member(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m3")

        report = health.report()

        assert_no_finding(report.findings, "member.unwatched")


class TestMemberUnreachable:
    def test_warning_if_a_member_does_not_respond(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m3")

        report = health.report()

        finding = assert_finding(report.findings, "member.unreachable", Severity.WARNING, member="m3")
        assert finding.evidence["endpoint"] == endpoint_of("m3")
        assert finding.evidence["error_code"] == "etcd.unreachable"
        assert finding.evidence["stream_from"] == "m1, m2"

    def test_not_reported_for_a_member_without_an_endpoint(self) -> None:
        health = HealthCheckBuilder()
        health.remove_endpoint("m3")

        report = health.report()

        assert_no_finding(report.findings, "member.unreachable")

    def test_warning_lists_only_the_connected_peers(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m3")
        health.disconnect("m1", peer="m3")

        report = health.report()

        finding = assert_finding(report.findings, "member.unreachable", Severity.WARNING, member="m3")
        assert finding.evidence["stream_from"] == "m2"

    def test_not_reported_if_only_a_peer_connection_is_down(self) -> None:
        health = HealthCheckBuilder()
        health.disconnect("m1", peer="m3")

        report = health.report()

        assert_no_finding(report.findings, "member.unreachable")


class TestEndpointUnreachable:
    def test_warning_for_an_endpoint_without_a_member(self) -> None:
        health = HealthCheckBuilder()
        health.add_unreachable_endpoint(endpoint_of("vip"))

        report = health.report()

        finding = assert_finding(report.findings, "endpoint.unreachable", Severity.WARNING, member=endpoint_of("vip"))
        assert finding.evidence["error_code"] == "etcd.timeout"

    def test_not_reported_for_the_endpoint_of_a_known_member(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m3")

        report = health.report()

        assert_no_finding(report.findings, "endpoint.unreachable")


class TestMemberSlow:
    def test_warning_if_a_read_takes_one_second(self) -> None:
        health = HealthCheckBuilder()
        health.set_read_latency("m2", seconds=1.0)

        report = health.report()

        finding = assert_finding(report.findings, "member.slow", Severity.WARNING, member="m2")
        assert finding.evidence["quorum_read_seconds"] == 1.0

    def test_not_reported_just_below_one_second(self) -> None:
        health = HealthCheckBuilder()
        health.set_read_latency("m2", seconds=0.99)

        report = health.report()

        assert_no_finding(report.findings, "member.slow")


class TestMemberNotReady:
    def test_warning_if_a_readiness_check_fails(self) -> None:
        health = HealthCheckBuilder()
        health.fail_readyz("m2", check="data_corruption")

        report = health.report()

        finding = assert_finding(report.findings, "member.not_ready", Severity.WARNING, member="m2")
        assert finding.evidence["failed_checks"] == "data_corruption"

    def test_not_reported_for_a_learner(self) -> None:
        health = HealthCheckBuilder(voters=3, learners=1)

        report = health.report()

        assert_no_finding(report.findings, "member.not_ready")

    def test_warning_if_the_health_endpoint_fails(self) -> None:
        health = HealthCheckBuilder()
        health.fail_health_endpoint("m2", reason="QGET ERROR")

        report = health.report()

        assert_finding(report.findings, "member.not_ready", Severity.WARNING, member="m2")

    def test_not_reported_if_an_alarm_explains_the_failure(self) -> None:
        health = HealthCheckBuilder()
        health.fail_health_endpoint("m2", reason="ALARM NOSPACE")

        report = health.report()

        assert_no_finding(report.findings, "member.not_ready")


class TestAccessLocalFault:
    def test_unknown_for_a_configuration_error(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m1", "m2", "m3", error_code="config")

        report = health.report()

        finding = assert_finding(report.findings, "access.local_fault", Severity.UNKNOWN)
        assert finding.evidence["error_code"] == "config"

    def test_not_reported_for_a_network_error(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m1", "m2", "m3")

        report = health.report()

        assert_no_finding(report.findings, "access.local_fault")

    def test_unknown_if_the_client_certificate_has_expired(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m1", "m2", "m3", error_code="etcd.tls")
        health.add_local_certificate(CertificateRole.CLIENT, days_left=-1)

        report = health.report()

        assert_finding(report.findings, "access.local_fault", Severity.UNKNOWN)

    def test_not_reported_if_the_client_certificate_is_valid(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m1", "m2", "m3", error_code="etcd.tls")
        health.add_local_certificate(CertificateRole.CLIENT, days_left=1)

        report = health.report()

        assert_no_finding(report.findings, "access.local_fault")


class TestAccessDenied:
    def test_warning_if_a_request_is_denied(self) -> None:
        health = HealthCheckBuilder()
        health.update_endpoint("m2", alarms=failed_probe("etcd.denied"))

        report = health.report()

        finding = assert_finding(report.findings, "access.denied", Severity.WARNING, member="m2")
        assert finding.evidence["refused"] == "alarms"

    def test_not_reported_if_a_request_times_out(self) -> None:
        health = HealthCheckBuilder()
        health.update_endpoint("m2", alarms=failed_probe("etcd.timeout"))

        report = health.report()

        assert_no_finding(report.findings, "access.denied")


class TestMetricsUnread:
    def test_info_if_only_the_metrics_are_unreachable(self) -> None:
        health = HealthCheckBuilder()
        health.remove_metrics(error_code="etcd.unreachable")

        report = health.report()

        finding = assert_finding(report.findings, "metrics.unread", Severity.INFO)
        assert finding.evidence["error_code"] == "etcd.unreachable"

    def test_not_reported_if_the_members_are_unreachable(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m1", "m2", "m3")

        report = health.report()

        assert_no_finding(report.findings, "metrics.unread")


class TestPeerDisconnected:
    def test_warning_if_a_reachable_peer_is_disconnected(self) -> None:
        health = HealthCheckBuilder()
        health.disconnect("m2", peer="m3")

        report = health.report()

        finding = assert_finding(report.findings, "peer.disconnected", Severity.WARNING, member="m2")
        assert finding.evidence["peer"] == "m3"

    def test_not_reported_if_the_peer_is_unreachable(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m3")
        health.disconnect("m2", peer="m3")

        report = health.report()

        assert_no_finding(report.findings, "peer.disconnected")


class TestPeerSlow:
    def test_warning_for_100_slow_round_trips(self) -> None:
        health = HealthCheckBuilder()
        health.set_peer_latency("m2", peers=["m3"], slow=100)

        report = health.report()

        finding = assert_finding(report.findings, "peer.slow", Severity.WARNING, member="m2")
        assert finding.evidence["peer"] == "m3"
        assert finding.evidence["p99_at_most_seconds"] == 0.8192

    def test_not_reported_for_too_few_samples(self) -> None:
        health = HealthCheckBuilder()
        health.set_peer_latency("m2", peers=["m3"], slow=19)

        report = health.report()

        assert_no_finding(report.findings, "peer.slow")

    def test_note_if_most_round_trips_of_a_new_cluster_were_slow(self) -> None:
        health = HealthCheckBuilder()
        health.set_peer_latency("m2", peers=["m3"], fast=5, slow=25)

        report = health.report()

        assert_finding(report.findings, "peer.slow", Severity.INFO, member="m2")

    def test_not_reported_for_one_slow_round_trip(self) -> None:
        health = HealthCheckBuilder()
        health.set_peer_latency("m2", peers=["m3"], fast=29, slow=1)

        report = health.report()

        assert_no_finding(report.findings, "peer.slow")


class TestMemberAppliedLag:
    def test_warning_at_1000_unapplied_entries(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m2", raft_index=3000)

        report = health.report()

        assert_finding(report.findings, "member.applied_lag", Severity.WARNING, member="m2")

    def test_not_reported_at_999_unapplied_entries(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m2", raft_index=2999)

        report = health.report()

        assert_no_finding(report.findings, "member.applied_lag")

    def test_critical_if_the_lag_makes_etcd_reject_writes(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m2", raft_index=7000)

        report = health.report()

        assert_finding(report.findings, "member.applied_lag", Severity.CRITICAL, member="m2")

    def test_not_reported_without_lag(self) -> None:
        health = HealthCheckBuilder()

        report = health.report()

        assert_no_finding(report.findings, "member.applied_lag")


class TestMemberRevisionLag:
    def test_warning_at_a_lag_of_10000_revisions(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", revision=11_000)
        health.set_status("m3", revision=11_000)

        report = health.report()

        finding = assert_finding(report.findings, "member.revision_lag", Severity.WARNING, member="m2")
        assert finding.evidence["revision"] == 1000
        assert finding.evidence["newest_revision"] == 11_000

    def test_not_reported_at_a_lag_of_9999_revisions(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", revision=10_999)

        report = health.report()

        assert_no_finding(report.findings, "member.revision_lag")

    def test_warning_if_the_raft_index_also_lags(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", revision=1_001_000, raft_applied_index=14_000)

        report = health.report()

        assert_finding(report.findings, "member.revision_lag", Severity.WARNING, member="m1")

    def test_not_reported_for_a_revision_bump(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", revision=1_001_000, raft_applied_index=2040)

        report = health.report()

        assert_no_finding(report.findings, "member.revision_lag")


class TestProposalsFailing:
    def test_warning_after_five_failures(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=15)
        health.set_metrics("m2", proposals_failed=5)

        report = health.report()

        assert_finding(report.findings, "proposals.failing", Severity.WARNING, member="m2")

    def test_not_reported_after_four_failures(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=15)
        health.set_metrics("m2", proposals_failed=4)

        report = health.report()

        assert_no_finding(report.findings, "proposals.failing")

    def test_warning_for_failures_after_a_counter_reset(self) -> None:
        health = HealthCheckBuilder()
        health.set_metrics("m2", proposals_failed=900)
        health.advance(minutes=5)
        health.set_metrics("m2", proposals_failed=6)

        report = health.report()

        assert_finding(report.findings, "proposals.failing", Severity.WARNING, member="m2")

    def test_not_reported_if_the_counter_is_unchanged(self) -> None:
        health = HealthCheckBuilder()
        health.set_metrics("m2", proposals_failed=900)
        health.advance(minutes=5)
        health.set_metrics("m2", proposals_failed=900)

        report = health.report()

        assert_no_finding(report.findings, "proposals.failing")


class TestClockSkew:
    def test_warning_just_above_the_threshold(self) -> None:
        health = HealthCheckBuilder()
        health.set_clock_offsets({"m1": 0, "m2": -1.6, "m3": 0})

        report = health.report()

        finding = assert_finding(report.findings, "clock.skew", Severity.WARNING, member="m2")
        assert finding.evidence["offset_seconds"] == -1.6

    def test_not_reported_just_below_the_threshold(self) -> None:
        health = HealthCheckBuilder()
        health.set_clock_offsets({"m1": 0, "m2": -1.4, "m3": 0})

        report = health.report()

        assert_no_finding(report.findings, "clock.skew")

    def test_critical_for_a_large_offset(self) -> None:
        health = HealthCheckBuilder()
        health.set_clock_offsets({"m1": 0, "m2": 31, "m3": 0})

        report = health.report()

        assert_finding(report.findings, "clock.skew", Severity.CRITICAL, member="m2")

    def test_not_reported_for_synchronized_clocks(self) -> None:
        health = HealthCheckBuilder()
        health.set_clock_offsets({"m1": 0, "m2": 0, "m3": 0})

        report = health.report()

        assert_no_finding(report.findings, "clock.skew")


class TestCertificateExpired:
    def test_critical_for_an_expired_server_certificate(self) -> None:
        health = HealthCheckBuilder()
        health.set_server_certificate("m2", days_left=-1)

        report = health.report()

        finding = assert_finding(report.findings, "certificate.expired", Severity.CRITICAL, member="m2")
        assert finding.evidence["role"] == "server"
        assert finding.evidence["source"] == endpoint_of("m2")

    def test_not_reported_just_before_the_server_certificate_expires(self) -> None:
        health = HealthCheckBuilder()
        health.set_server_certificate("m2", days_left=0.1)

        report = health.report()

        assert_no_finding(report.findings, "certificate.expired")

    def test_critical_for_an_expired_ca_if_no_leaf_certificate_is_known(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m1", "m2", "m3", error_code="etcd.tls")
        health.add_local_certificate(CertificateRole.CA, days_left=-1)

        report = health.report()

        assert_finding(report.findings, "certificate.expired", Severity.CRITICAL, member="/ca.crt")

    def test_not_reported_for_a_valid_ca(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m1", "m2", "m3", error_code="etcd.tls")
        health.add_local_certificate(CertificateRole.CA, days_left=1)

        report = health.report()

        assert_no_finding(report.findings, "certificate.expired")


class TestCertificateExpiring:
    def test_warning_with_less_than_30_days_left(self) -> None:
        health = HealthCheckBuilder()
        health.add_local_certificate(CertificateRole.CLIENT, days_left=29.9)

        report = health.report()

        finding = assert_finding(report.findings, "certificate.expiring", Severity.WARNING, member="/client.crt")
        assert finding.evidence["role"] == "client"

    def test_not_reported_with_more_than_30_days_left(self) -> None:
        health = HealthCheckBuilder()
        health.add_local_certificate(CertificateRole.CLIENT, days_left=30.1)

        report = health.report()

        assert_no_finding(report.findings, "certificate.expiring")

    def test_critical_for_a_ca_with_29_days_left(self) -> None:
        health = HealthCheckBuilder()
        health.add_local_certificate(CertificateRole.CA, days_left=29)

        report = health.report()

        assert_finding(report.findings, "certificate.expiring", Severity.CRITICAL, member="/ca.crt")

    def test_not_reported_for_a_ca_with_91_days_left(self) -> None:
        health = HealthCheckBuilder()
        health.add_local_certificate(CertificateRole.CA, days_left=91)

        report = health.report()

        assert_no_finding(report.findings, "certificate.expiring")


class TestCertificateNotYetValid:
    def test_critical_if_validity_starts_tomorrow(self) -> None:
        health = HealthCheckBuilder()
        health.set_server_certificate("m2", days_left=366)

        report = health.report()

        assert_finding(report.findings, "certificate.not_yet_valid", Severity.CRITICAL, member="m2")

    def test_not_reported_if_validity_starts_now(self) -> None:
        health = HealthCheckBuilder()
        health.set_server_certificate("m2", days_left=365)

        report = health.report()

        assert_no_finding(report.findings, "certificate.not_yet_valid")


class TestCertificateUnreadable:
    def test_warning_for_a_missing_file(self) -> None:
        health = HealthCheckBuilder()
        health.make_local_certificates_unreadable()

        report = health.report()

        assert_finding(report.findings, "certificate.unreadable", Severity.WARNING)

    def test_not_reported_for_a_readable_file(self) -> None:
        health = HealthCheckBuilder()
        health.add_local_certificate(CertificateRole.CLIENT, days_left=300)

        report = health.report()

        assert_no_finding(report.findings, "certificate.unreadable")
