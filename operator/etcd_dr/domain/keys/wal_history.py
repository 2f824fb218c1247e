"""Replays an etcd write-ahead log (WAL) to reconstruct key changes and revisions without running etcd.

The WAL records requests but not their results, and only a request that changes a key creates a revision
(mvcc/kvstore_txn.go, End). Most Kubernetes writes are transactions that compare a key's modification revision
(storage/etcd3/store.go and compact.go), so later requests reveal the results of earlier ones:

1. Find anchors, which are put requests with a known revision. If a transaction expects revision N of a key, the
   preceding put to that key created revision N. A database record with the same key and value also identifies the
   revision of a put. These two methods cover nearly all writes.
2. Find rejected requests. A transaction failed if it expects a revision that was already replaced, or tries to create a
   key that exists.
3. Drop inconsistent anchors. There must be at least as many requests as revisions between two anchors.
4. Replay the requests between anchors. If there are as many requests as revisions, every request changed a key. If
   there are more requests, evaluate each against the known state of the keys, and use the number of revisions to infer
   the remaining results. If a result is still unknown, the affected keys are marked uncertain until they are written
   again.

If the starting revision is unknown, revisions are counted backward from the first anchor. If there is no anchor either,
the order of the changes is reliable, but their revision numbers are not.
"""

from __future__ import annotations

import operator
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from etcd_dr.domain.cluster import Alarm
from etcd_dr.domain.protobuf import to_int64
from etcd_dr.domain.wal_requests import (
    CompareResult,
    CompareTarget,
    WalAlarm,
    WalCompare,
    WalDelete,
    WalLeaseGrant,
    WalLeaseRevoke,
    WalOperation,
    WalPut,
    WalTxn,
    flatten_operations,
)

UNKNOWN = -1
_NO_SPACE = 1
_CORRUPT = 2
_UNBOUNDED_RANGE_END = b"\0"
_COMPARISONS = {
    CompareResult.EQUAL: operator.eq,
    CompareResult.GREATER: operator.gt,
    CompareResult.LESS: operator.lt,
    CompareResult.NOT_EQUAL: operator.ne,
}
StoredRevisions = Mapping[tuple[bytes, int], int]
"""Maps (key, Python hash of the value) to the revision of the matching database record."""


class LiveKeyState(NamedTuple):
    """The latest state of an existing key. `created` and `version` are UNKNOWN if the key predates the WAL."""

    revision: int
    created: int
    version: int
    lease: int
    put: WalPut


class KeyChange(NamedTuple):
    """A change to one key at one revision. `state` is None if the key was deleted or the change is uncertain."""

    revision: int
    key: bytes
    state: LiveKeyState | None
    is_certain: bool = True


@dataclass(slots=True)
class ReplayTransaction:
    should_commit: bool = False


@dataclass(frozen=True, slots=True)
class AdmissionState:
    """The leases and alarms that decide whether etcd accepts a put. By default, it is that of a new cluster."""

    leases: frozenset[int] = frozenset()
    alarms: Sequence[Alarm] = ()


