"""Defines the structure of the change log and finds restore points in it.

The change log consists of recordings, and each recording consists of segments. A segment is stored under the key
`<prefix>/v1/<cluster>/changes/<recording>/<first>-<last>-<since>-<until>`. It contains a signed JSON line followed by a
payload that is compressed and encrypted like a snapshot. To decode the payload, run `tail -n +2 SEGMENT | age -d | zstd
-d`.

A recording is named after its base snapshot, so two replicas that start at the same time can safely write to the same
recording.

Segment names contain revision and time ranges, so the log's coverage can be computed from a listing alone (about 1,100
segments per week). Revisions are consecutive, so a missing segment is always detected. An empty segment (`last == first
- 1`) records that the cluster was idle.

A span is a sequence of consecutive revisions within one recording. The following rules apply to spans:

- Segments overlap if two replicas recorded the same changes or if segments were merged. The span then uses the segment
  that ends last.
- If two recordings overlap in time, the earlier recorder's clock is assumed to have been fast. Its overlapping
  timestamps are ignored, but its revisions remain usable. A revision bump between them shows a second cluster instead.
- If a snapshot does not match the log (`Manifest.changes`), the changes since the previous snapshot are never used.

A restore point requires a base snapshot from the same cluster history, and every revision in between. The newest
eligible snapshot is used, to minimize replay. A snapshot can include writes made after it started, so it is eligible
only if its last write is no later than the requested time.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import cached_property
from itertools import groupby, pairwise, takewhile
from typing import Literal

from pydantic import AwareDatetime, Field, NonNegativeInt

from etcd_dr.domain.clock_skew import MAX_SYNCED_CLOCK_SKEW, is_in_future
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import ClusterLayout, SnapshotId, format_compact_time, parse_compact_time
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.data_age import has_all_writes_of, is_same_history
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP, revision_of, share_history
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_duration
from etcd_dr.errors import Failure

MAX_REVISION = (1 << 63) - 1
MAX_HEADER_BYTES = 64 << 10
MAX_PAYLOAD_BYTES = 256 << 20
"""The maximum size of a segment payload to read into memory, even if its header declares a larger size.

A segment is normally a few MiB in size. It is much larger only if it contains one very large revision, such as the
deletion of a million keys.
"""
_NAME = re.compile(r"(\d{19})-(\d{19})-(\d{8}T\d{6}Z)-(\d{8}T\d{6}Z)", re.ASCII)
MAX_ACTIVE_LOG_AGE = timedelta(minutes=3)
"""The maximum time since the last segment for which the change log is still considered active.

A longer delay means that recording has stopped or that new segments cannot be stored.
"""
_NEVER = datetime.max.replace(tzinfo=UTC)
_NAME_TIME_RESOLUTION = timedelta(seconds=1)


@dataclass(frozen=True, slots=True, order=True)
class SegmentName:
    """The parsed name of a change log segment, which consists of an inclusive revision range and a time range.

    Instances are ordered by revision.
    """

    first: int
    last: int
    since: datetime
    until: datetime

    def __str__(self) -> str:
        return f"{self.first:019d}-{self.last:019d}-{format_compact_time(self.since)}-{format_compact_time(self.until)}"

    @classmethod
    def parse(cls, text: str) -> SegmentName:
        """Parse an untrusted segment name. Raises ValueError unless it is in canonical form."""
        match = _NAME.fullmatch(text)
        if match is None:
            raise ValueError(f"invalid segment name: {text[:80]!r}")
        name = cls(int(match[1]), int(match[2]), parse_compact_time(match[3]), parse_compact_time(match[4]))
        if not 1 <= name.first <= name.last + 1 <= MAX_REVISION or name.until < name.since:
            raise ValueError(f"invalid revision or time range in the segment name {text!r}")
        return name

    @property
    def count(self) -> int:
        return self.last - self.first + 1


@dataclass(frozen=True, slots=True, order=True)
class Segment:
    recording_id: SnapshotId
    name: SegmentName
    size_bytes: int

    def key(self, layout: ClusterLayout) -> str:
        return f"{layout.recording(self.recording_id)}{self.name}"


class PreviousSegment(StoredRecord):
    """A reference to the preceding segment, which may since have been merged with other segments."""

    name: str
    digest: str
    """The hexadecimal SHA-256 of the signed content of that segment's first line."""
    ours: tuple[str, ...] = Field(default=(), exclude=True)
    """The names of the segments that this process wrote to the recording, oldest first. This field is not stored."""


