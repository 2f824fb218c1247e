"""Tests for streams from a Talos node: stalls, backpressure, errors and message framing."""

from __future__ import annotations

import asyncio
import itertools
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from grpclib.const import Cardinality, Handler, Status
from grpclib.exceptions import GRPCError
from grpclib.server import Server
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.loop_thread import LoopThread
from etcd_dr.adapters.talos.connection import NodeConnection
from etcd_dr.adapters.talos.node import GrpclibTalosNode
from etcd_dr.adapters.talos.proto import common_pb2, machine_grpc, machine_pb2
from etcd_dr.adapters.talos.stream import (
    BrokenFraming,
    GrpcMessageSplitter,
    TalosStream,
    bulk_source,
    short_switch_interval,
)
from etcd_dr.adapters.talos.talosconfig import NodeAddress, TalosContext
from etcd_dr.errors import AccessDenied, EtcdDrError, EtcdError, MemberTimeout, StreamBroken
from fakes.clock import FakeClock
from fakes.loopback import server_tls
from fakes.polling import eventually
from real.peers.talos.pki import Authority

HANG = None
STALL_SECONDS = 20.0


class ScriptedNode:
    """Serves EtcdSnapshot from a script. Each item is a chunk to send, an error to raise, or HANG."""

    def __init__(self) -> None:
        self.script: Sequence[bytes | GRPCError | None] = ()
        self.sent_bytes = 0
        self.uploaded = b""

    async def _snapshot(self, stream: Any) -> None:
        await stream.recv_message()
        for part in self.script:
            if part is HANG:
                await asyncio.Event().wait()
            if not isinstance(part, bytes):
                raise part
            await stream.send_message(common_pb2.Data(bytes=part))
            self.sent_bytes += len(part)

    async def _recover(self, stream: Any) -> None:
        async for message in stream:
            self.uploaded += message.bytes
        await stream.send_message(machine_pb2.EtcdRecoverResponse(messages=[machine_pb2.EtcdRecover()]))

    def __mapping__(self) -> dict[str, Handler]:
        handler = Handler(self._snapshot, Cardinality.UNARY_STREAM, machine_pb2.EtcdSnapshotRequest, common_pb2.Data)
        upload = Handler(self._recover, Cardinality.STREAM_UNARY, common_pb2.Data, machine_pb2.EtcdRecoverResponse)
        return {"/machine.MachineService/EtcdSnapshot": handler, "/machine.MachineService/EtcdRecover": upload}


@pytest.fixture
def node() -> ScriptedNode:
    return ScriptedNode()


@pytest.fixture
def connection(node: ScriptedNode, tmp_path: Path) -> Iterator[NodeConnection]:
    """Serve the node on loopback, and connect with the os:reader role."""
    authority = Authority.generate()
    server_pair = authority.issue("node", addresses=["127.0.0.1"])
    client_pair = authority.issue("", organizations=["os:reader"])
    tls = server_tls(server_pair.write(tmp_path, "node", ca=authority.certificate), "h2")
    loop = LoopThread("node")

    async def start() -> Server:
        server = Server([node])
        await server.start("127.0.0.1", 0, ssl=tls)
        return server

    server = loop.run(start(), seconds=60)
    port = server._server.sockets[0].getsockname()[1]
    certificate = authority.certificate.decode()
    context = TalosContext("x", (), (), certificate, client_pair.certificate.decode(), client_pair.key.decode())
    with closing(NodeConnection(NodeAddress("127.0.0.1", port), context, clock=SystemClock())) as connection:
        yield connection
    loop.call_soon(server.close)
    loop.stop()


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> FakeClock:
    """Replace asyncio's clock, so that stream deadlines expire only when a test advances the time."""
    clock = FakeClock()
    monkeypatch.setattr(asyncio.BaseEventLoop, "time", lambda _: clock.monotonic())
    return clock


def advance_past_stall_deadline(clock: FakeClock, connection: NodeConnection) -> None:
    """Advance by twice the stall deadline, and let the event loop run its timers after each step."""
    for _ in range(8):
        clock.advance(STALL_SECONDS / 4)
        connection.loop.run(asyncio.sleep(0), seconds=60)


def open_stream(connection: NodeConnection, *, in_bulk: bool = True) -> TalosStream:
    request = machine_pb2.EtcdSnapshotRequest()
    return TalosStream(
        connection, "EtcdSnapshot", request, stall_deadline=STALL_SECONDS, total_deadline=120, in_bulk=in_bulk
    )


def read_until_error(stream: TalosStream, *, on_chunk: Callable[[], object] = lambda: None) -> tuple[int, EtcdDrError]:
    """Return the number of bytes received and the error that stopped the stream."""
    received = 0
    try:
        for chunk in stream:
            received += len(chunk.blob)
            on_chunk()
    except EtcdDrError as error:
        return received, error
    raise AssertionError("the stream finished without an error")


@pytest.mark.parametrize("in_bulk", [True, False])
def test_receives_all_bytes_in_order(node: ScriptedNode, connection: NodeConnection, in_bulk: bool) -> None:
    """Reading single messages is the fallback for grpclib versions that do not allow bulk reads."""
    node.script = chunks = [bytes([number % 251]) * (number * 37 % 3000) for number in range(1000)]

    with open_stream(connection, in_bulk=in_bulk) as stream:
        assert b"".join(chunk.blob for chunk in stream) == b"".join(chunks)