class KeyStates:
    """A model of etcd's keys, leases and alarms during WAL replay.

    `known` maps each key to its state, or to None if the key is known not to exist. If `is_complete` is true, keys that
    are missing from `known` do not exist either.

    As in etcd, all conditions of a transaction are evaluated before any operation runs (etcdserver/apply.go,
    compareToPath). A missing key has no value, and its numeric fields compare as zero. A put is rejected if it uses a
    revoked lease, reuses the value of a missing key or arrives while an alarm is active.
    """

    def __init__(self, known: dict[bytes, LiveKeyState | None], *, is_complete: bool) -> None:
        self.known = known
        self.is_complete = is_complete
        self._uncertain_keys: set[bytes] = set()
        self._keys_by_lease: defaultdict[int, set[bytes]] = defaultdict(set)
        self._revoked_leases: set[int] = set()
        self._alarms: set[tuple[int, int]] = set()
        self._undo_log: dict[bytes, tuple[bool, LiveKeyState | None, bool]] | None = None
        for key, state in known.items():
            if state is not None and state.lease:
                self._keys_by_lease[state.lease].add(key)

    def set_initial_state(self, steps: Iterable[WalOperation], state: AdmissionState) -> None:
        """Record what etcd had before the first of the steps, so that it is known which puts it rejected."""
        operations = (operation for step in steps for operation in flatten_operations(step))
        used_leases = {operation.lease for operation in operations if isinstance(operation, WalPut) and operation.lease}
        self._revoked_leases = used_leases - state.leases
        self._alarms = {
            (to_int64(alarm.member_id), _NO_SPACE if alarm.kind == "NOSPACE" else _CORRUPT) for alarm in state.alarms
        }

    def would_write(self, step: WalOperation) -> bool | None:
        """Return whether a request would change any key, or None if this cannot be determined."""
        if isinstance(step, WalPut):
            return self._would_put(step)
        if isinstance(step, WalDelete | WalLeaseRevoke):
            return self._would_delete(step)
        if not isinstance(step, WalTxn):
            return False
        if (conditions_met := self._evaluate_conditions(step.conditions)) is not None:
            return _any_or_unknown(map(self.would_write, step.then if conditions_met else step.otherwise))
        branch_results = {_any_or_unknown(map(self.would_write, branch)) for branch in (step.then, step.otherwise)}
        return False if branch_results == {False} else None

    def _would_delete(self, step: WalDelete | WalLeaseRevoke) -> bool | None:
        if any(kind != _NO_SPACE for _, kind in self._alarms):
            return False
        if any(True for _ in self._deleted_keys(step)):
            return True
        if isinstance(step, WalDelete) and not step.end:
            return False if self._is_known_absent(step.key) else None
        return False if self.is_complete and not self._uncertain_keys else None

    def _would_put(self, put: WalPut) -> bool | None:
        if self._alarms or put.lease in self._revoked_leases:
            return False
        if (put.size_bytes >= 0 and put.lease is not None) or self.known.get(put.key) is not None:
            return True
        return False if self._is_known_absent(put.key) else None

    def _is_known_absent(self, key: bytes) -> bool:
        return self.known[key] is None if key in self.known else self.is_complete and key not in self._uncertain_keys

    def _evaluate_conditions(self, conditions: Iterable[WalCompare]) -> bool | None:
        results = {self._evaluate_condition(condition) for condition in conditions}
        if False in results:
            return False
        return None if None in results else True

    def _evaluate_condition(self, condition: WalCompare) -> bool | None:
        key, target, relation, number, is_range = condition
        state = self.known.get(key)
        if (
            is_range
            or relation not in _COMPARISONS
            or target > CompareTarget.LEASE
            or (state is None and not self._is_known_absent(key))
        ):
            return None
        if target == CompareTarget.VALUE:
            if state is None:
                return False
            if relation in (CompareResult.GREATER, CompareResult.LESS):
                return None  # only a hash of the value is available, so it cannot be ordered
            actual = state.put.digest
        else:
            actual = 0 if state is None else (state.version, state.created, state.revision, 0, state.lease)[target]
            if actual == UNKNOWN and target != CompareTarget.LEASE:
                return None
        return bool(_COMPARISONS[CompareResult(relation)](actual, number))

    def apply(self, step: WalOperation, revision: int) -> list[KeyChange]:
        """Apply a request at the given revision and return the resulting key changes."""
        operations = self._executed_operations(step)
        if len(operations) == 1 and isinstance(operations[0], WalPut):
            return [self._write(operations[0], revision)]
        changes: list[KeyChange] = []
        for operation in operations:
            if isinstance(operation, WalPut):
                changes.append(self._write(operation, revision))
            elif isinstance(operation, WalDelete | WalLeaseRevoke):
                deleted_keys = sorted(self._deleted_keys(operation))
                if (
                    not deleted_keys
                    and isinstance(operation, WalDelete)
                    and not operation.end
                    and not self._is_known_absent(operation.key)
                ):
                    deleted_keys = [operation.key]
                for key in deleted_keys:
                    self._set(key, None)
                    changes.append(KeyChange(revision, key, None))
        self.update_leases_and_alarms(step)
        return changes

    def _executed_operations(self, step: WalOperation) -> Sequence[WalOperation]:
        if not isinstance(step, WalTxn):
            return [step]
        if step.otherwise and (not step.then or self._evaluate_conditions(step.conditions) is False):
            branch = step.otherwise
        else:
            branch = step.then
            # The conditions were true, so a comparison with zero shows that the key did not exist.
            for key, target, relation, number, _ in step.conditions:
                is_absent = number == 0 and relation == CompareResult.EQUAL and target <= CompareTarget.MOD
                if is_absent and key not in self.known:
                    self._set(key, None)
        if len(branch) == 1 and isinstance(branch[0], WalPut):
            return branch
        return [inner for operation in branch for inner in self._executed_operations(operation)]

    def _write(self, put: WalPut, revision: int) -> KeyChange:
        previous = self.known.get(put.key)
        if previous is None:
            is_new = self._is_known_absent(put.key)
            created = revision if is_new else UNKNOWN
            version = 1 if is_new else UNKNOWN
            lease = 0
        else:
            created = previous.created
            version = previous.version
            lease = previous.lease
            if version != UNKNOWN:
                version += 1
            if put.size_bytes < 0:
                put = put._replace(
                    value_offset=previous.put.value_offset,
                    size_bytes=previous.put.size_bytes,
                    digest=previous.put.digest,
                )
        state = LiveKeyState(revision, created, version, lease if put.lease is None else put.lease, put)
        self._set(put.key, state)
        if state.lease:
            self._keys_by_lease[state.lease].add(put.key)
        return KeyChange(revision, put.key, state)

    def _deleted_keys(self, step: WalDelete | WalLeaseRevoke) -> Iterator[bytes]:
        if isinstance(step, WalLeaseRevoke):
            for key in self._keys_by_lease.get(step.lease, ()):
                if (state := self.known.get(key)) is not None and state.lease == step.lease:
                    yield key
        elif not step.end:
            if self.known.get(step.key) is not None:
                yield step.key
        else:
            for key, state in self.known.items():
                if state is not None and key >= step.key and (step.end == _UNBOUNDED_RANGE_END or key < step.end):
                    yield key

    def update_leases_and_alarms(self, step: WalOperation) -> None:
        if isinstance(step, WalLeaseGrant):
            self._revoked_leases.discard(step.lease)
        elif isinstance(step, WalLeaseRevoke):
            self._revoked_leases.add(step.lease)
        elif isinstance(step, WalAlarm):
            if step.is_raised:
                self._alarms.add((step.member, step.kind))
            else:
                self._alarms.discard((step.member, step.kind))

    def mark_uncertain(self, step: WalOperation, revision: int) -> list[KeyChange]:
        keys = sorted(set(request_keys(step)))
        for key in keys:
            self._save_for_undo(key)
            self.known.pop(key, None)
            self._uncertain_keys.add(key)
        return [KeyChange(revision, key, None, is_certain=False) for key in keys]

    @contextmanager
    def transaction(self) -> Iterator[ReplayTransaction]:
        """Return a context manager for atomic updates to the replay state.

        All changes made in the block are rolled back unless the caller sets `should_commit` on the yielded object.
        """
        revoked_leases = set(self._revoked_leases)
        alarms = set(self._alarms)
        self._undo_log = {}
        transaction = ReplayTransaction()
        try:
            yield transaction
        finally:
            undo_log = self._undo_log
            self._undo_log = None
            if transaction.should_commit:
                undo_log = {}
                revoked_leases = self._revoked_leases
                alarms = self._alarms
            for key, (was_known, state, was_uncertain) in undo_log.items():
                if was_known:
                    self.known[key] = state
                else:
                    self.known.pop(key, None)
                if was_uncertain:
                    self._uncertain_keys.add(key)
                else:
                    self._uncertain_keys.discard(key)
            self._revoked_leases = revoked_leases
            self._alarms = alarms

    def _set(self, key: bytes, state: LiveKeyState | None) -> None:
        if self._undo_log is not None:
            self._save_for_undo(key)
        self.known[key] = state
        if self._uncertain_keys:
            self._uncertain_keys.discard(key)

    def _save_for_undo(self, key: bytes) -> None:
        if self._undo_log is not None and key not in self._undo_log:
            self._undo_log[key] = (key in self.known, self.known.get(key), key in self._uncertain_keys)