class SegmentRecord(StoredRecord):
    """The first line of a change log segment. Adjacent segments are later merged into one segment that covers all of
    their revisions."""

    version: Literal[1] = 1
    cluster: str
    stretch: str
    """The ID of the snapshot from which this recording started."""
    first_revision: int
    last_revision: int
    since: AwareDatetime
    """The time by which all earlier changes had been received."""
    until: AwareDatetime
    """The time by which all changes in this segment had been received, according to the recorder's clock."""
    current_at: AwareDatetime | None = Field(default=None, exclude_if=lambda value: value is None)
    """The last time at which the recording was known to have every acknowledged write, if that is before `until`. The
    later changes may have come from a lagging member."""
    changes: NonNegativeInt
    """The number of events. A transaction is one revision that can have several events."""
    plain_digest: Digest
    plain_size_bytes: NonNegativeInt
    stored_digest: Digest
    """Digest of all bytes after this line."""
    stored_size_bytes: NonNegativeInt
    stages: tuple[StageFacts, ...]
    previous: PreviousSegment | None = None
    """The preceding segment, or None for the first segment of a recording."""
    earlier: tuple[str, ...] = ()
    """The names of the earlier segments that the same process stored in this recording, oldest first. A reader that
    trusts this segment's signature can trust their origin without reading them."""
    cluster_id: str
    member_id: str | None = None
    etcd_version: str | None = None
    raft_term: NonNegativeInt = 0
    raft_index: NonNegativeInt = 0
    """The member's applied Raft index when it was last queried. An etcd with a lower index has a different history."""
    last_change: str | None = None
    """A fingerprint of the last revision: the SHA-256 of each event's revisions, its version, and one byte of its key's
    digest. A process that resumes the recording uses it to check that etcd still has the same history."""
    tool_version: str

    @property
    def name(self) -> SegmentName:
        """The object name derived from this header. Raises ValueError if the revision or time range is invalid."""
        name = SegmentName(
            self.first_revision,
            self.last_revision,
            self.since.replace(microsecond=0),
            self.until.replace(microsecond=0),
        )
        return SegmentName.parse(str(name))


