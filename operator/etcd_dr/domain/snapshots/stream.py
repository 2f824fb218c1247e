"""What a snapshot stream must be, checked while it passes, and how long it may take."""

from __future__ import annotations

import hashlib
import math
import struct
from dataclasses import dataclass, replace
from typing import Literal

from etcd_dr.domain.digest import Digest
from etcd_dr.errors import StreamBroken
from etcd_dr.hints import ShellCommand, hint

TRAILER_BYTES = 32
META_MAGIC = 0xED0CDAED
PAGE_SIZES = tuple(512 << shift for shift in range(8))
_META = struct.Struct("<16xIII")  # page header, then magic, version, page size (bbolt, page.go and db.go)
_FIRST_PAGES = 4  # bbolt's db.go, init: two metas, a freelist, a leaf
_IDLE_MESSAGES = 100


@dataclass(frozen=True, slots=True)
class CheckedStream:
    """A whole stream. `plain_digest` is that of the file that is stored: data and trailer."""

    trailer: bytes
    data_bytes: int
    plain_digest: Digest
    trailer_digest: Digest

    @property
    def file_bytes(self) -> int:
        return self.data_bytes + len(self.trailer)


class StreamCheck:
    """Follows one stream from its first message to its end. `subject` names the member for errors.

    Call `admit` for each message, `digest` for the admitted data in order (in blocks as large as convenient), and
    `finish` at the end.
    """

    def __init__(self, *, subject: str) -> None:
        self._subject = subject
        self._announced: int | None = None
        self._is_first = True
        self._admitted = 0
        self._idle = 0
        self._tail = b""
        self._sha256 = hashlib.sha256()
        self._digested = 0
        self._page_size = PAGE_SIZES[0]

    def admit(self, blob: bytes, remaining_bytes: int | None) -> bytes:
        """Return the data in this message: all of it, or what is certain not to be the trailer."""
        if self._is_first:
            self._is_first = False
            self._announced = None if remaining_bytes is None else len(blob) + remaining_bytes
        if not blob:
            return self._admit_nothing(remaining_bytes)
        self._idle = 0
        if self._announced is None:
            return self._admit_unannounced(blob)
        return self._admit_announced(blob, remaining_bytes)

    def digest(self, block: bytes | bytearray | memoryview) -> None:
        """Add admitted data to the digest; the first block is also looked at."""
        if not self._digested:
            self._check_head(block)
        self._sha256.update(block)
        self._digested += len(block)

    def finish(self) -> CheckedStream:
        """Return what arrived. Raises StreamBroken when it is not a whole snapshot."""
        self._check_end()
        self._check_size(self._admitted)
        computed = self._sha256.digest()
        if self._tail != computed:
            raise self._broken(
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

    def _admit_nothing(self, remaining_bytes: int | None) -> bytes:
        self._idle += 1
        if remaining_bytes:
            raise self._broken(
                f"the member cannot read its database: it sent an empty message with {remaining_bytes} bytes remaining"
            )
        if self._idle > _IDLE_MESSAGES:
            raise self._broken("received too many empty messages from the member")
        return b""

    def _admit_announced(self, blob: bytes, remaining_bytes: int | None) -> bytes:
        announced = self._announced or 0
        if self._admitted == announced:
            self._tail += blob
            if len(self._tail) > TRAILER_BYTES:
                raise self._broken(
                    f"received more than the announced {announced} bytes and the {TRAILER_BYTES}-byte checksum"
                )
            return b""
        self._admitted += len(blob)
        if self._admitted > announced:
            raise self._broken(f"received more than the announced {announced} bytes")
        if remaining_bytes != announced - self._admitted:
            raise self._broken(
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
                raise self._broken("the stream does not start with an etcd database page")
        if self._announced is not None:
            self._check_size(self._announced)

    def _check_size(self, data_bytes: int) -> None:
        if data_bytes < _FIRST_PAGES * PAGE_SIZES[0] or data_bytes < _FIRST_PAGES * self._page_size:
            raise self._broken(f"the snapshot is too small to be an etcd database ({data_bytes} bytes)")
        if data_bytes % self._page_size:
            raise self._broken(
                f"the snapshot size ({data_bytes} bytes) is not a multiple of the page size ({self._page_size} bytes)"
            )

    def _check_end(self) -> None:
        if not self._admitted and not self._tail:
            raise self._broken("the stream ended without any data")
        if self._announced is not None and self._admitted < self._announced:
            raise self._broken(f"the stream ended after {self._admitted} of {self._announced} bytes")
        if len(self._tail) < TRAILER_BYTES:
            raise self._broken("the stream ended without a checksum")

    def _broken(self, what: str) -> StreamBroken:
        return StreamBroken(
            what,
            subject=self._subject,
            next_step=hint("No snapshot was stored. Check the health of this member:", ShellCommand("etcd-dr health")),
            context={"received_bytes": self._admitted, "announced_bytes": self._announced},
        )


_GIB = 1 << 30


@dataclass(frozen=True, slots=True)
class SnapshotLimits:
    """Limits of one run. Deadlines are seconds; those of long calls grow with the database, so that none of them is
    a hidden size limit (fixed 30-second limits have broken backups of large clusters: k3s #11122)."""

    call_deadline: float = 5.0
    """One small call: status, member list, a read."""
    stall_deadline: float = 30.0
    """The longest silence within a stream."""
    total_deadline: float | None = None
    """The whole stream; None: 5 minutes, and 5 minutes more for each GiB."""
    attempts: int = 3
    """How many members are tried in one run."""
    hash_live_members: bool = True
    """Whether members are asked for HashKV at all."""
    hashed_by: Literal["member", "copy"] = "member"
    """Who computes a live member's hash: itself, or this program from a second snapshot that it sends."""
    hash_max_bytes: int = 4 * _GIB
    """Above this database size one follower is asked, the source not included."""
    witness_count: int = 2
    """How many members are asked below it."""
    max_applied_lag: int = 1000
    """Raft entries that a member may have committed and not applied, and still serve a snapshot."""
    names_in_clear: bool = False
    """Whether the manifest of encrypted data may name the largest namespaces and key prefixes."""

    def by_copies(self, *, is_wanted: bool) -> SnapshotLimits:
        """Return the limits for members whose hash costs another copy of the whole database: one of
        them is asked, if any."""
        return replace(self, hash_live_members=self.hash_live_members and is_wanted, hashed_by="copy", witness_count=1)

    def stream_deadline(self, database_bytes: int) -> float:
        """Return the limit for one whole stream of a database of this size."""
        if self.total_deadline is not None:
            return self.total_deadline
        return 300.0 * (1 + math.ceil(database_bytes / _GIB))

    def hash_deadline(self, database_bytes: int) -> float:
        """Return the limit for one HashKV: 1-4 s per GiB were measured, 13 s on a busy machine."""
        if self.hashed_by == "copy":
            return self.stream_deadline(database_bytes)
        return 15.0 + 30.0 * database_bytes / _GIB
