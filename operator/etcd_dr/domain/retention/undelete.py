"""Selects the deleted objects for `snapshot undelete` to restore.

With versioning or soft delete, etcd-dr's own deletions also leave hidden objects, and must not be undone.
This applies to removed snapshots, discarded uploads, removed pins, pruned change log segments, schedule slot claims,
backlog records and released recovery locks. Snapshots are identified by their removal records, and the rest by name
and deletion time. If that time is unknown, every object that could protect or restore data is selected.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

from etcd_dr.domain.changes.change_log import Segment, SegmentName
from etcd_dr.domain.changes.retention import redundant_segments
from etcd_dr.domain.layout import AWAITED_PREFIX, MANIFEST_NAME, PIN_NAME, ClusterLayout, SnapshotId
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.hidden import HiddenObject, HiddenSnapshot, first_deletion_time

_FOLDER_DELETION_TIME = timedelta(minutes=1)
"""The longest time that deleting all objects in one snapshot folder is expected to take."""
_CLUSTER_DELETION_TIME = timedelta(hours=1)
"""The longest time that deleting all objects of a cluster is expected to take.

Overestimating is harmless. If a pruned change log segment is restored by mistake, the retention policy removes it
again.
"""


@dataclass(frozen=True, slots=True)
class UndeletePlan:
    snapshots: tuple[HiddenSnapshot, ...]
    snapshot_objects: tuple[HiddenObject, ...]
    segments: tuple[HiddenObject, ...]
    records: tuple[HiddenObject, ...]

    @property
    def objects(self) -> tuple[HiddenObject, ...]:
        return (*self.records, *self.segments, *self.snapshot_objects)

    @property
    def batches(self) -> tuple[list[HiddenObject], list[HiddenObject]]:
        """The objects to restore, split into two batches.

        The manifests are in the second batch, so that a snapshot does not reappear in listings until it is complete.
        """
        manifests = [hidden for hidden in self.objects if hidden.key.endswith(f"/{MANIFEST_NAME}")]
        others = [hidden for hidden in self.objects if not hidden.key.endswith(f"/{MANIFEST_NAME}")]
        return others, manifests


def plan_undelete(
    layout: ClusterLayout,
    catalog: Catalog,
    hidden_objects: Sequence[HiddenObject],
    listed_segments: Sequence[Segment],
) -> UndeletePlan:
    snapshot_ids = {snapshot.snapshot_id for snapshot in catalog.hidden}
    snapshot_ids |= {snapshot.summary.id for snapshot in catalog.all_snapshots}
    return UndeletePlan(
        snapshots=catalog.hidden,
        snapshot_objects=tuple(_snapshot_objects(layout, hidden_objects, snapshot_ids)),
        segments=tuple(_segments(layout, catalog, hidden_objects, listed_segments)),
        records=tuple(_records(layout, hidden_objects, snapshot_ids)) if catalog.hidden else (),
    )


def _snapshot_objects(
    layout: ClusterLayout, hidden_objects: Iterable[HiddenObject], snapshot_ids: set[str]
) -> Iterator[HiddenObject]:
    folders: defaultdict[str, dict[str, HiddenObject]] = defaultdict(dict)
    for hidden in hidden_objects:
        snapshot_id, _, name = hidden.key.removeprefix(layout.snapshots).partition("/")
        if (
            hidden.key.startswith(layout.snapshots)
            and snapshot_id in snapshot_ids
            and not name.startswith(AWAITED_PREFIX)
        ):
            folders[snapshot_id][name] = hidden
    for folder in folders.values():
        pin = folder.pop(PIN_NAME, None)
        yield from folder.values()
        if pin is not None and folder:
            deleted_at = first_deletion_time(folder.values())
            if deleted_at is None or pin.hidden_at is None or pin.hidden_at >= deleted_at - _FOLDER_DELETION_TIME:
                yield pin


def _records(
    layout: ClusterLayout, hidden_objects: Iterable[HiddenObject], snapshot_ids: set[str]
) -> Iterator[HiddenObject]:
    cluster_records = {layout.newest, layout.index, layout.maintenance}
    prefixes = (layout.undo, layout.marker.removesuffix(".json"))  # The marker has extensions.
    for hidden in hidden_objects:
        key = hidden.key
        is_recovery_record = key.startswith(layout.recoveries) and "/" in key.removeprefix(layout.recoveries)
        removed_id = key.removeprefix(layout.removed).removesuffix(".json")
        is_removal_record = key.startswith(layout.removed) and removed_id not in snapshot_ids
        if key in cluster_records or is_recovery_record or is_removal_record or key.startswith(prefixes):
            yield hidden


def _segments(
    layout: ClusterLayout, catalog: Catalog, hidden_objects: Iterable[HiddenObject], listed: Sequence[Segment]
) -> Iterator[HiddenObject]:
    """Yield the deleted change log segments that should be restored.

    Skips segments that duplicate a segment in `listed`, or that were deleted more than `_CLUSTER_DELETION_TIME` before
    the first unexpected deletion. Without deletion times, skips all duplicates and the segments that precede every
    snapshot.
    """
    hidden_segments = dict(_parse_segments(layout, hidden_objects))
    merged_into = dict(redundant_segments([*listed, *hidden_segments]))
    unique = {segment: hidden for segment, hidden in hidden_segments.items() if segment not in merged_into}
    unexpected: list[HiddenObject | HiddenSnapshot] = [
        *catalog.hidden,
        *_unexplained_deletions(unique, listed, catalog),
    ]
    if not unexpected:
        return
    started_at = first_deletion_time(unexpected)
    snapshot_times = [snapshot.taken_at for snapshot in catalog.hidden]
    snapshot_times += [snapshot.taken_at for snapshot in catalog.all_snapshots]
    oldest_at = min(snapshot_times, default=None)
    for segment, hidden in hidden_segments.items():
        if started_at is None or hidden.hidden_at is None:
            is_needed = segment in unique and (oldest_at is None or segment.name.until >= oldest_at)
        else:
            is_redundant = segment in merged_into and merged_into[segment] not in hidden_segments
            is_needed = hidden.hidden_at >= started_at - _CLUSTER_DELETION_TIME and not is_redundant
        if is_needed:
            yield hidden


def _unexplained_deletions(
    hidden_segments: dict[Segment, HiddenObject], listed: Sequence[Segment], catalog: Catalog
) -> Iterator[HiddenObject]:
    """Yield the segments whose deletion the retention policy does not explain.

    The policy always deletes a recording's oldest segments first, and never deletes changes made after the newest
    verified snapshot.
    """
    oldest_listed: dict[SnapshotId, SegmentName] = {}
    for segment in sorted(listed):
        oldest_listed.setdefault(segment.recording_id, segment.name)
    snapshot_times = [snapshot.taken_at for snapshot in catalog.hidden]
    if catalog.newest_verified is not None:
        snapshot_times.append(catalog.newest_verified.taken_at)
    newest_at = max(snapshot_times, default=None)
    for segment, hidden in hidden_segments.items():
        leaves_gap = segment.name > oldest_listed.get(segment.recording_id, segment.name)
        if leaves_gap or (newest_at is not None and segment.name.until > newest_at):
            yield hidden


def _parse_segments(
    layout: ClusterLayout, hidden_objects: Iterable[HiddenObject]
) -> Iterator[tuple[Segment, HiddenObject]]:
    for hidden in hidden_objects:
        if hidden.key.startswith(layout.changes):
            recording_id, _, name = hidden.key.removeprefix(layout.changes).partition("/")
            with suppress(ValueError):
                yield Segment(SnapshotId.parse(recording_id), SegmentName.parse(name), hidden.size_bytes), hidden
