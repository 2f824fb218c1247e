"""Builds the dependencies for defragmenting members."""

from __future__ import annotations

from functools import partial

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.config.target import Target
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.maintenance.plan import NodeLimits, PlannedDefragmentation
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.ports.context import Context
from etcd_dr.wiring.members import cluster_observer, connect_members
from etcd_dr.wiring.platforms import advice_platform, platform_wiring
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.maintenance.defragment import MaintenancePorts

INSPECTION_SECONDS = 30.0


def maintenance_ports(
    target: Target, context: Context, archive: Archive | None, snapshot_facts: SnapshotFacts | None
) -> MaintenancePorts:
    """Return the dependencies of a maintenance run. Raises ConfigError if no members are configured.

    `snapshot_facts` is used to identify the expected cluster and, on etcd 3.5, to detect a downgrade that is in
    progress.
    """
    thresholds = Thresholds().with_overrides(target.health.thresholds)

    def observe() -> ClusterCheck:
        observation = cluster_observer(target, context).observe(probe_peers=False)
        return ClusterCheck(
            observation, thresholds=thresholds, snapshots=snapshot_facts, platform=advice_platform(target)
        )

    return MaintenancePorts(
        context=context,
        pause=CancellablePause(context.cancellation),
        archive=archive,
        check_cluster=observe,
        connector=connect_members(target, context),
        open_admin=partial(platform_wiring(target.platform).open_defragment_client, target, context),
        node_limits=partial(_node_limits, target, context),
    )


def _node_limits(target: Target, context: Context, cluster: ClusterCheck, member: PlannedDefragmentation) -> NodeLimits:
    nodes: list[NodeReport] = []
    try:
        nodes = platform_wiring(target.platform).inspect_node(target, context, cluster, member)
    except Cancelled:
        raise
    except EtcdDrError as error:  # etcd-dr often runs in a pod that has no login credentials for the nodes.
        context.events.emit("nodes.unread", level="warning", error_code=error.code, error=str(error))
    free_bytes = next((node.disk.free_bytes for node in nodes if node.disk is not None), None)
    return NodeLimits(
        free_bytes,
        platform_wiring(target.platform).liveness_seconds(target, context, member, nodes),
    )
