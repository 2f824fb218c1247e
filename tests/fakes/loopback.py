"""Building blocks for TCP, HTTP and TLS test servers on loopback."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from threading import Thread

from etcd_dr.adapters.local_cluster.certificates import TlsFiles

Serve = Callable[[socket.socket], object]


@contextmanager
def closed_port() -> Iterator[int]:
    """Yield a port that refuses connections. The port stays bound, so that no other process can use it."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


@contextmanager
def listening(serve: Serve, *, tls: ssl.SSLContext | None = None) -> Iterator[int]:
    """Yield a listening port. Each connection is passed to `serve` in a new thread, and then closed."""

    def serve_one(plain: socket.socket) -> None:
        with suppress(OSError), tls.wrap_socket(plain, server_side=True) if tls else plain as connection:
            serve(connection)
            connection.shutdown(socket.SHUT_WR)  # close() sends no FIN while another thread is reading

    def accept_all() -> None:
        with suppress(OSError):
            while True:
                Thread(target=serve_one, args=(listener.accept()[0],), daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        Thread(target=accept_all, daemon=True).start()
        try:
            yield listener.getsockname()[1]
        finally:
            listener.shutdown(socket.SHUT_RDWR)  # unlike close(), this interrupts accept()


class Http(BaseHTTPRequestHandler):
    """Serves one HTTP connection. For each request, it reads `body` and then calls the handler with itself."""

    protocol_version = "HTTP/1.1"

    def __init__(self, handler: Callable[[Http], object], connection: socket.socket) -> None:
        self._handler = handler
        super().__init__(connection, ("127.0.0.1", 0), None)

    def do_GET(self) -> None:
        self.body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        self._handler(self)

    do_POST = do_PUT = do_PATCH = do_DELETE = do_GET  # noqa: N815 - The names are defined by http.server.

    def reply(self, status: int, headers: Mapping[str, str], body: bytes) -> None:
        self.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Suppress the request log."""


def server_tls(files: TlsFiles, *protocols: str, verify_mode: ssl.VerifyMode = ssl.CERT_NONE) -> ssl.SSLContext:
    """Return a server context that presents the certificate and offers `protocols` through ALPN."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=files.ca)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Python 3.13 rejects some certificates that Go accepts.
    context.load_cert_chain(files.certificate, files.key)
    context.verify_mode = verify_mode
    context.set_alpn_protocols(protocols)
    return context


def client_tls(files: TlsFiles, *protocols: str) -> ssl.SSLContext:
    """Return a client context that presents the certificate and trusts only its CA."""
    context = ssl.create_default_context(cafile=files.ca)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Python 3.13 rejects some certificates that Go accepts.
    context.load_cert_chain(files.certificate, files.key)
    context.set_alpn_protocols(protocols)
    return context
