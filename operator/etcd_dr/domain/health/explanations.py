"""The table of which finding explains which, and the classes of codes that determine a problem's urgency.

List a consequence only if it needs no action of its own, because fixing the cause clears it. Never list a finding that
warns of lost or endangered data. The table must have no cycles.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto

from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.log_causes import CAUSES
from etcd_dr.errors import Failure, NodeUnreachable


class Scope(Enum):
    """Whether a cause can explain only the findings of its own member, or any finding in the cluster."""

    MEMBER = auto()
    CLUSTER = auto()


@dataclass(frozen=True, slots=True)
class Explanation:
    """States that each of the codes in `causes` explains each of the codes in `consequences`."""

    causes: tuple[str, ...]
    scope: Scope
    consequences: tuple[str, ...]
    only_if: Callable[[Finding], bool] | None = None
    """A condition on the consequence, for codes that can also describe an independent problem."""

    def covers(self, consequence: Finding) -> bool:
        return consequence.code in self.consequences and (self.only_if is None or self.only_if(consequence))

    def has_cause(self, cause: Finding, *, of: Finding) -> bool:
        is_same_member = cause.member is not None and cause.member == (of.member or of.evidence.get("nodes"))
        return cause.code in self.causes and (self.scope is Scope.CLUSTER or is_same_member)


def _rejects_connection(finding: Finding) -> bool:
    is_waiting_for_quorum = "reason" in finding.evidence
    return Failure(str(finding.evidence.get("error_code")), "").is_refusal and not is_waiting_for_quorum


def _has_no_diagnosis(finding: Finding) -> bool:
    return not _rejects_connection(finding) and finding.evidence.keys().isdisjoint({"cause", "peer_certificate"})


def _is_node_down(finding: Finding) -> bool:
    return finding.evidence.get("error_code") == NodeUnreachable.code


def _has_inactive_voter(finding: Finding) -> bool:
    return finding.evidence.get("agreeing") != finding.evidence.get("voters")


_UNREACHABLE = ("member.unreachable", "endpoint.unreachable")
_NOT_RUNNING = ("etcd.down", "etcd.restarts", "etcd.crash_loop", "etcd.failed", "pod.crash_loop")
_CANNOT_START = (
    *(cause.name for cause in CAUSES if cause.severity == "critical" and not cause.applies_while_running),
    *("host.address_lost", "log.image", "log.removed"),
    *("cert.missing", "data.damaged", "data.missing", "data.not_mounted", "host.port_taken", "recovery.fence"),
)
_MEMBER_DOWN = (
    *_CANNOT_START,
    *_NOT_RUNNING,
    *("host.unreachable", "pod.etcd_missing", "pod.gated", "pod.missing", "pod.node_silent", "pod.pending"),
    "talos.unreachable",
)

EXPLANATIONS = (
    # One member
    Explanation(("disk.full", "disk.inodes"), Scope.MEMBER, ("log.disk_full",)),
    Explanation(("host.port_taken", "host.address_lost"), Scope.MEMBER, ("log.address",)),
    Explanation(("host.address_lost",), Scope.MEMBER, ("host.port_closed",)),
    Explanation(_CANNOT_START, Scope.MEMBER, _NOT_RUNNING),
    Explanation(_MEMBER_DOWN, Scope.MEMBER, _UNREACHABLE, only_if=_has_no_diagnosis),
    Explanation(_NOT_RUNNING, Scope.MEMBER, ("apiserver.down",)),
    Explanation(("member.unreachable",), Scope.MEMBER, ("nodes.no_access",), only_if=_is_node_down),
    Explanation(("peer.disconnected",), Scope.MEMBER, ("member.isolated",)),
    Explanation(("member.isolated",), Scope.MEMBER, ("member.not_ready", "member.revision_lag")),
    # Certificates and clocks
    Explanation(("cert.missing",), Scope.MEMBER, ("log.file_missing",)),
    Explanation(("cert.expired",), Scope.MEMBER, ("log.certificate_expired",)),
    Explanation(("certificate.expired",), Scope.MEMBER, _UNREACHABLE, only_if=_rejects_connection),
    Explanation(("host.clock", "clock.skew"), Scope.MEMBER, ("log.clock",)),
    # Slow disks
    Explanation(("disk.slow_fsync",), Scope.MEMBER, ("disk.slow_commit", "log.slow_disk", "member.slow")),
    Explanation(("disk.slow_fsync",), Scope.CLUSTER, ("leader.changes",)),
    # Quorum
    Explanation(("quorum.lost",), Scope.CLUSTER, _UNREACHABLE, only_if=_has_no_diagnosis),
    Explanation(
        ("quorum.lost",),
        Scope.CLUSTER,
        (
            *("leader.none", "leader.changes", "member.isolated", "proposals.failing", "snapshot.failing"),
            *("apiserver.down", "etcd.unhealthy", "kubernetes.api_server", "kubernetes.endpoint_silent"),
        ),
    ),
    Explanation(
        ("member.unreachable", "member.isolated", "member.never_started", *_MEMBER_DOWN),
        Scope.CLUSTER,
        ("quorum.no_tolerance",),
        only_if=_has_inactive_voter,
    ),
    Explanation(("members.fewer",), Scope.CLUSTER, ("quorum.even_voters",)),
    Explanation(("statefulset.missing",), Scope.CLUSTER, _UNREACHABLE, only_if=_has_no_diagnosis),
    Explanation(("access.local_fault", "statefulset.missing"), Scope.CLUSTER, ("quorum.unknown",)),
    # Separate clusters
    Explanation(
        ("cluster.several_ids", "etcd.views_differ"),
        Scope.CLUSTER,
        ("quorum.no_tolerance", "quorum.even_voters", "member.unwatched", "etcd.readdressed"),
    ),
    # The quota
    Explanation(("alarm.nospace",), Scope.CLUSTER, ("db.near_quota", "db.growing", "db.fragmented", "log.quota")),
    # The store
    Explanation(
        ("store.unreachable",), Scope.CLUSTER, ("snapshot.failing", "store.lifecycle_unknown", "store.versions_unknown")
    ),
    Explanation(("store.moved",), Scope.CLUSTER, ("schedule.none",)),
    Explanation(("store.marker_damaged",), Scope.CLUSTER, ("snapshot.failing",)),
    Explanation(("snapshot.damaged_newest",), Scope.CLUSTER, ("snapshot.newest_damaged",)),
)
"""If several rows explain a finding, the first row wins."""

RESTATED_CODES = frozenset(
    {"quorum.lost", "store.unreachable", "data.mass_deletion", "drill.failed", "drill.stale", "members.fewer"}
)
"""Codes under which a health check and the readiness rules report the same problem in different words."""

_LATENCY_CODES = ("disk.slow_commit", "disk.slow_fsync", "member.slow")

SHARED_CODES = frozenset({*_LATENCY_CODES, "host.unreachable"})
"""Codes whose details differ for each member, but need the same action. The most severe finding stands for all."""

PERFORMANCE_CODES = frozenset({*_LATENCY_CODES, "log.slow_disk"})
"""Codes that mean slow rather than broken. They follow the other problems of the same severity."""

OUTAGE_CODES = frozenset(
    {"quorum.lost", "quorum.unknown", "leader.none", "alarm.nospace", "alarm.corrupt", "statefulset.missing"}
)
"""Codes that mean that etcd rejects writes. With `quorum.unknown`, an outage cannot be ruled out."""

RESCUE_CODES = frozenset(
    {
        *("data.damaged", "data.missing", "data.older_than_snapshot", "data.left_behind", "data.copy_found"),
        *("host.address_lost", "statefulset.began_anew", "statefulset.claim_deleted"),
        *("cluster.several_ids", "etcd.views_differ", "members.fewer"),
    }
)
"""Codes whose hints can save data, end an outage or settle a choice, but only if the user sees every step."""

ADVICE_CODES = frozenset(
    {
        *("drill.never", "drill.stale", "key.never_tried", "nodes.not_checked"),
        *("objective.rpo_budget_spent", "objective.schedule_too_slow"),
        *("objective.rto", "objective.rto_at_risk", "objective.rto_broken"),
    }
)
"""Warnings about precautions and capacity planning. Nothing is known to be broken."""
