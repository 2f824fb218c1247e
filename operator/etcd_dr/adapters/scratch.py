"""Temporary files and directories that are cleaned up even if their process is killed."""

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

from etcd_dr.adapters.local_files import check_room, megabytes, told_when_full, translated, write_all
from etcd_dr.errors import LocalStorageFull
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.linux import memfd_create

OTHER_SCRATCH_DIR = (
    "Free disk space, or set scratch_dir (ETCD_DR_SCRATCH_DIR) to a directory with more space. With the Helm chart, "
    "increase scratch.sizeLimit."
)
_MARGIN_BYTES = 64 << 20
_GROWTH = 0.05  # the database may have grown since its size was queried


class _LockedNames:
    """Base class for temporary files and directories in a location that several etcd-dr processes may share.

    Each entry is locked with flock while in use. The kernel releases the lock when the process exits, so an unlocked
    entry is abandoned. Process IDs would not work across containers. If disk space is low, all abandoned entries are
    removed immediately.
    """

    kind: str

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.place = str(directory)

    @property
    def _when_full(self) -> str:
        location = shlex.quote(str(self._directory))
        return hint(
            "Check the disk usage:",
            ShellCommand(f"du -xhd2 $(findmnt -no TARGET -T {location})"),
            OTHER_SCRATCH_DIR,
        )

    def sweep(self) -> tuple[str, ...]:
        return self._sweep(self.kind)

    def _sweep(self, kinds: str) -> tuple[str, ...]:
        pattern = re.compile(rf"etcd-dr-({kinds})-[0-9a-f]{{16}}", re.ASCII)
        with translated(self._directory, next_step=self._when_full):
            names = sorted(entry.name for entry in os.scandir(self._directory) if pattern.fullmatch(entry.name))
        return tuple(name for name in names if self._remove_if_unused(self._directory / name))

    def _make(self, path: Path) -> int:
        """Create the entry and return its file descriptor.

        Raises FileNotFoundError if another process removes the entry before it is opened.
        """
        raise NotImplementedError

    def _make_locked(self, needed_bytes: int, *, for_what: str) -> tuple[int, Path]:
        check_space = partial(
            check_room, self._directory, needed_bytes + _MARGIN_BYTES, for_what=for_what, next_step=self._when_full
        )
        try:
            check_space()
        except LocalStorageFull:
            if not self._sweep("room|scratch"):
                raise
            check_space()
        while True:
            path = self._directory / f"etcd-dr-{self.kind}-{secrets.token_hex(8)}"
            with translated(self._directory, next_step=self._when_full):
                try:
                    descriptor = self._make(path)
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


class LocalScratchDirectories(_LockedNames):
    """Provides temporary directories on the local disk. Implements `ScratchDirectories`."""

    kind = "room"  # must not change, so that directories left by earlier releases are still cleaned up

    @contextmanager
    def open(self, *, expected_bytes: int) -> Iterator[Path]:
        descriptor, directory = self._make_locked(expected_bytes, for_what="temporary files")
        try:
            with told_when_full(self._directory, next_step=self._when_full):
                yield directory
        finally:
            shutil.rmtree(directory, ignore_errors=True)
            os.close(descriptor)

    def add_file(self, directory: Path, file: Path) -> Path:
        added = directory / "added"
        with translated(directory, next_step=self._when_full):
            try:
                os.link(file, added)
            except OSError:  # the file is on another file system, or hard links are unsupported
                shutil.copyfile(file, added)
                added.chmod(0o600)
        return added

    def _make(self, path: Path) -> int:
        path.mkdir(mode=0o700)
        return os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)


class DirectoryScratch(_LockedNames):
    """Provides temporary files in a directory. Implements `ScratchSpace`."""

    kind = "scratch"

    @contextmanager
    def create(self, *, expected_bytes: int) -> Iterator[OpenScratch]:
        expected_bytes = int(expected_bytes * (1 + _GROWTH))
        descriptor, path = self._make_locked(expected_bytes, for_what="a temporary copy of the database")
        try:
            yield OpenScratch(descriptor, path, self._directory, when_full=self._when_full)
        finally:
            path.unlink(missing_ok=True)
            os.close(descriptor)

    def _make(self, path: Path) -> int:
        return os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_APPEND | os.O_CLOEXEC, 0o600)


class MemoryScratch:
    """Provides anonymous in-memory temporary files. Implements `ScratchSpace`.

    The files disappear when the process exits. They count toward its memory use, so each is limited to `limit_bytes`.
    """

    def __init__(self, *, limit_bytes: int) -> None:
        self._limit_bytes = limit_bytes
        self.place = f"memory (at most {megabytes(limit_bytes)})"

    @contextmanager
    def create(self, *, expected_bytes: int) -> Iterator[OpenScratch]:
        if expected_bytes > self._limit_bytes:
            raise LocalStorageFull(
                f"the database ({megabytes(expected_bytes)}) is too large to keep in memory (limit: "
                f"{megabytes(self._limit_bytes)})",
                subject=self.place,
                next_step="Set `scratch: true` to use a scratch directory instead. If the default directory does "
                "not have enough space, also set scratch_dir.",
                context={"limit_bytes": self._limit_bytes, "needed_bytes": expected_bytes},
            )
        descriptor = memfd_create("etcd-dr-scratch")
        path = Path(f"/proc/self/fd/{descriptor}")
        try:
            yield OpenScratch(descriptor, path, path, when_full=OTHER_SCRATCH_DIR)
        finally:
            os.close(descriptor)

    def sweep(self) -> tuple[str, ...]:
        return ()


class OpenScratch:
    """An open temporary file. Implements `ScratchFile`."""

    def __init__(self, descriptor: int, path: Path, place: Path, *, when_full: str) -> None:
        self._descriptor = descriptor
        self.path = path
        self._place = place
        self._when_full = when_full

    def append(self, data: bytes | bytearray | memoryview) -> None:
        with translated(self._place, next_step=self._when_full):
            write_all(self._descriptor, data)

    def read_at(self, offset: int, count_bytes: int) -> bytes:
        with translated(self._place, next_step=self._when_full):
            return os.pread(self._descriptor, count_bytes, offset)
