"""Determines which keys exist after the end of the change log.

The log cannot show which keys currently exist, because it can have gaps, and because a recovery restores keys without
producing watch events. The keys are therefore read from a member or from the newest snapshot.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property

from etcd_dr.domain.changes.change_log import MAX_REVISION
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import EtcdError
from etcd_dr.ports.etcd import HistoryConnector
from etcd_dr.workflows.changes.read import UNUSABLE_SEGMENT_ERRORS
from etcd_dr.workflows.history.databases import open_stored
from etcd_dr.workflows.history.sources import open_member
from etcd_dr.workflows.history.stored import StoredHistory

_MEMBER_TIMEOUT_SECONDS = 10.0
"""The timeout for member requests. It is short so that an unresponsive member does not delay the search."""


@dataclass(frozen=True, slots=True)
class _KeySet:
    """The keys that existed at a revision and time, stored as their Python `hash()` values."""

    hashes: frozenset[int] = frozenset()
    revision: int = 0
    at: datetime | None = None


@dataclass(frozen=True)
class ExistingKeys:
    """The keys in the newest readable state of a cluster. They are read on first use."""

    store: StoredHistory
    members: HistoryConnector | None
    warn: Callable[[str], object]

    def was_recreated(self, key: bytes, *, revision: int, at: datetime | None) -> bool:
        """Return whether a key that was deleted at `revision` and `at` exists, although the log may not show it."""
        if revision >= self._complete_since_revision:
            return False
        newest = self._newest
        is_newer = revision <= newest.revision and (at is None or newest.at is None or at <= newest.at)
        return is_newer and hash(key) in newest.hashes

    def hashes_in(self, snapshot: Snapshot) -> frozenset[int]:
        """Return the `hash()` of each key in a snapshot."""
        if (self._newest.revision, self._newest.at) == (revision_of(snapshot), snapshot.taken_at):
            return self._newest.hashes
        return self._read_hashes(snapshot)

    @cached_property
    def _complete_since_revision(self) -> int:
        """The revision after which the change log has no gaps, or `MAX_REVISION` if this is unknown."""
        if self.members is not None or not self.store.snapshots:
            return MAX_REVISION  # A recovery may have just restored keys without any events.
        newest = self.store.snapshots[-1]
        return next(
            (span.first for span, bases in reversed(self.store.spans_with_bases) if newest in bases), MAX_REVISION
        )

    @cached_property
    def _newest(self) -> _KeySet:
        if self.members is not None:
            clock = self.store.dependencies.context.clock
            try:
                with open_member(
                    self.members, clock=clock, warn=self.warn, timeout_seconds=_MEMBER_TIMEOUT_SECONDS
                ) as member:
                    if member is not None:
                        # A member is always newer than the log, even if a recovery has changed its revisions.
                        return _KeySet(frozenset(map(hash, member.versions.keys())), MAX_REVISION)
            except EtcdError as error:
                self.warn(str(error))
        for snapshot in reversed(self.store.snapshots):
            try:
                return _KeySet(self._read_hashes(snapshot), revision_of(snapshot), snapshot.taken_at)
            except UNUSABLE_SEGMENT_ERRORS as error:
                self.warn(str(error))
        return _KeySet()

    def _read_hashes(self, snapshot: Snapshot) -> frozenset[int]:
        with open_stored(snapshot, dependencies=self.store.dependencies) as database:
            return frozenset(map(hash, database.versions.keys()))
