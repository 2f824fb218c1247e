"""Compares the newest records of a database with the writes that a log contains up to the database's applied index.

A replay is correct only if the database is exactly the result of those entries. Its applied index does not show that.
The database can be from another cluster or an earlier restore, and a torn transaction can leave a page with old
contents that is structurally valid. bbolt's pages have no checksums, but the log's entries do.

A page with old contents has one of two effects. If it is part of a large value, that value changes, but its key and
size do not. If it is the root of the `key` bucket, it hides most records, and a compaction can seem to explain that.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise

from etcd_dr.domain.cluster import INITIAL_REVISION
from etcd_dr.domain.database import DatabaseStatus, KeyVersion
from etcd_dr.domain.wal_replay.cluster_records import is_data_request
from etcd_dr.domain.wal_replay.raft_log import RaftEntry
from etcd_dr.domain.wal_requests import (
    WalAlarm,
    WalDelete,
    WalLeaseGrant,
    WalOperation,
    WalPut,
    flatten_operations,
    parse_wal_request,
)
from etcd_dr.domain.write_ahead_log import locate_fields

COMPARED_ENTRIES = 5000
COMPARED_BYTES = 16 << 20
COMPARED_RECORDS = 2000
_MAX_IDLE_WRITES = 100
"""How many writes may have had no effect before a log without the database's last write counts as unrelated."""
_MIN_OLDER_MATCHES = 3
"""How many older records must be in the log to show that it also covers a newer one. One could match by chance."""
_MIN_SHARED_RECORDS = 10
"""How many records must be in the log to show that it belongs to a database that lacks its later writes."""
_KEEPS_VALUE = -1
_AUTH_DISABLE = 1011
"""A field of InternalRaftRequest (raft_internal.proto)."""


@dataclass(frozen=True, slots=True)
class ComparedRecord:
    """A record of a database. `digest` is the Python hash of its value, or None for a deletion."""

    revision: int
    key: bytes
    digest: int | None
    size_bytes: int = 0

    @classmethod
    def of(cls, version: KeyVersion) -> ComparedRecord:
        if version.value is None:
            return cls(version.revision, version.key, None)
        return cls(version.revision, version.key, hash(version.value), len(version.value))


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


def match_log(
    status: DatabaseStatus,
    records: Sequence[ComparedRecord],
    entries: Iterable[RaftEntry],
    *,
    earlier_entries: Iterable[RaftEntry] = (),
    keeps_last_deletion: bool = False,
) -> LogMatch:
    """Compare a database's last records, newest first, with the last entries up to its applied index, oldest first.

    `records` must be all records if there are fewer than `COMPARED_RECORDS`. `earlier_entries` are readable, but a gap
    separates them from the applied index. `keeps_last_deletion` is true if the member's etcd is known not to compact
    away the record of its current revision.
    """
    is_complete = len(records) < COMPARED_RECORDS
    if missing_revision := _find_missing_revision(status, records, is_complete=is_complete):
        return LogMatch(damage=f"revision {missing_revision} is missing")
    can_be_rejected = status.auth_enabled or bool(status.alarms)
    writes = _LoggedWrites(entries, can_be_rejected=can_be_rejected)
    earlier_writes = _LoggedWrites(earlier_entries, can_be_rejected=can_be_rejected)
    puts = [record for record in records if record.digest is not None]
    unwritten = {record for record in puts if not writes.has(record) and not earlier_writes.has(record)}
    altered = (
        writes.find_altered(puts) or writes.find_torn(puts, unwritten) or earlier_writes.find_torn(puts, unwritten)
    )
    if altered:
        return LogMatch(damage=f"the value at revision {altered.revision} differs from the value in the WAL")

    later_revisions = status.current_revision - (puts[0].revision if puts else INITIAL_REVISION)
    position = writes.find(puts[0], before=writes.count - later_revisions) if puts else None
    later_writes = writes.count - (0 if position is None else position + 1)
    if max(status.revision, INITIAL_REVISION) < status.current_revision:
        # This is correct only if all later keys were deleted, and an old etcd has compacted their tombstones.
        is_impossible = writes.has_undeleted_put(among_last=later_writes) if writes.count else keeps_last_deletion
        if is_impossible:
            return LogMatch(damage=f"revision {status.compact_revision} is missing")
    certain_writes = writes.count_certain(among_last=later_writes)
    if certain_writes > later_revisions or (position is None and later_writes > later_revisions + _MAX_IDLE_WRITES):
        if len(puts) - len(unwritten) >= _MIN_SHARED_RECORDS:
            return LogMatch(damage=f"it lacks writes that the WAL has up to index {status.consistent_index}")
        return LogMatch(conflict=f"the WAL has other writes up to index {status.consistent_index} than the database")
    if is_complete and position is not None and not writes.certain_keys <= {record.key for record in puts}:
        return LogMatch(damage="it lacks a key that the WAL has written")
    return LogMatch(has_shared_write=position is not None, has_unexplained_writes=later_writes > later_revisions)


