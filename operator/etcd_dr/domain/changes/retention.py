"""How long the log of changes is kept, and which snapshots it needs meanwhile.

`keep` is how long any moment can be had, counted back from the newest proven snapshot, as retention of snapshots
counts: when nothing new arrives, nothing melts away, and a wrong clock here removes nothing.

Of each span these snapshots stay, so that whatever moment of that time could be built before can be built after:
- the one that the oldest kept changes begin behind: the newest one before that time, else the oldest one of the span;
- the newest one of each day, so that a moment is never more than about a day of changes away. That is the one which
  `keep_daily` keeps.

Of the log go, oldest first,
- what lies before the snapshot that the kept changes begin behind. So the log between a kept snapshot and the next one
  goes as a whole, and a snapshot that is pinned, or kept for a year, keeps no log;
- what no snapshot is left for. It stays for a day: another replica may be storing that snapshot just now;
- what another segment has, too (`covered_segments`): small ones that have grown together, or that two replicas stored.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from itertools import groupby

from etcd_dr.domain.changes.change_log import ChangeLog, Segment, SegmentName, Span
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.new_beginning import newest_good
from etcd_dr.domain.snapshots.raised_revisions import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot

_SETTLED = timedelta(days=1)


@dataclass(frozen=True, slots=True)
class KeptLog:
    """The log of one cluster, and how long any moment of it is to be had."""

    log: ChangeLog
    keep: timedelta


@dataclass(frozen=True, slots=True)
class SegmentRemoval:
    """Segments of one stretch that may go, in order, and why; `reason` is a phrase for people."""

    stretch: SnapshotId
    segments: tuple[Segment, ...]
    reason: str

    @property
    def size_bytes(self) -> int:
        return sum(segment.size_bytes for segment in self.segments)


def bases_to_keep(kept: KeptLog, snapshots: Sequence[Snapshot], *, time_zone: tzinfo = UTC) -> Mapping[str, str]:
    """Return the snapshots that the log needs, by id, each with the reason for people. `snapshots`
    are all, oldest first."""
    newest = newest_good(snapshots)
    if newest is None:
        return {}
    since = newest.taken_at - kept.keep
    needed = {each.summary.id: "marks part of the change log as invalid" for each in _refuting(kept, snapshots)}
    for span in kept.log.believing(snapshots).spans:
        bases = span.bases(snapshots)
        first = _first_base(span, bases, since)
        if first is None or span.until < since:
            continue
        for day, found in groupby(bases[bases.index(first) + 1 :], key=lambda each: _day(each, time_zone)):
            needed.setdefault(
                _best(list(found)).summary.id,
                f"base snapshot for point-in-time recovery ({day} and the following day)",
            )
        begins = max(since, span.came_by(revision_of(first)))
        needed[first.summary.id] = f"base snapshot for point-in-time recovery since {begins:%Y-%m-%d %H:%M} UTC"
    return needed


def removable_segments(
    segments: Iterable[Segment], snapshots: Sequence[Snapshot], *, keep: timedelta, doubtful: Collection[str] = ()
) -> tuple[SegmentRemoval, ...]:
    """Return what may go of the log. `snapshots` are those that retention keeps, usable, oldest first.

    `doubtful` are names of others, which are not known well enough to say that the log does not need them.
    """
    newest = newest_good(snapshots)
    if newest is None:
        return ()
    since = newest.taken_at - keep
    listed = sorted(segments)
    removals = []
    for span in ChangeLog.of(listed).spans:
        first = _first_base(span, span.bases(snapshots), since)
        end = span.last + 1
        until = span.until
        reason = "older than changes.keep"
        if first is not None:
            end = revision_of(first)
            until = first.taken_at
        if span.until < since and span.last <= revision_of(newest):  # else a clock was behind when it was recorded
            end = span.last + 1
            until = span.until
        elif first is None or span.came_by(revision_of(first)) > since:
            if any(name == str(span.stretch) or _is_within(name, span) for name in doubtful):
                continue
            until = min(until, newest.taken_at - _SETTLED)
            reason = "its base snapshot no longer exists"
        gone = tuple(
            segment
            for segment in listed
            if segment.stretch == span.stretch
            and span.first - 1 <= segment.name.last < end
            and segment.name.until <= until
        )
        if gone:
            removals.append(SegmentRemoval(span.stretch, gone, reason))
    return tuple(removals)


def moments_without(
    log: ChangeLog, snapshots: Sequence[Snapshot], gone: Collection[SnapshotId]
) -> tuple[tuple[datetime, datetime], ...]:
    """Return the times of which no moment could be had without some snapshots, oldest first.
    `snapshots` are all, oldest first."""
    left = [(each.since, each.until) for each in log.covered([each for each in snapshots if each.id not in gone])]
    lost = []
    for covered in log.covered(snapshots):
        since = covered.since
        for begin, end in left:
            if begin <= covered.until and end >= since:
                if begin > since:
                    lost.append((since, begin))
                since = max(since, end)
        if since < covered.until:
            lost.append((since, covered.until))
    return tuple(lost)


def covered_segments(segments: Iterable[Segment]) -> Iterator[tuple[Segment, Segment]]:
    """Yield each segment of which another one has all revisions and all of the time, with that one."""
    listed = sorted(segments)
    for span in ChangeLog.of(listed).spans:
        used = set(span.segments)
        reaches = [(each.name.last, each.name.until) for each in span.segments]
        for segment in listed:
            if segment.stretch != span.stretch or segment in used:
                continue
            place = bisect_left(reaches, (segment.name.last, segment.name.until))
            if place < len(reaches) and _has(span.segments[place].name, segment.name):
                yield segment, span.segments[place]


def _has(one: SegmentName, other: SegmentName) -> bool:
    is_in_it = one.first <= other.first and other.last <= one.last
    return is_in_it and one.since <= other.since and other.until <= one.until


def _refuting(kept: KeptLog, snapshots: Sequence[Snapshot]) -> Iterator[Snapshot]:
    """Yield the snapshots without which a part of the log that is wrong would be believed."""
    stretches = {str(span.stretch): span.last for span in kept.log.spans}
    for snapshot in snapshots:
        compared = snapshot.summary.changes
        if compared is not None and not compared.agrees and stretches.get(compared.stretch, 0) > compared.after:
            yield snapshot


def _first_base(span: Span, bases: Sequence[Snapshot], since: datetime) -> Snapshot | None:
    """Return the snapshot that the changes of a span from a moment on are put behind. `bases` are all
    it has, in order."""
    found = [each for each in bases if revision_of(each) < span.last or each.taken_at < span.until]
    before = [each for each in found if span.came_by(revision_of(each)) <= since]
    if not before:
        return found[0] if found else None
    return _best(before)


def _best(snapshots: Sequence[Snapshot]) -> Snapshot:
    """Return the newest proven one, else the newest."""
    return next((each for each in reversed(snapshots) if each.is_proven), snapshots[-1])


def _day(snapshot: Snapshot, time_zone: tzinfo) -> str:
    return f"{snapshot.taken_at.astimezone(time_zone):%Y-%m-%d}"


def _is_within(name: str, span: Span) -> bool:
    """Whether a snapshot of this name was taken while a span was recorded."""
    try:
        return span.since <= SnapshotId.parse(name).taken_at <= span.until
    except ValueError:
        return False
