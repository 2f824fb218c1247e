"""Our client of the Kubernetes API against a real server: what it answers, and how it ends when nobody does."""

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


@pytest.fixture
def api(kube_apiserver: KubeApiserver, kube_namespace: str) -> Iterator[KubernetesApi]:
    api = open_api(kubeconfig=kube_apiserver.admin_kubeconfig, namespace=kube_namespace)
    yield api
    api.close()


def maps(api: KubernetesApi) -> str:
    return f"/api/v1/namespaces/{api.namespace}/configmaps"


def config_map(name: str, **data: str) -> dict[str, object]:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data}


def test_an_object_is_made_read_changed_and_deleted(api: KubernetesApi) -> None:
    made = api.create(maps(api), config_map("one", a="1"))
    merged = api.merge(f"{maps(api)}/one", {"data": {"b": "2"}})
    applied = api.apply(f"{maps(api)}/one", config_map("one", c="3"), owner="etcd-dr-test")
    api.delete(f"{maps(api)}/one")

    assert made["metadata"]["uid"] == applied["metadata"]["uid"]
    assert merged["data"] == {"a": "1", "b": "2"}
    assert applied["data"] == {"a": "1", "b": "2", "c": "3"}
    with pytest.raises(ResourceMissing):
        api.get(f"{maps(api)}/one")


def test_who_writes_with_an_old_version_or_a_wrong_name_is_told(api: KubernetesApi) -> None:
    """Two writers never overwrite one another unseen: that is what claims and leases stand on."""
    made = api.create(maps(api), config_map("one"))
    api.merge(f"{maps(api)}/one", {"data": {"b": "2"}})

    with pytest.raises(ResourceConflict) as stale:
        api.replace(f"{maps(api)}/one", made)
    with pytest.raises(ResourceConflict) as twin:
        api.create(maps(api), config_map("one"))
    old_version = {"metadata": {"resourceVersion": made["metadata"]["resourceVersion"]}, "data": {"c": "3"}}
    with pytest.raises(ResourceConflict):
        api.merge(f"{maps(api)}/one", old_version)
    with pytest.raises(ResourceInvalid, match=r"metadata\.name"):
        api.create(maps(api), config_map("Not A Name"))

    assert stale.value.context["reason"] == "Conflict"
    assert twin.value.context["reason"] == "AlreadyExists"


def test_rights_that_are_missing_are_named(kube_apiserver: KubeApiserver, api: KubernetesApi) -> None:
    """A service account without a role gets an error of its own kind, and so does a token that is none."""
    account = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "nobody"}}
    api.create(f"/api/v1/namespaces/{api.namespace}/serviceaccounts", account)
    kubeconfig = kube_apiserver.service_account_kubeconfig(api.namespace, "nobody")
    nobody = open_api(kubeconfig=kubeconfig)
    kubeconfig.write_text(kubeconfig.read_text().replace("token: ", "token: x"))
    stranger = open_api(kubeconfig=kubeconfig)

    with pytest.raises(ApiDenied, match=r"cannot list resource .*configmaps"):
        nobody.get(maps(nobody))
    with pytest.raises(ApiDenied):
        stranger.get(maps(nobody))

    assert nobody.namespace == api.namespace


def test_a_watch_tells_what_happens_until_it_is_stopped_or_its_time_is_over(api: KubernetesApi) -> None:
    """A stop of the operator does not wait for the end of a watch."""
    since = api.get(maps(api))["metadata"]["resourceVersion"]
    api.create(maps(api), config_map("one"))
    api.delete(f"{maps(api)}/one")

    with api.watch(maps(api), since=since, seconds=3600) as watch, ThreadPoolExecutor() as reader:
        changes = (change for change in watch if change.kind != "BOOKMARK")
        told = [next(changes), next(changes)]
        rest = reader.submit(list, changes)
        watch.stop()
        assert rest.result() == []
    with api.watch(maps(api), since=told[-1].document["metadata"]["resourceVersion"], seconds=1) as watch:
        assert {change.kind for change in watch} <= {"BOOKMARK"}

    assert [(each.kind, each.document["metadata"]["name"]) for each in told] == [("ADDED", "one"), ("DELETED", "one")]


def test_a_server_that_hangs_or_is_gone_ends_each_call(fresh_kube_apiserver: Callable[[], KubeApiserver]) -> None:
    """A paused server is given up; one that comes back has lost the history of watches."""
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
