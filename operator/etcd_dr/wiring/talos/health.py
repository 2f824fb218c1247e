"""Builds the access check and the inspection of Talos nodes."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from etcd_dr.config.target import Target
from etcd_dr.ports.context import Context
from etcd_dr.wiring.health import HealthWiring, inspect_talos_nodes
from etcd_dr.wiring.talos.members import talos_nodes

if TYPE_CHECKING:
    from etcd_dr.domain.health.control_plane import TalosObservation
    from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
    from etcd_dr.domain.nodes.report import NodeAccess


class TalosHealthWiring(HealthWiring):
    """Inspects the nodes through the Talos API."""

    def check_node_access(self, target: Target, context: Context) -> tuple[NodeAccess, ...]:
        from etcd_dr.workflows.nodes.access import check_talos_access

        fleet = talos_nodes(target.require_talos(), context)
        fleet.raise_if_not_admin()
        return check_talos_access(fleet)

    def inspect_nodes(
        self,
        target: Target,
        context: Context,
        *,
        nodes: Sequence[str],
        deadline: float,
        snapshot_facts: SnapshotFacts | None,
    ) -> TalosObservation:
        return inspect_talos_nodes(target, context, nodes=nodes, deadline=deadline, snapshot_facts=snapshot_facts)

    def inspect_unreachable_members(
        self,
        target: Target,
        context: Context,
        *,
        endpoints: Collection[str],
        names: Collection[str | None],  # noqa: ARG002 - the endpoints are the nodes' addresses
        deadline: float,
    ) -> TalosObservation:
        return inspect_talos_nodes(
            target, context, nodes=sorted(endpoints), deadline=deadline, snapshot_facts=None, with_health=False
        )


IMPLEMENTATION = TalosHealthWiring()
