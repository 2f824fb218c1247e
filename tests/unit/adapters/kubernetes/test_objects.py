"""API discovery, paginated lists and timeouts of the client for Kubernetes objects."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from etcd_dr.adapters.context import CancellablePause, CancellationSwitch
from etcd_dr.adapters.kubernetes.control_plane import KubeApiServer
from etcd_dr.adapters.kubernetes.objects import READ_SECONDS, WRITE_SECONDS, KubernetesObjects
from etcd_dr.adapters.kubernetes.requests import KubernetesRequestApi
from etcd_dr.domain.objects.resources import ApiResource
from etcd_dr.domain.operator.requests import RequestKind
from etcd_dr.errors import ApiSlow, Cancelled, ResourceMissing
from fakes.clock import START_TIME

from .scripted_server import Fault, RecordedRequest, Response, ScriptedServer

VERBS = ["create", "get", "list"]
WIDGETS = ApiResource("example.com", "v2", "Widget", "widgets", True, frozenset(VERBS), has_status=True)
NAMESPACES = ApiResource("", "v1", "Namespace", "namespaces", False, frozenset(VERBS), has_status=True)
CONFIG_MAPS = ApiResource("", "v1", "ConfigMap", "configmaps", True, frozenset(VERBS))
OLD_WIDGETS = replace(WIDGETS, version="v1")


def aggregated(name: str, *versions: list[ApiResource]) -> Response:
    """Return the aggregated discovery response for one group, as in Kubernetes 1.27 and later."""

    def entry(resource: ApiResource) -> dict[str, Any]:
        return {
            "resource": resource.plural,
            "responseKind": {"group": resource.group, "version": resource.version, "kind": resource.kind},
            "scope": "Namespaced" if resource.is_namespaced else "Cluster",
            "verbs": VERBS,
            **({"subresources": [{"subresource": "status"}]} if resource.has_status else {}),
        }

    entries = [{"version": resources[0].version, "resources": [*map(entry, resources)]} for resources in versions]
    group = {"metadata": {"name": name} if name else {}, "versions": entries}
    return Response.from_json(
        {"kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "items": [group]}
    )


def resource_list(*resources: ApiResource) -> Response:
    """Return the legacy discovery response for one group version."""
    entries = [
        {"name": name, "kind": resource.kind, "namespaced": resource.is_namespaced, "verbs": VERBS}
        for resource in resources
        for name in [resource.plural, f"{resource.plural}/status"][: 1 + resource.has_status]
    ]
    return Response.from_json({"kind": "APIResourceList", "resources": entries})


def group(name: str, *versions: str) -> dict[str, Any]:
    entries = [{"version": version} for version in versions]
    return {"name": name, "versions": entries, "preferredVersion": entries[-1]}


AGGREGATED_DISCOVERY = {
    "/api": aggregated("", [NAMESPACES, CONFIG_MAPS]),
    "/apis": aggregated("example.com", [WIDGETS], [OLD_WIDGETS]),
}
LEGACY_DISCOVERY = {
    "/api": Response.from_json({"kind": "APIVersions", "versions": ["v1"]}),
    "/api/v1": resource_list(NAMESPACES, CONFIG_MAPS),
    "/apis": Response.from_json({"groups": [group("metrics.k8s.io", "v1"), group("example.com", "v1", "v2")]}),
    "/apis/metrics.k8s.io/v1": Response(503),  # the aggregated API server is down
    "/apis/example.com/v1": resource_list(OLD_WIDGETS),
    "/apis/example.com/v2": resource_list(WIDGETS),
}


class DiscoveryServer(ScriptedServer):
    """Selects each response by the request path."""

    def __init__(self, responses: dict[str, Response]) -> None:
        super().__init__()
        self._responses = responses

    def _next_step(self, request: RecordedRequest) -> Response:
        self.requests.append(request)
        return self._responses.get(request.call.removeprefix("GET "), Response())


@pytest.mark.parametrize(
    "responses", [pytest.param(AGGREGATED_DISCOVERY, id="aggregated"), pytest.param(LEGACY_DISCOVERY, id="legacy")]
)
def test_discovery_lists_the_preferred_version_first_and_omits_subresources(responses: dict[str, Response]) -> None:
    with DiscoveryServer(responses) as server:
        resources = KubernetesObjects(server.api()).resources()

    assert resources.all == (NAMESPACES, CONFIG_MAPS, WIDGETS, OLD_WIDGETS)
    assert resources.for_kind("example.com", "Widget") == WIDGETS


def test_discovery_is_cached_across_threads_until_a_refresh() -> None:
    with DiscoveryServer(AGGREGATED_DISCOVERY) as server, ThreadPoolExecutor(8) as pool:
        objects = KubernetesObjects(server.api())
        list(pool.map(lambda _: objects.resources(), range(16)))
        assert server.calls == ["GET /api", "GET /apis"]
        objects.resources(refresh=True)

    assert server.calls == ["GET /api", "GET /apis"] * 2
    assert all("as=APIGroupDiscoveryList" in request.headers["Accept"] for request in server.requests)


def page(*names: str, continue_token: str = "", version: str = "7") -> Response:
    metadata = {"resourceVersion": "5", "creationTimestamp": "2026-08-20T03:00:00Z"}
    items = [{"metadata": {"name": name, "uid": f"uid of {name}", **metadata}} for name in names]
    return Response.from_json({"items": items, "metadata": {"resourceVersion": version, "continue": continue_token}})


EXPIRED = Response.from_json({"kind": "Status", "reason": "Expired", "metadata": {"continue": "inconsistent"}}, 410)


FIRST_PAGE_QUERY = {"limit": ["500"]}
NEXT_PAGE_QUERY = {"limit": ["500"], "continue": ["c"]}


@pytest.mark.parametrize(
    ("responses", "queries"),
    [
        pytest.param(
            [page("a", continue_token="c"), page("b", continue_token="c"), page("c")],
            [FIRST_PAGE_QUERY, NEXT_PAGE_QUERY, NEXT_PAGE_QUERY],
            id="page by page",
        ),
        pytest.param(
            [page("a", "b", continue_token="c"), EXPIRED, page("b", "c")],
            [FIRST_PAGE_QUERY, NEXT_PAGE_QUERY, {}],
            id="unpaginated after the continue token expires",
        ),
    ],
)
def test_paginated_list_returns_every_object_once(responses: list[Response], queries: list[object]) -> None:
    with ScriptedServer(*responses) as server:
        names = [item["metadata"]["name"] for item in KubernetesObjects(server.api()).list(WIDGETS, only_metadata=True)]

    assert names == ["a", "b", "c"]
    assert [parse_qs(urlsplit(call).query) for call in server.calls] == queries


def test_request_list_is_consistent_after_the_continue_token_expires() -> None:
    """A watch starts at the list's resource version, so the list must not include objects that were deleted earlier."""
    with ScriptedServer(page("a", "b", continue_token="c"), EXPIRED, page("b", "c", version="9")) as server:
        requests = KubernetesRequestApi(server.api(), now=lambda: START_TIME, holder="test").list(RequestKind.SNAPSHOT)

    assert [request.name for request in requests.requests] == ["b", "c"]
    assert requests.version == "9"


