"""Builds the dependencies for defragmenting members."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.config.target import Target
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.maintenance.plan import NodeLimits, PlannedDefragmentation
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import PlatformInterface
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import Cancelled, EtcdDrError, UsageError
from etcd_dr.ports.context import Context
from etcd_dr.wiring.health import inspect_hosts
from etcd_dr.wiring.members import cluster_observer, connect_etcd, connect_members
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.maintenance.defragment import DefragmentClient, MaintenancePorts

INSPECTION_SECONDS = 30.0


class MaintenanceWiring(PlatformInterface):
    """Reaches a member and its node. A platform can override it in its `maintenance` module."""

    implemented_in = "wiring.{platform}.maintenance"

    def open_admin(self, target: Target, context: Context, endpoint: str, member_id: int) -> DefragmentClient:
        admin = connect_etcd(target.require_etcd(), context).connect_admin(endpoint)
        admin.pin(member_id)
        return admin

    def inspect_node(
        self, target: Target, context: Context, cluster: ClusterCheck, member: PlannedDefragmentation
    ) -> list[NodeReport]:
        """Return the report of the member's node as a one-element list, or an empty list if the node is unknown."""
        if target.control_plane is None:
            return []
        inspect = partial(
            inspect_hosts, target.replace(etcd=None), context, deadline=INSPECTION_SECONDS, snapshot_facts=None
        )
        try:
            hosts = inspect(nodes=[member.member])
        except UsageError:  # the node's name differs from the member's name
            hosts = inspect(nodes=())
        hosts = replace(hosts, members=tuple(row.member for row in cluster.view.listed))
        return [node for node in hosts.nodes if (hosted := hosts.member_of(node)) and hosted.id == member.member_id]

    def liveness_seconds(
        self, target: Target, context: Context, member: PlannedDefragmentation, nodes: Sequence[NodeReport]
    ) -> int | None:
        """Return how long the member can be unresponsive before its liveness probe fails, if known."""
        return next((node.etcd.liveness_seconds for node in nodes if node.etcd is not None), None)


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
        return ClusterCheck(observation, thresholds=thresholds, snapshots=snapshot_facts, platform=target.runs_on)

    return MaintenancePorts(
        context=context,
        pause=CancellablePause(context.cancellation),
        archive=archive,
        check_cluster=observe,
        connector=connect_members(target, context),
        open_admin=partial(MaintenanceWiring.for_platform(target.access_platform).open_admin, target, context),
        node_limits=partial(_node_limits, target, context),
    )


def _node_limits(target: Target, context: Context, cluster: ClusterCheck, member: PlannedDefragmentation) -> NodeLimits:
    nodes: list[NodeReport] = []
    try:
        nodes = MaintenanceWiring.for_platform(target.access_platform).inspect_node(target, context, cluster, member)
    except Cancelled:
        raise
    except EtcdDrError as error:  # etcd-dr often runs in a pod that has no login credentials for the nodes.
        context.events.emit("nodes.unread", level="warning", error_code=error.code, error=str(error))
    free_bytes = next((node.disk.free_bytes for node in nodes if node.disk is not None), None)
    return NodeLimits(
        free_bytes,
        MaintenanceWiring.for_platform(target.control_platform).liveness_seconds(target, context, member, nodes),
    )
