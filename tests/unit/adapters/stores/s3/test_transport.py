"""Tests the network path to an S3 store: proxies, slow connections and private CAs."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.errors import StoreMisconfigured, StoreUnreachable
from fakes.loopback import Serve, listening
from real.peers.mock_s3 import MockResponse, MockS3, serve_s3, server_tls
from real.peers.unresponsive_server import unresponsive_port
from real.store_settings import MIB, PART_BYTES, ServedBucket


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch) -> pytest.MonkeyPatch:
    """Remove the proxy and CA variables from the environment."""
    for name in ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE", "SSL_CERT_FILE"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.lower(), raising=False)
    return monkeypatch


@pytest.mark.slow
def test_bypasses_the_proxy_for_a_network_in_no_proxy(bucket: ServedBucket, environment: pytest.MonkeyPatch) -> None:
    with serve_s3(proxy := MockS3()) as port:
        environment.setenv("http_proxy", f"http://127.0.0.1:{port}")
        environment.setenv("no_proxy", "127.0.0.0/8,.svc")

        assert [*bucket.open().list("v1/"), *bucket.open(endpoint="http://store.test").list("v1/")] == []

    assert len(bucket.requests) == 1
    assert [request.host for request in proxy.requests] == ["store.test"]


def test_suggests_a_sufficient_body_size_limit_for_the_proxy(bucket: ServedBucket) -> None:
    """Even the smallest part size exceeds the common limit of 1 MB."""
    page = MockResponse(413, b"<html><head><title>413 Request Entity Too Large</title></head></html>")

    with pytest.raises(StoreMisconfigured) as raised:
        bucket.open(lambda _: page).put("v1/a", b"x", if_absent=False)

    assert "client_max_body_size" in raised.value.next_step
    assert "10 MB" in raised.value.next_step


def reject_before_body(status: bytes) -> Serve:
    """Return a handler that responds and disconnects without reading the request body, as a proxy may do."""
    response = b"HTTP/1.1 %s\r\nContent-Length: 0\r\nConnection: close\r\n\r\n" % status
    return lambda connection: connection.recv(4096) and connection.sendall(response)


@pytest.mark.slow
def test_reports_a_rejection_that_arrives_during_the_upload(bucket: ServedBucket) -> None:
    with listening(reject_before_body(b"413 Too Large")) as port, pytest.raises(StoreMisconfigured, match="413"):
        bucket.open(endpoint=f"http://127.0.0.1:{port}").put("v1/a", bytes(3 * PART_BYTES), if_absent=False)


@pytest.mark.slow
def test_reports_that_the_proxy_requires_authentication(bucket: ServedBucket, environment: pytest.MonkeyPatch) -> None:
    with listening(reject_before_body(b"407 Proxy Authentication Required")) as port:
        environment.setenv("https_proxy", f"http://127.0.0.1:{port}")
        with pytest.raises(StoreMisconfigured) as raised:
            list(bucket.open(endpoint="https://store.test").list("v1/"))

    assert "HTTPS_PROXY" in raised.value.next_step


@pytest.mark.slow
def test_trusts_a_private_ca_once_it_is_in_the_system_trust_store(
    bucket: ServedBucket, tmp_path: Path, environment: pytest.MonkeyPatch
) -> None:
    context, ca = server_tls(tmp_path / "tls")
    with serve_s3(bucket, tls=context) as port:
        with pytest.raises(StoreMisconfigured) as raised:
            bucket.open(endpoint=f"https://127.0.0.1:{port}").head("v1/a")
        environment.setenv("SSL_CERT_FILE", str(ca))

        assert list(bucket.open(endpoint=f"https://127.0.0.1:{port}").list("v1/")) == []

    assert "ca_file" in raised.value.next_step
    assert not raised.value.retryable


class SlowSocket(socket.socket):
    """Simulates a slow connection without waiting.

    A call that would block times out immediately. During each timeout, the peer reads a little more data. After the
    peer has read `peer_reads_bytes`, it stops reading, and responds if `peer_responds` is set.
    """

    def __init__(self, *, peer_reads_bytes: int, peer_responds: bool) -> None:
        client, self.peer = socket.socketpair()
        super().__init__(fileno=client.detach())
        self.timeouts: list[float] = []
        self._remaining_bytes = peer_reads_bytes
        self._peer_responds = peer_responds

    def settimeout(self, seconds: Any) -> None:
        self.timeouts.append(seconds)

    def send(self, data: Any, flags: int = 0) -> int:
        return self._call_without_blocking(super().send, data)

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        return self._call_without_blocking(super().recv_into, buffer, nbytes)

    def _call_without_blocking(self, call: Callable[..., int], *arguments: object) -> int:
        with suppress(BlockingIOError):
            return call(*arguments, socket.MSG_DONTWAIT)
        if self._remaining_bytes > 0:
            with suppress(BlockingIOError):
                self._remaining_bytes -= len(self.peer.recv(100_000, socket.MSG_DONTWAIT))
        if self._remaining_bytes <= 0 and self._peer_responds:
            self.peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        raise TimeoutError


READ_TIMEOUT_SECONDS = 7


def upload_one_mib(bucket: ServedBucket, slow_socket: SlowSocket, *, scheme: str) -> int:
    """Send a PUT request with the store's connection class, and return the response status."""
    store = bucket.open(read_timeout=f"{READ_TIMEOUT_SECONDS}s")
    pools = store._client._endpoint.http_session._manager.pool_classes_by_scheme
    connection = pools[scheme].ConnectionCls("127.0.0.1", bucket.port)
    connection.sock = slow_socket
    with slow_socket.peer, closing(connection):
        connection.request("PUT", "/", body=bytes(MIB))
        return connection.getresponse().status


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_slow_upload_does_not_time_out_while_it_makes_progress(bucket: ServedBucket, scheme: str) -> None:
    """The socket blocks while the send buffer is full, and again while the store reads the last buffered bytes."""
    slow_socket = SlowSocket(peer_reads_bytes=MIB + 1, peer_responds=True)

    status = upload_one_mib(bucket, slow_socket, scheme=scheme)

    assert status == 200
    assert READ_TIMEOUT_SECONDS in slow_socket.timeouts
    assert slow_socket.timeouts[-1] > 0, "a buffering proxy needs about as long to forward the body as to receive it"


@pytest.mark.parametrize(
    "peer_reads_bytes",
    [
        pytest.param(MIB // 2, id="store stops reading"),
        pytest.param(MIB + 1, id="store reads everything but does not respond"),
    ],
)
def test_stalled_upload_times_out(bucket: ServedBucket, peer_reads_bytes: int) -> None:
    slow_socket = SlowSocket(peer_reads_bytes=peer_reads_bytes, peer_responds=False)

    with pytest.raises(TimeoutError):
        upload_one_mib(bucket, slow_socket, scheme="http")

    assert READ_TIMEOUT_SECONDS in slow_socket.timeouts


@pytest.mark.slow
def test_store_that_reads_nothing_is_unreachable(bucket: ServedBucket) -> None:
    """Data that stays in the socket buffers does not count as progress."""
    with unresponsive_port() as port:
        store = bucket.open(endpoint=f"http://127.0.0.1:{port}", read_timeout="200ms", connect_timeout="1h", attempts=1)
        with pytest.raises(StoreUnreachable):
            store.put("v1/data", bytes(3 * PART_BYTES), if_absent=False)