@dataclass(frozen=True)
class LogSpan:
    """A range of consecutive revisions in the change log, with the smallest set of segments that covers it.

    If a mismatch with a snapshot invalidates part of the log, only the revisions from `after` (exclusive) to `up_to`
    (inclusive) are usable. `idle_periods` maps a revision to the idle period that followed it.
    """

    recording_id: SnapshotId
    segments: tuple[Segment, ...]
    after: int = 0
    up_to: int = MAX_REVISION
    idle_periods: Mapping[int, tuple[datetime, datetime]] = field(default_factory=dict, compare=False, repr=False)
    clock_corrected_at: datetime = _NEVER
    """The time at which the recorder's clock was corrected.

    This field is set only if the clock was running ahead while this span was recorded.
    """

    @cached_property
    def first(self) -> int:
        return max(self.segments[0].name.first, self.after + 1)

    @cached_property
    def last(self) -> int:
        return min(self.segments[-1].name.last, self.up_to)

    @cached_property
    def since(self) -> datetime:
        return self.received_by(self.first - 1)

    @cached_property
    def until(self) -> datetime:
        """The span's end time. All writes up to this time were recorded."""
        if self.last == self.segments[-1].name.last:
            return min(self.segments[-1].name.until, self.clock_corrected_at)
        return min(self.segments[bisect_left(self._last_revisions, self.last + 1)].name.since, self.clock_corrected_at)

    @cached_property
    def _last_revisions(self) -> list[int]:
        return [segment.name.last for segment in self.segments]

    def received_by(self, revision: int) -> datetime:
        """Return the latest time that `revision` could have been received, based on the segment names.

        The revision must be in this span or immediately precede it.
        """
        if revision < self.segments[0].name.first:
            since = self.segments[0].name.since
            return min(since, self.idle_periods.get(revision, (since,))[0])
        return self.segments[bisect_left(self._last_revisions, revision)].name.until

    def written_by(self, snapshot: Snapshot) -> datetime:
        """Return an upper bound on the time of a snapshot's last write.

        This is the snapshot's completion time or the end time of the log segment containing its revision, whichever is
        earlier. The completion time can be more precise, because a merged segment can span several minutes.
        """
        return max(min(self.received_by(revision_of(snapshot)), snapshot.summary.finished_at), self.since)

    def uncertain_period_at(self, timestamp: datetime) -> tuple[datetime, datetime] | None:
        """Return the period of unreliable timestamps that contains `timestamp`, or None.

        Timestamps are unreliable if recording was interrupted or the clock was skewed. The log still contains every
        revision from such a period.
        """
        if self.clock_corrected_at is not _NEVER:
            reliable_until = max(
                (segment.name.until for segment in self.segments if self.has_reliable_times(segment)),
                default=self.since,
            )
            if reliable_until + _NAME_TIME_RESOLUTION < timestamp:
                return reliable_until, self.clock_corrected_at
        for before, after in pairwise(self.segments):
            if before.name.until < timestamp < after.name.since:
                quiet_until = self.idle_periods.get(before.name.last, (timestamp, before.name.until))[1]
                reliable_until = max(before.name.until, quiet_until)
                return (
                    (reliable_until, after.name.since) if reliable_until + _NAME_TIME_RESOLUTION < timestamp else None
                )
        return None

    def has_reliable_times(self, segment: Segment) -> bool:
        return segment.name.until <= self.clock_corrected_at

    def bases(self, snapshots: Sequence[Snapshot]) -> list[Snapshot]:
        """Return the valid base snapshots for this span, sorted by revision."""
        origin = next((snapshot for snapshot in snapshots if snapshot.id == self.recording_id), None)
        bases = [snapshot for snapshot in snapshots if self._is_base(snapshot, origin)]
        return sorted(bases, key=lambda snapshot: (revision_of(snapshot), snapshot.order))

    def _is_base(self, snapshot: Snapshot, origin: Snapshot | None) -> bool:
        """Return whether the changes in this span can be replayed onto `snapshot`.

        `origin` is the snapshot that the recording started from, or None if that snapshot no longer exists.
        """
        if not self.first - 1 <= revision_of(snapshot) <= self.last or not is_usable_base(snapshot):
            return False
        if snapshot is origin:
            return True
        comparison = snapshot.summary.changes
        if comparison is not None and comparison.stretch == str(self.recording_id):
            # After a mismatch, the span restarts at this snapshot, unless the snapshot is from a restored cluster.
            return comparison.agrees or origin is None or share_history(origin, snapshot)
        ancestry = snapshot.summary.ancestry
        if ancestry is not None and ancestry.parent and ancestry.parent < str(self.recording_id) < snapshot.summary.id:
            return False  # The snapshot does not follow the origin, which is therefore from a copy of the cluster.
        started_at = self.segments[0].name.since
        ended_at = self.segments[-1].name.until
        return (
            snapshot.summary.source_kind != "import"
            and started_at <= snapshot.taken_at <= ended_at
            and (origin is None or share_history(origin, snapshot))
        )


@dataclass(frozen=True, slots=True)
class RecoveryWindow:
    """A period for which point-in-time recovery is available, and the revisions written during it."""

    since: datetime
    until: datetime
    first_revision: int
    last_revision: int

    def describe(self, *, now: datetime) -> str:
        """Return a description such as "any point in time from 12 Dec 03:00 UTC until 8 s ago"."""
        ago = max(now - self.until, timedelta(0))
        until = f"{ago.total_seconds():.0f} s ago" if ago < timedelta(minutes=1) else f"{format_duration(ago)} ago"
        if is_in_future(self.until, now=now):
            until = (
                f"{self.until.astimezone(UTC):%-d %b %H:%M:%S} UTC (in the future according to this machine's clock)"
            )
        elif ago >= timedelta(days=1):
            until = f"{self.until.astimezone(UTC):%-d %b %H:%M:%S} UTC"
        start = f"{self.since.astimezone(UTC):%-d %b %H:%M:%S}"
        if self.until - self.since > timedelta(hours=1):
            start = f"{self.since.astimezone(UTC) + timedelta(seconds=59):%-d %b %H:%M}"
        return f"any point in time from {start} UTC until {until}"


