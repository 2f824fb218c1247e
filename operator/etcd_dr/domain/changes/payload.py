"""What is in a segment of the log: changes in the order of their revisions, as one `etcdserverpb.WatchResponse`.

- Field 11 is an `mvccpb.Event`, as etcd's watch sends it. Stock programs read it:
  `protoc --decode etcdserverpb.WatchResponse`.
- What etcd does not send stands before the events that it is about, in fields that a WatchResponse has not: 100, a
  `leasepb.Lease` (id and granted seconds), when a lease is seen first; 101, when the following events came, in Unix
  milliseconds; 102, how many of the following events are of one revision, where they are more than one.
- Payloads of neighbours, one behind the other, are the payload of both: so segments grow together without being
  understood.
- A stored record is `BE64(revision) _ BE64(sub)`, with a `t` behind it for a deletion, and the event's `KeyValue`; a
  deletion has the key alone (etcd: mvcc/revision.go, mvcc/kvstore_txn.go).

`PayloadWriter` writes it, `cut` reads it, and `compare` says whether a snapshot has the same records.
"""

from __future__ import annotations

import mmap
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from etcd_dr.domain.protobuf import Malformed, encoded_field, encoded_varint, fields, message_of, signed, varint

_EVENTS = 11
_LEASE = 100
_RECEIVED = 101
_GROUP = 102
_EVENT_TAG = _EVENTS << 3 | 2
_KEY_TAG = 0x0A
_RECORD_TAG = 0x12
_SIZES = {1: 8, 5: 4}  # of fixed-width fields, by wire type
_LATEST_MS = 253_402_300_799_999  # the last one of the year 9999
_BYTES_AT_ONCE = 1 << 20
"""So much is walked before it is looked at: bytes that are no events cost no more memory than that."""

Ints = NDArray[np.int64]
Words = NDArray[np.uint64]
Flags = NDArray[np.bool_]
StoredRecords = tuple[Words, Words, Ints]
"""Some records of a snapshot, in order: main revision, twice the sub revision plus one for a
deletion, and `hash` of the bytes of each."""

PLACE, KEY, RECORD = range(3)
_SUB_BITS = 39
"""Of a place: twice the sub revision, and whether it is a deletion. The rest is the revision, counted
from the block's first one."""
_KEYS_AT_ONCE = 1 << 20
_MOST_NAMED = 3


class Change(NamedTuple):
    """One event. `record` is the `mvccpb.KeyValue` as etcd stores it; `at` is when it came, by the recorder's clock."""

    revision: int
    sub: int
    record: bytes
    is_deletion: bool
    at: datetime | None = None


def place_of(main: int, marked_sub: int = 0) -> bytes:
    """Return the key under which etcd stores a change. `marked_sub`: twice the sub revision, plus one
    for a deletion."""
    return main.to_bytes(8) + b"_" + (marked_sub >> 1).to_bytes(8) + b"t" * (marked_sub & 1)


