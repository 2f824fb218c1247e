"""A view of a control plane that has only some of its nodes."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from etcd_dr.ports.control_plane import ControlPlane, Node


@dataclass(frozen=True, slots=True)
class SelectedNodes:
    """A `ControlPlane` with the nodes in `names`. The connections still belong to `control_plane`."""

    control_plane: ControlPlane
    names: Collection[str]

    @property
    def platform(self) -> str:
        return self.control_plane.platform

    @property
    def nodes(self) -> Sequence[Node]:
        return [node for node in self.control_plane.nodes if node.name in self.names]

    def close(self) -> None:
        """Do nothing, because the owner of `control_plane` closes the connections."""
