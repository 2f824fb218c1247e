"""Health rules for snapshot signatures.

Each class covers one finding code, with cases that trigger the finding and similar cases that must not.
"""

from __future__ import annotations

from builders.findings import assert_finding, assert_no_finding, critical, info, outlines, warning
from builders.health_check import HealthCheckBuilder
from builders.snapshot_facts import HOUR_OLD_SNAPSHOT
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.signatures import SignatureStatus
from fakes.clock import START_TIME


class TestSnapshotVanished:
    def test_critical_if_a_snapshot_disappears(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_vanished(HOUR_OLD_SNAPSHOT)

        report = health.report()

        finding = assert_finding(report.findings, "snapshot.vanished", Severity.CRITICAL)
        assert finding.evidence["snapshots"] == 1
        assert finding.evidence["snapshot_ids"] == str(HOUR_OLD_SNAPSHOT.id)

    def test_not_reported_for_a_signed_snapshot(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.sign_snapshot()

        report = health.report()

        assert_no_finding(report.findings, "snapshot.vanished")

    def test_reported_even_if_no_member_is_configured(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.set_vanished(HOUR_OLD_SNAPSHOT)
        health.observation = Observation(START_TIME, endpoints=())

        report = health.report()

        assert outlines(report.by_code("snapshot.vanished")) == [critical("snapshot.vanished")]


class TestSignatureBroken:
    def test_critical_for_an_invalid_signature(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.1)
        store.sign_snapshot()
        store.set_signature_problem(HOUR_OLD_SNAPSHOT, SignatureStatus.BROKEN)

        report = health.report()

        finding = assert_finding(report.findings, "signature.broken", Severity.CRITICAL)
        assert finding.evidence["snapshots"] == 1
        assert finding.evidence["snapshot_ids"] == str(HOUR_OLD_SNAPSHOT.id)

    def test_not_reported_for_a_valid_signature(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.1)
        store.sign_snapshot()

        report = health.report()

        assert_no_finding(report.findings, "signature.broken")

    def test_reported_even_if_no_member_is_configured(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.1)
        store.sign_snapshot()
        store.set_signature_problem(HOUR_OLD_SNAPSHOT, SignatureStatus.BROKEN)
        health.observation = Observation(START_TIME, endpoints=())

        report = health.report()

        assert outlines(report.by_code("signature.broken")) == [critical("signature.broken")]


class TestSignatureUntrusted:
    def test_warning_for_an_untrusted_signer(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.1)
        store.sign_snapshot()
        store.set_signature_problem(HOUR_OLD_SNAPSHOT, SignatureStatus.UNTRUSTED)

        report = health.report()

        finding = assert_finding(report.findings, "signature.untrusted", Severity.WARNING)
        assert finding.evidence["snapshots"] == 1
        assert finding.evidence["snapshot_ids"] == str(HOUR_OLD_SNAPSHOT.id)

    def test_not_reported_for_a_trusted_signer(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.1)
        store.sign_snapshot()

        report = health.report()

        assert_no_finding(report.findings, "signature.untrusted")

    def test_reported_even_if_no_member_is_configured(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.1)
        store.sign_snapshot()
        store.set_signature_problem(HOUR_OLD_SNAPSHOT, SignatureStatus.UNTRUSTED)
        health.observation = Observation(START_TIME, endpoints=())

        report = health.report()

        assert outlines(report.by_code("signature.untrusted")) == [warning("signature.untrusted")]


class TestSignatureMissing:
    def test_warning_for_an_unsigned_snapshot_after_a_signed_snapshot(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.1)
        store.sign_snapshot()
        store.set_signature_problem(HOUR_OLD_SNAPSHOT, SignatureStatus.UNSIGNED)

        report = health.report()

        finding = assert_finding(report.findings, "signature.missing", Severity.WARNING)
        assert finding.evidence["snapshots"] == 1
        assert finding.evidence["snapshot_ids"] == str(HOUR_OLD_SNAPSHOT.id)

    def test_not_reported_for_a_snapshot_that_predates_signing(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0)
        store.sign_snapshot()
        store.set_signature_problem(HOUR_OLD_SNAPSHOT, SignatureStatus.UNSIGNED)

        report = health.report()

        assert_no_finding(report.findings, "signature.missing")

    def test_reported_even_if_no_member_is_configured(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.1)
        store.sign_snapshot()
        store.set_signature_problem(HOUR_OLD_SNAPSHOT, SignatureStatus.UNSIGNED)
        health.observation = Observation(START_TIME, endpoints=())

        report = health.report()

        assert outlines(report.by_code("signature.missing")) == [warning("signature.missing")]


class TestSignatureOlder:
    def test_info_for_a_snapshot_that_predates_signing(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0)
        store.sign_snapshot()
        store.set_signature_problem(HOUR_OLD_SNAPSHOT, SignatureStatus.UNSIGNED)

        report = health.report()

        finding = assert_finding(report.findings, "signature.older", Severity.INFO)
        assert finding.evidence["snapshots"] == 1
        assert finding.evidence["snapshot_ids"] == str(HOUR_OLD_SNAPSHOT.id)

    def test_not_reported_for_an_unsigned_snapshot_after_a_signed_snapshot(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0.1)
        store.sign_snapshot()
        store.set_signature_problem(HOUR_OLD_SNAPSHOT, SignatureStatus.UNSIGNED)

        report = health.report()

        assert_no_finding(report.findings, "signature.older")

    def test_reported_even_if_no_member_is_configured(self) -> None:
        health = HealthCheckBuilder()
        store = health.add_store()
        store.add_snapshot(days_ago=0)
        store.sign_snapshot()
        store.set_signature_problem(HOUR_OLD_SNAPSHOT, SignatureStatus.UNSIGNED)
        health.observation = Observation(START_TIME, endpoints=())

        report = health.report()

        assert outlines(report.by_code("signature.older")) == [info("signature.older")]
