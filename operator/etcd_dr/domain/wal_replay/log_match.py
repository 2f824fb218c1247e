"""Compares the newest records of a database with the writes that a log contains up to the database's applied index.

A replay is correct only if the database is exactly the result of those entries. Its applied index does not show that.
The database can be from another cluster or an earlier restore, and a torn transaction can leave a page with old
contents that is structurally valid. bbolt's pages have no checksums, but the log's entries do.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise

from etcd_dr.domain.database import DatabaseStatus, KeyVersion
from etcd_dr.domain.wal_replay.raft_log import RaftEntry
from etcd_dr.domain.wal_requests import (
    WalAlarm,
    WalLeaseGrant,
    WalOperation,
    WalPut,
    flatten_operations,
    parse_wal_request,
)

COMPARED_ENTRIES = 5000
COMPARED_RECORDS = 2000
_MAX_IDLE_WRITES = 100
"""How many writes may have had no effect before a log without the database's last write counts as unrelated."""
_MIN_OLDER_MATCHES = 3
"""How many older records must be in the log to show that it also covers a newer one. One could match by chance."""
_KEEPS_VALUE = -1


@dataclass(frozen=True, slots=True)
class ComparedRecord:
    """A record of a database. `digest` is the Python hash of its value, or None for a deletion."""

    revision: int
    key: bytes
    digest: int | None

    @classmethod
    def of(cls, version: KeyVersion) -> ComparedRecord:
        return cls(version.revision, version.key, None if version.value is None else hash(version.value))


@dataclass(frozen=True, slots=True)
class LogMatch:
    """The result of a comparison.

    Attributes:
        damage: Why the database's records are wrong.
        conflict: Why the log does not continue the database.
        has_shared_write: Whether the database's last write was found in the log.
        has_unexplained_writes: Whether the log has writes that either had no effect or are missing from the database.
    """

    damage: str = ""
    conflict: str = ""
    has_shared_write: bool = False
    has_unexplained_writes: bool = False


def match_log(status: DatabaseStatus, records: Sequence[ComparedRecord], entries: Iterable[RaftEntry]) -> LogMatch:
    """Compare a database's last records, newest first, with the last entries up to its applied index, oldest first."""
    for newer, older in pairwise(records):
        if newer.revision - max(older.revision, status.compact_revision) > 1:
            return LogMatch(damage=f"revision {newer.revision - 1} is missing")
    writes = _LoggedWrites(entries, can_be_rejected=status.auth_enabled or bool(status.alarms))
    puts = [record for record in records if record.digest is not None]
    if not puts:
        return LogMatch()
    if altered := writes.find_altered(puts):
        return LogMatch(damage=f"the value at revision {altered.revision} differs from the value in the WAL")

    later_revisions = status.current_revision - puts[0].revision
    position = writes.find(puts[0], before=writes.count - later_revisions)
    later_writes = writes.count - (0 if position is None else position + 1)
    certain_writes = writes.count_certain(among_last=later_writes)
    if certain_writes > later_revisions or (position is None and later_writes > later_revisions + _MAX_IDLE_WRITES):
        return LogMatch(conflict=f"the WAL has other writes up to index {status.consistent_index} than the database")
    return LogMatch(has_shared_write=position is not None, has_unexplained_writes=later_writes > later_revisions)


class _LoggedWrites:
    """The requests that may have added a revision, numbered in order."""

    def __init__(self, entries: Iterable[RaftEntry], *, can_be_rejected: bool) -> None:
        self.count = 0
        self._positions: dict[tuple[bytes, int], list[int]] = {}
        self._certain: list[int] = []
        self._can_be_rejected = can_be_rejected
        for entry in entries:
            if entry.data and not entry.is_conf_change:
                self._add(parse_wal_request(entry.data, 0, len(entry.data), base=0))

    def _add(self, request: WalOperation | None) -> None:
        if isinstance(request, WalAlarm):
            self._certain.clear()  # etcd rejects writes while an alarm is active.
        if request is None or isinstance(request, WalAlarm | WalLeaseGrant):
            return
        for put in flatten_operations(request):
            if isinstance(put, WalPut):
                digest = put.digest if put.size_bytes >= 0 else _KEEPS_VALUE
                self._positions.setdefault((put.key, digest), []).append(self.count)
        if isinstance(request, WalPut) and request.lease == 0 and request.size_bytes >= 0:
            self._certain.append(self.count)
        self.count += 1

    def count_certain(self, *, among_last: int) -> int:
        """Count the requests that must have added a revision."""
        return 0 if self._can_be_rejected else len(self._certain) - bisect_left(self._certain, self.count - among_last)

    def find(self, record: ComparedRecord, *, before: int) -> int | None:
        """Return the last request before a position that can have written the record."""
        matches = []
        for digest in (record.digest or 0, _KEEPS_VALUE):
            positions = self._positions.get((record.key, digest), [])
            if count := bisect_left(positions, before):
                matches.append(positions[count - 1])
        return max(matches, default=None)

    def find_altered(self, puts: Sequence[ComparedRecord]) -> ComparedRecord | None:
        """Return a record that no request has written, although the requests of older records are known."""
        unmatched = None
        older_matches = 0
        revision = puts[0].revision
        before = self.count
        oldest_match = self.count
        for record in puts:
            if record.revision != revision:  # One request writes all records of a revision.
                revision = record.revision
                before = oldest_match
            position = self.find(record, before=before)
            if position is None:
                unmatched = unmatched or record
                continue
            oldest_match = min(oldest_match, position)
            older_matches += unmatched is not None
        return unmatched if older_matches >= _MIN_OLDER_MATCHES else None
