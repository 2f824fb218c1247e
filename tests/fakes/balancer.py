"""One address in front of several ports of this machine: a load balancer that does not look who is up."""

from __future__ import annotations

import contextlib
import itertools
import socket
import threading
from typing import Literal

from fakes.loopback import listening

DOWN: Literal["down"] = "down"


class Balancer(contextlib.ExitStack):
    """Leads each connection to the next of its ways: a port, or `DOWN` (closed at once)."""

    def __init__(self, *ways: int | str) -> None:
        super().__init__()
        self.connections = 0
        self._ways = itertools.cycle(ways)
        self._open: list[socket.socket] = []
        self.callback(self.cut)
        self.address = f"127.0.0.1:{self.enter_context(listening(self._lead))}"

    def cut(self) -> None:
        """Break every connection; new ones are led on."""
        opened, self._open = self._open, []
        for each in opened:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def _lead(self, near: socket.socket) -> None:
        self.connections += 1
        if (way := next(self._ways)) != DOWN:
            with socket.create_connection(("127.0.0.1", way)) as far:
                self._open += (near, far)
                threading.Thread(target=_pipe, args=(near, far), daemon=True).start()
                _pipe(far, near)


def _pipe(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
