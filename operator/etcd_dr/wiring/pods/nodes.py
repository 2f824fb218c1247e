"""Opens the pods of a StatefulSet as a cluster's nodes."""

from __future__ import annotations

from etcd_dr.adapters.pods.control_plane import open_nodes
from etcd_dr.adapters.pods.member_routes import get_shared_members
from etcd_dr.config.connections import ControlPlaneSection, EtcdInPods
from etcd_dr.config.target import Target
from etcd_dr.ports.context import Cancellation, Context
from etcd_dr.ports.control_plane import ControlPlane
from etcd_dr.ports.nodes import ConfiguredNodes
from etcd_dr.wiring.nodes import NodeWiring


class PodNodeWiring(NodeWiring):
    def open_nodes(self, section: ControlPlaneSection, cancellation: Cancellation) -> ConfiguredNodes:
        return open_nodes(section, cancellation)

    def open_control_plane(self, target: Target, context: Context) -> ControlPlane:
        control_plane = open_nodes(target.require_control_plane(), context.cancellation)
        if isinstance(etcd := target.etcd, EtcdInPods):
            control_plane.uses_port_forward = lambda: get_shared_members(etcd).uses_port_forward()
        return control_plane


IMPLEMENTATION = PodNodeWiring()
