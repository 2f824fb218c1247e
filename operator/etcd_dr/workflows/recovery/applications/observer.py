"""Reads the current state of the workloads, without listing all pods.

A workload's own status is used unless it is doubtful, or its pods may have just started. Only then are its pods listed, up to a limit.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from operator import itemgetter

from etcd_dr.domain.nodes.node_objects import CONTROL_PLANE_LABEL
from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import SPEC, StoredObject
from etcd_dr.domain.text import format_count
from etcd_dr.domain.workloads.availability import WorkloadState, WorkloadStatus
from etcd_dr.domain.workloads.expected import WORKLOAD_RESOURCES, ExpectedWorkload
from etcd_dr.domain.workloads.pods import PodSummary, is_ready
from etcd_dr.domain.workloads.readiness import (
    NodeReports,
    Verdict,
    WorkloadSummary,
    judge_by_pods,
    judge_by_status,
    name_of,
    revision_of,
    with_earlier_failures,
    with_event,
)
from etcd_dr.domain.workloads.states import ObjectName
from etcd_dr.domain.workloads.uptime import MIN_UPTIME_SECONDS, ContainerUptimes, RecentStart
from etcd_dr.errors import KubernetesError
from etcd_dr.ports.context import Context
from etcd_dr.ports.kubernetes import WorkloadApi

_MAX_POD_LISTS = 100
"""The number of Nodes, and also of workloads, whose pods one observation lists."""
_MAX_NODE_REQUESTS = 20
_MAX_EVENT_LISTS = 10
_RENEW_TIME = (SPEC, ObjectField(4, "renewTime"))


@dataclass(slots=True)
class WorkloadObserver:
    """Observes one recovered cluster repeatedly. The methods raise KubernetesError or Cancelled.

    Attributes:
        revision: The highest revision in the recovered data.
        synced_at: The time by which every running kubelet has read the recovered pods.
        has_restarted_kubelets: Whether the control-plane kubelets were restarted, so that they have read them earlier.
        earlier_revisions: The revisions that show the pods before the recovery. The first readable one is used.
        lost_nodes: The Nodes of the machines that the user has declared lost.
        is_settled: Whether waiting would not change the result of the last observation.
        awaits_uptime: Whether the last observation found a workload that becomes available if its pods stay up.
    """

    api: WorkloadApi
    context: Context
    revision: int
    restored_at: datetime
    synced_at: datetime
    has_restarted_kubelets: bool
    earlier_revisions: Sequence[int] = ()
    lost_nodes: Collection[str] = ()
    is_settled: bool = field(default=False, init=False)
    awaits_uptime: bool = field(default=False, init=False)
    _uptimes: ContainerUptimes = field(default_factory=ContainerUptimes, init=False)
    _ready_counts: dict[ObjectName, int] = field(default_factory=dict, init=False)
    _gained_pods_at: dict[ObjectName, float] = field(default_factory=dict, init=False)
    _unready_before: dict[ObjectName, set[str]] = field(default_factory=dict, init=False)

    def observe(self, expected: Sequence[ExpectedWorkload] | None) -> list[WorkloadStatus]:
        """Return the state of the expected workloads. If `expected` is None, check every workload that wants pods."""
        is_synced = self.context.clock.now() >= self.synced_at
        nodes = self._read_nodes(is_synced=is_synced)
        workloads = self._read_workloads()
        if expected is None:
            expected = [ExpectedWorkload(**name._asdict()) for name, found in workloads.items() if found.counts.desired]
        general_doubt = self._find_general_doubt(nodes)
        on_doubtful_nodes = set() if general_doubt else self._find_workloads_on([*nodes.silent, *nodes.down])

        verdicts = {}
        for entry in expected:
            name = entry.object_name
            doubt = general_doubt
            if name in on_doubtful_nodes:
                doubt = "it has pods on a Node that is not reporting"
            elif not (doubt or entry.is_unchanged or is_synced):
                doubt = "the kubelets have not confirmed its pods yet"
            verdicts[name] = self._judge_by_status(entry, workloads.get(name), doubt)

        event_lists = 0
        for entry in self._select_for_pod_lists(expected, workloads, verdicts):
            self.context.raise_if_cancelled()
            name = entry.object_name
            workload = workloads[name]
            pods = self.api.list("pods", name.namespace, labels=workload.selector)
            verdict = judge_by_pods(entry, workload, pods, nodes, self._find_recent_start)
            if verdict.subject is not None and event_lists < _MAX_EVENT_LISTS:
                event_lists += 1
                fields = f"involvedObject.name={verdict.subject.name},type=Warning"
                events = self.api.list("events", name.namespace, fields=fields)
                verdict = verdict._replace(status=with_event(verdict.status, events, revision=self.revision))
            if verdict.failing_pods:
                verdict = with_earlier_failures(verdict, self._read_unready_before(name, workload))
            verdicts[name] = verdict

        pending = [v for v in verdicts.values() if v.status.state is not WorkloadState.AVAILABLE and not v.is_final]
        self.is_settled = not pending
        self.awaits_uptime = any(verdict.lacks_only_uptime for verdict in pending)
        return [verdict.status for verdict in verdicts.values()]

    def _judge_by_status(self, entry: ExpectedWorkload, workload: WorkloadSummary | None, doubt: str) -> Verdict:
        """Without its pods, the only sign of a recent start is that a workload's number of ready pods has risen."""
        name = entry.object_name
        now = self.context.clock.monotonic()
        ready = workload.counts.ready if workload is not None else 0
        if ready > self._ready_counts.get(name, ready):
            self._gained_pods_at[name] = now
        self._ready_counts[name] = ready
        if doubt or name not in self._gained_pods_at or now - self._gained_pods_at[name] >= MIN_UPTIME_SECONDS:
            return judge_by_status(entry, workload, doubt=doubt)
        verdict = judge_by_status(entry, workload, doubt=f"a pod became ready less than {MIN_UPTIME_SECONDS:.0f} s ago")
        return verdict._replace(lacks_only_uptime=verdict.status.state is WorkloadState.UNKNOWN)

    def _select_for_pod_lists(
        self,
        expected: Sequence[ExpectedWorkload],
        workloads: Mapping[ObjectName, WorkloadSummary],
        verdicts: Mapping[ObjectName, Verdict],
    ) -> list[ExpectedWorkload]:
        """Prefer the workloads that are not known to be available, and then those whose pods may have just started."""
        is_small_cluster = len(expected) <= _MAX_POD_LISTS // 2
        ranked = []
        for entry in expected:
            workload = workloads.get(entry.object_name)
            if workload is None or not workload.counts.desired:
                continue
            is_missing = verdicts[entry.object_name].status.state is not WorkloadState.AVAILABLE
            reasons = (is_missing, workload.revision > self.revision, not entry.is_unchanged)
            if is_small_cluster or any(reasons):
                ranked.append((reasons, entry))
        ranked.sort(key=itemgetter(0), reverse=True)
        return [entry for _, entry in ranked[:_MAX_POD_LISTS]]

    def _find_recent_start(self, pod: StoredObject, node_time: datetime | None) -> RecentStart | None:
        return self._uptimes.find_recent_start(pod, node_time=node_time, now=self.context.clock.monotonic())

    def _read_unready_before(self, name: ObjectName, workload: WorkloadSummary) -> set[str]:
        """Return the UIDs of the pods that were not ready before the recovery. There are none if that is unknown."""
        if name not in self._unready_before:
            self._unready_before[name] = set()
            for revision in self.earlier_revisions:
                with suppress(KubernetesError):
                    pods = self.api.list_at(revision, "pods", name.namespace, labels=workload.selector)
                    self._unready_before[name] = {pod.uid for pod in pods if not is_ready(pod)}
                    break
        return self._unready_before[name]

    def _read_nodes(self, *, is_synced: bool) -> NodeReports:
        leases = self.api.list("leases", "kube-node-lease")
        reports = NodeReports(self.revision, lost=self.lost_nodes)
        renewed = set()
        for lease in leases:
            if revision_of(lease) > self.revision:
                renewed.add(lease.name)
                if (renewed_at := lease.body.timestamp(*_RENEW_TIME)) is not None:
                    reports.times[lease.name] = renewed_at
        labels = {node.name: node.labels for node in self.api.list("nodes", only_metadata=True)}
        # A Node that has reported since the recovery can fail later. Reading thousands of Nodes would take too long.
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
            return f"{format_count(len(nodes.silent), 'Node')} have not reported since the recovery"
        lease = self.api.get("leases", "kube-system", "kube-controller-manager")
        is_stopped = lease is not None and revision_of(lease) <= self.revision
        return "kube-controller-manager has not run since the recovery" if is_stopped else ""

    def _find_workloads_on(self, nodes: Sequence[str]) -> set[ObjectName | None]:
        workloads = set()
        for node in nodes[:_MAX_POD_LISTS]:
            self.context.raise_if_cancelled()
            pods = self.api.list("pods", fields=f"spec.nodeName={node}", only_metadata=True)
            workloads |= {PodSummary.of(name_of(pod), pod).workload for pod in pods}
        return workloads
