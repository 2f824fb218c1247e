"""Parses the files of etcd's write-ahead log (WAL).

- A file is a sequence of frames. Each frame has a little-endian length, whose top byte encodes the padding, and a
  walpb.Record (type = 1, crc = 2, data = 3) padded to eight bytes (wal/encoder.go, encodeFrameSize).
- Checksums are cumulative CRC-32C values. Each file starts with a record of the previous file's final checksum, so it
  can be verified independently.
- The second record is an etcdserverpb.Metadata with NodeID = 1 and ClusterID = 2 (wal/wal.go, Create and cut).
- A raftpb.Entry has Type = 1, Term = 2, Index = 3 and Data = 4. A HardState has Commit = 3, and a walpb.Snapshot has
  Index = 1 (raft.proto, record.proto).
- A new leader may reuse the indexes of uncommitted entries. The later entry then takes precedence (wal.go, ReadAll).

Parsing stops at the first invalid record. If a file was copied while etcd was writing it, its last record may be
incomplete.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from typing import NamedTuple

from crc32c import crc32c

from etcd_dr.domain.protobuf import Malformed, fields, signed

_LENGTH = struct.Struct("<Q")
_SIZE_BITS = (1 << 56) - 1
_SHIFTS = range(7, 70, 7)
_MOST = (1 << 64) - 1
_METADATA = 1
_ENTRY = 2
_STATE = 3
_CHECKSUM = 4
_SNAPSHOT = 5
HEAD_BYTES = 4096
"""The number of leading bytes that are needed to read the member and cluster IDs from a WAL file."""
_NOTHING = hash(b"")

_V2 = 2
_PUT = 4
_DELETE = 5
_TXN = 6
_GRANT = 8
_REVOKE = 9
_ALARM = 10
_TXN_TAG = _TXN << 3 | 2
_HEADER_TAG = 0xA2
"""The first tag byte of the request header (field 100), which etcd writes last."""
_DEEPEST = 8
"""The nesting limit for transactions. etcd's clients do not normally nest them."""

Part = tuple[int, int, int]
"""A protobuf field as `(number, start, end)` if it is length-delimited, or `(number, value, -1)` if it is a varint."""


def _number_at(raw: bytes, offset: int) -> tuple[int, int]:
    """Decode the unsigned varint at `offset`, and return its value and the next offset.

    Raises IndexError if the varint is truncated, and MalformedProtobuf if it is too long.
    """
    value = raw[offset]
    offset += 1
    if value < 0x80:
        return value, offset
    value &= 0x7F
    for shift in _SHIFTS:
        byte = raw[offset]
        offset += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value & _MOST, offset
    raise Malformed(f"unterminated varint before byte {offset}")


def parts(raw: bytes, offset: int, end: int) -> list[Part]:
    """Locate the fields of the protobuf message in `raw[offset:end]` without copying them.

    The general parser in `domain/protobuf.py` would dominate the time needed to read a 300 MB log. Raises
    MalformedProtobuf if the message is invalid.
    """
    spans: list[Part] = []
    try:
        while offset < end:
            tag = raw[offset]
            value = raw[offset + 1]
            offset += 2
            if tag > 0x7F:
                tag, offset = _number_at(raw, offset - 2)
                value, offset = _number_at(raw, offset)
            elif value > 0x7F:
                value, offset = _number_at(raw, offset - 1)
            wire_type = tag & 7
            if wire_type == 2:
                spans.append((tag >> 3, offset, offset + value))
                offset += value
            elif wire_type == 0:
                spans.append((tag >> 3, value, -1))
            else:  # The WAL uses only varint and length-delimited fields.
                raise Malformed(f"unsupported wire type {wire_type}")
    except IndexError as error:
        raise Malformed("the message is truncated") from error
    if offset != end:
        raise Malformed("a field extends past the end of its message")
    return spans


