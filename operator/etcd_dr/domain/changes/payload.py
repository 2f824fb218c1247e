"""Reads and writes the payload of a change log segment.

A payload is an `etcdserverpb.WatchResponse`, so `protoc --decode` can read it. Field 11 contains the `mvccpb.Event`
messages in revision order. Three additional fields precede the events that they describe:

- 100: a `leasepb.Lease` with the ID and granted TTL, written when a lease first appears.
- 101: the time at which the following events were received, in Unix milliseconds.
- 102: the number of events in the next revision, if it has more than one.

Adjacent payloads can be merged by concatenation, without parsing them.

etcd stores an event's `KeyValue` under the key `BE64(revision) _ BE64(sub)`. For a deletion, it appends `t` to that key
and stores only the key field of the `KeyValue` (etcd's mvcc/revision.go and mvcc/kvstore_txn.go).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from etcd_dr.domain.protobuf import (
    MalformedProtobuf,
    decode_varint,
    encode_field,
    encode_varint,
    iter_fields,
    parse_protobuf,
    to_int64,
)

_EVENTS = 11
_LEASE = 100
_RECEIVED = 101
_GROUP = 102
_EVENT_TAG = _EVENTS << 3 | 2
_KEY_TAG = 0x0A
_RECORD_TAG = 0x12
_FIXED_FIELD_BYTES = {1: 8, 5: 4}  # By protobuf wire type.
_MAX_TIMESTAMP_MS = 253_402_300_799_999  # The end of the year 9999.
_BATCH_BYTES = 1 << 20
"""The number of payload bytes to scan and validate at a time. This limits memory use if input is invalid."""

Ints = NDArray[np.int64]
UInts = NDArray[np.uint64]


class ChangeEvent(NamedTuple):
    """A put or delete event.

    `record` is the `mvccpb.KeyValue` message as etcd stores it. `at` is the time at which the recorder received the
    event.
    """

    revision: int
    sub: int
    record: bytes
    is_deletion: bool
    at: datetime | None = None


def revision_key(main: int, marked_sub: int = 0) -> bytes:
    """Return the bbolt key under which etcd stores a change. `marked_sub` is `2 * sub_revision + is_deletion`."""
    return main.to_bytes(8) + b"_" + (marked_sub >> 1).to_bytes(8) + b"t" * (marked_sub & 1)


@dataclass(frozen=True, slots=True)
class ChangeBatch:
    """The changes in a segment payload, stored as parallel arrays with one row per change.

    For change `i`, the record is `payload[start[i]:end[i]]` and the database key is `revision_key(main[i],
    marked_sub[i])`. `times` holds the first row and receive time of each group of changes. `leases` maps lease IDs to
    granted TTLs in seconds. `next_revision` is the payload's last revision plus one.
    """

    payload: bytes
    start: Ints
    end: Ints
    main: UInts
    marked_sub: UInts
    times: Sequence[tuple[int, datetime]] = ()
    leases: Mapping[int, int] = field(default_factory=dict)
    next_revision: int = 0

    def __len__(self) -> int:
        return len(self.start)

    def __iter__(self) -> Iterator[ChangeEvent]:
        times = dict(self.times)
        at = None
        revisions = zip(self.main.tolist(), self.marked_sub.tolist(), strict=True)
        for row, ((main, marked_sub), record) in enumerate(zip(revisions, self.records, strict=True)):
            at = times.get(row, at)
            yield ChangeEvent(main, marked_sub >> 1, record, bool(marked_sub & 1), at)

    @property
    def records(self) -> Iterator[bytes]:
        return (self.payload[start:end] for start, end in zip(self.start.tolist(), self.end.tolist(), strict=True))

    @property
    def keys(self) -> Iterator[bytes]:
        start, size, is_long = _decode_lengths(np.frombuffer(self.payload, dtype=np.uint8), self.start + 1)
        for row in np.flatnonzero(is_long).tolist():
            size[row], start[row] = decode_varint(self.payload, int(self.start[row]) + 1)
        return (self.payload[at:end] for at, end in zip(start.tolist(), (start + size).tolist(), strict=True))

    @property
    def pieces(self) -> Iterator[bytes]:
        """An iterator of alternating revision keys and records, matching the layout of a database page."""
        revision_keys = map(revision_key, self.main.tolist(), self.marked_sub.tolist())
        return (piece for pair in zip(revision_keys, self.records, strict=True) for piece in pair)

    def part(self, first: int, last: int) -> ChangeBatch:
        return self._select_rows(
            slice(first, last), [(max(0, row - first), at) for row, at in self.times if row < last]
        )

    def containing(self, substrings: Sequence[bytes]) -> ChangeBatch:
        """Return the changes whose record contains any of the substrings. An empty substring matches nothing."""
        starts = self.start.tolist()
        ends = self.end.tolist()
        matches = set[int]()
        for substring in filter(None, substrings):
            at = self.payload.find(substring)
            while at >= 0 and (row := bisect_right(ends, at)) < len(ends):
                if is_inside := starts[row] <= at:
                    matches.add(row)
                at = self.payload.find(substring, ends[row] if is_inside else starts[row])
        rows = sorted(matches)
        return self._select_rows(rows, [(bisect_left(rows, row), at) for row, at in self.times])

    def _select_rows(self, rows: slice | list[int], times: Sequence[tuple[int, datetime]]) -> ChangeBatch:
        return replace(
            self,
            start=self.start[rows],
            end=self.end[rows],
            main=self.main[rows],
            marked_sub=self.marked_sub[rows],
            times=times,
        )

    def count_up_to(self, revision: int) -> int:
        return int(np.searchsorted(self.main, np.uint64(revision), side="right"))

    def count_received_by(self, timestamp: datetime) -> int:
        return next((row for row, at in self.times if at > timestamp), len(self))


def parse_payload(payload: bytes, revision: int) -> ChangeBatch:
    """Parse an untrusted segment payload whose first revision is `revision`.

    Parsing uses a bounded amount of memory and does not copy the records. Raises Malformed if the payload is invalid.
    """
    scanner = _PayloadScanner(payload)
    parts: list[tuple[Ints, Ints, Ints]] = []
    try:
        while scanner.offset < len(payload):
            parts.append(_locate_records(payload, *scanner.scan_events()))
    except IndexError:
        raise MalformedProtobuf("the payload ends in the middle of a field") from None
    start, end, is_deletion = (
        np.concatenate([np.zeros(0, dtype=np.int64), *(part[column] for part in parts)]) for column in range(3)
    )
    main, sub, next_revision = _assign_revisions(len(start), revision, scanner.groups)
    marked_sub = sub << np.uint64(1) | is_deletion.astype(np.uint64)
    return ChangeBatch(payload, start, end, main, marked_sub, scanner.times, scanner.leases, next_revision)


class _PayloadScanner:
    def __init__(self, payload: bytes) -> None:
        self._payload = payload
        self.offset = 0
        self._count = 0
        self.times: list[tuple[int, datetime]] = []
        self.leases: dict[int, int] = {}
        self.groups: list[tuple[int, int]] = []
        """A (first row, event count) pair for each revision that contains more than one event."""

    def scan_events(self) -> tuple[Ints, Ints]:
        payload = self._payload
        at = self.offset
        ends: list[int] = []
        starts = [(0, at)]  # The row and offset of each event that does not directly follow another event.
        add = ends.append
        stop = min(at + _BATCH_BYTES, len(payload))
        while at < stop:
            if payload[at] == _EVENT_TAG:
                size = payload[at + 1]
                if size < 0x80:
                    at += 2 + size
                elif (high := payload[at + 2]) < 0x80:
                    at += size + (high << 7) - 125  # Add 3 for the tag and length, minus 128 for the varint flag.
                else:
                    size, start = decode_varint(payload, at + 1)
                    at = start + size
                add(at)
            else:
                at = self._read_metadata(at, self._count + len(ends))
                starts.append((len(ends), at))
        if at > len(payload):
            raise MalformedProtobuf("the payload ends in the middle of a field")
        self.offset = at
        self._count += len(ends)
        end = np.array(ends, dtype=np.int64)
        begin = np.concatenate([[0], end]).astype(np.int64)
        index, offsets = np.array(starts, dtype=np.int64).T
        begin[index] = offsets  # If an index is repeated, the last value wins.
        return begin[:-1], end

    def _read_metadata(self, at: int, index: int) -> int:
        """Read a metadata field before the event at `index` and return the next offset."""
        payload = self._payload
        tag, at = decode_varint(payload, at)
        number = tag >> 3
        wire_type = tag & 7
        if wire_type == 0:
            value, at = decode_varint(payload, at)
            if number == _RECEIVED:
                if value > _MAX_TIMESTAMP_MS:
                    raise MalformedProtobuf(f"invalid timestamp {value}")
                self.times.append((index, datetime.fromtimestamp(value / 1000, UTC)))
            elif number == _GROUP:
                if not value:
                    raise MalformedProtobuf("a revision has no events")
                if self.groups and sum(self.groups[-1]) > index:
                    raise MalformedProtobuf("a revision starts inside another revision")
                self.groups.append((index, min(value, len(payload) + 1)))
            return at
        size, at = decode_varint(payload, at) if wire_type == 2 else (_FIXED_FIELD_BYTES.get(wire_type, -1), at)
        if not number or size < 0 or at + size > len(payload):
            raise MalformedProtobuf(f"field {number} (wire type {wire_type}) is invalid or truncated")
        if number == _LEASE:
            lease = parse_protobuf(payload[at : at + size]).integers
            self.leases[to_int64(lease.get(1, 0))] = to_int64(lease.get(2, 0))
        return at + size


def _locate_records(payload: bytes, event_start: Ints, end: Ints) -> tuple[Ints, Ints, Ints]:
    """Return the start offset, end offset and deletion flag of each event's record."""
    if not len(end):
        return event_start, end, end
    image = np.frombuffer(payload, dtype=np.uint8)
    last = len(payload) - 1
    event = np.minimum(event_start + 2 + (image[event_start + 1] >= 0x80), last)
    # A deletion starts with its type field. A put omits the field, because its type is the default value.
    is_deletion = (image[event] == 0x08) & (image[np.minimum(event + 1, last)] == 1)
    at = np.minimum(event + 2 * is_deletion, last)
    start, size, is_unusual = _decode_lengths(image, at + 1)
    is_unusual |= (image[at] != _RECORD_TAG) | (start + size != end)
    deleted = np.flatnonzero(is_deletion & ~is_unusual)
    if len(deleted):  # etcd stores only the key of a deletion.
        key, size, is_long = _decode_lengths(image, start[deleted] + 1)
        end = end.copy()
        is_unusual[deleted] = is_long | (image[start[deleted]] != _KEY_TAG) | (key + size > end[deleted])
        end[deleted] = np.where(is_unusual[deleted], end[deleted], key + size)
    unusual_rows = np.flatnonzero(is_unusual)
    if len(unusual_rows):
        end = end.copy()
        is_deletion = is_deletion.copy()
        for row in unusual_rows.tolist():
            inner = decode_varint(payload, int(event_start[row]) + 1)[1]
            record_start, record_end, is_deletion[row] = _locate_record(payload[inner : int(end[row])])
            start[row] = inner + record_start
            end[row] = inner + record_end
    return start, end, is_deletion.astype(np.int64)


