"""How `status health`, `status readiness`, `recover kit check` and the operator report each fault of the backups."""

from __future__ import annotations

import re
from datetime import timedelta
from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from builders.status_screen import assert_fits_one_screen
from etcd_dr.config.cluster import ChangeLogSection, HealthSection, ObjectivesSection
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.records import canonical_json
from etcd_dr.domain.snapshots.manifest import KeyFileTrial
from etcd_dr.domain.snapshots.mass_deletion import PINNED_BY
from etcd_dr.domain.snapshots.pin import KeyCountDrop, Pin
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.domain.status import BackupState, EtcdState
from etcd_dr.errors import StoreDenied, StoreUnreachable
from fakes.catalog import with_verification
from scenarios.status_commands import StatusCommands

HOUR = 3600


@pytest.fixture
def operator(tmp_path: Path) -> OperatorHarness:
    """Return the operator of a healthy cluster with one recent snapshot that has passed a drill."""
    operator = OperatorHarness(tmp_path, keys=20)
    snapshot = operator.take_snapshot().snapshot
    operator.verify(snapshot)  # records that the key can decrypt the snapshot
    record_drill(operator, VerificationResult.PASSED)
    operator.controller.refresh()
    return operator


def record_drill(operator: OperatorHarness, result: VerificationResult, *, days_ago: float = 0) -> None:
    """Store a drill result for the newest snapshot."""
    snapshot = operator.catalog.newest
    drilled_at = operator.clock.now() - timedelta(days=days_ago)
    drilled = with_verification(snapshot, VerificationLevel.RESTORABLE, result, at=drilled_at)
    operator.add_stored_verification(snapshot, drilled.verifications[-1])


def delete_drill_results(operator: OperatorHarness) -> None:
    for key in operator.store.keys:
        if "/restorable-" in key:
            operator.store.lose(key)


def assert_reported(
    operator: OperatorHarness, *, findings: set[str], readiness: set[str], kit_checks: set[str]
) -> None:
    """Check the commands that read the store, the operator that caches it, and the metric of the drill alert."""
    commands = StatusCommands(operator)
    health = commands.health()
    assert set(health) == findings
    assert commands.readiness() == readiness
    assert commands.kit_check() == kit_checks
    assert commands.status_page() == (health, readiness)
    last_drill_result = operator.metric("etcd_dr_drill_last_result", cluster="prod", store="main")
    assert (last_drill_result == 0) is ("drill.failed" in findings)

    status = commands.status()
    screen = commands.status_screen()
    assert {finding.code: finding.severity for finding in status.health.findings} == health
    assert (status.severity is Severity.OK) is not bool(findings or readiness)
    assert_fits_one_screen(screen)
    assert screen.count("  code: ") - screen.count("  code: signature.not_asked") == bool(findings or readiness), screen
    assert all(code in commands.status_screen(verbose=True) for code in findings & readiness)


def test_healthy_cluster_has_no_problems(operator: OperatorHarness) -> None:
    assert_reported(operator, findings=set(), readiness=set(), kit_checks=set())


def test_reports_a_stale_snapshot(operator: OperatorHarness) -> None:
    operator.clock.advance(1.5 * HOUR)

    assert_reported(operator, findings={"snapshot.stale"}, readiness={"snapshot.stale"}, kit_checks={"snapshot age"})


def test_doctor_runs_the_store_rules_on_every_platform(operator: OperatorHarness) -> None:
    """Without a health check, `doctor` has its own code for a stale snapshot."""
    commands = StatusCommands(operator)
    delete_drill_results(operator)
    operator.clock.advance(1.5 * HOUR)

    assert set(commands.doctor_with_endpoints()) == {"snapshot.stale", "drill.stale"}
    assert set(commands.doctor_without_endpoints()) == {"backup.old", "drill.stale"}
    assert set(commands.doctor_on_talos()) == {"backup.old", "drill.stale"}


def test_reports_that_the_newest_snapshot_is_damaged(operator: OperatorHarness) -> None:
    newest = operator.take_snapshot().snapshot
    operator.store.lose(operator.layout.data(newest.id))

    assert_reported(
        operator,
        findings={"snapshot.damaged_newest"},
        readiness={"snapshot.newest_damaged"},
        kit_checks={"newest snapshot"},
    )


def test_reports_that_the_newest_snapshot_is_archived(operator: OperatorHarness) -> None:
    operator.store.archive(operator.layout.data(operator.catalog.newest.id))

    assert_reported(operator, findings={"snapshot.archived"}, readiness={"snapshot.archived"}, kit_checks={"key"})


def test_reports_that_access_to_the_newest_snapshot_is_denied(operator: OperatorHarness) -> None:
    operator.store.fail_prefix(operator.layout.data(operator.catalog.newest.id), StoreDenied("access denied"))

    assert_reported(
        operator, findings={"snapshot.inaccessible"}, readiness={"snapshot.inaccessible"}, kit_checks={"key"}
    )


