"""Builds the connections to a cluster's members and nodes. Connections open on first use.

Functions raise ConfigError if the members or nodes that they need are not configured. Imports are deferred, so that
snapshot commands load only the modules that they use.
"""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.config.connections import EtcdSection
from etcd_dr.config.fields import Section
from etcd_dr.config.target import Target
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.members.observation import Observation
from etcd_dr.errors import (
    ConfigError,
    EtcdError,
    FileUnreadable,
    KubernetesError,
)
from etcd_dr.ports.context import Clock, Context
from etcd_dr.ports.etcd import EtcdConnector, MemberProbe
from etcd_dr.ports.files import ScratchSpace
from etcd_dr.wiring.talos.members import talos_nodes

if TYPE_CHECKING:
    from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
    from etcd_dr.adapters.pods.members import StatefulSetMembers
    from etcd_dr.adapters.talos.members import TalosNodes
    from etcd_dr.domain.snapshots.mass_deletion import MassDeletionThresholds
    from etcd_dr.ports.control_plane import ControlPlane
    from etcd_dr.workflows.health.count_keys import KeyCounter
    from etcd_dr.workflows.health.observe_cluster import ClusterObserver

_FORWARDED_SECONDS = 8.0


def connect_etcd(section: EtcdSection, context: Context) -> GrpcEtcdConnector:
    from etcd_dr.adapters.etcd.client import GrpcEtcdConnector

    return GrpcEtcdConnector(section, clock=context.clock)


def connect_members(
    target: Target, context: Context, *, for_snapshots: bool = False, nodes: TalosNodes | None = None
) -> EtcdConnector:
    """Return a connector for the cluster's members. Raises ConfigError if no members are configured.

    If both Talos and the etcd API are configured, database hashes come from the etcd API. `for_snapshots` allows taking
    snapshots even if Talos denies access to the member's status. The health check still reports the missing permission.
    """
    if target.talos is None:
        return connect_etcd(target.require_etcd(), context)
    from etcd_dr.adapters.talos.members import TalosConnector

    etcd = connect_etcd(target.etcd, context) if target.etcd is not None else None
    scratch = make_scratch(target) if target.talos.compare_copies and etcd is None else None
    return TalosConnector(nodes or talos_nodes(target.talos, context), etcd, scratch, is_lenient=for_snapshots)


def check_members(target: Target, context: Context) -> None:
    """Validate the connection settings, and raise ConfigError or MemberNotAsked if they are unusable."""
    if target.external_backups is not None and not target.has_members:
        return
    connector = connect_members(target, context)
    connector.connect(connector.endpoints[0]).close()


def make_scratch(target: Target) -> ScratchSpace:
    from etcd_dr.adapters.scratch import DirectoryScratch, MemoryScratch

    if not target.scratch:
        return MemoryScratch(limit_bytes=target.scratch_memory_bytes)
    return DirectoryScratch(target.scratch_dir or Path(tempfile.gettempdir()))


class EmptyClusterObserver:
    """A stand-in observer for a cluster that has external backups but no etcd or Talos endpoints."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock

    def observe(self, *, probe_peers: bool = True) -> Observation:  # noqa: ARG002 - matches ClusterObserver
        return Observation(self.clock.now(), ())


def cluster_observer(
    target: Target, context: Context, *, total_seconds: float | None = None, nodes: TalosNodes | None = None
) -> ClusterObserver:
    from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions

    probe: MemberProbe
    if target.talos is not None:
        from etcd_dr.adapters.talos.members import TalosMemberProbe

        nodes = nodes or talos_nodes(target.talos, context, shares_connections=True)
        probe = TalosMemberProbe(nodes)
    else:
        from etcd_dr.adapters.member_probe import HttpMemberProbe

        probe = HttpMemberProbe(target.require_etcd(), clock=context.clock)
    options = ObserveOptions(
        deadline_seconds=member_timeout_seconds(target, target.health, "timeout"),
        connects_slowly=_is_forwarded(target),
        http_urls=target.health.http_urls,
        total_seconds=total_seconds,
    )
    return ClusterObserver(connect_members(target, context, nodes=nodes), probe, clock=context.clock, options=options)


def _pod_members(target: Target) -> StatefulSetMembers | None:
    from etcd_dr.adapters.member_routing import statefulset_members

    return statefulset_members(target.etcd) if target.etcd is not None else None


def require_statefulset(target: Target) -> None:
    """Raise ConfigError or MemberNotAsked if etcd runs in pods and their StatefulSet cannot be found.

    This prevents a mistyped name from being reported as a lost cluster.
    """
    if (pods := _pod_members(target)) is not None:
        pods.raise_if_undiscovered()


def _is_forwarded(target: Target) -> bool:
    from etcd_dr.adapters.connections import TunneledEtcd

    return isinstance(target.etcd, TunneledEtcd) or ((pods := _pod_members(target)) is not None and pods.is_forwarded)


def member_timeout_seconds(target: Target, section: Section, key: str) -> float:
    timeout: timedelta = getattr(section, key)
    if key not in section.model_fields_set and _is_forwarded(target):
        return _FORWARDED_SECONDS
    return timeout.total_seconds()


def list_members(target: Target, context: Context) -> Sequence[Member]:
    """Return the members of the running cluster, or none if they cannot be listed."""
    from etcd_dr.workflows.health.observe_members import observe_members

    try:
        with observe_members(connect_members(target, context), deadline=target.health.timeout.total_seconds()) as live:
            return live.member_list.members if live.member_list is not None else ()
    except (ConfigError, EtcdError, FileUnreadable, KubernetesError):
        return ()


def platform_for_hints(target: Target) -> str:
    """Return the platform, which `etcd.kubeadm` implies even without node access, as in the Helm chart."""
    is_kubeadm = target.etcd is not None and target.etcd.kubeadm
    return target.runs_on or ("static-pod" if is_kubeadm else "")


def mass_deletion_thresholds(target: Target) -> MassDeletionThresholds | None:
    from etcd_dr.domain.snapshots.mass_deletion import MassDeletionThresholds

    section = target.mass_deletion
    if not section.enabled or target.external_backups is not None:
        return None
    return MassDeletionThresholds(
        section.threshold_percent, section.min_keys, within=section.within, hold=section.alert_duration
    )


def key_counter(target: Target, context: Context) -> KeyCounter | None:
    """Return a key counter, or None if the etcd API is not configured.

    The etcd API is required, because keys cannot be counted through the Talos API.
    """
    from etcd_dr.workflows.health.count_keys import KeyCounter

    if target.etcd is None:
        return None
    return KeyCounter(
        connect_members(target, context),
        clock=context.clock,
        ignored=target.mass_deletion.ignore_prefixes,
        deadline=target.mass_deletion.timeout.total_seconds(),
    )


def open_control_plane(target: Target, context: Context) -> ControlPlane:
    """Return a `ControlPlane` that provides access to the cluster's nodes. The caller must close it."""
    from etcd_dr.wiring.platforms import open_nodes

    section = target.require_control_plane()
    if section.active_pods is None:
        return open_nodes(section, context.cancellation)
    from etcd_dr.adapters.pods import control_plane as pods

    control_plane = pods.open_nodes(section, context.cancellation)
    control_plane.uses_port_forward = lambda: (
        (members := _pod_members(target)) is not None and members.uses_port_forward()
    )
    return control_plane
