"""Orders snapshots by their ancestry, and by their clocks if neither is known to descend from the other."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from graphlib import CycleError, TopologicalSorter
from itertools import accumulate
from operator import attrgetter

from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.snapshots.data_age import with_inherited_times
from etcd_dr.domain.snapshots.snapshot import Snapshot, SnapshotOrder
from etcd_dr.domain.snapshots.summary import TIME_LABEL, UPPER_BOUND_TIME_SOURCES

_STEP = timedelta(microseconds=1)


def is_time_upper_bound(snapshot: Snapshot) -> bool:
    """Return whether the snapshot's data can be any amount older than its timestamp.

    The date of a file, an archive entry or an object in a bucket shows only when that copy was written.
    """
    return snapshot.summary.labels.get(TIME_LABEL) in UPPER_BOUND_TIME_SOURCES


def find_misdated(snapshots: Iterable[Snapshot], *, now: datetime | None = None) -> Mapping[str, Snapshot]:
    """Find snapshots whose dates are inconsistent with their revisions.

    Only unreliable dates are checked: future dates, and modification times of imported files (which copying can
    change). A snapshot is misdated if an older, reliably dated snapshot has a higher revision. The result maps each
    misdated snapshot's ID to the oldest conflicting snapshot.
    """
    ordered = sorted(snapshots, key=attrgetter("order"))
    unreliable = [snapshot for snapshot in ordered if _has_unreliable_date(snapshot, now)]
    if not unreliable:
        return {}
    reliable = [snapshot for snapshot in ordered if not _has_unreliable_date(snapshot, now)]
    highest = list(accumulate((snapshot.summary.revision for snapshot in reliable), max))
    conflicts = {}
    for snapshot in unreliable:
        index = bisect_right(highest, snapshot.summary.revision)
        last_ancestor = max(_ancestor_ids(snapshot), default="")  # An earlier history can have higher revisions.
        higher = (other for other in reliable[index:] if other.summary.revision > snapshot.summary.revision)
        other = next((other for other in higher if other.summary.id > last_ancestor), None)
        if other is not None and other.order < snapshot.order:
            conflicts[snapshot.summary.id] = other
    return conflicts


def _has_unreliable_date(snapshot: Snapshot, now: datetime | None) -> bool:
    is_future = now is not None and is_in_future(snapshot.summary.taken_at, now=now)
    return is_future or is_time_upper_bound(snapshot)


def oldest_first(snapshots: Iterable[Snapshot], *, now: datetime | None = None) -> tuple[Snapshot, ...]:
    """Sort snapshots from oldest to newest, and date the data of lagging members from the earlier snapshots.

    A snapshot follows its recorded ancestors. One with an incorrect date (see `find_misdated`) is placed before the first
    reliably dated snapshot that has a higher revision.
    """
    listed = _after_ancestors(tuple(snapshots), now)
    conflicts = find_misdated(listed, now=now)
    if not conflicts:
        return tuple(with_inherited_times(sorted(listed, key=attrgetter("order"))))

    def sort_key(snapshot: Snapshot) -> tuple[SnapshotOrder, bool, SnapshotOrder]:
        other = conflicts.get(snapshot.summary.id)
        return (other or snapshot).order, other is None, snapshot.order

    return tuple(with_inherited_times(sorted(listed, key=sort_key)))


def _after_ancestors(snapshots: Sequence[Snapshot], now: datetime | None) -> Sequence[Snapshot]:
    """Correct the sort keys that contradict the ancestry. The child is moved, unless its parent is in the future."""
    orders = {snapshot.summary.id: snapshot.order for snapshot in snapshots}
    ancestors = {snapshot.summary.id: [*filter(orders.get, _ancestor_ids(snapshot))] for snapshot in snapshots}
    if all(orders[ancestor] < orders[child] for child in ancestors for ancestor in ancestors[child]):
        return snapshots
    try:
        ids = list(TopologicalSorter(ancestors).static_order())
    except CycleError:  # Only edited manifests can form a cycle.
        return snapshots
    for child in reversed(ids):
        taken_at, finished_at, _ = orders[child]
        for ancestor in ancestors[child]:
            if now is not None and is_in_future(orders[ancestor][0], now=now):
                orders[ancestor] = min(orders[ancestor], (taken_at, finished_at - _STEP, ancestor))
    for child in ids:
        for taken_at, finished_at, _ in map(orders.__getitem__, ancestors[child]):
            orders[child] = max(orders[child], (taken_at, finished_at + _STEP, child))
    return [
        s if orders[s.summary.id] == s.order else replace(s, corrected_order=orders[s.summary.id]) for s in snapshots
    ]


def _ancestor_ids(snapshot: Snapshot) -> set[str]:
    ancestry = snapshot.summary.ancestry
    if ancestry is None:
        return set()
    ids = (ancestry.parent, ancestry.fork.after if ancestry.fork is not None else None)
    return set(filter(None, ids))
