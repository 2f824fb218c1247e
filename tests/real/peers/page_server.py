"""An HTTP server on loopback that simulates a faulty member, such as one with invalid responses or a skewed clock.

The handler receives the path of each request. It returns the raw bytes to send, or None to send no response.
"""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from functools import partial

from fakes.loopback import Http, listening

PageHandler = Callable[[str], bytes | None]


class PageServer(contextlib.ExitStack):
    """A context manager that serves at `url`, with TLS if `tls` is set."""

    def __init__(self, handler: PageHandler, *, tls: ssl.SSLContext | None = None) -> None:
        super().__init__()
        self._handler = handler
        self.requests: list[str] = []
        port = self.enter_context(listening(partial(Http, self._serve), tls=tls))
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{port}"

    def _serve(self, request: Http) -> None:
        self.requests.append(request.path)
        request.wfile.write(self._handler(request.path) or b"")


def raw_response(
    body: bytes | str, *, status: int = 200, skew_seconds: float = 0.0, date: str | None = "", headers: str = ""
) -> bytes:
    """Return a raw HTTP response.

    `skew_seconds` shifts the Date header, `date` replaces it, and `date=None` omits it.
    """
    payload = body.encode() if isinstance(body, str) else body
    now = format_datetime(datetime.now(UTC) + timedelta(seconds=skew_seconds), usegmt=True)
    lines = [f"HTTP/1.1 {status} Word", f"Content-Length: {len(payload)}"]
    if date is not None:
        lines.append(f"Date: {date or now}")
    if headers:
        lines.append(headers)
    return "\r\n".join([*lines, "", ""]).encode() + payload
