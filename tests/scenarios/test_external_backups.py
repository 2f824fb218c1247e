"""The operator finds, verifies and monitors the backups of other tools without writing to their store."""

from __future__ import annotations

import gzip
from datetime import timedelta
from pathlib import Path

import pytest
import zstandard

from etcd_dr.config.cluster import ExternalBackupsSection, ObjectivesSection
from etcd_dr.domain.external_backups.evaluation import evaluate_external_files
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.monthly_report.report import Month
from etcd_dr.domain.monthly_report.rules import build_monthly_report
from etcd_dr.errors import EtcdDrError, LocalStorageFull, StoreDenied, StoreError, StoreUnreachable
from etcd_dr.workflows.monthly_report import read_month, report_settings
from etcd_dr.workflows.snapshots.removal import delete_snapshot
from fakes.backup_files import snapshot_bytes, tar_archive, zip_archive
from scenarios.external_backups import NOON, ExternalBackupMonitor

HOUR = timedelta(hours=1)
PLAIN = snapshot_bytes()


@pytest.fixture
def monitor(tmp_path: Path) -> ExternalBackupMonitor:
    return ExternalBackupMonitor(tmp_path)


def test_follows_an_hourly_backup_job_through_failure_and_recovery(monitor: ExternalBackupMonitor) -> None:
    """Each file is read once, and the deletion of old files causes no finding."""
    written: list[str] = []
    findings_by_hour: list[dict[str, str]] = []
    for hour in range(12):
        monitor.scan(minutes_later=5)
        monitor.scan(minutes_later=50)
        name = f"etcd-snapshot-node-1-{monitor.clock.now().timestamp():.0f}.zip"
        is_broken = hour in (6, 7, 8)
        written.append(name)
        monitor.add_file(name, b"" if is_broken else zip_archive({"db": snapshot_bytes(50 + hour)}))
        monitor.scan()  # A file that was just modified may be incomplete, so it is skipped.
        assert name not in monitor.cataloged_files
        if len(written) > 5:  # The other tool keeps five files.
            monitor.delete_file(written[-6])
        monitor.scan(minutes_later=5)
        findings_by_hour.append(monitor.findings)

    assert findings_by_hour[5] == {}
    assert findings_by_hour[6] == {"watch.bad_files": Severity.WARNING}
    assert findings_by_hour[7]["watch.bad_files"] == Severity.CRITICAL
    assert findings_by_hour[8]["snapshot.stale"] == Severity.CRITICAL
    assert findings_by_hour[9] == {}
    assert monitor.cataloged_files == written[9:]
    assert list(monitor.read_counts.values()) == [1] * 9  # Empty files are not read.
    assert len([key for key in monitor.result_store.keys if key.startswith(monitor.layout.removed)]) == 6
    assert monitor.controller.check_schedule() is None, "the operator must not take snapshots of this cluster"


def test_files_are_not_read_again_after_a_restart(monitor: ExternalBackupMonitor) -> None:
    """Results for good and bad files are stored. Records from a newer release also count."""
    for hour in range(1, 8):
        monitor.add_file(f"backup-{hour}.db", hours_ago=hour)
    monitor.add_file("etcd-cut.db.gz", gzip.compress(PLAIN)[:-2000], hours_ago=2)
    monitor.scan()

    monitor.restart()
    monitor.scan(minutes_later=5)
    assert monitor.cataloged_files == [f"backup-{hour}.db" for hour in range(7, 0, -1)]
    for key in [key for key in monitor.result_store.keys if key.endswith("manifest.json")]:
        monitor.result_store.add_object(key, monitor.result_store.body(key).replace(b'"version":1', b'"version":2'))
    monitor.restart()
    monitor.scan()

    assert set(monitor.read_counts.values()) == {1}


