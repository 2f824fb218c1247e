"""Tests the chart's CRDs and RBAC rules on a real API server."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import product
from pathlib import Path

import pytest

from etcd_dr.errors import ApiDenied, ResourceInvalid
from real.chart_namespace import ChartNamespace, apply_chart_resources
from real.helm_chart import OPERATOR_PERMISSIONS
from real.peers.kube_apiserver import KubeApiserver

pytestmark = pytest.mark.suite("kubernetes")


@pytest.fixture(scope="module")
def chart(kube_apiserver: KubeApiserver, stock_program: Callable[[str], Path]) -> Iterator[ChartNamespace]:
    chart = apply_chart_resources(
        kube_apiserver, kube_apiserver.make_namespace("resources"), stock_program=stock_program
    )
    with closing(chart.admin), closing(chart.account):
        yield chart


def granted(chart: ChartNamespace, namespace: str) -> set[tuple[str, ...]]:
    """Return the service account's permissions in a namespace as (group, resource, verb)."""
    review = {
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectRulesReview",
        "spec": {"namespace": namespace},
    }
    rules = chart.account.create("/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", review)["status"][
        "resourceRules"
    ]
    return {permission for rule in rules for permission in product(rule["apiGroups"], rule["resources"], rule["verbs"])}


def test_service_account_has_only_the_required_permissions(chart: ChartNamespace) -> None:
    """In other namespaces, it has only the permissions of every authenticated user."""
    own = granted(chart, chart.namespace)
    elsewhere = granted(chart, "kube-system")

    assert sorted(own - elsewhere) == sorted(OPERATOR_PERMISSIONS)
    assert not {permission for permission in elsewhere if permission[0] in ("", "etcd-dr.io", "coordination.k8s.io")}


def test_service_account_cannot_read_secrets_or_other_namespaces(chart: ChartNamespace) -> None:
    """This limits the damage from a compromised pod."""
    for path in (
        f"/api/v1/namespaces/{chart.namespace}/secrets",
        "/apis/etcd-dr.io/v1alpha1/etcdsnapshots",
        "/apis/etcd-dr.io/v1alpha1/namespaces/default/etcdsnapshots",
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
    ):
        with pytest.raises(ApiDenied):
            chart.account.get(path)


def test_namespace_editors_can_create_requests_but_not_set_their_status(chart: ChartNamespace) -> None:
    edit, view = (
        chart.admin.get(f"/apis/rbac.authorization.k8s.io/v1/clusterroles/{chart.namespace}-dr-etcd-dr-{role}")["rules"]
        for role in ("edit", "view")
    )

    assert edit == [
        {"apiGroups": ["etcd-dr.io"], "resources": ["etcdsnapshots", "etcddrills"], "verbs": ["create", "delete"]}
    ]
    assert view[0]["verbs"] == ["get", "list", "watch"]


def test_invalid_spec_is_rejected_with_the_field_name(chart: ChartNamespace) -> None:
    invalid_fields = [
        ("cluster", ""),
        ("cluster", "../other"),
        ("pin", "yes"),
        ("note", "x" * 201),
        ("ttlSecondsAfterFinished", -1),
    ]
    for field, value in invalid_fields:
        with pytest.raises(ResourceInvalid, match=rf"spec\.{field}"):
            chart.create_request("EtcdSnapshot", "bad", **{field: value})


def test_spec_is_immutable(chart: ChartNamespace) -> None:
    """Older servers accept the change, but the operator does not read the spec again."""
    if chart.server.release < (1, 25):
        pytest.skip("CEL validation rules require Kubernetes 1.25")
    chart.create_request("EtcdDrill", "firm")

    with pytest.raises(ResourceInvalid, match="spec is immutable"):
        chart.admin.merge(chart.path("etcddrills", "firm"), {"spec": {"snapshot": "fresh"}})


def test_only_the_operator_sets_the_status_that_kubectl_shows(chart: ChartNamespace) -> None:
    """The status is a subresource, so the server drops it from a create request."""
    status = {"phase": "Completed", "revision": 4711, "size": "12.5 MiB", "proven": "consistent", "store": "main"}
    status |= {"snapshotID": "20260820T030000Z-9f2c41d07b6a", "takenAt": "2026-08-20T03:00:00Z"}
    body = {"apiVersion": "etcd-dr.io/v1alpha1", "kind": "EtcdSnapshot", "metadata": {"name": "now"}, "status": status}
    created = chart.admin.create(chart.path("etcdsnapshots"), body | {"spec": {"cluster": "prod", "unknown": 1}})
    assert created["status"].keys() == {"phase", "conditions"}
    assert created["status"]["phase"] == "Pending"
    assert created["spec"] == {"cluster": "prod", "pin": False}

    chart.account.merge(chart.path("etcdsnapshots", "now") + "/status", {"status": status})

    header, line = chart.kubectl("get", "esnap").splitlines()
    assert " ".join(header.split()) == "NAME CLUSTER PHASE REVISION SIZE VERIFIED STORE TAKEN WARNING AGE"
    assert line.split()[:8] == ["now", "prod", "Completed", "4711", "12.5", "MiB", "consistent", "main"]
    assert status["snapshotID"] in chart.kubectl("get", "etcd-dr", "-o", "wide")
