"""Replays an etcd write-ahead log (WAL) to reconstruct key changes and their revisions without running etcd.

The WAL records requests but not their results, and only a request that changes a key consumes a revision
(mvcc/kvstore_txn.go, End). Most Kubernetes writes are transactions that compare a key's modification revision
(storage/etcd3/store.go and compact.go), so later requests reveal the results of earlier ones:

1. Find anchors, which are puts with a known revision. If a transaction expects revision N of a key, the preceding put
   created revision N. A database record with the same key and value also identifies a put's revision. This covers
   nearly all writes.
2. Find rejected requests. A transaction failed if it expects a revision that was already replaced, or tries to create a
   key that exists.
3. Drop inconsistent anchors. There must be at least as many requests as revisions between two anchors.
4. Replay the requests between anchors. If their count equals the number of revisions, all of them wrote. Otherwise,
   evaluate each against the known key state, and use the count to resolve the rest. If a result is still unknown, the
   affected keys are marked uncertain until their next write.

If the starting revision is unknown, revisions are counted backward from the first anchor. Without any anchor, only
their order is reliable.
"""

from __future__ import annotations

import operator
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from etcd_dr.domain.wal_requests import (
    AlarmRequest,
    Compare,
    CompareResult,
    CompareTarget,
    Delete,
    Grant,
    Put,
    Revoke,
    Step,
    Txn,
)

UNKNOWN = -1
_NO_SPACE = 1
_ALL = b"\0"
_COMPARED = {
    CompareResult.EQUAL: operator.eq,
    CompareResult.GREATER: operator.gt,
    CompareResult.LESS: operator.lt,
    CompareResult.NOT_EQUAL: operator.ne,
}
Stored = Mapping[tuple[bytes, int], int]
"""Maps (key, Python hash of the value) to the revision of the matching database record."""


class Life(NamedTuple):
    """The latest state of an existing key. `created` and `version` are UNKNOWN if the key predates the WAL."""

    revision: int
    created: int
    version: int
    lease: int
    put: Put


class KeyChange(NamedTuple):
    """A change to one key at one revision. `state` is None if the key was deleted or the change is uncertain."""

    revision: int
    key: bytes
    life: Life | None
    is_certain: bool = True


@dataclass(slots=True)
class Trial:
    """The handle of a `KeyStates.transaction` block. Set `should_commit` to keep the changes."""

    stays: bool = False


