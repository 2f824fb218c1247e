"""TODO."""

from __future__ import annotations

from typing import TYPE_CHECKING

from etcd_dr.config.connections import TalosSection
from etcd_dr.ports.context import Context

if TYPE_CHECKING:
    from etcd_dr.adapters.talos.members import TalosNodes


def talos_nodes(section: TalosSection, context: Context, *, shares_connections: bool = False) -> TalosNodes:
    from etcd_dr.adapters.talos.members import TalosNodes

    return TalosNodes(section, clock=context.clock, share_connections=shares_connections)
