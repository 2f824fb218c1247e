"""Finds the deletions in a key range by joining periods of history from several sources, newest first.

Consecutive delete requests form one deletion, unless a key was created between them or one of the deleted keys was
written between them. The state just before a deletion therefore contains the last value of every key that it deleted.
A request that deletes one key is not joined to a later request that deletes several. Keys with a lease are ignored.

Only the last deletion of each key is kept, so memory use depends on the number of distinct keys.

If revisions are missing between two periods, deletions are inferred by comparing the states on both sides of the gap.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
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


@dataclass(slots=True, eq=False)
class DeleteRequest:
    """The keys in a range that were deleted at one revision.

    Attributes:
        last_creation: The last earlier revision that created a key in the range.
        last_write: The last revision that wrote one of the deleted keys.
        key_count: The number of deleted keys that had no lease.
        writes: The last write of each key that no later request deleted again.
    """

    revision: int
    at: datetime | None
    last_creation: int
    last_write: int = 0
    key_count: int = 0
    leased_count: int = 0
    writes: list[ObservedChange] = field(default_factory=list)

    @property
    def is_bulk(self) -> bool:
        return self.key_count + self.leased_count > 1

    def count(self, version: KeyVersion) -> None:
        if version.lease:
            self.leased_count += 1
        else:
            self.key_count += 1
            self.last_write = max(self.last_write, version.revision)


@dataclass(frozen=True, slots=True)
class HistoryPeriod:
    """The states of a range at the revisions `after` and `until`, and the delete requests in between, newest first.

    `leased_deletions` maps each deleted key that had a lease to the revision of its last deletion.
    """

    after: int
    until: int
    initial: RangeState
    final: RangeState
    requests: Sequence[DeleteRequest]
    leased_deletions: Mapping[bytes, int]

    @classmethod
    def replay(
        cls,
        initial: RangeState,
        changes: Iterable[ObservedChange],
        *,
        after: int,
        until: int,
        ignored_revisions: Sequence[range] = (),
    ) -> Self:
        """Apply `changes`, which are ordered oldest first, to the initial state."""
        state = dict(initial)
        deleted_by: dict[bytes, DeleteRequest] = {}
        deleted_writes: dict[bytes, ObservedChange] = {}
        leased_deletions = {}
        last_creation = _last_creation(initial)
        request = None
        is_ignored = False
        for change in changes:
            version = change.version
            if version.value is not None:
                if version.key not in state and not version.lease:
                    last_creation = version.revision
                    deleted_writes.pop(version.key, None)
                state[version.key] = change
            elif (write := state.pop(version.key, None)) is not None:
                if request is None or request.revision != version.revision:
                    request = DeleteRequest(version.revision, change.at, last_creation)
                    is_ignored = any(version.revision in ignored for ignored in ignored_revisions)
                request.count(write.version)
                key = write.version.key
                if write.version.lease:
                    leased_deletions[key] = version.revision
                    continue
                deleted_writes[key] = write
                if not is_ignored:
                    deleted_by[key] = request
        for key, request in deleted_by.items():
            if (write := deleted_writes.get(key) or state.get(key)) and not write.version.lease:
                request.writes.append(write)
        requests = sorted(set(deleted_by.values()), key=lambda request: -request.revision)
        return cls(after, until, initial, state, requests, leased_deletions)

    def can_precede(self, newer: HistoryPeriod) -> bool:
        """Return False if the keys show that the periods are from different histories, as after a cluster restore."""
        if self.until == newer.after and self.final.keys() != newer.initial.keys():
            return False
        for key, write in newer.initial.items():
            earlier = self.final.get(key)
            if not can_follow(write.version, earlier.version if earlier else None, revision=self.until):
                return False
        return True

    def deleted_before(self, newer: HistoryPeriod) -> list[ObservedChange]:
        """Return the last write of each key that was deleted between the periods, even if it was recreated."""
        return [
            write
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
    """The requests of one deletion, newest first. Their `writes` contain only the keys that are still missing.

    `period_index` identifies the period that has the state before the deletion. Only requests after the revision
    `joins_after` can be added.
    """

    requests: list[DeleteRequest]
    first_revision: int
    period_index: int
    joins_after: int = 0
    is_exact: bool = True

    def accepts(self, older: DeleteRequest) -> bool:
        return older.revision > self.joins_after and (older.is_bulk or not self.requests[-1].is_bulk)


@dataclass(slots=True)
class DeletionTimeline:
    """Groups the deletions of successively older periods. `groups` starts with the newest deletion."""

    ignored_revisions: Sequence[range] = ()
    groups: list[RemovalGroup] = field(default_factory=list)
    missing_leased_keys: dict[bytes, int] = field(default_factory=dict)
    """Maps each missing key that had a lease to the revision of its last deletion."""
    _accounted_keys: set[bytes] = field(default_factory=set)
    """The keys that exist or that belong to a newer deletion."""
    _oldest: HistoryPeriod | None = None
    _period_count: int = 0

    @property
    def has_newest_deletion(self) -> bool:
        """Whether a deletion was found, and older periods do not need to be searched for its start."""
        if not self.groups or self._oldest is None:
            return False
        newest = self.groups[0]
        if len(newest.requests) == 1 and newest.requests[0].is_bulk:
            return True  # Restoring a single `del --prefix` must not require a snapshot download.
        return len(self.groups) > 1 or newest.joins_after >= self._oldest.after

    def add_older(self, period: HistoryPeriod) -> None:
        if self._oldest is None:
            self._accounted_keys.update(period.final)
        elif period.until < self._oldest.after:
            self._add_gap(period, self._oldest)
        for key, revision in period.leased_deletions.items():
            self._add_leased(key, revision)
        for request in period.requests:
            self._add_request(request)
        self._oldest = period
        self._period_count += 1

    def _add_gap(self, older: HistoryPeriod, newer: HistoryPeriod) -> None:
        request = DeleteRequest(newer.after, None, _last_creation(older.final))
        for write in older.deleted_before(newer):
            request.count(write.version)
            if write.version.lease:
                self._add_leased(write.version.key, newer.after)
            else:
                request.writes.append(write)
        if older.until + 1 == newer.after:
            if request.key_count and not any(newer.after in ignored for ignored in self.ignored_revisions):
                self._add_request(request)
            return
        if self.groups:
            self.groups[-1].joins_after = self.groups[-1].first_revision  # A deletion never spans unknown changes.
        if request.key_count:
            self._keep_missing_keys(request)
            self.groups.append(
                RemovalGroup([request], older.until + 1, self._period_count, newer.after, is_exact=False)
            )

    def _add_request(self, request: DeleteRequest) -> None:
        self._keep_missing_keys(request)
        if not self.groups or not self.groups[-1].accepts(request):
            self.groups.append(RemovalGroup([], request.revision, self._period_count))
        group = self.groups[-1]
        group.requests.append(request)
        group.first_revision = request.revision
        group.period_index = self._period_count
        group.joins_after = max(group.joins_after, request.last_creation, request.last_write)

    def _add_leased(self, key: bytes, revision: int) -> None:
        if key not in self._accounted_keys:
            self.missing_leased_keys.setdefault(key, revision)

    def _keep_missing_keys(self, request: DeleteRequest) -> None:
        request.writes = [write for write in request.writes if write.version.key not in self._accounted_keys]
        self._accounted_keys.update(write.version.key for write in request.writes)
