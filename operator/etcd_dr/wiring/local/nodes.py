"""Opens the nodes of a test cluster on this machine."""

from __future__ import annotations

from etcd_dr.adapters.local.nodes import open_nodes
from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.nodes import ConfiguredNodes
from etcd_dr.wiring.nodes import NodeWiring


class LocalNodeWiring(NodeWiring):
    def open_nodes(self, section: ControlPlaneSection, cancellation: Cancellation) -> ConfiguredNodes:
        return open_nodes(section, cancellation)


IMPLEMENTATION = LocalNodeWiring()