@dataclass(frozen=True, slots=True)
class UnconfirmedEnd:
    """The end of a recording, if it received changes at `until` but was last known to be complete at `current_at`."""

    current_at: datetime
    until: datetime

    @classmethod
    def of(cls, current_at: datetime | None, until: datetime | None) -> UnconfirmedEnd | None:
        if current_at is None or until is None or until - current_at <= _NAME_TIME_RESOLUTION:
            return None
        return cls(current_at, until)

    def limit(self, time: datetime) -> datetime:
        """Return the last time up to which the changes that were received by `time` are known to be complete."""
        return min(time, self.current_at) if time < self.until + _NAME_TIME_RESOLUTION else time


@dataclass(frozen=True)
class ChangeLog:
    """A cluster's change log, as a sequence of spans from oldest to newest.

    Methods that take `snapshots` expect all trusted snapshots, oldest first.
    """

    spans: tuple[LogSpan, ...] = ()
    unsigned_end: SegmentName | None = None
    """The newest segment, if it is ignored because it has no trusted signature."""
    unlisted_stores: tuple[tuple[str, Failure], ...] = ()
    """The name of each store whose part of the log could not be listed, with the cause."""
    unconfirmed_end: UnconfirmedEnd | None = None

    @classmethod
    def of(cls, segments: Iterable[Segment]) -> ChangeLog:
        spans: list[LogSpan] = []
        for recording_id, group in groupby(sorted(segments), key=lambda segment: segment.recording_id):
            recorded = list(group)
            idle_periods = _idle_periods(recorded)
            spans += [LogSpan(recording_id, run, idle_periods=idle_periods) for run in _split_into_runs(recorded)]
        return cls(_sort_spans(_mark_clock_corrections(_sort_spans(spans))))

    def is_recording(self, *, now: datetime) -> bool:
        """Return whether changes are still being recorded, based on the age of the newest segment.

        This also works for an idle cluster, because the recorder writes a segment every minute even if nothing has
        changed.
        """
        return self.newest is not None and now - max(span.until for span in self.spans) <= MAX_ACTIVE_LOG_AGE

    def current_at(self, time: datetime) -> datetime:
        """Return when the state that the log had received by `time` was last known to be current."""
        return time if self.unconfirmed_end is None else self.unconfirmed_end.limit(time)

    def inherited_time(self, snapshot: Snapshot, earlier: Sequence[Snapshot]) -> datetime | None:
        """Return the latest end of a span whose writes the snapshot has. `earlier` are all trusted snapshots."""
        ends = (
            self.current_at(span.until)
            for span in self.without_mismatches(earlier).spans
            if span.last <= revision_of(snapshot)
            and any(has_all_writes_of(snapshot, base) for base in span.bases(earlier))
        )
        return max(ends, default=None)

    def without_mismatches(self, snapshots: Iterable[Snapshot]) -> ChangeLog:
        spans = list(self.spans)
        for snapshot in snapshots:
            comparison = snapshot.summary.changes
            if comparison is not None and not comparison.agrees:
                invalid_range = comparison.after, revision_of(snapshot)
                spans = [
                    part for span in spans for part in _exclude_revisions(span, comparison.stretch, *invalid_range)
                ]
        return self if len(spans) == len(self.spans) and spans == list(self.spans) else ChangeLog(_sort_spans(spans))

    @property
    def newest(self) -> LogSpan | None:
        return self.spans[-1] if self.spans else None

    def recovery_windows(self, snapshots: Sequence[Snapshot]) -> tuple[RecoveryWindow, ...]:
        """Return the point-in-time recovery windows, oldest first."""
        windows: list[RecoveryWindow] = []
        for span in self.without_mismatches(snapshots).spans:
            if not (bases := span.bases(snapshots)):
                continue
            window = RecoveryWindow(span.written_by(bases[0]), span.until, revision_of(bases[0]) + 1, span.last)
            if window.since > window.until:
                continue
            if windows and window.since <= windows[-1].until + _NAME_TIME_RESOLUTION:
                previous = windows.pop()
                # The span with the higher revisions determines the end, because the other clock may have been ahead.
                until = (
                    window.until if window.last_revision > previous.last_revision else max(previous.until, window.until)
                )
                window = RecoveryWindow(
                    previous.since,
                    until,
                    min(previous.first_revision, window.first_revision),
                    max(previous.last_revision, window.last_revision),
                )
            windows.append(window)
        return tuple(windows)

    def latest(self, snapshots: Sequence[Snapshot]) -> RestorePoint | None:
        """Return the latest restore point in the change log, or None if it is no newer than the newest snapshot."""
        for span in reversed(self.without_mismatches(snapshots).spans):
            if bases := span.bases(snapshots):
                base = bases[-1]
                newest = next(snapshot for snapshot in reversed(snapshots) if not snapshot.is_damaged)
                is_later = newest is base or newest.taken_at < span.until or lags_behind(newest, base, span.last)
                is_newer = span.last > revision_of(base) and is_later
                return _restore_point(span, base, at=span.until, revision=span.last) if is_newer else None
        return None

    def at_time(self, timestamp: datetime, snapshots: Sequence[Snapshot]) -> RestorePoint | None:
        for span in reversed(self.without_mismatches(snapshots).spans):
            if span.since <= timestamp <= span.until:
                bases = [snapshot for snapshot in span.bases(snapshots) if span.written_by(snapshot) <= timestamp]
                if bases:
                    # The end time of a span is truncated to the second, so include the rest of that second.
                    at = (
                        timestamp + _NAME_TIME_RESOLUTION - timestamp.resolution
                        if timestamp == span.until
                        else timestamp
                    )
                    return replace(
                        _restore_point(span, bases[-1], at=at), uncertain_period=span.uncertain_period_at(timestamp)
                    )
        return None

    def at_revision(
        self, revision: int, snapshots: Sequence[Snapshot], *, by: datetime | None = None
    ) -> RestorePoint | None:
        """Return the restore point for a revision, or None if the log does not cover that revision.

        The same revision number can occur more than once, for example after a cluster was restored. The most recent
        occurrence is used. If `by` is specified, occurrences after that time are ignored.
        """
        for span in reversed(self.without_mismatches(snapshots).spans):
            if span.first - 1 <= revision <= span.last and (by is None or span.received_by(revision) <= by):
                bases = [snapshot for snapshot in span.bases(snapshots) if revision_of(snapshot) <= revision]
                if bases:
                    return _restore_point(span, bases[-1], at=span.received_by(revision), revision=revision)
        return None


