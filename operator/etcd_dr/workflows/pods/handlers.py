"""The handlers of the steps that manage the volumes of a StatefulSet."""

from __future__ import annotations

from typing import ClassVar

from etcd_dr.domain.cluster import parse_etcd_id
from etcd_dr.domain.pods.steps import AbandonVolumes, BindVolume, CheckVolumes, ReserveVolume
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.ports.pods import Volumes
from etcd_dr.workflows.pods import volume_steps
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.platform import AbortWarnings, ShellSteps, handler


class PodsSteps(ShellSteps):
    handlers = (
        handler(ReserveVolume, volume_steps.reserve_volume, requires=Volumes),
        handler(BindVolume, volume_steps.bind_volume, undo=volume_steps.unbind_volume, requires=Volumes),
        handler(CheckVolumes, volume_steps.check_volumes),
        handler(AbandonVolumes, volume_steps.abandon_volumes, undo=volume_steps.undo_abandon_volumes, requires=Volumes),
    )
    abort_warnings: ClassVar[AbortWarnings] = {
        ReserveVolume: "The reattached PersistentVolumes remain reserved for their original PVCs.",
        BindVolume: "Volumes whose reclaim policy was set to Retain keep that policy.",
    }

    def cluster_id(self, execution: RecoveryExecution) -> int | None:
        if execution.plan.method is not RecoveryMethod.RESERVE:
            return super().cluster_id(execution)
        # The assessed cluster may have been bootstrapped again with a different ID.
        facts = execution.facts_of(steps.AwaitCluster) or {}
        return parse_etcd_id(str(facts.get("cluster_id") or ""))
