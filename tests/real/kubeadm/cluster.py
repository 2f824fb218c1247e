"""A cluster as kubeadm makes it, with its etcd on the control-plane nodes, and whether Kubernetes works.

    cluster.init("cp1")
    cluster.join("cp2")
    cluster.kubectl("get", "nodes")
    cluster.wait_until_it_works()

Each node reaches the API under one name, which is its own address in its /etc/hosts. So there is no load balancer, and
a node that is down takes nobody with it.
"""

from __future__ import annotations

import base64
import json
import secrets
from collections.abc import Mapping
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
_API = "kubeadm.k8s.io/v1beta4"
_SOCKET = "unix:///run/containerd/containerd.sock"
_PATIENCE = {"controlPlaneComponentHealthCheck": "12m", "kubernetesAPICall": "5m", "discovery": "10m"}
# What it looks for belongs to the computer, not to the machine.
_NOT_LOOKED_AT = "SystemVerification,Swap,NumCPU,Mem,FileContent--proc-sys-net-bridge-bridge-nf-call-iptables"
_EVERYWHERE = [{"key": "node-role.kubernetes.io/control-plane", "operator": "Exists", "effect": "NoSchedule"}]


class KubeadmCluster:
    """Machines `cp1`, `cp2` ... with one cluster on them."""

    def __init__(self, network: Network, *, kit: KubeadmAssets, etcd: EtcdBinaries) -> None:
        self.network = network
        self.machines: dict[str, Machine] = {}
        self._kit = kit
        self._etcd = etcd
        self._token = f"{secrets.token_hex(3)}.{secrets.token_hex(8)}"
        self._certificate_key = secrets.token_hex(32)
        programs = [path for path in (etcd.etcd, etcd.etcdctl, etcd.etcdutl) if path is not None]
        self._etcd_image = pack_programs(
            network.directory / "etcd.tar", name=f"{REGISTRY}/etcd:{etcd.version}", programs=programs
        )

    def machine(self, name: str) -> Machine:
        """Return a machine that is on; a new one has what kubeadm needs, and no cluster."""
        if name not in self.machines:
            made = Machine(self.network, name, number=int(name.removeprefix("cp")), kit=self._kit)
            self._write_pod_network(made)
            made.boot()
            self.machines[name] = made
            self.import_image(name, self._etcd_image)
        return self.machines[name]

    def import_image(self, name: str, image: Path) -> None:
        """Give a machine an image, as if it had been pulled."""
        with image.open("rb") as opened:
            self.machine(name).run("ctr", "-n", "k8s.io", "images", "import", "--digests=false", "-", said=opened)

    def init(self, name: str) -> None:
        """Begin a cluster on this machine."""
        machine = self.machine(name)
        initial = {
            "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": machine.address},
            "nodeRegistration": {"name": name, "criSocket": _SOCKET},
            "bootstrapTokens": [{"token": self._token}],
            "certificateKey": self._certificate_key,
            "timeouts": _PATIENCE,
        }
        cluster = {
            "kind": "ClusterConfiguration",
            "kubernetesVersion": self._kit.version,
            "imageRepository": REGISTRY,
            "controlPlaneEndpoint": f"{API_NAME}:6443",
            "networking": {"podSubnet": "10.244.0.0/16"},
            "etcd": {"local": {"imageTag": self._etcd.version}},
            "dns": {"imageTag": COREDNS_TAG},
        }
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "cgroupDriver": "cgroupfs",
            "failSwapOn": False,
        }
        self._find_api(machine, at=machine)
        self._kubeadm(
            machine, "init", initial, cluster, kubelet, options=["--upload-certs", "--skip-phases=addon/kube-proxy"]
        )

    def join(self, name: str, *, through: str = "cp1") -> None:
        """Let a machine join as one more control-plane node."""
        machine = self.machine(name)
        joining = {
            "kind": "JoinConfiguration",
            "discovery": {
                "bootstrapToken": {
                    "token": self._token,
                    "apiServerEndpoint": f"{API_NAME}:6443",
                    "unsafeSkipCAVerification": True,
                }
            },
            "nodeRegistration": {"name": name, "criSocket": _SOCKET},
            "controlPlane": {
                "certificateKey": self._certificate_key,
                "localAPIEndpoint": {"advertiseAddress": machine.address},
            },
            "timeouts": _PATIENCE,
        }
        self._find_api(machine, at=self.machines[through])
        self._kubeadm(machine, "join", joining)
        self._find_api(machine, at=machine)

    def cut_power(self) -> None:
        """Pull the plugs of all machines."""
        for machine in self.machines.values():
            machine.power_off()

    def boot(self) -> None:
        """Switch on whatever is off."""
        for machine in self.machines.values():
            machine.boot()

    def replace(self, name: str) -> None:
        """Put a new machine with an empty disk in the place of one that is gone; it has no part in the cluster yet."""
        self.machines.pop(name).power_off()
        self.machine(name)

    def forget_node(self, name: str) -> None:
        """Delete a Node, without which kubeadm lets another one join under its name."""
        other = next(each for each in self.machines if each != name)
        self.kubectl("delete", "node", name, node=other)

    def kubeconfig(self, name: str = "cp1") -> Path:
        """Return the administrator's, for the API server of one node, to be used beside the cluster."""
        machine = self.machines[name]
        theirs = (machine.disk / "etc/kubernetes/admin.conf").read_text()
        path = self.network.directory / f"{name}.kubeconfig"
        path.write_text(theirs.replace(API_NAME, machine.address))
        return path

    def kubectl(self, *words: str | Path, node: str = "cp1", said: str | None = None, seconds: float = 120) -> str:
        """Run kubectl beside the cluster, and return what it printed."""
        program = self._kit.programs / "kubectl"
        return self.network.run(program, f"--kubeconfig={self.kubeconfig(node)}", *words, said=said, seconds=seconds)

    def ask(self, *words: str, node: str = "cp1") -> dict[str, Any]:
        """Return what `kubectl get` says, as JSON; empty while there is no answer."""
        try:
            found: dict[str, Any] = json.loads(
                self.kubectl("get", *words, "-o", "json", "--request-timeout=10s", node=node)
            )
        except CommandFailed:
            return {}
        return found

    def wait_for_api(self, node: str, *, seconds: float = 300) -> None:
        """Return once the API server of a node is ready, whatever it serves."""

        def is_ready() -> bool:
            try:
                self.kubectl("get", "--raw=/readyz", "--request-timeout=10s", node=node)
            except CommandFailed:
                return False
            return True

        wait_for(f"{node}: an API server that is ready", is_ready, seconds=seconds, every=1)

    def wait_until_it_works(self, *, seconds: float = 300) -> None:
        """Return once a pod that did not exist before runs on each node that is on, asked of that node's API server."""
        name = f"new-{secrets.token_hex(4)}"
        nodes = [machine.name for machine in self.machines.values() if machine.is_on]

        def is_created(node: str) -> bool:
            spec = {
                "nodeSelector": {"kubernetes.io/hostname": node},
                "tolerations": _EVERYWHERE,
                "containers": [{"name": "pause", "image": PAUSE_IMAGE}],
            }
            pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": f"{name}-{node}"}, "spec": spec}
            try:
                self.kubectl("apply", "--request-timeout=10s", "-f", "-", node=node, said=json.dumps(pod))
            except CommandFailed:
                return False
            return True

        def runs(node: str) -> bool:
            return bool(self.ask("pod", f"{name}-{node}", node=node).get("status", {}).get("phase") == "Running")

        for node in nodes:
            wait_for(f"{node}: an API server that takes a pod", partial(is_created, node), seconds=seconds, every=1)
        for node in nodes:
            wait_for(f"{node}: a new pod that runs", partial(runs, node), seconds=seconds, every=1)

    def make_secret(self, name: str, values: Mapping[str, bytes], *, namespace: str = "kube-system") -> None:
        """Create a Secret, or change it."""
        data = {key: base64.b64encode(value).decode() for key, value in values.items()}
        metadata = {"name": name, "namespace": namespace}
        document = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}
        self.kubectl("apply", "-f", "-", said=json.dumps(document))

    def _kubeadm(
        self, machine: Machine, verb: str, *documents: dict[str, Any], options: list[str] | None = None
    ) -> None:
        whole = [{"apiVersion": _API, **document} for document in documents]
        (machine.disk / "etc/kubeadm.yaml").write_text(yaml.safe_dump_all(whole))
        ignored = f"--ignore-preflight-errors={_NOT_LOOKED_AT}"
        machine.run("kubeadm", verb, "--config=/etc/kubeadm.yaml", ignored, *(options or []), seconds=900)
        machine.run("systemctl", "start", "kube-proxy")

    @staticmethod
    def _find_api(machine: Machine, *, at: Machine) -> None:
        hosts = machine.disk / "etc/hosts"
        others = [line for line in hosts.read_text().splitlines() if API_NAME not in line]
        hosts.write_text("\n".join([*others, f"{at.address} {API_NAME}", ""]))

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
        path = machine.disk / "etc/cni/net.d/10-bridge.conflist"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps(network))
