"""The layout, permissions and durability of the files in a recovery's state directory."""

from __future__ import annotations

import os
import stat
from pathlib import Path
from unittest.mock import patch

import pytest

from builders.recovery import make_empty_plan
from etcd_dr.adapters.journal import DirectoryJournal, LocalWorkDirectories, LocalWorkDirectory
from etcd_dr.errors import FileUnreadable, UsageError
from etcd_dr.ports.files import atomic_file

ID = "20260820T030000Z-000000000001"


@pytest.fixture
def workspace(tmp_path: Path) -> LocalWorkDirectory:
    return LocalWorkDirectory(tmp_path)


@pytest.fixture
def database(workspace: LocalWorkDirectory) -> Path:
    path = workspace.path("db")
    path.write_bytes(b"data")
    return path


@pytest.fixture
def synced_contents(database: Path, monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The contents of `database` at each fsync call."""
    contents: list[bytes] = []
    monkeypatch.setattr(os, "fsync", lambda _descriptor: contents.append(database.read_bytes()))
    return contents


def test_lists_only_directories_with_a_valid_id_and_a_plan(tmp_path: Path) -> None:
    journal = DirectoryJournal(tmp_path)
    journal.create(make_empty_plan(ID))
    (tmp_path / "without-plan").mkdir()
    (tmp_path / f"{ID}.bak").mkdir()
    (tmp_path / f"{ID}.bak" / "plan.json").touch()

    assert journal.recovery_ids() == [ID]


def test_writing_a_report_creates_the_recovery_directory(tmp_path: Path) -> None:
    DirectoryJournal(tmp_path).put_report(ID, "report.md", b"report")

    assert (tmp_path / ID / "report.md").read_bytes() == b"report"


@pytest.mark.parametrize(("recovery_id", "name"), [("x" * 200, "report.md"), (ID, "x" * 200)], ids=["ID", "report"])
def test_truncates_a_long_invalid_name_in_the_error(tmp_path: Path, recovery_id: str, name: str) -> None:
    with pytest.raises(UsageError) as raised:
        DirectoryJournal(tmp_path).put_report(recovery_id, name, b"report")

    assert raised.value.subject == "x" * 80


def test_the_lock_file_is_private(tmp_path: Path) -> None:
    with LocalWorkDirectories(tmp_path).acquire(ID) as workspace:
        assert stat.S_IMODE(workspace.path(".held").stat().st_mode) == 0o600


def test_syncs_appended_data(workspace: LocalWorkDirectory, database: Path, synced_contents: list[bytes]) -> None:
    workspace.append(database, b"base")

    assert synced_contents == [b"database"]


def test_syncs_replaced_data(workspace: LocalWorkDirectory, database: Path, synced_contents: list[bytes]) -> None:
    workspace.replace(database, b"o", at=1, size_bytes=3)

    assert synced_contents == [b"dot"]


def test_does_not_sync_a_download(workspace: LocalWorkDirectory) -> None:
    path = workspace.path("download")

    with patch("os.fsync") as fsync, workspace.open_download(early_copies=()) as sink, atomic_file(sink, path) as file:
        file.write(b"data")

    assert path.read_bytes() == b"data"
    fsync.assert_not_called()


def test_compares_hard_links_without_reading_them(workspace: LocalWorkDirectory, database: Path) -> None:
    link = workspace.path("link")
    link.hardlink_to(database)

    with patch.object(Path, "open", side_effect=AssertionError("the file was opened")):
        assert workspace.have_same_contents(database, link)


def test_discards_a_single_file(workspace: LocalWorkDirectory, database: Path) -> None:
    workspace.discard(database)

    assert not database.exists()


def test_reports_free_space_for_a_directory_that_does_not_exist_yet(tmp_path: Path) -> None:
    assert LocalWorkDirectories(tmp_path / "state" / "recoveries").disk_space().free_bytes > 0


def test_rejects_a_state_directory_under_a_file(database: Path) -> None:
    with pytest.raises(FileUnreadable, match="not a writable directory") as raised:
        LocalWorkDirectories(database / "state").disk_space()

    assert raised.value.subject == str(database)


@pytest.mark.parametrize("denied", [os.W_OK, os.X_OK], ids=["write", "search"])
def test_rejects_a_state_directory_with_a_missing_permission(tmp_path: Path, denied: int) -> None:
    # chmod would have no effect if the tests run as root.
    with patch("os.access", lambda _path, mode: not mode & denied), pytest.raises(FileUnreadable):
        LocalWorkDirectories(tmp_path).disk_space()
