"""Observations of all control-plane nodes, which are the input of the node health rules."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime

from etcd_dr.domain.cluster import Alarm, Member, quorum_size
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.cluster_view import place_of
from etcd_dr.domain.members.observation import NOT_ASKED, Answer, KubernetesStatus
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.nodes.statefulset import StatefulSetReport
from etcd_dr.domain.nodes.talos import TalosReport


@dataclass(frozen=True, slots=True)
class ControlPlaneObservation:
    """What every look at nodes has. `snapshots` None: the store was not asked, or a health round judges it."""

    taken_at: datetime
    snapshots: SnapshotFacts | None = field(default=None, kw_only=True)


@dataclass(frozen=True, slots=True)
class HostsObservation(ControlPlaneObservation):
    """All nodes in the configured order.

    `members`, `quorum` and `health` (the findings of a health round) are what etcd itself says, empty where it was not
    asked. `alarms` None: nobody listed them.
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
    def answering(self) -> tuple[NodeReport, ...]:
        return tuple(node for node in self.nodes if node.answers)

    @property
    def has_quorum(self) -> bool | None:
        verdict = self.quorum.verdict if self.quorum is not None else QuorumVerdict.CANNOT_TELL
        return None if verdict is QuorumVerdict.CANNOT_TELL else verdict.is_held

    @property
    def pods(self) -> StatefulSetReport | None:
        """The StatefulSet whose pods the nodes are."""
        return next((node.pods for node in self.nodes if node.pods is not None), None)

    @property
    def has_kubelet(self) -> bool:
        return platform_named(self.platform).has_kubelet

    def show_settings(self, node: NodeReport) -> str:
        """Return a command that, on the node, shows how etcd is started there."""
        if node.settings_file:
            return f"cat {node.settings_file}"
        if self.has_kubelet:
            return f"cat {node.manifests_dir}/etcd.yaml"
        return f"systemctl cat {node.unit.name if node.unit else 'etcd'}"

    def member_of(self, node: NodeReport) -> Member | None:
        """Return the member that a node stands for: by its data's id, else by its peer URLs, else by its name."""
        stored_id = node.data.member_id if node.data is not None else None
        by_id = next((m for m in self.members if m.id == stored_id), None)
        if by_id is not None or node.etcd is None:
            return by_id
        places = {place_of(url) for url in node.etcd.urls("initial-advertise-peer-urls")}
        by_url = next((m for m in self.members if places & {place_of(url) for url in m.peer_urls}), None)
        return by_url or next((m for m in self.members if m.name and m.name == node.etcd.member_name), None)


@dataclass(frozen=True, slots=True)
class TalosObservation(ControlPlaneObservation):
    """All nodes. `roles` are those of our own certificate.

    `is_whole`: all nodes that are known were looked at, not a selection. `kubernetes` is what an API server says,
    which takes os:admin. `silent_workers` are machines that are up and whose Talos API refuses connections.
    `membership`, `quorum` and `health` (its findings) are of a health round, empty where none was made.
    """

    nodes: tuple[TalosReport, ...]
    roles: tuple[str, ...] = ()
    is_whole: bool = True
    kubernetes: Answer[KubernetesStatus] = NOT_ASKED
    silent_workers: tuple[str, ...] = ()
    membership: tuple[Member, ...] = ()
    quorum: Quorum | None = None
    health: tuple[Finding, ...] = ()

    @property
    def control_planes(self) -> tuple[TalosReport, ...]:
        return tuple(node for node in self.nodes if not node.is_worker)

    @property
    def answering(self) -> tuple[TalosReport, ...]:
        return tuple(node for node in self.control_planes if node.answers)

    @property
    def has_quorum(self) -> bool | None:
        """What the members prove, else whether the nodes rule it out: etcd runs on too few of them. None: not known."""
        verdict = self.quorum.verdict if self.quorum is not None else QuorumVerdict.CANNOT_TELL
        if verdict is not QuorumVerdict.CANNOT_TELL:
            return verdict.is_held
        services = [node.service("etcd") for node in self.control_planes]
        may_run = sum(service is None or service.state == "Running" for service in services)
        return False if self.is_whole and services and may_run < quorum_size(len(services)) else None

    @property
    def listed_alarms(self) -> tuple[Alarm, ...] | None:
        """The alarms of the cluster; None where nobody listed them."""
        told = [node.alarms.value for node in self.control_planes if node.alarms.value is not None]
        return tuple(alarm for alarms in told for alarm in alarms) if told else None

    def node_of(self, member: Member) -> TalosReport | None:
        """Return the node that a member runs on, by its id, else by its addresses."""
        by_id = next((n for n in self.nodes if n.status.value and n.status.value.member_id == member.id), None)
        urls = (*member.peer_urls, *member.client_urls)
        return by_id or next(
            (n for n in self.nodes if any(f"//{n.host}:" in u or f"//[{n.host}]:" in u for u in urls)), None
        )
