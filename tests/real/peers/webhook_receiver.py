"""An HTTP server on loopback that records webhook requests and sends scripted responses.

Queued responses are sent first, one per request. After that, `handler` computes the response, which is 200 by default.
The `pagerduty` and `teams` handlers validate the payload as those services do.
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
class WebhookRequest:
    """A received request, with its body parsed as JSON."""

    path: str
    headers: Mapping[str, str]
    body: Any


@dataclass(frozen=True, slots=True)
class WebhookResponse:
    status: int
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b"ok"


_SEVERITIES = {"critical", "error", "warning", "info"}


def pagerduty(event: Any) -> WebhookResponse:
    """Validate an event as the Events API v2 does (developer.pagerduty.com: Overview, Send an Alert Event)."""
    errors = []
    if not re.fullmatch(r"[A-Za-z0-9]{32}", str(event.get("routing_key"))):
        errors.append("Invalid routing key")
    if event.get("event_action") not in {"trigger", "acknowledge", "resolve"}:
        errors.append("'event_action' is missing or wrong")
    if len(event.get("dedup_key", "")) > 255 or (event["event_action"] != "trigger" and not event.get("dedup_key")):
        errors.append("'dedup_key' is missing or too long")
    if event["event_action"] == "trigger":
        payload = event.get("payload", {})
        errors += [
            f"'payload.{name}' is missing" for name in ("summary", "source", "severity") if not payload.get(name)
        ]
        if len(payload.get("summary", "")) > 1024 or payload.get("severity") not in _SEVERITIES:
            errors.append("'payload' is invalid")
    if not errors:
        success = {"status": "success", "message": "Event processed", "dedup_key": event.get("dedup_key")}
        return WebhookResponse(202, body=json.dumps(success).encode())
    rejection = {"status": "invalid event", "message": "Event object is invalid", "errors": errors}
    return WebhookResponse(400, body=json.dumps(rejection).encode())


_REQUIRED_FIELDS = {"TextBlock": {"text"}, "RichTextBlock": {"inlines"}}


def teams(message: Any) -> WebhookResponse:
    """Validate a card for a Teams workflow.

    The real service returns 202 and fails later, but this fails immediately.
    """
    is_small = len(json.dumps(message, ensure_ascii=False).encode("utf-16-le")) <= 28 * 1024
    cards = [
        attachment["content"]
        for attachment in message.get("attachments", ())
        if attachment["contentType"] == "application/vnd.microsoft.card.adaptive"
    ]
    is_card = message.get("type") == "message" and len(cards) == 1 and cards[0]["type"] == "AdaptiveCard"
    is_valid = is_card and all(_REQUIRED_FIELDS[block["type"]] <= block.keys() for block in cards[0]["body"])
    if not is_small:
        return WebhookResponse(413, body=b"")
    return WebhookResponse(202 if is_valid else 400, body=b"")


class WebhookReceiver(ExitStack):
    """A context manager that receives webhooks at `url`."""

    def __init__(
        self,
        *responses: WebhookResponse | int,
        handler: Callable[[Any], WebhookResponse] = lambda _body: WebhookResponse(200),
        tls: ssl.SSLContext | None = None,
    ) -> None:
        super().__init__()
        self.requests: list[WebhookRequest] = []
        self.handler = handler
        self._responses: list[WebhookResponse] = []
        self.queue_responses(*responses)
        self.port = self.enter_context(listening(partial(Http, self._receive), tls=tls))
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.port}/services/s3cr3t"

    def queue_responses(self, *responses: WebhookResponse | int) -> None:
        self._responses += [
            WebhookResponse(response) if isinstance(response, int) else response for response in responses
        ]

    def _receive(self, request: Http) -> None:
        body = json.loads(request.body)
        self.requests.append(WebhookRequest(request.path, dict(request.headers), body))
        response = self._responses.pop(0) if self._responses else self.handler(body)
        request.reply(response.status, response.headers, response.body)
