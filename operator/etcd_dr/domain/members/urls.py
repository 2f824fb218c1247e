"""Parsing and comparison of member URLs."""

from __future__ import annotations

import contextlib
from functools import lru_cache
from ipaddress import ip_address
from urllib.parse import urlsplit

_CLIENT_PORT = 2379
HostPort = tuple[str, int | None]


def same_host_port(left: str, right: str) -> bool:
    return url_host_port(left) == url_host_port(right)


@lru_cache(maxsize=1024)  # An assessment compares the same few URLs many times.
def url_host_port(url: str) -> HostPort:
    """Return the normalized host and port of a URL. The port is None if it is missing or invalid.

    A Talos URL (`talos://HOST:50000`) represents the node's etcd member, so it maps to the etcd client port.
    """
    parts = urlsplit(url)
    host = (parts.hostname or "").removesuffix(".")
    if ":" in host:  # Normalize IPv6 addresses, which have several spellings.
        with contextlib.suppress(ValueError):
            host = str(ip_address(host))
    if parts.scheme == "talos":
        return host, _CLIENT_PORT
    try:
        return host, parts.port
    except ValueError:
        return host, None


def is_loopback(url: str) -> bool:
    host = url_host_port(url)[0]
    return host in ("localhost", "::1") or host.startswith("127.")
