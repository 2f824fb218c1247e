"""Tests a member's revision history and change feed with scripted watch responses."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any, NamedTuple, cast

import grpc
import pytest

from etcd_dr.adapters.etcd.changes import GrpcChangeFeed
from etcd_dr.adapters.etcd.connection import MemberConnection
from etcd_dr.adapters.etcd.history import MemberHistory
from etcd_dr.adapters.etcd.proto import kv_pb2, rpc_pb2
from etcd_dr.errors import EtcdError

CONFIG_MAP_KEY = b"/registry/configmaps/shop/a"


class MessageTooLarge(grpc.RpcError):  # type: ignore[misc]  # gRPC has no types
    def code(self) -> grpc.StatusCode:
        return grpc.StatusCode.RESOURCE_EXHAUSTED

    def details(self) -> str:
        return "Stream removed (CLIENT: Received message larger than max (7160059 vs. 3000000))"


class WatchCall:
    """A watch stream. Like etcd's gRPC proxy, it responds only while the client keeps the request stream open."""

    def __init__(self, responses: Sequence[Any], requests: Iterator[object] | None) -> None:
        self._responses = iter(responses)
        self._request_reader: threading.Thread | None = None
        if requests:
            self._request_reader = threading.Thread(target=list, args=(requests,), daemon=True)
            self._request_reader.start()
            self._request_reader.join(0.02)

    def __iter__(self) -> Iterator[bytes]:
        return self

    def __next__(self) -> bytes:
        if self._request_reader:
            assert self._request_reader.is_alive(), "the client closed the request stream too early"
        response = next(self._responses)
        if isinstance(response, Exception):
            raise response
        return bytes(response.SerializeToString())

    def cancel(self) -> None:
        if self._request_reader:
            self._request_reader.join(60)
            assert not self._request_reader.is_alive(), "the client did not close the request stream"


class Watch(NamedTuple):
    start_revision: int
    fragment: bool


class ScriptedConnection:
    """Records each watch request and responds with the next script, which is a list of responses and errors."""

    endpoint = "https://m1:2379"
    is_closed = False

    def __init__(self, *scripts: Sequence[Any]) -> None:
        self.watches: list[Watch] = []
        self.request: Callable[..., Any] = lambda *_: None
        self.monotonic = lambda: 0.0
        self.metadata = lambda _: ()
        self._scripts = iter(scripts)

    def call(self, name: str, _: object) -> Callable[..., WatchCall]:
        def watch(request_or_stream: Any, **_: object) -> WatchCall:
            requests = request_or_stream if name == "OpenWatch" else None
            request = next(requests) if requests else request_or_stream
            self.watches.append(Watch(request.create_request.start_revision, request.create_request.fragment))
            return WatchCall(next(self._scripts), requests)

        return watch

    def history(self) -> MemberHistory:
        return MemberHistory(cast("MemberConnection", self), deadline=1.0)


def watch_response(revision: int, **fields: Any) -> rpc_pb2.WatchResponse:
    return rpc_pb2.WatchResponse(header=rpc_pb2.ResponseHeader(revision=revision), **fields)


def compacted_watch(compact_revision: int, *, revision: int) -> list[rpc_pb2.WatchResponse]:
    return [
        watch_response(revision, created=True),
        watch_response(revision, canceled=True, compact_revision=compact_revision),
    ]


def put_event(revision: int, key: bytes = CONFIG_MAP_KEY) -> kv_pb2.Event:
    return kv_pb2.Event(kv=kv_pb2.KeyValue(key=key, mod_revision=revision, create_revision=revision, version=1))


def successful_watch(revision: int, *events: kv_pb2.Event, since: int = 0) -> list[rpc_pb2.WatchResponse]:
    return [watch_response(since or revision, created=True), watch_response(revision, events=events)]


