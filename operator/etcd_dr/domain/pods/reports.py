"""The StatefulSet's details in a `NodeReport`."""

from __future__ import annotations

from dataclasses import replace

from etcd_dr.domain.nodes.owners import OwningController
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.pods.statefulset import StatefulSetReport


def statefulset_report(node: NodeReport | None) -> StatefulSetReport | None:
    return node.pods if node is not None else None


def owning_controllers(node: NodeReport | None) -> tuple[OwningController, ...]:
    return node.owners if node is not None else ()


def with_statefulset(
    node: NodeReport, report: StatefulSetReport, owners: tuple[OwningController, ...] = ()
) -> NodeReport:
    return replace(node, pods=report, owners=owners)