def request_keys(step: WalOperation) -> Iterator[bytes]:
    return (operation.key for operation in flatten_operations(step) if isinstance(operation, WalPut | WalDelete))


def _any_or_unknown(results: Iterable[bool | None]) -> bool | None:
    distinct = set(results)
    if True in distinct:
        return True
    return None if None in distinct else False


@dataclass(slots=True)
class WalReplayResult:
    """The ordered key changes from a WAL replay, with the start and end revisions.

    `is_exact` is true if the revision numbers are known to match etcd's. `undecided` counts the put requests whose
    outcome is unknown. `end_revision` omits the `unknown_at_end` requests after the last known revision that may have
    created one.
    """

    changes: list[KeyChange] = field(default_factory=list)
    start_revision: int = 0
    end_revision: int = 0
    is_exact: bool = True
    undecided: int = 0
    unknown_at_end: int = 0


def replay_wal(
    steps: Sequence[WalOperation],
    keys: KeyStates,
    *,
    start_revision: int | None = None,
    end_revision: int | None = None,
    load_revisions: Callable[[], StoredRevisions] = dict,
) -> WalReplayResult:
    """Replay WAL requests, update `keys` in place, and return the resulting key changes.

    `load_revisions` returns the revisions that are stored in the database. It is called only if `keys` does not have
    enough information to determine which requests succeeded.
    """
    for alarm in _initial_alarms(steps):
        keys.update_leases_and_alarms(alarm)
    if keys.is_complete and start_revision is not None:
        replayer = _WalReplayer(steps, keys, frozenset(index for index, step in enumerate(steps) if _may_write(step)))
        if replayer.try_replay_all(after=start_revision, before=end_revision):
            return replace(replayer.result, start_revision=start_revision)

    inference = _RevisionInference(steps)
    database_anchors = _find_database_anchors(steps, load_revisions(), inference.rejected)
    writers = [index for index, step in enumerate(steps) if index not in inference.rejected and _may_write(step)]
    anchors = _select_consistent_anchors(
        inference.anchors | database_anchors,
        writers,
        start_revision=start_revision,
        end_revision=end_revision,
        count=len(steps),
    )
    anchored = {index for index, _ in anchors}
    # If a later successful transaction observed a revision that a put cannot have created, that put did not write.
    failed_puts = {
        index for index, observer in inference.observed_by.items() if index not in anchored and observer in anchored
    }
    replayer = _WalReplayer(steps, keys, frozenset(writers) - failed_puts)
    replay = replayer.result
    replay.is_exact = bool(anchors)

    first = len(steps)
    if not anchors:
        replay.start_revision = replayer.replay_prefix(first, before=None)
    elif anchors[0][0] >= 0:
        first, revision = anchors[0]
        replay.start_revision = replayer.replay_prefix(first, before=revision)
    else:
        replay.start_revision = anchors[0][1]
    next_anchors: list[tuple[int, int | None]] = [*anchors[1:], (len(steps), None)]
    for (index, revision), (next_index, next_revision) in zip(anchors, next_anchors, strict=False):
        if 0 <= index < len(steps):
            # The first anchor is ambiguous. Its revision may have been written just before the WAL starts, in which
            # case this transaction was rejected.
            is_uncertain = (
                index == first
                and index not in database_anchors
                and isinstance(steps[index], WalTxn)
                and not _any_certain(replay)
            )
            if is_uncertain:
                replay.changes += keys.mark_uncertain(steps[index], revision)
            else:
                replay.changes += keys.apply(steps[index], revision)
        replayer.replay_range(index + 1, next_index, after=revision, before=next_revision)
    replay.end_revision = replay.end_revision if end_revision is None else end_revision
    return replay


