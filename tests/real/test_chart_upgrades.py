"""Checks the two protections of working pods: the Job before an upgrade, and the immutable ConfigMaps."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from real.helm_chart import (
    ALL_VALUES,
    CHART,
    HOST_CERTIFICATES,
    KUBEADM,
    PODS,
    Chart,
    Overrides,
    RenderedChart,
    config_sources,
    manifests,
)
from real.helm_cluster import HelmCluster
from real.kubeadm.machines import wait_for
from real.peers.kube_apiserver import KubeApiserver

pytestmark = pytest.mark.suite("integration")

CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
MASTER = "node-role.kubernetes.io/master"
LEASES = {"config.kubernetes": {}}
PVC = {"extraVolumes": [{"name": "a", "persistentVolumeClaim": {"claimName": "a"}}]}
SHAPES_THAT_STOP_AN_OLD_POD_FIRST = [
    pytest.param(HOST_CERTIFICATES, {"hostNetwork": True}, id="single replica with host network"),
    pytest.param(HOST_CERTIFICATES, PVC, id="single replica with a PVC"),
    pytest.param(PODS, {}, id="recovery volume"),
    pytest.param(HOST_CERTIFICATES, {"strategy": {"type": "Recreate"}}, id="Recreate"),
    pytest.param(HOST_CERTIFICATES, {"strategy": {"type": "RollingUpdate"}}, id="Kubernetes' default strategy"),
    pytest.param(HOST_CERTIFICATES, {**LEASES, "hostNetwork": True}, id="two replicas with host network"),
    pytest.param(HOST_CERTIFICATES, {**LEASES, "podAntiAffinityPreset": "required"}, id="required anti-affinity"),
]
SHAPES_THAT_START_A_NEW_POD_FIRST = [
    pytest.param(HOST_CERTIFICATES, {}, id="single replica"),
    pytest.param(HOST_CERTIFICATES, LEASES, id="two replicas"),
]


def hook_events(rendered: RenderedChart) -> list[str]:
    return rendered["Job"][0]["metadata"]["annotations"]["helm.sh/hook"].split(",")


@pytest.mark.parametrize(("values", "overrides"), SHAPES_THAT_STOP_AN_OLD_POD_FIRST + SHAPES_THAT_START_A_NEW_POD_FIRST)
def test_job_runs_before_a_helm_upgrade_and_fits_next_to_the_operator(
    chart: Chart, values: Path, overrides: Overrides
) -> None:
    rendered = chart.render(values, overrides, "--is-upgrade")

    pod = rendered.check_pod
    labels = rendered["Job"][0]["spec"]["template"]["metadata"]["labels"]
    assert hook_events(rendered) == ["pre-upgrade", "test"]
    assert [volume["name"] for volume in pod["volumes"]] == ["config"]
    assert "ports" not in pod["containers"][0]
    assert pod.get("affinity", {}).keys() <= {"nodeAffinity"}
    assert not rendered["Service"][0]["spec"]["selector"].items() <= labels.items()


@pytest.mark.parametrize(("values", "overrides"), SHAPES_THAT_STOP_AN_OLD_POD_FIRST)
def test_argo_cd_runs_the_job_if_the_rollout_stops_an_old_pod_first(
    chart: Chart, values: Path, overrides: Overrides
) -> None:
    assert hook_events(chart.render(values, overrides)) == ["pre-upgrade", "test"]


@pytest.mark.parametrize(("values", "overrides"), SHAPES_THAT_START_A_NEW_POD_FIRST)
def test_argo_cd_skips_the_job_if_the_rollout_keeps_the_old_pods(
    chart: Chart, values: Path, overrides: Overrides
) -> None:
    assert hook_events(chart.render(values, overrides)) == ["test"]


@pytest.mark.parametrize(("value", "events"), [(False, ["test"]), (None, ["pre-upgrade", "test"])])
def test_only_false_disables_the_check_before_an_upgrade(chart: Chart, value: bool | None, events: list[str]) -> None:
    """After `--reuse-values`, the value can be missing."""
    assert hook_events(chart.render(KUBEADM, {"checkBeforeUpgrade": value}, "--is-upgrade")) == events


def test_job_is_admitted_and_scheduled_like_the_operator(chart: Chart) -> None:
    overrides = {"hostNetwork": True, "serviceAccount": {"create": False, "name": "existing"}}

    rendered = chart.render(ALL_VALUES, overrides)

    fields = ["serviceAccountName", "imagePullSecrets", "priorityClassName", "securityContext", "hostNetwork"]
    for field in [*fields, "nodeSelector", "tolerations"]:
        assert rendered.check_pod[field] == rendered.pod[field]


def test_job_does_not_wait_for_objects_that_the_same_release_creates(chart: Chart) -> None:
    env = {"KEY": {"valueFrom": {"secretKeyRef": {"name": "aws", "key": "id"}}}}

    rendered = chart.render(KUBEADM, {"env": env, "envFrom": [{"configMapRef": {"name": "settings"}}]})

    [container] = rendered.check_pod["containers"]
    [variable] = [variable for variable in container["env"] if variable["name"] == "KEY"]
    assert variable["valueFrom"]["secretKeyRef"]["optional"] is True
    assert container["envFrom"] == [{"configMapRef": {"name": "settings", "optional": True}}]
    assert "serviceAccountName" not in rendered.check_pod
    assert rendered.container["envFrom"] == [{"configMapRef": {"name": "settings"}}]


@pytest.mark.suite("quick")
def test_another_configuration_is_mounted_from_another_config_map(chart: Chart) -> None:
    """The drill CronJob reads the ConfigMap that has the release's name."""
    before = chart.render(KUBEADM)
    after = chart.render(KUBEADM, {"config.log.level": "debug"})

    [shared] = [manifest for manifest in after["ConfigMap"] if manifest["metadata"]["name"] == "release-etcd-dr"]
    assert before.pod["volumes"][0] != after.pod["volumes"][0]
    assert shared["data"]["etcd-dr.yaml"] == after.mounted_config(after.pod)


