"""Downloads a blob as a sequence of ranges.

The SDK repeats a range if its connection breaks. Every range after the first is conditional on the first range's ETag,
so a download never mixes two versions of a blob.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterator
from concurrent.futures import Future
from typing import Any

from azure.core import MatchConditions

from etcd_dr.adapters.stores.azure.container import BlobContainer
from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.errors import StoreUnreachable

_CHUNK_BYTES = 1 << 20


class BlobDownload:
    """A download that reads up to `transfer_threads` ranges ahead. `call_timeout` applies unless `is_large` is set."""

    def __init__(self, container: BlobContainer, key: str, *, is_large: bool, version_id: str = "") -> None:
        self._container = container
        self._section = container.section
        self._key = key
        self._stopped = threading.Event()
        self._options: dict[str, Any] = {"decompress": False, "transfer_stopped": self._stopped if is_large else None}
        if version_id:
            self._options["version_id"] = version_id
        with container.blob("read", key) as blob:
            first = blob.download_blob(**self._options)
            self._etag = container.require_file(key, first.properties).etag
            self._first_range = first.read(self._section.block_size_bytes)
        self.size_bytes = first.size
        self._threads = DaemonThreadPool(self._section.transfer_threads)

    def chunks(self) -> Iterator[bytes]:
        for data in self._ranges():
            for start in range(0, len(data), _CHUNK_BYTES):
                yield data[start : start + _CHUNK_BYTES]

    def close(self) -> None:
        self._stopped.set()
        self._threads.shutdown(wait=False, cancel_futures=True)

    def _ranges(self) -> Iterator[bytes]:
        yield self._first_range
        pending: deque[Future[bytes]] = deque()
        for offset in range(len(self._first_range), self.size_bytes, self._section.block_size_bytes):
            pending.append(self._threads.submit(self._read_range, offset))
            if len(pending) == self._section.transfer_threads:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()

    def _read_range(self, offset: int) -> bytes:
        length = min(self._section.block_size_bytes, self.size_bytes - offset)
        with self._container.blob("read", self._key) as blob:
            data: bytes = blob.download_blob(
                offset, length, etag=self._etag, match_condition=MatchConditions.IfNotModified, **self._options
            ).readall()
        if len(data) != length:
            raise StoreUnreachable(
                f"the store returned {len(data)} bytes for a range of {length} bytes",
                subject=self._container.url(self._key),
                next_step="Try again, and check whether a proxy modifies the responses.",
            )
        return data
