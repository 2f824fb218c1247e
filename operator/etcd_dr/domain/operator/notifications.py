"""Rules that decide which problems trigger a notification, and when.

A *condition* is a health finding of severity `warning` or higher, or a problem that health checks do not cover: failing
snapshot runs, damaged older snapshots, or a failed drill or recovery. docs/how-to/send-notifications.md lists the
condition codes. Conditions never contain secrets.

A condition is reported only after it has been active for the `settle` period. Reminders follow at the `repeat`
interval, and an increase in severity is reported immediately. The condition is reported as resolved once it has been
inactive for the `settle` period. Simultaneous updates are combined into one message.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum
from typing import NamedTuple

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.recovery.execution.status import MonitoredRecovery, MonitoredRecoveryState
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.evaluation import evaluate_failed_drill
from etcd_dr.errors import Failure
from etcd_dr.hints import ShellCommand, hint

ConditionKey = tuple[str, str | None, str]

_MIN_FAILURES_TO_REPORT = 2
_RESOLVED_BY_SNAPSHOT = ("snapshot.stale", "objective.rpo_broken", "objective.rpo_at_risk")
_UPGRADE_ONLY_WARNINGS = ("members.removed_in_database", "members.learner_in_database", "etcd.downgrade_open")
"""The codes of findings that do not trigger a notification if their severity is `warning`.

