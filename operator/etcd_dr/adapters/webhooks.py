"""Notifications over HTTP: a webhook, and the forms of a message that receivers accept.

- Tries and their pauses are urllib3's Retry: refused and broken connections, 429 and every 5xx (Cloudflare has some of
  its own), growing pauses, Retry-After. The loop around it is ours, because its own sleeps through a request to stop
  and logs the address, which is a secret.
- A receiver that takes one condition at a time gets one request for each. What it refuses does not keep the others.
- Redirects are not followed: a POST would become a GET, and the secret in the address would go to another host.
- An answer is read up to 200 bytes and quoted in the error with the address and the key taken out of it.
- Where a message is too long for its receiver, the conditions that do not fit are counted, and
  nothing is cut within one.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Mapping, Sequence
from itertools import accumulate
from pathlib import Path
from typing import Any
from urllib.parse import quote

import urllib3
from urllib3.util.retry import Retry

from etcd_dr.adapters.connections import proxy_for
from etcd_dr.config.model import NotificationSection
from etcd_dr.domain.documents import chosen_document
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.operator.notifications import ConditionChange, Item, Notification
from etcd_dr.domain.text import as_utf8, plain
from etcd_dr.domain.timestamps import exact_time_document
from etcd_dr.errors import ConfigError, FileUnreadable, NotificationFailed, NotificationRefused
from etcd_dr.hints import ShellCommand, hint, hint_parts
from etcd_dr.ports.context import Pause

_CONDITION = (
    "status=change code=condition.code severity=condition.severity member=condition.member about=condition.about "
    "summary=condition.summary next_step=condition.next_step runbook_url since"
)
_SLACK_CHARACTERS = 1900  # a hundred are left to Discord, which writes links and bold text in its own way
_SLACK_TITLE_CHARACTERS = 300
_SLACK_TEXT_CHARACTERS = 450
_SLACK_HINT_CHARACTERS = 700
_SLACK_INDENT = " " * 6
_ENTITIES = {"&": "&amp;", "<": "&lt;", ">": "&gt;"}
_SLACK_EMOJI = {Severity.CRITICAL: ":red_circle:", Severity.UNKNOWN: ":red_circle:", Severity.WARNING: ":warning:"}
PAGERDUTY_URL = "https://events.pagerduty.com/v2/enqueue"
"""For accounts outside of the EU's service region."""
_PAGERDUTY_SUMMARY = 1024
_PAGERDUTY_SEVERITIES = {Severity.CRITICAL: "critical", Severity.UNKNOWN: "error", Severity.WARNING: "warning"}
_TEAMS_BYTES = 24_000
"""Some is left to what Teams adds."""
_TEAMS_RUN_CHARACTERS = 1000
_TEAMS_COLORS = {Severity.CRITICAL: "attention", Severity.UNKNOWN: "attention", Severity.WARNING: "warning"}
_MOST_ANSWER_BYTES = 200
_LONGEST_PAUSE_SECONDS = 60
_NO_URL = "the webhook URL is invalid"
_TEST = hint("Then send a test notification:", ShellCommand("etcd-dr notify test"))
_HEADER = re.compile(r"[\w-]+\s*:[\x20-\x7e\t]*", re.ASCII)
"""A name and a value that HTTP takes: neither typographic quotes nor `-H` of curl."""
_ROUTING_KEY = re.compile(r"[\x21-\x7e]+", re.ASCII)


def generic_body(notification: Notification) -> dict[str, Any]:
    """Return the message as a program reads it (docs/reference/webhook-payload.md). Keys are stable; a key may be added."""
    return {
        "version": 1,
        "source": "etcd-dr",
        "cluster": notification.cluster,
        "at": exact_time_document(notification.at),
        "status": "test" if notification.is_test else "firing" if notification.is_firing else "resolved",
        "severity": notification.severity.value,
        "title": notification.title,
        "conditions": [chosen_document(item, _CONDITION) for item in notification.items],
    }


def slack_body(notification: Notification) -> dict[str, Any]:
    """Return the message as one text, as Slack's incoming webhooks take it, and Mattermost,
    Rocket.Chat and others with them.

    `&`, `<` and `>` are written as entities, so no name of a member or a bucket becomes a link or a mention. Nothing
    tells which service reads it, so a text keeps to the least limit of all: Discord refuses more than 2,000 characters
    (webhook resource, `content`), which its API counts as Python does, in code points. Slack cuts at 40,000.
    """
    text = f"*{_plain(notification.title, at_most=_SLACK_TITLE_CHARACTERS)}*"
    for number, item in enumerate(notification.items):
        told = f"{text}\n{_lines(item)}"
        others = len(notification.items) - number
        room = len(_rest(others - 1)) if others > 1 else 0
        if len(told) + room > _SLACK_CHARACTERS:
            return {"text": text + _rest(others)}
        text = told
    return {"text": text}


