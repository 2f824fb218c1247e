"""Streams an object in a single request, and resumes from the same generation if the connection fails.

The SDK's `BlobReader` is not used, because it makes a request for each chunk and buffers the entire chunk.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from etcd_dr.adapters.stores.errors import object_replaced_error
from etcd_dr.adapters.stores.gcs.client import GcsClient, GcsRequestOptions
from etcd_dr.errors import ObjectMissing, StoreUnreachable

_CHUNK_BYTES = 1024 * 1024


class GcsDownload:
    def __init__(self, client: GcsClient, key: str, options: GcsRequestOptions, generation: str | None = None) -> None:
        self._client = client
        self._key = key
        self._options = options
        self._position = 0
        with client.translate_errors(key):
            self._response = options["retry"](self._request)(generation)
            headers = self._response.headers
            self._generation = headers.get("X-Goog-Generation")
            length = headers.get("X-Goog-Stored-Content-Length") or headers.get("Content-Length")
            if not self._generation or not length:
                self.close()
                raise ValueError("the response does not specify the object's generation and size")
            self.size_bytes = int(length)

    def chunks(self) -> Iterator[bytes]:
        while self._position < self.size_bytes:
            try:
                with self._client.translate_errors(self._key):
                    chunk = self._options["retry"](self._read_chunk)()
            except ObjectMissing as error:
                raise object_replaced_error(self._client.url(self._key)) from error
            self._position += len(chunk)
            yield chunk

    def close(self) -> None:
        self._response.close()

    def _request(self, generation: str | None) -> Any:
        headers = {"Accept-Encoding": "gzip"}  # otherwise, the store decompresses objects with that Content-Encoding
        if self._position:
            headers["Range"] = f"bytes={self._position}-"
        return self._client.session.get(
            self._client.media_url(self._key),
            params={"generation": generation},
            headers=headers,
            stream=True,
            timeout=self._options["timeout"],
        )

    def _read_chunk(self) -> bytes:
        if self._response.raw.closed:  # urllib3 closes the response after an error
            self._resume()
        chunk: bytes = self._response.raw.read(_CHUNK_BYTES, decode_content=False)
        if not chunk:
            raise ConnectionError(f"the download ended after {self._position} of {self.size_bytes} bytes")
        return chunk

    def _resume(self) -> None:
        self.close()
        self._response = self._request(self._generation)
        content_range = self._response.headers.get("Content-Range", "bytes 0-")
        if not content_range.startswith(f"bytes {self._position}-"):
            raise StoreUnreachable(
                "the connection was lost, and the store does not support resuming a download",
                subject=self._client.url(self._key),
                next_step="Restart the download.",
            )