class KeyStates:
    """A model of etcd's keys, leases and alarms during WAL replay.

    `known` maps each key to its state, or to None if the key is known not to exist. If `is_complete` is true, keys that
    are missing from `known` do not exist either.

    As in etcd, all conditions of a transaction are evaluated before any operation runs (etcdserver/apply.go,
    compareToPath). A missing key has no value, and its numeric fields compare as zero. A put is rejected if it uses a
    revoked lease, reuses the value of a missing key or arrives while an alarm is active.
    """

    def __init__(self, known: dict[bytes, Life | None], *, knows_all: bool) -> None:
        self.known = known
        self.knows_all = knows_all
        self._doubtful: set[bytes] = set()
        self._leased: defaultdict[int, set[bytes]] = defaultdict(set)
        self._ended: set[int] = set()
        self._alarms: set[tuple[int, int]] = set()
        self._before: dict[bytes, tuple[bool, Life | None, bool]] | None = None
        for key, state in known.items():
            if state is not None and state.lease:
                self._leased[state.lease].add(key)

    def judge(self, step: Step) -> bool | None:
        """Return whether a request would change any key, or None if the known state is insufficient to decide."""
        if isinstance(step, Put):
            return self._judge_put(step)
        if isinstance(step, Delete | Revoke):
            return self._judge_deletion(step)
        if not isinstance(step, Txn):
            return False
        if (conditions_met := self._hold(step.conditions)) is not None:
            return _any(map(self.judge, step.then if conditions_met else step.otherwise))
        branch_results = {_any(map(self.judge, branch)) for branch in (step.then, step.otherwise)}
        return False if branch_results == {False} else None

    def _judge_deletion(self, step: Delete | Revoke) -> bool | None:
        if any(kind != _NO_SPACE for _, kind in self._alarms):
            return False
        if any(True for _ in self._going(step)):
            return True
        if isinstance(step, Delete) and not step.end:
            return False if self._is_gone(step.key) else None
        return False if self.knows_all and not self._doubtful else None

    def _judge_put(self, put: Put) -> bool | None:
        if self._alarms or put.lease in self._ended:
            return False
        if (put.size_bytes >= 0 and put.lease is not None) or self.known.get(put.key) is not None:
            return True
        return False if self._is_gone(put.key) else None

    def _is_gone(self, key: bytes) -> bool:
        return self.known[key] is None if key in self.known else self.knows_all and key not in self._doubtful

    def _hold(self, conditions: Iterable[Compare]) -> bool | None:
        """Return whether all conditions are true, or None if that cannot be determined."""
        results = {self._holds(condition) for condition in conditions}
        if False in results:
            return False
        return None if None in results else True

    def _holds(self, condition: Compare) -> bool | None:
        key, target, relation, number, is_range = condition
        state = self.known.get(key)
        if (
            is_range
            or relation not in _COMPARED
            or target > CompareTarget.LEASE
            or (state is None and not self._is_gone(key))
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
        return bool(_COMPARED[CompareResult(relation)](actual, number))

    def carry_out(self, step: Step, revision: int) -> list[KeyChange]:
        """Apply a request that is known to have written at `revision`, and return the resulting key changes."""
        operations = self._taken(step)
        if len(operations) == 1 and isinstance(operations[0], Put):
            return [self._write(operations[0], revision)]
        changes: list[KeyChange] = []
        for operation in operations:
            if isinstance(operation, Put):
                changes.append(self._write(operation, revision))
            elif isinstance(operation, Delete | Revoke):
                deleted_keys = sorted(self._going(operation))
                if (
                    not deleted_keys
                    and isinstance(operation, Delete)
                    and not operation.end
                    and not self._is_gone(operation.key)
                ):
                    deleted_keys = [operation.key]
                for key in deleted_keys:
                    self._set(key, None)
                    changes.append(KeyChange(revision, key, None))
        self.pass_by(step)
        return changes

    def _taken(self, step: Step) -> Sequence[Step]:
        """Return the operations in the executed branches of a request that is known to have written."""
        if not isinstance(step, Txn):
            return [step]
        if step.otherwise and (not step.then or self._hold(step.conditions) is False):
            branch = step.otherwise
        else:
            branch = step.then
            # The conditions were true, so a comparison with zero shows that the key did not exist.
            for key, target, relation, number, _ in step.conditions:
                is_absent = number == 0 and relation == CompareResult.EQUAL and target <= CompareTarget.MOD
                if is_absent and key not in self.known:
                    self._set(key, None)
        if len(branch) == 1 and isinstance(branch[0], Put):
            return branch
        return [inner for operation in branch for inner in self._taken(operation)]

    def _write(self, put: Put, revision: int) -> KeyChange:
        previous = self.known.get(put.key)
        if previous is None:
            is_new = self._is_gone(put.key)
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
                    place=previous.put.place, size_bytes=previous.put.size_bytes, digest=previous.put.digest
                )
        state = Life(revision, created, version, lease if put.lease is None else put.lease, put)
        self._set(put.key, state)
        if state.lease:
            self._leased[state.lease].add(put.key)
        return KeyChange(revision, put.key, state)

    def _going(self, step: Delete | Revoke) -> Iterator[bytes]:
        """Yield the known keys that a deletion or lease revocation removes."""
        if isinstance(step, Revoke):
            for key in self._leased.get(step.lease, ()):
                if (state := self.known.get(key)) is not None and state.lease == step.lease:
                    yield key
        elif not step.end:
            if self.known.get(step.key) is not None:
                yield step.key
        else:
            for key, state in self.known.items():
                if state is not None and key >= step.key and (step.end == _ALL or key < step.end):
                    yield key

    def pass_by(self, step: Step) -> None:
        if isinstance(step, Grant):
            self._ended.discard(step.lease)
        elif isinstance(step, Revoke):
            self._ended.add(step.lease)
        elif isinstance(step, AlarmRequest):
            if step.is_raised:
                self._alarms.add((step.member, step.kind))
            else:
                self._alarms.discard((step.member, step.kind))

    def doubt(self, step: Step, revision: int) -> list[KeyChange]:
        """Discard the state of the keys that a request may have changed, and return an uncertain change for each."""
        keys = sorted(set(keys_of(step)))
        for key in keys:
            self._remember(key)
            self.known.pop(key, None)
            self._doubtful.add(key)
        return [KeyChange(revision, key, None, is_certain=False) for key in keys]

    @contextmanager
    def tried(self) -> Iterator[Trial]:
        """Roll back all changes made in the `with` block unless the caller sets `should_commit` on the handle."""
        revoked_leases = set(self._ended)
        alarms = set(self._alarms)
        self._before = {}
        transaction = Trial()
        try:
            yield transaction
        finally:
            undo_log = self._before
            self._before = None
            if transaction.stays:
                undo_log = {}
                revoked_leases = self._ended
                alarms = self._alarms
            for key, (was_known, state, was_uncertain) in undo_log.items():
                if was_known:
                    self.known[key] = state
                else:
                    self.known.pop(key, None)
                if was_uncertain:
                    self._doubtful.add(key)
                else:
                    self._doubtful.discard(key)
            self._ended = revoked_leases
            self._alarms = alarms

    def _set(self, key: bytes, state: Life | None) -> None:
        if self._before is not None:
            self._remember(key)
        self.known[key] = state
        if self._doubtful:
            self._doubtful.discard(key)

    def _remember(self, key: bytes) -> None:
        if self._before is not None and key not in self._before:
            self._before[key] = (key in self.known, self.known.get(key), key in self._doubtful)