def _decode_lengths(image: NDArray[np.uint8], at: Ints) -> tuple[Ints, Ints, NDArray[np.bool_]]:
    """Decode the one-byte and two-byte varint length prefixes at the given offsets.

    Returns three arrays: the offsets at which the contents start, the decoded lengths, and a mask of the prefixes that
    are longer than two bytes. Such prefixes are rare, and the caller must decode them separately.
    """
    low, high = (image[np.minimum(at + offset, len(image) - 1)].astype(np.int64) for offset in (0, 1))
    is_long = low >= 0x80
    return at + 1 + is_long, np.where(is_long, (low & 0x7F) | (high << 7), low), is_long & (high >= 0x80)


def _locate_record(event: bytes) -> tuple[int, int, bool]:
    """Return the start offset, end offset and deletion flag of the record in one event."""
    if event[:1] == bytes([_RECORD_TAG]):
        size, at = decode_varint(event, 1)
        if at + size != len(event):
            raise MalformedProtobuf("an event has unexpected data after its record")
        return at, len(event), False
    event_fields = dict(iter_fields(event))
    record = event_fields.get(2)
    if event_fields.get(1) != 1 or not isinstance(record, bytes) or record[:1] != bytes([_KEY_TAG]):
        raise MalformedProtobuf("an event is neither a put nor a deletion")
    size, at = decode_varint(record, 1)
    if at + size > len(record):
        raise MalformedProtobuf("a deleted key is truncated")
    start = event.rindex(record)
    return start, start + at + size, True


