"""Finds recently deleted Kubernetes objects and the revisions to restore them from.

etcd keeps every key version since the last compaction, which the API server requests every five minutes. Deletions from
the last five to ten minutes can therefore be undone without a snapshot.

A deletion starts at the revision that sets `deletionTimestamp` or, if it is never set, at the revision that removes the
key. The object is restored from the preceding revision.

etcd does not record timestamps. The time of a revision is estimated from nearby writes, mainly to Lease objects, which
record a renewal time every few seconds.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from functools import lru_cache

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.object_keys import (
    ANY_PREFIX,
    ClusterKeys,
    ParsedObjectKey,
)
from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import DELETION_TIMESTAMP, METADATA, SPEC, may_be_terminating, read_object

_RENEW_TIME = ObjectField(4, "renewTime")
UNTRACKED_RESOURCES = frozenset({"events", "tokenreviews"})
EPHEMERAL_RESOURCES = UNTRACKED_RESOURCES | {"leases", "endpointslices"}
ROUTINELY_DELETED_RESOURCES = EPHEMERAL_RESOURCES | {"pods", "replicasets", "controllerrevisions", "jobs", "endpoints"}
CRD_RESOURCE = "customresourcedefinitions"
_KEY_CACHE_SIZE = 20_000
_TimeSample = tuple[int, datetime, bool]
"""A revision, a timestamp read from the object written at that revision, and whether the timestamp may be stale."""
_TIMED_DELETIONS = ("namespaces", CRD_RESOURCE, "persistentvolumeclaims")
"""Resource types whose `deletionTimestamp` is the time at which the deletion was requested.

