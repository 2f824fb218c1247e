"""Find live objects, deleted objects and object versions in an etcd member or a database file.

Several Kubernetes clusters can share one etcd cluster, each under its own key prefix. Objects from different clusters
are always kept separate. A cluster is identified by the UID of its `kube-system` namespace, which can be read from both
etcd and the API server. On a live member, the prefixes are discovered from recent changes, to avoid listing all keys.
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
    KUBE_SYSTEM_SUFFIX,
    MARKER_SUFFIXES,
    ClusterKeys,
    ParsedObjectKey,
    detect_cluster_prefixes,
    is_standard_object_key,
    marker_keys_for,
    normalize_etcd_prefix,
    partition_keyspace,
    possible_prefixes,
)
from etcd_dr.domain.objects.deletions import (
    CRD_RESOURCE,
    EPHEMERAL_RESOURCES,
    UNTRACKED_RESOURCES,
    ObjectDeletion,
    RevisionTimes,
    estimate_revision_times,
    find_parent_deletions,
    find_recent_deletions,
    index_parent_deletions,
)
from etcd_dr.domain.objects.helm import RECORD_PREFIX, ReleaseRecord
from etcd_dr.domain.objects.rules import reason_to_skip
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.objects.stored import ObjectIdentity, StoredObject, is_cluster_marker, read_object
from etcd_dr.errors import UsageError
from etcd_dr.ports.etcd import DatabaseHistory, KeyHistory

DecryptValue = Callable[[bytes, bytes], bytes]
"""A function that decrypts a key's value. It returns the value unchanged if it is unencrypted or undecryptable."""

_MAX_PREFIXES = 300
_MAX_PREFIXES_IN_HINT = 5
_MAX_BUFFERED_RECORDS = 100_000
"""The maximum number of records to buffer while clusters are being discovered. Each takes 350 bytes."""
_PREREQUISITE_RESOURCES = ("namespaces", CRD_RESOURCE)
_PREREQUISITE_FOLDERS = tuple(f"/{resource}/".encode() for resource in _PREREQUISITE_RESOURCES)


def no_decryption(_key: bytes, value: bytes) -> bytes:
    return value


@dataclass(frozen=True, slots=True)
class ObjectHistory:
    """Reads a Kubernetes cluster's objects from a `KeyHistory`. By default, any key prefix is accepted."""

    source: KeyHistory
    decrypt_value: DecryptValue = no_decryption
    keys: ClusterKeys = ANY_PREFIX
    uid: str = ""
    """The UID of the cluster's `kube-system` namespace, or an empty string if it cannot be read."""

    def parse_key(self, key: bytes) -> ParsedObjectKey | None:
        return self.keys.parse_key(key)

    def read(self, version: KeyVersion) -> StoredObject | None:
        """Decode one version of an etcd key into a Kubernetes object.

        Returns None for tombstones and for keys that are not Kubernetes objects in this cluster.
        """
        # Never use this cluster's encryption keys on another cluster's data.
        if self.keys.parse_key(version.key) is None:
            return None
        value = self.decrypt_value(version.key, version.value or b"")
        return read_object(version.key, value, revision=version.revision, keys=self.keys)

    def at(self, revisions: Mapping[bytes, int]) -> Iterator[tuple[bytes, StoredObject]]:
        """Yield (key, object) for each key in `revisions`, read at its requested revision.

        Raises RevisionUnavailable if a requested revision has been compacted.
        """
        for key, version in sorted(self.source.versions_at(revisions).items()):
            if (stored := self.read(version)) is not None:
                yield key, stored

    def clusters(self, *, explicit_prefix: str | None = None) -> tuple[Self, ...]:
        """Return a view of each Kubernetes cluster found in the etcd data, sorted by key prefix.

        On a live member, detection relies on recent writes. `explicit_prefix` is always checked too, because a cluster
        whose API server is down may have no recent writes.
        """
        return self.clusters_of(self._find_markers(explicit_prefix))

    def clusters_of(self, markers: Mapping[bytes, KeyVersion]) -> tuple[Self, ...]:
        marker_keys = [key for key, version in markers.items() if is_cluster_marker(key, version.value or b"")]
        return tuple(
            replace(self, keys=keys, uid=self._uid(keys, markers))
            for keys in partition_keyspace(detect_cluster_prefixes(marker_keys))
        )

    def _uid(self, keys: ClusterKeys, markers: Mapping[bytes, KeyVersion]) -> str:
        key = (keys.prefix or "").encode() + KUBE_SYSTEM_SUFFIX
        value = self.decrypt_value(key, markers[key].value or b"") if key in markers else b""
        stored = read_object(key, value, keys=keys)
        return stored.uid if stored is not None else ""

    def _find_markers(self, explicit_prefix: str | None) -> Mapping[bytes, KeyVersion]:
        markers: dict[bytes, KeyVersion] = {}
        cluster_prefixes: set[bytes] = set()
        tried: set[bytes] = set()

        def probe_prefix(prefix: bytes) -> None:
            tried.add(prefix)
            versions = self.source.versions_at(dict.fromkeys(marker_keys_for(prefix), self.source.revision))
            if len(versions) == len(MARKER_SUFFIXES):
                markers.update(versions)
                cluster_prefixes.add(prefix)

        if explicit_prefix is not None:
            probe_prefix(normalize_etcd_prefix(explicit_prefix).encode())
        folders: set[bytes] = set()
        for change in self.source.changes():
            folder = change.key[: change.key.rfind(b"/")]
            if folder in folders:
                continue
            folders.add(folder)
            for prefix in possible_prefixes(change.key, cluster_prefixes):
                if prefix not in tried and len(tried) < _MAX_PREFIXES:
                    probe_prefix(prefix)
        return markers


