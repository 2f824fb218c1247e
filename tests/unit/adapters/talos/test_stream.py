"""The stream of a node: silences, slow consumers, breaks, and what is held in memory meanwhile."""

from __future__ import annotations

import asyncio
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
from hypothesis import strategies as some

from etcd_dr.adapters.context import SystemClock
from etcd_dr.adapters.loop_thread import LoopThread
from etcd_dr.adapters.talos.connection import NodeConnection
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
from fakes.until import until
from real.peers.talos.pki import Authority

SILENCE = None
STALL_SECONDS = 20.0


class ScriptedNode:
    """Serves EtcdSnapshot: the chunks of its script, up to an error or a silence."""

    def __init__(self) -> None:
        self.script: Sequence[bytes | GRPCError | None] = ()
        self.sent_bytes = 0

    async def _snapshot(self, stream: Any) -> None:
        await stream.recv_message()
        for part in self.script:
            if part is SILENCE:
                await asyncio.Event().wait()
            if not isinstance(part, bytes):
                raise part
            await stream.send_message(common_pb2.Data(bytes=part))
            self.sent_bytes += len(part)

    def __mapping__(self) -> dict[str, Handler]:
        handler = Handler(self._snapshot, Cardinality.UNARY_STREAM, machine_pb2.EtcdSnapshotRequest, common_pb2.Data)
        return {"/machine.MachineService/EtcdSnapshot": handler}


@pytest.fixture
def node() -> ScriptedNode:
    return ScriptedNode()


@pytest.fixture
def connection(node: ScriptedNode, tmp_path: Path) -> Iterator[NodeConnection]:
    """To the node, with the role os:reader."""
    authority = Authority.of_ten_years()
    pair, own = authority.issue("node", addresses=["127.0.0.1"]), authority.issue("", organizations=["os:reader"])
    tls = server_tls(pair.write(tmp_path, "node", ca=authority.certificate), "h2")
    loop = LoopThread("node")

    async def start() -> Server:
        server = Server([node])
        await server.start("127.0.0.1", 0, ssl=tls)
        return server

    server = loop.run(start(), seconds=60)
    port = server._server.sockets[0].getsockname()[1]
    certificate = authority.certificate.decode()
    context = TalosContext("x", (), (), certificate, own.certificate.decode(), own.key.decode())
    with closing(NodeConnection(NodeAddress("127.0.0.1", port), context, clock=SystemClock())) as opened:
        yield opened
    loop.call_soon(server.close)
    loop.stop()


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> FakeClock:
    """The deadlines of a stream are those of asyncio, whose time stands still here until a test moves it."""
    clock = FakeClock()
    monkeypatch.setattr(asyncio.BaseEventLoop, "time", lambda _: clock.monotonic())
    return clock


def outwait_a_stall(clock: FakeClock, connection: NodeConnection) -> None:
    """Let two such periods pass, in steps after which the stream's loop does what is due."""
    for _ in range(8):
        clock.advance(STALL_SECONDS / 4)
        connection.loop.run(asyncio.sleep(0), seconds=60)


def stream_of(connection: NodeConnection, *, in_bulk: bool = True) -> TalosStream:
    request = machine_pb2.EtcdSnapshotRequest()
    return TalosStream(
        connection, "EtcdSnapshot", request, stall_deadline=STALL_SECONDS, total_deadline=120, in_bulk=in_bulk
    )


def drained(stream: TalosStream, *, after_each: Callable[[], object] = lambda: None) -> tuple[int, EtcdDrError]:
    """Read to the failure, and return what came before it."""
    received = 0
    try:
        for chunk in stream:
            received += len(chunk.blob)
            after_each()
    except EtcdDrError as error:
        return received, error
    raise AssertionError("it ended well")


@pytest.mark.parametrize("in_bulk", [True, False])
def test_bytes_arrive_in_order_and_whole(node: ScriptedNode, connection: NodeConnection, in_bulk: bool) -> None:
    """However they were cut: in bulk, and message by message where a later grpclib does not let us."""
    node.script = chunks = [bytes([number % 251]) * (number * 37 % 3000) for number in range(1000)]

    with stream_of(connection, in_bulk=in_bulk) as stream:
        assert b"".join(chunk.blob for chunk in stream) == b"".join(chunks)


def test_installed_library_lets_us_read_in_bulk(node: ScriptedNode, connection: NodeConnection) -> None:
    """Where it does not any more, streams are slower and right; this test says so first."""
    node.script = [b"abc"]

    async def look() -> object:
        async with machine_grpc.MachineServiceStub(await connection.channel()).EtcdSnapshot.open() as stream:
            await stream.send_message(machine_pb2.EtcdSnapshotRequest(), end=True)
            await stream.recv_initial_metadata()
            source = bulk_source(stream)
            while await stream.recv_message() is not None:
                pass
            return source

    assert connection.loop.run(look(), seconds=60) is not None


