"""Distinguishes the failures of a proxy from those of the store behind it, with one rule for all bucket adapters.

A transport that uses a proxy raises ProxyFailure, so that the SDK never interprets the proxy's response. For example,
a 403 from the proxy says nothing about the bucket's permissions.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from http import HTTPStatus
from urllib.parse import urlsplit

from urllib3.exceptions import ProxyError

from etcd_dr.adapters.network_errors import wrapped_errors
from etcd_dr.errors import StoreError, StoreMisconfigured, StoreUnreachable
from etcd_dr.hints import hint

_STORE_HEADER_PREFIXES = ("x-amz", "x-ms-", "x-goog-", "x-guploader-")
_STORE_ERROR_BODY = re.compile(rb'<Error[\s>]|"error"\s*:\s*\{')
_HTML_BODY = re.compile(rb"\s*<(!doctype html|html)", re.IGNORECASE)
_TRANSIENT_STATUSES = frozenset({408, 429, 500, 502, 503, 504})
_PROXY_STATUSES = frozenset({302, 403, 407, 502, 503, 504, 511})
_TUNNEL_FAILURE = re.compile(r"Tunnel connection failed: (\d+)")  # http.client reports the status only as text.


class ProxyFailure(OSError):
    """A request did not get past the proxy. `status` is the proxy's HTTP status, or None if it did not respond."""

    def __init__(self, problem: str, *, proxy: str, url: str, status: int | None) -> None:
        scheme, _, address = proxy.partition("://")
        self.proxy = f"{scheme}://{address.rpartition('@')[2].rstrip('/')}"
        self.status = status
        target = urlsplit(url)
        self.host = target.hostname or ""
        self.variable = f"{target.scheme}_proxy"
        super().__init__(f"the request to {self.host} failed at the proxy {self.proxy}: {problem}")

    @property
    def is_transient(self) -> bool:
        return self.status is None or self.status in _TRANSIENT_STATUSES

    def to_store_error(self, subject: str) -> StoreError:
        error_type = StoreUnreachable if self.is_transient else StoreMisconfigured
        next_step = hint(
            f"The proxy is set by {self.variable} or {self.variable.upper()}. If this machine can reach {self.host} "
            "directly, add that host to no_proxy and NO_PROXY. Otherwise, check that the proxy allows and can reach "
            "the host.",
            "To log in to the proxy, set the variable to a URL such as http://USER:PASSWORD@proxy:3128."
            if self.status == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED
            else None,
        )
        context = {"proxy": self.proxy, "proxy_status": self.status}
        return error_type(str(self), subject=subject, next_step=next_step, context=context)


def check_proxy_response(
    status: int, headers: Mapping[str, str], read_body: Callable[[], bytes], *, proxy: str, url: str
) -> ProxyFailure | None:
    """Return the failure if a response is not from the store. `read_body` is called only for an error status."""
    headers = {name.lower(): value for name, value in headers.items()}
    if any(name.startswith(_STORE_HEADER_PREFIXES) for name in headers):
        return None
    if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:  # This limit is usually that of the store's own ingress.
        return None
    content_type = headers.get("content-type", "").lower()
    body = read_body() if status >= HTTPStatus.MULTIPLE_CHOICES else b""
    # The response to a HEAD request has no body, so an error of a store without its own headers is hard to recognize.
    if _STORE_ERROR_BODY.search(body) or (not body and ("/xml" in content_type or status == HTTPStatus.NOT_FOUND)):
        return None
    is_page = "html" in content_type or bool(_HTML_BODY.match(body))
    # In a TLS tunnel, only a proxy that intercepts the connection can respond, and it does so with a page.
    if not is_page and (url.startswith("https:") or status not in _PROXY_STATUSES):
        return None
    problem = f"the response is not from the store (HTTP {status}{', an HTML page' if is_page else ''})"
    return ProxyFailure(problem, proxy=proxy, url=url, status=status)


def check_proxy_error(error: BaseException, *, proxy: str, url: str) -> ProxyFailure | None:
    """Return the failure if an error means that the proxy is unreachable or refused to open a tunnel."""
    causes = list(wrapped_errors(error))
    for cause in causes:
        if match := _TUNNEL_FAILURE.search(str(cause)):
            problem = f"the proxy refused the CONNECT request (HTTP {match[1]})"
            return ProxyFailure(problem, proxy=proxy, url=url, status=int(match[1]))
    if not any(isinstance(cause, ProxyError) for cause in causes):
        return None
    reason = getattr(causes[-1], "strerror", None) or type(causes[-1]).__name__
    return ProxyFailure(f"the connection to the proxy failed ({reason})", proxy=proxy, url=url, status=None)


def find_proxy_failure(error: BaseException) -> ProxyFailure | None:
    """Return the ProxyFailure that an SDK has wrapped in `error`, if any."""
    return next((cause for cause in wrapped_errors(error) if isinstance(cause, ProxyFailure)), None)
