"""Decides whether a workload is available after a recovery. The objects are JSON documents from the API server.

The recovered data shows every pod as it was, whether or not it runs. A pod therefore counts only if its Node has reported
since the recovery, and if its kubelet has confirmed it, has had time to correct it, or has been running it all along. Its
containers must also have stayed up (`uptime.py`).
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, NamedTuple

from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import METADATA, RESOURCE_VERSION, StoredObject
from etcd_dr.domain.stale_state import delete_nodes_hint
from etcd_dr.domain.text import collapse_whitespace
from etcd_dr.domain.workloads.availability import WorkloadState, WorkloadStatus
from etcd_dr.domain.workloads.expected import ExpectedWorkload, PodCounts
from etcd_dr.domain.workloads.pods import PodSummary, is_ready
from etcd_dr.domain.workloads.states import ObjectName
from etcd_dr.domain.workloads.uptime import RecentStart
from etcd_dr.hints import ShellCommand, hint

_DELETED = "it no longer exists"
_SCALED_TO_ZERO = "it no longer asks for any pods"
_MAX_REASON_LENGTH = 300
_OPERATORS = {
    "In": "{key} in ({values})",
    "NotIn": "{key} notin ({values})",
    "Exists": "{key}",
    "DoesNotExist": "!{key}",
}
FindRecentStart = Callable[[StoredObject, datetime | None], RecentStart | None]
"""Takes a pod, and the time of its Node's last report."""


def revision_of(stored: StoredObject) -> int:
    return int(stored.body.text(METADATA, RESOURCE_VERSION) or 0)


def name_of(stored: StoredObject) -> ObjectName:
    return ObjectName(stored.resource, stored.namespace, stored.name)


@dataclass(slots=True)
class NodeReports:
    """The Nodes, grouped by their reports since the recovery.

    Attributes:
        revision: The highest revision in the recovered data.
        silent: The Nodes that have not reported, and that Kubernetes still shows as ready.
        down: The Nodes that Kubernetes has marked as not ready.
        reporting: All other Nodes.
        synced: The reporting Nodes whose kubelets have had time to correct the status of their pods.
        times: The time of each Node's last known report, by its own clock.
        lost: The Nodes of the machines that were declared lost. The report has its own advice about them.
    """

    revision: int
    silent: set[str] = field(default_factory=set)
    down: set[str] = field(default_factory=set)
    reporting: set[str] = field(default_factory=set)
    synced: Collection[str] = ()
    times: dict[str, datetime] = field(default_factory=dict)
    lost: Collection[str] = ()

    def add(self, node: StoredObject, *, has_renewed_lease: bool, restored_at: datetime) -> None:
        """Classify a Node. A kubelet reports through its Lease, and less often through the Node's status."""
        conditions = node.body.parts(ObjectField(3, "status"), ObjectField(4, "conditions"))
        ready = next((part for part in conditions if part.text(ObjectField(1, "type")) == "Ready"), None)
        if ready is None or ready.text(ObjectField(2, "status")) != "True":
            self.down.add(node.name)
            return
        heartbeat = ready.timestamp(ObjectField(3, "lastHeartbeatTime"))
        if heartbeat is not None:
            self.times.setdefault(node.name, heartbeat)
        has_reported = revision_of(node) > self.revision and heartbeat is not None and heartbeat >= restored_at
        (self.reporting if has_renewed_lease or has_reported else self.silent).add(node.name)


class WorkloadSummary(NamedTuple):
    """The part of a workload that the check keeps in memory."""

    counts: PodCounts
    scheduled_pods: int
    selector: str
    failure: str
    revision: int

    @classmethod
    def of(cls, workload: StoredObject) -> WorkloadSummary:
        document = workload.body.content
        status = document.get("status") or {}
        failure = _condition(status, "ReplicaFailure")
        return cls(
            PodCounts.of(workload),
            status.get("currentNumberScheduled") or 0,
            _format_selector(document["spec"].get("selector") or {}),
            _format_reason(failure) if failure.get("status") == "True" else "",
            revision_of(workload),
        )


class Verdict(NamedTuple):
    """A workload's status, and the facts that determine whether it is worth waiting for.

    Attributes:
        subject: The object whose Events may have a better reason.
        is_final: Whether waiting does not change the status.
        lacks_only_uptime: Whether the workload becomes available if its pods stay up.
        failing_pods: The UIDs of the pods that are not ready or have just restarted, and are not being deleted.
    """

    status: WorkloadStatus
    subject: ObjectName | None = None
    is_final: bool = False
    lacks_only_uptime: bool = False
    failing_pods: frozenset[str] = frozenset()


class _Unreadiness(NamedTuple):
    reason: str
    next_step: str
    subject: ObjectName | None = None


