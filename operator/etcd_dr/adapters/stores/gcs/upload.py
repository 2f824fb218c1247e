"""Streams an object to a resumable upload, which runs in a background thread.

An upload completes when its input ends, and only `commit` ends the input. An upload that is aborted,
garbage-collected or still open when the process exits therefore never becomes visible. The SDK's `BlobWriter` is not
used, because it commits the partial object when it is garbage-collected.
"""

from __future__ import annotations

import io
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Future

from etcd_dr.concurrency import start_call
from etcd_dr.errors import ObjectExists, StoreError
from etcd_dr.ports.context import Context
from etcd_dr.ports.object_store import StoreEntry


class GcsUploadPipe:
    """Passes data from one thread to another, in parts of a fixed size. It buffers one part."""

    def __init__(self, part_size_bytes: int) -> None:
        self._part_size_bytes = part_size_bytes
        self._changed = threading.Condition()
        self._buffer = io.BytesIO()
        self._position = 0
        self._is_complete = False
        self._is_broken = False

    @property
    def _free_bytes(self) -> int:
        return self._part_size_bytes - self._buffer.tell()

    def write(self, data: memoryview) -> None:
        """Append data, blocking while the buffer is full. If the pipe is broken, the data is discarded."""
        with self._changed:
            while data and not self._is_broken:
                data = data[self._buffer.write(data[: self._free_bytes]) :]
                if not self._free_bytes:
                    self._changed.notify_all()
                    self._changed.wait_for(lambda: self._free_bytes or self._is_broken)

    def read(self, _size: int = -1) -> bytes:
        """Return the next part. Only the last part is shorter than the part size."""
        with self._changed:
            self._changed.wait_for(lambda: not self._free_bytes or self._is_complete or self._is_broken)
            if self._is_broken:
                raise StoreError("the upload was aborted")
            part = self._buffer.getvalue()
            self._buffer = io.BytesIO()
            self._position += len(part)
            self._changed.notify_all()
            return part

    def tell(self) -> int:
        return self._position

    def complete(self) -> None:
        with self._changed:
            self._is_complete = True
            self._changed.notify_all()

    def abort(self) -> None:
        with self._changed:
            self._is_broken = True
            self._buffer = io.BytesIO()
            self._changed.notify_all()


_Send = Callable[[bytes | GcsUploadPipe], StoreEntry]


class GcsUpload:
    """An `Upload` that passes its data to `send`: as bytes if it is smaller than a part, and otherwise as a pipe."""

    def __init__(self, send: _Send, *, url: str, part_size_bytes: int, context: Context) -> None:
        self._send = send
        self._url = url
        self._part_size_bytes = part_size_bytes
        self._context = context
        self._size_bytes = 0
        self._is_open = True
        self._pipe = GcsUploadPipe(part_size_bytes)
        self._result: Future[StoreEntry] | None = None
        weakref.finalize(self, self._pipe.abort)  # stops the thread

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._require_open()
        view = memoryview(data).cast("B")
        self._size_bytes += len(view)
        if self._result is None and self._size_bytes >= self._part_size_bytes:
            pipe = self._pipe  # A reference to `self` in the callback would prevent garbage collection.
            self._result = start_call(self._send, pipe)
            self._result.add_done_callback(lambda _: pipe.abort())
        if self._result is None:
            self._pipe.write(view)
            return
        with self._context.cancellation.on_cancel(self._pipe.abort):
            self._pipe.write(view)
        self._context.raise_if_cancelled()
        # The store can detect a conflict when the upload starts, but callers expect that error from `commit`.
        if self._result.done() and not isinstance(self._result.exception(), ObjectExists):
            self._result.result()

    def commit(self) -> StoreEntry:
        self._require_open()
        self._is_open = False
        self._pipe.complete()
        return self._send(self._pipe.read()) if self._result is None else self._result.result()

    def abort(self) -> None:
        self._is_open = False
        self._pipe.abort()

    def _require_open(self) -> None:
        if not self._is_open:
            raise StoreError("the upload was already committed or aborted", subject=self._url)
