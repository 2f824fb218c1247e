"""The other listeners on a control-plane node: trustd on 50001, and kube-apiserver on 6443 after etcd is healthy.

trustd only completes the TLS handshake and then closes the connection.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Mapping

TRUSTD_PORT = 50_001
API_SERVER_PORT = 6_443
Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class OtherPorts:
    """The listeners of one node. `serves` maps ports to handlers. Ports without a handler only do the TLS handshake."""

    def __init__(self, address: str, *, contexts: dict[int, ssl.SSLContext], serves: Mapping[int, Serve]) -> None:
        self._address = address
        self._contexts = contexts
        self._serves = serves
        self._servers: dict[int, asyncio.Server] = {}

    async def open(self, port: int) -> None:
        """Listen on a port, unless it is already open. Raises OSError if the address is in use."""
        if port not in self._servers:
            serve = self._serves.get(port, _close_connection)
            context = self._contexts[port]
            self._servers[port] = await asyncio.start_server(serve, self._address, port, ssl=context)

    def is_open(self, port: int) -> bool:
        return port in self._servers

    def close_port(self, port: int) -> None:
        if server := self._servers.pop(port, None):
            server.close()

    def close(self) -> None:
        """Close all ports."""
        for server in self._servers.values():
            server.close()
        self._servers.clear()


async def _close_connection(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.close()
