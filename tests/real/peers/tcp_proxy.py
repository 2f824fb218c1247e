"""A TCP proxy on loopback that can stall, drop and refuse connections without a packet filter.

The proxy does not inspect the data, so TLS works if the certificate is valid for 127.0.0.1. Faults apply to both open
and future connections until `heal` is called. Byte limits count the data that the server sends.
"""

from __future__ import annotations

import contextlib
import socket
import struct
import threading
from types import TracebackType
from typing import Self

_CHUNK_BYTES = 64 * 1024
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)


class TcpProxy:
    """Forwards connections from `port` to `target_port`, both on 127.0.0.1."""

    def __init__(self, target_port: int) -> None:
        self._target = ("127.0.0.1", target_port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self.bytes_to_client = 0
        self.connection_count = 0
        self._forwarding = threading.Event()
        self._forwarding.set()
        self._closed = threading.Event()
        self._is_refusing = False
        self._limit: int | None = None
        self._lock = threading.Lock()
        self._open: set[socket.socket] = set()
        self._threads = [threading.Thread(target=self._accept, name="proxy-accept", daemon=True)]
        self._threads[0].start()

    @property
    def endpoint(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Stop listening, drop all connections, and wait for the threads to exit."""
        self._closed.set()
        self._forwarding.set()
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)  # unlike close(), this interrupts accept()
        self._listener.close()
        self.drop_connections()
        for thread in self._threads:
            thread.join(5)

    def stall(self) -> None:
        """Stop forwarding immediately. In contrast, `stall_after(0)` forwards one more chunk."""
        self._forwarding.clear()

    def stall_after(self, byte_count: int) -> None:
        """Stop forwarding in both directions after clients receive `byte_count` more bytes. Connections stay open."""
        with self._lock:
            self._limit = self.bytes_to_client + byte_count

    def drop_connections(self) -> None:
        """Reset all open connections. New connections are still forwarded."""
        with self._lock:
            opened = set(self._open)
        self._drop(opened)

    def _drop(self, connections: set[socket.socket]) -> None:
        with self._lock:
            opened = connections & self._open
            self._open -= opened
        for connection in opened:
            with contextlib.suppress(OSError):
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
                # Interrupt recv(). The kernel sends the reset only after no thread uses the socket.
                connection.shutdown(socket.SHUT_RD)
            connection.close()

    def refuse(self) -> None:
        """Reset all open connections and every new connection."""
        self._is_refusing = True
        self.drop_connections()

    def heal(self) -> None:
        """Clear all faults and resume forwarding."""
        with self._lock:
            self._is_refusing = False
            self._limit = None
            self._forwarding.set()

    def _accept(self) -> None:
        while not self._closed.is_set():
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            self.connection_count += 1
            try:
                server = socket.create_connection(self._target, timeout=5)
            except OSError:
                self._reset(client)
                continue
            server.settimeout(None)
            with self._lock:  # a concurrent `refuse` either resets both sockets or is detected here
                refused = self._is_refusing or self._closed.is_set()
                self._open |= set() if refused else {client, server}
            if refused:
                self._reset(client)
                server.close()
                continue
            for source, sink in ((client, server), (server, client)):
                pump = threading.Thread(
                    target=self._pump, args=(source, sink), kwargs={"to_client": sink is client}, daemon=True
                )
                self._threads.append(pump)
                pump.start()

    def _pump(self, source: socket.socket, sink: socket.socket, *, to_client: bool) -> None:
        try:
            while data := source.recv(_CHUNK_BYTES):
                self._forwarding.wait()
                if self._closed.is_set():
                    return
                sink.sendall(data)
                if to_client:
                    self._count(len(data))
            sink.shutdown(socket.SHUT_WR)  # the other direction may still have data
        except OSError:
            self._drop({source, sink})  # propagate the reset, for example from a killed member

    def _count(self, byte_count: int) -> None:
        with self._lock:
            self.bytes_to_client += byte_count
            if self._limit is not None and self.bytes_to_client >= self._limit:
                self._limit = None
                # Hold the lock, or this could undo a concurrent `heal` and stall the proxy permanently.
                self._forwarding.clear()

    def _reset(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError):
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
        connection.close()
