"""Writes a restore plan to etcd in conditional transactions.

- Every write requires the key's revision to be the one in the plan. There is no unconditional fallback, even for a
  value that would fit into a plain put but does not fit into a transaction.
- etcd keeps no revision for a deleted key. If a key was absent at planning time, and another client has since created
  and deleted it, the key is restored. No value is lost in that case.
- A conflict affects only its own key.
- Deletions start after all other writes have finished.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass, field, replace

from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.comparison import join_by_key
from etcd_dr.domain.keys.plan import ConditionalWrite, KeyAction, PlannedKey
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.errors import AccessDenied, EtcdDrError, TransactionTooLarge
from etcd_dr.ports.context import Context
from etcd_dr.ports.keys import KeyClient
from etcd_dr.workflows.keys.plan import KeyRestorePlan

_TRANSACTIONS_IN_FLIGHT = 8
"""Concurrent transactions share etcd's disk syncs and hide the network latency."""

_MAX_SINGLE_READS = 128
"""If more keys than this must be read again, the destination is read as a range."""

# Upper bounds for the protobuf framing of a comparison with its operation, and for the header that etcd adds.
_WRITE_OVERHEAD_BYTES = 48
_REQUEST_OVERHEAD_BYTES = 256


@dataclass(frozen=True, slots=True)
class TransactionLimits:
    """The maximum size of a batch. The defaults are etcd's.

    A single write that exceeds `max_request_bytes` is sent alone, because the server's limit may be higher.
    """

    max_operations: int = 128
    max_request_bytes: int = 1536 * 1024


@dataclass(frozen=True, slots=True)
class KeyConflict:
    """A key that was not written, because it changed after planning. Revision 0 means that the key does not exist."""

    key: bytes
    action: KeyAction
    expected_revision: int
    actual_revision: int


@dataclass(frozen=True, slots=True)
class OversizedKey:
    """A key that etcd rejected as too large. A `--max-request-bytes` of `request_bytes` on the server is sufficient."""

    key: bytes
    request_bytes: int


@dataclass(slots=True)
class KeyApplyResult:
    """The outcome of a plan's writes. If `error` is set, the restore stopped early."""

    planned_count: int
    limits: TransactionLimits
    """The limits after any reductions that the server required."""
    counts: Counter[KeyAction] = field(default_factory=Counter)
    """The number of completed writes for each action."""
    written: dict[bytes, int] = field(default_factory=dict)
    """The revision of each completed write, including keys that already had the wanted state.

    The revision is 0 for a deletion that etcd did not confirm, because another client may have deleted the key.
    """
    conflicts: list[KeyConflict] = field(default_factory=list)
    oversized: list[OversizedKey] = field(default_factory=list)
    unconfirmed: set[bytes] = field(default_factory=set)
    """The keys that may or may not have been written when the restore stopped."""
    error: EtcdDrError | None = None

    @property
    def is_complete(self) -> bool:
        return self.error is None and len(self.written) == self.planned_count

    @property
    def remaining_count(self) -> int:
        """The number of keys that were not written because the restore stopped early."""
        return self.planned_count - sum(map(len, (self.written, self.conflicts, self.oversized, self.unconfirmed)))


def apply_plan(plan: KeyRestorePlan, client: KeyClient, limits: TransactionLimits, context: Context) -> KeyApplyResult:
    """Write the plan. An error or a cancellation is returned in the result, which the caller must check."""
    result = KeyApplyResult(plan.write_count, limits)
    writer = _PlanWriter(plan, client, result, context)
    try:
        with context.phase("writing keys"):
            writer.write(KeyAction.CREATE, KeyAction.OVERWRITE)
            writer.write(KeyAction.DELETE)
    except EtcdDrError as error:
        result.error = error
    result.conflicts.sort(key=lambda conflict: conflict.key)
    result.oversized.sort(key=lambda oversized: oversized.key)
    return result


@dataclass(slots=True)
class _WriteBatch:
    writes: list[ConditionalWrite] = field(default_factory=list)
    request_bytes: int = _REQUEST_OVERHEAD_BYTES


