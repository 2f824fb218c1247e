"""Waits for Talos nodes to join, and reboots those that have stopped trying.

Talos looks for a cluster for 30 minutes after a boot. That time can run out at any point of a recovery, so the reboot
is not a separate step of the plan.
"""

from __future__ import annotations

from contextlib import suppress

from etcd_dr.concurrency import run_all
from etcd_dr.domain.recovery.journal import StepFacts
from etcd_dr.domain.talos.steps import TalosAwaitMembers
from etcd_dr.errors import EtcdError, NodeFault
from etcd_dr.workflows.recovery import cluster_steps
from etcd_dr.workflows.recovery.execution import RecoveryExecution
from etcd_dr.workflows.talos.node_steps import inspect_talos_node, read_boot_id, reboot_and_wait


def await_members(step: TalosAwaitMembers, execution: RecoveryExecution) -> StepFacts:
    """Wait until the nodes are voting members. Each node is rebooted at most once."""
    rebooted: list[str] = []

    def reboot_if_stopped(name: str) -> bool:
        if name in rebooted or not _needs_reboot(name, execution):
            return False
        rebooted.append(name)
        reboot_and_wait(name, execution, boot=read_boot_id(execution, name))
        return True

    run_all(reboot_if_stopped, step.nodes)
    while True:
        try:
            facts = cluster_steps.await_members(step, execution)
        except NodeFault:
            if not any(run_all(reboot_if_stopped, step.nodes)):
                raise
        else:
            return facts | {"rebooted": ", ".join(sorted(rebooted))} if rebooted else facts


def _needs_reboot(name: str, execution: RecoveryExecution) -> bool:
    with suppress(EtcdError):  # The wait reports a node that stays unreachable.
        talos = inspect_talos_node(execution, name)
        return talos.has_stopped_joining and not talos.release.is_container
    return False
