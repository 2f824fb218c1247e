"""Health rules for etcd versions and downgrades.

Each class covers one finding code, with cases that trigger the finding and similar cases that must not.
"""

from __future__ import annotations

from builders.findings import assert_finding, assert_no_finding
from builders.health_check import HealthCheckBuilder
from etcd_dr.domain.findings import Severity


class TestEtcdDowngradeOpen:
    def test_critical_if_the_snapshot_has_a_downgrade_target(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot()
        store.set_downgrade_target("3.4.0")

        report = health.report()

        finding = assert_finding(report.findings, "etcd.downgrade_open", Severity.CRITICAL)
        assert finding.evidence["target"] == "3.4.0"

    def test_not_reported_for_a_snapshot_of_another_cluster(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(cluster_id="bad")
        store.set_downgrade_target("3.4.0")

        report = health.report()

        assert_no_finding(report.findings, "etcd.downgrade_open")

    def test_warning_if_etcd_3_6_reports_a_target(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", "m2", "m3", version="3.6.17")
        health.set_status("m1", "m2", "m3", downgrade_to="3.5.0")

        report = health.report()

        assert_finding(report.findings, "etcd.downgrade_open", Severity.WARNING)

    def test_not_reported_if_only_the_snapshot_of_etcd_3_6_has_a_target(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", "m2", "m3", version="3.6.17")
        store = health.add_store()
        store.set_downgrade_target("3.5.0")

        report = health.report()

        assert_no_finding(report.findings, "etcd.downgrade_open")

    def test_warning_while_only_some_members_are_downgraded(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", "m2", "m3", version="3.6.17", downgrade_to="3.5.0")
        health.set_status("m1", version="3.5.30", downgrade_to=None)

        report = health.report()

        assert_finding(report.findings, "etcd.downgrade_open", Severity.WARNING)

    def test_not_reported_after_all_members_are_downgraded(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_downgrade_target("3.5.0")

        report = health.report()

        assert_no_finding(report.findings, "etcd.downgrade_open")


class TestEtcdVersionHeldBack:
    def test_warning_five_minutes_after_the_upgrade(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", "m2", "m3", version="3.6.17", storage_version="3.5.0")
        health.restart("m1", "m2", "m3", seconds_ago=300)

        report = health.report()

        finding = assert_finding(report.findings, "etcd.version_held_back", Severity.WARNING)
        assert finding.evidence["running"] == "3.6"
        assert finding.evidence["storage"] == "3.5"

    def test_not_reported_right_after_the_upgrade(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", "m2", "m3", version="3.6.17", storage_version="3.5.0")
        health.restart("m1", "m2", "m3", seconds_ago=30)

        report = health.report()

        assert_no_finding(report.findings, "etcd.version_held_back")


class TestMemberVersionAffected:
    def test_warning_for_a_release_with_a_known_bug(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m2", version="3.5.2")

        report = health.report()

        finding = assert_finding(report.findings, "member.version_affected", Severity.WARNING, member="m2")
        assert finding.evidence["version"] == "3.5.2"

    def test_not_reported_for_a_fixed_release(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m2", version="3.5.24")

        report = health.report()

        assert_no_finding(report.findings, "member.version_affected")


class TestMemberVersionMixed:
    def test_info_for_different_patch_versions(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m2", version="3.5.24")

        report = health.report()

        finding = assert_finding(report.findings, "member.version_mixed", Severity.INFO)
        assert finding.evidence["m2"] == "3.5.24"

    def test_not_reported_for_equal_versions(self) -> None:
        health = HealthCheckBuilder()

        report = health.report()

        assert_no_finding(report.findings, "member.version_mixed")

    def test_info_if_patch_versions_differ_for_hours(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m2", version="3.5.24")
        health.advance(minutes=600)

        report = health.report()

        assert_finding(report.findings, "member.version_mixed", Severity.INFO)

    def test_not_reported_if_versions_are_equal_for_hours(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=600)

        report = health.report()

        assert_no_finding(report.findings, "member.version_mixed")

    def test_info_in_the_first_hour_of_an_upgrade(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m2", version="3.6.8")
        health.advance(minutes=59)

        report = health.report()

        assert_finding(report.findings, "member.version_mixed", Severity.INFO)

    def test_not_reported_without_an_upgrade(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=59)

        report = health.report()

        assert_no_finding(report.findings, "member.version_mixed")

    def test_warning_if_an_upgrade_stalls_for_an_hour(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m2", version="3.6.8")
        health.advance(minutes=60)

        report = health.report()

        assert_finding(report.findings, "member.version_mixed", Severity.WARNING)

    def test_not_reported_after_the_versions_match_again(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m2", version="3.6.8")
        health.advance(minutes=60)
        health.reset_members(voters=3)

        report = health.report()

        assert_no_finding(report.findings, "member.version_mixed")


class TestEtcdV2Keys:
    def test_one_warning_for_all_members(self) -> None:
        health = HealthCheckBuilder()
        health.set_v2_paths("m1", "/service")
        health.set_v2_paths("m2", "/service")

        report = health.report()

        finding = assert_finding(report.findings, "etcd.v2_keys", Severity.WARNING)
        assert finding.evidence["paths"] == "/service"

    def test_not_reported_for_the_flag_alone(self) -> None:
        health = HealthCheckBuilder()
        health.set_v2_paths("m1")

        report = health.report()

        assert_no_finding(report.findings, "etcd.v2_keys")
