"""The settings that kubeadm stores in a cluster, and the configuration files that set up a new machine from them.

kubeadm keeps the settings that all nodes share in ConfigMaps. Only a machine's name and address have to be added.
"""

from __future__ import annotations

import base64
import copy
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Self
from urllib.parse import urlsplit

import yaml
from pydantic import BaseModel, ConfigDict

from etcd_dr.domain.nodes.api_endpoint import API_PORT
from etcd_dr.domain.text import join_host_port
from etcd_dr.domain.yaml_loader import load_yaml
from etcd_dr.errors import RecoveryError

DEFAULT_DATA_DIRECTORY = "/var/lib/etcd"
PATCHES_DIRECTORY = "patches"
DISCOVERY_FILE = "discovery.conf"

KUBEADM_CONFIG = "kube-system/kubeadm-config"
KUBELET_CONFIG = "kube-system/kubelet-config"
CLUSTER_INFO = "kube-public/cluster-info"
KUBE_PROXY = "kube-system/kube-proxy"
SETTINGS_CONFIG_MAPS = (KUBEADM_CONFIG, KUBELET_CONFIG, CLUSTER_INFO)

MACHINE_FLAGS = frozenset(
    {
        *("advertise-address", "bind-address", "secure-port", "etcd-servers"),
        *("name", "data-dir", "wal-dir", "force-new-cluster", "initial-cluster", "initial-cluster-state"),
        *("advertise-client-urls", "initial-advertise-peer-urls", "listen-client-urls", "listen-peer-urls"),
        "listen-metrics-urls",
    }
)
"""The flags of the control-plane components that can describe one particular machine."""

# These checks fail on machines that are small or unusual, but that can run a control plane. In an outage, they are
# only warnings.
_TOLERATED_CHECKS = (
    "SystemVerification",
    "Swap",
    "NumCPU",
    "Mem",
    "FileContent--proc-sys-net-bridge-bridge-nf-call-iptables",
)
_EXTERNAL_ETCD_CHECKS = ("ExternalEtcdVersion", "ExternalEtcdClientCertificates")  # They run before etcd is set up.


def peer_url(address: str) -> str:
    return f"https://{join_host_port(address, 2380)}"


def client_url(address: str) -> str:
    return f"https://{join_host_port(address, 2379)}"


def endpoint_host(endpoint: str) -> str:
    return urlsplit(f"//{endpoint}").hostname or ""


def mentions_address(text: str, address: str) -> bool:
    return bool(address) and _address_pattern(address).search(text) is not None


def mentions_host(text: str, host: str) -> bool:
    """Return whether the text contains an IP address or a host name, possibly followed by its domain."""
    if ":" in host:
        return mentions_address(text, host)
    return bool(host) and re.search(rf"(?<![\w.-]){re.escape(host)}(?![\w-])", text) is not None


def replace_address(text: str, old: str, new: str) -> str:
    return _address_pattern(old).sub(lambda _: new, text) if old else text


def _address_pattern(address: str) -> re.Pattern[str]:
    continues = "0-9A-Fa-f:" if ":" in address else r"\w."
    return re.compile(rf"(?<![{continues}]){re.escape(address)}(?![{continues}])")


def replace_server(kubeconfig: str, old_endpoint: str, new_endpoint: str) -> str:
    """Change the `server` lines of a kubeconfig that refer to `old_endpoint`. Other servers are kept."""
    pattern = rf"""(?m)^(\s*server:\s*["']?https://){re.escape(old_endpoint)}(/?["']?\s*)$"""
    return re.sub(pattern, lambda match: f"{match[1]}{new_endpoint}{match[2]}", kubeconfig)


class NodeRegistration(BaseModel):
    """The name of a new Node and the settings of its kubelet. Without `cri_socket`, kubeadm detects the runtime."""

    model_config = ConfigDict(frozen=True)

    name: str
    cri_socket: str = ""
    kubelet_flags: dict[str, str] = {}