def test_retried_delete_succeeds_if_the_first_attempt_deleted_the_object() -> None:
    not_found = Response.from_json({"kind": "Status", "reason": "NotFound"}, 404)

    with ScriptedServer(Fault.DISCONNECT, not_found, not_found) as server:
        objects = KubernetesObjects(server.api())
        objects.delete(WIDGETS, "shop", "a", uid="u")
        with pytest.raises(ResourceMissing):
            objects.delete(WIDGETS, "shop", "a", uid="u")


def test_writes_have_a_separate_timeout_for_slow_admission_webhooks() -> None:
    """Only the write timeout exceeds the request timeout of kube-apiserver, which is 60 seconds."""
    assert READ_SECONDS < 60 < WRITE_SECONDS

    with ScriptedServer(Fault.HANG) as server, pytest.raises(ApiSlow):
        KubernetesObjects(server.api(), write_seconds=0.05).create(WIDGETS, "shop", b"{}")


def test_cancellation_interrupts_the_wait_for_a_busy_server() -> None:
    """The first Ctrl-C is enough."""
    switch = CancellationSwitch()
    switch.cancel("SIGINT")

    with ScriptedServer(Response(429, {"Retry-After": "60"})) as server, pytest.raises(Cancelled):
        KubernetesObjects(server.api(), pause=CancellablePause(switch)).get(WIDGETS, "shop", "a")


def test_lists_all_nodes_of_a_large_cluster() -> None:
    nodes = [{"metadata": {"name": f"n{number}"}} for number in range(600)]

    with ScriptedServer(Response.from_json({"items": nodes})) as server:
        result = KubeApiServer(server.api()).nodes_and_requests(deadline=60)

    assert len(result.nodes) == 600
    assert not any("limit=" in call for call in server.calls)
