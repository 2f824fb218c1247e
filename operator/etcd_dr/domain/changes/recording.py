"""The status of change recording and the resulting point-in-time recovery windows.

The recording process always knows where the log ends. Other processes know this only as of their last read of the
store. An idle cluster extends the log once a minute, so an age of up to one minute does not indicate a delay.

All windows come from `ChangeLog.recovery_windows`, so that listings, the status page, metrics and health rules agree.
In a gap between two windows, only snapshots can be restored. A gap ends when recording resumes from a new snapshot.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import pairwise

from etcd_dr.domain.changes.change_log import STILL_RECORDED, ChangeLog, Covered, Segment, SegmentName, Span
from etcd_dr.domain.changes.retention import KeptLog
from etcd_dr.domain.clock_skew import is_ahead
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.protobuf import encoded_field, message_of
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.manifest import LateTime
from etcd_dr.domain.snapshots.raised_revisions import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Failure

IDLE_MARK = timedelta(minutes=1)
"""How often an empty segment is stored while the cluster is idle."""

_BEHIND_INTERVALS = 6
_LATE_AT_LEAST = timedelta(seconds=30)
_PATIENCE = timedelta(seconds=30)
"""Failures shorter than this are not reported, because a retry usually resolves them."""


@dataclass(frozen=True, slots=True)
class RecordingState:
    """The in-memory state of the replica that records changes."""

    covered_until: datetime | None = None
    """The time up to which all writes are in the store, or None if nothing has been stored yet."""
    revision: int = 0
    """The last revision in the store."""
    waiting_bytes: int = 0
    """The size of the changes that are buffered on the local disk."""
    failure: Failure | None = None
    gap: Gap | None = None
    """The most recent gap in the change log."""
    stretch: SnapshotId | None = None
    """The ID of the active recording, if there is one."""


@dataclass(frozen=True, slots=True)
class Gap:
    """A period without point-in-time recovery. `until` is None until recording resumes."""

    since: datetime
    until: datetime | None
    reason: str


@dataclass(frozen=True, slots=True)
class RecordedEnd:
    """The last recorded revision, with the data needed to check that a cluster still has the same history.

    `raft_term` and `raft_index` are lower bounds on a member's progress. See `SegmentRecord` for `last_change`.
    """

    revision: int
    cluster_id: str
    raft_term: int = 0
    raft_index: int = 0
    last_change: str | None = None


def last_change_of(events: Sequence[bytes]) -> str | None:
    """Return a fingerprint that distinguishes a revision from the same revision number in another history.

    Deletions are skipped, because compaction removes them even at the compact revision. The result is None if all
    events are deletions. The fingerprint is stored unencrypted, so it uses no values and only one byte of each key's
    digest.
    """
    digest = hashlib.sha256()
    has_put = False
    for event in events:
        message = message_of(event)
        if 1 not in message.integers:  # A put has no type field.
            record = message_of(message.texts[2])
            digest.update(hashlib.sha256(record.texts[1]).digest()[:1])
            for number in (2, 3, 4):
                digest.update(encoded_field(number, record.integers[number]))
            has_put = True
    return digest.hexdigest() if has_put else None


def covered_times(
    log: ChangeLog, snapshots: Sequence[Snapshot], *, recording: RecordingState | None = None
) -> tuple[Covered, ...]:
    """Return the recovery windows, including the recorder's latest progress. `snapshots` are ordered oldest first."""
    return (log if recording is None else _with_recorded(log, snapshots, recording)).covered(snapshots)


def _with_recorded(log: ChangeLog, snapshots: Sequence[Snapshot], recording: RecordingState) -> ChangeLog:
    """Extend the log with a synthetic segment for the changes that were stored since the log was listed."""
    recording_id = recording.stretch
    until = recording.covered_until
    base = next((snapshot for snapshot in snapshots if snapshot.id == recording_id), None)
    if recording_id is None or until is None:
        return log
    last = max((span for span in log.spans if span.stretch == recording_id), key=lambda span: span.until, default=None)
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
    span = replace(last, segments=(*last.segments, newer)) if last is not None else Span(recording_id, (newer,))
    return ChangeLog((*(other for other in log.spans if other is not last), span))


