"""A Kubernetes API server on loopback with one StatefulSet. It runs `exec` commands on this machine.

Like nginx with its default buffers, it rejects request lines above 8 KiB.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import subprocess
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from io import BufferedReader
from pathlib import Path
from threading import Lock, Thread
from typing import Any
from urllib.parse import parse_qs

from kubernetes.client import Configuration
from websocket import ABNF

from etcd_dr.adapters.kubernetes.api import KubernetesApi
from etcd_dr.adapters.kubernetes.transport import KubernetesLogin
from etcd_dr.adapters.pods.statefulset import StatefulSetApi
from fakes.loopback import Http, listening
from fakes.statefulset import Document, StatefulSetDocuments

_WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"  # RFC 6455, 1.3


class ServerStream:
    """The server side of a WebSocket. The constructor accepts the upgrade request."""

    def __init__(self, request: Http) -> None:
        self._request = request
        self._lock = Lock()
        digest = hashlib.sha1((request.headers["Sec-WebSocket-Key"] + _WEBSOCKET_GUID).encode()).digest()
        request.send_response(101)
        request.send_header("Upgrade", "websocket")
        request.send_header("Connection", "Upgrade")
        request.send_header("Sec-WebSocket-Accept", base64.b64encode(digest).decode())
        request.send_header("Sec-WebSocket-Protocol", request.headers["Sec-WebSocket-Protocol"])
        request.end_headers()
        request.close_connection = True

    def send(self, payload: bytes, opcode: int = ABNF.OPCODE_BINARY) -> None:
        with self._lock:
            self._request.wfile.write(ABNF(1, 0, 0, 0, opcode, 0, payload).format())

    def receive(self) -> tuple[int, bytes]:
        """Return the opcode and the payload of the next frame."""
        read = self._request.rfile.read
        header = read(2)
        if len(header) < 2:
            return ABNF.OPCODE_CLOSE, b""
        size = header[1] & 0x7F
        if size > 125:
            size = int.from_bytes(read(2 if size == 126 else 8))
        key = read(4)
        return header[0] & 0x0F, ABNF.mask(key, read(size))


class PodApi(ExitStack):
    """Serves `documents`. The PVCs of all members are the directory `volume`, and `programs` is first in PATH."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.volume = directory / "volume"
        self.programs = directory / "bin"
        self.volume.mkdir()
        self.programs.mkdir()
        self.documents = StatefulSetDocuments()
        container = self.documents.container
        container["volumeMounts"][0]["mountPath"] = str(self.volume)
        container["command"][2] = f"--data-dir={self.volume}/etcd"
        self.config_maps: dict[str, dict[str, str]] = {}
        self.forbidden_kinds: set[str] = set()
        self.created: list[Document] = []
        self.utility_pods: dict[str, Document] = {}
        self.admits: Callable[[Document], bool] = lambda _: True
        self.exec_status = 101
        self.filter_input: Callable[[bytes], bytes] = lambda data: data
        self.output_message_bytes = 32 << 10
        self.output_limit_bytes: int | None = None
        """If set, `exec` drops the rest of the output and reports success (kubernetes/kubernetes#124571)."""
        self.last_process: subprocess.Popen[bytes] | None = None
        self.on_ping: Callable[[], object] = lambda: None
        self.url = f"http://127.0.0.1:{self.enter_context(listening(partial(Http, self._handle)))}"

    def client(self) -> StatefulSetApi:
        api = KubernetesApi(KubernetesLogin(Configuration(host=self.url)), namespace=self.documents.namespace)
        self.callback(api.close)
        return StatefulSetApi(api, self.documents.name)

    def install(self, name: str, script: str) -> None:
        """Replace a program in the utility pod with a shell script."""
        (self.programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.programs / name).chmod(0o755)

    def _handle(self, request: Http) -> None:
        path, _, query = request.path.partition("?")
        if len(request.requestline) > 8190:
            request.reply(414, {}, b"<title>414 Request-URI Too Large</title>")
        elif path.endswith("/exec") and self.exec_status == 101:
            self._exec(ServerStream(request), parse_qs(query)["command"])
        elif path.endswith("/portforward") and "portforward" not in self.forbidden_kinds:
            ServerStream(request).receive()
        elif path.endswith("/portforward"):
            request.reply(403, {}, json.dumps({"message": "pods/portforward is forbidden"}).encode())
        elif path.endswith("/exec"):
            request.reply(self.exec_status, {}, b"")
        else:
            status, document = self._resource(request, path, parse_qs(query).get("labelSelector", [""])[0])
            request.reply(status, {}, json.dumps(document).encode())

    def _resource(self, request: Http, path: str, selector: str) -> tuple[int, Any]:
        kind, name = path.split("/")[-2:]
        if kind in self.forbidden_kinds:
            return 403, {"message": f"{kind} is forbidden"}
        if request.command == "POST":
            pod = json.loads(request.body)
            if not self.admits(pod):
                return 403, {"message": "denied by an admission policy"}
            self.created.append(pod)
            running = {**pod, "spec": {**pod["spec"], "nodeName": "node-1"}, "status": {"phase": "Running"}}
            self.utility_pods[pod["metadata"]["name"]] = running
            return 201, running
        if request.command == "DELETE":
            return (200, self.utility_pods.pop(name)) if name in self.utility_pods else (404, {})
        documents = self.documents
        collections = {
            "statefulsets": {documents.name: documents.document},
            "pods": documents.pods | self.utility_pods,
            "persistentvolumeclaims": documents.claims,
            "persistentvolumes": documents.volumes,
            "configmaps": {name: {"data": data} for name, data in self.config_maps.items()},
        }
        if name == "version":
            return 200, {"gitVersion": "v1.34.0"}
        if name in collections:
            labels = dict(term.split("=") for term in selector.split(",") if term).items()
            items = [
                item for item in collections[name].values() if labels <= item["metadata"].get("labels", {}).items()
            ]
            return 200, {"items": items}
        document = collections.get(kind, {}).get(name)
        return (200, document) if document is not None else (404, {})

    def _exec(self, stream: ServerStream, command: list[str]) -> None:
        environment = {"PATH": f"{self.programs}:{os.environ['PATH']}"}
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, env=environment) as process:
            self.last_process = process
            Thread(target=self._forward_input, args=(stream, process), daemon=True).start()
            errors = Thread(target=_forward_errors, args=(process.stderr, stream))
            errors.start()
            is_complete = self._forward_output(stream, process)
            errors.join()
            # Leaving this block closes standard input. containerd also does that as soon as the output ends.
        status: Document = {"status": "Success"}
        if process.returncode and is_complete:
            cause = {"reason": "ExitCode", "message": str(process.returncode)}
            message = f"command terminated with exit code {process.returncode}"
            status = {"status": "Failure", "message": message, "details": {"causes": [cause]}}
        stream.send(b"\x03" + json.dumps(status).encode())
        stream.send(b"", ABNF.OPCODE_CLOSE)

    def _forward_output(self, stream: ServerStream, process: subprocess.Popen[bytes]) -> bool:
        """Send standard output to the client, and return whether all of it was sent."""
        total_bytes = 0
        while chunk := process.stdout.read1(self.output_message_bytes):
            total_bytes += len(chunk)
            if self.output_limit_bytes is not None and total_bytes > self.output_limit_bytes:
                process.stdin.close()
                process.stdout.read()
                return False
            stream.send(b"\x01" + chunk)
        return True

    def _forward_input(self, stream: ServerStream, process: subprocess.Popen[bytes]) -> None:
        with suppress(OSError, ValueError):  # the command exited or the connection was closed
            while (frame := stream.receive())[0] != ABNF.OPCODE_CLOSE:
                opcode, payload = frame
                if opcode == ABNF.OPCODE_PING:
                    stream.send(payload, ABNF.OPCODE_PONG)
                    self.on_ping()
                elif payload == b"\xff\x00":
                    process.stdin.close()
                else:
                    process.stdin.write(self.filter_input(payload[1:]))
                    process.stdin.flush()
        process.kill()
        with suppress(OSError):
            process.stdin.close()


def _forward_errors(pipe: BufferedReader, stream: ServerStream) -> None:
    while chunk := pipe.read1():
        stream.send(b"\x02" + chunk)