def written_part(chunks: Iterable[bytes]) -> bytes:
    """Read the chunks of a WAL file up to the end of the written data.

    etcd preallocates 64 MB for each file, so the remaining chunks are not consumed.
    """
    buffer = bytearray()
    offset = 0
    for chunk in chunks:
        buffer += chunk
        while offset + _LENGTH.size <= len(buffer):
            (frame,) = _LENGTH.unpack_from(buffer, offset)
            if not frame & _SIZE_BITS:
                return bytes(buffer[:offset])
            offset = _end_of(frame, offset + _LENGTH.size)
    return bytes(buffer)


@dataclass(slots=True)
class LogFile:
    """The parsed contents of one WAL file."""

    entries: list[tuple[int, int, int]] = field(default_factory=list)
    """The raft index of each entry and the start and end offsets of its data, which are -1 for a membership change."""
    commit: int = 0
    """The highest commit index in the file."""
    is_restored: bool = False
    """Whether a snapshot restore created this log, in which case the database has keys that predate the log.

    A restore logs the new members and a snapshot record first (etcdutl, snapshot/v3_snapshot.go, saveWALAndSnap).
    """
    problem: str = ""
    """The reason why parsing stopped early, or an empty string."""


def read_log_file(raw: bytes) -> LogFile:
    """Parse a WAL file up to the end of the written data or the first damaged record."""
    wal_file = LogFile()
    offset = 0
    checksum = 0
    view = memoryview(raw)
    last_frame_offset = len(raw) - _LENGTH.size
    while offset <= last_frame_offset:
        (frame,) = _LENGTH.unpack_from(raw, offset)
        size = frame & _SIZE_BITS
        if not size:
            break  # The rest of the file is preallocated space.
        start = offset + _LENGTH.size
        end = start + size
        offset = _end_of(frame, start)
        try:
            kind, stored_crc, data_start, data_end = _record(raw, start, end)
            checksum = stored_crc if kind == _CHECKSUM else crc32c(view[data_start:data_end], checksum)
            if stored_crc == checksum:
                _take(wal_file, raw, kind, data_start, data_end)
                continue
            wal_file.problem = f"checksum mismatch in the record at byte {start - _LENGTH.size}"
        except (Malformed, IndexError) as error:
            wal_file.problem = f"invalid record at byte {start - _LENGTH.size}: {error}"
        break
    return wal_file


def _end_of(frame: int, start: int) -> int:
    """Return the end offset of the record at `start`, including its padding."""
    return start + (frame & _SIZE_BITS) + ((frame >> 56) & 7 if frame >> 63 else 0)


def _record(raw: bytes, start: int, end: int) -> tuple[int, int, int, int]:
    """Return a record's type, its checksum, and the start and end offsets of its data."""
    if raw[start] == 0x08 and raw[start + 2] == 0x10:  # Fast path for the field order that etcd writes.
        stored_crc, offset = _number_at(raw, start + 3)
        if raw[offset] == 0x1A:
            size, offset = _number_at(raw, offset + 1)
            if offset + size == end:
                return raw[start + 1], stored_crc, offset, end
    kind = stored_crc = data_start = data_end = 0
    for number, value, value_end in parts(raw, start, end):
        if number == 3 and value_end >= 0:
            data_start = value
            data_end = value_end
        elif number == 1:
            kind = value
        elif number == 2:
            stored_crc = value
    return kind, stored_crc, data_start, data_end


def _take(wal_file: LogFile, raw: bytes, kind: int, data_start: int, data_end: int) -> None:
    if kind == _ENTRY:
        wal_file.entries.append(_entry(raw, data_start, data_end))
    elif kind == _STATE:
        wal_file.commit = max(
            wal_file.commit, *(value for number, value, _ in parts(raw, data_start, data_end) if number == 3), 0
        )
    elif kind == _SNAPSHOT:
        index = max((value for number, value, _ in parts(raw, data_start, data_end) if number == 1), default=0)
        wal_file.is_restored |= index > 0 and all(start < 0 for _, start, _ in wal_file.entries)


