"""`watch` classifies files by content, and evaluates or counts every file."""

from __future__ import annotations

import bz2
import gzip
import json
import lzma
import random
import time
from pathlib import Path
from typing import Any

import pytest
import zstandard

from etcd_dr.config.cluster import ExternalBackupsSection
from etcd_dr.errors import StoreError
from fakes.backup_files import flip_bit, snapshot_bytes, tar_archive, zip_archive
from scenarios.external_backups import HOUR_SECONDS, BackupDirectory, ExternalBackupMonitor

SNAPSHOT = snapshot_bytes(300)
DAMAGED = flip_bit(SNAPSHOT, len(SNAPSHOT) // 2)
CERTIFICATE = b"-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n"
PKI = {"pki/ca.crt": CERTIFICATE, "pki/etcd/ca.crt": CERTIFICATE}
ERROR = b"Error: context deadline exceeded\n"
NOISE = random.Random(0).randbytes(300_000)
ENCRYPTED = b"age-encryption.org/v1\n-> X25519 x\n" + bytes(400)


def truncated(body: bytes) -> bytes:
    return body[: len(body) * 3 // 4]


@pytest.fixture
def monitor(tmp_path: Path) -> ExternalBackupMonitor:
    return ExternalBackupMonitor(tmp_path)


@pytest.fixture
def backups(tmp_path: Path) -> BackupDirectory:
    """A directory with one good backup that is two hours old."""
    backups = BackupDirectory(tmp_path)
    add_file(backups, "prod-1.tar.gz", gzip.compress(tar_archive({"etcd.db": SNAPSHOT, **PKI})), hours_ago=2)
    return backups


def add_file(backups: BackupDirectory, name: str, body: bytes, *, hours_ago: int = 1) -> None:
    backups.write(name, body, modified_at=int(time.time()) - hours_ago * HOUR_SECONDS)


def watch(backups: BackupDirectory, *options: str) -> dict[str, Any]:
    document: dict[str, Any] = backups.cli("watch", backups.path, *options, "-o", "json").document
    return document


def skipped_count(document: dict[str, Any]) -> int:
    return sum(category["files"] for category in document["passed_over"])


FAILED_BACKUPS = {
    "before-upgrade.db": DAMAGED,
    "before-upgrade": DAMAGED,
    "disk.img": DAMAGED,
    "job.log": truncated(SNAPSHOT),
    "download.part": truncated(SNAPSHOT),
    "gzip.tmp": truncated(gzip.compress(SNAPSHOT)),
    "gzip-checksum.tmp": flip_bit(gzip.compress(SNAPSHOT), -6),
    "zstd.tmp": zstandard.compress(DAMAGED),
    "xz.tmp": truncated(lzma.compress(SNAPSHOT, preset=0)),
    "zip.tmp": truncated(zip_archive({"data": SNAPSHOT})),
    "zip-data.tmp": flip_bit(zip_archive({"data": SNAPSHOT}), 1000),
    "tar.tmp": truncated(tar_archive({"data": SNAPSHOT})),
    "pki.tgz": gzip.compress(tar_archive({"noise": NOISE, "data": SNAPSHOT}))[:-300],
    "nested.tmp": tar_archive({**PKI, "data.gz": gzip.compress(DAMAGED)}),
    "hidden-backup.tar": tar_archive({"old.db": SNAPSHOT, "new.db.age": ENCRYPTED}),
    "truncated.zst": truncated(zstandard.compress(SNAPSHOT)),
    "truncated.bz2": truncated(bz2.compress(SNAPSHOT)),
    "fri.db": ERROR,
    "sat.db": b"",
    "sun.db": b"any text\n",
    "mon.db.gz": gzip.compress(b""),
    "tue.snap": bytes(8192),
    "etcd-manual": ERROR,
    "etcd-manual.zip": zip_archive({"snapshot.db": b"", **PKI}),
    "manual.tar.gz": b"",
    "manual.db.age": ENCRYPTED,
    "prod-2.tar.gz": gzip.compress(tar_archive(PKI)),
}


@pytest.mark.parametrize("name", FAILED_BACKUPS)
def test_failed_backup_is_reported(backups: BackupDirectory, name: str) -> None:
    add_file(backups, name, FAILED_BACKUPS[name])

    document = watch(backups)

    assert [(file["name"], file["is_good"]) for file in document["files"]] == [(name, False), ("prod-1.tar.gz", True)]
    assert document["exit_status"] == 1
    assert skipped_count(document) == 0


UNRELATED_FILES = {
    "etcd-pki-20260820.tar.gz": gzip.compress(tar_archive(PKI)),
    "etcd-kubernetes.tar.gz": gzip.compress(tar_archive({"noise": NOISE, **PKI})),
    "backup-extras.zip": zip_archive(PKI),
    "backup-extras.tar.zst": zstandard.compress(tar_archive({"ca.crt": CERTIFICATE})),
    "etcd-certs.tar.gz.age": ENCRYPTED,
    "etcd-ca": CERTIFICATE,
    "etcd-client.p12": NOISE[:2000],
    "etcd-backup.lock": b"",
    "etcd-backup-lock": b"",
    "etcd-backup.flock": b"",
    "etcd.db.lock": b"4711\n",
    "backup.pid": b"4711\n",
    "backup.done": b"",
    "last-backup": b"2026-08-20\n",
    "etcd.db.sha256": b"0" * 64 + b"  etcd.db\n",
    "etcd.db.b2": b"0" * 128 + b"  etcd.db\n",
    "etcd-backup.log": ERROR,
    "etcd-backup.log.2.gz": gzip.compress(ERROR),
    "etcd-backup.err": b"",
    "etcd-backup": b"#!/bin/sh\netcdctl snapshot save x || echo failed\n",
    "etcdctl": b"\x7fELF" + NOISE,
    "grafana.db": b"SQLite format 3\0" + bytes(4080),
    "postgres.gz": gzip.compress(NOISE),
    "notes": b"",
}


@pytest.mark.parametrize("name", UNRELATED_FILES)
def test_unrelated_file_is_counted_as_skipped(backups: BackupDirectory, name: str) -> None:
    add_file(backups, name, UNRELATED_FILES[name])

    document = watch(backups)

    assert document["exit_status"] == 0
    assert [file["name"] for file in document["files"]] == ["prod-1.tar.gz"]
    assert [file["name"] for file in document["skipped"]] == [name]
    assert skipped_count(document) == 1


def test_text_output_names_skipped_files(backups: BackupDirectory) -> None:
    add_file(backups, "etcd-pki.zip", zip_archive(PKI))

    assert "skipped 1 file: archives without an etcd database (etcd-pki.zip)" in backups.cli("watch", backups.path).out


@pytest.mark.parametrize("name", ["etcd.img", "latest.tmp", "data.json"])
def test_intact_database_is_a_good_backup_under_any_name(tmp_path: Path, name: str) -> None:
    backups = BackupDirectory(tmp_path)
    add_file(backups, name, SNAPSHOT)

    assert [file["is_good"] for file in watch(backups)["files"]] == [True]


def test_damaged_files_are_reported_without_any_good_backup(tmp_path: Path) -> None:
    backups = BackupDirectory(tmp_path)
    add_file(backups, "mon", DAMAGED, hours_ago=2)
    add_file(backups, "tue", ERROR)

    document = watch(backups)

    assert [file["name"] for file in document["files"]] == ["tue", "mon"]
    assert document["severity"] == "critical"


def test_encrypted_files_without_any_other_backup_are_unknown(tmp_path: Path) -> None:
    backups = BackupDirectory(tmp_path)
    add_file(backups, "prod.age", ENCRYPTED)

    assert watch(backups)["severity"] == "unknown"


def test_skipped_files_do_not_use_up_the_read_limit(tmp_path: Path) -> None:
    backups = BackupDirectory(tmp_path)
    for number in range(1, 6):
        add_file(backups, f"etcd-{number}.db", snapshot_bytes(60 - number), hours_ago=10 + number)
        add_file(backups, f"etcd-pki-{number}.zip", zip_archive(PKI), hours_ago=number)
        add_file(backups, f"etcd-{number}.log", ERROR, hours_ago=number)

    document = watch(backups, "--limit", "2")

    assert [file["name"] for file in document["files"]] == ["etcd-1.db", "etcd-2.db"]
    assert skipped_count(document) == 10
    assert document["not_read"] == 3


def test_many_unrelated_files_are_counted_and_read_at_most_once(monitor: ExternalBackupMonitor) -> None:
    monitor.restart(external_backups=ExternalBackupsSection(store="rke2-backups", limit=2))
    monitor.add_file("etcd.db", hours_ago=1)
    for number in range(120):
        monitor.add_file(f"orders/{number}", b"order", hours_ago=1)
        monitor.add_file(f"job-{number}.log", b"started", hours_ago=1)

    for _ in range(3):
        monitor.scan(minutes_later=5)

    assert monitor.cataloged_files == ["etcd.db"]
    assert sum(monitor.ledger.passed_over.values()) + monitor.ledger.beyond_limit == 240
    assert set(monitor.read_counts.values()) == {1}
    assert len(monitor.read_counts) < 240


def test_file_with_an_ordinary_name_is_read_again_after_a_store_error(monitor: ExternalBackupMonitor) -> None:
    monitor.add_file("etcd-1.db", hours_ago=2)
    monitor.scan()
    monitor.add_file("before-upgrade", hours_ago=1)
    monitor.external_store.fail("read", StoreError("the file system failed (EIO)"))
    monitor.scan(minutes_later=5)
    assert [file.name for file in monitor.ledger.skipped] == ["before-upgrade"]

    monitor.scan(minutes_later=5)

    assert monitor.cataloged_files == ["etcd-1.db", "before-upgrade"]


def test_classification_of_an_earlier_release_is_replaced(monitor: ExternalBackupMonitor) -> None:
    monitor.add_file("prod-1.db", hours_ago=3)
    monitor.add_file("before-upgrade.db", DAMAGED, hours_ago=2)
    monitor.add_file("etcd-pki.tar.gz", gzip.compress(tar_archive(PKI)), hours_ago=1)
    monitor.scan()
    key = monitor.layout.root + "watched.json"
    ledger = json.loads(monitor.result_store.body(key))
    for record in ledger["bad"]:
        del record["content"]
        record["is_backup"] = record["name"].startswith("etcd")
    monitor.result_store.add_object(key, json.dumps(ledger).encode())

    monitor.restart()
    monitor.scan(minutes_later=5)

    assert [file.name for file in monitor.ledger.failed_backups] == ["before-upgrade.db"]
    assert [file.name for file in monitor.ledger.skipped] == ["etcd-pki.tar.gz"]


def test_hidden_files_and_symbolic_links_are_counted(backups: BackupDirectory) -> None:
    add_file(backups, ".backup.lock", b"4711\n")
    (backups.path / "latest.tar.gz").symlink_to("prod-1.tar.gz")

    result = backups.cli("watch", backups.path, "-o", "json")

    assert result.status == 0
    assert result.document["passed_over"] == [{"what": "hidden files and symbolic links", "files": 2}]
