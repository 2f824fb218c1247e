"""The steps that fix a node before the recovery depends on it (see `domain/kubeadm/node_fixes.py`)."""

from __future__ import annotations

from etcd_dr.domain.kubeadm.steps import (
    MoveDuplicateManifests,
    RenewCertificates,
    StartFirstApiServer,
    StartStoppedKubelet,
)
from etcd_dr.domain.nodes.platforms import get_platform
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberVerdict
from etcd_dr.domain.recovery.journal import StepFacts
from etcd_dr.errors import NodeFault
from etcd_dr.ports.control_plane import KUBELET_STOPPED, POD_NOT_STARTED, KubeletNode
from etcd_dr.workflows.recovery.execution import RecoveryExecution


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
    plan = execution.plan
    has_etcd_pod = get_platform(plan.platform).has_kubelet and any(m.node == step.node for m in plan.facts.members)
    if has_etcd_pod and not any(isinstance(other, steps.StopEtcd) and other.node == step.node for other in plan.steps):
        start_etcd_as_before(step.node, execution)  # Undoing the start of etcd has moved its manifest away.
    return {}


def start_etcd_as_before(name: str, execution: RecoveryExecution) -> bool:
    """Start etcd during an abort. Return False if its manifest is back, but it stays down as it was before."""
    expected_reasons = [KUBELET_STOPPED] if _start_kubelet_for_undo(name, execution) else []
    if not any(m.node == name and m.verdict == MemberVerdict.ANSWERS for m in execution.plan.facts.members):
        expected_reasons.append(POD_NOT_STARTED)  # For example, the manifest of a failed upgrade is back.
    try:
        execution.node(name).start_etcd(recovery_id=execution.recovery_id, deadline=execution.limits.node_deadline)
    except NodeFault as error:
        if error.context.get("reason") not in expected_reasons:
            raise
        return False
    return True


def start_writers_as_before(step: steps.FenceWriters, execution: RecoveryExecution) -> StepFacts:
    was_kubelet_stopped = _start_kubelet_for_undo(step.node, execution)
    if not was_kubelet_stopped:
        _clear_kubelet_cache(step.node, execution)
    node = execution.fencing_node(step.node)
    writers = node.lift_fence(recovery_id=execution.recovery_id, deadline=execution.limits.node_deadline)
    return {"writers": ", ".join(writers)}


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
