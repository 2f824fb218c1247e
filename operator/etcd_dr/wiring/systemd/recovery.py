"""Builds the dependencies of a recovery session for etcd as a systemd service."""

from __future__ import annotations

from collections.abc import Callable

from etcd_dr.domain.kubeadm.etcd_service import UNIT_FILE, SystemdEtcd
from etcd_dr.ports.control_plane import Node
from etcd_dr.ports.kubeadm import KubeadmNode
from etcd_dr.wiring.kubeadm.recovery import KubeadmRecoveryWiring

_FILE_SECONDS = 30.0


class SystemdRecoveryWiring(KubeadmRecoveryWiring):
    def find_tls_paths(self, node: Node, read: Callable[[str], bytes]) -> dict[str, str]:
        if not isinstance(node, KubeadmNode):
            return super().find_tls_paths(node, read)
        files = {UNIT_FILE: read(UNIT_FILE)}
        drop_ins = node.read_files([f"{UNIT_FILE}.d"], deadline=_FILE_SECONDS)
        files |= {path: file.body for path, file in drop_ins.items()}
        files |= {path: read(path) for path in SystemdEtcd.parse(files).environment_files}
        pair = SystemdEtcd.parse(files).key_pairs[0]
        return {"cacert": pair.authority, "cert": pair.certificate, "key": pair.key}


IMPLEMENTATION = SystemdRecoveryWiring()
