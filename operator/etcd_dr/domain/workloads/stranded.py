"""Reports the pods that return to lost machines, and the admission webhooks that depend on those pods.

No pod is moved in the restored data. `workflows/recovery/applications/stranded_pods.py` evicts those of Deployments.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator

from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.stored import NAME
from etcd_dr.domain.stale_state import WEBHOOK_KINDS
from etcd_dr.domain.workloads.impact import EffectCode
from etcd_dr.domain.workloads.pods import PodChanges
from etcd_dr.domain.workloads.states import ClusterStates, Effect, ObjectName

_SERVICE = (ObjectField(2, "clientConfig"), ObjectField(1, "service"))
_ENDPOINT_NODES = (ObjectField(2, "endpoints"), ObjectField(6, "nodeName"))


class StrandedWorkloads:
    """The Deployments and StatefulSets that have left lost Nodes since the restore point.

    A pod with a claim is not evicted. Its Node may only have a stopped kubelet, which keeps an old version from starting.
    """

    def __init__(self, pods: PodChanges, lost_nodes: Collection[str]) -> None:
        self._nodes: dict[tuple[ObjectName, bool], set[str]] = defaultdict(set)
        for pod in (pods.departed | pods.evicted).values():
            if pod.node in lost_nodes and pod.workload is not None and pod.workload.resource != "daemonsets":
                is_evicted = pod.workload.resource == "deployments" and not pod.has_claims
                self._nodes[pod.workload, is_evicted].add(pod.node)

    @property
    def evicted_from(self) -> set[str]:
        return {node for (_, is_evicted), nodes in self._nodes.items() if is_evicted for node in nodes}

    def effects(self) -> Iterator[Effect]:
        for (name, is_evicted), nodes in self._nodes.items():
            yield Effect(EffectCode.POD_STRANDED, name, f"on {', '.join(sorted(nodes))}", is_prevented=is_evicted)


def check_webhooks(states: ClusterStates, lost_nodes: Collection[str]) -> Iterator[Effect]:
    if not lost_nodes:
        return
    service_nodes: dict[tuple[str, str], set[str]] = defaultdict(set)
    for name in states.changed_names("endpointslices"):
        if (endpoints := states.before(name)) is not None:
            service = endpoints.labels.get("kubernetes.io/service-name", "")
            service_nodes[name.namespace, service].update(endpoints.body.texts(*_ENDPOINT_NODES))
    for kind in WEBHOOK_KINDS:
        for name, configuration in states.restored(f"{kind.lower()}s"):
            for webhook in configuration.body.parts(ObjectField(2, "webhooks")):
                namespace = webhook.text(*_SERVICE, ObjectField(1, "namespace"))
                nodes = service_nodes[namespace, webhook.text(*_SERVICE, ObjectField(2, "name"))]
                if webhook.text(ObjectField(4, "failurePolicy")) == "Fail" and nodes and nodes <= set(lost_nodes):
                    yield Effect(EffectCode.WEBHOOK_STRANDED, name, webhook.text(NAME))
