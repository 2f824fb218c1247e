"""The table of which finding explains which, and the classes of codes that determine a problem's urgency.

List a consequence only if it needs no action of its own: fixing the cause clears it. The table has no cycles.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

from etcd_dr.domain.findings import Finding
from etcd_dr.errors import Failure


class Scope(Enum):
    """The findings that a cause can explain: those of the same member, or those of the entire cluster."""

    MEMBER = auto()
    CLUSTER = auto()


@dataclass(frozen=True, slots=True)
class Explanation:
    """States that each of the codes in `causes` explains each of the codes in `consequences`."""

    causes: tuple[str, ...]
    scope: Scope
    consequences: tuple[str, ...]

    def applies(self, cause: Finding, consequence: Finding) -> bool:
        is_in_scope = self.scope is Scope.CLUSTER or (cause.member is not None and cause.member == consequence.member)
        return is_in_scope and cause.code in self.causes and consequence.code in self.consequences


_UNREACHABLE = ("member.unreachable", "endpoint.unreachable")

EXPLANATIONS = (
    Explanation(("quorum.lost",), Scope.CLUSTER, ("leader.none", "proposals.failing", *_UNREACHABLE)),
    Explanation(("quorum.unknown",), Scope.CLUSTER, _UNREACHABLE),
    Explanation(("member.unreachable",), Scope.CLUSTER, ("quorum.no_tolerance",)),
)
"""If several rows explain a finding, the first row wins."""

OUTAGE_CODES = frozenset(
    {"quorum.lost", "quorum.unknown", "leader.none", "alarm.nospace", "alarm.corrupt", "statefulset.missing"}
)
"""Codes that mean that etcd rejects writes. With `quorum.unknown`, an outage cannot be ruled out."""

ADVICE_CODES = frozenset({"drill.never", "drill.stale", "key.never_tried", "nodes.not_checked"})
"""Warnings about a precaution that was not taken. Nothing is known to be broken."""


def is_independent(finding: Finding) -> bool:
    """Return whether the evidence shows that a finding needs its own fix, even if the table lists it as a consequence."""
    evidence = finding.evidence
    if finding.code in _UNREACHABLE:
        is_rejected = Failure(str(evidence.get("error_code")), "").is_refusal and "reason" not in evidence
        return is_rejected or "cause" in evidence or "peer_certificate" in evidence
    if finding.code == "quorum.no_tolerance":  # The cluster is too small even with all of its voting members.
        return evidence.get("agreeing") == evidence.get("voters")
    return False
