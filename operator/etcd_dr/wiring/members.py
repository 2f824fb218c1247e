"""Builds the connections to a cluster's members and nodes. Connections open on first use.

Functions raise ConfigError if the members or nodes that they need are not configured. Imports are deferred, so that
snapshot commands load only the modules that they use.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Collection, Sequence
from contextlib import AbstractContextManager, closing
from dataclasses import replace
from datetime import timedelta
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING

from etcd_dr.adapters.context import CancellablePause
from etcd_dr.config.connections import EtcdSection, NodeSection, TalosSection
from etcd_dr.config.fields import Section
from etcd_dr.config.target import Target
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.members.observation import Observation
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.errors import (
    ConfigError,
    EtcdError,
    Failure,
    FileUnreadable,
    KubernetesError,
    NodeError,
)
from etcd_dr.ports.context import Clock, Context
from etcd_dr.ports.etcd import EtcdConnector, MemberProbe
from etcd_dr.ports.files import ScratchSpace

if TYPE_CHECKING:
    from etcd_dr.adapters.etcd.client import GrpcEtcdConnector
    from etcd_dr.adapters.kubernetes.members import StatefulSetMembers
    from etcd_dr.adapters.talos.members import TalosNodes
    from etcd_dr.domain.health.control_plane import HostsObservation, TalosObservation
    from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
    from etcd_dr.domain.nodes.report import NodeAccess
    from etcd_dr.domain.nodes.statefulset import StatefulSetReport
    from etcd_dr.domain.snapshots.companions import CompanionFile
    from etcd_dr.domain.snapshots.mass_deletion import MassDeletionThresholds
    from etcd_dr.domain.snapshots.snapshot import Snapshot
    from etcd_dr.ports.control_plane import ControlPlane, Node
    from etcd_dr.ports.keys import KeyClient
    from etcd_dr.ports.kubernetes import ApiAccess, ApiServer
    from etcd_dr.workflows.health.check_health import HealthMonitor
    from etcd_dr.workflows.health.count_keys import KeyCounter
    from etcd_dr.workflows.health.observe_cluster import ClusterObserver
    from etcd_dr.workflows.health.observe_pods import PodsObserver
    from etcd_dr.workflows.nodes.examine import EtcdCheckOptions

_HEALTH_CHECK_SHARE = (
    0.8  # The share of the `doctor` timeout that the health check may use. A late result would be discarded.
)
_FORWARDED_SECONDS = 8.0
_MANIFEST_SECONDS = 30.0


def connect_etcd(section: EtcdSection, context: Context) -> GrpcEtcdConnector:
    from etcd_dr.adapters.etcd.client import GrpcEtcdConnector

    return GrpcEtcdConnector(section, clock=context.clock)


def talos_nodes(section: TalosSection, context: Context, *, shares_connections: bool = False) -> TalosNodes:
    from etcd_dr.adapters.talos.members import TalosNodes

    return TalosNodes(section, clock=context.clock, share_connections=shares_connections)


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


def make_health_monitor(target: Target, context: Context, *, cluster: str) -> HealthMonitor:
    from etcd_dr.workflows.health.check_health import HealthMonitor

    has_only_backups = target.external_backups is not None and not target.has_members
    return HealthMonitor(
        cluster=cluster,
        observer=EmptyClusterObserver(context.clock) if has_only_backups else cluster_observer(target, context),
        events=context.events,
        thresholds=Thresholds().with_overrides(target.health.thresholds),
        platform=platform_for_hints(target),
        pods=_pods_observer(target, context),
        has_data_of=partial(_has_snapshot_data, target, context),
    )


def list_members(target: Target, context: Context) -> Sequence[Member]:
    """Return the members of the running cluster, or none if they cannot be listed."""
    from etcd_dr.workflows.health.observe_members import observe_members

    try:
        with observe_members(connect_members(target, context), deadline=target.health.timeout.total_seconds()) as live:
            return live.member_list.members if live.member_list is not None else ()
    except (ConfigError, EtcdError, FileUnreadable, KubernetesError):
        return ()


def _has_snapshot_data(target: Target, context: Context, snapshot: Snapshot, revision: int) -> bool:
    from etcd_dr.workflows.readiness.ownership import has_snapshot_data

    def open_client() -> AbstractContextManager[KeyClient]:
        timeout_seconds = target.health.timeout.total_seconds()
        return connect_etcd(target.require_etcd(), context).open_key_client(context, timeout_seconds=timeout_seconds)

    return has_snapshot_data(snapshot, revision, open_client=open_client)


def platform_for_hints(target: Target) -> str:
    """Return the platform, which `etcd.kubeadm` implies even without node access, as in the Helm chart."""
    is_kubeadm = target.etcd is not None and target.etcd.kubeadm
    return target.runs_on or ("static-pod" if is_kubeadm else "")


def _pods_observer(target: Target, context: Context) -> PodsObserver | None:
    section = target.control_plane.pods if target.control_plane is not None else None
    if section is None:
        return None
    from etcd_dr.adapters.kubernetes.statefulset import open_statefulset
    from etcd_dr.workflows.health.observe_pods import PodsObserver

    # Connect during the first health check, so that an authentication failure is reported as a finding.
    open_once = cache(lambda: open_statefulset(section))

    def read(*, with_volumes: bool) -> StatefulSetReport:
        with closing(open_once()) as pods:
            return pods.report(with_volumes=with_volumes)

    return PodsObserver(read, context.clock)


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


def current_machine_configs(target: Target, context: Context) -> Sequence[CompanionFile]:
    """Return the configurations of the Talos nodes that respond, or none without the os:admin role."""
    if target.talos is None:
        return ()
    from etcd_dr.workflows.nodes.talos_configs import read_control_plane_configs

    fleet = talos_nodes(target.talos, context)
    try:
        fleet.raise_if_not_admin()
        return read_control_plane_configs(fleet, deadline=target.talos.request_timeout.total_seconds())
    except (ConfigError, EtcdError):
        return ()  # The check of node access reports the error.


def with_machine_configs(target: Target, context: Context) -> Target:
    """Return the target with a default applied to `talos.machine_configs` if it is unset.

    CLI commands back up Talos machine configurations by default if encryption is enabled and the user has the Talos
    admin role.
    """
    from etcd_dr.adapters.talos.talosconfig import parse_client_identity
    from etcd_dr.domain.nodes.talos import TalosRole

    section = target.talos
    if section is None or section.machine_configs is not None or not target.encryption.enabled:
        return target
    is_admin = TalosRole.ADMIN in parse_client_identity(talos_nodes(section, context).context()).roles
    return replace(target, talos=section.model_copy(update={"machine_configs": is_admin}))


def with_kubeadm_files(target: Target, context: Context) -> Target:
    """Return the target with a default applied to `control_plane_files.kubeadm` if it is unset.

    If a command detected etcd on a kubeadm node, it has access to that node, and an encrypted snapshot includes the
    node's files. Otherwise, a manual snapshot would become the newest one without being sufficient for a rebuild.
    """
    was_detected = target.local_setup is not None or bool(target.ssh_nodes)
    is_unset = "kubeadm" not in target.control_plane_files.model_fields_set
    if was_detected and is_unset and target.encryption.enabled and _has_kubeadm_node(target, context):
        return replace(target, control_plane_files=target.control_plane_files.model_copy(update={"kubeadm": True}))
    return target


def _has_kubeadm_node(target: Target, context: Context) -> bool:
    """Return whether etcd is a static pod in kubeadm's directory, or a service next to kubeadm's API server."""
    from etcd_dr.domain.snapshots.rebuild_files import API_SERVER_MANIFEST, MANIFESTS_DIRECTORY

    def has_api_server(node: Node) -> bool:
        try:
            return node.read_file(API_SERVER_MANIFEST, limit_bytes=1 << 20, deadline=_MANIFEST_SECONDS) is not None
        except NodeError:
            return False

    section = target.control_plane
    if section is None or section.platform not in ("static-pod", "systemd"):
        return False
    if section.platform == "static-pod":
        return str(section.static_pod.manifests_dir) == MANIFESTS_DIRECTORY
    if target.local_setup is not None:
        return os.access(API_SERVER_MANIFEST, os.R_OK)
    with closing(open_control_plane(target, context)) as plane:
        return any(map(has_api_server, plane.nodes))


def open_control_plane(target: Target, context: Context) -> ControlPlane:
    """Return a `ControlPlane` that provides access to the cluster's nodes. The caller must close it."""
    from etcd_dr.adapters.platforms.selection import open_nodes

    section = target.require_control_plane()
    if section.active_pods is None:
        return open_nodes(section, context.cancellation)
    from etcd_dr.adapters.platforms import pods

    control_plane = pods.open_nodes(section, context.cancellation)
    control_plane.uses_port_forward = lambda: (
        (members := _pod_members(target)) is not None and members.uses_port_forward()
    )
    return control_plane


