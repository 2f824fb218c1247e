"""A minimal kube-apiserver on port 6443 that lists nodes and certificate signing requests for `etcd-dr doctor`.

- Any client can complete the TLS handshake, but requests require a certificate from the Kubernetes CA.
- Responses follow core/v1 and certificates.k8s.io/v1.
- After `forward_to`, requests go to a real kube-apiserver, and the kubelets register there.
"""

from __future__ import annotations

import asyncio
import json
import re
import ssl
from collections.abc import Callable, Iterable
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import urlsplit

from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from fakes.loopback import client_tls
from real.peers.talos.node import Node

_LONG_AGO = timedelta(minutes=20)
_NODES = "/api/v1/nodes"
_TIME = re.compile(r'"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ)"')


class KubernetesApi:
    """Serves responses based on the nodes' faults, or from a real server. `cluster` returns the nodes."""

    def __init__(self, cluster: Callable[[], Iterable[Node]]) -> None:
        self._cluster = cluster
        self._real: tuple[str, ssl.SSLContext] | None = None
        self.time_offset = timedelta()
        """Subtracted from every timestamp in the real server's responses."""

    async def forward_to(self, url: str, administrator: TlsFiles) -> None:
        """Forward requests to the kube-apiserver at `url`, and register all nodes there."""
        self._real = (url, client_tls(administrator))
        for node in self._cluster():
            await self.register(node)

    async def is_registered(self, node: Node) -> bool:
        """Return whether the Node object exists. Always true without a real server."""
        return self._real is None or (await self._forward(f"{_NODES}/{node.hostname}"))[0] == 200

    async def register(self, node: Node) -> None:
        """Create the Node object if it is missing, as the kubelet does at startup (tryRegisterWithAPIServer)."""
        if not await self.is_registered(node):
            body = {"apiVersion": "v1", "kind": "Node", **self._node(node)}
            status, response_body = await self._forward(_NODES, body)
            assert status == 201, response_body

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one request, if the client sends any, and close the connection."""
        try:
            head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1")
            path = head.split(" ", 2)[1]
            if not writer.get_extra_info("peercert"):
                status, body = _error_response(401)
            elif self._real is not None:
                status, body = await self._forward(path)
            else:
                status, body = self._list(path.partition("?")[0])
            text = json.dumps(body).encode()
            lines = [f"HTTP/1.1 {status} -", "Content-Type: application/json", f"Content-Length: {len(text)}"]
            writer.write("\r\n".join([*lines, "Connection: close", "", ""]).encode() + text)
            await writer.drain()
        except (asyncio.IncompleteReadError, asyncio.LimitOverrunError, ConnectionError):
            pass
        finally:
            writer.close()

    async def _forward(self, path: str, body: dict[str, Any] | None = None) -> tuple[int, dict[str, Any]]:
        """Send a GET, or a POST of `body`, to the real server. Return the status code and the response body."""
        assert self._real is not None
        url, context = self._real
        parts = urlsplit(url)
        content = json.dumps(body).encode() if body is not None else b""
        reader, writer = await asyncio.open_connection(parts.hostname, parts.port, ssl=context)
        head = (
            f"{'GET' if body is None else 'POST'} {path} HTTP/1.0",  # With HTTP/1.0, the response ends at EOF.
            "Accept: application/json",
            "Content-Type: application/json",
            f"Content-Length: {len(content)}",
        )
        writer.write("\r\n".join([*head, "", ""]).encode() + content)
        response = (await reader.read()).decode()
        writer.close()
        status, _, response_body = response.partition("\r\n\r\n")
        return int(status.split(" ", 2)[1]), json.loads(_TIME.sub(self._backdate, response_body))

    def _backdate(self, time: re.Match[str]) -> str:
        return f'"{datetime.fromisoformat(time[1]) - self.time_offset:%Y-%m-%dT%H:%M:%SZ}"'

    def _list(self, path: str) -> tuple[int, dict[str, Any]]:
        lists = {
            _NODES: ("NodeList", lambda: list(map(self._node, self._cluster()))),
            "/apis/certificates.k8s.io/v1/certificatesigningrequests": (
                "CertificateSigningRequestList",
                self._requests,
            ),
        }
        if path not in lists:
            return _error_response(404)
        kind, items = lists[path]
        return 200, {"kind": kind, "metadata": {"resourceVersion": "1"}, "items": items()}

    @staticmethod
    def _node(node: Node) -> dict[str, Any]:
        unready_message = node.faults.not_ready_message
        ready = {
            "type": "Ready",
            "status": "True" if unready_message is None else "False",
            "reason": "KubeletReady" if unready_message is None else "KubeletNotReady",
            "message": "kubelet is posting ready status" if unready_message is None else unready_message,
            "lastTransitionTime": _timestamp_ago(_LONG_AGO),
        }
        return {"metadata": {"name": node.hostname}, "spec": {}, "status": {"conditions": [ready]}}

    def _requests(self) -> list[dict[str, Any]]:
        return [
            {
                "metadata": {"name": f"csr-{node.index}{number}", "creationTimestamp": _timestamp_ago(_LONG_AGO)},
                "spec": {"signerName": signer, "username": f"system:node:{node.hostname}"},
                "status": {},
            }
            for node in self._cluster()
            for number, signer in enumerate(node.faults.pending_csr_signers)
        ]


def _error_response(code: int) -> tuple[int, dict[str, Any]]:
    reasons = {401: "Unauthorized", 404: "NotFound"}
    return code, {
        "kind": "Status",
        "status": "Failure",
        "reason": reasons[code],
        "message": reasons[code],
        "code": code,
    }


def _timestamp_ago(duration: timedelta) -> str:
    return f"{datetime.now(UTC) - duration:%Y-%m-%dT%H:%M:%SZ}"
