"""Connections to the Kubernetes API server with one set of credentials.

Requests and WebSockets get their connections from the same urllib3 pool, so they use the same TLS settings and the same
proxy. Proxy settings are interpreted as in kubectl.
"""

from __future__ import annotations

import ipaddress
import socket
from dataclasses import dataclass
from datetime import UTC, datetime
from urllib.parse import unquote

import urllib3
from kubernetes.client import ApiClient, Configuration

from etcd_dr.errors import ConfigError

_POOL_SIZE = 32
"""The minimum size of the connection pool.

By default, the kubernetes library keeps five connections per CPU and discards additional connections with a warning.
"""
_PROXY_SCHEMES = ("http", "https", "socks5", "socks5h", "socks4", "socks4a")


@dataclass(frozen=True, slots=True)
class KubernetesLogin:
    """The server address and credentials. `expires_at` is set if a credential plug-in reported an expiration time."""

    configuration: Configuration
    expires_at: datetime | None = None


class KubernetesTransport:
    """A pool of API server connections that use the same credentials.

    The constructor raises ConfigError if the proxy URL is invalid.
    """

    def __init__(self, login: KubernetesLogin) -> None:
        configuration = login.configuration
        configuration.retries = False  # hidden retries would exceed the caller's timeout
        configuration.keep_alive = True  # NAT gateways drop idle TCP connections without notice
        configuration.connection_pool_maxsize = max(_POOL_SIZE, configuration.connection_pool_maxsize or 0)
        if not configuration.verify_ssl:  # disabled in the kubeconfig; avoid a warning on every request
            urllib3.disable_warnings(urllib3.exceptions.InsecureRequestWarning)
        _configure_proxy(configuration)
        self._host = str(configuration.host)
        self._expires_at = login.expires_at
        self._client = ApiClient(configuration)
        self._manager: urllib3.PoolManager = self._client.rest_client.pool_manager
        self._pool: urllib3.HTTPConnectionPool | None = None

    @property
    def is_expired(self) -> bool:
        return self._expires_at is not None and datetime.now(UTC) >= self._expires_at

    @property
    def pool(self) -> urllib3.HTTPConnectionPool:
        self._pool = pool = self._pool or self._manager.connection_from_url(self._host)
        return pool

    def request_target(self, path: str) -> str:
        address = urllib3.util.parse_url(self._host)
        # An HTTP proxy needs the absolute URL, unless it only tunnels TLS (urllib3, ProxyManager.urlopen).
        if self._manager.proxy is not None and address.scheme == "http":
            return self._host + path
        return (address.path or "").rstrip("/") + path

    def headers(self, method: str, path: str) -> dict[str, str]:
        headers: dict[str, str] = dict(self._client.default_headers)
        self._client.update_params_for_auth(headers, [], ["BearerToken"], path, method, None)
        if self._manager.proxy is not None and self._host.startswith("http:"):
            headers |= self.pool.proxy_headers
        return headers

    def connect(self, *, seconds: float) -> socket.socket:
        """Connect to the API server, complete any proxy and TLS handshakes, and return the socket.

        The caller must close the socket.
        """
        pool = self.pool
        # urllib3 has no public call for this. websocket-client has its own proxy code, which lacks HTTPS proxies.
        connection = pool._new_conn()  # noqa: SLF001
        connection.timeout = seconds
        try:
            if pool.proxy is not None:
                server = urllib3.util.parse_url(self._host)
                port = server.port or (443 if server.scheme == "https" else 80)
                connection.set_tunnel(server.host or "", port, pool.proxy_headers, pool.proxy.scheme or "http")
            connection.connect()
        except BaseException:
            connection.close()
            raise
        connected: socket.socket = connection.sock  # type: ignore[attr-defined]  # missing in urllib3's protocol
        return connected

    def close(self) -> None:
        """Close idle connections. Requests in progress continue, and a later request opens a new pool."""
        self._pool = None
        self._manager.clear()


def is_loopback_server(url: str) -> bool:
    """Return whether the URL points to this machine. kubectl ignores the proxy variables for such a server."""
    host = (urllib3.util.parse_url(url).host or "").strip("[]")
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _configure_proxy(configuration: Configuration) -> None:
    """Translate the proxy URL from Go's conventions (net/http, transport.go) to those of urllib3."""
    url = configuration.proxy
    if not url:
        return
    try:
        proxy = urllib3.util.parse_url(url if "://" in url else f"http://{url}")
    except ValueError:
        proxy = urllib3.util.Url()
    if proxy.scheme not in _PROXY_SCHEMES or not proxy.host:
        raise ConfigError(  # the URL may contain a password, so it is not printed
            "the proxy URL for the Kubernetes API is invalid",
            subject=str(configuration.host),
            next_step="Set proxy-url in the kubeconfig, or HTTPS_PROXY, to an http://, https:// or socks5:// URL.",
        )
    if proxy.scheme == "socks5":  # the proxy resolves the server name, which may be unknown outside its network
        proxy = proxy._replace(scheme="socks5h")
    elif proxy.scheme in ("http", "https") and proxy.auth:
        configuration.proxy_headers = urllib3.make_headers(proxy_basic_auth=unquote(proxy.auth))
    configuration.proxy = proxy.url
