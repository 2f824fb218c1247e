"""Tests the Kubernetes client against a real API server."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.errors import (
    ApiDenied,
    ApiUnreachable,
    HistoryExpired,
    ResourceConflict,
    ResourceInvalid,
    ResourceMissing,
)
from real.peers.kube_apiserver import KubeApiserver

pytestmark = pytest.mark.suite("kubernetes")


@pytest.fixture
def api(kube_apiserver: KubeApiserver, kube_namespace: str) -> Iterator[KubernetesApi]:
    api = open_api(kubeconfig=kube_apiserver.admin_kubeconfig, namespace=kube_namespace)
    yield api
    api.close()


def config_maps(api: KubernetesApi) -> str:
    return f"/api/v1/namespaces/{api.namespace}/configmaps"


def config_map(name: str, **data: str) -> dict[str, object]:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data}


def test_creates_updates_and_deletes_an_object(api: KubernetesApi) -> None:
    created = api.create(config_maps(api), config_map("one", a="1"))
    merged = api.merge(f"{config_maps(api)}/one", {"data": {"b": "2"}})
    applied = api.apply(f"{config_maps(api)}/one", config_map("one", c="3"), owner="etcd-dr-test")
    api.delete(f"{config_maps(api)}/one")

    assert created["metadata"]["uid"] == applied["metadata"]["uid"]
    assert merged["data"] == {"a": "1", "b": "2"}
    assert applied["data"] == {"a": "1", "b": "2", "c": "3"}
    with pytest.raises(ResourceMissing):
        api.get(f"{config_maps(api)}/one")


def test_rejects_stale_versions_duplicates_and_invalid_names(api: KubernetesApi) -> None:
    """Request claims and leases rely on these conflicts."""
    created = api.create(config_maps(api), config_map("one"))
    api.merge(f"{config_maps(api)}/one", {"data": {"b": "2"}})

    with pytest.raises(ResourceConflict) as stale:
        api.replace(f"{config_maps(api)}/one", created)
    with pytest.raises(ResourceConflict) as duplicate:
        api.create(config_maps(api), config_map("one"))
    old_version = {"metadata": {"resourceVersion": created["metadata"]["resourceVersion"]}, "data": {"c": "3"}}
    with pytest.raises(ResourceConflict):
        api.merge(f"{config_maps(api)}/one", old_version)
    with pytest.raises(ResourceInvalid, match=r"metadata\.name"):
        api.create(config_maps(api), config_map("Not A Name"))

    assert stale.value.context["reason"] == "Conflict"
    assert duplicate.value.context["reason"] == "AlreadyExists"


def test_missing_role_and_invalid_token_are_denied(kube_apiserver: KubeApiserver, api: KubernetesApi) -> None:
    account = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "nobody"}}
    api.create(f"/api/v1/namespaces/{api.namespace}/serviceaccounts", account)
    kubeconfig = kube_apiserver.service_account_kubeconfig(api.namespace, "nobody")
    without_role = open_api(kubeconfig=kubeconfig)
    kubeconfig.write_text(kubeconfig.read_text().replace("token: ", "token: x"))
    invalid_token = open_api(kubeconfig=kubeconfig)

    with pytest.raises(ApiDenied, match=r"cannot list resource .*configmaps"):
        without_role.get(config_maps(without_role))
    with pytest.raises(ApiDenied):
        invalid_token.get(config_maps(without_role))

    assert without_role.namespace == api.namespace


def test_watch_reports_changes_until_it_is_stopped_or_times_out(api: KubernetesApi) -> None:
    """The operator must be able to shut down without waiting for a watch to time out."""
    since = api.get(config_maps(api))["metadata"]["resourceVersion"]
    api.create(config_maps(api), config_map("one"))
    api.delete(f"{config_maps(api)}/one")

    with api.watch(config_maps(api), since=since, seconds=3600) as watch, ThreadPoolExecutor() as reader:
        changes = (change for change in watch if change.kind != "BOOKMARK")
        events = [next(changes), next(changes)]
        rest = reader.submit(list, changes)
        watch.stop()
        assert rest.result() == []
    with api.watch(config_maps(api), since=events[-1].document["metadata"]["resourceVersion"], seconds=1) as watch:
        assert {change.kind for change in watch} <= {"BOOKMARK"}

    assert [(event.kind, event.document["metadata"]["name"]) for event in events] == [
        ("ADDED", "one"),
        ("DELETED", "one"),
    ]


def test_calls_fail_while_the_server_hangs_or_is_down(fresh_kube_apiserver: Callable[[], KubeApiserver]) -> None:
    """After a restart, the server has also lost its watch history."""
    server = fresh_kube_apiserver()
    api = open_api(kubeconfig=server.admin_kubeconfig)
    path = "/api/v1/namespaces/default"
    api.get(path)

    server.pause()
    with pytest.raises(ApiUnreachable):
        api.get(path, seconds=1.0)
    server.kill()
    with pytest.raises(ApiUnreachable) as refused:
        api.get(path)
    server.start()

    assert refused.value.retryable
    assert api.get(path)["metadata"]["name"] == "default"
    with pytest.raises(HistoryExpired), api.watch("/api/v1/namespaces", since="1", seconds=20) as watch:
        list(watch)
