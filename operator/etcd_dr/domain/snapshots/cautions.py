"""Warnings about snapshots that are intact but probably should not be restored."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.snapshots.ancestry import ForkCause
from etcd_dr.domain.snapshots.clones import describe_machines
from etcd_dr.domain.snapshots.history_tree import HistoryTree
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.timeline import HistoryBreak
from etcd_dr.domain.text import format_count


class CautionKind(StrEnum):
    """The codes of the findings about a single snapshot."""

    EMPTIED_CLUSTER = "emptied-cluster"
    """The snapshot was taken after the cluster had lost data, for example when it was bootstrapped again."""
    BEFORE_RECOVERY = "before-recovery"
    """A recovery took the snapshot to preserve the state that it was about to replace."""
    CLONE = "clone"
    """The snapshot is from a copy of the cluster on other machines."""

    @property
    def label(self) -> str:
        return self.value.replace("-", " ")


def find_cautions(snapshots: Iterable[Snapshot], tree: HistoryTree) -> dict[str, Finding]:
    """Return warnings about snapshots that probably should not be restored, keyed by snapshot ID."""
    cautions = {s.summary.id: _before_recovery(s) for s in snapshots if s.summary.is_safety_snapshot}
    for branch in tree.branches:
        loss = HistoryBreak.before(branch)
        if branch.clone is not None and not branch.is_undecided:
            machines = describe_machines(branch.tip)
            cautions |= {snapshot.summary.id: _clone(snapshot, machines) for snapshot in branch.snapshots}
        if loss is not None and loss.cause is ForkCause.LOSS:
            for snapshot in branch.snapshots:
                if snapshot is branch.wanted_from:
                    break
                cautions[snapshot.summary.id] = _emptied_cluster(snapshot, loss)
    return cautions


def _clone(snapshot: Snapshot, machines: str) -> Finding:
    return Finding(CautionKind.CLONE, Severity.WARNING, f"snapshot {snapshot.id} is from a clone on {machines}")


def _emptied_cluster(snapshot: Snapshot, loss: HistoryBreak) -> Finding:
    keys = format_count(snapshot.summary.live_keys, "key")
    earlier_keys = format_count(loss.last.summary.live_keys, "key")
    return Finding(
        CautionKind.EMPTIED_CLUSTER,
        Severity.WARNING,
        f"snapshot {snapshot.id} was taken after the cluster had lost its data, and contains {keys}. "
        f"The last snapshot from before the loss is {loss.last.id}, with {earlier_keys}",
    )


def _before_recovery(snapshot: Snapshot) -> Finding:
    return Finding(
        CautionKind.BEFORE_RECOVERY,
        Severity.WARNING,
        f"snapshot {snapshot.id} is a safety snapshot: it contains the state of the cluster just before a recovery",
    )
