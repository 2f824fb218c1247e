"""Measures the age of backups in a way that a jump of the clock cannot increase.

A forward jump looks like a long interval between two snapshots, and so does an outage. Neither may expire a backup. An
interval therefore counts only if the cluster's snapshots are usually that far apart. Each snapshot records the sum of
the intervals that did not count, including the negative ones after a backward jump (`Ancestry.uncounted_seconds`).
Subtracting that offset from the timestamps gives a steady clock.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from itertools import pairwise

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.ancestry import Ancestry
from etcd_dr.domain.snapshots.snapshot import Snapshot

_COMPARED_SNAPSHOTS = 50
_COMPARED_PERIOD = timedelta(days=7)
_TOLERANCE = 1.5
_ALWAYS_COUNTED = timedelta(minutes=15)
_EARLIEST = datetime(1, 1, 2, tzinfo=UTC)


def longest_counted_interval(snapshots: Sequence[Snapshot]) -> timedelta:
    """Return the longest interval after `snapshots` (oldest first) that does not look like a jump of the clock.

    The longest recent interval is ignored, because it may have been a jump itself.
    """
    # With a frequent schedule, only a longer period shows that a pause recurs.
    this_week = sum(snapshots[-1].summary.taken_at - other.summary.taken_at <= _COMPARED_PERIOD for other in snapshots)
    recent = snapshots[-max(_COMPARED_SNAPSHOTS, this_week) :]
    intervals = {snapshot.summary.id: _interval_before(snapshot) for snapshot in recent}
    ancestry = recent[-1].summary.ancestry if recent else None
    if ancestry is not None and ancestry.parent is not None:
        intervals.setdefault(ancestry.parent, timedelta(seconds=ancestry.parent_interval_seconds))
    # Pruning removes the first snapshot after a nightly pause, but the offsets of the others still show the pause.
    offsets = clock_offsets(snapshots)
    for older, newer in pairwise(recent):
        if (parent := newer.summary.ancestry and newer.summary.ancestry.parent) and parent not in intervals:
            pause = offsets[newer.summary.id] - offsets[older.summary.id]
            intervals[newer.summary.id] = max(intervals[newer.summary.id], pause)
    longest = sorted(intervals.values())
    return max(_ALWAYS_COUNTED, longest[-2] * _TOLERANCE) if len(longest) > 1 else _ALWAYS_COUNTED


def with_elapsed_time(ancestry: Ancestry, taken_at: datetime, snapshots: Sequence[Snapshot]) -> Ancestry:
    """Complete the ancestry of a new snapshot, whose parent is one of `snapshots` (oldest first)."""
    parent = next((snapshot for snapshot in snapshots if snapshot.summary.id == ancestry.parent), None)
    if parent is None:
        return ancestry
    interval = taken_at - parent.summary.taken_at
    offset = clock_offsets(snapshots)[parent.summary.id]
    if not timedelta(0) <= interval <= longest_counted_interval(snapshots):
        offset += interval
    parent_interval = _interval_before(parent)
    is_long = parent_interval * _TOLERANCE > _ALWAYS_COUNTED
    return ancestry.replace(
        uncounted_seconds=int(offset.total_seconds()),
        parent_interval_seconds=int(parent_interval.total_seconds()) if is_long else 0,
    )


def _interval_before(snapshot: Snapshot) -> timedelta:
    ancestry = snapshot.summary.ancestry
    if ancestry is None or ancestry.parent is None:
        return timedelta(0)
    return snapshot.summary.taken_at - SnapshotId.parse(ancestry.parent).taken_at


def clock_offsets(snapshots: Sequence[Snapshot]) -> dict[str, timedelta]:
    """Return each snapshot's offset by ID. A snapshot without a parent, such as an import, has that of its predecessor.

    `snapshots` must be ordered oldest first.
    """
    offsets = {}
    offset = timedelta(0)
    for snapshot in snapshots:
        ancestry = snapshot.summary.ancestry
        if ancestry is not None and ancestry.parent is not None:
            offset = timedelta(seconds=ancestry.uncounted_seconds)
        offsets[snapshot.summary.id] = offset
    return offsets


def expiry_cutoff(snapshots: Sequence[Snapshot], newest: Snapshot, period: timedelta) -> datetime:
    """Return the timestamp before which a backup is more than `period` older than `newest`.

    The result holds for the recorded times and for the steady clock. `snapshots` must be ordered oldest first.
    """
    offsets = clock_offsets(snapshots)
    newest_offset = offsets.get(newest.summary.id, timedelta(0))
    smallest = newest_offset
    for snapshot in reversed(snapshots):
        if snapshot.order <= newest.order:
            offset = offsets[snapshot.summary.id]
            smallest = min(smallest, offset)
            if (newest.summary.taken_at - snapshot.summary.taken_at) - (newest_offset - offset) > period:
                break
    steady = _earlier(_earlier(newest.summary.taken_at, period), newest_offset - smallest)
    return min(_earlier(newest.confirmed_at, period), steady)


def _earlier(time: datetime, period: timedelta) -> datetime:
    return time - min(period, time - _EARLIEST)