def _entry(raw: bytes, data_start: int, data_end: int) -> tuple[int, int, int]:
    """Return an entry's raft index and the start and end offsets of its data."""
    entry_type = index = start = end = 0
    for number, value, value_end in parts(raw, data_start, data_end):
        if number == 4 and value_end >= 0:
            start = value
            end = value_end
        elif number == 3:
            index = value
        elif number == 1:
            entry_type = value
    return (index, start, end) if entry_type == 0 else (index, -1, -1)


class Put(NamedTuple):
    """A request to write a key.

    The value stays in the WAL file, and is represented by its offset, its size and its Python `hash`. `size_bytes` is
    -1 if the key keeps its current value, and `lease` is None if it keeps its current lease.
    """

    key: bytes
    place: int
    size_bytes: int
    digest: int
    lease: int | None


class Delete(NamedTuple):
    """A request to delete `key`, or the range from `key` up to but excluding `end`.

    If `end` is a single zero byte, the range has no upper bound.
    """

    key: bytes
    end: bytes


class Grant(NamedTuple):
    lease: int


class Revoke(NamedTuple):
    """A request to revoke a lease, which deletes the keys that are attached to it."""

    lease: int


class AlarmRequest(NamedTuple):
    """A request to raise or clear an alarm.

    etcd rejects writes while an alarm is active, but still allows deletions during a NOSPACE alarm (`kind` 1).
    """

    member: int
    kind: int
    is_raised: bool


class CompareTarget(IntEnum):
    """The attribute of a key that a transaction condition tests (rpc.proto, Compare.CompareTarget)."""

    VERSION = 0
    CREATE = 1
    MOD = 2
    VALUE = 3
    LEASE = 4


class CompareResult(IntEnum):
    """The comparison operator of a transaction condition (rpc.proto, Compare.CompareResult)."""

    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3


class Compare(NamedTuple):
    """A transaction condition. If the condition compares a value, `operand` is the hash of that value."""

    key: bytes
    target: int
    relation: int
    number: int
    is_range: bool


class Txn(NamedTuple):
    """A transaction that atomically applies `then` if all conditions are true, and `otherwise` if not."""

    conditions: tuple[Compare, ...]
    then: tuple[Step, ...]
    otherwise: tuple[Step, ...]


_MOD = int(CompareTarget.MOD)
_EQUAL = int(CompareResult.EQUAL)

Step = Put | Delete | Grant | Revoke | AlarmRequest | Txn


def read_request(
    raw: bytes, offset: int, end: int, *, base: int, names: dict[bytes, bytes] | None = None
) -> Step | None:
    """Parse the request in `raw[offset:end]`, or return None if it is invalid or cannot affect any keys.

    `base` is added to the offsets of values. `key_cache` interns the keys, so that repeated keys share one object.
    """
    try:
        if raw[offset] == _TXN_TAG:
            update = _usual(raw, offset + 1, end, base, {} if names is None else names)
            if update is not None:
                return update
    except (IndexError, Malformed):
        pass  # Fall back to the general parser.
    try:
        for number, start, stop in parts(raw, offset, end):
            if number == _V2:
                return None
            if stop >= 0 and _PUT <= number <= _ALARM:
                return _step(raw, number, start, stop, base)
    except Malformed:  # etcd never logs a malformed request.
        return None
    return None


