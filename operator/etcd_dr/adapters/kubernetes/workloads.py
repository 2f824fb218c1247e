"""Implements `WorkloadApi` with the Kubernetes API."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from etcd_dr.adapters.kubernetes.api import JSON, METADATA_LIST, KubernetesApi
from etcd_dr.adapters.kubernetes.login import open_api, open_server
from etcd_dr.domain.objects.body import ObjectBody
from etcd_dr.domain.objects.stored import StoredObject
from etcd_dr.errors import ResourceConflict, ResourceMissing
from etcd_dr.ports.kubernetes import ApiAccess

_TIMEOUT_SECONDS = 10.0
_GROUPS = {
    **dict.fromkeys(("daemonsets", "deployments", "statefulsets"), "apps"),
    "leases": "coordination.k8s.io",
}


class KubeWorkloadApi:
    def __init__(self, api: KubernetesApi) -> None:
        self._api = api

    def get(self, resource: str, namespace: str, name: str) -> StoredObject | None:
        document = self._api.get_if_exists(f"{_path(resource, namespace)}/{name}", seconds=_TIMEOUT_SECONDS)
        if not document:
            return None
        return StoredObject(document["apiVersion"], document["kind"], resource, ObjectBody(document))

    def list(
        self, resource: str, namespace: str = "", *, labels: str = "", fields: str = "", only_metadata: bool = False
    ) -> Iterator[StoredObject]:
        accept = METADATA_LIST if only_metadata else JSON
        query = {name: value for name, value in (("labelSelector", labels), ("fieldSelector", fields)) if value}
        for page in self._api.pages(_path(resource, namespace), accept=accept, seconds=_TIMEOUT_SECONDS, **query):
            for item in page.get("items") or ():
                yield StoredObject(page["apiVersion"], page["kind"].removesuffix("List"), resource, ObjectBody(item))

    def list_at(self, revision: int, resource: str, namespace: str, *, labels: str) -> Sequence[StoredObject]:
        query = {"labelSelector": labels, "resourceVersion": str(revision), "resourceVersionMatch": "Exact"}
        page = self._api.get(_path(resource, namespace), seconds=_TIMEOUT_SECONDS, **query)
        kind = page["kind"].removesuffix("List")
        return [StoredObject(page["apiVersion"], kind, resource, ObjectBody(item)) for item in page.get("items") or ()]

    def delete(self, stored: StoredObject, *, is_forced: bool = False) -> None:
        path = f"{_path(stored.resource, stored.namespace)}/{stored.name}"
        with suppress(ResourceMissing, ResourceConflict):
            self._api.delete(path, uid=stored.uid, grace_seconds=0 if is_forced else None, seconds=_TIMEOUT_SECONDS)

    def clear_mounted_volumes(self, node: StoredObject) -> None:
        content = node.body.content
        if (content.get("status") or {}).get("volumesInUse"):
            metadata = {"resourceVersion": content["metadata"]["resourceVersion"]}
            patch = {"metadata": metadata, "status": {"volumesInUse": None}}
            with suppress(ResourceMissing, ResourceConflict):
                self._api.merge(f"{_path('nodes', '')}/{node.name}/status", patch, seconds=_TIMEOUT_SECONDS)

    def close(self) -> None:
        self._api.close()


def open_workload_api(access: ApiAccess | Path) -> KubeWorkloadApi:
    if isinstance(access, Path):
        return KubeWorkloadApi(open_api(kubeconfig=access))
    return KubeWorkloadApi(open_server(access.url, access.kubeconfig))


def _path(resource: str, namespace: str) -> str:
    root = f"/apis/{_GROUPS[resource]}/v1" if resource in _GROUPS else "/api/v1"
    return f"{root}/namespaces/{namespace}/{resource}" if namespace else f"{root}/{resource}"
