"""An in-memory `WorkloadApi` with Nodes, their Leases and their pods. tests/real/test_lost_pods.py has the real thing."""

from __future__ import annotations

from collections.abc import Iterator

from etcd_dr.domain.nodes.node_objects import CONTROL_PLANE_LABEL, UNREACHABLE_TAINT
from etcd_dr.domain.objects.body import ObjectBody
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.errors import KubernetesError

_KINDS = {"nodes": "Node", "pods": "Pod", "leases": "Lease"}
_OWNER_VERSIONS = {"Job": "batch/v1", "Node": "v1"}


class FakeNodeApi:
    def __init__(self) -> None:
        self.objects: dict[str, dict[str, dict]] = {"nodes": {}, "pods": {}, "leases": {}, "namespaces": {}}
        self.protected_pods: set[str] = set()
        """The pods whose deletion a webhook rejects."""
        self.unmounted_nodes: set[str] = set()

    def add_node(self, name: str, *, address: str = "", is_control_plane: bool = True, is_unreachable: bool = True):
        self.objects["nodes"][name] = {
            "metadata": {"name": name, "labels": {CONTROL_PLANE_LABEL: ""} if is_control_plane else {}},
            "spec": {"taints": []},
            "status": {"addresses": [{"type": "InternalIP", "address": address or "192.0.2.99"}]},
        }
        self.objects["leases"][name] = {"metadata": {"name": name, "resourceVersion": "1"}}
        if is_unreachable:
            self.mark_unreachable(name)

    def mark_unreachable(self, name: str) -> None:
        self.objects["nodes"][name]["spec"]["taints"] = [{"key": UNREACHABLE_TAINT, "effect": "NoSchedule"}]

    def renew_lease(self, name: str) -> None:
        metadata = self.objects["leases"][name]["metadata"]
        metadata["resourceVersion"] = str(int(metadata["resourceVersion"]) + 1)

    def add_pod(self, name: str, node: str, owner: str, **spec: object) -> None:
        """`owner` is the kind of the pod's controller, or empty."""
        reference = {"apiVersion": _OWNER_VERSIONS.get(owner, "apps/v1"), "kind": owner, "name": name, "uid": "1"}
        owners = [reference | {"controller": True}] if owner else []
        metadata = {"name": name, "namespace": "shop", "uid": name, "ownerReferences": owners}
        self.objects["pods"][name] = {"metadata": metadata, "spec": {"nodeName": node, **spec}, "status": {}}

    def untouched_pods(self) -> set[str]:
        return {name for name, pod in self.objects["pods"].items() if "deletionTimestamp" not in pod["metadata"]}

    def get(self, resource: str, namespace: str, name: str) -> StoredObject | None:
        document = self.objects[resource].get(name)
        return StoredObject("v1", _KINDS[resource], resource, ObjectBody(document)) if document else None

    def list(self, resource: str, *, fields: str = "") -> Iterator[StoredObject]:
        for document in list(self.objects[resource].values()):
            if fields in ("", f"spec.nodeName={document['spec'].get('nodeName')}"):
                yield StoredObject("v1", _KINDS[resource], resource, ObjectBody(document))

    def delete(self, stored: StoredObject, *, is_forced: bool = False) -> None:
        if stored.name in self.protected_pods:
            raise KubernetesError("admission webhook denied the request", context={"status": 403})
        if is_forced:
            del self.objects["pods"][stored.name]
        else:  # Only the kubelet would complete the deletion.
            self.objects["pods"][stored.name]["metadata"]["deletionTimestamp"] = "2026-08-20T04:00:00Z"

    def clear_mounted_volumes(self, node: StoredObject) -> None:
        self.unmounted_nodes.add(node.name)

    def close(self) -> None:
        pass
