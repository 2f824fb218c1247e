"""Tests for the connection to a Talos node: TLS diagnosis, chunk decoding and event loop shutdown."""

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
from hypothesis import strategies as st

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.loop_thread import LoopClosed, LoopThread
from etcd_dr.adapters.talos.connection import ForwardedError, NodeConnection, RawChunk, RawChunkCodec
from etcd_dr.adapters.talos.proto import common_pb2
from etcd_dr.adapters.talos.talosconfig import NodeAddress, TalosContext
from etcd_dr.errors import TlsRefused
from fakes.clock import FakeClock
from fakes.loopback import listening, server_tls
from real.peers.talos.pki import Authority

# Longer than the check of a healthy connection, but well below the timeout of the diagnosis.
REJECTION_DELAY_SECONDS = 0.5


def reject_after_delay(context: ssl.SSLContext, test_finished: threading.Event, connection: socket.socket) -> None:
    """Verify the client certificate after a delay, like a busy node on a slow network."""
    incoming = ssl.MemoryBIO()
    outgoing = ssl.MemoryBIO()
    tls = context.wrap_bio(incoming, outgoing, server_side=True)
    incoming.write(connection.recv(65536))
    with contextlib.suppress(ssl.SSLWantReadError):
        tls.do_handshake()
    connection.sendall(outgoing.read())
    incoming.write(connection.recv(65536))  # The client sends its certificate and considers the handshake complete.
    test_finished.wait(REJECTION_DELAY_SECONDS)
    with contextlib.suppress(ssl.SSLError):
        tls.do_handshake()
    connection.sendall(outgoing.read())


TRUSTED_CA = Authority.generate()


@pytest.fixture
def port(tmp_path: Path) -> Iterator[int]:
    """Start a slow TLS server that trusts only TRUSTED_CA, and yield its port."""
    files = TRUSTED_CA.issue("node", addresses=["127.0.0.1"]).write(tmp_path, "node", ca=TRUSTED_CA.certificate)
    context = server_tls(files, "h2", verify_mode=ssl.CERT_REQUIRED)
    test_finished = threading.Event()
    with listening(partial(reject_after_delay, context, test_finished)) as port:
        yield port
    test_finished.set()


@pytest.mark.parametrize(
    ("signer", "valid_from", "reason"),
    [
        pytest.param(Authority.generate(), None, "client-authority", id="signed by another CA"),
        pytest.param(
            TRUSTED_CA,
            datetime.now(UTC) + timedelta(days=1),
            "client-certificate",
            id="not yet valid, which has no dedicated TLS alert",
        ),
    ],
)
def test_diagnosis_waits_for_a_late_rejection_of_the_client_certificate(
    port: int, signer: Authority, valid_from: datetime | None, reason: str
) -> None:
    """gRPC reports only a lost connection, which would suggest that the node is unreachable."""
    client = signer.issue("", organizations=["os:reader"], valid_from=valid_from)
    context = TalosContext(
        "x", (), (), TRUSTED_CA.certificate.decode(), client.certificate.decode(), client.key.decode()
    )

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
    issue = partial(TRUSTED_CA.issue, valid_from=now - timedelta(days=10))
    node = issue("node", addresses=["127.0.0.1"], valid_until=now + timedelta(days=node_days_left))
    client = issue("", organizations=["os:reader"], valid_until=now + timedelta(days=client_days_left))
    node_tls = server_tls(node.write(tmp_path, "node", ca=TRUSTED_CA.certificate), "h2", verify_mode=ssl.CERT_REQUIRED)
    context = TalosContext(
        "x", (), (), TRUSTED_CA.certificate.decode(), client.certificate.decode(), client.key.decode()
    )
    clock = FakeClock(now - timedelta(days=clock_days_behind))

    with (
        listening(partial(reject_after_delay, node_tls, threading.Event())) as port,
        closing(NodeConnection(NodeAddress("127.0.0.1", port), context, clock=clock)) as connection,
    ):
        error = connection.diagnose(StreamTerminatedError("Connection lost"), call="Version")

    assert isinstance(error, TlsRefused), error
    assert error.context["certificate_expired"] is True
    assert error.context["reason"] == reason
    assert message in error.message


