"""The cluster's Prometheus selects the chart's alerts, and no alert links to an address that the user has not chosen."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from real.helm_chart import CHART, KUBEADM, PROJECT, RECOMMENDED, RELEASED_VALUES, Chart, manifests
from real.helm_cluster import HelmCluster
from real.kubeadm.machines import wait_for
from real.peers.kube_apiserver import KubeApiserver

pytestmark = pytest.mark.suite("chart")

GROUP = "monitoring.coreos.com"
KINDS = {"Prometheus": "prometheuses", "PrometheusRule": "prometheusrules", "ServiceMonitor": "servicemonitors"}
RELEASE = ("etcd-dr", CHART, "--values", RECOMMENDED, "--set-json=config.kubernetes={}", "--dry-run=server")
ENABLED = "--set=metrics.serviceMonitor.enabled=true,metrics.prometheusRule.enabled=true"
FORMER_URL = RELEASED_VALUES["default values"]["values"]["metrics"]["prometheusRule"]["runbookUrl"]


@pytest.fixture(scope="module")
def crds_installed(kube_apiserver: KubeApiserver) -> KubeApiserver:
    from kubernetes.client import ApiextensionsV1Api  # noqa: PLC0415 - slow import

    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    with kube_apiserver.client() as api:
        for kind, plural in KINDS.items():
            spec = {"group": GROUP, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}}
            definition = {"metadata": {"name": f"{plural}.{GROUP}"}, "spec": {**spec, "versions": versions}}
            ApiextensionsV1Api(api).create_custom_resource_definition(definition)
    return kube_apiserver


@pytest.fixture
def cluster(crds_installed: KubeApiserver, chart: Chart, stock_program: Callable[[str], Path]) -> HelmCluster:
    cluster = HelmCluster(crds_installed, chart, stock_program("kubectl"))
    list_kinds = ("api-resources", f"--api-group={GROUP}", "-o", "name")
    wait_for("the CRDs", lambda: len(cluster.kubectl(*list_kinds).stdout.split()) == len(KINDS), seconds=60)
    cluster.kubectl("delete", "prometheuses", "--all")
    return cluster


def selects(selector: dict[str, Any], *, namespaces: dict[str, Any] | None = None) -> dict[str, Any]:
    """Return the spec of a Prometheus. Like that of kube-prometheus-stack, it selects all namespaces by default."""
    fields = {"Selector": selector, "NamespaceSelector": namespaces or {}}
    return {kind + field: value for kind in ("rule", "serviceMonitor") for field, value in fields.items()}


STACK = selects({"matchLabels": {"release": "stack"}})


@pytest.mark.parametrize(
    ("specs", "label", "has_note"),
    [
        pytest.param([STACK], "stack", False, id="kube-prometheus-stack"),
        pytest.param([STACK, {}], "stack", False, id="another Prometheus selects nothing"),
        pytest.param([STACK, selects({})], None, False, id="another Prometheus selects everything"),
        pytest.param([STACK, selects({"matchLabels": {"release": "other"}})], None, True, id="two candidates"),
        pytest.param([selects({}, namespaces={"matchLabels": {"a": "b"}})], None, True, id="some namespaces"),
        pytest.param([], None, True, id="no Prometheus"),
    ],
)
def test_resources_have_the_labels_that_prometheus_selects_or_the_notes_ask_for_them(
    cluster: HelmCluster, specs: list[dict[str, Any]], label: str | None, has_note: bool
) -> None:
    for number, spec in enumerate(specs):
        resource = {"apiVersion": f"{GROUP}/v1", "kind": "Prometheus", "metadata": {"name": f"p{number}"}, "spec": spec}
        cluster.kubectl("create", "-f", "-", stdin=json.dumps(resource))

    release = json.loads(cluster.helm("install", *RELEASE, ENABLED, "-o", "json"))

    resources = [manifest for manifest in manifests(release["manifest"]) if manifest["kind"] in KINDS]
    assert [resource["metadata"]["labels"].get("release") for resource in resources] == [label, label]
    assert ("alerts might not fire" in release["info"]["notes"]) is has_note


@pytest.mark.suite("integration")
@pytest.mark.parametrize("url", ["", FORMER_URL], ids=["default", "default that --reuse-values keeps"])
def test_nothing_links_to_the_repository(chart: Chart, url: str) -> None:
    overrides = {"metrics.prometheusRule.runbookUrl": url, "grafana.dashboards.enabled": True}

    rendered = json.dumps(chart.render(KUBEADM, overrides))

    assert "runbook_command" in rendered
    assert "runbook_url" not in rendered
    assert "github.com" not in rendered + (CHART / "Chart.yaml").read_text()


def test_alerts_link_to_the_users_copy_of_the_runbooks(chart: Chart) -> None:
    rendered = chart.render(KUBEADM, {"metrics.prometheusRule.runbookUrl": "https://example.com/docs/runbooks/"})

    groups = rendered["PrometheusRule"][0]["spec"]["groups"]
    for url in {rule["annotations"]["runbook_url"] for group in groups for rule in group["rules"]}:
        assert (PROJECT / url.removeprefix("https://example.com/")).is_file()
