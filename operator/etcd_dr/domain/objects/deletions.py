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
    KeyPlace,
)
from etcd_dr.domain.objects.body import Step
from etcd_dr.domain.objects.stored import DELETION, METADATA, SPEC, may_be_going, read_object

_RENEWED = Step(4, "renewTime")
NOISE = frozenset({"events", "leases", "endpointslices", "tokenreviews"})
"""Resource types that are constantly created and deleted in normal operation."""
BY_THEMSELVES = NOISE | {"pods", "replicasets", "controllerrevisions", "jobs", "endpoints"}
"""Resource types that controllers delete routinely, so users rarely need to restore them."""
DEFINITIONS = "customresourcedefinitions"
_KEYS_REMEMBERED = 20_000
_Told = tuple[int, datetime, bool]
"""A revision, a timestamp read from the object written at that revision, and whether the timestamp may be stale."""
_TIMED_DELETIONS = ("namespaces", DEFINITIONS, "persistentvolumeclaims")
"""Resource types whose `deletionTimestamp` is the time of the request. On a pod, that field is a future deadline."""


@dataclass(frozen=True, slots=True)
class ObjectDeletion:
    """The deletion of one object, either completed or in progress.

    Attributes:
    - `start_revision`: The revision at which the deletion started.
    - `last_good_revision`: The revision to restore the object from.
    - `at`: The approximate time of the deletion, or None if it is unknown.
    - `deleted_with`: The namespace or CRD whose deletion cascaded to the object, if any.
    - `is_recreated`: Whether an object with the same name was created afterward.
    - `end_revision`: The revision at which the key was removed, or 0 if the object is still terminating.
    """

    key: bytes
    begun: int
    before: int
    at: datetime | None = None
    is_going: bool = False
    went_with: str = ""
    is_back: bool = False
    ended: int = 0


@dataclass(frozen=True, slots=True)
class RevisionTimes:
    """Approximate write times of revisions, stored as two parallel lists in revision order."""

    revisions: Sequence[int] = ()
    moments: Sequence[datetime] = ()

    def covers(self, revision: int) -> bool:
        """Return whether `revision` is at or after the oldest revision with a known time."""
        return bool(self.revisions) and revision >= self.revisions[0]

    def time_of(self, revision: int) -> datetime | None:
        """Return when a revision was written, accurate to a few seconds, or None if no times are known."""
        if not self.revisions:
            return None
        return self.moments[min(bisect_left(self.revisions, revision), len(self.revisions) - 1)]


@dataclass(frozen=True, slots=True)
class Recent:
    """The object deletions and revision times found in the history since the last compaction."""

    deletions: Mapping[bytes, ObjectDeletion]
    clock: RevisionTimes


def recent_deletions(changes: Iterable[KeyVersion], *, keys: ClusterKeys = ANY_PREFIX) -> Recent:
    """Find the most recent deletion of each object. `changes` must be ordered newest first."""
    candidates: dict[bytes, ObjectDeletion] = {}
    finished_keys: set[bytes] = set()
    samples: list[_Told] = []
    parse_key = lru_cache(_KEYS_REMEMBERED)(keys.place_of)
    for change in changes:
        key = change.key
        if (parsed_key := parse_key(key)) is None:
            continue
        samples += _told_by(change, parsed_key)
        if parsed_key.own_resource not in NOISE and key not in finished_keys:
            previous = candidates.get(key) or ObjectDeletion(key, 0, 0)
            candidates[key] = deletion = _with_earlier(previous, change)
            if deletion is previous and deletion.begun:
                finished_keys.add(key)
    clock = _clock(reversed(samples))
    deletions = {
        key: replace(deletion, before=deletion.begun - 1, at=clock.time_of(deletion.begun))
        for key, deletion in candidates.items()
        if deletion.begun
    }
    return Recent(_gone_together(deletions, keys), clock)


def revision_times(changes: Iterable[KeyVersion], *, keys: ClusterKeys) -> RevisionTimes:
    """Estimate revision times like `find_recent_deletions`, but save memory by not tracking deletions."""
    parse_key = lru_cache(_KEYS_REMEMBERED)(keys.place_of)
    samples = [
        sample for change in changes if (parsed_key := parse_key(change.key)) for sample in _told_by(change, parsed_key)
    ]
    return _clock(reversed(samples))


