"""Which objects were deleted in the last minutes, when, and from which revision their last good state is.

- etcd keeps every version since its last compaction, which the API server asks for every five minutes; so five to ten
  minutes can be undone without any snapshot.
- A deletion begins with the version that got a deletionTimestamp, or else with the deletion itself. The state before it
  is that of one revision earlier.
- What went with its namespace, or with its definition, is taken from before *their* deletion began: controllers write
  to objects that are about to go.
- etcd has no clock. Leases are renewed every few seconds and say when, so the ones beside a revision give its time.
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
from etcd_dr.domain.objects.stored import (
    DELETION,
    METADATA,
    SPEC,
    Step,
    may_be_going,
    read_object,
)

_RENEWED = Step(4, "renewTime")
NOISE = frozenset({"events", "leases", "endpointslices", "tokenreviews"})
"""Collections that come and go by themselves all the time."""
BY_THEMSELVES = NOISE | {"pods", "replicasets", "controllerrevisions", "jobs", "endpoints"}
"""What controllers make and remove all day: hardly ever the deletion that somebody looks for."""
DEFINITIONS = "customresourcedefinitions"
_KEYS_REMEMBERED = 20_000
_Told = tuple[int, datetime, bool]
"""A revision, the moment that it tells, and whether that may be an old one."""
_TIMED_DELETIONS = ("namespaces", DEFINITIONS, "persistentvolumeclaims")
"""Their deletionTimestamp is when that was asked for. A pod's is when it must be over."""


