"""List, download, verify and decode the segments of the change log.

A segment is valid if its header has a trusted signature, the header matches the object name, and the payload matches
the digests in the header. Invalid segments are reported and never used. Objects with unrecognized names are ignored.

Retention, alerts and recovery use the segment names to determine which periods the log covers. However, anyone with
write access to the store can create an object with any name. If trusted signers are configured, the listed names are
therefore checked against the signed headers. If no trusted signers are configured, the segments are listed without
being read.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import MAXYEAR, UTC, datetime
from typing import TypeVar

from etcd_dr.domain.changes.change_log import (
    MAX_HEADER_BYTES,
    MAX_PAYLOAD_BYTES,
    ChangeLog,
    PreviousSegment,
    Segment,
    SegmentName,
    SegmentRecord,
    UnconfirmedEnd,
)
from etcd_dr.domain.changes.merged import find_merged_parts
from etcd_dr.domain.changes.retention import redundant_segments
from etcd_dr.domain.clock_skew import CHECK_CLOCKS_HINT, MAX_SYNCED_CLOCK_SKEW, describe_future_time, is_in_future
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.signatures import SignatureStatus, SignedRecord
from etcd_dr.errors import (
    EtcdDrError,
    Failure,
    ManifestInvalid,
    ManifestVersionUnknown,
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
from etcd_dr.ports.signatures import CachedSignatureCheck
from etcd_dr.workflows.archive import Archive, LoadedRecord, ParallelReader, read_object_start
from etcd_dr.workflows.fallback import read_all_stores, try_each_store

_ResultT = TypeVar("_ResultT")

MAX_SEGMENTS = 300_000
"""The maximum number of objects that a listing keeps. Each takes 1 KB of memory.

The parts of merged segments do not count, so the limit is enough for five years, even if nothing is deleted.
"""
MAX_UNFILTERED_SEGMENTS = 20_000
"""The number of objects by which a listing can grow before the parts of merged segments are omitted.

A smaller log is listed completely, so that pruning finds the parts and a replay can use them as substitutes.
"""
UNUSABLE_SEGMENT_ERRORS = (SnapshotDamaged, SnapshotNotVouched, ManifestInvalid, ObjectMissing)
"""Errors that affect a single segment. Callers can fall back to other segments with the same revisions."""
_SAMPLE_SIZE = 16
_MAX_CACHED_CHECKS = 50_000
_UNREADABLE = CachedSignatureCheck(0, datetime.min.replace(tzinfo=UTC), is_signed=False)


def read_change_log(archive: Archive) -> ChangeLog:
    listing = _list(archive, None)
    newest = max(listing.names, key=_end_of, default=None)
    is_trusted = newest is None or any(_end_of(segment.name) == _end_of(newest) for segment in listing.trusted)
    log = _with_unconfirmed_end(archive, ChangeLog.of(listing.trusted))
    return replace(log, unsigned_end=None if is_trusted else newest, unlisted_stores=listing.unlisted_stores)


def _end_of(name: SegmentName) -> tuple[datetime, int]:
    return name.until, name.last


def _with_unconfirmed_end(archive: Archive, log: ChangeLog) -> ChangeLog:
    """Read the last header, because a name shows only when the changes arrived. An idle segment is always confirmed."""
    if log.newest is not None and (last := log.newest.segments[-1]).name.count:
        with suppress(StoreError, ManifestVersionUnknown, *UNUSABLE_SEGMENT_ERRORS):  # A replay reports these errors.
            record, _ = read_segment_header(archive, last)
            return replace(log, unconfirmed_end=UnconfirmedEnd.of(record.current_at, record.until))
    return log


def read_change_log_if_present(archive: Archive) -> ChangeLog | None:
    if archive.copies:
        log = read_change_log(archive)
        return log if log.spans else None
    return read_change_log(archive) if any(archive.store.list_folders(archive.layout.changes)) else None


def read_resumable_log(archive: Archive) -> ChangeLog:
    """Read the change log, omitting any revision ranges that end at a future time.

    Recording must not resume from such a range. Timestamps never decrease within a recording, so all new changes would
    get the same future timestamp, which would prevent point-in-time recovery.

    Raises SnapshotDamaged if the newest recorded revision is omitted. This happens if nothing has been recorded since a
    fast clock was corrected. Raises StoreError if the segments cannot be listed.
    """
    log = read_change_log(archive)
    now = archive.context.clock.now()
    future_spans = [span for span in log.spans if is_in_future(span.until, now=now, skew=MAX_SYNCED_CLOCK_SKEW)]
    resumable = ChangeLog(tuple(span for span in log.spans if span not in future_spans))
    if future_spans and (resumable.newest is None or resumable.newest.last < max(span.last for span in future_spans)):
        raise SnapshotDamaged(
            f"the change log ends at {describe_future_time(future_spans[-1].until, now=now)}",
            subject=archive.store.url(archive.layout.recording(future_spans[-1].recording_id)),
            next_step=hint("Recording restarts from a new snapshot.", CHECK_CLOCKS_HINT),
        )
    return resumable


def list_changes(archive: Archive, base_snapshot_id: SnapshotId | None = None) -> list[Segment]:
    """List trusted segments. Redundant ones are omitted only in a large log. Raises StoreError if listing fails."""
    return _list(archive, base_snapshot_id).trusted


@dataclass(frozen=True, slots=True)
class _Listing:
    """`names` includes the segments without a trusted signature."""

    trusted: list[Segment]
    names: list[SegmentName]
    unlisted_stores: tuple[tuple[str, Failure], ...] = ()


def _list(archive: Archive, base_snapshot_id: SnapshotId | None) -> _Listing:
    if archive.copies:
        return _list_all_stores(archive, base_snapshot_id)
    listed = _list_entries(archive, base_snapshot_id)
    return _Listing(_trusted_segments(archive, listed), [segment.name for _, segment in listed])


def list_segments_to_verify(archive: Archive) -> list[Segment]:
    """List one store's trusted segments, and the segments that `list_changes` omits because of a damaged header."""
    archive.require_single_store()
    listed = _list_entries(archive, None)
    trusted = set(_trusted_segments(archive, listed))
    return [segment for _, segment in listed if segment in trusted or _has_damaged_header(archive, segment)]


