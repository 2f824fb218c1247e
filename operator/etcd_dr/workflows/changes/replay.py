"""Read the changes between a snapshot and a restore point, in revision order.

If a change log segment is missing, damaged, unsigned, renamed or from another cluster, the reader falls back to other
segments that cover the same revisions. Revisions are consecutive, so the reader detects any gap and raises an error
instead of returning a partial result.
"""

from __future__ import annotations

import gc
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from typing import TypeVar

from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.domain.changes.change_log import RestorePoint, Segment, SegmentRecord, UnconfirmedEnd
from etcd_dr.domain.changes.payload import ChangeBatch, ChangeEvent, parse_payload
from etcd_dr.domain.protobuf import MalformedProtobuf
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.errors import SnapshotDamaged, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import (
    UNUSABLE_SEGMENT_ERRORS,
    decode_payload,
    list_changes,
    read_stored_segment,
    replaceable_segment_errors,
)

_PREFETCH_SEGMENTS = 16
"""The number of segments to download concurrently.

At 50 ms per request, downloading one hour of recorded changes takes one or two seconds.
"""
_PREFETCH_BYTES = 8 << 20
"""The maximum total size of the prefetched segments before decoding. They are later decoded one at a time."""

_ResultT = TypeVar("_ResultT")


def read_ahead(
    segments: Iterable[Segment], read: Callable[[Segment], _ResultT], *, max_bytes: int
) -> Generator[tuple[Segment, Future[_ResultT]]]:
    """Read segments in background threads, and yield a (segment, future) pair for each segment in order.

    At most `max_bytes` are prefetched at a time. A segment that exceeds this limit is read on its own.
    """
    in_flight: deque[tuple[Segment, Future[_ResultT]]] = deque()
    remaining = deque(segments)
    with DaemonThreadPool(_PREFETCH_SEGMENTS) as pool:
        try:
            while in_flight or remaining:
                while remaining and len(in_flight) < _PREFETCH_SEGMENTS:
                    size = sum(segment.size_bytes for segment, _ in in_flight) + remaining[0].size_bytes
                    if in_flight and size > max_bytes:
                        break
                    segment = remaining.popleft()
                    in_flight.append((segment, pool.submit(read, segment)))
                yield in_flight.popleft()
        finally:
            pool.shutdown(wait=False, cancel_futures=True)


def read_replacements(
    unusable: Segment, archive: Archive, read: Callable[[Segment], _ResultT], *, after: int
) -> Iterator[tuple[Segment, _ResultT]]:
    """Read replacements for an unusable segment, and yield (segment, result) pairs.

    Reading starts at revision `after + 1` and stops early if there is a gap. The store is listed again, because the
    unusable segment may since have been merged into a larger one.
    """
    others = [other for other in list_changes(archive, unusable.recording_id) if other != unusable]
    while after < unusable.name.last:
        candidates = [other for other in others if other.name.first <= after + 1 <= other.name.last]
        if not candidates:
            return
        best = max(candidates, key=lambda other: other.name.last)
        others.remove(best)
        with suppress(*replaceable_segment_errors(archive)):
            result = read(best)
            after = best.name.last
            yield best, result


