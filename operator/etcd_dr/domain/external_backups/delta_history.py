"""Checks that a delta snapshot continues a snapshot and the deltas that were accepted before it.

A delta does not identify its cluster, so the evidence is in its changes:

- Revisions are consecutive.
- A revision that is already known has the same changes.
- A new change follows from the key's previous state: a put keeps the create revision and increments the version, and
  only an existing key can be deleted.

Leases are not compared, because the tool's own restore and compaction detach all keys in its deltas from their leases.
Keys and records are kept as 64-bit hashes, so memory use does not depend on their size.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable
from typing import NamedTuple

import numpy as np

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.external_backups.delta_events import DeltaRevision, MalformedDelta


class ForeignDelta(Exception):
    """A delta contradicts the known history. The message is a clause that states the evidence."""


class ForkedHistory(ForeignDelta):
    """A delta has other changes at a revision than an accepted delta."""

    def __init__(self, revision: int) -> None:
        super().__init__(f"it has other changes at revision {revision} than another delta snapshot")
        self.revision = revision


class _KeyState(NamedTuple):
    """The version is 0 if the key does not exist."""

    create_revision: int = 0
    version: int = 0


def _fingerprint(change: KeyVersion) -> int:
    return hash((change.key, change.revision, change.value or b"", change.create_revision, change.version))


class SnapshotIndex:
    """The records of a snapshot. `versions` must be ordered newest first."""

    def __init__(self, versions: Iterable[KeyVersion], *, revision: int, compact_revision: int) -> None:
        self.revision = revision
        self.compact_revision = compact_revision
        columns = array("q")
        for record in versions:
            columns.extend(
                (_fingerprint(record), hash(record.key), record.create_revision, record.version, record.revision)
            )
        rows = np.frombuffer(columns, dtype=np.int64).reshape(-1, 5)
        self._fingerprints = np.sort(rows[:, 0])
        self._keys, newest = np.unique(rows[:, 1], return_index=True)
        self._newest = rows[newest, 2:]

    def has(self, change: KeyVersion) -> bool:
        fingerprint = _fingerprint(change)
        row = self._fingerprints.searchsorted(fingerprint)
        return bool(row < len(self._fingerprints) and self._fingerprints[row] == fingerprint)

    def newest(self, key: bytes) -> tuple[_KeyState, int | None]:
        """Return a key's state and the revision of its last record, if it has one."""
        row = self._keys.searchsorted(hash(key))
        if row == len(self._keys) or self._keys[row] != hash(key):
            return _KeyState(), None
        create_revision, version, revision = self._newest[row].tolist()
        return _KeyState(create_revision, version), revision

    def may_have_compacted(self, change: KeyVersion) -> bool:
        _, last_revision = self.newest(change.key)
        return change.revision <= self.compact_revision and (last_revision is None or last_revision > change.revision)


class DeltaHistory:
    """A snapshot and its accepted deltas. `fingerprints` has one hash for each revision after the snapshot."""

    def __init__(self, snapshot: SnapshotIndex) -> None:
        self.snapshot = snapshot
        self.fingerprints = array("q")
        self._keys: dict[int, _KeyState] = {}

    @property
    def revision(self) -> int:
        return self.snapshot.revision + len(self.fingerprints)

    def state(self, key: bytes) -> _KeyState:
        return self._keys.get(hash(key)) or self.snapshot.newest(key)[0]

    def accept(self, check: DeltaCheck) -> None:
        self.fingerprints += check.fingerprints
        self._keys |= check.keys


class DeltaCheck:
    """Checks one delta. The history does not change until it accepts the check.

    `is_linked` is set if a change agrees with known data. A delta that only creates keys would fit many histories.
    """

    def __init__(self, history: DeltaHistory) -> None:
        self._history = history
        self.fingerprints = array("q")
        self.keys: dict[int, _KeyState] = {}
        self.last_revision: int | None = None
        self.is_linked = False

    def add(self, transaction: DeltaRevision) -> bool:
        """Check the next revision, and return whether it is new. Raises MalformedDelta or ForeignDelta."""
        history = self._history
        revision = transaction.revision
        if self.last_revision is None and revision > history.revision + 1:
            raise MalformedDelta(f"it starts at revision {revision}, which differs from its name")
        if self.last_revision is not None and revision != self.last_revision + 1:
            raise MalformedDelta(f"revision {self.last_revision} is followed by revision {revision}")
        self.last_revision = revision

        if revision <= history.snapshot.revision:
            for change in transaction.changes:
                self._compare_with_snapshot(change)
            return False
        fingerprint = hash(tuple(map(_fingerprint, transaction.changes)))
        if revision <= history.revision:
            if fingerprint != history.fingerprints[revision - history.snapshot.revision - 1]:
                raise ForkedHistory(revision)
            self.is_linked = True
            return False
        for change in transaction.changes:
            self._apply(change)
        self.fingerprints.append(fingerprint)
        return True

    def _compare_with_snapshot(self, change: KeyVersion) -> None:
        snapshot = self._history.snapshot
        if snapshot.has(change):
            self.is_linked = True
        elif not snapshot.may_have_compacted(change):
            raise ForeignDelta(f"it has other changes at revision {change.revision} than the snapshot")

    def _apply(self, change: KeyVersion) -> None:
        own = self.keys.get(hash(change.key))
        before = own or self._history.state(change.key)
        after = _KeyState(change.create_revision, change.version)
        if change.value is None:
            if not before.version:
                raise ForeignDelta(f"revision {change.revision} deletes a key that does not exist")
        elif after != (expected := _KeyState(before.create_revision or change.revision, before.version + 1)):
            raise ForeignDelta(
                f"revision {change.revision} writes version {after.version} of a key that was created at revision "
                f"{after.create_revision}, but the earlier data requires version {expected.version} and revision "
                f"{expected.create_revision}"
            )
        elif own is None and before.version:
            self.is_linked = True
        self.keys[hash(change.key)] = after
