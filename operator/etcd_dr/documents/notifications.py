"""The JSON payload that is sent to generic webhooks. See docs/reference/webhook-payload.md.

New keys may be added to the payload, but existing keys must not change.
"""

from __future__ import annotations

from typing import Literal, Self

from etcd_dr.documents.base import ExactTimestamp, JsonDocument
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.operator.notifications import ConditionChange, Notification, NotificationItem

_Status = Literal["test", "firing", "resolved"]


class WebhookConditionDocument(JsonDocument):
    status: ConditionChange
    code: str
    severity: Severity
    member: str | None
    about: str
    summary: str
    next_step: str
    runbook_url: str
    runbook_command: str
    since: ExactTimestamp

    @classmethod
    def of(cls, item: NotificationItem) -> Self:
        condition = item.condition
        return cls(
            status=item.change,
            code=condition.code,
            severity=condition.severity,
            member=condition.member,
            about=condition.about,
            summary=condition.summary,
            next_step=condition.next_step,
            runbook_url=item.runbook_url,
            runbook_command=item.runbook_command,
            since=item.since,
        )


class WebhookDocument(JsonDocument):
    """A notification about one cluster."""

    version: int = 1
    source: str = "etcd-dr"
    cluster: str
    at: ExactTimestamp
    status: _Status
    severity: Severity
    title: str
    conditions: list[WebhookConditionDocument]

    @classmethod
    def of(cls, notification: Notification) -> Self:
        return cls(
            cluster=notification.cluster,
            at=notification.at,
            status=_status(notification),
            severity=notification.severity,
            title=notification.title,
            conditions=[WebhookConditionDocument.of(item) for item in notification.items],
        )


def _status(notification: Notification) -> _Status:
    if notification.is_test:
        return "test"
    return "firing" if notification.is_firing else "resolved"
