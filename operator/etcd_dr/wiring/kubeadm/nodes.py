"""Opens and configures the nodes that run etcd as a static pod."""

from __future__ import annotations

from collections.abc import Mapping

from etcd_dr.adapters.kubeadm.static_pod import open_nodes
from etcd_dr.adapters.nodes.this_host import is_container
from etcd_dr.config.connections import ControlPlaneSection, StaticPodSection
from etcd_dr.domain.nodes.discovery import NodeSetup
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.nodes import ConfiguredNodes
from etcd_dr.wiring.nodes import NodeWiring


class KubeadmNodeWiring(NodeWiring):
    def open_nodes(self, section: ControlPlaneSection, cancellation: Cancellation) -> ConfiguredNodes:
        return open_nodes(section, cancellation)

    def with_detected_settings(
        self, section: ControlPlaneSection, setups: Mapping[str, NodeSetup]
    ) -> ControlPlaneSection:
        setup = next(iter(setups.values()))
        return section.model_copy(update={"static_pod": StaticPodSection(manifests_dir=setup.location)})

    def can_be_this_host(self) -> bool:
        return not is_container()  # A container can mount the node's manifests, but it cannot control the node.


IMPLEMENTATION = KubeadmNodeWiring()
