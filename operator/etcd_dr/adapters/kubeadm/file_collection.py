"""TODO."""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from etcd_dr.adapters.companions import FileCollection, _add_rebuild_files, read_mode_and_content, walk_files
from etcd_dr.adapters.node_mounts import locate_node_path
from etcd_dr.domain.nodes.kubernetes_paths import MANIFESTS_DIRECTORY
from etcd_dr.domain.snapshots.companions import LOCAL, CompanionLimits
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.files import GatheredFiles


class LocalKubeadmSource:
    """A `CompanionSource` that reads the files for a rebuild from this machine, which is a kubeadm node.

    It omits the node's own certificates and kubeconfigs, because a recovery cannot tell which node they belong to.
    `root` is the directory that contains the node's file system.
    """

    def __init__(self, root: Path = Path("/")) -> None:
        self._root = str(root).rstrip("/")

    def gather(self, *, limits: CompanionLimits, cancellation: Cancellation) -> GatheredFiles:
        collection = FileCollection(LOCAL, limits, cancellation)
        _add_rebuild_files(collection, list_files=partial(self._list_files, collection), read=self._read)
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
