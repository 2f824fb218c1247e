"""Temporary files and directories that are cleaned up even if the process is killed."""

from __future__ import annotations

import fcntl
import os
import re
import secrets
import shlex
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from etcd_dr.adapters.disk_reserve import require_reserve, reserve_bytes
from etcd_dr.adapters.local_disks import read_disk_space
from etcd_dr.adapters.local_files import (
    DescriptorPath,
    check_disk_space,
    clear_file,
    format_megabytes,
    link_file,
    open_unnamed_file,
    translate_disk_full,
    translate_file_errors,
    write_all,
)
from etcd_dr.adapters.reaper import Reaper
from etcd_dr.domain.nodes.report import DiskSpace
from etcd_dr.errors import LocalStorageFull
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.linux import memfd_create

SCRATCH_FULL_HINT = (
    "Free disk space, or set scratch_dir (ETCD_DR_SCRATCH_DIR) to a directory with more space. With the Helm chart, "
    "increase scratch.sizeLimit."
)
_MARGIN_BYTES = 64 << 20
_GROWTH_ALLOWANCE = 0.05  # the database may have grown since its size was queried
_DIRECTORY_PREFIX = "etcd-dr-room-"
_DIRECTORY_NAME = re.compile(rf"{_DIRECTORY_PREFIX}[0-9a-f]{{16}}")


class _ScratchArea:
    """A location that several processes may share.

    A directory is locked with flock while it is in use. The kernel releases the lock when the process exits, so an
    unlocked directory has been abandoned, and its `Reaper` has been killed too. Locks are used instead of process IDs,
    because process IDs are not meaningful across containers.
    """

    def __init__(self, directory: Path, *, keeps_reserve: bool = True) -> None:
        self._directory = directory
        self._keeps_reserve = keeps_reserve
        self.location = str(directory)

    @property
    def _disk_full_hint(self) -> str:
        location = shlex.quote(str(self._directory))
        return hint(
            "Check the disk usage:",
            ShellCommand(f'du -xhd2 "$(findmnt -no TARGET -T {location})"'),
            SCRATCH_FULL_HINT,
        )

    def _make_space(self, needed_bytes: int, *, purpose: str) -> None:
        """Remove the abandoned directories, then check the free space."""
        with suppress(OSError):
            for name in filter(_DIRECTORY_NAME.fullmatch, os.listdir(self._directory)):  # noqa: PTH208 - names only
                _remove_if_unused(self._directory / name)
        reserved_bytes = reserve_bytes(self._directory, needed_bytes) if self._keeps_reserve else 0
        needed_bytes += max(_MARGIN_BYTES, reserved_bytes)
        check_disk_space(self._directory, needed_bytes, purpose=purpose, next_step=self._disk_full_hint)


def _open_directory(path: Path) -> int:
    return os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)


def _remove_if_unused(path: Path) -> None:
    with suppress(OSError):
        descriptor = _open_directory(path)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            shutil.rmtree(path)
        finally:
            os.close(descriptor)


class LocalScratchDirectories(_ScratchArea):
    @contextmanager
    def open(self, *, expected_bytes: int) -> Iterator[Path]:
        self._make_space(expected_bytes, purpose="temporary files")
        with translate_file_errors(self._directory, next_step=self._disk_full_hint):
            descriptor, directory = self._create_locked_directory()
        with Reaper(directory):
            try:
                with translate_disk_full(self._directory, next_step=self._disk_full_hint):
                    yield directory
            finally:
                shutil.rmtree(directory, ignore_errors=True)
                os.close(descriptor)

    def add_file(self, directory: Path, file: Path) -> Path:
        added = directory / "added"
        with translate_file_errors(directory, next_step=self._disk_full_hint):
            try:
                link_file(file, added)
            except OSError:  # the file is on another file system, or hard links are unsupported
                shutil.copyfile(file, added)
                added.chmod(0o600)
        return added

    def _create_locked_directory(self) -> tuple[int, Path]:
        """Start again if another process removes the directory before it is locked."""
        while True:
            path = self._directory / f"{_DIRECTORY_PREFIX}{secrets.token_hex(8)}"
            path.mkdir(mode=0o700)
            with suppress(FileNotFoundError):
                descriptor = _open_directory(path)
                fcntl.flock(descriptor, fcntl.LOCK_EX)
                if path.exists():
                    return descriptor, path
                os.close(descriptor)


