"""Installs the chart on a real API server, both as a Helm release and as plain manifests."""

from __future__ import annotations

import base64
import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from etcd_dr.adapters.signing_key import parse_signing_key
from real.helm_chart import CHART, HOST_CERTIFICATES, KUBEADM, RECOMMENDED, TALOS, Chart, manifests
from real.helm_cluster import HelmCluster
from real.kubeadm.machines import wait_for
from real.peers.kube_apiserver import KubeApiserver
from tools.chart_renderings import renderings

pytestmark = pytest.mark.suite("chart")

CRDS = ("etcdsnapshots.etcd-dr.io", "etcddrills.etcd-dr.io")


@pytest.fixture
def any_version_cluster(
    fresh_kube_apiserver: Callable[[], KubeApiserver], chart: Chart, stock_program: Callable[[str], Path]
) -> HelmCluster:
    return HelmCluster(fresh_kube_apiserver(), chart, stock_program("kubectl"))


@pytest.fixture
def cluster(any_version_cluster: HelmCluster) -> HelmCluster:
    if any_version_cluster.server.release < (1, 25):
        pytest.skip("the chart requires kube-apiserver 1.25 or later")
    any_version_cluster.kubectl("create", "namespace", "etcd-dr")
    any_version_cluster.kubectl(
        "label", "namespace", "etcd-dr", "kube-system", "pod-security.kubernetes.io/warn=restricted"
    )
    return any_version_cluster


def test_signing_keys_survive_upgrades_and_reinstallation(any_version_cluster: HelmCluster, tmp_path: Path) -> None:
    # Lower the required Kubernetes version, because Secrets behave the same on older servers.
    chart_file = shutil.copytree(CHART, tmp_path / "etcd-dr") / "Chart.yaml"
    chart_file.write_text(
        re.sub(r"^kubeVersion: .*$", 'kubeVersion: ">=1.19.0-0"', chart_file.read_text(), flags=re.MULTILINE)
    )
    cluster = {"name": "prod", "store": "backups", "etcd": {"endpoints": ["http://10.0.0.1:2379"]}}
    store = {"name": "backups", "s3": {"bucket": "backups"}}
    values = tmp_path / "values.yaml"
    config = {"clusters": [cluster], "stores": [store], "encryption": {"enabled": False}}
    values.write_text(yaml.safe_dump({"config": config, "signing": {"create": True}}))
    # Older servers cannot create the Service with server-side apply.
    release = ("etcd-dr", chart_file.parent, "--values", values, "--server-side=false")

    notes = any_version_cluster.helm("install", *release, "--create-namespace")
    original_key = any_version_cluster.get("secret", "etcd-dr-signing")["data"]["signing.key"]
    any_version_cluster.helm(
        "upgrade", *release, "--set", "signing.nodes={cp1,cp2}", "--no-hooks"
    )  # no kubelet runs the hook
    upgraded_keys = any_version_cluster.get("secret", "etcd-dr-signing")["data"]
    any_version_cluster.helm("uninstall", "etcd-dr")
    any_version_cluster.helm("install", *release)

    assert parse_signing_key(base64.b64decode(original_key), subject="").public_key.startswith("ssh-ed25519 ")
    assert "etcd-dr config keygen -y /dev/stdin" in notes
    assert upgraded_keys.keys() == {"signing.key", "cp1", "cp2"}
    assert len(set(upgraded_keys.values())) == 3
    assert upgraded_keys["signing.key"] == original_key
    assert any_version_cluster.get("secret", "etcd-dr-signing")["data"] == upgraded_keys


def test_release_can_be_installed_upgraded_and_uninstalled(cluster: HelmCluster) -> None:
    release = ("etcd-dr", CHART, "--values", TALOS, "--set", "talos.serviceAccount=false")

    cluster.helm("install", *release, "--set", "podDisruptionBudget.enabled=true")
    kinds = {manifest["kind"] for manifest in cluster.get("all,pdb,networkpolicy,role,rolebinding")["items"]}
    assert {"Deployment", "Service", "PodDisruptionBudget", "NetworkPolicy", "Role", "RoleBinding"} <= kinds
    assert cluster.get("deployment", "etcd-dr")["spec"]["replicas"] == 2

    cluster.helm("upgrade", *release, "--set", "replicas=1", "--no-hooks")  # no kubelet runs the hook
    assert cluster.get("deployment", "etcd-dr")["spec"]["replicas"] == 1

    cluster.helm("uninstall", "etcd-dr")
    assert cluster.get("deployments,pdb,networkpolicy,role")["items"] == []
    assert len(cluster.get("crd", *CRDS)["items"]) == 2


def test_later_releases_reuse_the_crds_of_the_first_release(cluster: HelmCluster) -> None:
    """The first release still owns the CRDs after it is uninstalled, so Helm would reject another owner."""
    values = (CHART, "--values", KUBEADM)
    cluster.helm("install", "one", *values)

    assert "belong to release one in etcd-dr" in cluster.helm("install", "two", *values)
    assert "already existed" not in cluster.helm("upgrade", "one", *values)
    cluster.helm("uninstall", "one")
    cluster.helm("upgrade", "two", *values)
    cluster.helm("install", "three", *values)
    assert len(cluster.get("crd", *CRDS)["items"]) == 2