def test_history_restarts_the_watch_after_each_compaction() -> None:
    """Compacted revisions are no longer readable. Fragments are not requested, because they are costly for etcd."""
    member = ScriptedConnection(
        compacted_watch(10, revision=20),
        compacted_watch(15, revision=21),
        successful_watch(22, put_event(16), put_event(22)),
    )

    history = member.history()

    assert member.watches == [], "the history must be loaded lazily"
    assert history.compact_revision == 15
    assert history.revision == 22
    assert [change.revision for change in history.changes()] == [22, 16]
    assert member.watches == [Watch(1, fragment=False), Watch(11, fragment=False), Watch(16, fragment=False)]


DENIED = "etcdserver: permission denied"


@pytest.mark.parametrize(
    ("scripts", "message", "watch_count"),
    [
        pytest.param(
            [compacted_watch(revision, revision=revision + 5) for revision in range(10, 20)],
            None,
            5,
            id="repeated compactions",
        ),
        pytest.param([successful_watch(5, put_event(3))], None, 1, id="stream closes before the current revision"),
        pytest.param(
            [[watch_response(5, created=True, canceled=True, cancel_reason=DENIED)]],
            DENIED,
            1,
            id="user cannot read all keys",
        ),
    ],
)
def test_history_fails_if_the_watch_is_incomplete(scripts: list[Any], message: str | None, watch_count: int) -> None:
    member = ScriptedConnection(*scripts)

    with pytest.raises(EtcdError, match=message):
        list(member.history().changes())

    assert len(member.watches) == watch_count


def test_history_includes_writes_made_during_the_watch() -> None:
    history = ScriptedConnection(successful_watch(7, *map(put_event, range(4, 8)), since=5)).history()

    assert history.revision == next(history.changes()).revision == 7


def test_history_reads_all_pages_of_keys_at_the_same_revision() -> None:
    member = ScriptedConnection(successful_watch(5, put_event(5)))
    page_starts = []

    def respond(_: str, request: rpc_pb2.RangeRequest, __: float) -> rpc_pb2.RangeResponse:
        page_starts.append((request.key, request.revision))
        return rpc_pb2.RangeResponse(kvs=[kv_pb2.KeyValue(key=b"/%d" % len(page_starts))], more=len(page_starts) < 3)

    member.request = respond

    assert list(member.history().keys()) == [b"/1", b"/2", b"/3"]
    assert page_starts == [(b"\0", 5), (b"/1\0", 5), (b"/2\0", 5)]


def test_history_omits_kubernetes_events_but_not_similar_keys() -> None:
    """Events account for most of a cluster's writes and are never restored."""
    event = b"/registry/events/shop/a.1"
    config_map = b"/registry/configmaps/events/a"
    custom_resource = b"/registry/example.com/events/shop/party"
    member = ScriptedConnection(
        successful_watch(4, put_event(2, event), put_event(3, config_map), put_event(4, custom_resource))
    )

    assert [change.key for change in member.history().changes()] == [custom_resource, config_map]


def test_feed_requests_fragments_only_to_get_past_a_large_response() -> None:
    """Revision 8 exceeds the message size limit and arrives in two fragments."""
    created = watch_response(5, created=True)
    by_revision = {revision: watch_response(5, events=[put_event(revision)]) for revision in range(6, 12)}
    first_fragment = watch_response(5, events=[put_event(8)], fragment=True)
    member = ScriptedConnection(
        [created, by_revision[6], by_revision[7], MessageTooLarge()],
        [created, first_fragment, by_revision[8], by_revision[9], by_revision[10], by_revision[11]],
        [created, by_revision[10], by_revision[11]],
    )
    responses = {"Range": rpc_pb2.RangeResponse(header=created.header), "Status": rpc_pb2.StatusResponse()}
    member.request = lambda call, *_: responses[call]

    feed = GrpcChangeFeed(cast("MemberConnection", member), since=None, deadline=1.0)
    batches = list(islice(feed, 6))

    assert [batch.first for batch in batches] == [6, 7, 8, 9, 10, 11]
    assert all(len(batch.revisions) == 1 for batch in batches)
    assert [len(batch.revisions[0]) for batch in batches] == [1, 1, 2, 1, 1, 1]
    assert member.watches == [Watch(6, fragment=False), Watch(8, fragment=True), Watch(10, fragment=False)]
