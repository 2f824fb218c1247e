"""Summarizes the pods that have changed, and keeps restored pods from colliding with their replacements.

A kubelet stops the pods that are missing from the restored data, and starts the restored pods. It does both
at once, without the order that a controller would keep.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from datetime import timedelta
from uuid import NAMESPACE_OID, uuid5

from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.rules import PHASE
from etcd_dr.domain.objects.stored import (
    DELETION_TIMESTAMP,
    METADATA,
    NAME,
    SPEC,
    STATUS,
    UID,
    OwnerReference,
    StoredObject,
)
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.states import ClusterStates, Edit, Effect, ObjectName, RuleResults

_NODE_NAME = (SPEC, ObjectField(10, "nodeName"))
_GRACE_SECONDS = (SPEC, ObjectField(4, "terminationGracePeriodSeconds"))
_DELETION_GRACE_SECONDS = (METADATA, ObjectField(10, "deletionGracePeriodSeconds"))
_QOS_CLASS = (STATUS, ObjectField(9, "qosClass"))
_VOLUMES = ObjectField(1, "volumes")
_CLAIM = ObjectField(10, "persistentVolumeClaim")
_HOST_PATH = ObjectField(1, "hostPath")
_CONTAINER_LISTS = (ObjectField(2, "containers"), ObjectField(20, "initContainers"))
_NO_CONTROLLER = OwnerReference("", "", "", "")


@dataclass(frozen=True, slots=True)
class PodSummary:
    name: ObjectName
    node: str
    controller: OwnerReference
    is_terminating: bool

    @classmethod
    def of(cls, name: ObjectName, pod: StoredObject) -> PodSummary:
        return cls(name, pod.body.text(*_NODE_NAME), pod.controller or _NO_CONTROLLER, pod.is_terminating)

    @property
    def workload(self) -> ObjectName | None:
        """The Deployment, StatefulSet or DaemonSet. A ReplicaSet's name is that of its Deployment and a hash."""
        controller = self.controller
        if controller.group != "apps":
            return None
        if controller.kind == "ReplicaSet":
            return ObjectName("deployments", self.name.namespace, controller.name.rsplit("-", 1)[0])
        return ObjectName(f"{controller.kind.lower()}s", self.name.namespace, controller.name)


class PodChanges:
    """The changes of pods that matter to a kubelet.

    Attributes:
        departed: The unfinished pods of the restore point that no longer exist.
        evicted: The pods of the restore point that are being deleted. On a node that is down, that never ends.
        finished: The unfinished pods of the restore point that have finished since.
        arrived: The newer pods that are assigned to a node and have not finished.
    """

    def __init__(self, states: ClusterStates) -> None:
        self.departed: dict[ObjectName, PodSummary] = {}
        self.evicted: dict[ObjectName, PodSummary] = {}
        self.finished: dict[ObjectName, PodSummary] = {}
        self.arrived: dict[ObjectName, PodSummary] = {}
        for change in states.changes("pods"):
            name = change.name
            if (after := change.after) is not None and not _has_finished(after):
                if change.is_same_object:
                    if after.is_terminating:
                        self.evicted[name] = PodSummary.of(name, after)
                    continue
                if (summary := PodSummary.of(name, after)).node:
                    self.arrived[name] = summary
            if change.before is not None and not _has_finished(change.before):
                (self.finished if change.is_same_object else self.departed)[name] = PodSummary.of(name, change.before)


def _has_finished(pod: StoredObject) -> bool:
    return pod.body.text(STATUS, PHASE) in ("Succeeded", "Failed")


def has_volumes(pod: ObjectBody, *, counts_host_paths: bool = False) -> bool:
    """Return whether a pod or a pod template has data that outlives the pod."""
    volume = (SPEC, _VOLUMES) if pod.is_json else (SPEC, _VOLUMES, ObjectField(2, "volumeSource"))
    return pod.has(*volume, _CLAIM) or (counts_host_paths and pod.has(*volume, _HOST_PATH))


