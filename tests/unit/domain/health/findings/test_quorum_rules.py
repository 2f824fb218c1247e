"""Health rules for quorum and leadership.

Each class covers one finding code, with cases that trigger the finding and similar cases that must not.
"""

from __future__ import annotations

from builders.findings import assert_finding, assert_no_finding
from builders.health_check import HealthCheckBuilder
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.members.observation import ProbeResult


class TestQuorumLost:
    def test_critical_if_two_of_three_voters_are_down(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m2", "m3")
        health.lose_quorum()

        report = health.report()

        finding = assert_finding(report.findings, "quorum.lost", Severity.CRITICAL)
        assert finding.evidence["voters"] == 3
        assert finding.evidence["needed"] == 2
        assert finding.evidence["answering"] == 1
        assert finding.evidence["silent_voters"] == "m2, m3"

    def test_not_reported_if_one_of_three_voters_is_down(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m2")

        report = health.report()

        assert_no_finding(report.findings, "quorum.lost")


class TestQuorumUnknown:
    def test_unknown_if_no_member_responds(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m1", "m2", "m3")

        report = health.report()

        finding = assert_finding(report.findings, "quorum.unknown", Severity.UNKNOWN)
        assert finding.evidence["voters"] is None
        assert finding.evidence["answering"] == 0

    def test_not_reported_if_one_member_responds(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m2", "m3")
        health.lose_quorum()

        report = health.report()

        assert_no_finding(report.findings, "quorum.unknown")


class TestQuorumNoTolerance:
    def test_warning_if_one_of_three_voters_is_down(self) -> None:
        health = HealthCheckBuilder(voters=3)
        health.make_unreachable("m3")

        report = health.report()

        finding = assert_finding(report.findings, "quorum.no_tolerance", Severity.WARNING)
        assert finding.evidence["voters"] == 3
        assert finding.evidence["answering"] == 2
        assert finding.evidence["tolerance"] == 0

    def test_not_reported_if_one_of_five_voters_is_down(self) -> None:
        health = HealthCheckBuilder(voters=5)
        health.make_unreachable("m3")

        report = health.report()

        assert_no_finding(report.findings, "quorum.no_tolerance")

    def test_info_for_a_single_voter(self) -> None:
        health = HealthCheckBuilder(voters=1)

        report = health.report()

        assert_finding(report.findings, "quorum.no_tolerance", Severity.INFO)

    def test_not_reported_for_three_voters(self) -> None:
        health = HealthCheckBuilder(voters=3)

        report = health.report()

        assert_no_finding(report.findings, "quorum.no_tolerance")


class TestQuorumViewPartial:
    def test_warning_if_only_a_minority_is_reachable(self) -> None:
        health = HealthCheckBuilder(voters=5)
        health.make_unreachable("m3", "m4", "m5")

        report = health.report()

        finding = assert_finding(report.findings, "quorum.view_partial", Severity.WARNING)
        assert finding.evidence["answering"] == 2
        assert finding.evidence["needed"] == 3
        assert finding.evidence["tolerance"] is None

    def test_not_reported_if_a_majority_is_reachable(self) -> None:
        health = HealthCheckBuilder(voters=5)
        health.make_unreachable("m4", "m5")

        report = health.report()

        assert_no_finding(report.findings, "quorum.view_partial")


class TestQuorumEvenVoters:
    def test_warning_for_four_voters(self) -> None:
        health = HealthCheckBuilder(voters=4)

        report = health.report()

        finding = assert_finding(report.findings, "quorum.even_voters", Severity.WARNING)
        assert finding.evidence["voters"] == 4

    def test_not_reported_for_three_voters_and_a_learner(self) -> None:
        health = HealthCheckBuilder(voters=3, learners=1)

        report = health.report()

        assert_no_finding(report.findings, "quorum.even_voters")


class TestLeaderNone:
    def test_critical_if_no_member_has_a_leader(self) -> None:
        health = HealthCheckBuilder()
        health.lose_quorum()

        report = health.report()

        assert_finding(report.findings, "leader.none", Severity.CRITICAL)

    def test_not_reported_if_no_member_responds(self) -> None:
        health = HealthCheckBuilder()
        health.make_unreachable("m1", "m2", "m3")

        report = health.report()

        assert_no_finding(report.findings, "leader.none")


class TestLeaderSeveral:
    def test_critical_for_two_leaders_in_the_same_term(self) -> None:
        health = HealthCheckBuilder()
        health.set_leader("m3", leader="m3")

        report = health.report()

        finding = assert_finding(report.findings, "leader.several", Severity.CRITICAL)
        assert finding.evidence["leaders"] == "m1, m3"

    def test_not_reported_if_one_member_has_no_leader(self) -> None:
        health = HealthCheckBuilder()
        health.set_leader("m3", leader=None)

        report = health.report()

        assert_no_finding(report.findings, "leader.several")

    def test_warning_for_leaders_in_different_terms(self) -> None:
        health = HealthCheckBuilder()
        health.set_leader("m3", leader="m3")
        health.set_status("m3", raft_term=6)

        report = health.report()

        assert_finding(report.findings, "leader.several", Severity.WARNING)

    def test_not_reported_for_a_single_leader(self) -> None:
        health = HealthCheckBuilder()

        report = health.report()

        assert_no_finding(report.findings, "leader.several")


class TestMemberIsolated:
    def test_warning_if_one_member_has_no_leader(self) -> None:
        health = HealthCheckBuilder()
        health.set_leader("m3", leader=None)

        report = health.report()

        assert_finding(report.findings, "member.isolated", Severity.WARNING, member="m3")

    def test_not_reported_for_a_member_that_may_belong_to_another_cluster(self) -> None:
        health = HealthCheckBuilder()
        health.set_member_list("m1", "m2", "m3", voters=["m1", "m2"])
        health.set_leader("m3", leader=None)
        health.update_endpoint("m3", quorum_read=ProbeResult())

        report = health.report()

        assert report.by_code("member.not_listed")
        assert not report.by_code("member.isolated")

    def test_not_reported_if_no_member_has_a_leader(self) -> None:
        health = HealthCheckBuilder()
        health.lose_quorum()

        report = health.report()

        assert_no_finding(report.findings, "member.isolated")


class TestLeaderChanges:
    def test_warning_after_four_elections_in_an_hour(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=59)
        health.set_metrics("m2", leader_changes=5)

        report = health.report()

        finding = assert_finding(report.findings, "leader.changes", Severity.WARNING)
        assert finding.evidence["changes"] == 4.0

    def test_not_reported_after_three_elections_in_an_hour(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=59)
        health.set_metrics("m2", leader_changes=4)

        report = health.report()

        assert_no_finding(report.findings, "leader.changes")

    def test_warning_for_elections_within_the_last_hour(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=59)
        health.set_metrics("m2", leader_changes=9)

        report = health.report()

        assert_finding(report.findings, "leader.changes", Severity.WARNING)

    def test_not_reported_for_older_elections(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=61)
        health.set_metrics("m2", leader_changes=9)

        report = health.report()

        assert_no_finding(report.findings, "leader.changes")

    def test_warning_if_the_term_grows_and_metrics_are_missing(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=30)
        health.set_status("m1", "m2", "m3", raft_term=9)
        health.remove_metrics()

        report = health.report()

        assert_finding(report.findings, "leader.changes", Severity.WARNING)

    def test_not_reported_if_the_term_is_stable_and_metrics_are_missing(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=30)
        health.set_status("m1", "m2", "m3", raft_term=5)
        health.remove_metrics()

        report = health.report()

        assert_no_finding(report.findings, "leader.changes")

    def test_warning_if_the_term_grew_since_a_check_without_metrics(self) -> None:
        health = HealthCheckBuilder()
        health.remove_metrics()
        health.advance(minutes=5)
        health.reset_members(voters=3)
        health.set_status("m2", raft_term=9)

        report = health.report()

        assert_finding(report.findings, "leader.changes", Severity.WARNING)

    def test_not_reported_if_the_check_without_metrics_is_too_old(self) -> None:
        health = HealthCheckBuilder()
        health.remove_metrics()
        health.advance(minutes=61)
        health.reset_members(voters=3)
        health.set_status("m2", raft_term=9)

        report = health.report()

        assert_no_finding(report.findings, "leader.changes")
