"""Connections and snapshot streams to members that misbehave in ways which a real etcd cannot be asked for.

The server is gRPC's own, on loopback, with our messages. A stream stalls when the test's clock says so.
"""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from etcd_dr.adapters.connections import parse_endpoint
from etcd_dr.adapters.etcd.client import GrpcEtcdMember
from etcd_dr.adapters.etcd.connection import MAX_MESSAGE_BYTES, ChannelDialer, MemberConnection, open_channel
from etcd_dr.adapters.etcd.proto import rpc_pb2
from etcd_dr.adapters.etcd.snapshot_stream import StallWatchdog
from etcd_dr.errors import AccessDenied, Cancelled, EtcdError, MemberTimeout, MemberUnreachable, StreamBroken
from etcd_dr.ports.etcd import SnapshotChunk
from fakes.balancer import DOWN, Balancer
from fakes.clock import FakeClock
from fakes.etcd_section import HeldClock, authority_in, connected, etcd_section
from fakes.loopback import closed_port
from fakes.served_etcd import answer_with
from real.peers.silent_server import silent_port

HOUR, UP = 3600.0, "up"
"""A deadline of an hour does not pass: a test that would wait for it fails."""


class Member(ExitStack):
    """Tells its status, answers Snapshot with what `sends` yields, and does `at_login` before it hands out a token."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.sends: Callable[[Any], Iterable[tuple[bytes, int]]] = lambda context: [(b"all", 0)]
        self.at_login: Callable[[Any], object] = lambda context: None
        self.logins, self.heard, self.has_ended, self.clock = 0, [], threading.Event(), HeldClock()
        self.login = {"username": "root", "password_file": directory / "password"}
        (directory / "password").write_text("sesame")
        server = grpc.server(self.enter_context(ThreadPoolExecutor(4)))
        answer_with(self, server)
        self.port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        self.callback(lambda: server.stop(grace=0).wait())
        self.callback(self.has_ended.set)

    def connect(self, *ways: str, **settings: Any) -> GrpcEtcdMember:
        """Connect through a balancer that leads one connection after the other these ways."""
        self.balancer = self.enter_context(Balancer(*(self.port if way == UP else way for way in ways or [UP])))
        return self.enter_context(connected(f"http://{self.balancer.address}", clock=self.clock, **settings))

    def half_and_silence(self, context: Any) -> Iterator[tuple[bytes, int]]:
        yield b"half", 4
        self.has_ended.wait()

    def Status(self, request: Any, context: Any) -> Any:  # noqa: N802
        return rpc_pb2.StatusResponse(version="3.5.30")

    def Snapshot(self, request: Any, context: Any) -> Any:  # noqa: N802
        self.heard.append(dict(context.invocation_metadata()))
        context.add_callback(self.has_ended.set)
        return (rpc_pb2.SnapshotResponse(blob=blob, remaining_bytes=left) for blob, left in self.sends(context))

    def Authenticate(self, request: Any, context: Any) -> Any:  # noqa: N802
        self.logins += 1
        self.at_login(context)
        return rpc_pb2.AuthenticateResponse(token=f"token-{self.logins}")


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    with Member(tmp_path) as served:
        yield served


def take(connection: GrpcEtcdMember, *, stall: float = HOUR, total: float = HOUR) -> list[SnapshotChunk]:
    with connection.snapshot(stall_deadline=stall, total_deadline=total) as stream:
        return list(stream)


def test_next_connection_finds_a_member_and_one_that_broke_is_made_anew(member: Member, tmp_path: Path) -> None:
    """A balancer ends what was idle for some minutes. http:// is plain, whatever certificates there are for others."""
    connection = member.connect(DOWN, DOWN, UP, tls=authority_in(tmp_path).issue("client"))

    assert connection.status(deadline=HOUR).version == "3.5.30"
    member.balancer.cut()
    assert connection.status(deadline=HOUR).version == "3.5.30"