def images_of(pod: ObjectBody) -> dict[str, str]:
    containers = (container for field in _CONTAINER_LISTS for container in pod.parts(SPEC, field))
    return {container.text(NAME): container.text(ObjectField(2, "image")) for container in containers}


def stop_newer_stateful_pods(states: ClusterStates, pods: PodChanges, *, gone_nodes: Collection[str]) -> RuleResults:
    """Replace a StatefulSet's old pod with its successor, marked for deletion.

    The controller then creates the next pod only after the kubelet has confirmed that the successor has stopped.
    """
    for name, old in pods.departed.items():
        if old.workload is None or old.workload.resource != "statefulsets" or name not in pods.arrived:
            continue
        pod = states.after(name)
        if pod is None or not (has_volumes(pod.body, counts_host_paths=True) or old.node in gone_nodes):
            continue
        seconds = pod.body.number(*_GRACE_SECONDS)
        body = pod.body.with_value(*_DELETION_GRACE_SECONDS, value=seconds)
        body = body.with_timestamp(METADATA, DELETION_TIMESTAMP, at=states.now + timedelta(seconds=seconds))
        yield Effect(EffectCode.POD_OVERLAPS, name, is_prevented=True)
        yield Edit(name, pod.with_body(body), "replace it with the newer pod, and mark that for deletion")


def move_pods(
    states: ClusterStates, pods: PodChanges, *, joined_nodes: Collection[str], gone_nodes: Collection[str]
) -> RuleResults:
    """Give the Nodes that joined their DaemonSet pods, and move Deployment pods off the Nodes that are gone or down.

    Controllers cannot be left to do this. An admission webhook can reject their pods until its own pod runs, and that
    pod needs the network pods of its node.
    """
    successors: dict[ObjectName | None, list[PodSummary]] = defaultdict(list)
    for pod in pods.arrived.values():
        if pod.workload is not None and not pod.is_terminating:
            successors[pod.workload].append(pod)
    stranded: dict[ObjectName | None, list[PodSummary]] = defaultdict(list)
    for pod in (pods.departed | pods.evicted).values():
        if pod.node in gone_nodes:
            stranded[pod.workload].append(pod)

    for workload, newer in successors.items():
        if newer[0].controller.kind == "DaemonSet":
            old = [pod for pod in stranded[workload] if pod.node in joined_nodes]  # A new machine has the old name.
            yield from _replace_pods(states, old, [pod for pod in newer if pod.node in joined_nodes])
        elif newer[0].controller.kind == "ReplicaSet":
            yield from _replace_pods(states, stranded[workload], newer[: len(stranded[workload])])


def _replace_pods(states: ClusterStates, old: Sequence[PodSummary], new: Sequence[PodSummary]) -> Iterator[Edit]:
    for summary in old:
        yield Edit(summary.name, None, f"delete it, because it has moved off Node {summary.node}")
    for summary in new:
        if _has_restored_controller(summary, states) and (pod := states.after(summary.name)) is not None:
            # With a new UID, the kubelet restarts the pod, so its address and settings come from the restored data.
            uid = uuid5(NAMESPACE_OID, f"{pod.uid} {states.now}")
            body = pod.body.with_value(METADATA, UID, value=str(uid)).with_empty(STATUS)
            body = body.with_value(STATUS, PHASE, value="Pending")
            body = body.with_value(*_QOS_CLASS, value=pod.body.text(*_QOS_CLASS))  # A kubelet may not change this.
            yield Edit(summary.name, pod.with_body(body), f"add it on Node {summary.node}")


def _has_restored_controller(pod: PodSummary, states: ClusterStates) -> bool:
    name = ObjectName(f"{pod.controller.kind.lower()}s", pod.name.namespace, pod.controller.name)
    if not states.has_changed(name):
        return True
    controller = states.before(name)
    return controller is not None and controller.uid == pod.controller.uid
