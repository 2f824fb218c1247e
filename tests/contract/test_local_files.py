"""Scratch files and directories leave nothing behind, also after a kill; a part file appears whole or not at all."""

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
from typing import Any

import pytest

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


def test_what_was_appended_can_be_read_at_once_by_offset_or_path(space: ScratchSpace) -> None:
    """Files of two runs do not meet, and a sweep may come at any time."""
    with space.create(expected_bytes=10) as scratch, space.create(expected_bytes=1) as other:
        scratch.append(b"hello ")
        other.append(b"2")
        assert space.sweep() == ()
        scratch.append(bytearray(b"world"))

        assert [scratch.read_at(*where) for where in ((0, 5), (6, 100), (11, 100))] == [b"hello", b"world", b""]
        assert (scratch.path.read_bytes(), other.read_at(0, 9)) == (b"hello world", b"2")


def test_file_is_gone_also_after_a_failure(space: ScratchSpace) -> None:
    with contextlib.suppress(ValueError), space.create(expected_bytes=10) as scratch:
        path = scratch.path
        raise ValueError("went wrong")

    assert not path.exists()


def test_files_and_rooms_are_their_owners_alone_and_never_swept_in_use(tmp_path: Path) -> None:
    with (
        DirectoryScratch(tmp_path).create(expected_bytes=1) as file,
        LocalScratchDirectories(tmp_path).open(expected_bytes=1) as room,
    ):
        assert LocalScratchDirectories(tmp_path).sweep() == ()
        assert [stat.S_IMODE(path.stat().st_mode) for path in (file.path, room)] == [0o600, 0o700]


@pytest.mark.parametrize(
    ("kind", "make"),
    [pytest.param(DirectoryScratch, "create", id="file"), pytest.param(LocalScratchDirectories, "open", id="room")],
)
def test_place_without_room_or_that_is_not_there_is_told_at_once(tmp_path: Path, kind: Any, make: str) -> None:
    """With the numbers and the setting to change. A volume that is not mounted is no empty directory."""
    with pytest.raises(LocalStorageFull) as raised, getattr(kind(tmp_path), make)(expected_bytes=1 << 60):
        pass
    with pytest.raises(FileUnreadable), getattr(kind(tmp_path / "gone"), make)(expected_bytes=1):
        pass
    with pytest.raises(FileUnreadable):
        DirectoryScratch(tmp_path / "gone").sweep()

    assert raised.value.context["needed_bytes"] > 1 << 60 > raised.value.context["free_bytes"]
    assert ("scratch_dir" in raised.value.next_step, list(tmp_path.iterdir())) == (True, [])


HOLD = """
import sys, pathlib, etcd_dr.adapters.scratch as files
place = pathlib.Path(sys.argv[1])
with files.DirectoryScratch(place).create(expected_bytes=1) as file:
    with files.LocalScratchDirectories(place).open(expected_bytes=1) as room:
        (room / "database").touch()
        print(file.path.name, room.name, flush=True)
        sys.stdin.read()
"""


def test_what_a_killed_process_left_is_swept_and_nothing_of_others(tmp_path: Path) -> None:
    """The lock goes with the process. The directory is often /tmp: a link there must not choose what is removed."""
    for name in (
        "etcd-dr-scratch-",
        "etcd-dr-scratch-0123456789abcdeg",
        "my-etcd-dr-scratch-0123456789abcdef",
        "victim",
    ):
        (tmp_path / name).touch()
    (tmp_path / "etcd-dr-scratch-0123456789abcdef").symlink_to(tmp_path / "victim")
    (tmp_path / "etcd-dr-room-of-somebody").mkdir()
    others, sweepers = set(tmp_path.iterdir()), (DirectoryScratch(tmp_path), LocalScratchDirectories(tmp_path))
    with subprocess.Popen(
        [sys.executable, "-c", HOLD, tmp_path], stdout=subprocess.PIPE, stdin=subprocess.PIPE
    ) as child:
        file, room = child.stdout.readline().decode().split()
        assert [each.sweep() for each in sweepers] == [(), ()]
        child.kill()

    assert [each.sweep() for each in sweepers] == [(file,), (room,)]
    assert set(tmp_path.iterdir()) == others


