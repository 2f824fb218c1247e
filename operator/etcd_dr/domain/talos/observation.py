"""The observed state of the Talos nodes, used by the `doctor` rules."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, fields, replace

from etcd_dr.domain.cluster import Alarm, Member, quorum_size
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import ControlPlaneObservation, FailedProbe
from etcd_dr.domain.members.observation import NOT_PROBED, KubernetesStatus, ProbeResult
from etcd_dr.domain.members.quorum import Quorum, QuorumVerdict
from etcd_dr.domain.members.urls import url_host_port
from etcd_dr.domain.talos.logged_peers import member_id_on
from etcd_dr.domain.talos.node_state import TalosReport
from etcd_dr.errors import AccessDenied

_ETCD_PROBES = frozenset({"status", "members", "quorum_read", "alarms", "etcd_log"})
_CONTROL_PLANE_PROBES = _ETCD_PROBES | {
    "etcd_spec",
    "membership",
    "etcd_volume",
    "data_directory",
    "static_pods",
    "manifests",
    "trustd",
    "controllers_log",
}
_PROBES_COVERED_BY_RULES = frozenset({"kubernetes_authority"})


@dataclass(frozen=True, slots=True)
class TalosObservation(ControlPlaneObservation):
    """The observed state of Talos nodes.

    - `roles` are the roles in the client certificate.
    - `is_complete` is true if all known nodes were inspected.
    - `kubernetes` is read from an API server, which requires the os:admin role.
    - `unreachable_workers` are running machines whose Talos API refuses connections.
    - `membership` and `quorum` come from the cluster health check and are empty if it did not run.
    """

    platform: str = field(default="talos", kw_only=True)
    nodes: tuple[TalosReport, ...]
    roles: tuple[str, ...] = ()
    is_complete: bool = True
    kubernetes: ProbeResult[KubernetesStatus] = NOT_PROBED
    unreachable_workers: tuple[str, ...] = ()
    membership: tuple[Member, ...] = ()
    quorum: Quorum | None = None

    @property
    def control_planes(self) -> tuple[TalosReport, ...]:
        return tuple(node for node in self.nodes if not node.is_worker)

    @property
    def reachable(self) -> tuple[TalosReport, ...]:
        return tuple(node for node in self.control_planes if node.is_reachable)

    @property
    def has_quorum(self) -> bool | None:
        """Whether the cluster has quorum, or None if unknown.

        If the health check was inconclusive, the state of etcd on each node is used instead. The result is
        False if etcd is running on too few nodes to form a majority.
        """
        verdict = self.quorum.verdict if self.quorum is not None else QuorumVerdict.CANNOT_TELL
        if verdict is not QuorumVerdict.CANNOT_TELL:
            return verdict.has_quorum
        nodes = self.control_planes
        possibly_running = sum(not node.is_etcd_stopped for node in nodes)
        return False if self.is_complete and nodes and possibly_running < quorum_size(len(nodes)) else None

    @property
    def has_uninspected_quorum(self) -> bool:
        """Whether the cluster has quorum, possibly on nodes that were not inspected."""
        return bool(self.has_quorum) and not self.is_complete

    @property
    def listed_alarms(self) -> tuple[Alarm, ...] | None:
        """The cluster's alarms, or None if no node returned the alarm list."""
        alarm_lists = [node.alarms.value for node in self.control_planes if node.alarms.value is not None]
        return tuple(alarm for alarms in alarm_lists for alarm in alarms) if alarm_lists else None

    @property
    def failed_probes(self) -> tuple[FailedProbe, ...]:
        unique = {str(probe): probe for probe in _find_failed_probes(self)}
        return tuple(unique.values())

    def find_node_name(self, client_url: str, member_name: str | None) -> str | None:
        host, _ = url_host_port(client_url)
        return next((node.address for node in self.control_planes if node.host == host), None)

    def node_of(self, member: Member) -> TalosReport | None:
        for node in self.nodes:
            if member_id_on(node) == member.id:
                return node

        urls = (*member.peer_urls, *member.client_urls)
        for node in self.nodes:
            if any(f"//{node.host}:" in url or f"//[{node.host}]:" in url for url in urls):
                return node
        return None


def with_health_check(
    observation: TalosObservation, check: ClusterCheck, findings: tuple[Finding, ...]
) -> TalosObservation:
    """Return a copy of the Talos observation that includes the results of a health check.

    Reusing these results avoids querying etcd a second time.
    """
    endpoints = {endpoint.endpoint.removeprefix("talos://"): endpoint for endpoint in check.observation.endpoints}

    def with_responses(node: TalosReport) -> TalosReport:
        endpoint = endpoints.get(node.address)
        if endpoint is None:
            return node
        member_list = endpoint.members
        return replace(
            node,
            status=endpoint.status if endpoint.status_again.value is None else endpoint.status_again,
            members=ProbeResult(
                member_list.value.members if member_list.value else None, member_list.failure, member_list.seconds
            ),
            quorum_read=endpoint.quorum_read,
            alarms=endpoint.alarms,
        )

    return replace(
        observation,
        nodes=tuple(map(with_responses, observation.nodes)),
        membership=check.view.members.members if check.view.members is not None else (),
        quorum=check.quorum,
        health=findings,
    )


def _find_failed_probes(observation: TalosObservation) -> Iterator[FailedProbe]:
    for node in observation.nodes:
        service = node.service("etcd")
        skipped = _PROBES_COVERED_BY_RULES | (_CONTROL_PLANE_PROBES if node.is_worker else frozenset())
        if node.is_etcd_stopped or (service is not None and not service.is_healthy):
            skipped |= _ETCD_PROBES  # The findings already explain why etcd is not responding.
        for probe_name in (probe.name for probe in fields(node) if probe.name not in ("address", *skipped)):
            failure = getattr(node, probe_name).failure
            if failure is not None and node.is_reachable:
                is_access_denied = failure.code == AccessDenied.code
                yield FailedProbe(probe_name, "" if is_access_denied else node.host, failure)
    if observation.kubernetes.failure is not None:
        yield FailedProbe("kubernetes", "", observation.kubernetes.failure)