CODEC = RawChunkCodec()


@pytest.mark.parametrize("size", [0, 1, 127, 128, 1024, 16383, 16384, 70_000])
def test_decodes_chunks_at_varint_length_boundaries(size: int) -> None:
    body = bytes(range(256)) * (size // 256 + 1)

    assert CODEC.decode(common_pb2.Data(bytes=body[:size]).SerializeToString(), RawChunk) == body[:size]


def test_metadata_of_a_forwarding_node_is_skipped() -> None:
    """A node that proxies a stream adds metadata before the data."""
    message = common_pb2.Data(metadata=common_pb2.Metadata(hostname="10.0.0.2"), bytes=b"abc")

    assert CODEC.decode(message.SerializeToString(), RawChunk) == b"abc"


def test_error_of_a_forwarded_node_is_raised() -> None:
    """The call itself succeeds, so the error appears only in the metadata."""
    message = common_pb2.Data(metadata=common_pb2.Metadata(error="rpc error"))

    with pytest.raises(ForwardedError):
        CODEC.decode(message.SerializeToString(), RawChunk)


@given(st.binary(max_size=300), st.binary(max_size=40))
def test_codec_agrees_with_protobuf_on_arbitrary_trailing_bytes(body: bytes, tail: bytes) -> None:
    data = common_pb2.Data(bytes=body).SerializeToString() + tail
    try:
        parsed = common_pb2.Data.FromString(data)
    except DecodeError:
        with pytest.raises(DecodeError):
            CODEC.decode(data, RawChunk)
        return
    if not parsed.metadata.error:
        assert CODEC.decode(data, RawChunk) == parsed.bytes


TIMEOUT_SECONDS = 60.0


class LoopBlocker:
    """A callback that blocks the event loop until `release` is set."""

    def __init__(self) -> None:
        self.reached = threading.Event()
        self.release = threading.Event()

    def __call__(self) -> None:
        self.reached.set()
        self.release.wait(TIMEOUT_SECONDS)


async def return_one() -> int:
    return 1


def test_delivers_a_result_from_the_last_iteration_of_the_loop() -> None:
    """Closing a loop discards pending callbacks, including the callback that delivers a result."""
    loop = LoopThread("test")
    before = LoopBlocker()
    after = LoopBlocker()
    loop.run(return_one(), seconds=TIMEOUT_SECONDS)
    loop.call_soon(before)
    call = loop.submit(return_one())
    loop.call_soon(after)
    before.release.set()
    assert after.reached.wait(TIMEOUT_SECONDS)

    stopping = threading.Thread(target=loop.stop)
    stopping.start()
    while not loop.is_stopped:
        stopping.join(0.01)
    loop.call_soon(print)  # This call returns only after the stop request has been queued.
    after.release.set()

    assert call.result(TIMEOUT_SECONDS) == 1
    stopping.join()


@pytest.mark.parametrize("delay_steps", range(20))
def test_concurrent_callers_get_loop_closed_when_the_loop_stops(delay_steps: int) -> None:
    """Cancellation closes connections that other threads are about to use."""
    loop = LoopThread("test")
    closed_errors: list[bool] = []

    def call_until_closed() -> None:
        try:
            while True:
                loop.run(return_one(), seconds=TIMEOUT_SECONDS)
        except LoopClosed:
            closed_errors.append(True)

    callers = [threading.Thread(target=call_until_closed, daemon=True) for _ in range(3)]
    for caller in callers:
        caller.start()

    callers[0].join(0.0005 * delay_steps)
    loop.stop()
    for caller in callers:
        caller.join(TIMEOUT_SECONDS)

    assert len(closed_errors) == len(callers)