@dataclass(frozen=True, slots=True)
class Changes:
    """Changes of one payload: the record of change `i` is `payload[start[i]:end[i]]`, its place what
    `main` and `marked_sub` say.

    `times` says from which one on which time holds, `leases` are the granted seconds by id,
    `next_revision` is the one behind the payload.
    """

    payload: bytes
    start: Ints
    end: Ints
    main: Words
    marked_sub: Words
    times: Sequence[tuple[int, datetime]] = ()
    leases: Mapping[int, int] = field(default_factory=dict)
    next_revision: int = 0

    def __len__(self) -> int:
        return len(self.start)

    def __iter__(self) -> Iterator[Change]:
        times = dict(self.times)
        at = None
        places = zip(self.main.tolist(), self.marked_sub.tolist(), strict=True)
        for row, ((main, marked_sub), record) in enumerate(zip(places, self.records, strict=True)):
            at = times.get(row, at)
            yield Change(main, marked_sub >> 1, record, bool(marked_sub & 1), at)

    @property
    def records(self) -> Iterator[bytes]:
        """What etcd stores of each."""
        return (self.payload[start:end] for start, end in zip(self.start.tolist(), self.end.tolist(), strict=True))

    @property
    def keys(self) -> Iterator[bytes]:
        """The user's key of each. Raises Malformed."""
        start, size, is_long = _lengths(np.frombuffer(self.payload, dtype=np.uint8), self.start + 1)
        for row in np.flatnonzero(is_long).tolist():
            size[row], start[row] = varint(self.payload, int(self.start[row]) + 1)
        return (self.payload[at:end] for at, end in zip(start.tolist(), (start + size).tolist(), strict=True))

    @property
    def pieces(self) -> Iterator[bytes]:
        """Place and record in turn: one behind the other they are what the pages of a database hold."""
        places = map(place_of, self.main.tolist(), self.marked_sub.tolist())
        return (piece for both in zip(places, self.records, strict=True) for piece in both)

    def part(self, first: int, last: int) -> Changes:
        """Return some of them."""
        return self._taken(slice(first, last), [(max(0, row - first), at) for row, at in self.times if row < last])

    def having(self, words: Sequence[bytes]) -> Changes:
        """Return those in whose record one of the words occurs; an empty word is in none."""
        starts = self.start.tolist()
        ends = self.end.tolist()
        found = set[int]()
        for word in filter(None, words):
            at = self.payload.find(word)
            while at >= 0 and (row := bisect_right(ends, at)) < len(ends):
                if is_inside := starts[row] <= at:
                    found.add(row)
                at = self.payload.find(word, ends[row] if is_inside else starts[row])
        rows = sorted(found)
        return self._taken(rows, [(bisect_left(rows, row), at) for row, at in self.times])

    def _taken(self, rows: slice | list[int], times: Sequence[tuple[int, datetime]]) -> Changes:
        columns = {name: getattr(self, name)[rows] for name in ("start", "end", "main", "marked_sub")}
        return replace(self, times=times, **columns)

    def count_up_to(self, revision: int) -> int:
        """Return how many changes have at most this revision."""
        return int(np.searchsorted(self.main, np.uint64(revision), side="right"))

    def count_by(self, moment: datetime) -> int:
        """Return how many changes had come by a time."""
        return next((row for row, at in self.times if at > moment), len(self))


def cut(payload: bytes, revision: int) -> Changes:
    """Return the changes of a payload that begins with a revision. Raises Malformed.

    This is the one parser, for some millions of changes a second:
    - The bytes come from a store. Whatever they are, it ends with records or with Malformed, in one pass and in bounded
      memory.
    - Only the lengths of the events are read one by one. What is in them is looked at by the thousand, and alone where
      etcd would have written it otherwise.
    - Nothing is copied: a record is named by where it lies in the payload.
    """
    walk = _Walk(payload)
    parts: list[tuple[Ints, Ints, Ints]] = []
    try:
        while walk.at < len(payload):
            parts.append(_records(payload, *walk.events()))
    except IndexError:
        raise Malformed("the payload ends in the middle of a field") from None
    start, end, is_deletion = (
        np.concatenate([np.zeros(0, dtype=np.int64), *(part[column] for part in parts)]) for column in range(3)
    )
    main, sub, next_revision = _numbered(len(start), revision, walk.groups)
    marked_sub = sub << np.uint64(1) | is_deletion.astype(np.uint64)
    return Changes(payload, start, end, main, marked_sub, walk.times, walk.leases, next_revision)


class _Walk:
    """Goes from field to field."""

    def __init__(self, payload: bytes) -> None:
        self._payload = payload
        self.at = self._count = 0
        self.times: list[tuple[int, datetime]] = []
        self.leases: dict[int, int] = {}
        self.groups: list[tuple[int, int]] = []
        """Which change a revision of several begins with, and how many it has."""

    def events(self) -> tuple[Ints, Ints]:
        """Return where the next events begin and end."""
        payload = self._payload
        at = self.at
        ends: list[int] = []
        begins = [(0, at)]  # of those that do not follow another event
        add = ends.append
        stop = min(at + _BYTES_AT_ONCE, len(payload))
        while at < stop:
            if payload[at] == _EVENT_TAG:
                size = payload[at + 1]
                if size < 0x80:
                    at += 2 + size
                elif (high := payload[at + 2]) < 0x80:
                    at += size + (high << 7) - 125  # 3 for tag and length, 128 for the bit that says that more follows
                else:
                    size, start = varint(payload, at + 1)
                    at = start + size
                add(at)
            else:
                at = self._take_other(at, self._count + len(ends))
                begins.append((len(ends), at))
        if at > len(payload):
            raise Malformed("the payload ends in the middle of a field")
        self.at = at
        self._count += len(ends)
        end = np.array(ends, dtype=np.int64)
        begin = np.concatenate([[0], end]).astype(np.int64)
        index, places = np.array(begins, dtype=np.int64).T
        begin[index] = places  # where an index comes twice, the last one counts
        return begin[:-1], end

    def _take_other(self, at: int, index: int) -> int:
        """Take in a field that is no event, before the event of this number. Return where it ends."""
        payload = self._payload
        tag, at = varint(payload, at)
        number = tag >> 3
        wire_type = tag & 7
        if wire_type == 0:
            value, at = varint(payload, at)
            if number == _RECEIVED:
                if value > _LATEST_MS:
                    raise Malformed(f"invalid timestamp {value}")
                self.times.append((index, datetime.fromtimestamp(value / 1000, UTC)))
            elif number == _GROUP:
                if not value:
                    raise Malformed("a revision has no events")
                if self.groups and sum(self.groups[-1]) > index:
                    raise Malformed("a revision starts inside another revision")
                self.groups.append((index, min(value, len(payload) + 1)))
            return at
        size, at = varint(payload, at) if wire_type == 2 else (_SIZES.get(wire_type, -1), at)
        if not number or size < 0 or at + size > len(payload):
            raise Malformed(f"field {number} (wire type {wire_type}) is invalid or truncated")
        if number == _LEASE:
            lease = message_of(payload[at : at + size]).integers
            self.leases[signed(lease.get(1, 0))] = signed(lease.get(2, 0))
        return at + size