At that severity, the problems affect upgrades but not restarts. The status page and `upgrade check` still report them.
"""
_RUNBOOK_PAGES = {
    "alarm": "space",
    "alarm.corrupt": "divergence",
    "certificate": "certificates",
    "changes": "changes",
    "copy": "copies",
    "data.mass_deletion": "mass-deletion",
    "db": "space",
    "drill": "drills",
    "leader": "quorum",
    "member": "members",
    "members.diverged": "divergence",
    "objective": "objectives",
    "quorum": "quorum",
    "recovery": "recovery",
    "signature": "signatures",
    "snapshot": "snapshots",
    "snapshot.hidden": "store",
    "snapshot.vanished": "signatures",
    "store": "store",
}
_DEFAULT_RUNBOOK_PAGE = "findings"


class ConditionChange(StrEnum):
    """The reason why a condition appears in a notification."""

    RAISED = "raised"
    REMINDER = "reminder"
    RESOLVED = "resolved"


@dataclass(frozen=True, slots=True)
class NotificationItem:
    """A finding to include in a notification, and when it was first seen."""

    change: ConditionChange
    condition: Finding
    since: datetime
    runbook_url: str = ""

    @property
    def runbook_command(self) -> str:
        return f"etcd-dr docs runbooks/{runbook_page(self.condition.code).removesuffix('.md')}"

    @property
    def summary(self) -> str:
        return f"{self.condition.member}: {self.condition.summary}" if self.condition.member else self.condition.summary


@dataclass(frozen=True, slots=True)
class Notification:
    """A message to one receiver about one cluster."""

    cluster: str
    at: datetime
    items: tuple[NotificationItem, ...]
    is_test: bool = False

    @property
    def is_firing(self) -> bool:
        return any(item.change is not ConditionChange.RESOLVED for item in self.items)

    @property
    def severity(self) -> Severity:
        severities = (item.condition.severity for item in self.items if item.change is not ConditionChange.RESOLVED)
        return max(severities, key=lambda severity: severity.rank, default=Severity.OK)

    @property
    def title(self) -> str:
        if self.is_test:
            return "etcd-dr: this is a test notification, no action is required"
        active = [item for item in self.items if item.change is not ConditionChange.RESOLVED]
        first = (active or list(self.items))[0]
        prefix = self.severity.upper() if active else "RESOLVED"
        suffix = f" (and {len(self.items) - 1} more)" if len(self.items) > 1 else ""
        return f"{prefix} {self.cluster}: {first.summary}{suffix}"


def collect_conditions(
    report: HealthReport | None = None,
    catalog: Catalog | None = None,
    *,
    failures: int = 0,
    last_failure: Failure | None = None,
    recovery: MonitoredRecovery | None = None,
    is_catching_up: bool = False,
) -> tuple[Finding, ...]:
    """Return a cluster's active alert conditions without duplicates, most severe first.

    `failures` counts consecutive failures of scheduled snapshots. Set `is_catching_up` to suppress snapshot age and RPO
    alerts after downtime, because the pending snapshot will resolve them.
    """
    conditions = [
        finding
        for finding in (report.findings if report else ())
        if finding.severity.rank > Severity.INFO.rank
        and not (finding.severity is Severity.WARNING and finding.code in _UPGRADE_ONLY_WARNINGS)
    ]
    if is_catching_up:
        conditions = [finding for finding in conditions if finding.code not in _RESOLVED_BY_SNAPSHOT]
    if last_failure is not None and failures >= _MIN_FAILURES_TO_REPORT:
        summary = f"{failures} consecutive snapshot attempts failed: {last_failure.message}"
        next_step = last_failure.next_step or hint(
            "Take a snapshot manually to see the error:", ShellCommand("etcd-dr snapshot save")
        )
        conditions.append(Finding("snapshot.failing", Severity.WARNING, summary, next_step))
    if recovery is not None and recovery.state is MonitoredRecoveryState.FAILED:
        about = recovery.recovery_id
        conditions.append(
            Finding("recovery.failed", Severity.CRITICAL, recovery.summary, recovery.next_step, about=about)
        )
    if catalog is not None:
        conditions += _find_store_conditions(catalog)
    unique = dict[ConditionKey, Finding]()
    for condition in conditions:
        unique.setdefault(condition.identity, condition)
    return tuple(sorted(unique.values(), key=lambda condition: -condition.severity.rank))


def runbook_page(code: str) -> str:
    family = code.partition(".")[0]
    return f"{_RUNBOOK_PAGES.get(code) or _RUNBOOK_PAGES.get(family, _DEFAULT_RUNBOOK_PAGE)}.md"


def _find_store_conditions(catalog: Catalog) -> Iterator[Finding]:
    """Yield alerts for damaged snapshots and drill failures.

    The latest snapshot is not checked for damage, because the health check already covers it.
    """
    for snapshot in catalog.snapshots[:-1]:
        if snapshot.is_damaged and not (snapshot.is_data_missing and snapshot.summary.external_file is not None):
            summary = f"snapshot {snapshot.id} is damaged: {snapshot.damage}"
            next_step = hint(
                "Inspect the snapshot before it is deleted:", ShellCommand(f"etcd-dr snapshot show {snapshot.id}")
            )
            yield Finding("snapshot.damaged", Severity.CRITICAL, summary, next_step, about=str(snapshot.id))
    if catalog.failed_drill is not None:
        evaluation = evaluate_failed_drill(*catalog.failed_drill)
        about = str(catalog.failed_drill[0].id)
        yield Finding("drill.failed", evaluation.severity, evaluation.summary, evaluation.next_step, about=about)


@dataclass(frozen=True, slots=True)
class ReceiverPreferences:
    """A receiver's filters and timing settings.

    An empty `clusters` set matches all clusters. Setting `repeat` to None disables reminders.
    """

    min_severity: Severity = Severity.WARNING
    clusters: frozenset[str] = frozenset()
    send_resolved: bool = True
    settle: timedelta = timedelta(minutes=1)
    repeat: timedelta | None = timedelta(hours=4)

    def wants(self, cluster: str, condition: Finding) -> bool:
        is_severe_enough = condition.severity.rank >= self.min_severity.rank or condition.severity is Severity.UNKNOWN
        return is_severe_enough and (not self.clusters or cluster in self.clusters)


@dataclass(frozen=True, slots=True)
class NotificationLedgerEntry:
    """The notification history of one condition.

    `reported_at` is None until the condition is reported. `cleared_at` is None while the condition is active.
    """

    condition: Finding
    since: datetime
    reported_at: datetime | None = None
    reported_severity: Severity = Severity.OK
    cleared_at: datetime | None = None


NotificationLedger = Mapping[ConditionKey, NotificationLedgerEntry]
"""The conditions that are tracked for one receiver and cluster."""


@dataclass(frozen=True, slots=True)
class NotificationDecision:
    ledger: NotificationLedger
    updates: tuple[tuple[ConditionChange, NotificationLedgerEntry], ...]
    next_check_at: datetime | None


def decide_notifications(
    ledger: NotificationLedger, conditions: Iterable[Finding], *, now: datetime, preferences: ReceiverPreferences
) -> NotificationDecision:
    """Decide which updates to send now. The caller must already have applied the receiver's filters to `conditions`."""
    active = {condition.identity: condition for condition in conditions}
    entries: dict[ConditionKey, NotificationLedgerEntry] = {}
    updates: list[tuple[ConditionChange, NotificationLedgerEntry]] = []
    check_times: list[datetime] = []
    transitions = [
        _evaluate_active(ledger.get(key), condition, now=now, preferences=preferences)
        for key, condition in active.items()
    ]
    transitions += [
        _evaluate_cleared(ledger[key], now=now, preferences=preferences) for key in ledger if key not in active
    ]
    for entry, change, next_check_at in transitions:
        if entry is not None and change is not None:
            updates.append((change, entry))
        if entry is not None and change is not ConditionChange.RESOLVED:
            entries[entry.condition.identity] = entry
        if next_check_at is not None:
            check_times.append(next_check_at)
    if not preferences.send_resolved:
        updates = [(change, entry) for change, entry in updates if change is not ConditionChange.RESOLVED]
    updates.sort(key=_update_priority)
    return NotificationDecision(entries, tuple(updates), min(check_times, default=None))