def singles_of(step: Step) -> Iterator[Step]:
    """Yield the individual operations of a request, including both branches of a transaction."""
    if isinstance(step, Txn):
        for operation in (*step.then, *step.otherwise):
            yield from singles_of(operation)
    else:
        yield step


def keys_of(step: Step) -> Iterator[bytes]:
    """Yield the keys of all puts and deletes in a request, including both branches of a transaction."""
    return (operation.key for operation in singles_of(step) if isinstance(operation, Put | Delete))


def _any(results: Iterable[bool | None]) -> bool | None:
    """Return the logical OR of the results, treating None as unknown."""
    distinct = set(results)
    if True in distinct:
        return True
    return None if None in distinct else False


@dataclass(slots=True)
class Followed:
    """The ordered key changes from a WAL replay, with the revisions before and after them.

    `is_exact` is true if the revision numbers are known to match etcd's. `undecided` counts the put requests whose
    result could not be determined.
    """

    changes: list[KeyChange] = field(default_factory=list)
    begin: int = 0
    end: int = 0
    is_exact: bool = True
    undecided: int = 0


def follow(
    steps: Sequence[Step],
    keys: KeyStates,
    *,
    begin: int | None = None,
    end: int | None = None,
    stored: Callable[[], Stored] = dict,
) -> Followed:
    """Replay WAL requests, updating `keys` in place, and return the changes.

    Pass the revisions before and after the requests as `start_revision` and `end_revision` if they are known.
    `load_revisions` is called only if the key state alone cannot determine every result.
    """
    for alarm in _raised_before(steps):
        keys.pass_by(alarm)
    if keys.knows_all and begin is not None:
        replayer = _Stretch(steps, keys, frozenset(index for index, step in enumerate(steps) if _may_write(step)))
        if replayer.follow_all(after=begin, before=end):
            return replace(replayer.followed, begin=begin)

    inference = _Names(steps)
    database_anchors = _find_stored(steps, stored(), inference.refused)
    writers = [index for index, step in enumerate(steps) if index not in inference.refused and _may_write(step)]
    anchors = _sound_marks(inference.anchors | database_anchors, writers, begin=begin, end=end, count=len(steps))
    anchored = {index for index, _ in anchors}
    # If a later successful transaction observed a revision that a put cannot have created, that put did not write.
    failed_puts = {
        index for index, observer in inference.seen_by.items() if index not in anchored and observer in anchored
    }
    replayer = _Stretch(steps, keys, frozenset(writers) - failed_puts)
    replay = replayer.followed
    replay.is_exact = bool(anchors)

    first = len(steps)
    if not anchors:
        replay.begin = replayer.fill_first(first, before=None)
    elif anchors[0][0] >= 0:
        first, revision = anchors[0]
        replay.begin = replayer.fill_first(first, before=revision)
    else:
        replay.begin = anchors[0][1]
    next_anchors: list[tuple[int, int | None]] = [*anchors[1:], (len(steps), None)]
    for (index, revision), (next_index, next_revision) in zip(anchors, next_anchors, strict=False):
        if 0 <= index < len(steps):
            # The first anchor is ambiguous. Its revision may have been written just before the WAL starts, in which
            # case this transaction was rejected.
            is_uncertain = (
                index == first
                and index not in database_anchors
                and isinstance(steps[index], Txn)
                and not _any_certain(replay)
            )
            if is_uncertain:
                replay.changes += keys.doubt(steps[index], revision)
            else:
                replay.changes += keys.carry_out(steps[index], revision)
        replayer.fill(index + 1, next_index, after=revision, before=next_revision)
    replay.end = replay.end if end is None else end
    return replay


