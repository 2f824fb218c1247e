"""Renders health reports, members and findings as text."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime

import click

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import STATUS_STYLES, Page, PageElement, StyledText, Table, hint_block, key_value_table, table
from etcd_dr.domain.clock_skew import format_time_ago
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.advice import ShownAdvice, first_step
from etcd_dr.domain.health.causes import Problem, group_by_cause
from etcd_dr.domain.health.doctor import DoctorReport
from etcd_dr.domain.health.report import HealthReport, MemberHealth, MemberRole
from etcd_dr.domain.text import escape_unprintable, format_age, format_size

_WARNING_ROLES = (MemberRole.NOT_STARTED, MemberRole.UNLISTED)


verbose_option = click.option(
    "--verbose", is_flag=True, help="Also show the consequences of each problem, and all steps and alternatives."
)


def report_page(report: HealthReport, *, verbose: bool = False) -> Page:
    """Render a health report as text, starting with the Nagios status line."""
    details: list[PageElement] = []
    if report.members:
        details += ["", member_table(report.members, now=report.taken_at)]
    if report.defragmented:
        details.append("")
        details += [
            f"last defragmentation: {format_time_ago(result.begun_at, now=report.taken_at)}, "
            f"{escape_unprintable(result.summary)}"
            for result in report.defragmented
        ]
    return check_page(report, details, verbose=verbose)


def check_page(report: HealthReport | DoctorReport, details: PageElement, *, verbose: bool) -> Page:
    """Render the status line, the advice for the problem that it states, `details`, and then the other problems."""
    problems = sorted(group_by_cause(report.findings), key=_is_note)
    causes = [problem.cause for problem in problems if not _is_note(problem)]
    shown = ShownAdvice()
    yield report.status_line(causes), STATUS_STYLES[report.severity]
    if causes:
        yield _problem_lines(problems[0], shown, verbose=verbose)
    yield details
    yield problem_blocks(problems[1:] if causes else problems, verbose=verbose, shown=shown)
    if not verbose:
        yield omission_note(problems)


def _is_note(problem: Problem) -> bool:
    return problem.severity.rank <= Severity.INFO.rank


def problem_blocks(problems: Iterable[Problem], *, verbose: bool, shown: ShownAdvice | None = None) -> Page:
    """Render each problem after a blank line. `shown` has the advice that the screen already contains."""
    shown = shown or ShownAdvice()
    for problem in problems:
        yield ["", _heading(problem.cause), *_problem_lines(problem, shown, verbose=verbose)]


def _problem_lines(problem: Problem, shown: ShownAdvice, *, verbose: bool) -> list[PageElement]:
    cause = problem.cause
    lines: list[PageElement] = [_code_line(cause)]
    if not set(problem.members) <= set((cause.member or "").split(", ")):
        lines.append(hint_block(escape_unprintable(", ".join(problem.members)), label="  affects: "))
    if verbose:
        lines += [
            hint_block(escape_unprintable(f"{finding.headline} ({finding.code})"), label="  also: ")
            for finding in problem.consequences
        ]
    has_all_steps = verbose or problem.is_rescue
    advice = cause.next_step if has_all_steps else first_step(cause.next_step)
    lines.append(hint_block(shown.add(advice), label="  next: "))
    return lines


def omission_note(shown: Iterable[Problem], *also_omitted: str) -> Page:
    """Render the last line of a screen without --verbose, which names what the screen omits."""
    omitted = list(also_omitted)
    if any(problem.has_details for problem in shown):
        omitted.append("consequences and further steps")
    if omitted:
        yield ["", (f"not shown: {', '.join(omitted)} (add --verbose)", "weak")]


def finding_block(finding: Finding) -> list[PageElement]:
    return [_heading(finding), _code_line(finding), hint_block(finding.next_step, label="  next: ")]


def _heading(finding: Finding) -> Table:
    return key_value_table([((finding.severity.value.upper(), STATUS_STYLES[finding.severity]), finding.headline)])


def _code_line(finding: Finding) -> PageElement:
    evidence = "; ".join(f"{key}={value}" for key, value in finding.evidence.items() if value not in (None, ""))
    text = f"{finding.code} ({evidence})" if evidence else finding.code
    return hint_block(escape_unprintable(text), label="  code: ")


def format_status_line(report: HealthReport, *, verbose: bool = False) -> str:
    """Return the line that `--watch` logs for a check. Consequences are included only if `verbose` is set."""
    if not verbose:
        report = replace(report, findings=tuple(problem.cause for problem in group_by_cause(report.findings)))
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
