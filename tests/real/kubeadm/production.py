"""A kubeadm cluster that is set up like a production cluster, and whose control-plane machines can be replaced.

It has a load balancer, a worker, an audit policy in kubeadm's settings, another static pod, and Secrets that are
encrypted at rest. As in the Kubernetes documentation, encryption is enabled in the manifest and not in kubeadm's
settings.

kube-proxy, CoreDNS and the pod network run in pods. A fail-closed webhook on the worker validates pods, and a policy
requires a label on namespaces (addons.py). Only the user `admin` can log in over ssh.
"""

from __future__ import annotations

import base64
import json
import secrets
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from real.kubeadm import addons
from real.kubeadm.cluster import PATCHES, KubeadmCluster
from real.kubeadm.load_balancer import load_balancer
from real.kubeadm.machines import Machine, wait_for
from real.kubeadm.sites import CREDENTIALS, RELEASE, STORE_FLAG, VERIFIED_LEVELS, KubeadmSite
from real.kubeadm.user import User
from real.peers.local_cluster import EtcdBinaries
from tools.node_disk import PAUSE_IMAGE

WORKER = "worker"
ENCRYPTION_CONFIG = "/etc/kubernetes/enc/enc.yaml"
AUDIT_POLICY = "/etc/kubernetes/audit/policy.yaml"
_WORKER_NUMBER = 4
_SECRET_VALUE = "open sesame"
_AUDIT_ARGUMENTS = [{"name": "audit-policy-file", "value": AUDIT_POLICY}, {"name": "audit-log-path", "value": "-"}]
_AUDIT_VOLUME = {"name": "audit", "hostPath": "/etc/kubernetes/audit", "mountPath": "/etc/kubernetes/audit"}
# In a new cluster, CoreDNS usually starts on a control-plane node, so it is lost with that node.
_COREDNS_POD = {
    "nodeSelector": {"node-role.kubernetes.io/control-plane": ""},
    "containers": [{"name": "coredns", "env": [{"name": "CUSTOMIZED", "value": "yes"}]}],
}
_ENCRYPTION_PATCH = [
    {"op": "add", "path": "/spec/containers/0/command/-", "value": f"--encryption-provider-config={ENCRYPTION_CONFIG}"},
    {
        "op": "add",
        "path": "/spec/containers/0/volumeMounts/-",
        "value": {"name": "enc", "mountPath": "/etc/kubernetes/enc"},
    },
    {"op": "add", "path": "/spec/volumes/-", "value": {"name": "enc", "hostPath": {"path": "/etc/kubernetes/enc"}}},
]
_QUOTA_PATCH = [{"op": "add", "path": "/spec/containers/0/command/-", "value": "--quota-backend-bytes=4294967296"}]
_STATIC_POD = {
    "apiVersion": "v1",
    "kind": "Pod",
    "metadata": {"name": "virtual-ip", "namespace": "kube-system"},
    "spec": {"hostNetwork": True, "containers": [{"name": "pause", "image": PAUSE_IMAGE}]},
}


def api_server_settings(*arguments: dict[str, str]) -> dict[str, Any]:
    return {"extraArgs": [*_AUDIT_ARGUMENTS, *arguments], "extraVolumes": [_AUDIT_VOLUME]}


def control_plane_files() -> dict[str, str]:
    key = {"name": "key1", "secret": base64.b64encode(secrets.token_bytes(32)).decode()}
    resources = [{"resources": ["secrets"], "providers": [{"aescbc": {"keys": [key]}}, {"identity": {}}]}]
    documents = {
        ENCRYPTION_CONFIG: {
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "EncryptionConfiguration",
            "resources": resources,
        },
        AUDIT_POLICY: {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "None"}]},
        "/etc/kubernetes/manifests/virtual-ip.yaml": _STATIC_POD,
        f"{PATCHES}/kube-apiserver+json.json": _ENCRYPTION_PATCH,
        f"{PATCHES}/etcd+json.json": _QUOTA_PATCH,
    }
    return {path: json.dumps(document) for path, document in documents.items()}


