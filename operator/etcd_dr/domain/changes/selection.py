"""Resolves a time or revision to a restore point.

If the change log does not cover the requested time or revision, the closest earlier restore point is selected, and the
result includes a note that explains the difference. A later restore point is never selected. If there is no change log,
`domain/snapshots/selection.py` selects a snapshot instead.

Changes are never replayed onto a damaged or untrusted snapshot. They can be replayed onto an imported snapshot if the
recording started from that snapshot.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from etcd_dr.domain.changes.abandoned import describe_abandoned
from etcd_dr.domain.changes.change_log import MAX_ACTIVE_LOG_AGE, ChangeLog, RecoveryWindow, RestorePoint, lags_behind
from etcd_dr.domain.changes.sources import check_store_move, choose_rival
from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.revision_bump import revision_of, revisions_between, written_ranges
from etcd_dr.domain.snapshots.revision_ranges import RevisionRange
from etcd_dr.domain.snapshots.selection import (
    AtRevision,
    AtTime,
    Selector,
    SnapshotSelection,
    describe_skipped,
    find_unique_history,
    select,
)
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count, format_duration
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.errors import SnapshotNotFound, UsageError
from etcd_dr.hints import hint


@dataclass(frozen=True, slots=True)
class RestorePointSelection:
    """The selected restore point, with a note for the user.

    `is_warning` is set if the note reports that the restore point differs, or may differ, from the requested one.
    """

    restore_point: RestorePoint
    is_exact: bool = True
    note: str = ""
    is_warning: bool = False


def select_restore_point(
    catalog: Catalog, log: ChangeLog, selector: Selector, *, uses_content: bool = True, now: datetime | None = None
) -> RestorePointSelection:
    """Return the restore point that matches the selector.

    This function extends `select` with point-in-time restore points and raises the same errors. It also raises
    UsageError if a change log exists and the requested time is in the future, and the errors of `sources.py`.
    """
    warning = ""
    if uses_content:
        warning = check_store_move(catalog, log, selector)
        catalog = choose_rival(catalog, log, selector)
    if not log.spans or not isinstance(selector, AtTime | AtRevision):
        selection = _snapshot_only(select(catalog, selector, uses_content=uses_content), catalog, selector)
    else:
        selection = _RestorePointResolver(catalog, log, now).select(selector, uses_content=uses_content)
    if isinstance(selector, AtRevision):
        point = selection.restore_point
        warning = hint(warning, describe_abandoned(catalog, log, point.snapshot, point.revision or 0, by=selector.by))
    if warning not in selection.note:
        return replace(selection, note=hint(selection.note, warning), is_warning=True)
    return selection


def select_snapshot(catalog: Catalog, selector: Selector, *, uses_content: bool = True) -> RestorePointSelection:
    """Select a restore point without using the change log."""
    return select_restore_point(catalog, ChangeLog.of(()), selector, uses_content=uses_content)


def resolve_history(catalog: Catalog, log: ChangeLog, selector: AtRevision) -> RevisionRange | None:
    """Return the revision history that contains the requested revision.

    A cluster can have several histories, because revision numbers can repeat after a restore. Returns None if no
    history contains the revision. Raises RevisionAmbiguous if more than one history contains the revision and the
    selector specifies no time.
    """

    def revision_time(snapshots: Sequence[Snapshot]) -> datetime | None:
        restore_point = log.at_revision(selector.revision, snapshots)
        return restore_point.at if restore_point is not None else None

    logged = logged_revisions(catalog, log)
    return find_unique_history(catalog, selector.revision, at=selector.by, logged=logged, revision_time=revision_time)


def logged_revisions(catalog: Catalog, log: ChangeLog) -> dict[str, int]:
    """Return the last revision of each span, keyed by the ID of its last base snapshot."""
    logged: dict[str, int] = {}
    for span in log.without_mismatches(catalog.snapshots).spans:
        if bases := span.bases(catalog.snapshots):
            logged[bases[-1].summary.id] = max(span.last, logged.get(bases[-1].summary.id, 0))
    return logged


def _is_abandoned(restore_point: RestorePoint, selector: AtRevision, history: RevisionRange | None) -> bool:
    """Return whether `restore_point` is not from `history`, which had replaced it by the selector's time, if any."""
    if history is None:
        return False
    if selector.by is None:
        return history.excludes(restore_point.snapshot, selector.revision)
    if restore_point.at == selector.by:
        # RevisionAmbiguous suggests this time. With clock skew, it can be after the next history's first snapshot.
        return False
    return history.supersedes(restore_point.snapshot, selector.revision, at=selector.by)


def _snapshot_only(selection: SnapshotSelection, catalog: Catalog, selector: Selector) -> RestorePointSelection:
    is_warning = bool(selection.note)
    if isinstance(selector, AtTime) and selection.is_exact:  # The note may only state how the time was interpreted.
        is_warning = bool(describe_skipped(catalog, after=selection.snapshot, until=selector.timestamp))
    return RestorePointSelection(RestorePoint.of(selection.snapshot), selection.is_exact, selection.note, is_warning)


