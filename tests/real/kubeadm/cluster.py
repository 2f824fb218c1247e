"""A kubeadm cluster with stacked etcd.

    cluster.init("cp1")
    cluster.join("cp2")
    cluster.kubectl("get", "nodes")
    cluster.wait_until_pods_run()

By default, each node's /etc/hosts resolves the API server's name to the node's own address. The cluster therefore needs
no load balancer, and a failed node does not affect API access on the other nodes. For the same reason, kube-proxy is a
systemd unit by default, and the pod network is static.
"""

from __future__ import annotations

import base64
import json
import re
import secrets
import shutil
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from real.kubeadm.machines import CommandFailed, Machine, Network, wait_for
from real.peers.local_cluster import EtcdBinaries
from tools.container_image import pack_programs
from tools.kubeadm import KubeadmAssets
from tools.node_disk import COREDNS_TAG, PAUSE_IMAGE, REGISTRY

API_NAME = "api.rig.invalid"
PATCHES = "/root/patches"
_STATIC_POD_SUBNET = "10.244.0.0/16"  # Every machine has routes for this subnet (machines.py).
_ADDON_POD_SUBNET = "10.128.0.0/16"
_KUBE_PROXY_CONFIG = {
    "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
    "kind": "KubeProxyConfiguration",
    # With other values, kube-proxy would change the host's settings.
    "conntrack": {"maxPerCore": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s"},
}
_SOCKET = "unix:///run/containerd/containerd.sock"
_TIMEOUTS = {"controlPlaneComponentHealthCheck": "12m", "kubernetesAPICall": "5m", "discovery": "10m"}
# These checks inspect the host computer instead of the test machine.
IGNORED_PREFLIGHT_ERRORS = "SystemVerification,Swap,NumCPU,Mem,FileContent--proc-sys-net-bridge-bridge-nf-call-iptables"
CONTROL_PLANE_TOLERATIONS = [
    {"key": "node-role.kubernetes.io/control-plane", "operator": "Exists", "effect": "NoSchedule"}
]


def kubeadm_config(*documents: dict[str, Any], minor: int) -> str:
    """Return a configuration file for kubeadm 1.`minor`. The documents have the format of v1beta4."""
    if minor >= 31:
        return yaml.safe_dump_all({"apiVersion": "kubeadm.k8s.io/v1beta4", **document} for document in documents)
    return yaml.safe_dump_all(
        {"apiVersion": "kubeadm.k8s.io/v1beta3", **_to_v1beta3(document)} for document in documents
    )


def _to_v1beta3(section: dict[str, Any]) -> dict[str, Any]:
    converted = {}
    for key, value in section.items():
        if key in ("extraArgs", "kubeletExtraArgs"):
            converted[key] = {argument["name"]: argument["value"] for argument in value}
        elif key not in ("timeouts", "proxy"):
            converted[key] = _to_v1beta3(value) if isinstance(value, dict) else value
    return converted


class KubeadmCluster:
    """One cluster on the machines `cp1`, `cp2` and so on.

    Set these attributes before `init` to change the cluster:

    - `load_balancer` is the address to which the API server's name resolves on all machines.
    - `settings` are added to the ClusterConfiguration.
    - `files` are written to each control-plane node, by path. kubeadm applies the patches in `PATCHES`.
    - `node_registration` returns additional `nodeRegistration` settings for a machine.
    - `uses_network_addons` enables kubeadm's kube-proxy DaemonSet, and leaves the pod network to an add-on.
    """

    def __init__(self, network: Network, *, kit: KubeadmAssets, etcd: EtcdBinaries) -> None:
        self.network = network
        self.load_balancer = ""
        self.settings: dict[str, Any] = {}
        self.files: dict[str, str] = {}
        self.node_registration: Callable[[Machine], dict[str, Any]] = lambda _: {}
        self.uses_network_addons = False
        self.minor = int(kit.version.split(".")[1])
        self.machines: dict[str, Machine] = {}
        self._kit = kit
        self._etcd = etcd
        self.drill_programs = [path for path in (etcd.etcd, etcd.etcdutl) if path is not None]
        self._token = f"{secrets.token_hex(3)}.{secrets.token_hex(8)}"
        self._certificate_key = secrets.token_hex(32)
        programs = [path for path in (etcd.etcd, etcd.etcdctl, etcd.etcdutl) if path is not None]
        self._etcd_image = pack_programs(
            network.directory / "etcd.tar", name=f"{REGISTRY}/etcd:{etcd.version}", programs=programs
        )

    def machine(self, name: str, *, number: int = 0) -> Machine:
        """Return the machine with this name. If it does not exist, create and boot it without joining the cluster."""
        if name not in self.machines:
            machine = Machine(self.network, name, number=number or int(name.removeprefix("cp")), kit=self._kit)
            if self.uses_network_addons:
                (machine.disk / "etc/systemd/system/multi-user.target.wants/kube-proxy.service").unlink()
            else:
                self._write_pod_network(machine)
            machine.boot()
            self.machines[name] = machine
            self.import_image(name, self._etcd_image)
        return self.machines[name]

    def import_image(self, name: str, image: Path) -> None:
        """Import an image archive into a machine's containerd."""
        with image.open("rb") as archive:
            self.machine(name).run("ctr", "-n", "k8s.io", "images", "import", "--digests=false", "-", stdin=archive)

    def distribute_image(self, names: Iterable[str], image: Path) -> None:
        """Import an image archive on several running machines at the same time."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(partial(self.import_image, image=image), names))

    def init(self, name: str) -> None:
        """Run `kubeadm init` on this machine."""
        machine = self.machine(name)
        init_config = {
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": machine.address},
            "nodeRegistration": {"name": name, "criSocket": _SOCKET, **self.node_registration(machine)},
            "bootstrapTokens": [{"token": self._token}],
            "certificateKey": self._certificate_key,
            "timeouts": _TIMEOUTS,
            **self._write_files(machine),
        }
        cluster = {
            "kind": "ClusterConfiguration",
            "kubernetesVersion": self._kit.version,
            "imageRepository": REGISTRY,
            "controlPlaneEndpoint": f"{API_NAME}:6443",
            "networking": {"podSubnet": _ADDON_POD_SUBNET if self.uses_network_addons else _STATIC_POD_SUBNET},
            "etcd": {"local": {"imageTag": self._etcd.version}},
            "dns": {"imageTag": COREDNS_TAG},
            "proxy": {"disabled": not self.uses_network_addons},
            **self.settings,
        }
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "cgroupDriver": "cgroupfs",
            "failSwapOn": False,
            # Nodes share the host's disk. By default, they reject pods and delete images when it is 85% full.
            "evictionHard": {"nodefs.available": "0%", "imagefs.available": "0%"},
            "imageGCHighThresholdPercent": 100,
        }
        if self.minor >= 35:
            kubelet["failCgroupV1"] = False
        options = ["--upload-certs"]
        if not self.uses_network_addons:
            options.append("--skip-phases=addon/kube-proxy")
        self.point_api_name(machine, at=machine)
        self._kubeadm(machine, "init", init_config, cluster, kubelet, _KUBE_PROXY_CONFIG, options=options)

    def join(self, name: str, *, through: str = "cp1") -> None:
        """Join a machine to the cluster as a control-plane node."""
        machine = self.machine(name)
        control_plane = {
            "certificateKey": self._certificate_key,
            "localAPIEndpoint": {"advertiseAddress": machine.address},
        }
        join_config = self._join_config(name) | {"controlPlane": control_plane} | self._write_files(machine)
        self.point_api_name(machine, at=self.machines[through])
        self._kubeadm(machine, "join", join_config)
        self.point_api_name(machine, at=machine)

    def join_worker(self, name: str, *, number: int) -> None:
        machine = self.machine(name, number=number)
        self.point_api_name(machine, at=self.machines["cp1"])
        self._kubeadm(machine, "join", self._join_config(name))

    def _join_config(self, name: str) -> dict[str, Any]:
        endpoint = (
            self.settings.get("controlPlaneEndpoint", f"{API_NAME}:6443") or f"{self.machines['cp1'].address}:6443"
        )
        token = {"token": self._token, "apiServerEndpoint": endpoint, "unsafeSkipCAVerification": True}
        return {
            "kind": "JoinConfiguration",
            "discovery": {"bootstrapToken": token},
            "nodeRegistration": {"name": name, "criSocket": _SOCKET, **self.node_registration(self.machines[name])},
            "timeouts": _TIMEOUTS,
        }

    def _write_files(self, machine: Machine) -> dict[str, Any]:
        """Write `files` to a machine, and return the kubeadm setting that applies the patches."""
        for path, text in self.files.items():
            machine.write(path, text)
        has_patches = any(path.startswith(PATCHES) for path in self.files)
        return {"patches": {"directory": PATCHES}} if has_patches else {}

    def cut_power(self) -> None:
        """Power off all machines without a shutdown."""
        for machine in self.machines.values():
            machine.power_off()

    def boot(self) -> None:
        """Boot the machines that are powered off."""
        for machine in self.machines.values():
            machine.boot()

    def destroy(self, *names: str) -> None:
        """Power off these machines and delete their disks. Their addresses no longer respond."""
        machines = [self.machines.pop(name) for name in names]
        for machine in machines:
            machine.power_off()
        for machine in machines:
            shutil.rmtree(machine.disk)

    def delete_node(self, name: str) -> None:
        """Delete a Node object, so that kubeadm allows another machine to join with the same name."""
        other = next(candidate for candidate in self.machines if candidate != name)
        self.kubectl("delete", "node", name, node=other)

    def kubeconfig(self, name: str = "cp1") -> Path:
        """Return an admin kubeconfig that connects from the test host to this node's API server."""
        machine = self.machines[name]
        admin_config = (machine.disk / "etc/kubernetes/admin.conf").read_text()
        path = self.network.directory / f"{name}.kubeconfig"
        path.write_text(re.sub(r"server: .*", f"server: https://{machine.address}:6443", admin_config))
        return path

    def kubectl(self, *args: str | Path, node: str = "cp1", stdin: str | None = None, seconds: float = 120) -> str:
        """Run kubectl on the test host, and return its standard output."""
        program = self._kit.programs / "kubectl"
        return self.network.run(program, f"--kubeconfig={self.kubeconfig(node)}", *args, stdin=stdin, seconds=seconds)

    def get_json(self, *args: str, node: str = "cp1") -> dict[str, Any]:
        """Return the parsed output of `kubectl get`, or an empty dictionary if the command fails."""
        try:
            resource: dict[str, Any] = json.loads(
                self.kubectl("get", *args, "-o", "json", "--request-timeout=10s", node=node)
            )
        except CommandFailed:
            return {}
        return resource

    def wait_for_api(self, node: str, *, seconds: float = 300) -> None:
        """Wait until a node's API server is ready. The cluster may be empty."""

        def is_ready() -> bool:
            try:
                self.kubectl("get", "--raw=/readyz", "--request-timeout=10s", node=node)
            except CommandFailed:
                return False
            return True

        wait_for(f"{node}: an API server that is ready", is_ready, seconds=seconds, every=1)

    def wait_until_pods_run(self, *, seconds: float = 300) -> None:
        """Create a pod on each running node through that node's API server, and wait until all of the pods run."""
        name = f"new-{secrets.token_hex(4)}"
        nodes = [machine.name for machine in self.machines.values() if machine.is_on]

        def is_created(node: str) -> bool:
            spec = {
                "nodeSelector": {"kubernetes.io/hostname": node},
                "tolerations": CONTROL_PLANE_TOLERATIONS,
                "containers": [{"name": "pause", "image": PAUSE_IMAGE}],
            }
            pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": f"{name}-{node}"}, "spec": spec}
            try:
                self.kubectl("apply", "--request-timeout=10s", "-f", "-", node=node, stdin=json.dumps(pod))
            except CommandFailed:
                return False
            return True

        def is_running(node: str) -> bool:
            return bool(self.get_json("pod", f"{name}-{node}", node=node).get("status", {}).get("phase") == "Running")

        for node in nodes:
            wait_for(f"{node}: an API server that accepts a pod", partial(is_created, node), seconds=seconds, every=1)
        for node in nodes:
            wait_for(f"{node}: a new pod that runs", partial(is_running, node), seconds=seconds, every=1)

    def make_secret(self, name: str, values: Mapping[str, bytes], *, namespace: str = "kube-system") -> None:
        """Create or update a Secret."""
        data = {key: base64.b64encode(value).decode() for key, value in values.items()}
        metadata = {"name": name, "namespace": namespace}
        document = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}
        self.kubectl("apply", "-f", "-", stdin=json.dumps(document))

    def _kubeadm(
        self, machine: Machine, verb: str, *documents: dict[str, Any], options: list[str] | None = None
    ) -> None:
        machine.write("/etc/kubeadm.yaml", kubeadm_config(*documents, minor=self.minor))
        ignored = f"--ignore-preflight-errors={IGNORED_PREFLIGHT_ERRORS}"
        machine.run("kubeadm", verb, "--config=/etc/kubeadm.yaml", ignored, *(options or []), seconds=900)
        if not self.uses_network_addons:
            machine.run("systemctl", "start", "kube-proxy")

    def point_api_name(self, machine: Machine, *, at: Machine) -> None:
        hosts = machine.disk / "etc/hosts"
        others = [line for line in hosts.read_text().splitlines() if API_NAME not in line]
        hosts.write_text("\n".join([*others, f"{self.load_balancer or at.address} {API_NAME}", ""]))

    @staticmethod
    def _write_pod_network(machine: Machine) -> None:
        addresses = {
            "type": "host-local",
            "ranges": [[{"subnet": f"10.244.{machine.number}.0/24"}]],
            "routes": [{"dst": "0.0.0.0/0"}],
        }
        bridge = {"type": "bridge", "bridge": "cni0", "isGateway": True, "hairpinMode": True, "ipam": addresses}
        ports = {"type": "portmap", "capabilities": {"portMappings": True}}
        network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge, ports]}
        machine.write("/etc/cni/net.d/10-bridge.conflist", json.dumps(network))
