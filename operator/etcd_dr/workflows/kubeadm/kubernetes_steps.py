"""Final recovery steps that restart and verify a kubelet-managed Kubernetes control plane.

- If an API server is inaccessible, for example because of a firewall, the check is recorded as skipped. The step does
  not fail, because etcd has already been verified.
- The steps wait only for the nodes that they list. The data may contain other control-plane nodes that are lost.
- Revisions are used to distinguish restored objects from objects written after the restore.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

from etcd_dr.domain.kubeadm.machine_findings import relaxes_webhooks
from etcd_dr.domain.kubeadm.steps import (
    AwaitApiServer,
    AwaitNodes,
    CheckMachines,
    JoinControlPlane,
    RestartKubelet,
    StartFirstApiServer,
    VerifyKubernetes,
)
from etcd_dr.domain.nodes.api_servers import control_plane_problems
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.plan import API_SERVER
from etcd_dr.errors import KubernetesError, NodeError, NodeFault
from etcd_dr.ports.kubernetes import ApiServer
from etcd_dr.workflows.kubeadm.access import read_waiting_kubelets
from etcd_dr.workflows.kubeadm.api_server import (
    NO_API_ACCESS,
    ApiServerInaccessible,
    ApiServerPoller,
    NodeNotReady,
    check_webhooks,
    open_api_server,
)
from etcd_dr.workflows.kubeadm.moved_webhooks import await_moved_webhooks
from etcd_dr.workflows.kubeadm.webhook_steps import list_relaxed_webhooks
from etcd_dr.workflows.kubeadm.worker_reports import HEARTBEAT_WAIT_SECONDS, await_workers, find_stranded_webhooks
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution
from etcd_dr.workflows.recovery.steps.restored_keys import read_restored_revision

_LEADER_ELECTED_COMPONENTS = ("kube-controller-manager", "kube-scheduler")
_FAILED_POD_PAUSE_SECONDS = 5.0
_USUAL_NETWORK_START_SECONDS = 60.0
_ADMISSION_SECONDS = 35.0  # Longer than any webhook's timeout, so that the error names the webhook.
_KUBELET_FAST_RETRY_SECONDS = 8.0
"""The period during which a newly started kubelet tries to reach the API server every few seconds.

