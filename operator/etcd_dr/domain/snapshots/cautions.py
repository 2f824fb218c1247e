"""Warnings about snapshots that are intact but probably should not be restored."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.snapshots.cluster_reset import ClusterReset, find_resets
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count


class CautionKind(StrEnum):
    """The codes of the findings about a single snapshot."""

    EMPTIED_CLUSTER = "emptied-cluster"
    """The snapshot was taken after the cluster had lost its data and was bootstrapped again."""
    BEFORE_RECOVERY = "before-recovery"
    """A recovery took the snapshot to preserve the state that it was about to replace."""

    @property
    def label(self) -> str:
        return self.value.replace("-", " ")


def find_cautions(snapshots: Sequence[Snapshot]) -> dict[str, Finding]:
    """Return warnings about snapshots that probably should not be restored, keyed by snapshot ID.

    `snapshots` must be ordered oldest first.
    """
    resets = find_resets(snapshots)
    cautions = {}
    for snapshot in snapshots:
        reset = next((candidate for candidate in resets if candidate.includes(snapshot)), None)
        if reset is not None:
            cautions[snapshot.summary.id] = _emptied_cluster(snapshot, reset)
        elif snapshot.summary.is_safety_snapshot:
            cautions[snapshot.summary.id] = _before_recovery(snapshot)
    return cautions


def _emptied_cluster(snapshot: Snapshot, reset: ClusterReset) -> Finding:
    keys = format_count(snapshot.summary.live_keys, "key")
    earlier_keys = format_count(reset.last.summary.live_keys, "key")
    return Finding(
        CautionKind.EMPTIED_CLUSTER,
        Severity.WARNING,
        f"snapshot {snapshot.id} was taken after the cluster had lost its data, and contains only {keys}. "
        f"The last snapshot from before the loss is {reset.last.id}, with {earlier_keys}",
    )


def _before_recovery(snapshot: Snapshot) -> Finding:
    return Finding(
        CautionKind.BEFORE_RECOVERY,
        Severity.WARNING,
        f"snapshot {snapshot.id} is a safety snapshot: it contains the state of the cluster just before a recovery",
    )
