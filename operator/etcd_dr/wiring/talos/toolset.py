"""Builds the dependencies of the workflows that use the Talos API."""

from __future__ import annotations

from functools import cached_property

from etcd_dr.ports.talos import TalosFleet
from etcd_dr.wiring.talos.members import talos_nodes
from etcd_dr.wiring.toolset import ConfiguredToolset


class TalosToolset(ConfiguredToolset):
    """Adds the Talos nodes to the dependencies of the snapshot workflows."""

    @cached_property
    def fleet(self) -> TalosFleet:
        return talos_nodes(self._target.require_talos(), self.context)
