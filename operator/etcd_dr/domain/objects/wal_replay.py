"""Carry out what a member's log asked for, without etcd: which revision each write got, and what it did to the keys.

The log says what was asked for, not what came of it: etcd may have refused it. Each request that changes something
takes the next revision (mvcc/kvstore_txn.go, End).

**What a request does** (`KeyStates`) depends on the keys as they are. It is judged before it is carried out: True, it
writes; False, it does not; None, what is known does not tell.
- All conditions of a transaction are looked at before any of it is carried out (etcdserver/apply.go, compareToPath). A
  key that is not there has zeros to compare, and no value at all.
- Beside conditions, etcd refuses what names a lease that is gone, keeps the value of a key that is not there, or comes
  while an alarm is raised.

**Which revision it got** (`follow`) is told by later requests: most writes of Kubernetes are transactions that name the
revision which their key must have, and some of them come too late (storage/etcd3/store.go and compact.go).
1. Anchors. Where a transaction names revision N of a key, the put before it made that revision. Where the database
   still has a record with the key and value of a put, that put has its revision. Nearly every write is found so.
2. Refusals. A revision is replaced once: whatever names it again, or an older one, came too late. What would create a
   key that is there was refused, too.
3. Anchors that contradict the others are dropped: between two there are as many requests as revisions, or more.
4. Between two anchors all requests wrote if their number fits. Else each is judged by the state that is known by then,
   and what remains open is decided by the number. What even that leaves open is no version of anything: its keys are in
   doubt until they are written again.

Where nothing is known of the time before the log, the first writes count back from the first anchor; without any,
revisions are in the right order and no more.
"""

from __future__ import annotations

