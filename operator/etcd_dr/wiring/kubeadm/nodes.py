"""Opens and configures the nodes that run etcd as a static pod."""

from __future__ import annotations

from etcd_dr.adapters.kubeadm.static_pod import open_nodes
from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.wiring.platforms import NodeWiring


class KubeadmNodeWiring(NodeWiring):
    def open_nodes(self, section: ControlPlaneSection, cancellation: Cancellation) -> ControlPlane:
        return open_nodes(section, cancellation)


IMPLEMENTATION = KubeadmNodeWiring()
