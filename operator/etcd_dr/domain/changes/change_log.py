"""The log of changes between snapshots: what a segment is, what all of them cover, and how any moment is built.

    <prefix>/v1/<cluster>/changes/<stretch>/<first>-<last>-<since>-<until>

**A segment** is one line of JSON, signed as every record is, and behind it the payload, compressed and encrypted like a
snapshot: `tail -n +2 SEGMENT | age -d | zstd -d`.
- A stretch is one unbroken recording. It is named after the snapshot that it begins behind, so two replicas that begin
  at once write into the same one, and both are right.
- The name says which revisions a segment has and between which moments they came: a listing alone tells what is
  covered, and a week of names (some 1,100) is looked through in milliseconds. Revisions have no holes, so a missing
  segment is always seen.
- A segment of no revisions (`last` is `first` - 1) says that nothing was written until then.
- Names that come back from a store are hostile: `parse` accepts exactly what `str` makes.

**A span** is an unbroken run of revisions in one stretch.
- Where two replicas recorded the same, or neighbours have grown together, segments overlap: the one that reaches
  furthest is taken.
- Where a later recording begins at a time of which an earlier one already tells, a clock was ahead, and was set right
  then: what the earlier one says of times after that is not believed. Its revisions are.
- A snapshot that was compared with the log and found other records in it (`Manifest.changes`) makes a gap: nothing
  between the snapshot before it and this one is used.

**A moment** needs a usable snapshot of the same history, and every revision from there on.
- The newest such snapshot is taken: the fewest changes have to be read. For a time it must be sure that all that the
  snapshot has was written by then: a snapshot is called after the second in which it was begun, and may have what came
  in the next ones.
- What cannot be built is no neighbour: whoever asks for a moment is told what there is instead.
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

from etcd_dr.domain.digest import Digest
from etcd_dr.domain.layout import ClusterLayout, SnapshotId, parse_time_text, time_text
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.manifest import StageFacts
from etcd_dr.domain.snapshots.raised_revisions import is_one_history, revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import IN_STEP, is_ahead, long_duration

HIGHEST_REVISION = (1 << 63) - 1
MAX_HEADER_BYTES = 64 << 10
MAX_PAYLOAD_BYTES = 256 << 20
"""Nothing larger is read into memory, whatever a first line claims. Recorders close a segment long before, at some MiB;
only a single revision can be larger: a deletion of a million keys has some hundred bytes for each."""
_NAME = re.compile(r"(\d{19})-(\d{19})-(\d{8}T\d{6}Z)-(\d{8}T\d{6}Z)", re.ASCII)
STILL_RECORDED = timedelta(minutes=3)
"""A log whose end is older has stopped, or cannot be stored."""
_NEVER = datetime.max.replace(tzinfo=UTC)
_ROUNDED = timedelta(seconds=1)
"""Names have whole seconds."""


@dataclass(frozen=True, slots=True, order=True)
class SegmentName:
    """Which revisions a segment has, both included, and between which moments they came. Sorts by revision."""

    first: int
    last: int
    since: datetime
    until: datetime

    def __str__(self) -> str:
        return f"{self.first:019d}-{self.last:019d}-{time_text(self.since)}-{time_text(self.until)}"

    @classmethod
    def parse(cls, text: str) -> SegmentName:
        """Return the name that `text` spells. Raises ValueError for anything that `str` would not make."""
        match = _NAME.fullmatch(text)
        if match is None:
            raise ValueError(f"invalid segment name: {text[:80]!r}")
        name = cls(int(match[1]), int(match[2]), parse_time_text(match[3]), parse_time_text(match[4]))
        if not 1 <= name.first <= name.last + 1 <= HIGHEST_REVISION or name.until < name.since:
            raise ValueError(f"invalid revision or time range in the segment name {text!r}")
        return name

    @property
    def count(self) -> int:
        """How many revisions it has."""
        return self.last - self.first + 1


@dataclass(frozen=True, slots=True, order=True)
class Segment:
    """A segment as the store lists it."""

    stretch: SnapshotId
    name: SegmentName
    size_bytes: int

    def key(self, layout: ClusterLayout) -> str:
        """Return where it lies in the store."""
        return f"{layout.stretch(self.stretch)}{self.name}"


class PreviousSegment(StoredRecord):
    """The segment before, as it was stored. It may have grown together with others since (`SegmentRecord`)."""

    name: str
    digest: str
    """The hexadecimal SHA-256 of the signed content of that segment's first line."""
    ours: tuple[str, ...] = Field(default=(), exclude=True)
    """Names of segments that this process has stored in the stretch, oldest first; not stored."""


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
        """What an object with this record is called. Raises ValueError where the record says what cannot be."""
        name = SegmentName(
            self.first_revision,
            self.last_revision,
            self.since.replace(microsecond=0),
            self.until.replace(microsecond=0),
        )
        return SegmentName.parse(str(name))