@dataclass(frozen=True, slots=True)
class ObjectDeletion:
    """One object that is gone, or whose deletion goes on. `begun` is the revision at which that began.

    `before` is the last revision whose state is good. `at`: about when it went, None: nothing tells. `went_with` names the
    namespace or definition that took it along. `is_back`: something of that name is there again. `ended` is the revision at
    which it was gone; 0: it is still there.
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
    """When revisions were written, as far as Leases and new objects tell; both lists are in order."""

    revisions: Sequence[int] = ()
    moments: Sequence[datetime] = ()

    def covers(self, revision: int) -> bool:
        """Whether a revision is not older than all that tells the time."""
        return bool(self.revisions) and revision >= self.revisions[0]

    def time_of(self, revision: int) -> datetime | None:
        """Return when a revision was written, to some seconds; None: nothing tells."""
        if not self.revisions:
            return None
        return self.moments[min(bisect_left(self.revisions, revision), len(self.revisions) - 1)]


@dataclass(frozen=True, slots=True)
class Recent:
    """What changed since the compaction: deletions by key, and the clock."""

    deletions: Mapping[bytes, ObjectDeletion]
    clock: RevisionTimes


def recent_deletions(changes: Iterable[KeyVersion], *, keys: ClusterKeys = ANY_PREFIX) -> Recent:
    """Return what was deleted and is not there now, among the objects of these keys. `changes` come newest first."""
    lives: dict[bytes, ObjectDeletion] = {}
    over: set[bytes] = set()
    times: list[_Told] = []
    place_of = lru_cache(_KEYS_REMEMBERED)(keys.place_of)
    for change in changes:
        key = change.key
        if (place := place_of(key)) is None:
            continue
        times += _told_by(change, place)
        if place.own_resource not in NOISE and key not in over:
            known = lives.get(key) or ObjectDeletion(key, 0, 0)
            lives[key] = life = _with_earlier(known, change)
            if life is known and life.begun:
                over.add(key)
    clock = _clock(reversed(times))
    found = {
        key: replace(life, before=life.begun - 1, at=clock.time_of(life.begun))
        for key, life in lives.items()
        if life.begun
    }
    return Recent(_gone_together(found, keys), clock)


def revision_times(changes: Iterable[KeyVersion], *, keys: ClusterKeys) -> RevisionTimes:
    """Return the clock of `recent_deletions` alone, which takes no memory for each key."""
    place_of = lru_cache(_KEYS_REMEMBERED)(keys.place_of)
    times = [told for each in changes if (place := place_of(each.key)) for told in _told_by(each, place)]
    return _clock(reversed(times))


def _with_earlier(life: ObjectDeletion, change: KeyVersion) -> ObjectDeletion:
    """Return the last life of a key that has ended or is about to, with the version before those that were read already.

    `begun` 0: no end was met yet. What comes back as it was had begun earlier: the rest is another life.
    """
    value = change.value or b""
    found = read_object(change.key, value) if may_be_going(value) else None
    is_going = found is not None and found.is_going
    if life.begun:
        return replace(life, begun=change.revision) if is_going else life
    if change.value is None or is_going:
        ended = 0 if is_going else change.revision
        return replace(life, begun=change.revision, is_going=is_going and not life.is_back, ended=ended)
    return life if life.is_back else replace(life, is_back=True)


def _clock(times: Iterable[_Told]) -> RevisionTimes:
    """Return the clock of revisions and moments in order.

    A namespace that hangs in its deletion is written again and again, and goes on saying when that was asked for.
    """
    kept: list[tuple[int, datetime]] = []
    for revision, moment, may_be_old in times:
        if not may_be_old or not kept or moment >= kept[-1][1]:
            kept.append((revision, moment))
    return RevisionTimes([revision for revision, _ in kept], [moment for _, moment in kept])


def _told_by(change: KeyVersion, place: KeyPlace) -> Iterator[_Told]:
    if (moment := _time_in(change, place)) is not None:
        yield change.revision, moment, change.version > 1 and place.own_resource in _TIMED_DELETIONS


def _time_in(change: KeyVersion, place: KeyPlace) -> datetime | None:
    """Return the time that a version tells of itself: a Lease was renewed, an object created, a namespace deleted."""
    is_lease = place.own_resource == "leases"
    if not is_lease and change.version != 1 and place.own_resource not in _TIMED_DELETIONS:
        return None
    found = read_object(change.key, change.value or b"")
    if found is None:
        return None
    if is_lease:
        return found.body.moment(SPEC, _RENEWED)
    return (
        found.body.moment(METADATA, DELETION) if found.is_going else found.created_at if change.version == 1 else None
    )


Holders = Mapping[tuple[str, str], ObjectDeletion]
"""Deletions of namespaces and definitions, by resource and name."""


def holders_among(deletions: Mapping[bytes, ObjectDeletion], keys: ClusterKeys) -> Holders:
    """Return those of what takes other objects along."""
    return {
        (place.own_resource, place.rest[-1]): deletion
        for key, deletion in deletions.items()
        if (place := keys.place_of(key)) is not None and place.own_resource in ("namespaces", DEFINITIONS)
    }


def taken_along_by(place: KeyPlace, holders: Holders) -> Iterator[tuple[ObjectDeletion, str]]:
    """Yield the deletions that an object goes with, each with its name: of its namespace, and of its definition."""
    if len(place.rest) > 1 and (namespace := holders.get(("namespaces", place.rest[0]))) is not None:
        yield namespace, f"namespace {place.rest[0]}"
    if (definition := holders.get((DEFINITIONS, f"{place.resource}.{place.group}"))) is not None:
        yield definition, "its definition"


def _gone_together(deletions: Mapping[bytes, ObjectDeletion], keys: ClusterKeys) -> Mapping[bytes, ObjectDeletion]:
    """Return the deletions; what went with a namespace or a definition has its state from before that went."""
    together = dict(deletions)
    holders = holders_among(deletions, keys)
    for key, deletion in deletions.items():
        place = keys.place_of(key)
        for holder, name in taken_along_by(place, holders) if place is not None else ():
            # What was deleted after that was gone lay in another one of its name.
            if holder.begun <= deletion.begun <= (holder.ended or deletion.begun):
                before = min(together[key].before, holder.before)
                together[key] = replace(deletion, before=before, went_with=name)
    return together