def _has_damaged_header(archive: Archive, segment: Segment) -> bool:
    """Return whether a header is invalid or unreadable. A missing signature or an unknown signer is not damage."""
    archive.context.raise_if_cancelled()
    key = segment.key(archive.layout)
    try:
        with _store_errors_as_damage(
            archive.store.url(key), passthrough=(ObjectMissing, StoreUnreachable, StoreDenied)
        ):
            head = read_object_start(archive.store, key, max_bytes=MAX_HEADER_BYTES + 1)
        _verify_header(archive, segment, head)
    except (ObjectMissing, StoreDenied, ManifestVersionUnknown):
        return False
    except SnapshotNotVouched:
        header = LoadedRecord(archive, SegmentRecord, key, head.partition(b"\n")[0])
        return header.signature.status is SignatureStatus.BROKEN
    except (SnapshotDamaged, ManifestInvalid):
        return True
    return False


def _list_entries(archive: Archive, base_snapshot_id: SnapshotId | None) -> list[tuple[StoreEntry, Segment]]:
    store = archive.store
    layout = archive.layout
    folder = layout.changes if base_snapshot_id is None else layout.recording(base_snapshot_id)
    listed = list[tuple[StoreEntry, Segment]]()
    omitted_count = 0
    for number, entry in enumerate(store.list(folder)):
        if number and not number % MAX_UNFILTERED_SEGMENTS:
            parts = _trusted_parts(archive, listed)
            listed = [(stored, segment) for stored, segment in listed if segment not in parts]
            omitted_count += len(parts)
        if number - omitted_count >= MAX_SEGMENTS:
            raise StoreError(
                f"the change log has too many objects (more than {MAX_SEGMENTS}), so pruning may not be working",
                subject=store.url(folder),
                next_step="If etcd-dr has no permission to delete objects there, add a lifecycle rule for this "
                "prefix only. "
                "Set its expiration age to the value of change_log.retention plus one day. Otherwise, check who "
                "else writes to this prefix. Snapshots are not affected.",
            )
        base_name, _, name = entry.key.removeprefix(layout.changes).partition("/")
        try:
            segment = Segment(SnapshotId.parse(base_name), SegmentName.parse(name), entry.size_bytes)
        except ValueError:
            continue
        if segment.name.until.year < MAXYEAR:  # Avoid an overflow when a second is added to the time.
            listed.append((entry, segment))
    return listed


