"""Opens the nodes of a `control_plane` section."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.config.target import Target
from etcd_dr.ports.context import Cancellation, Context
from etcd_dr.wiring.platforms import shell_wiring

if TYPE_CHECKING:
    from etcd_dr.ports.control_plane import ControlPlane
    from etcd_dr.ports.nodes import ConfiguredNodes


def open_nodes(section: ControlPlaneSection, cancellation: Cancellation) -> ConfiguredNodes:
    """Return the configured nodes without connecting to them. The caller must close the result."""
    return shell_wiring(section.platform).open_nodes(section, cancellation)


def open_control_plane(target: Target, context: Context) -> ControlPlane:
    """Return a `ControlPlane` that provides access to the cluster's nodes. The caller must close it."""
    return shell_wiring(target.require_control_plane().platform).open_control_plane(target, context)
