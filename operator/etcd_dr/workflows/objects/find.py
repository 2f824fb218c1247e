"""Find live objects, deleted objects and object versions in an etcd member or a database file.

Several Kubernetes clusters can share one etcd, each under its own key prefix. Their objects are never mixed. A cluster
is identified by the UID of its `kube-system` namespace, which its API server also reports. On a live member, prefixes
are discovered from recent changes, to avoid listing all keys.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import chain, islice
from typing import Self, TypeVar

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import (
    ANY_PREFIX,
    MARKS,
    SYSTEM_NAMESPACE,
    ClusterKeys,
    KeyPlace,
    is_usual,
    keys_of_each,
    marks_below,
    normal_prefix,
    possible_prefixes,
    prefixes_among,
)
from etcd_dr.domain.objects.deletions import (
    DEFINITIONS,
    NOISE,
    ObjectDeletion,
    RevisionTimes,
    holders_among,
    recent_deletions,
    revision_times,
    taken_along_by,
)
from etcd_dr.domain.objects.stored import Identity, StoredObject, is_mark, read_object
from etcd_dr.domain.objects.wanted import Wanted
from etcd_dr.errors import UsageError
from etcd_dr.ports.etcd import DatabaseHistory, KeyHistory

OpenValue = Callable[[bytes, bytes], bytes]
"""A function that decrypts a key's value. It returns the value unchanged if it is unencrypted or undecryptable."""

_MOST_PREFIXES = 300
_MOST_NAMED = 5
_MOST_PICKED = 100_000
"""The maximum number of records to buffer while clusters are being discovered. Each takes 350 bytes."""
_SUPPORT = ("namespaces", DEFINITIONS)
_SUPPORT_FOLDERS = tuple(f"/{resource}/".encode() for resource in _SUPPORT)


def as_it_is(_key: bytes, value: bytes) -> bytes:
    return value


@dataclass(frozen=True, slots=True)
class ObjectHistory:
    """A view of one Kubernetes cluster's objects in a key history. By default, `keys` matches every cluster."""

    source: KeyHistory
    open_value: OpenValue = as_it_is
    keys: ClusterKeys = ANY_PREFIX
    uid: str = ""
    """The UID of the cluster's `kube-system` namespace, or an empty string if it cannot be read."""

    def place_of(self, key: bytes) -> KeyPlace | None:
        """Parse an etcd key, or return None if it is not the key of an object in this cluster."""
        return self.keys.place_of(key)

    def read(self, version: KeyVersion) -> StoredObject | None:
        """Decode a key version, or return None if it is a deletion or not an object in this cluster."""
        # Never use this cluster's encryption keys on another cluster's data.
        if self.keys.place_of(version.key) is None:
            return None
        value = self.open_value(version.key, version.value or b"")
        return read_object(version.key, value, revision=version.revision, keys=self.keys)

    def at(self, wanted: Mapping[bytes, int]) -> Iterator[tuple[bytes, StoredObject]]:
        """Yield each key with its object at the requested revision. Raises RevisionUnavailable if it was compacted."""
        for key, version in sorted(self.source.at(wanted).items()):
            if (stored := self.read(version)) is not None:
                yield key, stored

    def clusters(self, *, named: str | None = None) -> tuple[Self, ...]:
        """Return a view of each Kubernetes cluster that is detected in the source, sorted by prefix.

        `explicit_prefix` is always checked, because a cluster whose API server is down may have no recent changes.
        """
        return self.clusters_of(self._marks(named))

    def clusters_of(self, marks: Mapping[bytes, KeyVersion]) -> tuple[Self, ...]:
        """Return a view of each cluster that the given marker keys identify."""
        marker_keys = [key for key, version in marks.items() if is_mark(key, version.value or b"")]
        return tuple(
            replace(self, keys=keys, uid=self._uid(keys, marks)) for keys in keys_of_each(prefixes_among(marker_keys))
        )

    def _uid(self, keys: ClusterKeys, markers: Mapping[bytes, KeyVersion]) -> str:
        key = (keys.prefix or "").encode() + SYSTEM_NAMESPACE
        value = self.open_value(key, markers[key].value or b"") if key in markers else b""
        stored = read_object(key, value, keys=keys)
        return stored.uid if stored is not None else ""

    def _marks(self, explicit_prefix: str | None) -> Mapping[bytes, KeyVersion]:
        """Return the marker keys of the cluster at `explicit_prefix` and of clusters written since the compaction."""
        markers: dict[bytes, KeyVersion] = {}
        cluster_prefixes: set[bytes] = set()
        tried: set[bytes] = set()

        def probe_prefix(prefix: bytes) -> None:
            tried.add(prefix)
            versions = self.source.at(dict.fromkeys(marks_below(prefix), self.source.revision))
            if len(versions) == len(MARKS):
                markers.update(versions)
                cluster_prefixes.add(prefix)

        if explicit_prefix is not None:
            probe_prefix(normal_prefix(explicit_prefix).encode())
        folders: set[bytes] = set()
        for change in self.source.changes():
            folder = change.key[: change.key.rfind(b"/")]
            if folder in folders:
                continue
            folders.add(folder)
            for prefix in possible_prefixes(change.key, cluster_prefixes):
                if prefix not in tried and len(tried) < _MOST_PREFIXES:
                    probe_prefix(prefix)
        return markers


