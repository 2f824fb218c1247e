"""One address in front of several ports of this machine: a load balancer that does not look who is up."""

from __future__ import annotations

import contextlib
import itertools
import socket
import threading
from typing import Literal, Self

DOWN: Literal["down"] = "down"


class Balancer:
    """Leads each connection to the next of its ways: a port, or `DOWN` (closed at once)."""

    def __init__(self, *ways: int | str) -> None:
        self.connections = 0
        self._ways = itertools.cycle(ways)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._open: list[socket.socket] = []
        threading.Thread(target=self._accept, name="balancer", daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)  # wakes accept, which close alone does not
        self._listener.close()
        self.cut()

    def cut(self) -> None:
        """Break every connection; new ones are led on."""
        opened, self._open = self._open, []
        for each in opened:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                self.connections += 1
                self._lead(near, next(self._ways))

    def _lead(self, near: socket.socket, way: int | str) -> None:
        try:
            far = socket.create_connection(("127.0.0.1", int(way)))
        except (OSError, ValueError):  # nothing listens there, or it is down
            near.close()
            return
        self._open += (near, far)
        for pair in ((near, far), (far, near)):
            threading.Thread(target=_pipe, args=pair, daemon=True).start()


def _pipe(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
