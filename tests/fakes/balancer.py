"""A round-robin TCP load balancer on loopback, without health checks."""

from __future__ import annotations

import contextlib
import itertools
import socket
import threading
from typing import Literal

from fakes.loopback import listening

DOWN: Literal["down"] = "down"


class Balancer(contextlib.ExitStack):
    """Forwards each connection to the next backend. A backend is a port, or `DOWN` to close the connection."""

    def __init__(self, *backends: int | str) -> None:
        super().__init__()
        self.connections = 0
        self._backends = itertools.cycle(backends)
        self._sockets: list[socket.socket] = []
        self.callback(self.drop_connections)
        self.address = f"127.0.0.1:{self.enter_context(listening(self._forward))}"

    def drop_connections(self) -> None:
        """Drop all open connections. New connections are still forwarded."""
        connections, self._sockets = self._sockets, []
        for connection in connections:
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def _forward(self, client: socket.socket) -> None:
        self.connections += 1
        if (backend := next(self._backends)) != DOWN:
            with socket.create_connection(("127.0.0.1", backend)) as server:
                self._sockets += (client, server)
                threading.Thread(target=_pipe, args=(client, server), daemon=True).start()
                _pipe(server, client)


def _pipe(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