def _any_certain(replay: Followed) -> bool:
    return any(change.is_certain for change in replay.changes)


def _raised_before(steps: Sequence[Step]) -> list[AlarmRequest]:
    """Return the alarms that were active at the start of the WAL, which are those first mentioned by a disarm."""
    first: dict[tuple[int, int], AlarmRequest] = {}
    for step in steps:
        if isinstance(step, AlarmRequest):
            first.setdefault((step.member, step.kind), step)
    return [alarm._replace(is_raised=True) for alarm in first.values() if not alarm.is_raised]


def _may_write(step: Step) -> bool:
    return isinstance(step, Put | Delete | Revoke | Txn)


class _Names:
    """Infers the results of requests from the revisions and versions that later transactions compare.

    Requests are identified by their index. `anchors` maps a put to the revision that it created, and `observed_by` maps
    it to the transaction that compared that revision. `rejected` contains the requests that definitely failed.
    """

    def __init__(self, steps: Sequence[Step]) -> None:
        self.anchors: dict[int, int] = {}
        self.refused: set[int] = set()
        self._put_at: dict[bytes, int] = {}
        self._replaced: dict[int, dict[bytes, int]] = {CompareTarget.VERSION: {}, CompareTarget.MOD: {}}
        self.seen_by: dict[int, int] = {}
        self._there: set[bytes] = set()
        self._seen: set[bytes] = set()
        self._leased: set[bytes] = set()
        alarms = {(alarm.member, alarm.kind) for alarm in _raised_before(steps)}
        for index, step in enumerate(steps):
            if isinstance(step, AlarmRequest):
                if step.is_raised:
                    alarms.add((step.member, step.kind))
                else:
                    alarms.discard((step.member, step.kind))
            elif (alarms and _puts(step)) or (isinstance(step, Txn) and self._is_late(step, index)):
                self.refused.add(index)
            elif not isinstance(step, Txn):
                self._take_in(step, index, is_sure=True)
            # Skip an attempt to create a key that was already observed. Either the attempt failed, or the key was
            # deleted just before the WAL starts.
            elif not self._seen or not any(
                condition.number == 0 and condition.key in self._seen for condition in step.conditions
            ):
                # After a create request, the key exists whether or not the request succeeded.
                is_creation = len(step.conditions) == 1 and step.conditions[0][2:4] == (CompareResult.EQUAL, 0)
                for operation in (*step.then, *step.otherwise):
                    self._take_in(operation, index, is_sure=is_creation)

    def _is_late(self, txn: Txn, index: int) -> bool:
        """Record the anchors that a transaction's conditions reveal, and return whether it definitely failed."""
        is_stale = False
        for key, target, relation, number, is_range in txn.conditions:
            if relation != CompareResult.EQUAL or is_range or target not in (CompareTarget.VERSION, CompareTarget.MOD):
                continue
            replaced = self._replaced[target]
            has_conflict = key in self._there if number == 0 else number <= replaced.get(key, 0)
            if has_conflict:
                is_stale = True
                continue
            if target == CompareTarget.MOD and number > 0:
                if key in self._put_at:
                    self.anchors[self._put_at[key]] = number
                    self.seen_by[self._put_at[key]] = index
                if key not in self._leased:  # no lease expiry can have deleted the key
                    if key in self._put_at:
                        self._there.add(key)
                    else:
                        self._seen.add(key)
            # With no other condition that could fail, either this transaction or an earlier one replaced the revision.
            if len(txn.conditions) == 1 and key in map(_written, txn.then):
                replaced[key] = max(number, replaced.get(key, 0))
        return is_stale and not txn.otherwise

    def _take_in(self, step: Step, index: int, *, is_sure: bool) -> None:
        """Track the latest put of each key, and which keys exist regardless of the request's result."""
        if isinstance(step, Put):
            self._put_at[step.key] = index
            if step.lease == 0:
                self._leased.discard(step.key)
                if is_sure:
                    self._there.add(step.key)
            else:
                self._leased.add(step.key)
                self._there.discard(step.key)
                self._seen.discard(step.key)
        elif isinstance(step, Delete):
            affected_keys = [key for key in self._put_at if step.key <= key] if step.end else [step.key]
            for key in affected_keys:
                self._put_at.pop(key, None)
                self._there.discard(key)
                self._seen.discard(key)
                self._replaced[CompareTarget.VERSION].pop(key, None)
        elif isinstance(step, Txn):
            for operation in (*step.then, *step.otherwise):
                self._take_in(operation, index, is_sure=False)


