"""Parses the address at which the nodes reach the Kubernetes API servers."""

from __future__ import annotations

import re

from etcd_dr.errors import UsageError

API_PORT = 6443
_ENDPOINT = re.compile(r"(?:https://)?(?P<host>[A-Za-z0-9.-]{1,253}|\[[0-9A-Fa-f:.]+\])(?::(?P<port>\d{1,5}))?/?")


def parse_api_endpoint(text: str) -> str:
    """Return the value of `--control-plane-endpoint` as `HOST:PORT`. Raises UsageError."""
    match = _ENDPOINT.fullmatch(text.strip())
    port = int(match["port"] or API_PORT) if match else 0
    if match is None or not 0 < port < 65536:
        raise UsageError(
            "invalid control-plane endpoint",
            subject=f"--control-plane-endpoint {text[:80]}",
            next_step="Specify HOST or HOST:PORT, such as api.example.com:6443. Enclose an IPv6 address in brackets.",
        )
    return f"{match['host'].lower()}:{port}"