def node_access(target: Target, context: Context, *, starts_pods: bool = False) -> tuple[NodeAccess, ...]:
    """Check whether this machine can access each configured node, and return one result per node.

    If etcd runs in pods, only Kubernetes permissions are checked by default. Set `starts_pods` to also check volume
    access by starting a pod.
    """
    from etcd_dr.domain.nodes.report import NodeAccess
    from etcd_dr.workflows.nodes.access import check_node_access, check_talos_access

    try:
        section = target.control_plane.active_pods if target.control_plane is not None else None
        if section is not None and not starts_pods:
            from etcd_dr.adapters.kubernetes.statefulset import open_statefulset

            with closing(open_statefulset(section)) as pods:
                pods.raise_if_not_recoverable()
            return (NodeAccess(section.statefulset, "Kubernetes API"),)
        if target.control_plane is not None:
            with closing(open_control_plane(target, context)) as control_plane:
                return check_node_access(control_plane)
        if target.talos is not None:
            fleet = talos_nodes(target.talos, context)
            fleet.raise_if_not_admin()
            return check_talos_access(fleet)
    except (ConfigError, EtcdError, KubernetesError) as error:
        return (NodeAccess(error.subject or "nodes", "", Failure.of(error)),)
    return ()


def inspect_talos_nodes(
    target: Target,
    context: Context,
    *,
    nodes: Sequence[str],
    deadline: float,
    snapshot_facts: SnapshotFacts | None,
    with_health: bool = True,
) -> TalosObservation:
    """Inspect the given Talos nodes, or all nodes if `nodes` is empty."""
    from etcd_dr.adapters.member_probe import SocketPortProbe
    from etcd_dr.adapters.talos.talosconfig import parse_client_identity
    from etcd_dr.workflows.nodes.examine import examine_talos

    def open_api(access: ApiAccess) -> ApiServer:
        from etcd_dr.adapters.kubernetes.control_plane import open_api_server

        return open_api_server(access)

    section = target.require_talos()
    all_nodes = talos_nodes(section, context)
    addresses = [all_nodes.normalize_address(node) for node in nodes] or all_nodes.nodes()
    fleet = talos_nodes(section.model_copy(update={"nodes": tuple(addresses)}), context, shares_connections=True)
    return examine_talos(
        fleet,
        addresses,
        probe=SocketPortProbe(context.clock),
        clock=context.clock,
        deadline=deadline,
        open_api=open_api,
        roles=parse_client_identity(fleet.context()).roles,
        etcd=_make_health_check(target, context, seconds=deadline, deadline=deadline, nodes=fleet)
        if with_health
        else None,
        snapshots=snapshot_facts,
        is_complete=not nodes,
    )


