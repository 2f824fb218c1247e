"""The state of a cluster and its store, from which every upgrade command starts."""

from __future__ import annotations

from dataclasses import dataclass

from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.upgrade_facts import RollbackSnapshot, find_rollback_snapshot
from etcd_dr.domain.members.cluster_view import rejects_client
from etcd_dr.domain.nodes.releases import MinorVersion
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.text import format_count
from etcd_dr.errors import AccessDenied, UsageError
from etcd_dr.hints import ShellCommand, hint


@dataclass(frozen=True, slots=True)
class UpgradeInspection:
    """The observed state of a cluster and its store.

    `catalog` is None if no store is configured or available. For an unavailable store, `store_problem` is the reason.
    """

    name: str
    cluster: ClusterCheck
    catalog: Catalog | None = None
    store_problem: str = ""

    def find_rollback_snapshot(self, minor: MinorVersion | None) -> RollbackSnapshot | None:
        return find_rollback_snapshot(self.catalog, minor=minor) if self.catalog is not None else None

    def require_store(self) -> None:
        """Raise UsageError if the main store is not available for a rollback snapshot."""
        if self.store_problem:
            raise UsageError(
                f"cannot take a rollback snapshot because the store is unavailable: {self.store_problem}",
                subject="--pin-snapshot",
                next_step=hint("Check the store:", ShellCommand("etcd-dr snapshot list")),
            )
        if self.catalog is None:
            raise UsageError(
                "cannot take a rollback snapshot because no store is configured",
                subject="--pin-snapshot",
                next_step="Specify a store with --store or in the configuration file.",
            )
        stores = self.catalog.stores
        if stores and (failure := stores[0].failure) is not None:
            readable = next(store.name for store in stores if store.failure is None)
            raise UsageError(
                f"cannot take a rollback snapshot because store {stores[0].name} is unavailable: {failure.message}",
                subject="--pin-snapshot",
                next_step=f"To save the rollback snapshot in another store, add --store {readable}.",
            )

    def raise_if_access_denied(self) -> None:
        """Raise AccessDenied if all running members deny access.

        Reporting these members as down could lead the user to stop a working cluster.
        """
        view = self.cluster.view
        denied = [observation for observation in view.unreachable if rejects_client(observation)]
        if denied and not view.reachable:
            raise AccessDenied(
                "cannot determine the etcd versions because access was denied by "
                f"{format_count(len(denied), 'running member')}",
                subject=self.name,
                next_step=hint(
                    "Do not stop any member. Retry with valid credentials and certificates. To find out why access is "
                    "denied, run:",
                    ShellCommand("etcd-dr status health"),
                ),
            )
