"""Protocols for local files, scratch space and recovery journals.

- Files are readable only by their owner, because they can contain unencrypted databases.
- Scratch files, scratch directories and partial files are removed at the end of the `with` block, and also if the
  process is killed. The `path` of such a file is valid only in this process. Other programs need a scratch directory.
- Journals are append-only. Writes are idempotent, so a caller can safely retry if a response is lost.
- If the disk is full, or a quota or file size limit is exceeded, methods raise LocalStorageFull, which reports the
  directory (`subject`) and byte counts (`context`). All other failures raise FileUnreadable.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.snapshots.control_plane_files import ControlPlaneFile, ControlPlaneFileLimits
from etcd_dr.domain.snapshots.manifest import MissingControlPlaneFile
from etcd_dr.errors import UsageError
from etcd_dr.ports.context import Cancellation

if TYPE_CHECKING:  # Most commands use files without loading the recovery and kit models.
    from etcd_dr.domain.nodes.report import DiskSpace
    from etcd_dr.domain.recovery.execution.journal import JournalEntry
    from etcd_dr.domain.recovery.plan import Plan


class ScratchFile(Protocol):
    """A temporary file that one thread can read while another thread appends to it."""

    @property
    def path(self) -> Path:
        """A readable path to the file, valid only inside the `with` block."""

    def append(self, data: bytes | bytearray | memoryview) -> None: ...

    def clear(self) -> None:
        """Discard the contents, so that a download can start again."""

    def read_at(self, offset: int, count_bytes: int) -> bytes:
        """Read `count_bytes` bytes at `offset`, or fewer if EOF is reached."""


class ScratchSpace(Protocol):
    """Temporary storage for the database copies that are used to verify snapshots."""

    @property
    def location(self) -> str: ...

    def disk_space(self) -> DiskSpace | None:
        """Return the space for scratch files, or None if it is unknown or the files are kept in memory."""

    def create(self, *, expected_bytes: int) -> AbstractContextManager[ScratchFile]:
        """Create an empty file. Raises LocalStorageFull if there is no space for `expected_bytes` plus a margin."""


class PartialFile(Protocol):
    """A file that appears at its destination only on commit. Callers must call `commit` or `abort`."""

    @property
    def path(self) -> Path:
        """The file's temporary path, readable and writable until `commit` is called."""

    def write(self, data: bytes | bytearray | memoryview) -> None: ...

    def clear(self) -> None:
        """Discard the contents, so that a download can start again."""

    def flush_ahead(self) -> None:
        """Start flushing to disk in the background, so that `commit` finishes sooner."""

    def commit(self) -> Path:
        """Flush the file to disk, move it to its destination and return that path."""

    def abort(self) -> None:
        """Remove the partial file. Safe to call twice and after a failed `commit`."""


class FileSink(Protocol):
    def begin_file(self, destination: Path, *, overwrite: bool, expected_bytes: int = 0) -> PartialFile:
        """Create a partial file next to its destination.

        Raises FileExists if the destination exists and `overwrite` is false, UsageError if the directory is missing,
        and LocalStorageFull if there is no space for `expected_bytes`.
        """


@contextmanager
def atomic_file(
    files: FileSink, destination: Path, *, overwrite: bool = False, expected_bytes: int = 0
) -> Iterator[PartialFile]:
    """Yield a file that is committed if the block succeeds and removed if it fails."""
    part = files.begin_file(destination, overwrite=overwrite, expected_bytes=expected_bytes)
    try:
        yield part
        part.commit()
    except BaseException:
        part.abort()
        raise


def check_new_directory(directory: Path) -> None:
    """Raise UsageError unless the path is an empty directory, or is absent but its parent exists."""
    if directory.exists() and (not directory.is_dir() or any(directory.iterdir())):
        raise UsageError(
            "the destination already exists and is not an empty directory",
            subject=str(directory),
            next_step="Specify a new directory. etcd-dr does not overwrite existing files.",
        )
    if not directory.parent.is_dir():
        raise UsageError(
            "the parent of the destination does not exist or is not a directory",
            subject=str(directory.parent),
            next_step="Create the parent directory first.",
        )


class ScratchDirectories(Protocol):
    def open(self, *, expected_bytes: int) -> AbstractContextManager[Path]:
        """Create a temporary directory for the `with` block.

        Raises LocalStorageFull if there is no space for `expected_bytes` plus a safety margin, or if the disk fills up
        during the block.
        """

    def add_file(self, directory: Path, file: Path) -> Path:
        """Hard-link a file into a scratch directory, or copy it if linking fails, and return the new path.

        The new path remains valid after the original is removed. Raises the same errors as `open`.
        """


