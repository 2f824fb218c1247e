"""Streaming multipart uploads of objects whose size is not known in advance.

An object becomes visible only when the upload is committed. If the object is smaller than one part, it is sent in a
single request during the commit. Abandoned uploads remain in the store until they are cleaned up.

A multipart upload always checks for an existing object before it completes, because some stores support If-None-Match
for PutObject but ignore or reject it for CompleteMultipartUpload.

Only the current part and in-flight parts are kept in memory. Up to `upload_threads` parts are sent in parallel, but if
the part size grows, parts are sent one at a time. Buffers are reused, because writing to newly allocated memory causes
a page fault every 4 KiB.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Callable, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from dataclasses import replace
from typing import Any

from etcd_dr.adapters.stores.s3.bucket import (
    WRITE_ID_KEY,
    S3Parameters,
    S3Response,
    checksum_parameters,
    entry_from_head,
)
from etcd_dr.adapters.stores.s3.writes import S3BucketWriter
from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.errors import (
    ObjectExists,
    ObjectLocked,
    StoreDenied,
    StoreError,
    StoreMisconfigured,
    StoreUnreachable,
)
from etcd_dr.ports.object_store import StoreEntry

MAX_PART_BYTES = 5 * 1024**3
MAX_PARTS = 10_000
_INITIAL_SIZE_PARTS = 5_000
_PARTS_PER_DOUBLING = 500
SendPart = Callable[[int, bytearray], S3Parameters]
_ABORT_GRACE_SECONDS = 0.7
"""How long to wait for parts that are still being sent before aborting an upload.

