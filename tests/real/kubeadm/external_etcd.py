"""kubeadm clusters with a single external etcd member, which runs on the first of `machines`."""

from __future__ import annotations

import shlex

import yaml

from real.kubeadm.cluster import KubeadmCluster, kubeadm_config
from real.kubeadm.machines import Machine
from real.kubeadm.sites import Site
from real.peers.local_cluster import EtcdBinaries
from tools.node_disk import REGISTRY

_PKI = "/etc/kubernetes/pki"
_MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
_CLIENT_FILES = {
    "caFile": "etcd/ca.crt",
    "certFile": "apiserver-etcd-client.crt",
    "keyFile": "apiserver-etcd-client.key",
}
_DROP_INS = "/etc/systemd/system/kubelet.service.d"
_STANDALONE_KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "staticPodPath": "/etc/kubernetes/manifests",
    # The test machines need the remaining settings.
    "evictionHard": {"nodefs.available": "0%", "imagefs.available": "0%"},
    "failCgroupV1": False,
    "failSwapOn": False,
    "imageGCHighThresholdPercent": 100,
}


class SeparateEtcdPodSite(Site):
    """etcd is a static pod of a standalone kubelet on `etcd1`, as in kubeadm's guide to an external etcd."""

    def create(self, size: int, etcd: EtcdBinaries) -> None:
        self.cluster = KubeadmCluster(self.network, kit=self._kit, etcd=etcd)
        host = self._start_etcd(etcd)
        first = self.cluster.machine("cp1")
        for file in _CLIENT_FILES.values():
            first.write(f"{_PKI}/{file}", host.run("cat", f"{_PKI}/{file}"))
        files = {setting: f"{_PKI}/{file}" for setting, file in _CLIENT_FILES.items()}
        self.cluster.settings = {"etcd": {"external": {"endpoints": [f"https://{host.address}:2379"], **files}}}
        self.cluster.init("cp1")
        for number in range(2, size + 1):
            self.cluster.join(f"cp{number}")
        self.machines = [host, *(machine for machine in self.cluster.machines.values() if machine is not host)]

    def _start_etcd(self, etcd: EtcdBinaries) -> Machine:
        host = self.cluster.machine("etcd1", number=4)
        del self.cluster.machines["etcd1"]
        self._write_manifest(host, etcd)
        host.write(f"{_DROP_INS}/kubelet.yaml", yaml.safe_dump(_STANDALONE_KUBELET))
        command = f"/usr/bin/kubelet --config={_DROP_INS}/kubelet.yaml"
        host.write(f"{_DROP_INS}/20-etcd.conf", f"[Service]\nExecStart=\nExecStart={command}\n")
        host.run("sh", "-ec", "systemctl daemon-reload; systemctl restart kubelet")
        host.wait_for("etcd", lambda: ":2379 " in host.run("ss", "-ltn"), seconds=300)
        return host

    def _write_manifest(self, host: Machine, etcd: EtcdBinaries) -> None:
        node = {
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": host.address},
            "nodeRegistration": {"name": "etcd1"},
        }
        cluster = {
            "kind": "ClusterConfiguration",
            "kubernetesVersion": self._kit.version,
            "imageRepository": REGISTRY,
            "etcd": {"local": {"imageTag": etcd.version}},
        }
        host.write("/root/etcd.conf", kubeadm_config(node, cluster, minor=self.cluster.minor))
        for name in ("etcd-ca", "etcd-server", "etcd-peer", "etcd-healthcheck-client", "apiserver-etcd-client"):
            host.run("kubeadm", "init", "phase", "certs", name, "--config=/root/etcd.conf")
        host.run("kubeadm", "init", "phase", "etcd", "local", "--config=/root/etcd.conf")


class SharedEtcdUnitSite(SeparateEtcdPodSite):
    """etcd is a systemd unit on cp1. The other control-plane nodes have no etcd."""

    def _start_etcd(self, etcd: EtcdBinaries) -> Machine:
        host = self.cluster.machine("cp1")
        host.install_program(etcd.etcd, name="etcd")
        self._write_manifest(host, etcd)
        [container] = yaml.safe_load(host.run("cat", _MANIFEST))["spec"]["containers"]
        host.run("rm", _MANIFEST)
        command = shlex.join(["/usr/local/bin/etcd", *container["command"][1:]])
        host.write("/etc/systemd/system/etcd.service", f"[Service]\nType=notify\nExecStart={command}\n")
        host.run("systemctl", "start", "etcd")
        return host
