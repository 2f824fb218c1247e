"""Decides what the top of a page shows for a cluster: the headline, the problems and the members.

- The problems come from `group_by_cause`, so the page agrees with the terminal.
- Every problem that cannot wait is visible. In an emergency, only the advice for the emergency is visible, and the
  advice for other problems is in disclosure elements. Advice that saves data is always visible in full.
- A status is as old as its health check, regardless of when the page was rendered.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.causes import Problem, Urgency, group_by_cause
from etcd_dr.domain.health.report import HealthReport, MemberHealth, MemberRole
from etcd_dr.domain.members.quorum import QuorumVerdict
from etcd_dr.domain.readiness.verdict import Readiness, ReadinessVerdict
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery, MonitoredRecoveryState
from etcd_dr.domain.snapshots.reprovision_check import ReprovisionCode
from etcd_dr.hints import ShellCommand, hint, hint_parts
from etcd_dr.operator.status import ClusterState

_REFRESH_ALLOWANCE = timedelta(seconds=10)
"""The time that a completed health check may need to reach the browser. page.js refreshes every 5 seconds."""

HEADLINES = {
    "alarm.corrupt": "Data is corrupt",
    "alarm.nospace": "Database is full",
    "data.left_behind": "Data loss detected",
    "data.mass_deletion": "Mass deletion detected",
    "data.older_than_snapshot": "Data loss detected",
    "drill.failed": "Drill failed",
    "leader.none": "No leader",
    "members.fewer": "Members are missing",
    "nodes.no_access": "No access to the nodes",
    "quorum.lost": "Quorum lost",
    "quorum.no_tolerance": "No fault tolerance",
    "quorum.unknown": "Quorum status unknown",
    "signature.missing": "Snapshots are unsigned",
    "snapshot.failing": "Snapshots are failing",
    "snapshot.never": "No verified snapshot",
    "snapshot.none": "No verified snapshot",
    "snapshot.none_proven": "No verified snapshot",
    "snapshot.stale": "Snapshots are overdue",
    "statefulset.missing": "StatefulSet is missing",
    "store.not_asked": "Store not read yet",
    "store.unreachable": "Store is unreachable",
}
"""The headline for each cause. Every code of an outage or of data loss must have one."""

_RECOVERY_HEADLINES = {
    MonitoredRecoveryState.RUNNING: "Recovery in progress",
    MonitoredRecoveryState.STOPPED: "Recovery stopped",
    MonitoredRecoveryState.FAILED: "Recovery failed",
    MonitoredRecoveryState.ABORTING: "Recovery is being aborted",
    MonitoredRecoveryState.LOCKED: "Stale recovery lock",
    MonitoredRecoveryState.DAMAGED: "Recovery record is damaged",
}
_ICONS = {
    Severity.OK: "yes",
    Severity.INFO: "note",
    Severity.WARNING: "yes-but",
    Severity.UNKNOWN: "unknown",
    Severity.CRITICAL: "no",
}
_ICONS_WORST_FIRST = ("no", "unknown", "yes-but", "note", "yes")


@dataclass(frozen=True, slots=True)
class Notice:
    """One problem as the page shows it. `more_advice` and `consequences` are in a disclosure element."""

    id: str
    """Identifies the notice across refreshes, so that its disclosure element stays open."""
    code: str
    severity: Severity
    urgency: Urgency
    headline: str
    text: str
    is_about_member: bool
    """Whether `text` starts with a member's name, which must not be capitalized."""
    advice: str
    more_advice: str
    consequences: tuple[str, ...]

    @property
    def icon(self) -> str:
        return _ICONS[self.severity]