After this period, the kubelet waits 6 to 60 seconds between attempts.
"""


def start_first_node(step: StartFirstApiServer, execution: RecoveryExecution) -> StepFacts:
    """Start the control plane on the first node, and wait until a test pod has run.

    Node errors and timeouts are recorded in the journal but do not fail the step.

    The kubelet is restarted while kube-apiserver is starting, because a later restart would interrupt pod startup.
    kube-scheduler and kube-controller-manager start only after kube-apiserver responds. Until it has loaded its RBAC
    roles, it would deny their requests, delaying leader election by 2 to 4.4 seconds (client-go, leaderelection).
    """
    clock = execution.context.clock
    node = execution.kubelet_node(step.node)
    expires_at = clock.monotonic() + step.deadline_seconds
    try:
        node.start_writers(recovery_id=execution.recovery_id, deadline=step.deadline_seconds)
        with open_api_server(step.node, execution, seconds=expires_at - clock.monotonic(), dropped_seconds=0) as poller:
            node.restart_kubelet(deadline=step.deadline_seconds)
            restarted_at = clock.monotonic()
            # Any response is enough, because authorization works before all readiness checks pass.
            poller.poll(lambda server: server.failing_ready_checks(deadline=execution.limits.call_deadline))
            if clock.monotonic() - restarted_at > _KUBELET_FAST_RETRY_SECONDS:
                node.restart_kubelet(deadline=step.deadline_seconds)
            released = poller.poll(lambda server: _release_stale_leases(server, execution))
            writers = node.lift_fence(recovery_id=execution.recovery_id, deadline=step.deadline_seconds)
            facts = {"writers": ", ".join(writers), "ended_leases": ", ".join(released), "asked": step.node}
            # Workers may reach only the API servers that have not started yet.
            return facts | _run_test_pod(poller, avoids_stranded_webhooks=False)
    except ApiServerInaccessible as reason:
        return {"not_asked": str(reason)}
    except NodeError as error:
        return {"gave_up": error.message}


def restart_kubelet(step: RestartKubelet, execution: RecoveryExecution) -> StepFacts:
    """Restart the node's kubelet.

    Failures are logged, not raised, because the kubelet may be managed externally.
    """
    if (execution.facts_of(StartFirstApiServer, node=step.node) or {}).get("pod_ran_on") == step.node:
        return {
            "restarted": False,
            "why": ("the kubelet was already restarted during this recovery and is starting pods"),
        }
    node = execution.kubelet_node(step.node)
    try:
        return {"restarted": node.restart_kubelet(deadline=execution.limits.node_deadline)}
    except NodeFault as error:
        execution.warn("recovery.kubelet_not_restarted", node=step.node, error=error)
        return {"restarted": False, "why": error.message}


def await_api_server(step: AwaitApiServer, execution: RecoveryExecution) -> StepFacts:
    try:
        with open_api_server(step.node, execution, seconds=step.deadline_seconds) as poller:
            released = poller.poll(partial(_release_leases_if_ready, execution=execution), checks_server=True)
    except ApiServerInaccessible as reason:
        return {"not_asked": str(reason)}
    return {"ended_leases": ", ".join(released)}


def _release_leases_if_ready(server: ApiServer, *, execution: RecoveryExecution) -> list[str]:
    failed = server.failing_ready_checks(deadline=execution.limits.call_deadline)
    if failed:
        raise ConditionNotMet(f"{API_SERVER} is not ready: {', '.join(failed[:5])}")
    return _release_stale_leases(server, execution)


def verify_kubernetes(step: VerifyKubernetes, execution: RecoveryExecution) -> StepFacts:
    earlier_facts = execution.facts_of(StartFirstApiServer) or {}
    if earlier_facts.get("pod_ran_at") or earlier_facts.get("pod_refused"):
        return {name: value for name, value in earlier_facts.items() if name.startswith("pod_") or name == "asked"}
    moved = await_moved_webhooks(step.nodes[0], execution)
    facts = _query_any_api_server(step, execution, partial(_run_test_pod, webhooks_down=moved.still_down))
    return facts | ({"evicted_pods": moved.evicted_pods} if moved.evicted_pods else {})


def _run_test_pod(
    poller: ApiServerPoller, *, avoids_stranded_webhooks: bool = True, webhooks_down: Sequence[str] = ()
) -> StepFacts:
    execution = poller.execution
    name = f"etcd-dr-{execution.recovery_id.lower()}"
    limits = execution.limits
    last_failure = ""
    clock = execution.context.clock
    stranded: list[str] = []
    checked_at = clock.monotonic()

    def advance_test(server: ApiServer) -> StepFacts:
        nonlocal last_failure, stranded, checked_at
        if avoids_stranded_webhooks and clock.monotonic() - checked_at >= HEARTBEAT_WAIT_SECONDS:
            since = read_restored_revision(execution)
            webhooks = find_stranded_webhooks(server, since=since, deadline=limits.change_deadline)
            stranded = [webhook.name for webhook in webhooks]
            checked_at = clock.monotonic()
        trial = server.advance_trial(name, stranded=[*stranded, *webhooks_down], deadline=_ADMISSION_SECONDS)
        if trial.failure:
            last_failure = f"; the previous test pod failed on {trial.node} ({trial.failure})"
            execution.ports.pause(_FAILED_POD_PAUSE_SECONDS)
        if trial.missing:
            raise ConditionNotMet(trial.missing + last_failure)
        if trial.rejection:
            return {"pod_refused": trial.rejection}
        avoided = {"pod_avoided_webhook": trial.avoided_webhook} if trial.avoided_webhook else {}
        return {"pod_ran_on": trial.node, "pod_ran_at": clock.now().isoformat(), **avoided}

    facts = poller.poll(advance_test)
    if problem := poller.poll(lambda server: server.delete_trial(name, deadline=limits.change_deadline)):
        facts["pod_not_deleted"] = problem
    return facts


def await_nodes(step: AwaitNodes, execution: RecoveryExecution) -> StepFacts:
    """Wait until the step's nodes are ready and listed in the `kubernetes` Service endpoints.

    The result lists all nodes with no kubelet heartbeat since the restore, including workers and lost machines.
    """
    restored_revision = read_restored_revision(execution)
    limits = execution.limits
    clock = execution.context.clock
    restart_at = clock.monotonic() + _USUAL_NETWORK_START_SECONDS

    def check(server: ApiServer, hosts: Mapping[str, str]) -> None:
        nonlocal restart_at
        pods = server.api_server_pods(deadline=limits.call_deadline)
        if problems := control_plane_problems(pods, hosts, since=restored_revision):
            if clock.monotonic() >= restart_at:
                restart_at = math.inf
                _restart_joined_controller_managers(execution)
            raise NodeNotReady("; ".join(problems.values()), node=next(iter(problems)))

    def list_silent_nodes(server: ApiServer) -> StepFacts:
        unresponsive = server.unresponsive_nodes(since=restored_revision, deadline=limits.call_deadline)
        return {"silent_nodes": ", ".join(unresponsive) or None}

    def query(poller: ApiServerPoller) -> StepFacts:
        accesses = {node: execution.kubelet_node(node).api_access(deadline=limits.node_deadline) for node in step.nodes}
        hosts = {node: access.host for node, access in accesses.items() if access is not None}
        poller.poll(partial(check, hosts=hosts))
        has_new_machines = execution.facts_of(CheckMachines) is not None
        facts = await_workers(poller, since=restored_revision) if has_new_machines else {}
        facts |= poller.poll(list_silent_nodes) | _check_operator(poller)
        if not facts.get("stranded_webhooks"):  # Otherwise, the webhooks return with the workers.
            facts |= check_webhooks(poller)
        if not relaxes_webhooks(execution.plan):
            # The snapshot may have been taken during a recovery. A running cluster may still need its exemptions.
            if execution.plan.expected is not None:
                with suppress(KubernetesError):
                    poller.server.set_webhook_exemptions((), deadline=limits.change_deadline)
            with suppress(KubernetesError):
                facts |= list_relaxed_webhooks(poller.server, execution)
        if has_new_machines:
            facts |= read_waiting_kubelets(execution, poller.server.objects, since=restored_revision)
            with suppress(KubernetesError):  # The operator also works with all replicas on one node.
                poller.server.objects.spread_operator(deadline=limits.change_deadline)
        if unchecked := [f"{node}: {NO_API_ACCESS}" for node in step.nodes if node not in hosts]:
            return facts | {"not_asked": "; ".join(unchecked)}
        return facts

    return _query_any_api_server(step, execution, query)


def _restart_joined_controller_managers(execution: RecoveryExecution) -> None:
    """Pass the leadership of kube-controller-manager to a node that has the pod network.

    The leader uses its own node's API server. On a node that has just joined, that server cannot reach admission
    webhooks, so it may reject the pod that would connect the node to the pod network.
    """
    for step in execution.plan.steps:
        if isinstance(step, JoinControlPlane):
            with suppress(NodeError):  # The wait reports a node that stays down.
                execution.kubelet_node(step.node).restart_controller_manager(deadline=execution.limits.node_deadline)


def _check_operator(poller: ApiServerPoller) -> StepFacts:
    """Note whether scheduled snapshots can continue. The recovery does not wait for the operator."""
    execution = poller.execution
    try:
        pods = poller.server.operator_pods(
            since=read_restored_revision(execution), deadline=execution.limits.call_deadline
        )
    except KubernetesError:
        return {}
    if not pods:
        return {"operator": "not found"}
    if any(not pod.problem for pod in pods):
        return {"operator": "ready"}
    problems = "; ".join(dict.fromkeys(pod.problem for pod in pods))
    return {"operator": "not ready", "operator_problem": problems, "operator_namespace": pods[0].namespace}


def _query_any_api_server(
    step: VerifyKubernetes | AwaitNodes,
    execution: RecoveryExecution,
    query: Callable[[ApiServerPoller], StepFacts],
) -> StepFacts:
    reasons = []
    for node in step.nodes:
        earlier = (execution.facts_of(AwaitApiServer, node=node), execution.facts_of(VerifyKubernetes))
        earlier_reason = next((str(facts["not_asked"]) for facts in earlier if facts and facts.get("not_asked")), "")
        if earlier_reason:
            reasons.append(earlier_reason)
            continue
        try:
            with open_api_server(node, execution, seconds=step.deadline_seconds) as poller:
                return query(poller) | {"asked": node}
        except ApiServerInaccessible as reason:
            reasons.append(str(reason))
    return {"not_asked": "; ".join(dict.fromkeys(reasons))}


def _release_stale_leases(server: ApiServer, execution: RecoveryExecution) -> list[str]:
    """Release the restored leader election leases, and return the affected component names.

    This is safe only if the recovery has stopped every possible lease holder.
    """
    if execution.plan.kubernetes_gap:
        return []
    restored_revision = read_restored_revision(execution)
    limits = execution.limits
    released = []
    for component in _LEADER_ELECTED_COMPONENTS:
        lease = server.leader_lease(component, deadline=limits.call_deadline)
        if (
            lease is not None
            and lease.revision <= restored_revision
            and server.release_leader_lease(lease, deadline=limits.change_deadline)
        ):
            released.append(component)
    return released
