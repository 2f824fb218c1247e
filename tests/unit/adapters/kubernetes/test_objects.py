"""Which collections a server has, whichever way it says so; and that a long list comes whole."""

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
from fakes.clock import MORNING

from .scripted_server import BREAKS, SILENCE, Answer, Heard, ScriptedServer

VERBS = ["create", "get", "list"]
WIDGETS = ApiResource("example.com", "v2", "Widget", "widgets", True, frozenset(VERBS), has_status=True)
NAMESPACES = ApiResource("", "v1", "Namespace", "namespaces", False, frozenset(VERBS), has_status=True)
CONFIG_MAPS = ApiResource("", "v1", "ConfigMap", "configmaps", True, frozenset(VERBS))
OLD_WIDGETS = replace(WIDGETS, version="v1")


def aggregated(name: str, *versions: list[ApiResource]) -> Answer:
    """Answer for one group as releases since 1.27 do."""

    def row(each: ApiResource) -> dict[str, Any]:
        return {
            "resource": each.plural,
            "responseKind": {"group": each.group, "version": each.version, "kind": each.kind},
            "scope": "Namespaced" if each.is_namespaced else "Cluster",
            "verbs": VERBS,
            **({"subresources": [{"subresource": "status"}]} if each.has_status else {}),
        }

    listed = [{"version": each[0].version, "resources": [*map(row, each)]} for each in versions]
    group = {"metadata": {"name": name} if name else {}, "versions": listed}
    return Answer.of({"kind": "APIGroupDiscoveryList", "apiVersion": "apidiscovery.k8s.io/v2", "items": [group]})


def one_version(*resources: ApiResource) -> Answer:
    """Answer for one version as older releases do."""
    listed = [
        {"name": name, "kind": each.kind, "namespaced": each.is_namespaced, "verbs": VERBS}
        for each in resources
        for name in [each.plural, f"{each.plural}/status"][: 1 + each.has_status]
    ]
    return Answer.of({"kind": "APIResourceList", "resources": listed})


def group(name: str, *versions: str) -> dict[str, Any]:
    listed = [{"version": each} for each in versions]
    return {"name": name, "versions": listed, "preferredVersion": listed[-1]}


AT_ONCE = {
    "/api": aggregated("", [NAMESPACES, CONFIG_MAPS]),
    "/apis": aggregated("example.com", [WIDGETS], [OLD_WIDGETS]),
}
ONE_BY_ONE = {
    "/api": Answer.of({"kind": "APIVersions", "versions": ["v1"]}),
    "/api/v1": one_version(NAMESPACES, CONFIG_MAPS),
    "/apis": Answer.of({"groups": [group("metrics.k8s.io", "v1"), group("example.com", "v1", "v2")]}),
    "/apis/metrics.k8s.io/v1": Answer(503),  # its server is away
    "/apis/example.com/v1": one_version(OLD_WIDGETS),
    "/apis/example.com/v2": one_version(WIDGETS),
}


class Discovery(ScriptedServer):
    """Answers by the path."""

    answers = AT_ONCE

    def _next(self, heard: Heard, *, is_gone: bool) -> Answer:
        self.heard.append(heard)
        return self.answers.get(heard.call.removeprefix("GET "), Answer())


@pytest.mark.parametrize("answers", [pytest.param(AT_ONCE, id="at once"), pytest.param(ONE_BY_ONE, id="one by one")])
def test_collections_are_the_same_whichever_way_they_are_told(answers: dict[str, Answer]) -> None:
    """The preferred version first, and without the parts of collections."""
    with Discovery() as server:
        server.answers = answers
        resources = KubernetesObjects(server.api()).resources()

    assert resources.all == (NAMESPACES, CONFIG_MAPS, WIDGETS, OLD_WIDGETS)
    assert resources.for_kind("example.com", "Widget") == WIDGETS


