"""API discovery and access to Kubernetes objects of any kind.

Objects are sent in their original storage encoding.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from typing import Any

from etcd_dr.adapters.kubernetes.api import METADATA_LIST, CallLimits, KubernetesApi, sleep
from etcd_dr.domain.objects.resources import ApiResource, ApiResources
from etcd_dr.errors import KubernetesError, ResourceMissing
from etcd_dr.ports.context import Pause
from etcd_dr.ports.kubernetes import KubernetesObject

_PROTOBUF = "application/vnd.kubernetes.protobuf"
_ACCEPT_AGGREGATED_DISCOVERY = (
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,"
    "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,"
    "application/json"
)
READ_SECONDS = 30.0
"""The read timeout, which allows for slow conversion webhooks of custom resources."""
WRITE_SECONDS = 70.0
"""The timeout for write requests, which exceeds kube-apiserver's own 60 s limit (--request-timeout).

Writes can be slow because each admission webhook can take 30 s, and mutating webhooks run sequentially.
"""
_RETRY_BUDGET_SECONDS = 120.0


class KubernetesObjects:
    """An `ObjectServer` backed by the Kubernetes API. Closing it also closes `api`.

    If the server sends a Retry-After header, the client calls `pause` and then retries. The retry budget is two minutes
    per API call.
    """

    def __init__(
        self,
        api: KubernetesApi,
        *,
        pause: Pause = sleep,
        read_seconds: float = READ_SECONDS,
        write_seconds: float = WRITE_SECONDS,
    ) -> None:
        self._api = api
        self._read_limits = CallLimits(read_seconds, read_seconds + _RETRY_BUDGET_SECONDS, pause)
        self._write_limits = CallLimits(write_seconds, write_seconds + _RETRY_BUDGET_SECONDS, pause)
        self._discovery_lock = threading.Lock()
        self._resources: ApiResources | None = None

    @property
    def cluster(self) -> str:
        return self._api.cluster

    def resources(self, *, refresh: bool = False) -> ApiResources:
        resources = self._resources
        if resources is None or refresh:
            with self._discovery_lock:
                # Check again under the lock, so that concurrent threads run discovery only once.
                if self._resources is None or refresh:
                    self._resources = ApiResources(tuple(self._discover()))
                resources = self._resources
        return resources

    def get(self, resource: ApiResource, namespace: str, name: str) -> KubernetesObject | None:
        try:
            return self._api.get(resource.path(namespace, name), seconds=self._read_limits)
        except ResourceMissing:
            return None

    def create(
        self, resource: ApiResource, namespace: str, body: bytes, *, dry_run: bool = False, manager: str = ""
    ) -> KubernetesObject:
        return self._api.create(
            resource.path(namespace), body, **self._write_options(body, dry_run=dry_run, manager=manager)
        )

    def replace(
        self,
        resource: ApiResource,
        namespace: str,
        name: str,
        body: bytes,
        *,
        dry_run: bool = False,
        status: bool = False,
    ) -> KubernetesObject:
        path = resource.path(namespace, name) + ("/status" if status else "")
        return self._api.replace(path, body, **self._write_options(body, dry_run=dry_run))

    def _write_options(self, body: bytes, *, dry_run: bool, manager: str = "") -> dict[str, Any]:
        content_type = _PROTOBUF if body.startswith(b"k8s\0") else "application/json"
        return {
            "content_type": content_type,
            "query": _write_query(dry_run=dry_run, manager=manager),
            "seconds": self._write_limits,
        }

    def merge(self, resource: ApiResource, namespace: str, name: str, change: Mapping[str, Any]) -> KubernetesObject:
        return self._api.merge(
            resource.path(namespace, name), change, seconds=self._write_limits, **_write_query(dry_run=False)
        )

    def delete(self, resource: ApiResource, namespace: str, name: str, *, uid: str) -> None:
        try:
            self._api.delete(resource.path(namespace, name), uid=uid, seconds=self._write_limits)
        except ResourceMissing as error:
            if "attempts" not in error.context:  # after a retry, assume that the first attempt deleted it
                raise

    def list(
        self, resource: ApiResource, namespace: str = "", *, only_metadata: bool = False
    ) -> Iterator[KubernetesObject]:
        accept = METADATA_LIST if only_metadata else "application/json"
        yielded_uids = set[str]()
        for page in self._api.pages(resource.path(namespace), accept=accept, seconds=self._read_limits):
            for item in page.get("items") or ():
                uid = str(item["metadata"].get("uid") or item["metadata"]["name"])
                if uid not in yielded_uids:  # a restarted listing repeats earlier items
                    yielded_uids.add(uid)
                    yield item

    def close(self) -> None:
        self._api.close()

    def _discover(self) -> Iterator[ApiResource]:
        for root in ("/api", "/apis"):
            discovery = self._api.get(root, accept=_ACCEPT_AGGREGATED_DISCOVERY, seconds=self._read_limits)
            if discovery.get("kind") == "APIGroupDiscoveryList":
                yield from _parse_aggregated_discovery(discovery)
            elif root == "/api":
                yield from self._discover_version("", "v1")
            else:
                yield from self._discover_groups(discovery)

    def _discover_groups(self, groups: KubernetesObject) -> Iterator[ApiResource]:
        for group in groups.get("groups") or ():
            preferred = (group.get("preferredVersion") or {}).get("version")
            versions = [entry["version"] for entry in group.get("versions") or ()]
            for version in sorted(versions, key=lambda name: name != preferred):
                yield from self._discover_version(group["name"], version)

    def _discover_version(self, group: str, version: str) -> Iterator[ApiResource]:
        path = f"/apis/{group}/{version}" if group else f"/api/{version}"
        try:
            entries = self._api.get(path, seconds=self._read_limits).get("resources") or ()
        except KubernetesError as error:
            if error.context.get("status") != 503:
                raise
            return  # an unavailable aggregated API, whose objects are not stored in this etcd
        with_status = {entry["name"].partition("/")[0] for entry in entries if entry["name"].endswith("/status")}
        for entry in entries:
            if "/" not in entry["name"]:
                verbs = frozenset(entry.get("verbs") or ())
                has_status = entry["name"] in with_status
                yield ApiResource(group, version, entry["kind"], entry["name"], entry["namespaced"], verbs, has_status)


def _parse_aggregated_discovery(discovery: KubernetesObject) -> Iterator[ApiResource]:
    for group in discovery.get("items") or ():
        for version in group.get("versions") or ():
            for entry in version.get("resources") or ():
                subresources = [subresource["subresource"] for subresource in entry.get("subresources") or ()]
                yield ApiResource(
                    group["metadata"].get("name") or "",
                    version["version"],
                    (entry.get("responseKind") or {}).get("kind") or "",
                    entry["resource"],
                    entry["scope"] == "Namespaced",
                    frozenset(entry.get("verbs") or ()),
                    "status" in subresources,
                )


def _write_query(*, dry_run: bool, manager: str = "") -> dict[str, str]:
    query = {"fieldManager": manager or "etcd-dr"}
    if dry_run:
        query["dryRun"] = "All"
    return query