@dataclass(frozen=True, slots=True)
class ObjectDatabase(ObjectHistory):
    """An `ObjectHistory` backed by a database file. It can read all live objects in one pass."""

    source: DatabaseHistory

    def live(self, *, key_filter: Callable[[bytes], bool] = lambda _: True) -> Iterator[tuple[bytes, StoredObject]]:
        for key, record in self.source.live():
            if key_filter(key) and (stored := self.read(KeyVersion.parse(record))) is not None:
                yield key, stored

    def _find_markers(self, _explicit_prefix: str | None) -> Mapping[bytes, KeyVersion]:
        return {key: KeyVersion.parse(record) for key, record in self.source.live() if key.endswith(MARKER_SUFFIXES)}


HistoryT = TypeVar("HistoryT", bound=ObjectHistory)


@dataclass(frozen=True, slots=True)
class ClusterChoice:
    """Selects one of several Kubernetes clusters that share an etcd cluster.

    If `prefix` is set, the cluster with that key prefix is selected. Otherwise, if there are several candidates, the
    cluster is selected by UID. The `server_uid` callback returns the cluster UID reported by the API server, or an
    empty string if it is unknown.
    """

    prefix: str | None = None
    decrypt_value: DecryptValue = no_decryption
    server_uid: Callable[[], str] = lambda: ""

    def history(self, source: KeyHistory) -> ObjectHistory:
        unscoped = ObjectHistory(source, self.decrypt_value)
        return self._choose(unscoped, unscoped.clusters(explicit_prefix=self.prefix))

    def database(self, source: DatabaseHistory) -> ObjectDatabase:
        unscoped = ObjectDatabase(source, self.decrypt_value)
        return self._choose(unscoped, unscoped.clusters())

    def histories(self, source: KeyHistory) -> Sequence[ObjectHistory]:
        unscoped = ObjectHistory(source, self.decrypt_value)
        return self._choose_all(unscoped, unscoped.clusters(explicit_prefix=self.prefix))

    def databases(self, source: DatabaseHistory) -> Sequence[ObjectDatabase]:
        unscoped = ObjectDatabase(source, self.decrypt_value)
        return self._choose_all(unscoped, unscoped.clusters())

    def live_objects(
        self,
        source: DatabaseHistory,
        *,
        key_filter: Callable[[bytes], bool] = lambda _: True,
        on_unreadable: Callable[[bytes], object] = lambda _: None,
        max_buffered: int = _MAX_BUFFERED_RECORDS,
    ) -> Iterator[tuple[ObjectDatabase, StoredObject]]:
        """Yield (cluster, object) for each live key that matches `key_filter`.

        If more than `max_buffered` keys match, the database is scanned twice.
        """
        markers: dict[bytes, KeyVersion] = {}
        buffered: list[tuple[bytes, memoryview]] | None = []
        for key, record in source.live():
            if key.endswith(MARKER_SUFFIXES):
                markers[key] = KeyVersion.parse(record)
            if buffered is not None and key_filter(key):
                buffered.append((key, record))
                if len(buffered) > max_buffered:
                    buffered = None
        unscoped = ObjectDatabase(source, self.decrypt_value)
        clusters = self._choose_all(unscoped, unscoped.clusters_of(markers))

        records = (entry for entry in source.live() if key_filter(entry[0])) if buffered is None else buffered
        for key, record in records:
            objects = next((cluster for cluster in clusters if cluster.parse_key(key) is not None), None)
            if objects is None:
                continue
            if (stored := objects.read(KeyVersion.parse(record))) is not None:
                yield objects, stored
            elif objects.keys.prefix is not None or is_standard_object_key(
                key
            ):  # Other keys may not be Kubernetes objects.
                on_unreadable(key)

    def _choose_all(self, unscoped: HistoryT, clusters: Sequence[HistoryT]) -> Sequence[HistoryT]:
        return clusters if self.prefix is None and len(clusters) > 1 else [self._choose(unscoped, clusters)]

    def _choose(self, unscoped: HistoryT, clusters: Sequence[HistoryT]) -> HistoryT:
        if self.prefix is not None:
            prefix = normalize_etcd_prefix(self.prefix)
            match = next((cluster for cluster in clusters if cluster.keys.prefix == prefix), None)
            if match is None and clusters:
                raise _cluster_choice_error(
                    clusters, f"no Kubernetes cluster in this etcd database uses the prefix {prefix}"
                )
            return match or replace(unscoped, keys=ClusterKeys(prefix))
        if len(clusters) < 2:
            return clusters[0] if clusters else unscoped
        uid = self.server_uid()
        served = next((cluster for cluster in clusters if uid and cluster.uid == uid), None)
        if served is None:
            raise _cluster_choice_error(clusters, f"{len(clusters)} Kubernetes clusters share this etcd database")
        return served