@dataclass(frozen=True, slots=True)
class KubeadmSettings:
    """A cluster's ClusterConfiguration and KubeletConfiguration, and the contents of `cluster-info`.

    `published_endpoint` is the `HOST:PORT` at which the nodes reach the API.
    """

    cluster: Mapping[str, Any]
    kubelet: Mapping[str, Any]
    published_endpoint: str

    @classmethod
    def parse(cls, config_maps: Mapping[str, Mapping[str, str]]) -> Self:
        """Parse the data of `SETTINGS_CONFIG_MAPS`. Raises RecoveryError."""
        cluster = _parse_entry(config_maps, KUBEADM_CONFIG, "ClusterConfiguration")
        kubelet = _parse_entry(config_maps, KUBELET_CONFIG, "kubelet")
        servers = re.findall(r"server:\s*https://([^\s/]+)", config_maps.get(CLUSTER_INFO, {}).get("kubeconfig", ""))
        settings = cls(cluster, kubelet, "")
        return replace(settings, published_endpoint=next(iter(servers), settings.configured_endpoint))

    @property
    def kubernetes_version(self) -> str:
        return str(self.cluster.get("kubernetesVersion", ""))

    @property
    def configured_endpoint(self) -> str:
        """The controlPlaneEndpoint as `HOST:PORT`, or an empty string if the cluster has none."""
        text = str(self.cluster.get("controlPlaneEndpoint") or "")
        return text if not text or re.search(r":\d+$", text) else f"{text}:{API_PORT}"

    @property
    def external_etcd(self) -> Mapping[str, Any]:
        return _section(self.cluster, "etcd", "external")

    @property
    def has_cloud_controller(self) -> bool:
        arguments = _section(self.cluster, "controllerManager").get("extraArgs")
        if isinstance(arguments, list):
            return {"name": "cloud-provider", "value": "external"} in arguments
        return _section(arguments).get("cloud-provider") == "external"

    @property
    def etcd_image_tag(self) -> str:
        """The tag of etcd's image, or an empty string if kubeadm uses the default of its release."""
        return str(_section(self.cluster, "etcd", "local").get("imageTag") or "")

    @property
    def data_directory(self) -> str:
        return str(_section(self.cluster, "etcd", "local").get("dataDir") or DEFAULT_DATA_DIRECTORY)

    @property
    def certificates_directory(self) -> str:
        return str(self.cluster.get("certificatesDir") or "/etc/kubernetes/pki")

    def with_endpoint(self, endpoint: str) -> Self:
        return replace(self, cluster={**self.cluster, "controlPlaneEndpoint": endpoint}) if endpoint else self

    def with_external_members(self, addresses: Sequence[str], *, lost_hosts: Collection[str]) -> Self:
        """Replace the lost members of an external etcd with the members at `addresses`."""
        if not self.external_etcd:
            return self
        kept = [url for url in self.external_etcd.get("endpoints") or () if urlsplit(url).hostname not in lost_hosts]
        external = {**self.external_etcd, "endpoints": list(dict.fromkeys((*kept, *map(client_url, addresses))))}
        external.pop("httpEndpoints", None)  # Since 1.35, kubeadm stores a copy of the endpoints here by default.
        return replace(self, cluster={**self.cluster, "etcd": {"external": external}})

    def for_certificate(self, directory: str, hosts: Collection[str]) -> Self:
        """Return settings that issue an API server certificate in `directory`, which is also valid for `hosts`."""
        return replace(
            self, cluster={**self.cluster, "certificatesDir": directory, "apiServer": {"certSANs": [*hosts]}}
        )

    def without_addresses(self, addresses: Collection[str]) -> Self:
        """Remove the extra arguments that would make a component listen on or advertise one of these addresses."""

        def is_kept(name: object, value: object) -> bool:
            return name not in MACHINE_FLAGS or not any(mentions_address(str(value), old) for old in addresses)

        cluster = copy.deepcopy(dict(self.cluster))
        for path in (("apiServer",), ("controllerManager",), ("scheduler",), ("etcd", "local")):
            component = _section(cluster, *path)
            arguments = component.get("extraArgs")
            if isinstance(arguments, dict):  # kubeadm.k8s.io/v1beta3
                component["extraArgs"] = {name: value for name, value in arguments.items() if is_kept(name, value)}
            elif isinstance(arguments, list):
                component["extraArgs"] = [
                    entry for entry in arguments if is_kept(_section(entry).get("name"), _section(entry).get("value"))
                ]
        return replace(self, cluster=cluster)

    @property
    def cluster_yaml(self) -> str:
        return yaml.safe_dump(dict(self.cluster))

    def init_config(self, node: NodeRegistration, *, address: str, port: int) -> bytes:
        """Return the file for `kubeadm init --config`."""
        data_check = f"DirAvailable-{self.data_directory.replace('/', '-')}"  # It also fails on lost+found.
        init = {
            **self._machine_document("InitConfiguration"),
            "localAPIEndpoint": {"advertiseAddress": address, "bindPort": port},
            "nodeRegistration": {
                **self._registration(node),
                "ignorePreflightErrors": [*_TOLERATED_CHECKS, *_EXTERNAL_ETCD_CHECKS, data_check],
            },
            "bootstrapTokens": [{"ttl": "1m"}],  # kubeadm always creates a token, but each join gets its own.
        }
        kubelet = {name: value for name, value in self.kubelet.items() if name != "providerID"}
        return yaml.safe_dump_all([init, dict(self.cluster), kubelet]).encode()

    def join_config(
        self, node: NodeRegistration, *, address: str, port: int, taints: Sequence[Mapping[str, str]]
    ) -> bytes:
        """Return the file for `kubeadm join --config`. The credentials are in `DISCOVERY_FILE`."""
        join = {
            **self._machine_document("JoinConfiguration"),
            "controlPlane": {"localAPIEndpoint": {"advertiseAddress": address, "bindPort": port}},
            "nodeRegistration": {**self._registration(node), "taints": [dict(taint) for taint in taints]},
            "discovery": {"file": {"kubeConfigPath": DISCOVERY_FILE}},
            "caCertPath": f"{self.certificates_directory}/ca.crt",
        }
        return yaml.safe_dump(join).encode()

    def _registration(self, node: NodeRegistration) -> dict[str, Any]:
        flags: object = node.kubelet_flags
        if not str(self.cluster.get("apiVersion")).endswith("/v1beta3"):
            flags = [{"name": name, "value": value} for name, value in node.kubelet_flags.items()]
        fields = {"name": node.name, "criSocket": node.cri_socket, "kubeletExtraArgs": flags}
        return {name: value for name, value in fields.items() if value}

    def _machine_document(self, kind: str) -> dict[str, Any]:
        return {"apiVersion": self.cluster.get("apiVersion"), "kind": kind, "patches": {"directory": PATCHES_DIRECTORY}}


