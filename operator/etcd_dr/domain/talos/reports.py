"""The Talos details of a `NodeReport`."""

from __future__ import annotations

from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.talos.maintenance import MaintenanceMachine
from etcd_dr.domain.talos.node_state import TalosReport


def talos_report(node: NodeReport | None) -> TalosReport | None:
    return node.talos if node is not None else None


def maintenance_machine(node: NodeReport | None) -> MaintenanceMachine | None:
    return node.maintenance if node is not None else None