def _records(payload: bytes, begin: Ints, end: Ints) -> tuple[Ints, Ints, Ints]:
    """Return where the record of each event begins and ends, and whether it is a deletion."""
    if not len(end):
        return begin, end, end
    image = np.frombuffer(payload, dtype=np.uint8)
    last = len(payload) - 1
    event = np.minimum(begin + 2 + (image[begin + 1] >= 0x80), last)
    # `type: DELETE` comes first. A put leaves out its type, which is 0.
    is_deletion = (image[event] == 0x08) & (image[np.minimum(event + 1, last)] == 1)
    at = np.minimum(event + 2 * is_deletion, last)
    start, size, is_odd = _lengths(image, at + 1)
    is_odd |= (image[at] != _RECORD_TAG) | (start + size != end)
    deleted = np.flatnonzero(is_deletion & ~is_odd)
    if len(deleted):  # of these etcd stores the key alone
        key, size, is_long = _lengths(image, start[deleted] + 1)
        end = end.copy()
        is_odd[deleted] = is_long | (image[start[deleted]] != _KEY_TAG) | (key + size > end[deleted])
        end[deleted] = np.where(is_odd[deleted], end[deleted], key + size)
    others = np.flatnonzero(is_odd)
    if len(others):
        end = end.copy()
        is_deletion = is_deletion.copy()
        for row in others.tolist():
            inner = varint(payload, int(begin[row]) + 1)[1]
            first, behind, is_deletion[row] = _record(payload[inner : int(end[row])])
            start[row] = inner + first
            end[row] = inner + behind
    return start, end, is_deletion.astype(np.int64)


def _lengths(image: NDArray[np.uint8], at: Ints) -> tuple[Ints, Ints, NDArray[np.bool_]]:
    """Read lengths of one or two bytes, which nearly all are: what each is about begins there, is so
    long, or it is a longer one."""
    low, high = (image[np.minimum(at + offset, len(image) - 1)].astype(np.int64) for offset in (0, 1))
    is_long = low >= 0x80
    return at + 1 + is_long, np.where(is_long, (low & 0x7F) | (high << 7), low), is_long & (high >= 0x80)


def _record(event: bytes) -> tuple[int, int, bool]:
    """Return where the record of an event lies in it, and whether it is a deletion: of that etcd
    stores the key, field 1 of its record."""
    if event[:1] == bytes([_RECORD_TAG]):
        size, at = varint(event, 1)
        if at + size != len(event):
            raise Malformed("an event has unexpected data after its record")
        return at, len(event), False
    found = dict(fields(event))
    record = found.get(2)
    if found.get(1) != 1 or not isinstance(record, bytes) or record[:1] != bytes([_KEY_TAG]):
        raise Malformed("an event is neither a put nor a deletion")
    size, at = varint(record, 1)
    if at + size > len(record):
        raise Malformed("a deleted key is truncated")
    start = event.rindex(record)
    return start, start + at + size, True


