"""Decides the ancestry of a new snapshot, by comparing it with the last snapshot of each plausible history.

The data decides if it can. After a compaction, it often cannot, and the Raft index then shows whether the cluster was
restored. Neither clocks nor the number of keys are evidence.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from enum import IntEnum

from etcd_dr.domain.cluster_fingerprint import ClusterMatch
from etcd_dr.domain.snapshots.ancestry import Ancestry, Fork, ForkCause, Relation
from etcd_dr.domain.snapshots.history_tree import HistoryBranch, HistoryTree
from etcd_dr.domain.snapshots.recovery_facts import RecordedRecovery, RecoveryEnd
from etcd_dr.domain.snapshots.revision_bump import is_restored, revision_of, share_raft_log, share_restore
from etcd_dr.domain.snapshots.snapshot import Snapshot


@dataclass(frozen=True, slots=True)
class DescentEvidence:
    """What a new snapshot has in common with a stored one.

    - `sample` compares the records that both have at the same revisions.
    - `has_last_write` is true if the new snapshot has the write at the stored snapshot's revision.
    - `may_lag` is true if a lower revision does not show a loss.
    - `logged_until` is the end of the stored snapshot's change log, if the new snapshot lacks its last write.
    - `shared_revision` is the revision of the newest snapshot up to the stored one whose last write the new one has.
    """

    sample: ClusterMatch = ClusterMatch.UNKNOWN
    has_last_write: bool = False
    may_lag: bool = False
    logged_until: datetime | None = None
    shared_revision: int | None = None


CompareWith = Callable[[Snapshot], DescentEvidence]
StillRuns = Callable[[Snapshot], bool]
"""Returns whether a stored snapshot's cluster is known to be running at the addresses that it had then."""


class _Descent(IntEnum):
    LACKS_DATA = 0
    RESTORED = 1
    """The Raft log is new, and it is unknown which data was restored."""
    LAGS = 2
    SAME_LOG = 3
    HAS_ALL_DATA = 4


def decide_ancestry(
    snapshot: Snapshot,
    tree: HistoryTree,
    compare: CompareWith,
    *,
    by_recovery: bool,
    still_runs: StillRuns = lambda _: False,
) -> Ancestry:
    """Return the ancestry to record. `by_recovery` is true if a recovery takes the snapshot."""
    ancestry = _outlive_recovery(snapshot, tree, compare) or _descend(
        snapshot, tree, compare, by_recovery=by_recovery, still_runs=still_runs
    )
    has_rival = any(branch.rival for branch in tree.branches) or (ancestry.fork is not None and ancestry.fork.rival)
    is_choice = has_rival and snapshot.summary.is_confirmed and not by_recovery
    return ancestry.replace(chosen_by=snapshot.summary.id) if is_choice else ancestry


def _outlive_recovery(snapshot: Snapshot, tree: HistoryTree, compare: CompareWith) -> Ancestry | None:
    """Return the ancestry of a cluster that still runs on the machines that a recovery has replaced, or else None."""
    replacement = tree.find_replacement(snapshot.manifest.topology)
    if replacement is None:
        return None
    original, recovered = replacement
    tip = original.tip
    if original.is_disputed or not share_raft_log(tip, snapshot):
        return None
    if _judge(tip, snapshot, compare(tip)) is _Descent.LACKS_DATA:
        return None
    fork = Fork(cause=ForkCause.CLONE, after=tip.summary.id, rival=recovered.id)
    return _forked(snapshot, follow_history(snapshot, original, compare), fork)