def _trusted_parts(archive: Archive, listed: Sequence[tuple[StoreEntry, Segment]]) -> set[Segment]:
    """Return the segments that a trusted, merged segment contains. A forged name must not hide genuine segments."""
    archive.context.raise_if_cancelled()
    try:
        return find_merged_parts(_trusted_segments(archive, listed))
    except StoreUnreachable:
        raise
    except StoreError:  # These segments may be in an archive tier, while the later ones are readable.
        return set()


def _trusted_segments(archive: Archive, listed: Sequence[tuple[StoreEntry, Segment]]) -> list[Segment]:
    if not archive.store.signatures.are_required or not listed:
        return [segment for _, segment in listed]
    return _ListingVerifier(archive, listed).trusted_segments()


def _list_all_stores(archive: Archive, base_snapshot_id: SnapshotId | None) -> _Listing:
    results = read_all_stores(archive, lambda store: _list(store, base_snapshot_id), description="the change log")
    combined: dict[str, Segment] = {}
    names: list[SegmentName] = []
    failures: list[tuple[str, Failure]] = []
    for result in results:
        if result.archive.availability.is_foreign:
            continue
        if result.error is not None:
            failures.append((result.archive.name, Failure.of(result.error)))
        listing = result.value or _Listing([], [])
        names += listing.names
        by_path = {_segment_path(segment): segment for segment in listing.trusted}
        availability = result.archive.availability
        if base_snapshot_id is None:
            availability.segment_paths = frozenset(by_path)
        else:
            availability.segment_paths = availability.segment_paths.union(by_path)
        combined = by_path | combined
    return _Listing([combined[path] for path in sorted(combined)], names, tuple(failures))


def _segment_path(segment: Segment) -> str:
    return f"{segment.recording_id}/{segment.name}"


def replaceable_segment_errors(archive: Archive) -> tuple[type[EtcdDrError], ...]:
    """Return the errors after which other segments may provide the same revisions.

    A copy can hold the same revisions in different segments, because it receives merged segments with a delay.
    """
    return (*UNUSABLE_SEGMENT_ERRORS, StoreError) if archive.copies else UNUSABLE_SEGMENT_ERRORS