@pytest.mark.parametrize(
    ("name", "body"),
    [
        pytest.param("etcd-snapshot-node-1-1787180400", PLAIN, id="k3s"),
        pytest.param("on-demand-node-2-1787180400.zip", zip_archive({"etcd-snapshot": PLAIN}), id="k3s, compressed"),
        pytest.param("2026-08-20T03:00:00Z_etcd.zip", zip_archive({"etcd-snapshot": PLAIN}), id="rke"),
        pytest.param("snapshot_2026-08-20_030000.db", PLAIN, id="OpenShift"),
        pytest.param("edge-2026-08-20T03:00:00Z.snap.zst", zstandard.compress(PLAIN), id="talos-backup"),
        pytest.param("etcd/main/2026-08-20T03:00:00Z-000001/etcd.backup.gz", gzip.compress(PLAIN), id="kops"),
        pytest.param("v2/Full-00000000-00000050-1787194800.gz", gzip.compress(PLAIN), id="Gardener"),
        pytest.param(
            "nightly.tar.gz",
            gzip.compress(tar_archive({"backup/README": b"from cron\n", "backup/etcd.db": PLAIN})),
            id="tar czf",
        ),
        pytest.param("db", PLAIN[:-32], id="copied from a data directory"),
    ],
)
def test_verifies_each_supported_format_in_place(monitor: ExternalBackupMonitor, name: str, body: bytes) -> None:
    """A later verification must be able to unpack the file from the stored object alone."""
    monitor.add_file(name, body, hours_ago=2)
    monitor.scan()

    [snapshot] = monitor.catalog.snapshots
    assert snapshot.is_verified
    assert monitor.cataloged_files == [name]
    assert [verification.passed for verification in monitor.verify(snapshot).verifications] == [True, True]


def test_unrelated_files_are_skipped_and_counted(monitor: ExternalBackupMonitor) -> None:
    auxiliary_files = (
        "static_kuberesources_2026-08-20_030000.tar.gz",
        "x/_etcd_backup.meta",
        "x/control/etcd-cluster-created",
    )
    other_formats = ("v2/Incr-00000051-00000060-1787194800.gz", "v1/prod/snapshots/20260820T030000Z-9f2c41d07b6a/data")
    for name in (*auxiliary_files, *other_formats, "a.db.part", "good.db.sha256"):
        monitor.add_file(name, b"x", hours_ago=1)
    monitor.add_file("postgres.gz", gzip.compress(bytes(range(256)) * 4096, compresslevel=0), hours_ago=1)
    monitor.scan()

    assert sum(monitor.ledger.passed_over.values()) == 8
    assert monitor.ledger.failed_backups == ()
    assert "postgres.gz" in [file.name for file in monitor.ledger.skipped]
    assert f"rke2/{other_formats[1]}" not in monitor.read_counts
    assert set(monitor.read_counts.values()) == {1}
    assert "watch.bad_files" not in monitor.findings


def test_bad_file_with_a_name_like_the_good_files_is_a_failed_backup(monitor: ExternalBackupMonitor) -> None:
    """With `etcdctl snapshot save $(date +%a).db`, no name contains "etcd", but a full disk must still be detected."""
    monitor.add_file("mon.db", hours_ago=72)
    monitor.add_file("tue.db", PLAIN[:9000], hours_ago=48)
    monitor.add_file("wed.db", b"", hours_ago=24)
    monitor.add_file("notes", b"", hours_ago=1)
    monitor.scan()

    assert [(file.name, file.fault) for file in monitor.ledger.failed_backups] == [
        ("wed.db", "EMPTY"),
        ("tue.db", "DAMAGED"),
    ]
    assert "watch.bad_files" in monitor.findings


def test_reads_only_the_newest_files_and_counts_the_rest(monitor: ExternalBackupMonitor) -> None:
    """Reading thousands of old files could take days."""
    monitor.restart(external_backups=ExternalBackupsSection(store="rke2-backups", limit=3))
    for day in range(1, 21):
        monitor.add_file(f"snapshot_2026-08-{20 - day // 2:02}_{day % 2}30000.db", PLAIN, hours_ago=12 * day)
    monitor.scan()

    assert len(monitor.read_counts) == 3
    assert monitor.ledger.beyond_limit == 17


