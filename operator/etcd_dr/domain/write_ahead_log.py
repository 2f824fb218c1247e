"""Parses the files of etcd's write-ahead log (WAL).

- A file is a sequence of frames. Each frame has a little-endian length, whose top byte encodes the padding, and a
  walpb.Record (type = 1, crc = 2, data = 3) padded to eight bytes (wal/encoder.go, encodeFrameSize).
- Checksums are cumulative CRC-32C values. Each file starts with a record of the previous file's final checksum, so it
  can be verified independently.
- The second record is an etcdserverpb.Metadata with NodeID = 1 and ClusterID = 2 (wal/wal.go, Create and cut).
- A raftpb.Entry has Type = 1, Term = 2, Index = 3 and Data = 4. A HardState has Commit = 3, and a walpb.Snapshot has
  Index = 1 (raft.proto, record.proto).
- A new leader may reuse the indexes of uncommitted entries. The later entry then takes precedence (wal.go, ReadAll).

`parse_wal_file` stops at the first invalid record, as etcd does. If a file was copied while etcd was writing it, its
last record may be incomplete.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from mmap import mmap
from typing import NamedTuple

from crc32c import crc32c

from etcd_dr.domain.protobuf import MalformedProtobuf, encode_field, iter_fields

_LENGTH = struct.Struct("<Q")
_SIZE_MASK = (1 << 56) - 1
_SHIFTS = range(21, 70, 7)
_UINT64_MASK = (1 << 64) - 1
METADATA_RECORD = 1
ENTRY_RECORD = 2
STATE_RECORD = 3
_CHECKSUM = 4
SNAPSHOT_RECORD = 5
WAL_HEAD_BYTES = 4096
_RECORD_START = re.compile(rb"\0\0\0[\0\x81-\x87]\x08[\x01-\x05]\x10")
"""Matches the upper half of a frame's length, followed by the record's type and the tag of its checksum."""


WalBytes = bytes | mmap
FieldSpan = tuple[int, int, int]
"""A protobuf field as `(number, start, end)` if it is length-delimited, or `(number, value, -1)` if it is a varint."""


def read_varint_at(raw: WalBytes, offset: int) -> tuple[int, int]:
    """Decode the unsigned varint at `offset`, and return its value and the next offset.

    Raises IndexError if the varint is truncated, and MalformedProtobuf if it is too long.
    """
    value = raw[offset]
    offset += 1
    if value < 0x80:
        return value, offset
    byte = raw[offset]
    offset += 1
    if byte < 0x80:
        return value - 0x80 + (byte << 7), offset
    value += (byte << 7) - 0x4080
    byte = raw[offset]
    offset += 1
    if byte < 0x80:
        return value + (byte << 14), offset
    value += (byte & 0x7F) << 14
    for shift in _SHIFTS:
        byte = raw[offset]
        offset += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value & _UINT64_MASK, offset
    raise MalformedProtobuf(f"unterminated varint before byte {offset}")


def locate_fields(raw: WalBytes, offset: int, end: int) -> list[FieldSpan]:
    """Locate the fields of the protobuf message in `raw[offset:end]` without copying them.

    This function exists because the general parser in `domain/protobuf.py` is too slow for a 300 MB log. Raises
    MalformedProtobuf if the message is invalid.
    """
    spans: list[FieldSpan] = []
    try:
        while offset < end:
            tag = raw[offset]
            value = raw[offset + 1]
            offset += 2
            if tag > 0x7F:
                tag, offset = read_varint_at(raw, offset - 2)
                value, offset = read_varint_at(raw, offset)
            elif value > 0x7F:
                value, offset = read_varint_at(raw, offset - 1)
            wire_type = tag & 7
            if wire_type == 2:
                spans.append((tag >> 3, offset, offset + value))
                offset += value
            elif wire_type == 0:
                spans.append((tag >> 3, value, -1))
            else:  # The WAL uses only varint and length-delimited fields.
                raise MalformedProtobuf(f"unsupported wire type {wire_type}")
    except IndexError as error:
        raise MalformedProtobuf("the message is truncated") from error
    if offset != end:
        raise MalformedProtobuf("a field extends past the end of its message")
    return spans


def read_written_wal(chunks: Iterable[bytes]) -> bytes:
    """Read the chunks of a WAL file up to the end of the written data.

    The remaining chunks are not read, because they contain only unused space. etcd preallocates 64 MB for each file.
    """
    buffer = bytearray()
    offset = 0
    for chunk in chunks:
        buffer += chunk
        while offset + _LENGTH.size <= len(buffer):
            (frame,) = _LENGTH.unpack_from(buffer, offset)
            if not frame & _SIZE_MASK:
                return bytes(buffer[:offset])
            offset = _frame_end(frame, offset + _LENGTH.size)
    return bytes(buffer)


@dataclass(slots=True)
class ParsedWalFile:
    entries: list[tuple[int, int, int]] = field(default_factory=list)
    """The raft index of each entry, and the start and end offsets of the entry's data.

    Both offsets are -1 if the entry is a membership change.
    """
    commit: int = 0
    is_restored: bool = False
    """Whether this log was created by restoring a snapshot. If so, the database has keys that predate the log.

    Such a log starts with entries for the new members and a snapshot record (etcdutl, snapshot/v3_snapshot.go,
    saveWALAndSnap).
    """
    problem: str = ""
    """The reason why parsing stopped early, or an empty string."""
    snapshot_index: int = 0
    """The highest index in a snapshot record. A member that receives a snapshot skips the entries up to its index."""
    last_entry: tuple[int, int] | None = None
    """The start and end offsets of the last raftpb.Entry."""

    def last_term(self, raw: bytes) -> int | None:
        """Return the term of the last entry in the parsed file `raw`, or None if the file has no entries."""
        if self.last_entry is None:
            return None
        return next((value for number, value, _ in locate_fields(raw, *self.last_entry) if number == 2), None)


class WalUnreadable(ValueError): ...


class InvalidWalRecord(WalUnreadable):
    def __init__(self, message: str, *, offset: int) -> None:
        super().__init__(message)
        self.offset = offset


class WalCursor(NamedTuple):
    """The offset of a record, and the checksum of the record before it."""

    offset: int = 0
    checksum: int = 0


WalRecord = tuple[int, int, int, int, int]
"""A record's type, the start and end offsets of its data, and the `WalCursor` fields of the next record."""


