"""A server on loopback that does to each request what a test says: answers, closes the connection, or keeps silent.

After the last step everything is answered with an empty object, and so is `/livez`, always, unless `is_gone`.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from email.message import Message
from functools import partial
from threading import Event, Lock
from typing import Any

from kubernetes.client import Configuration

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.transport import KubernetesLogin
from fakes.loopback import Http, listening


@dataclass(frozen=True)
class Answer:
    status: int = 200
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b"{}"
    then_closes: bool = False
    """Without a word: the client finds out with its next request."""

    @classmethod
    def of(cls, document: Any, status: int = 200) -> Answer:
        return cls(status, body=json.dumps(document).encode())


BREAKS, SILENCE = "the connection ends without an answer", "nothing comes until the test is over"
Step = Answer | str


@dataclass(frozen=True)
class Heard:
    call: str
    body: bytes
    headers: Message


class ScriptedServer(ExitStack):
    def __init__(self, *steps: Step, is_gone: bool = False) -> None:
        super().__init__()
        self.heard: list[Heard] = []
        self.connections = 0
        self._steps, self._lock, self._over = list(steps), Lock(), Event()
        self.url = f"http://127.0.0.1:{self.enter_context(listening(partial(self._serve, is_gone)))}"
        self.callback(self._over.set)

    def api(self, renew_token: Callable[[Configuration], None] | None = None, **more: Any) -> KubernetesApi:
        configuration = Configuration(**{"host": self.url, **more})
        configuration.refresh_api_key_hook = renew_token
        return KubernetesApi(KubernetesLogin(configuration), namespace="default")

    @property
    def calls(self) -> list[str]:
        return [each.call for each in self.heard]

    def _serve(self, is_gone: bool, connection: socket.socket) -> None:
        with self._lock:
            self.connections += 1
        Http(partial(self._do, is_gone), connection)

    def _do(self, is_gone: bool, request: Http) -> None:
        step = self._next(Heard(f"{request.command} {request.path}", request.body, request.headers), is_gone=is_gone)
        if isinstance(step, Answer):
            request.reply(step.status, step.headers, step.body)
        elif step == SILENCE:
            self._over.wait()
        request.close_connection = not isinstance(step, Answer) or step.then_closes

    def _next(self, heard: Heard, *, is_gone: bool) -> Step:
        if heard.call == "GET /livez":
            return BREAKS if is_gone else Answer()
        with self._lock:
            self.heard.append(heard)
            return self._steps.pop(0) if self._steps else Answer()
