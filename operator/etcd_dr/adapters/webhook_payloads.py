"""Notification payloads for generic webhooks, Slack, PagerDuty and Microsoft Teams.

If a message would exceed the receiver's size limit, it lists only the alert conditions that fit and states how many
were omitted.
"""

from __future__ import annotations

import hashlib
import json
from itertools import accumulate
from typing import Any
from urllib.parse import quote

from etcd_dr.documents.notifications import WebhookDocument
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.operator.notifications import ConditionChange, Notification, NotificationItem
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.hints import ShellCommand, hint_parts

_SLACK_MAX_CHARACTERS = 1900  # Discord's limit, minus 100 because it rewrites links and bold text
_SLACK_TITLE_CHARACTERS = 300
_SLACK_TEXT_CHARACTERS = 450
_SLACK_HINT_CHARACTERS = 700
_SLACK_INDENT = " " * 6
_ENTITIES = {"&": "&amp;", "<": "&lt;", ">": "&gt;"}
_SLACK_EMOJI = {Severity.CRITICAL: ":red_circle:", Severity.UNKNOWN: ":red_circle:", Severity.WARNING: ":warning:"}
_PAGERDUTY_MAX_SUMMARY_CHARACTERS = 1024
_PAGERDUTY_SEVERITIES = {Severity.CRITICAL: "critical", Severity.UNKNOWN: "error", Severity.WARNING: "warning"}
_TEAMS_MAX_BYTES = 24_000
"""The maximum card size, with a margin for the data that Teams adds."""
_TEAMS_RUN_CHARACTERS = 1000
_TEAMS_COLORS = {Severity.CRITICAL: "attention", Severity.UNKNOWN: "attention", Severity.WARNING: "warning"}


def generic_body(notification: Notification) -> dict[str, Any]:
    """Return the machine-readable payload described in docs/reference/webhook-payload.md."""
    return WebhookDocument.of(notification).to_dict()


def slack_body(notification: Notification) -> dict[str, Any]:
    """Return the webhook payload for Slack and Slack-compatible services.

    Text is escaped, so that a member or bucket name cannot become a link or a mention. Because the receiver could be
    any compatible service, the text is kept within the strictest size limit, which is 2,000 code points on Discord (see
    `content` in Discord's webhook documentation).
    """
    text = f"*{_escape_for_slack(notification.title, max_length=_SLACK_TITLE_CHARACTERS)}*"
    for index, item in enumerate(notification.items):
        extended = f"{text}\n{_slack_condition(item)}"
        remaining = len(notification.items) - index
        reserved = len(_slack_overflow_note(remaining - 1)) if remaining > 1 else 0
        if len(extended) + reserved > _SLACK_MAX_CHARACTERS:
            return {"text": text + _slack_overflow_note(remaining)}
        text = extended
    return {"text": text}


def _slack_overflow_note(count: int) -> str:
    return f"\n… and {count} more. To see all, run `etcd-dr status health` where the operator runs."


def _slack_condition(item: NotificationItem) -> str:
    condition = item.condition
    summary = _escape_for_slack(item.summary)
    if item.change is ConditionChange.RESOLVED:
        return f":white_check_mark: {condition.code}: resolved ({summary})"
    reminder_suffix = " (still firing)" if item.change is ConditionChange.REMINDER else ""
    runbook = f"\n{_SLACK_INDENT}Runbook: `{item.runbook_command}`"
    if item.runbook_url:
        runbook = f" <{item.runbook_url}|runbook>"
    return (
        f"{_SLACK_EMOJI.get(condition.severity, ':information_source:')} {condition.code}{reminder_suffix}: {summary}\n"
        f"{_slack_hint(condition.next_step)}{runbook}"
    )


def _slack_hint(text: str) -> str:
    """Format a hint for Slack, with its text and commands on separate lines.

    If the hint is too long, the lines that do not fit are omitted entirely, because a truncated command would be unsafe
    to run.
    """
    lines: list[str] = []
    remaining = _SLACK_HINT_CHARACTERS
    for part in hint_parts(text):
        if isinstance(part, ShellCommand):
            line = f"`{''.join(_ENTITIES.get(character, character) for character in escape_unprintable(part.text))}`"
        else:
            line = _escape_for_slack(part)
        if len(line) > remaining:
            lines.append("…")
            break
        lines.append(line)
        remaining -= len(line) + len(_SLACK_INDENT) + 1
    return "\n".join(_SLACK_INDENT + line for line in lines)


def _escape_for_slack(text: str, *, max_length: int = _SLACK_TEXT_CHARACTERS) -> str:
    escaped = [_ENTITIES.get(character, character) for character in " ".join(text.split())]
    if sum(map(len, escaped)) <= max_length:
        return "".join(escaped)
    fitting_count = sum(length < max_length for length in accumulate(map(len, escaped)))
    truncated = "".join(escaped[:fitting_count])
    return f"{truncated.rpartition(' ')[0] or truncated}…"


