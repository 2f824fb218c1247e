"""Opens the cluster and the store that an `upgrade` command works on."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import dataclass

from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster
from etcd_dr.cli.invocation import Invocation
from etcd_dr.config.target import Target
from etcd_dr.domain.upgrades.inspection import UpgradeInspection
from etcd_dr.errors import EtcdDrError
from etcd_dr.ports.context import Context
from etcd_dr.wiring.upgrades import UpgradeToolset, query_cluster
from etcd_dr.workflows.snapshots.catalog import read_catalog


@dataclass(frozen=True, slots=True)
class OpenedCluster:
    """An inspected cluster, and access to its store. `access` is None if no store is configured or available."""

    inspection: UpgradeInspection
    target: Target
    toolset: UpgradeToolset
    access: ClusterAccess | None


def open_and_inspect(invocation: Invocation, stack: ExitStack, context: Context) -> OpenedCluster:
    """Query the etcd members and the snapshot store, and return their state.

    The store stays open until `stack` is closed. Store errors are recorded in the result instead of being raised.
    """
    target = invocation.target()
    problem = ""
    if target.store is not None and target.external_backups is None:
        try:
            access = stack.enter_context(open_cluster(invocation, context, by_members=True, all_stores=True))
            catalog = read_catalog(access.archive)
            target = access.target
        except EtcdDrError as error:
            if error.code == "usage":
                raise
            problem = error.message
        else:
            inspection = UpgradeInspection(access.cluster, query_cluster(target, context), catalog)
            return OpenedCluster(inspection, target, UpgradeToolset(target, context, access.archive), access)
    inspection = UpgradeInspection(target.effective_name, query_cluster(target, context), store_problem=problem)
    return OpenedCluster(inspection, target, UpgradeToolset(target, context), access=None)
