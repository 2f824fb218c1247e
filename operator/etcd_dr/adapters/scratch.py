"""Temporary files and directories that are cleaned up even if the process is killed."""

from __future__ import annotations

import fcntl
import os
import re
import secrets
import shlex
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from etcd_dr.adapters.local_disks import read_disk_space
from etcd_dr.adapters.local_files import (
    check_disk_space,
    clear_file,
    format_megabytes,
    translate_disk_full,
    translate_file_errors,
    write_all,
)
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


class _SharedScratchArea:
    """Base class for temporary files and directories in a location that several processes may share.

    Each file or directory is locked with flock while it is in use. The kernel releases the lock when the process exits,
    so any unlocked entry has been abandoned. Locks are used instead of process IDs, because process IDs are not
    meaningful across containers. If disk space is low, all abandoned entries are removed immediately.
    """

    kind: str

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.location = str(directory)

    @property
    def _disk_full_hint(self) -> str:
        location = shlex.quote(str(self._directory))
        return hint(
            "Check the disk usage:",
            ShellCommand(f'du -xhd2 "$(findmnt -no TARGET -T {location})"'),
            SCRATCH_FULL_HINT,
        )

    def sweep(self) -> tuple[str, ...]:
        return self._sweep(self.kind)

    def _sweep(self, kinds: str) -> tuple[str, ...]:
        pattern = re.compile(rf"etcd-dr-({kinds})-[0-9a-f]{{16}}", re.ASCII)
        with translate_file_errors(self._directory, next_step=self._disk_full_hint):
            names = sorted(entry.name for entry in os.scandir(self._directory) if pattern.fullmatch(entry.name))
        return tuple(name for name in names if self._remove_if_unused(self._directory / name))

    def _create_entry(self, path: Path) -> int:
        """Create the temporary file or directory at `path`, and return its file descriptor.

        Raises FileNotFoundError if another process removes the path before this method can open it.
        """
        raise NotImplementedError

    def _create_locked_entry(self, needed_bytes: int, *, purpose: str) -> tuple[int, Path]:
        check_space = partial(
            check_disk_space,
            self._directory,
            needed_bytes + _MARGIN_BYTES,
            purpose=purpose,
            next_step=self._disk_full_hint,
        )
        try:
            check_space()
        except LocalStorageFull:
            if not self._sweep("room|scratch"):
                raise
            check_space()
        while True:
            path = self._directory / f"etcd-dr-{self.kind}-{secrets.token_hex(8)}"
            with translate_file_errors(self._directory, next_step=self._disk_full_hint):
                try:
                    descriptor = self._create_entry(path)
                except FileNotFoundError:
                    if self._directory.is_dir():
                        continue
                    raise
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            if path.exists():
                return descriptor, path
            os.close(descriptor)  # another process removed the entry before it was locked

    @staticmethod
    def _remove_if_unused(path: Path) -> bool:
        with suppress(OSError):
            is_directory = path.is_dir()
            access = os.O_RDONLY if is_directory else os.O_RDWR  # NFS locks only files that are open for writing
            descriptor = os.open(path, access | os.O_CLOEXEC | os.O_NOFOLLOW)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                if is_directory:
                    shutil.rmtree(path)
                else:
                    path.unlink()
            finally:
                os.close(descriptor)
            return True
        return False


class LocalScratchDirectories(_SharedScratchArea):
    kind = "room"  # must not change, so that directories left by earlier releases are still cleaned up

    @contextmanager
    def open(self, *, expected_bytes: int) -> Iterator[Path]:
        descriptor, directory = self._create_locked_entry(expected_bytes, purpose="temporary files")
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
                os.link(file, added)
            except OSError:  # the file is on another file system, or hard links are unsupported
                shutil.copyfile(file, added)
                added.chmod(0o600)
        return added

    def _create_entry(self, path: Path) -> int:
        path.mkdir(mode=0o700)
        return os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)


class DirectoryScratch(_SharedScratchArea):
    kind = "scratch"

    def disk_space(self) -> DiskSpace | None:
        return read_disk_space(self._directory)

    @contextmanager
    def create(self, *, expected_bytes: int) -> Iterator[LocalScratchFile]:
        expected_bytes = int(expected_bytes * (1 + _GROWTH_ALLOWANCE))
        descriptor, path = self._create_locked_entry(expected_bytes, purpose="a temporary copy of the database")
        try:
            yield LocalScratchFile(descriptor, path, self._directory, disk_full_hint=self._disk_full_hint)
        finally:
            path.unlink(missing_ok=True)
            os.close(descriptor)

    def _create_entry(self, path: Path) -> int:
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC, 0o600)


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

    def sweep(self) -> tuple[str, ...]:
        return ()


class LocalScratchFile:
    def __init__(self, descriptor: int, path: Path, location: Path, *, disk_full_hint: str) -> None:
        self._descriptor = descriptor
        self.path = path
        self._location = location
        self._disk_full_hint = disk_full_hint

    def append(self, data: bytes | bytearray | memoryview) -> None:
        with translate_file_errors(self._location, next_step=self._disk_full_hint):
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