@dataclass(frozen=True)
class Span:
    """Revisions without a hole, by the fewest segments that have them all, in order.

    What is refuted cuts it: `behind` is the lowest revision that a snapshot may have to be built on here, and nothing
    above `up_to` is used. `quiet` are the times in which nothing was written behind a revision, as segments without
    revisions tell.
    """

    stretch: SnapshotId
    segments: tuple[Segment, ...]
    behind: int = 0
    up_to: int = HIGHEST_REVISION
    quiet: Mapping[int, tuple[datetime, datetime]] = field(default_factory=dict, compare=False, repr=False)
    set_right_at: datetime = _NEVER
    """When the clock was set right that was ahead as this was recorded."""

    @cached_property
    def first(self) -> int:
        return max(self.segments[0].name.first, self.behind + 1)

    @cached_property
    def last(self) -> int:
        return min(self.segments[-1].name.last, self.up_to)

    @cached_property
    def since(self) -> datetime:
        """The first moment that it knows: the one before its first change came."""
        return self.came_by(self.first - 1)

    @cached_property
    def until(self) -> datetime:
        """By when all that it has had come; nothing else was written until then."""
        if self.last == self.segments[-1].name.last:
            return min(self.segments[-1].name.until, self.set_right_at)
        return min(self.segments[bisect_left(self._lasts, self.last + 1)].name.since, self.set_right_at)

    @cached_property
    def _lasts(self) -> list[int]:
        return [segment.name.last for segment in self.segments]

    def came_by(self, revision: int) -> datetime:
        """Return a moment by which a revision of this span, or the one before it, had come; as early as names tell."""
        if revision < self.segments[0].name.first:
            since = self.segments[0].name.since
            return min(since, self.quiet.get(revision, (since,))[0])
        return self.segments[bisect_left(self._lasts, revision)].name.until

    def had_by(self, snapshot: Snapshot) -> datetime:
        """Return a moment by which all that a snapshot of this span has was written: the end of its segment, which may
        have grown to minutes, or that of the snapshot itself."""
        return max(min(self.came_by(revision_of(snapshot)), snapshot.summary.finished_at), self.since)

    def unsure_at(self, moment: datetime) -> tuple[datetime, datetime] | None:
        """Return the time around a moment in which nobody recorded or a clock was wrong, though no
        revision is missing; None: there is none."""
        if self.set_right_at is not _NEVER:
            known = max((each.name.until for each in self.segments if self.is_dated(each)), default=self.since)
            if known + _ROUNDED < moment:
                return known, self.set_right_at
        for before, after in pairwise(self.segments):
            if before.name.until < moment < after.name.since:
                quiet_until = self.quiet.get(before.name.last, (moment, before.name.until))[1]
                known = max(before.name.until, quiet_until)
                return (known, after.name.since) if known + _ROUNDED < moment else None
        return None

    def is_dated(self, segment: Segment) -> bool:
        """Whether the times of a segment can be believed."""
        return segment.name.until <= self.set_right_at

    def bases(self, snapshots: Sequence[Snapshot]) -> list[Snapshot]:
        """Return the snapshots that the changes of this span can be put behind, the lowest revision first."""
        own = next((each for each in snapshots if each.id == self.stretch), None)
        found = [each for each in snapshots if self._has_base(each, own)]
        return sorted(found, key=lambda each: (revision_of(each), each.order))

    def _has_base(self, snapshot: Snapshot, own: Snapshot | None) -> bool:
        """Whether a snapshot is of this history, and the changes behind it are here. `own`: the one
        that the stretch began behind."""
        if not self.first - 1 <= revision_of(snapshot) <= self.last or not is_usable_base(snapshot):
            return False
        if snapshot is own:
            return True
        compared = snapshot.summary.changes
        if compared is not None and compared.stretch == str(self.stretch):
            # Where it refutes what leads to it, the span begins at its revision; a restored cluster's has nothing to do with it.
            return compared.agrees or own is None or is_one_history(own, snapshot)
        began = self.segments[0].name.since
        ended = self.segments[-1].name.until
        return (
            snapshot.summary.source_kind != "import"
            and began <= snapshot.taken_at <= ended
            and (own is None or is_one_history(own, snapshot))
        )


