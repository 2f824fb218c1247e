"""Health rules for cluster IDs, endpoints and member lists.

Each class covers one finding code, with cases that trigger the finding and similar cases that must not.
"""

from __future__ import annotations

from builders.findings import assert_finding, assert_no_finding
from builders.health_check import HealthCheckBuilder
from builders.snapshot_facts import CLUSTER_ID_HEX
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.stored_membership import ActualRole
from fakes.observations import endpoint_of, member_id, member_list_entry


class TestClusterSeveralIds:
    def test_critical_if_one_member_has_another_cluster_id(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m3", cluster_id=0xBAD)

        report = health.report()

        finding = assert_finding(report.findings, "cluster.several_ids", Severity.CRITICAL)
        assert finding.evidence["cluster_ids"] == f"bad, {CLUSTER_ID_HEX}"
        assert finding.evidence["is_clear"] is True

    def test_not_reported_if_all_cluster_ids_match(self) -> None:
        health = HealthCheckBuilder()

        report = health.report()

        assert_no_finding(report.findings, "cluster.several_ids")


class TestClusterUnexpectedId:
    def test_critical_if_the_marker_lacks_the_cluster_id(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_marker(cluster_ids=["abc"])

        report = health.report()

        finding = assert_finding(report.findings, "cluster.unexpected_id", Severity.CRITICAL)
        assert finding.evidence["expected"] == "abc"
        assert finding.evidence["cluster_id"] == CLUSTER_ID_HEX

    def test_not_reported_if_the_marker_includes_the_cluster_id(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_marker(cluster_ids=["abc", CLUSTER_ID_HEX])

        report = health.report()

        assert_no_finding(report.findings, "cluster.unexpected_id")


class TestEndpointForeign:
    def test_critical_for_one_of_three_endpoints(self) -> None:
        health = HealthCheckBuilder(voters=3)
        health.set_status("m2", cluster_id=0xBAD)

        report = health.report()

        finding = assert_finding(report.findings, "endpoint.foreign", Severity.CRITICAL, member=endpoint_of("m2"))
        assert finding.evidence["cluster_id"] == "bad"

    def test_not_reported_for_one_of_two_endpoints(self) -> None:
        health = HealthCheckBuilder(voters=2)
        health.set_status("m2", cluster_id=0xBAD)

        report = health.report()

        assert_no_finding(report.findings, "endpoint.foreign")


class TestEndpointDuplicate:
    def test_warning_for_a_configured_alias(self) -> None:
        health = HealthCheckBuilder()
        health.add_endpoint_alias(endpoint_of("vip"), member="m2", is_configured=True)

        report = health.report()

        finding = assert_finding(report.findings, "endpoint.duplicate", Severity.WARNING, member=endpoint_of("vip"))
        assert finding.evidence["same_as"] == endpoint_of("m2")
        assert finding.evidence["is_member"] == "m2"

    def test_not_reported_for_a_discovered_alias(self) -> None:
        health = HealthCheckBuilder()
        health.add_endpoint_alias(endpoint_of("vip"), member="m2", is_configured=False)

        report = health.report()

        assert_no_finding(report.findings, "endpoint.duplicate")


class TestEndpointBalanced:
    def test_info_if_one_endpoint_reaches_two_members(self) -> None:
        health = HealthCheckBuilder()
        health.update_endpoint("m1", other_members=(member_id("m2"),))

        report = health.report()

        finding = assert_finding(report.findings, "endpoint.balanced", Severity.INFO, member=endpoint_of("m1"))
        assert finding.evidence["members"] == "m1, m2"
        assert finding.evidence["heard"] == 3
        assert finding.evidence["listed"] == 3

    def test_not_reported_for_direct_endpoints(self) -> None:
        health = HealthCheckBuilder()

        report = health.report()

        assert_no_finding(report.findings, "endpoint.balanced")


class TestEndpointProxy:
    def test_warning_for_a_grpc_proxy(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", via_proxy=True)

        report = health.report()

        finding = assert_finding(report.findings, "endpoint.proxy", Severity.WARNING, member=endpoint_of("m1"))
        assert finding.evidence["endpoint"] == endpoint_of("m1")

    def test_not_reported_for_a_direct_connection(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", via_proxy=False)

        report = health.report()

        assert_no_finding(report.findings, "endpoint.proxy")


class TestMembersListsDiffer:
    def test_warning_if_one_list_lacks_a_member(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m3", raft_applied_index=1990)
        health.set_member_list("m3", voters=["m1", "m3"])

        report = health.report()

        finding = assert_finding(report.findings, "members.lists_differ", Severity.WARNING, member="m3")
        assert finding.evidence["missing_here"] == "m2 (voter, https://m2.example:2380)"
        assert finding.evidence["only_here"] == ""

    def test_not_reported_if_a_lagging_member_has_the_same_list(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m3", raft_applied_index=1990)
        health.set_member_list("m3", voters=["m1", "m2", "m3"])

        report = health.report()

        assert_no_finding(report.findings, "members.lists_differ")


class TestMemberNeverStarted:
    def test_warning_for_an_unstarted_voter(self) -> None:
        health = HealthCheckBuilder()
        unstarted = member_list_entry("m4", has_started=False)
        health.set_member_list("m1", "m2", "m3", voters=["m1", "m2", "m3"], extra=unstarted)

        report = health.report()

        finding = assert_finding(report.findings, "member.never_started", Severity.WARNING, member="104")
        assert finding.evidence["is_learner"] is False

    def test_not_reported_if_all_members_have_started(self) -> None:
        health = HealthCheckBuilder()
        health.set_member_list("m1", "m2", "m3", voters=["m1", "m2", "m3"])

        report = health.report()

        assert_no_finding(report.findings, "member.never_started")


class TestMemberForcesNewCluster:
    def test_warning_if_the_flag_is_set(self) -> None:
        health = HealthCheckBuilder()
        health.set_flag("m2", "--force-new-cluster")

        report = health.report()

        finding = assert_finding(report.findings, "member.forces_new_cluster", Severity.WARNING, member="m2")
        assert finding.evidence["voters"] == 3

    def test_not_reported_if_the_flag_is_false(self) -> None:
        health = HealthCheckBuilder()
        health.set_flag("m2", "--force-new-cluster=false")

        report = health.report()

        assert_no_finding(report.findings, "member.forces_new_cluster")


class TestMemberNotListed:
    def test_warning_if_a_reachable_member_is_not_in_the_list(self) -> None:
        health = HealthCheckBuilder()
        health.set_member_list("m1", "m2", "m3", voters=["m1", "m2"])

        report = health.report()

        assert_finding(report.findings, "member.not_listed", Severity.WARNING, member=endpoint_of("m3"))

    def test_not_reported_if_all_members_are_listed(self) -> None:
        health = HealthCheckBuilder()
        health.set_member_list("m1", "m2", "m3", voters=["m1", "m2", "m3"])

        report = health.report()

        assert_no_finding(report.findings, "member.not_listed")


class TestMemberLearner:
    def test_info_for_a_new_learner(self) -> None:
        health = HealthCheckBuilder(voters=3, learners=1)

        report = health.report()

        finding = assert_finding(report.findings, "member.learner", Severity.INFO, member="m4")
        assert finding.evidence["entries_behind"] == 0

    def test_not_reported_without_learners(self) -> None:
        health = HealthCheckBuilder(voters=3, learners=0)

        report = health.report()

        assert_no_finding(report.findings, "member.learner")


class TestMemberLearnerStuck:
    def test_warning_after_15_minutes_as_a_learner(self) -> None:
        health = HealthCheckBuilder(voters=3, learners=1)
        health.advance(minutes=8)
        health.advance(minutes=7)
        health.set_status("m4", raft_applied_index=1500)

        report = health.report()

        finding = assert_finding(report.findings, "member.learner_stuck", Severity.WARNING, member="m4")
        assert finding.evidence["entries_behind"] == 500

    def test_not_reported_after_14_minutes_as_a_learner(self) -> None:
        health = HealthCheckBuilder(voters=4)
        health.advance(minutes=6)
        health.reset_members(voters=3, learners=1)
        health.advance(minutes=7)
        health.advance(minutes=7)
        health.set_status("m4", raft_applied_index=1500)

        report = health.report()

        assert_no_finding(report.findings, "member.learner_stuck")

    def test_warning_after_an_hour_as_a_learner(self) -> None:
        health = HealthCheckBuilder(voters=3, learners=1)
        health.advance(minutes=50)
        health.reset_members(voters=3, learners=1)
        health.advance(minutes=5)
        health.reset_members(voters=3, learners=1)
        health.advance(minutes=5)

        report = health.report()

        assert_finding(report.findings, "member.learner_stuck", Severity.WARNING, member="m4")

    def test_not_reported_if_the_learner_was_removed_and_added_again(self) -> None:
        health = HealthCheckBuilder(voters=3, learners=1)
        health.advance(minutes=50)
        health.reset_members(voters=3, learners=0)
        health.advance(minutes=5)
        health.reset_members(voters=3, learners=1)
        health.advance(minutes=5)

        report = health.report()

        assert_no_finding(report.findings, "member.learner_stuck")

    def test_warning_after_20_minutes_with_a_failed_check(self) -> None:
        health = HealthCheckBuilder(voters=3, learners=1)
        health.advance(minutes=10)
        health.make_unreachable("m1", "m2", "m3", "m4")
        health.advance(minutes=10)
        health.reset_members(voters=3, learners=1)

        report = health.report()

        assert_finding(report.findings, "member.learner_stuck", Severity.WARNING, member="m4")

    def test_not_reported_after_11_minutes_with_a_failed_check(self) -> None:
        health = HealthCheckBuilder(voters=3, learners=1)
        health.advance(minutes=1)
        health.make_unreachable("m1", "m2", "m3", "m4")
        health.advance(minutes=10)
        health.reset_members(voters=3, learners=1)

        report = health.report()

        assert_no_finding(report.findings, "member.learner_stuck")


class TestMemberNeverVotes:
    def test_warning_if_metrics_show_that_a_voter_is_a_learner(self) -> None:
        health = HealthCheckBuilder(voters=4)
        health.set_metrics("m4", is_learner=True)

        report = health.report()

        finding = assert_finding(report.findings, "member.never_votes", Severity.WARNING, member="m4")
        assert finding.evidence["member_list"] == "voter"
        assert finding.evidence["metrics"] == "learner"

    def test_not_reported_for_a_listed_learner(self) -> None:
        health = HealthCheckBuilder(voters=3, learners=1)

        report = health.report()

        assert_no_finding(report.findings, "member.never_votes")

    def test_warning_if_the_database_shows_that_a_voter_is_a_learner(self) -> None:
        health = HealthCheckBuilder(voters=4)
        health.make_unreachable("m4")
        store = health.add_store()
        store.set_misrecorded_member("m4", actual_role=ActualRole.LEARNER)

        report = health.report()

        finding = assert_finding(report.findings, "member.never_votes", Severity.WARNING, member="m4")
        assert finding.evidence["member_list"] == "voter"
        assert finding.evidence["database"] == "learner"

    def test_not_reported_if_the_misrecorded_learner_is_not_a_member(self) -> None:
        health = HealthCheckBuilder(voters=4)
        health.make_unreachable("m4")
        store = health.add_store()
        store.set_misrecorded_member("m9", actual_role=ActualRole.LEARNER)

        report = health.report()

        assert_no_finding(report.findings, "member.never_votes")


class TestMembersRemovedInDatabase:
    def test_warning_if_the_database_lists_a_removed_member(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_misrecorded_member("m9", actual_role=ActualRole.REMOVED)

        report = health.report()

        finding = assert_finding(report.findings, "members.removed_in_database", Severity.WARNING)
        assert finding.evidence["members"] == "m9 (109)"

    def test_not_reported_after_all_members_restart(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_misrecorded_member("m9", actual_role=ActualRole.REMOVED)
        health.restart("m1", "m2", "m3")

        report = health.report()

        assert_no_finding(report.findings, "members.removed_in_database")

    def test_warning_after_a_restart_on_an_older_release(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot()
        store.set_misrecorded_member("m9", actual_role=ActualRole.REMOVED)
        health.set_status("m1", "m2", "m3", version="3.5.16")
        health.restart("m1", "m2", "m3")

        report = health.report()

        assert_finding(report.findings, "members.removed_in_database", Severity.WARNING)

    def test_not_reported_for_a_snapshot_of_another_cluster(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(cluster_id="bad")
        store.set_misrecorded_member("m9", actual_role=ActualRole.REMOVED)

        report = health.report()

        assert_no_finding(report.findings, "members.removed_in_database")

    def test_info_on_etcd_3_4(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", "m2", "m3", version="3.4.23")
        store = health.add_store()
        store.set_misrecorded_member("m9", actual_role=ActualRole.REMOVED)

        report = health.report()

        assert_finding(report.findings, "members.removed_in_database", Severity.INFO)

    def test_not_reported_for_a_correct_database_on_etcd_3_4(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", "m2", "m3", version="3.4.23")
        health.add_store()

        report = health.report()

        assert_no_finding(report.findings, "members.removed_in_database")


class TestMembersLearnerInDatabase:
    def test_info_if_a_voter_is_stored_as_a_learner(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_misrecorded_member("m3", actual_role=ActualRole.VOTER)

        report = health.report()

        finding = assert_finding(report.findings, "members.learner_in_database", Severity.INFO)
        assert finding.evidence["members"] == "m3 (103)"

    def test_not_reported_by_default(self) -> None:
        health = HealthCheckBuilder()

        report = health.report()

        assert_no_finding(report.findings, "members.learner_in_database")

    def test_info_even_after_a_restart(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_misrecorded_member("m3", actual_role=ActualRole.VOTER)
        health.restart("m1", "m2", "m3")

        report = health.report()

        assert_finding(report.findings, "members.learner_in_database", Severity.INFO)

    def test_not_reported_after_a_restart_alone(self) -> None:
        health = HealthCheckBuilder()
        health.restart("m1", "m2", "m3")

        report = health.report()

        assert_no_finding(report.findings, "members.learner_in_database")
