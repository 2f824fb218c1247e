"""A node's connection: a refusal that comes after the handshake, the short way out of a chunk, and its close."""

from __future__ import annotations

import contextlib
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from google.protobuf.message import DecodeError
from grpclib.exceptions import StreamTerminatedError
from hypothesis import given
from hypothesis import strategies as some

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.loop_thread import LoopClosed, LoopThread
from etcd_dr.adapters.talos.connection import ForwardedError, NodeConnection, RawChunk, RawChunkCodec
from etcd_dr.adapters.talos.proto import common_pb2
from etcd_dr.adapters.talos.talosconfig import NodeAddress, TalosContext
from etcd_dr.errors import TlsRefused
from real.peers.talos.pki import Authority, Pair

REFUSAL_TAKES_SECONDS = 0.5  # longer than any look at a connection that is content, and far from what is waited for


class SlowRefuser:
    """Demands a client certificate, and looks at it only after a while, as a busy node behind a slow link."""

    def __init__(self, trusted: Authority, directory: Path) -> None:
        pair = trusted.issue("node", addresses=["127.0.0.1"])
        (directory / "server.pem").write_bytes(pair.certificate + pair.key)
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls.load_cert_chain(directory / "server.pem")
        self._tls.load_verify_locations(cadata=trusted.certificate.decode())
        self._tls.verify_mode = ssl.CERT_REQUIRED
        self._tls.set_alpn_protocols(["h2"])
        self._closed = threading.Event()

    def serve(self, listener: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while True:
                connection, _ = listener.accept()
                with connection, contextlib.suppress(OSError):
                    self._shake_hands(connection)

    def close(self) -> None:
        self._closed.set()

    def _shake_hands(self, connection: socket.socket) -> None:
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        tls = self._tls.wrap_bio(incoming, outgoing, server_side=True)
        incoming.write(connection.recv(65536))
        with contextlib.suppress(ssl.SSLWantReadError):
            tls.do_handshake()
        connection.sendall(outgoing.read())
        incoming.write(connection.recv(65536))  # its certificate, with which its handshake is done
        self._closed.wait(REFUSAL_TAKES_SECONDS)
        with contextlib.suppress(ssl.SSLError):
            tls.do_handshake()
        connection.sendall(outgoing.read())


@pytest.fixture
def trusted() -> Authority:
    return Authority.of_ten_years()


@pytest.fixture
def port(trusted: Authority, tmp_path: Path) -> Iterator[int]:
    """Where a slow refuser listens that knows one authority."""
    refuser = SlowRefuser(trusted, tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=refuser.serve, args=(listener,), daemon=True)
        thread.start()
        yield int(listener.getsockname()[1])
        refuser.close()
        listener.shutdown(socket.SHUT_RDWR)
        thread.join(5)


def connection_to(port: int, *, trusted: Authority, own: Pair) -> NodeConnection:
    context = TalosContext("x", (), (), trusted.certificate.decode(), own.certificate.decode(), own.key.decode())
    return NodeConnection(NodeAddress("127.0.0.1", port), context, clock=SystemClock())


def why(port: int, *, trusted: Authority, own: Pair) -> object:
    """Return why a call failed, of which gRPC knew only that its connection ended."""
    with closing(connection_to(port, trusted=trusted, own=own)) as connection:
        error = connection.explain(StreamTerminatedError("Connection lost"), call="Version")
    assert isinstance(error, TlsRefused), error
    return error.context["reason"]


def test_refusal_of_a_foreign_certificate_is_waited_for(port: int, trusted: Authority) -> None:
    """A certificate that another authority signed is told as that, and not as a node that cannot be reached."""
    foreign = Authority.of_ten_years().issue("", organizations=["os:reader"])

    reason = why(port, trusted=trusted, own=foreign)

    assert reason == "client-authority"


def test_any_other_refusal_is_waited_for(port: int, trusted: Authority) -> None:
    """A certificate that is not valid yet is refused for a reason that TLS has no alert of its own for."""
    early = trusted.issue("", organizations=["os:reader"], valid_from=datetime.now(UTC) + timedelta(days=1))

    reason = why(port, trusted=trusted, own=early)

    assert reason == "client-certificate"


CODEC = RawChunkCodec()


@pytest.mark.parametrize("size", [0, 1, 127, 128, 1024, 16383, 16384, 70_000])
def test_every_length_is_read(size: int) -> None:
    """Around the borders of the length's encoding."""
    body = bytes(range(256)) * (size // 256 + 1)

    assert CODEC.decode(common_pb2.Data(bytes=body[:size]).SerializeToString(), RawChunk) == body[:size]


def test_metadata_of_a_forwarding_node_is_skipped() -> None:
    """A node that passes a stream on puts its name in front."""
    message = common_pb2.Data(metadata=common_pb2.Metadata(hostname="10.0.0.2"), bytes=b"abc")

    assert CODEC.decode(message.SerializeToString(), RawChunk) == b"abc"


def test_error_of_a_forwarded_node_is_raised() -> None:
    """The call as a whole ends well, so this is the only place that tells."""
    message = common_pb2.Data(metadata=common_pb2.Metadata(error="rpc error"))

    with pytest.raises(ForwardedError):
        CODEC.decode(message.SerializeToString(), RawChunk)


@given(some.binary(max_size=300), some.binary(max_size=40))
def test_agrees_with_protobuf_on_anything(body: bytes, tail: bytes) -> None:
    """Whatever follows in a message, both read the same or both refuse."""
    data = common_pb2.Data(bytes=body).SerializeToString() + tail
    try:
        parsed = common_pb2.Data.FromString(data)
    except DecodeError:
        with pytest.raises(DecodeError):
            CODEC.decode(data, RawChunk)
        return
    if not parsed.metadata.error:
        assert CODEC.decode(data, RawChunk) == parsed.bytes


_PATIENCE_SECONDS = 60.0


class Hold:
    """Holds the loop's thread from when it comes to it until it is let go."""

    def __init__(self) -> None:
        self.reached, self.let_go = threading.Event(), threading.Event()

    def __call__(self) -> None:
        self.reached.set()
        self.let_go.wait(_PATIENCE_SECONDS)


async def one() -> int:
    return 1


def test_call_that_ends_in_the_turn_of_the_stop_is_answered() -> None:
    """A loop that is closed drops what it has not done yet, and among that the word that a call has ended."""
    loop, before, after = LoopThread("test"), Hold(), Hold()
    loop.run(one(), seconds=_PATIENCE_SECONDS)
    loop.call_soon(before)
    call = loop.submit(one())
    loop.call_soon(after)
    before.let_go.set()
    assert after.reached.wait(_PATIENCE_SECONDS)

    stopping = threading.Thread(target=loop.stop)
    stopping.start()
    while not loop.is_stopped:
        stopping.join(0.01)
    loop.call_soon(print)  # comes back when the stop is handed over
    after.let_go.set()

    assert call.result(_PATIENCE_SECONDS) == 1
    stopping.join()


@pytest.mark.parametrize("moment", range(20))
def test_callers_hear_of_a_stop_whenever_it_comes(moment: int) -> None:
    """A wish to stop closes connections that other threads are about to use."""
    loop = LoopThread("test")
    ended: list[bool] = []

    def ask_on_and_on() -> None:
        try:
            while True:
                loop.run(one(), seconds=_PATIENCE_SECONDS)
        except LoopClosed:
            ended.append(True)

    callers = [threading.Thread(target=ask_on_and_on, daemon=True) for _ in range(3)]
    for caller in callers:
        caller.start()

    callers[0].join(0.0005 * moment)
    loop.stop()
    for caller in callers:
        caller.join(_PATIENCE_SECONDS)

    assert len(ended) == len(callers)
