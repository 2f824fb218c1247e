"""The chart as a dependency of a parent chart."""

from __future__ import annotations

import shutil
from typing import Any

import pytest
import yaml

from real.helm_chart import CHART, KUBEADM, Chart, Manifest, manifests

pytestmark = pytest.mark.suite("integration")

VALUES = yaml.safe_load(KUBEADM.read_text(encoding="utf-8"))


def render_deployments(chart: Chart, dependency: dict[str, Any], parent_values: dict[str, Any]) -> list[Manifest]:
    """Render a parent chart with these fields in its dependency entry, and return the Deployments."""
    parent = chart.home / "platform"
    shutil.copytree(CHART, parent / "charts" / "etcd-dr")
    dependencies = [{"name": "etcd-dr", "version": ">=0.0.0-0", **dependency}]
    metadata = {"apiVersion": "v2", "name": "platform", "version": "1.0.0", "dependencies": dependencies}
    (parent / "Chart.yaml").write_text(yaml.safe_dump(metadata))
    (parent / "values.yaml").write_text(yaml.safe_dump(parent_values))

    result = chart.run("template", "platform", parent)

    assert result.returncode == 0, result.stderr
    return [manifest for manifest in manifests(result.stdout) if manifest["kind"] == "Deployment"]


@pytest.mark.parametrize("is_enabled", [True, False])
def test_condition_enables_the_chart(chart: Chart, is_enabled: bool) -> None:
    values = {"etcd-dr": VALUES | {"enabled": is_enabled}}

    deployments = render_deployments(chart, {"condition": "etcd-dr.enabled"}, values)

    assert bool(deployments) is is_enabled


@pytest.mark.parametrize("is_enabled", [True, False])
def test_tag_enables_the_chart_if_the_condition_is_not_set(chart: Chart, is_enabled: bool) -> None:
    values = {"etcd-dr": VALUES, "tags": {"backup": is_enabled}}

    deployments = render_deployments(chart, {"condition": "etcd-dr.enabled", "tags": ["backup"]}, values)

    assert bool(deployments) is is_enabled


@pytest.mark.parametrize(
    ("alias", "name"),
    [("backup", "platform-backup"), ("etcdBackup", "platform-etcdbackup"), ("etcd_backup", "platform-etcd-backup")],
)
def test_alias_gives_valid_object_names(chart: Chart, alias: str, name: str) -> None:
    values = {alias: VALUES | {"enabled": True}}

    [deployment] = render_deployments(chart, {"alias": alias, "condition": f"{alias}.enabled"}, values)

    assert deployment["metadata"]["name"] == name
    assert deployment["spec"]["selector"]["matchLabels"]["app.kubernetes.io/name"] == alias  # selectors are immutable


@pytest.mark.parametrize(
    "global_values",
    [{"domain": "example.com", "storage": {"class": "fast"}}, {"imageRegistry": None, "imagePullSecrets": None}],
    ids=["values of other charts", "null values"],
)
def test_global_values_are_accepted(chart: Chart, global_values: dict[str, Any]) -> None:
    assert render_deployments(chart, {}, {"etcd-dr": VALUES, "global": global_values})
