"""Streaming uploads. Blocks are staged concurrently, and stay invisible until the block list is committed."""

from __future__ import annotations

import threading
import uuid
from collections import deque
from collections.abc import Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from io import BytesIO
from typing import Any

from azure.core import MatchConditions
from azure.storage.blob import BlobBlock, BlobClient

from etcd_dr.adapters.stores.azure.container import BlobContainer
from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.errors import Cancelled, StoreError
from etcd_dr.ports.object_store import StoreEntry


class BlockUpload:
    """A create-only upload that keeps at most `transfer_threads` + 1 blocks in memory."""

    def __init__(self, container: BlobContainer, key: str) -> None:
        self._container = container
        self._section = container.section
        self._key = key
        self._buffer = BytesIO()
        self._size_bytes = 0
        self._blocks: list[BlobBlock] = []
        self._pending: deque[Future[None]] = deque()
        self._threads = DaemonThreadPool(self._section.transfer_threads)
        self._stopped = threading.Event()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        with self._stop_on_error():
            remaining = memoryview(data).cast("B")
            self._size_bytes += len(remaining)
            while remaining:
                written = self._buffer.write(remaining[: self._section.block_size_bytes - self._buffer.tell()])
                remaining = remaining[written:]
                if self._buffer.tell() == self._section.block_size_bytes:
                    self._flush()

    def commit(self) -> StoreEntry:
        with self._stop_on_error():
            if self._blocks:
                if self._buffer.tell():
                    self._flush()
                self._wait(max_pending=0)
                entry = self._container.create_with(self._key, self._commit_blocks, size_bytes=self._size_bytes)
            else:
                entry = self._container.create(self._key, self._buffer.getvalue(), **self._commit_options())
        self._blocks.clear()
        self._release()
        return entry

    def abort(self) -> None:
        self._release()
        if self._blocks:
            self._blocks.clear()
            with suppress(StoreError, Cancelled):
                self._container.discard_blocks(self._key)

    @contextmanager
    def _stop_on_error(self) -> Iterator[None]:
        if self._stopped.is_set():
            self._container.context.raise_if_cancelled()
            raise StoreError("the upload has already ended", subject=self._container.url(self._key))
        try:
            yield
        except BaseException:
            self._stopped.set()
            raise

    def _flush(self) -> None:
        self._container.context.raise_if_cancelled()
        self._wait(max_pending=self._section.transfer_threads - 1)
        # All writers of a key share its uncommitted blocks. Random IDs prevent their data from being mixed.
        block = BlobBlock(uuid.uuid4().hex)
        self._blocks.append(block)
        self._pending.append(self._threads.submit(self._stage, block, self._buffer.getvalue()))
        self._buffer = BytesIO()
        if len(self._blocks) == 1:  # Report a denied write early, and make the upload visible to `unfinished_uploads`.
            self._wait(max_pending=0)

    def _wait(self, *, max_pending: int) -> None:
        while len(self._pending) > max_pending:
            self._pending.popleft().result()

    def _stage(self, block: BlobBlock, data: bytes) -> None:
        with self._container.blob("write", self._key) as blob:
            blob.stage_block(block.id, data, validate_content=True, transfer_stopped=self._stopped)

    def _commit_blocks(self, blob: BlobClient, metadata: dict[str, str]) -> Mapping[str, Any]:
        return blob.commit_block_list(
            self._blocks, metadata=metadata, match_condition=MatchConditions.IfMissing, **self._commit_options()
        )

    def _commit_options(self) -> dict[str, Any]:
        return {"transfer_stopped": self._stopped, **self._container.lock_options()}

    def _release(self) -> None:
        self._stopped.set()
        self._threads.shutdown(cancel_futures=True)
        self._pending.clear()
        self._buffer = BytesIO()
