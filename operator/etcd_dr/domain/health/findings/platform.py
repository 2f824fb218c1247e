"""The interface through which a platform adds health rules and refines the shared rules."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

from etcd_dr.domain.findings import Finding, FindingCode
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import ControlPlaneObservation, HostsObservation
from etcd_dr.domain.health.findings.reachability import with_metrics_urls
from etcd_dr.domain.health.findings.registry import RuleRegistry
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import NOT_PROBED, Certificate, ProbeResult
from etcd_dr.domain.nodes.report import HostCertificate, NodeReport


@dataclass(frozen=True, slots=True)
class EtcdSupervision:
    """The state of etcd according to the program that starts it, such as systemd or the kubelet."""

    should_run: bool
    is_restarting: bool
    log_command: str


class PlatformFindings:
    """A platform's part in the findings, which `domain/<platform>/findings` implements."""

    legacy_codes: ClassVar[tuple[FindingCode, ...]] = ()
    """The codes that no rule reports, but that `doctor --explain` accepts."""

    def register_rules(self, registry: RuleRegistry) -> None:
        """Add the platform's rules. They run on every platform, and must report nothing if their data is missing."""

    def state_from_nodes(self, nodes: Sequence[NodeReport]) -> ProbeResult[Any]:
        """Return the `ClusterCheck.platform_state` that a node inspection has already read."""
        return NOT_PROBED

    def adapt_health_findings(self, check: ClusterCheck, findings: list[Finding]) -> list[Finding]:
        """Adapt the findings to `check.platform_state`. Like the rules, this method runs on every platform."""
        return findings

    def merge_findings(self, observation: ControlPlaneObservation, node_findings: list[Finding]) -> list[Finding]:
        """Combine the findings of a node inspection with those of its health check."""
        if isinstance(observation, HostsObservation):
            return [*node_findings, *(with_metrics_urls(observation, finding) for finding in observation.health)]
        return [*node_findings, *observation.health]

    def is_recorded_cluster(self, check: ClusterCheck, facts: SnapshotFacts) -> bool:
        """Return whether the members are the cluster that is recorded in the store."""
        return check.view.cluster_id in facts.marker_cluster_ids

    def etcd_supervision(self, node: NodeReport) -> EtcdSupervision:
        unit = node.unit
        name = unit.name if unit is not None else "etcd"
        return EtcdSupervision(
            should_run=(unit is None or unit.exists) and not node.fences,
            is_restarting=unit is not None and unit.active in ("activating", "failed"),
            log_command=f"tail -n 50 {node.log_file}" if node.log_file else f"journalctl -u {name} -n 50",
        )

    def expiry_warning_share(self, certificate: Certificate, configured_share: float) -> float:
        """Return the largest share of a certificate's lifetime during which its expiry is reported."""
        return configured_share

    def is_rotated_automatically(self, certificate: HostCertificate) -> bool:
        """Return whether a certificate file is replaced shortly before it expires, so that no warning is needed."""
        return False