def _assign_revisions(count: int, revision: int, groups: list[tuple[int, int]]) -> tuple[UInts, UInts, int]:
    """Return the main revision and sub-revision of each change, and the next unused revision."""
    first = revisions = order = np.arange(count, dtype=np.int64)
    if groups:
        index, size = np.array(groups, dtype=np.int64).T
        if index[-1] + size[-1] > count:
            raise MalformedProtobuf("the payload ends in the middle of a revision")
        # Within a group, only the first change starts a new revision.
        opened, closed = (np.bincount(at, minlength=count + 2)[:count] for at in (index + 1, index + size))
        is_first = 1 - np.cumsum(opened - closed)
        first = np.maximum.accumulate(np.where(is_first == 1, order, 0))
        revisions = np.cumsum(is_first) - 1
    next_revision = revision + (int(revisions[-1]) + 1 if count else 0)
    if next_revision >> 64:
        raise MalformedProtobuf("the revision number overflows 64 bits")
    return revisions.astype(np.uint64) + np.uint64(revision), (order - first).astype(np.uint64), next_revision


class PayloadWriter:
    """Builds the payload of a change log segment, one complete revision at a time."""

    def __init__(self) -> None:
        self.changes = 0
        self.size_bytes = 0
        self._received_ms = 0
        self._parts: list[bytes] = []

    def add_lease(self, lease_id: int, granted_seconds: int) -> None:
        self._add(encode_field(_LEASE, encode_field(1, lease_id) + encode_field(2, granted_seconds)))

    def add_revision(self, events: list[bytes], *, received_ms: int) -> None:
        """Add one revision. `events` are serialized `mvccpb.Event` messages without `prev_kv`."""
        if received_ms != self._received_ms:
            self._received_ms = received_ms
            self._add(encode_field(_RECEIVED, received_ms))
        if len(events) > 1:
            self._add(encode_field(_GROUP, len(events)))
        for event in events:
            size = len(event)
            # The common two-byte length is encoded inline, because a call per event would double the time spent here.
            if 0x80 <= size < 0x4000:
                head = bytes((_EVENT_TAG, size & 0x7F | 0x80, size >> 7))
            else:
                head = bytes((_EVENT_TAG,)) + encode_varint(size)
            self._parts += (head, event)
            self.size_bytes += len(head) + size
        self.changes += len(events)

    def payload(self) -> bytes:
        return b"".join(self._parts)

    def _add(self, part: bytes) -> None:
        self._parts.append(part)
        self.size_bytes += len(part)
