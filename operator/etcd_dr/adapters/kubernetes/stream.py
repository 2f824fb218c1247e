"""WebSocket connections to a pod's `exec` or `portforward` endpoint, with keepalive pings.

Load balancers close idle connections. For example, the HAProxy configuration in kubeadm's guide has an idle timeout of
20 s. A stream therefore sends a ping after 5 s without incoming data, as kubectl does (client-go,
remotecommand/websocket.go).

Use a stream from only one thread, because a TLS connection is not thread-safe. Only `abort` may be called from another
thread.
"""

from __future__ import annotations

import secrets
import select
import socket
import ssl
import time
from contextlib import suppress

from urllib3.util.ssltransport import SSLTransport
from websocket import ABNF, WebSocket, WebSocketException

PING_SECONDS = 5.0
STREAM_ERRORS = (WebSocketException, OSError)
_FAST_MASK_BYTES = 32 << 10


class PodStream:
    """A WebSocket for binary messages. `send`, `wait` and `receive` raise one of `STREAM_ERRORS` on failure."""

    def __init__(self, websocket: WebSocket, connection: socket.socket | SSLTransport) -> None:
        self._websocket = websocket
        self._connection = connection
        self._next_ping = time.monotonic() + PING_SECONDS

    def send(self, message: bytes, *, seconds: float) -> None:
        self._websocket.settimeout(seconds)
        if len(message) < _FAST_MASK_BYTES:
            self._websocket.send_binary(message)
        else:
            self._websocket.send_frame(_LargeFrame(1, 0, 0, 0, ABNF.OPCODE_BINARY, 0, message))

    def wait(self, seconds: float, *, other: socket.socket | None = None) -> tuple[bool, bool]:
        """Wait for data on this stream or `other`, and return whether each is readable.

        Call this in a loop, because it returns early when a keepalive ping is due.
        """
        poller = select.poll()
        poller.register(self._connection, select.POLLIN)
        if other is not None:
            poller.register(other, select.POLLIN)
        is_buffered = self._has_buffered_data()
        timeout_seconds = 0 if is_buffered else max(0, min(seconds, self._next_ping - time.monotonic()))
        readable = {descriptor for descriptor, _ in poller.poll(timeout_seconds * 1000)}
        is_readable = is_buffered or self._connection.fileno() in readable
        # Do not ping while data is unread. If the server has closed its side, the ping causes a TCP reset, which
        # discards that data.
        if not is_readable and time.monotonic() >= self._next_ping:
            self._websocket.ping()
            self._next_ping = time.monotonic() + PING_SECONDS
        return is_readable, other is not None and other.fileno() in readable

    def receive(self, *, seconds: float) -> bytes | None:
        """Return the next message, `b""` for a ping or pong, or None if the server closed the stream."""
        self._websocket.settimeout(seconds)
        opcode, message = self._websocket.recv_data(control_frame=True)
        self._next_ping = time.monotonic() + PING_SECONDS
        if opcode == ABNF.OPCODE_CLOSE:
            return None
        return bytes(message) if opcode == ABNF.OPCODE_BINARY else b""

    def abort(self) -> None:
        """Interrupt a call that is blocked in another thread."""
        connection = self._connection
        with suppress(OSError):
            (connection.socket if isinstance(connection, SSLTransport) else connection).shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        with suppress(*STREAM_ERRORS):
            self._websocket.settimeout(0)
            if self._websocket.connected:
                self._websocket.send_close()
        self._connection.close()

    def _has_buffered_data(self) -> bool:
        """Return whether a TLS layer has buffered data, which poll() cannot detect.

        A connection through an HTTPS proxy has two TLS layers, and both are checked.
        """
        connection = self._connection
        if isinstance(connection, SSLTransport):
            if connection.sslobj.pending() or connection.incoming.pending:
                return True
            connection = connection.socket
        return isinstance(connection, ssl.SSLSocket) and connection.pending() > 0


class _LargeFrame(ABNF):
    """A WebSocket frame that uses NumPy to mask its payload (RFC 6455, 5.3).

    The masking code in websocket-client is limited to about 50 MB/s, regardless of the number of threads.
    """

    def format(self) -> bytes:
        import numpy as np  # noqa: PLC0415 - numpy is slow to import, and only uploads need it

        unmasked = super().format()
        key = secrets.token_bytes(4)
        size = len(self.data)
        header = unmasked[:-size]
        payload = unmasked[-size:] + bytes(-size % 4)
        masked = np.frombuffer(payload, np.uint32) ^ np.frombuffer(key, np.uint32)[0]
        return b"".join((bytes((header[0], header[1] | 0x80)), header[2:], key, masked.tobytes()[:size]))