def _update_priority(update: tuple[ConditionChange, NotificationLedgerEntry]) -> tuple[bool, int, bool]:
    """Return a sort key that puts the most important updates first, because chat services truncate long messages."""
    change, entry = update
    return change is ConditionChange.RESOLVED, -entry.condition.severity.rank, change is ConditionChange.REMINDER


class _ConditionTransition(NamedTuple):
    """The result of evaluating one condition. `change` is None if there is nothing to report."""

    entry: NotificationLedgerEntry | None
    change: ConditionChange | None = None
    next_check_at: datetime | None = None


def _evaluate_active(
    previous: NotificationLedgerEntry | None, condition: Finding, *, now: datetime, preferences: ReceiverPreferences
) -> _ConditionTransition:
    entry = replace(previous or NotificationLedgerEntry(condition, since=now), condition=condition, cleared_at=None)
    change = ConditionChange.RAISED
    repeat = preferences.repeat
    if entry.reported_at is None:
        due_at = entry.since + preferences.settle
    elif condition.severity.rank > entry.reported_severity.rank or _has_new_prefixes(previous, condition):
        due_at = now
    elif repeat is None:
        return _ConditionTransition(entry)
    else:
        change = ConditionChange.REMINDER
        due_at = entry.reported_at + repeat
    if now < due_at:
        return _ConditionTransition(entry, next_check_at=due_at)
    reported = replace(entry, reported_at=now, reported_severity=condition.severity)
    return _ConditionTransition(reported, change, now + repeat if repeat is not None else None)


def _has_new_prefixes(previous: NotificationLedgerEntry | None, condition: Finding) -> bool:
    """Return whether a mass deletion's prefixes just became known. Finding them can outlast the `settle` period."""
    prefixes = condition.evidence.get("prefixes")
    return previous is not None and bool(prefixes) and prefixes != previous.condition.evidence.get("prefixes")


def _evaluate_cleared(
    previous: NotificationLedgerEntry, *, now: datetime, preferences: ReceiverPreferences
) -> _ConditionTransition:
    if previous.reported_at is None:
        return _ConditionTransition(entry=None)
    cleared_at = previous.cleared_at or now
    resolves_at = cleared_at + preferences.settle
    if now < resolves_at:
        return _ConditionTransition(replace(previous, cleared_at=cleared_at), next_check_at=resolves_at)
    return _ConditionTransition(previous, ConditionChange.RESOLVED)