def _any_certain(replay: WalReplayResult) -> bool:
    return any(change.is_certain for change in replay.changes)


def _initial_alarms(steps: Sequence[WalOperation]) -> list[WalAlarm]:
    """Return the alarms that were already active at the start of the WAL.

    If an alarm's first WAL entry is a disarm request, the alarm is assumed to have been active.
    """
    first: dict[tuple[int, int], WalAlarm] = {}
    for step in steps:
        if isinstance(step, WalAlarm):
            first.setdefault((step.member, step.kind), step)
    return [alarm._replace(is_raised=True) for alarm in first.values() if not alarm.is_raised]


def _may_write(step: WalOperation) -> bool:
    return isinstance(step, WalPut | WalDelete | WalLeaseRevoke | WalTxn)


class _RevisionInference:
    """Infers the outcomes of WAL requests from the compare clauses of later transactions.

    Requests are identified by index. `anchors` maps each put to its inferred revision, and `observed_by` maps it to the
    transaction used to infer that revision. `rejected` contains the requests that are known to have failed.
    """

    def __init__(self, steps: Sequence[WalOperation]) -> None:
        self.anchors: dict[int, int] = {}
        self.rejected: set[int] = set()
        self._last_put_index: dict[bytes, int] = {}
        self._replaced: dict[int, dict[bytes, int]] = {CompareTarget.VERSION: {}, CompareTarget.MOD: {}}
        self.observed_by: dict[int, int] = {}
        self._existing_keys: set[bytes] = set()
        self._observed_keys: set[bytes] = set()
        self._leased: set[bytes] = set()
        alarms = {(alarm.member, alarm.kind) for alarm in _initial_alarms(steps)}
        for index, step in enumerate(steps):
            if isinstance(step, WalAlarm):
                if step.is_raised:
                    alarms.add((step.member, step.kind))
                else:
                    alarms.discard((step.member, step.kind))
            elif (alarms and _puts(step)) or (isinstance(step, WalTxn) and self._check_for_conflict(step, index)):
                self.rejected.add(index)
            elif not isinstance(step, WalTxn):
                self._track(step, index, is_certain=True)
            # Skip an attempt to create a key that was already observed. Either the attempt failed, or the key was
            # deleted just before the WAL starts.
            elif not self._observed_keys or not any(
                condition.operand == 0 and condition.key in self._observed_keys for condition in step.conditions
            ):
                # After a create request, the key exists whether or not the request succeeded.
                is_creation = len(step.conditions) == 1 and step.conditions[0][2:4] == (CompareResult.EQUAL, 0)
                for operation in (*step.then, *step.otherwise):
                    self._track(operation, index, is_certain=is_creation)

    def _check_for_conflict(self, txn: WalTxn, index: int) -> bool:
        """Return whether a transaction is known to have failed because of a conflict with an earlier write.

        If the transaction's conditions reveal the revision of an earlier put request, that revision is recorded in
        `anchors`.
        """
        is_stale = False
        for key, target, relation, number, is_range in txn.conditions:
            if relation != CompareResult.EQUAL or is_range or target not in (CompareTarget.VERSION, CompareTarget.MOD):
                continue
            replaced = self._replaced[target]
            has_conflict = key in self._existing_keys if number == 0 else number <= replaced.get(key, 0)
            if has_conflict:
                is_stale = True
                continue
            if target == CompareTarget.MOD and number > 0:
                if key in self._last_put_index:
                    self.anchors[self._last_put_index[key]] = number
                    self.observed_by[self._last_put_index[key]] = index
                if key not in self._leased:  # no lease expiry can have deleted the key
                    if key in self._last_put_index:
                        self._existing_keys.add(key)
                    else:
                        self._observed_keys.add(key)
            # With no other condition that could fail, either this transaction or an earlier one replaced the revision.
            if len(txn.conditions) == 1 and key in map(_written_key, txn.then):
                replaced[key] = max(number, replaced.get(key, 0))
        return is_stale and not txn.otherwise

    def _track(self, step: WalOperation, index: int, *, is_certain: bool) -> None:
        if isinstance(step, WalPut):
            self._last_put_index[step.key] = index
            if step.lease == 0:
                self._leased.discard(step.key)
                if is_certain:
                    self._existing_keys.add(step.key)
            else:
                self._leased.add(step.key)
                self._existing_keys.discard(step.key)
                self._observed_keys.discard(step.key)
        elif isinstance(step, WalDelete):
            affected_keys = [key for key in self._last_put_index if step.key <= key] if step.end else [step.key]
            for key in affected_keys:
                self._last_put_index.pop(key, None)
                self._existing_keys.discard(key)
                self._observed_keys.discard(key)
                self._replaced[CompareTarget.VERSION].pop(key, None)
        elif isinstance(step, WalTxn):
            for operation in (*step.then, *step.otherwise):
                self._track(operation, index, is_certain=False)


