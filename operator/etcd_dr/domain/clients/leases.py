"""Decides what a restore does with the keys that have a lease, such as locks, elections and registrations.

Such a key states that its holder is alive and owns something. etcd gives every restored lease a full new lifetime, so a
client that finds its old key acts as the holder again. The keys therefore follow the newer state, within these limits:

- A key is removed only if its holder is known to have lost it. A deletion can also be the mistake that is being undone.
- A newer key is kept only if there is a sign that it is a lock. Otherwise, it could be that mistake.
- A newer key is kept only if the newer state is final. Otherwise, its holder may have lost it too.
- Without a newer state, nothing is changed. Removing a lock that is still held would allow a second holder.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import groupby, takewhile
from typing import NamedTuple

from etcd_dr.domain.database import KeyVersion

MAX_LOCK_TTL_SECONDS = 3600
"""Nobody waits longer for a failover. A key with a longer lease is data that expires, and is restored as it was."""
_MAX_CONTENDERS = 10
"""More new keys in one folder are not a queue for a lock. They may be the flood that is being undone."""


class LeaseState(StrEnum):
    """What has happened to a key with a lease since the restore point, starting with the most dangerous state."""

    CHANGED_HANDS = "changed_hands"
    UNKNOWN = "unknown"
    ENDED = "ended"
    """The lease has expired, or the holder has released the key."""
    DELETED = "deleted"
    """The key was deleted or replaced, but not necessarily by its holder or by the end of its lease."""
    ACQUIRED = "acquired"
    HELD = "held"


class LeaseDecision(NamedTuple):
    """If `follows_newer_state` is false, the key is left as it is at the restore point."""

    key: bytes
    state: LeaseState
    follows_newer_state: bool = False
    is_data: bool = False


@dataclass(frozen=True, slots=True)
class LeasedKeys:
    """The keys with a lease in one state of the cluster, and the granted TTL of each lease in seconds."""

    revision: int
    keys: Mapping[bytes, KeyVersion]
    ttl_seconds: Mapping[int, int]

    @property
    def holders_digest(self) -> str:
        """A value that changes whenever a key other than data gets or loses a holder."""
        holders = sorted((key, v.lease, v.create_revision) for key, v in self.keys.items() if not self.is_data(key))
        return hashlib.sha256(repr(holders).encode()).hexdigest()

    def is_data(self, key: bytes) -> bool:
        version = self.keys.get(key)
        return version is not None and self.ttl_seconds[version.lease] > MAX_LOCK_TTL_SECONDS


@dataclass(frozen=True, slots=True)
class NewerLeases:
    """The evidence from a newer state.

    Attributes:
        changes: Its history, newest first. It is read only if a key has disappeared.
        restored_keys: The changed keys that exist at the restore point, with or without a lease.
        has_all_leases: Whether a missing lease has ended. The change log knows only the leases that have keys, and a
            recovery discards leases.
        is_final: Whether no lock can change hands unnoticed between this state and the start of the new cluster.
    """

    leased: LeasedKeys
    changes: Iterable[KeyVersion] = ()
    compact_revision: int = 0
    restored_keys: Collection[bytes] = ()
    has_all_leases: bool = True
    is_final: bool = True


@dataclass(slots=True)
class _History:
    """What happened to some keys after the restore point, as far as it has not been compacted."""

    changed: set[bytes] = field(default_factory=set)
    taken_over: set[bytes] = field(default_factory=set)
    deleted_alone: set[bytes] = field(default_factory=set)


def is_lock_key(version: KeyVersion) -> bool:
    """Return whether the key ends with its lease ID, as in etcd's own locks and elections (client/v3/concurrency)."""
    return version.key.endswith(b"/%x" % version.lease)


def folder_of(key: bytes) -> bytes:
    return key[: key.rfind(b"/") + 1]


def decide_leases(restored: LeasedKeys, newer: NewerLeases | None) -> list[LeaseDecision]:
    if newer is None:
        return [LeaseDecision(key, LeaseState.UNKNOWN, is_data=restored.is_data(key)) for key in restored.keys]
    acquired = {key: version for key, version in newer.leased.keys.items() if key not in restored.keys}
    states = dict(_states_of_restored_keys(restored, newer, acquired.values()))
    states |= dict.fromkeys(acquired, LeaseState.ACQUIRED)
    data = {key for key in states if restored.is_data(key) or newer.leased.is_data(key)}
    lost = {key for key, state in states.items() if state in (LeaseState.CHANGED_HANDS, LeaseState.ENDED)} - data
    candidates = [version for key, version in acquired.items() if key not in data and key not in newer.restored_keys]
    followed = lost | _successors(newer.leased, candidates, lost, since=restored.revision) if newer.is_final else lost
    # Removing only the old key would free a lock that a newer key still holds.
    discarded = (version for key, version in acquired.items() if key not in followed)
    taken_locks = {folder_of(version.key) for version in discarded if is_lock_key(version)}
    followed -= {key for key in lost if is_lock_key(restored.keys[key]) and folder_of(key) in taken_locks}
    return [LeaseDecision(key, state, key in followed, key in data) for key, state in states.items()]


