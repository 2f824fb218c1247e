"""An in-process relay for connections that gRPC cannot make itself.

- gRPC has no equivalent of `--insecure-skip-tls-verify`. Even an explicitly trusted certificate is rejected if it has
  expired, has no name or is not valid for servers. gRPC therefore sends plaintext to the relay, which adds TLS.
- gRPC cannot use an existing socket, so tunnels also go through the relay, with or without TLS.
- The relay listens on abstract Unix sockets, which leave no file and disappear with the process.
- Only this process may connect, because relayed connections are authenticated with its client certificate.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import socket
import ssl
import struct
from asyncio import StreamReader, StreamWriter
from collections import deque
from contextlib import suppress
from functools import partial

from etcd_dr.adapters.connections import (
    Endpoint,
)
from etcd_dr.adapters.loop_thread import LoopClosed, LoopThread

_CHUNK_BYTES = 256 << 10
_SEND_BUFFER_BYTES = 4 * _CHUNK_BYTES
"""The default buffer is smaller than a chunk, so asyncio would have to copy the rest of each chunk and send it later."""
_PEER_CREDENTIALS = struct.Struct("3i")  # the peer's PID, UID and GID (unix(7), SO_PEERCRED)


class TlsRelay:
    """Forwards connections from local Unix sockets to an etcd member, adding TLS if `context` is set."""

    def __init__(
        self, endpoint: Endpoint, context: ssl.SSLContext | None, *, name: str | None = None, dial_seconds: float
    ) -> None:
        self._endpoint = endpoint
        self._server_name = (name or endpoint.host) if context is not None else None
        self._context = context
        self._dial_seconds = dial_seconds
        self._listeners: list[socket.socket] = []
        self._connection_numbers = itertools.count()
        self._loop = LoopThread(f"relay {endpoint.address}")

    def listen(self, *, is_single_use: bool = False) -> str:
        """Open a listening socket and return its gRPC target address.

        Raises ValueError if the relay is closed, for consistency with gRPC channels.
        """
        listener = socket.socket(socket.AF_UNIX)
        listener.bind("")
        listener.listen()
        target = f"unix-abstract:{listener.getsockname()[1:].decode()}"
        self._listeners.append(listener)
        try:
            self._loop.submit(self._serve(listener, is_single_use=is_single_use))
        except LoopClosed as error:
            listener.close()
            raise ValueError("the relay was closed") from error
        return target

    def close(self) -> None:
        self._loop.stop()
        for listener in self._listeners:
            listener.close()

    async def _serve(self, listener: socket.socket, *, is_single_use: bool) -> None:
        is_used = False

        async def accept(client_reader: StreamReader, client_writer: StreamWriter) -> None:
            nonlocal is_used
            client = client_writer.get_extra_info("socket")
            peer = client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_CREDENTIALS.size)
            if _PEER_CREDENTIALS.unpack(peer)[0] != os.getpid() or (is_single_use and is_used):
                client_writer.transport.abort()
                return
            is_used = True
            client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)
            await self._forward(client_reader, client_writer)

        await asyncio.start_unix_server(accept, sock=listener)

    async def _connect(self) -> tuple[StreamReader, StreamWriter]:
        """Connect to the endpoint, rotating through its IP addresses on successive calls."""
        endpoint = self._endpoint
        connect = partial(
            asyncio.open_connection, ssl=self._context, server_hostname=self._server_name, limit=_CHUNK_BYTES
        )
        if endpoint.tunnel is not None:
            tunnel_socket = endpoint.tunnel.open(self._dial_seconds)
            return await asyncio.wait_for(connect(sock=tunnel_socket), self._dial_seconds)
        async with asyncio.timeout(self._dial_seconds):
            loop = asyncio.get_running_loop()
            records = await loop.getaddrinfo(endpoint.alias or endpoint.host, endpoint.port, type=socket.SOCK_STREAM)
            addresses = deque(sorted({str(record[4][0]) for record in records}))
            addresses.rotate(-next(self._connection_numbers))
            while len(addresses) > 1:
                with suppress(OSError):
                    return await connect(addresses.popleft(), endpoint.port)
            return await connect(addresses[0], endpoint.port)

    async def _forward(self, client_reader: StreamReader, client_writer: StreamWriter) -> None:
        """Forward data in both directions until either side closes.

        Errors are ignored here, because `explain_connection` diagnoses them after the gRPC call fails.
        """
        member_writer: StreamWriter | None = None
        tasks: list[asyncio.Future[None]] = []
        try:
            member_reader, member_writer = await self._connect()
            tasks += [
                asyncio.ensure_future(_copy(client_reader, member_writer)),
                asyncio.ensure_future(_copy(member_reader, client_writer)),
            ]
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            client_writer.close()
            await client_writer.wait_closed()  # deliver any buffered data from the member
        except OSError:
            pass
        finally:
            for task in tasks:
                task.cancel()
            for writer in (client_writer, member_writer):
                if writer is not None:
                    writer.transport.abort()


async def _copy(source: StreamReader, target: StreamWriter) -> None:
    while chunk := await source.read(_CHUNK_BYTES):
        target.write(chunk)
        await target.drain()