def _puts(step: WalOperation) -> list[WalPut]:
    """Return a request's put operations. For a transaction, only the success branch is used."""
    return [
        operation for operation in (step.then if isinstance(step, WalTxn) else (step,)) if isinstance(operation, WalPut)
    ]


def _written_key(step: WalOperation) -> bytes | None:
    return step.key if isinstance(step, WalPut) or (isinstance(step, WalDelete) and not step.end) else None


def _find_database_anchors(
    steps: Sequence[WalOperation], stored: StoredRevisions, rejected: Collection[int]
) -> dict[int, int]:
    """Find the revisions of put requests by matching their keys and values against database records.

    Returns a mapping from request index to revision. If several requests wrote the same value to the same key, they are
    left out of the result, because any of them could have created the record.
    """
    anchors: dict[int, int] = {}
    first_indexes: dict[tuple[bytes, int], int] = {}
    for index, step in enumerate(steps):
        if not stored or index in rejected:
            continue
        for put in _puts(step):
            if (revision := stored.get((put.key, put.digest))) is None:
                continue
            if (other := first_indexes.setdefault((put.key, put.digest), index)) != index:
                anchors.pop(other, None)
            else:
                anchors[index] = revision
    return anchors


def _select_consistent_anchors(
    anchors: Mapping[int, int],
    writers: Sequence[int],
    *,
    start_revision: int | None,
    end_revision: int | None,
    count: int,
) -> list[tuple[int, int]]:
    """Return the largest consistent subset of the anchors as ordered (request index, revision) pairs.

    An anchor is a request whose revision is known. Two anchors are consistent if there are enough write requests
    between them to account for the difference between their revisions. Finding the subset is a longest monotonic
    subsequence problem, which is solved with patience sorting. The indexes -1 and `count` represent the start and the
    end of the WAL.
    """
    min_revision = None if end_revision is None else end_revision + 1 - len(writers)
    candidates: list[tuple[int, int, int]] = []
    for number, index in enumerate(writers):
        revision = anchors.get(index, 0)
        fits_start = start_revision is None or start_revision < revision <= start_revision + number + 1
        if (
            revision > 0
            and fits_start
            and (end_revision is None or min_revision is None or min_revision + number <= revision <= end_revision)
        ):
            candidates.append((revision, revision - number, index))
    candidates.sort()
    piles: list[int] = []
    tops: list[int] = []
    predecessors: list[int] = []
    for position, (_, offset, _) in enumerate(candidates):
        pile = bisect_right(piles, -offset)
        predecessors.append(tops[pile - 1] if pile else -1)
        piles[pile : pile + 1] = [-offset]
        tops[pile : pile + 1] = [position]
    selected = [] if end_revision is None else [(count, end_revision + 1)]
    position = tops[-1] if tops else -1
    while position >= 0:
        revision, _, index = candidates[position]
        selected.append((index, revision))
        position = predecessors[position]
    if start_revision is not None:
        selected.append((-1, start_revision))
    return selected[::-1]


