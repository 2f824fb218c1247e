"""Retries and errors of the Kubernetes client if the server is slow, busy or broken. Retries follow client-go."""

from __future__ import annotations

import logging
from concurrent.futures import ThreadPoolExecutor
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

from .scripted_server import Fault, Response, ScriptedServer

WIDGET = {"metadata": {"name": "a"}}
OK = Response.from_json(WIDGET)
ALREADY_EXISTS = Response.from_json({"kind": "Status", "reason": "AlreadyExists", "message": "taken"}, 409)
SERVER_TIMEOUT = Response.from_json({"kind": "Status", "reason": "Timeout", "message": "request did not complete"}, 504)


def busy(seconds: str, status: int = 429) -> Response:
    return Response(status, {"Retry-After": seconds})


def limits_recording(pauses: list[float]) -> CallLimits:
    """Return call limits that append each pause to `pauses` instead of sleeping."""
    return CallLimits(120, 600, pauses.append)


def assert_identical_requests(server: ScriptedServer, call: str, *, count: int) -> None:
    assert server.calls == [call] * count
    assert len({request.body for request in server.requests}) == 1


@pytest.mark.parametrize("status", [429, 500, 502, 503, 504])
def test_write_is_retried_after_the_delay_in_retry_after(status: int) -> None:
    pauses: list[float] = []

    with ScriptedServer(busy("2", status), busy("7", status), OK) as server:
        created = server.api().create("/w", WIDGET, seconds=limits_recording(pauses))

    assert created == WIDGET
    assert pauses == [2, 7]
    assert_identical_requests(server, "POST /w", count=3)


@pytest.mark.parametrize(
    ("response", "error_type"),
    [
        pytest.param(busy("soon"), ApiUnreachable, id="Retry-After is a word"),
        pytest.param(busy("1.5"), ApiUnreachable, id="Retry-After is a fraction"),
        pytest.param(busy(""), ApiUnreachable, id="Retry-After is empty"),
        pytest.param(busy("Wed, 21 Oct 2026 07:28:00 GMT"), ApiUnreachable, id="Retry-After is a date"),
        pytest.param(Response(503), ApiUnreachable, id="Retry-After is missing"),
        pytest.param(busy("1", 404), ResourceMissing, id="status is not retryable"),
    ],
)
def test_read_is_not_retried(response: Response, error_type: type[KubernetesError]) -> None:
    pauses: list[float] = []

    with ScriptedServer(response) as server, pytest.raises(error_type) as raised:
        server.api().get("/w", seconds=limits_recording(pauses))

    assert raised.type is error_type
    assert raised.value.context["status"] == response.status
    assert raised.value.context.get("attempts") is None
    assert pauses == []
    assert server.calls == ["GET /w"]


def test_read_fails_after_ten_retries() -> None:
    pauses: list[float] = []

    with ScriptedServer(*[busy("0")] * 11) as server, pytest.raises(ApiUnreachable) as raised:
        server.api().get("/w", seconds=limits_recording(pauses))

    assert raised.type is ApiUnreachable
    assert raised.value.context["status"] == 429
    assert raised.value.context["attempts"] == 11
    assert pauses == [0] * 10
    assert_identical_requests(server, "GET /w", count=11)


def test_read_is_retried_after_each_disconnect() -> None:
    pauses: list[float] = []

    with ScriptedServer(Fault.DISCONNECT, Fault.DISCONNECT, OK) as server:
        widget = server.api().get("/w", seconds=limits_recording(pauses))

    assert widget == WIDGET
    assert pauses == [0, 1]
    assert_identical_requests(server, "GET /w", count=3)


@pytest.mark.parametrize(
    ("response", "error_type", "attempts"),
    [
        pytest.param(busy("600"), ApiUnreachable, 1, id="Retry-After exceeds the time limit"),
        pytest.param(SERVER_TIMEOUT, ApiSlow, None, id="server-side timeout"),
    ],
)
def test_write_is_not_retried(response: Response, error_type: type[KubernetesError], attempts: int | None) -> None:
    pauses: list[float] = []

    with ScriptedServer(response) as server, pytest.raises(error_type) as raised:
        server.api().create("/w", WIDGET, seconds=limits_recording(pauses))

    assert raised.type is error_type
    assert raised.value.context["status"] == response.status
    assert raised.value.context.get("attempts") == attempts
    assert pauses == []
    assert server.calls == ["POST /w"]


