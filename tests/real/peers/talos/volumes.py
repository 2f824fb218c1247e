"""The volumes of a node, as VolumeStatus resources and Mounts report them, and what a wipe erases.

The layout follows controllers/block/internal/volumes/volumeconfig (system_volumes.go and user_volumes.go).
"""

from __future__ import annotations

import shutil
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any, Literal

from etcd_dr.adapters.talos.proto import machine_pb2
from real.peers.talos.node import DISK_BYTES, ETCD_DIRECTORY, Node

UserVolumeKind = Literal["directory", "partition"]
USER_VOLUMES = "/var/mnt"
_STATE = "/system/state"
_SYSTEM_DIRECTORIES = {
    "/var/lib": "/var/lib",
    "/var/lib/cni": "/var/lib/cni",
    "/var/lib/containerd": "CRI",
    "/var/lib/kubelet": "KUBELET",
    "/var/log": "LOG",
    "/var/log/pods": "/var/log/pods",
    USER_VOLUMES: USER_VOLUMES,
}
"""Maps a path to its volume ID since Talos 1.14. Before that, the ID is the path."""
_SYSTEM_FILES = (
    "/var/lib/containerd/io.containerd.metadata.v1.bolt/meta.db",
    "/var/lib/kubelet/pki/kubelet.crt",
    "/var/log/pods/kube-system_kube-proxy-x7k2p_0f6c/kube-proxy/0.log",
    "/var/system/overlays/opt-diff/cni/bin/flannel",
)
"""Examples of the files that every node has on EPHEMERAL, even without workloads."""


@dataclass(frozen=True, slots=True)
class Volume:
    """A volume. Only a partition has a `device`, and only a volume with a device can be wiped."""

    id: str
    type: str
    path: str
    parent_id: str = ""
    device: str = ""

    @property
    def is_bind_mount(self) -> bool:
        """A user volume of the type `directory` is mounted onto itself."""
        return self.type == "directory" and self.id.startswith("u-")


def list_volumes(node: Node) -> dict[str, Volume]:
    """Return the volumes that have a VolumeStatus, by ID."""
    if node.settings.mode == "container":
        volumes = [Volume("STATE", "directory", _STATE), Volume("EPHEMERAL", "directory", "/var")]
    else:
        volumes = [
            Volume("STATE", "partition", _STATE, device="/dev/vda5"),
            Volume("EPHEMERAL", "partition", "/var", device="/dev/vda6"),
        ]
    if node.release.has_directory_volumes:
        volumes += _system_directories(node)
        volumes += [Volume(path, "overlay", path, "EPHEMERAL") for path in _overlays(node)]
    if node.settings.etcd_volume:
        volumes.append(Volume("ETCD", "partition", ETCD_DIRECTORY, "/var/lib", "/dev/vda7"))
    elif node.release.has_directory_volumes:
        volumes.append(Volume("ETCD", "directory", ETCD_DIRECTORY, "/var/lib"))
    for number, document in enumerate(node.config.find_all("UserVolumeConfig"), start=1):
        kind = document.get("volumeType", "partition")
        device = "" if kind == "directory" else f"/dev/vdb{number}"
        volumes.append(
            Volume(f"u-{document['name']}", kind, f"{USER_VOLUMES}/{document['name']}", USER_VOLUMES, device)
        )
    return {volume.id: volume for volume in sorted(volumes, key=lambda volume: volume.id)}


def volume_specs(node: Node) -> dict[str, Any]:
    """Return the specs of the VolumeStatus resources, by ID."""
    return {volume.id: _spec(node, volume) for volume in list_volumes(node).values()}