def test_slow_consumer_is_no_stall_and_holds_the_node_back(
    node: ScriptedNode, connection: NodeConnection, clock: FakeClock
) -> None:
    """Only our own waiting counts; what is held meanwhile stays bounded."""
    node.script = [bytes(64 << 10)] * 640

    with stream_of(connection) as stream:
        chunks = iter(stream)
        received = len(next(chunks).blob)
        until(lambda: stream._queue.is_full)
        outwait_a_stall(clock, connection)
        sent_meanwhile = node.sent_bytes
        received += sum(len(chunk.blob) for chunk in chunks)

    assert received == 40 << 20
    assert sent_meanwhile < 16 << 20


@pytest.mark.parametrize(
    ("script", "kind", "context"),
    [
        pytest.param(
            [bytes(3000), SILENCE],
            MemberTimeout,
            {"reason": "stalled", "received_bytes": 3000},
            id="a silence, for which Talos would wait for ever",
        ),
        pytest.param(
            [bytes(3000), GRPCError(Status.UNKNOWN, "failed reading")], StreamBroken, {}, id="a failure after data"
        ),
        pytest.param(
            [GRPCError(Status.PERMISSION_DENIED, "not authorized")],
            AccessDenied,
            {"needed_role": "os:etcd:backup", "own_roles": "os:reader"},
            id="a refusal before data",
        ),
    ],
)
def test_break_is_told_after_what_came_before_it(
    node: ScriptedNode,
    connection: NodeConnection,
    clock: FakeClock,
    script: list[Any],
    kind: type[EtcdError],
    context: dict[str, object],
) -> None:
    node.script = script

    with stream_of(connection) as stream:
        received, error = drained(stream, after_each=lambda: SILENCE in script and outwait_a_stall(clock, connection))

    assert received == sum(map(len, script[:-1]))
    assert isinstance(error, kind)
    assert context.items() <= error.context.items()
    assert ("failed reading" in error.message) is (kind is StreamBroken)


def test_closing_the_connection_ends_the_stream_and_refuses_the_next(
    node: ScriptedNode, connection: NodeConnection
) -> None:
    node.script = [bytes(2000), SILENCE]

    with stream_of(connection) as stream:
        chunks = iter(stream)
        next(chunks)
        connection.close()
        with pytest.raises(EtcdError):
            list(chunks)

    with stream_of(connection) as stream:
        assert drained(stream)[1].context["reason"] == "closed"


def framed(messages: list[bytes]) -> bytes:
    return b"".join(b"\0" + len(message).to_bytes(4, "big") + message for message in messages)


@given(some.lists(some.binary(max_size=40), max_size=20), some.lists(some.integers(1, 30), min_size=1, max_size=8))
def test_pieces_of_any_size_give_the_same_messages(messages: list[bytes], sizes: list[int]) -> None:
    """A header may be torn as well."""
    body, cutter, found, at, turn = framed(messages), GrpcMessageSplitter(), [], 0, 0
    while at < len(body):
        size = sizes[turn % len(sizes)]
        found += cutter.feed(body[at : at + size])
        at, turn = at + size, turn + 1

    cutter.finish()

    assert found == messages


def test_end_within_a_message_is_told() -> None:
    """A stream that breaks off is no whole one."""
    cutter = GrpcMessageSplitter()
    cutter.feed(framed([b"abc"])[:-1])

    with pytest.raises(BrokenFraming):
        cutter.finish()


@pytest.mark.parametrize("head", [b"\1\0\0\0\1x", b"\0\xff\xff\xff\xffx"])
def test_what_is_no_message_is_refused(head: bytes) -> None:
    """Compressed, or larger than any that Talos sends."""
    with pytest.raises(BrokenFraming):
        GrpcMessageSplitter().feed(head)


def test_turns_are_short_until_the_last_stream_ends() -> None:
    """Streams end in any order; what was set before is back afterwards."""
    before = sys.getswitchinterval()
    first, second = short_switch_interval(), short_switch_interval()

    first.__enter__()
    second.__enter__()
    with_two = sys.getswitchinterval()
    first.__exit__(None, None, None)
    with_one = sys.getswitchinterval()
    second.__exit__(None, None, None)

    assert with_two == with_one < 0.001
    assert sys.getswitchinterval() == before
