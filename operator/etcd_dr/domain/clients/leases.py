"""Decides what a recovery does with the keys that have a lease, such as locks, elections and registrations.

etcd gives every restored lease a full new lifetime, so a client that finds its old key acts as the holder again. Two
rules prevent that:

1. A holder that may have lost a lock does not get it back.
2. No other client gets a lock while its last holder may still rely on it.

If the newer state is final, the holders are known, and the keys follow that state. Otherwise, each key is *blocked*: it
gets a placeholder value and a lease that no client has, and its old lease ends. The key expires one TTL after etcd has
started. By then its last holder has given up, because it cannot renew its lease, and all contenders have reconnected.

A lock that no state shows cannot be blocked. For such locks, the recovery lets the short leases run out.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import groupby, takewhile
from typing import NamedTuple

from etcd_dr.domain.database import KeyVersion

MAX_LOCK_TTL_SECONDS = 3600
"""Nobody waits longer for a failover. A key with a longer lease is data that expires, and is restored as it was."""
MAX_WAIT_SECONDS = 60
"""The default TTL of a session in etcd's Go client. A recovery never waits longer for a lease to expire."""
BLOCKED_VALUE = b"blocked-by-etcd-dr"
"""Not empty, because some clients, such as Patroni, take a lock with an empty value for a free one."""
_API_SERVER_TTL_SECONDS = 15
"""An API server takes a new lease for each renewal of its address (pkg/controlplane, DefaultEndpointReconcilerTTL)."""
_BLOCKING_LEASES = 0x7E7CD00000000000
"""The ID of a blocking lease is this number plus its TTL, so that a repeated decision has the same result."""


class LeaseState(StrEnum):
    """What has happened to a key with a lease since the restore point, starting with the most dangerous state."""

    CHANGED_HANDS = "changed_hands"
    UNKNOWN = "unknown"
    ENDED = "ended"
    """The lease has expired, or the holder has released the key."""
    DELETED = "deleted"
    """The key was deleted with other keys, or replaced without a lease. No other client has held it since."""
    ACQUIRED = "acquired"
    HELD = "held"


class LeaseDecision(NamedTuple):
    """A key that neither follows the newer state nor is blocked is left as it is at the restore point.

    `may_be_data` marks a blocked key whose value would be valid for a long time, and that may not be a lock.
    """

    key: bytes
    state: LeaseState
    follows_newer_state: bool = False
    is_data: bool = False
    blocked_seconds: int = 0
    may_be_data: bool = False


@dataclass(frozen=True, slots=True)
class LeasedKeys:
    """The keys with a lease in one state of the cluster, except those of Kubernetes.

    Attributes:
        ttl_seconds: The granted TTL of every lease, with or without keys.
        kubernetes_leases: The leases that Kubernetes uses.
        age_seconds: The time since the cluster was in this state, or 0 if it is unknown.
        has_kubernetes: Whether the state contains a Kubernetes cluster, even if that uses no lease at the moment.
    """

    revision: int
    keys: Mapping[bytes, KeyVersion]
    ttl_seconds: Mapping[int, int]
    kubernetes_leases: Collection[int] = ()
    age_seconds: float = 0.0
    has_kubernetes: bool = False

    @property
    def holders_digest(self) -> str:
        """A value that changes whenever a key other than data gets or loses a holder."""
        holders = sorted((key, v.lease, v.create_revision) for key, v in self.keys.items() if not self.is_data(key))
        return hashlib.sha256(repr(holders).encode()).hexdigest()

    @property
    def lock_leases(self) -> dict[int, int]:
        """The TTL of each lease with which a client may hold or take a lock."""
        ignored_ttls = set() if self.keys else self._kubernetes_ttls()
        return {
            lease: seconds
            for lease, seconds in self.ttl_seconds.items()
            if seconds <= MAX_LOCK_TTL_SECONDS and seconds not in ignored_ttls and lease not in self.kubernetes_leases
        }

    def _kubernetes_ttls(self) -> set[int]:
        """An API server leaves leases without keys. Only the TTL distinguishes them from a client's idle session."""
        ttls = {self.ttl_seconds[lease] for lease in self.kubernetes_leases}
        return ttls | {_API_SERVER_TTL_SECONDS} if ttls or self.has_kubernetes else set()

    def ttl_of(self, key: bytes) -> int:
        """Return 0 if the key has no lease in this state."""
        version = self.keys.get(key)
        return self.ttl_seconds[version.lease] if version is not None else 0

    def is_data(self, key: bytes) -> bool:
        return self.ttl_of(key) > MAX_LOCK_TTL_SECONDS


@dataclass(frozen=True, slots=True)
class NewerLeases:
    """The evidence from a newer state.

    Attributes:
        changes: Its history, newest first. It is read only if a key has disappeared.
        restored_keys: The changed keys that exist at the restore point, with or without a lease.
        is_final: Whether no lock can change hands unnoticed between this state and the start of the new cluster.
    """

    leased: LeasedKeys
    changes: Iterable[KeyVersion] = ()
    compact_revision: int = 0
    restored_keys: Collection[bytes] = ()
    is_final: bool = True


