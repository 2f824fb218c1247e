"""Simulates a server that hangs, or a firewall that drops responses."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def unresponsive_port() -> Iterator[int]:
    """Yield a loopback port on which the kernel completes TCP handshakes, but nothing responds."""
    with socket.create_server(("127.0.0.1", 0), backlog=64) as listener:
        yield listener.getsockname()[1]