def test_reports_the_deletion_of_the_newest_file_only(monitor: ExternalBackupMonitor) -> None:
    """The other tool's retention deletes old files, but never the newest."""
    for day in (3, 2, 1):
        monitor.add_file(f"backup-{day}.db", hours_ago=24 * day)
    monitor.scan()
    monitor.delete_file("backup-3.db")
    monitor.scan(minutes_later=5)
    assert monitor.findings == {}

    monitor.delete_file("backup-1.db")
    monitor.scan(minutes_later=5)
    assert "snapshot.damaged_newest" in monitor.findings
    assert "no longer exists in s3://rke2-backups/rke2/" in monitor.catalog.snapshots[-1].damage
    assert monitor.catalog.newest_verified is not None


def test_weekday_schedule_is_not_overdue_after_a_two_day_gap(monitor: ExternalBackupMonitor) -> None:
    """The expected gap is inferred from the times of the existing files."""
    for day in (2, 3, *range(6, 11), *range(13, 18)):  # NOON is a Thursday
        monitor.add_file(f"snapshot_2026-08-{20 - day:02}_120000.db", snapshot_bytes(30 - day), hours_ago=24 * day)
    monitor.scan()

    assert monitor.board.of("edge").schedule_gap == timedelta(days=3)
    assert monitor.findings == {}


def test_encrypted_file_is_reported_as_missing_a_key_and_not_as_damaged(monitor: ExternalBackupMonitor) -> None:
    packed = bytearray(zip_archive({"db": PLAIN}))
    for header, flags in ((b"PK\x03\x04", 6), (b"PK\x01\x02", 8)):
        packed[packed.index(header) + flags] |= 1
    monitor.add_file("2026-08-20T03:00:00Z_etcd.zip", bytes(packed), hours_ago=2)
    monitor.add_file(
        "edge-2026-08-20T11:00:00Z.snap.age", b"age-encryption.org/v1\n-> X25519 x\n" + bytes(400), hours_ago=1
    )
    monitor.scan()

    assert [file.fault for file in monitor.ledger.bad] == ["NO KEY", "NO KEY"]
    assert monitor.findings["watch.bad_files"] == Severity.WARNING


def test_denied_file_is_reported_and_read_after_access_is_granted(monitor: ExternalBackupMonitor) -> None:
    """If access to every file is denied, the entire scan fails."""
    denied = StoreDenied("permission denied", subject="rke2/etcd-2026-08-20.db", next_step="Grant read access.")
    monitor.add_file("a.db", hours_ago=2)
    monitor.external_store.fail("read", denied)
    monitor.scan()
    assert monitor.ledger is None

    monitor.scan()
    monitor.add_file("etcd-2026-08-20.db", hours_ago=1)
    monitor.external_store.fail("read", denied)
    monitor.scan(minutes_later=5)
    assert monitor.cataloged_files == ["a.db"]
    assert monitor.findings == {"watch.bad_files": Severity.WARNING}

    monitor.scan(minutes_later=5)
    assert monitor.cataloged_files == ["a.db", "etcd-2026-08-20.db"]
    assert monitor.findings == {}


