"""Reads the current state of the workloads, without listing all pods.

A workload's own status is used unless there is a reason to doubt it. Only then are its pods listed, up to a limit.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.nodes.node_objects import CONTROL_PLANE_LABEL
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.domain.text import format_count
from etcd_dr.domain.workloads.availability import WorkloadState, WorkloadStatus
from etcd_dr.domain.workloads.expected import WORKLOAD_RESOURCES, ExpectedWorkload
from etcd_dr.domain.workloads.pods import PodSummary
from etcd_dr.domain.workloads.readiness import (
    NodeReports,
    WorkloadSummary,
    judge_by_pods,
    judge_by_status,
    name_of,
    revision_of,
    with_event,
)
from etcd_dr.domain.workloads.states import ObjectName
from etcd_dr.ports.context import Context
from etcd_dr.ports.kubernetes import WorkloadApi

_MAX_POD_LISTS = 100
"""The number of Nodes, and also of workloads, whose pods one observation lists."""
_MAX_NODE_REQUESTS = 20
_MAX_EVENT_LISTS = 10


@dataclass(frozen=True, slots=True)
class WorkloadObserver:
    """Observes one restored cluster. The methods raise KubernetesError or Cancelled.

    Attributes:
        revision: The highest revision in the restored data.
        synced_at: The time by which every running kubelet has read the restored pods.
        has_restarted_kubelets: Whether the control-plane kubelets were restarted, so that they have read them earlier.
    """

    api: WorkloadApi
    context: Context
    revision: int
    restored_at: datetime
    synced_at: datetime
    has_restarted_kubelets: bool

    def observe(self, expected: Sequence[ExpectedWorkload] | None) -> list[WorkloadStatus]:
        """Return the state of the expected workloads. If `expected` is None, check every workload that wants pods."""
        is_synced = self.context.clock.now() >= self.synced_at
        nodes = self._read_nodes(is_synced=is_synced)
        workloads = self._read_workloads()
        if expected is None:
            expected = [ExpectedWorkload(**name._asdict()) for name, found in workloads.items() if found.counts.desired]
        general_doubt = self._find_general_doubt(nodes)
        on_doubtful_nodes = set() if general_doubt else self._find_workloads_on([*nodes.silent, *nodes.down])

        statuses = []
        pod_lists = event_lists = 0
        for entry in expected:
            name = entry.object_name
            doubt = general_doubt
            if name in on_doubtful_nodes:
                doubt = "it has pods on a Node that is not reporting"
            elif not (doubt or entry.is_unchanged or is_synced):
                doubt = "the kubelets have not confirmed its pods yet"
            workload = workloads.get(name)
            verdict = judge_by_status(entry, workload, doubt=doubt)
            is_small_cluster = len(expected) <= _MAX_POD_LISTS // 2
            needs_pods = is_small_cluster or verdict.status.state is not WorkloadState.AVAILABLE
            if workload is not None and workload.counts.desired and needs_pods and pod_lists < _MAX_POD_LISTS:
                self.context.raise_if_cancelled()
                pod_lists += 1
                pods = self.api.list("pods", name.namespace, labels=workload.selector)
                verdict = judge_by_pods(entry, workload, pods, nodes)
            status = verdict.status
            if verdict.subject is not None and event_lists < _MAX_EVENT_LISTS:
                event_lists += 1
                fields = f"involvedObject.name={verdict.subject.name},type=Warning"
                status = with_event(
                    status, self.api.list("events", name.namespace, fields=fields), revision=self.revision
                )
            statuses.append(status)
        return statuses

    def _read_nodes(self, *, is_synced: bool) -> NodeReports:
        leases = self.api.list("leases", "kube-node-lease", only_metadata=True)
        renewed = {lease.name for lease in leases if revision_of(lease) > self.revision}
        labels = {node.name: node.labels for node in self.api.list("nodes", only_metadata=True)}
        reports = NodeReports(self.revision)
        # A Node that has reported since the restore can fail later. Reading thousands of Nodes would take too long.
        unclear = labels.keys() if len(labels) <= _MAX_POD_LISTS else labels.keys() - renewed
        reports.reporting.update(labels.keys() - unclear)
        if len(unclear) > _MAX_NODE_REQUESTS or len(unclear) == len(labels):
            nodes: Iterable[StoredObject] = self.api.list("nodes")
        else:
            nodes = filter(None, (self.api.get("nodes", "", name) for name in unclear))
        for node in nodes:
            self.context.raise_if_cancelled()
            if node.name in unclear:
                reports.add(node, has_renewed_lease=node.name in renewed, restored_at=self.restored_at)
        restarted = {name for name in labels if self.has_restarted_kubelets and CONTROL_PLANE_LABEL in labels[name]}
        reports.synced = reports.reporting if is_synced else restarted
        return reports

    def _read_workloads(self) -> dict[ObjectName, WorkloadSummary]:
        workloads = {}
        for resource in WORKLOAD_RESOURCES:
            for workload in self.api.list(resource):
                self.context.raise_if_cancelled()
                workloads[name_of(workload)] = WorkloadSummary.of(workload)
        return workloads

    def _find_general_doubt(self, nodes: NodeReports) -> str:
        """Return the reason why no workload's status can be trusted, or an empty string."""
        if len(nodes.silent) > _MAX_POD_LISTS:
            return f"{format_count(len(nodes.silent), 'Node')} have not reported since the restore"
        lease = self.api.get("leases", "kube-system", "kube-controller-manager")
        is_stopped = lease is not None and revision_of(lease) <= self.revision
        return "kube-controller-manager has not run since the restore" if is_stopped else ""

    def _find_workloads_on(self, nodes: Sequence[str]) -> set[ObjectName | None]:
        workloads = set()
        for node in nodes[:_MAX_POD_LISTS]:
            self.context.raise_if_cancelled()
            pods = self.api.list("pods", fields=f"spec.nodeName={node}", only_metadata=True)
            workloads |= {PodSummary.of(name_of(pod), pod).workload for pod in pods}
        return workloads