class DirectoryScratch(_ScratchArea):
    """A `ScratchSpace` whose files have no name, so that the kernel deletes them however the process exits."""

    def disk_space(self) -> DiskSpace | None:
        return read_disk_space(self._directory)

    @contextmanager
    def create(self, *, expected_bytes: int) -> Iterator[LocalScratchFile]:
        self._make_space(int(expected_bytes * (1 + _GROWTH_ALLOWANCE)), purpose="a temporary copy of the database")
        descriptor = open_unnamed_file(self._directory)
        if descriptor is None:
            with (
                translate_file_errors(self._directory, next_step=self._disk_full_hint),
                tempfile.TemporaryFile(dir=self._directory) as unlinked,
            ):
                descriptor = os.dup(unlinked.fileno())
        try:
            fcntl.fcntl(descriptor, fcntl.F_SETFL, os.O_APPEND)
            path = DescriptorPath.of(descriptor)
            yield LocalScratchFile(
                descriptor,
                path,
                self._directory,
                disk_full_hint=self._disk_full_hint,
                keeps_reserve=self._keeps_reserve,
            )
        finally:
            os.close(descriptor)


class MemoryScratch:
    """A `ScratchSpace` that creates anonymous in-memory files.

    Each file is limited to `limit_bytes`, because its contents count toward memory usage.
    """

    def __init__(self, *, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self.location = f"memory (at most {format_megabytes(limit_bytes)})"

    def disk_space(self) -> None:
        return None

    @contextmanager
    def create(self, *, expected_bytes: int) -> Iterator[LocalScratchFile]:
        if expected_bytes > self._limit_bytes:
            raise LocalStorageFull(
                f"the database ({format_megabytes(expected_bytes)}) is too large to keep in memory (limit: "
                f"{format_megabytes(self._limit_bytes)})",
                subject=self.location,
                next_step="Set `scratch: true` to use a scratch directory instead. If the default directory does "
                "not have enough space, also set scratch_dir.",
                context={"limit_bytes": self._limit_bytes, "needed_bytes": expected_bytes},
            )
        descriptor = memfd_create("etcd-dr-scratch")
        path = Path(f"/proc/self/fd/{descriptor}")
        try:
            yield LocalScratchFile(descriptor, path, path, disk_full_hint=SCRATCH_FULL_HINT)
        finally:
            os.close(descriptor)


class LocalScratchFile:
    def __init__(
        self, descriptor: int, path: Path, location: Path, *, disk_full_hint: str, keeps_reserve: bool = False
    ) -> None:
        self._keeps_reserve = keeps_reserve
        self._descriptor = descriptor
        self.path = path
        self._location = location
        self._disk_full_hint = disk_full_hint

    def append(self, data: bytes | bytearray | memoryview) -> None:
        with translate_file_errors(self._location, next_step=self._disk_full_hint):
            if self._keeps_reserve:
                require_reserve(self._descriptor, len(data))
            write_all(self._descriptor, data)

    def clear(self) -> None:
        with translate_file_errors(self._location, next_step=self._disk_full_hint):
            clear_file(self._descriptor)

    def read_at(self, offset: int, count_bytes: int) -> bytes:
        try:
            return os.pread(self._descriptor, count_bytes, offset)
        except OSError:  # Entering the context manager takes longer than a small read, so it is done only on failure.
            with translate_file_errors(self._location, next_step=self._disk_full_hint):
                raise
