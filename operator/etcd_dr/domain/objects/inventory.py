"""Counts the Kubernetes objects in a snapshot and detects deletions since the previous snapshot.

Objects that controllers routinely create and delete are not reported.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import chain
from typing import NamedTuple

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import (
    ANY_PREFIX,
    DEFAULT_ETCD_PREFIX,
    MARKER_SUFFIXES,
    detect_cluster_prefixes,
    guess_prefix,
    is_built_in_group,
    is_standard_object_key,
    partition_keyspace,
)
from etcd_dr.domain.objects.deletions import ROUTINELY_DELETED_RESOURCES
from etcd_dr.domain.objects.selector import kind_display_names
from etcd_dr.domain.objects.stored import encrypted_placeholder, is_cluster_marker, read_object
from etcd_dr.domain.packed import PackedRows
from etcd_dr.domain.usage import UsageTable

_CONTROLLER_MANAGED_RESOURCES = ROUTINELY_DELETED_RESOURCES | {
    "nodes",
    "csinodes",
    "volumeattachments",
    "certificatesigningrequests",
    "csistoragecapacities",
}
_NAMESPACE_RESOURCE = ("namespaces", "")
"""The resource and group of Namespace objects. Their deletion is reported through `NamespaceLoss.is_gone`."""
_MAX_FOLDERS_WITHOUT_OBJECTS = 10_000
"""If this many key folders contain no object, the database is assumed not to belong to Kubernetes."""
_NOTABLE_SHARE = 0.1
_MAX_SAMPLES = 5


class ObjectCollection(NamedTuple):
    """Identifies all objects of one kind in one namespace.

    `namespace` is empty for cluster-scoped objects. `prefix` distinguishes Kubernetes clusters that share one etcd.
    """

    namespace: str
    resource: str
    kind: str
    group: str
    prefix: str = DEFAULT_ETCD_PREFIX

    @property
    def stable_key(self) -> tuple[str, str, str, str]:
        """A collection identifier that is unaffected by encryption at rest.

        It omits the kind and any built-in API group, because neither can be determined from an encrypted object's etcd
        key.
        """
        return self.prefix, self.namespace, self.resource, "" if is_built_in_group(self.group) else self.group

    @property
    def is_controller_managed(self) -> bool:
        return self.resource in _CONTROLLER_MANAGED_RESOURCES and is_built_in_group(self.group)


ObjectCounts = Mapping[ObjectCollection, int]


def count_objects(live: Iterable[tuple[bytes, memoryview]]) -> ObjectCounts:
    counts: Counter[ObjectCollection] = Counter()
    for collection, count in count_folders(live):
        counts[collection] += count
    return counts


def count_folders(
    live: Iterable[tuple[bytes, memoryview]], *, on_unreadable: Callable[[bytes], object] = lambda _: None
) -> Iterator[tuple[ObjectCollection, int]]:
    """Group the keys by folder, and yield each folder's `ObjectCollection` and number of objects.

    A key's folder is the part before its last slash. Only a few values in each folder are decoded. If none of those
    values is readable, the folder is skipped.
    """
    counts: dict[bytes, int] = {}
    samples = PackedRows[tuple[bytes, str, str, str, str]]()
    marker_keys: list[bytes] = []
    unreadable_keys: dict[bytes, list[bytes]] = {}
    for key, record in live:
        if key.endswith(MARKER_SUFFIXES) and is_cluster_marker(key, KeyVersion.parse(record).value or b""):
            marker_keys.append(key)
        folder = key[: key.rfind(b"/")]
        previous_count = counts.get(folder, 0)
        counts[folder] = previous_count + 1
        has_sample = previous_count > len(unreadable_keys.get(folder, ()))
        if previous_count >= _MAX_SAMPLES or has_sample:
            continue
        if len(counts) > _MAX_FOLDERS_WITHOUT_OBJECTS and not samples:
            return
        if (obj := read_object(key, KeyVersion.parse(record).value or b"")) is not None:
            samples.append((key, obj.namespace, obj.kind, obj.group, obj.encrypted))
        else:
            unreadable_keys.setdefault(folder, []).append(key)
    clusters = partition_keyspace(detect_cluster_prefixes(marker_keys))
    for key in chain.from_iterable(unreadable_keys.values()):
        if is_standard_object_key(key) or any(cluster.parse_key(key) for cluster in clusters):
            on_unreadable(key)
    for key, namespace, kind, group, encrypted in samples:
        keys = next((cluster for cluster in clusters if cluster.parse_key(key) is not None), ANY_PREFIX)
        if (parsed_key := keys.parse_key(key)) is None:  # not a Kubernetes object
            continue
        prefix = guess_prefix(key) if keys.prefix is None else keys.prefix
        collection = ObjectCollection(namespace, parsed_key.resource, kind, group, prefix)
        if encrypted:  # parse the key again now that the cluster's prefix is known
            obj = encrypted_placeholder(parsed_key, encrypted)
            collection = ObjectCollection(obj.namespace, parsed_key.resource, obj.kind, obj.group, prefix)
        yield collection, counts.pop(key[: key.rfind(b"/")])


@dataclass(frozen=True, slots=True)
class NamespaceLoss:
    """The objects that disappeared from a namespace between two snapshots.

    `namespace` is empty for cluster-scoped objects. `kinds` holds the counts per kind, in descending order. The field
    names are serialized as part of `LeaderStatus`, so they must not change.
    """

    namespace: str
    kinds: tuple[tuple[str, int], ...]
    is_gone: bool = False
    """Whether the namespace itself was deleted."""
    prefix: str = DEFAULT_ETCD_PREFIX

    @property
    def lost_count(self) -> int:
        return sum(count for _, count in self.kinds)


def find_namespace_losses(before: ObjectCounts, after: ObjectCounts) -> tuple[NamespaceLoss, ...]:
    remaining: Counter[tuple[str, str, str, str]] = Counter()
    for collection, count in after.items():
        remaining[collection.stable_key] += count
    lost: dict[tuple[str, str], Counter[tuple[str, str]]] = {}
    for collection, count in before.items():
        decrease = count - remaining[collection.stable_key]
        if decrease > 0 and not collection.is_controller_managed and collection.stable_key[2:] != _NAMESPACE_RESOURCE:
            namespace_key = collection.prefix, collection.namespace
            lost.setdefault(namespace_key, Counter())[collection.kind, collection.group] += decrease
    existing_namespaces = {(collection.prefix, collection.namespace) for collection in after}
    rows = [
        NamespaceLoss(
            name, _counts_by_kind_name(kinds), bool(name) and (prefix, name) not in existing_namespaces, prefix
        )
        for (prefix, name), kinds in lost.items()
    ]
    return tuple(sorted(rows, key=lambda row: (-row.lost_count, row.namespace, row.prefix)))


def _counts_by_kind_name(lost: Counter[tuple[str, str]]) -> tuple[tuple[str, int], ...]:
    group_counts = Counter(kind for kind, _ in lost)
    names = kind_display_names((kind, group) for kind, group in lost if group_counts[kind] > 1)
    return tuple((names.get((kind, group), kind), count) for (kind, group), count in lost.most_common())


def count_deletions_by_namespace(changes: Iterable[KeyVersion], *, prefixes: Iterable[str] = ()) -> Mapping[str, int]:
    """Count the deleted objects per namespace. `changes` must be ordered newest first."""
    clusters = partition_keyspace(prefixes) or (ANY_PREFIX,)
    lost: Counter[str] = Counter()
    visited_keys = set()
    for change in changes:
        if change.key in visited_keys:
            continue
        visited_keys.add(change.key)
        if change.value is not None:
            continue
        parsed_key = next(
            (parsed_key for keys in clusters if (parsed_key := keys.parse_key(change.key)) is not None), None
        )
        if (
            parsed_key is not None
            and len(parsed_key.rest) > 1
            and parsed_key.built_in_resource not in _CONTROLLER_MANAGED_RESOURCES
        ):
            lost[parsed_key.rest[0]] += 1
    return lost


def rank_affected_namespaces(lost: Mapping[str, int]) -> tuple[str, ...]:
    namespaced = {name: count for name, count in lost.items() if name}
    threshold = _NOTABLE_SHARE * max(namespaced.values(), default=0)
    return tuple(name for name, count in sorted(namespaced.items(), key=lambda pair: -pair[1]) if count >= threshold)


@dataclass(frozen=True, slots=True)
class SnapshotObjects:
    """The object counts of the latest snapshot, and the objects lost since the previous snapshot.

    `counts` is None if counting failed. `since` is the time of the previous snapshot. If the previous snapshot has no
    counts to compare with, `since` is None, and `most_affected_namespaces` is derived from the recent deletions in
    etcd's history.
    """

    snapshot_id: str
    taken_at: datetime
    counts: ObjectCounts | None
    since: datetime | None = None
    vanished: tuple[NamespaceLoss, ...] = ()
    most_affected_namespaces: tuple[str, ...] = ()
    usage: UsageTable | None = None
    """The breakdown of database usage, including names that the manifest may omit."""

    @property
    def is_kubernetes(self) -> bool:
        """Whether the snapshot may belong to a Kubernetes cluster.

        False only if counting succeeded and found no existing or recently deleted objects.
        """
        return self.counts is None or bool(self.counts) or bool(self.vanished)

    @property
    def is_shared(self) -> bool:
        """Whether several Kubernetes clusters share this etcd, which makes namespace names ambiguous."""
        return len({entry.prefix for entry in (*(self.counts or ()), *self.vanished)}) > 1

    def compared_with(self, earlier: SnapshotObjects | None) -> SnapshotObjects:
        if self.counts is None or earlier is None or earlier.counts is None:
            return self
        rows = find_namespace_losses(earlier.counts, self.counts)
        lost: Counter[str] = Counter()
        for row in rows:  # several clusters may have a namespace with the same name
            lost[row.namespace] += row.lost_count
        return replace(
            self, since=earlier.taken_at, vanished=rows, most_affected_namespaces=rank_affected_namespaces(lost)
        )