@dataclass(frozen=True, slots=True)
class MemberBadge:
    name: str
    icon: str
    status: str


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """The summary of a cluster. `recovery` is a recovery that is unfinished or ended recently."""

    state: ClusterState
    readiness: Readiness
    recovery: MonitoredRecovery | None
    notices: tuple[Notice, ...]
    members: tuple[MemberBadge, ...]
    checked_at: datetime | None
    """When the last health check completed."""
    overdue_at: datetime | None
    """When the result of the next health check should have arrived."""
    is_overdue: bool

    @property
    def name(self) -> str:
        return self.state.cluster

    @property
    def has_outage(self) -> bool:
        return any(notice.urgency is Urgency.OUTAGE for notice in self.notices)

    @property
    def has_data_loss(self) -> bool:
        return any(notice.urgency is Urgency.DATA_LOSS for notice in self.notices)

    @property
    def has_lost_history(self) -> bool:
        """Whether the cluster is older than its backup, so that the next snapshot does not reduce the data at risk."""
        return any(notice.code == "data.older_than_snapshot" for notice in self.notices)

    @property
    def node_access_problem(self) -> str:
        """The reservation to show next to the readiness verdict if `restore` may be unable to start, or nothing."""
        codes = {reason.code for reason in self.readiness.reasons if reason.severity is not Severity.INFO}
        if "nodes.no_access" in codes:
            return "Node access must be set up first"
        return "No nodes are configured" if "nodes.not_checked" in codes else ""

    @property
    def is_unreachable(self) -> bool:
        return _is_unreachable(self.state.report)

    @property
    def is_recovering(self) -> bool:
        return self.recovery is not None and not self.recovery.state.is_over

    @property
    def is_emergency(self) -> bool:
        return self.has_outage or self.has_data_loss or self.is_recovering

    @property
    def leading(self) -> tuple[Notice, ...]:
        """The problems that the headline refers to."""
        if self.is_emergency:
            return tuple(notice for notice in self.notices if notice.urgency < Urgency.FAULT)
        return tuple(notice for notice in self.notices[:1] if notice.urgency is Urgency.FAULT)

    @property
    def other_faults(self) -> tuple[Notice, ...]:
        return tuple(notice for notice in self.notices[len(self.leading) :] if notice.urgency is Urgency.FAULT)

    @property
    def deferred(self) -> tuple[Notice, ...]:
        return tuple(notice for notice in self.notices if notice.urgency is Urgency.ADVICE)

    @property
    def headlines(self) -> tuple[str, ...]:
        """A few words for each thing that is broken, most urgent first, or for the absence of problems."""
        report = self.state.report
        headlines = [notice.headline for notice in self.leading]
        # The loss of fault tolerance is usually a consequence, but it must not be hidden in a disclosure element.
        if report and any(finding.severity is not Severity.INFO for finding in report.by_code("quorum.no_tolerance")):
            headlines.append(HEADLINES["quorum.no_tolerance"])
        if self.state.failures and not self.is_emergency:  # This is usually a consequence too.
            headlines.append(HEADLINES["snapshot.failing"])
        if self.recovery is not None and self.is_recovering:
            headlines.append(_RECOVERY_HEADLINES[self.recovery.state])
        if headlines:
            return tuple(dict.fromkeys(headlines))
        if report is None:
            return ("Not checked yet",)
        return ("No backup problems found" if report.quorum.verdict is QuorumVerdict.NOT_ASKED else "Healthy",)

    @property
    def title(self) -> str:
        """The state and the name in one line, for the browser's tab."""
        return f"{'Check overdue' if self.is_overdue else ', '.join(self.headlines)}: {self.name}"

    @property
    def needs_attention(self) -> bool:
        return self.is_overdue or self.icon != "yes"

    @property
    def icon(self) -> str:
        icons = {notice.icon for notice in self.leading}
        if self.recovery is not None and self.is_recovering:
            icons.add("no" if self.recovery.state is MonitoredRecoveryState.FAILED else "yes-but")
        if self.is_unreachable:
            icons.add("no")
        if self.state.report is None:
            icons.add("unknown")
        return min(icons, key=_ICONS_WORST_FIRST.index, default="yes")

    @property
    def rank(self) -> tuple[bool, bool, bool, int, int]:
        """A sort key that puts the cluster with the most urgent problem first."""
        return (
            not self.is_unreachable,
            not self.has_outage,
            not self.is_emergency,
            _ICONS_WORST_FIRST.index("unknown" if self.is_overdue and self.icon != "no" else self.icon),
            _ICONS_WORST_FIRST.index(self.readiness.verdict.value),
        )

    def mentions(self, text: str) -> bool:
        """Return whether a notice contains the text, in which case the rest of the page must not repeat it."""
        return any(text in part for notice in self.notices for part in (notice.text, notice.advice, notice.more_advice))


def cluster_status(state: ClusterState, *, now: datetime) -> ClusterStatus:
    report = state.report
    readiness = state.readiness(now)
    recovery = state.recovery.value
    problems = group_by_cause(report.findings if report else (), [*readiness.reasons, *_reprovision_reasons(readiness)])
    checked_at = None
    overdue_at = None
    is_overdue = False
    if report is not None:
        checked_at = report.taken_at + timedelta(seconds=report.seconds)
        overdue_at = checked_at + state.health_interval + state.health_timeout + _REFRESH_ALLOWANCE
        is_overdue = now > overdue_at or is_in_future(report.taken_at, now=now)
    return ClusterStatus(
        state=state,
        readiness=readiness,
        recovery=recovery,
        notices=_build_notices(problems, report, readiness, recovery),
        members=tuple(map(_member_badge, report.members)) if report else (),
        checked_at=checked_at,
        overdue_at=overdue_at,
        is_overdue=is_overdue,
    )