def test_retried_write_conflicts_if_the_first_attempt_was_applied() -> None:
    pauses: list[float] = []

    with ScriptedServer(Fault.DISCONNECT, ALREADY_EXISTS) as server, pytest.raises(ResourceConflict) as raised:
        server.api().create("/w", WIDGET, seconds=limits_recording(pauses))

    assert raised.type is ResourceConflict
    assert raised.value.context["status"] == 409
    assert raised.value.context["attempts"] == 2
    assert pauses == [0]
    assert_identical_requests(server, "POST /w", count=2)


def test_write_is_retried_only_once_after_a_disconnect() -> None:
    pauses: list[float] = []

    with ScriptedServer(Fault.DISCONNECT, Fault.DISCONNECT) as server, pytest.raises(ApiUnreachable) as raised:
        server.api().create("/w", WIDGET, seconds=limits_recording(pauses))

    assert raised.type is ApiUnreachable
    assert pauses == [0]
    assert_identical_requests(server, "POST /w", count=2)


def test_write_with_a_plain_timeout_is_not_retried_after_a_disconnect() -> None:
    """Lease updates use a plain timeout. A conflict with the first attempt would be mistaken for another replica."""
    with ScriptedServer(Fault.DISCONNECT) as server, pytest.raises(ApiUnreachable) as raised:
        server.api().create("/w", WIDGET, seconds=120)

    assert raised.type is ApiUnreachable
    assert server.calls == ["POST /w"]


@pytest.mark.parametrize(
    ("response", "attempts"),
    [
        pytest.param(busy("600"), 1, id="Retry-After exceeds the timeout"),
        pytest.param(SERVER_TIMEOUT, None, id="server-side timeout"),
    ],
)
def test_write_with_a_plain_timeout_treats_a_slow_server_as_unreachable(
    response: Response, attempts: int | None
) -> None:
    with ScriptedServer(response) as server, pytest.raises(ApiUnreachable) as raised:
        server.api().create("/w", WIDGET, seconds=120)

    assert raised.type is ApiUnreachable
    assert raised.value.context["status"] == response.status
    assert raised.value.context.get("attempts") == attempts
    assert server.calls == ["POST /w"]


def test_connection_that_was_closed_between_two_writes_is_replaced() -> None:
    with ScriptedServer(Response(closes_connection=True), Response(closes_connection=True)) as server:
        api = server.api()
        for _ in range(3):
            api.create("/w", WIDGET, seconds=CallLimits(120, 600, lambda _: None))

    assert len(server.calls) == 3


@pytest.mark.parametrize(("is_down", "error_type"), [(False, ApiSlow), (True, ApiUnreachable)])
def test_timeout_is_reported_as_slow_only_if_livez_responds(is_down: bool, error_type: type[KubernetesError]) -> None:
    limits = CallLimits(0.05, 600, lambda _: None)

    with ScriptedServer(Fault.HANG, Fault.HANG, is_down=is_down) as server:
        with pytest.raises(error_type) as write:
            server.api().create("/w", WIDGET, seconds=limits)
        with pytest.raises(error_type) as read:
            server.api().get("/w", seconds=limits)

    for raised in (write, read):
        assert raised.type is error_type
        assert "status" not in raised.value.context
    assert ApiSlow.code == "kubernetes.slow"


STATUSES_BY_ERROR = {
    ResourceInvalid: [400, 422],
    ApiDenied: [401, 403],
    ResourceMissing: [404],
    ResourceConflict: [409],
    HistoryExpired: [410],
    ApiUnreachable: [429, 500, 503],
    KubernetesError: [302],
}


@pytest.mark.parametrize(
    ("error_type", "status"),
    [(error_type, status) for error_type in STATUSES_BY_ERROR for status in STATUSES_BY_ERROR[error_type]],
)
def test_maps_the_status_to_an_error_and_keeps_the_server_message(
    error_type: type[KubernetesError], status: int
) -> None:
    error = error_from_response(
        status, b'{"reason": "Because", "message": "it is so"}', call="GET /x", subject="https://api"
    )

    assert type(error) is error_type
    assert error.message == "GET /x: it is so"
    assert error.context["reason"] == "Because"
    assert error.next_step