def iter_wal_records(raw: WalBytes, cursor: WalCursor = WalCursor()) -> Iterator[WalRecord]:  # noqa: B008 - immutable
    """Yield the verified records up to the first empty frame. Raises InvalidWalRecord at the first damaged record."""
    offset, checksum = cursor
    view = memoryview(raw)
    last_frame_offset = len(raw) - _LENGTH.size
    while offset <= last_frame_offset:
        (frame,) = _LENGTH.unpack_from(raw, offset)
        size = frame & _SIZE_MASK
        if not size:
            return  # The rest of the file is preallocated space.
        start = offset + _LENGTH.size
        try:
            kind, stored_crc, data_start, data_end = _parse_record(raw, start, start + size)
        except (MalformedProtobuf, IndexError) as error:
            raise InvalidWalRecord(f"invalid record at byte {offset}: {error}", offset=offset) from error
        checksum = stored_crc if kind == _CHECKSUM else crc32c(view[data_start:data_end], checksum)
        if stored_crc != checksum:
            raise InvalidWalRecord(f"checksum mismatch in the record at byte {offset}", offset=offset)
        offset = _frame_end(frame, start)
        yield kind, data_start, data_end, offset, checksum


def find_intact_record(raw: WalBytes, *, after: int) -> WalCursor | None:
    """Return the first record after a damaged offset that matches the checksum stored in the record before it."""
    for match in _RECORD_START.finditer(raw, after + _LENGTH.size):
        start = match.start() + _LENGTH.size // 2
        if start % _LENGTH.size:
            continue
        (frame,) = _LENGTH.unpack_from(raw, start - _LENGTH.size)
        try:
            cursor = WalCursor(_frame_end(frame, start), _parse_record(raw, start, start + (frame & _SIZE_MASK))[1])
            if next(iter_wal_records(raw, cursor), None) is not None:
                return cursor
        except (MalformedProtobuf, IndexError, InvalidWalRecord):
            continue
    return None


def encode_wal_record(kind: int, data: bytes, *, checksum: int) -> tuple[bytes, int]:
    """Return the frame of a record that follows one with the given checksum, and the record's own checksum."""
    checksum = crc32c(data, checksum)
    record = encode_field(1, kind) + encode_field(2, checksum) + encode_field(3, data)
    padding = -len(record) % _LENGTH.size
    length = len(record) | ((0x80 | padding) << 56 if padding else 0)
    return _LENGTH.pack(length) + record + bytes(padding), checksum


