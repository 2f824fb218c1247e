"""What is worth a message to people, and when.

- A condition is a finding of the last health round from `warning` on, or one about what the rounds do not see: runs
  that fail, older snapshots that are damaged, a drill or a recovery that failed (docs/how-to/send-notifications.md lists their
  codes). What is not known yet is no condition. None ever holds a secret.
- A receiver hears of a condition once it has held for `settle`, again after each `repeat`, at once when it gets worse,
  and once more when it has been gone for `settle`. What comes and goes faster is never reported, nor is its end.
- All news of one moment is one message.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.recovery.status import WatchedRecovery, WatchedState
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.judgement import judge_failed_drill
from etcd_dr.errors import Failure
from etcd_dr.hints import ShellCommand, hint

Identity = tuple[str, str | None, str]

_FAILURES_BEFORE_REPORTED = 2
_ENDED_BY_A_SNAPSHOT = ("snapshot.stale", "objective.rpo_broken", "objective.rpo_at_risk")
_HARM_ONLY_UPGRADES = ("members.removed_in_database", "members.learner_in_database", "etcd.downgrade_open")
"""As warnings: no restart brings them out. The status page has them, and `upgrade check`."""
_PAGES = {
    "alarm": "space",
    "alarm.corrupt": "divergence",
    "certificate": "certificates",
    "changes": "changes",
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
_OTHER_PAGE = "findings"


class ConditionChange(StrEnum):
    """What is new about a condition. `reminder`: it was reported before, and still holds."""

    RAISED = "raised"
    REMINDER = "reminder"
    RESOLVED = "resolved"


@dataclass(frozen=True, slots=True)
class Item:
    """One condition in a message. `since` is when it was first seen."""

    change: ConditionChange
    condition: Finding
    since: datetime
    runbook_url: str = ""

    @property
    def summary(self) -> str:
        """What is wrong, and with which member."""
        return f"{self.condition.member}: {self.condition.summary}" if self.condition.member else self.condition.summary


@dataclass(frozen=True, slots=True)
class Notification:
    """One message to one receiver about one cluster. `is_test`: it only shows that messages arrive."""

    cluster: str
    at: datetime
    items: tuple[Item, ...]
    is_test: bool = False

    @property
    def is_firing(self) -> bool:
        """Whether it speaks of anything that is not over."""
        return any(item.change is not ConditionChange.RESOLVED for item in self.items)

    @property
    def severity(self) -> Severity:
        """The worst of what is not over; `ok` where all of it is."""
        held = (item.condition.severity for item in self.items if item.change is not ConditionChange.RESOLVED)
        return max(held, key=lambda severity: severity.rank, default=Severity.OK)

    @property
    def title(self) -> str:
        """The message in one line."""
        if self.is_test:
            return "etcd-dr: this is a test notification, no action is required"
        held = [item for item in self.items if item.change is not ConditionChange.RESOLVED]
        first = (held or list(self.items))[0]
        word = self.severity.upper() if held else "RESOLVED"
        more = f" (and {len(self.items) - 1} more)" if len(self.items) > 1 else ""
        return f"{word} {self.cluster}: {first.summary}{more}"


def conditions_of(
    report: HealthReport | None = None,
    catalogue: Catalogue | None = None,
    *,
    failures: int = 0,
    last_failure: Failure | None = None,
    recovery: WatchedRecovery | None = None,
    is_catching_up: bool = False,
) -> tuple[Finding, ...]:
    """Return everything that is wrong with a cluster, worst first; each identity once. None: not known yet.

    `failures` counts failed scheduled runs in a row. `is_catching_up`: the first snapshot after a pause is on its way.
    """
    seen = [
        finding
        for finding in (report.findings if report else ())
        if finding.severity.rank > Severity.INFO.rank
        and not (finding.severity is Severity.WARNING and finding.code in _HARM_ONLY_UPGRADES)
    ]
    if is_catching_up:
        seen = [finding for finding in seen if finding.code not in _ENDED_BY_A_SNAPSHOT]
    if last_failure is not None and failures >= _FAILURES_BEFORE_REPORTED:
        summary = f"{failures} consecutive snapshot attempts failed: {last_failure.message}"
        next_step = last_failure.next_step or hint(
            "Take a snapshot manually to see the error:", ShellCommand("etcd-dr snapshot save")
        )
        seen.append(Finding("snapshot.failing", Severity.WARNING, summary, next_step))
    if recovery is not None and recovery.state is WatchedState.FAILED:
        about = recovery.recovery_id
        seen.append(Finding("recovery.failed", Severity.CRITICAL, recovery.summary, recovery.next_step, about=about))
    if catalogue is not None:
        seen += _found_in(catalogue)
    found = dict[Identity, Finding]()
    for condition in seen:
        found.setdefault(condition.identity, condition)
    return tuple(sorted(found.values(), key=lambda c: -c.severity.rank))


def runbook_page(code: str) -> str:
    """Return the name of the page below docs/runbooks for a condition's code."""
    family = code.partition(".")[0]
    return f"{_PAGES.get(code) or _PAGES.get(family, _OTHER_PAGE)}.md"


