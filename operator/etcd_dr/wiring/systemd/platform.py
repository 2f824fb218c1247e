"""Builds the adapters for etcd as a systemd unit, which can run next to kubeadm's API server."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import closing
from typing import TYPE_CHECKING

from etcd_dr.config.connections import ControlPlaneSection, StaticPodSection, SystemdSection
from etcd_dr.config.target import Target
from etcd_dr.errors import NodeError
from etcd_dr.ports.context import Cancellation, Context
from etcd_dr.wiring.kubeadm.platform import KubeadmWiring
from etcd_dr.wiring.nodes import open_control_plane

if TYPE_CHECKING:
    from etcd_dr.domain.nodes.discovery import NodeSetup
    from etcd_dr.ports.control_plane import Node
    from etcd_dr.ports.nodes import ConfiguredNodes

_MANIFEST_SECONDS = 30.0
_FILE_SECONDS = 30.0


class SystemdWiring(KubeadmWiring):
    def open_nodes(self, section: ControlPlaneSection, cancellation: Cancellation) -> ConfiguredNodes:
        from etcd_dr.adapters.systemd.service import open_nodes

        return open_nodes(section, cancellation)

    def with_detected_settings(
        self, section: ControlPlaneSection, setups: Mapping[str, NodeSetup]
    ) -> ControlPlaneSection:
        setup = next(iter(setups.values()))
        if setup.manifests_dir not in ("", section.static_pod.manifests_dir):
            section = section.model_copy(update={"static_pod": StaticPodSection(manifests_dir=setup.manifests_dir)})
        units = {name: other.location for name, other in setups.items() if other.location != setup.location}
        with_units = tuple(
            node.model_copy(update={"unit": units[node.name]}) if node.name in units else node for node in section.nodes
        )
        return section.model_copy(update={"nodes": with_units, "systemd": SystemdSection(unit=setup.location)})

    def can_be_this_host(self) -> bool:
        return True  # A unit that was detected here can also be controlled from here.

    def _has_kubeadm_node(self, target: Target, context: Context) -> bool:
        from etcd_dr.domain.kubeadm.reprovision_files import API_SERVER_MANIFEST

        if target.local_setup is not None:
            return os.access(API_SERVER_MANIFEST, os.R_OK)
        with closing(open_control_plane(target, context)) as plane:
            return any(_can_read(node, API_SERVER_MANIFEST) for node in plane.nodes)

    def find_tls_paths(self, node: Node, read: Callable[[str], bytes]) -> dict[str, str]:
        from etcd_dr.domain.kubeadm.etcd_service import UNIT_FILE, SystemdEtcd
        from etcd_dr.ports.kubeadm import KubeadmNode

        if not isinstance(node, KubeadmNode):
            return super().find_tls_paths(node, read)
        files = {UNIT_FILE: read(UNIT_FILE)}
        drop_ins = node.read_files([f"{UNIT_FILE}.d"], deadline=_FILE_SECONDS)
        files |= {path: file.body for path, file in drop_ins.items()}
        files |= {path: read(path) for path in SystemdEtcd.parse(files).environment_files}
        pair = SystemdEtcd.parse(files).key_pairs[0]
        return {"cacert": pair.authority, "cert": pair.certificate, "key": pair.key}


def _can_read(node: Node, path: str) -> bool:
    try:
        return node.read_file(path, limit_bytes=1 << 20, deadline=_MANIFEST_SECONDS) is not None
    except NodeError:
        return False
