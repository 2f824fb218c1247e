"""The chart's resources on a real API server: applied as helm renders them, and used through its service account."""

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
from fakes.until import until
from real.chart_rig import CHART, KUBEADM
from real.peers.kube_apiserver import KubeApiserver
from real.programs import printed

RELEASE = "dr"
ACCOUNT = "dr-etcd-dr"
_APPLIED = ("crds.yaml", "rbac.yaml", "serviceaccount.yaml")
_SECONDS = 60


@dataclass(frozen=True, slots=True)
class KubeSite:
    """A namespace with the chart's resources. `admin` and `account` are clients, closed by whoever made the site."""

    server: KubeApiserver
    namespace: str
    kubectl_program: Path
    kubeconfig: Path
    admin: KubernetesApi
    account: KubernetesApi

    def path(self, plural: str, name: str = "") -> str:
        """Return the path of a collection of ours, or of one object in it."""
        collection = f"/apis/etcd-dr.io/v1alpha1/namespaces/{self.namespace}/{plural}"
        return f"{collection}/{name}" if name else collection

    def request(self, kind: str, name: str, **spec: object) -> dict[str, Any]:
        """Create an EtcdSnapshot or EtcdDrill as a person would, and return it."""
        body = {
            "apiVersion": "etcd-dr.io/v1alpha1",
            "kind": kind,
            "metadata": {"name": name},
            "spec": {"cluster": "prod", **spec},
        }
        return self.admin.create(self.path(f"{kind.lower()}s"), body)

    def names(self, plural: str) -> list[str]:
        return sorted(each["metadata"]["name"] for each in self.admin.get(self.path(plural))["items"])

    def wait_for(self, plural: str, name: str, condition: Callable[[dict[str, Any]], object]) -> dict[str, Any]:
        """Return the object once the condition holds for its status, looked at again and again."""
        look = partial(self.admin.get, self.path(plural, name))
        return until(look, lambda found: condition(found.get("status", {})), every=0.1)

    def kubectl(self, *words: str) -> str:
        """Run kubectl as the administrator in the namespace and return what it printed."""
        command = [self.kubectl_program, f"--kubeconfig={self.server.admin_kubeconfig}", f"-n={self.namespace}", *words]
        return printed(*command, timeout=_SECONDS)


def make_site(server: KubeApiserver, namespace: str, *more: str, stock_program: Callable[[str], Path]) -> KubeSite:
    """Apply the chart's definitions, rights and service account to a namespace; `more` is for helm."""
    kubectl, manifests = stock_program("kubectl"), render(stock_program("helm"), namespace, *more)
    # 1.20 knows nothing of the kind of validation that a current kubectl asks for.
    apply = (f"--kubeconfig={server.admin_kubeconfig}", "apply", "--validate=false", "-f", "-")
    printed(kubectl, *apply, input=yaml.safe_dump_all(manifests), timeout=_SECONDS)
    kubeconfig = server.service_account_kubeconfig(namespace, ACCOUNT)
    admin = open_api(kubeconfig=server.admin_kubeconfig, namespace=namespace)
    site = KubeSite(server, namespace, kubectl, kubeconfig, admin, open_api(kubeconfig=kubeconfig))
    until(lambda: _not_in_force(site), lambda missing: missing is None, every=0.1)
    return site


def render(helm: Path, namespace: str, *more: str) -> list[dict[str, Any]]:
    """Return what an installation with `config.kubernetes` applies besides its workload."""
    words = ["template", RELEASE, str(CHART), "--namespace", namespace]
    words += ["--values", str(KUBEADM), "--set-json", "config.kubernetes={}"]
    rendered: list[dict[str, Any]] = []
    for template in (*_APPLIED, *(["statefulsets.yaml"] if "pods" in " ".join(more) else [])):
        shown = printed(helm, *words, *more, "--show-only", f"templates/{template}", timeout=_SECONDS)
        rendered += [each for each in yaml.safe_load_all(shown) if each]
    for each in rendered:
        if each["kind"] == "ServiceAccount":
            each["metadata"]["namespace"] = namespace
    return rendered


def _not_in_force(site: KubeSite) -> KubernetesError | str | None:
    """Definitions are served and listed, and rights are given, a moment after they were taken."""
    plurals = ("etcdsnapshots", "etcddrills")
    try:
        for plural in plurals:
            site.account.get(site.path(plural))
        listed = {each["name"] for each in site.admin.get("/apis/etcd-dr.io/v1alpha1")["resources"]}
    except KubernetesError as error:  # denied, missing, or "storage is (re)initializing"
        return error
    return None if listed.issuperset(plurals) else f"discovery has {listed}"
