"""The gRPC server of one node: TLS as Talos has it, every method of our contract, and connections that can be dropped.

- TLS 1.2 or later, HTTP/2 by ALPN, and no answer to a client without a certificate of the cluster's own authority: it
  is refused with TLS' alert, as by Go's server.
- The roles of a caller are the Organization fields of its certificate.
- Files and snapshots go out as `common.Data` of 1 KiB each, like Talos' own (pkg/chunker/stream); many of them are
  written at once, because the way through grpclib costs more than a kilobyte is worth.
"""

from __future__ import annotations

import asyncio
import functools
import ssl
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

from google.protobuf import message_factory
from google.protobuf.descriptor import MethodDescriptor
from grpclib import GRPCError
from grpclib.const import Cardinality, Handler
from grpclib.protocol import H2Protocol
from grpclib.server import Server, Stream

from etcd_dr.adapters.local_cluster.certificates import TlsFiles
from etcd_dr.adapters.talos.proto import common_pb2, machine_pb2, state_pb2, time_pb2
from fakes.loopback import server_tls
from real.peers.talos.api import MachineApi
from real.peers.talos.calls import Call, Refusal
from real.peers.talos.node import API_PORT

_CHUNK_BYTES = 1024
_SERVICES = (
    machine_pb2.DESCRIPTOR.services_by_name["MachineService"],
    state_pb2.DESCRIPTOR.services_by_name["State"],
    time_pb2.DESCRIPTOR.services_by_name["TimeService"],
)


class ApiServer:
    """Listens at one address while open; `drop` ends everything at once, as a reboot does."""

    def __init__(self, api: MachineApi, *, files: TlsFiles) -> None:
        self._api = api
        self._context = server_tls(files, "h2", verify_mode=ssl.CERT_REQUIRED)
        self._context.sslobject_class = _AlertingTls
        self._server: _DroppingServer | None = None

    async def open(self) -> None:
        """Begin to listen. Raises OSError when the address is taken."""
        self._server = _DroppingServer([_Methods(self._api)])
        await self._server.start(self._api.machine.address, API_PORT, ssl=self._context)

    async def drop(self) -> None:
        """Stop listening and cut every connection. No-op when it is closed."""
        if self._server is not None:
            server, self._server = self._server, None
            server.close()
            server.cut()
            await server.wait_closed()


class _AlertingTls(ssl.SSLObject):
    """Lets a client know why it is refused: asyncio closes without sending the alert that OpenSSL wrote.

    That is what asyncio's SSLProtocol does where a handshake fails; where it only waits for more, it sends what there
    is. The client then closes, which ends the handshake that failed.
    """

    _has_refused = False

    def do_handshake(self) -> None:
        try:
            super().do_handshake()
        except (ssl.SSLWantReadError, ssl.SSLSyscallError):
            raise
        except ssl.SSLError as error:
            if self._has_refused:
                raise
            self._has_refused = True
            raise ssl.SSLWantReadError("the alert is to be sent") from error


class _DroppingServer(Server):
    """grpclib's server, which knows its connections."""

    def __init__(self, handlers: list[_Methods]) -> None:
        super().__init__(handlers)
        self._protocols: list[H2Protocol] = []

    def _protocol_factory(self) -> H2Protocol:
        protocol = super()._protocol_factory()
        self._protocols = [each for each in self._protocols if not _is_closed(each)]
        self._protocols.append(protocol)
        return protocol

    def cut(self) -> None:
        for protocol in self._protocols:
            if hasattr(protocol, "connection") and not _is_closed(protocol):
                protocol.connection._transport.abort()


def _is_closed(protocol: H2Protocol) -> bool:
    connection = getattr(protocol, "connection", None)  # there is none before the handshake is over
    return connection is not None and connection.is_closing()


class _Methods:
    """Every method of the contract, as grpclib wants to have them."""

    def __init__(self, api: MachineApi) -> None:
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

        async def answer(stream: Stream[Any, Any]) -> None:
            metadata = tuple((str(key), str(value)) for key, value in stream.metadata.items())
            path = f"/{method.containing_service.full_name}/{method.name}"
            call = Call(name, _roles(stream), path=path, metadata=metadata, user_agent=stream.user_agent or "")
            request = stream if method.client_streaming else await stream.recv_message()
            try:
                if method.server_streaming:
                    await _send_all(stream, self._api.meant_by(call).stream(call, request))
                else:
                    await stream.send_message(await self._api.meant_by(call).answer(call, request))
            except Refusal as refusal:
                raise GRPCError(refusal.status, refusal.message) from refusal

        return Handler(answer, _cardinality(method), request_type, reply_type)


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
    """Write many `common.Data` messages as one run of bytes, each with gRPC's prefix of five bytes."""
    if not stream._send_initial_metadata_done:
        await stream.send_initial_metadata()
    chunks = [content[start : start + _CHUNK_BYTES] for start in range(0, len(content), _CHUNK_BYTES)]
    framed = b"".join(part for chunk in chunks for part in (_head(len(chunk)), chunk))
    if framed:
        await asyncio.sleep(0)  # or it would not be noticed that the caller has left
        if stream._stream.connection.is_closing():
            raise asyncio.CancelledError
        await stream._stream.send_data(framed)


@functools.cache
def _head(size: int) -> bytes:
    """Return what stands before that many bytes of content: gRPC's prefix, then the beginning of the message."""
    message = common_pb2.Data(bytes=bytes(size)).SerializeToString()
    return b"\0" + len(message).to_bytes(4, "big") + message[: len(message) - size]
