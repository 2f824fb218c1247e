"""The status of change recording and the resulting point-in-time recovery windows.

Only the recorder always has an up-to-date view of the change log. Other processes use the state that they last read
from the store. While a cluster is idle, the recorder writes a segment only once a minute, so a lag of up to one minute
is normal.

All recovery windows are computed by `ChangeLog.recovery_windows`, so that command output, the status page, metrics and
health checks report the same values.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import pairwise

from etcd_dr.domain.changes.change_log import (
    MAX_ACTIVE_LOG_AGE,
    ChangeLog,
    LogSpan,
    RecoveryWindow,
    Segment,
    SegmentName,
    UnconfirmedEnd,
)
from etcd_dr.domain.changes.retention import RetainedLog
from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.protobuf import encode_field, parse_protobuf
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.manifest import LatePeriod
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Failure

IDLE_SEGMENT_INTERVAL = timedelta(minutes=1)

_MAX_LAG_INTERVALS = 6
_MIN_LATE_DELAY = timedelta(seconds=30)
_FAILURE_GRACE_PERIOD = timedelta(seconds=30)
"""Failures shorter than this are not reported, because a retry usually resolves them."""


@dataclass(frozen=True, slots=True)
class RecordingState:
    """The in-memory state of the replica that records changes."""

    covered_until: datetime | None = None
    """The time up to which all changes have been uploaded to the store, or None before the first upload."""
    revision: int = 0
    """The last revision that was uploaded to the store."""
    waiting_bytes: int = 0
    """The size of the changes that are buffered on the local disk."""
    failure: Failure | None = None
    gap: RecordingGap | None = None
    recording_id: SnapshotId | None = None
    unconfirmed_end: UnconfirmedEnd | None = None


@dataclass(frozen=True, slots=True)
class RecordingGap:
    """A period without point-in-time recovery. `until` is None until recording resumes."""

    since: datetime
    until: datetime | None
    reason: str


@dataclass(frozen=True, slots=True)
class RecordedEnd:
    """The last revision in the change log, with metadata for detecting divergence from the cluster.

    The cluster has diverged if its Raft term or index is below `raft_term` or `raft_index`. `last_change` is a
    fingerprint of the last revision (see `SegmentRecord`).
    """

    revision: int
    cluster_id: str
    raft_term: int = 0
    raft_index: int = 0
    last_change: str | None = None


def fingerprint_revision(events: Sequence[bytes]) -> str | None:
    """Return a fingerprint of the events in one revision, or None if all of the events are deletions.

    The fingerprint detects reuse of a revision number, for example after a restore. Deletions are excluded because etcd
    compaction removes them, even at the compaction revision.

    The fingerprint is stored unencrypted, so it excludes values and uses only one byte of each key's digest.
    """
    digest = hashlib.sha256()
    has_put = False
    for event in events:
        message = parse_protobuf(event)
        if 1 not in message.integers:  # A put has no type field.
            record = parse_protobuf(message.byte_strings[2])
            digest.update(hashlib.sha256(record.byte_strings[1]).digest()[:1])
            for number in (2, 3, 4):
                digest.update(encode_field(number, record.integers[number]))
            has_put = True
    return digest.hexdigest() if has_put else None


def current_recovery_windows(
    log: ChangeLog, snapshots: Sequence[Snapshot], *, recording: RecordingState | None = None
) -> tuple[RecoveryWindow, ...]:
    """Return the recovery windows, including newly recorded changes. `snapshots` must be sorted oldest first."""
    return (log if recording is None else _with_progress(log, snapshots, recording)).recovery_windows(snapshots)


def _with_progress(log: ChangeLog, snapshots: Sequence[Snapshot], recording: RecordingState) -> ChangeLog:
    recording_id = recording.recording_id
    until = recording.covered_until
    base = next((snapshot for snapshot in snapshots if snapshot.id == recording_id), None)
    if recording_id is None or until is None:
        return log
    last = max(
        (span for span in log.spans if span.recording_id == recording_id), key=lambda span: span.until, default=None
    )
    if last is not None:
        end = last.segments[-1].name
        reached = end.last
        since = end.until
    elif base is not None:
        reached = revision_of(base)
        since = base.taken_at
    else:
        return log
    if until <= since or recording.revision < reached:
        return log
    newer = Segment(recording_id, SegmentName(reached + 1, recording.revision, since, until), 0)
    span = replace(last, segments=(*last.segments, newer)) if last is not None else LogSpan(recording_id, (newer,))
    return ChangeLog((*(other for other in log.spans if other is not last), span))


@dataclass(frozen=True, slots=True)
class ComparedSnapshot:
    """The result of comparing one snapshot with the change log.

    The result remains valid after the snapshot and the log are deleted. `recorded_after` is the start of the revision
    range that matched, or None if no match was recorded.
    """

    current_at: datetime | None
    revision: int
    recorded_after: int | None = None


def confirmed_periods(snapshots: Iterable[ComparedSnapshot]) -> tuple[tuple[datetime, datetime], ...]:
    """Return the periods in which the change log was verified as complete, oldest first.

    The log is verified by comparing it with snapshots.
    """
    in_order = sorted(((s.current_at, s) for s in snapshots if s.current_at is not None), key=lambda pair: pair[0])
    periods = list[tuple[datetime, datetime]]()
    for index, (ended_at, snapshot) in enumerate(in_order):
        started_at = ended_at
        if snapshot.recorded_after is not None:
            for time, before in reversed(in_order[:index]):
                if not snapshot.recorded_after <= before.revision <= snapshot.revision:
                    break
                started_at = time
        if started_at < ended_at:
            periods.append((started_at, ended_at))
    return tuple(periods)


@dataclass(frozen=True, slots=True)
class RecordingSettings:
    """The settings from `clusters[].change_log` in the configuration."""

    is_enabled: bool = False
    interval: timedelta = timedelta(seconds=10)
    keep: timedelta = timedelta(days=7)
    max_waiting_bytes: int = 1 << 30

    @property
    def max_lag(self) -> timedelta:
        return max(_MAX_LAG_INTERVALS * self.interval, MAX_ACTIVE_LOG_AGE)

    @property
    def late_after(self) -> timedelta:
        """The maximum acceptable delay in uploading changes.

        A longer delay counts as a gap in the change log.
        """
        return max(2 * self.interval, _MIN_LATE_DELAY)


@dataclass(frozen=True, slots=True)
class ChangeLogStatus:
    """The coverage and health of a cluster's change log as of `observed_at`."""

    settings: RecordingSettings
    observed_at: datetime
    windows: tuple[RecoveryWindow, ...] = ()
    recording: RecordingState | None = None
    """The recorder's state, or None if this process is not the recorder."""
    compared: Snapshot | None = None
    confirmed_periods: tuple[tuple[datetime, datetime], ...] = ()
    late: tuple[LatePeriod, ...] = ()
    pruned_period: tuple[datetime, datetime] | None = None
    """A period that the change log may have covered before its old segments expired and were deleted."""
    retained: RetainedLog | None = None
    """The stored log and its retention period, or None if recording is disabled or the log is unknown."""
    listing_failure: Failure | None = None
    """The error from the last attempt to list the change log segments, or None if the attempt succeeded.

    If this field is set, the reported recovery windows are out of date.
    """
    unconfirmed_end: UnconfirmedEnd | None = None

    @property
    def recorded(self) -> list[tuple[datetime, datetime]]:
        """The periods during which changes were recorded and uploaded to the store on time.

        The periods may overlap. A period is included even if its changes have since been deleted by the retention
        policy.
        """
        recorded = [*((window.since, window.until) for window in self.windows), *self.confirmed_periods]
        for late in self.late:
            parts = [((start, min(end, late.since)), (max(start, late.until), end)) for start, end in recorded]
            recorded = [(start, end) for pair in parts for start, end in pair if start < end]
        return sorted(recorded)

    @property
    def newest(self) -> RecoveryWindow | None:
        return self.windows[-1] if self.windows else None

    @property
    def covered_until(self) -> datetime | None:
        return self.windows[-1].until if self.windows else None

    @property
    def current_at(self) -> datetime | None:
        """The last time at which the stored log is known to have had every acknowledged write."""
        until = self.covered_until
        return until if until is None or self.unconfirmed_end is None else self.unconfirmed_end.limit(until)

    @property
    def gaps(self) -> tuple[tuple[datetime, datetime], ...]:
        return tuple((before.until, after.since) for before, after in pairwise(self.windows))

    @property
    def matches_snapshot(self) -> bool | None:
        changes = self.compared.summary.changes if self.compared is not None else None
        return changes.agrees if changes is not None else None

    @property
    def age(self) -> timedelta | None:
        return max(self.observed_at - self.windows[-1].until, timedelta(0)) if self.windows else None

    @property
    def is_ahead(self) -> bool:
        """Whether the last timestamp in the change log is in the future.

        This indicates clock skew, so the age of the log cannot be determined.
        """
        return self.covered_until is not None and is_in_future(self.covered_until, now=self.observed_at)

    @property
    def failure(self) -> Failure | None:
        failure = self.recording.failure if self.recording is not None else None
        return failure if self.age is None or self.age > _FAILURE_GRACE_PERIOD else None

    @property
    def is_receiving(self) -> bool:
        """Whether this process is receiving changes from etcd.

        This is also true while the store is unavailable and the changes are being buffered on disk.
        """
        is_started = self.recording is not None and self.recording.recording_id is not None
        return is_started and (self.failure is None or is_store_failure(self.failure))

    @property
    def is_active(self) -> bool:
        is_recent = self.age is not None and self.age <= self.settings.max_lag
        return is_recent and not self.is_ahead and self.failure is None

    def is_starting_from(self, newest: Snapshot) -> bool:
        is_new = newest.current_at is not None and self.observed_at - newest.current_at <= self.settings.max_lag
        return self.settings.is_enabled and is_new and self.failure is None

    @property
    def idle_allowance(self) -> timedelta:
        """The grace period before the change log is considered stale.

        Segments are written less often while the cluster is idle. Until the next segment is due, readers of the store
        cannot distinguish an idle cluster from a stopped recorder.
        """
        return IDLE_SEGMENT_INTERVAL if self.recording is None and self.is_active else timedelta(0)


