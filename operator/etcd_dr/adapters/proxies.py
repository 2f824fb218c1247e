"""Selection of an HTTP proxy from the HTTP_PROXY, HTTPS_PROXY and NO_PROXY environment variables."""

from __future__ import annotations

from fnmatch import fnmatchcase
from ipaddress import ip_address, ip_network
from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass


def proxy_for(url: str) -> str | None:
    """Return the proxy URL that HTTPS_PROXY or HTTP_PROXY sets for `url`, or None for a direct connection.

    Python matches NO_PROXY only by hostname and suffix. Kubernetes nodes also use networks (10.0.0.0/8) and wildcards
    (*.example.com), which this function supports, as curl and Go do. Entries are matched against the full hostname,
    including any bucket name. Hostnames are not resolved to match them against networks.

    Raises ValueError if `url` is invalid.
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
    """Return whether a host matches a NO_PROXY entry.

    `host` must be lowercase and have no brackets. The entry is an IP address, a network or a hostname with wildcards,
    and it may include a port.
    """
    try:
        return ip_address(host) in ip_network(entry.strip("[]"), strict=False)
    except ValueError:  # the host or the entry is a hostname, or the entry has a port
        name, colon, entry_port = entry.lower().rpartition(":")
        if not colon or not entry_port.isdigit():
            name = entry.lower()
        elif int(entry_port) != port:
            return False
        return fnmatchcase(host, name.strip("[]"))
