"""Customize the timeouts, certificate checks and proxy selection of botocore's HTTP connections.

botocore has no public hooks for these customizations. This is the only module that uses botocore's private attributes,
and tests/unit/adapters/stores/s3/test_botocore_assumptions.py checks each of those attributes.
"""

from __future__ import annotations

import fcntl
import http.client
import socket
import ssl
import sys
import termios
import time
from typing import Any

from botocore.awsrequest import (
    AWSHTTPConnection,
    AWSHTTPConnectionPool,
    AWSHTTPSConnection,
    AWSHTTPSConnectionPool,
)
from botocore.httpsession import ProxyConfiguration

from etcd_dr.adapters.proxies import proxy_for
from etcd_dr.config.stores.s3 import S3Section


class IdleTimeoutConnection(http.client.HTTPConnection):
    """An HTTP connection that times out if a transfer stalls, but not if it is merely slow.

    By default, urllib3 applies the connect timeout to an entire `sendall` call, so an 8 MiB part would have to be sent
    within five seconds. This class restarts the timeout whenever the kernel accepts data or the send buffer shrinks. On
    a slow link, draining that buffer can take minutes.

    The class must come after urllib3's connection class in the method resolution order.
    """

    idle_timeout_seconds: float
    _sending_seconds = 0.0

    def send(self, data: Any) -> None:
        if not isinstance(data, bytes | bytearray | memoryview):
            super().send(data)
            return
        if self.sock is None:
            self.connect()
        self.sock.settimeout(self.idle_timeout_seconds)
        started_at = time.monotonic()
        remaining = memoryview(data).cast("B")
        while remaining:
            queued_bytes = _unacknowledged_bytes(self.sock)
            try:
                remaining = remaining[self.sock.send(remaining) :]
            except TimeoutError:
                if _unacknowledged_bytes(self.sock) == queued_bytes:
                    raise
        self._sending_seconds += time.monotonic() - started_at

    def getresponse(self) -> http.client.HTTPResponse:
        # A proxy may still be forwarding buffered data, so wait at least as long as it took to send the request.
        self.sock.settimeout(max(self.sock.gettimeout() or 0.0, self._sending_seconds))
        self._sending_seconds = 0.0
        while True:
            queued_bytes = _unacknowledged_bytes(self.sock)
            try:
                return super().getresponse()
            except TimeoutError:  # no response data was consumed, so it is safe to wait again
                if _unacknowledged_bytes(self.sock) == queued_bytes:
                    raise


class SystemTrustMixin:
    """An HTTPS connection mixin that falls back to the system's CA certificates.

    botocore trusts only the certifi bundle. OpenSSL's default certificates, including SSL_CERT_FILE and SSL_CERT_DIR,
    are slow to load, so they are added only after verification fails.
    """

    ssl_context: ssl.SSLContext

    def connect(self) -> None:
        try:
            super().connect()  # type: ignore[misc]  # provided by the connection class
        except ssl.SSLCertVerificationError:
            self.ssl_context.load_default_certs()  # all connections share this context
            super().connect()  # type: ignore[misc]


def _unacknowledged_bytes(sock: socket.socket) -> int:
    """Return the number of unacknowledged bytes in the send buffer, or 0 if unknown. See SIOCOUTQ in tcp(7)."""
    count = bytearray(4)
    try:
        fcntl.ioctl(sock, termios.TIOCOUTQ, count)
    except OSError:
        return 0
    return int.from_bytes(count, sys.byteorder)


def make_pool_classes(*, idle_timeout_seconds: float, trust_system_cas: bool) -> dict[str, type]:

    def make_pool_class(pool_base: type, *connection_bases: type) -> type:
        connection_class = type(
            "Connection", (*connection_bases, IdleTimeoutConnection), {"idle_timeout_seconds": idle_timeout_seconds}
        )
        return type(pool_base.__name__, (pool_base,), {"ConnectionCls": connection_class})

    tls_mixins = (SystemTrustMixin,) if trust_system_cas else ()
    return {
        "http": make_pool_class(AWSHTTPConnectionPool, AWSHTTPConnection),
        "https": make_pool_class(AWSHTTPSConnectionPool, *tls_mixins, AWSHTTPSConnection),
    }


class _EnvironmentProxies(ProxyConfiguration):  # type: ignore[misc]  # botocore has no type annotations
    def proxy_url_for(self, url: str) -> str | None:
        return proxy_for(url)


def configure_transport(client: Any, section: S3Section) -> None:
    http_session = client._endpoint.http_session  # noqa: SLF001
    # `_verify` is a path if the store configuration, the AWS profile or the environment specifies a CA bundle.
    uses_default_bundle = http_session._verify is True  # noqa: SLF001
    pools = make_pool_classes(
        idle_timeout_seconds=section.read_timeout.total_seconds(), trust_system_cas=uses_default_bundle
    )
    # The pool manager shares this dictionary, so it must be updated in place.
    http_session._pool_classes_by_scheme.update(pools)  # noqa: SLF001
    # The public `Config(proxies=...)` selects a proxy by scheme only, so it cannot apply NO_PROXY to each URL.
    http_session._proxy_config = _EnvironmentProxies()  # noqa: SLF001
