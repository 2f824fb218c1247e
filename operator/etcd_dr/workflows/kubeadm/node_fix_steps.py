"""The steps that fix a node before the recovery depends on it (see `domain/kubeadm/node_fixes.py`)."""

from __future__ import annotations

from etcd_dr.domain.kubeadm.steps import (
    MoveDuplicateManifests,
    RenewCertificates,
    StartFirstApiServer,
    StartStoppedKubelet,
)
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.errors import NodeFault
from etcd_dr.ports.control_plane import KUBELET_STOPPED, KubeletNode
from etcd_dr.workflows.recovery.steps import node_steps
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution


def renew_certificates(step: RenewCertificates, execution: RecoveryExecution) -> StepFacts:
    backup = execution.kubelet_node(step.node).renew_certificates(
        step.names,
        restarts_clients=step.restarts_clients,
        recovery_id=execution.recovery_id,
        deadline=execution.limits.node_deadline,
    )
    return {"old_files": backup}


def move_duplicates(step: MoveDuplicateManifests, execution: RecoveryExecution) -> StepFacts:
    node = execution.kubelet_node(step.node)
    node.move_duplicates(step.files, recovery_id=execution.recovery_id, deadline=execution.limits.node_deadline)
    return {}


def restore_duplicates(step: MoveDuplicateManifests, execution: RecoveryExecution) -> StepFacts:
    node = execution.kubelet_node(step.node)
    node.restore_duplicates(step.files, recovery_id=execution.recovery_id, deadline=execution.limits.node_deadline)
    return {}


def start_kubelet(step: StartStoppedKubelet, execution: RecoveryExecution) -> StepFacts:
    execution.kubelet_node(step.node).set_kubelet_running(is_running=True, deadline=execution.limits.node_deadline)
    return {}


def stop_kubelet(step: StartStoppedKubelet, execution: RecoveryExecution) -> StepFacts:
    if not step.was_etcd_running:
        node = execution.kubelet_node(step.node)
        node.set_kubelet_running(is_running=False, deadline=execution.limits.node_deadline)
    return {}


def stop_kubelet_of_etcd_pod(step: StartStoppedKubelet, execution: RecoveryExecution) -> StepFacts:
    """Undo the step in a cluster whose members are static pods."""
    stop_kubelet(step, execution)
    plan = execution.plan
    has_etcd_pod = any(m.node == step.node for m in plan.facts.members)
    if has_etcd_pod and not any(isinstance(other, steps.StopEtcd) and other.node == step.node for other in plan.steps):
        _start_etcd_as_before(step.node, execution)  # Undoing the start of etcd has moved its manifest away.
    return {}


def undo_stop_etcd(step: steps.StopEtcd, execution: RecoveryExecution) -> StepFacts:
    should_run = node_steps.prepare_start_as_before(step.node, execution)
    return {"started": should_run and _start_etcd_as_before(step.node, execution)}


def _start_etcd_as_before(name: str, execution: RecoveryExecution) -> bool:
    tolerated_reasons = [KUBELET_STOPPED] if _start_kubelet_for_undo(name, execution) else []
    return node_steps.start_etcd_as_before(name, execution, tolerated_reasons=tolerated_reasons)


def start_writers_as_before(step: steps.FenceWriters, execution: RecoveryExecution) -> StepFacts:
    was_kubelet_stopped = _start_kubelet_for_undo(step.node, execution)
    if not was_kubelet_stopped:
        _clear_kubelet_cache(step.node, execution)
    return node_steps.lift_fence(step, execution)


def _clear_kubelet_cache(name: str, execution: RecoveryExecution) -> None:
    """Restart the kubelet if it may have read the recovered data.

    The previous data has a lower revision, so a watch that continues from the recovered revision receives no events.
    """
    node = execution.node(name)
    if isinstance(node, KubeletNode) and execution.has_started(steps.LiftFence | StartFirstApiServer):
        try:
            node.restart_kubelet(deadline=execution.limits.node_deadline)
        except NodeFault as error:
            execution.warn("recovery.kubelet_not_restarted", node=name, error=error)


def _start_kubelet_for_undo(name: str, execution: RecoveryExecution) -> bool:
    """Start the kubelet if a container ran without it. Return whether the kubelet was stopped before the recovery."""
    node = execution.node(name)
    fix = next((s for s in execution.plan.steps if isinstance(s, StartStoppedKubelet) and s.node == name), None)
    if fix is not None and fix.was_etcd_running and isinstance(node, KubeletNode):
        node.set_kubelet_running(is_running=True, deadline=execution.limits.node_deadline)
    return fix is not None