class ProductionSite(KubeadmSite):
    """`machines` are the control-plane machines that currently exist.

    A subclass can override `prepare_machine`, `configure` and `assert_same_manifests`.
    """

    endpoint: str | None = None
    """The cluster's controlPlaneEndpoint, if it is not the name of the load balancer."""
    _workers = (WORKER,)

    def create(self, size: int, etcd: EtcdBinaries):
        self.cluster = KubeadmCluster(self.network, kit=self._kit, etcd=etcd)
        self.etcd = etcd
        self.cluster.uses_network_addons = True
        first, *others = [self._boot(f"cp{number}", number).name for number in range(1, size + 1)]
        self._boot(WORKER, _WORKER_NUMBER)
        self.configure()
        started = time.monotonic()
        self.cluster.init(first)
        for name in others:
            self.cluster.join(name)
        self.kubeadm_seconds = time.monotonic() - started
        self.cluster.join_worker(WORKER, number=_WORKER_NUMBER)
        self._create_objects()
        addons.install(self.cluster)
        self._webhooks = self._read_webhooks()

    def prepare_machine(self, machine: Machine) -> None:
        """Prepare a machine that has just booted: an original control-plane machine, the worker, or a blank machine."""
        (machine.disk / "root/.ssh/authorized_keys").unlink()

    def configure(self) -> None:
        """Set the attributes of `cluster`. The original machines are running, and kubeadm runs next."""
        self.cluster.load_balancer = self.cleanup.enter_context(load_balancer(self.network, self._backends))
        self.cluster.settings = {"apiServer": api_server_settings(*addons.api_server_arguments(self.cluster))}
        if self.endpoint is not None:
            self.cluster.settings["controlPlaneEndpoint"] = self.endpoint
        self.cluster.files = control_plane_files()

    def _boot(self, name: str, number: int) -> Machine:
        machine = self.cluster.machine(name, number=number)
        self.prepare_machine(machine)
        return machine

    @property
    def machines(self) -> list[Machine]:
        return [machine for machine in tuple(self.cluster.machines.values()) if machine.name not in self._workers]

    def _backends(self) -> list[str]:
        return [machine.address for machine in self.machines if machine.is_on]

    def _create_objects(self) -> None:
        """Create the objects and credentials that must survive, and keep the credentials outside the cluster."""
        self.kubectl("create", "secret", "generic", "password", f"--from-literal=word={_SECRET_VALUE}")
        self.kubectl("create", "serviceaccount", "robot")
        self.kubectl("create", "clusterrolebinding", "robot", "--clusterrole=view", "--serviceaccount=default:robot")
        self._token = self.kubectl("create", "token", "robot", "--duration=6h").strip()
        for machine in self.machines:
            self.kubectl("label", "node", machine.name, f"example.com/rack=rack-{machine.name}")
            self.kubectl("taint", "node", machine.name, f"example.com/owner={machine.name}:PreferNoSchedule")
        patch = {"spec": {"replicas": 1, "template": {"spec": _COREDNS_POD}}}
        self.kubectl("patch", "-n", "kube-system", "deployment/coredns", "--patch", json.dumps(patch))
        self._admin_conf = self.network.directory / "old-admin.conf"
        self._admin_conf.write_bytes((self.machines[0].disk / "etc/kubernetes/admin.conf").read_bytes())
        self._authority = self.network.directory / "old-ca.crt"
        self._authority.write_bytes((self.machines[0].disk / "etc/kubernetes/pki/ca.crt").read_bytes())

    def kubectl(self, *args: str, stdin: str | None = None, seconds: float = 120) -> str:
        return self.cluster.kubectl(*args, node=self.machines[0].name, stdin=stdin, seconds=seconds)

    def get_json(self, *args: str) -> dict[str, Any]:
        return self.cluster.get_json(*args, node=self.machines[0].name)

    def install_with_frequent_backups(self, helm: Path) -> User:
        """Follow the README, but with a snapshot every minute. Return a user on a workstation who has only the key."""
        self.install_by_the_readme(helm, cron="* * * * *")
        return self.move_to_workstation()

    def save_snapshot(self, *, encrypts: bool = True) -> User:
        """Save a snapshot without an operator, and return a user on a workstation who has only the key."""
        root = self.install(self.machines[0])
        recipient = root.succeed("etcd-dr config keygen --to etcd-dr.key").stdout.strip()
        flag = f"--recipient {recipient}" if encrypts else "--no-encryption"
        root.succeed(f"{CREDENTIALS}\netcd-dr snapshot save {STORE_FLAG} --cluster prod {flag}")
        return self.move_to_workstation()

    def add_worker(self, name: str, number: int) -> None:
        self._workers += (name,)
        self._boot(name, number)
        self.cluster.join_worker(name, number=number)
        self.kubectl("wait", f"node/{name}", "--for=create", "--timeout=110s")  # `kubeadm join` may return first.
        self.kubectl("wait", f"node/{name}", "--for=condition=Ready", "--timeout=110s")

    def replace_machines(self, lost: Sequence[str], new: Mapping[str, int]) -> str:
        """Destroy machines, and boot blank ones at the addresses with these numbers. Return the flags that name them."""
        self.cluster.destroy(*lost)
        machines = [self._boot_blank(name, number) for name, number in new.items()]
        operator_image = self.network.directory / f"{RELEASE.name}-image-amd64.tar"
        if operator_image.exists():  # In production, a registry would supply it.
            self.cluster.distribute_image(new, operator_image)
        return " ".join(f"--new-node {machine.name}={machine.address}" for machine in machines)

    def replace_workers(self, name: str, number: int) -> Machine:
        """Destroy all workers, and return a blank machine that has not joined yet."""
        self.cluster.destroy(*self._workers)
        self._workers = (name,)
        return self._boot_blank(name, number)

    def _boot_blank(self, name: str, number: int) -> Machine:
        machine = self._boot(name, number)
        self.cluster.point_api_name(machine, at=machine)
        return machine

    def with_old_credentials(self, *args: str, uses_token: bool = False) -> subprocess.CompletedProcess[str]:
        """Run kubectl against the first machine with the old admin.conf, or with the old CA and an old token."""
        credentials = [f"--kubeconfig={self._admin_conf}"]
        if uses_token:
            credentials = [
                "--kubeconfig=/dev/null",
                f"--certificate-authority={self._authority}",
                f"--token={self._token}",
            ]
        server = f"--server=https://{self.machines[0].address}:6443"
        command = [*self.network.enter, self._kit.programs / "kubectl", *credentials, server, *args]
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)

    def assert_has_old_data(self) -> None:
        """Assert that the API server of each machine decrypts the Secret, and that the add-on is still customized."""
        for machine in self.machines:
            secret = self.cluster.get_json("secret", "password", node=machine.name)
            assert base64.b64decode(secret["data"]["word"]).decode() == _SECRET_VALUE
        [container] = self.get_json("-n", "kube-system", "deployment/coredns")["spec"]["template"]["spec"]["containers"]
        assert container["env"] == [{"name": "CUSTOMIZED", "value": "yes"}]

    def assert_same_cluster(self, predecessors: dict[str, str]) -> None:
        """Assert that the cluster is complete. `predecessors` maps each machine to the original machine in its role."""
        self.assert_has_old_data()
        for uses_token in (False, True):
            result = self.with_old_credentials("get", "configmaps", uses_token=uses_token)
            assert result.returncode == 0, result.stderr

        nodes = {node["metadata"]["name"]: node for node in self.get_json("nodes")["items"]}
        assert nodes.keys() == {*predecessors, *self._workers}
        for name, predecessor in predecessors.items():
            assert nodes[name]["metadata"]["labels"]["example.com/rack"] == f"rack-{predecessor}"
            assert nodes[name]["metadata"]["labels"]["kubernetes.io/hostname"] == name
            taints = {taint["key"]: taint.get("value") for taint in nodes[name]["spec"]["taints"]}
            assert taints["example.com/owner"] == predecessor
            assert "node-role.kubernetes.io/control-plane" in taints
        for machine in self.machines:
            self.assert_same_manifests(machine)
        assert self._read_webhooks() == self._webhooks
        self.assert_works()

        def has_no_lost_pods() -> bool:
            """The garbage collector deletes the pods whose deletion the webhook has blocked."""
            pods = self.get_json("pods", "--all-namespaces")
            return bool(pods) and {pod["spec"].get("nodeName") for pod in pods["items"]} <= {*nodes, None}

        wait_for("the deletion of the lost pods", has_no_lost_pods, seconds=300, every=2)

    def _read_webhooks(self) -> list[dict[str, Any]]:
        return self.get_json("validatingwebhookconfiguration", "pod-policy")["webhooks"]

    def assert_same_manifests(self, machine: Machine) -> None:
        manifests = machine.disk / "etc/kubernetes/manifests"
        assert "--quota-backend-bytes=4294967296" in (manifests / "etcd.yaml").read_text()
        assert (manifests / "virtual-ip.yaml").exists()

    def assert_works(self) -> None:
        """Assert that a new pod on each running node resolves a Service and fetches a page from it.

        Each API server must admit one of the pods, so it must reach the webhook.
        """
        names = [machine.name for machine in self.machines if machine.is_on]
        addons.fetch_page_from_new_pods(self.cluster, {self._workers[0]: names[0]} | {name: name for name in names})

    def wait_for_scheduled_snapshot(self, user: User, *, min_revision: int = 0) -> None:
        """Wait for a new verified snapshot of the operator, and assert that it is sufficient for reprovisioning."""

        def run_json(command: str) -> dict[str, Any]:
            options = f"{STORE_FLAG} --identity etcd-dr.key -o json"
            return json.loads(user.run(f"{CREDENTIALS}\netcd-dr {command} {options}").stdout)

        def verified() -> set[str]:
            snapshots = [s for s in run_json("snapshot list")["snapshots"] if s["revision"] >= min_revision]
            return {s["id"] for s in snapshots if s["reason"] == "scheduled" and s["level"] in VERIFIED_LEVELS}

        known = verified()
        wait_for("a new snapshot of the operator", lambda: verified() - known, seconds=420, every=5)
        reprovision = run_json("readiness")["rebuild"]
        assert reprovision["answer"] == "yes", reprovision
