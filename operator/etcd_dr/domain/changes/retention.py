"""Retention rules for the change log and its base snapshots.

The retention period (`keep`) is measured backward from the newest verified snapshot, not from the current time. This
prevents data from expiring if backups stop or a clock is wrong (see `snapshots/elapsed.py`). A configuration that does
not enable recording may not be the recorder's, so it expires nothing until the entire log is older than the period.

To preserve every restore point in that period, these snapshots are kept for each continuous span of the log:

- The first base snapshot: the newest snapshot taken before the retention period, or else the oldest snapshot in the
  span.
- The newest snapshot of each day, as with `keep_daily`, so that a restore replays at most about a day of changes.

These log segments are removed, oldest first:

- Segments that precede the first base snapshot, even if an older snapshot is pinned or kept long term.
- Segments that have no base snapshot. They are removed only after one day, because another replica may still be
  uploading the snapshot.
- Segments whose changes are all contained in another segment (`redundant_segments`). This happens if segments were
  merged or if two replicas recorded the same changes.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from itertools import groupby

from etcd_dr.domain.changes.change_log import ChangeLog, LogSpan, Segment
from etcd_dr.domain.changes.merged import contains
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.elapsed import expiry_cutoff
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.timeline import build_timeline

_ORPHAN_GRACE_PERIOD = timedelta(days=1)
_ALWAYS = datetime.min.replace(tzinfo=UTC)


@dataclass(frozen=True, slots=True)
class RetainedLog:
    log: ChangeLog
    keep: timedelta
    is_period_known: bool = True

    def kept_since(self, snapshots: Sequence[Snapshot], newest: Snapshot) -> datetime:
        since = expiry_cutoff(snapshots, newest, self.keep)
        if self.is_period_known or all(span.until < since for span in self.log.spans):
            return since
        return _ALWAYS


@dataclass(frozen=True, slots=True)
class SegmentRemoval:
    recording_id: SnapshotId
    segments: tuple[Segment, ...]
    reason: str

    @property
    def size_bytes(self) -> int:
        return sum(segment.size_bytes for segment in self.segments)


def bases_to_keep(
    retained: RetainedLog, snapshots: Sequence[Snapshot], *, time_zone: tzinfo = UTC
) -> Mapping[str, str]:
    """Return the snapshots required by the change log, as a mapping from ID to retention reason.

    `snapshots` must contain all snapshots, oldest first.
    """
    newest = build_timeline(snapshots).latest
    if newest is None:
        return {}
    since = retained.kept_since(snapshots, newest)
    needed = {
        snapshot.summary.id: "marks part of the change log as invalid"
        for snapshot in _mismatched_snapshots(retained, snapshots)
    }
    for span in retained.log.without_mismatches(snapshots).spans:
        bases = span.bases(snapshots)
        first = _first_base(span, bases, since)
        if first is None or span.until < since:
            continue
        for day, same_day in groupby(bases[bases.index(first) + 1 :], key=lambda snapshot: _day(snapshot, time_zone)):
            needed.setdefault(
                _preferred_base(list(same_day)).summary.id,
                f"base snapshot for point-in-time recovery ({day} and the following day)",
            )
        window_start = max(since, span.received_by(revision_of(first)))
        needed[first.summary.id] = f"base snapshot for point-in-time recovery since {window_start:%Y-%m-%d %H:%M} UTC"
    return needed


def removable_segments(
    segments: Iterable[Segment],
    snapshots: Sequence[Snapshot],
    *,
    keep: timedelta,
    is_period_known: bool = True,
    uncertain_ids: Collection[str] = (),
) -> tuple[SegmentRemoval, ...]:
    """Return the change log segments that have expired or no longer have a base snapshot.

    `snapshots` contains the usable snapshots that the retention policy keeps, oldest first. `uncertain_ids` contains
    the IDs of snapshots whose state is unknown. Unexpired segments that may depend on one of those snapshots are kept.
    """
    newest = build_timeline(snapshots).latest
    if newest is None:
        return ()
    listed = sorted(segments)
    log = ChangeLog.of(listed)
    since = RetainedLog(log, keep, is_period_known).kept_since(snapshots, newest)
    if since == _ALWAYS:
        return ()
    removals = []
    for span in log.spans:
        first = _first_base(span, span.bases(snapshots), since)
        end = span.last + 1
        until = span.until
        reason = "older than change_log.retention"
        if first is not None:
            end = revision_of(first)
            until = first.taken_at
        # A span that looks expired but has newer revisions was recorded with a slow clock.
        if span.until < since and span.last <= revision_of(newest):
            end = span.last + 1
            until = span.until
        elif first is None or span.received_by(revision_of(first)) > since:
            if any(name == str(span.recording_id) or _is_within(name, span) for name in uncertain_ids):
                continue
            until = min(until, expiry_cutoff(snapshots, newest, _ORPHAN_GRACE_PERIOD))
            reason = "its base snapshot no longer exists"
        removable = tuple(
            segment
            for segment in listed
            if segment.recording_id == span.recording_id
            and span.first - 1 <= segment.name.last < end
            and segment.name.until <= until
        )
        if removable:
            removals.append(SegmentRemoval(span.recording_id, removable, reason))
    return tuple(removals)


def windows_lost_without(
    log: ChangeLog, snapshots: Sequence[Snapshot], deleted_ids: Collection[SnapshotId]
) -> tuple[tuple[datetime, datetime], ...]:
    """Return the recovery windows that would be lost by deleting the given snapshots, oldest first.

    `snapshots` must contain all snapshots, oldest first.
    """
    remaining = [snapshot for snapshot in snapshots if snapshot.id not in deleted_ids]
    remaining_windows = [(window.since, window.until) for window in log.recovery_windows(remaining)]
    lost = []
    for window in log.recovery_windows(snapshots):
        since = window.since
        for start, end in remaining_windows:
            if start <= window.until and end >= since:
                if start > since:
                    lost.append((since, start))
                since = max(since, end)
        if since < window.until:
            lost.append((since, window.until))
    return tuple(lost)


def redundant_segments(segments: Iterable[Segment]) -> Iterator[tuple[Segment, Segment]]:
    """Yield each redundant segment with another segment that covers its revision and time ranges."""
    listed = sorted(segments)
    for span in ChangeLog.of(listed).spans:
        used = set(span.segments)
        end_positions = [(segment.name.last, segment.name.until) for segment in span.segments]
        for segment in listed:
            if segment.recording_id != span.recording_id or segment in used:
                continue
            index = bisect_left(end_positions, (segment.name.last, segment.name.until))
            if index < len(end_positions) and contains(span.segments[index].name, segment.name):
                yield segment, span.segments[index]


def _mismatched_snapshots(retained: RetainedLog, snapshots: Sequence[Snapshot]) -> Iterator[Snapshot]:
    """Yield the snapshots whose data did not match the change log.

    These snapshots must be kept, because their manifests mark part of the log as invalid. Deleting them would make that
    part appear valid again.
    """
    last_revisions = {str(span.recording_id): span.last for span in retained.log.spans}
    for snapshot in snapshots:
        comparison = snapshot.summary.changes
        if (
            comparison is not None
            and not comparison.agrees
            and last_revisions.get(comparison.stretch, 0) > comparison.after
        ):
            yield snapshot


def _first_base(span: LogSpan, bases: Sequence[Snapshot], since: datetime) -> Snapshot | None:
    """Return the base snapshot for replaying `span` starting at `since`, or None if there is none.

    `bases` contains the candidate snapshots and must be sorted by revision.
    """
    candidates = [snapshot for snapshot in bases if revision_of(snapshot) < span.last or snapshot.taken_at < span.until]
    before = [snapshot for snapshot in candidates if span.received_by(revision_of(snapshot)) <= since]
    if not before:
        return candidates[0] if candidates else None
    return _preferred_base(before)


def _preferred_base(snapshots: Sequence[Snapshot]) -> Snapshot:
    return next((snapshot for snapshot in reversed(snapshots) if snapshot.is_verified), snapshots[-1])


def _day(snapshot: Snapshot, time_zone: tzinfo) -> str:
    return f"{snapshot.taken_at.astimezone(time_zone):%Y-%m-%d}"


def _is_within(name: str, span: LogSpan) -> bool:
    try:
        return span.since <= SnapshotId.parse(name).taken_at <= span.until
    except ValueError:
        return False