def test_reports_a_store_without_snapshots(operator: OperatorHarness) -> None:
    for key in operator.store.keys:
        if key.startswith(operator.layout.snapshots):
            operator.store.lose(key)

    assert_reported(operator, findings={"snapshot.never"}, readiness={"snapshot.none"}, kit_checks={"store"})


def test_reports_that_no_drill_has_run(operator: OperatorHarness) -> None:
    delete_drill_results(operator)

    assert_reported(operator, findings={"drill.stale"}, readiness={"drill.never"}, kit_checks={"drill"})


def test_reports_an_overdue_drill(operator: OperatorHarness) -> None:
    delete_drill_results(operator)
    record_drill(operator, VerificationResult.PASSED, days_ago=8.1)

    assert_reported(operator, findings={"drill.stale"}, readiness={"drill.stale"}, kit_checks={"drill"})


def test_inconclusive_drill_is_not_a_problem(operator: OperatorHarness) -> None:
    operator.take_snapshot()
    record_drill(operator, VerificationResult.INCONCLUSIVE)

    assert_reported(operator, findings=set(), readiness=set(), kit_checks=set())


def test_reports_a_failed_drill(operator: OperatorHarness) -> None:
    operator.clock.advance(36)
    record_drill(operator, VerificationResult.FAILED)
    operator.take_snapshot()

    assert_reported(operator, findings={"drill.failed"}, readiness={"drill.failed"}, kit_checks={"drill"})


def test_reports_an_unreachable_store(operator: OperatorHarness) -> None:
    operator.store.fail("list", StoreUnreachable("no route to host"), times=999)

    assert_reported(operator, findings={"store.unreachable"}, readiness={"store.unreachable"}, kit_checks={"store"})


def test_unreadable_change_log_does_not_affect_the_snapshots(operator: OperatorHarness) -> None:
    operator.configure(change_log=ChangeLogSection(enabled=True))
    operator.controller.refresh()
    operator.store.fail_prefix(operator.layout.changes, StoreDenied("access denied"))

    assert_reported(operator, findings={"changes.behind"}, readiness={"changes.behind"}, kit_checks={"log of changes"})


def test_reports_a_key_file_that_cannot_decrypt_secrets(operator: OperatorHarness) -> None:
    snapshot = operator.catalog.newest
    manifest = snapshot.manifest.replace(key_files=(KeyFileTrial(name="m1/enc.yaml", tried=5, opened=0),))
    operator.store.add_object(operator.layout.manifest(snapshot.id), canonical_json(manifest))

    assert_reported(
        operator, findings={"secrets.closed"}, readiness={"secrets.closed"}, kit_checks={"encrypted Secrets"}
    )


def test_reports_a_mass_deletion(operator: OperatorHarness) -> None:
    now = operator.clock.now()
    drop = KeyCountDrop(keys_before=2000, before_at=now, keys_after=500, at=now)
    pin = Pin(at=now, by=PINNED_BY, reason="mass deletion", fall=drop)
    operator.store.add_object(operator.layout.pin(operator.catalog.newest.id), canonical_json(pin))

    assert_reported(operator, findings={"data.mass_deletion"}, readiness={"data.mass_deletion"}, kit_checks=set())
    assert StatusCommands(operator).status().etcd is EtcdState.DATA_LOST


def test_reports_an_rpo_violation(operator: OperatorHarness) -> None:
    operator.configure(objectives=ObjectivesSection(rpo=timedelta(hours=1)))
    operator.controller.refresh()
    operator.clock.advance(1.2 * HOUR)

    assert_reported(operator, findings={"objective.rpo_broken"}, readiness={"objective.rpo"}, kit_checks=set())


@pytest.mark.parametrize(
    ("stopped_members", "findings", "readiness"),
    [
        pytest.param(["m3"], {"member.unreachable", "quorum.no_tolerance"}, set(), id="one member down"),
        pytest.param(
            ["m2", "m3"], {"member.unreachable", "quorum.lost", "leader.none"}, {"quorum.lost"}, id="quorum lost"
        ),
    ],
)
def test_only_commands_that_query_the_members_report_stopped_members(
    operator: OperatorHarness, stopped_members: list[str], findings: set[str], readiness: set[str]
) -> None:
    """Readiness and kit checks do not evaluate the members' health. `doctor` adds findings from the nodes."""
    commands = StatusCommands(operator)
    for name in stopped_members:
        operator.cluster[name].stop()

    health = commands.health()

    assert set(health) == findings
    assert commands.status_page() == (health, readiness)
    assert commands.readiness() == set()
    assert commands.kit_check() == set()
    assert commands.doctor_with_endpoints().items() >= health.items()