def pagerduty_events(notification: Notification, *, routing_key: str) -> list[dict[str, Any]]:
    """Return one PagerDuty Events API v2 event per condition, most severe first. The list is never empty.

    - `dedup_key` is derived from the cluster and the condition's identity, so neither a reminder nor a second operator
      replica opens a duplicate alert.
    - PagerDuty rejects summaries over 1,024 characters and keys over 255 (developer.pagerduty.com, "Send an Alert
      Event"). It displays text verbatim, so no escaping is needed.
    - A test alert is left open, because the purpose of the test is to page the on-call engineer.
    """
    sender = {"routing_key": routing_key, "client": "etcd-dr"}
    if notification.is_test:
        payload = {
            "summary": notification.title,
            "source": "etcd-dr",
            "severity": "info",
            "timestamp": format_rfc3339_exact(notification.at),
            "custom_details": {
                "next_step": "This test confirms that notifications are delivered. You can resolve this incident."
            },
        }
        return [{**sender, "event_action": "trigger", "dedup_key": "etcd-dr/test", "payload": payload}]
    return [{**sender, **_pagerduty_event(item, cluster=notification.cluster)} for item in notification.items]


def _pagerduty_event(item: NotificationItem, *, cluster: str) -> dict[str, Any]:
    condition = item.condition
    identity = hashlib.sha256(json.dumps([cluster, *condition.identity]).encode()).hexdigest()
    dedup_key = f"etcd-dr/{cluster[:63]}/{condition.code[:100]}/{identity[:32]}"
    if item.change is ConditionChange.RESOLVED:
        return {"event_action": "resolve", "dedup_key": dedup_key}
    event: dict[str, Any] = {
        "event_action": "trigger",
        "dedup_key": dedup_key,
        "payload": {
            "summary": _truncate(f"{cluster}: {item.summary}", _PAGERDUTY_MAX_SUMMARY_CHARACTERS),
            "source": condition.member or cluster,
            "severity": _PAGERDUTY_SEVERITIES.get(condition.severity, "info"),
            "timestamp": format_rfc3339_exact(item.since),
            "component": "etcd",
            "group": cluster,
            "class": condition.code,
            "custom_details": {"next_step": condition.next_step, "about": condition.about},
        },
    }
    if item.runbook_url:
        event["links"] = [{"href": item.runbook_url, "text": "runbook"}]
    else:
        event["payload"]["custom_details"]["runbook"] = item.runbook_command
    return event


def _truncate(text: str, max_length: int) -> str:
    line = " ".join(text.split())
    return line if len(line) <= max_length else f"{line[: max_length - 1]}…"


def teams_body(notification: Notification) -> dict[str, Any]:
    """Return an Adaptive Card for a Teams workflow with the trigger "When a Teams webhook request is received".

    - Untrusted text goes into a RichTextBlock, because a TextBlock would interpret it as Markdown. The card declares no
      mention entities, so the text cannot mention users.
    - Teams limits messages to about 28 KB (Microsoft Teams connector, known limits), but returns HTTP 202 before it
      checks the size. The encoding is not documented, so the size is measured conservatively in UTF-16.
    """
    blocks = [_rich_text_block(_text_run(notification.title, size="medium", weight="bolder"))]
    for index, item in enumerate(notification.items):
        extended = [*blocks, *_teams_condition(item)]
        remaining = len(notification.items) - index
        serialized = json.dumps(_teams_message([*extended, _teams_overflow_note(remaining)]), ensure_ascii=False)
        if len(serialized.encode("utf-16-le", "surrogatepass")) > _TEAMS_MAX_BYTES:
            return _teams_message([*blocks, _teams_overflow_note(remaining)])
        blocks = extended
    return _teams_message(blocks)


def _teams_message(blocks: list[dict[str, Any]]) -> dict[str, Any]:
    card = {
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.4",
        "msteams": {"width": "Full"},
        "body": blocks,
    }
    content = {"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": None, "content": card}
    return {"type": "message", "attachments": [content]}


def _teams_condition(item: NotificationItem) -> list[dict[str, Any]]:
    condition = item.condition
    summary = item.summary
    if item.change is ConditionChange.RESOLVED:
        return [
            {
                **_rich_text_block(_text_run(condition.code, color="good"), _text_run(f": resolved ({summary})")),
                "separator": True,
            }
        ]
    reminder_suffix = " (still firing)" if item.change is ConditionChange.REMINDER else ""
    code = _text_run(
        f"{condition.code}{reminder_suffix}", weight="bolder", color=_TEAMS_COLORS.get(condition.severity, "default")
    )
    blocks = [{**_rich_text_block(code, _text_run(f": {summary}")), "separator": True}]
    for part in hint_parts(condition.next_step):
        if isinstance(part, ShellCommand):
            blocks.append(
                _rich_text_block({"type": "TextRun", "text": escape_unprintable(part.text), "fontType": "monospace"})
            )
        else:
            blocks.append(_rich_text_block(_text_run(part)))
    if item.runbook_url:
        address = quote(item.runbook_url, safe=":/?#&=%+,;@~!$*'")
        blocks.append({"type": "TextBlock", "text": f"[runbook]({address})", "spacing": "none"})
    else:
        blocks.append(_rich_text_block(_text_run(f"Runbook: {item.runbook_command}")))
    return blocks


def _teams_overflow_note(count: int) -> dict[str, Any]:
    return _rich_text_block(
        _text_run(f"… and {count} more. To see all, run `etcd-dr status health` where the operator runs.")
    )


def _rich_text_block(*runs: dict[str, Any]) -> dict[str, Any]:
    return {"type": "RichTextBlock", "inlines": list(runs)}


def _text_run(text: str, **style: str) -> dict[str, Any]:
    return {"type": "TextRun", "text": _truncate(text, _TEAMS_RUN_CHARACTERS), **style}