Pods are excluded because their `deletionTimestamp` is a deadline in the future.
"""


@dataclass(frozen=True, slots=True)
class ObjectDeletion:
    """The deletion of one object, either completed or in progress.

    `at` is approximate. `deleted_with` is the namespace or CRD whose deletion cascaded to the object. `end_revision` is
    0 if the object is still terminating.
    """

    key: bytes
    start_revision: int
    last_good_revision: int
    at: datetime | None = None
    is_terminating: bool = False
    deleted_with: str = ""
    is_recreated: bool = False
    end_revision: int = 0


@dataclass(frozen=True, slots=True)
class RevisionTimes:
    """Approximate write times of revisions, stored as two parallel lists in revision order."""

    revisions: Sequence[int] = ()
    timestamps: Sequence[datetime] = ()

    def covers(self, revision: int) -> bool:
        return bool(self.revisions) and revision >= self.revisions[0]

    def time_of(self, revision: int) -> datetime | None:
        if not self.revisions:
            return None
        return self.timestamps[min(bisect_left(self.revisions, revision), len(self.revisions) - 1)]


@dataclass(frozen=True, slots=True)
class RecentDeletions:
    """The object deletions and revision times found in the history since the last compaction."""

    deletions: Mapping[bytes, ObjectDeletion]
    revision_times: RevisionTimes


def find_recent_deletions(changes: Iterable[KeyVersion], *, keys: ClusterKeys = ANY_PREFIX) -> RecentDeletions:
    """Find the most recent deletion of each object. `changes` must be ordered newest first."""
    candidates: dict[bytes, ObjectDeletion] = {}
    finished_keys: set[bytes] = set()
    samples: list[_TimeSample] = []
    parse_key = lru_cache(_KEY_CACHE_SIZE)(keys.parse_key)
    for change in changes:
        key = change.key
        if (parsed_key := parse_key(key)) is None:
            continue
        samples += _time_samples(change, parsed_key)
        if parsed_key.built_in_resource not in UNTRACKED_RESOURCES and key not in finished_keys:
            previous = candidates.get(key) or ObjectDeletion(key, 0, 0)
            candidates[key] = deletion = _merge_older_version(previous, change)
            if deletion is previous and deletion.start_revision:
                finished_keys.add(key)
    clock = _build_time_index(reversed(samples))
    deletions = {
        key: replace(
            deletion, last_good_revision=deletion.start_revision - 1, at=clock.time_of(deletion.start_revision)
        )
        for key, deletion in candidates.items()
        if deletion.start_revision
    }
    return RecentDeletions(_link_cascading_deletions(deletions, keys), clock)


def estimate_revision_times(changes: Iterable[KeyVersion], *, keys: ClusterKeys) -> RevisionTimes:
    """Estimate when each revision was written.

    This uses less memory than `find_recent_deletions`, which computes the same estimates but also tracks deletions.
    """
    parse_key = lru_cache(_KEY_CACHE_SIZE)(keys.parse_key)
    samples = [
        sample
        for change in changes
        if (parsed_key := parse_key(change.key))
        for sample in _time_samples(change, parsed_key)
    ]
    return _build_time_index(reversed(samples))


def _merge_older_version(deletion: ObjectDeletion, change: KeyVersion) -> ObjectDeletion:
    """Merge an older version of a key into its deletion record.

    Pass versions from newest to oldest to find the start of the latest deletion. `deletion.start_revision` is 0 until a
    deletion is found. Once `change` predates the deletion, the record is returned unchanged and the caller can stop.
    """
    value = change.value or b""
    obj = read_object(change.key, value) if may_be_terminating(value) else None
    is_terminating = obj is not None and obj.is_terminating
    if deletion.start_revision:
        return replace(deletion, start_revision=change.revision) if is_terminating else deletion
    if change.value is None or is_terminating:
        end_revision = 0 if is_terminating else change.revision
        return replace(
            deletion,
            start_revision=change.revision,
            is_terminating=is_terminating and not deletion.is_recreated,
            end_revision=end_revision,
        )
    return deletion if deletion.is_recreated else replace(deletion, is_recreated=True)


def _build_time_index(samples: Iterable[_TimeSample]) -> RevisionTimes:
    """Build a revision-to-time index from samples sorted by revision.

    Samples flagged `may_be_stale` are dropped if they go back in time. This happens when a namespace is stuck
    terminating, because every update repeats its original `deletionTimestamp`.
    """
    accepted: list[tuple[int, datetime]] = []
    for revision, timestamp, may_be_stale in samples:
        if not may_be_stale or not accepted or timestamp >= accepted[-1][1]:
            accepted.append((revision, timestamp))
    return RevisionTimes([revision for revision, _ in accepted], [timestamp for _, timestamp in accepted])


def _time_samples(change: KeyVersion, parsed_key: ParsedObjectKey) -> Iterator[_TimeSample]:
    if (timestamp := _extract_timestamp(change, parsed_key)) is not None:
        yield change.revision, timestamp, change.version > 1 and parsed_key.built_in_resource in _TIMED_DELETIONS


def _extract_timestamp(change: KeyVersion, parsed_key: ParsedObjectKey) -> datetime | None:
    is_lease = parsed_key.built_in_resource == "leases"
    if not is_lease and change.version != 1 and parsed_key.built_in_resource not in _TIMED_DELETIONS:
        return None
    obj = read_object(change.key, change.value or b"")
    if obj is None:
        return None
    if is_lease:
        return obj.body.timestamp(SPEC, _RENEW_TIME)
    if obj.is_terminating:
        return obj.body.timestamp(METADATA, DELETION_TIMESTAMP)
    return obj.created_at if change.version == 1 else None


ParentDeletions = Mapping[tuple[str, str], ObjectDeletion]


def index_parent_deletions(deletions: Mapping[bytes, ObjectDeletion], keys: ClusterKeys) -> ParentDeletions:
    return {
        (parsed_key.built_in_resource, parsed_key.rest[-1]): deletion
        for key, deletion in deletions.items()
        if (parsed_key := keys.parse_key(key)) is not None
        and parsed_key.built_in_resource in ("namespaces", CRD_RESOURCE)
    }


def find_parent_deletions(
    parsed_key: ParsedObjectKey, parents: ParentDeletions
) -> Iterator[tuple[ObjectDeletion, str]]:
    if len(parsed_key.rest) > 1 and (namespace := parents.get(("namespaces", parsed_key.rest[0]))) is not None:
        yield namespace, f"namespace {parsed_key.rest[0]}"
    if (crd := parents.get((CRD_RESOURCE, f"{parsed_key.resource}.{parsed_key.group}"))) is not None:
        yield crd, "its definition"


def _link_cascading_deletions(
    deletions: Mapping[bytes, ObjectDeletion], keys: ClusterKeys
) -> Mapping[bytes, ObjectDeletion]:
    """Link each cascading deletion to the namespace or CRD deletion that caused it.

    The affected objects are restored to their state just before the cascade began, because controllers modify objects
    during teardown.
    """
    adjusted = dict(deletions)
    parents = index_parent_deletions(deletions, keys)
    for key, deletion in deletions.items():
        parsed_key = keys.parse_key(key)
        if parsed_key is None:
            continue
        for parent, name in find_parent_deletions(parsed_key, parents):
            # An object deleted after the parent was removed belonged to a new parent with the same name.
            if parent.start_revision <= deletion.start_revision <= (parent.end_revision or deletion.start_revision):
                before = min(adjusted[key].last_good_revision, parent.last_good_revision)
                adjusted[key] = replace(deletion, last_good_revision=before, deleted_with=name)
    return adjusted
