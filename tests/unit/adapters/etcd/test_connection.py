"""Tests connections and snapshot streams with faults that cannot be triggered in a real etcd.

The member is a gRPC server on loopback. The stall timeout cannot expire until a test starts the member's clock.
"""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Literal, NamedTuple

import grpc
import pytest

from etcd_dr.adapters.connections import parse_endpoint
from etcd_dr.adapters.etcd.client import GrpcEtcdMember
from etcd_dr.adapters.etcd.connection import MAX_MESSAGE_BYTES, ChannelDialer, MemberConnection, open_channel
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.adapters.etcd.snapshot_stream import StallWatchdog
from etcd_dr.errors import AccessDenied, Cancelled, EtcdError, MemberTimeout, MemberUnreachable, StreamBroken
from etcd_dr.ports.etcd import SnapshotChunk, SnapshotStream
from fakes.balancer import DOWN, Balancer
from fakes.clock import FakeClock
from fakes.etcd_section import PausedClock, connect_to_member, create_authority, etcd_section
from fakes.loopback import closed_port
from fakes.served_etcd import register_servicer
from real.peers.unresponsive_server import unresponsive_port

HOUR = 3600.0  # If the code waits for this deadline, the test times out.


class ScriptedMember(ExitStack):
    """A gRPC server whose Snapshot and Authenticate handlers a test can replace."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        # Returns the data and the number of remaining bytes for each message.
        self.on_snapshot: Callable[[Any], Iterable[tuple[bytes, int]]] = lambda context: [(b"all", 0)]
        self.on_login: Callable[[Any], object] = lambda context: None
        self.login_count = 0
        self.snapshot_metadata: list[dict[str, str]] = []
        self.call_finished = threading.Event()
        self.clock = PausedClock()
        self.login_settings = {"username": "root", "password_file": directory / "password"}
        (directory / "password").write_text("sesame")
        server = grpc.server(self.enter_context(ThreadPoolExecutor(4)))
        register_servicer(self, server)
        self.port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        self.callback(lambda: server.stop(grace=0).wait())
        self.callback(self.call_finished.set)

    def connect(self, *backends: int | Literal["down"], **settings: Any) -> GrpcEtcdMember:
        """Connect through a load balancer that uses the backend ports in turn. The default backend is this member."""
        self.balancer = self.enter_context(Balancer(*(backends or [self.port])))
        return self.enter_context(connect_to_member(f"http://{self.balancer.address}", clock=self.clock, **settings))

    def send_half_and_hang(self, context: Any) -> Iterator[tuple[bytes, int]]:
        yield b"half", 4
        self.call_finished.wait()

    def Status(self, request: Any, context: Any) -> Any:  # noqa: N802
        return rpc_pb2.StatusResponse(version="3.5.30")

    def Snapshot(self, request: Any, context: Any) -> Any:  # noqa: N802
        self.snapshot_metadata.append(dict(context.invocation_metadata()))
        context.add_callback(self.call_finished.set)
        return (
            rpc_pb2.SnapshotResponse(blob=blob, remaining_bytes=remaining)
            for blob, remaining in self.on_snapshot(context)
        )

    def Authenticate(self, request: Any, context: Any) -> Any:  # noqa: N802
        self.login_count += 1
        self.on_login(context)
        return rpc_pb2.AuthenticateResponse(token=f"token-{self.login_count}")


@pytest.fixture
def member(tmp_path: Path) -> Iterator[ScriptedMember]:
    with ScriptedMember(tmp_path) as member:
        yield member


def read_snapshot(connection: GrpcEtcdMember, *, stall: float = HOUR, total: float = HOUR) -> list[SnapshotChunk]:
    with connection.snapshot(stall_deadline=stall, total_deadline=total) as stream:
        return list(stream)


def test_skips_dead_backends_and_reconnects_after_a_disconnect(member: ScriptedMember, tmp_path: Path) -> None:
    """Load balancers close idle connections after a few minutes. An http:// endpoint ignores the TLS files."""
    connection = member.connect(DOWN, DOWN, member.port, tls=create_authority(tmp_path).issue("client"))

    assert connection.status(deadline=HOUR).version == "3.5.30"
    member.balancer.drop_connections()
    assert connection.status(deadline=HOUR).version == "3.5.30"


