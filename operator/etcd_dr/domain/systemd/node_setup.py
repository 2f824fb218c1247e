"""The detected setup of a node that runs etcd as a systemd unit."""

from __future__ import annotations

from etcd_dr.domain.nodes.discovery import NodeSetup


class UnitSetup(NodeSetup):
    """A setup whose `location` is the name of the unit."""

    platform = "systemd"

    @property
    def description(self) -> str:
        return f"systemd unit {self.location}"

    def is_compatible_with(self, other: NodeSetup) -> bool:
        return self.platform == other.platform  # Unit names can differ, as with the instances of a template.
