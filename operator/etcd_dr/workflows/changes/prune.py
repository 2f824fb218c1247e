"""Delete expired and redundant change log segments."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import chain

from etcd_dr.domain.changes.change_log import Segment, SegmentName
from etcd_dr.domain.changes.merged import contains
from etcd_dr.domain.changes.retention import SegmentRemoval, redundant_segments
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.errors import ObjectLocked, StoreError, StoreUnreachable
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import UNUSABLE_SEGMENT_ERRORS, read_stored_segment


@dataclass(frozen=True, slots=True)
class PrunedChanges:
    """The result of pruning the change log. `failure` is the first store error not caused by an object lock."""

    removed: tuple[SegmentRemoval, ...] = ()
    failure: StoreError | None = None

    @property
    def freed_bytes(self) -> int:
        return sum(removal.size_bytes for removal in self.removed)


def uncertain_snapshot_names(catalog: Catalog) -> Collection[str]:
    """Return the names of unreadable, uncommitted, hidden and unsigned snapshots. The change log may depend on them."""
    unreadable = {entry.name for entry in catalog.unreadable} | {entry.name for entry in catalog.uncommitted}
    hidden = {snapshot.snapshot_id for snapshot in catalog.hidden}
    return unreadable | hidden | {snapshot.summary.id for snapshot in catalog.unsigned}


def prune_changes(archive: Archive, planned: Sequence[SegmentRemoval], listed: Sequence[Segment]) -> PrunedChanges:
    """Delete the `planned` segments, and any `listed` segments that were merged into a larger segment.

    Call this after deleting expired snapshots. Segments are deleted oldest first. If a segment is under Object Lock,
    the rest of its recording is also locked and is left for the next run. Any other deletion error stops pruning and is
    reported in the result.

    Raises StoreError if the store cannot be read.
    """
    planned_segments = {segment for removal in planned for segment in removal.segments}
    removed = []
    failure = None
    # Iterate lazily. The generator detects locks by checking whether its previous removal took effect.
    for removal in chain(
        planned, _redundant_segments(archive, [segment for segment in listed if segment not in planned_segments])
    ):
        if removal.segments[0] in planned_segments and (failure := _remove_unlisted_parts(archive, removal, listed)):
            break
        deleted, failure = _remove(archive, removal)
        if deleted:
            removed.append(replace(removal, segments=deleted))
            archive.emit(
                "changes.pruned",
                stretch=str(removal.recording_id),
                segments=len(deleted),
                bytes=removed[-1].size_bytes,
                reason=removal.reason,
            )
        if failure is not None:
            break
    return PrunedChanges(tuple(removed), failure)


def _redundant_segments(archive: Archive, listed: Sequence[Segment]) -> Iterator[SegmentRemoval]:
    """Yield a `SegmentRemoval` for each group of segments that was merged into a larger segment.

    The merged segment's signature and checksum are verified first, which requires no decryption key. The caller must
    delete each group before advancing the iterator. If a group's first segment was not deleted, Object Lock is assumed
    to be the cause, and the rest of that recording is skipped.
    """
    covered: dict[Segment, list[Segment]] = {}
    for segment, merged in redundant_segments(listed):
        covered.setdefault(merged, []).append(segment)
    locked: set[SnapshotId] = set()
    for merged, segments in covered.items():
        if merged.recording_id in locked:
            continue
        try:
            read_stored_segment(archive, merged)
        except UNUSABLE_SEGMENT_ERRORS:
            continue
        yield SegmentRemoval(merged.recording_id, tuple(segments), "merged into a larger segment")
        if archive.size_of(segments[0].key(archive.layout)) is not None:
            locked.add(merged.recording_id)


def _remove_unlisted_parts(archive: Archive, removal: SegmentRemoval, listed: Sequence[Segment]) -> StoreError | None:
    """Delete the parts that the listing of a large log has omitted, and return the error that prevented it, if any.

    They must not outlast their merged segments, because they would then count toward the limit of a listing.
    """
    names = [segment.name for segment in removal.segments]
    expired = SegmentName(
        min(name.first for name in names),
        max(name.last for name in names),
        min(name.since for name in names),
        max(name.until for name in names),
    )
    listed_names = {segment.name for segment in listed if segment.recording_id == removal.recording_id}
    folder = archive.layout.recording(removal.recording_id)
    for entry in archive.store.list(folder):
        with suppress(ValueError):
            part = Segment(removal.recording_id, SegmentName.parse(entry.key.removeprefix(folder)), entry.size_bytes)
            if part.name not in listed_names and contains(expired, part.name):
                deleted, failure = _remove(archive, replace(removal, segments=(part,)))
                if not deleted:
                    return failure
    return None


def _remove(archive: Archive, removal: SegmentRemoval) -> tuple[tuple[Segment, ...], StoreError | None]:
    """Delete segments in order, and stop at the first deletion that fails.

    Returns the deleted segments and the error, if any. A deletion that is blocked by Object Lock does not count as an
    error.
    """
    deleted: list[Segment] = []
    for segment in removal.segments:
        archive.context.raise_if_cancelled()
        try:
            archive.store.delete(segment.key(archive.layout))
        except ObjectLocked:
            break
        except StoreUnreachable:
            raise
        except StoreError as error:
            return tuple(deleted), error
        deleted.append(segment)
    return tuple(deleted), None