@pytest.mark.parametrize("is_second_up", [True, False], ids=["second attempt succeeds", "third attempt succeeds"])
def test_dials_again_while_the_first_attempt_hangs(member: ScriptedMember, is_second_up: bool) -> None:
    with unresponsive_port() as hanging_port, closed_port() as dead_port:
        ports = [hanging_port, member.port if is_second_up else dead_port, member.port]
        endpoints = [parse_endpoint(f"http://127.0.0.1:{port}") for port in ports]
        channels = (open_channel(endpoint, None, None, HOUR, MAX_MESSAGE_BYTES) for endpoint in endpoints)

        with closing(ChannelDialer(channels.__next__, dial_seconds=0.1, monotonic=time.monotonic)) as dialer:
            status = dialer.dial(HOUR).calls["Status"](rpc_pb2.StatusRequest())

    assert status.version == "3.5.30"


def test_reports_a_stopped_member_without_waiting_for_the_deadline(member: ScriptedMember) -> None:
    with pytest.raises(MemberUnreachable):
        member.connect(DOWN).status(deadline=HOUR)

    assert member.balancer.connections >= 3


def test_deadline_applies_while_another_thread_is_dialing(member: ScriptedMember) -> None:
    connection = member.connect()

    with connection._connection._dial_lock, pytest.raises(MemberTimeout) as raised:
        connection.status(deadline=0.01)

    assert raised.value.context["reason"] == "deadline"


def test_does_not_retry_a_rejected_login(member: ScriptedMember) -> None:
    """Every member has the same users."""
    message = "etcdserver: authentication failed, invalid user ID or password"
    member.on_login = lambda context: context.abort(grpc.StatusCode.INVALID_ARGUMENT, message)

    with pytest.raises(AccessDenied):
        member.connect(**member.login_settings).status(deadline=HOUR)

    assert member.login_count == 1


def test_request_fails_cleanly_if_the_connection_is_closed_during_dialing(monkeypatch: pytest.MonkeyPatch) -> None:
    """A health check closes the connection on timeout. gRPC crashes if a call is registered on a closed channel."""

    def register(*_: object, _registered_method: bool = False, **__: object) -> Callable[..., None]:
        assert not (_registered_method and connection.is_closed)
        return respond

    def respond(*_: object, **__: object) -> None:
        if connection.is_closed:
            raise ValueError("Cannot invoke RPC: Channel closed!")
        connection.close()

    channel = SimpleNamespace(unary_unary=register, unary_stream=register, stream_stream=register, close=lambda: None)
    monkeypatch.setattr("etcd_dr.adapters.etcd.connection.open_channel", lambda *_: channel)
    connection = MemberConnection(etcd_section(["http://m1:2379"]), "http://m1:2379", clock=FakeClock())

    with pytest.raises(EtcdError) as raised:
        connection.request("Status", rpc_pb2.StatusRequest(), HOUR)

    assert raised.value.context["reason"] == "closed"


def test_snapshot_does_not_require_a_leader_or_validate_the_chunks(member: ScriptedMember) -> None:
    """With `hasleader`, a member without quorum would reject the call. The snapshot pipeline detects truncation."""
    member.on_snapshot = lambda context: [(b"half", 4), (b"", 4)]

    assert read_snapshot(member.connect()) == [SnapshotChunk(b"half", 4), SnapshotChunk(b"", 4)]
    assert "hasleader" not in member.snapshot_metadata[0]


def test_rejects_an_oversized_message(member: ScriptedMember) -> None:
    member.on_snapshot = lambda context: [(bytes(MAX_MESSAGE_BYTES + 1), 0)]

    with pytest.raises(EtcdError):
        read_snapshot(member.connect())


def test_total_deadline_stops_an_endless_stream(member: ScriptedMember) -> None:
    member.on_snapshot = lambda context: itertools.repeat((b"x", 1000))

    with pytest.raises(MemberTimeout) as raised:
        read_snapshot(member.connect(), total=0.2)

    assert raised.value.context["reason"] == "deadline"


def test_reports_a_server_error_after_the_first_chunk_as_a_broken_stream(member: ScriptedMember) -> None:
    def fail_after_half(context: Any) -> Iterator[tuple[bytes, int]]:
        yield b"half", 4
        context.abort(grpc.StatusCode.UNKNOWN, "read /var/lib/etcd/member/snap/db: input/output error")

    member.on_snapshot = fail_after_half

    with pytest.raises(StreamBroken, match="input/output error") as raised:
        read_snapshot(member.connect())

    assert raised.value.context["received_bytes"] == 4


