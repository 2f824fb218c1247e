"""Looks for reasons to let etcd check a database, in one pass over its records and the log up to its applied index.

bbolt's pages have no checksums, so a page can be structurally valid although it has zeros or old contents. That changes
a part of a large value, or hides records. The database can also be from another cluster or an earlier restore.

The log has every request, including those that failed, so a mismatch is no proof of any of this. It only decides which
replays are worth their time. The one exception is `missing_revision`, which does not depend on the log.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from etcd_dr.domain.cluster import INITIAL_REVISION
from etcd_dr.domain.database import DatabaseStatus, KeyVersion, parse_record_key
from etcd_dr.domain.wal_replay.logged_writes import ZERO_SECTOR, LoggedValue, LoggedWrites, PutKind
from etcd_dr.domain.wal_replay.raft_log import WalSection
from etcd_dr.domain.write_ahead_log import read_varint_at

_REVISION_KEY_BYTES = 17  # A tombstone has one more byte.
_AFTER_KEY = re.compile(rb"\x10[\x80-\xff]*[\0-\x7f]\x18[\x80-\xff]*[\0-\x7f]\x20([\x80-\xff]*[\0-\x7f])\x2a")
"""Matches the two revisions and the version of an mvccpb.KeyValue, and the tag of its value (kv.proto)."""


class SuspectValue(NamedTuple):
    """A value that is in no request, although the log appears to have its write.

    Only the `entries` can have written it. If `is_placed` is true, the requests of both neighboring records are known.
    Otherwise, it may predate the log, and has a sector of zeros that the logged values of its key and size do not have.
    """

    key: bytes
    revision: int
    size_bytes: int
    entries: range
    is_placed: bool = False


@dataclass(frozen=True, slots=True)
class Screening:
    """The observations about one database.

    Attributes:
        missing_revision: A revision after the last compaction that has no record, or 0.
        unlogged_revision: The newest revision with a value that is in no request, or 0.
        suspects: The values that are probably damaged, newest first.
        sparse_positions: The positions of the records that contain 512 consecutive zero bytes, and may be damaged.
        odd_keys: The keys whose value or existence is not what their requests suggest. Failed requests cause this too.
        lost_keys: The keys among them that do not exist, although nothing shows why etcd would have rejected their put.
        has_odd_leases: Whether the leases are not what their requests suggest.
        has_shared_write: Whether the log has the database's newest value.
        is_related: Whether the log has that value, or appears to have an intact copy of it.
        idle_indexes: The writes that cannot have had an effect, and would have none if they were applied again.
        is_end_certain: Whether `idle_indexes` has every write after the request that created the current revision.
    """

    missing_revision: int = 0
    unlogged_revision: int = 0
    suspects: tuple[SuspectValue, ...] = ()
    sparse_positions: frozenset[bytes] = frozenset()
    odd_keys: frozenset[bytes] = frozenset()
    lost_keys: tuple[bytes, ...] = ()
    has_odd_leases: bool = False
    has_shared_write: bool = False
    is_related: bool = False
    idle_indexes: Sequence[int] = ()
    is_end_certain: bool = True


def screen(
    status: DatabaseStatus,
    records: Iterable[tuple[bytes, memoryview]],
    leases: Collection[int],
    writes: LoggedWrites,
    sections: Sequence[WalSection],
) -> Screening:
    """Compare all records of a database, newest first, with the writes of all sections up to its applied index."""
    scan = _Scan(status, leases, writes, sections)
    scan.read(records)
    return scan.summarize()


@dataclass(slots=True)
class _Anchor:
    """A record whose request is known."""

    revision: int
    entry_index: int


class _Scan:
    def __init__(
        self, status: DatabaseStatus, leases: Collection[int], writes: LoggedWrites, sections: Sequence[WalSection]
    ) -> None:
        applied_index = status.consistent_index or 0
        self._status = status
        self._leases = leases
        self._writes = writes
        self._starts = [section.start_index for section in sections]
        self._last_section = next((section for section in reversed(sections) if section.covers(applied_index)), None)
        # Every revision takes an entry, so the log cannot have written the older records.
        self._oldest_logged = status.current_revision - (applied_index - min(self._starts, default=applied_index))
        self._alarm_entries = _span_alarms(writes.alarms, applied_index, is_active=bool(status.alarms))
        self._unseen = dict(writes.last_requests)
        self._missing_revision = 0
        self._unlogged_revision = 0
        self._newest: KeyVersion | None = None
        self._newest_put: KeyVersion | None = None
        self._has_logged_value = False
        self._odd_keys: set[bytes] = set()
        self._sparse_positions: set[bytes] = set()
        self._suspects: dict[tuple[bytes, int], SuspectValue] = {}
        self._newer_anchor = _Anchor(status.current_revision, applied_index) if self._last_section else None
        self._unlogged: list[SuspectValue] = []
        """The values since the newer anchor for which the log has only other values of the same size."""
        self._first_foreign_key: bytes | None = None
        """The newest key with a record that resembles no request. The log probably starts after that record."""

    def read(self, records: Iterable[tuple[bytes, memoryview]]) -> None:
        compacted = max(self._status.compact_revision, INITIAL_REVISION)
        expected = self._status.revision
        for position, view in records:
            record = bytes(view)  # Bytes are faster to slice and to search.
            revision = int.from_bytes(position[:8])
            if expected > revision and expected > compacted:
                self._missing_revision = expected
                return
            if not record:  # A revision bump writes an empty record, and skips the revisions before it.
                expected = 0
                continue
            if revision <= expected:
                expected = revision - 1
            if ZERO_SECTOR in record:
                self._sparse_positions.add(bytes(position))
            key = parse_record_key(record)
            is_deletion = len(position) > _REVISION_KEY_BYTES
            request = self._unseen.pop(key, None)
            if request is not None and request.keeps_key is is_deletion and not (is_deletion and request.lease):
                self._add_odd_key(key, request.entry_index)
            if self._newest_put is None:
                self._note_newest(KeyVersion.parse(record, deleted_at=revision if is_deletion else None))
            if not is_deletion and revision >= self._oldest_logged:
                self._compare_value(key, revision, record, is_live=request is not None)
        if expected > compacted:
            self._missing_revision = expected
        if self._starts[:1] == [0]:
            self._add_anchor(_Anchor(INITIAL_REVISION, 0))

    def _note_newest(self, version: KeyVersion) -> None:
        self._newest = self._newest or version
        if version.value is not None:
            self._newest_put = version

    def _compare_value(self, key: bytes, revision: int, record: bytes, *, is_live: bool) -> None:
        value, is_creation, lease = _parse_record(record, len(key))
        if lease and is_live and lease not in self._leases:
            self._odd_keys.add(key)
        if (logged := self._writes.find_value(key, value)) is not None:
            self._has_logged_value = True
            if _identifies_request(logged, is_creation=is_creation) and logged.entry_index not in self._alarm_entries:
                self._add_anchor(_Anchor(revision, logged.entry_index))
            return
        self._unlogged_revision = self._unlogged_revision or revision
        if not self._writes.find_size(key, len(value)):
            if not self._writes.find_kept_value(key):
                self._first_foreign_key = self._first_foreign_key or key
                self._unlogged.clear()
            return
        newer = self._newer_anchor
        is_bounded = newer is not None and self._reaches_database(newer.entry_index)
        last_index = newer.entry_index if newer is not None and is_bounded else self._status.consistent_index or 0
        suspect = SuspectValue(key, revision, len(value), range(last_index + 1))
        self._unlogged.append(suspect)
        if ZERO_SECTOR in value and not self._writes.has_zero_sector(key, len(value)):
            self._suspects[key, revision] = suspect
        elif is_live and self._first_foreign_key is None:
            self._odd_keys.add(key)

    def _add_anchor(self, anchor: _Anchor) -> None:
        newer = self._newer_anchor
        if newer is not None:
            if newer.entry_index - anchor.entry_index < newer.revision - anchor.revision:
                return  # The request only repeats the value.
            if self._unlogged and self._section_of(anchor) == self._section_of(newer):
                entries = range(anchor.entry_index, newer.entry_index + 1)
                for suspect in self._unlogged:
                    if self._writes.find_kept_value(suspect.key, up_to=newer.entry_index) <= anchor.entry_index:
                        self._suspects[suspect.key, suspect.revision] = suspect._replace(
                            entries=entries, is_placed=True
                        )
        if self._first_foreign_key is not None:
            self._add_odd_key(self._first_foreign_key, anchor.entry_index)
        self._unlogged.clear()
        self._newer_anchor = anchor

    def _section_of(self, anchor: _Anchor) -> int:
        return bisect_right(self._starts, max(0, anchor.entry_index - 1))

    def _add_odd_key(self, key: bytes, entry_index: int) -> None:
        if self._reaches_database(entry_index):
            self._odd_keys.add(key)

    def _reaches_database(self, entry_index: int) -> bool:
        """Return whether the log has all requests from an entry up to the applied index."""
        return self._last_section is not None and entry_index >= self._last_section.start_index

    def summarize(self) -> Screening:
        if self._missing_revision:
            return Screening(missing_revision=self._missing_revision)
        writes = self._writes
        absent = {
            key: request
            for key, request in self._unseen.items()
            if request.keeps_key and self._reaches_database(request.entry_index)
            if not request.lease or request.lease in self._leases
        }
        can_be_rejected = writes.has_users or self._status.auth_enabled or bool(self._status.alarms)
        lost_keys = (
            key
            for key, request in absent.items()
            if request.is_unconditional and not request.lease and request.entry_index > writes.rules_changed_at
        )
        put = self._newest_put
        logged = writes.find_value(put.key, put.value or b"") if put is not None else None
        copy_index = writes.find_size(put.key, len(put.value or b"")) if put is not None else 0
        is_torn = bool(copy_index) and (self._has_logged_value or bool(self._suspects))
        put_index = logged.entry_index if logged is not None else copy_index * is_torn
        if put is not None:
            put_index = max(put_index, writes.find_kept_value(put.key))
        idle_indexes, is_end_certain = self._find_idle_writes(put_index)
        return Screening(
            unlogged_revision=self._unlogged_revision,
            suspects=tuple(sorted(self._suspects.values(), key=lambda suspect: -suspect.revision)),
            sparse_positions=frozenset(self._sparse_positions),
            odd_keys=frozenset({*self._odd_keys, *absent, *(key for key, _ in self._suspects)}),
            lost_keys=() if can_be_rejected else tuple(lost_keys),
            has_odd_leases=any(
                (lease in self._leases) is not is_granted for lease, is_granted in writes.leases.items()
            ),
            has_shared_write=logged is not None,
            is_related=put is None or bool(put_index),
            idle_indexes=idle_indexes,
            is_end_certain=is_end_certain and not (logged is not None and logged.is_repeated),
        )

    def _find_idle_writes(self, put_index: int) -> tuple[list[int], bool]:
        """Return `idle_indexes` and `is_end_certain`. `put_index` is the last entry that can have put the newest value.

        The keys have not changed since the current revision, so a later request meets the same keys if it is repeated.
        """
        if self._last_section is None:
            return [], True
        writes = self._writes
        newest = self._newest if self._status.revision == self._status.current_revision else None
        is_put = newest is not None and newest.value is not None
        last_effective = put_index if is_put else writes.find_deletion(newest.key if newest is not None else None)
        unchanged_since = max(writes.rules_changed_at, self._last_section.start_index)
        idle = set(writes.write_indexes[bisect_right(writes.write_indexes, max(last_effective, unchanged_since)) :])
        is_end_certain = is_put and len(idle) == writes.count_after(last_effective)
        if self._newest_put is not None and self._newest_put.revision >= self._status.compact_revision:
            # Only deletions follow the newest put, and the outcome of a plain put does not depend on any key.
            idle.update(index for index in writes.plain_put_indexes if index > max(put_index, unchanged_since))
        return sorted(idle), is_end_certain


def _span_alarms(alarms: Mapping[int, bool], applied_index: int, *, is_active: bool) -> range:
    """Return a range with all entries that an alarm may have rejected."""
    first = min(alarms, default=0)
    start = first if alarms.get(first) else 0
    return range(start, applied_index + 1 if is_active else max(alarms, default=0))


def _parse_record(record: bytes, key_bytes: int) -> tuple[bytes, bool, int]:
    """Return the value of an mvccpb.KeyValue, whether it is the first version of its key, and its lease."""
    if match := _AFTER_KEY.match(record, 2 + key_bytes):  # A fast path for a short key
        size_bytes, start = read_varint_at(record, match.end())
        if key_bytes < 0x80 and start + size_bytes == len(record):
            return record[start:], match[1] == b"\x01", 0
    version = KeyVersion.parse(record)
    return version.value or b"", version.version == 1, version.lease


def _identifies_request(logged: LoggedValue, *, is_creation: bool) -> bool:
    """Return whether the request has written the record. Clients often repeat a "create unless it exists" request."""
    if logged.is_repeated:
        return False
    return logged.kind is PutKind.UNCONDITIONAL if is_creation else logged.kind is not PutKind.CREATION