def _descend(
    snapshot: Snapshot, tree: HistoryTree, compare: CompareWith, *, by_recovery: bool, still_runs: StillRuns
) -> Ancestry:
    head = tree.head_on(snapshot.manifest.topology)
    moved = _find_moved(snapshot, head, tree, compare, still_runs)
    is_alone = moved is not None and _count_old_members(moved.tip, snapshot) == 1
    if moved is not None and is_alone and moved.clone is None and not moved.is_disputed:
        # A separate history protects the snapshots from the old address, in case the original is still in use.
        move = Fork(cause=ForkCause.CLONE, after=moved.tip.summary.id)
        return _forked(snapshot, follow_history(snapshot, moved, compare), move)
    head = moved or head
    source = head or tree.current() or next(iter(tree.heads), None)
    if source is None:
        return first_ancestry(snapshot)

    ancestry = follow_history(snapshot, source, compare)
    if (recovery := _find_recovery(snapshot, source, tree)) is not None:
        ancestry = _forked(
            snapshot, ancestry, Fork(cause=ForkCause.RESTORE, after=source.tip.summary.id, recovery=recovery.id)
        )
    elif head is None and not by_recovery:
        fork = Fork(
            cause=ForkCause.CLONE, after=source.tip.summary.id, shared_revision=compare(source.tip).shared_revision
        )
        ancestry = _forked(snapshot, ancestry, fork).replace(clone=snapshot.summary.id)
    elif head is None and ancestry.history != snapshot.summary.id:
        # The old machines keep their own history, because they may still be running.
        ancestry = _forked(snapshot, ancestry, Fork(cause=ForkCause.RESTORE, after=source.tip.summary.id))
    # Recovering a clone on its own machines does not move the cluster there.
    has_moved = head is None if by_recovery or recovery else snapshot.summary.is_confirmed
    return ancestry.replace(clone=None) if has_moved else ancestry


def first_ancestry(snapshot: Snapshot) -> Ancestry:
    return _forked(snapshot, Ancestry(), None)


def follow_history(snapshot: Snapshot, head: HistoryBranch, compare: CompareWith) -> Ancestry:
    """Return the ancestry of a snapshot from the machines whose current history is `head`."""
    branch = _choose_parent(snapshot, head, compare)
    parent = branch.tip
    evidence = compare(parent)
    descent = _judge(parent, snapshot, evidence)
    ancestry = branch.continued()
    if descent is _Descent.LACKS_DATA:
        is_new_restore = _is_restored(snapshot) and not share_restore(parent, snapshot)
        cause = ForkCause.OLDER_RESTORE if is_new_restore else ForkCause.LOSS
        fork = Fork(
            cause=cause,
            after=parent.summary.id,
            logged_until=evidence.logged_until,
            shared_revision=evidence.shared_revision,
        )
        return _forked(snapshot, ancestry.replace(relation=Relation.FORKS), fork)
    if descent is _Descent.RESTORED:
        # Restoring the data of a disputed history does not accept that history.
        inherited = branch.fork if branch.is_disputed and not snapshot.summary.is_confirmed else None
        return _forked(snapshot, ancestry, inherited or Fork(cause=ForkCause.RESTORE, after=parent.summary.id))
    if descent >= _Descent.SAME_LOG and evidence.sample is ClusterMatch.SAME:
        ancestry = ancestry.replace(relation=Relation.CONTINUES)
    return ancestry.replace(accepted_by=snapshot.summary.id) if snapshot.summary.is_confirmed else ancestry


def _forked(snapshot: Snapshot, ancestry: Ancestry, fork: Fork | None) -> Ancestry:
    summary = snapshot.summary
    accepted_by = summary.id if summary.is_confirmed else None
    return ancestry.replace(history=summary.id, fork=fork, accepted_by=accepted_by, backed_up_seconds=None)


