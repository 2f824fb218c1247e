"""Implements `ClusterObjects` with the Kubernetes API."""

from __future__ import annotations

from collections.abc import Mapping
from concurrent.futures import wait
from contextlib import suppress

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.concurrency import run_all, start_task
from etcd_dr.domain.nodes.node_objects import NodeMarks, NodeObject
from etcd_dr.domain.objects.body import ObjectBody
from etcd_dr.domain.objects.nodes import parse_node
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.errors import KubernetesError, ResourceConflict, ResourceMissing
from etcd_dr.ports.kubernetes import KubernetesObject

_NODES = "/api/v1/nodes"
_PARALLEL_DELETIONS = 16
_DELETION_WAIT_SECONDS = 1.0


class KubeClusterObjects:
    def __init__(self, api: KubernetesApi) -> None:
        self._api = api

    def config_map(self, name: str, *, deadline: float) -> Mapping[str, str]:
        try:
            return self._api.get(_config_map_path(name), seconds=deadline).get("data") or {}
        except ResourceMissing:
            return {}

    def update_config_map(self, name: str, data: Mapping[str, str], *, deadline: float) -> None:
        self._api.merge(_config_map_path(name), {"data": dict(data)}, seconds=deadline)

    def list_objects(self, path: str, *, deadline: float) -> list[StoredObject]:
        listing = self._api.get(path, seconds=deadline)
        type_names = (listing["apiVersion"], listing["kind"].removesuffix("List"), path.rpartition("/")[2])
        return [StoredObject(*type_names, ObjectBody(item)) for item in listing.get("items") or ()]

    def replace_object(self, listed: StoredObject, *, deadline: float) -> None:
        root = f"/{'apis' if listed.group else 'api'}/{listed.api_version}"
        path = f"{root}/namespaces/{listed.namespace}/{listed.resource}/{listed.name}"
        self._api.replace(path, listed.body.content, seconds=deadline)

    def nodes(self, *, deadline: float) -> tuple[NodeObject, ...]:
        return tuple(map(parse_node, self.list_objects(_NODES, deadline=deadline)))

    def delete_node(self, name: str, *, uid: str | None = None, deadline: float) -> None:
        try:
            self._api.delete(f"{_NODES}/{name}", uid=uid, seconds=deadline)
        except ResourceMissing:
            pass  # An earlier attempt may not have deleted the pods.
        except ResourceConflict:
            return
        # The garbage collector would delete these pods only after a minute, and no replacement starts until then.
        pods = self._api.get("/api/v1/pods", fieldSelector=f"spec.nodeName={name}", seconds=deadline)

        def delete(pod: KubernetesObject) -> None:
            with suppress(KubernetesError):
                self._delete_pod(pod, deadline, grace_seconds=0)

        # An unreachable webhook delays a deletion by its entire timeout. No later step depends on the result.
        deletions = start_task(run_all, delete, pods.get("items") or (), limit=_PARALLEL_DELETIONS)
        wait([deletions], _DELETION_WAIT_SECONDS)

    def create_node(self, name: str, marks: NodeMarks, *, deadline: float) -> None:
        node = {"metadata": {"name": name, "labels": marks.labels}, "spec": {"taints": marks.taints}}
        with suppress(ResourceConflict):
            self._api.create(_NODES, {"apiVersion": "v1", "kind": "Node", **node}, seconds=deadline)

    def mark_node(self, name: str, marks: NodeMarks, *, deadline: float) -> None:
        current = self._api.get(f"{_NODES}/{name}", seconds=deadline)
        node = parse_node(StoredObject("v1", "Node", "nodes", ObjectBody(current)))
        metadata = {"resourceVersion": current["metadata"]["resourceVersion"], "labels": marks.label_changes(node)}
        patch = {"metadata": metadata, "spec": {"taints": marks.merged_taints(node)}}
        self._api.merge(f"{_NODES}/{name}", patch, seconds=deadline)

    def restart_kube_proxy(self, *, deadline: float) -> None:
        # A rolling restart would stall, because workers cannot report their status until they get the new endpoint.
        path = "/api/v1/namespaces/kube-system/pods"
        for pod in self._api.get(path, labelSelector="k8s-app=kube-proxy", seconds=deadline).get("items") or ():
            self._delete_pod(pod, deadline)

    def operator_pods(self, *, deadline: float) -> list[KubernetesObject]:
        listing = self._api.get("/api/v1/pods", labelSelector="app.kubernetes.io/component=operator", seconds=deadline)
        return list(filter(_is_operator_pod, listing.get("items") or ()))

    def spread_operator(self, *, deadline: float) -> None:
        # No scheduling rule can replace this. A rule that waits for a second node never passes in a one-node cluster.
        nodes = {node.name for node in self.nodes(deadline=deadline) if node.is_control_plane and _accepts_pods(node)}
        replica_sets: dict[str, list[KubernetesObject]] = {}
        for pod in sorted(self.operator_pods(deadline=deadline), key=lambda pod: pod["metadata"]["creationTimestamp"]):
            metadata = pod["metadata"]
            is_active = "deletionTimestamp" not in metadata and pod["status"].get("phase") in ("Pending", "Running")
            if is_active and metadata.get("ownerReferences") and pod["spec"].get("nodeName") in nodes:
                replica_sets.setdefault(metadata["ownerReferences"][0]["uid"], []).append(pod)
        for pods in replica_sets.values():
            oldest = {pod["spec"]["nodeName"]: pod for pod in reversed(pods)}
            surplus = [pod for pod in pods if pod not in oldest.values()]
            for pod in surplus[: len(nodes) - len(oldest)]:
                self._delete_pod(pod, deadline)

    def _delete_pod(self, pod: KubernetesObject, deadline: float, *, grace_seconds: int | None = None) -> None:
        metadata = pod["metadata"]
        path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{metadata['name']}"
        with suppress(ResourceMissing, ResourceConflict):
            self._api.delete(path, uid=metadata["uid"], grace_seconds=grace_seconds, seconds=deadline)


def _is_operator_pod(pod: KubernetesObject) -> bool:
    labels: Mapping[str, str] = pod["metadata"]["labels"]
    return labels.get("app.kubernetes.io/name") == "etcd-dr" or labels.get("helm.sh/chart", "").startswith("etcd-dr-")


def _accepts_pods(node: NodeObject) -> bool:
    """Return false if the node is cordoned, not ready or unreachable."""
    return not any(taint["key"].startswith("node.") and taint["effect"] == "NoSchedule" for taint in node.taints)


def _config_map_path(name: str) -> str:
    namespace, _, name = name.partition("/")
    return f"/api/v1/namespaces/{namespace}/configmaps/{name}"
