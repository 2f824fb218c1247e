"""What stands between here and the store: proxies, slow lines, and authorities that only this machine knows."""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import closing, nullcontext, suppress
from pathlib import Path
from typing import Any

import pytest

from etcd_dr.errors import StoreMisconfigured, StoreUnreachable
from fakes.loopback import Serve, listening
from real.peers.particular_s3 import Answer, ParticularS3, server_tls, serving
from real.peers.silent_server import silent_port
from real.store_settings import MIB, PART_BYTES, ServedBucket


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch) -> pytest.MonkeyPatch:
    """An environment that says nothing of proxies or authorities."""
    for name in ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE", "SSL_CERT_FILE"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.lower(), raising=False)
    return monkeypatch


@pytest.mark.slow
def test_store_in_a_network_of_no_proxy_is_asked_directly(
    bucket: ServedBucket, environment: pytest.MonkeyPatch
) -> None:
    with serving(proxy := ParticularS3()) as port:
        environment.setenv("http_proxy", f"http://127.0.0.1:{port}")
        environment.setenv("no_proxy", "127.0.0.0/8,.svc")

        assert [*bucket.open().list("v1/"), *bucket.open(endpoint="http://store.test").list("v1/")] == []

    assert len(bucket.requests) == 1
    assert [asked.host for asked in proxy.requests] == ["store.test"]


def test_limit_of_a_proxy_is_named_with_a_size_that_is_enough(bucket: ServedBucket) -> None:
    """Smaller parts would not help against the usual limit of 1 MB."""
    page = Answer(413, b"<html><head><title>413 Request Entity Too Large</title></head></html>")

    with pytest.raises(StoreMisconfigured) as raised:
        bucket.open(lambda _: page).put("v1/a", b"x", if_absent=False)

    assert all(words in raised.value.next_step for words in ("client_max_body_size", "10 MB"))


def refusing_early(status: bytes) -> Serve:
    """Answer when the headers are read, and close without the body: a proxy need not read what it does not pass on."""
    answer = b"HTTP/1.1 %s\r\nContent-Length: 0\r\nConnection: close\r\n\r\n" % status
    return lambda connection: connection.recv(4096) and connection.sendall(answer)


@pytest.mark.slow
def test_refusal_before_the_last_byte_is_heard(bucket: ServedBucket) -> None:
    with listening(refusing_early(b"413 Too Large")) as port, pytest.raises(StoreMisconfigured, match="413"):
        bucket.open(endpoint=f"http://127.0.0.1:{port}").put("v1/a", bytes(3 * PART_BYTES), if_absent=False)


@pytest.mark.slow
def test_proxy_that_wants_a_password_is_named_at_once(bucket: ServedBucket, environment: pytest.MonkeyPatch) -> None:
    with listening(refusing_early(b"407 Proxy Authentication Required")) as port:
        environment.setenv("https_proxy", f"http://127.0.0.1:{port}")
        with pytest.raises(StoreMisconfigured) as raised:
            list(bucket.open(endpoint="https://store.test").list("v1/"))

    assert "HTTPS_PROXY" in raised.value.next_step


@pytest.mark.slow
def test_machines_authorities_are_trusted(
    bucket: ServedBucket, tmp_path: Path, environment: pytest.MonkeyPatch
) -> None:
    """A private CA that was installed for everyone needs no setting; one that was not is refused with the setting."""
    context, ca = server_tls(tmp_path / "tls")
    with serving(bucket, tls=context) as port:
        with pytest.raises(StoreMisconfigured) as raised:
            bucket.open(endpoint=f"https://127.0.0.1:{port}").head("v1/a")
        environment.setenv("SSL_CERT_FILE", str(ca))

        assert list(bucket.open(endpoint=f"https://127.0.0.1:{port}").list("v1/")) == []

    assert "ca_file" in raised.value.next_step
    assert not raised.value.retryable


class SlowLine(socket.socket):
    """A socket that never waits: where it would, its time is up at once, and the store has read a piece meanwhile."""

    def __init__(self, *, reads_bytes: int, answers: bool) -> None:
        near, self.store = socket.socketpair()
        super().__init__(fileno=near.detach())
        self.timeouts: list[float] = []
        self._left, self._answers = reads_bytes, answers

    def settimeout(self, seconds: Any) -> None:
        self.timeouts.append(seconds)

    def send(self, data: Any, flags: int = 0) -> int:
        return self._at_once(super().send, data)

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        return self._at_once(super().recv_into, buffer, nbytes)

    def _at_once(self, call: Callable[..., int], *arguments: object) -> int:
        with suppress(BlockingIOError):
            return call(*arguments, socket.MSG_DONTWAIT)
        with suppress(BlockingIOError):
            self._left -= len(self.store.recv(100_000, socket.MSG_DONTWAIT)) if self._left > 0 else 0
        if self._left <= 0 and self._answers:
            self.store.send(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        raise TimeoutError


@pytest.mark.parametrize(
    ("scheme", "reads_bytes", "answers"),
    [
        pytest.param("http", MIB + 1, True, id="the store reads slowly"),
        pytest.param("https", MIB + 1, True, id="the same with TLS"),
        pytest.param("http", MIB // 2, False, id="it stops reading"),
        pytest.param("http", MIB + 1, False, id="it has read all and says nothing"),
    ],
)
def test_only_what_stands_still_is_ended(bucket: ServedBucket, scheme: str, reads_bytes: int, answers: bool) -> None:
    """First the kernel takes no more, then it has everything and the store is still reading."""
    pools = bucket.open(read_timeout="7s")._client._endpoint.http_session._manager.pool_classes_by_scheme
    connection = pools[scheme].ConnectionCls("127.0.0.1", bucket.port)
    connection.sock = line = SlowLine(reads_bytes=reads_bytes, answers=answers)

    with line.store, closing(connection), nullcontext() if answers else pytest.raises(TimeoutError):
        connection.request("PUT", "/", body=bytes(MIB))
        assert connection.getresponse().status == 200
        assert line.timeouts[-1] > 0, "a proxy holds the last bytes for about as long as it took to send them"

    assert 7 in line.timeouts


@pytest.mark.slow
def test_store_that_reads_nothing_is_unreachable(bucket: ServedBucket) -> None:
    """Bytes that only lie in the buffers on the way are no movement."""
    with silent_port() as port:
        store = bucket.open(endpoint=f"http://127.0.0.1:{port}", read_timeout="200ms", connect_timeout="1h", attempts=1)
        with pytest.raises(StoreUnreachable):
            store.put("v1/data", bytes(3 * PART_BYTES), if_absent=False)
