"""Hardens a `ProductionSite` with a KMS, a kubelet patch and serving certificates from the cluster's CA."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence

from real.kubeadm.cluster import PATCHES, KubeadmCluster
from real.kubeadm.machines import CommandFailed, Machine, wait_for
from real.kubeadm.production import ENCRYPTION_CONFIG, ProductionSite
from real.peers.kms_plugin import build_plugin, encryption_config
from tools.container_image import pack_programs
from tools.node_disk import REGISTRY

KMS_SOCKET = "/var/run/kms/plugin.sock"
KMS_KEY_FILE = "/etc/kubernetes/kms/token"
_KEY = "the key in the KMS"
_IMAGE = f"{REGISTRY}/kms-plugin:built"
_SOCKET_MOUNT = {"name": "kms", "mountPath": "/var/run/kms"}
_SOCKET_VOLUME = {"name": "kms", "hostPath": {"path": "/var/run/kms", "type": "DirectoryOrCreate"}}
_API_SERVER_PATCH = {
    "metadata": {"labels": {"example.com/audited": "yes"}},
    "spec": {"containers": [{"name": "kube-apiserver", "volumeMounts": [_SOCKET_MOUNT]}], "volumes": [_SOCKET_VOLUME]},
}
_KUBELET_PATCH = {"maxPods": 77, "systemReserved": {"memory": "64Mi"}, "serverTLSBootstrap": True}
_UNIT = f"""\
[Service]
ExecStartPre=mkdir -p /var/run/kms
ExecStart=/usr/local/bin/kms-plugin {KMS_SOCKET} /etc/kms-token
[Install]
WantedBy=multi-user.target
"""
_CONTAINER = {
    "name": "plugin",
    "image": _IMAGE,
    "args": [KMS_SOCKET, KMS_KEY_FILE],
    "volumeMounts": [_SOCKET_MOUNT, {"name": "token", "mountPath": KMS_KEY_FILE}],
}
_POD = {
    "apiVersion": "v1",
    "kind": "Pod",
    "metadata": {"name": "kms-plugin", "namespace": "kube-system"},
    "spec": {
        "hostNetwork": True,
        "containers": [_CONTAINER],
        "volumes": [_SOCKET_VOLUME, {"name": "token", "hostPath": {"path": KMS_KEY_FILE, "type": "File"}}],
    },
}
KMS_POD_FILES = {"/etc/kubernetes/manifests/kms-plugin.yaml": json.dumps(_POD), KMS_KEY_FILE: _KEY}
"""The files that run the plugin as a static pod. The machine also needs `import_kms_image`."""


def hardened_files(resources: Sequence[str] = ("secrets", "configmaps")) -> dict[str, str]:
    """Return additions to `cluster.files`. Each control-plane machine then needs the KMS plugin."""
    return {
        ENCRYPTION_CONFIG: encryption_config(KMS_SOCKET, {"v2": resources}),
        f"{PATCHES}/kube-apiserver1+strategic.json": json.dumps(_API_SERVER_PATCH),
        f"{PATCHES}/kubeletconfiguration+merge.json": json.dumps(_KUBELET_PATCH),
    }


def start_kms_unit(cluster: KubeadmCluster, machine: Machine) -> None:
    machine.install_program(build_plugin(cluster.network.directory))
    machine.write("/etc/kms-token", _KEY)
    machine.write("/etc/systemd/system/kms-plugin.service", _UNIT)
    machine.run("systemctl", "enable", "--now", "kms-plugin")
    wait_for("the KMS socket", lambda: machine.attempt("test", "-S", KMS_SOCKET).returncode == 0, seconds=60, every=0.2)


def import_kms_image(cluster: KubeadmCluster, machine: Machine) -> None:
    directory = cluster.network.directory
    image = pack_programs(directory / "kms-plugin.tar", name=_IMAGE, programs=[build_plugin(directory)])
    cluster.import_image(machine.name, image)


def approve_serving_certificates(site: ProductionSite) -> None:
    """Approve the requests of the original kubelets. Until then, `kubectl exec` fails on their nodes."""
    selector = "--field-selector=spec.signerName=kubernetes.io/kubelet-serving"
    site.kubectl("certificate", "approve", *site.kubectl("get", "csr", selector, "-o", "name").split())
    _await_logs(site)


def assert_still_hardened(site: ProductionSite, output: str) -> None:
    """Assert that the patches have survived, and that the command in the recovery's output makes `kubectl logs` work."""
    for machine in site.machines:
        assert site.get_json("node", machine.name)["status"]["capacity"]["pods"] == "77"
        assert "example.com/audited" in (machine.disk / "etc/kubernetes/manifests/kube-apiserver.yaml").read_text()
    command = re.search(r"kubectl (certificate approve( csr-\w+)+)", output)
    assert command is not None, output
    site.kubectl(*command[1].split())
    _await_logs(site)


def _await_logs(site: ProductionSite) -> None:
    def can_read_logs() -> bool:
        try:
            for machine in site.machines:
                site.kubectl("logs", "-n", "kube-system", f"etcd-{machine.name}", "--tail=1")
        except CommandFailed:
            return False
        return True

    wait_for("the logs of a pod on each node", can_read_logs, seconds=180, every=2)
