"""Finds the copy of a control plane's keys that many backup scripts save next to the snapshot."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from etcd_dr.domain.nodes.kubernetes_paths import DEFAULT_CERTIFICATES_DIRECTORY, KUBERNETES_DIRECTORY
from etcd_dr.domain.snapshots.control_plane_files import (
    ControlPlaneFile,
    ControlPlaneFileLimits,
    control_plane_file_name,
)

KEY_DIRECTORY_NAMES = ("pki", "kubernetes", "etc/kubernetes")
"""The directories next to a snapshot file that may have the keys."""
_ORIGIN = "backup"
"""The files are not assigned to a node, because the certificates of one node must not be installed on another."""
_MARKER = "sa.key"
_MAX_FILE_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class BackupKeys:
    """The control-plane files in another tool's backup. `directory` is the location of the keys, for messages."""

    directory: str
    files: tuple[ControlPlaneFile, ...]


@dataclass(frozen=True, slots=True)
class KeyDirectory:
    """The directory of the keys in a listing. `names` maps the files to read to their control-plane file names."""

    directory: str
    names: Mapping[str, str]


def find_key_directory(sizes: Mapping[str, int], *, near: str) -> KeyDirectory | None:
    """Return the keys that are closest to the backup `near`. `sizes` has the size of each file in the listing.

    If the keys are in a copy of /etc/kubernetes, its other files are included, such as the static pod manifests.
    """
    directories = [posixpath.dirname(name) for name in sizes if posixpath.basename(name) == _MARKER]
    if not directories:
        return None
    directory = max(directories, key=lambda name: (len(posixpath.commonprefix([name, near])), name))
    parent = posixpath.dirname(directory)
    root, node_path = directory, DEFAULT_CERTIFICATES_DIRECTORY
    if posixpath.basename(directory) in ("pki", "ssl") and _is_kubernetes_directory(parent, sizes):
        root, node_path = parent, KUBERNETES_DIRECTORY

    limits = ControlPlaneFileLimits()
    names: dict[str, str] = {}
    total_bytes = 0
    # The keys come first, so that other files cannot use up the limits.
    for name in sorted(sizes, key=lambda name: (not name.startswith(directory), name)):
        relative = name.removeprefix(f"{root}/")
        is_below = relative != name or not root
        if not is_below or relative.startswith("tmp/") or sizes[name] > _MAX_FILE_BYTES:
            continue
        total_bytes += sizes[name]
        if len(names) == limits.files or total_bytes > limits.total_bytes:
            break
        try:
            names[name] = control_plane_file_name(_ORIGIN, f"{node_path}/{relative}")
        except ValueError:
            continue
    return KeyDirectory(directory, names)


def _is_kubernetes_directory(directory: str, names: Collection[str]) -> bool:
    manifest = posixpath.join(directory, "manifests/kube-apiserver.yaml")
    return posixpath.basename(directory) == "kubernetes" or manifest in names
