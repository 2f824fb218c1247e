"""A scripted Cloud Storage endpoint on loopback, for the behavior that the emulator lacks."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from email.message import Message
from functools import partial

from fakes.loopback import Http, listening
from real.peers.gcs_server import reply_json

Handler = Callable[[Http], object]


@dataclass(frozen=True)
class ReceivedRequest:
    method: str
    path: str
    headers: Message


@dataclass
class ScriptedEndpoint:
    """Passes each request to the next handler in `script`. After the script ends, `default` handles all requests."""

    default: Handler
    url: str = ""
    script: list[Handler] = field(default_factory=list)
    requests: list[ReceivedRequest] = field(default_factory=list)

    def handle(self, request: Http) -> None:
        request.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.requests.append(ReceivedRequest(request.command, request.path, request.headers))
        handler = self.script.pop(0) if self.script else self.default
        handler(request)


@contextmanager
def scripted_endpoint(default: Handler, *, tls: ssl.SSLContext | None = None) -> Iterator[ScriptedEndpoint]:
    endpoint = ScriptedEndpoint(default)
    with listening(partial(Http, endpoint.handle), tls=tls) as port:
        endpoint.url = f"{'https' if tls else 'http'}://127.0.0.1:{port}"
        yield endpoint


def json_response(document: object, status: int = 200) -> Handler:
    return partial(reply_json, document=document, status=status)


def error_response(status: int, message: str = "failed", reason: str = "") -> Handler:
    return json_response({"error": {"code": status, "message": message, "errors": [{"reason": reason}]}}, status)


def disconnect(request: Http) -> None:
    request.close_connection = True
