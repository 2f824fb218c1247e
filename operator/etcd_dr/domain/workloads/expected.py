"""Records the workloads that were available at the restore point, so that they can be checked after the recovery."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import NamedTuple, Self

from pydantic import BaseModel, ConfigDict, Field

from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import SPEC, STATUS, StoredObject
from etcd_dr.domain.workloads.pods import PodChanges
from etcd_dr.domain.workloads.states import ClusterStates, ObjectName

EXPECTED_WORKLOADS_FACT = "expected_workloads"
_REPLICAS = (SPEC, ObjectField(1, "replicas"))
_COUNT_FIELDS = {
    "deployments": (_REPLICAS, (STATUS, ObjectField(7, "readyReplicas"))),
    "statefulsets": (_REPLICAS, (STATUS, ObjectField(3, "readyReplicas"))),
    "daemonsets": ((STATUS, ObjectField(3, "desiredNumberScheduled")), (STATUS, ObjectField(4, "numberReady"))),
}
WORKLOAD_RESOURCES = tuple(_COUNT_FIELDS)


class PodCounts(NamedTuple):
    desired: int
    ready: int

    @classmethod
    def of(cls, workload: StoredObject) -> PodCounts:
        return cls(*(workload.body.number(*path) for path in _COUNT_FIELDS[workload.resource]))


class _ExpectationRecord(BaseModel):
    model_config = ConfigDict(frozen=True, extra="ignore")


class ExpectedWorkload(_ExpectationRecord):
    resource: str
    namespace: str
    name: str
    unready_pods: int = Field(default=0, description="the number of pods that were not ready at the restore point")
    is_unchanged: bool = Field(default=False, description="whether its pods are known to have stayed ready since")

    @property
    def object_name(self) -> ObjectName:
        return ObjectName(self.resource, self.namespace, self.name)


class RestoredCluster(_ExpectationRecord):
    uid: str = Field(default="", description="the UID of the `kube-system` namespace, if it is readable")
    workloads: tuple[ExpectedWorkload, ...] | None = Field(default=None, description="null if they are unknown")
    lost_nodes: tuple[str, ...] = Field(default=(), description="the Nodes from which Deployment pods are evicted")


class ExpectedWorkloads(_ExpectationRecord):
    """The value of the journal fact `expected_workloads`."""

    clusters: tuple[RestoredCluster, ...] = ()

    def without_names(self) -> Self:
        """An empty list has no names, and spares the check."""
        clusters = (c.model_copy(update={"workloads": None}) if c.workloads else c for c in self.clusters)
        return self.model_copy(update={"clusters": tuple(clusters)})


def describe_cluster(states: ClusterStates, pods: PodChanges, *, lost_nodes: Collection[str]) -> RestoredCluster:
    workloads = tuple(_list_available(states, pods))
    is_complete = not any(name.resource in WORKLOAD_RESOURCES for name in states.unreadable)
    system = states.before(ObjectName("namespaces", "", "kube-system"))
    return RestoredCluster(
        uid=system.uid if system is not None else "",
        workloads=workloads if is_complete else None,
        lost_nodes=tuple(sorted(lost_nodes)),
    )


def _list_available(states: ClusterStates, pods: PodChanges) -> Iterator[ExpectedWorkload]:
    changes = (pods.departed, pods.evicted, pods.finished, pods.unready)
    changed = {pod.workload for summaries in changes for pod in summaries.values()}
    are_pods_known = states.is_current and not any(name.resource == "pods" for name in states.unreadable)
    for resource in WORKLOAD_RESOURCES:
        for name, workload in states.restored(resource):
            counts = PodCounts.of(workload)
            if counts.desired and counts.ready and not workload.is_terminating:
                yield ExpectedWorkload(
                    **name._asdict(),
                    unready_pods=max(0, counts.desired - counts.ready),
                    is_unchanged=are_pods_known and name not in changed,
                )
