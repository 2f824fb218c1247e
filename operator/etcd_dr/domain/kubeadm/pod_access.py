"""Advises on the Helm values that let the operator's pod read a node's files."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable

from etcd_dr.domain.nodes.kubernetes_paths import KUBERNETES_DIRECTORY
from etcd_dr.domain.snapshots.static_pod_files import is_below
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.hints import ShellCommand, hint

PERMISSION_HINT = hint(
    "If root does not own the file, add this Helm value:",
    ShellCommand("securityContext: {capabilities: {add: [DAC_OVERRIDE]}}"),
    "If the node enforces SELinux, add this Helm value:",
    ShellCommand("podSecurityContext: {seLinuxOptions: {type: spc_t}}"),
)


def mount_hint(paths: Iterable[str]) -> str | None:
    """Return the Helm value that makes the paths readable in the pod, or None if `kubeadm: true` mounts all of them."""
    candidates = {
        _directory_to_mount(escape_unprintable(path)) for path in paths if not is_below(path, KUBERNETES_DIRECTORY)
    }
    mounts = sorted(path for path in candidates if not any(is_below(path, other) for other in candidates - {path}))
    if not mounts:
        return None
    return hint(
        "To let the operator's pod read the files on its node, add these entries to the Helm values:",
        ShellCommand(f"kubeadmHostPaths: [{', '.join(mounts)}]"),
    )


def _directory_to_mount(path: str) -> str:
    """Return the file's directory, because a mounted file is not updated when an editor replaces it."""
    directory = posixpath.dirname(path)
    is_directory = not posixpath.splitext(path)[1]
    has_pod_volumes = is_below("/var/lib/kubelet", directory)
    return path if is_directory or has_pod_volumes else directory
