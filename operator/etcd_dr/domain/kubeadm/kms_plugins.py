"""Finds a KMS plugin's socket on the node, and the static pod or the API server's sidecar that provides it."""

from __future__ import annotations

import json
import posixpath
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from etcd_dr.domain.kubeadm.copied_files import find_mount_points
from etcd_dr.domain.kubeadm.reprovision_files import API_SERVER_MANIFEST, ReprovisionFiles
from etcd_dr.domain.nodes.kms import TRIAL_DIRECTORY, TRIAL_NAMESPACE, KmsProvider, PluginPod
from etcd_dr.domain.nodes.pod_spec import PodSpec
from etcd_dr.domain.snapshots.static_pod_files import StaticPod, find_references, is_below, parse_static_pod

_COMMON_DIRECTORIES = ("/", "/etc", "/etc/kubernetes", "/run", "/tmp", "/var", "/var/lib")  # noqa: S108
_SIDECAR_VOLUME = {"hostPath": {"path": f"{TRIAL_DIRECTORY}/shared"}}
"""Replaces the emptyDir volume that a sidecar shares with the API server, so that its socket can be reached."""


def locate_plugin(provider: KmsProvider, files: ReprovisionFiles) -> tuple[KmsProvider, PluginPod | None]:
    """Return the provider with the socket's path on the node. Without a pod, the machine must run the plugin."""
    specs = [pod.spec for file in files.other_manifests.values() if (pod := PodSpec.parse(file.body))]
    api_file = files.kubeadm_manifests.get(API_SERVER_MANIFEST)
    if api_file is not None and (api_server := PodSpec.parse(api_file.body)) is not None:
        volumes = [
            {"name": volume.get("name"), **_SIDECAR_VOLUME} if "emptyDir" in volume else volume
            for volume in api_server.spec.get("volumes") or ()
        ]
        if pod_of_server := parse_static_pod(_manifest({"containers": [api_server.container], "volumes": volumes})):
            socket = pod_of_server.containers[0].host_path(provider.socket)
            provider = replace(provider, socket=socket or provider.socket)
        specs.append({**_without_first_container(api_server.spec), "volumes": volumes})

    bodies = {path: file.body for path, file in files.referenced.items() if path != files.encryption_config}
    bodies |= {path: file.body for path, file in files.identity.items() if path.endswith(".crt")}
    # During a key rotation, two plugins can share a directory, so a pod that names the socket comes first.
    socket_name = posixpath.basename(provider.socket).encode()
    for manifest in sorted(map(_manifest, specs), key=lambda manifest: socket_name not in manifest):
        static_pod = parse_static_pod(manifest)
        if static_pod is None or not static_pod.containers:
            continue
        roots = find_references(static_pod, bodies, is_kubernetes_component=False)
        paths = [path for path in bodies if any(is_below(path, root) for root in roots)]
        if _provides(static_pod, provider.socket, names_socket=socket_name in manifest):
            return provider, PluginPod(manifest, paths, find_mount_points([manifest])[0])
    return provider, None


def _without_first_container(spec: Mapping[str, Any]) -> dict[str, Any]:
    """A pod needs an ordinary container, so init containers that keep running become ordinary ones."""
    containers = list(spec["containers"][1:])
    init_containers = []
    for container in spec.get("initContainers") or ():
        if container.get("restartPolicy") == "Always":
            containers.append({**container, "restartPolicy": None})
        else:
            init_containers.append(container)
    return {**spec, "containers": containers, "initContainers": init_containers if containers else []}


def _manifest(spec: Mapping[str, Any]) -> bytes:
    metadata = {"name": "plugin", "namespace": TRIAL_NAMESPACE}
    return json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}, default=str).encode()


def _provides(pod: StaticPod, socket: str, *, names_socket: bool) -> bool:
    """A mount such as /run is not enough evidence, because starting another pod could take over a virtual IP."""
    if socket.startswith("@"):
        return names_socket
    mounts = {_resolve(mount.host_path) for container in pod.containers for mount in container.mounts}
    parents = [path for path in mounts if is_below(_resolve(socket), path)]
    return any(names_socket or path not in _COMMON_DIRECTORIES for path in parents)


def _resolve(path: str) -> str:
    return path.removeprefix("/var") if is_below(path, "/var/run") else path
