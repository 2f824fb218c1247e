"""HTTP connections with idle timeouts and a fallback to the system's CA certificates."""

from __future__ import annotations

import fcntl
import http.client
import socket
import ssl
import sys
import termios
import time
from typing import Any

from botocore.awsrequest import (
    AWSHTTPConnection,
    AWSHTTPConnectionPool,
    AWSHTTPSConnection,
    AWSHTTPSConnectionPool,
)


class IdleTimeoutConnection(http.client.HTTPConnection):
    """An HTTP connection that times out if a transfer stalls, but not if it is merely slow.

    By default, urllib3 applies the connect timeout to an entire `sendall` call, so an 8 MiB part would have to be sent
    within five seconds. This class restarts the timeout whenever the kernel accepts data or the send buffer shrinks. On
    a slow link, draining that buffer can take minutes.

    The class must come after urllib3's connection class in the method resolution order.
    """

    idle_timeout_seconds: float
    _sending_seconds = 0.0

    def send(self, data: Any) -> None:
        if not isinstance(data, bytes | bytearray | memoryview):
            super().send(data)
            return
        if self.sock is None:
            self.connect()
        self.sock.settimeout(self.idle_timeout_seconds)
        started_at = time.monotonic()
        remaining = memoryview(data).cast("B")
        while remaining:
            queued_bytes = _unacknowledged_bytes(self.sock)
            try:
                remaining = remaining[self.sock.send(remaining) :]
            except TimeoutError:
                if _unacknowledged_bytes(self.sock) == queued_bytes:
                    raise
        self._sending_seconds += time.monotonic() - started_at

    def getresponse(self) -> http.client.HTTPResponse:
        # A proxy may still be forwarding buffered data, so wait at least as long as it took to send the request.
        self.sock.settimeout(max(self.sock.gettimeout() or 0.0, self._sending_seconds))
        self._sending_seconds = 0.0
        while True:
            queued_bytes = _unacknowledged_bytes(self.sock)
            try:
                return super().getresponse()
            except TimeoutError:  # no response data was consumed, so it is safe to wait again
                if _unacknowledged_bytes(self.sock) == queued_bytes:
                    raise


class SystemTrustMixin:
    """An HTTPS connection mixin that falls back to the system's CA certificates.

    OpenSSL's default certificates, including SSL_CERT_FILE and SSL_CERT_DIR, are slow to load, so they are added only
    after verification fails.
    """

    ssl_context: ssl.SSLContext

    def connect(self) -> None:
        try:
            super().connect()  # type: ignore[misc]  # provided by the connection class
        except ssl.SSLCertVerificationError:
            self.ssl_context.load_default_certs()  # all connections share this context
            super().connect()  # type: ignore[misc]


def _unacknowledged_bytes(sock: socket.socket) -> int:
    """Return the number of unacknowledged bytes in the send buffer, or 0 if unknown. See SIOCOUTQ in tcp(7)."""
    count = bytearray(4)
    try:
        fcntl.ioctl(sock, termios.TIOCOUTQ, count)
    except OSError:
        return 0
    return int.from_bytes(count, sys.byteorder)


def make_pool_classes(*, idle_timeout_seconds: float, trust_system_cas: bool) -> dict[str, type]:
    """Return urllib3 pool classes by URL scheme. botocore's base classes add support for `Expect: 100-continue`."""

    def make_pool_class(pool_base: type, *connection_bases: type) -> type:
        connection_class = type(
            "Connection", (*connection_bases, IdleTimeoutConnection), {"idle_timeout_seconds": idle_timeout_seconds}
        )
        return type(pool_base.__name__, (pool_base,), {"ConnectionCls": connection_class})

    tls_mixins = (SystemTrustMixin,) if trust_system_cas else ()
    return {
        "http": make_pool_class(AWSHTTPConnectionPool, AWSHTTPConnection),
        "https": make_pool_class(AWSHTTPSConnectionPool, *tls_mixins, AWSHTTPSConnection),
    }
