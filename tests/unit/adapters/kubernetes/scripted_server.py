"""A loopback HTTP server that handles each request with the next response or fault in a list.

After the last step, it responds with an empty JSON object. Requests for `/livez` do not consume a step, and succeed
unless `is_down` is set.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from email.message import Message
from enum import Enum, auto
from threading import Event, Lock
from typing import Any

from kubernetes.client import Configuration

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.transport import KubernetesLogin
from fakes.loopback import Http, listening


@dataclass(frozen=True)
class Response:
    status: int = 200
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b"{}"
    closes_connection: bool = False
    """Close the connection without a `Connection: close` header, so the client only notices on its next request."""

    @classmethod
    def from_json(cls, document: Any, status: int = 200) -> Response:
        return cls(status, body=json.dumps(document).encode())


class Fault(Enum):
    DISCONNECT = auto()
    """Close the connection without a response."""
    HANG = auto()
    """Send nothing until the server stops."""


Step = Response | Fault


@dataclass(frozen=True)
class RecordedRequest:
    call: str
    body: bytes
    headers: Message


class ScriptedServer(ExitStack):
    def __init__(self, *steps: Step, is_down: bool = False) -> None:
        super().__init__()
        self.requests: list[RecordedRequest] = []
        self.connections = 0
        self._steps = list(steps)
        self._is_down = is_down
        self._lock = Lock()
        self._stopped = Event()
        self.url = f"http://127.0.0.1:{self.enter_context(listening(self._serve))}"
        self.callback(self._stopped.set)

    def api(self, renew_token: Callable[[Configuration], None] | None = None, **settings: Any) -> KubernetesApi:
        configuration = Configuration(**{"host": self.url, **settings})
        configuration.refresh_api_key_hook = renew_token
        return KubernetesApi(KubernetesLogin(configuration), namespace="default")

    @property
    def calls(self) -> list[str]:
        return [request.call for request in self.requests]

    def _serve(self, connection: socket.socket) -> None:
        with self._lock:
            self.connections += 1
        Http(self._handle, connection)

    def _handle(self, request: Http) -> None:
        step = self._next_step(RecordedRequest(f"{request.command} {request.path}", request.body, request.headers))
        if isinstance(step, Response):
            request.reply(step.status, step.headers, step.body)
        elif step is Fault.HANG:
            self._stopped.wait()
        request.close_connection = isinstance(step, Fault) or step.closes_connection

    def _next_step(self, request: RecordedRequest) -> Step:
        if request.call == "GET /livez":
            return Fault.DISCONNECT if self._is_down else Response()
        with self._lock:
            self.requests.append(request)
            return self._steps.pop(0) if self._steps else Response()
