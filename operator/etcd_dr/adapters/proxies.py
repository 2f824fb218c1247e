"""Selection of an HTTP proxy from the HTTP_PROXY, HTTPS_PROXY and NO_PROXY environment variables."""

from __future__ import annotations

from fnmatch import fnmatchcase
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass


def proxy_for(url: str) -> str | None:
    """Return the proxy to use for `url`, or None if the connection should be direct.

    Unlike Python's standard library, this function supports CIDR ranges and wildcards in NO_PROXY, because they are
    common on Kubernetes nodes. Hostnames are never resolved. Raises ValueError if `url` is invalid.
    """
    parts = urlsplit(url)
    proxies = getproxies()
    host = parts.hostname or ""
    port = parts.port
    proxy = proxies.get(parts.scheme)
    no_proxy_entries = proxies.get("no", "").replace(",", " ").split()
    if not proxy or proxy_bypass(parts.netloc.rpartition("@")[2]):
        return None
    if any(matches_no_proxy(host, port, entry=entry) for entry in no_proxy_entries):
        return None
    return proxy if "://" in proxy else f"http://{proxy.removeprefix('//')}"


def matches_no_proxy(host: str, port: int | None, *, entry: str) -> bool:
    """Return whether a NO_PROXY entry matches `host`, which must be lowercase and have no brackets."""
    try:
        return ip_address(host) in ip_network(entry.strip("[]"), strict=False)
    except ValueError:  # the host or the entry is a hostname, or the entry has a port
        name, colon, entry_port = entry.lower().rpartition(":")
        if not colon or not entry_port.isdigit():
            name = entry.lower()
        elif int(entry_port) != port:
            return False
        return fnmatchcase(host, name.strip("[]"))
