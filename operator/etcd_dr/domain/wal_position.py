"""Determines how far a member's write-ahead log (WAL) reaches.

etcd acknowledges a write after a majority has logged it, and commits its database up to 100 ms later. Elections also
depend only on the log. The database of a stopped member therefore does not show which writes the member has.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from dataclasses import dataclass, field

from etcd_dr.domain.wal_requests import WalAlarm, WalLeaseGrant, WalOperation, parse_wal_request
from etcd_dr.domain.write_ahead_log import parse_wal_file

_WAL_NAME = re.compile(r"[0-9a-f]{16}-([0-9a-f]{16})\.wal", re.ASCII)
"""A WAL file is named after its sequence number and the index of its first entry (wal/util.go, walName)."""


@dataclass(frozen=True, slots=True)
class WalPosition:
    """The end of the readable part of a WAL.

    - `last_term` is the term of the last entry, or None if it is unknown.
    - `commit_index` is the highest index that the member knew to be committed.
    - `pending_writes` is an upper bound on the revisions that the member adds when it applies the rest of the log.
    - `problem` is the reason why reading stopped early, or an empty string.
    - `write_indexes` lists the entries after `listed_after` that may change keys. If that is None, none are listed.
    """

    last_index: int
    last_term: int | None = None
    commit_index: int = 0
    pending_writes: int = 0
    problem: str = ""
    write_indexes: tuple[int, ...] = field(default=(), compare=False, repr=False)
    listed_after: int | None = field(default=None, compare=False, repr=False)

    def writes_after(self, index: int) -> int:
        """Return an upper bound on the writes after an index. Every entry that was not read counts as a write."""
        listed_after = self.last_index if self.listed_after is None else min(self.listed_after, self.last_index)
        return len(self.write_indexes) - bisect_right(self.write_indexes, index) + max(0, listed_after - index)


def is_wal_name(name: str) -> bool:
    return _WAL_NAME.fullmatch(name) is not None


def first_index_of(wal_name: str) -> int:
    return int(wal_name.removesuffix(".wal").partition("-")[2], 16)


def read_wal_position(name: str, raw: bytes, *, applied_index: int) -> WalPosition:
    """Return the position of a WAL from its newest file. `applied_index` is the index in the member's database."""
    previous_index = max(0, first_index_of(name) - 1)
    wal_file = parse_wal_file(raw)
    last_entry_index = wal_file.entries[-1][0] if wal_file.entries else previous_index
    # A later entry replaces all entries from its index on, so the dictionary keeps only the current ones.
    pending = {
        index: (start, end) for index, start, end in wal_file.entries if applied_index < index <= last_entry_index
    }
    writes = sorted(index for index, (start, end) in pending.items() if parse_write(raw, start, end) is not None)
    return WalPosition(
        last_index=max(last_entry_index, wal_file.snapshot_index),
        last_term=wal_file.last_term(raw) if last_entry_index >= wal_file.snapshot_index else None,
        commit_index=wal_file.commit,
        pending_writes=len(writes) + max(0, previous_index - applied_index),
        problem=wal_file.problem,
        write_indexes=tuple(index for index in writes if index > wal_file.snapshot_index),
        listed_after=max(previous_index, applied_index, wal_file.snapshot_index),
    )


def parse_write(raw: bytes, start: int, end: int) -> WalOperation | None:
    """Parse the request in `raw[start:end]`, or return None if it cannot add a revision."""
    request = parse_wal_request(raw, start, end, base=0) if start < end else None
    return None if isinstance(request, WalAlarm | WalLeaseGrant) else request