@dataclass(frozen=True, slots=True)
class LeaseEdits:
    """The records to append to the restore point, and the new TTL of leases. A TTL of 0 ends a lease."""

    records: Sequence[KeyVersion] = ()
    ttl_seconds: Mapping[int, int] = field(default_factory=dict)


@dataclass(slots=True)
class _History:
    """What happened to some keys after the restore point, as far as it has not been compacted."""

    changed: set[bytes] = field(default_factory=set)
    taken_over: set[bytes] = field(default_factory=set)
    deleted_alone: set[bytes] = field(default_factory=set)
    joined_queues: set[bytes] = field(default_factory=set)


def is_lock_key(version: KeyVersion) -> bool:
    """Return whether the key ends with its lease ID, as in etcd's own locks and elections (client/v3/concurrency).

    The keys of such a lock form a queue in one folder, in the order of their create revisions.
    """
    return version.key.endswith(b"/%x" % version.lease)


def folder_of(key: bytes) -> bytes:
    return key[: key.rfind(b"/") + 1]


def decide_leases(restored: LeasedKeys, newer: NewerLeases | None) -> list[LeaseDecision]:
    states = dict(_find_states(restored, newer)) if newer else dict.fromkeys(restored.keys, LeaseState.UNKNOWN)
    known = _keys_with_known_holders(states, restored, newer) if newer and newer.is_final else set()
    return [_decide(key, state, restored, newer, is_known=key in known) for key, state in states.items()]


def _keys_with_known_holders(
    states: Mapping[bytes, LeaseState], restored: LeasedKeys, newer: NewerLeases
) -> set[bytes]:
    """A place in a queue is a create revision, which can be kept only if it follows the restore point.

    Otherwise, the client must lose its whole lease, because that is how it notices the loss.
    """
    moved = (version for key, version in newer.leased.keys.items() if states[key] is not LeaseState.HELD)
    displaced = {v.lease for v in moved if is_lock_key(v) and v.create_revision <= restored.revision}
    lost = {key for key, version in newer.leased.keys.items() if version.lease in displaced}
    return {key for key, state in states.items() if state is not LeaseState.UNKNOWN} - lost


def _decide(
    key: bytes, state: LeaseState, restored: LeasedKeys, newer: NewerLeases | None, *, is_known: bool
) -> LeaseDecision:
    ttl_seconds = max(restored.ttl_of(key), newer.leased.ttl_of(key) if newer else 0)
    if ttl_seconds > MAX_LOCK_TTL_SECONDS:
        return LeaseDecision(key, state, is_data=True)
    if newer and state is LeaseState.ACQUIRED and key in newer.restored_keys:
        return LeaseDecision(key, state)  # The restore point has a permanent value, which no client can take.
    if is_known:
        return LeaseDecision(key, state, follows_newer_state=state not in (LeaseState.HELD, LeaseState.DELETED))

    last_seen = newer.leased if newer and state is LeaseState.HELD else restored
    old = restored.keys.get(key)
    has_value = old is not None and old.value not in (b"", BLOCKED_VALUE) and not is_lock_key(old)
    is_outdated = state in (LeaseState.CHANGED_HANDS, LeaseState.ENDED)
    may_be_data = has_value and not is_outdated and ttl_seconds - last_seen.age_seconds > MAX_WAIT_SECONDS
    return LeaseDecision(key, state, blocked_seconds=ttl_seconds, may_be_data=may_be_data)


def _find_states(restored: LeasedKeys, newer: NewerLeases) -> Iterator[tuple[bytes, LeaseState]]:
    missing = {key: version for key, version in restored.keys.items() if key not in newer.leased.keys}
    history = _read_history(missing, newer.changes, since=restored.revision)
    for key, old in restored.keys.items():
        if (new := newer.leased.keys.get(key)) is None:
            yield key, _state_of_missing_key(old, newer, history, since=restored.revision)
        elif (new.lease, new.create_revision) == (old.lease, old.create_revision):
            yield key, LeaseState.HELD
        else:
            yield key, LeaseState.CHANGED_HANDS
    yield from ((key, LeaseState.ACQUIRED) for key in newer.leased.keys if key not in restored.keys)


