"""Warnings about snapshots that are intact but probably should not be restored."""

from __future__ import annotations

from enum import StrEnum

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.timeline import BreakCause, HistoryBreak, Timeline
from etcd_dr.domain.text import format_count


class CautionKind(StrEnum):
    """The codes of the findings about a single snapshot."""

    EMPTIED_CLUSTER = "emptied-cluster"
    """The snapshot was taken after the cluster had lost data, for example when it was bootstrapped again."""
    BEFORE_RECOVERY = "before-recovery"
    """A recovery took the snapshot to preserve the state that it was about to replace."""

    @property
    def label(self) -> str:
        return self.value.replace("-", " ")


def find_cautions(timeline: Timeline) -> dict[str, Finding]:
    """Return warnings about snapshots that probably should not be restored, keyed by snapshot ID."""
    losses = [entry for entry in timeline.breaks if entry.cause is BreakCause.LOSS]
    cautions = {}
    for snapshot in timeline.snapshots:
        loss = next((entry for entry in losses if entry.precedes(snapshot)), None)
        if loss is not None:
            cautions[snapshot.summary.id] = _emptied_cluster(snapshot, loss)
        elif snapshot.summary.is_safety_snapshot:
            cautions[snapshot.summary.id] = _before_recovery(snapshot)
    return cautions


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
