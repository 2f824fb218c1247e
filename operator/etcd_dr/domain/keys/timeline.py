"""Finds the deletions in a key range by joining periods of history from several sources, newest first.

A request that deletes several keys is one deletion. Consecutive requests that each delete one key also form one
deletion, unless a key was created between them or one of the deleted keys was written between them. The state just
before a deletion therefore contains the last value of every key that it deleted. Keys with a lease are ignored.

If revisions are missing between two periods, deletions are inferred by comparing the states on both sides of the gap.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import groupby
from typing import NamedTuple, Self

from etcd_dr.domain.database import KeyVersion


class ObservedChange(NamedTuple):
    """A write or deletion. The value can be discarded to save memory, so `size_bytes` records its size."""

    version: KeyVersion
    size_bytes: int
    at: datetime | None = None

    @classmethod
    def of(cls, version: KeyVersion, at: datetime | None = None, *, with_values: bool = False) -> Self:
        size_bytes = len(version.value or b"")
        if size_bytes and not with_values:
            version = KeyVersion(
                version.key, version.revision, b"", version.create_revision, version.version, version.lease
            )
        return cls(version, size_bytes, at)


RangeState = Mapping[bytes, ObservedChange]


class KeyRemoval(NamedTuple):
    """The deletion of one key. It can be grouped only with deletions after the revision `joins_after`."""

    last_write: ObservedChange
    revision: int
    at: datetime | None = None
    joins_after: int = 0

    @property
    def key(self) -> bytes:
        return self.last_write.version.key


@dataclass(frozen=True, slots=True)
class HistoryPeriod:
    """The states of a range at the revisions `after` and `until`, and the deletions in between, oldest first."""

    after: int
    until: int
    initial: RangeState
    final: RangeState
    removals: Sequence[KeyRemoval]

    @classmethod
    def replay(cls, initial: RangeState, changes: Iterable[ObservedChange], *, after: int, until: int) -> Self:
        """Apply `changes`, which are ordered oldest first, to the initial state."""
        state = dict(initial)
        removals = []
        last_creation = _last_creation(initial)
        for change in changes:
            version = change.version
            if version.value is not None:
                if version.key not in state and not version.lease:
                    last_creation = version.revision
                state[version.key] = change
            elif (last_write := state.pop(version.key, None)) is not None:
                joins_after = max(last_creation, last_write.version.revision)
                removals.append(KeyRemoval(last_write, version.revision, change.at, joins_after))
        return cls(after, until, initial, state, removals)

    def can_precede(self, newer: HistoryPeriod) -> bool:
        """Return False if the keys show that the periods are from different histories, as after a cluster restore."""
        if self.until == newer.after and self.final.keys() != newer.initial.keys():
            return False
        for key, write in newer.initial.items():
            earlier = self.final.get(key)
            if not can_follow(write.version, earlier.version if earlier else None, revision=self.until):
                return False
        return True

    def removals_before(self, newer: HistoryPeriod) -> list[KeyRemoval]:
        """Return the keys that were deleted in the gap between the periods, including those that were recreated."""
        last_creation = _last_creation(self.final)
        return [
            KeyRemoval(write, newer.after, joins_after=max(last_creation, write.version.revision))
            for key, write in self.final.items()
            if key not in newer.initial or newer.initial[key].version.create_revision > self.until
        ]


def _last_creation(state: RangeState) -> int:
    return max((write.version.create_revision for write in state.values() if not write.version.lease), default=0)


def can_follow(later: KeyVersion, earlier: KeyVersion | None, *, revision: int) -> bool:
    """Return whether one history can contain both `later` and the key's state `earlier` at `revision`."""
    if later.create_revision > revision:
        return True
    if earlier is None or earlier.create_revision != later.create_revision:
        return False
    return later.revision > revision or later.revision == earlier.revision


@dataclass(slots=True)
class RemovalGroup:
    """The keys of one deletion, newest first. `period_index` identifies the period that has the state before it."""

    removals: list[KeyRemoval]
    first_revision: int
    period_index: int
    joins_after: int
    is_exact: bool = True


@dataclass(slots=True)
class DeletionTimeline:
    """Groups the deletions of successively older periods. `groups` starts with the newest deletion."""

    ignored_revisions: Sequence[range] = ()
    groups: list[RemovalGroup] = field(default_factory=list)
    existing_keys: frozenset[bytes] = frozenset()
    missing_leased_keys: dict[bytes, int] = field(default_factory=dict)
    """Maps each missing key that had a lease to the revision of its last deletion."""
    _oldest: HistoryPeriod | None = None
    _period_count: int = 0

    @property
    def has_newest_deletion(self) -> bool:
        """Whether a deletion was found, and older periods cannot add keys to it."""
        if not self.groups or self._oldest is None:
            return False
        return len(self.groups) > 1 or self.groups[0].joins_after >= self._oldest.after

    def add_older(self, period: HistoryPeriod) -> None:
        if self._oldest is None:
            self.existing_keys = frozenset(period.final)
        elif period.until < self._oldest.after:
            self._add_gap(period, self._oldest)
        for revision, removals in groupby(reversed(period.removals), key=lambda removal: removal.revision):
            self._add_request(revision, list(removals))
        self._oldest = period
        self._period_count += 1

    def _add_gap(self, older: HistoryPeriod, newer: HistoryPeriod) -> None:
        removals = older.removals_before(newer)
        if older.until + 1 == newer.after:
            self._add_request(newer.after, removals)
            return
        if self.groups:
            self.groups[-1].joins_after = self.groups[-1].first_revision  # A deletion never spans unknown changes.
        if unleased := self._set_leased_aside(removals):
            self.groups.append(RemovalGroup(unleased, older.until + 1, self._period_count, newer.after, is_exact=False))

    def _add_request(self, revision: int, removals: Sequence[KeyRemoval]) -> None:
        unleased = self._set_leased_aside(removals)
        if not unleased or any(revision in ignored for ignored in self.ignored_revisions):
            return
        if len(removals) > 1:
            self.groups.append(RemovalGroup(unleased, revision, self._period_count, joins_after=revision))
        elif self.groups and revision > self.groups[-1].joins_after:
            group = self.groups[-1]
            group.removals += unleased
            group.first_revision = revision
            group.period_index = self._period_count
            group.joins_after = max(group.joins_after, unleased[0].joins_after)
        else:
            self.groups.append(RemovalGroup(unleased, revision, self._period_count, unleased[0].joins_after))

    def _set_leased_aside(self, removals: Iterable[KeyRemoval]) -> list[KeyRemoval]:
        unleased = []
        for removal in removals:
            if not removal.last_write.version.lease:
                unleased.append(removal)
            elif removal.key not in self.existing_keys:
                self.missing_leased_keys.setdefault(removal.key, removal.revision)
        return unleased

    def missing_by_group(self) -> list[tuple[RemovalGroup, list[KeyRemoval]]]:
        """Return each group with its keys that are still missing. A key counts only toward its last deletion."""
        accounted_for = set(self.existing_keys)
        pairs = []
        for group in self.groups:
            missing = [removal for removal in group.removals if removal.key not in accounted_for]
            accounted_for.update(removal.key for removal in missing)
            pairs.append((group, missing))
        return pairs