@dataclass(frozen=True, slots=True)
class _RestorePointResolver:
    catalog: Catalog
    log: ChangeLog
    now: datetime | None

    @property
    def _windows(self) -> tuple[RecoveryWindow, ...]:
        return self.log.recovery_windows(self.catalog.snapshots)

    def select(self, selector: AtTime | AtRevision, *, uses_content: bool) -> RestorePointSelection:
        snapshots = self.catalog.snapshots
        history = None
        if isinstance(selector, AtTime):
            self._reject_future_time(selector.timestamp)
            restore_point = self.log.at_time(selector.timestamp, snapshots)
        else:
            history = resolve_history(self.catalog, self.log, selector)
            restore_point = self.log.at_revision(selector.revision, snapshots, by=selector.by)
            if restore_point is not None and _is_abandoned(restore_point, selector, history):
                restore_point = None
        if restore_point is not None:
            note = hint(*self._notes(restore_point, selector))
            is_exact = restore_point.uncertain_period is None
            has_slow_clock = isinstance(selector, AtTime) and any(self._clock_warnings())
            return RestorePointSelection(restore_point, is_exact, note, is_warning=has_slow_clock or not is_exact)

        fallback = self._last_before(selector, snapshots, history)
        try:
            selection = select(self.catalog, selector, uses_content=uses_content)
        except SnapshotNotFound as error:
            if fallback is None:
                raise self._add_earliest_time(error) from error
        else:
            if fallback is None or not self._is_closer(fallback, selection.snapshot, selector):
                return _snapshot_only(selection, self.catalog, selector)

        if isinstance(selector, AtTime):
            notes = self._time_fallback_notes(selector, fallback)
        else:
            notes = self._revision_fallback_notes(selector, fallback)
        return RestorePointSelection(fallback, is_exact=False, note=hint(*notes), is_warning=True)

    @staticmethod
    def _is_closer(fallback: RestorePoint, snapshot: Snapshot, selector: AtTime | AtRevision) -> bool:
        if isinstance(selector, AtTime):
            last = fallback.segments[-1].name.last if fallback.segments else revision_of(fallback.snapshot)
            return fallback.at > snapshot.taken_at or lags_behind(snapshot, fallback.snapshot, last)
        return (fallback.revision or 0) > revision_of(snapshot)

    def _reject_future_time(self, timestamp: datetime) -> None:
        windows = self._windows
        if (
            self.now is None
            or not is_in_future(timestamp, now=self.now)
            or (windows and timestamp <= windows[-1].until)
        ):
            return  # If the log covers a future time, this machine's clock is slow.
        newest = f"The latest available point in time is --at {format_rfc3339(windows[-1].until)}." if windows else ""
        raise UsageError(
            "the specified time is in the future",
            subject=f"--at {format_rfc3339(timestamp)}",
            next_step=f"Specify an earlier time. {newest}".rstrip(),
        )

    def _notes(self, restore_point: RestorePoint, selector: AtTime | AtRevision) -> Iterator[str]:
        if isinstance(selector, AtTime):
            yield from self._clock_warnings()
            if selector.assumption:
                yield f"interpreted the time as {format_rfc3339(restore_point.at)} (assuming {selector.assumption})"
        if restore_point.uncertain_period is not None:
            start, end = map(format_rfc3339, restore_point.uncertain_period)
            yield (
                f"using the state at {start}: exact timestamps are not available for changes between {start} and "
                f"{end}. Either the clock was adjusted or another process took over recording"
            )

    def _clock_warnings(self) -> Iterator[str]:
        """Yield a warning if the local clock appears to be behind.

        With such a clock, a relative time such as `10m` would select an earlier restore point than the user intended.
        """
        end = max(span.until for span in self.log.spans)
        if self.now is not None and is_in_future(end, now=self.now):
            yield (
                f"the change log ends at {format_rfc3339(end)}, which is {format_duration(end - self.now)} "
                "ahead of "
                "this machine's clock. If the clock is wrong, specify an absolute date and time"
            )

    def _last_before(
        self, selector: AtTime | AtRevision, snapshots: Sequence[Snapshot], history: RevisionRange | None = None
    ) -> RestorePoint | None:
        windows = self.log.recovery_windows(snapshots)
        if isinstance(selector, AtTime):
            ends = [window.until for window in windows if window.until <= selector.timestamp]
            return self.log.at_time(max(ends), snapshots) if ends else None
        revisions = [window.last_revision for window in windows if window.last_revision <= selector.revision]
        candidates = (
            self.log.at_revision(revision, snapshots, by=selector.by) for revision in sorted(revisions, reverse=True)
        )
        restore_point = next((candidate for candidate in candidates if candidate is not None), None)
        if (
            history is not None
            and restore_point is not None
            and history.excludes(restore_point.snapshot, restore_point.revision or 0)
        ):
            earlier = AtRevision(history.shared_with(restore_point.snapshot) or 0, by=selector.by)
            return self._last_before(selector, history.snapshots) or self._last_before(earlier, snapshots, history)
        return restore_point

    def _revision_fallback_notes(self, selector: AtRevision, fallback: RestorePoint) -> Iterator[str]:
        requested = selector.revision
        at = fallback.revision or 0
        missing = revisions_between(written_ranges(self.catalog.snapshots), after=at, up_to=requested)
        if missing is None:
            yield (
                f"revision {requested} does not exist: it was skipped by a revision bump during a recovery. Using "
                f"revision {at}, the last revision before the bump"
            )
        else:
            yield (
                f"revision {requested} is not in the change log. Using revision {at}, which is "
                f"{format_count(missing, 'revision')} earlier"
            )
        following = next((window for window in self._windows if window.first_revision > requested), None)
        if following is not None:
            yield f"the next available revision is {following.first_revision - 1}"

    def _time_fallback_notes(self, selector: AtTime, fallback: RestorePoint) -> Iterator[str]:
        if selector.assumption:
            yield f"interpreted the time as {format_rfc3339(selector.timestamp)} (assuming {selector.assumption})"
        earlier = format_duration(selector.timestamp - fallback.at.replace(microsecond=0))
        requested = format_rfc3339(selector.timestamp)
        fallback_note = f"Using {format_rfc3339(fallback.at)}, which is {earlier} earlier"
        is_newest = selector.timestamp > max(span.until for span in self.log.spans)
        if is_newest and self.now is not None and self.log.is_recording(now=self.now):
            yield (
                f"the latest changes have not reached the store yet. {fallback_note}. To use {requested} exactly, "
                "try again in a few seconds"
            )
            return
        yield f"the change log does not cover {requested}. {fallback_note}"
        following = next((window for window in self._windows if window.since > selector.timestamp), None)
        if following is not None:
            yield f"the next available point in time is {format_rfc3339(following.since)}"

    def _add_earliest_time(self, error: SnapshotNotFound) -> SnapshotNotFound:
        if windows := self._windows:
            error.next_step = hint(
                f"The earliest available point in time is --at {format_rfc3339(windows[0].since)}.", error.next_step
            )
        for note in self._clock_warnings():
            error.next_step = hint(f"{note[0].upper()}{note[1:]}.", error.next_step)
        return error