Waiting is useful because a part that arrives after AbortMultipartUpload occupies storage until the next cleanup. The
wait is short, so that an unresponsive store cannot delay shutdown.
"""
_ABORT_ATTEMPTS = 2
_PART_CHECKSUM_FIELD = "ChecksumCRC32C"


def part_size_bytes(number: int, *, first_bytes: int) -> int:
    """Return the size of the part with the given 1-based number.

    S3 allows 10,000 parts of 5 MiB to 5 GiB each. The first 5,000 parts have the configured size, which covers 39 GiB
    at the default of 8 MiB. The size then doubles every 500 parts, for a total of 4 TiB.
    """
    extra_parts = max(0, number - _INITIAL_SIZE_PARTS)
    doublings = -(-extra_parts // _PARTS_PER_DOUBLING)
    return min(first_bytes << doublings, MAX_PART_BYTES)


class PartSender:
    """Uploads parts concurrently within a memory budget.

    This class is not thread-safe. If a part fails, the next call to `submit` or `finish` raises its error.
    """

    def __init__(self, send: SendPart, *, threads: int, budget_bytes: int) -> None:
        self._send = send
        self._budget_bytes = budget_bytes
        self._executor = DaemonThreadPool(threads)
        self._in_flight: dict[Future[S3Parameters], bytearray] = {}
        self._free_buffers: list[bytearray] = []
        self._sent: list[S3Parameters] = []

    def submit(self, number: int, body: bytearray) -> None:
        """Queue a part for upload and take ownership of `body`. Blocks while the memory budget is exhausted."""
        self._collect(timeout=0)
        while self._in_flight and sum(map(len, self._in_flight.values())) + len(body) > self._budget_bytes:
            self._collect(timeout=None)
        self._in_flight[self._executor.submit(self._send, number, body)] = body

    def acquire_buffer(self, size_bytes: int) -> bytearray:
        self._free_buffers = [spare for spare in self._free_buffers if len(spare) == size_bytes]
        return self._free_buffers.pop() if self._free_buffers else bytearray()

    def finish(self) -> list[S3Parameters]:
        while self._in_flight:
            self._collect(timeout=None)
        self._executor.shutdown()
        self._free_buffers.clear()
        return sorted(self._sent, key=lambda part: int(part["PartNumber"]))

    def stop(self, *, grace_seconds: float) -> None:
        self._executor.shutdown(wait=False, cancel_futures=True)
        wait(self._in_flight, timeout=grace_seconds)
        self._in_flight.clear()
        self._free_buffers.clear()

    def _collect(self, *, timeout: float | None) -> None:
        done, _ = wait(self._in_flight, timeout=timeout, return_when=FIRST_COMPLETED)
        for future in done:
            self._free_buffers.append(self._in_flight.pop(future))
            self._sent.append(future.result())


class S3Upload:
    """A streaming upload of one S3 object. This class is not thread-safe."""

    def __init__(self, store: S3BucketWriter, key: str) -> None:
        self._store = store
        self._key = key
        self._buffer = bytearray()
        self._filled_bytes = 0
        self._part_number = 1
        self._size_bytes = 0
        self._sender: PartSender | None = None
        self._upload_id = ""
        self._write_id = ""
        self._is_closed = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._raise_if_closed()
        remaining = memoryview(data).cast("B")
        while remaining:
            part_bytes = part_size_bytes(self._part_number, first_bytes=self._store.section.part_size_bytes)
            start = self._filled_bytes
            if not start and self._sender is not None:
                self._buffer = self._sender.acquire_buffer(part_bytes)
            piece = remaining[: part_bytes - start]
            remaining = remaining[part_bytes - start :]
            self._filled_bytes += len(piece)
            if start < len(self._buffer):
                memoryview(self._buffer)[start : self._filled_bytes] = piece  # the memoryview avoids an extra copy
            else:
                self._buffer += piece
            if self._filled_bytes == part_bytes:
                self._send_buffer()

    def commit(self) -> StoreEntry:
        self._raise_if_closed()
        if self._sender is None:
            entry = self._store.put(self._key, self._buffer, if_absent=True)
        else:
            if self._filled_bytes:
                self._buffer = self._buffer[: self._filled_bytes]
                self._send_buffer()
            entry = self._complete(self._sender.finish())
            self._upload_id = ""
        self._is_closed = True
        self._buffer = bytearray()
        return entry

    def abort(self) -> None:
        self._is_closed = True
        self._buffer = bytearray()
        if self._sender is not None:
            self._sender.stop(grace_seconds=_ABORT_GRACE_SECONDS)
        if self._upload_id:
            with contextlib.suppress(StoreError):
                self._store.call(
                    "abort_multipart_upload",
                    key=self._key,
                    UploadId=self._upload_id,
                    retry_policy=replace(self._store.call_policy, attempts=_ABORT_ATTEMPTS),
                )
            self._upload_id = ""

    def _send_buffer(self) -> None:
        if self._part_number > MAX_PARTS:
            raise StoreError(
                f"the object exceeds the multipart upload limit of {MAX_PARTS} parts",
                subject=self._store.url(self._key),
                next_step="Increase part_size_bytes for this store (for example, part_size_bytes=67108864 in a "
                "store URL).",
            )
        sender = self._sender or self._start_multipart_upload()
        body = self._buffer
        self._buffer = bytearray()
        self._filled_bytes = 0
        self._size_bytes += len(body)
        sender.submit(self._part_number, body)
        self._part_number += 1

    def _start_multipart_upload(self) -> PartSender:
        section = self._store.section
        self._write_id, parameters = self._store.prepare_new_object()

        def create(checksum_algorithm: str) -> S3Response:
            algorithm: S3Parameters = {"ChecksumAlgorithm": "CRC32C"} if checksum_algorithm == "crc32c" else {}
            return self._store.call("create_multipart_upload", key=self._key, **parameters, **algorithm)

        self._upload_id = self._store.checksums.send(create)["UploadId"]
        budget = section.upload_threads * section.part_size_bytes
        self._sender = PartSender(self._send_part, threads=section.upload_threads, budget_bytes=budget)
        return self._sender

    def _send_part(self, number: int, body: bytearray) -> S3Parameters:
        """Upload one part. This method runs in the worker threads."""

        def send(checksum_algorithm: str) -> S3Parameters:
            checksum_fields = checksum_parameters(body, checksum_algorithm)
            response = self._call(
                "upload_part", PartNumber=number, Body=body, **self._store.sse_c_parameters, **checksum_fields
            )
            entry_fields = {name: value for name, value in checksum_fields.items() if name == _PART_CHECKSUM_FIELD}
            return {"PartNumber": number, "ETag": response["ETag"], **entry_fields}

        return self._store.checksums.send(send)

    def _complete(self, parts: Sequence[S3Parameters]) -> StoreEntry:
        condition = self._store.prepare_conditional_write(self._key, is_multipart=True)
        try:
            self._request_completion(parts, condition)
        except StoreError as error:
            if not self._was_completed(parts, error=error):
                if isinstance(error, ObjectLocked):
                    raise self._store.already_exists_error(self._key) from error
                raise
        try:
            entry = entry_from_head(
                self._key, self._store.head_object(self._key, retry_policy=self._store.transfer_policy)
            )
        except StoreDenied:  # write-only credentials cannot verify the size
            return StoreEntry(self._key, self._size_bytes, self._store.now())
        if entry.size_bytes != self._size_bytes:
            raise StoreError(
                f"size mismatch after upload: the store acknowledged {self._size_bytes} bytes, but the object has "
                f"{entry.size_bytes} bytes",
                subject=self._store.url(self._key),
                next_step="The store lost data, or another client replaced the object. Check the store's logs.",
            )
        return entry

    def _request_completion(self, parts: Sequence[S3Parameters], condition: S3Parameters) -> None:
        """Send CompleteMultipartUpload, and retry without optional fields if the store rejects it.

        Google Cloud Storage rejects checksums in the part list, and other stores reject If-None-Match. Raises the first
        error if every variant fails.
        """
        plain_parts = [{name: value for name, value in part.items() if name != _PART_CHECKSUM_FIELD} for part in parts]
        part_lists = [parts, plain_parts] if plain_parts != parts else [parts]
        preconditions = [condition, {}] if condition else [{}]

        first_error: StoreMisconfigured | None = None
        for precondition in preconditions:
            if first_error is not None:
                self._store.raise_if_exists(self._key)
            for part_list in part_lists:
                try:
                    parameters = {**self._store.sse_c_parameters, **precondition}
                    self._call("complete_multipart_upload", MultipartUpload={"Parts": part_list}, **parameters)
                except StoreMisconfigured as error:
                    first_error = first_error or error
                else:
                    return
        raise first_error or AssertionError("no CompleteMultipartUpload request was sent")

    def _was_completed(self, parts: Sequence[S3Parameters], *, error: StoreError) -> bool:
        """Return whether the store completed the upload despite `error`, as can happen if a response is lost.

        This method checks whether the stored object has this upload's write ID in its metadata. If the store does not
        keep metadata, the object's size and ETag are compared with the expected values instead. The expected ETag is
        the MD5 digest of the parts' MD5 digests.
        """
        if (
            not isinstance(error, ObjectExists | ObjectLocked | StoreUnreachable)
            and error.context.get("code") != "NoSuchUpload"
        ):
            return False
        try:
            head = self._store.head_object(self._key, retry_policy=self._store.transfer_policy)
        except StoreError:
            return False
        write_id = head.get("Metadata", {}).get(WRITE_ID_KEY)
        if write_id is not None:
            return bool(write_id == self._write_id)
        etag = str(head.get("ETag", "")).strip('"')
        return int(head["ContentLength"]) == self._size_bytes and etag == _multipart_etag(parts)

    def _call(self, operation: str, **parameters: Any) -> S3Response:
        return self._store.call(
            operation, key=self._key, UploadId=self._upload_id, is_abandoned=lambda: self._is_closed, **parameters
        )

    def _raise_if_closed(self) -> None:
        if self._is_closed:
            raise StoreError(
                "the upload was already completed or aborted",
                subject=self._store.url(self._key),
                next_step="Start a new upload.",
            )


def _multipart_etag(parts: Sequence[S3Parameters]) -> str:
    try:
        digests = b"".join(bytes.fromhex(part["ETag"].strip('"')) for part in parts)
    except ValueError:
        return "the part ETags are not MD5 digests"
    return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(parts)}"
