"""Builds the dependencies for defragmenting members through the etcd API or the Talos machine API."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from functools import partial

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.config.connections import PodsSection
from etcd_dr.config.target import Target
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.maintenance.plan import NodeLimits, PlannedDefragmentation
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.pods.probes import member_liveness_seconds
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import Cancelled, ConfigError, EtcdDrError, KubernetesError, UsageError
from etcd_dr.ports.context import Context
from etcd_dr.wiring.health import inspect_hosts
from etcd_dr.wiring.members import cluster_observer, connect_etcd, connect_members
from etcd_dr.wiring.talos.health import inspect_talos_nodes
from etcd_dr.wiring.talos.members import talos_nodes
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.maintenance.defragment import DefragmentClient, MaintenancePorts

_NODES_SECONDS = 30.0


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
        open_admin=partial(_administer, target, context),
        node_limits=partial(_node_limits, target, context),
    )


def _administer(target: Target, context: Context, endpoint: str, member_id: int) -> DefragmentClient:
    if target.talos is not None:
        return talos_nodes(target.talos, context).open(endpoint)
    admin = connect_etcd(target.require_etcd(), context).connect_admin(endpoint)
    admin.pin(member_id)
    return admin


def _node_limits(target: Target, context: Context, cluster: ClusterCheck, member: PlannedDefragmentation) -> NodeLimits:
    nodes = _inspect_nodes(target, context, cluster, member)
    free_bytes = next((node.disk.free_bytes for node in nodes if node.disk is not None), None)
    pods = target.control_plane.active_pods if target.control_plane is not None else None
    if pods is not None:
        return NodeLimits(free_bytes, _pod_liveness_seconds(pods, context, member))
    return NodeLimits(free_bytes, next((node.etcd.liveness_seconds for node in nodes if node.etcd is not None), None))


def _pod_liveness_seconds(section: PodsSection, context: Context, member: PlannedDefragmentation) -> int | None:
    """Return how many seconds the member can be unresponsive before its liveness probe fails, if known.

    The probe settings come from the Kubernetes API, so no access to the pod's volume is required.
    """
    from etcd_dr.adapters.pods.statefulset import open_statefulset

    try:
        with closing(open_statefulset(section)) as pods:
            report = pods.report(with_volumes=False)
    except (ConfigError, KubernetesError) as error:
        context.events.emit("nodes.unread", level="warning", error_code=error.code, error=str(error))
        return None
    return member_liveness_seconds(report, member.member)


def _inspect_nodes(
    target: Target, context: Context, cluster: ClusterCheck, member: PlannedDefragmentation
) -> list[NodeReport]:
    """Inspect the member's node, and return the report as a one-element list.

    On failure, log a warning and return an empty list. Failures are expected, because etcd-dr often runs in a pod that
    has no login credentials for the configured nodes.
    """
    nodes: list[NodeReport] = []
    try:
        if target.talos is not None:
            talos = inspect_talos_nodes(
                target,
                context,
                nodes=[member.endpoint],
                deadline=_NODES_SECONDS,
                snapshot_facts=None,
                with_health=False,
            )
            nodes = [NodeReport.from_talos(node) for node in talos.nodes]
        elif target.control_plane is not None:
            inspect = partial(
                inspect_hosts, target.replace(etcd=None), context, deadline=_NODES_SECONDS, snapshot_facts=None
            )
            try:
                hosts = inspect(nodes=[member.member])
            except UsageError:  # the node's name differs from the member's name
                hosts = inspect(nodes=())
            hosts = replace(hosts, members=tuple(row.member for row in cluster.view.listed))
            nodes = [
                node for node in hosts.nodes if (hosted := hosts.member_of(node)) and hosted.id == member.member_id
            ]
    except Cancelled:
        raise
    except EtcdDrError as error:
        context.events.emit("nodes.unread", level="warning", error_code=error.code, error=str(error))
    return nodes