@dataclass(frozen=True, slots=True)
class ObjectDatabase(ObjectHistory):
    """An `ObjectHistory` backed by a database file, which allows reading all live objects in one pass."""

    source: DatabaseHistory

    def live(self, *, which: Callable[[bytes], bool] = lambda _: True) -> Iterator[tuple[bytes, StoredObject]]:
        """Yield the key and object for each live key that passes `key_filter`."""
        for key, record in self.source.live():
            if which(key) and (stored := self.read(KeyVersion.parse(record))) is not None:
                yield key, stored

    def _marks(self, _explicit_prefix: str | None) -> Mapping[bytes, KeyVersion]:
        return {key: KeyVersion.parse(record) for key, record in self.source.live() if key.endswith(MARKS)}


Objects = TypeVar("Objects", bound=ObjectHistory)


@dataclass(frozen=True, slots=True)
class ClusterChoice:
    """Selects one of the Kubernetes clusters that share an etcd, by `prefix` or else by the API server's identity.

    `server_uid` returns the API server's cluster UID, or an empty string if it is unknown. It is called only if the
    choice is otherwise ambiguous.
    """

    prefix: str | None = None
    open_value: OpenValue = as_it_is
    server_uid: Callable[[], str] = lambda: ""

    def history(self, source: KeyHistory) -> ObjectHistory:
        """Return the selected cluster's view of a key history. Raises UsageError if no single cluster matches."""
        unscoped = ObjectHistory(source, self.open_value)
        return self._choose(unscoped, unscoped.clusters(named=self.prefix))

    def database(self, source: DatabaseHistory) -> ObjectDatabase:
        """Return the selected cluster's view of a database. Raises UsageError if no single cluster matches."""
        unscoped = ObjectDatabase(source, self.open_value)
        return self._choose(unscoped, unscoped.clusters())

    def histories(self, source: KeyHistory) -> Sequence[ObjectHistory]:
        """Return a view of every cluster in a key history, or only of the cluster at `prefix` if that is set."""
        unscoped = ObjectHistory(source, self.open_value)
        return self._listed(unscoped, unscoped.clusters(named=self.prefix))

    def databases(self, source: DatabaseHistory) -> Sequence[ObjectDatabase]:
        """Return a view of every cluster in a database, or only of the cluster at `prefix` if that is set."""
        unscoped = ObjectDatabase(source, self.open_value)
        return self._listed(unscoped, unscoped.clusters())

    def living(
        self,
        source: DatabaseHistory,
        *,
        which: Callable[[bytes], bool] = lambda _: True,
        unread: Callable[[bytes], object] = lambda _: None,
        most_picked: int = _MOST_PICKED,
    ) -> Iterator[tuple[ObjectDatabase, StoredObject]]:
        """Yield the cluster and object for each live key that passes `key_filter`, in the clusters of `databases`.

        `on_unreadable` receives the key of each object that cannot be decoded. The database is scanned once for both
        clusters and objects, or twice if more than `max_buffered` keys match.
        """
        markers: dict[bytes, KeyVersion] = {}
        buffered: list[tuple[bytes, memoryview]] | None = []
        for key, record in source.live():
            if key.endswith(MARKS):
                markers[key] = KeyVersion.parse(record)
            if buffered is not None and which(key):
                buffered.append((key, record))
                if len(buffered) > most_picked:
                    buffered = None
        unscoped = ObjectDatabase(source, self.open_value)
        clusters = self._listed(unscoped, unscoped.clusters_of(markers))

        records = (entry for entry in source.live() if which(entry[0])) if buffered is None else buffered
        for key, record in records:
            objects = next((cluster for cluster in clusters if cluster.place_of(key) is not None), None)
            if objects is None:
                continue
            if (stored := objects.read(KeyVersion.parse(record))) is not None:
                yield objects, stored
            elif objects.keys.prefix is not None or is_usual(key):  # Other keys may not be Kubernetes objects.
                unread(key)

    def _listed(self, unscoped: Objects, clusters: Sequence[Objects]) -> Sequence[Objects]:
        return clusters if self.prefix is None and len(clusters) > 1 else [self._choose(unscoped, clusters)]

    def _choose(self, unscoped: Objects, clusters: Sequence[Objects]) -> Objects:
        if self.prefix is not None:
            prefix = normal_prefix(self.prefix)
            match = next((cluster for cluster in clusters if cluster.keys.prefix == prefix), None)
            if match is None and clusters:
                raise _not_one_of(clusters, f"no Kubernetes cluster in this etcd database uses the prefix {prefix}")
            return match or replace(unscoped, keys=ClusterKeys(prefix))
        if len(clusters) < 2:
            return clusters[0] if clusters else unscoped
        uid = self.server_uid()
        served = next((cluster for cluster in clusters if uid and cluster.uid == uid), None)
        if served is None:
            raise _not_one_of(clusters, f"{len(clusters)} Kubernetes clusters share this etcd database")
        return served