def _usual(raw: bytes, offset: int, end: int, base: int, key_cache: dict[bytes, bytes]) -> Txn | None:
    """Parse a transaction that writes one key if its modification revision matches.

    Nearly all Kubernetes writes have this form, and this fast path is three times as fast as the general parser.
    Returns None for any other transaction or field order. Raises IndexError or MalformedProtobuf for invalid data.
    """
    while raw[offset] > 0x7F:  # Skip the length of the transaction.
        offset += 1
    condition_end = offset + 3 + raw[offset + 2]
    size = raw[offset + 6]
    # Expect a condition of less than 128 bytes that tests the modification revision for equality.
    if raw[offset + 1] != 0x0A or raw[offset + 3 : offset + 6] != b"\x10\x02\x1a" or condition_end > end:
        return None
    key = raw[offset + 7 : offset + 7 + size]
    offset += 7 + size
    revision, offset = _number_at(raw, offset + 1) if raw[offset] == 0x30 else (0, 0)
    if offset != condition_end or raw[offset] != 0x12:
        return None
    size, offset = _number_at(raw, offset + 1)
    then_end = offset + size
    size, offset = _number_at(raw, offset + 1) if raw[offset] == 0x12 else (0, 0)
    if (
        offset + size != then_end
        or raw[offset] != 0x0A
        or raw[offset + 1] != len(key)
        or not raw.startswith(key, offset + 2)
    ):
        return None
    offset += 2 + len(key)
    size, offset = _number_at(raw, offset + 1) if raw[offset] == 0x12 else (0, end)
    value_end = offset + size
    if value_end != then_end:  # The put has a lease.
        return None
    rest = then_end
    if rest < end and raw[rest] == 0x1A:  # The failure branch may only read the key.
        size, rest = _number_at(raw, rest + 1)
        rest = rest + size if raw[rest] == 0x0A and rest + size == sum(_number_at(raw, rest + 1)) else -1
    if rest != end and (rest < 0 or raw[rest] != _HEADER_TAG):
        return None
    key = key_cache.setdefault(key, key)
    put = Put(key, base + offset, value_end - offset, hash(raw[offset:value_end]), 0)
    return Txn((Compare(key, _MOD, _EQUAL, revision, False),), (put,), ())


def _step(raw: bytes, kind: int, offset: int, end: int, base: int) -> Step | None:
    if kind in (_PUT, _DELETE, _TXN):
        return _operation(raw, kind, offset, end, base, depth=0)
    values = {number: signed(value) for number, value, stop in parts(raw, offset, end) if stop < 0}
    operation: Step | None = None
    if kind == _GRANT:
        operation = Grant(values.get(2, 0))
    elif kind == _REVOKE:
        operation = Revoke(values.get(1, 0))
    elif kind == _ALARM and values.get(1, 0):  # Action 0 only lists the alarms.
        operation = AlarmRequest(values.get(2, 0), values.get(3, 0), is_raised=values[1] == 1)
    return operation


def _operation(raw: bytes, kind: int, offset: int, end: int, base: int, *, depth: int) -> Step | None:
    if kind == _PUT:
        return _put(raw, offset, end, base)
    if kind == _DELETE:
        return _delete(raw, offset, end)
    return _txn(raw, offset, end, base, depth=depth) if kind == _TXN else None


def _txn(raw: bytes, offset: int, end: int, base: int, *, depth: int) -> Txn | None:
    """Parse a transaction, or return None if it is read-only."""
    if depth == _DEEPEST:
        raise Malformed("transactions are nested too deeply")
    conditions: list[Compare] = []
    branches: tuple[list[Step], list[Step]] = ([], [])
    for number, start, stop in parts(raw, offset, end):
        if number == 1 and stop >= 0:
            conditions.append(_condition(raw, parts(raw, start, stop)))
        elif number in (2, 3) and stop >= 0:
            for kind, inner, inner_end in parts(raw, start, stop):
                # The field numbers of RequestOp (rpc.proto) are two less than in InternalRaftRequest.
                operation = (
                    _operation(raw, kind + 2, inner, inner_end, base, depth=depth + 1) if inner_end >= 0 else None
                )
                if operation is not None:
                    branches[number - 2].append(operation)
    return Txn(tuple(conditions), tuple(branches[0]), tuple(branches[1])) if branches != ([], []) else None


def _condition(raw: bytes, spans: list[Part]) -> Compare:
    key = b""
    target = 0
    relation = 0
    operand = 0
    is_range = False
    for tag, value, stop in spans:
        if tag == 3:
            key = raw[value:stop]
        elif tag == 2:
            target = value
        elif tag == 1:
            relation = value
        elif tag in (4, 5, 6, 8):
            operand = signed(value)
        elif tag == 7:
            operand = hash(raw[value:stop])
        elif tag == 64:
            is_range = True
    return Compare(key, target, relation, operand, is_range)