def _rest(count: int) -> str:
    return f"\n… and {count} more. Run `etcd-dr health` to see all of them."


def _lines(item: Item) -> str:
    condition = item.condition
    summary = _plain(item.summary)
    if item.change is ConditionChange.RESOLVED:
        return f":white_check_mark: {condition.code}: resolved ({summary})"
    still = " (still firing)" if item.change is ConditionChange.REMINDER else ""
    runbook = f" <{item.runbook_url}|runbook>" if item.runbook_url else ""
    return (
        f"{_SLACK_EMOJI.get(condition.severity, ':information_source:')} {condition.code}{still}: {summary}\n"
        f"{_slack_hint(condition.next_step)}{runbook}"
    )


def _slack_hint(text: str) -> str:
    """Return a hint with one part per line. A command that does not fit is omitted, because a partial command is unsafe."""
    lines: list[str] = []
    remaining = _SLACK_HINT_CHARACTERS
    for part in hint_parts(text):
        if isinstance(part, ShellCommand):
            line = f"`{''.join(_ENTITIES.get(character, character) for character in plain(part.text))}`"
        else:
            line = _plain(part)
        if len(line) > remaining:
            lines.append("…")
            break
        lines.append(line)
        remaining -= len(line) + len(_SLACK_INDENT) + 1
    return "\n".join(_SLACK_INDENT + line for line in lines)


def _plain(text: str, *, at_most: int = _SLACK_TEXT_CHARACTERS) -> str:
    """Return the text in one line with its entities; one that is too long ends after a word."""
    written = [_ENTITIES.get(character, character) for character in " ".join(text.split())]
    if sum(map(len, written)) <= at_most:
        return "".join(written)
    fitting = sum(length < at_most for length in accumulate(map(len, written)))
    kept = "".join(written[:fitting])
    return f"{kept.rpartition(' ')[0] or kept}…"


def pagerduty_events(notification: Notification, *, routing_key: str) -> list[dict[str, Any]]:
    """Return the message as events of PagerDuty's Events API v2, the worst first: one for each condition, which opens
    an alert or resolves it. Never empty.

    - `dedup_key` is made of the cluster and what makes the condition the same one in the next round. So a reminder adds
      to the open alert, and of two replicas that notify, the second opens none.
    - Summaries have at most 1,024 characters and keys 255, or the event is refused (developer.pagerduty.com, Send an
      Alert Event). All texts are shown as they are; nothing in them is a link.
    - An alert of a test is not resolved by us: its phone call is what is tested.
    """
    sender = {"routing_key": routing_key, "client": "etcd-dr"}
    if notification.is_test:
        about = {
            "summary": notification.title,
            "source": "etcd-dr",
            "severity": "info",
            "timestamp": exact_time_document(notification.at),
            "custom_details": {
                "next_step": "This test confirms that notifications are delivered. You can resolve this incident."
            },
        }
        return [{**sender, "event_action": "trigger", "dedup_key": "etcd-dr/test", "payload": about}]
    return [{**sender, **_event(item, cluster=notification.cluster)} for item in notification.items]


def _event(item: Item, *, cluster: str) -> dict[str, Any]:
    condition = item.condition
    identity = hashlib.sha256(json.dumps([cluster, *condition.identity]).encode()).hexdigest()
    dedup_key = f"etcd-dr/{cluster[:63]}/{condition.code[:100]}/{identity[:32]}"
    if item.change is ConditionChange.RESOLVED:
        return {"event_action": "resolve", "dedup_key": dedup_key}
    event: dict[str, Any] = {
        "event_action": "trigger",
        "dedup_key": dedup_key,
        "payload": {
            "summary": _shortened(f"{cluster}: {item.summary}", _PAGERDUTY_SUMMARY),
            "source": condition.member or cluster,
            "severity": _PAGERDUTY_SEVERITIES.get(condition.severity, "info"),
            "timestamp": exact_time_document(item.since),
            "component": "etcd",
            "group": cluster,
            "class": condition.code,
            "custom_details": {"next_step": condition.next_step, "about": condition.about},
        },
    }
    if item.runbook_url:
        event["links"] = [{"href": item.runbook_url, "text": "runbook"}]
    return event


def _shortened(text: str, most: int) -> str:
    line = " ".join(text.split())
    return line if len(line) <= most else f"{line[: most - 1]}…"