class _ListingVerifier:
    """Filters out segments without a trusted signature, using as few reads as possible.

    A segment does not have to be read if another trusted segment covers its revisions, or if it appears in a signed
    header's `SegmentRecord.earlier`. The remaining headers are sampled at even intervals, and the sample size doubles
    with each pass. Verifying 1,000 segments (one week of changes) takes about 30 small reads.

    Results are cached while the store is open. Each subsequent listing also spot-checks a few segments that have not
    been read yet. Modified segments are verified again immediately.
    """

    def __init__(self, archive: Archive, listed: Sequence[tuple[StoreEntry, Segment]]) -> None:
        self._archive = archive
        self._listed = listed
        self._entries = {segment: entry for entry, segment in listed}
        self._cache = archive.store.signatures.check_cache
        self._had_cached_results = bool(self._cache)
        self._reader = ParallelReader(archive.store)
        self._remaining = set(self._entries)
        self._accepted: set[Segment] = set()
        self._attested_keys: set[str] = set()
        self._read_errors: list[StoreError] = []

    def trusted_segments(self) -> list[Segment]:
        sample_size = _SAMPLE_SIZE
        while unverified := self._unverified_segments():
            stride = (len(unverified) + sample_size - 1) // sample_size
            self._verify(unverified[::stride])
            sample_size *= 2
        if self._had_cached_results:
            attested_only = [
                segment for segment in self._remaining - self._accepted if self._url(segment) not in self._cache
            ]
            self._verify(sorted(attested_only, key=_newest_first)[:_SAMPLE_SIZE])
        if self._read_errors and not self._accepted:
            raise self._read_errors[0]  # Do not report an unreadable log as empty.
        return [segment for _, segment in self._listed if segment in self._remaining]

    def _unverified_segments(self) -> list[Segment]:
        redundant = {covered for covered, _ in redundant_segments(self._remaining)}
        unverified = []
        for segment in self._remaining - redundant - self._accepted:
            entry = self._entries[segment]
            cached = self._cache.get(self._url(segment))
            is_attested = entry.key in self._attested_keys
            if not is_attested or (cached is not None and not cached.matches(entry.size_bytes, entry.modified_at)):
                unverified.append(segment)
        return sorted(unverified, key=_newest_first)

    def _url(self, segment: Segment) -> str:
        return self._archive.store.url(self._entries[segment].key)

    def _verify(self, segments: Sequence[Segment]) -> None:
        for segment, result in zip(segments, self._reader.read_all(self._check_header, list(segments)), strict=True):
            if result is None or result.is_signed:
                self._accepted.add(segment)
            else:
                self._remaining.discard(segment)
            if result is not None and result is not _UNREADABLE:
                self._cache[self._url(segment)] = result
                folder = self._archive.layout.recording(segment.recording_id)
                self._attested_keys.update(f"{folder}{name}" for name in result.names)
        for url in list(self._cache)[: max(len(self._cache) - _MAX_CACHED_CHECKS, 0)]:
            self._cache.pop(url, None)

    def _check_header(self, segment: Segment) -> CachedSignatureCheck | None:
        """Check the signature of a segment's header, and return the result.

        Returns None if the segment was deleted after it was listed, which can happen when segments are merged. If the
        segment cannot be read (for example, because it is in an archive tier or on a bad disk), it is treated as
        unsigned and is checked again during the next listing.
        """
        entry = self._entries[segment]
        cached = self._cache.get(self._url(segment))
        if cached is not None and cached.matches(entry.size_bytes, entry.modified_at):
            return cached
        try:
            head = self._reader.read_start(entry.key, max_bytes=MAX_HEADER_BYTES + 1)
            names = _verify_header(self._archive, segment, head).earlier
            is_signed = True
        except ObjectMissing:
            return None
        except StoreUnreachable:
            raise
        except StoreError as error:
            self._read_errors.append(error)
            return _UNREADABLE
        except UNUSABLE_SEGMENT_ERRORS:
            names = ()
            is_signed = False
        return CachedSignatureCheck(entry.size_bytes, entry.modified_at, is_signed=is_signed, names=names)


def _newest_first(segment: Segment) -> tuple[float, int]:
    return -segment.name.until.timestamp(), -segment.name.last


def read_segment(archive: Archive, segment: Segment, *, decoder: Decoder) -> tuple[SegmentRecord, bytes]:
    """Return a segment's header and decoded payload.

    Raises IdentityMissing, DecryptionFailed or UnsupportedFormat if decoding fails, and the same errors as
    `read_stored_segment`.
    """
    record, stored = read_stored_segment(archive, segment)
    return record, decode_payload(record, stored, archive.store.url(segment.key(archive.layout)), decoder)


def decode_payload(
    record: SegmentRecord, stored: bytes, url: str, decoder: Decoder, *, skip_checksum: bool = False
) -> bytes:
    """Decrypt and decompress a payload returned by `read_stored_segment`.

    Callers that validate every record can set `skip_checksum` to skip the plaintext checksum, because the stored bytes
    have already been verified. Raises the same errors as `read_segment`.
    """
    size_bytes = record.plain_size_bytes
    chunks = list[bytes]()
    if size_bytes > MAX_PAYLOAD_BYTES:
        raise _damaged_segment_error(
            url, f"the segment header declares an uncompressed size of {size_bytes} bytes, which exceeds the limit"
        )
    decoder.decode(iter([stored]), chunks.append, stages=record.stages, subject=url, limit_bytes=size_bytes)
    payload = b"".join(chunks)
    chunks.clear()  # The decoder references this list until the next garbage collection.
    if not skip_checksum and _digest(payload) != record.plain_digest:
        raise _damaged_segment_error(
            url, f"the decoded segment has checksum {_digest(payload)}, expected {record.plain_digest}"
        )
    return payload