@dataclass(frozen=True, slots=True)
class GatheredFiles:
    files: tuple[ControlPlaneFile, ...] = ()
    missing: tuple[MissingControlPlaneFile, ...] = ()

    @property
    def total_bytes(self) -> int:
        return sum(len(file.body) for file in self.files)


class ControlPlaneFileSource(Protocol):
    """A source of control-plane files, such as the local machine, the control-plane nodes or the Talos API."""

    def gather(self, *, limits: ControlPlaneFileLimits, cancellation: Cancellation) -> GatheredFiles:
        """Collect the files without modifying the source. Their names are generated by `control_plane_file_name`.

        If a file is unreadable or exceeds the limits, it is listed in the result's `missing` field with the reason. The
        only exception that this method raises is Cancelled. All connections are closed before it returns.
        """


class JournalStore(Protocol):
    """Thread-safe storage for the recovery journals of one cluster."""

    @property
    def location(self) -> str: ...

    @property
    def lag(self) -> int:
        """The number of appended entries that have not been mirrored yet, or 0 if there is no mirror."""

    def create(self, plan: Plan) -> None:
        """Store a plan. Raises Busy if a different plan has the same recovery ID."""

    def append(self, entry: JournalEntry) -> None:
        """Store an entry durably and idempotently. Raises Busy if a different entry has the same number."""

    def plan(self, recovery_id: str) -> Plan | None:
        """Return the plan, or None if it does not exist. Raises JournalDamaged if it is invalid."""

    def entries(self, recovery_id: str) -> tuple[JournalEntry, ...]:
        """Return the entries, sorted by number. Raises JournalDamaged if an entry is missing or invalid."""

    def recovery_ids(self) -> Sequence[str]:
        """Return the sorted recovery IDs. They start with a timestamp, so the order is chronological."""

    def put_report(self, recovery_id: str, name: str, body: bytes, *, without_names: bytes = b"") -> None:
        """Store or replace a report, such as `report.md` or `report.json`, next to the journal.

        A journal that withholds the names of objects and keys stores `without_names` instead of `body`.
        """


class Workspace(Protocol):
    """The local working directory of one recovery."""

    @property
    def directory(self) -> Path: ...

    def open_download(self, *, early_copies: Sequence[Path]) -> AbstractContextManager[FileSink]:
        """Open a sink that writes a downloaded file to the workspace.

        The file is not synced to disk, because it can be downloaded again. It may be corrupt after a power failure, so
        check its digest before reusing it. During the download, the data is also copied to the paths in `early_copies`
        on a best-effort basis (see `MemberRestoreRequest`).
        """

    def path(self, *names: str) -> Path:
        """Return a path in the workspace, creating its parent directory with mode 0700."""

    def digest(self, path: Path) -> Digest | None:
        """Return the digest of a file, or None if the file does not exist."""

    def have_same_contents(self, path: Path, other: Path) -> bool:
        """Return whether both files exist and have the same contents."""

    def size_bytes(self, path: Path) -> int | None:
        """Return the size of a file, or None if the file does not exist."""

    def allocated_bytes(self, path: Path) -> int:
        """Return the disk usage of a file or directory tree, or 0 if it does not exist. Hard links count once."""

    def append(self, path: Path, body: bytes) -> None: ...

    def replace(self, path: Path, body: bytes, *, at: int, size_bytes: int) -> None:
        """Write `body` at offset `at` in an existing file, and set the file's size to `size_bytes`."""

    def read_head(self, path: Path, *, limit_bytes: int) -> bytes: ...

    def names(self, path: Path) -> tuple[str, ...]:
        """Return the sorted names in a directory, or an empty tuple if it does not exist."""

    def read_as_stream(self, path: Path) -> Iterator[bytes]:
        """Yield the contents of a file, or a tar archive of a member's `snap` and `wal` directories in `path`."""

    def discard(self, path: Path) -> None:
        """Remove a file or directory tree from the workspace if it exists."""


class Workspaces(Protocol):
    @property
    def location(self) -> str: ...

    def acquire(self, recovery_id: str) -> AbstractContextManager[Workspace]:
        """Open and lock a recovery's workspace. Raises Busy if another local process has locked it."""

    def disk_space(self) -> DiskSpace | None:
        """Return the space for workspaces, or None if unknown. Raises FileUnreadable if they cannot be created."""

    def disk_space_at(self, directory: Path) -> DiskSpace | None:
        """Return the space in another directory on this machine, or None if unknown. The directory need not exist."""

    def discard_later(self, recovery_id: str) -> Callable[[], None]:
        """Return a function that deletes the workspace of a recovery that has not changed anything, but no journal.

        While the caller has the function, the workspace is also deleted if the process is killed without a journal.
        """
