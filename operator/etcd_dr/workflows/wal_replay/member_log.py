"""A member's WAL, wherever it is stored: in a directory, in an archive or on a node."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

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

    def open(self) -> RaftLog:
        """Return a reader for the entries. It reports an unreadable file as a problem of the log."""

        def read(name: str) -> bytes:
            try:
                return b"".join(self.read_wal(name))
            except FileUnreadable as error:
                raise WalUnreadable(error.message) from error

        return RaftLog(self.file_names, read)

    def position(self, *, applied_index: int) -> WalPosition:
        """Return how far the WAL reaches. An unreadable file is reported in the result."""
        try:
            return self.open().position(applied_index=applied_index)
        except WalUnreadable as error:
            return WalPosition(0, problem=str(error))
