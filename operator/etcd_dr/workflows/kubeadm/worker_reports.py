"""Finds out which nodes report to the recovered control plane, and which webhooks are down with the others.

The restored data shows every node and pod as ready, so only a heartbeat after the restore counts. A webhook is
stranded if none of its pods is on a node that reports.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from etcd_dr.domain.kubeadm.machine_findings import exemptions_of, relaxes_webhooks
from etcd_dr.domain.recovery.execution.journal import StepFacts, names_in
from etcd_dr.domain.stale_state import fail_open_hint
from etcd_dr.hints import hint
from etcd_dr.ports.kubernetes import ApiServer, ServiceWebhook
from etcd_dr.workflows.kubeadm.access import checked_facts
from etcd_dr.workflows.kubeadm.api_server import ApiServerPoller
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution

HEARTBEAT_WAIT_SECONDS = 30.0
"""How long a running kubelet can take to report. It renews its lease every 10 seconds, with a timeout of 10 seconds."""


def find_stranded_webhooks(server: ApiServer, *, since: int, deadline: float) -> list[ServiceWebhook]:
    return _stranded(server, _reporting_nodes(server, since, deadline), deadline)


def await_workers(poller: ApiServerPoller, *, since: int) -> StepFacts:
    """Give the workers of a cluster on new machines time to report. Return no facts if the cluster can work."""
    execution = poller.execution
    deadline = execution.limits.change_deadline
    clock = execution.context.clock
    checked = checked_facts(execution)
    unreachable = set(names_in(checked, "unreachable_workers"))
    # These workers cannot report until the user has updated them, which is a separate task.
    are_disconnected = checked["old_endpoint"] != checked["endpoint"] or "ca.crt" in names_in(checked, "new_keys")
    waits_until = min(clock.monotonic() + HEARTBEAT_WAIT_SECONDS, poller.expires_at)

    def check(server: ApiServer) -> StepFacts:
        reporting = _reporting_nodes(server, since, deadline)
        workers = {node.name for node in server.objects.nodes(deadline=deadline) if not node.is_control_plane}
        missing = workers - reporting
        if not missing and not unreachable - reporting:  # The user may have deleted the Nodes already.
            return {}
        stranded = _stranded(server, reporting, deadline)
        if missing != workers and not stranded:
            return {}
        if missing - unreachable and not are_disconnected and clock.monotonic() < waits_until:
            raise ConditionNotMet("waiting for the workers to report their status")
        lost = missing & unreachable if are_disconnected else missing
        return {
            "missing_workers": ", ".join(sorted(lost)),
            "disconnected_workers": ", ".join(sorted(missing - lost)),
            "reporting_workers": len(workers & reporting),
            "stranded_webhooks": ", ".join(webhook.name for webhook in stranded),
            "webhooks_to_relax": _relax_advice(stranded, execution) if lost or unreachable else "",
        }

    return poller.poll(check)


def _reporting_nodes(server: ApiServer, since: int, deadline: float) -> set[str]:
    """`since` is 0 if the cluster has kept its data. Its controllers then know which nodes are down."""
    nodes = server.nodes_and_requests(deadline=deadline).nodes
    silent = server.unresponsive_nodes(since=since, deadline=deadline)
    return {node.name for node in nodes if since or node.is_ready}.difference(silent)


def _stranded(server: ApiServer, reporting: Collection[str], deadline: float) -> list[ServiceWebhook]:
    webhooks = server.service_webhooks(deadline=deadline)
    return [webhook for webhook in webhooks if webhook.nodes is not None and webhook.nodes.isdisjoint(reporting)]


def _relax_advice(stranded: Sequence[ServiceWebhook], execution: RecoveryExecution) -> str:
    """Return the commands for the webhooks that new workers need, and that the plan has no consent to relax."""
    checked = checked_facts(execution)
    granted = exemptions_of(checked) if relaxes_webhooks(execution.plan) else []
    needed = exemptions_of(checked, "worker_webhooks")
    names = {need.webhook for need in needed if not any(exemption.covers(need) for exemption in granted)}
    blocking = [webhook.location for webhook in stranded if webhook.name in names]
    if not blocking:
        return ""
    return hint(
        "Before you add workers, relax the admission webhooks that are down and would block them:",
        fail_open_hint(blocking),
    )
