"""Resolves and lists the paths of a node (v1alpha1_server.go, List, and pkg/archiver/walker.go).

- Symbolic links are resolved inside the node's root file system. A listing follows only a link at its root.
- A listing crosses mount points, and includes its root.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

from etcd_dr.adapters.talos.proto import machine_pb2
from real.peers.talos.calls import unknown
from real.peers.talos.node import Node

_MAX_LINKS = 40
_FILE_TYPES = {
    stat.S_IFREG: machine_pb2.ListRequest.REGULAR,
    stat.S_IFDIR: machine_pb2.ListRequest.DIRECTORY,
    stat.S_IFLNK: machine_pb2.ListRequest.SYMLINK,
}
_GO_MODE_BITS = {stat.S_IFDIR: 1 << 31, stat.S_IFLNK: 1 << 27, stat.S_IFIFO: 1 << 25, stat.S_IFSOCK: 1 << 24}


def resolve(node: Node, path: str) -> Path:
    """Return the local path of an existing file, with all symbolic links resolved. Raises OSError."""
    resolved = PurePosixPath("/")
    remaining = list(PurePosixPath("/", path).parts)
    links = 0
    while remaining:
        name = remaining.pop(0)
        candidate = resolved.parent if name == ".." else resolved / name
        if _is_unmounted(node, candidate):
            raise OSError(errno.ENOENT, os.strerror(errno.ENOENT))
        local = node.path(str(candidate))
        if not stat.S_ISLNK(local.lstat().st_mode):
            resolved = candidate
            continue
        links += 1
        if links > _MAX_LINKS:
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
        remaining[:0] = PurePosixPath(_link_target(node, local)).parts
    return node.path(str(resolved))


def go_message(error: OSError) -> str:
    return (error.strerror or "").lower()


def list_files(node: Node, request: machine_pb2.ListRequest) -> Iterator[machine_pb2.FileInfo]:
    """Yield the entries in lexical order, depth first. Raises CallError if the root does not exist."""
    root = PurePosixPath("/", request.root)
    try:
        local = resolve(node, str(root))
        if (resolve(node, str(root.parent)) / root.name).is_symlink():
            root = PurePosixPath(node.to_node_paths(str(local)) or "/")
    except OSError as error:
        raise unknown(f"lstat {root}: {go_message(error)}") from error
    # Without `recurse`, the depth is ignored. With it, 0 means no limit.
    max_depth = (request.recursion_depth or -1) if request.recurse else 1
    pending = [PurePosixPath()]
    while pending:
        relative = pending.pop()
        path = local / relative
        try:
            status = path.lstat()
            names = sorted(child.name for child in path.iterdir()) if stat.S_ISDIR(status.st_mode) else []
        except OSError as error:  # The file was deleted during the listing.
            yield machine_pb2.FileInfo(name=str(root / relative), error=f"lstat {root / relative}: {go_message(error)}")
            continue
        is_selected = not request.types or _FILE_TYPES.get(stat.S_IFMT(status.st_mode)) in request.types
        if is_selected:
            yield _describe(node, path, status, root=root, relative=relative)
        ignores_depth = max_depth < 0 or not (is_selected or node.release.limits_depth_of_filtered_listings)
        if ignores_depth or len(relative.parts) < max_depth:
            pending += [relative / name for name in reversed(names) if not _is_unmounted(node, root / relative / name)]


def _describe(
    node: Node, path: Path, status: os.stat_result, *, root: PurePosixPath, relative: PurePosixPath
) -> machine_pb2.FileInfo:
    is_directory = stat.S_ISDIR(status.st_mode)
    return machine_pb2.FileInfo(
        name=str(root / relative),
        relative_name=str(relative) if relative.parts or is_directory else root.name,
        size=status.st_size,
        mode=status.st_mode & 0o777 | _GO_MODE_BITS.get(stat.S_IFMT(status.st_mode), 0),
        modified=int(status.st_mtime),
        is_dir=is_directory,
        link=_link_target(node, path) if stat.S_ISLNK(status.st_mode) else "",
    )


def _link_target(node: Node, link: Path) -> str:
    return node.to_node_paths(str(link.readlink()))


def _is_unmounted(node: Node, path: PurePosixPath) -> bool:
    return not node.has_mounted_volumes and PurePosixPath("/var") in path.parents
