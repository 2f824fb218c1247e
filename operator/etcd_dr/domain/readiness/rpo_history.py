"""How well the RPO was kept: the share of time in which less than the objective would have been lost.

- At any moment the loss would have been the time since the newest proven snapshot that was finished by then was taken.
  Time in which that was longer than the objective is missed.
- Retention removes snapshots, so a gap between two that are left may have been filled. There a short gap still proves
  that the objective was kept; of a long one only what no rule can have removed is certain. The rest is *unknown*: it is
  neither kept nor missed, and it is reported how much it is.
- Since removals leave a line (domain/snapshots/catalogue.py) the past is known as well as the present. What cannot be
  judged any more, because it vanished or nobody vouches for it, makes the time that it would have filled unknown, and
  not missed.
- A snapshot that turned out to be damaged counts as if it had never been: it could not have been restored.
- While changes are recorded, no more is lost than comes between two writes of their log; its gaps count like time
  between snapshots. So does time in which the store was away, or no replica recorded: the next snapshot tells of it
  (`ComparedChanges.late`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta, tzinfo
from functools import partial

from etcd_dr.domain.changes.recording import KnownChanges
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.snapshot import Snapshot

_NOTHING = timedelta(0)
_EVER = datetime.min.replace(tzinfo=UTC)


@dataclass(frozen=True, slots=True, order=True)
class RestorePoint:
    """What could be restored from `finished_at` on, with the data of `taken_at`."""

    finished_at: datetime
    taken_at: datetime

    @classmethod
    def of(cls, taken_at: datetime, finished_at: datetime) -> RestorePoint:
        return cls(max(finished_at, taken_at), taken_at)


@dataclass(frozen=True, slots=True)
class Past:
    """What is known of the snapshots that there were, also of what is next to the time that is asked for, so that a gap
    is known from its beginning to its end.

    `points` were proven. `doubtful` ones were there, and nothing tells whether they were any good. `kept_at` are the
    times of all that are there now, by which is known what the rules of `policy` can have removed; `lines_since`: since
    when each removal leaves a line. `changes`: the log between them, None: none was recorded. `watching_since`: when
    snapshots were first due.
    """

    points: Sequence[RestorePoint]
    doubtful: Sequence[RestorePoint] = ()
    kept_at: Sequence[datetime] = ()
    lines_since: datetime | None = None
    changes: KnownChanges | None = None
    policy: RetentionPolicy = field(default_factory=RetentionPolicy)
    watching_since: datetime | None = None


@dataclass(frozen=True, slots=True)
class Stretch:
    """Time in which the objective was missed, or (`is_known` False) of which nothing tells. The best that could have
    been restored when it began was taken at `taken_at`. `is_open`: nothing had ended it when it was looked at. `length`
    is what lies in the time that was asked for, while `begin` and `end` may reach out of it."""

    begin: datetime
    end: datetime
    taken_at: datetime
    is_known: bool = True
    is_open: bool = False
    length: timedelta = _NOTHING

    @property
    def ended_at(self) -> datetime | None:
        return None if self.is_open else self.end

    @property
    def loss(self) -> timedelta | None:
        """What would have been lost at its end; None: not known."""
        return self.end - self.taken_at if self.is_known else None

    def within(self, since: datetime, until: datetime) -> timedelta:
        """Return how much of it lies between two moments."""
        return max(min(self.end, until) - max(self.begin, since), _NOTHING)


@dataclass(frozen=True, slots=True)
class RpoHistory:
    """How the window went, from `since` to `until`. `worst` is the longest loss that is certain; `breaches` how often
    the objective was missed. `share_wanted` of the `window` it is meant to be kept. `stretches` are in order."""

    share_wanted: float
    window: timedelta
    since: datetime
    until: datetime
    kept: timedelta = _NOTHING
    missed: timedelta = _NOTHING
    unknown: timedelta = _NOTHING
    worst: timedelta = _NOTHING
    breaches: int = 0
    stretches: tuple[Stretch, ...] = ()

    @property
    def share(self) -> float | None:
        """Share of the known time in which the objective was kept; None: nothing is known."""
        known = self.kept + self.missed
        return self.kept / known if known else None

    @property
    def known_share(self) -> float:
        """Share of the window of which anything is known."""
        whole = self.until - self.since
        return (self.kept + self.missed) / whole if whole else 0.0

    @property
    def allowed(self) -> timedelta:
        """How long the objective may be missed in a whole window, also where less of it is known.

        By the known time alone, a new installation would have overdrawn its budget with its first minute.
        """
        return (1.0 - self.share_wanted) * self.window

    @property
    def budget_left(self) -> float | None:
        """Share of the allowed misses that is left: 1 is all, 0 none, below 0 overdrawn; None: nothing is known."""
        if self.share is None:
            return None
        if not self.allowed:
            return 1.0 if not self.missed else -1.0
        return 1.0 - self.missed / self.allowed


def rpo_history(
    past: Past, *, objective: timedelta, share_wanted: float, since: datetime, until: datetime, now: datetime
) -> RpoHistory | None:
    """Return how the objective was kept from `since` to `until`, of which `now` is the latest; None: nothing tells."""
    points = sorted(point for point in past.points if point.finished_at <= now)
    begun = min(filter(None, (past.watching_since, *(point.finished_at for point in points))), default=None)
    if begun is None or begun >= until:
        return None
    window = until - since
    since = max(begun, since)
    memory = _Memory.of(past, objective)
    kept = missed = unknown = worst = _NOTHING
    breaches = 0
    stretches: list[Stretch] = []
    for span in _with_log(_spans(points, begun=begun, until=now), points, past.changes):
        if min(span.end, until) <= max(span.start, since):
            continue
        found = list(memory.stretches(span))
        lost = [each for each in found if each.is_known and each.within(since, until)]
        missed_here = sum((each.within(since, until) for each in lost), _NOTHING)
        unknown_here = sum((each.within(since, until) for each in found if not each.is_known), _NOTHING)
        kept += min(span.end, until) - max(span.start, since) - missed_here - unknown_here
        missed += missed_here
        unknown += unknown_here
        breaches += missed_here > _NOTHING
        worst = max([worst, *(_loss(each, span, objective, until=until) for each in lost)])
        if not (missed_here or unknown_here):
            worst = max(worst, span.loss_at(min(span.end, until)))
        stretches += [each for each in found if each.within(since, until)]
    joined = tuple(replace(each, length=each.within(since, until)) for each in _joined(stretches))
    return RpoHistory(share_wanted, window, since, until, kept, missed, unknown, worst, breaches, joined)


def point_of(snapshot: Snapshot) -> RestorePoint:
    """Return what a snapshot is for this reckoning."""
    return RestorePoint.of(snapshot.taken_at, snapshot.restorable_since)


def _loss(lost: Stretch, span: _Span, objective: timedelta, *, until: datetime) -> timedelta:
    """Return the loss at the end of a missed time: since the snapshot before it, unless another may
    have been between."""
    end = min(lost.end, until)
    is_sure = span.lag is not None or lost.begin == max(span.taken_at + objective, span.start)
    return span.loss_at(end) if is_sure else objective + (end - lost.begin)


def _joined(stretches: Iterable[Stretch]) -> Iterator[Stretch]:
    """Yield them in order, those as one that follow each other without a break."""
    last = None
    for each in stretches:
        if last is not None and last.end == each.begin and last.is_known == each.is_known:
            last = Stretch(last.begin, each.end, last.taken_at, each.is_known, each.is_open)
            continue
        if last is not None:
            yield last
        last = each
    if last is not None:
        yield last


@dataclass(frozen=True, slots=True)
class _Span:
    """From `start` to `end` the best that could have been restored was taken at `taken_at`. The one that ends it was
    taken at `next_taken_at`; None: nothing ends it yet. `lag`: changes were recorded, and no more would have been lost
    at any moment."""

    start: datetime
    end: datetime
    taken_at: datetime
    next_taken_at: datetime | None = None
    lag: timedelta | None = None

    def loss_at(self, moment: datetime) -> timedelta:
        return self.lag if self.lag is not None else moment - self.taken_at


def _spans(points: Sequence[RestorePoint], *, begun: datetime, until: datetime) -> Iterator[_Span]:
    """Yield the spans in order. Before the first snapshot all that is lost is what came since it was first due."""
    start = begun
    best = min([begun, *(point.taken_at for point in points[:1])])
    for point in points:
        yield _Span(start, point.finished_at, best, point.taken_at)
        start = point.finished_at
        best = max(best, point.taken_at)
    yield _Span(start, until, best)


def _with_log(spans: Iterable[_Span], points: Sequence[RestorePoint], changes: KnownChanges | None) -> Iterator[_Span]:
    """Yield the spans with the time in which changes were recorded apart. It helps from when its first snapshot was
    finished, and after its end it is a restore point of that moment."""
    if changes is None:
        yield from spans
        return
    finished_at = {point.taken_at: point.finished_at for point in points}
    recorded = [(finished_at.get(since, since), until) for since, until in changes.recorded]
    lag = changes.terms.interval
    covered_until = _EVER
    for span in spans:
        place = span.start
        for begin, end in recorded:
            if min(end, span.end) <= max(begin, place):
                continue
            if begin > place:
                yield _Span(place, begin, max(span.taken_at, covered_until), span.next_taken_at)
            recorded_from = max(begin, place)
            place = min(end, span.end)
            covered_until = place
            yield _Span(recorded_from, place, place - lag, lag=lag)
        if place < span.end or span.start == span.end:
            yield _Span(place, span.end, max(span.taken_at, covered_until), span.next_taken_at)


@dataclass(frozen=True, slots=True)
class _Memory:
    """Of what time every snapshot is known that there was.

    What was taken from `complete_from` on and removed is known: rules that keep each snapshot reach so far, or its
    removal left a line; and the newest proven one always stays. A rule that keeps the newest of each hour or day tells
    something too: within its `buckets`, nothing was taken between a snapshot and the beginning of the bucket of the
    next one. `forgotten`: changes were recorded then, and their log is not kept any more.
    """

    objective: timedelta
    complete_from: datetime
    doubtful: Sequence[RestorePoint] = ()
    forgotten: tuple[datetime, datetime] | None = None
    buckets: tuple[tuple[datetime, Callable[[datetime], datetime]], ...] = ()

    @classmethod
    def of(cls, past: Past, objective: timedelta) -> _Memory:
        policy = past.policy
        newest_first = sorted(past.kept_at, reverse=True)
        forgotten = past.changes.forgotten if past.changes is not None else None
        if policy.is_empty or not newest_first:  # without a proven snapshot nothing is removed at all
            return cls(objective, _EVER, past.doubtful, forgotten)
        last = max(policy.keep_last, policy.min_restore_points, 1)
        marks = [newest_first[min(last, len(newest_first)) - 1], *([past.lines_since] if past.lines_since else [])]
        if policy.keep_within is not None:
            kept_since = newest_first[0] - policy.keep_within
            marks.append([taken_at for taken_at in newest_first if taken_at >= kept_since][-1])
        buckets = []
        for count, start_of in ((policy.keep_hourly, _hour_of), (policy.keep_daily, _day_of)):
            in_zone = partial(start_of, zone=policy.time_zone)
            starts = list(dict.fromkeys(map(in_zone, newest_first)))[:count]
            if starts:
                buckets.append((starts[-1], in_zone))
        return cls(objective, min(marks), past.doubtful, forgotten, tuple(buckets))

    def stretches(self, span: _Span) -> Iterator[Stretch]:
        """Yield the time of a span in which the objective was missed, and that of which it is not known, in order."""
        if span.lag is not None:
            if span.lag > self.objective:
                yield Stretch(span.start, span.end, span.taken_at)
            return
        place = limit = min(max(span.taken_at + self.objective, span.start), span.end)
        is_open = span.next_taken_at is None
        for begin, end in self._doubts(span, since=limit):
            if begin > place:
                yield Stretch(place, begin, span.taken_at)
            if end > max(begin, place):
                yield Stretch(
                    max(begin, place), end, span.taken_at, is_known=False, is_open=is_open and end == span.end
                )
            place = max(place, end)
        if place < span.end:
            yield Stretch(place, span.end, span.taken_at, is_open=is_open)

    def _doubts(self, span: _Span, *, since: datetime) -> list[tuple[datetime, datetime]]:
        """Return the times in which something may have been there that would have kept the objective, in order."""
        found = [(point.finished_at, point.taken_at + self.objective) for point in self.doubtful]
        found += [self.forgotten] if self.forgotten is not None else []
        if span.next_taken_at is not None:
            ends = [
                start_of(span.next_taken_at) for first, start_of in self.buckets if start_of(span.taken_at) >= first
            ]
            # What was taken before everything is known helps for as long as the objective, and no longer.
            is_complete = self.complete_from <= span.taken_at
            helps_until = _EVER if is_complete else self.complete_from + self.objective
            found.append((max([since, *ends]), helps_until))
        clipped = [(max(begin, since), min(end, span.end)) for begin, end in found]
        return sorted((begin, end) for begin, end in clipped if begin < end)


def _hour_of(moment: datetime, *, zone: tzinfo) -> datetime:
    return moment.astimezone(zone).replace(minute=0, second=0, microsecond=0).astimezone(UTC)


def _day_of(moment: datetime, *, zone: tzinfo) -> datetime:
    return _hour_of(moment.astimezone(zone).replace(hour=0), zone=zone)