class ChangeReplay:
    """A single-use iterable of the changes from a base snapshot up to a restore point.

    Iteration raises SnapshotDamaged if changes are missing. It can also raise Cancelled or any error from
    `read_segment`.

    Attributes:
    - `revision` and `at` are the revision and time of the last change read, initialized from the snapshot.
    - `unconfirmed_end` is set if the last changes that were read may have come from a lagging member.
    - `leases` maps lease IDs to their granted TTLs in seconds. The TTL is 0 if the lease no longer existed when the
      recorder queried it.
    - `cluster_id` is the snapshot's cluster ID. If it is set, segments from other clusters are rejected.
    """

    def __init__(self, restore_point: RestorePoint, archive: Archive, decoder: Decoder) -> None:
        self._restore_point = restore_point
        self._archive = archive
        self._decoder = decoder
        self.revision = revision_of(restore_point.snapshot)
        self.at = restore_point.snapshot.taken_at
        self.unconfirmed_end: UnconfirmedEnd | None = None
        self.leases: dict[int, int] = {}
        self.cluster_id = restore_point.snapshot.summary.cluster_id
        self._is_done = False
        self._is_stopped = False

    def stop(self) -> None:
        """Stop the iteration before the next segment. This may be called from another thread."""
        self._is_stopped = True

    def __iter__(self) -> Iterator[ChangeEvent]:
        for part in self.parts():
            yield from part

    def parts(self) -> Iterator[ChangeBatch]:
        for segment, download in read_ahead(self._restore_point.segments, self._download, max_bytes=_PREFETCH_BYTES):
            self._archive.context.raise_if_cancelled()
            if self._is_done or self._is_stopped:
                return
            try:
                record, changes = self._decode(segment, *download.result())
            except replaceable_segment_errors(self._archive) as error:
                for _, (record, changes) in read_replacements(segment, self._archive, self._read, after=self.revision):
                    yield self._advance(record, changes)
                    # A replacement may be shorter than the unusable segment and still reach the restore point.
                    if self._restore_point.revision is None:
                        self._is_done |= record.until >= self._restore_point.at
                    else:
                        self._is_done |= record.last_revision >= self._restore_point.revision
                    if self._is_done:
                        break
                if self.revision < segment.name.last and not self._is_done:
                    if not isinstance(error, UNUSABLE_SEGMENT_ERRORS):  # An unreadable store may have a good copy.
                        error.next_step = self._available_data_hint(error.next_step, f"revision {self.revision}")
                        raise
                    next_step = error.next_step if isinstance(error.__cause__, StoreError) else ""
                    raise self._unreadable_log_error(error.message, segment, next_step=next_step) from error
                continue
            if record.first_revision > self.revision + 1:
                raise self._unreadable_log_error(
                    f"revision {self.revision + 1} is missing before this segment", segment
                )
            yield self._advance(record, changes)

    def _read(self, segment: Segment) -> tuple[SegmentRecord, ChangeBatch]:
        return self._decode(segment, *self._download(segment))

    def _download(self, segment: Segment) -> tuple[SegmentRecord, bytes]:
        self._archive.context.raise_if_cancelled()
        return read_stored_segment(self._archive, segment)

    def _decode(self, segment: Segment, record: SegmentRecord, stored: bytes) -> tuple[SegmentRecord, ChangeBatch]:
        url = self._archive.store.url(segment.key(self._archive.layout))
        payload = decode_payload(record, stored, url, self._decoder, skip_checksum=True)
        # Each decoder forms a reference cycle with 1-2 MB of buffers. About 50 would accumulate between automatic
        # collections.
        gc.collect(0)
        if self.cluster_id not in (None, record.cluster_id):
            message = (
                f"the segment was recorded from cluster {record.cluster_id}, but the snapshot is from cluster "
                f"{self.cluster_id}"
            )
            raise SnapshotDamaged(message, subject=url)
        try:
            changes = parse_payload(payload, record.first_revision)
        except MalformedProtobuf as error:
            raise SnapshotDamaged(f"cannot parse the segment: {error}", subject=url) from error
        if changes.next_revision != record.last_revision + 1:
            message = f"the segment ends at revision {changes.next_revision - 1}, expected {segment.name.last}"
            raise SnapshotDamaged(message, subject=url)
        return record, changes

    def _advance(self, record: SegmentRecord, changes: ChangeBatch) -> ChangeBatch:
        target_revision = self._restore_point.revision
        at = self._restore_point.at
        first = changes.count_up_to(self.revision)
        last = max(
            first, changes.count_received_by(at) if target_revision is None else changes.count_up_to(target_revision)
        )
        self._is_done = last < len(changes)
        current_at = record.current_at
        before = self.unconfirmed_end
        if current_at is None and self._is_done and before is not None and record.since <= before.until:
            current_at = before.current_at  # The member has caught up, but possibly only after the restore point.
        self.unconfirmed_end = UnconfirmedEnd.of(current_at, record.until)
        self.leases |= changes.leases
        part = changes.part(first, last)
        if len(part):
            self.revision = int(part.main[-1])
            self.at = part.times[-1][1] if part.times else record.until
        return part

    def _unreadable_log_error(self, reason: str, segment: Segment, *, next_step: str = "") -> SnapshotDamaged:
        return SnapshotDamaged(
            f"cannot read the change log after revision {self.revision} ({format_rfc3339(self.at)}): {reason}",
            subject=self._archive.store.url(segment.key(self._archive.layout)),
            next_step=self._available_data_hint(next_step, "that revision"),
            context={"revision": self.revision},
        )

    def _available_data_hint(self, next_step: str, limit: str) -> str:
        return hint(
            next_step,
            f"The data up to {limit} is available. To fetch it, run:",
            ShellCommand(f"etcd-dr snapshot download --at-revision {self.revision} --to FILE"),
        )
