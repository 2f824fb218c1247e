"""Timeout, certificate and proxy handling for botocore's HTTP connections.

botocore has no public hooks for these changes. This is the only module that uses its private attributes, and
tests/unit/adapters/stores/s3/test_botocore_assumptions.py checks each of them.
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

from etcd_dr.adapters.connections import proxy_for
from etcd_dr.config.stores import S3Section


class PatientConnection(http.client.HTTPConnection):
    """Stands between urllib3's connections and the standard library's. `sock` is None before the first byte."""

    silence_seconds: float
    _sending_seconds = 0.0

    def send(self, data: Any) -> None:
        if not isinstance(data, bytes | bytearray | memoryview):
            super().send(data)
            return
        if self.sock is None:
            self.connect()
        self.sock.settimeout(self.silence_seconds)
        begun = time.monotonic()
        left = memoryview(data).cast("B")
        while left:
            waiting = _waiting_bytes(self.sock)
            try:
                left = left[self.sock.send(left) :]
            except TimeoutError:
                if _waiting_bytes(self.sock) == waiting:
                    raise
        self._sending_seconds += time.monotonic() - begun

    def getresponse(self) -> http.client.HTTPResponse:
        self.sock.settimeout(max(self.sock.gettimeout() or 0.0, self._sending_seconds))
        self._sending_seconds = 0.0
        while True:
            waiting = _waiting_bytes(self.sock)
            try:
                return super().getresponse()
            except TimeoutError:  # nothing of an answer was read, so it can be waited for anew
                if _waiting_bytes(self.sock) == waiting:
                    raise


class TrustingConnection:
    """Stands before urllib3's connection over TLS."""

    ssl_context: ssl.SSLContext

    def connect(self) -> None:
        try:
            super().connect()  # type: ignore[misc]  # of the connection that this is mixed into
        except ssl.SSLCertVerificationError:
            self.ssl_context.load_default_certs()  # shared by all connections, so once is enough
            super().connect()  # type: ignore[misc]


def _waiting_bytes(connected: socket.socket) -> int:
    """Return how many bytes the other side has not acknowledged (tcp(7), SIOCOUTQ); 0 where the system does not say."""
    count = bytearray(4)
    try:
        fcntl.ioctl(connected, termios.TIOCOUTQ, count)
    except OSError:
        return 0
    return int.from_bytes(count, sys.byteorder)


def connection_pools(*, silence_seconds: float, trusts_system: bool) -> dict[str, type]:
    """Return, for each scheme, the pool of connections that botocore's session is to use."""

    def pool(kind: type, *connection: type) -> type:
        ours = type("Connection", (*connection, PatientConnection), {"silence_seconds": silence_seconds})
        return type(kind.__name__, (kind,), {"ConnectionCls": ours})

    trusting = (TrustingConnection,) if trusts_system else ()
    return {
        "http": pool(AWSHTTPConnectionPool, AWSHTTPConnection),
        "https": pool(AWSHTTPSConnectionPool, *trusting, AWSHTTPSConnection),
    }


class _EnvironmentProxies(ProxyConfiguration):  # type: ignore[misc]  # botocore carries no types
    """The proxies of this process's environment, as botocore's session asks for them."""

    def proxy_url_for(self, url: str) -> str | None:
        return proxy_for(url)


def configure_transport(client: Any, section: S3Section) -> None:
    """Install this module's connection classes and proxy selection in a new boto3 client."""
    http_session = client._endpoint.http_session  # noqa: SLF001
    # `_verify` is a path if the store configuration, the AWS profile or the environment specifies a CA bundle.
    uses_default_bundle = http_session._verify is True  # noqa: SLF001
    pools = connection_pools(silence_seconds=section.read_timeout.total_seconds(), trusts_system=uses_default_bundle)
    # The pool manager shares this dictionary, so it must be updated in place.
    http_session._pool_classes_by_scheme.update(pools)  # noqa: SLF001
    # The public `Config(proxies=...)` selects a proxy by scheme only, so it cannot apply NO_PROXY to each URL.
    http_session._proxy_config = _EnvironmentProxies()  # noqa: SLF001
