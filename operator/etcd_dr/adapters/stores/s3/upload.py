"""Streaming multipart uploads of objects whose size is not known in advance.

An object becomes visible only when the upload is committed. An object smaller than one part is sent in a single request
at that point. Abandoned uploads remain in the store until the sweep aborts them.

Some stores support If-None-Match for PutObject, but ignore or reject it for CompleteMultipartUpload. A multipart upload
therefore always checks for an existing object before it completes.

Memory use is the part being filled, plus either `upload_threads` parts of the initial size or one larger part in
flight. Buffers are reused, because new memory causes a page fault every 4 KiB.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Callable, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from dataclasses import replace
from typing import Any

from etcd_dr.adapters.stores.s3.bucket import WRITE_MARK, BucketAnswer, Parameters, checksum, stored_object
from etcd_dr.adapters.stores.s3.writes import S3BucketWriter
from etcd_dr.errors import (
    ObjectExists,
    ObjectLocked,
    StoreDenied,
    StoreError,
    StoreMisconfigured,
    StoreUnreachable,
)
from etcd_dr.ports.object_store import StoreEntry

LARGEST_PART_BYTES = 5 * 1024**3
MAX_PARTS = 10_000
_PARTS_OF_FIRST_SIZE = 5_000
_PARTS_PER_DOUBLING = 500
SendPart = Callable[[int, bytearray], Parameters]
"""A function that uploads a numbered part and returns its entry for the CompleteMultipartUpload request."""
_ABORT_GRACE_SECONDS = 0.7
"""Time to wait for in-flight parts before aborting an upload.