@pytest.mark.parametrize("ways", [("silent", UP, UP), ("silent", DOWN, UP)])
def test_other_connections_begin_beside_one_that_is_never_answered(member: Member, ways: tuple[str, ...]) -> None:
    ports = {"silent": member.enter_context(silent_port()), DOWN: member.enter_context(closed_port()), UP: member.port}
    places = (parse_endpoint(f"http://127.0.0.1:{ports[way]}") for way in ways)
    channels = (open_channel(place, None, None, HOUR, MAX_MESSAGE_BYTES) for place in places)

    with closing(ChannelDialer(channels.__next__, dial_seconds=0.1, monotonic=time.monotonic)) as dialler:
        assert dialler.dial(HOUR).calls["Status"](rpc_pb2.StatusRequest()).version == "3.5.30"


def test_single_member_that_is_down_is_told_without_a_wait(member: Member) -> None:
    with pytest.raises(MemberUnreachable):
        member.connect(DOWN).status(deadline=HOUR)

    assert member.balancer.connections >= 3


def test_deadline_holds_while_another_thread_looks_for_a_connection(member: Member) -> None:
    connection = member.connect()

    with connection._connection._dial_lock, pytest.raises(MemberTimeout) as caught:
        connection.status(deadline=0.01)

    assert caught.value.context["reason"] == "deadline"


def test_refused_login_is_not_tried_again(member: Member) -> None:
    """Every member has the same users."""
    said = "etcdserver: authentication failed, invalid user ID or password"
    member.at_login = lambda context: context.abort(grpc.StatusCode.INVALID_ARGUMENT, said)

    with pytest.raises(AccessDenied):
        member.connect(**member.login).status(deadline=HOUR)

    assert member.logins == 1


def test_connection_that_is_closed_once_it_is_found_ends_with_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """A look whose time is over closes it. gRPC crashes where a call is registered with a closed channel."""

    def register(*_: object, _registered_method: bool = False, **__: object) -> Callable[..., None]:
        assert not (_registered_method and connection.is_closed)
        return answer

    def answer(*_: object, **__: object) -> None:
        if connection.is_closed:
            raise ValueError("Cannot invoke RPC: Channel closed!")
        connection.close()

    channel = SimpleNamespace(unary_unary=register, unary_stream=register, stream_stream=register, close=lambda: None)
    monkeypatch.setattr("etcd_dr.adapters.etcd.connection.open_channel", lambda *_: channel)
    connection = MemberConnection(etcd_section(["http://m1:2379"]), "http://m1:2379", clock=FakeClock())

    with pytest.raises(EtcdError) as ended:
        connection.request("Status", rpc_pb2.StatusRequest(), HOUR)

    assert ended.value.context["reason"] == "closed"


def test_members_own_copy_is_asked_for_and_passed_on_unjudged(member: Member) -> None:
    """With `hasleader` a survivor would refuse. A stream that ends early is for the pipeline to find."""
    member.sends = lambda context: [(b"half", 4), (b"", 4)]

    assert take(member.connect()) == [SnapshotChunk(b"half", 4), SnapshotChunk(b"", 4)]
    assert "hasleader" not in member.heard[0]


def test_giant_message_is_not_taken_into_memory(member: Member) -> None:
    member.sends = lambda context: [(bytes(MAX_MESSAGE_BYTES + 1), 0)]

    with pytest.raises(EtcdError):
        take(member.connect())


def test_stream_that_never_stands_still_ends_by_the_total_deadline(member: Member) -> None:
    member.sends = lambda context: itertools.repeat((b"x", 1000))

    with pytest.raises(MemberTimeout) as caught:
        take(member.connect(), total=0.2)

    assert caught.value.context["reason"] == "deadline"


def test_server_that_gives_up_mid_stream_broke_it(member: Member) -> None:
    def fails(context: Any) -> Iterator[tuple[bytes, int]]:
        yield b"half", 4
        context.abort(grpc.StatusCode.UNKNOWN, "read /var/lib/etcd/member/snap/db: input/output error")

    member.sends = fails

    with pytest.raises(StreamBroken, match="input/output error") as caught:
        take(member.connect())

    assert caught.value.context["received_bytes"] == 4


