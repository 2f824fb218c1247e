"""Builds the dependencies for defragmenting members through the Talos machine API."""

from __future__ import annotations

from etcd_dr.config.target import Target
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.maintenance.plan import PlannedDefragmentation
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.talos.reports import report_from_talos
from etcd_dr.ports.context import Context
from etcd_dr.wiring.maintenance import INSPECTION_SECONDS, MaintenanceWiring
from etcd_dr.wiring.talos.health import inspect_talos_nodes
from etcd_dr.wiring.talos.members import talos_nodes
from etcd_dr.workflows.maintenance.defragment import DefragmentClient


class TalosMaintenanceWiring(MaintenanceWiring):
    def open_admin(self, target: Target, context: Context, endpoint: str, member_id: int) -> DefragmentClient:
        return talos_nodes(target.require_talos(), context).open(endpoint)

    def inspect_node(
        self, target: Target, context: Context, cluster: ClusterCheck, member: PlannedDefragmentation
    ) -> list[NodeReport]:
        talos = inspect_talos_nodes(
            target,
            context,
            nodes=[member.endpoint],
            deadline=INSPECTION_SECONDS,
            snapshot_facts=None,
            with_health=False,
        )
        return [report_from_talos(node) for node in talos.nodes]


IMPLEMENTATION = TalosMaintenanceWiring()
