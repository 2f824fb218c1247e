"""A request that no operator watches has a default status that explains why it waits."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from etcd_dr.adapters.kubernetes.requests import KubernetesRequestApi
from etcd_dr.domain.operator.requests import snapshot_record_status
from fakes.catalog import snapshot
from real.chart_namespace import ChartNamespace, apply_chart_resources
from real.peers.kube_apiserver import KubeApiserver

pytestmark = pytest.mark.suite("kubernetes")


@pytest.fixture
def chart(
    kube_apiserver: KubeApiserver, kube_namespace: str, stock_program: Callable[[str], Path]
) -> Iterator[ChartNamespace]:
    chart = apply_chart_resources(kube_apiserver, kube_namespace, stock_program=stock_program)
    with closing(chart.admin), closing(chart.account):
        yield chart


@pytest.mark.parametrize(("kind", "plural"), [("EtcdSnapshot", "etcdsnapshots"), ("EtcdDrill", "etcddrills")])
def test_request_without_an_operator_is_pending_and_explains_why(chart: ChartNamespace, kind: str, plural: str) -> None:
    chart.create_request(kind, "elsewhere")

    status = chart.admin.get(chart.path(plural, "elsewhere"))["status"]

    [condition] = status["conditions"]
    assert status["phase"] == "Pending"
    assert condition["reason"] == "WaitingForOperator"
    assert "Pending" in chart.kubectl("get", plural)
    assert "namespace" in condition["message"]


def test_record_of_a_stored_snapshot_does_not_keep_the_default_status(chart: ChartNamespace) -> None:
    stored = snapshot("2026-08-20 03:00")
    requests = KubernetesRequestApi(chart.account, now=lambda: stored.taken_at, holder="test")

    requests.put_record("prod", str(stored.id), snapshot_record_status(stored, store="main"))

    [record] = chart.admin.get(chart.path("etcdsnapshots"))["items"]
    assert record["status"]["phase"] == "Completed"
    assert "WaitingForOperator" not in [condition["reason"] for condition in record["status"]["conditions"]]
