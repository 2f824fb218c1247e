"""A receiver of webhooks on loopback: a real HTTP server that keeps what is posted and answers as it is told.

`answers` are used up one by one, then every message is taken with 200. An answer is a status, or a status with headers.
`judge` answers instead where a service looks at what it is sent: `pagerduty` and `teams` refuse what theirs refuse.
"""

from __future__ import annotations

import json
import re
import ssl
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from fakes.loopback import Http, listening


@dataclass(frozen=True, slots=True)
class Posted:
    """One request."""

    path: str
    headers: Mapping[str, str]
    body: Any


@dataclass(frozen=True, slots=True)
class Answering:
    """What the server says."""

    status: int
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b"ok"


_SEVERITIES = {"critical", "error", "warning", "info"}


def pagerduty(event: Any) -> Answering:
    """Return what the Events API v2 says of an event (developer.pagerduty.com: Overview, Send an Alert Event)."""
    errors = []
    if not re.fullmatch(r"[A-Za-z0-9]{32}", str(event.get("routing_key"))):
        errors.append("Invalid routing key")
    if event.get("event_action") not in {"trigger", "acknowledge", "resolve"}:
        errors.append("'event_action' is missing or wrong")
    if len(event.get("dedup_key", "")) > 255 or (event["event_action"] != "trigger" and not event.get("dedup_key")):
        errors.append("'dedup_key' is missing or too long")
    if event["event_action"] == "trigger":
        about = event.get("payload", {})
        errors += [f"'payload.{name}' is missing" for name in ("summary", "source", "severity") if not about.get(name)]
        if len(about.get("summary", "")) > 1024 or about.get("severity") not in _SEVERITIES:
            errors.append("'payload' is invalid")
    if not errors:
        taken = {"status": "success", "message": "Event processed", "dedup_key": event.get("dedup_key")}
        return Answering(202, body=json.dumps(taken).encode())
    refusal = {"status": "invalid event", "message": "Event object is invalid", "errors": errors}
    return Answering(400, body=json.dumps(refusal).encode())


_ELEMENTS = {"TextBlock": {"text"}, "RichTextBlock": {"inlines"}}


def teams(message: Any) -> Answering:
    """Return what a workflow says of a card. The real one answers 202 and fails later; no test waits for that."""
    is_small = len(json.dumps(message, ensure_ascii=False).encode("utf-16-le")) <= 28 * 1024
    cards = [
        attachment["content"]
        for attachment in message.get("attachments", ())
        if attachment["contentType"] == "application/vnd.microsoft.card.adaptive"
    ]
    is_card = message.get("type") == "message" and len(cards) == 1 and cards[0]["type"] == "AdaptiveCard"
    is_known = is_card and all(_ELEMENTS[block["type"]] <= block.keys() for block in cards[0]["body"])
    return Answering(202 if is_small and is_known else 413 if not is_small else 400, body=b"")


class WebhookReceiver(ExitStack):
    """`with WebhookReceiver() as receiver:` serves at `receiver.url` until the block ends."""

    def __init__(
        self,
        *answers: Answering | int,
        judge: Callable[[Any], Answering] = lambda _body: Answering(200),
        tls: ssl.SSLContext | None = None,
    ) -> None:
        super().__init__()
        self.posted: list[Posted] = []
        self.judge = judge
        self._answers: list[Answering] = []
        self.answer(*answers)
        self.port = self.enter_context(listening(partial(Http, self._take), tls=tls))
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.port}/services/s3cr3t"

    def answer(self, *answers: Answering | int) -> None:
        self._answers += [Answering(answer) if isinstance(answer, int) else answer for answer in answers]

    def _take(self, request: Http) -> None:
        body = json.loads(request.body)
        self.posted.append(Posted(request.path, dict(request.headers), body))
        answer = self._answers.pop(0) if self._answers else self.judge(body)
        request.reply(answer.status, answer.headers, answer.body)
