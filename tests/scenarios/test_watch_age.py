"""An old external backup is a warning even if its schedule is unknown."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from etcd_dr.domain.findings import Severity
from fakes.backup_files import snapshot_bytes
from scenarios.external_backups import HOUR_SECONDS, BackupDirectory, ExternalBackupMonitor

DAY_SECONDS = 24 * HOUR_SECONDS


@pytest.fixture
def monitor(tmp_path: Path) -> ExternalBackupMonitor:
    return ExternalBackupMonitor(tmp_path)


@pytest.mark.parametrize(("age_hours", "exit_status"), [(3, 0), (26, 0), (40, 1), (200 * 24, 1)])
def test_single_overwritten_file_is_a_warning_when_it_is_old(tmp_path: Path, age_hours: int, exit_status: int) -> None:
    backups = BackupDirectory(tmp_path)
    backups.write("latest.db", snapshot_bytes(), modified_at=int(time.time()) - age_hours * HOUR_SECONDS)

    result = backups.cli("watch", backups.path, "-o", "json")

    assert result.status == exit_status
    assert [finding["code"] for finding in result.document["findings"]] == ["snapshot.stale"] * exit_status


def test_occasional_manual_backups_are_not_a_schedule(tmp_path: Path) -> None:
    backups = BackupDirectory(tmp_path)
    for age_days in (600, 400, 200):
        backups.write(
            f"manual-{age_days}.db",
            snapshot_bytes(700 - age_days),
            modified_at=int(time.time()) - age_days * DAY_SECONDS,
        )

    result = backups.cli("watch", backups.path, "-o", "json")

    assert result.document["interval_seconds"] is None
    assert result.document["severity"] == "warning"


def test_operator_warns_about_an_old_backup_without_a_schedule(monitor: ExternalBackupMonitor) -> None:
    monitor.add_file("latest.db", hours_ago=3)
    monitor.scan()
    assert monitor.findings == {}

    monitor.scan(minutes_later=48 * 60)

    assert monitor.findings == {"snapshot.stale": Severity.WARNING}
    readiness = monitor.board.of("edge").readiness(monitor.clock.now())
    assert "snapshot.stale" in [reason.code for reason in readiness.reasons]


def test_operator_warns_if_no_backup_ever_appears(monitor: ExternalBackupMonitor) -> None:
    monitor.scan()
    assert monitor.findings == {}

    monitor.scan(minutes_later=48 * 60)

    assert monitor.findings["snapshot.never"] == Severity.WARNING