def _find_missing_revision(status: DatabaseStatus, records: Sequence[ComparedRecord], *, is_complete: bool) -> int:
    """Return a revision after the last compaction that has no record, or 0."""
    revisions = [record.revision for record in records]
    if is_complete:
        revisions.append(INITIAL_REVISION)
    gaps = (newer - 1 for newer, older in pairwise(revisions) if newer - max(older, status.compact_revision) > 1)
    return next(gaps, 0)


def _disables_authentication(entry: RaftEntry) -> bool:
    fields = () if entry.is_conf_change else locate_fields(entry.data, 0, len(entry.data))
    return any(number == _AUTH_DISABLE for number, _, _ in fields)


class _LoggedWrites:
    """The requests that may have added a revision, numbered in order."""

    def __init__(self, entries: Iterable[RaftEntry], *, can_be_rejected: bool) -> None:
        self.count = 0
        self._positions: dict[tuple[bytes, int], list[int]] = {}
        self._by_size: dict[tuple[bytes, int], list[tuple[int, int]]] = {}
        self._certain: list[int] = []
        self._undeleted: dict[bytes, list[int]] = {}
        self._can_be_rejected = can_be_rejected
        for entry in entries:
            if _disables_authentication(entry):
                self._certain.clear()  # etcd may have denied the earlier writes.
            elif is_data_request(entry):
                self._add(parse_wal_request(entry.data, 0, len(entry.data), base=0))

    def _add(self, request: WalOperation | None) -> None:
        if isinstance(request, WalAlarm):
            self._certain.clear()  # etcd rejects writes while an alarm is active.
        if request is None or isinstance(request, WalAlarm | WalLeaseGrant):
            return
        for operation in flatten_operations(request):
            if isinstance(operation, WalPut):
                self._add_put(operation)
            elif isinstance(operation, WalDelete):
                self._add_delete(operation)
        if isinstance(request, WalPut) and request.lease == 0 and request.size_bytes >= 0:
            self._certain.append(self.count)
        self.count += 1

    def _add_put(self, put: WalPut) -> None:
        digest = put.digest if put.size_bytes >= 0 else _KEEPS_VALUE
        self._positions.setdefault((put.key, digest), []).append(self.count)
        self._by_size.setdefault((put.key, put.size_bytes), []).append((self.count, digest))
        if put.lease == 0:
            self._undeleted.setdefault(put.key, []).append(self.count)
        else:  # The key may be deleted with its lease.
            self._undeleted.pop(put.key, None)

    def _add_delete(self, delete: WalDelete) -> None:
        if not delete.end:
            self._undeleted.pop(delete.key, None)
            return
        for key in list(self._undeleted):
            if delete.key <= key and (key < delete.end or delete.end == b"\0"):
                del self._undeleted[key]

    @property
    def certain_keys(self) -> set[bytes]:
        """The keys that must exist after the last request."""
        certain = set() if self._can_be_rejected else set(self._certain)
        return {key for key, positions in self._undeleted.items() if not certain.isdisjoint(positions)}

    def has_undeleted_put(self, *, among_last: int) -> bool:
        """Return whether a request has tried to write a key that no later request can have deleted."""
        return any(positions[-1] >= self.count - among_last for positions in self._undeleted.values())

    def has(self, record: ComparedRecord) -> bool:
        return self.find(record, before=self.count) is not None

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
        revision = None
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

    def find_torn(self, puts: Sequence[ComparedRecord], unwritten: Collection[ComparedRecord]) -> ComparedRecord | None:
        """Return an unwritten record if a request at its place has the same key and size, but another value.

        This does not require the requests to reach the applied index, or to be without gaps. The place of a record
        follows from its nearest neighbors whose requests are known, because every revision requires a request.
        """
        values = Counter((record.key, record.digest or 0) for record in puts)
        unique = (record for record in puts if values[record.key, record.digest or 0] == 1)
        located = ((record.revision, self._positions.get((record.key, record.digest or 0), [])) for record in unique)
        anchors = sorted((revision, positions[0]) for revision, positions in located if len(positions) == 1)
        for record in puts:
            if record in unwritten and anchors:
                place = self._possible_positions(record.revision, anchors)
                requests = self._by_size.get((record.key, record.size_bytes), ())
                if any(position in place and (record.key, digest) not in values for position, digest in requests):
                    return record
        return None

    def _possible_positions(self, revision: int, anchors: Sequence[tuple[int, int]]) -> range:
        """Return where the request of a revision can be. `anchors` are sorted pairs of a revision and its position."""
        first = 0
        last = self.count
        older_count = bisect_right(anchors, (revision, self.count))
        if older_count:
            older_revision, older_position = anchors[older_count - 1]
            first = older_position + revision - older_revision
        if older_count < len(anchors):
            newer_revision, newer_position = anchors[older_count]
            last = newer_position - (newer_revision - revision)
        return range(first, last + 1)