import operator
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from etcd_dr.domain.write_ahead_log import (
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
"""Revisions of the database's records, by key and Python's hash of the value."""


class Life(NamedTuple):
    """A key that is alive, as it was written last. `created` and `version` are UNKNOWN where that was before the log."""

    revision: int
    created: int
    version: int
    lease: int
    put: Put


class KeyChange(NamedTuple):
    """What one revision did to one key. `life` None: it was deleted, or, where that is not certain, perhaps written."""

    revision: int
    key: bytes
    life: Life | None
    is_certain: bool = True


@dataclass(slots=True)
class Trial:
    """Whether what is tried stays."""

    stays: bool = False


class KeyStates:
    """The state of all keys.

    `known` has the keys of which something is known: None where they are not there. `knows_all`: what is not in it is not
    there either.
    """

    def __init__(self, known: dict[bytes, Life | None], *, knows_all: bool) -> None:
        self.known = known
        self.knows_all = knows_all
        self._doubtful: set[bytes] = set()
        self._leased: defaultdict[int, set[bytes]] = defaultdict(set)
        self._ended: set[int] = set()
        self._alarms: set[tuple[int, int]] = set()
        self._before: dict[bytes, tuple[bool, Life | None, bool]] | None = None
        for key, life in known.items():
            if life is not None and life.lease:
                self._leased[life.lease].add(key)

    def judge(self, step: Step) -> bool | None:
        """Say whether a request writes anything; None: that cannot be told."""
        if isinstance(step, Put):
            return self._judge_put(step)
        if isinstance(step, Delete | Revoke):
            return self._judge_deletion(step)
        if not isinstance(step, Txn):
            return False
        if (holds := self._hold(step.conditions)) is not None:
            return _any(map(self.judge, step.then if holds else step.otherwise))
        either = {_any(map(self.judge, branch)) for branch in (step.then, step.otherwise)}
        return False if either == {False} else None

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
        """Whether a key is known not to be there."""
        return self.known[key] is None if key in self.known else self.knows_all and key not in self._doubtful

    def _hold(self, conditions: Iterable[Compare]) -> bool | None:
        """Say whether all conditions hold; None: that cannot be told."""
        answers = {self._holds(each) for each in conditions}
        return False if False in answers else None if None in answers else True

    def _holds(self, condition: Compare) -> bool | None:
        key, target, relation, number, is_range = condition
        life = self.known.get(key)
        if (
            is_range
            or relation not in _COMPARED
            or target > CompareTarget.LEASE
            or (life is None and not self._is_gone(key))
        ):
            return None
        if target == CompareTarget.VALUE:
            if life is None:
                return False
            if relation in (CompareResult.GREATER, CompareResult.LESS):
                return None  # of a value there is only a hash
            actual = life.put.digest
        else:
            actual = 0 if life is None else (life.version, life.created, life.revision, 0, life.lease)[target]
            if actual == UNKNOWN and target != CompareTarget.LEASE:
                return None
        return bool(_COMPARED[CompareResult(relation)](actual, number))

    def carry_out(self, step: Step, revision: int) -> list[KeyChange]:
        """Do what a request does that is known to write, at a revision, and return it."""
        taken = self._taken(step)
        if len(taken) == 1 and isinstance(taken[0], Put):
            return [self._write(taken[0], revision)]
        changes: list[KeyChange] = []
        for each in taken:
            if isinstance(each, Put):
                changes.append(self._write(each, revision))
            elif isinstance(each, Delete | Revoke):
                going = sorted(self._going(each))
                if not going and isinstance(each, Delete) and not each.end and not self._is_gone(each.key):
                    going = [each.key]
                for key in going:
                    self._set(key, None)
                    changes.append(KeyChange(revision, key, None))
        self.pass_by(step)
        return changes

    def _taken(self, step: Step) -> Sequence[Step]:
        """Return the single steps of the branches that are taken, of a request that is known to write."""
        if not isinstance(step, Txn):
            return [step]
        if step.otherwise and (not step.then or self._hold(step.conditions) is False):
            branch = step.otherwise
        else:
            branch = step.then
            # They were met, and so something is known of their keys.
            for key, target, relation, number, _ in step.conditions:
                is_absent = number == 0 and relation == CompareResult.EQUAL and target <= CompareTarget.MOD
                if is_absent and key not in self.known:
                    self._set(key, None)
        if len(branch) == 1 and isinstance(branch[0], Put):
            return branch
        return [inner for each in branch for inner in self._taken(each)]

    def _write(self, put: Put, revision: int) -> KeyChange:
        before = self.known.get(put.key)
        if before is None:
            created, version, lease = (revision, 1, 0) if self._is_gone(put.key) else (UNKNOWN, UNKNOWN, 0)
        else:
            created = before.created
            version = before.version
            lease = before.lease
            version += version != UNKNOWN
            if put.size_bytes < 0:
                put = put._replace(place=before.put.place, size_bytes=before.put.size_bytes, digest=before.put.digest)
        life = Life(revision, created, version, lease if put.lease is None else put.lease, put)
        self._set(put.key, life)
        if life.lease:
            self._leased[life.lease].add(put.key)
        return KeyChange(revision, put.key, life)

    def _going(self, step: Delete | Revoke) -> Iterator[bytes]:
        """Yield the keys that are known to be there and go."""
        if isinstance(step, Revoke):
            for key in self._leased.get(step.lease, ()):
                if (life := self.known.get(key)) is not None and life.lease == step.lease:
                    yield key
        elif not step.end:
            if self.known.get(step.key) is not None:
                yield step.key
        else:
            for key, life in self.known.items():
                if life is not None and key >= step.key and (step.end == _ALL or key < step.end):
                    yield key

    def pass_by(self, step: Step) -> None:
        """Take in what a request changes beside the keys: leases and alarms."""
        if isinstance(step, Grant):
            self._ended.discard(step.lease)
        elif isinstance(step, Revoke):
            self._ended.add(step.lease)
        elif isinstance(step, AlarmRequest):
            (self._alarms.add if step.is_raised else self._alarms.discard)((step.member, step.kind))

    def doubt(self, step: Step, revision: int) -> list[KeyChange]:
        """Forget the keys that a request has changed perhaps, and return them."""
        keys = sorted(set(keys_of(step)))
        for key in keys:
            self._remember(key)
            self.known.pop(key, None)
            self._doubtful.add(key)
        return [KeyChange(revision, key, None, is_certain=False) for key in keys]

    @contextmanager
    def tried(self) -> Iterator[Trial]:
        """Take back afterwards whatever is carried out inside, unless the trial says that it stays."""
        ended = set(self._ended)
        alarms = set(self._alarms)
        self._before = {}
        trial = Trial()
        try:
            yield trial
        finally:
            before = self._before
            self._before = None
            if trial.stays:
                before = {}
                ended = self._ended
                alarms = self._alarms
            for key, (was_known, life, was_doubtful) in before.items():
                if was_known:
                    self.known[key] = life
                else:
                    self.known.pop(key, None)
                (self._doubtful.add if was_doubtful else self._doubtful.discard)(key)
            self._ended = ended
            self._alarms = alarms

    def _set(self, key: bytes, life: Life | None) -> None:
        if self._before is not None:
            self._remember(key)
        self.known[key] = life
        if self._doubtful:
            self._doubtful.discard(key)

    def _remember(self, key: bytes) -> None:
        if self._before is not None and key not in self._before:
            self._before[key] = (key in self.known, self.known.get(key), key in self._doubtful)


def singles_of(step: Step) -> Iterator[Step]:
    """Yield what a request may do, in whichever branch."""
    for each in (*step.then, *step.otherwise) if isinstance(step, Txn) else ():
        yield from singles_of(each)
    if not isinstance(step, Txn):
        yield step


def keys_of(step: Step) -> Iterator[bytes]:
    """Yield the keys that a request names to write or delete, in whichever branch."""
    return (each.key for each in singles_of(step) if isinstance(each, Put | Delete))


def _any(answers: Iterable[bool | None]) -> bool | None:
    found = set(answers)
    return True if True in found else None if None in found else False


@dataclass(slots=True)
class Followed:
    """What a stretch of the log did, in order. `begin` and `end` are the revisions before and after it.

    `is_exact`: they are etcd's own numbers. `undecided` counts the requests that may have written or not.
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
    """Return what requests did. `begin` and `end` are the revisions before and after them, where they are known.

    `keys` is the state before them, and becomes that after them. `stored` is asked only where it is needed.
    """
    for alarm in _raised_before(steps):
        keys.pass_by(alarm)
    if keys.knows_all and begin is not None:
        stretch = _Stretch(steps, keys, frozenset(place for place, step in enumerate(steps) if _may_write(step)))
        if stretch.follow_all(after=begin, before=end):
            return replace(stretch.followed, begin=begin)
    names = _Names(steps)
    found = _find_stored(steps, stored(), names.refused)
    writers = [place for place, step in enumerate(steps) if place not in names.refused and _may_write(step)]
    marks = _sound_marks(names.anchors | found, writers, begin=begin, end=end, count=len(steps))
    marked = {place for place, _ in marks}
    # A put whose revision is not the one that was seen behind it, by a request that then wrote, wrote nothing itself.
    unseen = {place for place, by in names.seen_by.items() if place not in marked and by in marked}
    stretch = _Stretch(steps, keys, frozenset(writers) - unseen)
    followed = stretch.followed
    followed.is_exact = bool(marks)
    first = len(steps)
    if not marks or marks[0][0] >= 0:
        first, revision = marks[0] if marks else (first, None)
        followed.begin = stretch.fill_first(first, before=revision)
    else:
        followed.begin = marks[0][1]
    following: list[tuple[int, int | None]] = [*marks[1:], (len(steps), None)]
    for (place, revision), (next_place, next_revision) in zip(marks, following, strict=False):
        if 0 <= place < len(steps):
            # What a later request saw may as well have been written right before the log, and the first one refused.
            is_open = (
                place == first and place not in found and isinstance(steps[place], Txn) and not _any_certain(followed)
            )
            followed.changes += (keys.doubt if is_open else keys.carry_out)(steps[place], revision)
        stretch.fill(place + 1, next_place, after=revision, before=next_revision)
    followed.end = followed.end if end is None else end
    return followed


def _any_certain(followed: Followed) -> bool:
    return any(each.is_certain for each in followed.changes)


def _raised_before(steps: Sequence[Step]) -> list[AlarmRequest]:
    """Return the alarms that were raised before the first request: those whose end comes before any beginning."""
    first: dict[tuple[int, int], AlarmRequest] = {}
    for step in steps:
        if isinstance(step, AlarmRequest):
            first.setdefault((step.member, step.kind), step)
    return [each._replace(is_raised=True) for each in first.values() if not each.is_raised]


def _may_write(step: Step) -> bool:
    return isinstance(step, Put | Delete | Revoke | Txn)


class _Names:
    """What requests say of the ones before them, by the revisions and versions that they name.

    `anchors` are revisions by the place of the put that made them, `seen_by` has the places of those that name them, and
    `refused` of what surely came too late.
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
        alarms = {(each.member, each.kind) for each in _raised_before(steps)}
        for place, step in enumerate(steps):
            if isinstance(step, AlarmRequest):
                (alarms.add if step.is_raised else alarms.discard)((step.member, step.kind))
            elif (alarms and _puts(step)) or (isinstance(step, Txn) and self._is_late(step, place)):
                self.refused.add(place)
            elif not isinstance(step, Txn):
                self._take_in(step, place, is_sure=True)
            # What would create a key that was seen came too late, or the key was deleted right before the log began.
            elif not self._seen or not any(each.number == 0 and each.key in self._seen for each in step.conditions):
                # After a creation its key is there: made now, or before.
                is_creation = len(step.conditions) == 1 and step.conditions[0][2:4] == (CompareResult.EQUAL, 0)
                for each in (*step.then, *step.otherwise):
                    self._take_in(each, place, is_sure=is_creation)

    def _is_late(self, txn: Txn, place: int) -> bool:
        """Whether a transaction surely found its key in another state."""
        is_late = False
        for key, target, relation, number, is_range in txn.conditions:
            if relation != CompareResult.EQUAL or is_range or target not in (CompareTarget.VERSION, CompareTarget.MOD):
                continue
            replaced = self._replaced[target]
            if key in self._there if number == 0 else number <= replaced.get(key, 0):
                is_late = True
                continue
            if target == CompareTarget.MOD and number > 0:
                if key in self._put_at:
                    self.anchors[self._put_at[key]] = number
                    self.seen_by[self._put_at[key]] = place
                if key not in self._leased:  # nothing deleted it since
                    (self._there if key in self._put_at else self._seen).add(key)
            # Only where nothing else can have held it up is the revision replaced for sure, by this one or before.
            if len(txn.conditions) == 1 and key in map(_written, txn.then):
                replaced[key] = max(number, replaced.get(key, 0))
        return is_late and not txn.otherwise

    def _take_in(self, step: Step, place: int, *, is_sure: bool) -> None:
        """Note where keys were written last, and which are there whatever came of it."""
        if isinstance(step, Put):
            self._put_at[step.key] = place
            (self._leased.discard if step.lease == 0 else self._leased.add)(step.key)
            if step.lease != 0:
                self._there.discard(step.key)
                self._seen.discard(step.key)
            elif is_sure:
                self._there.add(step.key)
        elif isinstance(step, Delete):
            for key in [each for each in self._put_at if step.key <= each] if step.end else [step.key]:
                self._put_at.pop(key, None)
                self._there.discard(key)
                self._seen.discard(key)
                self._replaced[CompareTarget.VERSION].pop(key, None)
        elif isinstance(step, Txn):
            for each in (*step.then, *step.otherwise):
                self._take_in(each, place, is_sure=False)


def _puts(step: Step) -> list[Put]:
    """Return the puts of a request, or of a transaction that is carried out."""
    return [each for each in (step.then if isinstance(step, Txn) else (step,)) if isinstance(each, Put)]


def _written(step: Step) -> bytes | None:
    return step.key if isinstance(step, Put) or (isinstance(step, Delete) and not step.end) else None


def _find_stored(steps: Sequence[Step], stored: Stored, refused: Collection[int]) -> dict[int, int]:
    """Return the revisions of the puts that the database has a record of; one that was written twice alike is left out."""
    found: dict[int, int] = {}
    taken: dict[tuple[bytes, int], int] = {}
    for place, step in enumerate(steps):
        for put in _puts(step) if stored and place not in refused else ():
            if (revision := stored.get((put.key, put.digest))) is None:
                continue
            if (other := taken.setdefault((put.key, put.digest), place)) != place:
                found.pop(other, None)
            else:
                found[place] = revision
    return found


def _sound_marks(
    anchors: Mapping[int, int], writers: Sequence[int], *, begin: int | None, end: int | None, count: int
) -> list[tuple[int, int]]:
    """Return places with their revisions, in order: the most that do not contradict each other.

    A place of -1 stands for what was before the first request, `count` for what comes after the last. Between two marks there
    are as many revisions as requests that may have written, or fewer: a longest subsequence, by patience sorting.
    """
    least = None if end is None else end + 1 - len(writers)
    candidates: list[tuple[int, int, int]] = []
    for number, place in enumerate(writers):
        revision = anchors.get(place, 0)
        is_early = begin is None or begin < revision <= begin + number + 1
        if revision > 0 and is_early and (end is None or least is None or least + number <= revision <= end):
            candidates.append((revision, revision - number, place))
    candidates.sort()
    piles: list[int] = []
    tops: list[int] = []
    below: list[int] = []
    for at, (_, lead, _) in enumerate(candidates):
        pile = bisect_right(piles, -lead)
        below.append(tops[pile - 1] if pile else -1)
        piles[pile : pile + 1] = [-lead]
        tops[pile : pile + 1] = [at]
    kept = [] if end is None else [(count, end + 1)]
    at = tops[-1] if tops else -1
    while at >= 0:
        revision, _, place = candidates[at]
        kept.append((place, revision))
        at = below[at]
    if begin is not None:
        kept.append((-1, begin))
    return kept[::-1]


@dataclass(slots=True)
class _Stretch:
    """Carries out what lies between two marks."""

    steps: Sequence[Step]
    keys: KeyStates
    writers: Collection[int]
    followed: Followed = field(default_factory=Followed)

    def fill_first(self, last: int, *, before: int | None) -> int:
        """Carry out what comes before the first mark, counted back from it, and return the revision before that.

        Nothing tells how many were refused there: what is open stays in doubt, and counts as a revision.
        """
        answers = self.judged(range(last), after=None)
        begin = max(0, before - 1 - sum(answer is not False for answer in answers)) if before is not None else 0
        self.followed.is_exact &= None not in answers
        self.carry_out(0, answers, after=begin, counts_open=True)
        return begin

    def fill(self, first: int, last: int, *, after: int, before: int | None) -> None:
        """Carry out the requests from `first` to before `last`, between two revisions."""
        if first == last:
            self.followed.end = after
            return
        places = range(first, last)
        wanted = None if before is None else before - after - 1
        answers: list[bool | None] = [place in self.writers for place in places]
        if answers.count(True) != wanted:
            answers = _settled(self.judged(places, after=after), wanted)
        self.carry_out(first, answers, after=after)

    def follow_all(self, *, after: int, before: int | None) -> bool:
        """Carry out all requests where it is known of each whether it writes; say whether that was so, and fits."""
        changes: list[KeyChange] = []
        revision = after
        with self.keys.tried() as trial:
            for place, step in enumerate(self.steps):
                answer = self.keys.judge(step) if place in self.writers else False
                if answer:
                    revision += 1
                    changes += self.keys.carry_out(step, revision)
                elif answer is None:
                    return False
                else:
                    self.keys.pass_by(step)
            trial.stays = before in (None, revision)
        if trial.stays:
            self.followed.changes = changes
            self.followed.end = revision
        return trial.stays

    def judged(self, places: range, *, after: int | None) -> list[bool | None]:
        """Judge requests one after the other, and leave the keys as they were."""
        answers: list[bool | None] = []
        revision = after
        with self.keys.tried():
            for place in places:
                step = self.steps[place]
                answer = self.keys.judge(step) if place in self.writers else False
                if answer:
                    revision = None if revision is None else revision + 1
                    self.keys.carry_out(step, UNKNOWN if revision is None else revision)
                else:
                    self.keys.pass_by(step)
                answers.append(answer)
        return answers

    def carry_out(self, first: int, answers: Sequence[bool | None], *, after: int, counts_open: bool = False) -> None:
        """Do what is known to write, and doubt the keys of what is open."""
        revision = after
        is_open = False
        for place, answer in enumerate(answers, first):
            step = self.steps[place]
            if answer:
                revision += 1
                self.followed.is_exact &= not is_open
                self.followed.changes += self.keys.carry_out(step, revision)
                continue
            if answer is None:
                is_open = True
                self.followed.undecided += bool(_puts(step))
                self.followed.changes += self.keys.doubt(step, revision + 1)
                revision += counts_open
            self.keys.pass_by(step)
        self.followed.end = revision


def _settled(answers: list[bool | None], wanted: int | None) -> list[bool | None]:
    """Decide what is open by the number of revisions that there are; None: that is not known."""
    certain = answers.count(True)
    is_open = answers.count(None)
    if wanted is None or certain < wanted < certain + is_open:
        return answers
    if wanted in (certain, certain + is_open):
        return [wanted != certain if answer is None else answer for answer in answers]
    # etcd refused something that its log gives no reason for, such as a missing right.
    return [None if answer else answer for answer in answers]