@pytest.mark.parametrize(
    ("error", "operations"),
    [
        pytest.param(StoreError("the object is archived", next_step="Restore it."), ["read"], id="archive tier"),
        pytest.param(
            StoreError("the file system failed (EIO)", next_step="See dmesg."), ["read", "head"], id="failing disk"
        ),
        pytest.param(StoreUnreachable("the request timed out", next_step="Try again."), ["read"], id="timeout"),
        pytest.param(EtcdDrError("unexpected ValueError", next_step="Report it."), ["read"], id="unexpected error"),
        pytest.param(
            LocalStorageFull("36 MB free, a scratch copy needs 8000 MB", next_step="Free some space."),
            ["read"],
            id="full scratch disk",
        ),
    ],
)
def test_unreadable_file_is_reported_and_retried_without_stopping_the_scan(
    monitor: ExternalBackupMonitor, error: EtcdDrError, operations: list[str]
) -> None:
    monitor.add_file("etcd-2.db", hours_ago=1)
    monitor.add_file("etcd-1.db", hours_ago=2)
    for operation in operations:
        monitor.external_store.fail(operation, error)

    monitor.scan()
    finding = next(evaluate_external_files(monitor.ledger, last_good_at=NOON - 2 * HOUR))
    assert monitor.cataloged_files == ["etcd-1.db"]
    assert finding.severity == Severity.WARNING
    assert finding.next_step == error.next_step
    assert f"etcd-2.db: {error.message}" in finding.summary

    monitor.scan(minutes_later=5)
    assert monitor.cataloged_files == ["etcd-1.db", "etcd-2.db"]
    assert monitor.findings == {}


def test_objectives_and_report_use_the_time_each_backup_was_written(monitor: ExternalBackupMonitor) -> None:
    """The time of the scan is irrelevant, and files deleted by the other tool's retention do not create gaps."""
    monitor.restart(objectives=ObjectivesSection(rpo=13 * HOUR))
    written: list[str] = []
    for hours in (48, 36, 24):
        written.append(f"snapshot_{NOON - hours * HOUR:%Y-%m-%d_%H%M%S}.db")
        monitor.add_file(written[-1], hours_ago=hours)
    for run in range(16):
        monitor.scan(minutes_later=12 * 60 - 1)
        if run != 12:  # One run of the backup job fails.
            written.append(f"snapshot_{monitor.clock.now():%Y-%m-%d_%H%M%S}.db")
            monitor.add_file(written[-1], snapshot_bytes(100 + run))
            if len(written) > 4:
                monitor.delete_file(written[-5])
        monitor.scan(minutes_later=1)

    objectives = monitor.board.of("edge").objectives_report(monitor.clock.now())
    month = read_month(monitor.archive, Month(2026, 8))
    report = build_monthly_report(month, report_settings(monitor.target, month, is_configured=True))

    assert objectives.history.breaches == 1
    assert timedelta(hours=10) < objectives.history.missed < timedelta(hours=12)
    assert report.taken == 18
    assert report.verified == 18
    assert len(report.gaps) == 1
    assert report.since == NOON - 48 * HOUR
    assert timedelta(hours=10) < report.gaps[0].length < timedelta(hours=12)


def test_unreachable_store_is_reported_and_its_backups_stay_in_the_catalog(monitor: ExternalBackupMonitor) -> None:
    monitor.add_file("backup.db", hours_ago=1)
    monitor.scan()
    monitor.external_store.fail("list", StoreUnreachable("connection refused"), times=2)
    monitor.scan(minutes_later=5)
    assert monitor.findings == {"store.unreachable": Severity.WARNING}

    monitor.scan(minutes_later=5)
    assert monitor.cataloged_files == ["backup.db"]
    assert monitor.findings == {}


def test_deleting_an_external_snapshot_removes_only_its_records(monitor: ExternalBackupMonitor) -> None:
    """Scans also continue if the credentials do not allow deleting records."""
    for hour in (4, 3, 2):
        monitor.add_file(f"backup-{hour}.db", hours_ago=hour)
    monitor.scan()

    delete_snapshot(monitor.archive, monitor.catalog.snapshots[0], monitor.catalog, force=False)
    monitor.scan(minutes_later=5)
    assert "rke2/backup-4.db" in monitor.external_store.keys
    assert monitor.cataloged_files == ["backup-3.db", "backup-2.db"]

    monitor.result_store.fail("delete", StoreDenied("not allowed"), times=9)
    monitor.delete_file("backup-3.db")
    monitor.add_file("backup-1.db", PLAIN, hours_ago=1)  # A newer file is accepted even if its revision is lower.
    monitor.scan(minutes_later=5)
    assert monitor.cataloged_files == ["backup-2.db", "backup-1.db"]
    assert set(monitor.read_counts.values()) == {1}
