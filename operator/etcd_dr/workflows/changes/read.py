"""Read the log of changes: what it covers, from one listing; and single segments, checked and decoded.

- Names that etcd-dr does not give are passed over: they cover nothing.
- A segment counts when a trusted signer signed its first line, that line is about this object, and the bytes behind it have the
  digests that it names. What is not so is told, and never used.

Names say what is covered, and retention, alerts and recoveries go by it, but whoever can write to a store can give any name. So where
signers are trusted, a name in a listing counts when one of them signed the first line behind it:
- Only what something rests on is asked about: what another one has too, which counts, is left alone.
- A line that is signed names the segments that its author had stored before (`SegmentRecord.earlier`), and these need no reading: so a week
  of a thousand segments costs some thirty small reads. They are spread over the log, and twice as many each time.
- What was found is remembered for as long as the store is open, and a process that looks again reads some more of those that were only
  named. One that has changed since is read at once.
- Where nobody is trusted by name, nothing is read: then all is as it was before there were signatures.
"""

from __future__ import annotations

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
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.signatures import SignedRecord
from etcd_dr.domain.text import COMPARE_CLOCKS, IN_STEP, ahead_words, is_ahead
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
from etcd_dr.ports.object_store import Decoder, JudgedObject, StoreEntry
from etcd_dr.workflows.archive import Archive, ParallelReader, ReadRecord, read_beginning

MOST_SEGMENTS = 300_000
"""Five weeks of segments of ten seconds where none may be deleted. Each takes a KB of memory."""
UNUSABLE = (SnapshotDamaged, SnapshotNotVouched, ManifestInvalid, ObjectMissing)
"""What a segment raises that is to be passed over, where others have its revisions."""
_AT_ONCE = 16
_MOST_REMEMBERED = 50_000
_UNREAD = JudgedObject(0, datetime.min.replace(tzinfo=UTC), is_signed=False)


def read_change_log(archive: Archive) -> ChangeLog:
    """Return what the log covers. Raises StoreError."""
    return ChangeLog.of(list_changes(archive))


def read_log_to_go_on(archive: Archive) -> ChangeLog:
    """Return the log without what ends at a time that is still to come.

    Times never run backwards in a recording: what went on there would all carry that time, and no moment of it could be had. Raises
    StoreError, and SnapshotDamaged where a clock was ahead and nothing was recorded since it was set right.
    """
    log = read_change_log(archive)
    now = archive.context.clock.now()
    ahead = [span for span in log.spans if is_ahead(span.until, now=now, skew=IN_STEP)]
    others = ChangeLog(tuple(span for span in log.spans if span not in ahead))
    if ahead and (others.newest is None or others.newest.last < max(span.last for span in ahead)):
        raise SnapshotDamaged(
            f"the change log ends at {ahead_words(ahead[-1].until, now=now)}",
            subject=archive.store.url(archive.layout.stretch(ahead[-1].stretch)),
            next_step=hint("Recording restarts from a new snapshot.", COMPARE_CLOCKS),
        )
    return others


def list_changes(archive: Archive, stretch: SnapshotId | None = None) -> list[Segment]:
    """Return all segments that count, or those of one stretch; also what others make superfluous. Raises StoreError."""
    store = archive.store
    layout = archive.layout
    folder = layout.changes if stretch is None else layout.stretch(stretch)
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
        begun, _, name = entry.key.removeprefix(layout.changes).partition("/")
        try:
            segment = Segment(SnapshotId.parse(begun), SegmentName.parse(name), entry.size_bytes)
        except ValueError:
            continue
        if segment.name.until.year < MAXYEAR:  # else no second can be added to it
            listed.append((entry, segment))
    if not store.signatures.are_asked_for or not listed:
        return [segment for _, segment in listed]
    return _Judge(archive, listed).believed()


