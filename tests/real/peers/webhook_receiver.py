"""A receiver of webhooks on loopback: a real HTTP server that keeps what is posted and answers as it is told.

`answers` are used up one by one, then every message is taken with 200. An answer is a status, or a status with headers.
`judge` answers instead where a service looks at what it is sent: `pagerduty` and `teams` refuse what theirs refuse.
"""

from __future__ import annotations

import json
import re
import ssl
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from types import TracebackType
from typing import Any, Self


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


class WebhookReceiver:
    """`with WebhookReceiver() as receiver:` serves at `receiver.url` until the block ends."""

    def __init__(
        self,
        *answers: Answering | int,
        judge: Callable[[Any], Answering] = lambda _body: Answering(200),
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self.posted: list[Posted] = []
        self.judge = judge
        self._answers: list[Answering] = []
        self.answer(*answers)
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                length = int(self.headers.get("Content-Length") or 0)
                body = json.loads(self.rfile.read(length))
                receiver.posted.append(Posted(self.path, dict(self.headers), body))
                answer = receiver._answers.pop(0) if receiver._answers else receiver.judge(body)
                self.send_response(answer.status)
                for name, value in {"Content-Length": str(len(answer.body)), **answer.headers}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(answer.body)

            def log_message(self, *_: object) -> None:
                """Say nothing."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        if tls is not None:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self._server.server_port}/services/s3cr3t"
        self._thread = Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True)

    def answer(self, *answers: Answering | int) -> None:
        self._answers += [Answering(answer) if isinstance(answer, int) else answer for answer in answers]

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join(5)
