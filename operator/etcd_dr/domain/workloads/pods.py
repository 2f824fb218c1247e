"""Summarizes the pods that have changed.

A kubelet stops the pods that are missing from the restored data, and starts the restored pods. It does both at once,
without the order that a controller would keep.
"""

from __future__ import annotations

from dataclasses import dataclass

from etcd_dr.domain.objects.body import FieldPath, ObjectBody, ObjectField
from etcd_dr.domain.objects.rules import PHASE
from etcd_dr.domain.objects.stored import NAME, SPEC, STATUS, OwnerReference, StoredObject
from etcd_dr.domain.workloads.states import ClusterStates, ObjectName

NODE_NAME = (SPEC, ObjectField(10, "nodeName"))
TEMPLATE = (SPEC, ObjectField(3, "template"))
"""The pod template of a Deployment, a ReplicaSet or a StatefulSet."""
CONFIG_CHECKSUM = "etcd-dr/config"
"""The annotation that the chart sets on the operator's pods."""
VOLUMES = ObjectField(1, "volumes")
CONTAINER_LISTS = (ObjectField(2, "containers"), ObjectField(20, "initContainers"))
IMAGE = ObjectField(2, "image")
_TEMPLATES = {
    "DaemonSet": (SPEC, ObjectField(2, "template")),
    "Job": (SPEC, ObjectField(6, "template")),
    "CronJob": (SPEC, ObjectField(5, "jobTemplate"), SPEC, ObjectField(6, "template")),
}
STATUS_LISTS = (ObjectField(8, "containerStatuses"), ObjectField(10, "initContainerStatuses"))
_CONDITIONS = (STATUS, ObjectField(2, "conditions"))
_CLAIM = ObjectField(10, "persistentVolumeClaim")
_HOST_PATH = ObjectField(1, "hostPath")
_NO_CONTROLLER = OwnerReference("", "", "", "")


@dataclass(frozen=True, slots=True)
class PodSummary:
    name: ObjectName
    node: str
    controller: OwnerReference
    is_terminating: bool
    has_claims: bool

    @classmethod
    def of(cls, name: ObjectName, pod: StoredObject) -> PodSummary:
        return cls(
            name, pod.body.text(*NODE_NAME), pod.controller or _NO_CONTROLLER, pod.is_terminating, has_volumes(pod.body)
        )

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
        unready: The other pods of the restore point that have changed, and are not ready.
        arrived: The newer pods that are assigned to a node and have not finished.
    """

    def __init__(self, states: ClusterStates) -> None:
        self.departed: dict[ObjectName, PodSummary] = {}
        self.evicted: dict[ObjectName, PodSummary] = {}
        self.finished: dict[ObjectName, PodSummary] = {}
        self.unready: dict[ObjectName, PodSummary] = {}
        self.arrived: dict[ObjectName, PodSummary] = {}
        for change in states.changes("pods"):
            name = change.name
            if (after := change.after) is not None and not has_finished(after):
                if change.is_same_object:
                    if after.is_terminating:
                        self.evicted[name] = PodSummary.of(name, after)
                    elif not is_ready(after):
                        self.unready[name] = PodSummary.of(name, after)
                    continue
                if (summary := PodSummary.of(name, after)).node:
                    self.arrived[name] = summary
            if change.before is not None and not has_finished(change.before):
                (self.finished if change.is_same_object else self.departed)[name] = PodSummary.of(name, change.before)


def is_ready(pod: StoredObject) -> bool:
    return condition_status(pod.body, _CONDITIONS, "Ready") == "True"


def condition_status(body: ObjectBody, path: FieldPath, condition_type: str) -> str:
    """Return the status of a pod's, Node's or Job's condition, or an empty string if it has none of this type."""
    conditions = (part for part in body.parts(*path) if part.text(ObjectField(1, "type")) == condition_type)
    return next((condition.text(ObjectField(2, "status")) for condition in conditions), "")


def has_finished(pod: StoredObject) -> bool:
    return pod.body.text(STATUS, PHASE) in ("Succeeded", "Failed")


def has_started(pod: StoredObject, container: str = "") -> bool:
    """Return whether a container has ever run. By default, any container counts."""
    statuses = (status for field in STATUS_LISTS for status in pod.body.parts(STATUS, field))
    selected = [status for status in statuses if container in ("", status.text(NAME))]
    if not selected:
        return pod.body.text(STATUS, PHASE) != "Pending"
    waiting, terminated = ObjectField(1, "waiting"), ObjectField(3, "terminated")
    return any(
        not status.has(ObjectField(2, "state"), waiting) or status.has(ObjectField(3, "lastState"), terminated)
        for status in selected
    )


def template_of(workload: StoredObject) -> ObjectBody:
    return next(workload.body.parts(*_TEMPLATES.get(workload.kind, TEMPLATE)), ObjectBody({}))


def has_volumes(pod: ObjectBody, *, counts_host_paths: bool = False) -> bool:
    """Return whether a pod or a pod template has data that outlives the pod."""
    volume = (SPEC, VOLUMES) if pod.is_json else (SPEC, VOLUMES, ObjectField(2, "volumeSource"))
    return pod.has(*volume, _CLAIM) or (counts_host_paths and pod.has(*volume, _HOST_PATH))


def claims_of(spec: ObjectBody) -> tuple[str, ...]:
    source = () if spec.is_json else (ObjectField(2, "volumeSource"),)
    return spec.texts(VOLUMES, *source, _CLAIM, ObjectField(1, "claimName"))


def images_of(pod: ObjectBody) -> dict[str, str]:
    containers = (container for field in CONTAINER_LISTS for container in pod.parts(SPEC, field))
    return {container.text(NAME): container.text(IMAGE) for container in containers}