def test_accepts_any_error_body_from_a_proxy_and_reports_its_html_title() -> None:
    page = b"<html>\n<head><title> 502 Bad Gateway </title></head><body>nginx</body></html>"

    for body in (b"", b"<html>Bad Gateway</html>", b"[1]", b"\xff\xfe", page):
        error = error_from_response(502, body, call="GET /x", subject="https://api")
        assert type(error) is ApiUnreachable
        assert error.message.startswith("GET /x")
    assert error.message == "GET /x: 502 Bad Gateway"


@pytest.mark.parametrize(
    ("line", "error_type", "message"),
    [
        pytest.param(
            b'{"type": "ERROR", "object": {"code": 410, "message": "too old"}}', HistoryExpired, "old", id="too old"
        ),
        pytest.param(b'{"type": "ERROR", "object": {}}', ApiUnreachable, "HTTP 500", id="error without a message"),
        pytest.param(b"<html>", KubernetesError, "not from a Kubernetes API server", id="not JSON"),
        pytest.param(b"[]", KubernetesError, "not from a Kubernetes API server", id="not an event"),
    ],
)
def test_watch_yields_events_and_raises_errors_from_the_stream(
    line: bytes, error_type: type[KubernetesError], message: str
) -> None:
    """The API server sends errors in the stream, after status 200. Empty lines keep the connection alive."""
    changes = b'{"type": "ADDED", "object": {"a": 1}}\n\n{"type": "DELETED", "object": {}}\n'
    events = []

    with ScriptedServer(Response(body=changes), Response(body=changes + line + b"\n")) as server:
        with server.api().watch("/x", since="7", seconds=120) as watch:
            events += watch
        with (
            server.api().watch("/x", since="7", seconds=120) as watch,
            pytest.raises(error_type, match=message) as raised,
        ):
            events += watch

    assert events == [WatchEvent("ADDED", {"a": 1}), WatchEvent("DELETED", {})] * 2
    assert type(raised.value) is error_type


def test_threads_share_connections_and_renew_the_token_one_at_a_time(caplog: pytest.LogCaptureFixture) -> None:
    """The credential plug-in may open a browser."""
    caplog.set_level(logging.WARNING)
    renewing = Lock()
    lock_was_free = []

    def renew(configuration: Configuration) -> None:
        lock_was_free.append(renewing.acquire(blocking=False))
        configuration.api_key["BearerToken"] = "Bearer new"
        if lock_was_free[-1]:
            renewing.release()

    with ScriptedServer() as server, ThreadPoolExecutor(16) as pool:
        api = server.api(renew, api_key={"BearerToken": "Bearer old"}, connection_pool_maxsize=1)
        list(pool.map(lambda number: api.get(f"/w/{number}"), range(80)))

    assert len(server.calls) == 80
    assert caplog.records == []
    assert set(lock_was_free) == {True}
    assert server.connections <= 16
    assert {request.headers["authorization"] for request in server.requests} == {"Bearer new"}


def test_unreadable_token_file_is_reported_as_an_unreachable_api() -> None:
    """The client library rereads the file every minute, and raises its own exception if the file is empty."""

    def read_token(_: Configuration) -> None:
        raise ConfigException("Token file exists but empty.")

    with ScriptedServer() as server, pytest.raises(ApiUnreachable, match="Token file exists but empty"):
        server.api(read_token, api_key={"authorization": "Bearer old"}).get("/readyz")


def test_supports_a_path_prefix_or_a_proxy_and_reconnects_after_close() -> None:
    with ScriptedServer() as server:
        for api in (server.api(host=f"{server.url}/k8s/c-1"), server.api(host="http://api.test:80", proxy=server.url)):
            api.get("/w", labelSelector="a=b c")
            api.close()
            api.get("/readyz")

    assert server.calls[::2] == [
        f"GET {prefix}/w?labelSelector=a%3Db%20c" for prefix in ("/k8s/c-1", "http://api.test:80")
    ]
