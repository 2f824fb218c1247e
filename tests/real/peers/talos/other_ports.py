"""What else listens on a control plane node: trustd on 50001, and kube-apiserver on 6443 once etcd was healthy.

trustd only shakes hands: a client sees that somebody is there and whose certificate is shown, and then the end.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Mapping

TRUSTD_PORT = 50_001
API_SERVER_PORT = 6_443
Serve = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class OtherPorts:
    """The listeners of one node; opening what is open already does nothing. `serves` has what answers more than a greeting."""

    def __init__(self, address: str, *, contexts: dict[int, ssl.SSLContext], serves: Mapping[int, Serve]) -> None:
        self._address = address
        self._contexts = contexts
        self._serves = serves
        self._servers: dict[int, asyncio.Server] = {}

    async def open(self, port: int) -> None:
        """Begin to listen on one of the ports. Raises OSError when it is taken."""
        if port not in self._servers:
            serve, context = self._serves.get(port, _say_goodbye), self._contexts[port]
            self._servers[port] = await asyncio.start_server(serve, self._address, port, ssl=context)

    def is_open(self, port: int) -> bool:
        return port in self._servers

    def close(self) -> None:
        """Stop listening everywhere."""
        for server in self._servers.values():
            server.close()
        self._servers.clear()


async def _say_goodbye(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.close()