def lags_behind(snapshot: Snapshot, base: Snapshot, revision: int) -> bool:
    """Return whether a snapshot of a lagging member lacks writes that the log has from `base` up to `revision`."""
    return snapshot.summary.may_lag and revision_of(snapshot) < revision and is_same_history(snapshot, base)


def usable_bases(catalog: Catalog) -> tuple[Snapshot, ...]:
    """Return the usable base snapshots for a replay, oldest first.

    Do not pass the result to `ChangeLog` methods. It excludes damaged snapshots, which those methods need in order to
    identify invalid parts of the log.
    """
    return tuple(snapshot for snapshot in catalog.snapshots if is_usable_base(snapshot))


def is_usable_base(snapshot: Snapshot) -> bool:
    return not snapshot.is_damaged and snapshot.summary.external_file is None and not snapshot.summary.is_clone


def _sort_spans(spans: Iterable[LogSpan]) -> tuple[LogSpan, ...]:
    return tuple(sorted(spans, key=lambda span: (min(span.since, span.clock_corrected_at), span.first)))


def _mark_clock_corrections(spans: Sequence[LogSpan]) -> Iterator[LogSpan]:
    for index, span in enumerate(spans):
        for other in (*spans[max(index - 1, 0) : index], *spans[index + 1 : index + 2]):
            has_later = span.last < other.first <= other.last and not _is_bumped_copy(other, of=span)
            if (
                has_later
                and other.since + MAX_SYNCED_CLOCK_SKEW < span.until
                and span.since + MAX_SYNCED_CLOCK_SKEW < other.until
            ):
                span = replace(span, clock_corrected_at=other.since)  # noqa: PLW2901 - replaced by a corrected copy
        yield span


