"""Parses the requests in etcd's write-ahead log that can affect keys.

The data of an entry is an etcdserverpb.InternalRaftRequest (raft_internal.proto), and the nested requests are defined
in rpc.proto. An invalid request is treated as writing nothing.
"""

from __future__ import annotations

from enum import IntEnum
from typing import NamedTuple

from etcd_dr.domain.protobuf import Malformed, signed
from etcd_dr.domain.write_ahead_log import Part, _number_at, parts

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
