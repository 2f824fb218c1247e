"""Health rules for the store, its snapshots and external backups.

Each class covers one finding code, with cases that trigger the finding and similar cases that must not.
"""

from __future__ import annotations

from dataclasses import replace

from builders.findings import assert_finding, assert_no_finding
from builders.health_check import HealthCheckBuilder
from builders.snapshot_facts import DAY, HOUR_OLD_SNAPSHOT
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.snapshots.archived import ArchiveState
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import Failure


class TestStoreUnreachable:
    def test_warning_if_the_store_cannot_be_read(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.failure = Failure("store.unreachable", "request failed")

        report = health.report()

        finding = assert_finding(report.findings, "store.unreachable", Severity.WARNING)
        assert finding.evidence["error_code"] == "store.unreachable"

    def test_not_reported_for_a_healthy_store(self) -> None:
        health = HealthCheckBuilder()
        health.add_store()

        report = health.report()

        assert_no_finding(report.findings, "store.unreachable")


class TestSnapshotHidden:
    def test_critical_if_the_newest_snapshot_is_hidden(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=1)
        store.set_hidden_snapshot(days_ago=0.5)

        report = health.report()

        finding = assert_finding(report.findings, "snapshot.hidden", Severity.CRITICAL)
        assert finding.evidence["snapshots"] == 1

    def test_not_reported_for_a_visible_snapshot_from_yesterday(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=1)

        report = health.report()

        assert_no_finding(report.findings, "snapshot.hidden")

    def test_warning_if_an_older_snapshot_is_hidden(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.5)
        store.set_hidden_snapshot(days_ago=1)

        report = health.report()

        finding = assert_finding(report.findings, "snapshot.hidden", Severity.WARNING)
        assert finding.evidence["snapshots"] == 1

    def test_not_reported_for_a_visible_recent_snapshot(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.5)

        report = health.report()

        assert_no_finding(report.findings, "snapshot.hidden")


class TestStoreVersionsUnknown:
    def test_warning_if_listing_is_denied_in_a_versioned_bucket(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.deny_version_listing(is_versioned=True)

        report = health.report()

        assert_finding(report.findings, "store.versions_unknown", Severity.WARNING)

    def test_not_reported_for_a_healthy_store(self) -> None:
        health = HealthCheckBuilder()
        health.add_store()

        report = health.report()

        assert_no_finding(report.findings, "store.versions_unknown")

    def test_info_if_the_bucket_may_be_unversioned(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.deny_version_listing(is_versioned=None)

        report = health.report()

        assert_finding(report.findings, "store.versions_unknown", Severity.INFO)

    def test_not_reported_if_versions_can_be_listed(self) -> None:
        health = HealthCheckBuilder()
        health.add_store()

        report = health.report()

        assert_no_finding(report.findings, "store.versions_unknown")


class TestStoreLifecycleExpires:
    def test_warning_if_a_rule_expires_backups(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_lifecycle_problem("store.lifecycle_expires", rule_id="old")

        report = health.report()

        finding = assert_finding(report.findings, "store.lifecycle_expires", Severity.WARNING)
        assert finding.evidence["rule_id"] == "old"

    def test_not_reported_for_a_healthy_store(self) -> None:
        health = HealthCheckBuilder()
        health.add_store()

        report = health.report()

        assert_no_finding(report.findings, "store.lifecycle_expires")


class TestStoreLifecycleArchives:
    def test_warning_if_a_rule_archives_backups(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_lifecycle_problem("store.lifecycle_archives", rule_id="old")

        report = health.report()

        finding = assert_finding(report.findings, "store.lifecycle_archives", Severity.WARNING)
        assert finding.evidence["rule_id"] == "old"

    def test_not_reported_for_a_healthy_store(self) -> None:
        health = HealthCheckBuilder()
        health.add_store()

        report = health.report()

        assert_no_finding(report.findings, "store.lifecycle_archives")


class TestStoreLifecycleUnknown:
    def test_info_if_the_rules_are_unknown(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_lifecycle_problem("store.lifecycle_unknown", rule_id="old")

        report = health.report()

        assert_finding(report.findings, "store.lifecycle_unknown", Severity.INFO)

    def test_not_reported_for_a_healthy_store(self) -> None:
        health = HealthCheckBuilder()
        health.add_store()

        report = health.report()

        assert_no_finding(report.findings, "store.lifecycle_unknown")


class TestStoreNearlyFull:
    def test_warning_if_the_store_fills_within_a_week(self) -> None:
        health = HealthCheckBuilder()
        health.add_store().set_usable_bytes(250)

        report = health.report()

        assert assert_finding(report.findings, "disk.store_nearly_full", Severity.WARNING).evidence["days"] == 3

    def test_not_reported_if_a_week_of_backups_fits(self) -> None:
        health = HealthCheckBuilder()
        health.add_store().set_usable_bytes(700)

        report = health.report()

        assert_no_finding(report.findings, "disk.store_nearly_full")


class TestStoreMarkerDamaged:
    def test_critical_for_an_invalid_marker(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.marker_failure = Failure("invalid", "request failed")

        report = health.report()

        finding = assert_finding(report.findings, "store.marker_damaged", Severity.CRITICAL)
        assert finding.evidence["error_code"] == "invalid"

    def test_not_reported_for_a_valid_marker(self) -> None:
        health = HealthCheckBuilder()
        health.add_store()

        report = health.report()

        assert_no_finding(report.findings, "store.marker_damaged")


class TestSnapshotDamagedNewest:
    def test_critical_if_the_newest_snapshot_is_damaged(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.04)
        store.add_snapshot(state="damaged")

        report = health.report()

        assert_finding(report.findings, "snapshot.damaged_newest", Severity.CRITICAL)

    def test_not_reported_if_all_snapshots_are_intact(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.04)
        store.add_snapshot()

        report = health.report()

        assert_no_finding(report.findings, "snapshot.damaged_newest")


class TestSnapshotAccess:
    def findings_with(self, failure: Failure):
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot()
        store.snapshots[-1] = replace(store.snapshots[-1], read_failure=failure)
        return health.report().findings

    def test_critical_if_the_newest_snapshot_is_archived(self) -> None:
        findings = self.findings_with(
            ArchiveState("GLACIER", is_rehydrating=False, next_step="Restore the object from the archive.").failure
        )

        assert_finding(findings, "snapshot.archived", Severity.CRITICAL)
        assert_no_finding(findings, "snapshot.inaccessible")

    def test_critical_if_access_to_the_newest_snapshot_is_denied(self) -> None:
        findings = self.findings_with(Failure("store.denied", "access denied", "Grant s3:GetObject on the prefix."))

        assert_finding(findings, "snapshot.inaccessible", Severity.CRITICAL)
        assert_no_finding(findings, "snapshot.archived")


class TestSnapshotUnreadable:
    def test_warning_for_an_unreadable_manifest(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_unreadable(HOUR_OLD_SNAPSHOT)

        report = health.report()

        finding = assert_finding(report.findings, "snapshot.unreadable", Severity.WARNING)
        assert finding.evidence["unreadable"] == 1

    def test_not_reported_for_a_healthy_store(self) -> None:
        health = HealthCheckBuilder()
        health.add_store()

        report = health.report()

        assert_no_finding(report.findings, "snapshot.unreadable")


class TestSnapshotNever:
    def test_critical_if_no_snapshot_is_verified(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.1, state="unverified")
        store.add_snapshot(days_ago=0.05, state="unverified")
        store.add_snapshot(state="unverified")

        report = health.report()

        finding = assert_finding(report.findings, "snapshot.never", Severity.CRITICAL)
        assert finding.evidence["snapshots"] == 3

    def test_not_reported_if_one_snapshot_is_verified(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.1, state="unverified")
        store.add_snapshot(days_ago=0.05, state="unverified")
        store.add_snapshot()

        report = health.report()

        assert_no_finding(report.findings, "snapshot.never")

    def test_warning_for_an_empty_store_of_unknown_age(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.snapshots.clear()
        store.marker = None

        report = health.report()

        assert_finding(report.findings, "snapshot.never", Severity.WARNING)

    def test_not_reported_with_a_snapshot_in_a_store_of_unknown_age(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.marker = None

        report = health.report()

        assert_no_finding(report.findings, "snapshot.never")

    def test_info_for_an_empty_store_within_two_intervals(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.snapshots.clear()
        store.set_marker(days_ago=2)

        report = health.report()

        assert_finding(report.findings, "snapshot.never", Severity.INFO)

    def test_not_reported_with_a_snapshot_within_two_intervals(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_marker(days_ago=2)

        report = health.report()

        assert_no_finding(report.findings, "snapshot.never")

    def test_critical_for_an_empty_store_after_two_intervals(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.snapshots.clear()
        store.set_marker(days_ago=2.1)

        report = health.report()

        assert_finding(report.findings, "snapshot.never", Severity.CRITICAL)

    def test_not_reported_with_a_snapshot_after_two_intervals(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_marker(days_ago=2.1)

        report = health.report()

        assert_no_finding(report.findings, "snapshot.never")

    def test_info_for_an_empty_store_without_a_schedule(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.snapshots.clear()
        store.interval = None

        report = health.report()

        assert_finding(report.findings, "snapshot.never", Severity.INFO)

    def test_not_reported_with_a_snapshot_and_no_schedule(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.interval = None

        report = health.report()

        assert_no_finding(report.findings, "snapshot.never")


class TestSnapshotClock:
    def test_warning_for_a_snapshot_dated_tomorrow(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=-1)

        report = health.report()

        finding = assert_finding(report.findings, "snapshot.clock", Severity.WARNING)
        assert finding.evidence["snapshot_id"] == str(store.snapshots[0].id)

    def test_not_reported_for_a_snapshot_dated_two_minutes_ahead(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=-0.0014)

        report = health.report()

        assert_no_finding(report.findings, "snapshot.clock")

    def test_info_if_the_store_knows_the_clock_offset(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=-1, clock_lead=DAY)

        report = health.report()

        assert_finding(report.findings, "snapshot.clock", Severity.INFO)

    def test_not_reported_without_a_store(self) -> None:
        health = HealthCheckBuilder()

        report = health.report()

        assert_no_finding(report.findings, "snapshot.clock")


class TestSnapshotStale:
    def test_warning_after_one_and_a_half_intervals(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=1.5)

        report = health.report()

        finding = assert_finding(report.findings, "snapshot.stale", Severity.WARNING)
        assert finding.evidence["age_seconds"] == 1.5 * DAY.total_seconds()

    def test_not_reported_just_before_one_and_a_half_intervals(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=1.49)

        report = health.report()

        assert_no_finding(report.findings, "snapshot.stale")

    def test_critical_after_two_intervals(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=2)

        report = health.report()

        assert_finding(report.findings, "snapshot.stale", Severity.CRITICAL)

    def test_not_reported_for_a_new_snapshot(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0)

        report = health.report()

        assert_no_finding(report.findings, "snapshot.stale")

    def test_info_after_a_day_without_a_schedule(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=1)
        store.interval = None

        report = health.report()

        assert_finding(report.findings, "snapshot.stale", Severity.INFO)

    def test_not_reported_within_a_day_without_a_schedule(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.99)
        store.interval = None

        report = health.report()

        assert_no_finding(report.findings, "snapshot.stale")

    def test_warning_at_a_lowered_threshold(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=1.2)
        store.thresholds = Thresholds(snapshot_stale_warning_intervals=1.2)

        report = health.report()

        assert_finding(report.findings, "snapshot.stale", Severity.WARNING)

    def test_not_reported_below_a_raised_threshold(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=1.7)
        store.thresholds = Thresholds(snapshot_stale_warning_intervals=1.8)

        report = health.report()

        assert_no_finding(report.findings, "snapshot.stale")


class TestWatchBadFiles:
    def test_critical_if_the_newest_files_are_empty(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.track_external_backups(empty_files=2)

        report = health.report()

        assert_finding(report.findings, "watch.bad_files", Severity.CRITICAL)

    def test_not_reported_for_valid_files(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.track_external_backups(empty_files=0)

        report = health.report()

        assert_no_finding(report.findings, "watch.bad_files")


class TestWatchPadded:
    def test_warning_for_a_padded_file(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.track_external_backups()
        store.pad_snapshot()

        report = health.report()

        finding = assert_finding(report.findings, "watch.padded", Severity.WARNING)
        assert finding.evidence["files"] == 1

    def test_not_reported_without_padding(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.track_external_backups()

        report = health.report()

        assert_no_finding(report.findings, "watch.padded")


class TestWatchWalWrites:
    def test_info_if_the_wal_has_later_writes(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.track_external_backups()
        store.label_snapshot({"import.wal_writes": "3"})

        report = health.report()

        finding = assert_finding(report.findings, "watch.wal_writes", Severity.INFO)
        assert finding.evidence["writes"] == "3"

    def test_not_reported_for_an_ordinary_snapshot(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.track_external_backups()

        report = health.report()

        assert_no_finding(report.findings, "watch.wal_writes")


class TestWatchSeveralClusters:
    def test_warning_for_files_from_two_clusters(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.track_external_backups(clusters=["a", "b"])

        report = health.report()

        assert_finding(report.findings, "watch.several_clusters", Severity.WARNING)

    def test_not_reported_by_default(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.track_external_backups()

        report = health.report()

        assert_no_finding(report.findings, "watch.several_clusters")


class TestWatchServerToken:
    def test_warning_if_the_token_does_not_match(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.track_external_backups(token_matches=False)

        report = health.report()

        assert_finding(report.findings, "watch.server_token", Severity.WARNING)

    def test_not_reported_if_the_token_matches(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.track_external_backups(token_matches=True)

        report = health.report()

        assert_no_finding(report.findings, "watch.server_token")


class TestSecretsClosed:
    def test_critical_if_a_key_file_cannot_decrypt_every_secret(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_decrypted_secrets({"cp1": 4}, out_of=5)

        report = health.report()

        finding = assert_finding(report.findings, "secrets.closed", Severity.CRITICAL)
        assert finding.evidence["files"] == "cp1/enc.yaml"

    def test_not_reported_if_all_secrets_can_be_decrypted(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_decrypted_secrets({"cp1": 5}, out_of=5)

        report = health.report()

        assert_no_finding(report.findings, "secrets.closed")

    def test_warning_if_another_node_has_the_key(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.record_decrypted_secrets({"cp1": 0, "cp2": 5}, out_of=5)

        report = health.report()

        assert_finding(report.findings, "secrets.closed", Severity.WARNING)

    def test_not_reported_without_key_files(self) -> None:
        health = HealthCheckBuilder()
        health.add_store()

        report = health.report()

        assert_no_finding(report.findings, "secrets.closed")