def judge_by_status(expected: ExpectedWorkload, workload: WorkloadSummary | None, *, doubt: str = "") -> Verdict:
    """Use the workload's own status. `doubt` explains why that may be outdated."""
    name = expected.object_name
    if workload is None:
        command = ShellCommand(
            shlex.join(["etcd-dr", "objects", "history", f"{name.resource}/{name.name}", "-n", name.namespace])
        )
        next_step = hint("Find out when the workload was deleted:", command)
        return Verdict(_status(expected, WorkloadState.UNAVAILABLE, 0, 1, _DELETED, next_step=next_step), is_final=True)
    desired, ready = workload.counts
    if not desired:
        return Verdict(
            _status(expected, WorkloadState.UNAVAILABLE, 0, 1, _SCALED_TO_ZERO, next_step=_describe(name)),
            is_final=True,
        )
    required = _count_required(desired, tolerated=expected.unready_pods)
    if ready < required:
        return Verdict(
            _status(expected, WorkloadState.UNAVAILABLE, ready, required, workload.failure, next_step=_describe(name)),
            name,
        )
    if doubt:
        return Verdict(_status(expected, WorkloadState.UNKNOWN, 0, required, doubt))
    return Verdict(_status(expected, WorkloadState.AVAILABLE, ready, required))


@dataclass(slots=True)
class _PodTally:
    """The pods of one workload, which are read only once.

    `started` and `restarted` describe the ready pods that have not stayed up yet. `unready_pod` is the pod that best
    explains a shortage.
    """

    ready: int = 0
    unconfirmed: int = 0
    doubt: str = ""
    started: list[str] = field(default_factory=list)
    restarted: list[_Unreadiness] = field(default_factory=list)
    unready_pod: StoredObject | None = None
    failing_uids: set[str] = field(default_factory=set)
    live_nodes: set[str] = field(default_factory=set)


def _count_pods(
    expected: ExpectedWorkload, pods: Iterable[StoredObject], nodes: NodeReports, find_recent_start: FindRecentStart
) -> _PodTally:
    tally = _PodTally()
    for pod in pods:
        summary = PodSummary.of(name_of(pod), pod)
        if summary.workload != expected.object_name:
            continue
        is_live = summary.node in nodes.reporting or summary.node in nodes.silent
        if is_live:
            tally.live_nodes.add(summary.node)
        if not is_live or pod.is_terminating or not is_ready(pod):
            tally.unready_pod = max(filter(None, (tally.unready_pod, pod)), key=lambda pod: _rank(pod, nodes))
            if not pod.is_terminating:
                tally.failing_uids.add(pod.uid)
        elif summary.node in nodes.silent:
            tally.unconfirmed += 1
            tally.doubt = f"Node {summary.node} has not reported since the recovery"
        elif not (expected.is_unchanged or summary.node in nodes.synced or revision_of(pod) > nodes.revision):
            tally.unconfirmed += 1
            tally.doubt = tally.doubt or f"the kubelet on {summary.node} has not confirmed pod {pod.name} yet"
        elif (start := find_recent_start(pod, nodes.times.get(summary.node))) is None:
            tally.ready += 1
        elif start.is_restart:
            tally.restarted.append(_Unreadiness(start.description, _describe(summary.name)))
            tally.failing_uids.add(pod.uid)
        else:
            tally.started.append(start.description)
    return tally


def judge_by_pods(
    expected: ExpectedWorkload,
    workload: WorkloadSummary,
    pods: Iterable[StoredObject],
    nodes: NodeReports,
    find_recent_start: FindRecentStart,
) -> Verdict:
    """Count the pods that match the workload's selector."""
    name = expected.object_name
    tally = _count_pods(expected, pods, nodes, find_recent_start)
    ready = tally.ready
    # A DaemonSet cannot replace a pod on a Node that is down.
    on_down_nodes = min(len(nodes.down), max(0, workload.scheduled_pods - len(tally.live_nodes)))
    required = _count_required(workload.counts.desired, tolerated=max(expected.unready_pods, on_down_nodes))
    if ready >= required:
        return Verdict(_status(expected, WorkloadState.AVAILABLE, ready, required))

    running = ready + len(tally.started)
    lacks_only_uptime = running + len(tally.restarted) >= required
    if running + tally.unconfirmed >= required:
        reason = tally.started[0] if running >= required else tally.doubt
        status = _status(expected, WorkloadState.UNKNOWN, ready, required, reason)
        return Verdict(status, lacks_only_uptime=lacks_only_uptime)

    unready_pod = tally.unready_pod
    is_on_down_node = unready_pod is not None and _node_of(unready_pod) in nodes.down
    explanation = _Unreadiness(workload.failure, _describe(name), name)
    if tally.restarted:
        explanation = tally.restarted[0]
    elif unready_pod is not None and not workload.failure and not (is_on_down_node and name.resource == "daemonsets"):
        explanation = _explain_pod(unready_pod, nodes)
    reason, next_step, subject = explanation
    status = _status(expected, WorkloadState.UNAVAILABLE, ready, required, reason, next_step=next_step)
    return Verdict(status, subject, lacks_only_uptime=lacks_only_uptime, failing_pods=frozenset(tally.failing_uids))