def _cluster_choice_error(clusters: Sequence[ObjectHistory], message: str) -> UsageError:
    flags = [f"--etcd-prefix {shlex.quote(cluster.keys.prefix or '/')}" for cluster in clusters[:_MAX_PREFIXES_IN_HINT]]
    more = f" (and {len(clusters) - _MAX_PREFIXES_IN_HINT} more)" if len(clusters) > _MAX_PREFIXES_IN_HINT else ""
    return UsageError(message, next_step=f"Select a cluster with {' or '.join(flags)}{more}.")


@dataclass(frozen=True, slots=True)
class MatchedObjects:
    """The objects that match a selection, and the namespaces and CRDs that may be needed to restore them."""

    objects: tuple[StoredObject, ...]
    prerequisites: tuple[StoredObject, ...] = ()
    deletions: Mapping[int, ObjectDeletion] = field(default_factory=dict)
    """The details of each object's deletion, keyed by its index in `objects`."""
    owned: frozenset[ObjectIdentity] = frozenset()
    """The objects that are included only because their owner was requested. They are restored only if missing."""
    before_uninstall: tuple[ReleaseRecord, ...] = ()
    """The earlier versions of the Helm records that `helm uninstall` modified, whether or not they are selected."""


def find_live(database: ObjectDatabase, selection: ObjectSelector) -> MatchedObjects:
    objects: list[StoredObject] = []
    prerequisites: list[StoredObject] = []
    for key, stored in database.live(
        key_filter=lambda key: selection.may_match_key(key) or _is_prerequisite(database, key)
    ):
        if selection.matches(stored):
            objects.append(stored)
        if _is_prerequisite(database, key):
            prerequisites.append(stored)
    return MatchedObjects(tuple(objects), tuple(prerequisites))


