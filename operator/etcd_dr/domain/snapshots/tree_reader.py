"""Builds the tree of histories from the snapshots in a catalog."""

from __future__ import annotations

from collections.abc import Iterable

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.signatures import SignatureStatus
from etcd_dr.domain.snapshots.ancestry import Ancestry, ForkCause
from etcd_dr.domain.snapshots.history_tree import HistoryBranch, HistoryTree
from etcd_dr.domain.snapshots.inference import infer_ancestry
from etcd_dr.domain.snapshots.recovery_facts import RecordedRecovery
from etcd_dr.domain.snapshots.revision_bump import share_raft_log
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult


def read_tree(
    snapshots: Iterable[Snapshot], recoveries: Iterable[RecordedRecovery] = (), *, outlived: str | None = None
) -> HistoryTree:
    """Group snapshots, which must be ordered oldest first, by their recorded or inferred history."""
    tree = HistoryTree([recovery for recovery in recoveries if recovery.is_trusted])
    by_history: dict[str | None, HistoryBranch] = {}
    for snapshot in filter(_shows_history, snapshots):
        recorded = snapshot.summary.ancestry or Ancestry()
        ancestry: Ancestry | None = recorded
        if recorded.history not in by_history and _needs_inference(recorded, tree):
            ancestry = infer_ancestry(snapshot, tree)
        if ancestry is None or ancestry.history is None:
            continue
        branch = by_history.get(ancestry.history)
        if branch is None and ancestry is recorded:
            branch = _find_same_history(snapshot, ancestry, tree)
        branch = branch or tree.start(ancestry.history, ancestry, is_inferred=ancestry is not recorded)
        by_history[ancestry.history] = by_history[recorded.history or ancestry.history] = branch
        tree.add(snapshot, branch, ancestry)
    tree.separate_rivals(outlived=outlived)
    return tree


def _shows_history(snapshot: Snapshot) -> bool:
    """Return False for a snapshot that may not have this cluster's data. Damage in the store does not matter."""
    consistency = snapshot.newest_results.get(VerificationLevel.CONSISTENT)
    if consistency is None or consistency.result is not VerificationResult.FAILED:
        return not snapshot.summary.is_imported
    if snapshot.signature.status is not SignatureStatus.SIGNED or snapshot.summary.is_imported:
        return False
    # A failure counts without a signature, so it must not hide a break unless the signed manifest has it too.
    at_commit = snapshot.manifest.verifications_at_commit.values()
    return all(result.get("result") != VerificationResult.FAILED for result in at_commit)


def _needs_inference(ancestry: Ancestry, tree: HistoryTree) -> bool:
    """A history without a fork began in an empty store, but another store can have earlier snapshots."""
    if ancestry.history is None:
        return True
    head = tree.current()
    if ancestry.fork is not None or head is None:
        return False
    return ancestry.parent is None or SnapshotId.parse(ancestry.history).taken_at > head.tip.taken_at


def _find_same_history(snapshot: Snapshot, ancestry: Ancestry, tree: HistoryTree) -> HistoryBranch | None:
    """Return the branch that has the snapshot's history under another ID, if any."""
    head = tree.head_on(snapshot.manifest.topology)
    fork = ancestry.fork
    if head is None:
        return None
    if fork is None:  # The ID of an inferred history changes when its first snapshot is pruned.
        return head if head.fork is None else None
    # Two writers record the same fork if they run at the same time or use different stores.
    is_same_fork = head.parent is not None and head.parent is tree.branch_of.get(fork.after)
    is_same_event = head.fork is not None and fork.cause in (head.fork.cause, ForkCause.CLONE)
    return head if is_same_fork and is_same_event and share_raft_log(head.tip, snapshot) else None