def _is_bumped_copy(other: LogSpan, *, of: LogSpan) -> bool:
    """Return whether a recovery has bumped the revision of `other`, so that two clusters may have run at once."""
    reached = next((segment.name.last for segment in of.segments if segment.name.until >= other.since), of.last)
    return other.first - reached >= MIN_BUMP // 2


def _exclude_revisions(span: LogSpan, recording_id: str, after: int, up_to: int) -> Iterator[LogSpan]:
    """Remove the revision range (`after`, `up_to`] from a span, and yield the remaining parts.

    If the span does not belong to the recording `recording_id`, it is yielded unchanged.
    """
    if str(span.recording_id) != recording_id or span.last <= after or up_to < span.first:
        yield span
        return
    if span.first <= after:
        yield replace(span, up_to=after)
    if up_to <= span.last:
        yield replace(span, after=up_to)


def _restore_point(span: LogSpan, base: Snapshot, *, at: datetime, revision: int | None = None) -> RestorePoint:
    start = revision_of(base)
    end = span.last if revision is None else revision
    segments: Iterable[Segment] = (
        segment for segment in span.segments if segment.name.last > start and segment.name.first <= end
    )
    if revision is None:
        segments = takewhile(lambda segment: segment.name.since < at and span.has_reliable_times(segment), segments)
    return RestorePoint(base, tuple(segment for segment in segments if segment.name.count), at, revision)


def _idle_periods(segments: Iterable[Segment]) -> dict[int, tuple[datetime, datetime]]:
    periods: dict[int, tuple[datetime, datetime]] = {}
    for name in (segment.name for segment in segments if not segment.name.count):
        since, until = periods.get(name.last, (name.since, name.until))
        periods[name.last] = min(since, name.since), max(until, name.until)
    return periods


def _split_into_runs(segments: Iterable[Segment]) -> list[tuple[Segment, ...]]:
    """Group a recording's sorted segments into runs of contiguous revisions.

    If segments overlap, each run uses the fewest segments possible.
    """
    runs: list[list[Segment]] = []
    reached = (0, datetime.min.replace(tzinfo=UTC))  # The run's last revision and end time.
    best: Segment | None = None  # The possible next segment that extends furthest.
    for segment in segments:
        if best is not None and segment.name.first > reached[0] + 1:
            runs[-1].append(best)
            reached = _end_position(best)
            best = None
        if not runs or segment.name.first > reached[0] + 1:
            runs.append([])
            reached = (segment.name.first - 1, segment.name.since)
        if _end_position(segment) > (_end_position(best) if best is not None else reached):
            best = segment
    if best is not None:
        runs[-1].append(best)
    return [tuple(run) for run in runs if run]


def _end_position(segment: Segment) -> tuple[int, datetime]:
    return segment.name.last, segment.name.until


@dataclass(frozen=True)
class RestorePoint:
    """A cluster's state at a time or revision, defined by a base snapshot and change log segments.

    If `revision` is None, changes are replayed up to the time `at`.

    Timestamps can be unreliable around a recorder failover or a clock adjustment. If `at` falls within such a period,
    `uncertain_period` is set, and changes from that period are not replayed.
    """

    snapshot: Snapshot
    segments: tuple[Segment, ...]
    at: datetime
    revision: int | None = None
    uncertain_period: tuple[datetime, datetime] | None = None

    @property
    def start_at(self) -> datetime:
        """The time before any change is replayed. The changes can be older than a snapshot of a lagging member."""
        if self.segments and self.snapshot.summary.may_lag:
            return self.snapshot.current_at or min(self.segments[0].name.since, self.snapshot.taken_at)
        return self.snapshot.taken_at

    @classmethod
    def of(cls, snapshot: Snapshot) -> RestorePoint:
        return cls(snapshot, (), snapshot.taken_at, revision_of(snapshot))