def find_deleted(history: ObjectHistory, selection: ObjectSelector) -> MatchedObjects:
    """Return the last version of each matching object deleted since the last compaction.

    An object is included even if it has since been recreated. Raises RevisionUnavailable if etcd is compacted during
    the read.
    """
    helm_writes: dict[bytes, int] = {}
    helm_prefix = RECORD_PREFIX.encode()

    def note_helm_writes() -> Iterator[KeyVersion]:
        for change in history.source.changes():
            if helm_prefix in change.key and change.value is not None:
                helm_writes.setdefault(change.key, change.revision)
            yield change

    recent = find_recent_deletions(note_helm_writes(), keys=history.keys).deletions
    recent = {**recent, **_pending_deletions(history, recent)}
    # Dependents of a requested object can have any name, so they cannot be filtered by key.
    revisions = {
        key: deletion.last_good_revision
        for key, deletion in recent.items()
        if selection.names or selection.may_match_key(key) or _is_prerequisite(history, key)
    }
    objects: list[StoredObject] = []
    prerequisites: list[StoredObject] = []
    others: dict[bytes, StoredObject] = {}
    deletions: dict[int, ObjectDeletion] = {}
    for key, stored in history.at(revisions):
        if _is_unrequested_ephemeral(stored, selection):
            continue
        # If the deletion started before the available history, only the terminating state is known. An object that has
        # been terminating for that long is assumed to be deleted on purpose, unless it is requested by name.
        is_recent = not stored.is_terminating or recent[key].end_revision or selection.names
        if is_recent and selection.matches(stored):
            deletions[len(objects)] = recent[key]
            objects.append(stored)
        else:
            others[key] = stored
        if _is_prerequisite(history, key):
            prerequisites.append(stored)
    owned = _find_dependents(objects, others.items()) if selection.names else {}
    for key, owner in owned.items():
        deletions[len(objects)] = replace(recent[key], deleted_with=recent[key].deleted_with or owner)
        objects.append(others[key])
    return MatchedObjects(
        tuple(objects),
        tuple(prerequisites),
        deletions,
        frozenset(others[key].identity for key in owned),
        tuple(_records_before_uninstall(history, helm_writes)),
    )


def _is_unrequested_ephemeral(stored: StoredObject, selection: ObjectSelector) -> bool:
    if stored.builtin_resource not in EPHEMERAL_RESOURCES:
        return False
    if (selection.names or selection.kinds) and selection.without_contents().matches(stored):
        return False
    return bool(stored.encrypted or reason_to_skip(stored, has_selector=lambda *_: True))


def _records_before_uninstall(history: ObjectHistory, last_writes: Mapping[bytes, int]) -> Iterator[ReleaseRecord]:
    revisions = last_writes
    while revisions:
        earlier = {}
        for key, stored in history.at(revisions):
            if (record := ReleaseRecord.of(stored)) is None:
                continue
            if record.is_uninstalled:
                if stored.revision > history.source.compact_revision:
                    earlier[key] = stored.revision - 1
            elif stored.revision < last_writes[key]:
                yield record
        revisions = earlier


def find_at(history: ObjectHistory, selection: ObjectSelector, revision: int) -> MatchedObjects:
    keys = chain(history.source.keys(), (change.key for change in history.source.changes()))
    revisions = {key: revision for key in keys if selection.may_match_key(key) or _is_prerequisite(history, key)}
    objects = [stored for _, stored in history.at(revisions)]
    return MatchedObjects(
        tuple(stored for stored in objects if selection.matches(stored)),
        tuple(stored for stored in objects if is_namespace_or_crd(stored)),
    )


@dataclass(slots=True)
class _OwnedObject:
    key: bytes
    uid: str
    name: str
    owner_uids: list[str]


