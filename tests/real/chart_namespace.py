"""Applies the chart's CRDs, RBAC rules and service account to a real API server."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.login import open_api
from etcd_dr.errors import KubernetesError
from fakes.polling import eventually
from real.helm_chart import CHART, KUBEADM
from real.peers.kube_apiserver import KubeApiserver
from real.programs import run_checked

RELEASE = "dr"
ACCOUNT = "dr-etcd-dr"
_TEMPLATES = ("crds.yaml", "rbac.yaml", "serviceaccount.yaml")
_TIMEOUT_SECONDS = 60


@dataclass(frozen=True, slots=True)
class ChartNamespace:
    """A namespace with the chart's resources. The caller closes the `admin` and `account` clients."""

    server: KubeApiserver
    namespace: str
    kubectl_program: Path
    kubeconfig: Path
    admin: KubernetesApi
    account: KubernetesApi

    def path(self, plural: str, name: str = "") -> str:
        """Return the API path of an etcd-dr collection or object."""
        collection = f"/apis/etcd-dr.io/v1alpha1/namespaces/{self.namespace}/{plural}"
        return f"{collection}/{name}" if name else collection

    def create_request(self, kind: str, name: str, **spec: object) -> dict[str, Any]:
        """Create an EtcdSnapshot or EtcdDrill as the administrator."""
        body = {
            "apiVersion": "etcd-dr.io/v1alpha1",
            "kind": kind,
            "metadata": {"name": name},
            "spec": {"cluster": "prod", **spec},
        }
        return self.admin.create(self.path(f"{kind.lower()}s"), body)

    def names(self, plural: str) -> list[str]:
        return sorted(item["metadata"]["name"] for item in self.admin.get(self.path(plural))["items"])

    def wait_for(self, plural: str, name: str, condition: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
        """Poll an object until its status meets the condition, and return the object."""
        read = partial(self.admin.get, self.path(plural, name))
        return eventually(read, lambda resource: condition(resource.get("status", {})), interval_seconds=0.1)

    def kubectl(self, *arguments: str) -> str:
        """Run kubectl as the administrator in the namespace, and return its output."""
        command = [
            self.kubectl_program,
            f"--kubeconfig={self.server.admin_kubeconfig}",
            f"-n={self.namespace}",
            *arguments,
        ]
        return run_checked(*command, timeout=_TIMEOUT_SECONDS)


def apply_chart_resources(
    server: KubeApiserver, namespace: str, *helm_arguments: str, stock_program: Callable[[str], Path]
) -> ChartNamespace:
    """Apply the chart's CRDs, RBAC rules and service account, and wait until they take effect."""
    kubectl = stock_program("kubectl")
    manifests = render(stock_program("helm"), namespace, *helm_arguments)
    # Kubernetes 1.20 does not support the server-side validation that a current kubectl requests.
    apply = (f"--kubeconfig={server.admin_kubeconfig}", "apply", "--validate=false", "-f", "-")
    run_checked(kubectl, *apply, input=yaml.safe_dump_all(manifests), timeout=_TIMEOUT_SECONDS)
    kubeconfig = server.service_account_kubeconfig(namespace, ACCOUNT)
    admin = open_api(kubeconfig=server.admin_kubeconfig, namespace=namespace)
    chart = ChartNamespace(server, namespace, kubectl, kubeconfig, admin, open_api(kubeconfig=kubeconfig))
    eventually(lambda: _reason_not_ready(chart), lambda reason: reason is None, interval_seconds=0.1)
    return chart


def render(helm: Path, namespace: str, *helm_arguments: str) -> list[dict[str, Any]]:
    """Return the chart's manifests for `config.kubernetes`, without the workload."""
    arguments = ["template", RELEASE, str(CHART), "--namespace", namespace]
    arguments += ["--values", str(KUBEADM), "--set-json", "config.kubernetes={}"]
    rendered: list[dict[str, Any]] = []
    for template in (*_TEMPLATES, *(["statefulsets.yaml"] if "pods" in " ".join(helm_arguments) else [])):
        output = run_checked(
            helm, *arguments, *helm_arguments, "--show-only", f"templates/{template}", timeout=_TIMEOUT_SECONDS
        )
        rendered += [manifest for manifest in yaml.safe_load_all(output) if manifest]
    for manifest in rendered:
        if manifest["kind"] == "ServiceAccount":
            manifest["metadata"]["namespace"] = namespace
    return rendered


def _reason_not_ready(chart: ChartNamespace) -> KubernetesError | str | None:
    """CRDs and permissions take effect shortly after they are created."""
    plurals = ("etcdsnapshots", "etcddrills")
    try:
        for plural in plurals:
            chart.account.get(chart.path(plural))
        listed = {item["name"] for item in chart.admin.get("/apis/etcd-dr.io/v1alpha1")["resources"]}
    except KubernetesError as error:  # denied, missing, or "storage is (re)initializing"
        return error
    return None if listed.issuperset(plurals) else f"discovery has {listed}"
