"""The observed state of the control-plane nodes, used by the node health rules."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime

from etcd_dr.domain.cluster import Alarm, Member
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.nodes.advice import PlatformAdvice
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.platforms import get_platform
from etcd_dr.errors import Failure, MemberTimeout


@dataclass(frozen=True, slots=True)
class FailedProbe:
    """An API query that failed during an inspection.

    `host` is empty if the failure is not specific to one node, as with a missing role.
    """

    name: str
    host: str
    failure: Failure

    def __str__(self) -> str:
        return f"{self.name}{f' on {self.host}' if self.host else ''}: {self.failure.message}"

    @property
    def reason(self) -> str:
        """The cause of the failure, without the API call name, so that similar failures can be grouped."""
        if self.failure.needed_role:
            return f"requires the role {self.failure.needed_role}"
        return "the request timed out" if self.failure.code == MemberTimeout.code else self.failure.message


@dataclass(frozen=True, slots=True)
class ControlPlaneObservation(ABC):
    """The base class for observations of control-plane nodes.

    `snapshots` is None if the snapshot store was not queried, or if the cluster health check already reports on the
    snapshots. `health` contains the findings of that check, and is empty if it did not run.
    """

    taken_at: datetime
    platform: str
    snapshots: SnapshotFacts | None = field(default=None, kw_only=True)
    health: tuple[Finding, ...] = field(default=(), kw_only=True)

    @property
    @abstractmethod
    def control_planes(self) -> Sequence[object]:
        """The reports of the control-plane nodes."""

    @property
    @abstractmethod
    def reachable(self) -> Sequence[object]:
        """The reports of the control-plane nodes that responded."""

    @property
    @abstractmethod
    def has_quorum(self) -> bool | None:
        """Whether the cluster has quorum, or None if unknown."""

    @property
    def several_clusters(self) -> Finding | None:
        """The health check's finding that the nodes run separate clusters. No one member list then covers all nodes."""
        return next((finding for finding in self.health if finding.code == "cluster.several_ids"), None)

    @property
    def failed_probes(self) -> tuple[FailedProbe, ...]:
        """The probes that failed on reachable nodes and are not already explained by a finding."""
        return ()

    @abstractmethod
    def find_node_name(self, client_url: str, member_name: str | None) -> str | None:
        """Return the name under which the findings list a member's node, or None if no node matches."""


@dataclass(frozen=True, slots=True)
class HostsObservation(ControlPlaneObservation):
    """The results of inspecting each node through a shell, in configuration order.

    `members` and `quorum` come from the cluster health check and are empty if that check did not run.
    `alarms` is None if no member returned the alarm list.
    """

    nodes: tuple[NodeReport, ...]
    members: tuple[Member, ...] = ()
    quorum: Quorum | None = None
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
    def commands(self) -> PlatformAdvice:
        return get_platform(self.platform).advice

    def find_node_name(self, client_url: str, member_name: str | None) -> str | None:
        address = url_host_port(client_url)
        for node in self.nodes:
            if node.etcd is None:
                continue
            urls = [*node.etcd.urls("advertise-client-urls"), *node.etcd.urls("listen-client-urls")]
            if address in map(url_host_port, urls) or node.etcd.member_name == member_name:
                return node.name
        return None

    def show_settings_command(self, node: NodeReport) -> str:
        return f"cat {node.settings_file}" if node.settings_file else self.commands.show_service_command(node)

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
