"""The conditions that cause notifications, and the times at which a receiver is notified."""

from __future__ import annotations

import re
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.findings.evaluation import finding_codes
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.operator.notifications import (
    ConditionChange,
    NotificationLedger,
    ReceiverPreferences,
    collect_conditions,
    decide_notifications,
    runbook_page,
)
from etcd_dr.domain.snapshots.verification import VerificationLevel, VerificationResult
from etcd_dr.errors import Failure
from fakes.catalog import catalog_of, snapshot, with_verification
from fakes.clock import START_TIME
from fakes.conditions import make_condition
from fakes.health_report import health_report
from fakes.observations import healthy, with_unreachable

DOCS = Path(__file__).resolve().parents[3] / "docs"


def report(*unreachable_members: str) -> HealthReport:
    return health_report(with_unreachable(healthy(3), *unreachable_members), cluster="prod")


def codes(**inputs: Any) -> list[str]:
    return [finding.code for finding in collect_conditions(**inputs)]


def test_no_conditions_at_startup_or_for_a_healthy_cluster() -> None:
    assert codes() == codes(report=report(), catalog=catalog_of(snapshot("2026-08-20 03:00"))) == []


def test_conditions_are_sorted_by_descending_severity() -> None:
    """Lost quorum is listed before the unreachable members."""
    conditions = collect_conditions(report=report("m2", "m3"))

    assert [finding.severity.rank for finding in conditions] == sorted(
        (finding.severity.rank for finding in conditions), reverse=True
    )
    assert {"member.unreachable"} < {finding.code for finding in conditions}
    assert all(finding.next_step for finding in conditions)


def test_ignores_info_findings_and_warnings_that_only_affect_upgrades() -> None:
    """An open downgrade is critical on 3.5, where it breaks the next restart. On 3.6, it is a normal state."""
    critical = Finding("etcd.downgrade_open", Severity.CRITICAL, "open", "")
    findings = (
        Finding("members.removed_in_database", Severity.WARNING, "", ""),
        Finding("etcd.downgrade_open", Severity.WARNING, "", ""),
        Finding("member.learner", Severity.INFO, "", ""),
        critical,
    )

    assert list(collect_conditions(report=replace(report(), findings=findings))) == [critical]


def test_reports_snapshot_failures_only_if_they_repeat() -> None:
    """A single failure is retried within a minute or two."""
    failure = Failure("store.denied", "the key is expired", "Renew it.")

    assert codes(failures=1, last_failure=failure) == []
    [finding] = collect_conditions(failures=3, last_failure=failure)
    assert (finding.code, finding.next_step) == ("snapshot.failing", "Renew it.")
    assert "the key is expired" in finding.summary


def test_reports_every_older_damaged_snapshot_separately() -> None:
    """The health rules already report the newest snapshot."""
    old, middle, newest = (snapshot(f"2026-08-{day} 03:00", state="damaged") for day in (18, 19, 20))

    conditions = collect_conditions(catalog=catalog_of(old, middle, newest))

    assert [finding.about for finding in conditions] == [str(old.id), str(middle.id)]


def test_reports_a_failed_drill_until_a_later_drill_passes() -> None:
    failed = with_verification(
        snapshot("2026-08-19 03:00"), VerificationLevel.RESTORABLE, VerificationResult.FAILED, detail="no start"
    )
    later = snapshot("2026-08-20 03:00")

    assert "drill.failed" in codes(catalog=catalog_of(failed, later))
    assert "drill.failed" not in codes(
        catalog=catalog_of(failed, with_verification(later, VerificationLevel.RESTORABLE))
    )


def test_every_code_has_a_runbook_that_exists() -> None:
    health_codes = set(finding_codes(ClusterCheck))
    operator_codes = {"snapshot.failing", "snapshot.damaged", "drill.failed"}

    assert len(health_codes) > 40
    assert {
        code for code in health_codes | operator_codes if not (DOCS / "runbooks" / runbook_page(code)).is_file()
    } == set()
    assert operator_codes <= set(
        re.findall(r"`([a-z]+\.[a-z_]+)`", (DOCS / "how-to" / "send-notifications.md").read_text())
    )


MINUTE = timedelta(minutes=1)
PREFERENCES = ReceiverPreferences(settle=MINUTE, repeat=240 * MINUTE)
DOWN = make_condition("down")
DOWN_CRITICAL = make_condition("down", Severity.CRITICAL)
LOW_SPACE = make_condition("low-space", member=None)
SKEW_CRITICAL = make_condition("skew", Severity.CRITICAL)


class Receiver:
    """Keeps the notification ledger of one receiver between checks."""

    def __init__(self, preferences: ReceiverPreferences = PREFERENCES) -> None:
        self.preferences = preferences
        self.ledger: NotificationLedger = {}
        self.next_check_at = None

    def check(self, *, minute: float, active: list[Finding]) -> list[tuple[ConditionChange, str]]:
        """Return the change and the condition code of each notification that is due."""
        now = START_TIME + minute * MINUTE
        decision = decide_notifications(self.ledger, active, now=now, preferences=self.preferences)
        self.ledger = decision.ledger
        self.next_check_at = decision.next_check_at
        return [(change, entry.condition.code) for change, entry in decision.updates]


def receiver_notified_of(finding: Finding, preferences: ReceiverPreferences = PREFERENCES) -> Receiver:
    """Return a receiver that was notified at minute 1 of a condition that started at minute 0."""
    receiver = Receiver(preferences)
    assert receiver.check(minute=0, active=[finding]) == []
    assert receiver.check(minute=1, active=[finding]) == [(ConditionChange.RAISED, finding.code)]
    return receiver


