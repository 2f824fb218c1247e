"""What a machine gives: files and directories, etcd's own programs, and what is made with them.

Files:
- Everything is readable by its owner only: these are databases in clear.
- What is scratch is removed when its context is left, whatever happened. What a killed process left behind is removed
  by `sweep`, and never what is still in use.
- A journal is only ever added to. Writing the very same thing again is success: an answer may have been lost.
- Lower-level errors are translated: LocalStorageFull (no space, a quota, a file size limit) with the directory as
  `subject` and the numbers in `context`, FileUnreadable for the rest.

Programs:
- The version is what a program reports, never what a file or directory is called.
- Looking again finds what was installed meanwhile; an answer costs one short run of each program that changed.
- etcd-dr itself, packed with all of them, is for a machine that has neither Python nor etcd's programs nor a network.
- An etcd on the copy of a member has that member's id and knows its peers, and must never meet them:
  it is cut off from everything.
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

if TYPE_CHECKING:  # most commands make files and know nothing of recoveries and kits
    from etcd_dr.domain.readiness.kit import KitArchive
    from etcd_dr.domain.recovery.journal import JournalEntry
    from etcd_dr.domain.recovery.plan import Plan

ProgramName = Literal["etcd", "etcdctl", "etcdutl"]


class ScratchFile(Protocol):
    """A file that one thread appends to while another one may read what is there already."""

    @property
    def path(self) -> Path:
        """Where the file can be opened for reading as long as the context is not left."""

    def append(self, data: bytes | bytearray | memoryview) -> None:
        """Append all of the bytes."""

    def read_at(self, offset: int, count_bytes: int) -> bytes:
        """Return up to `count_bytes` from `offset`; fewer only at the end of what was appended."""


class ScratchSpace(Protocol):
    """Where the scratch copies are that proofs are made on."""

    @property
    def place(self) -> str:
        """Where it is, for a person."""

    def create(self, *, expected_bytes: int) -> AbstractContextManager[ScratchFile]:
        """Make an empty file. Raises LocalStorageFull at once where `expected_bytes` and a margin do not fit."""

    def sweep(self) -> tuple[str, ...]:
        """Remove what killed processes left behind and return the names. Safe at any time, beside other processes."""


class PartFile(Protocol):
    """A file in the making, invisible under its name until `commit`. Exactly one of `commit` and `abort` ends it."""

    @property
    def path(self) -> Path:
        """Where it is while it is written: what is there can be read and changed until `commit`."""

    def write(self, data: bytes | bytearray | memoryview) -> None: ...

    def flush_ahead(self) -> None:
        """Let the disk begin with what is there, and do not wait: `commit` has less to wait for."""

    def commit(self) -> Path:
        """Flush to the disk, give the file its name and return it."""

    def abort(self) -> None:
        """Remove what was written. Safe to call twice and after a failed `commit`."""


class FileSink(Protocol):
    def begin_file(self, destination: Path, *, overwrite: bool, expected_bytes: int = 0) -> PartFile:
        """Begin a file beside its destination. Raises FileExists where that exists and `overwrite` is not asked for,
        UsageError where its directory is missing, LocalStorageFull at once where `expected_bytes` do not fit."""


@contextmanager
def whole_file(
    files: FileSink, destination: Path, *, overwrite: bool = False, expected_bytes: int = 0
) -> Iterator[PartFile]:
    """Yield a file that appears under its name when the block ends well, and leaves nothing when it does not."""
    part = files.begin_file(destination, overwrite=overwrite, expected_bytes=expected_bytes)
    try:
        yield part
        part.commit()
    except BaseException:
        part.abort()
        raise


def check_new_directory(directory: Path) -> None:
    """Raise UsageError where it has anything in it already, or nothing to stand in."""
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
    """Directories for work that leaves nothing behind, such as a drill."""

    def open(self, *, expected_bytes: int) -> AbstractContextManager[Path]:
        """Lend a new directory. Raises LocalStorageFull at once where `expected_bytes` and a margin do not fit, and
        when a write of its user finds no room."""

    def add_file(self, directory: Path, file: Path) -> Path:
        """Give a file a second name in such a directory, or copy it where that cannot be, and return the new path.

        It outlives the first name. Raises as `open`.
        """

    def sweep(self) -> tuple[str, ...]:
        """Remove what killed processes left behind and return the names. Safe beside other processes."""


@dataclass(frozen=True, slots=True)
class GatheredFiles:
    """What a source gave, and what it could not."""

    files: tuple[CompanionFile, ...] = ()
    missing: tuple[MissingCompanion, ...] = ()

    @property
    def total_bytes(self) -> int:
        return sum(len(file.body) for file in self.files)


class CompanionSource(Protocol):
    """Where companions come from: this machine's files, the nodes of a control plane, a machine API."""

    def gather(self, *, limits: CompanionLimits, cancellation: Cancellation) -> GatheredFiles:
        """Return the files of this source, named as `companion_name` has it; nothing is changed where they are read.

        What cannot be read, or exceeds the limits, is in `missing` with its reason; only Cancelled is raised. What has
        to be opened for it is closed before this returns.
        """


