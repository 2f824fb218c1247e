"""The handlers of the steps that use the Talos machine API."""

from __future__ import annotations

from collections.abc import Collection
from typing import ClassVar

from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.talos.steps import (
    TalosApplyConfig,
    TalosAwaitMembers,
    TalosAwaitReady,
    TalosBootstrap,
    TalosCheckConfig,
    TalosCompactHistory,
    TalosCompareConfigs,
    TalosCopyData,
    TalosDefragmentMember,
    TalosDisarmAlarms,
    TalosLeave,
    TalosPreflight,
    TalosReboot,
    TalosRemoveMember,
    TalosVerifyCluster,
    TalosWipe,
)
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.platform import AbortWarnings, PlatformSteps, StepHandler, handler
from etcd_dr.workflows.talos import (
    bootstrap,
    config_check,
    data_backup,
    joining,
    machine_steps,
    member_steps,
    node_steps,
    source_data,
    verification,
    wiping,
)


class TalosSteps(PlatformSteps):
    handlers = (
        handler(TalosPreflight, node_steps.preflight),
        handler(TalosCompareConfigs, config_check.compare_configs),
        handler(TalosCopyData, data_backup.copy_data),
        handler(TalosCheckConfig, machine_steps.check_config),
        handler(TalosApplyConfig, machine_steps.apply_config),
        handler(TalosLeave, wiping.leave, undo=wiping.undo_leave),
        handler(TalosWipe, wiping.wipe),
        handler(TalosAwaitReady, wiping.await_ready),
        handler(TalosBootstrap, bootstrap.bootstrap),
        handler(TalosAwaitMembers, joining.await_members),
        handler(TalosVerifyCluster, verification.verify_cluster),
        handler(TalosRemoveMember, member_steps.remove_member),
        handler(TalosReboot, node_steps.reboot),
        handler(TalosCompactHistory, member_steps.compact_history),
        handler(TalosDefragmentMember, member_steps.defragment_member),
        handler(TalosDisarmAlarms, member_steps.disarm_alarms),
    )
    overrides: ClassVar[tuple[StepHandler, ...]] = (handler(steps.FetchSurvivor, source_data.fetch_survivor),)
    abort_warnings: ClassVar[AbortWarnings] = {
        TalosApplyConfig: "New machines that received a machine configuration keep it, with the cluster's secrets.",
        TalosLeave: "The members that left rejoin a running cluster, which can take several minutes.",
        TalosWipe: "Aborting does not restore wiped nodes. This recovery saved copies of their previous data.",
        TalosBootstrap | TalosAwaitMembers: (
            "If a new cluster was bootstrapped, it remains in place. Aborting does not undo changes on Talos nodes."
        ),
    }

    def find_risks(self, execution: RecoveryExecution) -> list[Risk]:
        return wiping.find_wipe_risks(execution)

    def cluster_id(self, execution: RecoveryExecution) -> None:
        """Return None, because Talos does not report etcd's cluster ID."""

    def find_old_cluster(self, execution: RecoveryExecution, new_members: Collection[str]) -> list[str]:
        return verification.find_old_cluster(execution, new_members)
