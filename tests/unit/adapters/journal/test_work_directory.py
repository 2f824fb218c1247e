"""The work directory of a recovery is private, locked by one process, and rejects paths outside of it."""

from __future__ import annotations

import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from etcd_dr.adapters.journal import LocalWorkDirectories
from etcd_dr.domain.digest import Digest
from etcd_dr.errors import Busy, FileUnreadable, UsageError
from etcd_dr.ports.files import Workspace, atomic_file

RECOVERY_ID = "20260820T030000Z-000000000001"


@pytest.fixture
def directories(tmp_path: Path) -> LocalWorkDirectories:
    return LocalWorkDirectories(tmp_path / "recoveries")


@pytest.fixture
def workspace(directories: LocalWorkDirectories) -> Iterator[Workspace]:
    with directories.acquire(RECOVERY_ID) as acquired:
        yield acquired


def test_each_recovery_has_its_own_exclusively_locked_directory(directories: LocalWorkDirectories) -> None:
    with directories.acquire(RECOVERY_ID), pytest.raises(Busy), directories.acquire(RECOVERY_ID):
        pass
    with directories.acquire(RECOVERY_ID) as first, directories.acquire(RECOVERY_ID + "b") as second:
        assert first.directory != second.directory


def test_rejects_path_traversal_in_ids_and_file_names(directories: LocalWorkDirectories, workspace: Workspace) -> None:
    for recovery_id in ("..", "a/b", ""):
        with pytest.raises(UsageError), directories.acquire(recovery_id):
            pass
    with pytest.raises(UsageError):
        workspace.path("built", "../../../elsewhere")


def test_measures_compares_and_modifies_files(workspace: Workspace) -> None:
    first, second, missing = (workspace.path("source", name) for name in ("one", "other", "missing"))
    first.write_bytes(b"a" * 3_000_000)
    second.write_bytes(b"a" * 2_999_999)

    assert not workspace.have_same_contents(first, second)
    workspace.append(second, b"a")
    assert workspace.have_same_contents(first, second) is True
    assert workspace.have_same_contents(first, missing) is False
    assert workspace.size_bytes(first) == 3_000_000
    assert workspace.size_bytes(missing) is None
    assert workspace.digest(missing) is None
    assert workspace.digest(first) == workspace.digest(second) != Digest(hex="0" * 64)
    assert workspace.read_head(first, limit_bytes=3) == b"aaa"
    workspace.replace(first, b"01", at=3, size_bytes=8)
    assert first.read_bytes() == b"aaa01aaa"


def test_download_also_writes_the_early_copies(workspace: Workspace) -> None:
    """A copy that cannot be written is skipped, and a copy from an earlier run is overwritten."""
    file, copy, stale = (workspace.path("source", name) for name in ("file", "copy", "stale"))
    stale.write_bytes(b"of an earlier run")
    copies = [file.parent / "missing" / "copy", copy, stale]

    with workspace.open_download(early_copies=copies) as files, atomic_file(files, file) as part:
        part.write(b"fetched")

    assert {path.name: path.read_bytes() for path in file.parent.iterdir()} == dict.fromkeys(
        ("file", "copy", "stale"), b"fetched"
    )
    assert stat.S_IMODE(copy.stat().st_mode) == 0o600


def test_directories_are_private_and_discarded_recursively(workspace: Workspace, tmp_path: Path) -> None:
    workspace.path("built", "m1", "member", "db").write_bytes(b"x")
    assert {stat.S_IMODE(path.stat().st_mode) for path in (tmp_path / "recoveries").rglob("*") if path.is_dir()} == {
        0o700
    }

    workspace.discard(workspace.path("built"))
    workspace.discard(workspace.path("built"))

    assert workspace.names(workspace.path("built")) == ()
    assert workspace.names(workspace.directory) == (".held",)


def test_reports_a_state_directory_that_is_a_file(directories: LocalWorkDirectories, tmp_path: Path) -> None:
    (tmp_path / "recoveries").write_bytes(b"")

    with pytest.raises(FileUnreadable) as raised, directories.acquire(RECOVERY_ID):
        pass

    assert str(tmp_path / "recoveries") in raised.value.subject


@pytest.mark.parametrize(("has_journal", "remaining"), [(False, []), (True, [RECOVERY_ID, "journal.jsonl"])])
def test_discarding_a_work_directory_keeps_only_the_journal(
    directories: LocalWorkDirectories, tmp_path: Path, has_journal: bool, remaining: list[str]
) -> None:
    with directories.acquire(RECOVERY_ID) as workspace:
        workspace.path("db").write_bytes(b"x")
    if has_journal:
        (workspace.directory.parent / "journal.jsonl").touch()

    directories.discard(RECOVERY_ID)
    directories.discard(RECOVERY_ID)

    assert [path.name for path in sorted((tmp_path / "recoveries").rglob("*"))] == remaining


def test_counts_the_blocks_of_a_hard_linked_file_once(workspace: Workspace) -> None:
    directory = workspace.directory / "data"
    directory.mkdir()
    (directory / "db").write_bytes(b"x" * 10_000)
    (directory / "link").hardlink_to(directory / "db")

    assert workspace.allocated_bytes(directory) == 512 * (directory / "db").stat().st_blocks