@pytest.mark.parametrize(
    ("stopped_members", "first_line", "codes"),
    [
        pytest.param(
            ["m3"], "WARNING prod: etcd has no fault tolerance,", ["member.unreachable"], id="one member down"
        ),
        pytest.param(["m2", "m3"], "CRITICAL prod: etcd has no quorum,", ["quorum.lost"], id="quorum lost"),
        pytest.param(
            ["m1", "m2", "m3"],
            "UNKNOWN prod: etcd health is unknown,",
            ["quorum.unknown", "endpoint.unreachable"],
            id="all members down",
        ),
    ],
)
def test_status_only_counts_advice_that_can_wait_in_an_outage(
    operator: OperatorHarness, stopped_members: list[str], first_line: str, codes: list[str]
) -> None:
    commands = StatusCommands(operator)
    delete_drill_results(operator)
    assert "etcd-dr drill run" in commands.status_screen()
    for name in stopped_members:
        operator.cluster[name].stop()

    screen = commands.status_screen()

    assert_fits_one_screen(screen, starts_with=first_line)
    assert re.findall(r"  code: (.*)", screen) == codes
    assert ("etcd-dr restore" in screen) is (len(stopped_members) > 1)
    assert "drill" not in screen
    assert "1 warning that can wait" in screen
    assert "etcd-dr drill run" in commands.status_screen(verbose=True)


def test_status_shows_an_independent_backup_problem_after_the_outage(operator: OperatorHarness) -> None:
    operator.store.fail("list", StoreUnreachable("no route to host"), times=999)
    operator.cluster["m2"].stop()
    operator.cluster["m3"].stop()

    screen = StatusCommands(operator).status_screen()

    assert_fits_one_screen(screen, starts_with="CRITICAL prod: etcd has no quorum, backup age is unknown,")
    assert screen.index("quorum.lost") < screen.index("store.unreachable")


@pytest.mark.parametrize(
    ("hours", "rpo_hours", "backups", "severity"),
    [
        pytest.param(0.1, 2, BackupState.CURRENT, Severity.OK, id="current"),
        pytest.param(1.6, 9, BackupState.OVERDUE, Severity.WARNING, id="stale"),
        pytest.param(1.2, 1, BackupState.OVERDUE, Severity.CRITICAL, id="RPO missed"),
        pytest.param(-1, 2, BackupState.UNKNOWN, Severity.UNKNOWN, id="snapshot dated in the future"),
    ],
)
def test_status_of_the_backups_does_not_affect_the_answer_about_etcd(
    operator: OperatorHarness, hours: float, rpo_hours: int, backups: BackupState, severity: Severity
) -> None:
    operator.configure(objectives=ObjectivesSection(rpo=timedelta(hours=rpo_hours)))
    operator.clock.advance(hours * HOUR)

    status = StatusCommands(operator).status()

    assert (status.etcd, status.backups, status.severity) == (EtcdState.HEALTHY, backups, severity)
    assert StatusCommands(operator).status_screen().count("  code: ") <= 1


def test_status_explains_an_rto_that_no_drill_has_measured(operator: OperatorHarness) -> None:
    operator.configure(objectives=ObjectivesSection(rto=timedelta(minutes=15)))

    screen = StatusCommands(operator).status_screen()

    assert screen.startswith("UNKNOWN prod: etcd is healthy, backups are current, ready to recover, RTO is unknown\n")
    assert "etcd-dr drill run" in screen


def test_health_thresholds_apply_to_every_command(operator: OperatorHarness) -> None:
    commands = StatusCommands(operator)
    operator.configure(health=HealthSection(thresholds={"snapshot_stale_warning_intervals": 3}))
    operator.controller.refresh()

    operator.clock.advance(2.9 * HOUR)

    assert commands.health() == {}
    assert commands.doctor_without_endpoints() == {}
    assert commands.readiness() == set()
    assert commands.kit_check() == set()

    operator.clock.advance(0.1 * HOUR)

    assert set(commands.health()) == {"snapshot.stale"}
    assert set(commands.doctor_without_endpoints()) == {"backup.old"}
    assert commands.readiness() == {"snapshot.stale"}
    assert commands.kit_check() == {"snapshot age"}


def test_old_snapshot_is_only_informational_without_a_schedule(operator: OperatorHarness) -> None:
    """No snapshot is overdue, but the potential data loss still grows."""
    commands = StatusCommands(operator)
    operator.configure(schedule=None)
    operator.controller.refresh()
    operator.clock.advance(24 * HOUR)

    health = commands.health()

    assert {code: severity.exit_status for code, severity in health.items()} == {"snapshot.stale": 0}
    assert commands.readiness() == {"schedule.none"}
    assert commands.kit_check() == {"snapshot age"}
