"""How often a request is sent, and what the answers of a slow, busy or broken server are taken for.

A row of REQUESTS: what is asked, what the server does to one try after the other, the pauses, and the error at the end.
"""

from __future__ import annotations

import logging
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from threading import Lock

import pytest
from kubernetes.client import Configuration
from kubernetes.config import ConfigException

from etcd_dr.adapters.kubernetes.api import CallLimits, WatchEvent, error_from_response
from etcd_dr.errors import (
    ApiDenied,
    ApiSlow,
    ApiUnreachable,
    HistoryExpired,
    KubernetesError,
    ResourceConflict,
    ResourceInvalid,
    ResourceMissing,
)
from rows import rows

from .scripted_server import BREAKS, SILENCE, Answer, ScriptedServer, Step

WIDGET = {"metadata": {"name": "a"}}
FINE = Answer.of(WIDGET)
TAKEN = Answer.of({"kind": "Status", "reason": "AlreadyExists", "message": "taken"}, 409)
ITS_LIMIT = Answer.of({"kind": "Status", "reason": "Timeout", "message": "request did not complete"}, 504)


def busy(seconds: str, status: int = 429) -> Answer:
    return Answer(status, {"Retry-After": seconds})


REQUESTS = {
    **{f"busy {n}": ("write", [busy("2", n), busy("7", n), FINE], [2, 7], None) for n in (429, 500, 502, 503, 504)},
    **{f"{said!r} is no time": ("read", [busy(said)], [], ApiUnreachable) for said in ("soon", "1.5", "")},
    "nor is a date": ("read", [busy("Wed, 21 Oct 2026 07:28:00 GMT")], [], ApiUnreachable),
    "no time is named": ("read", [Answer(503)], [], ApiUnreachable),
    "what is missing stays so": ("read", [busy("1", 404)], [], ResourceMissing),
    "ten more tries": ("read", [busy("0")] * 11, [0] * 10, ApiUnreachable),
    "no wait beyond the call's time": ("write", [busy("600")], [], ApiUnreachable),
    "nor beyond a lease's": ("lease", [busy("600")], [], ApiUnreachable),
    "reading survives breaks": ("read", [BREAKS, BREAKS, FINE], [0, 1], None),
    "a write that had arrived is a conflict": ("write", [BREAKS, TAKEN], [0], ResourceConflict),
    "it is sent once more only": ("write", [BREAKS, BREAKS], [0], ApiUnreachable),
    "for a lease that would look like a rival": ("lease", [BREAKS], [], ApiUnreachable),
    "the server's own limit is slowness": ("write", [ITS_LIMIT], [], ApiSlow),
    "but not for a lease": ("lease", [ITS_LIMIT], [], ApiUnreachable),
}


@rows("asked, steps, pauses, kind", REQUESTS)
def test_request_is_repeated_as_by_client_go(asked: str, steps: list[Step], pauses: list[int], kind: type) -> None:
    waited: list[float] = []
    seconds = 120 if asked == "lease" else CallLimits(120, 600, waited.append)

    with ScriptedServer(*steps) as server, pytest.raises(kind) if kind else nullcontext() as caught:
        api = server.api()
        answer = api.get("/w", seconds=seconds) if asked == "read" else api.create("/w", WIDGET, seconds=seconds)

    assert (server.calls, waited) == (["GET /w" if asked == "read" else "POST /w"] * len(steps), pauses)
    assert len({each.body for each in server.heard}) == 1
    assert type(caught.value) is kind if kind else answer == WIDGET
    if kind and isinstance(steps[-1], Answer):
        assert caught.value.context["status"] == steps[-1].status
        is_counted = len(steps) > 1 or steps == [busy("600")]
        assert caught.value.context.get("attempts") == (len(steps) if is_counted else None)


def test_connection_that_was_closed_between_two_writes_is_replaced() -> None:
    with ScriptedServer(Answer(then_closes=True), Answer(then_closes=True)) as server:
        api = server.api()
        for _ in range(3):
            api.create("/w", WIDGET, seconds=CallLimits(120, 600, lambda _: None))

    assert len(server.calls) == 3


@pytest.mark.parametrize(("is_gone", "kind"), [(False, ApiSlow), (True, ApiUnreachable)])
def test_silence_of_a_server_is_slowness_while_it_answers_others(is_gone: bool, kind: type[KubernetesError]) -> None:
    limits = CallLimits(0.05, 600, lambda _: None)

    with ScriptedServer(SILENCE, SILENCE, is_gone=is_gone) as server:
        with pytest.raises(kind) as write:
            server.api().create("/w", WIDGET, seconds=limits)
        with pytest.raises(kind) as read:
            server.api().get("/w", seconds=limits)

    assert {(type(each.value), "status" in each.value.context) for each in (write, read)} == {(kind, False)}
    assert ApiSlow.code == "kubernetes.slow"


