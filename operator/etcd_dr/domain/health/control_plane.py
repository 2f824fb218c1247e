"""The observed state of the control-plane nodes, used by the node health rules."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime

from etcd_dr.domain.cluster import Alarm, Member, quorum_size
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import NOT_PROBED, KubernetesStatus, ProbeResult
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.nodes.platforms import get_platform
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.pods.statefulset import StatefulSetReport
from etcd_dr.domain.talos.node_state import TalosReport


@dataclass(frozen=True, slots=True)
class ControlPlaneObservation:
    """The base class for observations of control-plane nodes.

    `snapshots` is None if the snapshot store was not queried, or if the cluster health check already reports on the
    snapshots.
    """

    taken_at: datetime
    snapshots: SnapshotFacts | None = field(default=None, kw_only=True)


@dataclass(frozen=True, slots=True)
class HostsObservation(ControlPlaneObservation):
    """The results of inspecting each node through a shell, in configuration order.

    `members`, `quorum` and `status health` come from the cluster health check and are empty if that check did not run.
    `alarms` is None if no member returned the alarm list.
    """

    platform: str
    nodes: tuple[NodeReport, ...]
    members: tuple[Member, ...] = ()
    quorum: Quorum | None = None
    health: tuple[Finding, ...] = ()
    alarms: tuple[Alarm, ...] | None = None

    @property
    def control_planes(self) -> tuple[NodeReport, ...]:
        return self.nodes

    @property
    def reachable(self) -> tuple[NodeReport, ...]:
        return tuple(node for node in self.nodes if node.is_reachable)

    @property
    def has_quorum(self) -> bool | None:
        verdict = self.quorum.verdict if self.quorum is not None else QuorumVerdict.CANNOT_TELL
        return None if verdict is QuorumVerdict.CANNOT_TELL else verdict.has_quorum

    @property
    def pods(self) -> StatefulSetReport | None:
        return next((node.pods for node in self.nodes if node.pods is not None), None)

    @property
    def has_kubelet(self) -> bool:
        return get_platform(self.platform).has_kubelet

    def show_settings_command(self, node: NodeReport) -> str:
        if node.settings_file:
            return f"cat {node.settings_file}"
        if self.has_kubelet:
            return f"cat {node.manifests_dir}/etcd.yaml"
        return f"systemctl cat {node.unit.name if node.unit else 'etcd'}"

    def member_of(self, node: NodeReport) -> Member | None:
        stored_id = node.data.member_id if node.data is not None else None
        by_id = next((member for member in self.members if member.id == stored_id), None)
        if by_id is not None or node.etcd is None:
            return by_id
        addresses = {url_host_port(url) for url in node.etcd.urls("initial-advertise-peer-urls")}
        for member in self.members:
            if addresses & {url_host_port(url) for url in member.peer_urls}:
                return member
        return next((member for member in self.members if member.name and member.name == node.etcd.member_name), None)


@dataclass(frozen=True, slots=True)
class TalosObservation(ControlPlaneObservation):
    """The observed state of Talos nodes.

    - `roles` are the roles in the client certificate.
    - `is_complete` is true if all known nodes were inspected.
    - `kubernetes` is read from an API server, which requires the os:admin role.
    - `unreachable_workers` are running machines whose Talos API refuses connections.
    - `membership`, `quorum` and `status health` come from the cluster health check and are empty if it did not run.
    """

    nodes: tuple[TalosReport, ...]
    roles: tuple[str, ...] = ()
    is_complete: bool = True
    kubernetes: ProbeResult[KubernetesStatus] = NOT_PROBED
    unreachable_workers: tuple[str, ...] = ()
    membership: tuple[Member, ...] = ()
    quorum: Quorum | None = None
    health: tuple[Finding, ...] = ()

    @property
    def control_planes(self) -> tuple[TalosReport, ...]:
        return tuple(node for node in self.nodes if not node.is_worker)

    @property
    def reachable(self) -> tuple[TalosReport, ...]:
        return tuple(node for node in self.control_planes if node.is_reachable)

    @property
    def has_quorum(self) -> bool | None:
        """Whether the cluster has quorum, or None if unknown.

        If the health check was inconclusive, the state of the etcd service on each node is used instead. The result is
        False if etcd is running on too few nodes to form a majority.
        """
        verdict = self.quorum.verdict if self.quorum is not None else QuorumVerdict.CANNOT_TELL
        if verdict is not QuorumVerdict.CANNOT_TELL:
            return verdict.has_quorum
        services = [node.service("etcd") for node in self.control_planes]
        possibly_running = sum(service is None or service.state == "Running" for service in services)
        return False if self.is_complete and services and possibly_running < quorum_size(len(services)) else None

    @property
    def listed_alarms(self) -> tuple[Alarm, ...] | None:
        """The cluster's alarms, or None if no node returned the alarm list."""
        alarm_lists = [node.alarms.value for node in self.control_planes if node.alarms.value is not None]
        return tuple(alarm for alarms in alarm_lists for alarm in alarms) if alarm_lists else None

    def node_of(self, member: Member) -> TalosReport | None:
        for node in self.nodes:
            if node.status.value and node.status.value.member_id == member.id:
                return node

        urls = (*member.peer_urls, *member.client_urls)
        for node in self.nodes:
            if any(f"//{node.host}:" in url or f"//[{node.host}]:" in url for url in urls):
                return node
        return None
