"""A Blob service with versions, soft delete, immutability and the archive tier.

It follows "Soft delete for blobs" and "Version-level WORM policies" on Microsoft Learn. In particular, a previous
version has no time of deletion, and Undelete Blob does not make a version current.
"""

from __future__ import annotations

import re
from datetime import datetime
from email.utils import format_datetime, parsedate_to_datetime
from urllib.parse import unquote
from xml.sax.saxutils import escape

from fakes.blob_service import Response, failure, listing, success
from fakes.cloud_objects import ObjectVersion, Query, SimulatedCloud, apply_prefix
from fakes.loopback import Http

_UNTIL_HEADER = "x-ms-immutability-policy-until-date"
_REHYDRATING = "rehydrate-pending-to-hot"


class SimulatedAzure(SimulatedCloud):
    def __init__(self) -> None:
        super().__init__()
        self.account_locks_until: datetime | None = None
        """The expiry time that new blobs inherit from a default policy of the account."""
        self._blocks: dict[str, bytes] = {}

    def respond(self, http: Http, path: str, query: Query) -> Response:
        if http.command in self.denied_methods:
            return failure(403, "AuthorizationPermissionMismatch")
        if query.get("comp") == "list":
            return self._list(query)
        if query.get("restype") == "container":
            return success(headers={"x-ms-immutable-storage-with-versioning-enabled": str(self.supports_locks).lower()})
        key = unquote(path.removeprefix("/backups/"))
        if http.command == "PUT":
            return self._undelete(key) if query.get("comp") == "undelete" else self._write(http, key, query)
        version = self.find(key, query.get("versionid"))
        if version is None:
            return failure(404, "BlobNotFound")
        if http.command == "DELETE":
            self.delete(key)
            return success(202)
        return _read(http, version) if self.allows_downloads else failure(403, "AuthorizationPermissionMismatch")

    def _write(self, http: Http, key: str, query: Query) -> Response:
        if query.get("comp") == "block":
            self._blocks[query["blockid"]] = http.body
            return success(201)
        if http.headers["If-None-Match"] == "*" and self.find(key):
            return failure(409, "BlobAlreadyExists")
        until = http.headers[_UNTIL_HEADER]
        has_hold = http.headers["x-ms-legal-hold"] == "true"
        if (until or has_hold) and not self.supports_locks:
            return failure(400, "InvalidHeaderValue")
        body = http.body
        if query.get("comp") == "blocklist":
            body = b"".join(self._blocks.pop(name) for name in re.findall(r"<Latest>([^<]+)", body.decode()))
        metadata = {name: value for name, value in http.headers.items() if name.startswith("x-ms-meta-")}
        version = self.add(key, body, metadata)
        version.locked_until = parsedate_to_datetime(until) if until else self.account_locks_until
        version.lock_mode = http.headers.get("x-ms-immutability-policy-mode", "")
        version.has_hold = has_hold
        return success(201, _properties(version))

    def _undelete(self, key: str) -> Response:
        versions = [version for version in self.versions if version.key == key]
        for version in versions:
            version.is_soft_deleted = False
        if not self.has_versioning:
            versions[-1].deleted_at = None
        return success()

    def _list(self, query: Query) -> Response:
        include = query.get("include", "").split(",")
        versions = self.versions
        if not self.has_versioning:  # Overwritten data becomes a blob snapshot, which is not listed.
            versions = list({version.key: version for version in versions}.values())
        elif "versions" not in include:
            versions = [version for version in versions if version.deleted_at is None]
        if "deleted" not in include:
            versions = [version for version in versions if not version.is_soft_deleted]
        objects, folders = apply_prefix(versions, query)
        prefixes = [f"<BlobPrefix>{_elements({'Name': name})}</BlobPrefix>" for name in folders]
        return listing("".join([*map(self._entry, objects), *prefixes]))

    def _entry(self, version: ObjectVersion) -> str:
        identity = {"Name": version.key}
        properties = {
            "Last-Modified": format_datetime(version.created_at, usegmt=True),
            "Content-Length": str(len(version.body)),
            "BlobType": "BlockBlob",
            "AccessTier": "Archive" if version.is_archived else "Hot",
        }
        if self.has_versioning:
            identity["VersionId"] = str(version.number)
            if version.deleted_at is None:
                identity["IsCurrentVersion"] = "true"
        if version.is_soft_deleted:
            identity["Deleted"] = "true"
            properties["DeletedTime"] = format_datetime(version.deleted_at, usegmt=True)
        if version.is_rehydrating:
            properties["ArchiveStatus"] = _REHYDRATING
        return f"<Blob>{_elements(identity)}<Properties>{_elements(properties)}</Properties></Blob>"


def _elements(values: dict[str, str]) -> str:
    return "".join(f"<{name}>{escape(value)}</{name}>" for name, value in values.items())


def _properties(version: ObjectVersion) -> dict[str, str]:
    headers = success().headers | version.metadata
    headers["ETag"] = f'"{version.number}"'
    headers["Last-Modified"] = format_datetime(version.created_at, usegmt=True)
    headers["x-ms-access-tier"] = "Archive" if version.is_archived else "Hot"
    headers["x-ms-legal-hold"] = str(version.has_hold).lower()
    if version.locked_until is not None:
        headers[_UNTIL_HEADER] = format_datetime(version.locked_until, usegmt=True)
    if version.is_rehydrating:
        headers["x-ms-archive-status"] = _REHYDRATING
    return headers


def _read(http: Http, version: ObjectVersion) -> Response:
    if http.command == "GET" and version.is_archived:
        return failure(409, "BlobArchived")
    if "x-ms-range" not in http.headers:
        return Response(200, _properties(version), version.body)
    first, last = map(int, http.headers["x-ms-range"].removeprefix("bytes=").split("-"))
    body = version.body[first : last + 1]
    if not body:
        return failure(416, "InvalidRange")
    content_range = f"bytes {first}-{first + len(body) - 1}/{len(version.body)}"
    return Response(206, _properties(version) | {"Content-Range": content_range}, body)
