"""Parses key-modifying requests in etcd's write-ahead log.

Each entry's payload is an etcdserverpb.InternalRaftRequest (raft_internal.proto), and the nested requests are defined
in rpc.proto. Invalid requests are treated as no-ops.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import IntEnum
from typing import NamedTuple

from etcd_dr.domain.protobuf import MalformedProtobuf, to_int64
from etcd_dr.domain.write_ahead_log import FieldSpan, locate_fields, read_varint_at

_EMPTY_VALUE_HASH = hash(b"")
_V2 = 2
_PUT = 4
_DELETE = 5
_TXN = 6
_GRANT = 8
_REVOKE = 9
_ALARM = 10
_AUTH_ENABLE = 1000
_CONDITIONAL_PUT = re.compile(
    rb"""
    \x32 VARINT                                                       # txn
    \x0a VARINT \x10\x02 \x1a ([\0-\x7f]) (.{1,127}?) \x30 (VARINT)   # compare: key size, key, mod_revision
    \x12 VARINT \x12 VARINT \x0a \1 \2 \x12                           # success: a put of that key, up to its value
    """.replace(b"VARINT", rb"[\x80-\xff]*[\0-\x7f]"),
    re.VERBOSE | re.DOTALL,
)
_FAILURE_TAG = 0x1A
_RANGE_TAG = 0x0A
_HEADER_TAG = 0xA2
"""The first tag byte of the request header (field 100), which etcd writes last."""
_MAX_TXN_DEPTH = 8
"""The nesting limit for transactions. etcd's clients do not normally nest them."""


class WalPut(NamedTuple):
    """A request to write a key.

    Only the value's WAL offset, size and Python `hash` are kept in memory. `size_bytes` is -1 if the request preserves
    the existing value, and `lease` is None if it preserves the existing lease.
    """

    key: bytes
    value_offset: int
    size_bytes: int
    digest: int
    lease: int | None


class WalDelete(NamedTuple):
    """A request to delete `key`, or the range from `key` up to but excluding `end`.

    If `end` is a single zero byte, the range has no upper bound.
    """

    key: bytes
    end: bytes


class WalLeaseGrant(NamedTuple):
    lease: int


class WalLeaseRevoke(NamedTuple):
    """A request to revoke a lease, which deletes the keys that are attached to it."""

    lease: int


class WalAlarm(NamedTuple):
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


class WalCompare(NamedTuple):
    """A transaction condition. For value comparisons, `operand` is a hash of the value."""

    key: bytes
    target: int
    relation: int
    operand: int
    is_range: bool


class WalTxn(NamedTuple):
    conditions: tuple[WalCompare, ...]
    then: tuple[WalOperation, ...]
    otherwise: tuple[WalOperation, ...]


_MOD = int(CompareTarget.MOD)
_EQUAL = int(CompareResult.EQUAL)
WalOperation = WalPut | WalDelete | WalLeaseGrant | WalLeaseRevoke | WalAlarm | WalTxn


def flatten_operations(step: WalOperation) -> Iterator[WalOperation]:
    if isinstance(step, WalTxn):
        for operation in (*step.then, *step.otherwise):
            yield from flatten_operations(operation)
    else:
        yield step


def parse_wal_request(
    raw: bytes, offset: int, end: int, *, base: int, key_cache: dict[bytes, bytes] | None = None
) -> WalOperation | None:
    """Parse the request in `raw[offset:end]`, or return None if it is invalid or cannot affect any keys.

    `base` is added to the offsets of values. `key_cache` interns the keys, so that repeated keys share one object.
    """
    if (update := locate_conditional_put(raw, offset, end)) is not None:
        key, revision, start, stop = update
        key = key if key_cache is None else key_cache.setdefault(key, key)
        put = WalPut(key, base + start, stop - start, hash(raw[start:stop]), 0)
        return WalTxn((WalCompare(key, _MOD, _EQUAL, revision, False),), (put,), ())
    try:
        for number, start, stop in locate_fields(raw, offset, end):
            if number == _V2:
                return None
            if stop >= 0 and _PUT <= number <= _ALARM:
                return _parse_request_field(raw, number, start, stop, base)
    except MalformedProtobuf:  # etcd never logs a malformed request.
        return None
    return None


def enables_authentication(raw: bytes, offset: int, end: int) -> bool:
    try:
        return any(number == _AUTH_ENABLE for number, _, _ in locate_fields(raw, offset, end))
    except MalformedProtobuf:
        return False


