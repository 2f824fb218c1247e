"""Installs a pod network, admission policies and a workload in a cluster with a worker, and checks that they work."""

from __future__ import annotations

import base64
import json
import secrets
from functools import partial
from pathlib import Path
from string import Template

from real.kubeadm.cluster import CONTROL_PLANE_TOLERATIONS, KubeadmCluster
from real.kubeadm.machines import CommandFailed, run_checked, wait_for
from tools.node_disk import ADDONS_IMAGE

_BETA_POLICY_API = "admissionregistration.k8s.io/v1beta1"


def api_server_arguments(cluster: KubeadmCluster) -> list[dict[str, str]]:
    """Return the `extraArgs` that the policies need."""
    if _policy_api(cluster) != _BETA_POLICY_API:
        return []
    return [
        {"name": "feature-gates", "value": "ValidatingAdmissionPolicy=true"},
        {"name": "runtime-config", "value": f"{_BETA_POLICY_API}=true"},
    ]


def _policy_api(cluster: KubeadmCluster) -> str:
    return "admissionregistration.k8s.io/v1" if cluster.minor >= 30 else _BETA_POLICY_API


def install(cluster: KubeadmCluster) -> None:
    """Install addons.yaml, and then policies.yaml, whose webhook would otherwise block the pod network."""
    values = {"image": ADDONS_IMAGE, "policy_api": _policy_api(cluster), **_create_key_pair(cluster.network.directory)}

    def create(file_name: str) -> None:
        manifests = Template(Path(__file__).with_name(file_name).read_text()).substitute(values)
        cluster.kubectl("create", "--validate=false", "-f", "-", stdin=manifests)

    def is_policy_enforced() -> bool:
        try:
            cluster.kubectl("create", "namespace", "unowned", "--dry-run=server")
        except CommandFailed as error:
            return "must-have-owner" in str(error)
        return False

    create("addons.yaml")
    cluster.kubectl("wait", "nodes", "--all", "--for=condition=Ready", "--timeout=300s", seconds=330)
    cluster.kubectl("wait", "deployments", "--all", "-A", "--for=condition=Available", "--timeout=300s", seconds=330)
    create("policies.yaml")
    wait_for("the namespace policy", is_policy_enforced, seconds=120, every=1)


def _create_key_pair(directory: Path) -> dict[str, str]:
    files = {"certificate": directory / "webhook.crt", "key": directory / "webhook.key"}
    algorithm = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes")
    names = ("-subj", "/CN=webhook", "-addext", "subjectAltName=DNS:webhook.policy.svc")
    run_checked(["openssl", "req", "-x509", *algorithm, *names, "-out", files["certificate"], "-keyout", files["key"]])
    return {name: base64.b64encode(file.read_bytes()).decode() for name, file in files.items()}


def fetch_page_from_new_pods(cluster: KubeadmCluster, api_servers: dict[str, str]) -> None:
    """Wait until a new pod on each node has resolved the Service `web` and fetched its page.

    `api_servers` maps each node to the node whose API server must admit the pod.
    """
    prefix = f"fetch-{secrets.token_hex(4)}"

    def is_created(node: str) -> bool:
        spec = {
            "nodeSelector": {"kubernetes.io/hostname": node},
            "tolerations": CONTROL_PLANE_TOLERATIONS,
            "restartPolicy": "OnFailure",
            "containers": [{"name": "fetch", "image": ADDONS_IMAGE, "args": ["fetch", "http://web"]}],
        }
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": f"{prefix}-{node}"}, "spec": spec}
        try:
            cluster.kubectl("apply", "--validate=false", "-f", "-", node=api_servers[node], stdin=json.dumps(pod))
        except CommandFailed as error:
            print(error)  # The report of a failed test includes the output.
            return False
        return True

    def has_succeeded(node: str) -> bool:
        pod = cluster.get_json("pod", f"{prefix}-{node}", node=api_servers[node])
        return pod.get("status", {}).get("phase") == "Succeeded"

    for node, api_server in api_servers.items():
        wait_for(f"{api_server}: an API server that admits a pod", partial(is_created, node), seconds=300, every=2)
    for node in api_servers:
        wait_for(f"{node}: a new pod that fetches a page", partial(has_succeeded, node), seconds=300, every=2)
