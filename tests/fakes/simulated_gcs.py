"""Cloud Storage's JSON API, with versions, soft delete, retention, lifecycle rules and partly persisted chunks."""

from __future__ import annotations

import base64
import json
import re
import uuid
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any
from urllib.parse import unquote

import crc32c

from fakes.blob_service import Response
from fakes.cloud_objects import ObjectVersion, Query, SimulatedCloud, apply_prefix
from fakes.loopback import Http

CHUNK_MULTIPLE_BYTES = 256 * 1024
_TIME_FORMAT = "%Y-%m-%dT%H:%M:%S.%fZ"


@dataclass
class PendingObject:
    query: Query
    resource: dict[str, Any]
    body: bytearray = field(default_factory=bytearray)


class SimulatedGcs(SimulatedCloud):
    def __init__(self) -> None:
        super().__init__()
        self.rules: list[dict[str, Any]] = []
        self.allows_reading_settings = True
        self.chunk_limits: Iterator[int | None] = iter(())
        """The number of bytes to persist of each of the next chunks. None persists the entire chunk."""
        self.uploads: dict[str, PendingObject] = {}

    def respond(self, http: Http, path: str, query: Query) -> Response:
        if path == "/token":
            return _json({"access_token": "token", "expires_in": 3600})
        if http.command in self.denied_methods:
            return _error(403)
        if "upload_id" in query:
            return _error(499) if http.command == "DELETE" else self._append(http, self.uploads[query["upload_id"]])
        if "uploadType" in query:
            return self._upload(http, path, query)
        if path.endswith("/b/backups"):
            return self._settings() if self.allows_reading_settings else _error(403)
        if path.endswith("/b/backups/o"):
            return self._list(query)
        if path.endswith("/restore"):
            return self._restore(query)
        return self._access(http, unquote(path.partition("/o/")[2]), query)

    def _access(self, http: Http, key: str, query: Query) -> Response:
        version = self.find(key, query.get("generation"))
        if version is None:
            return _error(404)
        if http.command == "DELETE":
            self.delete(key)
            return Response(204, {})
        if not self.allows_downloads:
            return _error(403)
        if query.get("alt") == "media":
            return Response(200, {"X-Goog-Generation": str(version.number)}, version.body)
        return _json(self._resource(version))

    def _settings(self) -> Response:
        settings = {"versioning": {"enabled": self.has_versioning}, "lifecycle": {"rule": self.rules}}
        if self.supports_locks:
            settings["objectRetention"] = {"mode": "Enabled"}
        return _json({"kind": "storage#bucket", "name": "backups", "storageClass": "STANDARD", **settings})

    def _list(self, query: Query) -> Response:
        is_soft_deleted = "softDeleted" in query
        if is_soft_deleted and ("versions" in query or not self.has_soft_delete):
            return _error(400)
        versions = [version for version in self.versions if version.is_soft_deleted == is_soft_deleted]
        if not is_soft_deleted and "versions" not in query:
            versions = [version for version in versions if version.deleted_at is None]
        objects, folders = apply_prefix(versions, query)
        items = list(map(self._resource, objects))
        if fields := re.findall(r"\w+", query.get("fields", "")):
            items = [{name: item[name] for name in fields if name in item} for item in items]
        return _json({"kind": "storage#objects", "items": items, "prefixes": folders})

    def _restore(self, query: Query) -> Response:
        """Create a new generation. The soft-deleted generation remains."""
        [version] = [version for version in self.versions if str(version.number) == query["generation"]]
        if not version.is_soft_deleted:
            return _error(412)
        return self._create(query, {"name": version.key, "metadata": version.metadata}, version.body)

    def _upload(self, http: Http, path: str, query: Query) -> Response:
        if query["uploadType"] == "resumable":
            upload_id = uuid.uuid4().hex
            self.uploads[upload_id] = PendingObject(query, json.loads(http.body))
            return Response(200, {"Location": f"{self.endpoint}{path}?upload_id={upload_id}"})
        *parts, _ = http.body.split(f"\r\n--{http.headers.get_boundary()}".encode())
        resource, body = (part.partition(b"\r\n\r\n")[2] for part in parts)
        return self._create(query, json.loads(resource), body)

    def _append(self, http: Http, upload: PendingObject) -> Response:
        byte_range, _, total = http.headers["Content-Range"].removeprefix("bytes ").partition("/")
        if byte_range != "*":
            repeated_bytes = len(upload.body) - int(byte_range.partition("-")[0])
            if repeated_bytes < 0 or (total == "*" and len(http.body) % CHUNK_MULTIPLE_BYTES):
                return _error(400)
            upload.body += http.body[repeated_bytes : next(self.chunk_limits, None)]
        if total == str(len(upload.body)):
            return self._create(upload.query, upload.resource, bytes(upload.body))
        return Response(308, {"Range": f"bytes=0-{len(upload.body) - 1}"} if upload.body else {})

    def _create(self, query: Query, resource: dict[str, Any], body: bytes) -> Response:
        if query.get("ifGenerationMatch") == "0" and self.find(resource["name"]):
            return _error(412)
        retention = resource.get("retention")
        if retention and not self.supports_locks:
            return _error(400)
        version = self.add(resource["name"], body, resource.get("metadata", {}))
        version.has_hold = resource.get("temporaryHold", False)
        if retention:
            version.locked_until = datetime.fromisoformat(retention["retainUntilTime"])
            version.lock_mode = retention["mode"]
        return _json(self._resource(version))

    def _resource(self, version: ObjectVersion) -> dict[str, Any]:
        resource = {
            "kind": "storage#object",
            "name": version.key,
            "size": str(len(version.body)),
            "generation": str(version.number),
            "crc32c": base64.b64encode(crc32c.crc32c(version.body).to_bytes(4, "big")).decode(),
            "timeCreated": version.created_at.strftime(_TIME_FORMAT),
            "metadata": version.metadata,
            "storageClass": "ARCHIVE" if version.is_archived else "STANDARD",
            "temporaryHold": version.has_hold,
        }
        if version.deleted_at is not None and self.has_versioning:
            resource["timeDeleted"] = version.deleted_at.strftime(_TIME_FORMAT)
        if version.is_soft_deleted:
            resource["softDeleteTime"] = version.deleted_at.strftime(_TIME_FORMAT)
        if version.locked_until is not None:
            resource["retention"] = {"mode": version.lock_mode, "retainUntilTime": version.locked_until.isoformat()}
        return resource


def _json(document: object, status: int = 200) -> Response:
    return Response(status, {"Content-Type": "application/json"}, json.dumps(document).encode())


def _error(status: int) -> Response:
    return _json({"error": {"code": status, "message": "The request failed."}}, status)
