"""Permissions, upgrades and removal of a release, on a real API server with its controllers."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
from collections.abc import Callable
from copy import deepcopy
from pathlib import Path

import pytest
import yaml

from etcd_dr.adapters.kubernetes.leases import KubernetesLeases
from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.domain.operator.leadership import LeaseRecord
from real.helm_chart import CHART, KUBEADM, PODS, PROJECT, RELEASED_VALUES, Chart
from real.helm_cluster import HelmCluster
from real.kubeadm.machines import wait_for
from real.peers.kube_apiserver import KubeApiserver

pytestmark = pytest.mark.suite("chart")

APPROVE = ("patch", "etcdrecoveries.etcd-dr.io")


@pytest.fixture
def cluster(
    fresh_kube_cluster: Callable[[], KubeApiserver], chart: Chart, stock_program: Callable[[str], Path]
) -> HelmCluster:
    cluster = HelmCluster(fresh_kube_cluster(), chart, stock_program("kubectl"))
    for namespace in ("etcd-dr", "apisix"):
        cluster.server.make_namespace(namespace)
    return cluster


@pytest.fixture
def release(tmp_path: Path) -> tuple[str | Path, ...]:
    """Return the arguments of `helm install` for a copy of the chart that also installs on Kubernetes 1.20."""
    copy = shutil.copytree(CHART, tmp_path / "etcd-dr")
    metadata = yaml.safe_load((copy / "Chart.yaml").read_text())
    del metadata["kubeVersion"]
    (copy / "Chart.yaml").write_text(yaml.safe_dump(metadata))
    flags = ("--server-side=false", "--disable-openapi-validation", "--set=podDisruptionBudget.enabled=false")
    return ("etcd-dr", copy, *flags)


def is_allowed(cluster: HelmCluster, user: str, *request: str) -> bool:
    command = [
        cluster.kubectl_path,
        f"--kubeconfig={cluster.server.admin_kubeconfig}",
        "--namespace=etcd-dr",
        f"--as={user}",
    ]
    result = subprocess.run([*command, "auth", "can-i", *request], capture_output=True, text=True, check=False)
    assert result.stdout.startswith(("yes", "no")), result.stderr
    return result.returncode == 0


def test_named_approvers_replace_the_admin_role(cluster: HelmCluster, release: tuple[str | Path, ...]) -> None:
    for role in ("admin", "edit"):
        cluster.kubectl("-n", "etcd-dr", "create", "rolebinding", role, f"--clusterrole={role}", f"--user={role}-user")
    approvers = '[{"kind": "User", "name": "alice"}, {"kind": "ServiceAccount", "name": "bot", "namespace": "ci"}]'

    cluster.helm("install", *release, "--values", PODS)

    wait_for("the aggregated permission", lambda: is_allowed(cluster, "admin-user", *APPROVE), seconds=120)
    assert not is_allowed(cluster, "edit-user", *APPROVE)
    assert not is_allowed(cluster, "alice", *APPROVE)

    cluster.helm("upgrade", *release, "--reuse-values", f"--set-json=recovery.approvers={approvers}")

    wait_for("the revoked permission", lambda: not is_allowed(cluster, "admin-user", *APPROVE), seconds=120)
    assert is_allowed(cluster, "alice", *APPROVE)
    assert is_allowed(cluster, "system:serviceaccount:ci:bot", *APPROVE)
    assert not is_allowed(cluster, "alice", *APPROVE, "--namespace=apisix")
    assert not is_allowed(cluster, "system:serviceaccount:etcd-dr:etcd-dr", *APPROVE)
    # docs/security.md warns that `edit` can still act as the operator.
    assert is_allowed(cluster, "edit-user", "impersonate", "serviceaccounts/etcd-dr")


def test_monitoring_objects_are_skipped_in_a_cluster_without_their_crds(
    cluster: HelmCluster, release: tuple[str | Path, ...]
) -> None:
    notes = cluster.helm("install", *release, "--values", KUBEADM)

    assert "apiVersion: monitoring.coreos.com" not in cluster.helm("get", "manifest", "etcd-dr")
    assert "No alerts are installed" in notes
    assert "No ServiceMonitor is installed" in notes


def test_upgrade_reuses_the_values_of_an_older_chart(cluster: HelmCluster, release: tuple[str | Path, ...]) -> None:
    """`--reuse-values` also reuses the defaults of the installed chart, including those with former names."""
    values_file = Path(release[1]) / "values.yaml"
    older_defaults = deepcopy(RELEASED_VALUES["default values"]["values"])
    del older_defaults["recovery"]["approvers"]
    values_file.write_text(yaml.safe_dump(older_defaults))
    cluster.helm("install", *release, "--values", PODS, "--set=page.port=81")
    shutil.copy(CHART / "values.yaml", values_file)

    cluster.helm("upgrade", *release, "--reuse-values")

    labels = cluster.get("clusterrole", "etcd-dr-etcd-dr-approve")["metadata"]["labels"]
    assert labels["rbac.authorization.k8s.io/aggregate-to-admin"] == "true"

    notes = cluster.helm("upgrade", *release, "--reuse-values", "--set=setUserAndGroup=false", "--no-hooks")
    conflict = cluster.try_helm("upgrade", *release, "--reuse-values", "--set=statusPage.port=82", "--no-hooks")

    assert "runAsUser" not in cluster.get("deployment", "etcd-dr")["spec"]["template"]["spec"]["securityContext"]
    assert "setUserAndGroup overrides its former name fixedUser" in notes
    assert "page is the former name of statusPage" in conflict.stderr


def test_documented_commands_delete_everything_that_uninstall_leaves(
    cluster: HelmCluster, release: tuple[str | Path, ...]
) -> None:
    for secret in ("etcd-client", "etcd-dr-store"):
        cluster.kubectl("-n", "etcd-dr", "create", "secret", "generic", secret)
    cluster.helm("install", *release, "--values", PODS, "--set=signing.create=true")
    create_lease(cluster)
    list_custom_resources(cluster)
    page = (PROJECT / "docs" / "how-to" / "uninstall.md").read_text(encoding="utf-8")
    section = page.partition("## Uninstall a Helm release")[2].partition("\n## ")[0]

    cluster.helm("uninstall", "etcd-dr")
    for command in re.findall(r"^ +kubectl (.*)$", section, re.MULTILINE):
        cluster.kubectl(*shlex.split(command.replace("kube-system", "etcd-dr")))

    wait_for("the removal of all objects", lambda: not remaining_objects(cluster), seconds=120)


def create_lease(cluster: HelmCluster) -> None:
    """Create the Lease of a cluster in the same way as the operator."""
    api = open_api(kubeconfig=cluster.server.admin_kubeconfig, namespace="etcd-dr")
    try:
        KubernetesLeases(api, group="etcd-dr", clusters=["apisix"], seconds=60).put(LeaseRecord("apisix"))
    finally:
        api.close()


def list_custom_resources(cluster: HelmCluster) -> None:
    """List the custom resources, as the operator does, so that the API server initializes their watch caches.

    Otherwise, a CRD's finalizer can fail with "storage is (re)initializing", and the deletion stalls for minutes.
    """
    cluster.kubectl("wait", "--for=condition=Established", "crd", "--all", "--timeout=120s")
    # A paginated request would bypass the cache instead of waiting for it.
    cluster.kubectl("get", "etcdsnapshots,etcddrills,etcdrecoveries", "--all-namespaces", "--chunk-size=0")


def remaining_objects(cluster: HelmCluster) -> list[str]:
    kinds = "all,secrets,configmaps,serviceaccounts,leases,pvc,roles,rolebindings,networkpolicies,crds,clusterroles"
    names = cluster.kubectl("-n", "etcd-dr", "get", kinds, "-o", "name").stdout.split()
    return [name for name in names if "etcd" in name]
