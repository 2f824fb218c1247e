"""Tests the network path to an S3 store: proxies, slow connections and private CAs."""

from __future__ import annotations

import base64
import http.client
import select
import socket
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import certifi
import pytest

from etcd_dr.adapters.stores.s3.connections import IdleTimeoutConnection
from etcd_dr.errors import StoreError, StoreMisconfigured, StoreUnreachable
from fakes.loopback import Serve, closed_port, listening
from real.peers.mock_s3 import MockResponse, MockS3, serve_s3, server_tls
from real.peers.unresponsive_server import unresponsive_port
from real.store_settings import MIB, PART_BYTES, ServedBucket


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> pytest.MonkeyPatch:
    """Remove the proxy and CA variables from the environment."""
    for name in ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE", "SSL_CERT_FILE"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.lower(), raising=False)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "aws-config"))
    return monkeypatch


@pytest.fixture
def read_timeouts(monkeypatch: pytest.MonkeyPatch) -> list[float | None]:
    """Record the socket timeout of each response that is read through the custom connection class."""
    timeouts: list[float | None] = []
    getresponse = IdleTimeoutConnection.getresponse

    def record_timeout(connection: IdleTimeoutConnection) -> http.client.HTTPResponse:
        timeouts.append(connection.sock.gettimeout())
        return getresponse(connection)

    monkeypatch.setattr(IdleTimeoutConnection, "getresponse", record_timeout)
    return timeouts


@pytest.fixture
def proxy(monkeypatch: pytest.MonkeyPatch) -> Iterator[MockS3]:
    """Configure an HTTP proxy that responds to S3 requests itself."""
    server = MockS3()
    with serve_s3(server) as port:
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{port}")
        yield server


