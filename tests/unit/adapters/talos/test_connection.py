"""A node's connection: a refusal that comes after the handshake, the short way out of a chunk, and its close."""

from __future__ import annotations

import contextlib
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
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
from fakes.clock import FakeClock
from fakes.loopback import listening, server_tls
from real.peers.talos.pki import Authority

REFUSAL_TAKES_SECONDS = 0.5  # longer than any look at a connection that is content, and far from what is waited for


def refuse_slowly(context: ssl.SSLContext, is_over: threading.Event, connection: socket.socket) -> None:
    """Demand a client certificate, and look at it only after a while, as a busy node behind a slow link."""
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = context.wrap_bio(incoming, outgoing, server_side=True)
    incoming.write(connection.recv(65536))
    with contextlib.suppress(ssl.SSLWantReadError):
        tls.do_handshake()
    connection.sendall(outgoing.read())
    incoming.write(connection.recv(65536))  # its certificate, with which its handshake is done
    is_over.wait(REFUSAL_TAKES_SECONDS)
    with contextlib.suppress(ssl.SSLError):
        tls.do_handshake()
    connection.sendall(outgoing.read())


TRUSTED = Authority.of_ten_years()


@pytest.fixture
def port(tmp_path: Path) -> Iterator[int]:
    """Where a slow refuser listens that knows one authority."""
    files = TRUSTED.issue("node", addresses=["127.0.0.1"]).write(tmp_path, "node", ca=TRUSTED.certificate)
    context, is_over = server_tls(files, "h2", verify_mode=ssl.CERT_REQUIRED), threading.Event()
    with listening(partial(refuse_slowly, context, is_over)) as port:
        yield port
    is_over.set()


@pytest.mark.parametrize(
    ("signer", "valid_from", "reason"),
    [
        pytest.param(Authority.of_ten_years(), None, "client-authority", id="another authority signed it"),
        pytest.param(
            TRUSTED,
            datetime.now(UTC) + timedelta(days=1),
            "client-certificate",
            id="not valid yet, for which TLS has no alert of its own",
        ),
    ],
)
def test_refusal_is_waited_for(port: int, signer: Authority, valid_from: datetime | None, reason: str) -> None:
    """It is told as that, and not as a node that cannot be reached: gRPC knew only that its connection ended."""
    own = signer.issue("", organizations=["os:reader"], valid_from=valid_from)
    context = TalosContext("x", (), (), TRUSTED.certificate.decode(), own.certificate.decode(), own.key.decode())

    with closing(NodeConnection(NodeAddress("127.0.0.1", port), context, clock=SystemClock())) as connection:
        error = connection.diagnose(StreamTerminatedError("Connection lost"), call="Version")

    assert isinstance(error, TlsRefused), error
    assert error.context["reason"] == reason
    assert "certificate_expired" not in error.context


@pytest.mark.parametrize(
    ("node_days_left", "client_days_left", "clock_days_behind", "reason", "message"),
    [
        pytest.param(-1, 1, 0, "expired", "the node's certificate has expired", id="node certificate"),
        pytest.param(1, -1, 0, "client-expired", "the client certificate expired at", id="client certificate"),
        pytest.param(
            1,
            -1,
            2,
            "client-expired",
            "the node rejected the client certificate as expired",
            id="by the node's clock only",
        ),
    ],
)
def test_tls_error_about_an_expired_certificate_sets_certificate_expired(
    tmp_path: Path, node_days_left: int, client_days_left: int, clock_days_behind: int, reason: str, message: str
) -> None:
    """A recovery assessment reads this flag to distinguish an expired certificate from an untrusted one."""
    now = datetime.now(UTC)
    issue = partial(TRUSTED.issue, valid_from=now - timedelta(days=10))
    node = issue("node", addresses=["127.0.0.1"], valid_until=now + timedelta(days=node_days_left))
    client = issue("", organizations=["os:reader"], valid_until=now + timedelta(days=client_days_left))
    node_tls = server_tls(node.write(tmp_path, "node", ca=TRUSTED.certificate), "h2", verify_mode=ssl.CERT_REQUIRED)
    context = TalosContext("x", (), (), TRUSTED.certificate.decode(), client.certificate.decode(), client.key.decode())
    clock = FakeClock(now - timedelta(days=clock_days_behind))

    with (
        listening(partial(refuse_slowly, node_tls, threading.Event())) as port,
        closing(NodeConnection(NodeAddress("127.0.0.1", port), context, clock=clock)) as connection,
    ):
        error = connection.diagnose(StreamTerminatedError("Connection lost"), call="Version")

    assert isinstance(error, TlsRefused), error
    assert error.context["certificate_expired"] is True
    assert error.context["reason"] == reason
    assert message in error.message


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