def teams_body(notification: Notification) -> dict[str, Any]:
    """Return the message as an Adaptive Card, for a workflow of Microsoft Teams that begins with
    "When a Teams webhook request is received".

    - What comes from outside is in runs of a RichTextBlock, which know no Markdown; a TextBlock would make links, lists
      and bold text of it. A mention needs an entity of its own in the card, and there is none.
    - Teams takes messages of about 28 KB (Microsoft Teams connector, known limits), and the workflow answers 202 before
      it finds out. It does not say in which encoding they are counted, so the wider one, UTF-16, has to fit.
    """
    blocks = [_text(_run(notification.title, size="medium", weight="bolder"))]
    for number, item in enumerate(notification.items):
        told = [*blocks, *_condition(item)]
        others = len(notification.items) - number
        whole = json.dumps(_message([*told, _others(others)]), ensure_ascii=False)
        if len(whole.encode("utf-16-le", "surrogatepass")) > _TEAMS_BYTES:
            return _message([*blocks, _others(others)])
        blocks = told
    return _message(blocks)


def _message(blocks: list[dict[str, Any]]) -> dict[str, Any]:
    card = {
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.4",
        "msteams": {"width": "Full"},
        "body": blocks,
    }
    content = {"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": None, "content": card}
    return {"type": "message", "attachments": [content]}


def _condition(item: Item) -> list[dict[str, Any]]:
    condition = item.condition
    summary = item.summary
    if item.change is ConditionChange.RESOLVED:
        return [{**_text(_run(condition.code, color="good"), _run(f": resolved ({summary})")), "separator": True}]
    still = " (still firing)" if item.change is ConditionChange.REMINDER else ""
    code = _run(f"{condition.code}{still}", weight="bolder", color=_TEAMS_COLORS.get(condition.severity, "default"))
    blocks = [{**_text(code, _run(f": {summary}")), "separator": True}]
    for part in hint_parts(condition.next_step):
        if isinstance(part, ShellCommand):
            blocks.append(_text({"type": "TextRun", "text": plain(part.text), "fontType": "monospace"}))
        else:
            blocks.append(_text(_run(part)))
    if item.runbook_url:
        address = quote(item.runbook_url, safe=":/?#&=%+,;@~!$*'")
        blocks.append({"type": "TextBlock", "text": f"[runbook]({address})", "spacing": "none"})
    return blocks


def _others(count: int) -> dict[str, Any]:
    return _text(_run(f"… and {count} more. Run `etcd-dr health` to see all of them."))


def _text(*runs: dict[str, Any]) -> dict[str, Any]:
    return {"type": "RichTextBlock", "inlines": list(runs)}


def _run(text: str, **style: str) -> dict[str, Any]:
    return {"type": "TextRun", "text": _shortened(text, _TEAMS_RUN_CHARACTERS), **style}


_BODIES = {"slack": slack_body, "teams": teams_body, "generic": generic_body}


