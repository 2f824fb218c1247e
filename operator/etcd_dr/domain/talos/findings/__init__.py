"""The `doctor` rules for Talos nodes."""

from __future__ import annotations

from datetime import timedelta

from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.control_plane import ControlPlaneObservation
from etcd_dr.domain.health.findings import copies, store
from etcd_dr.domain.health.findings.platform import PlatformFindings
from etcd_dr.domain.health.findings.registry import RuleRegistry
from etcd_dr.domain.health.snapshot_facts import SnapshotFacts
from etcd_dr.domain.members.observation import Certificate
from etcd_dr.domain.talos.findings import availability, disk, kubernetes, machines, membership, reachability, services
from etcd_dr.domain.talos.findings.legacy_codes import LEGACY_CODES
from etcd_dr.domain.talos.findings.superseded import drop_superseded
from etcd_dr.domain.talos.observation import TalosObservation

# Talos issues six-hour certificates to pods, and its controller renews them when one hour is left. For such short-lived
# certificates, the warning must not start until the renewal is overdue.
_POD_CERTIFICATE_MAX_LIFETIME = timedelta(hours=12)
_POD_CERTIFICATE_WARNING_SHARE = 1 / 12


class TalosFindings(PlatformFindings):
    """Adds the rules for a `TalosObservation`."""

    legacy_codes = LEGACY_CODES

    def register_rules(self, registry: RuleRegistry) -> None:
        registry.add(
            TalosObservation,
            reachability,
            availability,
            membership,
            services,
            disk,
            machines,
            kubernetes,
            store,
            copies,
        )

    def merge_findings(self, observation: ControlPlaneObservation, node_findings: list[Finding]) -> list[Finding]:
        if isinstance(observation, TalosObservation):
            return [*node_findings, *drop_superseded(observation, node_findings)]
        return super().merge_findings(observation, node_findings)

    def is_recorded_cluster(self, check: ClusterCheck, facts: SnapshotFacts) -> bool:
        # The cluster ID is derived from the CA. If only the CA changed, the next snapshot records the new ID.
        has_same_members = facts.newest is not None and check.has_members_of(facts.newest)
        return has_same_members or super().is_recorded_cluster(check, facts)

    def expiry_warning_share(self, certificate: Certificate, configured_share: float) -> float:
        if certificate.lifetime <= _POD_CERTIFICATE_MAX_LIFETIME:
            return min(configured_share, _POD_CERTIFICATE_WARNING_SHARE)
        return configured_share
