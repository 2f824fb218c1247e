"""Groups findings under their cause, so that a screen states each problem once.

Every finding belongs to exactly one problem. A finding is never listed as a consequence of a less severe finding. The
grouping affects only text for people. JSON, metrics and exit statuses use the findings themselves.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum

from etcd_dr.domain.findings import Finding, Severity, worst_first
from etcd_dr.domain.health.explanations import ADVICE_CODES, EXPLANATIONS, OUTAGE_CODES, is_independent
from etcd_dr.domain.health.report import merge_similar_findings
from etcd_dr.hints import ShellCommand, hint, hint_commands, hint_parts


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
    """Whether `cause.next_step` continues with further steps or alternatives. If so, tell the user where to find them."""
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
    def is_outage(self) -> bool:
        return self.urgency is Urgency.OUTAGE

    @property
    def can_wait(self) -> bool:
        return self.urgency is Urgency.ADVICE


def group_by_cause(findings: Iterable[Finding], readiness: Iterable[Finding] = ()) -> tuple[Problem, ...]:
    """Return the problems that the findings describe, by urgency and then by severity.

    `findings` come from a health check or from `doctor`. `readiness` has the reasons for the readiness verdict of the
    same cluster. A problem that both report is returned once, with the higher severity.
    """
    everything = worst_first([*findings, *readiness])
    groups: dict[tuple[str, str | None, str], list[Finding]] = {}
    for finding in everything:
        groups.setdefault(_root(finding, everything).identity, []).append(finding)
    problems = []
    for identity, group in groups.items():
        cause = next(finding for finding in group if finding.identity == identity)
        members = tuple(dict.fromkeys(finding.member for finding in group if finding.member))
        consequences = merge_similar_findings(finding for finding in group if finding.identity != identity)
        problems.append(Problem(cause, members, consequences, "", False, tuple(group)))
    problems.sort(key=lambda problem: (problem.urgency, -problem.severity.rank))
    shown: set[str | None] = set()
    for index, problem in enumerate(problems):
        parts = hint_parts(problem.cause.next_step)
        end = next((at + 1 for at, part in enumerate(parts) if isinstance(part, ShellCommand)), len(parts))
        kept = [part for part in parts[:end] if not (isinstance(part, ShellCommand) and part.text in shown)]
        problems[index] = replace(problem, advice=hint(*kept), has_more_advice=end < len(parts))
        shown.add(problems[index].command)
    return tuple(problems)


def _root(finding: Finding, findings: Sequence[Finding]) -> Finding:
    if not is_independent(finding):
        for explanation in EXPLANATIONS:
            for cause in findings:
                if explanation.applies(cause, finding) and cause.severity.rank >= finding.severity.rank:
                    return _root(cause, findings)
    return finding
