"""Waits for the admission webhooks whose pods the restore has returned to lost machines."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress
from typing import NamedTuple

from etcd_dr.errors import KubernetesError, NodeFault
from etcd_dr.ports.kubernetes import ApiServer, ServiceWebhook
from etcd_dr.workflows.kubeadm.api_server import ApiServerInaccessible, ApiServerPoller, open_api_server
from etcd_dr.workflows.kubeadm.worker_reports import find_stranded_webhooks
from etcd_dr.workflows.recovery.applications.stranded_pods import StrandedPods
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution
from etcd_dr.workflows.recovery.steps.restored_keys import read_restored_revision
from etcd_dr.workflows.recovery.steps.workload_step import restored_clusters

_TIMEOUT_SECONDS = 150.0
"""Kubernetes needs about a minute to find a Node unreachable. The rest is for the start of the new pods."""


class MovedWebhooks(NamedTuple):
    still_down: tuple[str, ...] = ()
    evicted_pods: int = 0


def await_moved_webhooks(node: str, execution: RecoveryExecution) -> MovedWebhooks:
    """Evict the pods from the lost Nodes if a webhook depends on that. No failure stops the recovery."""
    clusters = restored_clusters(execution.plan, execution.recorder.progress)
    lost_nodes = frozenset(name for cluster in clusters for name in cluster.lost_nodes)
    ports = execution.ports
    if not lost_nodes or ports.workloads is None or (access := ports.access.api_access(node, ports)) is None:
        return MovedWebhooks()
    with (
        suppress(ApiServerInaccessible, KubernetesError),
        open_api_server(node, execution, seconds=_TIMEOUT_SECONDS) as poller,
        closing(ports.workloads(access)) as api,
    ):
        webhooks = poller.server.service_webhooks(deadline=execution.limits.change_deadline)
        if moved := [webhook for webhook in webhooks if webhook.nodes and webhook.nodes <= lost_nodes]:
            return _evict_and_wait(moved, StrandedPods(api, lost_nodes, execution.context), poller)
    return MovedWebhooks()


def _evict_and_wait(webhooks: Sequence[ServiceWebhook], pods: StrandedPods, poller: ApiServerPoller) -> MovedWebhooks:
    deadline = poller.execution.limits.change_deadline
    since = read_restored_revision(poller.execution)
    down = [webhook.name for webhook in webhooks]

    def check(server: ApiServer) -> None:
        pods.evict()
        stranded = {webhook.name for webhook in find_stranded_webhooks(server, since=since, deadline=deadline)}
        unready = server.unavailable_webhooks(deadline=deadline)
        down[:] = (webhook.name for webhook in webhooks if webhook.name in stranded or webhook.location in unready)
        if down:
            raise ConditionNotMet(f"webhook {down[0]} does not run on a Node that reports yet")

    with suppress(NodeFault):
        poller.poll(check)
    return MovedWebhooks(tuple(down), pods.evicted_count)
