"""Protocols for local files, scratch space and recovery journals.

- Files are readable only by their owner, because they can contain unencrypted databases.
- Scratch files are always removed when their context exits. `sweep` removes the leftovers of killed processes, but
  never files that are in use.
- Journals are append-only. Repeating an identical write succeeds, because the first response may have been lost.
- A full disk, a quota or a file size limit raises LocalStorageFull, with the directory as `subject` and the sizes in
  `context`. Other failures raise FileUnreadable.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Literal, Protocol

from etcd_dr.domain.cluster import EtcdVersion
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.nodes.etcd import WrittenSettings
from etcd_dr.domain.snapshots.companions import CompanionFile, CompanionLimits
from etcd_dr.domain.snapshots.manifest import MissingCompanion
from etcd_dr.errors import UsageError
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.etcd import EtcdAdmin, EtcdMember

if TYPE_CHECKING:  # Most commands use files without loading the recovery and kit models.
    from etcd_dr.domain.readiness.kit import KitArchive
    from etcd_dr.domain.recovery.journal import JournalEntry
    from etcd_dr.domain.recovery.plan import Plan

ProgramName = Literal["etcd", "etcdctl", "etcdutl"]


class ScratchFile(Protocol):
    """A temporary file that one thread can read while another thread appends to it."""

    @property
    def path(self) -> Path:
        """A path at which the file can be opened for reading until its context exits."""

    def append(self, data: bytes | bytearray | memoryview) -> None: ...

    def read_at(self, offset: int, count_bytes: int) -> bytes:
        """Return `count_bytes` bytes from `offset`, or fewer at the current end of the file."""


class ScratchSpace(Protocol):
    """Temporary storage for the database copies that are used to verify snapshots."""

    @property
    def place(self) -> str:
        """A human-readable description of the location."""

    def create(self, *, expected_bytes: int) -> AbstractContextManager[ScratchFile]:
        """Create an empty file. Raises LocalStorageFull if there is no space for `expected_bytes` plus a margin."""

    def sweep(self) -> tuple[str, ...]:
        """Remove the files left by killed processes, and return their names. Safe while other processes run."""


class PartFile(Protocol):
    """A file that appears at its destination only when it is committed. Finish it with either `commit` or `abort`."""

    @property
    def path(self) -> Path:
        """The temporary path, at which the file can be read and modified until `commit`."""

    def write(self, data: bytes | bytearray | memoryview) -> None: ...

    def flush_ahead(self) -> None:
        """Start flushing to disk in the background, so that `commit` finishes sooner."""

    def commit(self) -> Path:
        """Flush the file to disk, move it to its destination and return that path."""

    def abort(self) -> None:
        """Remove the partial file. Safe to call twice and after a failed `commit`."""


class FileSink(Protocol):
    def begin_file(self, destination: Path, *, overwrite: bool, expected_bytes: int = 0) -> PartFile:
        """Create a partial file next to its destination.

        Raises FileExists if the destination exists and `overwrite` is false, UsageError if the directory is missing,
        and LocalStorageFull if there is no space for `expected_bytes`.
        """


@contextmanager
def whole_file(
    files: FileSink, destination: Path, *, overwrite: bool = False, expected_bytes: int = 0
) -> Iterator[PartFile]:
    """Yield a file that is committed if the block succeeds and removed if it fails."""
    part = files.begin_file(destination, overwrite=overwrite, expected_bytes=expected_bytes)
    try:
        yield part
        part.commit()
    except BaseException:
        part.abort()
        raise


def check_new_directory(directory: Path) -> None:
    """Raise UsageError unless the path is an empty directory or a new path in an existing directory."""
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
    """Provides temporary directories for operations such as drills."""

    def open(self, *, expected_bytes: int) -> AbstractContextManager[Path]:
        """Create a directory that is removed when the context exits.

        Raises LocalStorageFull if there is no space for `expected_bytes` plus a margin, or if the disk fills up inside
        the context.
        """

    def add_file(self, directory: Path, file: Path) -> Path:
        """Hard-link a file into a scratch directory, or copy it if linking fails, and return the new path.

        The new path remains valid after the original is removed. Raises the same errors as `open`.
        """

    def sweep(self) -> tuple[str, ...]:
        """Remove the directories left by killed processes, and return their names. Safe while other processes run."""


@dataclass(frozen=True, slots=True)
class GatheredFiles:
    """The companion files that were collected from a source, and the files that could not be collected."""

    files: tuple[CompanionFile, ...] = ()
    missing: tuple[MissingCompanion, ...] = ()

    @property
    def total_bytes(self) -> int:
        return sum(len(file.body) for file in self.files)


class CompanionSource(Protocol):
    """A source of companion files, such as the local machine, the control-plane nodes or the Talos API."""

    def gather(self, *, limits: CompanionLimits, cancellation: Cancellation) -> GatheredFiles:
        """Collect the files without modifying the source, and name them with `companion_name`.

        Files that are unreadable or exceed the limits are listed in `missing` with a reason, so only Cancelled is
        raised. All connections are closed before this returns.
        """


class JournalStore(Protocol):
    """Thread-safe storage for the recovery journals of one cluster."""

    @property
    def place(self) -> str:
        """A human-readable description of the location."""

    @property
    def lag(self) -> int:
        """The number of appended entries that have not been mirrored yet, or 0 if there is no mirror."""

    def create(self, plan: Plan) -> None:
        """Store a plan idempotently. Raises Busy if a different plan has the same recovery ID."""

    def append(self, entry: JournalEntry) -> None:
        """Store an entry durably and idempotently. Raises Busy if a different entry has the same number."""

    def plan(self, recovery_id: str) -> Plan | None:
        """Return the plan, or None if it does not exist. Raises JournalDamaged if it is invalid."""

    def entries(self, recovery_id: str) -> tuple[JournalEntry, ...]:
        """Return the entries, sorted by number. Raises JournalDamaged if an entry is missing or invalid."""

    def recovery_ids(self) -> Sequence[str]:
        """Return the sorted recovery IDs.

        The order is chronological, because an ID starts with the time of its plan.
        """

    def put_report(self, recovery_id: str, name: str, body: bytes) -> None:
        """Store or replace a report, such as `report.md` or `report.json`, next to the journal."""


class WorkPlace(Protocol):
    """The local working directory of one recovery."""

    @property
    def directory(self) -> Path: ...

    def fetching(self, *, early_copies: Sequence[Path]) -> AbstractContextManager[FileSink]:
        """Open a sink for one file that can be downloaded again.

        The file may be corrupt after a power failure, so check its digest before reusing it. Until the context exits,
        the data is also copied to `early_copies` on a best-effort basis (see `MemberRestoreRequest`).
        """

    def path(self, *names: str) -> Path:
        """Return a path in the workspace, creating its parent directory with mode 0700."""

    def free_bytes(self) -> int:
        """Return the free space on the workspace's file system."""

    def digest(self, path: Path) -> Digest | None:
        """Return the digest of a file, or None if the file does not exist."""

    def is_same(self, path: Path, other: Path) -> bool:
        """Return whether both files exist and have the same contents."""

    def size_bytes(self, path: Path) -> int | None:
        """Return the size of a file, or None if the file does not exist."""

    def append(self, path: Path, body: bytes) -> None:
        """Append bytes to an existing file."""

    def replace(self, path: Path, body: bytes, *, at: int, size_bytes: int) -> None:
        """Write `body` at offset `at` in an existing file, and set the file's size to `size_bytes`."""

    def read_head(self, path: Path, *, limit_bytes: int) -> bytes:
        """Return the first bytes of a file."""

    def names(self, path: Path) -> tuple[str, ...]:
        """Return the sorted names in a directory, or an empty tuple if it does not exist."""

    def discard(self, path: Path) -> None:
        """Remove a file or directory tree from the workspace if it exists."""


