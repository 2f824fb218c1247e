"""A server on loopback that answers as a bent member would: wrong pages, wrong clock, wrong TLS, one byte a second.

It reads one request after the other from each connection and passes its path to `answer`, which returns the raw bytes
to send, or None to fall silent. With a context it speaks TLS.
"""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from functools import partial

from fakes.loopback import Http, listening

Answer = Callable[[str], bytes | None]


class PageServer(contextlib.ExitStack):
    """`with PageServer(answer) as server:` serves at `server.url` until the block ends."""

    def __init__(self, answer: Answer, *, tls: ssl.SSLContext | None = None) -> None:
        super().__init__()
        self._answer = answer
        self.requests: list[str] = []
        port = self.enter_context(listening(partial(Http, self._serve), tls=tls))
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{port}"

    def _serve(self, request: Http) -> None:
        self.requests.append(request.path)
        request.wfile.write(self._answer(request.path) or b"")


def response(
    body: bytes | str, *, status: int = 200, skew_seconds: float = 0.0, date: str | None = "", headers: str = ""
) -> bytes:
    """Return a response; `skew_seconds` moves its Date, `date` replaces it, None leaves it out."""
    payload = body.encode() if isinstance(body, str) else body
    now = format_datetime(datetime.now(UTC) + timedelta(seconds=skew_seconds), usegmt=True)
    lines = [f"HTTP/1.1 {status} Word", f"Content-Length: {len(payload)}"]
    if date is not None:
        lines.append(f"Date: {date or now}")
    if headers:
        lines.append(headers)
    return "\r\n".join([*lines, "", ""]).encode() + payload