class JournalStore(Protocol):
    """The journals of one cluster's recoveries in one place. Safe from several threads."""

    @property
    def place(self) -> str:
        """Where it is, for a person."""

    @property
    def lag(self) -> int:
        """How many entries that were appended are not in the mirror yet; 0 where there is no mirror."""

    def create(self, plan: Plan) -> None:
        """Store the plan under its recovery id. The same plan again is success; another one is Busy."""

    def append(self, entry: JournalEntry) -> None:
        """Store one entry, durably, before returning. The same entry again is success; another one under its number
        is Busy."""

    def plan(self, recovery_id: str) -> Plan | None:
        """Return the plan, None where there is none. Raises JournalDamaged."""

    def entries(self, recovery_id: str) -> tuple[JournalEntry, ...]:
        """Return the entries in order of number. Raises JournalDamaged where one is missing or does not parse."""

    def recovery_ids(self) -> Sequence[str]:
        """Return the ids of all recoveries here, in order: they begin with the time of their plan."""

    def put_report(self, recovery_id: str, name: str, body: bytes) -> None:
        """Store a report beside the journal (`report.md`, `report.json`), replacing an earlier one."""


class WorkPlace(Protocol):
    @property
    def directory(self) -> Path: ...

    def fetching(self, *, early_copies: Sequence[Path]) -> AbstractContextManager[FileSink]:
        """Lend a sink for one file that can be fetched again: it may be damaged after a power cut, so compare its
        digest first.

        The early copies get as much of it as they can until the context is left, for `RestoreOrder.early_copies`.
        """

    def path(self, *names: str) -> Path:
        """Return a path inside, its directory made (mode 0700)."""

    def free_bytes(self) -> int:
        """Return the free space there."""

    def digest(self, path: Path) -> Digest | None:
        """Return the digest of a file, None where there is none."""

    def is_same(self, path: Path, other: Path) -> bool:
        """Whether two files hold the same bytes; False where one is missing."""

    def size_bytes(self, path: Path) -> int | None:
        """Return the size of a file, None where there is none."""

    def append(self, path: Path, body: bytes) -> None:
        """Append bytes to a file that is there."""

    def replace(self, path: Path, body: bytes, *, at: int, size_bytes: int) -> None:
        """Put bytes in the place of others, from the byte `at` on, in a file that is there, and let
        it end at a size."""

    def read_head(self, path: Path, *, limit_bytes: int) -> bytes:
        """Return the first bytes of a file."""

    def names(self, path: Path) -> tuple[str, ...]:
        """Return what a directory holds, in order of name; empty where there is none."""

    def discard(self, path: Path) -> None:
        """Remove a file or a directory of ours with all that is in it; missing is success."""


class WorkPlaces(Protocol):
    @property
    def place(self) -> str:
        """Where they are, for a person."""

    def hold(self, recovery_id: str) -> AbstractContextManager[WorkPlace]:
        """Lend the place of one recovery. Raises Busy while another process of this machine holds it."""


@dataclass(frozen=True, slots=True)
class EtcdProgram:
    """One program that ran here and reported its version."""

    name: ProgramName
    path: Path
    version: EtcdVersion


class EtcdPrograms(Protocol):
    @property
    def places(self) -> Sequence[str]:
        """The places that are searched, for a person, in order."""

    def find(self, name: ProgramName) -> tuple[EtcdProgram, ...]:
        """Return every one of that name, oldest version first, the first place's of two with the same version."""


def find_restore_tools(programs: EtcdPrograms) -> tuple[EtcdProgram, ...]:
    """Return every program that restores: etcdctl did before 3.5, where etcdutl took over."""
    older = [program for program in programs.find("etcdctl") if not program.version.has_etcdutl]
    return (*older, *programs.find("etcdutl"))


