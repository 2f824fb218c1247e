"""Detects a loss of data from a member's revision and Raft index, before any snapshot has recorded it."""

from __future__ import annotations

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.snapshots.revision_bump import is_restored
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.timeline import HistoryBreak

_INDEX_TOLERANCE = 10
"""The tolerance, in Raft entries, for comparing a member's revision with its applied index.

It is needed because etcd does not read the two values atomically.
"""


def is_from_reset_cluster(
    good: Snapshot | None, loss: HistoryBreak | None, *, cluster_id: int, revision: int, entries: int | None
) -> bool:
    """Return whether a member's database comes from a cluster that was bootstrapped again or has otherwise lost data.

    `good` is a snapshot of the original data, and `loss` is the timeline's open loss, if any. `entries` is the
    database's applied Raft index. A restored cluster with more Raft entries than revisions looks the same, so callers
    must also compare the data.
    """
    if good is None or good.summary.is_imported:
        return False
    if is_restored(revision, entries=entries):  # It may be an old copy of a cluster that was restored before the loss.
        first = loss.first.summary if loss is not None else None
        return (
            first is not None
            and first.cluster_id == format_etcd_id(cluster_id)
            and is_restored(first.revision, entries=first.consistent_index)
        )
    summary = good.summary
    is_same_id = good.summary.cluster_id in (None, format_etcd_id(cluster_id))
    new_revisions = revision - summary.revision
    index = summary.consistent_index
    # A busy new cluster can overtake the old revision, but it then has too few Raft entries to be a continuation.
    has_entries = entries is None or index is None or new_revisions <= entries - index + _INDEX_TOLERANCE
    return loss is not None or not (is_same_id and new_revisions >= 0 and has_entries)