class Webhook:
    """One receiver; the port has the contract."""

    def __init__(self, section: NotificationSection, *, pause: Pause) -> None:
        self.name = section.name
        self._section = section
        self._pause = pause

    def check(self) -> None:
        self._url()
        self._headers()
        self._authority()
        self._routing_key()

    def deliver(self, notification: Notification) -> None:
        url = self._url()
        headers = self._headers()
        key = self._routing_key()
        bodies: Sequence[Mapping[str, Any]]
        if key is None:
            bodies = [_BODIES[self._section.format](notification)]
        else:
            bodies = pagerduty_events(notification, routing_key=key)
        refusal: NotificationRefused | None = None
        with self._pool(url) as pool:
            for body in bodies:
                try:
                    self._post(pool, url, headers, body, secrets=(url, key or url))
                except NotificationRefused as error:
                    refusal = refusal or error
        if refusal is not None:
            raise refusal

    def _post(
        self, pool: Any, url: str, headers: Mapping[str, str], body: Mapping[str, Any], *, secrets: Sequence[str]
    ) -> None:
        """Send one request until it is taken. Raises what `deliver` raises."""
        retry = Retry(
            total=self._section.attempts - 1, backoff_factor=1, backoff_max=_LONGEST_PAUSE_SECONDS, allowed_methods=None
        )
        while True:
            response = None
            failure = None
            try:
                response = pool.request(
                    "POST", url, json=body, headers=headers, retries=False, redirect=False, preload_content=False
                )
            except urllib3.exceptions.LocationValueError:
                raise self._refused(_NO_URL) from None
            except urllib3.exceptions.HTTPError as error:
                failure = error
            if response is not None and 200 <= response.status < 300:
                return
            if response is not None and response.status != 429 and response.status < 500:
                answer = _beginning(response)
                for secret in secrets:
                    answer = answer.replace(secret, "…")
                raise self._refused(f"the receiver returned HTTP {response.status}", answer=answer)
            try:
                retry = retry.increment("POST", "", response=response, error=failure)
            except urllib3.exceptions.HTTPError:
                raise self._failed(response, failure) from None  # its texts hold the address
            self._pause(_pause_seconds(retry, response))

    def _pool(self, url: str) -> Any:
        """Return connections of this message's own, through the proxy that the environment names for this address."""
        options: dict[str, Any] = {
            "timeout": urllib3.Timeout(total=self._section.timeout.total_seconds()),
            "ca_certs": self._authority(),
        }
        try:
            proxy = proxy_for(url)
        except ValueError:
            raise self._refused(_NO_URL) from None
        return urllib3.PoolManager(**options) if proxy is None else urllib3.ProxyManager(proxy, **options)

    def _authority(self) -> str | None:
        ca_file = self._section.ca_file
        if ca_file is not None and not ca_file.is_file():
            raise self._unreadable(ca_file, "no such file")
        return str(ca_file) if ca_file is not None else None

    def _routing_key(self) -> str | None:
        path = self._section.routing_key_file
        if path is None:
            return None
        key = self._read(path).strip()
        if not _ROUTING_KEY.fullmatch(key):
            raise ConfigError(
                "the file does not contain a valid PagerDuty integration key",
                subject=f"notifications {self.name}: routing_key_file",
                next_step=hint("The file must contain only an Events API v2 integration key, with no spaces.", _TEST),
            )
        return key

    def _url(self) -> str:
        if self._section.url is None and self._section.url_file is None:
            return PAGERDUTY_URL
        path = self._section.url_file
        url = self._section.url if path is None else self._read(path).strip()
        if not url or not url.startswith(("http://", "https://")) or any(c.isspace() for c in url):
            raise ConfigError(
                "the file does not contain a URL that starts with http:// or https://",
                subject=f"notifications {self.name}: url_file",
                next_step=hint("The file must contain only the webhook URL.", _TEST),
            )
        return url

    def _headers(self) -> Mapping[str, str]:
        headers = {"User-Agent": "etcd-dr"}
        if self._section.headers_file is None:
            return headers
        for number, text in enumerate(self._read(self._section.headers_file).splitlines(), start=1):
            line = text.strip().strip("\"'")
            name, _, value = line.partition(":")
            if not line or line.startswith("#"):
                continue
            if not _HEADER.fullmatch(line):
                raise ConfigError(
                    f"line {number} is not a valid HTTP header",
                    subject=f"notifications {self.name}: headers_file",
                    next_step="Write one header per line, such as `Authorization: Bearer TOKEN`.",
                )
            headers[name.strip()] = value.strip()
        return headers

    def _read(self, path: Path) -> str:
        try:
            return as_utf8(path.read_bytes()).decode()
        except (OSError, ValueError) as error:
            raise self._unreadable(path, getattr(error, "strerror", None) or "not a text file") from error

    def _refused(self, message: str, *, answer: str = "") -> NotificationRefused:
        return NotificationRefused(
            message,
            subject=f"receiver {self.name}",
            next_step=hint("Correct the receiver's URL or token.", _TEST),
            context={"answer": answer.strip()} if answer.strip() else {},
        )

    def _failed(self, response: Any, failure: Exception | None) -> NotificationFailed:
        why = f"the receiver returned HTTP {response.status}" if response is not None else _failure_text(failure)
        return NotificationFailed(
            f"{why} ({self._section.attempts} attempts)" if self._section.attempts > 1 else why,
            subject=f"receiver {self.name}",
            next_step=hint("Check that the receiver is running and reachable from this machine.", _TEST),
        )

    def _unreadable(self, path: Path, reason: str) -> FileUnreadable:
        return FileUnreadable(
            f"cannot read the file: {reason}",
            subject=str(path),
            next_step=f"The notification receiver {self.name} requires this file. Make sure that the file exists and "
            "that etcd-dr can read it.",
        )


def _beginning(response: Any) -> str:
    try:
        return bytes(response.read(_MOST_ANSWER_BYTES)).decode("utf-8", "replace")
    except urllib3.exceptions.HTTPError:
        return ""


def _pause_seconds(retry: Any, response: Any) -> float:
    try:
        asked = retry.get_retry_after(response) if response is not None else None
    except urllib3.exceptions.InvalidHeader:
        asked = None
    return float(min(asked if asked is not None else retry.get_backoff_time(), _LONGEST_PAUSE_SECONDS))


def _failure_text(failure: Exception | None) -> str:
    """Return what went wrong without urllib3's own text, which holds the address."""
    match failure:
        case urllib3.exceptions.SSLError():
            return (
                "the TLS handshake failed: the receiver's certificate is not trusted, or the receiver does not use TLS"
            )
        case urllib3.exceptions.NameResolutionError():
            return "cannot resolve the receiver's host name"
        case urllib3.exceptions.NewConnectionError():
            return "cannot connect to the receiver"
        case urllib3.exceptions.ConnectTimeoutError() | urllib3.exceptions.ReadTimeoutError():
            return "the request to the receiver timed out"
        case _:
            return "the connection to the receiver was interrupted"