def change_log_status(
    log: ChangeLog | None,
    catalog: Catalog | None,
    settings: RecordingSettings,
    *,
    observed_at: datetime | None,
    now: datetime,
    recording: RecordingState | None = None,
    leader_recording: RecordingState | None = None,
    listing_failure: Failure | None = None,
) -> ChangeLogStatus | None:
    """Return the status of the change log, or None if changes were never recorded.

    `observed_at` is when `log` was read from the store. `recording` is the state of the local recorder, if any, and may
    be newer than `log`. `leader_recording` is the published state of another replica's recorder, if any.
    """
    if catalog is None or observed_at is None:
        return None
    progress = recording or leader_recording
    if not settings.is_enabled and progress is None and (log is None or not log.spans):
        return None
    verified = [snapshot for snapshot in catalog.snapshots if snapshot.is_verified]
    compared = [snapshot for snapshot in catalog.snapshots if snapshot.summary.changes is not None]
    comparisons = [snapshot.summary.changes for snapshot in compared if snapshot.summary.changes is not None]
    is_current = progress is not None and progress.recording_id is not None
    return ChangeLogStatus(
        settings=settings,
        observed_at=now if is_current else observed_at,
        windows=current_recovery_windows(log or ChangeLog(), catalog.snapshots, recording=progress),
        recording=recording,
        compared=compared[-1] if compared else None,
        confirmed_periods=confirmed_periods(map(compared_snapshot, verified)),
        late=tuple(period for comparison in comparisons for period in comparison.late),
        pruned_period=_pruned_period(catalog.snapshots, kept_since=now - settings.keep),
        retained=RetainedLog(log, settings.keep) if log is not None and settings.is_enabled else None,
        listing_failure=listing_failure,
        unconfirmed_end=(recording.unconfirmed_end if recording else None) or (log.unconfirmed_end if log else None),
    )


def compared_snapshot(snapshot: Snapshot) -> ComparedSnapshot:
    changes = snapshot.summary.changes
    after = changes.agreed_after if changes is not None else None
    return ComparedSnapshot(snapshot.current_at, snapshot.summary.revision, after)


def _pruned_period(snapshots: Sequence[Snapshot], *, kept_since: datetime) -> tuple[datetime, datetime] | None:
    """Return the time range that may have been pruned from the change log, or None."""
    first = next((index for index, snapshot in enumerate(snapshots) if snapshot.summary.changes is not None), None)
    if first is None:
        return None
    started_at = snapshots[max(first - 1, 0)].taken_at
    return (started_at, kept_since) if started_at < kept_since else None


def is_store_failure(failure: Failure) -> bool:
    return failure.code.startswith("store.")