def _find_dependents(owners: Iterable[StoredObject], others: Iterable[tuple[bytes, StoredObject]]) -> dict[bytes, str]:
    """Find the objects that are directly or indirectly owned by `owners`.

    The result maps each object's etcd key to the name of its owner. The Kubernetes garbage collector deletes these
    objects together with their owners.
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


def _pending_deletions(
    history: ObjectHistory, deletions: Mapping[bytes, ObjectDeletion]
) -> dict[bytes, ObjectDeletion]:
    """Return pending deletions for live objects whose namespace or CRD is terminating.

    Kubernetes starts deleting these objects after a few seconds, or later if an API is unresponsive.
    """
    terminating = {key: deletion for key, deletion in deletions.items() if deletion.is_terminating}
    holders = index_parent_deletions(terminating, history.keys)
    pending = dict[bytes, ObjectDeletion]()
    for key in history.source.keys() if holders else ():
        parsed_key = history.parse_key(key)
        if (
            parsed_key is None
            or parsed_key.built_in_resource in UNTRACKED_RESOURCES
            or (key in deletions and not deletions[key].is_recreated)
        ):
            continue
        for holder, deleted_with in islice(find_parent_deletions(parsed_key, holders), 1):
            pending[key] = replace(holder, key=key, deleted_with=deleted_with)
    return pending


@dataclass(frozen=True, slots=True)
class ObjectRevision:
    """One version of an object. `stored` is None for a deletion, and `writes` counts the writes since creation."""

    revision: int
    stored: StoredObject | None
    at: datetime | None = None
    writes: int = 0


def versions_of(history: ObjectHistory, selection: ObjectSelector) -> dict[bytes, list[ObjectRevision]]:
    """Return all available versions of the selected objects, grouped by etcd key and newest first.

    Raises RevisionUnavailable if etcd is compacted during the read.
    """
    source = history.source
    changes: list[KeyVersion] = []

    def is_selected(key: bytes) -> bool:
        return selection.may_match_key(key) and history.parse_key(key) is not None

    def collect_selected() -> Iterator[KeyVersion]:
        """Yield all changes, and append those that affect the selected keys to `changes`.

        Timestamp estimation needs every change, but storing them all would use too much memory.
        """
        for change in source.changes():
            if is_selected(change.key):
                changes.append(change)
            yield change

    clock = estimate_revision_times(collect_selected(), keys=history.keys)
    keys = {*filter(is_selected, source.keys()), *(change.key for change in changes)}
    at_compaction = source.versions_at(dict.fromkeys(keys, source.compact_revision)) if source.compact_revision else {}
    by_key: dict[bytes, list[ObjectRevision]] = {}
    for change in (*changes, *at_compaction.values()):
        if (version := _version(change, selection, clock, history)) is not None:
            by_key.setdefault(change.key, []).append(version)
    return {key: versions for key, versions in by_key.items() if any(version.stored for version in versions)}


def _version(
    change: KeyVersion, selection: ObjectSelector, clock: RevisionTimes, history: ObjectHistory
) -> ObjectRevision | None:
    at = clock.time_of(change.revision) if clock.covers(change.revision) else None
    if change.value is None:
        return ObjectRevision(change.revision, None, at)
    stored = history.read(change)
    if stored is None or not selection.matches(stored):
        return None
    return ObjectRevision(change.revision, stored, at or stored.last_write[1], change.version)


def is_namespace_or_crd(stored: StoredObject) -> bool:
    return stored.builtin_resource in _PREREQUISITE_RESOURCES


def _is_prerequisite(history: ObjectHistory, key: bytes) -> bool:
    if not any(folder in key for folder in _PREREQUISITE_FOLDERS):  # This fast check rejects most keys without parsing.
        return False
    parsed_key = history.parse_key(key)
    return parsed_key is not None and parsed_key.built_in_resource in _PREREQUISITE_RESOURCES


def find_before_deletion(database: ObjectDatabase, selection: ObjectSelector) -> MatchedObjects:
    """Return the selected objects in a snapshot, including some that were deleted shortly before it was taken.

    A deleted object is included if it was deleted together with its namespace or CRD, or if the user requested it by
    name. Other deleted objects are omitted, because they may have been deleted intentionally.
    """
    live = find_live(database, selection)
    deleted = find_deleted(database, selection)
    live_identities = {stored.identity for stored in live.objects if not stored.is_terminating}
    recently_deleted = [
        stored
        for index, stored in enumerate(deleted.objects)
        if stored.identity not in live_identities
        and (
            deleted.deletions[index].deleted_with
            or selection.names
            or stored.builtin_resource in _PREREQUISITE_RESOURCES
        )
    ]
    owned = set(deleted.owned)
    objects = [*(stored for stored in live.objects if not stored.is_terminating), *recently_deleted]
    if selection.names:
        source = database.source
        dependents = [
            stored
            for _, stored in database.at(dict.fromkeys(_find_dependents(objects, database.live()), source.revision))
        ]
        objects += dependents
        owned |= {stored.identity for stored in dependents}
    return MatchedObjects(
        tuple(objects),
        (*live.prerequisites, *deleted.prerequisites),
        owned=frozenset(owned),
        before_uninstall=deleted.before_uninstall,
    )
