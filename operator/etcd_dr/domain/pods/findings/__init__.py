"""The health and `doctor` rules for etcd in a StatefulSet."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import ControlPlaneObservation, HostsObservation
from etcd_dr.domain.health.findings import membership, startup
from etcd_dr.domain.health.findings.platform import PlatformFindings
from etcd_dr.domain.health.findings.registry import RuleRegistry
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.pods.findings import statefulset
from etcd_dr.domain.pods.findings.rule import inspected_statefulset, statefulset_state
from etcd_dr.domain.pods.hints import adapt_to_pods
from etcd_dr.domain.pods.statefulset import StatefulSetReport


class StatefulSetFindings(PlatformFindings):
    """Adds the StatefulSet rules, and replaces the host commands in the shared rules' hints with kubectl commands."""

    def register_rules(self, registry: RuleRegistry) -> None:
        registry.add(ClusterCheck, statefulset, before=membership)
        registry.add(HostsObservation, statefulset, before=startup)

    def state_from_nodes(self, nodes: Sequence[NodeReport]) -> ProbeResult[StatefulSetReport]:
        return ProbeResult(inspected_statefulset(nodes))

    def adapt_health_findings(self, check: ClusterCheck, findings: list[Finding]) -> list[Finding]:
        report = statefulset_state(check).value
        return list(adapt_to_pods(findings, report)) if report is not None else findings

    def merge_findings(self, observation: ControlPlaneObservation, node_findings: list[Finding]) -> list[Finding]:
        if isinstance(observation, HostsObservation) and (report := inspected_statefulset(observation.nodes)):
            return list(adapt_to_pods([*node_findings, *observation.health], report, observation.nodes))
        return super().merge_findings(observation, node_findings)
