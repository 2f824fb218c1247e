"""Objects of any kind on an API server: discovery, and requests whose bodies are the bytes that etcd had.

- One discovery request for each half of the API where the server has it aggregated (since 1.27), else one for each group
  and version.
- Protobuf and JSON bodies are told apart by their first bytes.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from etcd_dr.adapters.kubernetes.api import CallLimits, KubernetesApi, sleep
from etcd_dr.domain.objects.resources import Resource, Resources
from etcd_dr.errors import KubernetesError, ResourceMissing
from etcd_dr.ports.context import Pause

if TYPE_CHECKING:
    from etcd_dr.ports.kubernetes import Document


_PROTOBUF = "application/vnd.kubernetes.protobuf"
_AGGREGATED = ",".join(
    (
        *(
            f"application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList"
            for version in ("v2", "v2beta1")
        ),
        "application/json",
    )
)
_METADATA = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io,application/json"
READ_SECONDS = 30.0
"""Conversion webhooks of custom resources may take that long."""
WRITE_SECONDS = 70.0
"""Webhooks may take 30 s each, and those that change objects are called one after the other. kube-apiserver itself gives up
after 60 s (--request-timeout) and says so."""
_WAITS_SECONDS = 120.0


class KubernetesObjects:
    """Implements ports.kubernetes.ObjectServer; closes the API with itself.

    A server that has too much to do says when to ask again: `pause` waits until then, for two minutes a call at most.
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
        self._reading = CallLimits(read_seconds, read_seconds + _WAITS_SECONDS, pause)
        self._writing = CallLimits(write_seconds, write_seconds + _WAITS_SECONDS, pause)
        self._discovery = threading.Lock()
        self._resources: Resources | None = None

    @property
    def cluster(self) -> str:
        return self._api.cluster

    def resources(self, *, afresh: bool = False) -> Resources:
        known = self._resources
        if known is None or afresh:
            with self._discovery:
                # Of several threads that begin at once, one asks for all.
                if self._resources is None or afresh:
                    self._resources = Resources(tuple(self._discovered()))
                known = self._resources
        return known

    def get(self, resource: Resource, namespace: str, name: str) -> Document | None:
        try:
            return self._api.get(resource.path(namespace, name), seconds=self._reading)
        except ResourceMissing:
            return None

    def create(
        self, resource: Resource, namespace: str, body: bytes, *, dry_run: bool = False, manager: str = ""
    ) -> Document:
        return self._api.create(resource.path(namespace), body, **self._written(body, dry_run=dry_run, manager=manager))

    def replace(
        self, resource: Resource, namespace: str, name: str, body: bytes, *, dry_run: bool = False, status: bool = False
    ) -> Document:
        path = resource.path(namespace, name) + ("/status" if status else "")
        return self._api.replace(path, body, **self._written(body, dry_run=dry_run))

    def _written(self, body: bytes, *, dry_run: bool, manager: str = "") -> dict[str, Any]:
        """Return what goes with a body that has the bytes of etcd's."""
        kind = _PROTOBUF if body.startswith(b"k8s\0") else "application/json"
        return {"content_type": kind, "query": _query(dry_run=dry_run, manager=manager), "seconds": self._writing}

    def merge(self, resource: Resource, namespace: str, name: str, change: Mapping[str, Any]) -> Document:
        return self._api.merge(resource.path(namespace, name), change, seconds=self._writing, **_query(dry_run=False))

    def delete(self, resource: Resource, namespace: str, name: str, *, uid: str) -> None:
        try:
            self._api.delete(resource.path(namespace, name), uid=uid, seconds=self._writing)
        except ResourceMissing as error:
            if "attempts" not in error.context:  # else it was there, and the first try took it away
                raise

    def list(self, resource: Resource, namespace: str = "", *, only_metadata: bool = False) -> Iterator[Document]:
        accept = _METADATA if only_metadata else "application/json"
        told = set[str]()
        for page in self._api.pages(resource.path(namespace), accept=accept, seconds=self._reading):
            for each in page.get("items") or ():
                uid = str(each["metadata"].get("uid") or each["metadata"]["name"])
                if uid not in told:  # a list that began anew has the first ones again
                    told.add(uid)
                    yield each

    def close(self) -> None:
        self._api.close()

    def _discovered(self) -> Iterator[Resource]:
        for root in ("/api", "/apis"):
            found = self._api.get(root, accept=_AGGREGATED, seconds=self._reading)
            if found.get("kind") == "APIGroupDiscoveryList":
                yield from _aggregated(found)
            elif root == "/api":
                yield from self._one_version("", "v1")
            else:
                yield from self._group_by_group(found)

    def _group_by_group(self, groups: Document) -> Iterator[Resource]:
        for group in groups.get("groups") or ():
            preferred = (group.get("preferredVersion") or {}).get("version")
            versions = [each["version"] for each in group.get("versions") or ()]
            for version in sorted(versions, key=lambda each: each != preferred):
                yield from self._one_version(group["name"], version)

    def _one_version(self, group: str, version: str) -> Iterator[Resource]:
        path = f"/apis/{group}/{version}" if group else f"/api/{version}"
        try:
            listed = self._api.get(path, seconds=self._reading).get("resources") or ()
        except KubernetesError as error:
            if error.context.get("status") != 503:
                raise
            return  # an aggregated API whose own server is away: nothing of it lies in this etcd
        with_status = {each["name"].partition("/")[0] for each in listed if each["name"].endswith("/status")}
        for each in listed:
            if "/" not in each["name"]:
                verbs = frozenset(each.get("verbs") or ())
                has_status = each["name"] in with_status
                yield Resource(group, version, each["kind"], each["name"], each["namespaced"], verbs, has_status)


def _aggregated(found: Document) -> Iterator[Resource]:
    for group in found.get("items") or ():
        for version in group.get("versions") or ():
            for each in version.get("resources") or ():
                parts = [part["subresource"] for part in each.get("subresources") or ()]
                yield Resource(
                    group["metadata"].get("name") or "",
                    version["version"],
                    (each.get("responseKind") or {}).get("kind") or "",
                    each["resource"],
                    each["scope"] == "Namespaced",
                    frozenset(each.get("verbs") or ()),
                    "status" in parts,
                )


def _query(*, dry_run: bool, manager: str = "") -> dict[str, str]:
    return {"fieldManager": manager or "etcd-dr", **({"dryRun": "All"} if dry_run else {})}