def _not_one_of(clusters: Sequence[ObjectHistory], message: str) -> UsageError:
    flags = [f"--etcd-prefix {shlex.quote(cluster.keys.prefix or '/')}" for cluster in clusters[:_MOST_NAMED]]
    more = f" (and {len(clusters) - _MOST_NAMED} more)" if len(clusters) > _MOST_NAMED else ""
    return UsageError(message, next_step=f"Select a cluster with {' or '.join(flags)}{more}.")


@dataclass(frozen=True, slots=True)
class FoundObjects:
    """The objects that match a selection, with the namespaces and CRDs that restoring them may require."""

    objects: tuple[StoredObject, ...]
    support: tuple[StoredObject, ...] = ()
    deletions: Mapping[int, ObjectDeletion] = field(default_factory=dict)
    """The details of each object's deletion, keyed by its index in `objects`."""
    owned: frozenset[Identity] = frozenset()
    """The objects that are included only because their owner was requested. They are restored only if missing."""


def find_live(database: ObjectDatabase, selection: Wanted) -> FoundObjects:
    """Return the selected live objects, with the namespaces and CRDs that a restore may need."""
    objects: list[StoredObject] = []
    prerequisites: list[StoredObject] = []
    for key, stored in database.live(which=lambda key: selection.may_have(key) or _is_support(database, key)):
        if selection.has(stored):
            objects.append(stored)
        if _is_support(database, key):
            prerequisites.append(stored)
    return FoundObjects(tuple(objects), tuple(prerequisites))