def with_earlier_failures(verdict: Verdict, unready_before: Collection[str]) -> Verdict:
    """Stop waiting for a workload that lacks only pods whose UIDs are in `unready_before`."""
    status = verdict.status
    if status.ready + len(verdict.failing_pods.intersection(unready_before)) < status.required:
        return verdict
    reason = ". ".join(filter(None, (status.reason.rstrip("."), "It was not available before the recovery either")))
    return verdict._replace(status=status.model_copy(update={"reason": reason}), is_final=True)


def with_event(status: WorkloadStatus, events: Iterable[StoredObject], *, revision: int) -> WorkloadStatus:
    """Use the newest warning since the recovery as the reason."""
    newest = max((event for event in events if revision_of(event) > revision), key=revision_of, default=None)
    return status if newest is None else status.model_copy(update={"reason": _format_reason(newest.body.content)})


def _count_required(desired: int, *, tolerated: int) -> int:
    return max(desired - tolerated, 1)


def _node_of(pod: StoredObject) -> str:
    return str(pod.body.content["spec"].get("nodeName") or "")


def _rank(pod: StoredObject, nodes: NodeReports) -> tuple[bool, ...]:
    """Prefer a pod that is trying to start to one that is being replaced."""
    has_ended = (pod.body.content.get("status") or {}).get("phase") in ("Succeeded", "Failed")
    return not has_ended, not pod.is_terminating, _node_of(pod) not in nodes.down


def _explain_pod(pod: StoredObject, nodes: NodeReports) -> _Unreadiness:
    node = _node_of(pod)
    if node and node not in nodes.reporting:
        state = "is Terminating on" if pod.is_terminating else "is on"
        advice = f"Start the kubelet on {node}, or delete the Node if its machine is permanently shut down:"
        reason = f"pod {pod.name} {state} Node {node}, which is not reporting"
        return _Unreadiness(reason, "" if node in nodes.lost else hint(advice, delete_nodes_hint([node])))
    name = name_of(pod)
    status = pod.body.content.get("status") or {}
    if pod.is_terminating:
        return _Unreadiness(f"pod {pod.name} is Terminating", _describe(name))
    containers = [*(status.get("initContainerStatuses") or ()), *(status.get("containerStatuses") or ())]
    causes = [(container.get("state") or {}).get("waiting") or {} for container in containers]
    causes += [_condition(status, "PodScheduled"), status, _condition(status, "Ready")]
    cause = next((cause for cause in causes if cause.get("reason")), {"reason": status.get("phase") or "Pending"})
    is_vague = not cause.get("message") or cause["reason"] == "ContainersNotReady"
    return _Unreadiness(_format_reason(cause), _describe(name), name if is_vague else None)


def _condition(status: Mapping[str, Any], condition_type: str) -> Mapping[str, Any]:
    return next((entry for entry in status.get("conditions") or () if entry.get("type") == condition_type), {})


def _format_reason(cause: Mapping[str, Any]) -> str:
    text = ": ".join(str(cause[part]) for part in ("reason", "message") if cause.get(part))
    return collapse_whitespace(text)[:_MAX_REASON_LENGTH]


def _format_selector(selector: Mapping[str, Any]) -> str:
    terms = [f"{key}={value}" for key, value in (selector.get("matchLabels") or {}).items()]
    expressions = selector.get("matchExpressions") or ()
    terms += (
        _OPERATORS[e["operator"]].format(key=e["key"], values=",".join(e.get("values") or ())) for e in expressions
    )
    return ",".join(terms)


def _describe(name: ObjectName) -> str:
    command = shlex.join(["kubectl", "-n", name.namespace, "describe", f"{name.resource}/{name.name}"])
    return hint(f"Find out why {name.resource}/{name.name} is not ready:", ShellCommand(command))


def _status(
    expected: ExpectedWorkload,
    state: WorkloadState,
    ready: int,
    required: int,
    reason: str = "",
    *,
    next_step: str = "",
) -> WorkloadStatus:
    names = expected.object_name._asdict()
    return WorkloadStatus(**names, state=state, ready=ready, required=required, reason=reason, next_step=next_step)
