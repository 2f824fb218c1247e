"""The observed state of the control-plane nodes, used by the node health rules."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime

from etcd_dr.domain.cluster import Alarm, Member
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.nodes.platforms import get_platform
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.pods.statefulset import StatefulSetReport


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