def find_deleted(history: ObjectHistory, selection: Wanted) -> FoundObjects:
    """Return the pre-deletion state of the objects deleted since the last compaction, even if they were recreated.

    Raises RevisionUnavailable if etcd is compacted during the read.
    """
    recent = recent_deletions(history.source.changes(), keys=history.keys).deletions
    recent = {**recent, **_about_to_go(history, recent)}
    # Dependents of a requested object can have any name, so they cannot be filtered by key.
    revisions = {
        key: deletion.before
        for key, deletion in recent.items()
        if selection.names or selection.may_have(key) or _is_support(history, key)
    }
    objects: list[StoredObject] = []
    prerequisites: list[StoredObject] = []
    others: dict[bytes, StoredObject] = {}
    deletions: dict[int, ObjectDeletion] = {}
    for key, stored in history.at(revisions):
        # If the deletion started before the available history, only the terminating state is known. An object that has
        # been terminating for that long is assumed to be deleted on purpose, unless it is requested by name.
        is_recent = not stored.is_going or recent[key].ended or selection.names
        if is_recent and selection.has(stored):
            deletions[len(objects)] = recent[key]
            objects.append(stored)
        else:
            others[key] = stored
        if _is_support(history, key):
            prerequisites.append(stored)
    owned = _owned_by(objects, others.items()) if selection.names else {}
    for key, owner in owned.items():
        deletions[len(objects)] = replace(recent[key], went_with=recent[key].went_with or owner)
        objects.append(others[key])
    return FoundObjects(
        tuple(objects), tuple(prerequisites), deletions, frozenset(others[key].identity for key in owned)
    )


def find_at(history: ObjectHistory, selection: Wanted, revision: int) -> FoundObjects:
    """Return the selected objects at a revision. Raises RevisionUnavailable if the revision has been compacted."""
    keys = chain(history.source.keys(), (change.key for change in history.source.changes()))
    revisions = {key: revision for key in keys if selection.may_have(key) or _is_support(history, key)}
    objects = [stored for _, stored in history.at(revisions)]
    return FoundObjects(
        tuple(stored for stored in objects if selection.has(stored)),
        tuple(stored for stored in objects if holds_others(stored)),
    )


@dataclass(slots=True)
class _OwnedObject:
    key: bytes
    uid: str
    name: str
    owner_uids: list[str]


def _owned_by(owners: Iterable[StoredObject], others: Iterable[tuple[bytes, StoredObject]]) -> dict[bytes, str]:
    """Map the key of each direct or indirect dependent of `owners` to the name of its owner.

    The Kubernetes garbage collector deletes these objects together with their owners.
    """
    owner_names = {owner.uid: str(owner.identity) for owner in owners if owner.uid}
    if not owner_names:
        return {}
    candidates = [
        _OwnedObject(key, stored.uid, str(stored.identity), [owner.uid for owner in stored.owners])
        for key, stored in others
        if stored.owners and stored.uid not in owner_names
    ]

    dependents: dict[bytes, str] = {}
    while True:
        children = [
            candidate
            for candidate in candidates
            if candidate.key not in dependents and not owner_names.keys().isdisjoint(candidate.owner_uids)
        ]
        if not children:
            return dependents
        for child in children:
            dependents[child.key] = next(owner_names[uid] for uid in child.owner_uids if uid in owner_names)
        owner_names |= {child.uid: child.name for child in children}