@dataclass(frozen=True, slots=True)
class DrillRestorePoint:
    """A restore point to test in a recovery drill.

    If a snapshot was taken after the restore point, the drill also uses that snapshot to verify the change log. It
    replays the log up to the snapshot's revision and compares the hash of the result with the hash of the snapshot.
    """

    restore_point: RestorePoint
    next_snapshot: Snapshot | None = None
    replay_to_next: RestorePoint | None = None

    @classmethod
    def of(cls, restore_point: RestorePoint, log: ChangeLog, catalog: Catalog) -> DrillRestorePoint:
        base = restore_point.snapshot
        snapshots = catalog.snapshots
        last = restore_point.revision if restore_point.revision is not None else restore_point.segments[-1].name.last
        for span in log.without_mismatches(snapshots).spans:
            bases = span.bases(snapshots)
            later = next((snapshot for snapshot in bases if revision_of(snapshot) >= last), None)
            if base in bases and later is not None and later is not base:
                return cls(restore_point, later, log.at_revision(revision_of(later), [base]))
        return cls(restore_point)


def pick_random_restore_point(catalog: Catalog, log: ChangeLog, rng: random.Random) -> DrillRestorePoint | None:
    """Pick a random restore point between the last two verified snapshots.

    If there is only one verified snapshot, pick a point after that snapshot. Returns None if the change log contains no
    suitable restore point.
    """
    newest = catalog.newest_verified
    snapshots = catalog.snapshots
    for span in reversed(log.without_mismatches(snapshots).spans):
        bases = [
            snapshot
            for snapshot in span.bases(snapshots)
            if snapshot.is_verified and catalog.has_cluster_data(snapshot)
        ]
        if newest is None or not bases or newest.taken_at - span.until > MAX_ACTIVE_LOG_AGE:
            continue
        base = bases[-1]
        end = span.last
        if len(bases) > 1 and (base is newest or end <= revision_of(base)):
            base = bases[-2]
            end = revision_of(bases[-1])
        if end <= revision_of(base):
            return None
        restore_point = log.at_revision(rng.randint(revision_of(base) + 1, end), [base])
        return (
            DrillRestorePoint.of(restore_point, log, catalog)
            if restore_point is not None and restore_point.segments
            else None
        )
    return None
