"""Opens the nodes of a `control_plane` section.

A platform's module is imported on demand, because the kubernetes library takes about a second to load.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.discovery import NodeSetup
from etcd_dr.domain.platforms import PlatformInterface
from etcd_dr.ports.context import Cancellation, Context

if TYPE_CHECKING:
    from etcd_dr.ports.control_plane import ControlPlane
    from etcd_dr.ports.nodes import ConfiguredNodes


class NodeWiring(PlatformInterface):
    """Opens the nodes of a `control_plane` section. Each configurable platform implements it in its `nodes` module."""

    implemented_in = "wiring.{platform}.nodes"

    def open_nodes(self, section: ControlPlaneSection, cancellation: Cancellation) -> ConfiguredNodes:
        raise NotImplementedError

    def open_control_plane(self, target: Target, context: Context) -> ControlPlane:
        """Open the nodes for an operation that also connects to the target's members."""
        return self.open_nodes(target.require_control_plane(), context.cancellation)

    def with_detected_settings(
        self, section: ControlPlaneSection, setups: Mapping[str, NodeSetup]
    ) -> ControlPlaneSection:
        """Return the section with the platform's settings for the detected setups, which are keyed by node name."""
        return section

    def can_be_this_host(self) -> bool:
        """Return whether a setup that was detected in this process's file system makes this machine a node."""
        return True


def open_nodes(section: ControlPlaneSection, cancellation: Cancellation) -> ConfiguredNodes:
    """Return the configured nodes without connecting to them. The caller must close the result."""
    return NodeWiring.for_platform(section.platform).open_nodes(section, cancellation)


def open_control_plane(target: Target, context: Context) -> ControlPlane:
    """Return a `ControlPlane` that provides access to the cluster's nodes. The caller must close it."""
    return NodeWiring.for_platform(target.require_control_plane().platform).open_control_plane(target, context)
