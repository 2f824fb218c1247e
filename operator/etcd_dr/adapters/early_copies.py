"""Copies a snapshot while it is being downloaded, to speed up the restore of several members.

A restore changes only a few pages of a snapshot, and the disk is mostly idle during the download. The snapshot is
therefore copied early for each member that needs its own database file. After the restore, only the changed blocks have
to be written to each copy.

- An early copy may be incomplete, outdated or missing, so it is compared with the restored database byte for byte
  before it is used.
- A copy is deleted if a write or flush fails, because a later flush would wrongly report success (fsync(2), EIO).
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Event

from etcd_dr.adapters.local_files import write_all
from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.linux import copy_file_range
from etcd_dr.ports.files import FileSink, PartialFile

_FLUSH_CHUNK_BYTES = 32 << 20
_COMPARE_BLOCK_BYTES = 256 << 10
_POLL_SECONDS = 0.1


@dataclass(frozen=True, slots=True)
class _NotifyingFileSink:
    files: FileSink
    follow: Callable[[Path], None]

    def begin_file(self, destination: Path, *, overwrite: bool, expected_bytes: int = 0) -> PartialFile:
        part = self.files.begin_file(destination, overwrite=overwrite, expected_bytes=expected_bytes)
        self.follow(part.path)
        return part


@contextmanager
def copy_while_writing(files: FileSink, copies: Sequence[Path]) -> Iterator[FileSink]:
    """Yield a `FileSink` that mirrors a file to each path in `copies` as it is written.

    Background threads copy the data until the `with` block ends.
    """
    stop = Event()
    with DaemonThreadPool(max(1, len(copies))) as pool:

        def follow(file: Path) -> None:
            for copy in copies:
                with suppress(OSError):
                    pool.submit(_copy_growing_file, os.open(file, os.O_RDONLY | os.O_CLOEXEC), copy, stop)

        try:
            yield _NotifyingFileSink(files, follow)
        finally:
            stop.set()


def _copy_growing_file(source: int, copy: Path, stop: Event) -> None:
    """Copy a file that is still being written, flushing each chunk to disk.

    After `stop` is set, the function copies one more chunk and closes the file descriptor `source`.
    """
    try:
        with os.fdopen(os.open(copy, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600), "wb") as target:
            is_last = False
            copied_bytes = 0
            while not is_last:
                is_last = stop.wait(0 if copied_bytes == _FLUSH_CHUNK_BYTES else _POLL_SECONDS)
                if copied_bytes := copy_file_range(source, target.fileno(), _FLUSH_CHUNK_BYTES):
                    os.fdatasync(target.fileno())
    except OSError:
        copy.unlink(missing_ok=True)
    finally:
        os.close(source)


def finish_copy(file: Path, copy: Path, *, check: Callable[[], object]) -> None:
    """Make `copy` identical to `file` by rewriting the blocks that differ, and flush it to disk.

    The `check` callback can raise an exception to cancel the operation.
    """
    with file.open("rb") as source, copy.open("r+b", buffering=0) as target:
        offset = 0
        while block := source.read(_COMPARE_BLOCK_BYTES):
            if os.pread(target.fileno(), len(block), offset) != block:
                target.seek(offset)
                write_all(target.fileno(), block)
            offset += len(block)
            check()
        target.truncate(offset)
        os.fsync(target.fileno())
