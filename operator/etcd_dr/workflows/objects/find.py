"""Pick objects in what one etcd, or a copy of it, has: as they are, as they were before their deletion, and all their
versions.

Most etcds hold one Kubernetes cluster. Where several share one, each has a prefix, and objects of one are never those
of another.
- A cluster is known by the uid of its namespace `kube-system`, to its API server, too.
- A member is not asked for all of its keys: whatever was changed in its last minutes leads to the prefixes that are in
  use.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from itertools import chain, islice
from typing import TYPE_CHECKING, Self, TypeVar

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

if TYPE_CHECKING:
    from etcd_dr.ports.etcd import DatabaseHistory, KeyHistory


OpenValue = Callable[[bytes, bytes], bytes]
"""Decrypts the value of a key; what it cannot open, or need not, comes back as it was."""

_MOST_PREFIXES = 300
_MOST_NAMED = 5
_MOST_PICKED = 100_000
"""So many records wait until the clusters are known; each takes 350 bytes."""
_SUPPORT = ("namespaces", DEFINITIONS)
_SUPPORT_FOLDERS = tuple(f"/{resource}/".encode() for resource in _SUPPORT)


def as_it_is(_key: bytes, value: bytes) -> bytes:
    """Open nothing."""
    return value


@dataclass(frozen=True, slots=True)
class ObjectHistory:
    """The objects of one cluster, in `source`; where its `keys` are not known, those of any."""

    source: KeyHistory
    open_value: OpenValue = as_it_is
    keys: ClusterKeys = ANY_PREFIX
    uid: str = ""
    """Of the namespace kube-system, by which the cluster is known; empty where it cannot be read."""

    def place_of(self, key: bytes) -> KeyPlace | None:
        """Return what a key says; None for one that is of no object of this cluster."""
        return self.keys.place_of(key)

    def read(self, version: KeyVersion) -> StoredObject | None:
        """Return the object that a version is; None for a deletion, and for what is no object of this cluster."""
        if self.keys.place_of(version.key) is None:  # nothing of another cluster is decrypted with keys of this one
            return None
        value = self.open_value(version.key, version.value or b"")
        return read_object(version.key, value, revision=version.revision, keys=self.keys)

    def at(self, wanted: Mapping[bytes, int]) -> Iterator[tuple[bytes, StoredObject]]:
        """Yield the objects of these keys as they were at revisions of their own. Raises RevisionUnavailable."""
        for key, version in sorted(self.source.at(wanted).items()):
            if (found := self.read(version)) is not None:
                yield key, found

    def clusters(self, *, named: str | None = None) -> tuple[Self, ...]:
        """Return the same of each cluster that is known here, in the order of their prefixes; empty: of none anything is known.

        `named` is the prefix of one whose API server may be gone for longer than a member remembers.
        """
        return self.clusters_of(self._marks(named))

    def clusters_of(self, marks: Mapping[bytes, KeyVersion]) -> tuple[Self, ...]:
        """Return the same of each cluster that these keys are marks of."""
        own = [key for key, version in marks.items() if is_mark(key, version.value or b"")]
        return tuple(replace(self, keys=keys, uid=self._uid(keys, marks)) for keys in keys_of_each(prefixes_among(own)))

    def _uid(self, keys: ClusterKeys, marks: Mapping[bytes, KeyVersion]) -> str:
        key = (keys.prefix or "").encode() + SYSTEM_NAMESPACE
        value = self.open_value(key, marks[key].value or b"") if key in marks else b""
        found = read_object(key, value, keys=keys)
        return found.uid if found is not None else ""

    def _marks(self, named: str | None) -> Mapping[bytes, KeyVersion]:
        """Return the marks of the clusters of which something was written since the last compaction, and of the one that is named."""
        marks: dict[bytes, KeyVersion] = {}
        known: set[bytes] = set()
        tried: set[bytes] = set()

        def look_below(prefix: bytes) -> None:
            tried.add(prefix)
            found = self.source.at(dict.fromkeys(marks_below(prefix), self.source.revision))
            if len(found) == len(MARKS):
                marks.update(found)
                known.add(prefix)

        if named is not None:
            look_below(normal_prefix(named).encode())
        folders: set[bytes] = set()
        for change in self.source.changes():
            folder = change.key[: change.key.rfind(b"/")]
            if folder in folders:
                continue
            folders.add(folder)
            for prefix in possible_prefixes(change.key, known):
                if prefix not in tried and len(tried) < _MOST_PREFIXES:
                    look_below(prefix)
        return marks


@dataclass(frozen=True, slots=True)
class ObjectDatabase(ObjectHistory):
    """The same for a database that was copied, whose living objects can be read in one go."""

    source: DatabaseHistory

    def live(self, *, which: Callable[[bytes], bool] = lambda _: True) -> Iterator[tuple[bytes, StoredObject]]:
        """Yield the objects that are alive, with their keys, of which `which` picks."""
        for key, record in self.source.live():
            if which(key) and (found := self.read(KeyVersion.parse(record))) is not None:
                yield key, found

    def _marks(self, _named: str | None) -> Mapping[bytes, KeyVersion]:
        return {key: KeyVersion.parse(record) for key, record in self.source.live() if key.endswith(MARKS)}


Objects = TypeVar("Objects", bound=ObjectHistory)


@dataclass(frozen=True, slots=True)
class ClusterChoice:
    """Which cluster is meant where an etcd holds several: that of a prefix, else the one that an API server serves.

    `server_uid` asks that server for the uid of its cluster, and is called only where it matters; empty: it is not known.
    """

    prefix: str | None = None
    open_value: OpenValue = as_it_is
    server_uid: Callable[[], str] = lambda: ""

    def history(self, source: KeyHistory) -> ObjectHistory:
        """Return what a member knows of the cluster. Raises UsageError where it is not clear which one is meant."""
        whole = ObjectHistory(source, self.open_value)
        return self._choose(whole, whole.clusters(named=self.prefix))

    def database(self, source: DatabaseHistory) -> ObjectDatabase:
        """Return what a database has of the cluster. Raises likewise."""
        whole = ObjectDatabase(source, self.open_value)
        return self._choose(whole, whole.clusters())

    def histories(self, source: KeyHistory) -> Sequence[ObjectHistory]:
        """Return what a member knows of each cluster, or only of the one whose prefix was named."""
        whole = ObjectHistory(source, self.open_value)
        return self._listed(whole, whole.clusters(named=self.prefix))

    def databases(self, source: DatabaseHistory) -> Sequence[ObjectDatabase]:
        """Return what a database has of each, likewise."""
        whole = ObjectDatabase(source, self.open_value)
        return self._listed(whole, whole.clusters())

    def living(
        self,
        source: DatabaseHistory,
        *,
        which: Callable[[bytes], bool] = lambda _: True,
        unread: Callable[[bytes], object] = lambda _: None,
        most_picked: int = _MOST_PICKED,
    ) -> Iterator[tuple[ObjectDatabase, StoredObject]]:
        """Yield the living objects that `which` picks by their keys, each with its cluster, of the same clusters.

        `unread` is given the key of each that cannot be read. The database is gone through once, for the clusters and the objects;
        where more than `most_picked` are picked, a second time for these.
        """
        marks: dict[bytes, KeyVersion] = {}
        picked: list[tuple[bytes, memoryview]] | None = []
        for key, record in source.live():
            if key.endswith(MARKS):
                marks[key] = KeyVersion.parse(record)
            if picked is not None and which(key):
                picked.append((key, record))
                picked = picked if len(picked) <= most_picked else None
        whole = ObjectDatabase(source, self.open_value)
        clusters = self._listed(whole, whole.clusters_of(marks))
        for key, record in (each for each in source.live() if which(each[0])) if picked is None else picked:
            objects = next((each for each in clusters if each.place_of(key) is not None), None)
            if objects is None:
                continue
            if (found := objects.read(KeyVersion.parse(record))) is not None:
                yield objects, found
            elif objects.keys.prefix is not None or is_usual(key):  # else it may be no object at all
                unread(key)

    def _listed(self, whole: Objects, clusters: Sequence[Objects]) -> Sequence[Objects]:
        return clusters if self.prefix is None and len(clusters) > 1 else [self._choose(whole, clusters)]

    def _choose(self, whole: Objects, clusters: Sequence[Objects]) -> Objects:
        if self.prefix is not None:
            prefix = normal_prefix(self.prefix)
            found = next((each for each in clusters if each.keys.prefix == prefix), None)
            if found is None and clusters:
                raise _not_one_of(clusters, f"no Kubernetes cluster in this etcd database uses the prefix {prefix}")
            return found or replace(whole, keys=ClusterKeys(prefix))
        if len(clusters) < 2:
            return clusters[0] if clusters else whole
        uid = self.server_uid()
        served = next((each for each in clusters if uid and each.uid == uid), None)
        if served is None:
            raise _not_one_of(clusters, f"{len(clusters)} Kubernetes clusters share this etcd database")
        return served


def _not_one_of(clusters: Sequence[ObjectHistory], why: str) -> UsageError:
    named = [f"--etcd-prefix {shlex.quote(each.keys.prefix or '/')}" for each in clusters[:_MOST_NAMED]]
    more = f" (and {len(clusters) - _MOST_NAMED} more)" if len(clusters) > _MOST_NAMED else ""
    return UsageError(why, next_step=f"Select a cluster with {' or '.join(named)}{more}.")


@dataclass(frozen=True, slots=True)
class FoundObjects:
    """Objects that are meant, and the namespaces and definitions that they may need.

    `deletions` says when each went.
    """

    objects: tuple[StoredObject, ...]
    support: tuple[StoredObject, ...] = ()
    deletions: Mapping[int, ObjectDeletion] = field(default_factory=dict)
    """By the place of the object in `objects`."""
    owned: frozenset[Identity] = frozenset()
    """Those of `objects` that only belong to others that were named: they come back where they are missing."""


def find_live(database: ObjectDatabase, wanted: Wanted) -> FoundObjects:
    """Return the objects that are alive, with the namespaces and definitions that a restore may need."""
    objects: list[StoredObject] = []
    support: list[StoredObject] = []
    for key, found in database.live(which=lambda key: wanted.may_have(key) or _is_support(database, key)):
        if wanted.has(found):
            objects.append(found)
        if _is_support(database, key):
            support.append(found)
    return FoundObjects(tuple(objects), tuple(support))


def find_deleted(history: ObjectHistory, wanted: Wanted) -> FoundObjects:
    """Return the objects that vanished since the last compaction, as they were before, and those that were made again.

    Raises RevisionUnavailable where a compaction came in between.
    """
    known = recent_deletions(history.source.changes(), keys=history.keys).deletions
    known = {**known, **_about_to_go(history, known)}
    # What belonged to a named object may have any name.
    asked = {
        key: each.before
        for key, each in known.items()
        if wanted.names or wanted.may_have(key) or _is_support(history, key)
    }
    objects: list[StoredObject] = []
    support: list[StoredObject] = []
    others: dict[bytes, StoredObject] = {}
    deletions: dict[int, ObjectDeletion] = {}
    for key, found in history.at(asked):
        # Where the deletion began before all that is known here, the object is as it was on its way out. One that has hung
        # there for long was meant to go, unless it is named.
        is_recent = not found.is_going or known[key].ended or wanted.names
        if is_recent and wanted.has(found):
            deletions[len(objects)] = known[key]
            objects.append(found)
        else:
            others[key] = found
        if _is_support(history, key):
            support.append(found)
    owned = _owned_by(objects, others.items()) if wanted.names else {}
    for key, owner in owned.items():
        deletions[len(objects)] = replace(known[key], went_with=known[key].went_with or owner)
        objects.append(others[key])
    return FoundObjects(tuple(objects), tuple(support), deletions, frozenset(others[key].identity for key in owned))


def find_at(history: ObjectHistory, wanted: Wanted, revision: int) -> FoundObjects:
    """Return the objects as they were at a revision that the history covers. Raises RevisionUnavailable where a compaction came
    in between."""
    keys = chain(history.source.keys(), (change.key for change in history.source.changes()))
    asked = {key: revision for key in keys if wanted.may_have(key) or _is_support(history, key)}
    found = [each for _, each in history.at(asked)]
    return FoundObjects(
        tuple(each for each in found if wanted.has(each)), tuple(each for each in found if holds_others(each))
    )


def _owned_by(owners: Iterable[StoredObject], others: Iterable[tuple[bytes, StoredObject]]) -> dict[bytes, str]:
    """Return the keys of what belongs to these objects, and of what belongs to that, each with the name of its owner.

    The garbage collector takes all of it along with them.
    """
    taken = {each.uid: str(each.identity) for each in owners if each.uid}
    links = [
        (key, each.uid, str(each.identity), [owner.uid for owner in each.owners])
        for key, each in (others if taken else ())
        if each.owners and each.uid not in taken
    ]
    found: dict[bytes, str] = {}
    while more := [link for link in links if link[0] not in found and not taken.keys().isdisjoint(link[3])]:
        found |= {key: next(taken[uid] for uid in uids if uid in taken) for key, _, _, uids in more}
        taken |= {uid: name for _, uid, name, _ in more}
    return found


def _about_to_go(history: ObjectHistory, known: Mapping[bytes, ObjectDeletion]) -> dict[bytes, ObjectDeletion]:
    """Return what is still there, and goes with a namespace or a definition whose own deletion has begun.

    Kubernetes begins some seconds later to delete what is in them, and may be held up by an API that does not answer.
    """
    going = {key: each for key, each in known.items() if each.is_going}
    holders = holders_among(going, history.keys)
    found = dict[bytes, ObjectDeletion]()
    for key in history.source.keys() if holders else ():
        place = history.place_of(key)
        if place is None or place.own_resource in NOISE or (key in known and not known[key].is_back):
            continue
        for holder, went_with in islice(taken_along_by(place, holders), 1):
            found[key] = replace(holder, key=key, went_with=went_with)
    return found


@dataclass(frozen=True, slots=True)
class VersionOf:
    """One version of an object; `found` None: it was deleted then. `writes` counts them since it was created."""

    revision: int
    found: StoredObject | None
    at: datetime | None = None
    writes: int = 0


def versions_of(history: ObjectHistory, wanted: Wanted) -> dict[bytes, list[VersionOf]]:
    """Return every version that is still there of the objects that are meant, the newest first, by etcd key.

    Raises RevisionUnavailable where a compaction came in between.
    """
    source = history.source
    changes: list[KeyVersion] = []

    def is_meant(key: bytes) -> bool:
        return wanted.may_have(key) and history.place_of(key) is not None

    def keeping_meant() -> Iterator[KeyVersion]:
        """All changes tell the time; kept, they would be as large as a database that was never compacted."""
        for change in source.changes():
            if is_meant(change.key):
                changes.append(change)
            yield change

    clock = revision_times(keeping_meant(), keys=history.keys)
    keys = {*filter(is_meant, source.keys()), *(change.key for change in changes)}
    at_compaction = source.at(dict.fromkeys(keys, source.compact_revision)) if source.compact_revision else {}
    found: dict[bytes, list[VersionOf]] = {}
    for change in (*changes, *at_compaction.values()):
        if (version := _version(change, wanted, clock, history)) is not None:
            found.setdefault(change.key, []).append(version)
    return {key: versions for key, versions in found.items() if any(each.found for each in versions)}


def _version(change: KeyVersion, wanted: Wanted, clock: RevisionTimes, history: ObjectHistory) -> VersionOf | None:
    at = clock.time_of(change.revision) if clock.covers(change.revision) else None
    if change.value is None:
        return VersionOf(change.revision, None, at)
    found = history.read(change)
    if found is None or not wanted.has(found):
        return None
    return VersionOf(change.revision, found, at or found.last_write[1], change.version)


def holds_others(found: StoredObject) -> bool:
    """Whether other objects come and go with it: a namespace, or a definition."""
    return found.own_resource in _SUPPORT


def _is_support(history: ObjectHistory, key: bytes) -> bool:
    if not any(folder in key for folder in _SUPPORT_FOLDERS):  # most keys are told so in no time
        return False
    place = history.place_of(key)
    return place is not None and place.own_resource in _SUPPORT


def find_before(database: ObjectDatabase, wanted: Wanted) -> FoundObjects:
    """Return the objects as a snapshot had them before their deletion: those that were alive in it, and those that went with
    their namespace or definition in the minutes before it was taken.

    What else was deleted in these minutes is left out, unless it is named: it may have been meant.
    """
    live = find_live(database, wanted)
    gone = find_deleted(database, wanted)
    known = {each.identity for each in live.objects if not each.is_going}
    more = [
        each
        for place, each in enumerate(gone.objects)
        if each.identity not in known
        and (gone.deletions[place].went_with or wanted.names or each.own_resource in _SUPPORT)
    ]
    owned = set(gone.owned)
    objects = [*(each for each in live.objects if not each.is_going), *more]
    if wanted.names:
        source = database.source
        found = [each for _, each in database.at(dict.fromkeys(_owned_by(objects, database.live()), source.revision))]
        objects += found
        owned |= {each.identity for each in found}
    return FoundObjects(tuple(objects), (*live.support, *gone.support), owned=frozenset(owned))
