"""An index of the writes that a log requests. It does not know which of them took effect, because only etcd does."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from math import inf

from etcd_dr.domain.wal_replay.cluster_records import is_data_request
from etcd_dr.domain.wal_replay.permission_checks import request_user
from etcd_dr.domain.wal_replay.raft_log import RaftEntry
from etcd_dr.domain.wal_requests import (
    CompareResult,
    CompareTarget,
    WalAlarm,
    WalDelete,
    WalLeaseGrant,
    WalLeaseRevoke,
    WalOperation,
    WalPut,
    WalTxn,
    flatten_operations,
    locate_conditional_put,
    parse_wal_request,
)
from etcd_dr.domain.write_ahead_log import locate_fields

SECTOR_BYTES = 512
"""The smallest unit that a disk writes or loses."""
ZERO_SECTOR = bytes(SECTOR_BYTES)
_NEUTRAL_FIELDS = frozenset({3, 7, 10, 11, 1012, 1013})
"""The requests that cannot change the outcome of a write (raft_internal.proto): Range, Compaction, the listing of
alarms, LeaseCheckpoint, Authenticate and AuthStatus."""
_IS_ZERO = ((CompareResult.EQUAL, 0), (CompareResult.LESS, 1))


class PutKind(Enum):
    """The condition of a put. A creation requires that the key does not exist, and an update that it is unchanged."""

    UNCONDITIONAL = auto()
    CREATION = auto()
    UPDATE = auto()
    OTHER = auto()


@dataclass(slots=True)
class LoggedValue:
    """The last request that puts a given value under a given key."""

    entry_index: int
    is_repeated: bool
    kind: PutKind


@dataclass(slots=True)
class LastRequest:
    """The last request for a key. `keeps_key` is None if the request suggests nothing about the key's existence."""

    entry_index: int
    keeps_key: bool | None
    lease: int = 0
    is_unconditional: bool = False