@dataclass(slots=True)
class _WalReplayer:
    steps: Sequence[WalOperation]
    keys: KeyStates
    writers: Collection[int]
    result: WalReplayResult = field(default_factory=WalReplayResult)

    def replay_prefix(self, last: int, *, before: int | None) -> int:
        """Replay the requests before the first known revision, and return the WAL's starting revision.

        The starting revision is the first known revision minus the number of writes. A request with an unknown outcome
        counts as one write.
        """
        results = self.predict(range(last), after=None)
        start_revision = (
            max(0, before - 1 - sum(result is not False for result in results)) if before is not None else 0
        )
        self.result.is_exact &= None not in results
        self.apply(0, results, after=start_revision, count_uncertain=True)
        return start_revision

    def replay_range(self, first: int, last: int, *, after: int, before: int | None) -> None:
        """Replay `steps[first:last]`, whose writes have revisions strictly between `after` and `before`."""
        if first == last:
            self.result.end_revision = after
            return
        indexes = range(first, last)
        expected_writes = None if before is None else before - after - 1
        results: list[bool | None] = [index in self.writers for index in indexes]
        if results.count(True) != expected_writes:
            results = _resolve_by_count(self.predict(indexes, after=after), expected_writes)
        self.apply(first, results, after=after)
        if before is None:
            self.result.unknown_at_end = results.count(None)

    def try_replay_all(self, *, after: int, before: int | None) -> bool:
        """Try to replay all requests against the known key states, and return True on success.

        Rolls back all changes and returns False if a request's outcome cannot be determined or the replay does not end
        at revision `before`.
        """
        changes: list[KeyChange] = []
        revision = after
        with self.keys.transaction() as transaction:
            for index, step in enumerate(self.steps):
                result = self.keys.would_write(step) if index in self.writers else False
                if result:
                    revision += 1
                    changes += self.keys.apply(step, revision)
                elif result is None:
                    return False
                else:
                    self.keys.update_leases_and_alarms(step)
            transaction.should_commit = before in (None, revision)
        if transaction.should_commit:
            self.result.changes = changes
            self.result.end_revision = revision
        return transaction.should_commit

    def predict(self, indexes: range, *, after: int | None) -> list[bool | None]:
        """Predict whether each request would change a key, without modifying the tracked key states."""
        results: list[bool | None] = []
        revision = after
        with self.keys.transaction():
            for index in indexes:
                step = self.steps[index]
                result = self.keys.would_write(step) if index in self.writers else False
                if result:
                    revision = None if revision is None else revision + 1
                    self.keys.apply(step, UNKNOWN if revision is None else revision)
                else:
                    self.keys.update_leases_and_alarms(step)
                results.append(result)
        return results

    def apply(self, first: int, results: Sequence[bool | None], *, after: int, count_uncertain: bool = False) -> None:
        revision = after
        is_uncertain = False
        for index, result in enumerate(results, first):
            step = self.steps[index]
            if result:
                revision += 1
                self.result.is_exact &= not is_uncertain
                self.result.changes += self.keys.apply(step, revision)
                continue
            if result is None:
                is_uncertain = True
                if _puts(step):
                    self.result.undecided += 1
                self.result.changes += self.keys.mark_uncertain(step, revision + 1)
                if count_uncertain:
                    revision += 1
            self.keys.update_leases_and_alarms(step)
        self.result.end_revision = revision


def _resolve_by_count(results: list[bool | None], expected_writes: int | None) -> list[bool | None]:
    """Infer unknown request outcomes from the expected write count.

    This works only if the count implies that they all succeeded or all failed.
    """
    certain = results.count(True)
    uncertain = results.count(None)
    if expected_writes is None or certain < expected_writes < certain + uncertain:
        return results
    if expected_writes in (certain, certain + uncertain):
        return [expected_writes != certain if result is None else result for result in results]
    # etcd rejected a request for a reason that the WAL does not show, such as a missing permission.
    return [None if result else result for result in results]