def _put(raw: bytes, offset: int, end: int, base: int) -> Put:
    key = b""
    value_offset = 0
    size = 0
    digest = _NOTHING
    lease: int | None = 0
    for tag, value, stop in parts(raw, offset, end):
        if tag == 1:
            key = raw[value:stop]
        elif tag == 2:
            value_offset = base + value
            size = stop - value
            digest = hash(raw[value:stop])
        elif tag == 3:
            lease = signed(value)
        elif tag == 5 and value:
            size = -1
        elif tag == 6 and value:
            lease = None
    return Put(key, value_offset, size, digest, lease)


def _delete(raw: bytes, offset: int, end: int) -> Delete:
    values = {number: raw[value:stop] for number, value, stop in parts(raw, offset, end) if stop >= 0}
    return Delete(values.get(1, b""), values.get(2, b""))


class WalUnreadable(ValueError):
    """The file does not start with a valid WAL header."""


@dataclass(frozen=True, slots=True)
class WalIdentity:
    member_id: int
    cluster_id: int


def is_first_wal(name: str) -> bool:
    """Return whether `name` is the WAL file with sequence 0 and index 0, which a restore creates."""
    return name == "0000000000000000-0000000000000000.wal"


def read_wal_identity(head: bytes) -> WalIdentity:
    """Read the member and cluster IDs from the first `WAL_HEAD_BYTES` of a WAL file.

    Raises WalUnreadable if the metadata record is missing or invalid, or if a checksum does not match.
    """
    for kind, data, _ in _head_records(head):
        if kind == _METADATA:
            return _identity(data)
    raise WalUnreadable("the metadata record is missing at the start of the file")


def has_wal_entries(head: bytes) -> bool:
    """Return whether a WAL file may contain entries, based on its first `WAL_HEAD_BYTES`.

    A new WAL contains only its metadata and an initial snapshot record (wal/wal.go, Create).
    """
    try:
        records = list(_head_records(head))
    except WalUnreadable:  # A record is damaged or extends beyond `head`.
        return True
    rest = head[records[-1][2] :] if records else b""
    return any(kind == _ENTRY for kind, _, _ in records) or not rest or any(rest)


def _head_records(head: bytes) -> Iterator[tuple[int, bytes, int]]:
    """Yield the type, data and end offset of each record, except for checksum records.

    Raises WalUnreadable if a record is invalid.
    """
    offset = 0
    checksum = 0
    while offset + _LENGTH.size <= len(head):
        (frame,) = _LENGTH.unpack_from(head, offset)
        size = frame & _SIZE_BITS
        start = offset + _LENGTH.size
        if not size:
            break  # The rest of the file is preallocated space.
        record = _message(head[start : start + size])
        offset = _end_of(frame, start)
        kind = record.get(1, 0)
        stored_crc = record.get(2, 0)
        data = record.get(3, b"")
        if not isinstance(data, bytes) or not isinstance(stored_crc, int) or not isinstance(kind, int):
            raise WalUnreadable("a record has unexpected field types")
        if kind == _CHECKSUM:
            checksum = stored_crc
            continue
        checksum = crc32c(data, checksum)
        if stored_crc != checksum:
            raise WalUnreadable(f"checksum mismatch in a record: expected {stored_crc:#010x}, got {checksum:#010x}")
        yield kind, data, offset


def _identity(data: bytes) -> WalIdentity:
    metadata = _message(data)
    member = metadata.get(1, 0)
    cluster = metadata.get(2, 0)
    if not isinstance(member, int) or not isinstance(cluster, int):
        raise WalUnreadable("the metadata record has unexpected field types")
    if not member or not cluster:
        raise WalUnreadable("the metadata record has no member ID or cluster ID")
    return WalIdentity(member_id=member, cluster_id=cluster)


def _message(raw: bytes) -> dict[int, int | bytes]:
    try:
        return dict(fields(raw))
    except Malformed as error:
        raise WalUnreadable("a record is truncated or invalid") from error