def _numbered(count: int, revision: int, groups: list[tuple[int, int]]) -> tuple[Words, Words, int]:
    """Return main and sub revision of each change, and the revision that follows."""
    first = revisions = order = np.arange(count, dtype=np.int64)
    if groups:
        index, size = np.array(groups, dtype=np.int64).T
        if index[-1] + size[-1] > count:
            raise Malformed("the payload ends in the middle of a revision")
        # Behind the first change of a group as many fewer begin a revision as it has more than one.
        begun, ended = (np.bincount(at, minlength=count + 2)[:count] for at in (index + 1, index + size))
        is_first = 1 - np.cumsum(begun - ended)
        first = np.maximum.accumulate(np.where(is_first == 1, order, 0))
        revisions = np.cumsum(is_first) - 1
    next_revision = revision + (int(revisions[-1]) + 1 if count else 0)
    if next_revision >> 64:
        raise Malformed("the revision number overflows 64 bits")
    return revisions.astype(np.uint64) + np.uint64(revision), (order - first).astype(np.uint64), next_revision


class PayloadWriter:
    """Writes the payload of one segment, complete revisions only."""

    def __init__(self) -> None:
        self.changes = self.size_bytes = self._received = 0
        self._parts: list[bytes] = []

    def lease(self, lease_id: int, granted_seconds: int) -> None:
        """Note a lease that the events to come are attached to."""
        self._add(encoded_field(_LEASE, encoded_field(1, lease_id) + encoded_field(2, granted_seconds)))

    def revision(self, events: list[bytes], *, received_ms: int) -> None:
        """Add one revision, with its events as the watch sent them (`mvccpb.Event`, without `prev_kv`)."""
        if received_ms != self._received:
            self._received = received_ms
            self._add(encoded_field(_RECEIVED, received_ms))
        if len(events) > 1:
            self._add(encoded_field(_GROUP, len(events)))
        for event in events:
            size = len(event)
            # The length of most has two bytes. A call for each would take half of the time that recording takes here.
            if 0x80 <= size < 0x4000:
                head = bytes((_EVENT_TAG, size & 0x7F | 0x80, size >> 7))
            else:
                head = bytes((_EVENT_TAG,)) + encoded_varint(size)
            self._parts += (head, event)
            self.size_bytes += len(head) + size
        self.changes += len(events)

    def payload(self) -> bytes:
        return b"".join(self._parts)

    def _add(self, part: bytes) -> None:
        self._parts.append(part)
        self.size_bytes += len(part)


@dataclass(frozen=True, slots=True)
class Block:
    """Logged records of whole revisions, in order. Each row has three numbers: its place, and hashes
    of its key and its bytes.

    They have 8 bytes each, and are SipHash under a secret of this process (Python's `hash`). So two records that differ
    pass for the same once in 2^64 times, nothing can be written into a cluster to that end, and whoever compares needs
    neither the records nor a key that decrypts them.
    """

    first: int
    last: int
    rows: Ints

    def __len__(self) -> int:
        return len(self.rows)

    @classmethod
    def of(cls, payload: bytes, first_revision: int) -> Block:
        """Return the records of a segment. Raises Malformed."""
        found = cut(payload, first_revision)
        rows = np.empty((len(found), 3), dtype=np.int64)
        rows[:, PLACE] = (found.main - np.uint64(first_revision)) << np.uint64(_SUB_BITS) | found.marked_sub
        for column, hashed in ((KEY, found.keys), (RECORD, found.records)):
            rows[:, column] = np.fromiter(map(hash, hashed), dtype=np.int64, count=len(found))
        return cls(first_revision, found.next_revision - 1, rows)

    def mapped(self, memory: mmap.mmap) -> Block:
        """Return the same block with its rows elsewhere."""
        return Block(self.first, self.last, np.frombuffer(memory, dtype=np.int64).reshape(-1, 3))


def joined(blocks: Sequence[Block]) -> Block:
    """Return neighbours as one block."""
    first = blocks[0].first
    rows = np.concatenate([block.rows for block in blocks])
    moved = np.repeat([block.first - first for block in blocks], [len(block) for block in blocks])
    rows[:, PLACE] += moved << _SUB_BITS
    return Block(first, blocks[-1].last, rows)


@dataclass(frozen=True, slots=True)
class Comparison:
    """What came of it. `differences` are for a person, the first ones; `is_whole`: also what the
    snapshot lacks was explained.

    It cannot be where the cluster was compacted at a revision that the log has not come to yet.
    """

    records: int
    differences: tuple[str, ...]
    is_whole: bool


