"""Cleanup of scratch files and directories, even after a crash, and atomic creation of output files."""

from __future__ import annotations

import contextlib
import errno
import os
import stat
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from etcd_dr import linux
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.scratch import DirectoryScratch, LocalScratchDirectories, MemoryScratch
from etcd_dr.errors import FileExists, FileUnreadable, LocalStorageFull, UsageError
from etcd_dr.ports.files import ScratchSpace
from fakes.local_files import FakeScratch

SPACES: dict[str, Callable[[Path], ScratchSpace]] = {
    "fake": FakeScratch,
    "directory": DirectoryScratch,
    "memory": lambda _: MemoryScratch(limit_bytes=1 << 20),
}


@pytest.fixture(params=SPACES)
def space(request: pytest.FixtureRequest, tmp_path: Path) -> ScratchSpace:
    return SPACES[request.param](tmp_path)


def test_appended_data_is_immediately_readable_by_offset_or_path(space: ScratchSpace) -> None:
    """Scratch files are independent of each other, and a sweep can run at any time."""
    with space.create(expected_bytes=10) as scratch, space.create(expected_bytes=1) as other:
        scratch.append(b"hello ")
        other.append(b"2")
        assert space.sweep() == ()
        scratch.append(bytearray(b"world"))

        assert [scratch.read_at(*byte_range) for byte_range in ((0, 5), (6, 100), (11, 100))] == [
            b"hello",
            b"world",
            b"",
        ]
        assert scratch.path.read_bytes() == b"hello world"
        assert other.read_at(0, 9) == b"2"


def test_scratch_file_is_deleted_after_an_error(space: ScratchSpace) -> None:
    with contextlib.suppress(ValueError), space.create(expected_bytes=10) as scratch:
        path = scratch.path
        raise ValueError("went wrong")

    assert not path.exists()


def test_scratch_space_is_private_and_is_not_swept_while_in_use(tmp_path: Path) -> None:
    with (
        DirectoryScratch(tmp_path).create(expected_bytes=1) as file,
        LocalScratchDirectories(tmp_path).open(expected_bytes=1) as directory,
    ):
        assert LocalScratchDirectories(tmp_path).sweep() == ()
        assert [stat.S_IMODE(path.stat().st_mode) for path in (file.path, directory)] == [0o600, 0o700]


def create_scratch_file(parent: Path, size_bytes: int) -> None:
    with DirectoryScratch(parent).create(expected_bytes=size_bytes):
        pass


def create_scratch_directory(parent: Path, size_bytes: int) -> None:
    with LocalScratchDirectories(parent).open(expected_bytes=size_bytes):
        pass


@pytest.mark.parametrize("create", [create_scratch_file, create_scratch_directory])
def test_reports_insufficient_disk_space_before_writing(tmp_path: Path, create: Callable[[Path, int], None]) -> None:
    with pytest.raises(LocalStorageFull) as raised:
        create(tmp_path, 1 << 60)

    assert raised.value.context["needed_bytes"] > 1 << 60 > raised.value.context["free_bytes"]
    assert "scratch_dir" in raised.value.next_step
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("create", [create_scratch_file, create_scratch_directory])
def test_reports_a_missing_scratch_directory(tmp_path: Path, create: Callable[[Path, int], None]) -> None:
    """An unmounted volume must not be treated as an empty directory."""
    with pytest.raises(FileUnreadable):
        create(tmp_path / "missing", 1)
    with pytest.raises(FileUnreadable):
        DirectoryScratch(tmp_path / "missing").sweep()

    assert list(tmp_path.iterdir()) == []


HOLD_SCRATCH_SCRIPT = """
import sys, pathlib, etcd_dr.adapters.scratch as files
parent = pathlib.Path(sys.argv[1])
with files.DirectoryScratch(parent).create(expected_bytes=1) as file:
    with files.LocalScratchDirectories(parent).open(expected_bytes=1) as directory:
        (directory / "database").touch()
        print(file.path.name, directory.name, flush=True)
        sys.stdin.read()
"""


def test_sweep_removes_only_the_scratch_space_of_a_killed_process(tmp_path: Path) -> None:
    """The lock is released when the process exits. The parent is often /tmp, so the sweep must not follow symlinks."""
    for name in (
        "etcd-dr-scratch-",
        "etcd-dr-scratch-0123456789abcdeg",
        "my-etcd-dr-scratch-0123456789abcdef",
        "victim",
    ):
        (tmp_path / name).touch()
    (tmp_path / "etcd-dr-scratch-0123456789abcdef").symlink_to(tmp_path / "victim")
    (tmp_path / "etcd-dr-room-unrelated").mkdir()
    unrelated = set(tmp_path.iterdir())
    sweepers = (DirectoryScratch(tmp_path), LocalScratchDirectories(tmp_path))
    with subprocess.Popen(
        [sys.executable, "-c", HOLD_SCRATCH_SCRIPT, tmp_path], stdout=subprocess.PIPE, stdin=subprocess.PIPE
    ) as child:
        file, directory = child.stdout.readline().decode().split()
        assert [sweeper.sweep() for sweeper in sweepers] == [(), ()]
        child.kill()

    assert [sweeper.sweep() for sweeper in sweepers] == [(file,), (directory,)]
    assert set(tmp_path.iterdir()) == unrelated


