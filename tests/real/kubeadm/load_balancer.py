"""A TCP load balancer on the test host, in front of the API servers."""

from __future__ import annotations

import contextlib
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator, Sequence

from real.kubeadm.machines import TEST_HOST_ADDRESS, Network


@contextlib.contextmanager
def load_balancer(network: Network, backends: Callable[[], Sequence[str]], *, port: int = 6443) -> Iterator[str]:
    """Forward each connection to the first backend that accepts it, and yield the load balancer's address."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            for address in backends():
                try:
                    backend = socket.create_connection((address, port), timeout=5)
                except OSError:
                    continue
                with backend:
                    backend.settimeout(None)
                    threading.Thread(target=_forward, args=(backend, self.request), daemon=True).start()
                    _forward(self.request, backend)
                return

    with network.entered():
        server = socketserver.ThreadingTCPServer((TEST_HOST_ADDRESS, port), Handler)
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        yield TEST_HOST_ADDRESS
    finally:
        server.shutdown()
        server.server_close()


def _forward(source: socket.socket, destination: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            destination.sendall(data)
    for connection in (source, destination):
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)