@dataclass(frozen=True, slots=True)
class Covered:
    """A time of which every moment can be built, and the revisions that were written in it."""

    since: datetime
    until: datetime
    first_revision: int
    last_revision: int

    def words(self, *, now: datetime) -> str:
        """Return it for people: `every moment from 12 Dec 03:00 UTC until 8 s ago`. The beginning of a long time is
        rounded up to the minute."""
        ago = max(now - self.until, timedelta(0))
        until = f"{ago.total_seconds():.0f} s ago" if ago < timedelta(minutes=1) else f"{long_duration(ago)} ago"
        if is_ahead(self.until, now=now):
            until = (
                f"{self.until.astimezone(UTC):%-d %b %H:%M:%S} UTC (in the future according to this machine's clock)"
            )
        elif ago >= timedelta(days=1):
            until = f"{self.until.astimezone(UTC):%-d %b %H:%M:%S} UTC"
        begin = f"{self.since.astimezone(UTC):%-d %b %H:%M:%S}"
        if self.until - self.since > timedelta(hours=1):
            begin = f"{self.since.astimezone(UTC) + timedelta(seconds=59):%-d %b %H:%M}"
        return f"any point in time from {begin} UTC until {until}"


@dataclass(frozen=True)
class ChangeLog:
    """All spans of one cluster, oldest first. Empty where nothing is recorded."""

    spans: tuple[Span, ...] = ()

    @classmethod
    def of(cls, segments: Iterable[Segment]) -> ChangeLog:
        spans: list[Span] = []
        for stretch, group in groupby(sorted(segments), key=lambda segment: segment.stretch):
            found = list(group)
            quiet = _quiet_times(found)
            spans += [Span(stretch, run, quiet=quiet) for run in _runs(found)]
        return cls(_in_order(_set_right(_in_order(spans))))

    def is_followed(self, *, now: datetime) -> bool:
        """Whether somebody still records, as far as the store tells: in quiet times a mark comes each minute."""
        return self.newest is not None and now - max(span.until for span in self.spans) <= STILL_RECORDED

    def believing(self, snapshots: Iterable[Snapshot]) -> ChangeLog:
        """Return the log without what these snapshots refute."""
        spans = list(self.spans)
        for snapshot in snapshots:
            compared = snapshot.summary.changes
            if compared is not None and not compared.agrees:
                refuted = compared.after, revision_of(snapshot)
                spans = [part for span in spans for part in _without(span, compared.stretch, *refuted)]
        return self if len(spans) == len(self.spans) and spans == list(self.spans) else ChangeLog(_in_order(spans))

    @property
    def newest(self) -> Span | None:
        return self.spans[-1] if self.spans else None

    def covered(self, snapshots: Sequence[Snapshot]) -> tuple[Covered, ...]:
        """Return the times of which every moment can be built, oldest first. `snapshots` are usable,
        as everywhere here."""
        found: list[Covered] = []
        for span in self.believing(snapshots).spans:
            if not (bases := span.bases(snapshots)):
                continue
            part = Covered(span.had_by(bases[0]), span.until, revision_of(bases[0]) + 1, span.last)
            if part.since > part.until:
                continue
            if found and part.since <= found[-1].until + _ROUNDED:
                before = found.pop()
                # A span that goes on behind another one ends when it ends: the other's clock may have been ahead.
                until = part.until if part.last_revision > before.last_revision else max(before.until, part.until)
                part = Covered(
                    before.since,
                    until,
                    min(before.first_revision, part.first_revision),
                    max(before.last_revision, part.last_revision),
                )
            found.append(part)
        return tuple(found)

    def latest(self, snapshots: Sequence[Snapshot]) -> Moment | None:
        """Return the last moment that can be built; None: there is none, or the newest snapshot is as new."""
        for span in reversed(self.believing(snapshots).spans):
            if bases := span.bases(snapshots):
                base = bases[-1]
                newest = next(each for each in reversed(snapshots) if not each.is_damaged)
                is_newer = span.last > revision_of(base) and (newest is base or newest.taken_at < span.until)
                return _moment(span, base, at=span.until, revision=span.last) if is_newer else None
        return None

    def at_time(self, moment: datetime, snapshots: Sequence[Snapshot]) -> Moment | None:
        """Return the cluster as it was at a moment; None where that is not covered. `snapshots` are
        usable, oldest first."""
        for span in reversed(self.believing(snapshots).spans):
            if span.since <= moment <= span.until:
                bases = [each for each in span.bases(snapshots) if span.had_by(each) <= moment]
                if bases:
                    # The end of a span is named by its second, in which its last changes may have come.
                    at = moment + _ROUNDED - moment.resolution if moment == span.until else moment
                    return replace(_moment(span, bases[-1], at=at), unsure=span.unsure_at(moment))
        return None

    def at_revision(self, revision: int, snapshots: Sequence[Snapshot], *, by: datetime | None = None) -> Moment | None:
        """Return the cluster as it was at a revision, likewise. Where several histories had it (`by`
        then), the newest is meant."""
        for span in reversed(self.believing(snapshots).spans):
            if span.first - 1 <= revision <= span.last and (by is None or span.came_by(revision) <= by):
                bases = [each for each in span.bases(snapshots) if revision_of(each) <= revision]
                if bases:
                    return _moment(span, bases[-1], at=span.came_by(revision), revision=revision)
        return None


