"""Includes kubeadm's files in a manual snapshot if the etcd service runs next to kubeadm's API server."""

from __future__ import annotations

import os
from contextlib import closing
from typing import TYPE_CHECKING

from etcd_dr.config.target import Target
from etcd_dr.errors import NodeError
from etcd_dr.ports.context import Context
from etcd_dr.wiring.kubeadm.backups import KubeadmBackupWiring
from etcd_dr.wiring.nodes import open_control_plane

if TYPE_CHECKING:
    from etcd_dr.ports.control_plane import Node

_MANIFEST_SECONDS = 30.0


class SystemdBackupWiring(KubeadmBackupWiring):
    def _has_kubeadm_node(self, target: Target, context: Context) -> bool:
        from etcd_dr.domain.kubeadm.reprovision_files import API_SERVER_MANIFEST

        if target.local_setup is not None:
            return os.access(API_SERVER_MANIFEST, os.R_OK)
        with closing(open_control_plane(target, context)) as plane:
            return any(_can_read(node, API_SERVER_MANIFEST) for node in plane.nodes)


def _can_read(node: Node, path: str) -> bool:
    try:
        return node.read_file(path, limit_bytes=1 << 20, deadline=_MANIFEST_SECONDS) is not None
    except NodeError:
        return False


IMPLEMENTATION = SystemdBackupWiring()