def read_stored_segment(archive: Archive, segment: Segment) -> tuple[SegmentRecord, bytes]:
    """Download and verify a segment, and return its header and encoded payload. No decryption key is needed.

    Raises SnapshotDamaged, SnapshotNotVouched or ManifestInvalid if the segment is invalid, and StoreError if the
    download fails.
    """
    if archive.copies:
        # The listed size comes from one store, in which the object may be truncated.
        any_size = replace(segment, size_bytes=MAX_HEADER_BYTES + MAX_PAYLOAD_BYTES)
        return _try_each_store(archive, any_size, read_stored_segment)
    key = segment.key(archive.layout)
    url = archive.store.url(key)
    if segment.size_bytes > MAX_HEADER_BYTES + MAX_PAYLOAD_BYTES:
        raise _damaged_segment_error(url, f"the segment is too large ({segment.size_bytes} bytes)")
    with _store_errors_as_damage(url, passthrough=(ObjectMissing, StoreUnreachable, StoreDenied, StoreMisconfigured)):
        body = archive.store.get(key, limit_bytes=segment.size_bytes)
    return verify_stored_segment(archive, segment, body)


def verify_stored_segment(archive: Archive, segment: Segment, body: bytes) -> tuple[SegmentRecord, bytes]:
    """Check a downloaded segment's header, signature and checksum, and return its header and encoded payload."""
    url = archive.store.url(segment.key(archive.layout))
    line, newline, stored = body.partition(b"\n")
    record = _verify_header(archive, segment, line + newline)
    if _digest(stored) != record.stored_digest:
        raise _damaged_segment_error(
            url, f"the segment has checksum {_digest(stored)}, expected {record.stored_digest}"
        )
    return record, stored


def read_segment_header(archive: Archive, segment: Segment) -> tuple[SegmentRecord, PreviousSegment]:
    """Download and verify a segment's header, without downloading its payload.

    Returns the header and a reference to this segment, which the next segment stores in its `previous` field.
    """
    if archive.copies:
        return _try_each_store(archive, segment, read_segment_header)
    key = segment.key(archive.layout)
    with _store_errors_as_damage(archive.store.url(key), passthrough=(ObjectMissing, StoreUnreachable)):
        head = read_object_start(archive.store, key, max_bytes=MAX_HEADER_BYTES + 1)
    digest = SignedRecord.of(head.partition(b"\n")[0]).digest
    return _verify_header(archive, segment, head), PreviousSegment(name=str(segment.name), digest=digest)


def _try_each_store(archive: Archive, segment: Segment, read: Callable[[Archive, Segment], _ResultT]) -> _ResultT:
    return try_each_store(
        archive,
        lambda store: read(store, segment),
        description=f"revisions {segment.name.first} to {segment.name.last} of the change log",
        item=_segment_path(segment),
    )


@contextmanager
def _store_errors_as_damage(url: str, *, passthrough: tuple[type[StoreError], ...]) -> Iterator[None]:
    """Convert an object-specific StoreError to SnapshotDamaged.

    For example, the object may be in an archive tier or on a bad disk. The error types in `passthrough` propagate
    unchanged, because they are more specific or affect the entire store.
    """
    try:
        yield
    except passthrough:
        raise
    except StoreError as error:
        raise SnapshotDamaged(error.message, subject=url, next_step=error.next_step) from error


def _verify_header(archive: Archive, segment: Segment, head: bytes) -> SegmentRecord:
    line, newline, _ = head.partition(b"\n")
    read = LoadedRecord(archive, SegmentRecord, segment.key(archive.layout), line)
    url = archive.store.url(read.key)
    if not newline or len(line) >= MAX_HEADER_BYTES:
        raise _damaged_segment_error(url, "the segment has no valid header")
    read.validate()  # An invalid header is damage, regardless of its signature.
    if (record := read.record) is None:
        raise SnapshotNotVouched(
            f"the segment has no trusted signature ({read.signature.summary}). Anyone with write access to the store "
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
        raise _damaged_segment_error(url, str(error)) from error
    if (record.cluster, record.stretch, name) != (archive.cluster, str(segment.recording_id), segment.name):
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


def _damaged_segment_error(url: str, message: str) -> SnapshotDamaged:
    return SnapshotDamaged(
        message,
        subject=url,
        next_step=hint(
            "Specify a time before the damaged segment, or a snapshot taken after it. List the snapshots:",
            ShellCommand("etcd-dr snapshot list"),
        ),
    )