def inspect_hosts(
    target: Target, context: Context, *, nodes: Sequence[str], deadline: float, snapshot_facts: SnapshotFacts | None
) -> HostsObservation:
    """Inspect the given nodes over ssh, or all nodes if `nodes` is empty. An unknown node raises UsageError."""
    from etcd_dr.adapters.platforms.selection import open_nodes
    from etcd_dr.workflows.nodes.examine import examine_hosts, select_nodes

    require_statefulset(target)
    section = target.require_control_plane()
    control_plane = open_nodes(section, context.cancellation)
    chosen = select_nodes(section.nodes or [NodeSection(name=node.name) for node in control_plane.nodes], nodes)
    return examine_hosts(
        [node for node in control_plane.nodes if not nodes or node.name in chosen],
        platform=control_plane.platform,
        clock=context.clock,
        deadline=deadline,
        etcd=_make_health_check(
            target, context, seconds=member_timeout_seconds(target, target.health, "timeout"), deadline=deadline
        )
        if target.etcd is not None
        else None,
        snapshots=snapshot_facts,
    )


def inspect_unreachable_members(
    target: Target, context: Context, *, endpoints: Collection[str], names: Collection[str | None], deadline: float
) -> HostsObservation | TalosObservation:
    """Inspect the nodes that host the unreachable members.

    Nodes are matched to members by address or name. If no node matches, all nodes are inspected.
    """
    from etcd_dr.workflows.nodes.examine import select_unreachable_nodes

    if target.talos is not None:
        return inspect_talos_nodes(
            target, context, nodes=sorted(endpoints), deadline=deadline, snapshot_facts=None, with_health=False
        )
    nodes = select_unreachable_nodes(target.require_control_plane().nodes, endpoints=endpoints, names=names)
    return inspect_hosts(replace(target, etcd=None), context, nodes=nodes, deadline=deadline, snapshot_facts=None)


def _make_health_check(
    target: Target, context: Context, *, seconds: float, deadline: float, nodes: TalosNodes | None = None
) -> EtcdCheckOptions:
    from etcd_dr.workflows.nodes.examine import EtcdCheckOptions

    total = _HEALTH_CHECK_SHARE * deadline
    health = target.health.model_copy(update={"timeout": timedelta(seconds=min(seconds, total))})
    observer = cluster_observer(replace(target, health=health), context, total_seconds=total, nodes=nodes)
    thresholds = Thresholds().with_overrides(target.health.thresholds)
    return EtcdCheckOptions(observer.observe, thresholds, CancellablePause(context.cancellation))