def test_stall_deadline_applies_to_the_login_and_the_first_message(member: ScriptedMember) -> None:
    member.clock.is_running = True
    member.on_login = lambda context: member.call_finished.wait()
    member.on_snapshot = lambda context: member.call_finished.wait() and []
    connection = member.connect()
    connection.status(deadline=HOUR)

    with pytest.raises(MemberTimeout):
        read_snapshot(member.connect(**member.login_settings), stall=0.2)
    with pytest.raises(MemberTimeout) as raised:
        read_snapshot(connection, stall=0.05)

    assert raised.value.context["reason"] == "stalled"


class PendingRead(NamedTuple):
    connection: GrpcEtcdMember
    stream: SnapshotStream
    future: Future[list[SnapshotChunk]]


@contextmanager
def pending_read(member: ScriptedMember) -> Iterator[PendingRead]:
    """Read four bytes of a snapshot, and wait in another thread for a second chunk that never arrives."""
    member.on_snapshot = member.send_half_and_hang
    connection = member.connect()
    connection.status(deadline=HOUR)

    with connection.snapshot(stall_deadline=0.05, total_deadline=HOUR) as stream, ThreadPoolExecutor() as reader:
        chunks = iter(stream)
        next(chunks)
        assert stream._watchdog._armed_at is None, "time spent in the consumer must not count as a stall"
        yield PendingRead(connection, stream, reader.submit(list, chunks))


def test_stall_deadline_interrupts_a_pending_read(member: ScriptedMember) -> None:
    with pending_read(member) as read:
        member.clock.is_running = True
        error = read.future.exception()

    assert type(error) is MemberTimeout
    assert error.context["reason"] == "stalled"
    assert error.context["received_bytes"] == 4


def test_connection_reset_is_not_mistaken_for_the_end_of_the_stream(member: ScriptedMember) -> None:
    with pending_read(member) as read:
        member.balancer.drop_connections()
        error = read.future.exception()

    assert type(error) is MemberUnreachable
    assert error.context.get("reason") is None
    assert error.context["received_bytes"] == 4


def test_cancellation_interrupts_a_pending_read(member: ScriptedMember) -> None:
    with pending_read(member) as read:
        read.stream.cancel()
        error = read.future.exception()

    assert type(error) is Cancelled
    assert error.context.get("reason") is None
    assert error.context["received_bytes"] == 4


def test_closing_the_connection_interrupts_a_pending_read(member: ScriptedMember) -> None:
    with pending_read(member) as read:
        read.connection.close()
        error = read.future.exception()

    assert type(error) is EtcdError
    assert error.context["reason"] == "closed"


def test_closing_a_stream_cancels_the_call_and_stops_the_watchdog(member: ScriptedMember) -> None:
    """The member keeps its read transaction open until the call finishes."""
    member.on_snapshot = member.send_half_and_hang

    with member.connect().snapshot(stall_deadline=HOUR, total_deadline=HOUR) as stream:
        next(_open_iterator := iter(stream))

    assert member.call_finished.wait()
    assert "snapshot-watchdog" not in {thread.name for thread in threading.enumerate()}
    with pytest.raises(Cancelled):
        list(stream)


def test_stale_token_is_renewed_once(member: ScriptedMember) -> None:
    def accept_only_second_token(context: Any) -> Iterator[tuple[bytes, int]]:
        if member.snapshot_metadata[-1]["token"] != "token-2":
            context.abort(grpc.StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token")
        yield b"all", 0

    member.on_snapshot = accept_only_second_token

    assert read_snapshot(member.connect(**member.login_settings)) == [SnapshotChunk(b"all", 0)]
    with pytest.raises(AccessDenied):
        read_snapshot(member.connect(**member.login_settings))
    assert [metadata["token"] for metadata in member.snapshot_metadata] == ["token-1", "token-2", "token-3", "token-4"]


def test_watchdog_measures_a_stall_only_while_armed() -> None:
    clock = FakeClock()
    waits = []
    fired_after = []
    watchdog = StallWatchdog(
        stall_seconds=10, on_stall=lambda: fired_after.append(sum(waits)), monotonic=clock.monotonic
    )
    watchdog.stop()  # A stream that is never read stops its watchdog without having started it.

    def wait(seconds: float) -> None:
        waits.append(seconds)
        if len(waits) == 3:
            # The third wait returns 6 seconds after the watchdog is armed, so 4 seconds remain.
            watchdog.arm()
            clock.advance(6)
        else:
            clock.advance(seconds)

    watchdog._stopped = SimpleNamespace(wait=wait)
    assert not watchdog.has_fired

    watchdog._watch()

    assert waits == [10, 10, 10, 4]
    assert fired_after == [34]
    assert watchdog.has_fired