def _reprovision_reasons(readiness: Readiness) -> Iterable[Finding]:
    """Return the reasons why the backup may not survive the loss of all machines.

    Their severity is lowered, because they do not affect a restore to the existing machines.
    """
    return (
        replace(reason, severity=Severity.WARNING if reason.severity is Severity.CRITICAL else Severity.INFO)
        for reason in readiness.reprovision.reasons
        if reason.code != ReprovisionCode.NO_SNAPSHOT  # This reason restates the readiness verdict.
    )


def _build_notices(
    problems: Sequence[Problem], report: HealthReport | None, readiness: Readiness, recovery: MonitoredRecovery | None
) -> tuple[Notice, ...]:
    has_emergency = any(problem.urgency < Urgency.FAULT for problem in problems)
    # A second recovery cannot start, so the advice for an outage does not apply until the first one is over.
    is_recovering = not (recovery is None or recovery.state.is_over or recovery.state is MonitoredRecoveryState.DAMAGED)
    occurrences: Counter[str] = Counter()
    notices = []
    for problem in problems:
        cause = problem.cause
        occurrences[cause.code] += 1
        is_postponed = is_recovering or (has_emergency and problem.urgency is Urgency.FAULT)
        if problem.is_rescue or problem.can_wait:  # A notice that can wait is entirely in a disclosure element.
            advice, more_advice = cause.next_step, ""
        elif is_postponed:
            advice, more_advice = "", cause.next_step
        else:
            advice, more_advice = problem.advice, _remaining_advice(problem)
        notices.append(
            Notice(
                id=f"problem-{cause.code}-{occurrences[cause.code]}",
                code=cause.code,
                severity=problem.severity,
                urgency=problem.urgency,
                headline=_headline(problem, report, readiness),
                text=cause.headline,
                is_about_member=bool(cause.member),
                advice=advice,
                more_advice=more_advice,
                consequences=tuple(consequence.headline for consequence in problem.consequences),
            )
        )
    return tuple(notices)


def _remaining_advice(problem: Problem) -> str:
    def text_of(part: str | ShellCommand) -> str:
        return part.text if isinstance(part, ShellCommand) else part

    if not problem.has_more_advice:
        return ""
    shown = set(map(text_of, hint_parts(problem.advice)))
    return hint(*(part for part in hint_parts(problem.cause.next_step) if text_of(part) not in shown))


def _headline(problem: Problem, report: HealthReport | None, readiness: Readiness) -> str:
    code = problem.cause.code
    codes = [finding.code for finding in problem.findings]
    if code == "quorum.unknown" and _is_unreachable(report):
        return "No member is responding"
    if code == "member.unreachable":
        count = codes.count(code)
        return "One member is unreachable" if count == 1 else f"{count} members are unreachable"
    fallback = "Not recoverable" if readiness.verdict is ReadinessVerdict.NO else "Needs attention"
    return next((HEADLINES[known] for known in (code, *codes) if known in HEADLINES), fallback)


def _is_unreachable(report: HealthReport | None) -> bool:
    """Return whether every member was queried in vain, because of a network problem or because the cluster is lost."""
    if report is None or not report.members or report.by_code("access.local_fault"):
        return False
    return not any(member.is_reachable or member.denies_access for member in report.members)


def _member_badge(member: MemberHealth) -> MemberBadge:
    if not member.was_queried:
        return MemberBadge(member.label, "unknown", "not checked")
    if member.is_catching_up:
        return MemberBadge(member.label, "yes-but", "catching up")
    if not member.is_reachable:
        return MemberBadge(member.label, "no", "access denied" if member.denies_access else "not responding")
    if member.has_leader is False:
        return MemberBadge(member.label, "yes-but", "responding, no leader")
    if member.serves_quorum_reads is False and member.role is not MemberRole.LEARNER:
        return MemberBadge(member.label, "yes-but", "linearizable reads fail")
    if member.alarms:
        return MemberBadge(member.label, "no", f"{', '.join(member.alarms)} alarm")
    return MemberBadge(member.label, "yes", "responding")
