"""Groups findings under their cause, so that a screen states each problem once.

Every finding belongs to exactly one problem. A finding is never listed as a consequence of a less severe finding. The
grouping affects only text for people. JSON, metrics and exit statuses use the findings themselves.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum

from etcd_dr.domain.findings import Finding, Severity, worst_first
from etcd_dr.domain.health.advice import ShownAdvice, first_step
from etcd_dr.domain.health.explanations import (
    ADVICE_CODES,
    EXPLANATIONS,
    OUTAGE_CODES,
    PERFORMANCE_CODES,
    RESCUE_CODES,
    RESTATED_CODES,
    SHARED_CODES,
)
from etcd_dr.domain.health.merging import merge_findings, merge_similar_findings, similarity_key
from etcd_dr.hints import hint_commands, hint_parts


class Urgency(IntEnum):
    """How soon a problem needs attention, most urgent first."""

    DATA_LOSS = 0
    """The running cluster has already lost data."""
    OUTAGE = 1
    """etcd rejects writes, or it cannot be determined whether it accepts them."""
    FAULT = 2
    """Something is broken or at risk, such as one member or the store."""
    ADVICE = 3
    """A note or a precaution that can wait."""


@dataclass(frozen=True, slots=True)
class Problem:
    """A cause, and the findings that it explains."""

    cause: Finding
    """If several members have the same finding, `cause.member` lists them all. `cause.next_step` is the full advice."""
    members: tuple[str, ...]
    """The members that have the cause or one of its consequences."""
    consequences: tuple[Finding, ...]
    advice: str
    """The start of the cause's advice, as a hint with at most one command. No earlier problem has that command."""
    has_more_advice: bool
    """Whether `cause.next_step` continues with further steps or alternatives."""
    findings: tuple[Finding, ...]
    """The unchanged findings that make up this problem."""

    @property
    def severity(self) -> Severity:
        return self.cause.severity

    @property
    def command(self) -> str | None:
        return next(iter(hint_commands(self.advice)), None)

    @property
    def urgency(self) -> Urgency:
        if self.cause.is_data_loss:
            return Urgency.DATA_LOSS
        if any(finding.code in OUTAGE_CODES for finding in self.findings):
            return Urgency.OUTAGE
        if self.severity.rank <= Severity.INFO.rank or self.cause.code in ADVICE_CODES:
            return Urgency.ADVICE
        return Urgency.FAULT

    @property
    def is_rescue(self) -> bool:
        """Whether `cause.next_step` must be shown in full, because skipping a step can lose data."""
        return self.cause.code in RESCUE_CODES

    @property
    def has_details(self) -> bool:
        """Whether the short form of this problem omits consequences or steps."""
        return bool(self.consequences) or (self.has_more_advice and not self.is_rescue)

    @property
    def can_wait(self) -> bool:
        return self.urgency is Urgency.ADVICE


def group_by_cause(findings: Iterable[Finding], readiness: Iterable[Finding] = ()) -> tuple[Problem, ...]:
    """Return the problems that the findings describe, by urgency and then by severity.

    `findings` come from a health check or from `doctor`. `readiness` has the reasons for the readiness verdict of the
    same cluster. A problem that both report is returned once, with the higher severity.
    """
    everything = worst_first([*findings, *readiness])
    groups: dict[Hashable, list[Finding]] = {}
    for finding in everything:
        groups.setdefault(similarity_key(_root_cause(finding, everything)), []).append(finding)
    problems = [_build_problem(group, everything) for group in groups.values()]
    problems.sort(
        key=lambda problem: (problem.urgency, -problem.severity.rank, problem.cause.code in PERFORMANCE_CODES)
    )
    shown = ShownAdvice()
    return tuple(replace(problem, advice=shown.add(problem.advice)) for problem in problems)


def _build_problem(group: Sequence[Finding], everything: Sequence[Finding]) -> Problem:
    distinct = [finding for finding in group if _first_statement(finding, everything) is finding]
    causes = [finding for finding in distinct if _root_cause(finding, everything) is finding]
    consequences = [finding for finding in distinct if finding not in causes]
    cause = merge_findings(causes)
    members = [finding.member for finding in distinct]
    members += str(cause.evidence.get("silent_voters", "")).split(", ")
    advice = first_step(cause.next_step)
    return Problem(
        cause=cause,
        members=tuple(sorted({member for member in members if member})),
        consequences=merge_similar_findings(consequences),
        advice=advice,
        has_more_advice=len(hint_parts(advice)) < len(hint_parts(cause.next_step)),
        findings=tuple(group),
    )


def _root_cause(finding: Finding, everything: Sequence[Finding]) -> Finding:
    finding = _first_statement(finding, everything)
    for explanation in EXPLANATIONS:
        if not explanation.covers(finding):
            continue
        for cause in everything:
            if explanation.has_cause(cause, of=finding) and cause.severity.rank >= finding.severity.rank:
                return _root_cause(cause, everything)
    if finding.code in SHARED_CODES:
        worst = next(other for other in everything if other.code == finding.code)
        if similarity_key(worst) != similarity_key(finding):
            return _root_cause(worst, everything)
    return finding


def _first_statement(finding: Finding, everything: Sequence[Finding]) -> Finding:
    """Return the most severe of the findings that state the same fact as `finding`, which may be `finding` itself."""
    for other in everything:
        is_restated = finding.code in RESTATED_CODES and other.identity == finding.identity
        if is_restated or (other.headline, other.next_step) == (finding.headline, finding.next_step):
            return other
    return finding
