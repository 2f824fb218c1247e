"""The manifests and the data of a kubeadm cluster before and after an upgrade."""

from __future__ import annotations

import json
from collections.abc import Mapping

import yaml

from builders.kubeadm_files import MANIFESTS, kubeadm_objects, kubeadm_settings, static_pod

OLD = "1.33.4"
NEW = "1.34.3"
ETCD = f"{MANIFESTS}/etcd.yaml"
SCHEDULER = f"{MANIFESTS}/kube-scheduler.yaml"


def manifests(node: str, version: str, *, data_dir: str = "/var/lib/etcd") -> dict[str, bytes]:
    """Return a node's manifests by path. Only the old scheduler has the node's manual edit."""
    address = f"10.0.0.{node[-1]}"
    is_old = version < "1.34"
    flags = {
        "etcd": [
            f"--name={node}",
            f"--data-dir={data_dir}",
            f"--initial-advertise-peer-urls=https://{address}:2380",
            f"--listen-client-urls=https://{address}:2379",
            "--experimental-initial-corrupt-check=true" if is_old else "--feature-gates=InitialCorruptCheck=true",
        ],
        "kube-apiserver": [f"--advertise-address={address}"],
        "kube-controller-manager": [],
        "kube-scheduler": [f"--config=/etc/scheduler/{node}.conf"] if is_old else [],
    }
    mounts = {"etcd": data_dir, "kube-scheduler": "/etc/scheduler" if is_old else ""}
    tags = {"etcd": "3.5.21-0" if is_old else "3.6.5-0"}
    files = {}
    for name, command in flags.items():
        pod = yaml.safe_load(static_pod(name, command, {mounts[name]: "Directory"} if mounts.get(name) else {}))
        pod["spec"]["containers"][0]["image"] = f"registry.invalid:5000/{name}:{tags.get(name, f'v{version}')}"
        files[f"{MANIFESTS}/{name}.yaml"] = yaml.safe_dump(pod).encode()
    return files


def node_object(name: str, kubelet: str, *, ready: str = "True") -> dict[bytes, bytes]:
    labels = {"node-role.kubernetes.io/control-plane": ""} if name.startswith("cp") else {}
    node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels}}
    node["status"] = {"nodeInfo": {"kubeletVersion": f"v{kubelet}"}, "conditions": [{"type": "Ready", "status": ready}]}
    return {f"/registry/minions/{name}".encode(): json.dumps(node).encode()}


def cluster_objects(versions: Mapping[str, str], *, configured: str = "") -> dict[bytes, bytes]:
    """Return the etcd entries of a cluster with a worker, and with these versions on its control-plane nodes."""
    settings = kubeadm_settings(kubernetesVersion=f"v{configured or max(versions.values())}")
    objects = kubeadm_objects(settings=settings) | node_object("worker", OLD)
    for node, version in versions.items():
        objects |= node_object(node, version)
        for body in manifests(node, version).values():
            pod = yaml.safe_load(body)
            pod["metadata"] = {"name": f"{pod['metadata']['name']}-{node}", "namespace": "kube-system"}
            pod["spec"]["nodeName"] = node
            objects[f"/registry/pods/kube-system/{pod['metadata']['name']}".encode()] = json.dumps(pod).encode()
    return objects
