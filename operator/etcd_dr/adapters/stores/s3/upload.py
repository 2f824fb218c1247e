"""Objects of unknown size, sent in parts, of which nothing is visible before the last one has arrived.

- What the probe shows (`ConditionalWrites`) counts for whole objects alone: some stores ignore or refuse the header
  where an upload in parts is completed. So whether its key is taken is always looked up there, and the header is left
  out where it is refused.
- An object smaller than one part is put whole, at commit: nothing is begun at the store for it. Nothing is visible
  before; what was begun and not ended is listed by the store and found by the sweep.
- S3 allows 10,000 parts, 5 MiB to 5 GiB each, and the size of a snapshot is not known when its first byte arrives. So
  the first 5,000 parts have the configured size (8 MiB: 39 GiB, which is beyond any etcd), and then the size doubles
  every 500 parts: 10,000 parts reach 4 TiB.
- Memory is the part that is being filled and, in flight, `upload_threads` parts of the first size or one larger part.
  The buffer of a part that has arrived is filled again: fresh memory costs a page fault for every 4 KiB.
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
"""Sends a part of this number and returns it as CompleteMultipartUpload lists it: PartNumber, ETag, checksum."""
_ABORT_GRACE_SECONDS = 0.7
"""How long parts under way may go on before the upload is aborted: one that arrives later keeps its space until the
sweep (S3, AbortMultipartUpload), but a shutdown must not wait for the timeouts of a dead store."""
_TRIES_AT_AN_ABORT = 2
_CHECKSUM_IN_LISTS = "ChecksumCRC32C"


def part_size_bytes(number: int, *, first_bytes: int) -> int:
    """Return the size of part `number`, counted from 1."""
    beyond = max(0, number - _PARTS_OF_FIRST_SIZE)
    doublings = -(-beyond // _PARTS_PER_DOUBLING)
    return min(first_bytes << doublings, LARGEST_PART_BYTES)


class PartSender:
    """Sends parts concurrently. Belongs to one thread; what a part raised is raised by the next call."""

    def __init__(self, send: SendPart, *, threads: int, budget_bytes: int) -> None:
        self._send = send
        self._budget_bytes = budget_bytes
        self._threads = ThreadPoolExecutor(max_workers=threads, thread_name_prefix="s3-part")
        self._in_flight: dict[Future[Parameters], bytearray] = {}
        self._spare: list[bytearray] = []
        self._sent: list[Parameters] = []

    def submit(self, number: int, body: bytearray) -> None:
        """Send a part; `body` belongs to the sender from now on. Blocks while the budget is used up."""
        self._collect(timeout=0)
        while self._in_flight and sum(map(len, self._in_flight.values())) + len(body) > self._budget_bytes:
            self._collect(timeout=None)
        self._in_flight[self._threads.submit(self._send, number, body)] = body

    def buffer(self, size_bytes: int) -> bytearray:
        """Return a buffer to fill with a part of this size: one whose part has arrived, or else an empty one."""
        self._spare = [spare for spare in self._spare if len(spare) == size_bytes]
        return self._spare.pop() if self._spare else bytearray()

    def finish(self) -> list[Parameters]:
        """Return all parts in order when the last one has arrived."""
        while self._in_flight:
            self._collect(timeout=None)
        self._threads.shutdown()
        self._spare.clear()
        return sorted(self._sent, key=lambda part: int(part["PartNumber"]))

    def stop(self, *, grace_seconds: float) -> None:
        """Give up: what has not begun never does, and what is on its way gets a moment to end."""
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
    """One object of unknown size, sent in parts while it is still being made. Belongs to one thread."""

    def __init__(self, store: S3BucketWriter, key: str) -> None:
        self._store = store
        self._key = key
        self._filling = bytearray()
        self._filled_bytes = 0
        self._number = 1
        self._size_bytes = 0
        self._sender: PartSender | None = None
        self._upload_id = ""
        """The store's name for what was begun there; empty: there is nothing to abort."""
        self._mark = ""
        self._ended = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._need_open()
        left = memoryview(data).cast("B")
        while left:
            part_bytes = part_size_bytes(self._number, first_bytes=self._store.section.part_size_bytes)
            start = self._filled_bytes
            if not start and self._sender is not None:
                self._filling = self._sender.buffer(part_bytes)
            piece = left[: part_bytes - start]
            left = left[part_bytes - start :]
            self._filled_bytes += len(piece)
            if start < len(self._filling):
                memoryview(self._filling)[start : self._filled_bytes] = piece  # a bytearray would copy it twice
            else:
                self._filling += piece
            if self._filled_bytes == part_bytes:
                self._send_filled()

    def commit(self) -> StoreEntry:
        self._need_open()
        if self._sender is None:
            stored = self._store.put(self._key, self._filling, if_absent=True)
        else:
            if self._filled_bytes:
                self._filling = self._filling[: self._filled_bytes]
                self._send_filled()
            stored = self._complete(self._sender.finish())
            self._upload_id = ""
        self._ended = True
        self._filling = bytearray()
        return stored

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
        self._mark, creation = self._store.new_object()

        def create(kind: str) -> BucketAnswer:
            algorithm: Parameters = {"ChecksumAlgorithm": "CRC32C"} if kind == "crc32c" else {}
            return self._store.call("create_multipart_upload", key=self._key, **creation, **algorithm)

        self._upload_id = self._store.checksums.sending(create)["UploadId"]
        budget = section.upload_threads * section.part_size_bytes
        self._sender = PartSender(self._send_part, threads=section.upload_threads, budget_bytes=budget)
        return self._sender

    def _send_part(self, number: int, body: bytearray) -> Parameters:
        """Send one part; called from several threads."""

        def send(kind: str) -> Parameters:
            sent = checksum(body, kind)
            answer = self._call("upload_part", PartNumber=number, Body=body, **self._store.access, **sent)
            listed = {name: value for name, value in sent.items() if name == _CHECKSUM_IN_LISTS}
            return {"PartNumber": number, "ETag": answer["ETag"], **listed}

        return self._store.checksums.sending(send)

    def _complete(self, parts: Sequence[Parameters]) -> StoreEntry:
        """Make the object visible, replacing nothing, and check that the store has all of it."""
        condition = self._store.condition(self._key, in_parts=True)
        try:
            self._ask_to_complete(parts, condition)
        except StoreError as refusal:
            if not self._was_completed(parts, refusal=refusal):
                if isinstance(refusal, ObjectLocked):
                    raise self._store.exists(self._key) from refusal
                raise
        try:
            stored = stored_object(self._key, self._store.facts(self._key, retry_policy=self._store.for_objects))
        except StoreDenied:  # credentials that may write and nothing else are a sensible thing to have
            return StoreEntry(self._key, self._size_bytes, self._store.now())
        if stored.size_bytes != self._size_bytes:
            raise StoreError(
                f"size mismatch after upload: the store acknowledged {self._size_bytes} bytes, but the object has "
                f"{stored.size_bytes} bytes",
                subject=self._store.url(self._key),
                next_step="The store lost data, or another client replaced the object. Check the store's logs.",
            )
        return stored

    def _ask_to_complete(self, parts: Sequence[Parameters], condition: Parameters) -> None:
        """Google Cloud Storage takes checksums with the parts, and refuses a list of parts that repeats them; others
        refuse the condition. Raises the first refusal where leaving them out does not help."""
        plain = [{name: value for name, value in part.items() if name != _CHECKSUM_IN_LISTS} for part in parts]
        refusal: StoreMisconfigured | None = None
        for under in (condition, {}) if condition else ({},):
            if refusal is not None:
                self._store.need_absent(self._key)
            for listed in (parts, plain) if plain != parts else (parts,):
                try:
                    more = {**self._store.access, **under}
                    self._call("complete_multipart_upload", MultipartUpload={"Parts": listed}, **more)
                except StoreMisconfigured as error:
                    refusal = refusal or error
                else:
                    return
        raise refusal or AssertionError("no CompleteMultipartUpload request was sent")

    def _was_completed(self, parts: Sequence[Parameters], *, refusal: StoreError) -> bool:
        """Tell whether the object is ours although completing it was refused: the answer to an earlier try was lost.

        A store that drops metadata is judged by size and ETag, which for parts is the MD5 of their MD5s.
        """
        if (
            not isinstance(refusal, ObjectExists | ObjectLocked | StoreUnreachable)
            and refusal.context.get("code") != "NoSuchUpload"
        ):
            return False
        try:
            found = self._store.facts(self._key, retry_policy=self._store.for_objects)
        except StoreError:
            return False
        mark = found.get("Metadata", {}).get(WRITE_MARK)
        if mark is not None:
            return bool(mark == self._mark)
        etag = str(found.get("ETag", "")).strip('"')
        return int(found["ContentLength"]) == self._size_bytes and etag == _etag_of_parts(parts)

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