class _Judge:
    """Finds out which names in a listing count."""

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
        """Return the segments that count, in the order of the listing. Raises StoreError."""
        at_once = _AT_ONCE
        while unsure := self._unsure():
            self._judge(unsure[:: -(-len(unsure) // at_once)])
            at_once *= 2
        if self._has_looked_before:
            only_named = [each for each in self._left - self._good if self._url(each) not in self._known]
            self._judge(sorted(only_named, key=_newest_first)[:_AT_ONCE])
        if self._refusals and not self._good:
            raise self._refusals[0]  # it gives back nothing: that is no empty log
        return [segment for _, segment in self._listed if segment in self._left]

    def _unsure(self) -> list[Segment]:
        """Return what something rests on and nobody has vouched for yet, the newest first."""
        superfluous = {covered for covered, _ in covered_segments(self._left)}
        found = []
        for segment in self._left - superfluous - self._good:
            entry = self._entries[segment]
            before = self._known.get(self._url(segment))
            is_named = entry.key in self._named
            if not is_named or (before is not None and not before.is_still(entry.size_bytes, entry.modified_at)):
                found.append(segment)
        return sorted(found, key=_newest_first)

    def _url(self, segment: Segment) -> str:
        return self._archive.store.url(self._entries[segment].key)

    def _judge(self, segments: Sequence[Segment]) -> None:
        for segment, found in zip(segments, self._records.each(self._look, list(segments)), strict=True):
            if found is None or found.is_signed:
                self._good.add(segment)
            else:
                self._left.discard(segment)
            if found is not None and found is not _UNREAD:
                self._known[self._url(segment)] = found
                folder = self._archive.layout.stretch(segment.stretch)
                self._named.update(f"{folder}{name}" for name in found.names)
        for url in list(self._known)[: max(len(self._known) - _MOST_REMEMBERED, 0)]:
            self._known.pop(url, None)

    def _look(self, segment: Segment) -> JudgedObject | None:
        """Return None for one that is gone since it was listed: it has grown together with others, and one of them has the same.

        One that the store cannot give (an archive tier, a bad disk) is nobody's for now, and is asked for again.
        """
        entry = self._entries[segment]
        known = self._known.get(self._url(segment))
        if known is not None and known.is_still(entry.size_bytes, entry.modified_at):
            return known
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
    """Return the first line of a segment and its payload, in clear.

    Raises as `read_stored_segment`, IdentityMissing, DecryptionFailed, UnsupportedFormat.
    """
    record, stored = read_stored_segment(archive, segment)
    return record, open_payload(record, stored, archive.store.url(segment.key(archive.layout)), decoder)


def open_payload(
    record: SegmentRecord, stored: bytes, url: str, decoder: Decoder, *, is_examined: bool = False
) -> bytes:
    """Return the payload in clear of what `read_stored_segment` returned. Raises as `read_segment`.

    `is_examined`: whoever gets it looks at every record, so the digest of the stored bytes will do.
    """
    size_bytes = record.plain_size_bytes
    pieces = list[bytes]()
    if size_bytes > MAX_PAYLOAD_BYTES:
        raise _damaged(
            url, f"the segment header declares an uncompressed size of {size_bytes} bytes, which exceeds the limit"
        )
    decoder.decode(iter([stored]), pieces.append, stages=record.stages, subject=url, limit_bytes=size_bytes)
    payload = b"".join(pieces)
    pieces.clear()  # the decoder's own objects hold on to it until the garbage collector comes
    if not is_examined and _digest(payload) != record.plain_digest:
        raise _damaged(url, f"the decoded segment has checksum {_digest(payload)}, expected {record.plain_digest}")
    return payload


def read_stored_segment(archive: Archive, segment: Segment) -> tuple[SegmentRecord, bytes]:
    """Return the first line of a segment and what is stored behind it, which takes no key.

    Raises SnapshotDamaged, SnapshotNotVouched, ManifestInvalid, StoreError.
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
    """Return what a segment says of itself, and how the next one names it; no more of it is read. Raises as `read_stored_segment`."""
    key = segment.key(archive.layout)
    with _read_alone(archive.store.url(key), but=(ObjectMissing, StoreUnreachable)):
        head = read_beginning(archive.store, key, most_bytes=MAX_HEADER_BYTES + 1)
    digest = SignedRecord.of(head.partition(b"\n")[0]).digest
    return _checked(archive, segment, head), PreviousSegment(name=str(segment.name), digest=digest)


@contextmanager
def _read_alone(url: str, *, but: tuple[type[StoreError], ...]) -> Iterator[None]:
    """Raise SnapshotDamaged where the store answers and cannot give this one: it lies in an archive tier, or on a bad disk.

    `but` are errors that stay as they are: they say more, or speak against the whole store.
    """
    try:
        yield
    except but:
        raise
    except StoreError as error:
        raise SnapshotDamaged(error.message, subject=url, next_step=error.next_step) from error


def _checked(archive: Archive, segment: Segment, head: bytes) -> SegmentRecord:
    """Return what the first line of a segment says, where that is about this one and a trusted signer vouches for it."""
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
    import hashlib  # noqa: PLC0415 - a list of snapshots reads names alone

    return Digest.of_sha256(hashlib.sha256(body).digest())


def _damaged(url: str, what: str) -> SnapshotDamaged:
    return SnapshotDamaged(
        what,
        subject=url,
        next_step=hint(
            "Specify a time before the damaged segment, or a snapshot taken after it. List the snapshots:",
            ShellCommand("etcd-dr snapshot list"),
        ),
    )