def _choose_parent(snapshot: Snapshot, head: HistoryBranch, compare: CompareWith) -> HistoryBranch:
    """Return `head`, unless lost data is back, as after a manual restore or after a disk was mounted again."""

    def rank(branch: HistoryBranch) -> tuple[_Descent, bool]:
        evidence = compare(branch.tip)
        return _judge(branch.tip, snapshot, evidence), evidence.sample is ClusterMatch.SAME

    best = head
    for lost in reversed(head.plausible()[:-1]):
        descent, _ = rank(best)
        has_overtaken = descent >= _Descent.SAME_LOG and revision_of(best.tip) >= revision_of(lost.tip)
        lost_rank = rank(lost) if not has_overtaken else None
        if lost_rank is None or lost_rank[0] in (_Descent.LACKS_DATA, _Descent.LAGS):
            continue
        # In time, every history reaches the lost revision, so a plausible Raft index does not break a tie.
        if lost_rank > rank(best) or (lost_rank == rank(best) and descent is not _Descent.SAME_LOG):
            best = lost
    return best


def _judge(parent: Snapshot, snapshot: Snapshot, evidence: DescentEvidence) -> _Descent:
    if revision_of(snapshot) < revision_of(parent):
        return _Descent.LAGS if evidence.may_lag and not snapshot.summary.is_confirmed else _Descent.LACKS_DATA
    if evidence.sample is ClusterMatch.DIFFERENT or evidence.logged_until is not None:
        return _Descent.LACKS_DATA
    if evidence.has_last_write:
        return _Descent.HAS_ALL_DATA
    if share_raft_log(parent, snapshot):
        return _Descent.SAME_LOG
    has_index = snapshot.summary.consistent_index is not None
    is_bootstrapped = has_index and not _is_restored(snapshot) and evidence.sample is not ClusterMatch.SAME
    return _Descent.LACKS_DATA if is_bootstrapped else _Descent.RESTORED


def _is_restored(snapshot: Snapshot) -> bool:
    return is_restored(revision_of(snapshot), entries=snapshot.summary.consistent_index)


def _find_moved(
    snapshot: Snapshot, head: HistoryBranch | None, tree: HistoryTree, compare: CompareWith, still_runs: StillRuns
) -> HistoryBranch | None:
    """Return the history whose cluster continues at the snapshot's addresses. `head` is the last history there."""
    if head is None:
        candidates = tree.heads
    elif head in tree.left_behind:
        # The member has returned to an earlier address only if it has the writes that it received elsewhere.
        candidates = [h for h in tree.heads if h.clone is None and revision_of(h.tip) > revision_of(head.tip)]
    else:
        return None
    return next(
        (other for other in candidates if _continues(other.tip, snapshot, compare) and not still_runs(other.tip)), None
    )


def _continues(earlier: Snapshot, snapshot: Snapshot, compare: CompareWith) -> bool:
    """Return whether the same cluster has replaced its members, or its members have changed their addresses.

    A copied disk needs --force-new-cluster to start without its peers, so such a clone has exactly one old member.
    """
    if not share_raft_log(earlier, snapshot):
        return False
    if _count_old_members(earlier, snapshot) != 1:
        return True
    was_alone = len(earlier.manifest.topology) == 1
    return was_alone and _judge(earlier, snapshot, compare(earlier)) >= _Descent.SAME_LOG


def _count_old_members(earlier: Snapshot, snapshot: Snapshot) -> int:
    old_ids = {member.id for member in earlier.manifest.topology}
    return sum(member.id in old_ids for member in snapshot.manifest.topology)


def _find_recovery(snapshot: Snapshot, head: HistoryBranch, tree: HistoryTree) -> RecordedRecovery | None:
    """Return the recovery that has created the snapshot's cluster, if no earlier snapshot is from that cluster."""
    summary = snapshot.summary
    if not tree.recoveries or summary.is_safety_snapshot or share_raft_log(head.tip, snapshot):
        return None
    recovery = tree.recoveries[-1]
    if recovery.end is RecoveryEnd.ABORTED or any(b.fork and b.fork.recovery == recovery.id for b in tree.branches):
        return None
    if recovery.cluster_id and summary.cluster_id:
        return recovery if recovery.cluster_id == summary.cluster_id != head.tip.summary.cluster_id else None
    return recovery if recovery.end is RecoveryEnd.UNFINISHED and _is_restored(snapshot) else None
