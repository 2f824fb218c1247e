"""Copies of a database that are on the disk before the database itself is restored.

A restore changes a few pages of a snapshot. So members that each need a file of their own get a copy of the snapshot
while it arrives and the disk has little to do, and later only what differs is written.

- An early copy only saves time. It may be short, outdated or missing: every byte of it is compared before it is used.
- One whose write or flush failed is removed, because the next flush would report success (fsync(2), EIO).
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Event

from etcd_dr.adapters.local_files import write_all
from etcd_dr.linux import copy_file_range
from etcd_dr.ports.machine import FileSink, PartFile

_FLUSHED_AT_ONCE = 32 << 20
_COMPARED_AT_ONCE = 256 << 10
_LOOK_EVERY_SECONDS = 0.1


@dataclass(frozen=True, slots=True)
class _FollowedFiles:
    """Implements ports.machine.FileSink, and tells `follow` where each file is written."""

    files: FileSink
    follow: Callable[[Path], None]

    def begin_file(self, destination: Path, *, overwrite: bool, expected_bytes: int = 0) -> PartFile:
        part = self.files.begin_file(destination, overwrite=overwrite, expected_bytes=expected_bytes)
        self.follow(part.path)
        return part


@contextmanager
def copied_early(files: FileSink, copies: Sequence[Path]) -> Iterator[FileSink]:
    """Lend the sink for one file, which is copied while it grows, until the context is left."""
    is_over = Event()
    with ThreadPoolExecutor(max(1, len(copies)), thread_name_prefix="copy") as pool:

        def follow(file: Path) -> None:
            for copy in copies:
                with suppress(OSError):
                    pool.submit(_follow, os.open(file, os.O_RDONLY | os.O_CLOEXEC), copy, is_over)

        try:
            yield _FollowedFiles(files, follow)
        finally:
            is_over.set()


def _follow(source: int, copy: Path, is_over: Event) -> None:
    """Copy and flush what a file has and gets, one more piece after `is_over`; close it."""
    try:
        with os.fdopen(os.open(copy, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600), "wb") as target:
            is_last = False
            count_bytes = 0
            while not is_last:
                is_last = is_over.wait(0 if count_bytes == _FLUSHED_AT_ONCE else _LOOK_EVERY_SECONDS)
                if count_bytes := copy_file_range(source, target.fileno(), _FLUSHED_AT_ONCE):
                    os.fdatasync(target.fileno())
    except OSError:
        copy.unlink(missing_ok=True)
    finally:
        os.close(source)


def finish_copy(file: Path, copy: Path, *, check: Callable[[], object]) -> None:
    """Give an early copy the bytes of a file, durably. `check` is called between pieces, and may raise."""
    with file.open("rb") as source, copy.open("r+b", buffering=0) as target:
        at = 0
        while block := source.read(_COMPARED_AT_ONCE):
            if os.pread(target.fileno(), len(block), at) != block:
                target.seek(at)
                write_all(target.fileno(), block)
            at += len(block)
            check()
        target.truncate(at)
        os.fsync(target.fileno())
