"""Read the changes between a snapshot and a restore point, in revision order.

Segments are downloaded concurrently and verified before use. A segment is unusable if it is missing, damaged, unsigned,
from another cluster or a renamed copy. In that case, the reader falls back to other segments with the same revisions,
such as a merged segment or a segment from another replica.

Revisions are consecutive, so a missing change always raises an error instead of producing a partial result. The error
identifies the segment and the last readable revision.
"""

from __future__ import annotations

import gc
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import TypeVar

from etcd_dr.domain.changes.change_log import Moment, Segment, SegmentRecord
from etcd_dr.domain.changes.payload import Change, Changes, cut
from etcd_dr.domain.protobuf import Malformed
from etcd_dr.domain.snapshots.raised_revisions import revision_of
from etcd_dr.domain.timestamps import time_document
from etcd_dr.errors import SnapshotDamaged, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import UNUSABLE, list_changes, open_payload, read_stored_segment

_AT_ONCE = 16
"""The number of concurrent downloads. At 50 ms per request, an hour of segments takes one or two seconds."""
_BYTES_AT_ONCE = 8 << 20
"""The limit on the stored size of prefetched segments. Segments are decoded later, one at a time."""

_Found = TypeVar("_Found")


def read_ahead(
    segments: Iterable[Segment], read: Callable[[Segment], _Found], *, bytes_at_once: int
) -> Generator[tuple[Segment, Future[_Found]]]:
    """Yield each segment in order with a future for the result of `read`, while prefetching the next segments.

    At most `max_bytes` are prefetched, unless a single segment is larger.
    """
    in_flight: deque[tuple[Segment, Future[_Found]]] = deque()
    remaining = deque(segments)
    with ThreadPoolExecutor(_AT_ONCE, thread_name_prefix="changes") as pool:
        try:
            while in_flight or remaining:
                while remaining and len(in_flight) < _AT_ONCE:
                    size = sum(segment.size_bytes for segment, _ in in_flight) + remaining[0].size_bytes
                    if in_flight and size > bytes_at_once:
                        break
                    segment = remaining.popleft()
                    in_flight.append((segment, pool.submit(read, segment)))
                yield in_flight.popleft()
        finally:
            pool.shutdown(wait=False, cancel_futures=True)


def read_instead(
    unusable: Segment, archive: Archive, read: Callable[[Segment], _Found], *, after: int
) -> Iterator[tuple[Segment, _Found]]:
    """Yield other segments that cover an unusable segment's revisions, each with the result of `read`.

    Iteration starts after revision `after` and stops at the first gap. The store is listed again, because the unusable
    segment may have been merged into a new segment since the last listing.
    """
    others = [other for other in list_changes(archive, unusable.stretch) if other != unusable]
    while after < unusable.name.last:
        candidates = [other for other in others if other.name.first <= after + 1 <= other.name.last]
        if not candidates:
            return
        best = max(candidates, key=lambda other: other.name.last)
        others.remove(best)
        with suppress(*UNUSABLE):
            result = read(best)
            after = best.name.last
            yield best, result


class ChangesBehind:
    """A single-use iterable of the changes between a restore point's base snapshot and the restore point.

    Iteration raises SnapshotDamaged if changes are missing, Cancelled on cancellation, and the same errors as
    `read_segment`.

    Attributes:
    - `revision` and `at` are the revision and time of the last change read. They start at the snapshot's values.
    - `leases` maps lease IDs to their granted TTLs in seconds. The TTL is 0 if the lease no longer existed when the
      recorder queried it.
    - `cluster_id` is the snapshot's cluster ID. Unless it is None, segments from other clusters are rejected.
    """

    def __init__(self, moment: Moment, archive: Archive, decoder: Decoder) -> None:
        self._moment = moment
        self._archive = archive
        self._decoder = decoder
        self.revision = revision_of(moment.snapshot)
        self.at = moment.snapshot.taken_at
        self.leases: dict[int, int] = {}
        self.cluster_id = moment.snapshot.summary.cluster_id
        self._is_done = False
        self._is_given_up = False

    def give_up(self) -> None:
        """Stop the iteration before the next segment. This may be called from another thread."""
        self._is_given_up = True

    def __iter__(self) -> Iterator[Change]:
        for part in self.parts():
            yield from part

    def parts(self) -> Iterator[Changes]:
        """Yield the changes one segment at a time."""
        for segment, download in read_ahead(self._moment.segments, self._stored, bytes_at_once=_BYTES_AT_ONCE):
            self._archive.context.raise_if_cancelled()
            if self._is_done or self._is_given_up:
                return
            try:
                record, changes = self._opened(segment, *download.result())
            except UNUSABLE as error:
                for _, (record, changes) in read_instead(segment, self._archive, self._read, after=self.revision):
                    yield self._part(record, changes)
                    # A replacement may be shorter than the unusable segment and still reach the restore point.
                    if self._moment.revision is None:
                        self._is_done |= record.until >= self._moment.at
                    else:
                        self._is_done |= record.last_revision >= self._moment.revision
                    if self._is_done:
                        break
                if self.revision < segment.name.last and not self._is_done:
                    next_step = error.next_step if isinstance(error.__cause__, StoreError) else ""
                    raise self._ends_here(error.message, segment, mend=next_step) from error
                continue
            if record.first_revision > self.revision + 1:
                raise self._ends_here(f"revision {self.revision + 1} is missing before this segment", segment)
            yield self._part(record, changes)

    def _read(self, segment: Segment) -> tuple[SegmentRecord, Changes]:
        return self._opened(segment, *self._stored(segment))

    def _stored(self, segment: Segment) -> tuple[SegmentRecord, bytes]:
        self._archive.context.raise_if_cancelled()
        return read_stored_segment(self._archive, segment)

    def _opened(self, segment: Segment, record: SegmentRecord, stored: bytes) -> tuple[SegmentRecord, Changes]:
        url = self._archive.store.url(segment.key(self._archive.layout))
        payload = open_payload(record, stored, url, self._decoder, is_examined=True)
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
            changes = cut(payload, record.first_revision)
        except Malformed as error:
            raise SnapshotDamaged(f"cannot parse the segment: {error}", subject=url) from error
        if changes.next_revision != record.last_revision + 1:
            message = f"the segment ends at revision {changes.next_revision - 1}, expected {segment.name.last}"
            raise SnapshotDamaged(message, subject=url)
        return record, changes

    def _part(self, record: SegmentRecord, changes: Changes) -> Changes:
        """Return a segment's unread changes up to the restore point, and advance the current position past them."""
        target_revision = self._moment.revision
        at = self._moment.at
        first = changes.count_up_to(self.revision)
        last = max(first, changes.count_by(at) if target_revision is None else changes.count_up_to(target_revision))
        self._is_done = last < len(changes)
        self.leases |= changes.leases
        part = changes.part(first, last)
        if len(part):
            self.revision = int(part.main[-1])
            self.at = part.times[-1][1] if part.times else record.until
        return part

    def _ends_here(self, reason: str, segment: Segment, *, mend: str = "") -> SnapshotDamaged:
        return SnapshotDamaged(
            f"cannot read the change log after revision {self.revision} ({time_document(self.at)}): {reason}",
            subject=self._archive.store.url(segment.key(self._archive.layout)),
            next_step=hint(
                mend,
                "The data up to that revision is available. To fetch it, run:",
                ShellCommand(f"etcd-dr snapshot fetch --at-revision {self.revision} --to FILE"),
            ),
            context={"revision": self.revision},
        )
