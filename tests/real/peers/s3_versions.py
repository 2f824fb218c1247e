"""Object versions and delete markers for the mock S3 server, checked against MinIO in contract/test_versioning.py."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from xml.sax.saxutils import escape

from fakes.clock import START_TIME
from real.peers.mock_s3 import MockRequest, MockResponse, MockS3, s3_error_response

StoredObject = tuple[bytes, Mapping[str, str]]


@dataclass(frozen=True)
class _Version:
    number: int
    content: StoredObject | None
    """The body and the headers, or None for a delete marker."""

    def to_xml(self, key: str, *, is_latest: bool) -> str:
        modified_at = START_TIME + timedelta(seconds=self.number)
        fields = (
            f"<Key>{escape(key)}</Key><VersionId>{self.number}</VersionId>"
            f"<IsLatest>{str(is_latest).lower()}</IsLatest><LastModified>{modified_at.isoformat()}</LastModified>"
        )
        if self.content is None:
            return f"<DeleteMarker>{fields}</DeleteMarker>"
        return f"<Version>{fields}<Size>{len(self.content[0])}</Size></Version>"


class VersionHistory:
    """A request handler that keeps the objects that are overwritten or deleted. It is not thread-safe."""

    def __init__(self, server: MockS3) -> None:
        self._current = server.objects
        self._versions: defaultdict[str, list[_Version]] = defaultdict(list)
        self._numbers = itertools.count(1)

    def __call__(self, request: MockRequest) -> MockResponse | None:
        self._record_writes()
        if "versions" in request.query:
            return self._list(request.query.get("prefix", ""), request.query.get("delimiter"))
        if "versionId" in request.query and request.method == "DELETE":
            return self._delete(request.key, int(request.query["versionId"]))
        if "versionId" in request.query:
            return self._get(request.key, int(request.query["versionId"]))
        if request.method == "DELETE" and "uploadId" not in request.query:
            self._versions[request.key].append(_Version(next(self._numbers), None))
        return None

    def _record_writes(self) -> None:
        """Add a version for each object that the server has stored since the previous request."""
        for key, content in self._current.items():
            versions = self._versions[key]
            if not versions or versions[-1].content is not content:
                versions.append(_Version(next(self._numbers), content))

    def _get(self, key: str, number: int) -> MockResponse:
        for version in self._versions[key]:
            if version.number == number and version.content is not None:
                return MockResponse(200, version.content[0])
        return s3_error_response(404, "NoSuchVersion", "The specified version does not exist.")

    def _delete(self, key: str, number: int) -> MockResponse:
        remaining = [version for version in self._versions[key] if version.number != number]
        self._versions[key] = remaining
        self._current.pop(key, None)
        if remaining and remaining[-1].content is not None:
            self._current[key] = remaining[-1].content
        return MockResponse(204)

    def _list(self, prefix: str, delimiter: str | None) -> MockResponse:
        elements = []
        folders = set()
        for key, versions in sorted(self._versions.items()):
            if not versions or not key.startswith(prefix):
                continue
            name = key.removeprefix(prefix)
            if delimiter and delimiter in name:
                folders.add(prefix + name.partition(delimiter)[0] + delimiter)
            else:
                elements += [version.to_xml(key, is_latest=version is versions[-1]) for version in reversed(versions)]
        elements += [f"<CommonPrefixes><Prefix>{escape(name)}</Prefix></CommonPrefixes>" for name in sorted(folders)]
        return MockResponse(200, f"<ListVersionsResult>{''.join(elements)}</ListVersionsResult>".encode())
