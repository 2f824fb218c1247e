"""Renders health reports, members and findings as text."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import STATUS_STYLES, Page, PageElement, StyledText, Table, hint_block, key_value_table, table
from etcd_dr.domain.clock_skew import format_time_ago
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.health.report import HealthReport, MemberHealth, MemberRole, data_loss_first, merge_similar_findings
from etcd_dr.domain.text import escape_unprintable, format_age, format_size

_WARNING_ROLES = (MemberRole.NOT_STARTED, MemberRole.UNLISTED)


def report_page(report: HealthReport) -> Page:
    """Render a health report as text, starting with the Nagios status line."""
    yield report.summary, STATUS_STYLES[report.severity]
    if report.members:
        yield ["", member_table(report.members, now=report.taken_at)]
    if report.defragmented:
        lines = [
            f"last defragmentation: {format_time_ago(result.begun_at, now=report.taken_at)}, "
            f"{escape_unprintable(result.summary)}"
            for result in report.defragmented
        ]
        yield ["", *lines]
    for finding in data_loss_first(merge_similar_findings(report.findings)):
        yield ["", finding_block(finding)]


def finding_block(finding: Finding) -> list[PageElement]:
    evidence = "; ".join(f"{key}={value}" for key, value in finding.evidence.items() if value not in (None, ""))
    return [
        key_value_table([((finding.severity.value.upper(), STATUS_STYLES[finding.severity]), finding.headline)]),
        hint_block(escape_unprintable(f"{finding.code} ({evidence})" if evidence else finding.code), label="  code: "),
        hint_block(finding.next_step, label="  next: "),
    ]


def format_status_line(report: HealthReport) -> str:
    return f"{report.taken_at:%Y-%m-%d %H:%M:%S} {escape_unprintable(report.summary)}"


def complete_finding_hints(invocation: Invocation, findings: Iterable[Finding]) -> tuple[Finding, ...]:
    complete_hint = invocation.hints.complete
    return tuple(replace(finding, next_step=complete_hint(finding.next_step)) for finding in findings)


def member_table(members: Iterable[MemberHealth], *, now: datetime) -> Table:
    rows = (
        (
            member.label,
            _role_cell(member),
            (member.endpoint or next(iter(member.client_urls), "-")).rpartition("://")[2],
            member.version or None,
            member.revision,
            member.revision_lag,
            format_size(member.db_size_bytes) if member.db_size_bytes is not None else None,
            _expiry_cell(member.certificate_not_after, now),
        )
        for member in members
    )
    headings = ("MEMBER", "ROLE", "ENDPOINT", "VERSION", "REVISION", "LAG", "DB", "CERT")
    return table(headings, rows, right=headings[4:], unknown="-")


def _role_cell(member: MemberHealth) -> StyledText:
    role = member.role.value
    if member.is_catching_up:
        return f"{role}, catching up", "doubtful"
    if member.denies_access:
        return f"{role}, rejects connection", "bad"
    if not member.was_queried:
        return f"{role}, not queried", "doubtful"
    if not member.is_reachable:
        return f"{role} DOWN", "bad"
    if member.has_leader is False:
        return f"{role}, no leader", "bad"
    return role, "doubtful" if member.role in _WARNING_ROLES else "good"


def _expiry_cell(expires_at: datetime | None, now: datetime) -> StyledText | str | None:
    if expires_at is None:
        return None
    return ("EXPIRED", "bad") if expires_at <= now else format_age(now, now=expires_at)