def _puts(step: Step) -> list[Put]:
    """Return the puts in a request. For a transaction, only the success branch is considered."""
    return [operation for operation in (step.then if isinstance(step, Txn) else (step,)) if isinstance(operation, Put)]


def _written(step: Step) -> bytes | None:
    return step.key if isinstance(step, Put) or (isinstance(step, Delete) and not step.end) else None


def _find_stored(steps: Sequence[Step], stored: Stored, rejected: Collection[int]) -> dict[int, int]:
    """Map request indexes to the revisions of matching database records.

    Duplicate puts are ambiguous and are omitted.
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


def _sound_marks(
    anchors: Mapping[int, int], writers: Sequence[int], *, begin: int | None, end: int | None, count: int
) -> list[tuple[int, int]]:
    """Return the largest consistent subset of the anchors as ordered (request index, revision) pairs.

    Two anchors are consistent if there are no more revisions than potential writes between them. This is a longest
    monotonic subsequence problem, solved with patience sorting. The indexes -1 and `count` are sentinels for the start
    and the end of the WAL.
    """
    min_revision = None if end is None else end + 1 - len(writers)
    candidates: list[tuple[int, int, int]] = []
    for number, index in enumerate(writers):
        revision = anchors.get(index, 0)
        fits_start = begin is None or begin < revision <= begin + number + 1
        if (
            revision > 0
            and fits_start
            and (end is None or min_revision is None or min_revision + number <= revision <= end)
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
    selected = [] if end is None else [(count, end + 1)]
    position = tops[-1] if tops else -1
    while position >= 0:
        revision, _, index = candidates[position]
        selected.append((index, revision))
        position = predecessors[position]
    if begin is not None:
        selected.append((-1, begin))
    return selected[::-1]


@dataclass(slots=True)
class _Stretch:
    """Replays the requests between anchors and accumulates the changes."""

    steps: Sequence[Step]
    keys: KeyStates
    writers: Collection[int]
    followed: Followed = field(default_factory=Followed)

    def fill_first(self, last: int, *, before: int | None) -> int:
        """Replay the requests before the first anchor, and return the starting revision by counting backward.

        The number of rejected requests is unknown here, so each uncertain request is assumed to use one revision.
        """
        results = self.judged(range(last), after=None)
        start_revision = (
            max(0, before - 1 - sum(result is not False for result in results)) if before is not None else 0
        )
        self.followed.is_exact &= None not in results
        self.carry_out(0, results, after=start_revision, counts_open=True)
        return start_revision

    def fill(self, first: int, last: int, *, after: int, before: int | None) -> None:
        """Replay `steps[first:last]`, whose writes have revisions strictly between `after` and `before`."""
        if first == last:
            self.followed.end = after
            return
        indexes = range(first, last)
        expected_writes = None if before is None else before - after - 1
        results: list[bool | None] = [index in self.writers for index in indexes]
        if results.count(True) != expected_writes:
            results = _settled(self.judged(indexes, after=after), expected_writes)
        self.carry_out(first, results, after=after)

    def follow_all(self, *, after: int, before: int | None) -> bool:
        """Try to replay all requests using only the key state.

        Roll back and return False if any result is unknown or the final revision does not match `before`.
        """
        changes: list[KeyChange] = []
        revision = after
        with self.keys.tried() as transaction:
            for index, step in enumerate(self.steps):
                result = self.keys.judge(step) if index in self.writers else False
                if result:
                    revision += 1
                    changes += self.keys.carry_out(step, revision)
                elif result is None:
                    return False
                else:
                    self.keys.pass_by(step)
            transaction.stays = before in (None, revision)
        if transaction.stays:
            self.followed.changes = changes
            self.followed.end = revision
        return transaction.stays

    def judged(self, places: range, *, after: int | None) -> list[bool | None]:
        """Predict whether each request writes, without changing the key state."""
        results: list[bool | None] = []
        revision = after
        with self.keys.tried():
            for index in places:
                step = self.steps[index]
                result = self.keys.judge(step) if index in self.writers else False
                if result:
                    revision = None if revision is None else revision + 1
                    self.keys.carry_out(step, UNKNOWN if revision is None else revision)
                else:
                    self.keys.pass_by(step)
                results.append(result)
        return results

    def carry_out(self, first: int, answers: Sequence[bool | None], *, after: int, counts_open: bool = False) -> None:
        """Apply the requests whose result is True, and mark keys as uncertain for requests whose result is None."""
        revision = after
        is_uncertain = False
        for index, result in enumerate(answers, first):
            step = self.steps[index]
            if result:
                revision += 1
                self.followed.is_exact &= not is_uncertain
                self.followed.changes += self.keys.carry_out(step, revision)
                continue
            if result is None:
                is_uncertain = True
                if _puts(step):
                    self.followed.undecided += 1
                self.followed.changes += self.keys.doubt(step, revision + 1)
                if counts_open:
                    revision += 1
            self.keys.pass_by(step)
        self.followed.end = revision


def _settled(results: list[bool | None], expected_writes: int | None) -> list[bool | None]:
    """Resolve unknown results if the expected number of writes implies that all or none of them succeeded."""
    certain = results.count(True)
    uncertain = results.count(None)
    if expected_writes is None or certain < expected_writes < certain + uncertain:
        return results
    if expected_writes in (certain, certain + uncertain):
        return [expected_writes != certain if result is None else result for result in results]
    # etcd rejected a request for a reason that the WAL does not show, such as a missing permission.
    return [None if result else result for result in results]
