"""Assertions about findings."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.evaluation import finding_codes
from etcd_dr.hints import hint_parts
from scenarios.documented_json import undocumented_evidence


class FindingOutline(NamedTuple):
    """A finding without its text and evidence. `member` is None if the finding applies to the cluster."""

    severity: Severity
    code: str
    member: str | None


def critical(code: str, member: str | None = None) -> FindingOutline:
    return FindingOutline(Severity.CRITICAL, code, member)


def warning(code: str, member: str | None = None) -> FindingOutline:
    return FindingOutline(Severity.WARNING, code, member)


def info(code: str, member: str | None = None) -> FindingOutline:
    return FindingOutline(Severity.INFO, code, member)


def outlines(findings: Iterable[Finding]) -> list[FindingOutline]:
    """Return the findings in a form that compares equal to a list such as `[warning("member.slow", "m2")]`."""
    return [FindingOutline(finding.severity, finding.code, finding.member) for finding in findings]


def codes_of(findings: Iterable[Finding]) -> set[str]:
    return {finding.code for finding in findings}


def first_finding(findings: Sequence[Finding], code: str) -> Finding:
    assert code in codes_of(findings)
    return next(finding for finding in findings if finding.code == code)


def assert_finding(findings: Sequence[Finding], code: str, severity: Severity, *, member: str | None = None) -> Finding:
    """Check and return the first finding with this code from a health check.

    The finding must also be well formed and match docs/reference/findings.md. If RECORD=1 is set, new evidence keys are
    added to tests/scenarios/evidence.json instead of failing the test.
    """
    first = first_finding(findings, code)
    assert first.severity is severity
    assert first.member == member
    assert undocumented_evidence(code, first.evidence) == set(), "run this test with RECORD=1, then run `make pages`"
    # The health monitor detects new findings by their identity, so identities must be unique.
    assert len({finding.identity for finding in findings}) == len(findings)
    for finding in findings:
        if finding.code == code:
            _assert_well_formed(finding)
    return first


def assert_no_finding(findings: Sequence[Finding], code: str) -> None:
    assert code in finding_codes(), "unknown finding code"
    assert code not in codes_of(findings)


def _assert_well_formed(finding: Finding) -> None:
    assert finding.severity in finding_codes(ClusterCheck)[finding.code].severities
    assert finding.summary
    assert not finding.summary.endswith(".")
    assert "\n" not in finding.summary
    assert isinstance(hint_parts(finding.next_step)[0], str), "a hint must not start with a command"
    assert "\n\n" not in finding.next_step
    assert len(finding.next_step) > 20