def compare(
    blocks: Sequence[Block], stored: Iterable[StoredRecords], *, after: int, up_to: int, compact_revision: int
) -> Comparison:
    """Compare the log with a snapshot's records behind `after`, up to `up_to`, which the log must have come to.

    They agree (tried with 3.4.23, 3.5.16 and 3.5.30) when
    - each record of the snapshot stands in the log, byte by byte, and
    - what the log has and the snapshot lacks is explained by the compaction: at or before its revision, a deletion, or
      a record that a later one of the same key superseded there.
    """
    found = [np.zeros(len(block), dtype=np.bool_) for block in blocks]
    differences: list[str] = []
    count = 0
    for records in stored:
        main = records[0]
        count += len(main)
        known = np.zeros(len(main), dtype=np.bool_)
        for block, seen in zip(blocks, found, strict=True):
            begin, end = np.searchsorted(main, np.array([block.first, block.last + 1], dtype=np.uint64))
            if begin < end:
                known[begin:end] = _look_up(block, seen, records, slice(int(begin), int(end)))
        wrong = np.flatnonzero(~known)
        if len(wrong):
            differences += _named(main[wrong], "record mismatch between the snapshot and the change log")
    is_whole = compact_revision <= up_to
    if is_whole:
        missing = _unexplained(blocks, found, after=after, up_to=up_to, compact_revision=compact_revision)
        differences += _named(missing, "the snapshot is missing an uncompacted record from the change log")
    return Comparison(count, tuple(differences[:_MOST_NAMED]), is_whole)


def _look_up(block: Block, seen: Flags, records: StoredRecords, part: slice) -> Flags:
    """Say for each record whether the block has the very same, and mark there what was looked up."""
    main, marked_sub, digests = (column[part] for column in records)
    places = (main - np.uint64(block.first)) << np.uint64(_SUB_BITS) | marked_sub
    wanted = places.astype(np.int64)
    at = np.minimum(np.searchsorted(block.rows[:, PLACE], wanted), len(block) - 1)
    is_there = block.rows[at, PLACE] == wanted
    seen[at[is_there]] = True
    same: Flags = is_there & (block.rows[at, RECORD] == digests)
    return same


def _unexplained(
    blocks: Sequence[Block], found: Sequence[Flags], *, after: int, up_to: int, compact_revision: int
) -> Ints:
    """Return the revisions of logged records that the snapshot lacks although no compaction removed them."""
    wrong: list[Ints] = []
    # Of records up to the compaction: revision, key, whether it is missed.
    compacted: list[tuple[Ints, Ints, Flags]] = []
    for block, seen in zip(blocks, found, strict=True):
        revisions = block.first + (block.rows[:, PLACE] >> _SUB_BITS)
        is_missed = ~seen & (revisions > after) & (revisions <= up_to)
        is_behind = revisions > compact_revision
        wrong.append(revisions[is_missed & is_behind])
        is_deletion = (block.rows[:, PLACE] & 1).astype(np.bool_)
        if not is_behind.all():
            before = ~is_behind
            compacted.append((revisions[before], block.rows[before, KEY], (is_missed & ~is_deletion)[before]))
    if any(missed.any() for _, _, missed in compacted):
        wrong += _not_superseded(compacted)
    return np.concatenate(wrong) if wrong else np.zeros(0, dtype=np.int64)


def _not_superseded(records: Sequence[tuple[Ints, Ints, Flags]]) -> list[Ints]:
    """Return the revisions of missed records that are the last of their key. Keys are dealt into
    parts, so that memory stays small."""
    parts = 1 + sum(len(keys) for _, keys, _ in records) // _KEYS_AT_ONCE
    wrong = []
    for part in range(parts):
        chosen = [keys % parts == part for _, keys, _ in records]
        keys = np.concatenate([keys[rows] for (_, keys, _), rows in zip(records, chosen, strict=True)])
        _, from_the_end = np.unique(keys[::-1], return_index=True)
        is_last = np.zeros(len(keys), dtype=np.bool_)
        is_last[len(keys) - 1 - from_the_end] = True
        missed = np.concatenate([missed[rows] for (_, _, missed), rows in zip(records, chosen, strict=True)])
        revisions = np.concatenate([at[rows] for (at, _, _), rows in zip(records, chosen, strict=True)])
        wrong.append(revisions[is_last & missed])
    return wrong


def _named(revisions: NDArray[np.uint64] | Ints, what: str) -> list[str]:
    listed = sorted(set(revisions[:1000].tolist()))
    more = f" and {len(revisions) - 1} more" if len(revisions) > 1 else ""
    return [f"{what} (revision {listed[0]}{more})"] if listed else []
