"""Protocols for finding and running etcd's programs and the packaged etcd-dr on the local machine."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Literal, Protocol

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.nodes.etcd import SettingsBySource
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.etcd import EtcdAdmin, EtcdMember

if TYPE_CHECKING:
    from etcd_dr.domain.readiness.kit import KitArchive


ProgramName = Literal["etcd", "etcdctl", "etcdutl"]


@dataclass(frozen=True, slots=True)
class EtcdProgram:
    """An installed etcd binary with the version that it reports. The version is never inferred from its path."""

    name: ProgramName
    path: Path
    version: EtcdVersion


class EtcdPrograms(Protocol):
    @property
    def search_locations(self) -> Sequence[str]:
        """Human-readable descriptions of the searched locations, in search order."""

    def find(self, name: ProgramName) -> tuple[EtcdProgram, ...]:
        """Return the installed versions of a program, oldest first. For duplicates, the first location wins.

        Each call searches again, but runs only new or changed binaries to get their versions.
        """


def find_restore_tools(programs: EtcdPrograms) -> tuple[EtcdProgram, ...]:
    older = [program for program in programs.find("etcdctl") if not program.version.has_etcdutl]
    return (*older, *programs.find("etcdutl"))


@dataclass(frozen=True, slots=True)
class MemberRestoreRequest:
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

    def restore(self, request: MemberRestoreRequest, *, server: EtcdVersion | None, cancellation: Cancellation) -> None:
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
    def overridden_settings(self) -> Sequence[str]: ...

    def progress(self) -> StartProgress | None:
        """Return the startup progress, or None if the member does not report it yet."""

    @property
    def exit_status(self) -> int | None:
        """The exit status, which is negative for a signal, or None while the process is running.

        Raises ToolFailed or LocalStorageFull if the local machine, rather than the etcd release, caused the exit.
        """

    def log(self) -> Sequence[str]: ...


class IsolatedHost(Protocol):
    def run(
        self, program: Path, data_dir: Path, settings: SettingsBySource, *, force_new_cluster: bool
    ) -> AbstractContextManager[IsolatedMember]:
        """Start etcd on a copy of a member's data, with the node's settings, in an isolated network namespace.

        The copy has the real member's ID and peer list, so it must never reach those peers. If no namespace can be
        created, etcd is not started and `exit_status` raises an error. `force_new_cluster` makes the copy the only
        member of its cluster. etcd stops when the context or the current process exits.
        """
