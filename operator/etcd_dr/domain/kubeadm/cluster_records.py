"""The Kubernetes objects that decide how blank machines are set up. They come from a database or from the API."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from etcd_dr.domain.nodes.node_objects import CONTROL_PLANE_LABEL, NodeObject
from etcd_dr.domain.objects.body import ObjectField
from etcd_dr.domain.objects.nodes import parse_node
from etcd_dr.domain.objects.stored import SPEC, STATUS, StoredObject

NODE_KEY = b"/minions/"
WORKLOAD_COLLECTIONS = {
    b"/daemonsets/": "/apis/apps/v1/daemonsets",
    b"/deployments/": "/apis/apps/v1/deployments",
    b"/statefulsets/": "/apis/apps/v1/statefulsets",
}
COLLECTIONS = {
    NODE_KEY: "/api/v1/nodes",
    b"/namespaces/": "/api/v1/namespaces",
    b"/services/specs/": "/api/v1/services",
    b"/endpointslices/": "/apis/discovery.k8s.io/v1/endpointslices",
    **WORKLOAD_COLLECTIONS,
    b"/mutatingwebhookconfigurations/": "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations",
    b"/validatingwebhookconfigurations/": "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
}
"""The API path of each collection, by the part of its etcd keys that follows the cluster's prefix."""
POD_TEMPLATES = {
    "DaemonSet": (SPEC, ObjectField(2, "template")),
    "Deployment": (SPEC, ObjectField(3, "template")),
    "StatefulSet": (SPEC, ObjectField(3, "template")),
    "CronJob": (SPEC, ObjectField(5, "jobTemplate"), SPEC, ObjectField(6, "template")),
}
_KUBELET_PORT = (STATUS, ObjectField(6, "daemonEndpoints"), ObjectField(1, "kubeletEndpoint"), ObjectField(1, "Port"))
_DEFAULT_KUBELET_PORT = 10250


@dataclass(frozen=True, slots=True)
class ClusterRecords:
    """The objects of `COLLECTIONS`. `key_prefix` is the API server's --etcd-prefix, if they come from a database."""

    objects: Sequence[StoredObject]
    key_prefix: str = ""

    def of_kind(self, *kinds: str) -> Iterator[StoredObject]:
        return (stored for stored in self.objects if stored.builtin_kind in kinds and not stored.encrypted)

    @property
    def nodes(self) -> list[NodeObject]:
        return [parse_node(stored) for stored in self.of_kind("Node")]

    @property
    def worker_kubelets(self) -> dict[str, tuple[str, int]]:
        """The host and the port of each worker's kubelet, by the name of its Node."""
        workers = (node for node in self.of_kind("Node") if CONTROL_PLANE_LABEL not in node.labels)
        return {
            node.name: (_kubelet_host(node), node.body.number(*_KUBELET_PORT) or _DEFAULT_KUBELET_PORT)
            for node in workers
        }


def _kubelet_host(node: StoredObject) -> str:
    for address_type in ("InternalIP", "ExternalIP", "Hostname"):  # kubeadm's --kubelet-preferred-address-types
        for entry in node.body.parts(STATUS, ObjectField(5, "addresses")):
            if entry.text(ObjectField(1, "type")) == address_type:
                return entry.text(ObjectField(2, "address"))
    return node.name