@dataclass(frozen=True, slots=True)
class RestoreOrder:
    """One data directory to make. Names and URLs as etcd's flags have them.

    `bump_revision` 0: none; otherwise it goes with --mark-compacted. `skip_hash_check` is for a file whose
    content was proven otherwise, with a trailer or without.

    `database` is what the same order made for another member of this new cluster: all of them begin with equal ones.
    This member then gets it too, and only its log is made by the tool, which is much faster. With `may_link` it may be
    the very same file under a second name: nothing may write into either from then on. `early_copies` are files that
    may hold most of it already: one of those that are there is used up.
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
    """The official tool that makes a member's data directory from a snapshot: etcdutl, or etcdctl before 3.5."""

    def version_for(self, server: EtcdVersion | None, *, must_bump: bool = False) -> EtcdVersion:
        """Return the version of the tool that would be used for this server (None: unknown; then the newest).

        Raises ToolMissing where no tool of the server's minor is at hand (restore tool, server and snapshot belong
        together: etcd #13070), or with `must_bump` none of them can raise the revision (3.4.27, 3.5.10, 3.6 can); its
        message names what was found and where it was looked for.
        """

    def restore(self, order: RestoreOrder, *, server: EtcdVersion | None, cancellation: Cancellation) -> None:
        """Make the data directory; it appears under its name only when it is whole, with mode 0700.

        The remains of an earlier call for it are removed first; a directory under its name that is not empty is
        refused (UsageError). The source is opened for reading only. Raises ToolMissing, SnapshotDamaged (the tool
        refuses the file), FileUnreadable, LocalStorageFull, Cancelled, ToolFailed.
        """


@dataclass(frozen=True, slots=True)
class RunningMember:
    """Connections to the member; they are closed, and its process ended, when the context is left."""

    member: EtcdMember
    admin: EtcdAdmin
    version: EtcdVersion | None


class MemberHost(Protocol):
    """Starts a single member on a restored data directory, on loopback and without peers: what a drill needs."""

    def version_for(self, server: EtcdVersion | None) -> EtcdVersion:
        """Return the version of etcd that would be started. Raises ToolMissing."""

    @property
    def peer_url(self) -> str:
        """The peer URL to restore with; nothing ever listens on it for others."""

    def run(
        self, data_dir: Path, *, name: str, server: EtcdVersion | None, cancellation: Cancellation, deadline: float
    ) -> AbstractContextManager[RunningMember]:
        """Start etcd on the directory, with mutual TLS of its own, and lend it once it serves.

        The process cannot outlive this one. Raises ToolMissing, MemberUnreachable and MemberTimeout with the end of
        its log, Cancelled.
        """


class PackedProgram(Protocol):
    """The program as it can be put into a kit."""

    @property
    def archive(self) -> KitArchive: ...

    def pack(self, write: Callable[[bytes], object]) -> None:
        """Write the archive, compressed with gzip: every machine can unpack that. Raises
        FileUnreadable, and what `write` raises."""


@dataclass(frozen=True, slots=True)
class StartedProgram:
    """What an archive turned out to be. `restorer` works with etcd's programs in it."""

    version: str
    restorer: Restorer


StartProgram = Callable[[Path, "KitArchive"], AbstractContextManager[StartedProgram]]
"""Unpacks an archive, starts it, and leaves nothing behind.

Raises LocalStorageFull where it does not fit, FileUnreadable where it is damaged, and ToolFailed
where it does not start here.
"""


@dataclass(frozen=True, slots=True)
class StartProgress:
    """How far a start is. `applied` of `committed` entries of its log; `cluster_version` is empty
    until etcd knows it."""

    applied: int
    committed: int
    has_leader: bool
    cluster_version: str = ""


class IsolatedMember(Protocol):
    @property
    def replaced(self) -> Sequence[str]:
        """The settings that are not the node's own here."""

    def progress(self) -> StartProgress | None:
        """Return how far it is; None: it does not tell yet."""

    @property
    def ended_with(self) -> int | None:
        """The status that it ended with, negative for a signal; None while it runs. Raises ToolFailed and
        LocalStorageFull where this machine ended it: that says nothing of the release."""

    def log(self) -> Sequence[str]:
        """Return what it has logged."""


class IsolatedHost(Protocol):
    def run(
        self, program: Path, data_dir: Path, settings: WrittenSettings, *, forces: bool
    ) -> AbstractContextManager[IsolatedMember]:
        """Start a program on a data directory with a node's settings, in a network of its own without any way out.

        `forces`: as the only member of its cluster. It ends with the context, and with this process. Where this machine
        gives no such network nothing is started, and `ended_with` raises.
        """
