"""A small client for the Kubernetes API, and accessors for its JSON objects."""

from __future__ import annotations

import http.client
import json
from datetime import UTC, datetime
from typing import Any

from fakes.loopback import client_tls
from real.peers.kube_apiserver import KubeApiserver

Object = dict[str, Any]

_GROUPS = {
    "apps/v1": ("deployments", "statefulsets", "daemonsets"),
    "batch/v1": ("jobs", "cronjobs"),
    "storage.k8s.io/v1": ("storageclasses", "csinodes"),
    "discovery.k8s.io/v1": ("endpointslices",),
    "coordination.k8s.io/v1": ("leases",),
    "apiextensions.k8s.io/v1": ("customresourcedefinitions",),
}
_PREFIXES = {resource: f"/apis/{group}" for group, resources in _GROUPS.items() for resource in resources}


class ApiUnavailable(Exception):
    """The server is stopped, is still starting, or cannot read its data."""


class Api:
    """One connection, which is not thread-safe. A request returns None if the object is missing or has changed."""

    def __init__(self, server: KubeApiserver) -> None:
        tls = client_tls(server.admin_tls)
        self._connection = http.client.HTTPSConnection("127.0.0.1", server.port, timeout=60, context=tls)

    def close(self) -> None:
        self._connection.close()

    def request(self, method: str, path: str, body: Object | None = None) -> Object | None:
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        try:
            self._connection.request(method, path, body and json.dumps(body), {"Content-Type": content_type})
            response = self._connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise ApiUnavailable(f"{method} {path}: {error}") from error
        if response.status in (404, 409):
            return None
        if response.status == 429 or response.status >= 500:
            raise ApiUnavailable(f"{method} {path}: {content!r}")
        assert response.status < 300, f"{method} {path}: {content!r}"
        return json.loads(content)

    def create(self, resource: str, document: Object, namespace: str = "") -> Object | None:
        return self.request("POST", path_of(resource, namespace), document)

    def patch(self, resource: str, target: Object, changes: Object, *, subresource: str = "") -> Object | None:
        return self.request("PATCH", path_of(resource, namespace_of(target), name_of(target), subresource), changes)

    def delete(self, resource: str, target: Object, **options: object) -> None:
        body = {"preconditions": {"uid": uid_of(target)}, "propagationPolicy": "Background", **options}
        self.request("DELETE", path_of(resource, namespace_of(target), name_of(target)), body)


class View:
    """The objects of the cluster at one time. Each resource is read on first use, from the server's cache."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._lists: dict[str, list[Object]] = {}

    def list(self, resource: str, namespace: str = "") -> list[Object]:
        """Return the objects, ordered by name."""
        if resource not in self._lists:
            response = self._api.request("GET", f"{path_of(resource)}?resourceVersion=0")
            if response is None:
                raise ApiUnavailable(f"{resource} are not served yet")
            self._lists[resource] = sorted(response["items"], key=name_of)
        return [item for item in self._lists[resource] if not namespace or namespace_of(item) == namespace]

    def get(self, resource: str, name: str, namespace: str = "") -> Object | None:
        return next((item for item in self.list(resource, namespace) if name_of(item) == name), None)


def path_of(resource: str, namespace: str = "", name: str = "", subresource: str = "") -> str:
    parts = (_PREFIXES.get(resource, "/api/v1"), namespace and f"namespaces/{namespace}", resource, name, subresource)
    return "/".join(filter(None, parts))


def name_of(item: Object) -> str:
    return item["metadata"]["name"]


def namespace_of(item: Object) -> str:
    return item["metadata"].get("namespace", "")


def uid_of(item: Object) -> str:
    return item["metadata"]["uid"]


def label_of(item: Object, key: str) -> str:
    return item["metadata"].get("labels", {}).get(key, "")


def node_of(pod: Object) -> str:
    return pod["spec"].get("nodeName", "")


def is_terminating(item: Object) -> bool:
    return "deletionTimestamp" in item["metadata"]


def has_finished(pod: Object) -> bool:
    return pod["status"]["phase"] in ("Succeeded", "Failed")


def is_marked_ready(item: Object) -> bool:
    conditions = item["status"].get("conditions", ())
    return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)


def timestamp(at: datetime | None = None) -> str:
    return (at or datetime.now(UTC)).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
