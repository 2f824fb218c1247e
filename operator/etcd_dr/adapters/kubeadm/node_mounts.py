"""Finds a node's files from the operator's pod.

The Helm chart mounts /etc/kubernetes at the same path. It puts the node's other files below the directory in
$NODE_FILES_ROOT, because a mount such as /etc would hide the files of the image.
"""

from __future__ import annotations

import os
from pathlib import Path

_MAX_LINKS = 40


def node_files_root() -> str:
    """Return the directory that contains the node's files, or "" outside the operator's pod."""
    return os.environ.get("NODE_FILES_ROOT", "").rstrip("/")


def locate_node_path(path: str) -> str:
    """Return where this process can open a path of the node. A path that is not below the root is returned unchanged."""
    root = node_files_root()
    if not root:
        return path
    # The kernel would resolve an absolute symlink in the pod's file system, so links are followed here.
    node_path = Path(path)
    for _ in range(_MAX_LINKS):
        prefixes = (*reversed(node_path.parents), node_path)
        link = next((prefix for prefix in prefixes if os.path.islink(_mounted(root, prefix))), None)  # noqa: PTH114 - never raises
        if link is None:
            break
        target = link.parent / _mounted(root, link).readlink()
        node_path = Path(os.path.normpath(target / node_path.relative_to(link)))
    located = _mounted(root, node_path)
    return str(located) if _may_exist(located) else path


def _mounted(root: str, node_path: Path) -> Path:
    below_root = Path(f"{root}{node_path}")
    return below_root if _may_exist(below_root) else node_path


def _may_exist(path: Path) -> bool:
    try:
        path.lstat()
    except OSError as error:
        return isinstance(error, PermissionError)
    return True