class LoggedWrites:
    """Keys and values are identified by their Python hash, so that the index does not hold the values.

    Attributes:
        write_indexes: The entries that may have added a revision.
        plain_put_indexes: The entries among them that put a key without a condition or a lease.
        rules_changed_at: The last entry after which etcd may accept a write that it rejected before. It changes an
            alarm or a permission, grants a lease that a put has already used, or is not understood.
        has_users: Whether a write has a username, so that etcd may have denied it.
        alarms: Whether each request for an alarm raises it, by entry index.
        leases: Whether the last request for each lease grants it.
    """

    def __init__(self, entries: Iterable[RaftEntry]) -> None:
        self.write_indexes: list[int] = []
        self.plain_put_indexes: list[int] = []
        self.rules_changed_at = 0
        self.has_users = False
        self.last_requests: dict[bytes, LastRequest] = {}
        self.alarms: dict[int, bool] = {}
        self.leases: dict[int, bool] = {}
        self._values: dict[int, LoggedValue] = {}
        self._sizes: dict[int, int] = {}
        self._sparse_sizes: set[int] = set()
        self._kept_values: dict[bytes, list[int]] = {}
        self._used_leases: set[int | None] = set()
        self._deletions: dict[bytes, int] = {}
        self._ranges: list[tuple[int, WalDelete]] = []
        self._last_revocation = 0
        for entry in entries:
            if entry.data and not entry.is_conf_change:
                self._add(entry)
        self._apply_ranges()

    def find_value(self, key: bytes, value: bytes) -> LoggedValue | None:
        logged = self._values.get(hash((key, value)))
        if logged is not None and (kept := self.find_kept_value(key)) > logged.entry_index:
            return LoggedValue(kept, is_repeated=True, kind=PutKind.OTHER)
        return logged

    def find_kept_value(self, key: bytes, *, up_to: float = inf) -> int:
        """Return the last put of a key with `ignore_value`, which can have written any value, or 0."""
        indexes = self._kept_values.get(key, ())
        count = bisect_right(indexes, up_to)
        return indexes[count - 1] if count else 0

    def find_size(self, key: bytes, size_bytes: int) -> int:
        """Return the last entry that puts a value of this size under the key, or 0."""
        return self._sizes.get(hash((key, size_bytes)), 0)

    def has_zero_sector(self, key: bytes, size_bytes: int) -> bool:
        return hash((key, size_bytes)) in self._sparse_sizes

    def find_deletion(self, key: bytes | None) -> int:
        """Return the last entry that can have deleted the key, or 0. None stands for any key."""
        single = max(self._deletions.values(), default=0) if key is None else self._deletions.get(key, 0)
        ranges = (index for index, delete in reversed(self._ranges) if key is None or _contains(delete, key))
        return max(single, next(ranges, 0), self._last_revocation)

    def may_change(self, key: bytes) -> bool:
        return key in self.last_requests or any(_contains(delete, key) for _, delete in self._ranges)

    def count_after(self, index: int) -> int:
        return len(self.write_indexes) - bisect_right(self.write_indexes, index)

    def _add(self, entry: RaftEntry) -> None:
        index, data = entry.index, entry.data
        if (conditional := locate_conditional_put(data, 0, len(data))) is not None:  # A fast path for Kubernetes
            key, revision, start, end = conditional
            self.write_indexes.append(index)
            self._add_put(index, key, data[start:end], 0, PutKind.UPDATE if revision else PutKind.CREATION)
            return
        request = parse_wal_request(data, 0, len(data), base=0)
        if request is None:
            numbers = (number for number, _, _ in locate_fields(data, 0, len(data)))
            if _NEUTRAL_FIELDS.isdisjoint(numbers) and is_data_request(entry):
                self.rules_changed_at = index
        elif isinstance(request, WalAlarm):
            self.rules_changed_at = index
            self.alarms[index] = request.is_raised
        elif isinstance(request, WalLeaseGrant):
            self.leases[request.lease] = True
            if request.lease in self._used_leases:
                self.rules_changed_at = index
        else:
            self._add_write(request, index, data)

    def _add_write(self, request: WalOperation, index: int, data: bytes) -> None:
        self.write_indexes.append(index)
        if isinstance(request, WalPut) and request.lease == 0 and request.size_bytes >= 0:
            self.plain_put_indexes.append(index)
            self.has_users = self.has_users or bool(request_user(data))
        for operation in flatten_operations(request):
            if isinstance(operation, WalPut):
                key, start, size_bytes, _, lease = operation
                value = data[start : start + size_bytes] if size_bytes >= 0 else None
                self._used_leases.add(lease)
                self._add_put(index, key, value, lease, _classify_put(request))
            elif isinstance(operation, WalDelete) and operation.end:
                self._ranges.append((index, operation))
            elif isinstance(operation, WalDelete):
                self._deletions[operation.key] = index
                self.last_requests[operation.key] = LastRequest(index, keeps_key=False)
            elif isinstance(operation, WalLeaseRevoke):
                self.leases[operation.lease] = False
                self._last_revocation = index

    def _add_put(self, index: int, key: bytes, value: bytes | None, lease: int | None, kind: PutKind) -> None:
        """`value` and `lease` are None if the put keeps them."""
        if value is None:
            self._kept_values.setdefault(key, []).append(index)
        else:
            identity = hash((key, value))
            self._values[identity] = LoggedValue(index, identity in self._values, kind)
            size_identity = hash((key, len(value)))
            self._sizes[size_identity] = index
            if ZERO_SECTOR in value:
                self._sparse_sizes.add(size_identity)
        previous = self.last_requests.get(key)
        # An update of a deleted key usually fails, and a put that keeps the value or the lease needs an existing key.
        is_late_update = previous is not None and not previous.keeps_key and kind is PutKind.UPDATE
        keeps_key = None if is_late_update or lease is None or value is None else True
        self.last_requests[key] = LastRequest(index, keeps_key, lease or 0, kind is PutKind.UNCONDITIONAL)

    def _apply_ranges(self) -> None:
        keys = sorted(self.last_requests) if self._ranges else []
        for index, delete in reversed(self._ranges):  # Only the last range that contains a key matters.
            first = bisect_left(keys, delete.key)
            last = len(keys) if delete.end == b"\0" else bisect_left(keys, delete.end)
            for key in keys[first:last]:
                if self.last_requests[key].entry_index <= index:
                    self.last_requests[key] = LastRequest(index, keeps_key=False)
                elif not self.last_requests[key].is_unconditional:
                    self.last_requests[key].keeps_key = None
            del keys[first:last]


def _contains(delete: WalDelete, key: bytes) -> bool:
    return delete.key <= key and (key < delete.end or delete.end == b"\0")


def _classify_put(request: WalOperation) -> PutKind:
    if not isinstance(request, WalTxn):
        return PutKind.UNCONDITIONAL
    if any(condition.target == CompareTarget.MOD and condition.operand for condition in request.conditions):
        return PutKind.UPDATE
    is_creation = any(
        condition.target <= CompareTarget.MOD and (condition.relation, condition.operand) in _IS_ZERO
        for condition in request.conditions
    )
    return PutKind.CREATION if is_creation else PutKind.OTHER