KINDS = {
    ResourceInvalid: [400, 422],
    ApiDenied: [401, 403],
    ResourceMissing: [404],
    ResourceConflict: [409],
    HistoryExpired: [410],
    ApiUnreachable: [429, 500, 503],
    KubernetesError: [302],
}


@pytest.mark.parametrize(("kind", "status"), [(kind, status) for kind in KINDS for status in KINDS[kind]])
def test_each_status_has_its_kind_and_keeps_the_apis_words(kind: type[KubernetesError], status: int) -> None:
    error = error_from_response(
        status, b'{"reason": "Because", "message": "it is so"}', call="GET /x", subject="https://api"
    )

    assert (type(error), error.message, error.context["reason"]) == (kind, "GET /x: it is so", "Because")
    assert error.next_step


def test_what_stands_before_the_api_may_say_anything_and_is_told_by_its_title() -> None:
    page = b"<html>\n<head><title> 502 Bad Gateway </title></head><body>nginx</body></html>"

    for body in (b"", b"<html>Bad Gateway</html>", b"[1]", b"\xff\xfe", page):
        error = error_from_response(502, body, call="GET /x", subject="https://api")
        assert (type(error), error.message[:6]) == (ApiUnreachable, "GET /x")
    assert error.message == "GET /x: 502 Bad Gateway"


@pytest.mark.parametrize(
    ("line", "kind", "said"),
    [
        pytest.param(
            b'{"type": "ERROR", "object": {"code": 410, "message": "too old"}}', HistoryExpired, "old", id="too old"
        ),
        pytest.param(b'{"type": "ERROR", "object": {}}', ApiUnreachable, "HTTP 500", id="error without a word"),
        pytest.param(b"<html>", KubernetesError, "not from a Kubernetes API server", id="no JSON"),
        pytest.param(b"[]", KubernetesError, "not from a Kubernetes API server", id="no event"),
    ],
)
def test_watch_yields_each_change_and_raises_what_ends_it(line: bytes, kind: type[KubernetesError], said: str) -> None:
    """The API reports inside the stream, after the status 200. Empty lines keep a connection alive."""
    changes, told = b'{"type": "ADDED", "object": {"a": 1}}\n\n{"type": "DELETED", "object": {}}\n', []

    with ScriptedServer(Answer(body=changes), Answer(body=changes + line + b"\n")) as server:
        with server.api().watch("/x", since="7", seconds=120) as watch:
            told += watch
        with server.api().watch("/x", since="7", seconds=120) as watch, pytest.raises(kind, match=said) as raised:
            told += watch

    assert told == [WatchEvent("ADDED", {"a": 1}), WatchEvent("DELETED", {})] * 2
    assert type(raised.value) is kind


def test_threads_share_connections_and_renew_the_token_one_at_a_time(caplog: pytest.LogCaptureFixture) -> None:
    """The program that fetches it may open a browser."""
    caplog.set_level(logging.WARNING)
    renewing, met = Lock(), []

    def renew(configuration: Configuration) -> None:
        met.append(renewing.acquire(blocking=False))
        configuration.api_key["BearerToken"] = "Bearer new"
        if met[-1]:
            renewing.release()

    with ScriptedServer() as server, ThreadPoolExecutor(16) as pool:
        api = server.api(renew, api_key={"BearerToken": "Bearer old"}, connection_pool_maxsize=1)
        list(pool.map(lambda number: api.get(f"/w/{number}"), range(80)))

    assert (len(server.calls), caplog.records, set(met)) == (80, [], {True})
    assert server.connections <= 16
    assert {each.headers["authorization"] for each in server.heard} == {"Bearer new"}


def test_token_that_can_no_longer_be_read_is_an_api_that_cannot_be_reached() -> None:
    """The library reads it anew each minute, and has an error of its own for a file that is empty just then."""

    def read_token(_: Configuration) -> None:
        raise ConfigException("Token file exists but empty.")

    with ScriptedServer() as server, pytest.raises(ApiUnreachable, match="Token file exists but empty"):
        server.api(read_token, api_key={"authorization": "Bearer old"}).get("/readyz")


def test_address_may_lie_below_a_path_or_behind_a_proxy_and_a_closed_client_begins_anew() -> None:
    with ScriptedServer() as server:
        for api in (server.api(host=f"{server.url}/k8s/c-1"), server.api(host="http://api.test:80", proxy=server.url)):
            api.get("/w", labelSelector="a=b c")
            api.close()
            api.get("/readyz")

    assert server.calls[::2] == [f"GET {at}/w?labelSelector=a%3Db%20c" for at in ("/k8s/c-1", "http://api.test:80")]
