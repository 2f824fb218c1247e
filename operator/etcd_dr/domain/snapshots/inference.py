"""Infers the ancestry of snapshots that record none, from their manifests alone.

These are external backups, and the snapshots of earlier releases and of writers that could not read the store. The rules
of `descent.py` apply, but with less evidence, and clones are not detected.
"""

from __future__ import annotations

from datetime import timedelta
from functools import partial

from etcd_dr.domain.clock_skew import MAX_SYNCED_CLOCK_SKEW
from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.snapshots.ancestry import Ancestry
from etcd_dr.domain.snapshots.descent import DescentEvidence, first_ancestry, follow_history
from etcd_dr.domain.snapshots.history_tree import HistoryBranch, HistoryTree
from etcd_dr.domain.snapshots.manifest import have_no_member_in_common
from etcd_dr.domain.snapshots.revision_bump import revision_of, share_raft_log
from etcd_dr.domain.snapshots.snapshot import Snapshot

_EXTERNAL_JOB_SPREAD = timedelta(minutes=5)


def infer_ancestry(snapshot: Snapshot, tree: HistoryTree) -> Ancestry | None:
    """Return None for an external backup of another cluster."""
    has_clones = any(branch.clone for branch in tree.branches)
    head = (tree.head_on(snapshot.manifest.topology) if has_clones else None) or tree.current()
    if head is None:
        return first_ancestry(snapshot)
    if have_no_member_in_common(head.tip.summary.external_topology, snapshot.summary.external_topology):
        return None
    return follow_history(snapshot, head, partial(_compare, snapshot, head, tree))


def _compare(snapshot: Snapshot, head: HistoryBranch, tree: HistoryTree, parent: Snapshot) -> DescentEvidence:
    if revision_of(snapshot) < revision_of(parent):
        return DescentEvidence(may_lag=snapshot.manifest.may_lag or _may_be_concurrent(parent, snapshot))
    if tree.branch_of.get(snapshot.summary.diverges_from or "") is tree.branch_of[parent.summary.id]:
        return DescentEvidence(ClusterMatch.DIFFERENT)
    if not head.is_disputed and share_raft_log(parent, snapshot):
        return DescentEvidence()  # Parsing every manifest of a large store would take seconds.
    if parent.content is None or snapshot.content is None:
        return DescentEvidence()
    return DescentEvidence(parent.content.compare_samples(snapshot.content))


def _may_be_concurrent(previous: Snapshot, snapshot: Snapshot) -> bool:
    if not share_raft_log(snapshot, previous):
        return False
    if snapshot.summary.external_file is not None:  # Other tools often run the same schedule on every member.
        return snapshot.taken_at - previous.taken_at <= _EXTERNAL_JOB_SPREAD
    manifest = snapshot.manifest
    started_at = max(snapshot.taken_at, snapshot.finished_at - timedelta(seconds=manifest.duration_seconds))
    skew = timedelta(0) if manifest.taken_by == previous.manifest.taken_by else MAX_SYNCED_CLOCK_SKEW
    return started_at < previous.finished_at + skew
