"""The snapshots that retention keeps because a history has ended or a recovery has not finished.

These rules do not depend on which history is current or accepted, so a wrong decision cannot delete the other data.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from datetime import datetime

from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.recovery_facts import HISTORY_PROTECTION, RecoveryEnd


def protected_by_history(catalog: Catalog, *, newest_at: datetime) -> Iterator[tuple[str, str]]:
    """Yield snapshot IDs with the reason to keep them. `newest_at` is the time of the newest verified snapshot."""
    tree = catalog.tree
    heads = tree.heads
    for branch in tree.branches:
        if branch not in heads:
            successors = (other.started_at for other in tree.branches if other.parent is branch)
            until = max([branch.tip.taken_at, *successors]) + HISTORY_PROTECTION
            if newest_at <= until:
                yield branch.best.summary.id, f"last snapshot of an earlier history, kept until {until:%Y-%m-%d}"
    for recovery in catalog.recoveries:
        until = recovery.changed_at + HISTORY_PROTECTION
        if recovery.end is not RecoveryEnd.FINISHED and newest_at <= until:
            yield recovery.snapshot_id, f"target of a recovery that did not finish, kept until {until:%Y-%m-%d}"


def needed_for_inference(catalog: Catalog, kept_ids: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield the snapshots that date and accept an inferred fork, for as long as a snapshot from before it is kept."""
    tree = catalog.tree
    kept_branches = {tree.branch_of.get(snapshot_id) for snapshot_id in kept_ids}
    for branch in tree.branches:
        if branch.is_inferred and branch.parent is not None and kept_branches.intersection(branch.parent.lineage()):
            if branch.lacks_data:
                yield branch.snapshots[0].summary.id, "first snapshot after a break in the cluster's history"
            if chosen := branch.accepted_by or branch.established_by:
                yield chosen, "shows which history was chosen after a break"
