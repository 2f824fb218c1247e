"""Decides whether a state with a higher revision really continues from the restore point.

A restore bumps the revision, so a cluster that was restored to an earlier point has a high revision and old contents.
"""

from __future__ import annotations

from collections.abc import Iterable

from etcd_dr.domain.object_keys import ClusterKeys, is_event
from etcd_dr.domain.snapshots.history_tree import HistoryBranch, HistoryTree
from etcd_dr.domain.workloads.states import ComparedRecords


def has_older_records(records: ComparedRecords, clusters: Iterable[ClusterKeys], *, revision: int) -> bool:
    """Return whether the other state has an object from before `revision` that the restore point had since replaced."""
    newer = records.newer or {}
    prefixes = tuple(f"{prefix}/".encode() for cluster in clusters for prefix in cluster.prefixes)
    for key in newer:
        if not key.startswith(prefixes) or is_event(key) or (other := newer[key]).create_revision > revision:
            continue
        own = records.restored.get(key)
        if other.lease or (own is not None and own.revision > revision):  # The restore has edited it.
            continue
        if own is None or own.create_revision != other.create_revision or other.revision < own.revision:
            return True
    return False


def find_earlier_restore(
    tree: HistoryTree, branch: HistoryBranch | None, *, snapshot_id: str, revision: int
) -> int | None:
    """Return the revision from which `branch` continues, if the recorded history shows that it precedes a restore point."""
    own_branch = tree.branch_of.get(snapshot_id)
    recoveries = {recovery.id: recovery for recovery in tree.recoveries}
    visited = set()
    while branch is not None and branch is not own_branch and branch.fork is not None and branch not in visited:
        visited.add(branch)
        recovery = recoveries.get(branch.fork.recovery or "")
        start = recovery.revision if recovery is not None else branch.fork.shared_revision
        if start is not None and start < revision:
            return start
        branch = tree.branch_of.get(recovery.snapshot_id if recovery is not None else "", branch.parent)
    return None