def usable_bases(catalogue: Catalogue) -> tuple[Snapshot, ...]:
    """Return the snapshots that changes can be put behind, oldest first.

    What decides about moments takes all of `catalogue.snapshots` instead: what a damaged one once
    refuted stays refuted.
    """
    return tuple(s for s in catalogue.snapshots if is_usable_base(s))


def is_usable_base(snapshot: Snapshot) -> bool:
    """Whether changes can be put behind a snapshot."""
    return not snapshot.is_damaged and snapshot.summary.watched is None


def _in_order(spans: Iterable[Span]) -> tuple[Span, ...]:
    return tuple(sorted(spans, key=lambda span: (min(span.since, span.set_right_at), span.first)))


def _set_right(spans: Sequence[Span]) -> Iterator[Span]:
    """Yield spans, which are in order, with when the clock was set right of which the next one shows
    that it was ahead."""
    for number, span in enumerate(spans):
        for other in (*spans[max(number - 1, 0) : number], *spans[number + 1 : number + 2]):
            has_later = span.last < other.first <= other.last
            if has_later and other.since + IN_STEP < span.until and span.since + IN_STEP < other.until:
                span = replace(span, set_right_at=other.since)  # noqa: PLW2901 - the same one, corrected
        yield span


def _without(span: Span, stretch: str, after: int, up_to: int) -> Iterator[Span]:
    """Yield what is left of a span where the revisions behind `after` up to `up_to` are refuted."""
    if str(span.stretch) != stretch or span.last <= after or up_to < span.first:
        yield span
        return
    if span.first <= after:
        yield replace(span, up_to=after)
    if up_to <= span.last:
        yield replace(span, behind=up_to)


def _moment(span: Span, base: Snapshot, *, at: datetime, revision: int | None = None) -> Moment:
    """Return the base with the segments up to there, in order and without a hole. Those of a quiet
    time have nothing to read."""
    begin = revision_of(base)
    end = span.last if revision is None else revision
    behind: Iterable[Segment] = (s for s in span.segments if s.name.last > begin and s.name.first <= end)
    if revision is None:
        behind = takewhile(lambda each: each.name.since < at and span.is_dated(each), behind)
    return Moment(base, tuple(each for each in behind if each.name.count), at, revision)


def _quiet_times(segments: Iterable[Segment]) -> dict[int, tuple[datetime, datetime]]:
    """Return from when until when a revision was the last one, by the segments without revisions."""
    found: dict[int, tuple[datetime, datetime]] = {}
    for name in (segment.name for segment in segments if not segment.name.count):
        since, until = found.get(name.last, (name.since, name.until))
        found[name.last] = min(since, name.since), max(until, name.until)
    return found


def _runs(segments: Iterable[Segment]) -> list[tuple[Segment, ...]]:
    """Return the segments of one stretch, which are in order, as runs without a hole, each by the fewest segments."""
    runs: list[list[Segment]] = []
    reached = (0, datetime.min.replace(tzinfo=UTC))  # the last revision that the run has, and by when
    best: Segment | None = None  # what reaches furthest of those that can come next
    for segment in segments:
        if best is not None and segment.name.first > reached[0] + 1:
            runs[-1].append(best)
            reached = _reach(best)
            best = None
        if not runs or segment.name.first > reached[0] + 1:
            runs.append([])
            reached = (segment.name.first - 1, segment.name.since)
        if _reach(segment) > (_reach(best) if best is not None else reached):
            best = segment
    if best is not None:
        runs[-1].append(best)
    return [tuple(run) for run in runs if run]


def _reach(segment: Segment) -> tuple[int, datetime]:
    return segment.name.last, segment.name.until


@dataclass(frozen=True)
class Moment:
    """The state of a cluster at a time or a revision: a snapshot, and the changes behind it up to there.

    `revision` None: the last one that had come `at` that time, which the last segment knows. `unsure`: that time lies
    between these two, in which the recording changed hands, or its clock was set. All revisions are there, and of those
    only the order is known: none of them is taken.
    """

    snapshot: Snapshot
    segments: tuple[Segment, ...]
    at: datetime
    revision: int | None = None
    unsure: tuple[datetime, datetime] | None = None

    @classmethod
    def of(cls, snapshot: Snapshot) -> Moment:
        """Return a snapshot as it is."""
        return cls(snapshot, (), snapshot.taken_at, revision_of(snapshot))
