"""Archive storage classes for the mock S3 server."""

from __future__ import annotations

from dataclasses import dataclass, field
from email.utils import formatdate

from real.peers.mock_s3 import MockRequest, MockResponse, s3_error_response


@dataclass
class ArchivedObject:
    """A quirk for a bucket that contains only the object `key`. `headers` are added to its HeadObject response."""

    key: str
    storage_class: str = "GLACIER"
    headers: dict[str, str] = field(default_factory=dict)
    is_readable: bool = False

    def __call__(self, request: MockRequest) -> MockResponse | None:
        if "list-type" in request.query:
            entry = (
                f"<Key>{self.key}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
                f"<StorageClass>{self.storage_class}</StorageClass>"
            )
            return MockResponse(200, f"<ListBucketResult><Contents>{entry}</Contents></ListBucketResult>".encode())
        if request.method == "HEAD":
            headers = {"Last-Modified": formatdate(usegmt=True), "x-amz-storage-class": self.storage_class}
            return MockResponse(200, b"x", headers | self.headers)
        if request.method == "GET" and not self.is_readable:
            return s3_error_response(403, "InvalidObjectState", "The operation is not valid for this storage class")
        return None
