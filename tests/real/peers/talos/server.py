"""The gRPC server of one node. It serves the methods in etcd-dr's Talos proto files, and can drop its connections.

- It requires TLS 1.2 or later, HTTP/2 through ALPN, and a client certificate from the cluster's CA. Like Go's server,
  it rejects other clients with a TLS alert.
- The caller's roles are the Organization fields of its certificate.
- As in Talos, files and snapshots are sent as 1 KiB `common.Data` messages (pkg/chunker/stream). They are written in
  batches, because grpclib's overhead per message is too high.
"""

from __future__ import annotations

import asyncio
import functools
import ssl
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from typing import Any, Protocol

from google.protobuf import message_factory
from google.protobuf.descriptor import MethodDescriptor
from grpclib import GRPCError
from grpclib.const import Cardinality, Handler
from grpclib.protocol import H2Protocol
from grpclib.server import Server, Stream

from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.adapters.talos.proto import common_pb2, machine_pb2, state_pb2, time_pb2
from fakes.loopback import server_tls
from real.peers.talos.calls import Call, CallError
from real.peers.talos.node import API_PORT

_CHUNK_BYTES = 1024
_SERVICES = (
    machine_pb2.DESCRIPTOR.services_by_name["MachineService"],
    state_pb2.DESCRIPTOR.services_by_name["State"],
    time_pb2.DESCRIPTOR.services_by_name["TimeService"],
)


class Api(Protocol):
    """The handlers behind a listener."""

    def route(self, call: Call) -> Api: ...

    async def unary(self, call: Call, request: Any) -> Any: ...

    def stream(self, call: Call, request: Any) -> AsyncGenerator[Any, None]: ...


class ApiServer:
    """The listener at a node's address. `drop` aborts all connections, as a reboot does."""

    def __init__(
        self, api: Api, address: str, *, issue: Callable[[], TlsFiles], verify_mode: ssl.VerifyMode = ssl.CERT_REQUIRED
    ) -> None:
        self._api = api
        self._address = address
        self._issue = issue
        self._verify_mode = verify_mode
        self._server: _DroppingServer | None = None

    async def open(self) -> None:
        """Start listening with a new certificate. Raises OSError if the address is in use."""
        context = server_tls(self._issue(), "h2", verify_mode=self._verify_mode)
        context.sslobject_class = _AlertingTls
        self._server = _DroppingServer([_Methods(self._api)])
        await self._server.start(self._address, API_PORT, ssl=context)

    async def drop(self) -> None:
        """Stop listening and abort all connections. Does nothing if the server is closed."""
        if self._server is not None:
            server = self._server
            self._server = None
            server.close()
            server.abort_connections()
            await server.wait_closed()


class _AlertingTls(ssl.SSLObject):
    """Sends the TLS alert to a rejected client.

    If a handshake fails, asyncio's SSLProtocol closes the connection without sending OpenSSL's alert. It does flush its
    output on SSLWantReadError, so the first failure is converted to that error. The client then closes the connection.
    """

    _has_rejected = False

    def do_handshake(self) -> None:
        try:
            super().do_handshake()
        except (ssl.SSLWantReadError, ssl.SSLSyscallError):
            raise
        except ssl.SSLError as error:
            if self._has_rejected:
                raise
            self._has_rejected = True
            raise ssl.SSLWantReadError("flush the TLS alert") from error


class _DroppingServer(Server):
    """A grpclib server that tracks its connections so that it can abort them."""

    def __init__(self, handlers: list[_Methods]) -> None:
        super().__init__(handlers)
        self._protocols: list[H2Protocol] = []

    def _protocol_factory(self) -> H2Protocol:
        protocol = super()._protocol_factory()
        self._protocols = [other for other in self._protocols if not _is_closed(other)]
        self._protocols.append(protocol)
        return protocol

    def abort_connections(self) -> None:
        for protocol in self._protocols:
            if hasattr(protocol, "connection") and not _is_closed(protocol):
                protocol.connection._transport.abort()


def _is_closed(protocol: H2Protocol) -> bool:
    connection = getattr(protocol, "connection", None)  # Not set until the handshake is complete.
    return connection is not None and connection.is_closing()


class _Methods:
    """The grpclib handler mapping for all services."""

    def __init__(self, api: Api) -> None:
        self._api = api

    def __mapping__(self) -> dict[str, Handler]:
        return {
            f"/{service.full_name}/{method.name}": self._handler(method)
            for service in _SERVICES
            for method in service.methods
        }

    def _handler(self, method: MethodDescriptor) -> Handler:
        request_type = message_factory.GetMessageClass(method.input_type)
        reply_type = message_factory.GetMessageClass(method.output_type)
        name = f"State/{method.name}" if method.containing_service.name == "State" else method.name

        async def handle(stream: Stream[Any, Any]) -> None:
            metadata = tuple((str(key), str(value)) for key, value in stream.metadata.items())
            path = f"/{method.containing_service.full_name}/{method.name}"
            call = Call(name, _roles(stream), path=path, metadata=metadata, user_agent=stream.user_agent or "")
            request = stream if method.client_streaming else await stream.recv_message()
            try:
                if method.server_streaming:
                    await _send_all(stream, self._api.route(call).stream(call, request))
                else:
                    await stream.send_message(await self._api.route(call).unary(call, request))
            except CallError as error:
                raise GRPCError(error.status, error.message) from error

        return Handler(handle, _cardinality(method), request_type, reply_type)


def _cardinality(method: MethodDescriptor) -> Cardinality:
    if method.client_streaming:
        return Cardinality.STREAM_UNARY
    return Cardinality.UNARY_STREAM if method.server_streaming else Cardinality.UNARY_UNARY


def _roles(stream: Stream[Any, Any]) -> frozenset[str]:
    certificate = stream.peer.cert() or {}
    names = (pair for part in certificate.get("subject", ()) for pair in part)
    return frozenset(str(value) for key, value in names if key == "organizationName")


async def _send_all(stream: Stream[Any, Any], parts: AsyncGenerator[Any, None]) -> None:
    async with aclosing(parts):
        async for part in parts:
            if isinstance(part, bytes):
                await _send_raw(stream, part)
            else:
                await stream.send_message(part)


async def _send_raw(stream: Stream[Any, Any], content: bytes) -> None:
    """Send `content` as a batch of `common.Data` messages, each with the five-byte gRPC prefix."""
    if not stream._send_initial_metadata_done:
        await stream.send_initial_metadata()
    chunks = [content[start : start + _CHUNK_BYTES] for start in range(0, len(content), _CHUNK_BYTES)]
    framed = b"".join(part for chunk in chunks for part in (_frame_header(len(chunk)), chunk))
    if framed:
        await asyncio.sleep(0)  # Let the event loop detect a client disconnect.
        if stream._stream.connection.is_closing():
            raise asyncio.CancelledError
        await stream._stream.send_data(framed)


@functools.cache
def _frame_header(size: int) -> bytes:
    """Return the gRPC prefix and the protobuf field header for a payload of `size` bytes."""
    message = common_pb2.Data(bytes=bytes(size)).SerializeToString()
    return b"\0" + len(message).to_bytes(4, "big") + message[: len(message) - size]