def test_collections_are_asked_for_once_and_by_one_thread() -> None:
    """Unless a new definition has just come."""
    with Discovery() as server, ThreadPoolExecutor(8) as pool:
        objects = KubernetesObjects(server.api())
        list(pool.map(lambda _: objects.resources(), range(16)))
        assert server.calls == ["GET /api", "GET /apis"]
        objects.resources(refresh=True)

    assert server.calls == ["GET /api", "GET /apis"] * 2
    assert all("as=APIGroupDiscoveryList" in each.headers["Accept"] for each in server.heard)


def page(*names: str, rest: str = "", version: str = "7") -> Answer:
    same = {"resourceVersion": "5", "creationTimestamp": "2026-08-20T03:00:00Z"}
    items = [{"metadata": {"name": name, "uid": f"uid of {name}", **same}} for name in names]
    return Answer.of({"items": items, "metadata": {"resourceVersion": version, "continue": rest}})


EXPIRED = Answer.of({"kind": "Status", "reason": "Expired", "metadata": {"continue": "inconsistent"}}, 410)


FIRST, NEXT = {"limit": ["500"]}, {"limit": ["500"], "continue": ["c"]}


@pytest.mark.parametrize(
    ("answers", "queries"),
    [
        pytest.param([page("a", rest="c"), page("b", rest="c"), page("c")], [FIRST, NEXT, NEXT], id="page by page"),
        pytest.param(
            [page("a", "b", rest="c"), EXPIRED, page("b", "c")],
            [FIRST, NEXT, {}],
            id="in one answer once it has expired",
        ),
    ],
)
def test_long_list_comes_whole_and_no_object_twice(answers: list[Answer], queries: list[object]) -> None:
    with ScriptedServer(*answers) as server:
        names = [each["metadata"]["name"] for each in KubernetesObjects(server.api()).list(WIDGETS, only_metadata=True)]

    assert (names, [parse_qs(urlsplit(call).query) for call in server.calls]) == (["a", "b", "c"], queries)


def test_requests_after_an_expired_list_are_of_one_moment() -> None:
    """A watch begins there: what is gone since the first page must not be among them."""
    with ScriptedServer(page("a", "b", rest="c"), EXPIRED, page("b", "c", version="9")) as server:
        requests = KubernetesRequestApi(server.api(), now=lambda: MORNING, holder="test").list(RequestKind.SNAPSHOT)

    assert ([each.name for each in requests.requests], requests.version) == (["b", "c"], "9")


def test_object_that_a_broken_connection_deleted_is_deleted() -> None:
    """The second try finds nothing, because the first one had arrived."""
    gone = Answer.of({"kind": "Status", "reason": "NotFound"}, 404)

    with ScriptedServer(BREAKS, gone, gone) as server:
        objects = KubernetesObjects(server.api())
        objects.delete(WIDGETS, "shop", "a", uid="u")
        with pytest.raises(ResourceMissing):
            objects.delete(WIDGETS, "shop", "a", uid="u")


def test_slow_webhook_is_outwaited() -> None:
    """Longer than kube-apiserver has for a request (60 s), and reading is not."""
    assert READ_SECONDS < 60 < WRITE_SECONDS

    with ScriptedServer(SILENCE) as server, pytest.raises(ApiSlow):
        KubernetesObjects(server.api(), write_seconds=0.05).create(WIDGETS, "shop", b"{}")


def test_request_to_stop_ends_the_wait_for_a_busy_server() -> None:
    """The first Ctrl-C is enough."""
    switch = CancellationSwitch()
    switch.cancel("SIGINT")

    with ScriptedServer(Answer(429, {"Retry-After": "60"})) as server, pytest.raises(Cancelled):
        KubernetesObjects(server.api(), pause=CancellablePause(switch)).get(WIDGETS, "shop", "a")


def test_nodes_are_looked_at_to_the_last() -> None:
    """Large clusters have more than a page of them."""
    nodes = [{"metadata": {"name": f"n{number}"}} for number in range(600)]

    with ScriptedServer(Answer.of({"items": nodes})) as server:
        seen = KubeApiServer(server.api()).nodes_and_requests(deadline=60)

    assert len(seen.nodes) == 600
    assert not any("limit=" in call for call in server.calls)