A part that arrives after AbortMultipartUpload uses storage until the next sweep, but an unresponsive store must not
delay shutdown.
"""
_TRIES_AT_AN_ABORT = 2
_CHECKSUM_IN_LISTS = "ChecksumCRC32C"


def part_size_bytes(number: int, *, first_bytes: int) -> int:
    """Return the size of the part with the given 1-based number.

    S3 allows 10,000 parts of 5 MiB to 5 GiB each. The first 5,000 parts have the configured size, which covers 39 GiB
    at the default of 8 MiB. The size then doubles every 500 parts, for a total of 4 TiB.
    """
    extra_parts = max(0, number - _PARTS_OF_FIRST_SIZE)
    doublings = -(-extra_parts // _PARTS_PER_DOUBLING)
    return min(first_bytes << doublings, LARGEST_PART_BYTES)


class PartSender:
    """Uploads parts concurrently within a memory budget.

    This class is not thread-safe. If a part fails, the next call to `submit` or `finish` raises its error.
    """

    def __init__(self, send: SendPart, *, threads: int, budget_bytes: int) -> None:
        self._send = send
        self._budget_bytes = budget_bytes
        self._threads = ThreadPoolExecutor(max_workers=threads, thread_name_prefix="s3-part")
        self._in_flight: dict[Future[Parameters], bytearray] = {}
        self._spare: list[bytearray] = []
        self._sent: list[Parameters] = []

    def submit(self, number: int, body: bytearray) -> None:
        """Queue a part for upload and take ownership of `body`. Blocks while the memory budget is exhausted."""
        self._collect(timeout=0)
        while self._in_flight and sum(map(len, self._in_flight.values())) + len(body) > self._budget_bytes:
            self._collect(timeout=None)
        self._in_flight[self._threads.submit(self._send, number, body)] = body

    def buffer(self, size_bytes: int) -> bytearray:
        """Return a reusable buffer of the given size, or an empty buffer if none is available."""
        self._spare = [spare for spare in self._spare if len(spare) == size_bytes]
        return self._spare.pop() if self._spare else bytearray()

    def finish(self) -> list[Parameters]:
        """Wait for all parts to finish, and return their entries sorted by part number."""
        while self._in_flight:
            self._collect(timeout=None)
        self._threads.shutdown()
        self._spare.clear()
        return sorted(self._sent, key=lambda part: int(part["PartNumber"]))

    def stop(self, *, grace_seconds: float) -> None:
        """Cancel queued parts, and wait up to `grace_seconds` for the parts in flight."""
        self._threads.shutdown(wait=False, cancel_futures=True)
        wait(self._in_flight, timeout=grace_seconds)
        self._in_flight.clear()
        self._spare.clear()

    def _collect(self, *, timeout: float | None) -> None:
        done, _ = wait(self._in_flight, timeout=timeout, return_when=FIRST_COMPLETED)
        for future in done:
            self._spare.append(self._in_flight.pop(future))
            self._sent.append(future.result())


class S3Upload:
    """A streaming upload of one S3 object. This class is not thread-safe."""

    def __init__(self, store: S3BucketWriter, key: str) -> None:
        self._store = store
        self._key = key
        self._filling = bytearray()
        self._filled_bytes = 0
        self._number = 1
        self._size_bytes = 0
        self._sender: PartSender | None = None
        self._upload_id = ""
        """The multipart upload ID, or an empty string if no multipart upload is in progress."""
        self._mark = ""
        self._ended = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._need_open()
        remaining = memoryview(data).cast("B")
        while remaining:
            part_bytes = part_size_bytes(self._number, first_bytes=self._store.section.part_size_bytes)
            start = self._filled_bytes
            if not start and self._sender is not None:
                self._filling = self._sender.buffer(part_bytes)
            piece = remaining[: part_bytes - start]
            remaining = remaining[part_bytes - start :]
            self._filled_bytes += len(piece)
            if start < len(self._filling):
                memoryview(self._filling)[start : self._filled_bytes] = piece  # the memoryview avoids an extra copy
            else:
                self._filling += piece
            if self._filled_bytes == part_bytes:
                self._send_filled()

    def commit(self) -> StoreEntry:
        self._need_open()
        if self._sender is None:
            entry = self._store.put(self._key, self._filling, if_absent=True)
        else:
            if self._filled_bytes:
                self._filling = self._filling[: self._filled_bytes]
                self._send_filled()
            entry = self._complete(self._sender.finish())
            self._upload_id = ""
        self._ended = True
        self._filling = bytearray()
        return entry

    def abort(self) -> None:
        self._ended = True
        self._filling = bytearray()
        if self._sender is not None:
            self._sender.stop(grace_seconds=_ABORT_GRACE_SECONDS)
        if self._upload_id:
            with contextlib.suppress(StoreError):
                self._store.call(
                    "abort_multipart_upload",
                    key=self._key,
                    UploadId=self._upload_id,
                    retry_policy=replace(self._store.for_calls, attempts=_TRIES_AT_AN_ABORT),
                )
            self._upload_id = ""

    def _send_filled(self) -> None:
        if self._number > MAX_PARTS:
            raise StoreError(
                f"the object exceeds the multipart upload limit of {MAX_PARTS} parts",
                subject=self._store.url(self._key),
                next_step="Increase part_size_bytes for this store (for example, part_size_bytes=67108864 in a "
                "store URL).",
            )
        sender = self._sender or self._begin()
        body = self._filling
        self._filling = bytearray()
        self._filled_bytes = 0
        self._size_bytes += len(body)
        sender.submit(self._number, body)
        self._number += 1

    def _begin(self) -> PartSender:
        section = self._store.section
        self._mark, parameters = self._store.new_object()

        def create(kind: str) -> BucketAnswer:
            algorithm: Parameters = {"ChecksumAlgorithm": "CRC32C"} if kind == "crc32c" else {}
            return self._store.call("create_multipart_upload", key=self._key, **parameters, **algorithm)

        self._upload_id = self._store.checksums.sending(create)["UploadId"]
        budget = section.upload_threads * section.part_size_bytes
        self._sender = PartSender(self._send_part, threads=section.upload_threads, budget_bytes=budget)
        return self._sender

    def _send_part(self, number: int, body: bytearray) -> Parameters:
        """Upload one part. This method runs in the worker threads."""

        def send(checksum_algorithm: str) -> Parameters:
            checksum_fields = checksum(body, checksum_algorithm)
            response = self._call("upload_part", PartNumber=number, Body=body, **self._store.access, **checksum_fields)
            entry_fields = {name: value for name, value in checksum_fields.items() if name == _CHECKSUM_IN_LISTS}
            return {"PartNumber": number, "ETag": response["ETag"], **entry_fields}

        return self._store.checksums.sending(send)

    def _complete(self, parts: Sequence[Parameters]) -> StoreEntry:
        """Complete the upload without overwriting an existing object, and verify the stored size."""
        condition = self._store.condition(self._key, in_parts=True)
        try:
            self._ask_to_complete(parts, condition)
        except StoreError as error:
            if not self._was_completed(parts, refusal=error):
                if isinstance(error, ObjectLocked):
                    raise self._store.exists(self._key) from error
                raise
        try:
            entry = stored_object(self._key, self._store.facts(self._key, retry_policy=self._store.for_objects))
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

    def _ask_to_complete(self, parts: Sequence[Parameters], condition: Parameters) -> None:
        """Send CompleteMultipartUpload, and retry without optional fields if the store rejects it.

        Google Cloud Storage rejects checksums in the part list, and other stores reject If-None-Match. Raises the first
        error if every variant fails.
        """
        plain_parts = [{name: value for name, value in part.items() if name != _CHECKSUM_IN_LISTS} for part in parts]
        part_lists = [parts, plain_parts] if plain_parts != parts else [parts]
        preconditions = [condition, {}] if condition else [{}]

        first_error: StoreMisconfigured | None = None
        for precondition in preconditions:
            if first_error is not None:
                self._store.need_absent(self._key)
            for part_list in part_lists:
                try:
                    parameters = {**self._store.access, **precondition}
                    self._call("complete_multipart_upload", MultipartUpload={"Parts": part_list}, **parameters)
                except StoreMisconfigured as error:
                    first_error = first_error or error
                else:
                    return
        raise first_error or AssertionError("no CompleteMultipartUpload request was sent")

    def _was_completed(self, parts: Sequence[Parameters], *, refusal: StoreError) -> bool:
        """Return whether the upload was completed despite the error, which happens if a response is lost.

        The object is identified by its write ID. If the store drops metadata, the size and ETag are compared instead. A
        multipart ETag is the MD5 digest of the parts' MD5 digests.
        """
        if (
            not isinstance(refusal, ObjectExists | ObjectLocked | StoreUnreachable)
            and refusal.context.get("code") != "NoSuchUpload"
        ):
            return False
        try:
            head = self._store.facts(self._key, retry_policy=self._store.for_objects)
        except StoreError:
            return False
        write_id = head.get("Metadata", {}).get(WRITE_MARK)
        if write_id is not None:
            return bool(write_id == self._mark)
        etag = str(head.get("ETag", "")).strip('"')
        return int(head["ContentLength"]) == self._size_bytes and etag == _etag_of_parts(parts)

    def _call(self, operation: str, **parameters: Any) -> BucketAnswer:
        return self._store.call(
            operation, key=self._key, UploadId=self._upload_id, is_over=lambda: self._ended, **parameters
        )

    def _need_open(self) -> None:
        if self._ended:
            raise StoreError(
                "the upload was already completed or aborted",
                subject=self._store.url(self._key),
                next_step="Start a new upload.",
            )


def _etag_of_parts(parts: Sequence[Parameters]) -> str:
    try:
        digests = b"".join(bytes.fromhex(part["ETag"].strip('"')) for part in parts)
    except ValueError:
        return "the part ETags are not MD5 digests"
    return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(parts)}"
