"""Converts a configuration from talosctl 1.12 into the documents that Talos 1.14 and 1.15 generate.

The documents follow pkg/machinery/config/generate at v1.15.0. Documents that etcd-dr does not read are omitted.
"""

from __future__ import annotations

import base64

from real.peers.talos.machine_config import Document, MachineConfig, document, dump
from real.peers.talos.settings import TalosRelease

_CONTROL_PLANE_ROLE = "node-role.kubernetes.io/control-plane"
_COMPONENT_KINDS = {
    "apiServer": "KubeAPIServerConfig",
    "controllerManager": "KubeControllerManagerConfig",
    "scheduler": "KubeSchedulerConfig",
    "proxy": "KubeProxyConfig",
}


def convert_to_documents(text: str, release: TalosRelease) -> str:
    """Return an unpatched configuration with its v1alpha1 fields moved to their own documents."""
    config = MachineConfig(text)
    machine = config.main["machine"]
    cluster = config.main["cluster"]
    endpoint = cluster.pop("controlPlane")["endpoint"]
    for key in ("extraManifests", "inlineManifests"):  # talosctl writes them as empty lists.
        cluster.pop(key, None)
    is_control_plane = config.machine_type != "worker"
    documents = [
        *_take_discovery(cluster),
        _take_installation(machine),
        document("KubeClusterConfig", clusterName=cluster.pop("clusterName"), endpoint=endpoint),
        *_take_node(machine, is_control_plane=is_control_plane),
        document("KubeNetworkConfig", **cluster.pop("network")),
    ]
    if is_control_plane:
        documents += _take_control_plane(cluster, endpoint=endpoint)
    else:
        documents.append(document("KubeAPIServerCAConfig", acceptedCAs=[_decode(cluster.pop("ca")["crt"])]))
    if is_control_plane and release.has_etcd_documents:
        etcd = cluster.pop("etcd")
        documents += [document("EtcdCAConfig", issuingCA=_issuer(etcd.pop("ca"))), document("EtcdMemberConfig", **etcd)]
    return "---\n".join([dump(config.main), *config.other_texts(), *map(dump, documents)])


def _take_discovery(cluster: Document) -> list[Document]:
    del cluster["discovery"]
    return [
        document("DiscoveryServiceConfig", name="default", endpoint="https://discovery.talos.dev/"),
        document("DiscoveryIdentityConfig", clusterID=cluster.pop("id"), clusterSecret=cluster.pop("secret")),
    ]


def _take_installation(machine: Document) -> Document:
    install = machine.pop("install")
    provisioning = {"diskSelector": {"match": f'disk.dev_path == "{install["disk"]}"'}, "wipe": False}
    return document("UnattendedInstallConfig", installer={"image": install["image"]}, provisioning=provisioning)


def _take_node(machine: Document, *, is_control_plane: bool) -> list[Document]:
    node = document("KubeNodeConfig", nodeIP={})
    if is_control_plane:
        node["labels"] = {_CONTROL_PLANE_ROLE: "", **machine.pop("nodeLabels")}
        node["taints"] = {_CONTROL_PLANE_ROLE: "NoSchedule"}
    image = machine.pop("kubelet")["image"]
    return [node, document("KubeletConfig", image=image, config={}, defaultRuntimeSeccompProfileEnabled=True)]


def _take_control_plane(cluster: Document, *, endpoint: str) -> list[Document]:
    secretbox = {"keys": [{"name": "key2", "secret": cluster.pop("secretboxEncryptionSecret")}]}
    encryption = {"resources": [{"providers": [{"secretbox": secretbox}], "resources": ["secrets"]}]}
    token_issuer = {"privateKey": _decode(cluster.pop("serviceAccount")["key"]), "issuerURL": endpoint}
    return [
        document("KubeAPIServerCAConfig", issuingCA=_issuer(cluster.pop("ca"))),
        document("KubeAggregatorCAConfig", issuingCA=_issuer(cluster.pop("aggregatorCA"))),
        document("KubeEtcdEncryptionConfig", config=encryption),
        document("KubeServiceAccountConfig", issuer=token_issuer),
        *(document(kind, image=cluster.pop(key)["image"]) for key, kind in _COMPONENT_KINDS.items()),
    ]


def _issuer(pair: Document) -> Document:
    return {"cert": _decode(pair["crt"]), "key": _decode(pair["key"])}


def _decode(text: str) -> str:
    return base64.b64decode(text).decode()
