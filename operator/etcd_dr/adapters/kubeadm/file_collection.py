"""Collects the files that kubeadm needs to set up blank machines, by following a node's static pod manifests."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.adapters.control_plane_files import FileCollection, ListFiles, ReadFile, read_mode_and_content, walk_files
from etcd_dr.adapters.kubeadm.node_mounts import locate_node_path
from etcd_dr.domain.kubeadm.reprovision_files import KUBEADM_MANIFESTS, find_needed_paths
from etcd_dr.domain.nodes.kubernetes_paths import MANIFESTS_DIRECTORY
from etcd_dr.domain.snapshots.control_plane_files import LOCAL, ControlPlaneFileLimits
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.files import GatheredFiles

if TYPE_CHECKING:
    from etcd_dr.adapters.nodes.shell import Shell


class LocalKubeadmSource:
    """A `ControlPlaneFileSource` that reads the files for reprovisioning from this machine, which is a kubeadm node.

    It omits the node's own certificates and kubeconfigs, because a recovery cannot tell which node they belong to.
    `root` is the directory that contains the node's file system.
    """

    def __init__(self, root: Path = Path("/")) -> None:
        self._root = str(root).rstrip("/")

    def gather(self, *, limits: ControlPlaneFileLimits, cancellation: Cancellation) -> GatheredFiles:
        collection = FileCollection(LOCAL, limits, cancellation)
        _add_reprovision_files(collection, list_files=partial(self._list_files, collection), read=self._read)
        if not collection.files and not collection.missing:
            collection.missing[MANIFESTS_DIRECTORY] = "this machine has no static pod manifests"
        return collection.result()

    def _list_files(self, collection: FileCollection, paths: Sequence[str]) -> list[str]:
        files: list[str] = []
        for path in paths:
            located = self._locate(path)
            if not os.path.isdir(located):  # noqa: PTH112 - never raises
                files.append(path)
                continue
            errors: dict[str, str] = {}
            files += [path + file.removeprefix(located) for file in walk_files(located, errors)]
            collection.missing |= {path + file.removeprefix(located): reason for file, reason in errors.items()}
        return files

    def _locate(self, path: str) -> str:
        return locate_node_path(f"{self._root}{path}")

    def _read(self, path: str, limit_bytes: int) -> tuple[int, bytes] | None:
        try:
            return read_mode_and_content(self._locate(path), limit_bytes=limit_bytes)
        except FileNotFoundError:
            return None


class KubeadmFileSearch:
    """A `FileSearch` for the files that a node's static pods need."""

    directory = MANIFESTS_DIRECTORY

    def __init__(self, open_shell: Callable[[str], Shell]) -> None:
        self._open_shell = open_shell

    def open_shell(self, node: str) -> Shell:
        return self._open_shell(node)

    def add_files(self, collection: FileCollection, *, list_files: ListFiles, read: ReadFile) -> None:
        _add_reprovision_files(collection, list_files=list_files, read=read)


def _add_reprovision_files(collection: FileCollection, *, list_files: ListFiles, read: ReadFile) -> None:
    """Add the static pod manifests, the cluster's identity, the node's settings, and every file that they lead to.

    A file that does not exist is not recorded as missing here. The check of the files against the snapshot reports it.
    """
    for path in list_files([MANIFESTS_DIRECTORY]):
        if posixpath.dirname(path) == MANIFESTS_DIRECTORY and not posixpath.basename(path).startswith("."):
            collection.add(path, read)
    if collection.files.keys().isdisjoint(KUBEADM_MANIFESTS):  # Another tool manages this node's static pods.
        return
    visited: set[str] = set()
    while True:
        needed = find_needed_paths({path: file.body for path, file in collection.files.items()})
        pending = [path for path in (*needed.identity, *needed.referenced, *needed.optional) if path not in visited]
        if not pending:
            return
        visited.update(pending)
        # The identity comes first, so that a large directory cannot use up the limits.
        for path in sorted(list_files(pending), key=lambda path: (path not in needed.identity, path)):
            if path in needed.identity or needed.is_referenced(path) or needed.is_optional(path):
                collection.add(path, read)
