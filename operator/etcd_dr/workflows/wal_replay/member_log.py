"""A member's WAL, wherever it is stored: in a directory, in an archive or on a node."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from posixpath import basename, dirname

from etcd_dr.domain.wal_position import WalPosition, is_wal_name
from etcd_dr.domain.wal_replay.raft_log import RaftLog
from etcd_dr.domain.write_ahead_log import WalUnreadable
from etcd_dr.errors import FileUnreadable

MAX_WAL_FILE_BYTES = 512 << 20
"""The limit for a WAL file, which may be read into memory. etcd starts a new file after 64 MB."""


@dataclass(frozen=True, slots=True)
class MemberLog:
    """`file_names` lists the `.wal` and `.snap` files. `read_wal` yields a whole file or raises FileUnreadable."""

    file_names: Sequence[str]
    read_wal: Callable[[str], Iterable[bytes]]

    @property
    def has_wal(self) -> bool:
        return any(map(is_wal_name, self.file_names))

    def position(self, *, applied_index: int) -> WalPosition:
        """Return how far the WAL reaches. An unreadable file is reported in the result."""

        def read(name: str) -> bytes:
            try:
                return b"".join(self.read_wal(name))
            except FileUnreadable as error:
                raise WalUnreadable(error.message) from error

        try:
            return RaftLog(self.file_names, read).position(applied_index=applied_index)
        except WalUnreadable as error:
            return WalPosition(0, problem=str(error))


@dataclass(frozen=True, slots=True)
class MemberEntries:
    """The paths of one member's files in a listing. `log` has its `.wal` and `.snap` files, by file name."""

    database: str | None
    log: dict[str, str]


def find_member_entries(paths: Collection[str]) -> MemberEntries | None:
    """Find a member's files among the paths of an archive. Return None unless there is exactly one member.

    The WAL can be missing or in any directory, because of etcd's --wal-dir.
    """
    databases = [path for path in paths if f"/{path}".endswith("/snap/db")]
    wal_files = [path for path in paths if is_wal_name(basename(path))]
    wal_dirs = set(map(dirname, wal_files))
    if len(databases) > 1:
        return None
    database = next(iter(databases), None)
    if database is not None and (default_dir := database.removesuffix("snap/db") + "wal") in wal_dirs:
        wal_dirs = {default_dir}
    if len(wal_dirs) > 1 or (database is None and not wal_dirs):
        return None
    wal_dir = next(iter(wal_dirs), "")
    snap_dir = dirname(database) if database is not None else wal_dir.removesuffix("wal") + "snap"
    raft_snapshots = [path for path in paths if dirname(path) == snap_dir and path.endswith(".snap")]
    log = [*raft_snapshots, *(path for path in wal_files if dirname(path) == wal_dir)]
    return MemberEntries(database, {basename(path): path for path in log})