def test_memory_scratch_enforces_its_limit() -> None:
    space = MemoryScratch(limit_bytes=100)
    with pytest.raises(LocalStorageFull, match="too large to keep in memory"), space.create(expected_bytes=101):
        pass


def test_reports_a_disk_that_fills_up_during_use(tmp_path: Path) -> None:
    """Other processes can use up the space after the initial check. Unrelated errors propagate unchanged."""
    directories = LocalScratchDirectories(tmp_path)

    for number, expected in ((errno.ENOSPC, LocalStorageFull), (errno.ECONNRESET, ConnectionResetError)):
        with pytest.raises(expected), directories.open(expected_bytes=1) as directory:  # noqa: PT012
            (directory / "a" / "b").mkdir(parents=True)
            raise OSError(number, os.strerror(number))

    assert list(tmp_path.iterdir()) == []


def test_creating_a_directory_survives_a_concurrent_sweep(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A drill sweeps when it starts, possibly just as a snapshot creates the directory for another drill."""
    real_mkdir = os.mkdir
    swept = list[tuple[str, ...]]()

    def mkdir_then_sweep(path: Path, mode: int = 0o777) -> None:
        real_mkdir(path, mode)
        if not swept:
            swept.append(LocalScratchDirectories(tmp_path).sweep())

    monkeypatch.setattr(os, "mkdir", mkdir_then_sweep)

    with LocalScratchDirectories(tmp_path).open(expected_bytes=1) as directory:
        assert directory.is_dir()

    assert len(swept[0]) == 1


def test_sweeps_leftovers_if_the_disk_is_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Creating a scratch file for a snapshot also removes the directory of a killed drill."""
    leftover = tmp_path / f"etcd-dr-room-{'0' * 16}"
    leftover.mkdir()
    real = os.statvfs

    def statvfs(parent: Path) -> SimpleNamespace:
        usage = real(parent)
        free = 0 if leftover.exists() else usage.f_blocks
        return SimpleNamespace(f_bavail=free, f_blocks=usage.f_blocks, f_frsize=usage.f_frsize)

    monkeypatch.setattr(os, "statvfs", statvfs)

    with DirectoryScratch(tmp_path).create(expected_bytes=1):
        assert not leftover.exists()


def test_added_file_survives_the_deletion_of_its_source(tmp_path: Path) -> None:
    """The file is hard-linked if possible. An in-memory file is copied with mode 0600."""
    directories = LocalScratchDirectories(tmp_path / "directories")
    (tmp_path / "directories").mkdir()
    plain = tmp_path / "plain"
    plain.write_bytes(b"database")
    memory = linux.memfd_create("scratch")
    os.write(memory, b"in memory")
    with directories.open(expected_bytes=1) as directory, directories.open(expected_bytes=1) as other:
        linked = directories.add_file(directory, plain)
        copied = directories.add_file(other, Path(f"/proc/self/fd/{memory}"))
        plain.unlink()
        os.close(memory)

        assert linked.read_bytes() == b"database"
        assert copied.read_bytes() == b"in memory"
        assert stat.S_IMODE(copied.stat().st_mode) == 0o600


def no_hard_links(_part: Path, _destination: Path) -> None:
    raise OSError(errno.EPERM, "Operation not permitted")


@pytest.mark.parametrize(
    "files",
    [
        pytest.param(AtomicFileSink(), id="with hard links"),
        pytest.param(AtomicFileSink(link=no_hard_links), id="without hard links, as on FAT"),
    ],
)
def test_commit_is_atomic_and_does_not_overwrite_a_concurrent_file(files: AtomicFileSink, tmp_path: Path) -> None:
    target = tmp_path / "snapshot.db"
    first, second = (files.begin_file(target, overwrite=False) for _ in range(2))
    first.write(b"hello ")
    first.write(memoryview(b"world"))
    second.write(b"another")
    assert not target.exists()

    first.commit()
    with pytest.raises(FileExists):
        second.commit()
    second.abort()
    second.abort()

    assert list(tmp_path.iterdir()) == [target]
    assert target.read_bytes() == b"hello world"
    assert stat.S_IMODE(target.stat().st_mode) == 0o600


@pytest.mark.parametrize(
    ("name", "size_bytes", "error"),
    [
        pytest.param("missing/x.db", 0, UsageError, id="missing parent"),
        pytest.param(".", 0, UsageError, id="directory"),
        pytest.param("huge.db", 1 << 60, LocalStorageFull, id="insufficient disk space"),
    ],
)
def test_rejects_an_unusable_destination(tmp_path: Path, name: str, size_bytes: int, error: type[Exception]) -> None:
    with pytest.raises(error):
        AtomicFileSink().begin_file(tmp_path / name, overwrite=True, expected_bytes=size_bytes)

    assert list(tmp_path.iterdir()) == []
