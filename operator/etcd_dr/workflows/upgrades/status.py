"""Reads the progress of an upgrade and lists the rollback paths, without changing the cluster."""

from __future__ import annotations

from typing import Protocol

from etcd_dr.domain.nodes.releases import MinorVersion, format_minor
from etcd_dr.domain.upgrades.inspection import UpgradeInspection
from etcd_dr.domain.upgrades.status_report import UpgradeStatusReport
from etcd_dr.ports.context import Context
from etcd_dr.workflows.upgrades.survey import NodeSurveyor

_NODE_TIMEOUT_SECONDS = 5.0


class RollbackDependencies(NodeSurveyor, Protocol):
    @property
    def context(self) -> Context: ...

    def validate_downgrade(self, minor: str) -> str | None:
        """Check whether etcd would accept a downgrade to `minor`, without changing the cluster.

        Returns etcd's reason for rejecting the downgrade, an empty string if it is allowed, or None if no member can be
        queried.
        """


def read_upgrade_status(
    inspection: UpgradeInspection, *, target: MinorVersion | None = None, dependencies: NodeSurveyor
) -> UpgradeStatusReport:
    """Return the status of an upgrade. Raises AccessDenied if all running members deny access."""
    inspection.raise_if_access_denied()
    nodes = dependencies.survey_nodes(inspection.cluster, reads_logs=False, deadline=_NODE_TIMEOUT_SECONDS)
    return UpgradeStatusReport.of(inspection, nodes, target=target)


def find_rollback_paths(
    inspection: UpgradeInspection, *, target: MinorVersion | None, dependencies: RollbackDependencies
) -> UpgradeStatusReport:
    """Return the status of an upgrade with the paths back to `target`, which defaults to the previous version.

    Raises UsageError if that version is unknown or newer than the running version.
    """
    report = read_upgrade_status(inspection, target=target, dependencies=dependencies)
    target = report.require_target()
    downgrade_error = dependencies.validate_downgrade(format_minor(target)) if report.can_validate_downgrade else None
    return report.with_rollback_paths(now=dependencies.context.clock.now(), downgrade_error=downgrade_error)