def test_installed_grpclib_allows_bulk_reads(node: ScriptedNode, connection: NodeConnection) -> None:
    """If this test fails after an upgrade, streams still work but are slower."""
    node.script = [b"abc"]

    async def find_bulk_source() -> object:
        async with machine_grpc.MachineServiceStub(await connection.channel()).EtcdSnapshot.open() as stream:
            await stream.send_message(machine_pb2.EtcdSnapshotRequest(), end=True)
            await stream.recv_initial_metadata()
            source = bulk_source(stream)
            while await stream.recv_message() is not None:
                pass
            return source

    assert connection.loop.run(find_bulk_source(), seconds=60) is not None


def test_slow_consumer_causes_backpressure_instead_of_a_timeout(
    node: ScriptedNode, connection: NodeConnection, clock: FakeClock
) -> None:
    """Only time spent waiting for the node counts as a stall."""
    node.script = [bytes(64 << 10)] * 640

    with open_stream(connection) as stream:
        chunks = iter(stream)
        received = len(next(chunks).blob)
        eventually(lambda: stream._queue.is_full)
        advance_past_stall_deadline(clock, connection)
        sent_while_paused = node.sent_bytes
        received += sum(len(chunk.blob) for chunk in chunks)

    assert received == 40 << 20
    assert sent_while_paused < 16 << 20


def test_upload_times_out_only_without_progress(
    node: ScriptedNode, connection: NodeConnection, clock: FakeClock
) -> None:
    def chunks(seconds_each: float) -> Iterator[bytes]:
        for _ in range(100):
            yield b"x"
            clock.advance(seconds_each)

    client = GrpclibTalosNode(connection)

    client.upload_snapshot(chunks(STALL_SECONDS / 2), stall_deadline=STALL_SECONDS)
    assert node.uploaded == b"x" * 100
    with pytest.raises(MemberTimeout, match="stalled"):
        client.upload_snapshot(chunks(STALL_SECONDS * 2), stall_deadline=STALL_SECONDS)


def test_stalled_stream_times_out(node: ScriptedNode, connection: NodeConnection, clock: FakeClock) -> None:
    """Talos itself would wait indefinitely."""
    node.script = [bytes(3000), HANG]

    with open_stream(connection) as stream:
        received, error = read_until_error(stream, on_chunk=lambda: advance_past_stall_deadline(clock, connection))

    assert received == 3000
    assert isinstance(error, MemberTimeout)
    assert error.context["reason"] == "stalled"
    assert error.context["received_bytes"] == 3000
    assert "failed reading" not in error.message


def test_delivers_received_data_before_raising_a_server_error(node: ScriptedNode, connection: NodeConnection) -> None:
    node.script = [bytes(3000), GRPCError(Status.UNKNOWN, "failed reading")]

    with open_stream(connection) as stream:
        received, error = read_until_error(stream)

    assert received == 3000
    assert isinstance(error, StreamBroken)
    assert "failed reading" in error.message


def test_denied_stream_reports_the_required_role(node: ScriptedNode, connection: NodeConnection) -> None:
    node.script = [GRPCError(Status.PERMISSION_DENIED, "not authorized")]

    with open_stream(connection) as stream:
        received, error = read_until_error(stream)

    assert received == 0
    assert isinstance(error, AccessDenied)
    assert error.context["needed_role"] == "os:etcd:backup"
    assert error.context["own_roles"] == "os:reader"
    assert "failed reading" not in error.message


def test_closing_the_connection_fails_current_and_later_streams(node: ScriptedNode, connection: NodeConnection) -> None:
    node.script = [bytes(2000), HANG]

    with open_stream(connection) as stream:
        chunks = iter(stream)
        next(chunks)
        connection.close()
        with pytest.raises(EtcdError):
            list(chunks)

    with open_stream(connection) as stream:
        _, error = read_until_error(stream)
    assert error.context["reason"] == "closed"


def framed(messages: list[bytes]) -> bytes:
    return b"".join(b"\0" + len(message).to_bytes(4, "big") + message for message in messages)


@given(st.lists(st.binary(max_size=40), max_size=20), st.lists(st.integers(1, 30), min_size=1, max_size=8))
def test_splitter_reassembles_messages_from_chunks_of_any_size(messages: list[bytes], sizes: list[int]) -> None:
    """A chunk boundary can also fall inside a message header."""
    body = framed(messages)
    chunk_sizes = itertools.cycle(sizes)
    splitter = GrpcMessageSplitter()

    received = []
    while body:
        size = next(chunk_sizes)
        received += splitter.feed(body[:size])
        body = body[size:]
    splitter.finish()

    assert received == messages


def test_splitter_rejects_a_truncated_message() -> None:
    splitter = GrpcMessageSplitter()
    splitter.feed(framed([b"abc"])[:-1])

    with pytest.raises(BrokenFraming):
        splitter.finish()


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(b"\1\0\0\0\1x", id="compressed"),
        pytest.param(b"\0\xff\xff\xff\xffx", id="larger than any Talos message"),
    ],
)
def test_splitter_rejects_an_unsupported_header(data: bytes) -> None:
    with pytest.raises(BrokenFraming):
        GrpcMessageSplitter().feed(data)


def test_thread_switch_interval_is_restored_after_the_last_stream() -> None:
    """Streams can finish in any order."""
    original_interval = sys.getswitchinterval()
    first = short_switch_interval()
    second = short_switch_interval()

    first.__enter__()
    second.__enter__()
    with_two = sys.getswitchinterval()
    first.__exit__(None, None, None)
    with_one = sys.getswitchinterval()
    second.__exit__(None, None, None)

    assert with_two == with_one < 0.001
    assert sys.getswitchinterval() == original_interval