def discovery_kubeconfig(endpoint: str, *, ca_certificate: bytes, token: str) -> bytes:
    """Return a kubeconfig with which a machine finds the cluster and requests its kubelet certificate."""
    cluster = {"server": f"https://{endpoint}", "certificate-authority-data": base64.b64encode(ca_certificate).decode()}
    kubeconfig = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "cluster", "cluster": cluster}],
        "users": [{"name": "bootstrap", "user": {"token": token}}],
        "contexts": [{"name": "bootstrap", "context": {"cluster": "cluster", "user": "bootstrap"}}],
        "current-context": "bootstrap",
    }
    return yaml.safe_dump(kubeconfig).encode()


def _parse_entry(config_maps: Mapping[str, Mapping[str, str]], name: str, key: str) -> Mapping[str, Any]:
    try:
        document = load_yaml(config_maps.get(name, {}).get(key, ""))
    except yaml.YAMLError:
        document = None
    if not isinstance(document, dict) or "apiVersion" not in document:
        raise RecoveryError(
            f"cannot read kubeadm's settings: the ConfigMap has no valid {key}",
            subject=name,
            next_step="Blank machines can join only a cluster that kubeadm has set up.",
        )
    return document


def _section(document: object, *path: str) -> dict[str, Any]:
    for key in path:
        document = document.get(key) if isinstance(document, dict) else None
    return document if isinstance(document, dict) else {}