def _with_earlier(deletion: ObjectDeletion, change: KeyVersion) -> ObjectDeletion:
    """Update a key's most recent deletion with the next older version of that key.

    A `start_revision` of 0 means that no deletion has been found yet. If a deletion has been found and `change`
    predates it, the same instance is returned, and the caller can skip older versions.
    """
    value = change.value or b""
    obj = read_object(change.key, value) if may_be_going(value) else None
    is_terminating = obj is not None and obj.is_going
    if deletion.begun:
        return replace(deletion, begun=change.revision) if is_terminating else deletion
    if change.value is None or is_terminating:
        end_revision = 0 if is_terminating else change.revision
        return replace(
            deletion, begun=change.revision, is_going=is_terminating and not deletion.is_back, ended=end_revision
        )
    return deletion if deletion.is_back else replace(deletion, is_back=True)


def _clock(samples: Iterable[_Told]) -> RevisionTimes:
    """Build a time index from samples in revision order, discarding stale timestamps.

    A namespace that is stuck terminating is written repeatedly with its original `deletionTimestamp`.
    """
    accepted: list[tuple[int, datetime]] = []
    for revision, timestamp, may_be_stale in samples:
        if not may_be_stale or not accepted or timestamp >= accepted[-1][1]:
            accepted.append((revision, timestamp))
    return RevisionTimes([revision for revision, _ in accepted], [timestamp for _, timestamp in accepted])


def _told_by(change: KeyVersion, parsed_key: KeyPlace) -> Iterator[_Told]:
    if (timestamp := _time_in(change, parsed_key)) is not None:
        yield change.revision, timestamp, change.version > 1 and parsed_key.own_resource in _TIMED_DELETIONS


def _time_in(change: KeyVersion, parsed_key: KeyPlace) -> datetime | None:
    """Return the Lease renewal, creation or deletion time recorded in a key version, if any."""
    is_lease = parsed_key.own_resource == "leases"
    if not is_lease and change.version != 1 and parsed_key.own_resource not in _TIMED_DELETIONS:
        return None
    obj = read_object(change.key, change.value or b"")
    if obj is None:
        return None
    if is_lease:
        return obj.body.moment(SPEC, _RENEWED)
    if obj.is_going:
        return obj.body.moment(METADATA, DELETION)
    return obj.created_at if change.version == 1 else None


Holders = Mapping[tuple[str, str], ObjectDeletion]
"""Deletions of namespaces and CRDs, keyed by resource type and name."""


def holders_among(deletions: Mapping[bytes, ObjectDeletion], keys: ClusterKeys) -> Holders:
    """Return the deletions of namespaces and CRDs, which cascade to other objects."""
    return {
        (parsed_key.own_resource, parsed_key.rest[-1]): deletion
        for key, deletion in deletions.items()
        if (parsed_key := keys.place_of(key)) is not None and parsed_key.own_resource in ("namespaces", DEFINITIONS)
    }


def taken_along_by(parsed_key: KeyPlace, parents: Holders) -> Iterator[tuple[ObjectDeletion, str]]:
    """Yield the deletions of an object's namespace and CRD, each with a description for messages."""
    if len(parsed_key.rest) > 1 and (namespace := parents.get(("namespaces", parsed_key.rest[0]))) is not None:
        yield namespace, f"namespace {parsed_key.rest[0]}"
    if (crd := parents.get((DEFINITIONS, f"{parsed_key.resource}.{parsed_key.group}"))) is not None:
        yield crd, "its definition"


def _gone_together(deletions: Mapping[bytes, ObjectDeletion], keys: ClusterKeys) -> Mapping[bytes, ObjectDeletion]:
    """Move the restore revision of cascade-deleted objects to before the deletion of their namespace or CRD.

    Later versions are unsuitable because controllers modify objects that are about to be deleted.
    """
    adjusted = dict(deletions)
    parents = holders_among(deletions, keys)
    for key, deletion in deletions.items():
        parsed_key = keys.place_of(key)
        if parsed_key is None:
            continue
        for parent, name in taken_along_by(parsed_key, parents):
            # An object deleted after the parent was removed belonged to a new parent with the same name.
            if parent.begun <= deletion.begun <= (parent.ended or deletion.begun):
                before = min(adjusted[key].before, parent.before)
                adjusted[key] = replace(deletion, before=before, went_with=name)
    return adjusted
