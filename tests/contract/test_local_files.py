"""Cleanup of scratch files and directories, even after a crash, and atomic creation of output files."""

from __future__ import annotations

import contextlib
import errno
import os
import signal
import stat
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from etcd_dr import linux
from etcd_dr.adapters.journal import LocalWorkDirectories
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.adapters.processes import command_line, command_lines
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
    """Scratch files are independent of each other."""
    with space.create(expected_bytes=10) as scratch, space.create(expected_bytes=1) as other:
        scratch.append(b"hello ")
        other.append(b"2")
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
        create_scratch_file(tmp_path, 1)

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

    assert list(tmp_path.iterdir()) == []


RECOVERY_ID = "20260820T040100Z-000000000001"
IMPORTS = """
import contextlib, os, pathlib, sys
from etcd_dr.adapters import journal, local_files, scratch, temporary_stores
parent = pathlib.Path(sys.argv[1])
stack = contextlib.ExitStack()
enter = stack.enter_context
"""
SCRATCH_FILE = "enter(scratch.DirectoryScratch(parent).create(expected_bytes=1)).append(b'secret')"
PARTIAL_FILE = "part = local_files.AtomicFileSink().begin_file(parent / 'db', overwrite=False); part.write(b'secret')"
DIRECTORY = "(enter(scratch.LocalScratchDirectories(parent).open(expected_bytes=1)) / 'db').touch()"
WORKSPACE = f"""
workspaces = journal.LocalWorkDirectories(parent)
discard = workspaces.discard_later({RECOVERY_ID!r})
enter(workspaces.acquire({RECOVERY_ID!r})).path('source', 'snapshot.db').touch()
"""
IMPORTED_BACKUP = """
stores = temporary_stores.TemporaryStoreDirectories(parent)
(stores.rename(enter(stores.create()), 'snapshot-1') / 'data').touch()
enter(stores.guard('snapshot-1', recoveries=parent))
"""
AS_ON_NFS = "os.O_TMPFILE = os.O_DIRECTORY\n"


@contextlib.contextmanager
def run_until_killed(code: str, parent: Path) -> Iterator[None]:
    """Run `code` in a new process group. After the block, kill the group, and wait for its reapers."""
    script = f"{IMPORTS}{code}\nprint(flush=True); sys.stdin.read()"
    with subprocess.Popen(
        [sys.executable, "-c", script, parent], stdout=subprocess.PIPE, stdin=subprocess.PIPE, start_new_session=True
    ) as child:
        assert child.stdout.readline()
        reapers = [pid for pid, command in command_lines() if command[0] == "/bin/sh" and str(parent) in str(command)]
        yield
        os.killpg(child.pid, signal.SIGKILL)
    while any(map(command_line, reapers)):
        time.sleep(0.02)


@pytest.mark.parametrize("code", [SCRATCH_FILE, AS_ON_NFS + SCRATCH_FILE, PARTIAL_FILE])
def test_temporary_files_have_no_name(tmp_path: Path, code: str) -> None:
    with run_until_killed(code, tmp_path):
        assert list(tmp_path.iterdir()) == []


def test_named_files_are_deleted_if_the_process_is_killed(tmp_path: Path) -> None:
    with run_until_killed("\n".join([AS_ON_NFS + PARTIAL_FILE, DIRECTORY, WORKSPACE, IMPORTED_BACKUP]), tmp_path):
        create_scratch_file(tmp_path, 1)
        assert len(list(tmp_path.iterdir())) == 4

    assert list(tmp_path.iterdir()) == []


def test_killed_recovery_keeps_its_files_if_it_has_started(tmp_path: Path) -> None:
    with run_until_killed(WORKSPACE + IMPORTED_BACKUP, tmp_path):
        (tmp_path / RECOVERY_ID / "plan.json").write_text('{"snapshot_id": "snapshot-1"}')

    assert (tmp_path / RECOVERY_ID / "work" / "source" / "snapshot.db").exists()
    assert (tmp_path / "snapshot-1" / "data").exists()


def test_dropped_callback_neither_deletes_the_workspace_nor_leaves_a_process(tmp_path: Path) -> None:
    workspaces = LocalWorkDirectories(tmp_path)
    with workspaces.acquire(RECOVERY_ID) as workspace:
        workspaces.discard_later(RECOVERY_ID)

    assert workspace.directory.exists()
    assert not [command for _, command in command_lines() if str(tmp_path / RECOVERY_ID) in command]


@pytest.mark.parametrize("create", [create_scratch_file, create_scratch_directory])
def test_next_use_removes_only_abandoned_directories(tmp_path: Path, create: Callable[[Path, int], None]) -> None:
    """No reaper survives a power failure. The parent is often /tmp, so symlinks must not be followed."""
    for name in ("etcd-dr-room-unrelated", "my-etcd-dr-room-0123456789abcdef", "victim", "victim/file"):
        (tmp_path / name).mkdir()
    (tmp_path / "etcd-dr-room-0123456789abcdef").symlink_to(tmp_path / "victim")
    unrelated = set(tmp_path.rglob("*"))
    (tmp_path / f"etcd-dr-room-{'0' * 16}" / "drill.etcd").mkdir(parents=True)

    create(tmp_path, 1)

    assert set(tmp_path.rglob("*")) == unrelated


def test_readers_find_the_directory_of_a_scratch_file(tmp_path: Path) -> None:
    with DirectoryScratch(tmp_path).create(expected_bytes=1) as file:
        assert file.path.parent == tmp_path


def test_scratch_file_is_added_to_a_directory_without_a_copy(tmp_path: Path) -> None:
    directories = LocalScratchDirectories(tmp_path)
    with directories.open(expected_bytes=1) as directory, DirectoryScratch(tmp_path).create(expected_bytes=1) as file:
        assert directories.add_file(directory, file.path).samefile(file.path)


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
    swept = list[bool]()

    def mkdir_then_sweep(path: Path, mode: int = 0o777) -> None:
        real_mkdir(path, mode)
        if not swept:
            create_scratch_file(tmp_path, 1)
            swept.append(not path.exists())

    monkeypatch.setattr(os, "mkdir", mkdir_then_sweep)

    with LocalScratchDirectories(tmp_path).open(expected_bytes=1) as directory:
        assert directory.is_dir()

    assert swept == [True]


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


@pytest.mark.parametrize("has_unnamed_files", [True, False])
@pytest.mark.parametrize("files", [AtomicFileSink(), AtomicFileSink(link=no_hard_links)])
def test_commit_replaces_a_file_on_request(
    files: AtomicFileSink, has_unnamed_files: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not has_unnamed_files:
        monkeypatch.setattr(os, "O_TMPFILE", os.O_DIRECTORY)
    target = tmp_path / "snapshot.db"
    target.write_bytes(b"old")
    part = files.begin_file(target, overwrite=True)
    part.write(b"new")

    part.commit()

    assert list(tmp_path.iterdir()) == [target]
    assert target.read_bytes() == b"new"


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