def list_mounts(node: Node) -> list[machine_pb2.MountStat]:
    """Return the entries of /proc/mounts. A bind mount has the device and the sizes of its source."""
    mounts = [
        _mount("/dev/loop0", "/", size=80 << 20, available=0),
        _mount("tmpfs", "/run"),
        _mount("tmpfs", "/system"),
    ]
    if not node.has_mounted_volumes:
        return mounts
    volumes = list_volumes(node)
    var_device = volumes["EPHEMERAL"].device or "/dev/sda1"  # A container has a volume of its host.
    if not node.release.has_directory_volumes:  # Later releases mount STATE only while they use it.
        mounts.append(_mount(volumes["STATE"].device or var_device, _STATE))
    mounts.append(_mount(var_device, "/var", available=node.free_bytes))
    overlay_source = "none" if node.release.mounts_overlays_without_a_source else "overlay"
    mounts += [_mount(overlay_source, path, available=node.free_bytes) for path in _overlays(node)]
    for volume in volumes.values():
        if volume.is_bind_mount:
            mounts.append(_mount(var_device, volume.path, available=node.free_bytes))
        elif volume.device and volume.parent_id:
            mounts.append(_mount(volume.device, volume.path))
    return mounts


def create_directories(node: Node) -> None:
    """Create the directories and files that a boot creates on the volumes."""
    paths = [volume.path for volume in list_volumes(node).values() if volume.parent_id and volume.id != "ETCD"]
    for path in (*paths, *_overlays(node), "/var/lib", "/run"):
        node.path(path).mkdir(parents=True, exist_ok=True)
    if node.is_control_plane:
        node.path(ETCD_DIRECTORY).mkdir(mode=0o700, exist_ok=True)
    for file in map(node.path, _SYSTEM_FILES):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("system\n")
    if not node.path("/var/run").is_symlink():
        node.path("/var/run").symlink_to("/run")


def wipe_volumes(node: Node, labels: Collection[str]) -> None:
    """Erase the files on these volumes. Partitions that are mounted inside them are kept."""
    partitions = [volume for volume in list_volumes(node).values() if volume.device and volume.parent_id]
    for volume in partitions:
        if volume.id in labels:
            _delete(node.path(volume.path), keep=())
    if "EPHEMERAL" in labels:
        kept = [node.path(volume.path) for volume in partitions]
        for path in ("/var", *_overlays(node)):  # An overlay stores its changes in /var/system/overlays.
            _delete(node.path(path), keep=kept)


def _delete(path: Path, *, keep: Collection[Path]) -> None:
    if path in keep:
        return
    if path.is_symlink() or not path.is_dir():
        path.unlink(missing_ok=True)
    elif any(kept.is_relative_to(path) for kept in keep):
        for child in path.iterdir():
            _delete(child, keep=keep)
    else:
        shutil.rmtree(path)


def _system_directories(node: Node) -> list[Volume]:
    ids = {path: name if node.release.has_system_partitions else path for path, name in _SYSTEM_DIRECTORIES.items()}
    return [
        Volume(name, "directory", path, ids.get(str(PurePosixPath(path).parent), "EPHEMERAL"))
        for path, name in ids.items()
    ]


def _overlays(node: Node) -> tuple[str, ...]:
    if node.settings.mode == "container":
        return ()
    if node.release.has_system_partitions:
        return ("/opt",)
    return ("/etc/cni", "/etc/kubernetes", "/usr/libexec/kubernetes", "/opt")


def _spec(node: Node, volume: Volume) -> dict[str, Any]:
    spec: dict[str, Any] = {"phase": "ready"}
    if volume.device:
        spec |= {
            "location": volume.device,
            "mountLocation": volume.device,
            "parentLocation": volume.device.rstrip("0123456789"),
            "size": DISK_BYTES,
            "filesystem": "xfs",
        }
    if not node.release.has_directory_volumes:
        return spec
    spec["type"] = volume.type
    if volume.type == "overlay":
        return spec | {"parentID": volume.parent_id, "mountSpec": {"targetPath": volume.path}}
    if not volume.parent_id:
        return spec | {"mountSpec": {"targetPath": volume.path}}
    name = PurePosixPath(volume.path).name
    bind = {"bindTarget": name} if volume.is_bind_mount else {}
    return spec | {"mountSpec": {"targetPath": name, "parentId": volume.parent_id, **bind}}


def _mount(
    source: str, path: str, *, size: int = DISK_BYTES, available: int = DISK_BYTES // 2
) -> machine_pb2.MountStat:
    return machine_pb2.MountStat(filesystem=source, size=size, available=available, mounted_on=path)
