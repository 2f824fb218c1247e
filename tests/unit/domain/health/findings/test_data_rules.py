"""Health rules for alarms, divergence, database size, disks and data loss.

Each class covers one finding code, with cases that trigger the finding and similar cases that must not.
"""

from __future__ import annotations

from builders.findings import assert_finding, assert_no_finding
from builders.health_check import HealthCheckBuilder, latencies
from etcd_dr.domain.findings import Severity
from etcd_dr.errors import Failure
from fakes.observations import endpoint_of


class TestAlarmNospace:
    def test_critical_if_the_alarm_is_active(self) -> None:
        health = HealthCheckBuilder()
        health.raise_alarm("m2", kind="NOSPACE")

        report = health.report()

        finding = assert_finding(report.findings, "alarm.nospace", Severity.CRITICAL, member="m2")
        assert finding.evidence["told_by"] == endpoint_of("m1")
        assert finding.evidence["member_is_listed"] is True

    def test_not_reported_without_an_alarm(self) -> None:
        health = HealthCheckBuilder()

        report = health.report()

        assert_no_finding(report.findings, "alarm.nospace")


class TestAlarmCorrupt:
    def test_critical_if_the_status_errors_include_the_alarm(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", errors=("memberID:259  alarm:CORRUPT ",))

        report = health.report()

        assert_finding(report.findings, "alarm.corrupt", Severity.CRITICAL, member="m3")

    def test_not_reported_for_other_status_errors(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", errors=("etcdserver: no leader",))

        report = health.report()

        assert_no_finding(report.findings, "alarm.corrupt")


class TestAlarmOther:
    def test_critical_for_an_unknown_alarm_type(self) -> None:
        health = HealthCheckBuilder()
        health.raise_alarm("m2", kind="UNKNOWN-7")

        report = health.report()

        assert_finding(report.findings, "alarm.other", Severity.CRITICAL, member="m2")

    def test_not_reported_without_an_alarm(self) -> None:
        health = HealthCheckBuilder()

        report = health.report()

        assert_no_finding(report.findings, "alarm.other")


class TestMembersDiverged:
    def test_critical_if_revisions_differ_in_two_checks(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m3", revision=999)
        health.advance(minutes=1)

        report = health.report()

        finding = assert_finding(report.findings, "members.diverged", Severity.CRITICAL)
        assert finding.evidence["m3"] == "revision 999 at index 2000"
        assert finding.evidence["m1"] == "revision 1000 at index 2000"

    def test_not_reported_if_the_applied_indexes_also_differ(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m3", revision=999)
        health.advance(minutes=1)
        health.set_status("m3", raft_applied_index=1999)

        report = health.report()

        assert_no_finding(report.findings, "members.diverged")

    def test_warning_if_revisions_differ_in_a_single_check(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m3", revision=999)

        report = health.report()

        assert_finding(report.findings, "members.diverged", Severity.WARNING)

    def test_not_reported_if_revisions_match_in_a_single_check(self) -> None:
        health = HealthCheckBuilder()
        health.set_status("m1", "m2", "m3", revision=999)

        report = health.report()

        assert_no_finding(report.findings, "members.diverged")

    def test_warning_if_revisions_matched_in_the_previous_check(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=1)
        health.set_status("m3", revision=990)

        report = health.report()

        assert_finding(report.findings, "members.diverged", Severity.WARNING)

    def test_not_reported_if_revisions_match_in_both_checks(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=1)
        health.set_status("m1", "m2", "m3", revision=990)

        report = health.report()

        assert_no_finding(report.findings, "members.diverged")

    def test_critical_if_hashes_differ(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_member_hashes({"m1": 1, "m2": 1, "m3": 2})

        report = health.report()

        finding = assert_finding(report.findings, "members.diverged", Severity.CRITICAL)
        assert finding.evidence["m3"] == "hash 2 at revision 900"

    def test_not_reported_if_hashes_match(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_member_hashes({"m1": 1, "m2": 1, "m3": 1})

        report = health.report()

        assert_no_finding(report.findings, "members.diverged")

    def test_critical_if_hashes_differ_at_the_same_compact_revision(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_member_hashes({"m1": 1, "m2": 2}, compact_revisions={"m1": 5, "m2": 5})

        report = health.report()

        assert_finding(report.findings, "members.diverged", Severity.CRITICAL)

    def test_not_reported_if_compact_revisions_differ(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_member_hashes({"m1": 1, "m2": 2}, compact_revisions={"m1": 5, "m2": 6})

        report = health.report()

        assert_no_finding(report.findings, "members.diverged")


class TestDbNearQuota:
    def test_warning_at_76_percent_of_the_quota(self) -> None:
        health = HealthCheckBuilder()
        health.set_database_size("m2", file_mib=1556)

        report = health.report()

        finding = assert_finding(report.findings, "db.near_quota", Severity.WARNING, member="m2")
        assert finding.evidence["quota_bytes"] == 2 << 30

    def test_not_reported_at_74_percent_of_the_quota(self) -> None:
        health = HealthCheckBuilder()
        health.set_database_size("m2", file_mib=1516)

        report = health.report()

        assert_no_finding(report.findings, "db.near_quota")

    def test_critical_at_90_percent_of_the_quota_in_the_status(self) -> None:
        health = HealthCheckBuilder()
        health.set_database_size("m2", file_mib=90, quota_mib=100)

        report = health.report()

        assert_finding(report.findings, "db.near_quota", Severity.CRITICAL, member="m2")

    def test_not_reported_at_45_percent_of_the_quota_in_the_status(self) -> None:
        health = HealthCheckBuilder()
        health.set_database_size("m2", file_mib=90, quota_mib=200)

        report = health.report()

        assert_no_finding(report.findings, "db.near_quota")


class TestDbGrowing:
    def test_warning_for_fast_growth(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=120)
        health.set_database_size("m2", file_mib=1224)

        report = health.report()

        finding = assert_finding(report.findings, "db.growing", Severity.WARNING, member="m2")
        assert finding.evidence["grown_bytes"] == 1 << 30
        assert finding.evidence["within_seconds"] == 7200

    def test_not_reported_for_slow_growth(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=120)
        health.set_database_size("m2", file_mib=210)

        report = health.report()

        assert_no_finding(report.findings, "db.growing")

    def test_warning_for_growth_over_31_minutes(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=31)
        health.set_database_size("m2", file_mib=1024)

        report = health.report()

        assert_finding(report.findings, "db.growing", Severity.WARNING, member="m2")

    def test_not_reported_for_a_shorter_burst(self) -> None:
        health = HealthCheckBuilder()
        health.advance(minutes=29)
        health.set_database_size("m2", file_mib=1024)

        report = health.report()

        assert_no_finding(report.findings, "db.growing")


class TestDbFragmented:
    def test_warning_if_more_than_half_is_unused(self) -> None:
        health = HealthCheckBuilder()
        health.set_database_size("m2", file_mib=250, used_mib=124)

        report = health.report()

        assert_finding(report.findings, "db.fragmented", Severity.WARNING, member="m2")

    def test_not_reported_if_less_than_half_is_unused(self) -> None:
        health = HealthCheckBuilder()
        health.set_database_size("m2", file_mib=250, used_mib=126)

        report = health.report()

        assert_no_finding(report.findings, "db.fragmented")

    def test_warning_if_101_mib_can_be_reclaimed(self) -> None:
        health = HealthCheckBuilder()
        health.set_database_size("m2", file_mib=103, used_mib=2)

        report = health.report()

        assert_finding(report.findings, "db.fragmented", Severity.WARNING, member="m2")

    def test_not_reported_if_99_mib_can_be_reclaimed(self) -> None:
        health = HealthCheckBuilder()
        health.set_database_size("m2", file_mib=101, used_mib=2)

        report = health.report()

        assert_no_finding(report.findings, "db.fragmented")

    def test_warning_if_11_percent_of_a_small_quota_can_be_reclaimed(self) -> None:
        health = HealthCheckBuilder()
        health.set_database_size("m2", file_mib=13, used_mib=2, quota_mib=100)

        report = health.report()

        assert_finding(report.findings, "db.fragmented", Severity.WARNING, member="m2")

    def test_not_reported_if_9_percent_of_a_small_quota_can_be_reclaimed(self) -> None:
        health = HealthCheckBuilder()
        health.set_database_size("m2", file_mib=11, used_mib=2, quota_mib=100)

        report = health.report()

        assert_no_finding(report.findings, "db.fragmented")


class TestDiskSlowFsync:
    def test_critical_if_recent_writes_take_a_second(self) -> None:
        health = HealthCheckBuilder()
        health.set_metrics("m2", wal_fsync=latencies(fast=0, slow=0, slow_seconds=1.024))
        health.advance(minutes=1)
        health.set_metrics("m2", wal_fsync=latencies(fast=10, slow=990, slow_seconds=1.024))

        report = health.report()

        finding = assert_finding(report.findings, "disk.slow_fsync", Severity.CRITICAL, member="m2")
        assert finding.evidence["p99_at_most_seconds"] == 1.024
        assert finding.evidence["window_seconds"] == 60.0

    def test_not_reported_if_recent_writes_are_fast(self) -> None:
        health = HealthCheckBuilder()
        health.set_metrics("m2", wal_fsync=latencies(fast=0, slow=0, slow_seconds=1.024))
        health.advance(minutes=1)
        health.set_metrics("m2", wal_fsync=latencies(fast=1000, slow=0, slow_seconds=1.024))

        report = health.report()

        assert_no_finding(report.findings, "disk.slow_fsync")

    def test_warning_if_writes_take_half_a_second(self) -> None:
        health = HealthCheckBuilder()
        health.set_metrics("m2", wal_fsync=latencies(fast=10, slow=990, slow_seconds=0.512))

        report = health.report()

        assert_finding(report.findings, "disk.slow_fsync", Severity.WARNING, member="m2")

    def test_not_reported_for_a_healthy_disk(self) -> None:
        health = HealthCheckBuilder()

        report = health.report()

        assert_no_finding(report.findings, "disk.slow_fsync")


class TestDiskSlowCommit:
    def test_warning_for_slow_commits(self) -> None:
        health = HealthCheckBuilder()
        health.set_metrics("m2", backend_commit=latencies(fast=10, slow=990))

        report = health.report()

        assert_finding(report.findings, "disk.slow_commit", Severity.WARNING, member="m2")

    def test_not_reported_for_a_healthy_disk(self) -> None:
        health = HealthCheckBuilder()

        report = health.report()

        assert_no_finding(report.findings, "disk.slow_commit")


class TestDataOlderThanSnapshot:
    def test_critical_if_a_snapshot_has_a_higher_revision(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.04, revision=1001)

        report = health.report()

        finding = assert_finding(report.findings, "data.older_than_snapshot", Severity.CRITICAL)
        assert finding.evidence["revision"] == 1000
        assert finding.evidence["snapshot_revision"] == 1001

    def test_not_reported_if_the_revisions_are_equal(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.04, revision=1000)

        report = health.report()

        assert_no_finding(report.findings, "data.older_than_snapshot")

    def test_critical_for_a_snapshot_dated_in_the_future(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=-900, revision=1001)

        report = health.report()

        assert_finding(report.findings, "data.older_than_snapshot", Severity.CRITICAL)

    def test_not_reported_for_a_snapshot_taken_during_the_check(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0, revision=1001)

        report = health.report()

        assert_no_finding(report.findings, "data.older_than_snapshot")

    def test_critical_for_a_large_loss_right_after_a_snapshot(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(entries=1900, revision=5000)

        report = health.report()

        assert_finding(report.findings, "data.older_than_snapshot", Severity.CRITICAL)

    def test_not_reported_for_a_small_difference_right_after_a_snapshot(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(entries=1900, revision=1001)

        report = health.report()

        assert_no_finding(report.findings, "data.older_than_snapshot")

    def test_critical_if_the_cluster_id_changed(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(entries=1900, cluster_id="beef")

        report = health.report()

        assert_finding(report.findings, "data.older_than_snapshot", Severity.CRITICAL)

    def test_not_reported_if_the_cluster_id_is_unchanged(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(entries=1900)

        report = health.report()

        assert_no_finding(report.findings, "data.older_than_snapshot")


class TestDataMassDeletion:
    def test_critical_after_most_keys_are_deleted(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_mass_deletion(keys_before=2000, keys_after=500)

        report = health.report()

        finding = assert_finding(report.findings, "data.mass_deletion", Severity.CRITICAL)
        assert finding.evidence["keys_before"] == 2000
        assert finding.evidence["keys_after"] == 500
        assert finding.evidence["lost_percent"] == 75.0
        assert finding.evidence["pinned_id"] == "20260820T020000Z-aaaa"

    def test_not_reported_for_a_healthy_store(self) -> None:
        health = HealthCheckBuilder()
        health.add_store()

        report = health.report()

        assert_no_finding(report.findings, "data.mass_deletion")


class TestDataKeysUncounted:
    def test_info_if_counting_keys_is_denied(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.keys_failure = Failure("etcd.denied", "request failed")

        report = health.report()

        finding = assert_finding(report.findings, "data.keys_uncounted", Severity.INFO)
        assert finding.evidence["error_code"] == "etcd.denied"

    def test_not_reported_for_a_healthy_store(self) -> None:
        health = HealthCheckBuilder()
        health.add_store()

        report = health.report()

        assert_no_finding(report.findings, "data.keys_uncounted")
