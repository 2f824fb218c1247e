"""Builds findings and notifications for the notifier tests."""

from __future__ import annotations

from datetime import datetime

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.operator.notifications import ConditionChange, Notification, NotificationItem
from fakes.clock import START_TIME


def make_condition(
    code: str = "member.unreachable",
    severity: Severity = Severity.WARNING,
    *,
    member: str | None = "m2",
    summary: str = "is unreachable",
) -> Finding:
    return Finding(code, severity, summary, "Run: etcd-dr status health", member=member)


def make_notification(
    *conditions: Finding,
    change: ConditionChange = ConditionChange.RAISED,
    at: datetime = START_TIME,
    cluster: str = "prod",
) -> Notification:
    """Return a notification about the conditions. The default condition is an unreachable member."""
    findings = conditions or (make_condition(),)
    return Notification(
        cluster,
        at,
        tuple(
            NotificationItem(change, finding, since=at, runbook_url="https://example.com/page.md")
            for finding in findings
        ),
    )
