"""A kubeadm node that was built anew has a new sa.key: with the snapshot's, a pod talks to the API with its old token.

That it gets 401 otherwise is shown on an API server alone, in a fraction of the time (test_recovery_tokens.py).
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

pytestmark = [pytest.mark.matrix, pytest.mark.timeout(1800)]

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


class RebuiltNode:
    """One node, a service account with a token in a Secret, and our command on the machine beside it."""

    def __init__(self, cluster: KubeadmCluster, kit: KubeadmAssets, etcd: Path) -> None:
        self.cluster, self.machine, self._etcd = cluster, cluster.machines["cp1"], etcd
        self.directory = cluster.network.directory / "kit"
        (self.directory / "store").mkdir(parents=True)
        image = pack_programs(self.directory / "kubectl.tar", name=_IMAGE, programs=[kit.programs / "kubectl"])
        cluster.import_image("cp1", image)
        cluster.kubectl("apply", "-f", "-", said=json.dumps(_ROBOT))
        wait_for("the service account of pods", lambda: bool(cluster.ask("serviceaccount", "default")), seconds=60)
        wait_for("the robot's token", lambda: "token" in cluster.ask("secret", "robot").get("data", {}), seconds=60)
        recipient = self.run("keygen", "--to", "age.key").split()[0]
        (self.directory / "etcd-dr.yaml").write_text(json.dumps(self._config(recipient)))

    def _config(self, recipient: str) -> dict[str, Any]:
        pki, known = self.machine.disk / "etc/kubernetes/pki/etcd", self.directory / "known_hosts"
        host_key = (self.machine.disk / "etc/ssh/ssh_host_ed25519_key.pub").read_text()
        known.write_text(f"{self.machine.address} {host_key}")
        login = {"cacert": "ca.crt", "cert": "healthcheck-client.crt", "key": "healthcheck-client.key"}
        ssh = {
            "user": "admin",
            "identity_file": str(self.cluster.network.identity),
            "options": [f"UserKnownHostsFile={known}"],
        }
        node = {"name": "cp1", "address": self.machine.address}
        cluster = {
            "name": "prod",
            "store": "disk",
            "etcd": {name: str(pki / file) for name, file in login.items()}
            | {"endpoints": [f"https://{self.machine.address}:2379"]},
            "companions": {"kubeadm": True},
            "control_plane": {"platform": "static-pod", "nodes": [node], "ssh": ssh},
        }
        return {
            "clusters": [cluster],
            "stores": [{"name": "disk", "directory": {"path": str(self.directory / "store")}}],
            "encryption": {"recipients": [recipient], "identity_files": [str(self.directory / "age.key")]},
            "state_dir": str(self.directory / "state"),
        }

    def run(self, *words: str, seconds: float = 900) -> str:
        """Run our command, which must succeed, and return what it printed."""
        environ = {"PATH": f"{self._etcd}:{os.environ.get('PATH', '')}", "HOME": str(self.directory)}
        command = [*self.cluster.network.enter, _COMMAND, *words]
        done = subprocess.run(
            command, env=environ, cwd=self.directory, capture_output=True, text=True, check=False, timeout=seconds
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def build_anew(self) -> None:
        """Have new keys for service accounts, as a new node of kubeadm has them, and lose etcd's data."""
        self.machine.run(
            "sh", "-c", "rm /etc/kubernetes/pki/sa.*; kubeadm init phase certs sa --config /etc/kubeadm.yaml"
        )
        self.machine.power_off()
        lose_data(self.machine)
        self.machine.boot()
        self.cluster.wait_for_api("cp1")

    def plan(self, *words: str) -> dict[str, Any]:
        """Plan to restore the snapshot, and return the plan."""
        made = self.run("recover", "plan", "--roll-back", "-o", "json", *words)
        (self.directory / "plan.json").write_text(made)
        plan: dict[str, Any] = json.loads(made)
        return plan

    def ask_from_pod(self, name: str) -> str:
        """Return what the API answers a new pod that has the token in the Secret, when it asks who it is."""
        place = "/var/run/secrets/kubernetes.io/serviceaccount"
        container = {
            "name": "kubectl",
            "image": _IMAGE,
            "imagePullPolicy": "Never",
            "args": ["auth", "whoami"],
            "volumeMounts": [{"name": "token", "mountPath": place}],
        }
        spec = {
            "automountServiceAccountToken": False,
            "restartPolicy": "OnFailure",  # kube-proxy needs a minute or so to know the restored Services
            "tolerations": [{"operator": "Exists"}],
            "containers": [container],
            "volumes": [{"name": "token", "secret": {"secretName": "robot"}}],
        }
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
        self.cluster.kubectl("apply", "-f", "-", said=json.dumps(pod))

        def has_succeeded() -> bool:
            return self.cluster.ask("pod", name).get("status", {}).get("phase") == "Succeeded"

        wait_for(f"an answer for pod {name}", has_succeeded, seconds=300, every=1)
        return self.cluster.kubectl("logs", name)


def test_pod_talks_to_the_api_with_its_old_token(
    kubeadm_cluster: Callable[[int], KubeadmCluster], kubeadm_kit: KubeadmAssets, kube_etcd: EtcdBinaries
) -> None:
    """The plan tells that the key is another one, and how the old one comes back."""
    node = RebuiltNode(kubeadm_cluster(1), kubeadm_kit, kube_etcd.etcd.parent)
    assert _ROBOT_NAME in node.ask_from_pod("before")
    node.run("snapshot", "save")
    node.build_anew()

    [told] = node.plan()["surroundings"]
    node.plan("--put-back", "all")
    node.run("recover", "run", "--plan", "plan.json", "--yes")

    assert told["code"] == "tokens.refused"
    assert _ROBOT_NAME in node.ask_from_pod("after")
