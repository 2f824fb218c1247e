"""The state of a simulated Azure container or Cloud Storage bucket, for the features that the emulators lack."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from itertools import count
from urllib.parse import parse_qsl, urlsplit

from fakes.blob_service import HttpWithHead, Response
from fakes.loopback import Http, listening

Query = dict[str, str]


@dataclass
class ObjectVersion:
    key: str
    body: bytes
    number: int
    metadata: dict[str, str]
    created_at: datetime = field(default_factory=partial(datetime.now, UTC))
    deleted_at: datetime | None = None
    is_soft_deleted: bool = False
    locked_until: datetime | None = None
    lock_mode: str = ""
    has_hold: bool = False
    is_archived: bool = False
    is_rehydrating: bool = False


class SimulatedCloud:
    """One bucket, named `backups`. It accepts any credentials, and rejects the HTTP methods in `denied_methods`."""

    def __init__(self) -> None:
        self.endpoint = ""
        self.versions: list[ObjectVersion] = []
        self.has_versioning = False
        self.has_soft_delete = False
        self.supports_locks = False
        self.denied_methods: set[str] = set()
        self.allows_downloads = True
        """Whether existing objects can be read. A missing object is reported as missing in either case."""
        self._numbers = count(1000)
        self._mutex = threading.Lock()

    def respond(self, http: Http, path: str, query: Query) -> Response:
        raise NotImplementedError

    @contextmanager
    def serve(self) -> Iterator[None]:
        with listening(partial(HttpWithHead, self._handle)) as port:
            self.endpoint = f"http://127.0.0.1:{port}"
            yield

    def find(self, key: str, number: str | None = None) -> ObjectVersion | None:
        """Return the specified version or the live version. Soft-deleted versions cannot be accessed."""
        for version in self.versions:
            is_selected = str(version.number) == number if number else version.deleted_at is None
            if version.key == key and is_selected and not version.is_soft_deleted:
                return version
        return None

    def add(self, key: str, body: bytes, metadata: dict[str, str]) -> ObjectVersion:
        self.delete(key)
        self.versions.append(ObjectVersion(key, body, next(self._numbers), metadata))
        return self.versions[-1]

    def delete(self, key: str) -> None:
        """Delete an object by name."""
        if version := self.find(key):
            version.deleted_at = datetime.now(UTC)
            if not self.has_versioning:
                self.delete_version(version)

    def delete_version(self, version: ObjectVersion) -> None:
        version.is_soft_deleted = True
        if not self.has_soft_delete:
            self.versions.remove(version)

    def _handle(self, http: Http) -> None:
        http.connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        url = urlsplit(http.path)
        with self._mutex:
            status, headers, body = self.respond(http, url.path, dict(parse_qsl(url.query)))
        http.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(body))}.items():
            http.send_header(name, value)
        http.end_headers()
        if http.command != "HEAD":
            http.wfile.write(body)


def apply_prefix(versions: Iterable[ObjectVersion], query: Query) -> tuple[list[ObjectVersion], list[str]]:
    """Return the objects and the folders that a listing's `prefix` and `delimiter` select."""
    prefix = query.get("prefix", "")
    objects = []
    folders = set()
    for version in sorted(versions, key=lambda version: version.key):
        if version.key.startswith(prefix):
            name, slash, _ = version.key.removeprefix(prefix).partition("/")
            if slash and "delimiter" in query:
                folders.add(f"{prefix}{name}/")
            else:
                objects.append(version)
    return objects, sorted(folders)