@pytest.fixture
def cluster(
    fresh_kube_cluster: Callable[[], KubeApiserver], chart: Chart, stock_program: Callable[[str], Path]
) -> HelmCluster:
    """A cluster without nodes, in which no pod starts."""
    cluster = HelmCluster(fresh_kube_cluster(), chart, stock_program("kubectl"))
    if cluster.server.release < (1, 25):
        pytest.skip("the chart requires kube-apiserver 1.25 or later")
    cluster.server.make_namespace("etcd-dr")
    return cluster


def add_node(cluster: HelmCluster, name: str, *labels: str) -> None:
    node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": dict.fromkeys(labels, "")}}
    cluster.kubectl("create", "-f", "-", stdin=json.dumps(node))


@pytest.mark.suite("chart")
def test_upgrade_keeps_the_config_map_of_old_pods_and_selects_the_master_label_only_if_needed(
    cluster: HelmCluster,
) -> None:
    """The API server warns about the deprecated label."""
    release = ("etcd-dr", CHART, "--values", KUBEADM)
    changed = (*release, "--set=config.log.level=debug")
    add_node(cluster, "cp1", CONTROL_PLANE)
    add_node(cluster, "cp2", CONTROL_PLANE, MASTER)
    add_node(cluster, "worker")
    install = cluster.try_helm("install", *release)
    hooks = cluster.kubectl("create", "--dry-run=server", "-f", "-", stdin=cluster.helm("get", "hooks", "etcd-dr"))
    wait_for("the ReplicaSet", lambda: bool(cluster.get("replicasets")["items"]), seconds=120)
    [old_set] = cluster.get("replicasets")["items"]
    name = config_sources(old_set["spec"]["template"]["spec"])[0]["configMap"]["name"]
    data = cluster.get("configmap", name)["data"]

    upgrade = cluster.try_helm("upgrade", *changed, "--no-hooks")

    assert install.returncode == upgrade.returncode == 0, install.stderr + upgrade.stderr
    assert "pod/etcd-dr-test" in hooks.stdout
    assert MASTER not in install.stderr + hooks.stderr + upgrade.stderr
    assert cluster.get("configmap", name)["data"] == data

    cluster.kubectl("delete", "--namespace=etcd-dr", "replicaset", old_set["metadata"]["name"])
    cluster.helm("upgrade", *changed)

    [job] = [manifest for manifest in manifests(cluster.helm("get", "hooks", "etcd-dr")) if manifest["kind"] == "Job"]
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "test", "this upgrade replaces no pod"
    assert name not in [config_map["metadata"]["name"] for config_map in cluster.get("configmaps")["items"]]

    add_node(cluster, "cp3", MASTER)
    upgrade = cluster.try_helm("upgrade", *changed, "--no-hooks")

    affinity = cluster.get("deployment", "etcd-dr")["spec"]["template"]["spec"]["affinity"]
    terms = affinity["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"]
    assert {"matchExpressions": [{"key": MASTER, "operator": "Exists"}]} in terms
    assert MASTER in upgrade.stderr, "this test must be able to see the warning"