class WorkPlaces(Protocol):
    @property
    def place(self) -> str:
        """A human-readable description of the location."""

    def hold(self, recovery_id: str) -> AbstractContextManager[WorkPlace]:
        """Open and lock a recovery's workspace. Raises Busy if another local process has locked it."""


@dataclass(frozen=True, slots=True)
class EtcdProgram:
    """An installed etcd binary with the version that it reports. The version is never inferred from its path."""

    name: ProgramName
    path: Path
    version: EtcdVersion


class EtcdPrograms(Protocol):
    @property
    def places(self) -> Sequence[str]:
        """Human-readable descriptions of the searched locations, in search order."""

    def find(self, name: ProgramName) -> tuple[EtcdProgram, ...]:
        """Return the installed versions of a program, oldest first. For duplicates, the first location wins.

        Each call searches again, but runs only new or changed binaries to get their versions.
        """


def find_restore_tools(programs: EtcdPrograms) -> tuple[EtcdProgram, ...]:
    """Return the programs that can restore a snapshot: etcdctl before 3.5, and etcdutl."""
    older = [program for program in programs.find("etcdctl") if not program.version.has_etcdutl]
    return (*older, *programs.find("etcdutl"))


@dataclass(frozen=True, slots=True)
class RestoreOrder:
    """The parameters for restoring one member's data directory. Names and URLs match etcd's flags.

    A nonzero `bump_revision` implies --mark-compacted. Use `skip_hash_check` for a file that was already verified,
    whether or not it has a checksum trailer.

    All members of a new cluster start with identical databases. If `database` is the file restored for another member,
    it is reused and the tool creates only the WAL, which is much faster. `may_link` allows a hard link to that file,
    after which neither path may be modified. `early_copies` lists files that may already contain most of the database.
    If any of them exist, one is consumed.
    """

    source: Path
    data_dir: Path
    name: str
    peer_urls: tuple[str, ...]
    initial_cluster: Mapping[str, tuple[str, ...]]
    token: str
    bump_revision: int = 0
    skip_hash_check: bool = False
    database: Path | None = None
    may_link: bool = False
    early_copies: Sequence[Path] = ()