def _state_of_missing_key(old: KeyVersion, newer: NewerLeases, history: _History, *, since: int) -> LeaseState:
    is_complete = newer.compact_revision <= since
    if is_complete and old.key not in history.changed:
        return LeaseState.UNKNOWN  # This state has never had the key, as in a cluster that was emptied.
    has_successor = old.key in history.taken_over or (is_lock_key(old) and folder_of(old.key) in history.joined_queues)
    is_released = old.key in history.deleted_alone  # Unlocking deletes exactly one key, and can keep the lease.
    if has_successor or is_released or old.lease not in newer.leased.ttl_seconds:
        return LeaseState.ENDED
    return LeaseState.DELETED if is_complete else LeaseState.UNKNOWN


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
            elif change.lease and change.key not in keys and is_lock_key(change):
                history.joined_queues.add(folder_of(change.key))
            if change.key in keys:
                history.changed.add(change.key)
        if len(deleted) == 1 and deleted[0] in keys:
            history.deleted_alone.add(deleted[0])
    return history


def wait_seconds(restored: LeasedKeys, newer: NewerLeases | None) -> int:
    """Return how long etcd must be down, so that the holders of locks that no state shows have given up."""
    if newer and newer.is_final:
        return 0
    leases = restored.lock_leases | (newer.leased.lock_leases if newer else {})
    return max((seconds for seconds in leases.values() if seconds <= MAX_WAIT_SECONDS), default=0)


def lease_edits(decisions: Sequence[LeaseDecision], restored: LeasedKeys, newer: NewerLeases | None) -> LeaseEdits:
    """Return the edits that carry out the decisions."""
    newer_keys = newer.leased.keys if newer else {}
    wanted = dict(restored.keys)
    ttl_seconds = dict(newer.leased.ttl_seconds) if newer else {}
    placeholders = {}
    last_revision = max(restored.revision, newer.leased.revision if newer else 0)
    for decision in decisions:
        key = decision.key
        if decision.follows_newer_state or decision.blocked_seconds:
            wanted.pop(key, None)
        if decision.follows_newer_state and key in newer_keys:
            wanted[key] = newer_keys[key]
        if decision.blocked_seconds:
            version = restored.keys.get(key) or newer_keys[key]
            placeholder = _placeholder(version, seconds=decision.blocked_seconds, last_revision=last_revision)
            placeholders[placeholder.key] = placeholder
            ttl_seconds[placeholder.lease] = decision.blocked_seconds
    # The placeholders of an earlier recovery can stay.
    wanted |= {key: restored.keys[key] if _is_same(restored, new) else new for key, new in placeholders.items()}

    used = {version.lease for version in wanted.values()}
    added = {lease: ttl_seconds[lease] for lease in used if lease not in restored.ttl_seconds}
    ended = dict.fromkeys(_lost_leases(decisions, restored, newer) - used, 0)
    return LeaseEdits(list(_records(restored, wanted)), added | ended)


def _placeholder(version: KeyVersion, *, seconds: int, last_revision: int) -> KeyVersion:
    """Return a key that no holder takes for its own.

    In a queue, the placeholder comes first, and has its own name. Any other key is deleted and created again, because
    its create revision is a holder's fencing token.
    """
    lease = _BLOCKING_LEASES + seconds
    if is_lock_key(version):
        return KeyVersion(folder_of(version.key) + b"%x" % lease, 0, BLOCKED_VALUE, lease=lease)
    return KeyVersion(version.key, 0, BLOCKED_VALUE, create_revision=last_revision + 2, lease=lease)


def _is_same(restored: LeasedKeys, placeholder: KeyVersion) -> bool:
    old = restored.keys.get(placeholder.key)
    return old is not None and (old.lease, old.value) == (placeholder.lease, placeholder.value)


def _lost_leases(decisions: Iterable[LeaseDecision], restored: LeasedKeys, newer: NewerLeases | None) -> set[int]:
    """Return the leases that must end, because their clients could renew them and rely on keys that they have lost."""
    if not (newer and newer.is_final):
        return set(restored.lock_leases)
    blocked = (decision.key for decision in decisions if decision.blocked_seconds)
    taken = {state.keys[key].lease for key in blocked for state in (restored, newer.leased) if key in state.keys}
    return {lease for lease in restored.lock_leases if lease in taken or lease not in newer.leased.ttl_seconds}


def _records(restored: LeasedKeys, wanted: Mapping[bytes, KeyVersion]) -> Iterator[KeyVersion]:
    """Yield the records that turn the restored keys into the wanted ones.

    A newer key is created at its original revision, because its holder uses that revision to release it and as a
    fencing token. The records are those that etcd would have written, because a member rebuilds its index from them
    at every start (mvcc/kvstore.go, restoreIntoIndex).
    """
    next_revision = restored.revision + 1
    for key in dict.fromkeys((*restored.keys, *wanted)):
        old = restored.keys.get(key)
        new = wanted.get(key)
        if new is old:
            continue
        if old is not None and new is not None and new.create_revision <= next_revision:
            yield old._replace(revision=next_revision, value=new.value, version=old.version + 1, lease=new.lease)
            continue
        if old is not None:
            yield KeyVersion(key, next_revision, None)
        if new is not None:
            revision = max(new.create_revision, next_revision)
            yield new._replace(revision=revision, create_revision=revision, version=1)