def test_silence_before_the_first_message_or_in_the_login_ends_by_the_stall_deadline(member: Member) -> None:
    member.clock.runs = True
    member.at_login = lambda context: member.has_ended.wait()
    member.sends = lambda context: member.has_ended.wait() and []
    connection = member.connect()
    connection.status(deadline=HOUR)

    with pytest.raises(MemberTimeout):
        take(member.connect(**member.login), stall=0.2)
    with pytest.raises(MemberTimeout) as caught:
        take(connection, stall=0.05)

    assert caught.value.context["reason"] == "stalled"


@pytest.mark.parametrize(
    ("happens", "kind", "reason"),
    [
        pytest.param(lambda member, *_: setattr(member.clock, "runs", True), MemberTimeout, "stalled", id="silence"),
        pytest.param(lambda member, *_: member.balancer.cut(), MemberUnreachable, None, id="a reset is not the end"),
        pytest.param(lambda _, connection, stream: stream.cancel(), Cancelled, None, id="cancelled"),
        pytest.param(lambda _, connection, stream: connection.close(), EtcdError, "closed", id="connection closed"),
    ],
)
def test_wait_in_the_middle_of_a_stream_is_ended(member: Member, happens: Any, kind: type, reason: str | None) -> None:
    member.sends = member.half_and_silence
    connection = member.connect()
    connection.status(deadline=HOUR)

    with connection.snapshot(stall_deadline=0.05, total_deadline=HOUR) as stream, ThreadPoolExecutor() as reader:
        next(chunks := iter(stream))
        assert stream._watchdog._armed_at is None, "an upload that waits for its store is no stalled member"
        rest = reader.submit(list, chunks)
        happens(member, connection, stream)
        error: Any = rest.exception()

    assert (type(error), error.context.get("reason")) == (kind, reason)
    assert reason == "closed" or error.context["received_bytes"] == 4


def test_stream_that_is_left_ends_on_the_member_and_leaves_no_thread(member: Member) -> None:
    """The end of the call is what releases the member's read transaction."""
    member.sends = member.half_and_silence

    with member.connect().snapshot(stall_deadline=HOUR, total_deadline=HOUR) as stream:
        next(_still_held := iter(stream))

    assert member.has_ended.wait()
    assert "snapshot-watchdog" not in {thread.name for thread in threading.enumerate()}
    with pytest.raises(Cancelled):
        list(stream)


def test_stale_token_is_renewed_once(member: Member) -> None:
    def only_for_the_second(context: Any) -> Iterator[tuple[bytes, int]]:
        if member.heard[-1]["token"] != "token-2":
            context.abort(grpc.StatusCode.UNAUTHENTICATED, "etcdserver: invalid auth token")
        yield b"all", 0

    member.sends = only_for_the_second

    assert take(member.connect(**member.login)) == [SnapshotChunk(b"all", 0)]
    with pytest.raises(AccessDenied):
        take(member.connect(**member.login))
    assert [each["token"] for each in member.heard] == ["token-1", "token-2", "token-3", "token-4"]


def test_watchdog_counts_only_while_something_is_expected() -> None:
    clock, waited, barks = FakeClock(), [], []
    watchdog = StallWatchdog(stall_seconds=10, on_stall=lambda: barks.append(sum(waited)), monotonic=clock.monotonic)
    watchdog.stop()  # a stream that was never read has one too

    def wait(seconds: float) -> None:
        waited.append(seconds)
        if len(waited) == 3:
            watchdog.arm()
        clock.advance(seconds - 4 * (len(waited) == 3))

    watchdog._stopped = SimpleNamespace(wait=wait)
    assert not watchdog.has_fired
    watchdog._watch()

    assert (waited, barks, watchdog.has_fired) == ([10, 10, 10, 4], [34], True)
