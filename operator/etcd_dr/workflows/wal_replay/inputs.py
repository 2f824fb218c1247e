"""The inputs from which `member_state` builds a member's newest state."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.wal_position import WalPosition
from etcd_dr.domain.wal_replay.raft_log import EntryId
from etcd_dr.ports.context import Context
from etcd_dr.ports.programs import LogReplayer


class ReplayDependencies(Protocol):
    @property
    def context(self) -> Context: ...

    @property
    def replayer(self) -> LogReplayer: ...


@dataclass(frozen=True, slots=True)
class MemberFileAccess:
    """Access to a member's files. A NodeFault or FileUnreadable from a callback marks only that file as unreadable.

    Attributes:
        copy_database: Writes `snap/db` to a new file. It is None if the member has no database.
        file_names: The names of the `.wal` and `.snap` files.
        read_wal: Yields a complete WAL file in chunks, including any data after a block of zeros.
        version: The member's etcd version. By default, it is read from the files.
    """

    copy_database: Callable[[Path], object] | None
    file_names: Sequence[str]
    read_wal: Callable[[str], Iterable[bytes]]
    version: EtcdVersion | None = None


@dataclass(frozen=True, slots=True)
class StoredBase:
    """A stored snapshot that the WAL may continue. `download` writes it to a new file.

    Unless `is_same_history` is true, the WAL must contain the snapshot's last write to show that it continues it.
    """

    id: str
    applied_index: int
    download: Callable[[Path], object]
    is_same_history: bool = False
    revision: int = 0


@dataclass(frozen=True, slots=True)
class OtherEvidence:
    """The information that is not in the member's own files.

    Attributes:
        peers: The WAL positions of the other members of the same cluster, by member ID.
        committed: Entries that are known to be committed.
        snapshots: The snapshots that can replace or check the member's database, newest first.
    """

    peers: Mapping[int, WalPosition] = field(default_factory=dict)
    committed: Sequence[EntryId] = ()
    snapshots: Sequence[StoredBase] = ()
