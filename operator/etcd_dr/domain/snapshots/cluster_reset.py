"""Detects a cluster reset, in which a lost cluster was bootstrapped again without its data.

A snapshot indicates a reset if it does not continue the history of the earlier snapshots, has fewer keys than they do,
and has at least one Raft entry per revision. These criteria exclude a restored cluster, which has fewer Raft entries
than revisions, and a mass deletion, which continues the same history. Manually imported snapshots are ignored.

Until the reset is resolved, recovery plans, drills, retention and `latest-verified` use the last verified snapshot from
before the reset. Snapshots of the new cluster are kept, but must be selected explicitly.

A reset may be intentional. It is considered resolved after 30 days, or when the new cluster has about as many keys as
the old one. A user can also resolve it by pinning a snapshot of the new cluster or by saving a snapshot with
`--accept-new-cluster-id`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.snapshots.manifest import have_no_member_in_common
from etcd_dr.domain.snapshots.revision_bump import share_history, written_range
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count

INITIAL_REVISION = 1
_MIN_RESTORED_FRACTION = 0.8
"""The minimum fraction of the cluster's keys that a recovery is expected to restore.

The remaining keys may have expired or may have been created after the restore point.
"""
_ACCEPT_AFTER = timedelta(days=30)
_INDEX_TOLERANCE = 10
"""The tolerance, in Raft entries, for comparing a member's revision with its applied index.

It is needed because etcd does not read the two values atomically.
"""


@dataclass(frozen=True, slots=True)
class ClusterReset:
    """Records that the cluster was re-bootstrapped without its data.

    `last` is the last verified snapshot before the reset, and `first` is the first one after it. `resolved_by` is the
    first snapshot taken after the data was recovered or the user accepted the new cluster.
    """

    last: Snapshot
    first: Snapshot
    resolved_by: Snapshot | None = None

    @property
    def is_resolved(self) -> bool:
        return self.resolved_by is not None

    @property
    def description(self) -> str:
        keys_before = self.last.summary.live_keys
        keys_after = self.first.summary.live_keys
        return (
            f"the cluster has lost its data and was bootstrapped again with empty data. Snapshot {self.first.id} has "
            f"only {format_count(keys_after, 'key')}. The last snapshot from before the loss is {self.last.id}, with "
            f"{format_count(keys_before, 'key')}"
        )

    def lacks_data(self, snapshot: Snapshot) -> bool:
        return not self.is_resolved and self.includes(snapshot)

    def includes(self, snapshot: Snapshot) -> bool:
        """Return whether the snapshot was taken after this reset occurred and before it was resolved."""
        if self.resolved_by is not None and snapshot.order >= self.resolved_by.order:
            return False
        return snapshot.order >= self.first.order and not snapshot.summary.is_imported


def find_resets(snapshots: Iterable[Snapshot]) -> tuple[ClusterReset, ...]:
    """Find cluster resets in snapshots sorted by time. Only the most recent reset can be unresolved."""
    resets: list[ClusterReset] = []
    good: Snapshot | None = None
    previous: Snapshot | None = None
    for snapshot in snapshots:
        if (
            not snapshot.is_verified
            or snapshot.summary.is_imported
            or (previous and _are_different_clusters(previous, snapshot))
        ):
            continue
        database = snapshot.summary
        is_same_history = previous is None or share_history(previous, snapshot)
        is_restored = not is_same_history and _is_restored(database.revision, database.consistent_index)
        if previous and resets and not resets[-1].is_resolved:
            if _resolves_reset(snapshot, resets[-1]) or (is_restored and _has_fewer_keys(previous, snapshot)):
                resets[-1] = replace(resets[-1], resolved_by=snapshot)
                good = snapshot
        elif (
            good is None
            or is_same_history
            or is_restored
            or not _has_fewer_keys(snapshot, good)
            or is_confirmed(snapshot)
        ):
            good = snapshot
        else:
            resets.append(ClusterReset(good, snapshot))
        previous = snapshot
    return tuple(resets)


def find_unresolved_reset(snapshots: Iterable[Snapshot]) -> ClusterReset | None:
    resets = find_resets(snapshots)
    return resets[-1] if resets and not resets[-1].is_resolved else None


def newest_good(snapshots: Sequence[Snapshot]) -> Snapshot | None:
    reset = find_unresolved_reset(snapshots)
    return next(
        (
            snapshot
            for snapshot in reversed(snapshots)
            if snapshot.is_verified and not (reset and reset.lacks_data(snapshot))
        ),
        None,
    )


def is_from_reset_cluster(
    good: Snapshot | None, reset: ClusterReset | None, *, cluster_id: int, revision: int, entries: int | None
) -> bool:
    """Return whether a database comes from a cluster that was re-bootstrapped with no data.

    `good` is a snapshot of the original data. `reset` is a previously detected reset that is still unresolved, if any.
    `entries` is the database's applied Raft index. A cluster that was restored long ago and has not been backed up
    since is indistinguishable from a reset cluster.
    """
    if good is None or good.summary.is_imported or _is_restored(revision, entries):
        return False
    summary = good.summary
    is_same_id = good.summary.cluster_id in (None, format_etcd_id(cluster_id))
    new_revisions = revision - summary.revision
    index = summary.consistent_index
    # A busy new cluster can overtake the old revision, but it then has too few Raft entries to be a continuation.
    has_entries = entries is None or index is None or new_revisions <= entries - index + _INDEX_TOLERANCE
    return reset is not None or not (is_same_id and new_revisions >= 0 and has_entries)


def _is_restored(revision: int, entries: int | None) -> bool:
    """Return whether a database was restored from a snapshot.

    A restored database has too few Raft entries to account for its revision.
    """
    return written_range(revision, entries=entries).after > INITIAL_REVISION


def _resolves_reset(snapshot: Snapshot, reset: ClusterReset) -> bool:
    is_settled = snapshot.taken_at - reset.first.taken_at >= _ACCEPT_AFTER
    return is_settled or is_confirmed(snapshot) or not _has_fewer_keys(snapshot, reset.last)


def _has_fewer_keys(snapshot: Snapshot, other: Snapshot) -> bool:
    """Return whether `snapshot` has significantly fewer keys than `other`.

    Kubernetes Events are excluded if both snapshots have an Event count. If the snapshots come from different
    Kubernetes clusters (identified by `kube-system`), any decrease is significant, because even a new cluster has
    hundreds of keys.
    """
    keys = snapshot.non_event_keys
    other_keys = other.non_event_keys
    if keys is None or other_keys is None:
        keys = snapshot.summary.live_keys
        other_keys = other.summary.live_keys
    return keys < (other_keys if _is_other_kubernetes(snapshot, other) else _MIN_RESTORED_FRACTION * other_keys)


def _is_other_kubernetes(snapshot: Snapshot, other: Snapshot) -> bool:
    other_content = other.content
    content = snapshot.content
    if other_content is None or content is None:
        return False
    return (
        other_content.compare(content, cluster=snapshot.summary.cluster, records_at=lambda _: {})
        is ClusterMatch.DIFFERENT
    )


def is_confirmed(snapshot: Snapshot) -> bool:
    """Return whether a user confirmed or pinned the snapshot. Automatic pins after a mass deletion do not count."""
    return snapshot.summary.is_confirmed or (snapshot.pin is not None and snapshot.pin.fall is None)


def _are_different_clusters(snapshot: Snapshot, other: Snapshot) -> bool:
    """Return whether the two snapshots are external backups of different clusters."""
    if snapshot.summary.external_file is None or other.summary.external_file is None:
        return False
    return have_no_member_in_common(snapshot.summary.external_topology, other.summary.external_topology)