def parse_wal_file(raw: bytes) -> ParsedWalFile:
    wal_file = ParsedWalFile()
    try:
        for kind, data_start, data_end, _, _ in iter_wal_records(raw):
            _add_record(wal_file, raw, kind, data_start, data_end)
    except (InvalidWalRecord, MalformedProtobuf) as error:
        wal_file.problem = str(error)
    return wal_file


def _frame_end(frame: int, start: int) -> int:
    return start + (frame & _SIZE_MASK) + ((frame >> 56) & 7 if frame >> 63 else 0)


def _parse_record(raw: WalBytes, start: int, end: int) -> tuple[int, int, int, int]:
    """Return a record's type, its checksum, and the start and end offsets of its data."""
    if raw[start] == 0x08 and raw[start + 2] == 0x10:  # Fast path for the field order that etcd writes.
        stored_crc, offset = read_varint_at(raw, start + 3)
        if raw[offset] == 0x1A:
            size, offset = read_varint_at(raw, offset + 1)
            if offset + size == end:
                return raw[start + 1], stored_crc, offset, end
    kind = stored_crc = data_start = data_end = 0
    for number, value, value_end in locate_fields(raw, start, end):
        if number == 3 and value_end >= 0:
            data_start = value
            data_end = value_end
        elif number == 1:
            kind = value
        elif number == 2:
            stored_crc = value
    return kind, stored_crc, data_start, data_end


def _add_record(wal_file: ParsedWalFile, raw: bytes, kind: int, data_start: int, data_end: int) -> None:
    if kind == ENTRY_RECORD:
        wal_file.entries.append(_parse_entry(raw, data_start, data_end))
        wal_file.last_entry = (data_start, data_end)
    elif kind == STATE_RECORD:
        wal_file.commit = max(
            wal_file.commit, *(value for number, value, _ in locate_fields(raw, data_start, data_end) if number == 3), 0
        )
    elif kind == SNAPSHOT_RECORD:
        index = max((value for number, value, _ in locate_fields(raw, data_start, data_end) if number == 1), default=0)
        wal_file.snapshot_index = max(wal_file.snapshot_index, index)
        wal_file.is_restored |= index > 0 and all(start < 0 for _, start, _ in wal_file.entries)


def _parse_entry(raw: bytes, data_start: int, data_end: int) -> tuple[int, int, int]:
    """Return an entry's raft index and the start and end offsets of its data."""
    entry_type = index = start = end = 0
    for number, value, value_end in locate_fields(raw, data_start, data_end):
        if number == 4 and value_end >= 0:
            start = value
            end = value_end
        elif number == 3:
            index = value
        elif number == 1:
            entry_type = value
    return (index, start, end) if entry_type == 0 else (index, -1, -1)


@dataclass(frozen=True, slots=True)
class WalIdentity:
    member_id: int
    cluster_id: int


def is_first_wal(name: str) -> bool:
    return name == "0000000000000000-0000000000000000.wal"


def read_wal_identity(head: bytes) -> WalIdentity:
    """Read the member and cluster IDs from the first `WAL_HEAD_BYTES` of a WAL file, or raise WalUnreadable."""
    for kind, data, _ in _head_records(head):
        if kind == METADATA_RECORD:
            return _parse_identity(data)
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
    return any(kind == ENTRY_RECORD for kind, _, _ in records) or not rest or any(rest)


def _head_records(head: bytes) -> Iterator[tuple[int, bytes, int]]:
    """Yield the type, data and end offset of each record, except for checksum records."""
    offset = 0
    checksum = 0
    while offset + _LENGTH.size <= len(head):
        (frame,) = _LENGTH.unpack_from(head, offset)
        size = frame & _SIZE_MASK
        start = offset + _LENGTH.size
        if not size:
            break  # The rest of the file is preallocated space.
        record = _parse_fields(head[start : start + size])
        offset = _frame_end(frame, start)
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


def _parse_identity(data: bytes) -> WalIdentity:
    metadata = _parse_fields(data)
    member = metadata.get(1, 0)
    cluster = metadata.get(2, 0)
    if not isinstance(member, int) or not isinstance(cluster, int):
        raise WalUnreadable("the metadata record has unexpected field types")
    if not member or not cluster:
        raise WalUnreadable("the metadata record has no member ID or cluster ID")
    return WalIdentity(member_id=member, cluster_id=cluster)


def _parse_fields(raw: bytes) -> dict[int, int | bytes]:
    try:
        return dict(iter_fields(raw))
    except MalformedProtobuf as error:
        raise WalUnreadable("a record is truncated or invalid") from error
