"""The chart's definitions and rights on a real API server."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from itertools import product
from pathlib import Path

import pytest

from etcd_dr.errors import ApiDenied, ResourceInvalid
from real.chart_rig import RIGHTS
from real.kube_site import KubeSite, make_site
from real.peers.kube_apiserver import KubeApiserver


@pytest.fixture(scope="module")
def site(kube_apiserver: KubeApiserver, stock_program: Callable[[str], Path]) -> Iterator[KubeSite]:
    site = make_site(kube_apiserver, kube_apiserver.make_namespace("resources"), stock_program=stock_program)
    with closing(site.admin), closing(site.account):
        yield site


def granted(site: KubeSite, namespace: str) -> set[tuple[str, ...]]:
    """Return what the account may do there, as (group, resource, verb)."""
    review = {
        "apiVersion": "authorization.k8s.io/v1",
        "kind": "SelfSubjectRulesReview",
        "spec": {"namespace": namespace},
    }
    rules = site.account.create("/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", review)["status"][
        "resourceRules"
    ]
    return {right for rule in rules for right in product(rule["apiGroups"], rule["resources"], rule["verbs"])}


def test_the_account_may_do_what_the_operator_needs_and_nothing_else(site: KubeSite) -> None:
    """Its rules in its own namespace are those that the chart is to give, and elsewhere it has none but everybody's."""
    own = granted(site, site.namespace)
    elsewhere = granted(site, "kube-system")

    assert sorted(own - elsewhere) == sorted(RIGHTS)
    assert not {right for right in elsewhere if right[0] in ("", "etcd-dr.io", "coordination.k8s.io")}


def test_the_account_sees_no_secret_and_no_other_namespace(site: KubeSite) -> None:
    """What would let a stolen pod go further is refused by the server itself."""
    for path in (
        f"/api/v1/namespaces/{site.namespace}/secrets",
        "/apis/etcd-dr.io/v1alpha1/etcdsnapshots",
        "/apis/etcd-dr.io/v1alpha1/namespaces/default/etcdsnapshots",
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
    ):
        with pytest.raises(ApiDenied):
            site.account.get(path)


def test_people_who_edit_a_namespace_may_make_requests_and_not_their_status(site: KubeSite) -> None:
    """The aggregated roles carry the two kinds, and the status stays the operator's."""
    edit, view = (
        site.admin.get(f"/apis/rbac.authorization.k8s.io/v1/clusterroles/{site.namespace}-dr-etcd-dr-{role}")["rules"]
        for role in ("edit", "view")
    )

    assert edit == [
        {"apiGroups": ["etcd-dr.io"], "resources": ["etcdsnapshots", "etcddrills"], "verbs": ["create", "delete"]}
    ]
    assert view[0]["verbs"] == ["get", "list", "watch"]


def test_what_makes_no_sense_is_refused_with_its_field(site: KubeSite) -> None:
    wrong = [
        ("cluster", ""),
        ("cluster", "../other"),
        ("pin", "yes"),
        ("note", "x" * 201),
        ("ttlSecondsAfterFinished", -1),
    ]
    for field, value in wrong:
        with pytest.raises(ResourceInvalid, match=rf"spec\.{field}"):
            site.request("EtcdSnapshot", "bad", **{field: value})


def test_a_wish_cannot_be_changed_afterwards(site: KubeSite) -> None:
    """The spec is immutable where the server knows CEL (1.25 and later); before that the operator never looks again."""
    if site.server.release < (1, 25):
        pytest.skip("this API server knows no validation rules: they came with Kubernetes 1.25")
    site.request("EtcdDrill", "firm")

    with pytest.raises(ResourceInvalid, match="cannot be changed"):
        site.admin.merge(site.path("etcddrills", "firm"), {"spec": {"snapshot": "fresh"}})


def test_status_is_the_operators_and_kubectl_shows_it_by_short_name_and_category(site: KubeSite) -> None:
    """What a person writes into the status is dropped: it is a subresource."""
    status = {"phase": "Completed", "revision": 4711, "size": "12.5 MiB", "proven": "consistent", "store": "main"}
    status |= {"snapshotID": "20260820T030000Z-9f2c41d07b6a", "takenAt": "2026-08-20T03:00:00Z"}
    body = {"apiVersion": "etcd-dr.io/v1alpha1", "kind": "EtcdSnapshot", "metadata": {"name": "now"}, "status": status}
    made = site.admin.create(site.path("etcdsnapshots"), body | {"spec": {"cluster": "prod", "unknown": 1}})
    assert (made["status"].keys(), made["status"]["phase"]) == ({"phase", "conditions"}, "Pending")
    assert made["spec"] == {"cluster": "prod", "pin": False}

    site.account.merge(site.path("etcdsnapshots", "now") + "/status", {"status": status})

    header, line = site.kubectl("get", "esnap").splitlines()
    assert " ".join(header.split()) == "NAME CLUSTER PHASE REVISION SIZE PROVEN STORE TAKEN CAUTION AGE"
    assert line.split()[:8] == ["now", "prod", "Completed", "4711", "12.5", "MiB", "consistent", "main"]
    assert status["snapshotID"] in site.kubectl("get", "etcd-dr", "-o", "wide")