@dataclass(frozen=True, slots=True)
class ComparedSnapshot:
    """The change log coverage that a snapshot confirmed. It stays valid after the snapshot and the log are deleted.

    `recorded_after` is the revision from which the log matched the snapshot, or None if no match was recorded.
    """

    taken_at: datetime
    revision: int
    recorded_after: int | None = None


def compared_times(snapshots: Iterable[ComparedSnapshot]) -> tuple[tuple[datetime, datetime], ...]:
    """Return the periods in which snapshot comparisons confirmed a gapless change log, oldest first."""
    in_order = sorted(snapshots, key=lambda snapshot: snapshot.taken_at)
    periods = list[tuple[datetime, datetime]]()
    for index, snapshot in enumerate(in_order):
        started_at = snapshot.taken_at
        if snapshot.recorded_after is not None:
            for before in reversed(in_order[:index]):
                if not snapshot.recorded_after <= before.revision <= snapshot.revision:
                    break
                started_at = before.taken_at
        if started_at < snapshot.taken_at:
            periods.append((started_at, snapshot.taken_at))
    return tuple(periods)


@dataclass(frozen=True, slots=True)
class RecordingTerms:
    """The settings from `clusters[].changes` in the configuration."""

    is_enabled: bool = False
    interval: timedelta = timedelta(seconds=10)
    keep: timedelta = timedelta(days=7)
    max_waiting_bytes: int = 1 << 30

    @property
    def behind_after(self) -> timedelta:
        """The age of the log's end beyond which recording is reported as lagging."""
        return max(_BEHIND_INTERVALS * self.interval, STILL_RECORDED)

    @property
    def late_after(self) -> timedelta:
        """The upload delay beyond which a period counts as not recorded."""
        return max(2 * self.interval, _LATE_AT_LEAST)


@dataclass(frozen=True, slots=True)
class KnownChanges:
    """The coverage and health of a cluster's change log as of `observed_at`."""

    terms: RecordingTerms
    seen_at: datetime
    times: tuple[Covered, ...] = ()
    recording: RecordingState | None = None
    """The recorder's state, or None if this process is not the recorder."""
    compared: Snapshot | None = None
    """The newest snapshot that was compared with the log."""
    compared_times: tuple[tuple[datetime, datetime], ...] = ()
    """The periods in which snapshot comparisons confirmed that changes were recorded."""
    late: tuple[LateTime, ...] = ()
    forgotten: tuple[datetime, datetime] | None = None
    """A period that the log may have covered before retention removed its segments."""
    kept: KeptLog | None = None
    """The stored log and its retention period, or None if recording is disabled or the log is unknown."""
    unread: Failure | None = None
    """The error from the last attempt to list the log. If it is set, the coverage is out of date."""

    @property
    def recorded(self) -> list[tuple[datetime, datetime]]:
        """The periods in which changes reached the store promptly, even if they were since pruned. They may overlap."""
        recorded = [*((window.since, window.until) for window in self.times), *self.compared_times]
        for late in self.late:
            parts = [((start, min(end, late.since)), (max(start, late.until), end)) for start, end in recorded]
            recorded = [(start, end) for pair in parts for start, end in pair if start < end]
        return sorted(recorded)

    @property
    def newest(self) -> Covered | None:
        return self.times[-1] if self.times else None

    @property
    def covered_until(self) -> datetime | None:
        return self.times[-1].until if self.times else None

    @property
    def gaps(self) -> tuple[tuple[datetime, datetime], ...]:
        """The periods between the recovery windows, oldest first."""
        return tuple((before.until, after.since) for before, after in pairwise(self.times))

    @property
    def is_agreed(self) -> bool | None:
        """Whether the log matched the last snapshot that it was compared with, or None if there was no comparison."""
        changes = self.compared.summary.changes if self.compared is not None else None
        return changes.agrees if changes is not None else None

    @property
    def age(self) -> timedelta | None:
        """The time since the end of the newest recovery window, or None if there is no window."""
        return max(self.seen_at - self.times[-1].until, timedelta(0)) if self.times else None

    @property
    def is_ahead(self) -> bool:
        """Whether the log ends in the future, which means that a clock is wrong and the log's age is unknown."""
        return self.covered_until is not None and is_ahead(self.covered_until, now=self.seen_at)

    @property
    def failure(self) -> Failure | None:
        """The error that prevents this process from recording, if it has outlasted the grace period."""
        failure = self.recording.failure if self.recording is not None else None
        return failure if self.age is None or self.age > _PATIENCE else None

    @property
    def is_received(self) -> bool:
        """Whether this process is receiving changes, even if a store outage forces it to buffer them on disk."""
        is_started = self.recording is not None and self.recording.stretch is not None
        return is_started and (self.failure is None or _is_the_store(self.failure))

    @property
    def goes_on(self) -> bool:
        """Whether changes appear to be recorded without errors or lag."""
        is_recent = self.age is not None and self.age <= self.terms.behind_after
        return is_recent and not self.is_ahead and self.failure is None

    def begins_behind(self, newest: Snapshot) -> bool:
        """Return whether the snapshot is so recent that its first change log segment may not be stored yet."""
        is_new = self.seen_at - newest.taken_at <= self.terms.behind_after
        return self.terms.is_enabled and is_new and self.failure is None

    @property
    def idle_for(self) -> timedelta:
        """The additional log age to tolerate, because in the store an idle cluster looks like a stopped recorder."""
        return IDLE_MARK if self.recording is None and self.goes_on else timedelta(0)


