"""kube-apiserver on port 6443, as far as a diagnosis asks it: nodes, and certificate signing requests.

- Everybody may shake hands; only a client with a certificate of Kubernetes' own authority gets an answer. Shapes follow
  core/v1 and certificates.k8s.io/v1.
- `lead_to` puts a real kube-apiserver behind the port: what it has is what is told, and the kubelets register there.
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
    """Serves what the nodes' faults say, or what a real server says. `cluster` lists the nodes."""

    def __init__(self, cluster: Callable[[], Iterable[Node]]) -> None:
        self._cluster = cluster
        self._real: tuple[str, ssl.SSLContext] | None = None
        self.older = timedelta()
        """How much longer ago than it says everything in a real server happened."""

    async def lead_to(self, url: str, administrator: TlsFiles) -> None:
        """Answer with what the kube-apiserver at `url` has, in which every kubelet registers now."""
        self._real = (url, client_tls(administrator))
        for node in self._cluster():
            await self.register(node)

    async def knows(self, node: Node) -> bool:
        """Whether the kubelet of this node finds its node; without a real server it does."""
        return self._real is None or (await self._ask_real(f"{_NODES}/{node.hostname}"))[0] == 200

    async def register(self, node: Node) -> None:
        """Create the node where it is missing, as a kubelet does when it starts (tryRegisterWithAPIServer)."""
        if not await self.knows(node):
            body = {"apiVersion": "v1", "kind": "Node", **self._node(node)}
            status, told = await self._ask_real(_NODES, body)
            assert status == 201, told

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer one request and end the connection; a client that only shakes hands gets nothing."""
        try:
            head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1")
            path = head.split(" ", 2)[1]
            if not writer.get_extra_info("peercert"):
                status, body = _refusal(401)
            elif self._real is not None:
                status, body = await self._ask_real(path)
            else:
                status, body = self._answer(path.partition("?")[0])
            text = json.dumps(body).encode()
            lines = [f"HTTP/1.1 {status} -", "Content-Type: application/json", f"Content-Length: {len(text)}"]
            writer.write("\r\n".join([*lines, "Connection: close", "", ""]).encode() + text)
            await writer.drain()
        except (asyncio.IncompleteReadError, asyncio.LimitOverrunError, ConnectionError):
            pass
        finally:
            writer.close()

    async def _ask_real(self, path: str, body: dict[str, Any] | None = None) -> tuple[int, dict[str, Any]]:
        """Return the real server's answer to a GET, or to a POST of `body`."""
        assert self._real is not None
        url, context = self._real
        parts, content = urlsplit(url), json.dumps(body).encode() if body is not None else b""
        reader, writer = await asyncio.open_connection(parts.hostname, parts.port, ssl=context)
        head = (
            f"{'GET' if body is None else 'POST'} {path} HTTP/1.0",  # whose answers end with the connection
            "Accept: application/json",
            "Content-Type: application/json",
            f"Content-Length: {len(content)}",
        )
        writer.write("\r\n".join([*head, "", ""]).encode() + content)
        answer = (await reader.read()).decode()
        writer.close()
        status, _, told = answer.partition("\r\n\r\n")
        return int(status.split(" ", 2)[1]), json.loads(_TIME.sub(self._aged, told))

    def _aged(self, time: re.Match[str]) -> str:
        return f'"{datetime.fromisoformat(time[1]) - self.older:%Y-%m-%dT%H:%M:%SZ}"'

    def _answer(self, path: str) -> tuple[int, dict[str, Any]]:
        lists = {
            _NODES: ("NodeList", lambda: list(map(self._node, self._cluster()))),
            "/apis/certificates.k8s.io/v1/certificatesigningrequests": (
                "CertificateSigningRequestList",
                self._requests,
            ),
        }
        if path not in lists:
            return _refusal(404)
        kind, items = lists[path]
        return 200, {"kind": kind, "metadata": {"resourceVersion": "1"}, "items": items()}

    @staticmethod
    def _node(node: Node) -> dict[str, Any]:
        why = node.faults.node_is_unready
        ready = {
            "type": "Ready",
            "status": "True" if why is None else "False",
            "reason": "KubeletReady" if why is None else "KubeletNotReady",
            "message": "kubelet is posting ready status" if why is None else why,
            "lastTransitionTime": _before(_LONG_AGO),
        }
        return {"metadata": {"name": node.hostname}, "spec": {}, "status": {"conditions": [ready]}}

    def _requests(self) -> list[dict[str, Any]]:
        return [
            {
                "metadata": {"name": f"csr-{node.index}{number}", "creationTimestamp": _before(_LONG_AGO)},
                "spec": {"signerName": signer, "username": f"system:node:{node.hostname}"},
                "status": {},
            }
            for node in self._cluster()
            for number, signer in enumerate(node.faults.waiting_requests)
        ]


def _refusal(code: int) -> tuple[int, dict[str, Any]]:
    reasons = {401: "Unauthorized", 404: "NotFound"}
    return code, {
        "kind": "Status",
        "status": "Failure",
        "reason": reasons[code],
        "message": reasons[code],
        "code": code,
    }


def _before(length: timedelta) -> str:
    return f"{datetime.now(UTC) - length:%Y-%m-%dT%H:%M:%SZ}"
