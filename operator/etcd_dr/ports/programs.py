"""Protocols for finding and running local etcd binaries and the etcd-dr executable."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Literal, Protocol

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.etcd import EtcdAdmin, EtcdMember

if TYPE_CHECKING:
    from etcd_dr.domain.readiness.kit import KitArchive


ProgramName = Literal["etcd", "etcdctl", "etcdutl"]


@dataclass(frozen=True, slots=True)
class EtcdProgram:
    """An installed etcd binary and its self-reported version, which is never inferred from the path."""

    name: ProgramName
    path: Path
    version: EtcdVersion


class EtcdPrograms(Protocol):
    @property
    def search_locations(self) -> Sequence[str]:
        """Human-readable descriptions of the searched locations, in search order."""

    def find(self, name: ProgramName) -> tuple[EtcdProgram, ...]:
        """Return the installed versions of a program, oldest first.

        If a version is installed in several locations, the first match is used. The search runs on every call, but each
        binary's version is cached until the file changes.
        """


def find_restore_tools(programs: EtcdPrograms) -> tuple[EtcdProgram, ...]:
    older = [program for program in programs.find("etcdctl") if not program.version.has_etcdutl]
    return (*older, *programs.find("etcdutl"))


@dataclass(frozen=True, slots=True)
class MemberRestoreRequest:
    """The parameters for restoring one member's data directory. Names and URLs correspond to etcd's flags.

    A nonzero `bump_revision` implies --mark-compacted. Set `skip_hash_check` for an already verified snapshot, with or
    without a trailing checksum.

    All members of a new cluster start with identical databases, so these fields can speed up the restore:

    - `database` is another member's restored database to reuse. If it is set, the restore tool creates only the WAL.
    - `may_link` allows hard-linking `database` instead of copying it. The file must then not be modified through either
      path.
    - `early_copies` lists the paths to check for a partial copy of the database. If a copy exists, it is moved into the
      data directory and brought up to date.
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
        """Return the version of the restore tool to use with etcd version `server`.

        The tool must have the same minor version as the server (etcd #13070). If `server` is None, the newest tool is
        selected. If `must_bump` is set, the tool must also support revision bumps, which were added in 3.4.27, 3.5.10
        and 3.6.

        Raises ToolMissing if no tool qualifies. The error lists the available tools and the searched locations.
        """

    def restore(self, request: MemberRestoreRequest, *, server: EtcdVersion | None, cancellation: Cancellation) -> None:
        """Restore a snapshot into a new data directory, without modifying the snapshot file.

        The directory is created atomically with mode 0700, after any files left by an earlier attempt are removed.
        Raises UsageError if the destination is not empty, and SnapshotDamaged if the restore tool rejects the snapshot.
        Can also raise ToolMissing, ToolFailed, FileUnreadable, LocalStorageFull or Cancelled.
        """


@dataclass(frozen=True, slots=True)
class RunningMember:
    """Connections to a temporary member. Leaving the `with` block closes them and stops the member."""

    member: EtcdMember
    admin: EtcdAdmin
    version: EtcdVersion | None


class MemberHost(Protocol):
    """Runs a single-member etcd cluster from restored data during a drill. It listens only on loopback."""

    def version_for(self, server: EtcdVersion | None) -> EtcdVersion:
        """Return the etcd version that would be started, or raise ToolMissing if no suitable version is installed."""

    @property
    def peer_url(self) -> str:
        """The restored member's peer URL, which is unreachable from other members."""

    def run(
        self, data_dir: Path, *, name: str, server: EtcdVersion | None, cancellation: Cancellation, deadline: float
    ) -> AbstractContextManager[RunningMember]:
        """Start etcd with its own mutual TLS certificates, and yield the member once it serves requests.

        The etcd process never outlives the current process. If etcd fails to start, this method raises
        MemberUnreachable or MemberTimeout with the last lines of etcd's log. It can also raise ToolMissing or
        Cancelled.
        """


class LogReplayer(Protocol):
    """Lets a real etcd apply the requests of a write-ahead log to a copy of a database."""

    def version_for(self, server: EtcdVersion | None) -> EtcdVersion:
        """Return the version that `replay` runs: `server` if it is installed, or else the newest of its minor version.

        A patch number of 0 stands for an unknown one, as in etcd's cluster version. Raises ToolMissing.
        """

    def replay(
        self,
        base: Path | None,
        requests: Iterable[bytes],
        *,
        directory: Path,
        server: EtcdVersion | None,
        cancellation: Cancellation,
    ) -> Path:
        """Return a database that has the data of `base` and the effect of each request, and no other change of its keys.

        `base` must be intact, and is not modified. None stands for an empty database. `requests` are encoded
        InternalRaftRequests that do not refer to the members. The result is created under `directory`, which must
        not exist. It has a temporary member list and Raft index, and no trailing checksum.

        etcd cannot reach any other process. Raises ToolMissing, ToolFailed, SnapshotDamaged, LocalStorageFull or
        Cancelled.
        """


class PackedProgram(Protocol):
    """A self-contained build of etcd-dr that is included in a break-glass kit.

    It does not require Python, etcd or network access on the host.
    """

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
    find_config_error: Callable[[Path], str]
    """Returns the program's error for a configuration file, or an empty string if the program accepts the file."""


StartProgram = Callable[[Path, "KitArchive"], AbstractContextManager[StartedProgram]]
"""Extracts an etcd-dr archive temporarily and checks that the program runs.

Raises LocalStorageFull if there is not enough space, FileUnreadable if the archive is damaged, and ToolFailed if the
program does not start on this machine.
"""