def known_changes(
    log: ChangeLog | None,
    catalogue: Catalogue | None,
    settings: RecordingTerms,
    *,
    seen_at: datetime | None,
    now: datetime,
    recording: RecordingState | None = None,
    leader_recording: RecordingState | None = None,
    unread: Failure | None = None,
) -> KnownChanges | None:
    """Return the status of the change log, or None if changes were never recorded.

    `observed_at` is when the store was read. `recording` is the progress of this process since then, and
    `leader_recording` is the progress that another replica has published.
    """
    if catalogue is None or seen_at is None:
        return None
    progress = recording or leader_recording
    if not settings.is_enabled and progress is None and (log is None or not log.spans):
        return None
    verified = [snapshot for snapshot in catalogue.snapshots if snapshot.is_proven]
    compared = [snapshot for snapshot in catalogue.snapshots if snapshot.summary.changes is not None]
    comparisons = [snapshot.summary.changes for snapshot in compared if snapshot.summary.changes is not None]
    is_current = progress is not None and progress.stretch is not None
    return KnownChanges(
        terms=settings,
        seen_at=now if is_current else seen_at,
        times=covered_times(log or ChangeLog(), catalogue.snapshots, recording=progress),
        recording=recording,
        compared=compared[-1] if compared else None,
        compared_times=compared_times(map(compared_snapshot, verified)),
        late=tuple(period for comparison in comparisons for period in comparison.late),
        forgotten=_forgotten(catalogue.snapshots, kept_since=now - settings.keep),
        kept=KeptLog(log, settings.keep) if log is not None and settings.is_enabled else None,
        unread=unread,
    )


def compared_snapshot(snapshot: Snapshot) -> ComparedSnapshot:
    """Return the change log coverage that the snapshot's manifest confirms."""
    changes = snapshot.summary.changes
    after = changes.agreed_after if changes is not None else None
    return ComparedSnapshot(snapshot.taken_at, snapshot.summary.revision, after)


def _forgotten(snapshots: Sequence[Snapshot], *, kept_since: datetime) -> tuple[datetime, datetime] | None:
    """Return the period that may have been recorded but is older than the log's retention period.

    It starts at the snapshot that precedes the first snapshot that was compared with the log.
    """
    first = next((index for index, snapshot in enumerate(snapshots) if snapshot.summary.changes is not None), None)
    if first is None:
        return None
    started_at = snapshots[max(first - 1, 0)].taken_at
    return (started_at, kept_since) if started_at < kept_since else None


def _is_the_store(failure: Failure) -> bool:
    return failure.code.startswith("store.")