@pytest.fixture
def tls_endpoint(bucket: ServedBucket, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[str]:
    """Serve the bucket with a certificate whose CA is only in the system trust store."""
    context, ca_file = server_tls(tmp_path / "tls")
    monkeypatch.setenv("SSL_CERT_FILE", str(ca_file))
    with serve_s3(bucket, tls=context) as port:
        yield f"https://127.0.0.1:{port}"


@pytest.mark.suite("integration")
def test_bypasses_the_proxy_for_a_network_in_no_proxy(
    bucket: ServedBucket, proxy: MockS3, environment: pytest.MonkeyPatch
) -> None:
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


@pytest.mark.suite("integration")
def test_reports_a_rejection_that_arrives_during_the_upload(bucket: ServedBucket) -> None:
    with listening(reject_before_body(b"413 Too Large")) as port, pytest.raises(StoreMisconfigured, match="413"):
        bucket.open(endpoint=f"http://127.0.0.1:{port}").put("v1/a", bytes(3 * PART_BYTES), if_absent=False)


@pytest.mark.suite("integration")
def test_reports_that_the_proxy_requires_authentication(bucket: ServedBucket, environment: pytest.MonkeyPatch) -> None:
    with listening(reject_before_body(b"407 Proxy Authentication Required")) as port:
        environment.setenv("https_proxy", f"http://127.0.0.1:{port}")
        with pytest.raises(StoreMisconfigured) as raised:
            list(bucket.open(endpoint="https://store.test").list("v1/"))

    assert "HTTPS_PROXY" in raised.value.next_step


@pytest.mark.suite("integration")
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
    pools = store._transport._manager_for(None).pool_classes_by_scheme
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


@pytest.mark.suite("integration")
def test_store_that_reads_nothing_is_unreachable(bucket: ServedBucket) -> None:
    """Data that stays in the socket buffers does not count as progress."""
    with unresponsive_port() as port:
        store = bucket.open(endpoint=f"http://127.0.0.1:{port}", read_timeout="200ms", connect_timeout="1h", attempts=1)
        with pytest.raises(StoreUnreachable):
            store.put("v1/data", bytes(3 * PART_BYTES), if_absent=False)


def test_direct_requests_use_idle_timeouts(bucket: ServedBucket, read_timeouts: list[float | None]) -> None:
    bucket.open().call("list_objects_v2")

    assert len(read_timeouts) == 1


def test_proxied_requests_use_idle_timeouts(
    bucket: ServedBucket, proxy: MockS3, read_timeouts: list[float | None]
) -> None:
    bucket.open().call("list_objects_v2")

    assert len(proxy.requests) == 1
    assert len(read_timeouts) == 1


def test_proxy_is_selected_for_each_request(
    bucket: ServedBucket, proxy: MockS3, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = bucket.open()

    store.call("list_objects_v2")
    monkeypatch.setenv("no_proxy", "127.0.0.0/8")
    store.call("list_objects_v2")

    assert len(proxy.requests) == 1
    assert len(bucket.requests) == 1


def test_each_attempt_has_its_own_read_timeout(bucket: ServedBucket, read_timeouts: list[float | None]) -> None:
    bucket.open(read_timeout="60s", call_timeout="21s").call("list_objects_v2")

    assert read_timeouts == [7]  # each attempt gets a third of `call_timeout`


def test_system_trust_store_is_used_without_a_ca_bundle(bucket: ServedBucket, tls_endpoint: str) -> None:
    bucket.open(endpoint=tls_endpoint).call("list_objects_v2")

    assert len(bucket.requests) == 1


def test_configured_ca_bundle_disables_the_system_trust_store(bucket: ServedBucket, tls_endpoint: str) -> None:
    store = bucket.open(endpoint=tls_endpoint, ca_file=certifi.where())

    with pytest.raises(StoreMisconfigured, match="CERTIFICATE_VERIFY_FAILED"):
        store.call("list_objects_v2")


@pytest.mark.parametrize("variable", ["AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE"])
def test_ca_bundle_from_the_environment_disables_the_system_trust_store(
    bucket: ServedBucket, tls_endpoint: str, monkeypatch: pytest.MonkeyPatch, variable: str
) -> None:
    monkeypatch.setenv(variable, certifi.where())
    store = bucket.open(endpoint=tls_endpoint)

    with pytest.raises(StoreMisconfigured, match="CERTIFICATE_VERIFY_FAILED"):
        store.call("list_objects_v2")


def test_ca_bundle_from_the_aws_profile_disables_the_system_trust_store(
    bucket: ServedBucket, tls_endpoint: str, tmp_path: Path
) -> None:
    (tmp_path / "aws-config").write_text(f"[default]\nca_bundle = {certifi.where()}\n")
    store = bucket.open(endpoint=tls_endpoint)

    with pytest.raises(StoreMisconfigured, match="CERTIFICATE_VERIFY_FAILED"):
        store.call("list_objects_v2")


@pytest.mark.parametrize("variable", ["AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE"])
def test_empty_ca_bundle_variable_does_not_disable_verification(
    bucket: ServedBucket, tls_endpoint: str, environment: pytest.MonkeyPatch, variable: str
) -> None:
    environment.delenv("SSL_CERT_FILE")
    environment.setenv(variable, "")
    store = bucket.open(endpoint=tls_endpoint)

    with pytest.raises(StoreMisconfigured, match="CERTIFICATE_VERIFY_FAILED"):
        store.call("list_objects_v2")


def test_renewed_ca_bundle_applies_without_a_restart(bucket: ServedBucket, tmp_path: Path) -> None:
    context, ca = server_tls(tmp_path / "tls")
    bundle = tmp_path / "bundle.pem"
    bundle.write_text(certifi.contents())
    with serve_s3(bucket, tls=context) as port:
        store = bucket.open(endpoint=f"https://127.0.0.1:{port}", ca_file=bundle)
        with pytest.raises(StoreMisconfigured):
            store.call("list_objects_v2")

        bundle.write_text(ca.read_text())
        store.call("list_objects_v2")

    assert len(bucket.requests) == 1


def tunnel_to(endpoint: str) -> Serve:
    """Return a proxy handler that connects every CONNECT request to a local endpoint."""

    def serve(client: socket.socket) -> None:
        with client.makefile("rb") as request:
            while request.readline().strip():
                pass
        with socket.create_connection(("127.0.0.1", urlsplit(endpoint).port)) as server:
            client.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            peers = {client: server, server: client}
            while True:
                source = select.select(peers, [], [])[0][0]
                if not (data := source.recv(65536)):
                    return
                peers[source].sendall(data)

    return serve


def test_tls_connection_works_through_a_proxy(
    bucket: ServedBucket, tls_endpoint: str, environment: pytest.MonkeyPatch
) -> None:
    with listening(tunnel_to(tls_endpoint)) as port, closed_port() as unreachable_port:
        environment.setenv("https_proxy", f"http://127.0.0.1:{port}")
        bucket.open(endpoint=f"https://127.0.0.1:{unreachable_port}").put("v1/a", b"x", if_absent=False)

    assert bucket.objects.keys() == {"v1/a"}


def test_rejects_a_certificate_for_another_host(
    bucket: ServedBucket, tls_endpoint: str, environment: pytest.MonkeyPatch
) -> None:
    with listening(tunnel_to(tls_endpoint)) as port:
        environment.setenv("https_proxy", f"http://127.0.0.1:{port}")
        with pytest.raises(StoreMisconfigured, match="Hostname mismatch"):
            bucket.open(endpoint="https://store.test").call("list_objects_v2")

    assert bucket.requests == []


def test_sends_the_credentials_in_the_proxy_url(bucket: ServedBucket, environment: pytest.MonkeyPatch) -> None:
    environment.setenv("http_proxy", f"http://alice:p%40ss@127.0.0.1:{bucket.port}")

    bucket.open().call("list_objects_v2")

    assert bucket.requests[0].headers["proxy-authorization"] == f"Basic {base64.b64encode(b'alice:p@ss').decode()}"


def test_error_does_not_reveal_the_proxy_password(bucket: ServedBucket, environment: pytest.MonkeyPatch) -> None:
    with closed_port() as port:
        environment.setenv("http_proxy", f"http://alice:hunter2@127.0.0.1:{port}")
        with pytest.raises(StoreUnreachable) as raised:
            bucket.open(attempts=1).call("list_objects_v2")

    assert raised.value.context["error"] == "ProxyConnectionError"
    assert f"http://127.0.0.1:{port}" in raised.value.message
    assert "hunter2" not in raised.value.message


def test_connect_timeout_limits_the_tls_handshake(bucket: ServedBucket) -> None:
    timeouts = {"connect_timeout": "100ms", "read_timeout": "1h", "call_timeout": "3h"}

    with unresponsive_port() as port, pytest.raises(StoreUnreachable):
        bucket.open(endpoint=f"https://127.0.0.1:{port}", attempts=1, **timeouts).call("list_objects_v2")


def test_truncated_listing_is_a_connection_failure(bucket: ServedBucket) -> None:
    """A response that ends after its headers must not look like an empty bucket."""
    headers = b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n"

    with listening(lambda connection: connection.recv(4096) and connection.sendall(headers)) as port:
        store = bucket.open(endpoint=f"http://127.0.0.1:{port}", attempts=1)
        with pytest.raises(StoreUnreachable) as raised:
            list(store.list("v1/"))

    assert raised.value.context["error"] == "ConnectionClosedError"


def test_does_not_follow_a_redirect_with_the_signed_request(bucket: ServedBucket) -> None:
    redirect = MockResponse(308, headers={"Location": f"{bucket.endpoint}/elsewhere"})

    with pytest.raises(StoreError):
        bucket.open(lambda _: redirect, attempts=1).call("list_objects_v2")

    assert [request.path for request in bucket.requests] == ["/backups"]