def _found_in(catalogue: Catalogue) -> Iterator[Finding]:
    """Yield what is wrong in the store. The newest snapshot is left to the health rounds."""
    for snapshot in catalogue.snapshots[:-1]:
        if snapshot.is_damaged and not (snapshot.is_gone and snapshot.summary.watched is not None):
            summary = f"snapshot {snapshot.id} is damaged: {snapshot.damage}"
            next_step = hint(
                "Inspect the snapshot before it is deleted:", ShellCommand(f"etcd-dr snapshot show {snapshot.id}")
            )
            yield Finding("snapshot.damaged", Severity.CRITICAL, summary, next_step, about=str(snapshot.id))
    if catalogue.failed_drill is not None:
        judged = judge_failed_drill(*catalogue.failed_drill)
        about = str(catalogue.failed_drill[0].id)
        yield Finding("drill.failed", judged.severity, judged.summary, judged.next_step, about=about)


@dataclass(frozen=True, slots=True)
class Preferences:
    """Which conditions a receiver hears of. `clusters` empty: of all. `repeat` None: nothing twice."""

    min_severity: Severity = Severity.WARNING
    clusters: frozenset[str] = frozenset()
    send_resolved: bool = True
    settle: timedelta = timedelta(minutes=1)
    repeat: timedelta | None = timedelta(hours=4)

    def wants(self, cluster: str, condition: Finding) -> bool:
        """Return whether the receiver hears of it. An unknown state is reported to every receiver."""
        loud = condition.severity.rank >= self.min_severity.rank or condition.severity is Severity.UNKNOWN
        return loud and (not self.clusters or cluster in self.clusters)


@dataclass(frozen=True, slots=True)
class LedgerEntry:
    """One condition. `reported_at` None: not yet reported; `gone_since` None: it holds."""

    condition: Finding
    since: datetime
    reported_at: datetime | None = None
    reported_severity: Severity = Severity.OK
    gone_since: datetime | None = None


Ledger = Mapping[Identity, LedgerEntry]
"""What a receiver knows of; a new one knows nothing."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The ledger after the message, what the message says, and when to look again even if nothing changes."""

    ledger: Ledger
    news: tuple[tuple[ConditionChange, LedgerEntry], ...]
    look_again_at: datetime | None


def decide(ledger: Ledger, conditions: Iterable[Finding], *, now: datetime, preferences: Preferences) -> Verdict:
    """Return what has to be reported now. `conditions` are those that the receiver hears of."""
    held = {condition.identity: condition for condition in conditions}
    entries: dict[Identity, LedgerEntry] = {}
    news: list[tuple[ConditionChange, LedgerEntry]] = []
    moments: list[datetime] = []
    steps = [_holds(ledger.get(key), condition, now=now, preferences=preferences) for key, condition in held.items()]
    steps += [_is_gone(ledger[key], now=now, preferences=preferences) for key in ledger if key not in held]
    for entry, change, again_at in steps:
        if entry is not None and change is not None:
            news.append((change, entry))
        if entry is not None and change is not ConditionChange.RESOLVED:
            entries[entry.condition.identity] = entry
        if again_at is not None:
            moments.append(again_at)
    if not preferences.send_resolved:
        news = [pair for pair in news if pair[0] is not ConditionChange.RESOLVED]
    # The worst first, news before reminders, and what is over last: a chat may have no room for the end.
    order = list(ConditionChange)
    news.sort(key=lambda p: (p[0] is ConditionChange.RESOLVED, -p[1].condition.severity.rank, order.index(p[0])))
    return Verdict(entries, tuple(news), min(moments, default=None))


_Step = tuple[LedgerEntry | None, ConditionChange | None, datetime | None]


def _holds(before: LedgerEntry | None, condition: Finding, *, now: datetime, preferences: Preferences) -> _Step:
    entry = replace(before or LedgerEntry(condition, since=now), condition=condition, gone_since=None)
    change = ConditionChange.RAISED
    repeat = preferences.repeat
    if entry.reported_at is None:
        due_at = entry.since + preferences.settle
    elif condition.severity.rank > entry.reported_severity.rank:
        due_at = now
    elif repeat is None:
        return entry, None, None
    else:
        change = ConditionChange.REMINDER
        due_at = entry.reported_at + repeat
    if now < due_at:
        return entry, None, due_at
    reported = replace(entry, reported_at=now, reported_severity=condition.severity)
    return reported, change, now + repeat if repeat is not None else None


def _is_gone(before: LedgerEntry, *, now: datetime, preferences: Preferences) -> _Step:
    if before.reported_at is None:
        return None, None, None
    gone_since = before.gone_since or now
    over_from = gone_since + preferences.settle
    if now < over_from:
        return replace(before, gone_since=gone_since), None, over_from
    return before, ConditionChange.RESOLVED, None
