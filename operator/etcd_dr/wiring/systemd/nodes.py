"""Opens and configures the nodes that run etcd as a systemd unit."""

from __future__ import annotations

from collections.abc import Mapping

from etcd_dr.adapters.systemd.service import open_nodes
from etcd_dr.config.connections import ControlPlaneSection, StaticPodSection, SystemdSection
from etcd_dr.domain.nodes.discovery import NodeSetup
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.nodes import ConfiguredNodes
from etcd_dr.wiring.nodes import NodeWiring


class SystemdNodeWiring(NodeWiring):
    def open_nodes(self, section: ControlPlaneSection, cancellation: Cancellation) -> ConfiguredNodes:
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


IMPLEMENTATION = SystemdNodeWiring()
