"""What is in a member's log, read without etcd: whose it is, the entries of a file, and what each asked of the keys.

Everything here gets bytes and returns values. Whatever the bytes are: a record that is not one ends its file, and a
request that is not one wrote nothing.

**Records**
- A file is a sequence of frames: a little-endian length whose top byte tells the padding, then a walpb.Record (type =
  1, crc = 2, data = 3), padded to eight bytes (wal/encoder.go, encodeFrameSize). Checksums are CRC-32C, each carried on
  from the one before.
- Every file, the first and each that follows it, begins with a checksum record (type 4), which is what the one before
  it ended with, so that each can be read alone; then comes the metadata record (type 1), whose data are a
  etcdserverpb.Metadata with NodeID = 1 and ClusterID = 2 (wal/wal.go, Create and cut).
- A raftpb.Entry has Type = 1, Term = 2, Index = 3 and Data = 4, a HardState has Commit = 3, a walpb.Snapshot has Index
  = 1 (raft.proto, record.proto).
- A new leader may log other entries under the indexes of some that were never committed: the later one counts (wal.go,
  ReadAll).
- The last record of a file that was copied while etcd wrote to it may be half there: reading ends before it.

**Requests**
- An entry's data is an etcdserverpb.InternalRaftRequest: put = 4, delete_range = 5, txn = 6, lease_grant = 8,
  lease_revoke = 9, alarm = 10 (raft_internal.proto); the requests in it are numbered as in rpc.proto. Others change no
  key.
- Values stay in the file: what is kept of one is its place, its size, and Python's hash of it.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from typing import NamedTuple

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
"""So much of a file tells whose it is."""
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
"""The first byte of field 100, which comes last."""
_DEEPEST = 8
"""Transactions in transactions; etcd's clients write none."""

Part = tuple[int, int, int]
"""A field: its number, and where its bytes begin and end; of an integer its value and -1."""


