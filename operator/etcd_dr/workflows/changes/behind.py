"""The changes behind a snapshot up to a moment: read several segments at a time, checked, and in the order of their revisions.

- Revisions have no holes, so a missing change ends it with an error, and never with less than was asked for.
- A segment that is gone, damaged, unsigned, foreign or another one's copy is never used. Where replicas recorded the same, or neighbours
  have grown together, others have the same revisions, and are taken instead.
- An error names the segment, and up to where the log can be had.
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
from etcd_dr.ports.object_store import Decoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import UNUSABLE, list_changes, open_payload, read_stored_segment

_AT_ONCE = 16
"""Segments that are asked for at a time: with 50 ms a request, an hour of them takes a second or two."""
_BYTES_AT_ONCE = 8 << 20
"""The same in bytes. They wait as they are stored, and are opened one by one."""

_Found = TypeVar("_Found")


def read_ahead(
    segments: Iterable[Segment], read: Callable[[Segment], _Found], *, bytes_at_once: int
) -> Generator[tuple[Segment, Future[_Found]]]:
    """Yield the segments in order with what came of reading them, while the next ones are read: so many bytes, or one."""
    waiting: deque[tuple[Segment, Future[_Found]]] = deque()
    to_come = deque(segments)
    with ThreadPoolExecutor(_AT_ONCE, thread_name_prefix="changes") as pool:
        try:
            while waiting or to_come:
                while to_come and len(waiting) < _AT_ONCE:
                    size = sum(segment.size_bytes for segment, _ in waiting) + to_come[0].size_bytes
                    if waiting and size > bytes_at_once:
                        break
                    segment = to_come.popleft()
                    waiting.append((segment, pool.submit(read, segment)))
                yield waiting.popleft()
        finally:
            pool.shutdown(wait=False, cancel_futures=True)


def read_instead(
    bad: Segment, archive: Archive, read: Callable[[Segment], _Found], *, after: int
) -> Iterator[tuple[Segment, _Found]]:
    """Yield what others have of an unusable segment's revisions behind one, in order, as far as that goes without a hole.

    Neighbours grow together while a log is read: then what was listed is gone, and another one has taken its place.
    """
    others = [other for other in list_changes(archive, bad.stretch) if other != bad]
    while after < bad.name.last:
        fitting = [other for other in others if other.name.first <= after + 1 <= other.name.last]
        if not fitting:
            return
        best = max(fitting, key=lambda other: other.name.last)
        others.remove(best)
        with suppress(*UNUSABLE):
            found = read(best)
            after = best.name.last
            yield best, found


class ChangesBehind:
    """All changes behind the snapshot of a moment, up to there. It can be read once.

    `revision` and `at` are those of the last change that came, and at first those of the snapshot; `leases` are the granted seconds of
    those that the log knows, 0 where one was gone before it was asked about. Changes are refused that are not of the snapshot's
    `cluster_id`, unless that is None. Reading raises SnapshotDamaged and what else
    `read_segment` raises, and Cancelled.
    """

    def __init__(self, moment: Moment, archive: Archive, decoder: Decoder) -> None:
        self._moment = moment
        self._archive = archive
        self._decoder = decoder
        self.revision = revision_of(moment.snapshot)
        self.at = moment.snapshot.taken_at
        self.leases: dict[int, int] = {}
        self.cluster_id = moment.snapshot.summary.cluster_id
        self._is_done = self._is_given_up = False

    def give_up(self) -> None:
        """End the reading soon, from another thread: nobody needs it any more."""
        self._is_given_up = True

    def __iter__(self) -> Iterator[Change]:
        for part in self.parts():
            yield from part

    def parts(self) -> Iterator[Changes]:
        """Yield the changes, by the segment."""
        for segment, found in read_ahead(self._moment.segments, self._stored, bytes_at_once=_BYTES_AT_ONCE):
            self._archive.context.raise_if_cancelled()
            if self._is_done or self._is_given_up:
                return
            try:
                read = self._opened(segment, *found.result())
            except UNUSABLE as error:
                for _, other in read_instead(
                    segment, self._archive, lambda each: self._opened(each, *self._stored(each)), after=self.revision
                ):
                    yield self._part(*other)
                    # It may have less than the unusable one, and all that is wanted.
                    end, record = self._moment.revision, other[0]
                    self._is_done |= record.until >= self._moment.at if end is None else record.last_revision >= end
                    if self._is_done:
                        break
                if self.revision < segment.name.last and not self._is_done:
                    mend = error.next_step if isinstance(error.__cause__, StoreError) else ""
                    raise self._ends_here(error.message, segment, mend=mend) from error
                continue
            if read[0].first_revision > self.revision + 1:
                raise self._ends_here(f"revision {self.revision + 1} is missing before this segment", segment)
            yield self._part(*read)

    def _stored(self, segment: Segment) -> tuple[SegmentRecord, bytes]:
        self._archive.context.raise_if_cancelled()
        return read_stored_segment(self._archive, segment)

    def _opened(self, segment: Segment, record: SegmentRecord, stored: bytes) -> tuple[SegmentRecord, Changes]:
        url = self._archive.store.url(segment.key(self._archive.layout))
        payload = open_payload(record, stored, url, self._decoder, is_examined=True)
        gc.collect(0)  # a decoder is a cycle with buffers of a MB or two, and Python would keep some fifty of them
        if self.cluster_id not in (None, record.cluster_id):
            wrong = (
                f"the segment was recorded from cluster {record.cluster_id}, but the snapshot is from cluster "
                f"{self.cluster_id}"
            )
            raise SnapshotDamaged(wrong, subject=url)
        try:
            found = cut(payload, record.first_revision)
        except Malformed as error:
            raise SnapshotDamaged(f"cannot parse the segment: {error}", subject=url) from error
        if found.next_revision != record.last_revision + 1:
            wrong = f"the segment ends at revision {found.next_revision - 1}, expected {segment.name.last}"
            raise SnapshotDamaged(wrong, subject=url)
        return record, found

    def _part(self, record: SegmentRecord, found: Changes) -> Changes:
        """Return what is behind all that came before, and not behind the moment."""
        end = self._moment.revision
        at = self._moment.at
        first = found.count_up_to(self.revision)
        last = max(first, found.count_by(at) if end is None else found.count_up_to(end))
        self._is_done = last < len(found)
        self.leases |= found.leases
        part = found.part(first, last)
        if len(part):
            self.revision = int(part.main[-1])
            self.at = part.times[-1][1] if part.times else record.until
        return part

    def _ends_here(self, what: str, segment: Segment, *, mend: str = "") -> SnapshotDamaged:
        return SnapshotDamaged(
            f"cannot read the change log after revision {self.revision} ({time_document(self.at)}): {what}",
            subject=self._archive.store.url(segment.key(self._archive.layout)),
            next_step=hint(
                mend,
                "The data up to that revision is available. To fetch it, run:",
                ShellCommand(f"etcd-dr snapshot fetch --at-revision {self.revision} --to FILE"),
            ),
            context={"revision": self.revision},
        )
