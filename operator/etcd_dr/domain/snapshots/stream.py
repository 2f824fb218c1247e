"""Validates a snapshot stream while it is being received."""

from __future__ import annotations

import hashlib
import struct
from dataclasses import dataclass

from etcd_dr.domain.digest import Digest
from etcd_dr.errors import StreamBroken
from etcd_dr.hints import ShellCommand, hint

TRAILER_BYTES = 32
META_MAGIC = 0xED0CDAED
PAGE_SIZES = tuple(512 << shift for shift in range(8))
_META = struct.Struct("<16xIII")  # The page header, magic, version and page size (bbolt's page.go and db.go).
_MIN_PAGES = 4  # Two meta pages, a freelist and a leaf (`init` in bbolt's db.go).
_MAX_EMPTY_MESSAGES = 100


@dataclass(frozen=True, slots=True)
class CheckedStream:
    """The size and digests of a complete, valid stream. `plain_digest` covers both the data and the trailer."""

    trailer: bytes
    data_bytes: int
    plain_digest: Digest
    trailer_digest: Digest

    @property
    def file_bytes(self) -> int:
        return self.data_bytes + len(self.trailer)


class StreamCheck:
    """Validates one snapshot stream. `subject` identifies the member in error messages.

    Call `admit` for each message, and feed its output to `digest` in order. Blocks can be any size. Then call `finish`.
    """

    def __init__(self, *, subject: str) -> None:
        self._subject = subject
        self._announced: int | None = None
        self._is_first = True
        self._admitted = 0
        self._empty_messages = 0
        self._tail = b""
        self._sha256 = hashlib.sha256()
        self._digested = 0
        self._page_size = PAGE_SIZES[0]

    def admit(self, blob: bytes, remaining_bytes: int | None) -> bytes:
        """Validate a message and return its data, buffering any bytes that may be part of the trailing checksum."""
        if self._is_first:
            self._is_first = False
            self._announced = None if remaining_bytes is None else len(blob) + remaining_bytes
        if not blob:
            return self._admit_empty(remaining_bytes)
        self._empty_messages = 0
        if self._announced is None:
            return self._admit_unannounced(blob)
        return self._admit_announced(blob, remaining_bytes)

    def digest(self, block: bytes | bytearray | memoryview) -> None:
        if not self._digested:
            self._check_head(block)
        self._sha256.update(block)
        self._digested += len(block)

    def finish(self) -> CheckedStream:
        """Return the stream's size and digests. Raises StreamBroken if the snapshot is incomplete or corrupt."""
        self._check_end()
        self._check_size(self._admitted)
        computed = self._sha256.digest()
        if self._tail != computed:
            raise self._error(
                f"checksum mismatch: the snapshot ends with {self._tail.hex()[:12]}..., but the SHA-256 of its data "
                f"is {computed.hex()[:12]}..."
            )
        self._sha256.update(self._tail)
        return CheckedStream(
            trailer=self._tail,
            data_bytes=self._admitted,
            plain_digest=Digest.of_sha256(self._sha256.digest()),
            trailer_digest=Digest.of_sha256(computed),
        )

    def _admit_empty(self, remaining_bytes: int | None) -> bytes:
        self._empty_messages += 1
        if remaining_bytes:
            raise self._error(
                f"the member cannot read its database: it sent an empty message with {remaining_bytes} bytes remaining"
            )
        if self._empty_messages > _MAX_EMPTY_MESSAGES:
            raise self._error("received too many empty messages from the member")
        return b""

    def _admit_announced(self, blob: bytes, remaining_bytes: int | None) -> bytes:
        announced = self._announced or 0
        if self._admitted == announced:
            self._tail += blob
            if len(self._tail) > TRAILER_BYTES:
                raise self._error(
                    f"received more than the announced {announced} bytes and the {TRAILER_BYTES}-byte checksum"
                )
            return b""
        self._admitted += len(blob)
        if self._admitted > announced:
            raise self._error(f"received more than the announced {announced} bytes")
        if remaining_bytes != announced - self._admitted:
            raise self._error(
                f"the member reported {remaining_bytes} remaining bytes, expected {announced - self._admitted}"
            )
        return blob

    def _admit_unannounced(self, blob: bytes) -> bytes:
        joined = self._tail + blob
        self._tail = joined[-TRAILER_BYTES:]
        data = joined[:-TRAILER_BYTES]
        self._admitted += len(data)
        return data

    def _check_head(self, block: bytes | bytearray | memoryview) -> None:
        if len(block) >= _META.size:
            magic, _, self._page_size = _META.unpack_from(block)
            if magic != META_MAGIC or self._page_size not in PAGE_SIZES:
                raise self._error("the stream does not start with an etcd database page")
        if self._announced is not None:
            self._check_size(self._announced)

    def _check_size(self, data_bytes: int) -> None:
        if data_bytes < _MIN_PAGES * PAGE_SIZES[0] or data_bytes < _MIN_PAGES * self._page_size:
            raise self._error(f"the snapshot is too small to be an etcd database ({data_bytes} bytes)")
        if data_bytes % self._page_size:
            raise self._error(
                f"the snapshot size ({data_bytes} bytes) is not a multiple of the page size ({self._page_size} bytes)"
            )

    def _check_end(self) -> None:
        if not self._admitted and not self._tail:
            raise self._error("the stream ended without any data")
        if self._announced is not None and self._admitted < self._announced:
            raise self._error(f"the stream ended after {self._admitted} of {self._announced} bytes")
        if len(self._tail) < TRAILER_BYTES:
            raise self._error("the stream ended without a checksum")

    def _error(self, message: str) -> StreamBroken:
        return StreamBroken(
            message,
            subject=self._subject,
            next_step=hint(
                "No snapshot was stored. Check the health of this member:", ShellCommand("etcd-dr status health")
            ),
            context={"received_bytes": self._admitted, "announced_bytes": self._announced},
        )