def locate_conditional_put(raw: bytes, offset: int, end: int) -> tuple[bytes, int, int, int] | None:
    """Parse a transaction that writes one key without a lease if its modification revision matches.

    Returns the key, that revision, and the start and end offsets of the value, or None for any other request or field
    order. Nearly all Kubernetes writes have this form, and this function is much faster than the general parser.
    """
    match = _CONDITIONAL_PUT.match(raw, offset, end)
    if match is None or len(key := match[2]) != match[1][0]:
        return None
    try:
        revision, _ = read_varint_at(match[3], 0)
        size, start = read_varint_at(raw, match.end())
        rest = start + size
        if rest < end and raw[rest] == _FAILURE_TAG:  # The failure branch may only read.
            branch_size, rest = read_varint_at(raw, rest + 1)
            if raw[rest] != _RANGE_TAG:
                return None
            rest += branch_size
    except (IndexError, MalformedProtobuf):
        return None
    is_complete = rest == end or (rest < end and raw[rest] == _HEADER_TAG)
    return (key, revision, start, start + size) if is_complete else None


def _parse_request_field(raw: bytes, kind: int, offset: int, end: int, base: int) -> WalOperation | None:
    if kind in (_PUT, _DELETE, _TXN):
        return _parse_operation(raw, kind, offset, end, base, depth=0)
    values = {number: to_int64(value) for number, value, stop in locate_fields(raw, offset, end) if stop < 0}
    operation: WalOperation | None = None
    if kind == _GRANT:
        operation = WalLeaseGrant(values.get(2, 0))
    elif kind == _REVOKE:
        operation = WalLeaseRevoke(values.get(1, 0))
    elif kind == _ALARM and values.get(1, 0):  # Action 0 only lists the alarms.
        operation = WalAlarm(values.get(2, 0), values.get(3, 0), is_raised=values[1] == 1)
    return operation


def _parse_operation(raw: bytes, kind: int, offset: int, end: int, base: int, *, depth: int) -> WalOperation | None:
    if kind == _PUT:
        return _parse_put(raw, offset, end, base)
    if kind == _DELETE:
        return _parse_delete(raw, offset, end)
    return _parse_txn(raw, offset, end, base, depth=depth) if kind == _TXN else None


def _parse_txn(raw: bytes, offset: int, end: int, base: int, *, depth: int) -> WalTxn | None:
    """Parse a transaction, or return None if it is read-only."""
    if depth == _MAX_TXN_DEPTH:
        raise MalformedProtobuf("transactions are nested too deeply")
    conditions: list[WalCompare] = []
    branches: tuple[list[WalOperation], list[WalOperation]] = ([], [])
    for number, start, stop in locate_fields(raw, offset, end):
        if number == 1 and stop >= 0:
            conditions.append(_parse_condition(raw, locate_fields(raw, start, stop)))
        elif number in (2, 3) and stop >= 0:
            for kind, inner, inner_end in locate_fields(raw, start, stop):
                # The field numbers of RequestOp (rpc.proto) are two less than in InternalRaftRequest.
                operation = (
                    _parse_operation(raw, kind + 2, inner, inner_end, base, depth=depth + 1) if inner_end >= 0 else None
                )
                if operation is not None:
                    branches[number - 2].append(operation)
    return WalTxn(tuple(conditions), tuple(branches[0]), tuple(branches[1])) if branches != ([], []) else None


def _parse_condition(raw: bytes, spans: list[FieldSpan]) -> WalCompare:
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
            operand = to_int64(value)
        elif tag == 7:
            operand = hash(raw[value:stop])
        elif tag == 64:
            is_range = True
    return WalCompare(key, target, relation, operand, is_range)


def _parse_put(raw: bytes, offset: int, end: int, base: int) -> WalPut:
    key = b""
    value_offset = 0
    size = 0
    digest = _EMPTY_VALUE_HASH
    lease: int | None = 0
    for tag, value, stop in locate_fields(raw, offset, end):
        if tag == 1:
            key = raw[value:stop]
        elif tag == 2:
            value_offset = base + value
            size = stop - value
            digest = hash(raw[value:stop])
        elif tag == 3:
            lease = to_int64(value)
        elif tag == 5 and value:
            size = -1
        elif tag == 6 and value:
            lease = None
    return WalPut(key, value_offset, size, digest, lease)


def _parse_delete(raw: bytes, offset: int, end: int) -> WalDelete:
    values = {number: raw[value:stop] for number, value, stop in locate_fields(raw, offset, end) if stop >= 0}
    return WalDelete(values.get(1, b""), values.get(2, b""))