class Restorer(Protocol):
    """Restores a member's data directory from a snapshot with etcdutl, or with etcdctl before 3.5."""

    def version_for(self, server: EtcdVersion | None, *, must_bump: bool = False) -> EtcdVersion:
        """Return the version of the restore tool for a server version, or the newest version if `server` is None.

        The tool must have the server's minor version (etcd #13070). With `must_bump`, it must also support revision
        bumps, which were added in 3.4.27, 3.5.10 and 3.6. If no tool qualifies, this raises ToolMissing, which lists
        the available tools and the searched locations.
        """

    def restore(self, order: RestoreOrder, *, server: EtcdVersion | None, cancellation: Cancellation) -> None:
        """Create the data directory atomically with mode 0700, without modifying the source.

        Leftovers from an earlier attempt are removed first. Raises UsageError if the destination is not empty, and
        SnapshotDamaged if the tool rejects the file. Can also raise ToolMissing, ToolFailed, FileUnreadable,
        LocalStorageFull or Cancelled.
        """


@dataclass(frozen=True, slots=True)
class RunningMember:
    """Connections to a temporary member. They are closed, and the member is stopped, when its context exits."""

    member: EtcdMember
    admin: EtcdAdmin
    version: EtcdVersion | None


class MemberHost(Protocol):
    """Runs a single-member etcd on loopback from a restored data directory, for drills."""

    def version_for(self, server: EtcdVersion | None) -> EtcdVersion:
        """Return the etcd version that would be started, or raise ToolMissing if no suitable version is installed."""

    @property
    def peer_url(self) -> str:
        """The peer URL to use for the restore. Other members can never connect to it."""

    def run(
        self, data_dir: Path, *, name: str, server: EtcdVersion | None, cancellation: Cancellation, deadline: float
    ) -> AbstractContextManager[RunningMember]:
        """Start etcd with its own mutual TLS certificates, and yield the member once it serves requests.

        etcd cannot outlive the current process. If it fails to start, MemberUnreachable or MemberTimeout includes the
        end of its log. Can also raise ToolMissing or Cancelled.
        """


class PackedProgram(Protocol):
    """A self-contained etcd-dr for a break-glass kit. It runs without Python, etcd or network access on the host."""

    @property
    def archive(self) -> KitArchive: ...

    def pack(self, write: Callable[[bytes], object]) -> None:
        """Stream the archive to `write`, compressed with gzip so that any machine can extract it.

        Raises FileUnreadable if a file cannot be read. Exceptions from `write` propagate.
        """


@dataclass(frozen=True, slots=True)
class StartedProgram:
    """The version of an extracted etcd-dr archive, and a restorer that uses its bundled etcd tools."""

    version: str
    restorer: Restorer


StartProgram = Callable[[Path, "KitArchive"], AbstractContextManager[StartedProgram]]
"""Extracts an etcd-dr archive temporarily and checks that the program runs.

Raises LocalStorageFull if there is not enough space, FileUnreadable if the archive is damaged, and ToolFailed if the
program does not start on this machine.
"""


@dataclass(frozen=True, slots=True)
class StartProgress:
    """The progress of a starting member in applying its committed Raft entries.

    `cluster_version` is empty until etcd has determined it.
    """

    applied: int
    committed: int
    has_leader: bool
    cluster_version: str = ""


class IsolatedMember(Protocol):
    @property
    def replaced(self) -> Sequence[str]:
        """The node's settings that were overridden for the isolated run."""

    def progress(self) -> StartProgress | None:
        """Return the startup progress, or None if the member does not report it yet."""

    @property
    def ended_with(self) -> int | None:
        """The exit status, which is negative for a signal, or None while the process is running.

        Raises ToolFailed or LocalStorageFull if the local machine, rather than the etcd release, caused the exit.
        """

    def log(self) -> Sequence[str]:
        """Return the member's log lines."""


class IsolatedHost(Protocol):
    def run(
        self, program: Path, data_dir: Path, settings: WrittenSettings, *, forces: bool
    ) -> AbstractContextManager[IsolatedMember]:
        """Start etcd on a copy of a member's data, with the node's settings, in an isolated network namespace.

        The copy has the real member's ID and peer list, so it must never reach those peers. If no namespace can be
        created, etcd is not started and `exit_status` raises an error. `force_new_cluster` makes the copy the only
        member of its cluster. etcd stops when the context or the current process exits.
        """
