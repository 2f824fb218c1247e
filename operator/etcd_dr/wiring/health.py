"""Builds the health checks and the inspection of the nodes."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.config.connections import NodeSection
from etcd_dr.config.target import Target
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import (
    ConfigError,
    EtcdError,
    Failure,
    KubernetesError,
)
from etcd_dr.ports.context import Context
from etcd_dr.wiring.members import (
    EmptyClusterObserver,
    MemberAccess,
    cluster_observer,
    connect_etcd,
    member_timeout_seconds,
    raise_if_undiscovered,
)
from etcd_dr.wiring.nodes import open_nodes
from etcd_dr.wiring.platforms import advice_platform, platform_wiring

if TYPE_CHECKING:
    from etcd_dr.domain.health.control_plane import HostsObservation
    from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
    from etcd_dr.domain.nodes.report import NodeAccess
    from etcd_dr.domain.snapshots.snapshot import Snapshot
    from etcd_dr.ports.keys import KeyClient
    from etcd_dr.workflows.health.check_health import HealthMonitor
    from etcd_dr.workflows.nodes.examine import EtcdCheckOptions

_HEALTH_CHECK_SHARE = 0.8
"""The share of the `doctor` timeout that the health check may use. A late result would be discarded."""


def make_health_monitor(target: Target, context: Context, *, cluster: str) -> HealthMonitor:
    from etcd_dr.workflows.health.check_health import HealthMonitor

    has_only_backups = target.external_backups is not None and not target.has_members
    # The Helm chart's `kubeadm: true` sets `etcd.kubeadm`, and configures no node access.
    implied_platform = "static-pod" if target.etcd is not None and target.etcd.kubeadm else ""
    return HealthMonitor(
        cluster=cluster,
        observer=EmptyClusterObserver(context.clock) if has_only_backups else cluster_observer(target, context),
        events=context.events,
        thresholds=Thresholds().with_overrides(target.health.thresholds),
        platform=advice_platform(target) or implied_platform,
        platform_observer=platform_wiring(target.platform).make_observer(target, context),
        has_data_of=partial(_has_snapshot_data, target, context),
    )


def _has_snapshot_data(target: Target, context: Context, snapshot: Snapshot, revision: int) -> bool:
    from etcd_dr.workflows.readiness.ownership import has_snapshot_data

    def open_client() -> AbstractContextManager[KeyClient]:
        timeout_seconds = target.health.timeout.total_seconds()
        return connect_etcd(target.require_etcd(), context).open_key_client(context, timeout_seconds=timeout_seconds)

    return has_snapshot_data(snapshot, revision, open_client=open_client)


def node_access(target: Target, context: Context, *, starts_pods: bool = False) -> tuple[NodeAccess, ...]:
    """Check whether this machine can access each configured node, and return one result per node.

    If etcd runs in pods, only Kubernetes permissions are checked by default. Set `starts_pods` to also check volume
    access by starting a pod.
    """
    from etcd_dr.domain.nodes.report import NodeAccess

    wiring = platform_wiring(target.platform)
    try:
        return wiring.check_node_access(target, context) if starts_pods else wiring.check_permissions(target, context)
    except (ConfigError, EtcdError, KubernetesError) as error:
        return (NodeAccess(error.subject or "nodes", "", Failure.of(error)),)


def inspect_hosts(
    target: Target, context: Context, *, nodes: Sequence[str], deadline: float, snapshot_facts: SnapshotFacts | None
) -> HostsObservation:
    """Inspect the given nodes over ssh, or all nodes if `nodes` is empty. An unknown node raises UsageError."""
    from etcd_dr.workflows.nodes.examine import examine_hosts, select_nodes

    raise_if_undiscovered(target)
    section = target.require_control_plane()
    control_plane = open_nodes(section, context.cancellation)
    chosen = select_nodes(section.nodes or [NodeSection(name=node.name) for node in control_plane.nodes], nodes)
    return examine_hosts(
        [node for node in control_plane.nodes if not nodes or node.name in chosen],
        platform=control_plane.platform,
        clock=context.clock,
        deadline=deadline,
        etcd=make_etcd_check(
            target, context, seconds=member_timeout_seconds(target, target.health, "timeout"), deadline=deadline
        )
        if target.etcd is not None
        else None,
        snapshots=snapshot_facts,
    )


def make_etcd_check(
    target: Target, context: Context, *, seconds: float, deadline: float, access: MemberAccess | None = None
) -> EtcdCheckOptions:
    from etcd_dr.workflows.nodes.examine import EtcdCheckOptions

    total = _HEALTH_CHECK_SHARE * deadline
    health = target.health.model_copy(update={"timeout": timedelta(seconds=min(seconds, total))})
    observer = cluster_observer(replace(target, health=health), context, total_seconds=total, access=access)
    thresholds = Thresholds().with_overrides(target.health.thresholds)
    return EtcdCheckOptions(observer.observe, thresholds, CancellablePause(context.cancellation))
