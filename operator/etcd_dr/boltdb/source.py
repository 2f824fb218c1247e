"""The bytes of a database file, and the SHA-256 that etcd appends to those of a snapshot.

- The size is taken once, when the file is opened; every later bound derives from it.
- A file that cannot be opened or mapped is FileUnreadable, with the reason that the system gave.
- The file must not shrink while it is read: touching a page that is gone ends the process (SIGBUS), as SIGKILL would.
  What is under way survives that, and the operator is started again.
- Whether there is a trailer is judged by the size alone, as etcdutl does; a database copied from a data directory has
  none. The digest covers every byte before it, free pages included: it proves the transport, not the content.
- It imports nothing heavy: worker processes are started before numpy is loaded.
"""

from __future__ import annotations

import hashlib
import mmap
import os
import shlex
import stat
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import repeat
from pathlib import Path

from etcd_dr.domain.database import Trailer
from etcd_dr.errors import Cancelled, FileUnreadable
from etcd_dr.hints import ShellCommand, hint

TRAILER_BYTES = 32  # as in domain/snapshots/stream.py, which would take as long to load as all of this
TRAILER_MODULUS = 512
"""etcdutl recognises a trailer by the size alone: it is 32 modulo 512 (snapshot/v3_snapshot.go, hasChecksum)."""
_PIECE_BYTES = 16 << 20
_LOOK_EVERY_SECONDS = 0.1


@dataclass(frozen=True, slots=True)
class OpenedSource:
    """The bytes of one database file; valid inside the `with` of `opened`."""

    name: str
    view: memoryview
    fd: int | None
    """The open file, None for bytes in memory."""

    @property
    def size(self) -> int:
        """Size in bytes, the trailer included."""
        return len(self.view)

    @property
    def has_trailer(self) -> bool:
        """Say whether the size implies a SHA-256 at the end."""
        return self.size % TRAILER_MODULUS == TRAILER_BYTES

    @property
    def data_size(self) -> int:
        """Size in bytes of the database, the trailer left out."""
        return self.size - TRAILER_BYTES if self.has_trailer else self.size

    def read(self, offsets: Sequence[int], sizes: Sequence[int]) -> list[bytes]:
        """Return copies of some pieces inside the file, without mapping them. Raises FileUnreadable."""
        if self.fd is None:
            return [bytes(self.view[at : at + size]) for at, size in zip(offsets, sizes, strict=True)]
        try:
            pieces = list(map(os.pread, repeat(self.fd), sizes, offsets))
        except OSError as error:
            raise not_read_whole(self.name) from error
        if sum(map(len, pieces)) < sum(sizes):
            raise not_read_whole(self.name)
        return pieces

    def release(self, begin: int, end: int) -> None:
        """Give mapped pages back to the system's cache, from a multiple of the page size on; they stay readable."""
        if self.fd is not None and isinstance(mapped := self.view.obj, mmap.mmap):
            with suppress(OSError):  # locked memory stays
                mapped.madvise(mmap.MADV_DONTNEED, max(begin, 0), end - max(begin, 0))


def not_read_whole(name: str) -> FileUnreadable:
    """Return the error for bytes that were there when the file was opened, and cannot be had."""
    return FileUnreadable(
        "short read: the file was truncated while open, or a disk read failed",
        subject=name,
        next_step=hint("Check the kernel log for I/O errors:", ShellCommand("dmesg | tail")),
    )


@contextmanager
def opened(source: Path | bytes | bytearray | memoryview) -> Iterator[OpenedSource]:
    """Lend the bytes of a source. Raises FileUnreadable."""
    if not isinstance(source, Path):
        yield OpenedSource("(bytes in memory)", memoryview(source).cast("B"), None)
        return
    fd = _open_regular(source)
    try:
        size = os.fstat(fd).st_size
        try:
            mapped = mmap.mmap(fd, size, prot=mmap.PROT_READ) if size else None
        except (OSError, ValueError) as error:
            raise _unreadable(source, error) from error
        view = memoryview(mapped or b"")
        try:
            yield OpenedSource(str(source), view, fd)
        finally:
            # Arrays over the mapping may still be alive in a traceback; the mapping then ends with the last of them.
            with suppress(BufferError):
                view.release()
                if mapped is not None:
                    mapped.close()
    finally:
        os.close(fd)


def _open_regular(path: Path) -> int:
    try:
        # Without O_NONBLOCK opening a named pipe would wait for a writer for ever.
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except (OSError, ValueError) as error:
        raise _unreadable(path, error) from error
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


def _unreadable(path: Path, error: OSError | ValueError) -> FileUnreadable:
    reason = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
    return FileUnreadable(
        f"cannot read the file: {reason.lower()}",
        subject=str(path),
        next_step=hint("Check the path and its permissions:", ShellCommand(f"ls -l {shlex.quote(str(path))}")),
    )


def _stored_trailer(source: OpenedSource) -> Trailer:
    """Return the trailer unchecked."""
    if not source.has_trailer or source.size <= TRAILER_BYTES:
        return Trailer(present=False)
    return Trailer(present=True, digest=bytes(source.view[source.data_size :]).hex())


def _checked_trailer(source: OpenedSource, *, stop: Callable[[], object]) -> Trailer:
    """Return the trailer compared with the digest of the bytes before it. Raises what `stop` raises.

    Pieces are large: a thread that runs beside busy ones asks for Python's lock a few times only.
    """
    stored = _stored_trailer(source)
    if not stored.present:
        return stored
    digest = hashlib.sha256()
    for at in range(0, source.data_size, _PIECE_BYTES):
        stop()
        digest.update(source.view[at : min(at + _PIECE_BYTES, source.data_size)])
        source.release(at, at + _PIECE_BYTES)
    return Trailer(present=True, digest=stored.digest, matches=digest.hexdigest() == stored.digest)


class TrailerCheck:
    """The digest of all bytes, computed in a thread of its own beside other work; that work failing ends it."""

    def __init__(self, source: OpenedSource, *, wanted: bool) -> None:
        self._source = source
        self._wanted = wanted
        self._thread: threading.Thread | None = None
        self._is_given_up = False
        self._outcome: Trailer | None = None
        self._failure: Exception | None = None

    def __enter__(self) -> TrailerCheck:
        if self._wanted:
            self._thread = threading.Thread(target=self._run, name="trailer")
            self._thread.start()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is not None and self._thread is not None:
            self._is_given_up = True
            self._thread.join()

    def outcome(self, stop: Callable[[], object] | None = None) -> Trailer:
        """Wait for the trailer and return it, or raise what kept it from being checked, or what `stop` raises."""
        if self._thread is None:
            return _stored_trailer(self._source)
        try:
            while self._thread.is_alive():
                if stop is not None:
                    stop()
                self._thread.join(_LOOK_EVERY_SECONDS)
        except BaseException as error:
            self.__exit__(type(error))
            raise
        if self._failure is not None:
            raise self._failure
        return self._outcome or _stored_trailer(self._source)

    def _run(self) -> None:
        try:
            self._outcome = _checked_trailer(self._source, stop=self._look)
        except Exception as error:  # noqa: BLE001 - carried to the caller's thread and raised there
            self._failure = error

    def _look(self) -> None:
        if self._is_given_up:
            raise Cancelled("checksum verification was canceled")