def test_notifies_once_after_the_settle_time() -> None:
    receiver = Receiver()

    assert receiver.check(minute=0, active=[DOWN]) == []
    assert receiver.check(minute=1, active=[DOWN]) == [(ConditionChange.RAISED, "down")]
    assert receiver.check(minute=2, active=[DOWN]) == []


def test_ignores_a_condition_that_clears_within_the_settle_time() -> None:
    receiver = Receiver()

    assert receiver.check(minute=0, active=[DOWN]) == []
    assert receiver.check(minute=0.5, active=[]) == []
    assert receiver.check(minute=1, active=[DOWN]) == []
    assert receiver.check(minute=1.5, active=[]) == []
    assert receiver.check(minute=9, active=[]) == []


def test_sends_a_reminder_after_the_repeat_interval() -> None:
    receiver = receiver_notified_of(DOWN)

    assert receiver.check(minute=240, active=[DOWN]) == []
    assert receiver.check(minute=241, active=[DOWN]) == [(ConditionChange.REMINDER, "down")]
    assert receiver.check(minute=242, active=[DOWN]) == []


def test_reminders_can_be_disabled() -> None:
    receiver = receiver_notified_of(DOWN, ReceiverPreferences(repeat=None))

    assert receiver.check(minute=10_000, active=[DOWN]) == []
    assert receiver.next_check_at is None


def test_resolves_a_condition_after_it_stays_clear_for_the_settle_time() -> None:
    receiver = receiver_notified_of(DOWN)

    assert receiver.check(minute=5, active=[]) == []
    assert receiver.check(minute=5.5, active=[DOWN]) == []
    assert receiver.check(minute=6, active=[]) == []
    assert receiver.check(minute=7, active=[]) == [(ConditionChange.RESOLVED, "down")]
    assert receiver.check(minute=8, active=[]) == []


def test_reports_a_higher_severity_immediately_but_only_once() -> None:
    receiver = receiver_notified_of(DOWN)

    assert receiver.check(minute=2, active=[DOWN_CRITICAL]) == [(ConditionChange.RAISED, "down")]
    assert receiver.check(minute=3, active=[DOWN]) == []
    assert receiver.check(minute=4, active=[DOWN_CRITICAL]) == []


def test_groups_simultaneous_changes_and_lists_resolved_conditions_last() -> None:
    receiver = receiver_notified_of(DOWN)

    assert receiver.check(minute=2, active=[LOW_SPACE, SKEW_CRITICAL]) == []
    assert receiver.check(minute=3, active=[LOW_SPACE, SKEW_CRITICAL]) == [
        (ConditionChange.RAISED, "skew"),
        (ConditionChange.RAISED, "low-space"),
        (ConditionChange.RESOLVED, "down"),
    ]


def test_lists_a_critical_reminder_before_a_new_warning() -> None:
    receiver = receiver_notified_of(SKEW_CRITICAL)

    assert receiver.check(minute=240, active=[SKEW_CRITICAL, DOWN]) == []
    assert receiver.check(minute=241, active=[SKEW_CRITICAL, DOWN]) == [
        (ConditionChange.REMINDER, "skew"),
        (ConditionChange.RAISED, "down"),
    ]


def test_reports_a_recurrence_even_if_resolved_notifications_are_disabled() -> None:
    receiver = Receiver(ReceiverPreferences(send_resolved=False, settle=timedelta(0)))

    assert receiver.check(minute=0, active=[DOWN]) == [(ConditionChange.RAISED, "down")]
    assert receiver.check(minute=1, active=[]) == []
    assert receiver.check(minute=2, active=[DOWN]) == [(ConditionChange.RAISED, "down")]


def test_schedules_the_next_check_for_the_settle_time_and_then_the_reminder() -> None:
    receiver = Receiver()

    receiver.check(minute=0, active=[DOWN])
    assert receiver.next_check_at == START_TIME + MINUTE

    receiver.check(minute=1, active=[DOWN])
    receiver.check(minute=2, active=[DOWN])
    assert receiver.next_check_at == START_TIME + 241 * MINUTE


def test_critical_receiver_also_gets_unknown_conditions_of_its_own_clusters() -> None:
    """If every member is down, which is the worst case, the severity is unknown."""
    preferences = ReceiverPreferences(min_severity=Severity.CRITICAL, clusters=frozenset({"prod"}))

    accepted = {severity for severity in Severity if preferences.wants("prod", make_condition(severity=severity))}

    assert accepted == {Severity.UNKNOWN, Severity.CRITICAL}
    assert not any(preferences.wants("stage", make_condition(severity=severity)) for severity in Severity)


@given(st.lists(st.tuples(st.integers(0, 30), st.booleans()), min_size=1, max_size=40))
def test_raised_and_resolved_notifications_always_alternate(checks: list[tuple[int, bool]]) -> None:
    receiver = Receiver()
    minute = 0
    notifications = []

    for delay_minutes, is_down in checks:
        minute += delay_minutes
        notifications += receiver.check(minute=minute, active=[DOWN] if is_down else [])

    changes = [change for change, _ in notifications if change is not ConditionChange.REMINDER]
    assert changes == ([ConditionChange.RAISED, ConditionChange.RESOLVED] * 20)[: len(changes)]
