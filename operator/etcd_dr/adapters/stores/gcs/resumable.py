"""Sends the chunks of a resumable upload.

The service can persist less than it received, and the client must continue from the `Range` header of each response
("Perform resumable uploads", Cloud Storage documentation). The SDK raises ValueError instead (3.18.2, `_prepare_request`
in `_media/_upload.py`), so it is used only to start the session.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable
from typing import Any

import crc32c

from etcd_dr.adapters.stores.gcs.client import GcsClient, GcsRequestOptions
from etcd_dr.errors import StoreError

_CHUNK_MULTIPLE_BYTES = 256 * 1024
_RESUME_INCOMPLETE = 308


class GcsUploadSession:
    """One resumable upload. Its requests raise the SDK's errors. `url` identifies the object in messages."""

    def __init__(self, client: GcsClient, session_url: str, options: GcsRequestOptions, *, url: str) -> None:
        self._client = client
        self._session_url = session_url
        self._options = options
        self._url = url
        self._persisted_bytes = 0
        self._pending = b""
        self._has_last_part = False
        self._crc32c = 0

    @property
    def checksum(self) -> str:
        return base64.b64encode(self._crc32c.to_bytes(4, "big")).decode()

    def send(self, read: Callable[[int], bytes], *, part_size_bytes: int) -> dict[str, Any]:
        """Upload the parts that `read` returns, up to the first short part, and return the new object's metadata."""
        resource: dict[str, Any] | None = None
        while resource is None:
            if not self._has_last_part and len(self._pending) < _CHUNK_MULTIPLE_BYTES:
                self._append(read(part_size_bytes), part_size_bytes)
            resource = self._options["retry"](self._send_pending)()
        return resource

    def _append(self, part: bytes, part_size_bytes: int) -> None:
        self._has_last_part = len(part) < part_size_bytes
        self._crc32c = crc32c.crc32c(part, self._crc32c)
        self._pending += part

    def _send_pending(self) -> dict[str, Any] | None:
        """Send one chunk, and return the metadata if the upload is complete. A retry can safely repeat the bytes."""
        chunk = self._pending
        if not self._has_last_part:
            chunk = chunk[: len(chunk) - len(chunk) % _CHUNK_MULTIPLE_BYTES]
        start = self._persisted_bytes
        end = start + len(chunk)
        byte_range = f"{start}-{end - 1}" if chunk else "*"
        headers = {"Content-Range": f"bytes {byte_range}/*"}
        if self._has_last_part:
            headers = {"Content-Range": f"bytes {byte_range}/{end}", "X-Goog-Hash": f"crc32c={self.checksum}"}
        response = self._client.session.put(
            self._session_url, data=chunk, headers=headers, timeout=self._options["timeout"]
        )
        if response.status_code != _RESUME_INCOMPLETE:
            if not self._has_last_part:
                raise ValueError("the upload was completed before its last chunk")
            return dict(response.json())

        match = re.fullmatch(r"bytes=0-(\d+)", response.headers.get("Range", ""))
        persisted_bytes = int(match[1]) + 1 if match else 0
        if not start <= persisted_bytes <= end:
            raise StoreError(
                f"cannot continue the upload: the store has {persisted_bytes} bytes, expected {start} to {end}",
                subject=self._url,
                next_step="Run the command again, and check whether a proxy modifies the Range header.",
            )
        if persisted_bytes == start:  # The retry policy adds a delay and a time limit.
            raise ConnectionError(f"the upload makes no progress after {start} bytes")
        self._pending = self._pending[persisted_bytes - start :]
        self._persisted_bytes = persisted_bytes
        return None
