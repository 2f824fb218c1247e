"""`snapshot status` and `watch` warn about intact snapshots that etcdutl rejects, and explain ignored newer files."""

from __future__ import annotations

import gzip
import subprocess
import time
from pathlib import Path

import pytest

from fakes.backup_files import flip_bit, snapshot_bytes, tar_archive, zip_archive
from scenarios.external_backups import HOUR_SECONDS, BackupDirectory

SNAPSHOT = snapshot_bytes()
PADDED = SNAPSHOT + bytes(512)
PADDED_FILES = {
    "newline.db": SNAPSHOT + b"\n",
    "it's a block.db": PADDED,
    "message first.db": b'Defaulted container "etcd"\n' + PADDED,
    "compressed.db.gz": gzip.compress(PADDED),
    "archive.tar.gz": gzip.compress(tar_archive({"README": b"nightly\n", "etcd.db": PADDED})),
}


def hours_ago(hours: int) -> int:
    return int(time.time()) - hours * HOUR_SECONDS


@pytest.mark.parametrize("name", PADDED_FILES)
def test_status_gives_a_command_that_writes_a_private_clean_copy(tmp_path: Path, name: str) -> None:
    backups = BackupDirectory(tmp_path)
    path = backups.write(name, PADDED_FILES[name])

    result = backups.cli("snapshot", "status", path, "-o", "json")

    assert result.status == 0
    assert result.document["is_intact"] is True
    assert result.document["is_restorable"] is False
    [warning] = result.document["warnings"]
    assert warning["command"] in backups.cli("snapshot", "status", path).out
    subprocess.run(["/bin/sh", "-c", warning["command"]], cwd=tmp_path, check=True)
    [copy] = tmp_path.glob("*.clean.db")
    assert copy.read_bytes() == SNAPSHOT
    assert copy.stat().st_mode & 0o777 == 0o600


def test_command_for_a_zip_archive_starts_from_the_extracted_file(tmp_path: Path) -> None:
    backups = BackupDirectory(tmp_path)
    path = backups.write("etcd.zip", zip_archive({"etcd.db": PADDED}))

    [warning] = backups.cli("snapshot", "status", path, "-o", "json").document["warnings"]

    assert f"head -c {len(SNAPSHOT)} < UNPACKED_FILE" in warning["command"]


@pytest.mark.parametrize(
    "body", [SNAPSHOT, gzip.compress(SNAPSHOT) + b"\n", flip_bit(PADDED, 20_000)], ids=["clean", "gzip", "damaged"]
)
def test_status_does_not_warn_if_a_clean_copy_would_not_help(tmp_path: Path, body: bytes) -> None:
    backups = BackupDirectory(tmp_path)

    assert backups.cli("snapshot", "status", backups.write("etcd.db", body), "-o", "json").document["warnings"] == []


def test_watch_warns_if_the_newest_good_backup_is_padded(tmp_path: Path) -> None:
    backups = BackupDirectory(tmp_path)
    backups.write("etcd.db", PADDED, modified_at=hours_ago(1))

    document = backups.cli("watch", backups.path, "-o", "json").document

    [finding] = document["findings"]
    [file] = document["files"]
    assert finding["code"] == "watch.padded"
    assert finding["severity"] == "warning"
    assert file["is_good"] is True
    command = file["warnings"][0]["command"]
    assert command in finding["next_step"]
    subprocess.run(["/bin/sh", "-c", command], cwd=tmp_path, check=True)
    assert (tmp_path / "etcd.clean.db").read_bytes() == SNAPSHOT


def test_older_padded_backup_is_only_noted(tmp_path: Path) -> None:
    backups = BackupDirectory(tmp_path)
    backups.write("old.db", PADDED, modified_at=hours_ago(2))
    backups.write("new.db", snapshot_bytes(60), modified_at=hours_ago(1))

    document = backups.cli("watch", backups.path, "-o", "json").document

    assert [(finding["code"], finding["severity"]) for finding in document["findings"]] == [("watch.padded", "info")]


def test_watch_explains_why_a_newer_file_with_a_lower_revision_is_not_used(tmp_path: Path) -> None:
    backups = BackupDirectory(tmp_path)
    backups.write(f"etcd-{hours_ago(4)}.db", snapshot_bytes(80), modified_at=hours_ago(4))
    backups.write("copy.db", snapshot_bytes(70), modified_at=hours_ago(3))

    document = backups.cli("watch", backups.path, "-o", "json").document

    assert "is 4 h " in document["summary"]
    [finding] = document["findings"]
    assert finding["code"] == "watch.newer_file_not_used"
    assert finding["evidence"]["newest"] == "copy.db"
    assert "revision (71)" in finding["summary"]


def test_watch_explains_why_a_backup_of_an_emptied_cluster_is_not_used(tmp_path: Path) -> None:
    backups = BackupDirectory(tmp_path)
    backups.write(f"etcd-{hours_ago(4)}.db", snapshot_bytes(300), modified_at=hours_ago(4))
    backups.write(f"etcd-{hours_ago(3)}.db", snapshot_bytes(2), modified_at=hours_ago(3))

    document = backups.cli("watch", backups.path, "-o", "json").document

    assert "is 4 h " in document["summary"]
    assert [finding["code"] for finding in document["findings"]] == ["watch.newer_file_not_used"]
