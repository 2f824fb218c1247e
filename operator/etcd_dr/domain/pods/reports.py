"""The StatefulSet's details in a `NodeReport`."""

from __future__ import annotations

from dataclasses import dataclass, replace

from etcd_dr.domain.nodes.owners import OwningController
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.pods.statefulset import StatefulSetReport


@dataclass(frozen=True, slots=True)
class _PodDetails:
    report: StatefulSetReport
    owners: tuple[OwningController, ...]


def statefulset_report(node: NodeReport | None) -> StatefulSetReport | None:
    details = node.platform_details if node is not None else None
    return details.report if isinstance(details, _PodDetails) else None


def owning_controllers(node: NodeReport | None) -> tuple[OwningController, ...]:
    details = node.platform_details if node is not None else None
    return details.owners if isinstance(details, _PodDetails) else ()


def with_statefulset(
    node: NodeReport, report: StatefulSetReport, owners: tuple[OwningController, ...] = ()
) -> NodeReport:
    restarts = int(report.status(node.name).get("restartCount", 0))
    return replace(node, platform_details=_PodDetails(report, owners), reported_restarts=restarts)