def _number_at(raw: bytes, at: int) -> tuple[int, int]:
    """Return an unsigned varint and the offset behind it. Raises IndexError at the end of all bytes, and Malformed."""
    value = raw[at]
    at += 1
    if value < 0x80:
        return value, at
    value &= 0x7F
    for shift in _SHIFTS:
        byte = raw[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value & _MOST, at
    raise Malformed(f"unterminated varint before byte {at}")


def parts(raw: bytes, at: int, end: int) -> list[Part]:
    """Return the fields of the message between two offsets, without copying any. Raises Malformed.

    `protobuf.fields` does the same one by one, and would take most of the time that a log of 300 MB needs.
    """
    found: list[Part] = []
    try:
        while at < end:
            tag, value = raw[at], raw[at + 1]
            at += 2
            if tag > 0x7F:
                tag, at = _number_at(raw, at - 2)
                value, at = _number_at(raw, at)
            elif value > 0x7F:
                value, at = _number_at(raw, at - 1)
            kind = tag & 7
            if kind == 2:
                found.append((tag >> 3, at, at + value))
                at += value
            elif kind == 0:
                found.append((tag >> 3, value, -1))
            else:  # etcd's log has integers and bytes only
                raise Malformed(f"unsupported wire type {kind}")
    except IndexError as error:
        raise Malformed("the message is truncated") from error
    if at != end:
        raise Malformed("a field extends past the end of its message")
    return found


def written_part(pieces: Iterable[bytes]) -> bytes:
    """Return what was written of a file that comes in pieces, and ask for none behind that: etcd
    allocates 64 MB for each in advance."""
    found = bytearray()
    at = 0
    for piece in pieces:
        found += piece
        while at + _LENGTH.size <= len(found):
            (frame,) = _LENGTH.unpack_from(found, at)
            if not frame & _SIZE_BITS:
                return bytes(found[:at])
            at = _end_of(frame, at + _LENGTH.size)
    return bytes(found)


@dataclass(slots=True)
class LogFile:
    """What one file holds. `entries` have an index, and where their data begin and end: -1 for a change of the members.

    `commit` is the last index that the file says is committed. `is_restored`: a snapshot was restored into the
    directory, so that the keys are older than the log; the new members and it are logged before all else (etcdutl,
    snapshot/v3_snapshot.go, saveWALAndSnap). `problem` says why reading ended early; empty where it did not.
    """

    entries: list[tuple[int, int, int]] = field(default_factory=list)
    commit: int = 0
    is_restored: bool = False
    problem: str = ""


def read_log_file(raw: bytes) -> LogFile:
    """Return what a file holds, up to where it was written, or to the first record that is damaged."""
    from crc32c import crc32c  # noqa: PLC0415 - slow to load, and most commands read no WAL

    found = LogFile()
    at = 0
    checksum = 0
    view = memoryview(raw)
    last = len(raw) - _LENGTH.size
    while at <= last:
        (frame,) = _LENGTH.unpack_from(raw, at)
        size = frame & _SIZE_BITS
        if not size:
            break  # the rest of the file was allocated and not written
        begin = at + _LENGTH.size
        end = begin + size
        at = _end_of(frame, begin)
        try:
            kind, stored, data, data_end = _record(raw, begin, end)
            checksum = stored if kind == _CHECKSUM else crc32c(view[data:data_end], checksum)
            if stored == checksum:
                _take(found, raw, kind, data, data_end)
                continue
            found.problem = f"checksum mismatch in the record at byte {begin - _LENGTH.size}"
        except (Malformed, IndexError) as error:
            found.problem = f"invalid record at byte {begin - _LENGTH.size}: {error}"
        break
    return found


def _end_of(frame: int, begin: int) -> int:
    """Return where a record ends that begins there, its padding included."""
    return begin + (frame & _SIZE_BITS) + ((frame >> 56) & 7 if frame >> 63 else 0)


def _record(raw: bytes, begin: int, end: int) -> tuple[int, int, int, int]:
    """Return kind and checksum of a record, and where its data are."""
    if raw[begin] == 0x08 and raw[begin + 2] == 0x10:  # as etcd writes it
        stored, at = _number_at(raw, begin + 3)
        if raw[at] == 0x1A:
            size, at = _number_at(raw, at + 1)
            if at + size == end:
                return raw[begin + 1], stored, at, end
    kind = stored = data = data_end = 0
    for number, value, value_end in parts(raw, begin, end):
        if number == 3 and value_end >= 0:
            data = value
            data_end = value_end
        elif number == 1:
            kind = value
        elif number == 2:
            stored = value
    return kind, stored, data, data_end


def _take(found: LogFile, raw: bytes, kind: int, data: int, data_end: int) -> None:
    if kind == _ENTRY:
        found.entries.append(_entry(raw, data, data_end))
    elif kind == _STATE:
        found.commit = max(found.commit, *(value for number, value, _ in parts(raw, data, data_end) if number == 3), 0)
    elif kind == _SNAPSHOT:
        index = max((value for number, value, _ in parts(raw, data, data_end) if number == 1), default=0)
        found.is_restored |= index > 0 and all(begin < 0 for _, begin, _ in found.entries)


def _entry(raw: bytes, data: int, data_end: int) -> tuple[int, int, int]:
    """Return the index of an entry, and where its data are."""
    entry_type = index = begin = end = 0
    for number, value, value_end in parts(raw, data, data_end):
        if number == 4 and value_end >= 0:
            begin = value
            end = value_end
        elif number == 3:
            index = value
        elif number == 1:
            entry_type = value
    return (index, begin, end) if entry_type == 0 else (index, -1, -1)


class Put(NamedTuple):
    """A key is written. `size_bytes` -1: it keeps its value, `lease` None: it keeps its lease."""

    key: bytes
    place: int
    size_bytes: int
    digest: int
    lease: int | None


class Delete(NamedTuple):
    """Keys are deleted: one, or all from `key` to before `end`; an `end` of one zero byte is that of all keys."""

    key: bytes
    end: bytes


class Grant(NamedTuple):
    lease: int


class Revoke(NamedTuple):
    """A lease ends, and the keys that hang on it go with it."""

    lease: int


class AlarmRequest(NamedTuple):
    """While one is raised, etcd refuses to write; only where it is out of space (`kind` 1), it still deletes."""

    member: int
    kind: int
    is_raised: bool


class CompareTarget(IntEnum):
    """What a condition looks at (rpc.proto, Compare.CompareTarget)."""

    VERSION = 0
    CREATE = 1
    MOD = 2
    VALUE = 3
    LEASE = 4


class CompareResult(IntEnum):
    """How it is compared (rpc.proto, Compare.CompareResult)."""

    EQUAL = 0
    GREATER = 1
    LESS = 2
    NOT_EQUAL = 3


class Compare(NamedTuple):
    """A condition of a transaction. `number` is the hash of a value where that is compared."""

    key: bytes
    target: int
    relation: int
    number: int
    is_range: bool


class Txn(NamedTuple):
    """One branch is carried out, whole: `then` where all conditions hold."""

    conditions: tuple[Compare, ...]
    then: tuple[Step, ...]
    otherwise: tuple[Step, ...]


_MOD = int(CompareTarget.MOD)
_EQUAL = int(CompareResult.EQUAL)

Step = Put | Delete | Grant | Revoke | AlarmRequest | Txn


def read_request(raw: bytes, at: int, end: int, *, base: int, names: dict[bytes, bytes] | None = None) -> Step | None:
    """Return what the data between two offsets ask for; None: nothing that counts here.

    `base` is added to the offset of a value to make its place. `names` keeps one object for each key that comes again.
    """
    try:
        if (
            raw[at] == _TXN_TAG
            and (usual := _usual(raw, at + 1, end, base, {} if names is None else names)) is not None
        ):
            return usual
    except (IndexError, Malformed):
        pass  # it is told below what is wrong
    try:
        for number, begin, stop in parts(raw, at, end):
            if number == _V2:
                return None
            if stop >= 0 and _PUT <= number <= _ALARM:
                return _step(raw, number, begin, stop, base)
    except Malformed:  # etcd would not have logged it
        return None
    return None


def _usual(raw: bytes, at: int, end: int, base: int, names: dict[bytes, bytes]) -> Txn | None:
    """Return what nearly all of Kubernetes' log is, in a third of the time: a put of a key that must have a revision.

    None: it is something else, or its fields are in another order than etcd writes them. Raises IndexError, Malformed.
    """
    while raw[at] > 0x7F:  # how long the transaction is
        at += 1
    condition_end = at + 3 + raw[at + 2]
    size = raw[at + 6]
    # A condition of less than 128 bytes: that the modification revision of a key equals ...
    if raw[at + 1] != 0x0A or raw[at + 3 : at + 6] != b"\x10\x02\x1a" or condition_end > end:
        return None
    key = raw[at + 7 : at + 7 + size]
    at += 7 + size
    revision, at = _number_at(raw, at + 1) if raw[at] == 0x30 else (0, 0)
    if at != condition_end or raw[at] != 0x12:
        return None
    size, at = _number_at(raw, at + 1)
    then_end = at + size
    size, at = _number_at(raw, at + 1) if raw[at] == 0x12 else (0, 0)
    if at + size != then_end or raw[at] != 0x0A or raw[at + 1] != len(key) or not raw.startswith(key, at + 2):
        return None
    at += 2 + len(key)
    size, at = _number_at(raw, at + 1) if raw[at] == 0x12 else (0, end)
    value_end = at + size
    if value_end != then_end:  # it has a lease
        return None
    rest = then_end
    if rest < end and raw[rest] == 0x1A:  # where it fails, the key is read
        size, rest = _number_at(raw, rest + 1)
        rest = rest + size if raw[rest] == 0x0A and rest + size == sum(_number_at(raw, rest + 1)) else -1
    if rest != end and (rest < 0 or raw[rest] != _HEADER_TAG):
        return None
    key = names.setdefault(key, key)
    put = Put(key, base + at, value_end - at, hash(raw[at:value_end]), 0)
    return Txn((Compare(key, _MOD, _EQUAL, revision, False),), (put,), ())


def _step(raw: bytes, kind: int, at: int, end: int, base: int) -> Step | None:
    if kind in (_PUT, _DELETE, _TXN):
        return _operation(raw, kind, at, end, base, depth=0)
    said = {number: signed(value) for number, value, stop in parts(raw, at, end) if stop < 0}
    step: Step | None = None
    if kind == _GRANT:
        step = Grant(said.get(2, 0))
    elif kind == _REVOKE:
        step = Revoke(said.get(1, 0))
    elif kind == _ALARM and said.get(1, 0):  # 0 only asks
        step = AlarmRequest(said.get(2, 0), said.get(3, 0), is_raised=said[1] == 1)
    return step


def _operation(raw: bytes, kind: int, at: int, end: int, base: int, *, depth: int) -> Step | None:
    if kind == _PUT:
        return _put(raw, at, end, base)
    if kind == _DELETE:
        return _delete(raw, at, end)
    return _txn(raw, at, end, base, depth=depth) if kind == _TXN else None


def _txn(raw: bytes, at: int, end: int, base: int, *, depth: int) -> Txn | None:
    """Return a transaction, None for one that only reads."""
    if depth == _DEEPEST:
        raise Malformed("transactions are nested too deeply")
    conditions: list[Compare] = []
    branches: tuple[list[Step], list[Step]] = ([], [])
    for number, begin, stop in parts(raw, at, end):
        if number == 1 and stop >= 0:
            conditions.append(_condition(raw, parts(raw, begin, stop)))
        elif number in (2, 3) and stop >= 0:
            for kind, inner, inner_end in parts(raw, begin, stop):
                # The operations are numbered as the requests, less two (rpc.proto, RequestOp).
                step = _operation(raw, kind + 2, inner, inner_end, base, depth=depth + 1) if inner_end >= 0 else None
                if step is not None:
                    branches[number - 2].append(step)
    return Txn(tuple(conditions), tuple(branches[0]), tuple(branches[1])) if branches != ([], []) else None


def _condition(raw: bytes, said: list[Part]) -> Compare:
    key = b""
    target = 0
    relation = 0
    number = 0
    is_range = False
    for tag, value, stop in said:
        if tag == 3:
            key = raw[value:stop]
        elif tag == 2:
            target = value
        elif tag == 1:
            relation = value
        elif tag in (4, 5, 6, 8):
            number = signed(value)
        elif tag == 7:
            number = hash(raw[value:stop])
        elif tag == 64:
            is_range = True
    return Compare(key, target, relation, number, is_range)


def _put(raw: bytes, at: int, end: int, base: int) -> Put:
    key = b""
    place = 0
    size = 0
    digest = _NOTHING
    lease: int | None = 0
    for tag, value, stop in parts(raw, at, end):
        if tag == 1:
            key = raw[value:stop]
        elif tag == 2:
            place = base + value
            size = stop - value
            digest = hash(raw[value:stop])
        elif tag == 3:
            lease = signed(value)
        elif tag == 5 and value:
            size = -1
        elif tag == 6 and value:
            lease = None
    return Put(key, place, size, digest, lease)


def _delete(raw: bytes, at: int, end: int) -> Delete:
    said = {number: raw[value:stop] for number, value, stop in parts(raw, at, end) if stop >= 0}
    return Delete(said.get(1, b""), said.get(2, b""))


class WalUnreadable(ValueError):
    """The head of the file is not that of a WAL; the text says why."""


@dataclass(frozen=True, slots=True)
class WalIdentity:
    member_id: int
    cluster_id: int


def is_first_wal(name: str) -> bool:
    """Tell whether a file is the first WAL of a directory that was just restored: sequence 0, index 0."""
    return name == "0000000000000000-0000000000000000.wal"


def read_wal_identity(head: bytes) -> WalIdentity:
    """Return the ids from the first HEAD_BYTES of a WAL file. Raises WalUnreadable, also for a wrong checksum."""
    for kind, data, _ in _head_records(head):
        if kind == _METADATA:
            return _identity(data)
    raise WalUnreadable("the metadata record is missing at the start of the file")


def has_wal_entries(head: bytes) -> bool:
    """Tell whether anything may have been logged, from the first HEAD_BYTES of a WAL file.

    A new one has its ids and the place where it begins, and nothing behind them (wal/wal.go, Create).
    """
    try:
        records = list(_head_records(head))
    except WalUnreadable:  # damaged, or cut off where it goes on
        return True
    rest = head[records[-1][2] :] if records else b""
    return any(kind == _ENTRY for kind, _, _ in records) or not rest or any(rest)


def _head_records(head: bytes) -> Iterator[tuple[int, bytes, int]]:
    """Yield kind, content and end of each record but the checksums, up to where nothing was written.
    Raises WalUnreadable."""
    from crc32c import crc32c  # noqa: PLC0415 - slow to load, and most commands read no WAL

    at = 0
    checksum = 0
    while at + _LENGTH.size <= len(head):
        (frame,) = _LENGTH.unpack_from(head, at)
        size = frame & _SIZE_BITS
        begin = at + _LENGTH.size
        if not size:
            break  # the rest of the file was allocated and not written
        record = _message(head[begin : begin + size])
        at = _end_of(frame, begin)
        kind = record.get(1, 0)
        stored = record.get(2, 0)
        data = record.get(3, b"")
        if not isinstance(data, bytes) or not isinstance(stored, int) or not isinstance(kind, int):
            raise WalUnreadable("a record has unexpected field types")
        if kind == _CHECKSUM:
            checksum = stored
            continue
        checksum = crc32c(data, checksum)
        if stored != checksum:
            raise WalUnreadable(f"checksum mismatch in a record: expected {stored:#010x}, got {checksum:#010x}")
        yield kind, data, at


def _identity(data: bytes) -> WalIdentity:
    said = _message(data)
    member = said.get(1, 0)
    cluster = said.get(2, 0)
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
