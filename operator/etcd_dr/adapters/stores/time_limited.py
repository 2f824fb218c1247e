"""Adds a timeout to the requests of a directory store.

A system call on a hung NFS mount blocks indefinitely and cannot be interrupted. Each request therefore runs in a daemon
thread, which is abandoned after the timeout and does not delay the exit of the process. While an abandoned request is
still blocked, new requests fail immediately, so that neither waits nor threads accumulate.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextlib import ExitStack, contextmanager, suppress
from itertools import islice
from typing import Any, TypeVar

from etcd_dr.concurrency import start_call
from etcd_dr.errors import StoreUnreachable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.object_store import (
    ObjectStore,
    OnOmitted,
    PresignedUrl,
    StoreEntry,
    StoreGuarantees,
    UnfinishedUpload,
    Upload,
)

_ResultT = TypeVar("_ResultT")

TIMEOUT_SECONDS = 30.0
"""The same as the default `call_timeout` of a bucket."""
_ENTRIES_PER_REQUEST = 200
_CHUNKS_PER_REQUEST = 2


class TimeLimitedObjectStore:
    """Raises StoreUnreachable if a request, or the next part of a listing or download, exceeds the timeout.

    An upload that has started has no timeout, because flushing a large file to a slow disk can take minutes.
    """

    def __init__(self, store: ObjectStore) -> None:
        self.signatures = store.signatures
        self._store = store
        self._abandoned: Future[Any] | None = None

    def url(self, key: str = "") -> str:
        return self._store.url(key)

    def guarantees(self) -> StoreGuarantees:
        return self._call("", self._store.guarantees)

    def advice(self) -> str:
        return self._store.advice()

    def put(self, key: str, body: bytes, *, if_absent: bool) -> StoreEntry:
        return self._call(key, lambda: self._store.put(key, body, if_absent=if_absent))

    def check_writable(self, key: str) -> None:
        self._call(key, lambda: self._store.check_writable(key))

    def check_read_back(self) -> None:
        self._call("", self._store.check_read_back)

    def begin_upload(self, key: str) -> Upload:
        return self._call(key, lambda: self._store.begin_upload(key))

    def get(self, key: str, *, limit_bytes: int) -> bytes:
        return self._call(key, lambda: self._store.get(key, limit_bytes=limit_bytes))

    @contextmanager
    def read(self, key: str) -> Iterator[Iterator[bytes]]:
        stack = ExitStack()
        chunks = self._call(key, lambda: stack.enter_context(self._store.read(key)))

        def read_chunks(_open_file: ExitStack = stack) -> Iterator[bytes]:
            # The reference keeps the file open for an abandoned thread, which must not read from a reused descriptor.
            yield from chunks

        try:
            yield self._iterate(key, read_chunks(), _CHUNKS_PER_REQUEST)
        finally:
            with suppress(StoreUnreachable):  # The file is then closed when it is garbage collected.
                self._call(key, stack.close)

    def head(self, key: str) -> StoreEntry:
        return self._call(key, lambda: self._store.head(key))

    def presign(self, key: str, *, seconds: int) -> PresignedUrl:
        return self._store.presign(key, seconds=seconds)

    def list(self, prefix: str, *, on_omitted: OnOmitted | None = None) -> Iterator[StoreEntry]:
        return self._iterate(prefix, self._store.list(prefix, on_omitted=on_omitted), _ENTRIES_PER_REQUEST)

    def list_folders(self, prefix: str) -> Iterator[str]:
        return self._iterate(prefix, self._store.list_folders(prefix), _ENTRIES_PER_REQUEST)

    def delete(self, key: str) -> None:
        self._call(key, lambda: self._store.delete(key))

    def unfinished_uploads(self, prefix: str) -> Iterator[UnfinishedUpload]:
        return self._iterate(prefix, self._store.unfinished_uploads(prefix), _ENTRIES_PER_REQUEST)

    def abort_unfinished(self, upload: UnfinishedUpload) -> None:
        self._call(upload.key, lambda: self._store.abort_unfinished(upload))

    def close(self) -> None:
        self._store.close()

    def _iterate(self, key: str, items: Iterator[_ResultT], batch_size: int) -> Iterator[_ResultT]:
        """Advance a generator in other threads. Creating the generator must not access the file system."""
        while batch := self._call(key, lambda: tuple(islice(items, batch_size))):
            yield from batch

    def _call(self, key: str, request: Callable[[], _ResultT]) -> _ResultT:
        if self._abandoned is not None and not self._abandoned.done():
            raise self._timeout_error(key)
        future = start_call(request)
        # `future.result(timeout)` would be ambiguous, because the request can raise TimeoutError itself.
        if wait([future], TIMEOUT_SECONDS).not_done:
            self._abandoned = future
            raise self._timeout_error(key)
        return future.result()

    def _timeout_error(self, key: str) -> StoreUnreachable:
        return StoreUnreachable(
            f"the file system did not respond within {TIMEOUT_SECONDS:g} s",
            subject=self.url(key),
            next_step=hint("Check the kernel log for a hung mount or a failing disk:", ShellCommand("dmesg | tail")),
        )
