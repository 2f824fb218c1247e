"""A server on loopback that does to each request what a test says: answers, closes the connection, or keeps silent.

After the last step everything is answered with an empty object, and so is `/livez`, always, unless `is_gone`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Event, Lock, Thread
from typing import Any, Self

from kubernetes.client import Configuration

from etcd_dr.adapters.kubernetes.api import KubernetesApi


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


class ScriptedServer:
    def __init__(self, *steps: Step, is_gone: bool = False) -> None:
        self.heard: list[Heard] = []
        self.connections = 0
        self._steps, self._lock, self._over = list(steps), Lock(), Event()
        script = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def setup(self) -> None:
                with script._lock:
                    script.connections += 1
                super().setup()

            def do_GET(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                self._do(script._next(Heard(f"{self.command} {self.path}", body, self.headers), is_gone=is_gone))

            do_POST = do_PUT = do_PATCH = do_DELETE = do_GET  # noqa: N815 - as http.server looks for them

            def _do(self, step: Step) -> None:
                if not isinstance(step, Answer):
                    if step == SILENCE:
                        script._over.wait()
                    self.close_connection = True
                    return
                self.send_response(step.status)
                for name, value in {**step.headers, "Content-Length": str(len(step.body))}.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(step.body)
                self.close_connection = step.then_closes

            def log_message(self, *_: object) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        self._thread = Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.01})
        self.url = f"http://127.0.0.1:{self._server.server_port}"

    def api(self, renew_token: Callable[[Configuration], None] | None = None, **more: Any) -> KubernetesApi:
        configuration = Configuration(**{"host": self.url, **more})
        configuration.refresh_api_key_hook = renew_token
        return KubernetesApi(configuration, namespace="default")

    @property
    def calls(self) -> list[str]:
        return [each.call for each in self.heard]

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()

    def _next(self, heard: Heard, *, is_gone: bool) -> Step:
        if heard.call == "GET /livez":
            return BREAKS if is_gone else Answer()
        with self._lock:
            self.heard.append(heard)
            return self._steps.pop(0) if self._steps else Answer()