class _PlanWriter:
    """Sends batches and records their outcomes. Only `KeyClient.commit` runs in other threads."""

    def __init__(self, plan: KeyRestorePlan, client: KeyClient, result: KeyApplyResult, context: Context) -> None:
        self._plan = plan
        self._client = client
        self._result = result
        self._context = context
        self._unsent: deque[ConditionalWrite] = deque()

    def write(self, *actions: KeyAction) -> None:
        """Write the keys that have one of `actions`.

        etcd does not report which condition of a transaction failed. After each round, the keys of the failed batches
        are read again, and the unchanged keys are sent in smaller batches. The last possible round sends each key
        alone, so a busy client cannot block the other keys or keep the restore from finishing.
        """
        entries = self._plan.entries(*actions)
        batch_size = self._result.limits.max_operations
        while True:
            self._send((entry.write for entry in entries), batch_size)
            if not self._result.unconfirmed:
                return
            unchanged_keys = self._isolate_conflicts(actions, is_last_round=batch_size == 1)
            entries = self._select(actions, unchanged_keys)
            batch_size = max(1, min(batch_size, self._result.limits.max_operations) // 4)

    def _select(self, actions: Iterable[KeyAction], keys: set[bytes]) -> Iterator[PlannedKey]:
        return (entry for entry in self._plan.entries(*actions) if entry.key in keys)

    def _send(self, writes: Iterator[ConditionalWrite], batch_size: int) -> None:
        in_flight: deque[tuple[_WriteBatch, Future[int | None]]] = deque()
        with DaemonThreadPool(_TRANSACTIONS_IN_FLIGHT) as pool:
            try:
                while True:
                    while len(in_flight) < _TRANSACTIONS_IN_FLIGHT and (batch := self._next_batch(writes, batch_size)):
                        self._context.raise_if_cancelled()
                        in_flight.append((batch, pool.submit(self._client.commit, batch.writes)))
                    if not in_flight:
                        return
                    if error := self._record_response(*in_flight.popleft()):
                        raise error
            except EtcdDrError:
                for transaction in in_flight:
                    self._record_response(*transaction)
                raise

    def _next_batch(self, writes: Iterator[ConditionalWrite], batch_size: int) -> _WriteBatch | None:
        limits = self._result.limits
        batch = _WriteBatch()
        for _ in range(min(batch_size, limits.max_operations)):
            write = self._unsent.popleft() if self._unsent else next(writes, None)
            if write is None:
                break
            # The key appears in both the comparison and the operation.
            write_bytes = 2 * len(write.key) + len(write.value or b"") + _WRITE_OVERHEAD_BYTES
            if batch.writes and batch.request_bytes + write_bytes > limits.max_request_bytes:
                self._unsent.appendleft(write)
                break
            batch.writes.append(write)
            batch.request_bytes += write_bytes
        return batch if batch.writes else None

    def _record_response(self, batch: _WriteBatch, response: Future[int | None]) -> EtcdDrError | None:
        """Wait for a transaction and record its outcome. Return its error if the restore must stop."""
        try:
            revision = response.result()
        except TransactionTooLarge as error:
            self._reduce_limits(batch, error)
            return None
        except AccessDenied as error:
            return error
        except EtcdDrError as error:
            self._result.unconfirmed.update(write.key for write in batch.writes)
            return error
        if revision is None:  # The client may have repeated a transaction that was already applied.
            self._result.unconfirmed.update(write.key for write in batch.writes)
        else:
            self._record_written(batch.writes, revision)
            self._context.progress.advance(batch.request_bytes)
        return None

    def _record_written(self, writes: list[ConditionalWrite], revision: int) -> None:
        self._result.written.update((write.key, revision) for write in writes)
        self._result.counts.update(map(_classify_write, writes))

    def _reduce_limits(self, batch: _WriteBatch, error: TransactionTooLarge) -> None:
        if len(batch.writes) == 1:
            self._result.oversized.append(OversizedKey(batch.writes[0].key, batch.request_bytes))
            return
        limits = self._result.limits
        if error.context.get("limit") == "operations":
            limits = replace(limits, max_operations=min(limits.max_operations, len(batch.writes) // 2))
        else:
            limits = replace(limits, max_request_bytes=min(limits.max_request_bytes, batch.request_bytes // 2))
        self._result.limits = limits
        self._unsent.extend(batch.writes)

    def _isolate_conflicts(self, actions: Iterable[KeyAction], *, is_last_round: bool) -> set[bytes]:
        """Resolve the unconfirmed keys, and return the keys that can be sent again."""
        keys = set(self._result.unconfirmed)
        entries = ((entry.key, entry) for entry in self._select(actions, keys))
        unchanged_keys = set()
        for key, entry, actual in join_by_key(entries, self._read_again(keys), stop=self._context.raise_if_cancelled):
            if entry is None:
                continue
            write = entry.write
            revision = actual.revision if actual else 0
            if entry.is_satisfied_by(actual):
                self._record_written([write], revision)
            elif revision == write.expected_revision and not is_last_round:
                unchanged_keys.add(key)
            else:
                self._result.conflicts.append(KeyConflict(key, entry.action, write.expected_revision, revision))
            self._result.unconfirmed.remove(key)
        return unchanged_keys

    def _read_again(self, keys: set[bytes]) -> Iterator[KeyVersion]:
        if len(keys) > _MAX_SINGLE_READS:
            yield from self._client.read_range(self._plan.destination)
            return
        for key in sorted(keys):
            yield from self._client.read_range(KeyRange(key, is_single_key=True))


def _classify_write(write: ConditionalWrite) -> KeyAction:
    if write.value is None:
        return KeyAction.DELETE
    return KeyAction.OVERWRITE if write.expected_revision else KeyAction.CREATE
