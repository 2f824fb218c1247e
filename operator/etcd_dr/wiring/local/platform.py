"""Builds the adapters for a test cluster on this machine."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcd_dr.config.connections import ControlPlaneSection
from etcd_dr.config.target import Target
from etcd_dr.ports.context import Cancellation, Context
from etcd_dr.wiring.platform import ShellWiring

if TYPE_CHECKING:
    from etcd_dr.ports.nodes import ConfiguredNodes
    from etcd_dr.workflows.recovery.planning.platform import PlatformChecks


class LocalWiring(ShellWiring):
    def open_nodes(self, section: ControlPlaneSection, cancellation: Cancellation) -> ConfiguredNodes:
        from etcd_dr.adapters.local.nodes import open_nodes

        return open_nodes(section, cancellation)

    def checks(self, target: Target, context: Context) -> PlatformChecks:
        from etcd_dr.workflows.recovery.planning.platform import ShellChecks

        return ShellChecks()