def test_memory_has_a_limit() -> None:
    space = MemoryScratch(limit_bytes=100)
    with pytest.raises(LocalStorageFull, match="too large to keep in memory"), space.create(expected_bytes=101):
        pass


def test_disk_that_fills_up_meanwhile_is_told(tmp_path: Path) -> None:
    """What was free at first may be taken by others. Other failures of the work are not the disk's."""
    rooms = LocalScratchDirectories(tmp_path)

    for number, expected in ((errno.ENOSPC, LocalStorageFull), (errno.ECONNRESET, ConnectionResetError)):
        with pytest.raises(expected), rooms.open(expected_bytes=1) as room:  # noqa: PT012 - it fails in the middle
            (room / "a" / "b").mkdir(parents=True)
            raise OSError(number, os.strerror(number))

    assert list(tmp_path.iterdir()) == []


def test_sweep_in_the_instant_in_which_a_room_is_made_costs_nobody_anything(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A drill sweeps as it begins, at the same second as the snapshot that makes a directory for another drill."""
    make, swept = os.mkdir, list[tuple[str, ...]]()

    def make_and_be_swept(path: Path, mode: int = 0o777) -> None:
        make(path, mode)
        if not swept:
            swept.append(LocalScratchDirectories(tmp_path).sweep())

    monkeypatch.setattr(os, "mkdir", make_and_be_swept)

    with LocalScratchDirectories(tmp_path).open(expected_bytes=1) as room:
        assert room.is_dir()

    assert len(swept[0]) == 1


def test_full_disk_gets_back_what_killed_processes_left(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A drill's copy as well, where a snapshot needs the room."""
    left = tmp_path / f"etcd-dr-room-{'0' * 16}"
    left.mkdir()
    real = os.statvfs

    def statvfs(place: Path) -> SimpleNamespace:
        found = real(place)
        free = 0 if left.exists() else found.f_blocks
        return SimpleNamespace(f_bavail=free, f_blocks=found.f_blocks, f_frsize=found.f_frsize)

    monkeypatch.setattr(os, "statvfs", statvfs)

    with DirectoryScratch(tmp_path).create(expected_bytes=1):
        assert not left.exists()


def test_file_that_is_taken_in_outlives_its_first_name(tmp_path: Path) -> None:
    """A second name where that can be, a copy of the owner's only where not (a file in memory)."""
    rooms = LocalScratchDirectories(tmp_path / "rooms")
    (tmp_path / "rooms").mkdir()
    plain = tmp_path / "plain"
    plain.write_bytes(b"database")
    memory = os.memfd_create("scratch")
    os.write(memory, b"in memory")
    with rooms.open(expected_bytes=1) as room, rooms.open(expected_bytes=1) as other:
        linked = rooms.add_file(room, plain)
        copied = rooms.add_file(other, Path(f"/proc/self/fd/{memory}"))
        plain.unlink()
        os.close(memory)

        assert (linked.read_bytes(), copied.read_bytes()) == (b"database", b"in memory")
        assert stat.S_IMODE(copied.stat().st_mode) == 0o600


def no_hard_links(_part: Path, _destination: Path) -> None:
    raise OSError(errno.EPERM, "Operation not permitted")


@pytest.mark.parametrize(
    "files",
    [
        pytest.param(AtomicFileSink(), id="a disk"),
        pytest.param(AtomicFileSink(link=no_hard_links), id="a stick with FAT has no hard links"),
    ],
)
def test_part_file_appears_whole_and_replaces_none_that_came_meanwhile(files: AtomicFileSink, tmp_path: Path) -> None:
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

    assert (list(tmp_path.iterdir()), target.read_bytes()) == ([target], b"hello world")
    assert stat.S_IMODE(target.stat().st_mode) == 0o600


@pytest.mark.parametrize(
    ("name", "kind"), [("missing/x.db", UsageError), (".", UsageError), ("huge.db", LocalStorageFull)]
)
def test_impossible_destination_is_refused_at_once(tmp_path: Path, name: str, kind: type[Exception]) -> None:
    with pytest.raises(kind):
        AtomicFileSink().begin_file(tmp_path / name, overwrite=True, expected_bytes=1 << 60 if name == "huge.db" else 0)

    assert list(tmp_path.iterdir()) == []
