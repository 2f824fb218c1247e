"""A scripted Blob service on loopback, for responses that Azurite cannot produce."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from email.message import Message
from functools import partial
from typing import NamedTuple

from fakes.loopback import Http, listening

MODIFIED = "Tue, 01 Sep 2026 08:00:00 GMT"
BLOB_HEADERS = {"x-ms-request-id": "1", "ETag": '"1"', "Last-Modified": MODIFIED, "x-ms-blob-type": "BlockBlob"}


class Response(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes = b""


class Request(NamedTuple):
    method: str
    path: str
    headers: Message
    body: bytes


def success(status: int = 200, headers: dict[str, str] | None = None) -> Response:
    return Response(status, BLOB_HEADERS | (headers or {}))


def xml(body: str) -> Response:
    return Response(200, BLOB_HEADERS | {"Content-Type": "application/xml"}, body.encode())


def listing(entries: str = "", *, next_marker: str = "") -> Response:
    content = f"<Blobs>{entries}</Blobs><NextMarker>{next_marker}</NextMarker>"
    return xml(f"<EnumerationResults>{content}</EnumerationResults>")


def failure(status: int, code: str) -> Response:
    response = xml(f"<Error><Code>{code}</Code><Message>The request failed.</Message></Error>")
    return Response(status, response.headers | {"x-ms-error-code": code}, response.body)


class HttpWithHead(Http):
    do_HEAD = Http.do_GET  # noqa: N815 - The name is defined by http.server.


@dataclass
class BlobService:
    """Sends `responses` in order, and repeats the last response."""

    endpoint: str = ""
    responses: list[Response] = field(default_factory=lambda: [success()])
    requests: list[Request] = field(default_factory=list)

    def respond(self, http: Http) -> None:
        self.requests.append(Request(http.command, http.path, http.headers, http.body))
        status, headers, body = self.responses.pop(0) if len(self.responses) > 1 else self.responses[0]
        http.reply(status, headers, b"" if http.command == "HEAD" else body)


@contextmanager
def serve_blobs(tls: ssl.SSLContext | None = None) -> Iterator[BlobService]:
    service = BlobService()
    with listening(partial(HttpWithHead, service.respond), tls=tls) as port:
        service.endpoint = f"{'https' if tls else 'http'}://127.0.0.1:{port}"
        yield service
