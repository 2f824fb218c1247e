"""A reinstalled kubeadm node has a new sa.key. Existing tokens work again after the snapshot's key is restored.

test_recovery_tokens.py checks that the tokens are rejected otherwise. It needs only an API server, and is much faster.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from real.kubeadm.cluster import KubeadmCluster
from real.kubeadm.disasters import lose_data
from real.kubeadm.machines import wait_for
from real.peers.local_cluster import EtcdBinaries
from tools.container_image import pack_programs
from tools.kubeadm import KubeadmAssets
from tools.node_disk import REGISTRY

pytestmark = [pytest.mark.suite("installation"), pytest.mark.timeout(1800)]

_COMMAND = Path(sys.prefix) / "bin" / "etcd-dr"
_IMAGE = f"{REGISTRY}/kubectl:test"
_ROBOT_NAME = "system:serviceaccount:default:robot"
_ROBOT = {
    "apiVersion": "v1",
    "kind": "List",
    "items": [
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "robot"}},
        {
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "kubernetes.io/service-account-token",
            "metadata": {"name": "robot", "annotations": {"kubernetes.io/service-account.name": "robot"}},
        },
    ],
}


class ReinstalledNode:
    """One node, a service account whose token is in a Secret, and the CLI on the test host."""

    def __init__(self, cluster: KubeadmCluster, kit: KubeadmAssets, etcd: Path) -> None:
        self.cluster = cluster
        self.machine = cluster.machines["cp1"]
        self._etcd = etcd
        self.directory = cluster.network.directory / "kit"
        (self.directory / "store").mkdir(parents=True)
        image = pack_programs(self.directory / "kubectl.tar", name=_IMAGE, programs=[kit.programs / "kubectl"])
        cluster.import_image("cp1", image)
        cluster.kubectl("apply", "-f", "-", stdin=json.dumps(_ROBOT))
        wait_for("the default service account", lambda: bool(cluster.get_json("serviceaccount", "default")), seconds=60)
        wait_for(
            "the robot's token", lambda: "token" in cluster.get_json("secret", "robot").get("data", {}), seconds=60
        )
        recipient = self.run("config", "keygen", "--to", "age.key").split()[0]
        (self.directory / "etcd-dr.yaml").write_text(json.dumps(self._config(recipient)))

    def _config(self, recipient: str) -> dict[str, Any]:
        pki = self.machine.disk / "etc/kubernetes/pki/etcd"
        known_hosts = self.directory / "known_hosts"
        host_key = (self.machine.disk / "etc/ssh/ssh_host_ed25519_key.pub").read_text()
        known_hosts.write_text(f"{self.machine.address} {host_key}")
        tls_files = {"cacert": "ca.crt", "cert": "healthcheck-client.crt", "key": "healthcheck-client.key"}
        ssh = {
            "user": "admin",
            "identity_file": str(self.cluster.network.identity),
            "options": [f"UserKnownHostsFile={known_hosts}"],
        }
        node = {"name": "cp1", "address": self.machine.address}
        cluster = {
            "name": "prod",
            "store": "disk",
            "etcd": {name: str(pki / file) for name, file in tls_files.items()}
            | {"endpoints": [f"https://{self.machine.address}:2379"]},
            "control_plane_files": {"kubeadm": True},
            "control_plane": {"platform": "static-pod", "nodes": [node], "ssh": ssh},
        }
        return {
            "clusters": [cluster],
            "stores": [{"name": "disk", "directory": {"path": str(self.directory / "store")}}],
            "encryption": {"recipients": [recipient], "identity_files": [str(self.directory / "age.key")]},
            "state_dir": str(self.directory / "state"),
        }

    def run(self, *args: str, seconds: float = 900) -> str:
        """Run an etcd-dr command that must succeed, and return its standard output."""
        environ = {"PATH": f"{self._etcd}:{os.environ.get('PATH', '')}", "HOME": str(self.directory)}
        command = [*self.cluster.network.enter, _COMMAND, *args]
        result = subprocess.run(
            command, env=environ, cwd=self.directory, capture_output=True, text=True, check=False, timeout=seconds
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def reinstall(self) -> None:
        """Regenerate the service account keys and delete etcd's data, as if the node had been reinstalled."""
        self.machine.run(
            "sh", "-c", "rm /etc/kubernetes/pki/sa.*; kubeadm init phase certs sa --config /etc/kubeadm.yaml"
        )
        self.machine.power_off()
        lose_data(self.machine)
        self.machine.boot()
        self.cluster.wait_for_api("cp1")

    def plan(self, *args: str) -> dict[str, Any]:
        """Plan to restore the snapshot, and return the plan."""
        output = self.run("recover", "plan", "--allow-data-loss", "-o", "json", *args)
        (self.directory / "plan.json").write_text(output)
        plan: dict[str, Any] = json.loads(output)
        return plan

    def whoami_in_pod(self, name: str) -> str:
        """Run `kubectl auth whoami` in a new pod with the Secret's token, and return the output."""
        mount_path = "/var/run/secrets/kubernetes.io/serviceaccount"
        container = {
            "name": "kubectl",
            "image": _IMAGE,
            "imagePullPolicy": "Never",
            "args": ["auth", "whoami"],
            "volumeMounts": [{"name": "token", "mountPath": mount_path}],
        }
        spec = {
            "automountServiceAccountToken": False,
            "restartPolicy": "OnFailure",  # kube-proxy needs about a minute to sync the restored Services
            "tolerations": [{"operator": "Exists"}],
            "containers": [container],
            "volumes": [{"name": "token", "secret": {"secretName": "robot"}}],
        }
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
        self.cluster.kubectl("apply", "-f", "-", stdin=json.dumps(pod))

        def has_succeeded() -> bool:
            return self.cluster.get_json("pod", name).get("status", {}).get("phase") == "Succeeded"

        wait_for(f"pod {name} to succeed", has_succeeded, seconds=300, every=1)
        return self.cluster.kubectl("logs", name)


def test_old_token_works_in_a_pod_after_the_service_account_key_is_restored(
    kubeadm_cluster: Callable[[int], KubeadmCluster], kubeadm_assets: KubeadmAssets, kube_etcd: EtcdBinaries
) -> None:
    node = ReinstalledNode(kubeadm_cluster(1), kubeadm_assets, kube_etcd.etcd.parent)
    assert _ROBOT_NAME in node.whoami_in_pod("before")
    node.run("snapshot", "save")
    node.reinstall()

    [difference] = node.plan()["surroundings"]
    node.plan("--restore-file", "all")
    node.run("recover", "run", "--plan", "plan.json", "--yes")

    assert difference["code"] == "tokens.refused"
    assert _ROBOT_NAME in node.whoami_in_pod("after")
