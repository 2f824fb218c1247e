"""List the change log, and download, verify and decode its segments.

A segment is valid if its header has a trusted signature, the header matches the object name, and the payload matches
the digests in the header. Invalid segments are reported and never used. Objects with unrecognized names are ignored.

Retention, alerts and recovery derive the log's coverage from segment names, but anyone with write access to the store
can create any name. If trusted signers are configured, listings are therefore checked against the signed headers.
Otherwise, a listing reads no objects.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import MAXYEAR, UTC, datetime

from etcd_dr.domain.changes.change_log import (
    MAX_HEADER_BYTES,
    MAX_PAYLOAD_BYTES,
    ChangeLog,
    PreviousSegment,
    Segment,
    SegmentName,
    SegmentRecord,
)
from etcd_dr.domain.changes.retention import covered_segments
from etcd_dr.domain.clock_skew import COMPARE_CLOCKS, IN_STEP, ahead_words, is_ahead
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.signatures import SignedRecord
from etcd_dr.errors import (
    ManifestInvalid,
    ObjectMissing,
    SnapshotDamaged,
    SnapshotNotVouched,
    StoreDenied,
    StoreError,
    StoreMisconfigured,
    StoreUnreachable,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.object_store import StoreEntry
from etcd_dr.ports.signatures import JudgedObject
from etcd_dr.workflows.archive import Archive, ParallelReader, ReadRecord, read_beginning

MOST_SEGMENTS = 300_000
"""The listing limit, enough for five weeks of ten-second segments without deletions. Each takes 1 KB of memory."""
UNUSABLE = (SnapshotDamaged, SnapshotNotVouched, ManifestInvalid, ObjectMissing)
"""Errors that affect a single segment. Callers can fall back to other segments with the same revisions."""
_AT_ONCE = 16
_MOST_REMEMBERED = 50_000
_UNREAD = JudgedObject(0, datetime.min.replace(tzinfo=UTC), is_signed=False)


def read_change_log(archive: Archive) -> ChangeLog:
    """Return the revision and time ranges that the change log covers. Raises StoreError if the listing fails."""
    return ChangeLog.of(list_changes(archive))


def read_log_to_go_on(archive: Archive) -> ChangeLog:
    """Return the change log without the spans that end in the future.

    Timestamps never decrease within a recording. Resuming such a span would give all new changes the same future
    timestamp, which would prevent point-in-time recovery.

    Raises SnapshotDamaged if a clock was ahead and nothing has been recorded since it was corrected. Raises StoreError
    if the listing fails.
    """
    log = read_change_log(archive)
    now = archive.context.clock.now()
    future_spans = [span for span in log.spans if is_ahead(span.until, now=now, skew=IN_STEP)]
    resumable = ChangeLog(tuple(span for span in log.spans if span not in future_spans))
    if future_spans and (resumable.newest is None or resumable.newest.last < max(span.last for span in future_spans)):
        raise SnapshotDamaged(
            f"the change log ends at {ahead_words(future_spans[-1].until, now=now)}",
            subject=archive.store.url(archive.layout.stretch(future_spans[-1].stretch)),
            next_step=hint("Recording restarts from a new snapshot.", COMPARE_CLOCKS),
        )
    return resumable


def list_changes(archive: Archive, base_snapshot_id: SnapshotId | None = None) -> list[Segment]:
    """Return all trusted segments, including redundant ones, optionally limited to one recording.

    Raises StoreError if the listing fails or is too large.
    """
    store = archive.store
    layout = archive.layout
    folder = layout.changes if base_snapshot_id is None else layout.stretch(base_snapshot_id)
    listed = list[tuple[StoreEntry, Segment]]()
    for number, entry in enumerate(store.list(folder)):
        if number == MOST_SEGMENTS:
            raise StoreError(
                f"the change log has too many objects (more than {MOST_SEGMENTS}), so pruning may not be working",
                subject=store.url(folder),
                next_step="If etcd-dr has no permission to delete objects there, add a lifecycle rule for this "
                "prefix only. "
                "Set its expiration age to the value of changes.keep plus one day. Otherwise, check who else writes "
                "to this prefix. "
                "Snapshots are not affected.",
            )
        base_name, _, name = entry.key.removeprefix(layout.changes).partition("/")
        try:
            segment = Segment(SnapshotId.parse(base_name), SegmentName.parse(name), entry.size_bytes)
        except ValueError:
            continue
        if segment.name.until.year < MAXYEAR:  # Avoid an overflow when a second is added to the time.
            listed.append((entry, segment))
    if not store.signatures.are_asked_for or not listed:
        return [segment for _, segment in listed]
    return _Judge(archive, listed).believed()


class _Judge:
    """Filters segments without a trusted signature out of a listing, using as few reads as possible.

    A segment needs no read if another trusted segment covers its revisions, or if a signed header lists it in
    `SegmentRecord.earlier`. Headers are sampled evenly across the log, and the sample doubles in each pass. A week of
    1,000 segments takes about 30 small reads.

    Results are cached while the store is open. Each later listing also reads a few segments that were only trusted
    indirectly, and immediately rechecks a cached segment that has changed.
    """

    def __init__(self, archive: Archive, listed: Sequence[tuple[StoreEntry, Segment]]) -> None:
        self._archive = archive
        self._listed = listed
        self._entries = {segment: entry for entry, segment in listed}
        self._known = archive.store.signatures.judged
        self._has_looked_before = bool(self._known)
        self._records = ParallelReader(archive.store)
        self._left = set(self._entries)
        self._good: set[Segment] = set()
        self._named: set[str] = set()
        self._refusals: list[StoreError] = []

    def believed(self) -> list[Segment]:
        """Return the trusted segments in listing order. Raises StoreError if the store cannot be read."""
        sample_size = _AT_ONCE
        while unverified := self._unsure():
            stride = (len(unverified) + sample_size - 1) // sample_size
            self._judge(unverified[::stride])
            sample_size *= 2
        if self._has_looked_before:
            attested_only = [segment for segment in self._left - self._good if self._url(segment) not in self._known]
            self._judge(sorted(attested_only, key=_newest_first)[:_AT_ONCE])
        if self._refusals and not self._good:
            raise self._refusals[0]  # Do not report an unreadable log as empty.
        return [segment for _, segment in self._listed if segment in self._left]

    def _unsure(self) -> list[Segment]:
        """Return the non-redundant segments that still need a signature check, newest first."""
        redundant = {covered for covered, _ in covered_segments(self._left)}
        unverified = []
        for segment in self._left - redundant - self._good:
            entry = self._entries[segment]
            cached = self._known.get(self._url(segment))
            is_attested = entry.key in self._named
            if not is_attested or (cached is not None and not cached.is_still(entry.size_bytes, entry.modified_at)):
                unverified.append(segment)
        return sorted(unverified, key=_newest_first)

    def _url(self, segment: Segment) -> str:
        return self._archive.store.url(self._entries[segment].key)

    def _judge(self, segments: Sequence[Segment]) -> None:
        for segment, result in zip(segments, self._records.each(self._look, list(segments)), strict=True):
            if result is None or result.is_signed:
                self._good.add(segment)
            else:
                self._left.discard(segment)
            if result is not None and result is not _UNREAD:
                self._known[self._url(segment)] = result
                folder = self._archive.layout.stretch(segment.stretch)
                self._named.update(f"{folder}{name}" for name in result.names)
        for url in list(self._known)[: max(len(self._known) - _MOST_REMEMBERED, 0)]:
            self._known.pop(url, None)

    def _look(self, segment: Segment) -> JudgedObject | None:
        """Check a segment's signature. Return None if the segment was deleted after the listing, as in a merge.

        An unreadable segment (for example, in an archive tier or on a bad disk) is treated as unsigned until the next
        listing retries it.
        """
        entry = self._entries[segment]
        cached = self._known.get(self._url(segment))
        if cached is not None and cached.is_still(entry.size_bytes, entry.modified_at):
            return cached
        try:
            head = self._records.beginning(entry.key, most_bytes=MAX_HEADER_BYTES + 1)
            names = _checked(self._archive, segment, head).earlier
            is_signed = True
        except ObjectMissing:
            return None
        except StoreUnreachable:
            raise
        except StoreError as error:
            self._refusals.append(error)
            return _UNREAD
        except UNUSABLE:
            names = ()
            is_signed = False
        return JudgedObject(entry.size_bytes, entry.modified_at, is_signed=is_signed, names=names)


def _newest_first(segment: Segment) -> tuple[float, int]:
    return -segment.name.until.timestamp(), -segment.name.last


def read_segment(archive: Archive, segment: Segment, *, decoder: Decoder) -> tuple[SegmentRecord, bytes]:
    """Return a segment's header and decoded payload.

    Raises IdentityMissing, DecryptionFailed or UnsupportedFormat if decoding fails, and the same errors as
    `read_stored_segment`.
    """
    record, stored = read_stored_segment(archive, segment)
    return record, open_payload(record, stored, archive.store.url(segment.key(archive.layout)), decoder)


def open_payload(
    record: SegmentRecord, stored: bytes, url: str, decoder: Decoder, *, is_examined: bool = False
) -> bytes:
    """Decrypt and decompress a payload returned by `read_stored_segment`. See `read_segment` for the errors.

    A caller that validates every record can set `skip_checksum` and rely on the checksum of the stored bytes.
    """
    size_bytes = record.plain_size_bytes
    chunks = list[bytes]()
    if size_bytes > MAX_PAYLOAD_BYTES:
        raise _damaged(
            url, f"the segment header declares an uncompressed size of {size_bytes} bytes, which exceeds the limit"
        )
    decoder.decode(iter([stored]), chunks.append, stages=record.stages, subject=url, limit_bytes=size_bytes)
    payload = b"".join(chunks)
    chunks.clear()  # The decoder references this list until the next garbage collection.
    if not is_examined and _digest(payload) != record.plain_digest:
        raise _damaged(url, f"the decoded segment has checksum {_digest(payload)}, expected {record.plain_digest}")
    return payload


def read_stored_segment(archive: Archive, segment: Segment) -> tuple[SegmentRecord, bytes]:
    """Download and verify a segment, and return its header and encoded payload. No decryption key is needed.

    Raises SnapshotDamaged, SnapshotNotVouched or ManifestInvalid if the segment is invalid, and StoreError if the
    download fails.
    """
    key = segment.key(archive.layout)
    url = archive.store.url(key)
    if segment.size_bytes > MAX_HEADER_BYTES + MAX_PAYLOAD_BYTES:
        raise _damaged(url, f"the segment is too large ({segment.size_bytes} bytes)")
    with _read_alone(url, but=(ObjectMissing, StoreUnreachable, StoreDenied, StoreMisconfigured)):
        line, newline, stored = archive.store.get(key, limit_bytes=segment.size_bytes).partition(b"\n")
    record = _checked(archive, segment, line + newline)
    if _digest(stored) != record.stored_digest:
        raise _damaged(url, f"the segment has checksum {_digest(stored)}, expected {record.stored_digest}")
    return record, stored


def read_first_line(archive: Archive, segment: Segment) -> tuple[SegmentRecord, PreviousSegment]:
    """Download and verify only a segment's header. Return it with the `previous` link for the next segment.

    Raises the same errors as `read_stored_segment`.
    """
    key = segment.key(archive.layout)
    with _read_alone(archive.store.url(key), but=(ObjectMissing, StoreUnreachable)):
        head = read_beginning(archive.store, key, most_bytes=MAX_HEADER_BYTES + 1)
    digest = SignedRecord.of(head.partition(b"\n")[0]).digest
    return _checked(archive, segment, head), PreviousSegment(name=str(segment.name), digest=digest)


@contextmanager
def _read_alone(url: str, *, but: tuple[type[StoreError], ...]) -> Iterator[None]:
    """Convert a StoreError for a single object (for example, in an archive tier or on a bad disk) to SnapshotDamaged.

    The errors in `passthrough` propagate unchanged, because they are more specific or affect the entire store.
    """
    try:
        yield
    except but:
        raise
    except StoreError as error:
        raise SnapshotDamaged(error.message, subject=url, next_step=error.next_step) from error


def _checked(archive: Archive, segment: Segment, head: bytes) -> SegmentRecord:
    """Parse a segment header, and check that it has a trusted signature and matches the object name."""
    line, newline, _ = head.partition(b"\n")
    read = ReadRecord(archive, SegmentRecord, segment.key(archive.layout), line)
    url = archive.store.url(read.key)
    if not newline or len(line) >= MAX_HEADER_BYTES:
        raise _damaged(url, "the segment has no valid header")
    record = read.record
    if not read.vouching.is_enough:
        raise SnapshotNotVouched(
            f"the segment has no trusted signature ({read.vouching.summary}). Anyone with write access to the store "
            "could have forged it",
            subject=url,
            next_step=hint(
                "Specify a time before this segment, or use a snapshot. List the snapshots:",
                ShellCommand("etcd-dr snapshot list"),
            ),
        )
    try:
        name = record.name
    except ValueError as error:
        raise _damaged(url, str(error)) from error
    if (record.cluster, record.stretch, name) != (archive.cluster, str(segment.stretch), segment.name):
        raise ManifestInvalid(
            "the segment header does not match the object name",
            subject=url,
            next_step=hint(
                "The segment was copied or edited. Specify a time before this segment, or use a snapshot. List the "
                "snapshots:",
                ShellCommand("etcd-dr snapshot list"),
            ),
        )
    return record


def _digest(body: bytes) -> Digest:
    return Digest.of_sha256(hashlib.sha256(body).digest())


def _damaged(url: str, message: str) -> SnapshotDamaged:
    return SnapshotDamaged(
        message,
        subject=url,
        next_step=hint(
            "Specify a time before the damaged segment, or a snapshot taken after it. List the snapshots:",
            ShellCommand("etcd-dr snapshot list"),
        ),
    )
