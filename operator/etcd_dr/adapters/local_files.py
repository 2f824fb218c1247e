"""Atomic file writes on the local machine.

The files can contain unencrypted databases, so files are created with mode 0600 and directories with mode 0700. Output
is written to a temporary file in the destination directory, synced, and then linked or renamed into place. The temporary
files of a `FileSink` have no name, so a killed process leaves no part of a database behind.
"""

from __future__ import annotations

import errno
import os
import secrets
import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path, PosixPath

from etcd_dr.adapters.disk_reserve import require_reserve, reserve_bytes
from etcd_dr.adapters.reaper import Reaper
from etcd_dr.concurrency import start_task
from etcd_dr.errors import EtcdDrError, FileExists, FileUnreadable, LocalStorageFull, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.input_files import read_input_file
from etcd_dr.linux import copy_file_range, memfd_create

_NO_SPACE_ERRNOS = {errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.ENOMEM}
_DESTINATION_FULL_HINT = "Free disk space, or choose another location for the file."
_COPY_CHUNK_BYTES = 16 << 20
_FLUSH_INTERVAL_BYTES = 256 << 20


@contextmanager
def translate_disk_full(location: Path, *, next_step: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno not in _NO_SPACE_ERRNOS:
            raise
        raise LocalStorageFull(
            f"not enough disk space: {_reason(error)}",
            subject=str(location),
            next_step=next_step,
            context=_context(error),
        ) from error


@contextmanager
def translate_file_errors(location: Path, *, next_step: str) -> Iterator[None]:
    try:
        with translate_disk_full(location, next_step=next_step):
            yield
    except OSError as error:
        raise FileUnreadable(
            f"cannot access the path: {_reason(error)}",
            subject=str(location),
            next_step=hint(
                "Check that the path exists and is writable:", ShellCommand(f"ls -ld {shlex.quote(str(location))}")
            ),
            context=_context(error),
        ) from error


def _reason(error: OSError) -> str:
    return error.strerror or str(error)


def _context(error: OSError) -> dict[str, str]:
    return {"errno": errno.errorcode.get(error.errno or 0, str(error.errno))}


def read_user_file(
    path: Path,
    description: str = "",
    *,
    error_type: type[EtcdDrError] = FileUnreadable,
    limit_bytes: int | None = None,
    next_step: str,
) -> bytes:
    try:
        return read_input_file(path, limit_bytes=limit_bytes)
    except OSError as error:
        message = f"cannot read {description or 'the file'}: {_reason(error)}"
        raise error_type(message, subject=str(path), next_step=next_step) from error


def check_disk_space(directory: Path, needed_bytes: int, *, purpose: str, next_step: str) -> None:
    with translate_file_errors(directory, next_step=next_step):
        stats = os.statvfs(directory)
    free_bytes = stats.f_bavail * stats.f_frsize
    if stats.f_blocks and free_bytes < needed_bytes:  # some network file systems report a size of zero
        raise LocalStorageFull(
            f"not enough disk space for {purpose}: {format_megabytes(needed_bytes)} required, "
            f"{format_megabytes(free_bytes)} of "
            f"{format_megabytes(stats.f_blocks * stats.f_frsize)} free",
            subject=str(directory),
            next_step=next_step,
            context={"free_bytes": free_bytes, "needed_bytes": needed_bytes},
        )


def make_directory(directory: Path, *, on_created: Callable[[Path], None] = lambda _: None) -> None:
    """Create a directory and its parents durably, and call `on_created` for each new one."""
    if directory.exists():
        # The process that created it may have been killed before the sync. Errors are ignored, because the parent can
        # be unreadable or on a read-only file system.
        with suppress(OSError):
            sync_directory(directory.parent)
        return
    make_directory(directory.parent, on_created=on_created)
    directory.mkdir(mode=0o700, exist_ok=True)
    on_created(directory)
    sync_directory(directory.parent)


def sync_directory(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def copy_file(file: Path, copy: Path, *, check: Callable[[], object], may_link: bool = False) -> None:
    """Copy a file and flush the copy to disk.

    If the file system supports it, the copy shares disk blocks with the original (copy_file_range(2)). The `check`
    callback can raise an exception to cancel the operation, in which case the caller must remove the partial copy.
    """
    if may_link:
        with suppress(OSError):
            os.link(file, copy)
            return
    descriptor = os.open(copy, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    with file.open("rb", buffering=0) as source, os.fdopen(descriptor, "wb", buffering=0) as target:
        with suppress(OSError):  # fall back to the loop below, which also reports a full disk
            while copy_file_range(source.fileno(), target.fileno(), _COPY_CHUNK_BYTES):
                check()
        while block := source.read(_COPY_CHUNK_BYTES):
            write_all(target.fileno(), block)
            check()
        os.fsync(target.fileno())


@contextmanager
def memory_file(body: bytes) -> Iterator[int]:
    """Yield the descriptor of an in-memory file, to pass a secret without writing it to disk."""
    descriptor = memfd_create("etcd-dr")
    try:
        os.fchmod(descriptor, 0o600)
        write_all(descriptor, body)
        os.lseek(descriptor, 0, os.SEEK_SET)
        yield descriptor
    finally:
        os.close(descriptor)


class DescriptorPath(PosixPath):
    """The path with which this process can open an unnamed file. It is not valid in other programs."""

    @classmethod
    def of(cls, descriptor: int) -> Path:
        return cls(f"/proc/self/fd/{descriptor}")

    @property
    def parent(self) -> Path:  # type: ignore[override]
        """The directory in which the file was created. Readers create their temporary files next to a database."""
        return Path(os.path.realpath(self)).parent


def open_unnamed_file(directory: Path) -> int | None:
    """Create a file that `link_file` can give a name later. Returns None if the file system cannot, such as NFS."""
    try:
        return os.open(directory, os.O_TMPFILE | os.O_RDWR | os.O_CLOEXEC, 0o600)
    except OSError:  # The caller's fallback reports any other problem with the directory.
        return None


def link_file(file: Path, link: Path) -> None:
    """Create a hard link, also to an unnamed file. Raises FileExistsError if `link` exists."""
    directory = os.open(link.parent, os.O_PATH | os.O_CLOEXEC)
    try:
        # Without a directory descriptor, Python before 3.13 calls link(2), which does not follow the links in /proc.
        os.link(file, link.name, dst_dir_fd=directory, follow_symlinks=True)
    finally:
        os.close(directory)


def write_if_absent(path: Path, body: bytes) -> bool:
    """Create a file atomically and durably. Returns False if the file already exists.

    The directory is synced in both cases, because an earlier attempt may have failed between the link and the sync.
    """
    part = _write_temp_file(path, body)
    is_new = True
    try:
        os.link(part, path)  # unlike rename, link fails if the destination exists
    except FileExistsError:
        is_new = False
    finally:
        part.unlink()
    sync_directory(path.parent)
    return is_new


def write_atomically(path: Path, body: bytes) -> None:
    _write_temp_file(path, body).replace(path)
    sync_directory(path.parent)


def _write_temp_file(path: Path, body: bytes) -> Path:
    descriptor, part = _open_temp_file(path)
    try:
        write_all(descriptor, body)
        os.fsync(descriptor)
    except BaseException:
        part.unlink(missing_ok=True)
        raise
    finally:
        os.close(descriptor)
    return part


def _temp_name(path: Path) -> Path:
    return path.with_name(f".{path.name[:200]}.part-{secrets.token_hex(4)}")


def _open_temp_file(path: Path) -> tuple[int, Path]:
    part = _temp_name(path)
    return os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), part


def write_all(descriptor: int, data: bytes | bytearray | memoryview) -> None:
    remaining = memoryview(data)
    while remaining:
        remaining = remaining[os.write(descriptor, remaining) :]


def clear_file(descriptor: int) -> None:
    os.ftruncate(descriptor, 0)
    os.lseek(descriptor, 0, os.SEEK_SET)


class AtomicFileSink:
    """A `FileSink` whose files appear atomically when committed.

    Set `is_durable` to False to skip fsync for files that are verified before reuse.
    """

    def __init__(
        self, *, link: Callable[[Path, Path], None] = link_file, is_durable: bool = True, keeps_reserve: bool = True
    ) -> None:
        self._keeps_reserve = keeps_reserve
        self._link = link
        self._is_durable = is_durable

    def begin_file(self, destination: Path, *, overwrite: bool, expected_bytes: int = 0) -> AtomicFileWriter:
        if not destination.parent.is_dir():
            raise UsageError(
                "the parent of the destination does not exist or is not a directory",
                subject=str(destination.parent),
                next_step=hint(
                    "Create the directory first:", ShellCommand(f"mkdir -p {shlex.quote(str(destination.parent))}")
                ),
            )
        if destination.is_dir():
            raise UsageError(
                "the destination is a directory",
                subject=str(destination),
                next_step=f"Specify a file path, such as {destination / 'etcd.db'}.",
            )
        if not overwrite and os.path.lexists(destination):
            raise _already_exists_error(destination)
        if self._keeps_reserve:
            expected_bytes += reserve_bytes(destination.parent, expected_bytes)
        check_disk_space(destination.parent, expected_bytes, purpose="the file", next_step=_DESTINATION_FULL_HINT)
        return AtomicFileWriter(
            destination,
            overwrite=overwrite,
            link=self._link,
            is_durable=self._is_durable,
            keeps_reserve=self._keeps_reserve,
        )


class AtomicFileWriter:
    """A `PartialFile` that is moved to its destination on commit."""

    def __init__(
        self,
        destination: Path,
        *,
        overwrite: bool,
        link: Callable[[Path, Path], None],
        is_durable: bool,
        keeps_reserve: bool,
    ) -> None:
        self._keeps_reserve = keeps_reserve
        self._cleanup = ExitStack()
        self._destination = destination
        self._descriptor = open_unnamed_file(destination.parent)
        if self._descriptor is not None:
            self._temp_path = DescriptorPath.of(self._descriptor)
        else:
            with translate_file_errors(destination.parent, next_step=_DESTINATION_FULL_HINT):
                self._descriptor, path = _open_temp_file(destination)
            self._use_named_file(path)
        self._overwrite = overwrite
        self._link = link
        self._is_durable = is_durable
        self._unflushed_bytes = 0

    @property
    def path(self) -> Path:
        return self._temp_path

    def write(self, data: bytes | bytearray | memoryview) -> None:
        with translate_file_errors(self._destination.parent, next_step=_DESTINATION_FULL_HINT):
            if self._keeps_reserve:
                require_reserve(self._open_descriptor(), len(data))
            write_all(self._open_descriptor(), data)
        self._unflushed_bytes += len(data)
        if self._unflushed_bytes >= _FLUSH_INTERVAL_BYTES:
            self.flush_ahead()

    def clear(self) -> None:
        with translate_file_errors(self._destination.parent, next_step=_DESTINATION_FULL_HINT):
            clear_file(self._open_descriptor())

    def flush_ahead(self) -> None:
        self._unflushed_bytes = 0
        if self._is_durable:
            with translate_file_errors(self._destination.parent, next_step=_DESTINATION_FULL_HINT):
                descriptor = os.open(self._temp_path, os.O_RDONLY | os.O_CLOEXEC)
            start_task(_flush, descriptor)

    def commit(self) -> Path:
        with translate_file_errors(self._destination.parent, next_step=_DESTINATION_FULL_HINT):
            if self._is_durable:
                os.fsync(self._open_descriptor())
            self._move_into_place()
            if self._is_durable:
                os.fsync(self._open_descriptor())  # for the link count
                sync_directory(self._destination.parent)
        self._close()
        return self._destination

    def abort(self) -> None:
        self._close()

    def _use_named_file(self, path: Path) -> None:
        self._temp_path = path
        self._cleanup.enter_context(Reaper(path))
        self._cleanup.callback(path.unlink, missing_ok=True)

    def _open_descriptor(self) -> int:
        if self._descriptor is None:
            raise AssertionError("the file is already closed")
        return self._descriptor

    def _move_into_place(self) -> None:
        try:
            self._link(self._temp_path, self._destination)  # unlike rename, link fails if the destination exists
        except FileExistsError as error:
            if not self._overwrite:
                raise _already_exists_error(self._destination) from error
            self._rename_into_place()
        except OSError as error:
            if error.errno in _NO_SPACE_ERRNOS:
                raise
            # Fall back to a non-atomic check on file systems without hard links, such as those on USB drives.
            if not self._overwrite and self._destination.exists():
                raise _already_exists_error(self._destination) from error
            self._rename_into_place()

    def _rename_into_place(self) -> None:
        if isinstance(unnamed := self._temp_path, DescriptorPath):
            self._use_named_file(_temp_name(self._destination))
            try:
                self._link(unnamed, self._temp_path)
            except OSError:  # A file system can support unnamed files, but no hard links.
                copy_file(unnamed, self._temp_path, check=lambda: None)
        self._temp_path.replace(self._destination)

    def _close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
        self._descriptor = None
        self._cleanup.close()


def _flush(descriptor: int) -> None:
    """Flush a file to disk and close the descriptor. This function runs in a background thread.

    Errors can be ignored here, because the thread that writes the file has its own descriptor, on which the kernel
    reports the same errors (fsync(2)).
    """
    with suppress(OSError):
        os.fsync(descriptor)
    os.close(descriptor)


def _already_exists_error(destination: Path) -> FileExists:
    return FileExists(
        "the file already exists",
        subject=str(destination),
        next_step="Choose another name, or add --overwrite to replace the file.",
    )


def format_megabytes(count_bytes: int) -> str:
    return f"{count_bytes / 1e6:.0f} MB"
