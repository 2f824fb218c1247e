"""Selects the module of the configured platform."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.config.target import Target
from etcd_dr.domain.platforms import load_implementation
from etcd_dr.ports.context import Cancellation, Context

if TYPE_CHECKING:
    from etcd_dr.ports.control_plane import ControlPlane

_InterfaceT = TypeVar("_InterfaceT")


def load_wiring(platform: str, module: str, interface: type[_InterfaceT]) -> _InterfaceT:
    """Return the implementation in `wiring/<platform>/<module>.py`, or the default if there is none."""
    return load_implementation(platform, module, interface, layer="wiring")


class NodeWiring:
    """Opens the nodes of a `control_plane` section. Each configurable platform implements it in its `nodes` module."""

    def open_nodes(self, section: ControlPlaneSection, cancellation: Cancellation) -> ControlPlane:
        raise NotImplementedError

    def open_control_plane(self, target: Target, context: Context) -> ControlPlane:
        """Open the nodes for an operation that also connects to the target's members."""
        return self.open_nodes(target.require_control_plane(), context.cancellation)


def node_wiring(platform: str) -> NodeWiring:
    return load_wiring(platform, "nodes", NodeWiring)


def open_nodes(section: ControlPlaneSection, cancellation: Cancellation) -> ControlPlane:
    """Return the configured nodes without connecting to them. The caller must close the result."""
    return node_wiring(section.platform).open_nodes(section, cancellation)