def _states_of_restored_keys(
    restored: LeasedKeys, newer: NewerLeases, acquired: Iterable[KeyVersion]
) -> Iterator[tuple[bytes, LeaseState]]:
    missing = {key: version for key, version in restored.keys.items() if key not in newer.leased.keys}
    history = _read_history(missing, newer.changes, since=restored.revision)
    contended_locks = {folder_of(version.key) for version in acquired if is_lock_key(version)}
    for key, old in restored.keys.items():
        if (new := newer.leased.keys.get(key)) is not None:
            has_requeued = is_lock_key(old) and new.create_revision > old.create_revision
            yield key, LeaseState.CHANGED_HANDS if new.lease != old.lease or has_requeued else LeaseState.HELD
        elif key not in history.changed and newer.compact_revision <= restored.revision:
            yield key, LeaseState.UNKNOWN  # This state has never had the key, as in a cluster that was emptied.
        elif key in history.taken_over or (newer.has_all_leases and old.lease not in newer.leased.ttl_seconds):
            yield key, LeaseState.ENDED
        elif is_lock_key(old) and (key in history.deleted_alone or folder_of(key) in contended_locks):
            yield key, LeaseState.ENDED  # Unlocking deletes exactly one key, and keeps the lease.
        else:
            yield key, LeaseState.DELETED


def _read_history(keys: Mapping[bytes, KeyVersion], changes: Iterable[KeyVersion], *, since: int) -> _History:
    history = _History()
    if not keys:
        return history
    recent = takewhile(lambda change: change.revision > since, changes)
    for _, transaction in groupby(recent, key=lambda change: change.revision):
        deleted = []
        for change in transaction:
            if change.value is None:
                deleted.append(change.key)
            elif change.key in keys and change.lease not in (0, keys[change.key].lease):
                history.taken_over.add(change.key)
            if change.key in keys:
                history.changed.add(change.key)
        if len(deleted) == 1 and deleted[0] in keys:
            history.deleted_alone.add(deleted[0])
    return history


def _successors(
    newer: LeasedKeys, acquired: Iterable[KeyVersion], lost: Collection[bytes], *, since: int
) -> set[bytes]:
    """Return the newer keys to keep, so that their holders do not lose a lock."""
    # Waiters are ordered by their create revisions, which can be kept only if they follow the restore point.
    candidates = [version for version in acquired if version.create_revision > since or not is_lock_key(version)]
    # Other lock recipes also have a key for each contender, but do not name it after its lease.
    vacated = {folder_of(key) for key in lost if key not in newer.keys}
    counts = Counter(folder_of(version.key) for version in candidates)
    queues = {folder for folder in vacated if counts[folder] <= _MAX_CONTENDERS}
    leases = {version.lease for version in candidates if is_lock_key(version) or folder_of(version.key) in queues}
    leases |= {newer.keys[key].lease for key in lost if key in newer.keys}
    # A client whose lease survives has no reason to create its other keys again.
    return {version.key for version in candidates if version.lease in leases}


def lease_edits(
    decisions: Iterable[LeaseDecision], restored: LeasedKeys, newer: NewerLeases
) -> tuple[list[KeyVersion], dict[int, int]]:
    """Return the records to append to the restore point, and the TTL of each lease that they use.

    A newer key is created at its original revision, because its holder uses that revision to release it and as a
    fencing token. The records are those that etcd would have written, because a member rebuilds its index from them
    at every start (mvcc/kvstore.go, restoreIntoIndex).
    """
    next_revision = restored.revision + 1
    records = []
    for key in (decision.key for decision in decisions if decision.follows_newer_state):
        old = restored.keys.get(key)
        new = newer.leased.keys.get(key) if newer.is_final else None
        if old is not None and new is not None and new.create_revision <= next_revision:
            records.append(
                old._replace(revision=next_revision, value=new.value, version=old.version + 1, lease=new.lease)
            )
            continue
        if old is not None:
            records.append(KeyVersion(key, next_revision, None))
        if new is not None:
            revision = max(new.create_revision, next_revision)
            records.append(new._replace(revision=revision, create_revision=revision, version=1))
    return records, {record.lease: newer.leased.ttl_seconds[record.lease] for record in records if record.lease}
