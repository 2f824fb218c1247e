"""Computes the fraction of a time window in which the recovery point objective (RPO) was met.

At any time, the potential data loss is the age of the newest data in the verified snapshots that had finished by then.
The RPO is missed while that age exceeds the objective. Snapshots later found to be damaged are ignored.

A period is reported as unknown, instead of met or missed, in these cases:

- The retention policy may have deleted snapshots from that period before the store began to record deletions. Only the
  part of a gap that no retention rule can explain counts as missed.
- A vanished or untrusted snapshot, or one whose data has an unknown age, may have covered the period.

While changes are being recorded, the potential loss is the upload interval of the change log. A gap in the log is
treated like the time between two snapshots. The same applies to periods in which the store was unreachable or no
replica was recording. The next snapshot lists those periods in `ComparedChanges.late`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta, tzinfo
from functools import partial

from etcd_dr.domain.changes.recording import ChangeLogStatus
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.snapshot import Snapshot

_ZERO = timedelta(0)
_MIN_TIME = datetime.min.replace(tzinfo=UTC)


@dataclass(frozen=True, slots=True, order=True)
class SnapshotTiming:
    """Records when a snapshot was taken (`taken_at`) and when it became restorable (`finished_at`).

    `lag` is how much older the data was than `taken_at`, or None if that is unknown.
    """

    finished_at: datetime
    taken_at: datetime
    lag: timedelta | None = field(default=_ZERO, compare=False)

    @classmethod
    def of(cls, taken_at: datetime, finished_at: datetime, lag: timedelta | None = _ZERO) -> SnapshotTiming:
        return cls(max(finished_at, taken_at), taken_at, lag)

    @property
    def current_at(self) -> datetime | None:
        return None if self.lag is None else self.taken_at - min(self.lag, self.taken_at - _MIN_TIME)


@dataclass(frozen=True, slots=True)
class RpoEvidence:
    """The backup history used to compute RPO compliance.

    The history should extend beyond the reporting window, so that gaps at either end can be measured in full. `points`
    describes the verified snapshots, and `uncertain_points` describes snapshots of unknown validity. `retained_times`
    is used to infer which snapshots may have been pruned.
    """

    points: Sequence[SnapshotTiming]
    uncertain_points: Sequence[SnapshotTiming] = ()
    retained_times: Sequence[datetime] = ()
    deletions_recorded_since: datetime | None = None
    changes: ChangeLogStatus | None = None
    policy: RetentionPolicy = field(default_factory=RetentionPolicy)
    monitored_since: datetime | None = None


@dataclass(frozen=True, slots=True)
class RpoGap:
    """A period in which the RPO was missed, or in which compliance is unknown (`is_known` is false).

    `taken_at` is the timestamp of the newest data that could be restored at the start of the period. `start` and `end`
    may be outside the evaluated window, but `length` includes only the time inside the window.
    """

    start: datetime
    end: datetime
    taken_at: datetime
    is_known: bool = True
    is_ongoing: bool = False
    length: timedelta = _ZERO

    @property
    def ended_at(self) -> datetime | None:
        return None if self.is_ongoing else self.end

    @property
    def loss(self) -> timedelta | None:
        return self.end - self.taken_at if self.is_known else None

    def overlap(self, since: datetime, until: datetime) -> timedelta:
        return max(min(self.end, until) - max(self.start, since), _ZERO)


@dataclass(frozen=True, slots=True)
class RpoHistory:
    """RPO compliance from `since` to `until`.

    `target_share` is the compliance target, as a fraction of `window`. `worst` is the maximum observed data loss
    exposure. `gaps` is in chronological order.
    """

    target_share: float
    window: timedelta
    since: datetime
    until: datetime
    met: timedelta = _ZERO
    missed: timedelta = _ZERO
    unknown: timedelta = _ZERO
    worst: timedelta = _ZERO
    breaches: int = 0
    gaps: tuple[RpoGap, ...] = ()

    @property
    def share(self) -> float | None:
        """The fraction of time in which the RPO was met, excluding periods of unknown compliance.

        The value is None if compliance is unknown for the entire window.
        """
        known = self.met + self.missed
        return self.met / known if known else None

    @property
    def known_share(self) -> float:
        total = self.until - self.since
        return (self.met + self.missed) / total if total else 0.0

    @property
    def allowed(self) -> timedelta:
        """The error budget: the total duration of RPO violations allowed per window.

        The budget is based on the full window, not the elapsed time. Otherwise, a new installation would exhaust it in
        the first minute.
        """
        return (1.0 - self.target_share) * self.window

    @property
    def budget_left(self) -> float | None:
        """The unused fraction of the error budget, or None if there is no data.

        The value is negative if the budget has been exceeded.
        """
        if self.share is None:
            return None
        if not self.allowed:
            return 1.0 if not self.missed else -1.0
        return 1.0 - self.missed / self.allowed


def compute_rpo_history(
    evidence: RpoEvidence, *, objective: timedelta, target_share: float, since: datetime, until: datetime, now: datetime
) -> RpoHistory | None:
    """Return the history of RPO compliance from `since` to `until`, or None if there is no data.

    `until` must not be later than `now`.
    """
    points = sorted(point for point in evidence.points if point.finished_at <= now)
    started_at = min(filter(None, (evidence.monitored_since, *(point.finished_at for point in points))), default=None)
    if started_at is None or started_at >= until:
        return None
    window = until - since
    since = max(started_at, since)
    undated = [point for point in points if point.lag is None]
    classifier = _GapClassifier.of(
        replace(evidence, uncertain_points=[*evidence.uncertain_points, *undated]), objective
    )
    met = missed = unknown = worst = _ZERO
    breaches = 0
    gaps: list[RpoGap] = []
    for span in _split_by_change_log(
        _spans_between_snapshots(points, objective, started_at=started_at, until=now), points, evidence.changes
    ):
        if min(span.end, until) <= max(span.start, since):
            continue
        span_gaps = list(classifier.find_gaps(span))
        span_breaches = [gap for gap in span_gaps if gap.is_known and gap.overlap(since, until)]
        span_missed = sum((gap.overlap(since, until) for gap in span_breaches), _ZERO)
        span_unknown = sum((gap.overlap(since, until) for gap in span_gaps if not gap.is_known), _ZERO)
        met += min(span.end, until) - max(span.start, since) - span_missed - span_unknown
        missed += span_missed
        unknown += span_unknown
        if span_missed > _ZERO:
            breaches += 1
        worst = max([worst, *(_loss_at_breach_end(gap, span, objective, until=until) for gap in span_breaches)])
        if not (span_missed or span_unknown):
            worst = max(worst, span.loss_at(min(span.end, until)))
        gaps += [gap for gap in span_gaps if gap.overlap(since, until)]
    merged = tuple(replace(gap, length=gap.overlap(since, until)) for gap in _merge_adjacent(gaps))
    return RpoHistory(target_share, window, since, until, met, missed, unknown, worst, breaches, merged)


def snapshot_timing(snapshot: Snapshot) -> SnapshotTiming:
    return SnapshotTiming.of(snapshot.taken_at, snapshot.restorable_since, snapshot.lag)


def _loss_at_breach_end(breach: RpoGap, span: _CoverageSpan, objective: timedelta, *, until: datetime) -> timedelta:
    """Return the potential data loss at the end of an RPO breach.

    If a deleted or untrusted snapshot may have reduced the loss, the result is a lower bound.
    """
    end = min(breach.end, until)
    is_exact = span.lag is not None or breach.start == max(span.taken_at + objective, span.start)
    return span.loss_at(end) if is_exact else objective + (end - breach.start)


def _merge_adjacent(gaps: Iterable[RpoGap]) -> Iterator[RpoGap]:
    last = None
    for gap in gaps:
        if last is not None and last.end == gap.start and last.is_known == gap.is_known:
            last = RpoGap(last.start, gap.end, last.taken_at, gap.is_known, gap.is_ongoing)
            continue
        if last is not None:
            yield last
        last = gap
    if last is not None:
        yield last


@dataclass(frozen=True, slots=True)
class _CoverageSpan:
    """A period during which `taken_at` was the latest recoverable point in time.

    `next_taken_at` is the time of the next snapshot, if any. If changes were being recorded, `lag` is the maximum
    potential data loss during the period.
    """

    start: datetime
    end: datetime
    taken_at: datetime
    next_taken_at: datetime | None = None
    lag: timedelta | None = None

    def loss_at(self, timestamp: datetime) -> timedelta:
        return self.lag if self.lag is not None else timestamp - self.taken_at


def _spans_between_snapshots(
    points: Sequence[SnapshotTiming], objective: timedelta, *, started_at: datetime, until: datetime
) -> Iterator[_CoverageSpan]:
    start = started_at
    current_at = min([started_at, *(point.current_at or point.taken_at for point in points[:1])])
    for point in points:
        yield _CoverageSpan(start, point.finished_at, current_at, point.taken_at)
        start = point.finished_at
        if point is points[0] and point.current_at is None:  # The RPO is not known to be met from here on.
            current_at = min(current_at, point.taken_at - objective)
        current_at = max(current_at, point.current_at or current_at)
    yield _CoverageSpan(start, until, current_at)


def _split_by_change_log(
    spans: Iterable[_CoverageSpan], points: Sequence[SnapshotTiming], changes: ChangeLogStatus | None
) -> Iterator[_CoverageSpan]:
    """Split the coverage spans wherever change log recording started or stopped.

    Recorded changes can be restored once their base snapshot is complete. After recording stops, the end of the log
    serves as a restore point.
    """
    if changes is None:
        yield from spans
        return
    finished_at = {point.taken_at: point.finished_at for point in points}
    recorded = [(finished_at.get(since, since), until) for since, until in changes.recorded]
    lag = changes.settings.interval
    covered_until = _MIN_TIME
    for span in spans:
        cursor = span.start
        for start, end in recorded:
            if min(end, span.end) <= max(start, cursor):
                continue
            if start > cursor:
                yield _CoverageSpan(cursor, start, max(span.taken_at, covered_until), span.next_taken_at)
            recorded_from = max(start, cursor)
            cursor = min(end, span.end)
            covered_until = cursor
            yield _CoverageSpan(recorded_from, cursor, cursor - lag, lag=lag)
        if cursor < span.end or span.start == span.end:
            yield _CoverageSpan(cursor, span.end, max(span.taken_at, covered_until), span.next_taken_at)


@dataclass(frozen=True, slots=True)
class _GapClassifier:
    """Distinguishes RPO breaches from gaps that may be due to deleted or untrusted snapshots.

    The snapshot history is complete from `complete_from` onward, including deleted snapshots.

    For each hourly or daily retention rule, `buckets` holds the start of the oldest retained period and a function that
    truncates a timestamp to its period. These rules keep the newest snapshot per period, so a deleted snapshot must be
    from the same period as the next retained snapshot.

    `expired_log` is the time range that was pruned from the change log.
    """

    objective: timedelta
    complete_from: datetime
    uncertain_points: Sequence[SnapshotTiming] = ()
    expired_log: tuple[datetime, datetime] | None = None
    buckets: tuple[tuple[datetime, Callable[[datetime], datetime]], ...] = ()

    @classmethod
    def of(cls, evidence: RpoEvidence, objective: timedelta) -> _GapClassifier:
        policy = evidence.policy
        newest_first = sorted(evidence.retained_times, reverse=True)
        expired_log = evidence.changes.pruned_period if evidence.changes is not None else None
        if policy.is_empty or not newest_first:  # retention deletes nothing until a verified snapshot exists
            return cls(objective, _MIN_TIME, evidence.uncertain_points, expired_log)
        keep_count = max(policy.keep_last, policy.min_restore_points, 1)
        cutoffs = [newest_first[min(keep_count, len(newest_first)) - 1]]
        if evidence.deletions_recorded_since:
            cutoffs.append(evidence.deletions_recorded_since)
        if policy.keep_within is not None:
            kept_since = newest_first[0] - policy.keep_within
            cutoffs.append([taken_at for taken_at in newest_first if taken_at >= kept_since][-1])
        buckets = []
        for count, start_of in ((policy.keep_hourly, _start_of_hour), (policy.keep_daily, _start_of_day)):
            in_zone = partial(start_of, zone=policy.time_zone)
            starts = list(dict.fromkeys(map(in_zone, newest_first)))[:count]
            if starts:
                buckets.append((starts[-1], in_zone))
        return cls(objective, min(cutoffs), evidence.uncertain_points, expired_log, tuple(buckets))

    def find_gaps(self, span: _CoverageSpan) -> Iterator[RpoGap]:
        if span.lag is not None:
            if span.lag > self.objective:
                yield RpoGap(span.start, span.end, span.taken_at)
            return
        cursor = limit = min(max(span.taken_at + self.objective, span.start), span.end)
        is_ongoing = span.next_taken_at is None
        for start, end in self._uncertain_periods(span, since=limit):
            if start > cursor:
                yield RpoGap(cursor, start, span.taken_at)
            if end > max(start, cursor):
                yield RpoGap(
                    max(start, cursor), end, span.taken_at, is_known=False, is_ongoing=is_ongoing and end == span.end
                )
            cursor = max(cursor, end)
        if cursor < span.end:
            yield RpoGap(cursor, span.end, span.taken_at, is_ongoing=is_ongoing)

    def _uncertain_periods(self, span: _CoverageSpan, *, since: datetime) -> list[tuple[datetime, datetime]]:
        periods = [(point.finished_at, point.taken_at + self.objective) for point in self.uncertain_points]
        if self.expired_log is not None:
            periods.append(self.expired_log)
        if span.next_taken_at is not None:
            ends = [
                start_of(span.next_taken_at) for first, start_of in self.buckets if start_of(span.taken_at) >= first
            ]
            # An unknown snapshot taken before `complete_from` could satisfy the RPO for at most `objective` longer.
            is_complete = self.complete_from <= span.taken_at
            covered_until = _MIN_TIME if is_complete else self.complete_from + self.objective
            periods.append((max([since, *ends]), covered_until))
        clipped = [(max(start, since), min(end, span.end)) for start, end in periods]
        return sorted((start, end) for start, end in clipped if start < end)


def _start_of_hour(timestamp: datetime, *, zone: tzinfo) -> datetime:
    return timestamp.astimezone(zone).replace(minute=0, second=0, microsecond=0).astimezone(UTC)


def _start_of_day(timestamp: datetime, *, zone: tzinfo) -> datetime:
    return _start_of_hour(timestamp.astimezone(zone).replace(hour=0), zone=zone)