def _about_to_go(history: ObjectHistory, deletions: Mapping[bytes, ObjectDeletion]) -> dict[bytes, ObjectDeletion]:
    """Return the expected deletions of objects that still exist but whose namespace or CRD is terminating.

    Kubernetes starts deleting these objects a few seconds later, and an unresponsive API can delay it further.
    """
    terminating = {key: deletion for key, deletion in deletions.items() if deletion.is_going}
    holders = holders_among(terminating, history.keys)
    pending = dict[bytes, ObjectDeletion]()
    for key in history.source.keys() if holders else ():
        parsed_key = history.place_of(key)
        if parsed_key is None or parsed_key.own_resource in NOISE or (key in deletions and not deletions[key].is_back):
            continue
        for holder, deleted_with in islice(taken_along_by(parsed_key, holders), 1):
            pending[key] = replace(holder, key=key, went_with=deleted_with)
    return pending


@dataclass(frozen=True, slots=True)
class VersionOf:
    """One version of an object. `stored` is None for a deletion, and `writes` counts the writes since creation."""

    revision: int
    found: StoredObject | None
    at: datetime | None = None
    writes: int = 0


def versions_of(history: ObjectHistory, selection: Wanted) -> dict[bytes, list[VersionOf]]:
    """Return all available versions of the selected objects, grouped by etcd key and newest first.

    Raises RevisionUnavailable if etcd is compacted during the read.
    """
    source = history.source
    changes: list[KeyVersion] = []

    def is_selected(key: bytes) -> bool:
        return selection.may_have(key) and history.place_of(key) is not None

    def collect_selected() -> Iterator[KeyVersion]:
        """Yield every change for timestamp estimation, but keep only the selected changes to limit memory use."""
        for change in source.changes():
            if is_selected(change.key):
                changes.append(change)
            yield change

    clock = revision_times(collect_selected(), keys=history.keys)
    keys = {*filter(is_selected, source.keys()), *(change.key for change in changes)}
    at_compaction = source.at(dict.fromkeys(keys, source.compact_revision)) if source.compact_revision else {}
    by_key: dict[bytes, list[VersionOf]] = {}
    for change in (*changes, *at_compaction.values()):
        if (version := _version(change, selection, clock, history)) is not None:
            by_key.setdefault(change.key, []).append(version)
    return {key: versions for key, versions in by_key.items() if any(version.found for version in versions)}


def _version(change: KeyVersion, selection: Wanted, clock: RevisionTimes, history: ObjectHistory) -> VersionOf | None:
    at = clock.time_of(change.revision) if clock.covers(change.revision) else None
    if change.value is None:
        return VersionOf(change.revision, None, at)
    stored = history.read(change)
    if stored is None or not selection.has(stored):
        return None
    return VersionOf(change.revision, stored, at or stored.last_write[1], change.version)


def holds_others(stored: StoredObject) -> bool:
    return stored.own_resource in _SUPPORT


def _is_support(history: ObjectHistory, key: bytes) -> bool:
    if not any(folder in key for folder in _SUPPORT_FOLDERS):  # This fast check rejects most keys without parsing.
        return False
    parsed_key = history.place_of(key)
    return parsed_key is not None and parsed_key.own_resource in _SUPPORT


def find_before(database: ObjectDatabase, selection: Wanted) -> FoundObjects:
    """Return a snapshot's live objects, plus objects deleted with their namespace or CRD shortly before the snapshot.

    Other recent deletions may have been intentional, so those objects are included only if they are requested by name.
    """
    live = find_live(database, selection)
    deleted = find_deleted(database, selection)
    live_identities = {stored.identity for stored in live.objects if not stored.is_going}
    recently_deleted = [
        stored
        for index, stored in enumerate(deleted.objects)
        if stored.identity not in live_identities
        and (deleted.deletions[index].went_with or selection.names or stored.own_resource in _SUPPORT)
    ]
    owned = set(deleted.owned)
    objects = [*(stored for stored in live.objects if not stored.is_going), *recently_deleted]
    if selection.names:
        source = database.source
        dependents = [
            stored for _, stored in database.at(dict.fromkeys(_owned_by(objects, database.live()), source.revision))
        ]
        objects += dependents
        owned |= {stored.identity for stored in dependents}
    return FoundObjects(tuple(objects), (*live.support, *deleted.support), owned=frozenset(owned))
