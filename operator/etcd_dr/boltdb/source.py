"""Open a database file and verify the SHA-256 checksum (trailer) that etcd appends to snapshots.

The file size is read once on open and used for all bounds checks. The file must not be truncated while it is open,
because reading past its new end kills the process with SIGBUS. The operator then restarts and recovers as it would
after SIGKILL.

The checksum covers all preceding bytes, including free pages. It detects transfer errors, but does not guarantee that
the database is valid. A database copied from a data directory has no checksum.

Do not import numpy here. It must not be loaded until the worker processes have started.
"""

from __future__ import annotations

import hashlib
import mmap
import os
import shlex
import stat
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import repeat
from pathlib import Path

from etcd_dr.concurrency import start_call
from etcd_dr.domain.database import Trailer
from etcd_dr.errors import Cancelled, FileUnreadable
from etcd_dr.hints import ShellCommand, hint

TRAILER_BYTES = 32  # Duplicated from domain/snapshots/stream.py, which is slow to import.
TRAILER_MODULUS = 512
"""The modulus used to detect whether a file ends with a checksum.

etcdutl assumes that a checksum is present if the file size modulo 512 is 32 (snapshot/v3_snapshot.go, hasChecksum).
"""
_HASH_BLOCK_BYTES = 16 << 20
_POLL_INTERVAL_SECONDS = 0.1


@dataclass(frozen=True, slots=True)
class OpenedSource:
    """A database file's contents, valid only inside the `with open_source()` block."""

    name: str
    view: memoryview
    fd: int | None
    """The file descriptor, or None for an in-memory buffer."""

    @property
    def size(self) -> int:
        return len(self.view)

    @property
    def has_trailer(self) -> bool:
        return self.size % TRAILER_MODULUS == TRAILER_BYTES

    @property
    def data_size(self) -> int:
        return self.size - TRAILER_BYTES if self.has_trailer else self.size

    def read(self, offsets: Sequence[int], sizes: Sequence[int]) -> list[bytes]:
        """Copy byte ranges from the file without mapping them. Raises FileUnreadable."""
        if self.fd is None:
            return [bytes(self.view[offset : offset + size]) for offset, size in zip(offsets, sizes, strict=True)]
        try:
            pieces = list(map(os.pread, repeat(self.fd), sizes, offsets))
        except OSError as error:
            raise short_read_error(self.name) from error
        if sum(map(len, pieces)) < sum(sizes):
            raise short_read_error(self.name)
        return pieces

    def release(self, start: int, end: int) -> None:
        """Drop a mapped range from this process's resident memory. The range remains readable.

        `start` must be a multiple of the system page size.
        """
        if self.fd is not None and isinstance(mapping := self.view.obj, mmap.mmap):
            with suppress(OSError):  # Locked memory cannot be released.
                mapping.madvise(mmap.MADV_DONTNEED, max(start, 0), end - max(start, 0))


def short_read_error(name: str) -> FileUnreadable:
    return FileUnreadable(
        "short read: the file was truncated while open, or a disk read failed",
        subject=name,
        next_step=hint("Check the kernel log for I/O errors:", ShellCommand("dmesg | tail")),
    )


@contextmanager
def open_source(source: Path | bytes | bytearray | memoryview) -> Iterator[OpenedSource]:
    if not isinstance(source, Path):
        yield OpenedSource("(bytes in memory)", memoryview(source).cast("B"), None)
        return
    fd = _open_regular(source)
    try:
        size = os.fstat(fd).st_size
        try:
            mapping = mmap.mmap(fd, size, prot=mmap.PROT_READ) if size else None
        except (OSError, ValueError) as error:
            raise _unreadable_error(source, error) from error
        view = memoryview(mapping or b"")
        try:
            yield OpenedSource(str(source), view, fd)
        finally:
            # A traceback may still reference arrays backed by the mapping. It is then unmapped when they are freed.
            with suppress(BufferError):
                view.release()
                if mapping is not None:
                    mapping.close()
    finally:
        os.close(fd)


def _open_regular(path: Path) -> int:
    try:
        # Without O_NONBLOCK, opening a named pipe would block until a writer appears.
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except (OSError, ValueError) as error:
        raise _unreadable_error(path, error) from error
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        os.close(fd)
        raise FileUnreadable(
            "not a regular file",
            subject=str(path),
            next_step=hint(
                "Specify the path of the database file. For example:",
                ShellCommand("etcd-dr snapshot status member/snap/db"),
            ),
        )
    return fd


def _unreadable_error(path: Path, error: OSError | ValueError) -> FileUnreadable:
    reason = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
    return FileUnreadable(
        f"cannot read the file: {reason.lower()}",
        subject=str(path),
        next_step=hint("Check the path and its permissions:", ShellCommand(f"ls -l {shlex.quote(str(path))}")),
    )


def _read_trailer(source: OpenedSource) -> Trailer:
    if not source.has_trailer or source.size <= TRAILER_BYTES:
        return Trailer(present=False)
    return Trailer(present=True, digest=bytes(source.view[source.data_size :]).hex())


def _verify_trailer(source: OpenedSource, *, stop: Callable[[], object]) -> Trailer:
    """Verify the file's trailing SHA-256 checksum and return the result.

    The file is hashed in large blocks, so that this thread rarely competes with other threads for the GIL.
    """
    stored = _read_trailer(source)
    if not stored.present:
        return stored
    digest = hashlib.sha256()
    for offset in range(0, source.data_size, _HASH_BLOCK_BYTES):
        stop()
        digest.update(source.view[offset : min(offset + _HASH_BLOCK_BYTES, source.data_size)])
        source.release(offset, offset + _HASH_BLOCK_BYTES)
    return Trailer(present=True, digest=stored.digest, matches=digest.hexdigest() == stored.digest)


class TrailerCheck:
    """Verifies a snapshot's trailing checksum in a background thread.

    The verification is canceled if the `with` block raises an exception.
    """

    def __init__(self, source: OpenedSource, *, enabled: bool) -> None:
        self._source = source
        self._enabled = enabled
        self._verification: Future[Trailer] | None = None
        self._is_canceled = False

    def __enter__(self) -> TrailerCheck:
        if self._enabled:
            self._verification = start_call(_verify_trailer, self._source, stop=self._raise_if_canceled)
        return self

    def __exit__(self, exc_type: object, *_: object) -> None:
        if exc_type is not None and self._verification is not None:
            self._is_canceled = True
            wait([self._verification])

    def result(self, stop: Callable[[], object] | None = None) -> Trailer:
        """Wait for the checksum verification to finish, and return its result.

        Exceptions from the background thread or the `stop` callback are re-raised.
        """
        if self._verification is None:
            return _read_trailer(self._source)
        try:
            while not self._verification.done():
                if stop is not None:
                    stop()
                wait([self._verification], _POLL_INTERVAL_SECONDS)
        except BaseException as error:
            self.__exit__(type(error))
            raise
        return self._verification.result()

    def _raise_if_canceled(self) -> None:
        if self._is_canceled:
            raise Cancelled("checksum verification was canceled")