def test_plain_manifests_are_accepted(cluster: HelmCluster) -> None:
    """Third-party kinds are skipped. Only a hostPath volume violates the "restricted" Pod Security Standard."""
    cluster.kubectl("create", "namespace", "apisix")
    for rendering in renderings():
        all_manifests = manifests(rendering.manifest.read_text(encoding="utf-8"))
        built_in = [
            manifest
            for manifest in all_manifests
            if not manifest["apiVersion"].startswith(("monitoring.coreos.com", "talos.dev"))
        ]
        assert built_in

        result = cluster.kubectl(
            "apply", "--server-side", "--dry-run=server", "-f", "-", stdin=yaml.safe_dump_all(built_in)
        )

        warnings = [line for line in result.stderr.splitlines() if line.startswith("Warning")]
        # A manifest that is rendered without a cluster must also select nodes that have only this deprecated label.
        warnings = [line for line in warnings if "node-role.kubernetes.io/master" not in line]
        assert len(warnings) == (1 if rendering.values in (HOST_CERTIFICATES, RECOMMENDED) else 0), result.stderr
        assert all("restricted volume types" in line for line in warnings), result.stderr


def test_manually_applied_crds_are_kept_and_accept_the_artifact_hub_examples(cluster: HelmCluster) -> None:
    """docs/how-to/use-custom-resources.md describes how to apply the CRDs manually."""
    annotations = yaml.safe_load((CHART / "Chart.yaml").read_text(encoding="utf-8"))["annotations"]
    examples = yaml.safe_dump_all(yaml.safe_load(annotations["artifacthub.io/crdsExamples"]))
    cluster.kubectl("apply", "-f", CHART / "files" / "crds")

    assert "are not managed by Helm" in cluster.helm("install", "one", CHART, "--values", KUBEADM)
    list_resources = ("api-resources", "-o", "name")  # API discovery lags behind the creation of a CRD.
    wait_for("the CRDs", lambda: set(CRDS) <= set(cluster.kubectl(*list_resources).stdout.split()), seconds=60)
    cluster.kubectl("create", "-n", "etcd-dr", "--dry-run=server", "-f", "-", stdin=examples)


def test_default_disruption_budget_needs_two_nodes_for_the_operator(cluster: HelmCluster) -> None:
    def add_node(name: str, role: str, *taint_keys: str) -> None:
        metadata = {"name": name, "labels": {f"node-role.kubernetes.io/{role}": "", "name": name}}
        taints = [{"key": key, "effect": "NoSchedule"} for key in taint_keys]
        node = {"apiVersion": "v1", "kind": "Node", "metadata": metadata, "spec": {"taints": taints}}
        cluster.kubectl("create", "-f", "-", stdin=yaml.safe_dump(node))

    def has_budget(*flags: str) -> bool:
        release = (CHART, "-f", HOST_CERTIFICATES, "--set-json=config.kubernetes={}")
        output = cluster.helm("template", *release, *flags, "--dry-run=server")
        return "kind: PodDisruptionBudget" in output

    add_node("cp1", "control-plane", "node-role.kubernetes.io/control-plane")
    add_node("worker", "worker")
    add_node("reserved", "control-plane", "example.com/reserved")
    assert not has_budget()
    assert not has_budget("--set=replicas=2")
    assert has_budget("--set=podDisruptionBudget.enabled=true")
    assert has_budget('--set-json=tolerations=[{"key": "example.com/reserved"}]')

    add_node("cp2", "control-plane", "node-role.kubernetes.io/control-plane", "node.kubernetes.io/unschedulable")
    assert has_budget()
    assert not has_budget("--set=nodeSelector.name=cp1")
    assert not has_budget("--set=podDisruptionBudget.enabled=false")


def test_mounts_the_certificates_that_the_kubeadm_configuration_names(cluster: HelmCluster) -> None:
    def extra_mounts(configuration: str) -> list[str]:
        data = {"ClusterConfiguration": configuration}
        config_map = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kubeadm-config"}, "data": data}
        cluster.kubectl("apply", "-n", "kube-system", "-f", "-", stdin=yaml.safe_dump(config_map))
        output = cluster.helm(
            "template", CHART, "-f", RECOMMENDED, "--set-json=config.kubernetes={}", "--dry-run=server"
        )
        return re.findall(r'mountPath: "/host(/.*)"', output)

    assert extra_mounts("{certificatesDir: /etc/kubernetes/pki, etcd: {local: {}}}") == []
    assert extra_mounts("certificatesDir: /var/lib/minikube/certs") == ["/var/lib/minikube/certs"]
    assert extra_mounts("etcd: {external: {caFile: /etc/ssl/etcd/ssl/ca.pem}}") == ["/etc/ssl/etcd/ssl"]
    assert extra_mounts("etcd: {external: {caFile: /etc/kubernetes/pki/ca.pem, keyFile: /srv/tls/a}}") == ["/srv/tls"]
    assert extra_mounts("[invalid") == []
