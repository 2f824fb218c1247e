"""The last minutes of a member and its feed, answer by answer: compactions in between, an early end, a large answer."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any, cast

import grpc
import pytest

from etcd_dr.adapters.etcd.changes import GrpcChangeFeed
from etcd_dr.adapters.etcd.connection import MemberConnection
from etcd_dr.adapters.etcd.history import MemberHistory
from etcd_dr.adapters.etcd.proto import kv_pb2, rpc_pb2
from etcd_dr.errors import EtcdError

CONFIG = b"/registry/configmaps/shop/a"


class TooLarge(grpc.RpcError):  # type: ignore[misc]  # gRPC has no types
    def code(self) -> grpc.StatusCode:
        return grpc.StatusCode.RESOURCE_EXHAUSTED

    def details(self) -> str:
        return "Stream removed (CLIENT: Received message larger than max (7160059 vs. 3000000))"


class Call:
    """One watch. As with etcd's gRPC proxy, there are no answers once our side has said all."""

    def __init__(self, answers: Sequence[Any], requests: Iterator[object] | None) -> None:
        self._answers, self._ours = iter(answers), requests and threading.Thread(target=list, args=(requests,))
        if self._ours:
            self._ours.daemon = True
            self._ours.start()
            self._ours.join(0.02)

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        assert not self._ours or self._ours.is_alive()
        if isinstance(said := next(self._answers), Exception):
            raise said
        return bytes(said.SerializeToString())

    def cancel(self) -> None:
        if self._ours:
            self._ours.join(60)
            assert not self._ours.is_alive()


class ScriptedConnection:
    """Answers each watch with the next of its scripts, and notes where the watches begin and whether in parts."""

    endpoint, is_closed = "https://m1:2379", False

    def __init__(self, *scripts: Sequence[Any]) -> None:
        self.began: list[tuple[int, bool]] = []
        self.request: Callable[..., Any] = lambda *_: None
        self.monotonic, self.metadata = lambda: 0.0, lambda _: ()
        self._scripts = iter(scripts)

    def call(self, name: str, _: object) -> Callable[..., Call]:
        def watch(asked: Any, **_: object) -> Call:
            requests = asked if name == "OpenWatch" else None
            order = (next(requests) if requests else asked).create_request
            self.began.append((order.start_revision, order.fragment))
            return Call(next(self._scripts), requests)

        return watch

    def history(self) -> MemberHistory:
        return MemberHistory(cast("MemberConnection", self), deadline=1.0)


def answer(revision: int, **more: Any) -> rpc_pb2.WatchResponse:
    return rpc_pb2.WatchResponse(header=rpc_pb2.ResponseHeader(revision=revision), **more)


def compacted(at: int, *, revision: int) -> list[rpc_pb2.WatchResponse]:
    return [answer(revision, created=True), answer(revision, canceled=True, compact_revision=at)]


def put(revision: int, key: bytes = CONFIG) -> kv_pb2.Event:
    return kv_pb2.Event(kv=kv_pb2.KeyValue(key=key, mod_revision=revision, create_revision=revision, version=1))


def watched(revision: int, *events: kv_pb2.Event, since: int = 0) -> list[rpc_pb2.WatchResponse]:
    return [answer(since or revision, created=True), answer(revision, events=events)]


def test_compactions_in_between_move_the_beginning() -> None:
    """Each is noted: a state before it cannot be asked for any more. Parts would cost a member far more."""
    member = ScriptedConnection(compacted(10, revision=20), compacted(15, revision=21), watched(22, put(16), put(22)))

    history = member.history()

    assert member.began == []
    assert (history.compact_revision, history.revision) == (15, 22)
    assert [change.revision for change in history.changes()] == [22, 16]
    assert member.began == [(1, False), (11, False), (16, False)]


DENIED = "etcdserver: permission denied"


@pytest.mark.parametrize(
    ("scripts", "why", "watches"),
    [
        pytest.param(
            [compacted(at, revision=at + 5) for at in range(10, 20)], None, 5, id="it is compacted all the time"
        ),
        pytest.param([watched(5, put(3))], None, 1, id="half of the changes would be taken for all"),
        pytest.param(
            [[answer(5, created=True, canceled=True, cancel_reason=DENIED)]],
            DENIED,
            1,
            id="a user may read some keys only",
        ),
    ],
)
def test_watch_that_does_not_come_to_the_end_is_no_history(scripts: list[Any], why: str | None, watches: int) -> None:
    member = ScriptedConnection(*scripts)

    with pytest.raises(EtcdError, match=why):
        list(member.history().changes())

    assert len(member.began) == watches


def test_what_is_written_meanwhile_belongs_to_it() -> None:
    history = ScriptedConnection(watched(7, *map(put, range(4, 8)), since=5)).history()

    assert history.revision == next(history.changes()).revision == 7


def test_many_keys_come_page_by_page() -> None:
    """All of one revision, each page from behind the last key."""
    member, begins = ScriptedConnection(watched(5, put(5))), []

    def ask(_: str, request: rpc_pb2.RangeRequest, __: float) -> rpc_pb2.RangeResponse:
        begins.append((request.key, request.revision))
        return rpc_pb2.RangeResponse(kvs=[kv_pb2.KeyValue(key=b"/%d" % len(begins))], more=len(begins) < 3)

    member.request = ask

    assert list(member.history().keys()) == [b"/1", b"/2", b"/3"]
    assert begins == [(b"\0", 5), (b"/1\0", 5), (b"/2\0", 5)]


def test_events_are_left_out_and_a_namespace_of_that_name_is_not() -> None:
    """They are most of what a cluster writes, and nobody brings them back."""
    keys = [b"/registry/events/shop/a.1", b"/registry/configmaps/events/a", b"/registry/example.com/events/shop/party"]
    member = ScriptedConnection(watched(4, *map(put, (2, 3, 4), keys)))

    assert [change.key for change in member.history().changes()] == keys[:0:-1]


def test_feed_asks_for_parts_only_until_the_large_answer_is_past() -> None:
    """Each revision comes once, and whole. Revision 8 is more than a message may have, and comes in two parts."""
    created, one = answer(5, created=True), {at: answer(5, events=[put(at)]) for at in range(6, 12)}
    in_parts = [created, answer(5, events=[put(8)], fragment=True), *(one[at] for at in range(8, 12))]
    member = ScriptedConnection([created, one[6], one[7], TooLarge()], in_parts, [created, one[10], one[11]])
    said = {"Range": rpc_pb2.RangeResponse(header=created.header), "Status": rpc_pb2.StatusResponse()}
    member.request = lambda call, *_: said[call]

    feed = GrpcChangeFeed(cast("MemberConnection", member), since=None, deadline=1.0)

    received = [(each.first, *map(len, each.revisions)) for each in islice(feed, 6)]
    assert received == [(6, 1), (7, 1), (8, 2), (9, 1), (10, 1), (11, 1)]
    assert member.began == [(6, False), (8, True), (10, False)]
