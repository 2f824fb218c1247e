"""What the log of changes has of objects: every version with its time, and the moment in which something was deleted.

- To list versions nothing is built: segments are read one after the other, the newest first, and a key is looked for in
  them. Where the name does not occur in one at all, it is not even taken apart.
- An undo needs the state from right before a deletion, and what went along with it. So the database of the moment right
  behind it is built, which knows all that came before as a member does; of that only the last minutes count, also as
  with a member: whoever undoes a deletion does not mean another one an hour earlier.
- The log alone does not tell what is there now. A recovery brings objects back without an event for any of them, and
  nothing is recorded in a gap: so a member is asked, or else the newest snapshot (`LivingKeys`), and what is there
  again is no deletion any more.
- What comes and goes by itself (pods, Jobs, leases) is no deletion that somebody looks for, unless it is named.
"""

from __future__ import annotations

import gc
from bisect import bisect_left
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from functools import cached_property, partial
from typing import NamedTuple, Protocol

from etcd_dr import boltdb
from etcd_dr.boltdb.peek import FileVersions
from etcd_dr.domain.changes.change_log import HIGHEST_REVISION, ChangeLog, Moment, Segment, SegmentRecord, Span
from etcd_dr.domain.changes.choosing import need_history
from etcd_dr.domain.changes.payload import Change, cut
from etcd_dr.domain.database import KeyVersion, key_of
from etcd_dr.domain.object_keys import ANY_PREFIX
from etcd_dr.domain.objects.deletions import BY_THEMSELVES, NOISE, ObjectDeletion, recent_deletions
from etcd_dr.domain.objects.stored import may_be_going, read_object
from etcd_dr.domain.objects.wanted import Wanted
from etcd_dr.domain.protobuf import Malformed
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.raised_revisions import revision_of
from etcd_dr.domain.snapshots.selection import AtRevision
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count
from etcd_dr.domain.text import moment as moment_words
from etcd_dr.errors import EtcdError, SnapshotDamaged
from etcd_dr.ports.etcd import HistoryConnector
from etcd_dr.workflows.changes.behind import read_ahead, read_instead
from etcd_dr.workflows.changes.build import AS_KEPT, WHOLE_HISTORY, KeptHistory, RestorePointDependencies, open_moment
from etcd_dr.workflows.changes.read import UNUSABLE, read_segment
from etcd_dr.workflows.objects.find import ObjectHistory, VersionOf
from etcd_dr.workflows.objects.places import (
    Minutes,
    OpenDatabase,
    StoredSnapshotDependencies,
    live_minutes,
    open_stored,
)

_ROUNDED = timedelta(seconds=1)
"""Names of segments have whole seconds."""
_SECONDS = 10.0
"""A member that does not answer by then must not hold up what the store can tell."""
_BYTES_AT_ONCE = 256 << 10
"""How much of the log is fetched ahead, as it is stored: small segments wait for the store, large ones for us."""
_MOST_DELETIONS = 3
_MOST_COMPARED = 3
"""So many gaps are looked into: two snapshots are read for each."""
_MINUTES = timedelta(minutes=10)
"""What a member remembers at most, where the API server compacts it."""


class LoggedObjectsDependencies(RestorePointDependencies, StoredSnapshotDependencies, Protocol):
    """Dependencies for searching the change log for Kubernetes objects."""


@dataclass(frozen=True, slots=True)
class Gap:
    """A time in which nothing was recorded. `revision` is the last one that the log has before it.

    `around` are the newest snapshot of what was recorded until then, and the oldest of what was recorded from then on; None: they are
    not there any more, or not worth reading.
    """

    since: datetime
    until: datetime
    revision: int
    around: tuple[Snapshot, Snapshot] | None


def _find_gaps(spans: Sequence[Span], snapshots: Sequence[Snapshot]) -> Iterator[Gap]:
    """Yield the gaps between spans, oldest first."""
    last: Span | None = None
    for span in sorted(spans, key=lambda each: each.since):
        if last is not None and span.since > last.until + _ROUNDED:
            before = last.bases(snapshots)
            after = span.bases(snapshots)
            yield Gap(last.until, span.since, last.last, (before[-1], after[0]) if before and after else None)
        last = span if last is None or span.until > last.until else last


@dataclass(frozen=True, slots=True)
class LivingKeys:
    """The keys that are there, by the hashes that Python gives them (`boltdb.peek`), as of a revision and a time."""

    keys: frozenset[int] = frozenset()
    revision: int = 0
    at: datetime | None = None

    def has_again(self, key: bytes, *, revision: int, at: datetime | None) -> bool:
        """Whether a key is there that was deleted at a revision and a time; False where this state is older than that."""
        is_newer = revision <= self.revision and (at is None or self.at is None or at <= self.at)
        return is_newer and hash(key) in self.keys


def _read_living(
    members: HistoryConnector | None,
    snapshots: Sequence[Snapshot],
    *,
    ports: LoggedObjectsDependencies,
    tell: Callable[[str], object],
) -> LivingKeys:
    """Return the keys of the newest state at hand; none where there is no such state. `snapshots` are oldest first.

    `tell` is given why a member or a snapshot could not be read. Raises as `open_stored` where that says more than of one snapshot.
    """
    if members is not None:
        with ExitStack() as opened:
            try:
                minutes = live_minutes(members, opened, clock=ports.context.clock, tell=tell, deadline=_SECONDS)
                if minutes is not None:
                    # A member is newer than all that is recorded, whatever revisions a recovery gave it.
                    return LivingKeys(frozenset(map(hash, minutes.history.keys())), HIGHEST_REVISION)
            except EtcdError as error:
                tell(str(error))
    for snapshot in reversed(snapshots):
        if snapshot.is_damaged:
            continue
        try:
            keys = read_keys(snapshot, ports=ports)
            return LivingKeys(keys, revision_of(snapshot), snapshot.taken_at)
        except UNUSABLE as error:
            tell(str(error))
    return LivingKeys()


def read_keys(snapshot: Snapshot, *, ports: StoredSnapshotDependencies) -> frozenset[int]:
    """Return the hashes of the keys that a snapshot has. Raises as `open_stored`."""
    with open_stored(snapshot, ports=ports) as database:
        return frozenset(map(hash, database.versions.keys()))


@dataclass(frozen=True, slots=True)
class LoggedDatabase(OpenDatabase):
    """The database of a moment."""

    versions: FileVersions


class _Latest(NamedTuple):
    """What the last change of a key made of it. `is_going`: it is there, and its deletion has begun."""

    revision: int
    is_there: bool
    is_going: bool = False
    at: datetime | None = None


_PASSED_OVER = _Latest(0, is_there=False)
"""Of a key that is not meant: one for all of them, since a week has hundreds of thousands."""


@dataclass(frozen=True)
class LoggedObjects:
    """The log of one cluster, with the snapshots that it can be built on. All methods raise as `read_segment`.

    `members` say what is there now; without them the newest snapshot does. `tell` is given why one could not be read.
    """

    log: ChangeLog
    catalogue: Catalogue
    ports: LoggedObjectsDependencies
    members: HistoryConnector | None = None
    tell: Callable[[str], object] = lambda _: None
    _latest: dict[bytes, _Latest] = field(default_factory=dict, repr=False, compare=False)
    """What became of each key that has changed since the last deletion that was looked for."""

    @cached_property
    def _bases(self) -> tuple[Snapshot, ...]:
        return self.catalogue.snapshots

    @cached_property
    def _spans(self) -> tuple[Span, ...]:
        return self.log.believing(self._bases).spans

    def spares(self, snapshot: Snapshot) -> bool:
        """Whether every version that a snapshot has is also in the log, or in the snapshot that the log begins behind."""
        return any(snapshot in span.bases(self._bases)[1:] for span in self._spans)

    def gaps(self, since: datetime) -> list[Gap]:
        """Return the gaps of the log that ended since then, the newest first."""
        found = [each for each in _find_gaps(self._spans, self._bases) if each.until > since][::-1]
        return [*found[:_MOST_COMPARED], *(replace(each, around=None) for each in found[_MOST_COMPARED:])]

    def versions(self, wanted: Wanted, objects: ObjectHistory) -> Iterator[VersionOf]:
        """Yield every version that was written of the objects that are meant, the newest first, with its time.

        `objects` tells which cluster is meant, and opens what is encrypted.
        """
        for change in self._changes(wanted):
            version = _version(change)
            if (place := objects.place_of(version.key)) is None:
                continue
            if version.value is None:
                if wanted.may_be_at(place):
                    yield VersionOf(version.revision, None, change.at)
            elif (found := objects.read(version)) is not None and wanted.has(found):
                yield VersionOf(version.revision, found, change.at, version.version)

    def at_revision(self, revision: int) -> Iterator[Minutes]:
        """Lend the database of a revision, where the log has it. Raises RevisionAmbiguous."""
        need_history(self.catalogue, self.log, AtRevision(revision))
        if (moment := self.log.at_revision(revision, self._bases)) is not None:
            with open_logged(moment, ports=self.ports) as database:
                yield Minutes.of(database)

    def deletions(self, wanted: Wanted) -> Iterator[Minutes]:
        """Lend the last minutes before something that is meant was deleted, the last deletion first."""
        before: int | None = None
        for _ in range(_MOST_DELETIONS):
            if (deleted := self._last_deletion(wanted, before=before)) is None:
                return
            moment = self.log.at_revision(deleted.revision, self._bases)
            if moment is not None:
                with open_logged(moment, ports=self.ports, history=WHOLE_HISTORY) as database:
                    before = _forget_older(database.versions, key_of(deleted.record))
                    when = f" up to {moment_words(deleted.at)}" if deleted.at else ""
                    yield self.followed(Minutes.of(database, place=f"the change log{when}"))
            before = min(before or deleted.revision, deleted.revision)

    def followed(self, minutes: Minutes) -> Minutes:
        """Return the minutes of an older state with what has become of its deletions since, by the log and the newest state.

        `deletions` comes first: it reads the log.
        """
        if not self._spans:
            return minutes
        return replace(minutes, since=partial(self._outcome, revision=minutes.history.revision, at=minutes.taken_at))

    def gone_since(self, wanted: Wanted, since: datetime) -> Iterator[Change]:
        """Yield the deletion of each object that is not there again, the newest first. Labels are not looked at: deletions have none."""
        latest = self._latest
        latest.clear()
        gone: list[Change] = []
        begun = [each.around[0].taken_at for each in self.gaps(since) if each.around is not None]
        for change in self._changes(wanted, since=min([since, *begun])):
            if (key := key_of(change.record)) in latest:
                continue
            if not _is_looked_for(key, wanted):
                latest[key] = _PASSED_OVER
                continue
            latest[key] = _Latest(change.revision, not change.is_deletion, at=change.at)
            if change.is_deletion and (change.at is None or change.at >= since):
                gone.append(change)
        yield from (each for each in gone if not self._is_back(each))

    def vanished_over(self, gap: Gap, wanted: Wanted) -> Iterator[bytes]:
        """Yield the keys that were there when a gap began and not when it had ended, and is not there again.

        `gone_since` comes first: it reads what the log has around the gap.
        """
        if gap.around is None:
            return
        before, after = gap.around
        try:
            left = self._keys_in(after)
            with open_stored(before, ports=self.ports) as database:
                keys = database.versions.keys()
                old = {key for key in keys if hash(key) not in left and wanted.may_have(key)}
        except UNUSABLE as error:
            self.tell(
                f"cannot determine which objects were deleted between {moment_words(gap.since)} and "
                f"{moment_words(gap.until)}: {error}"
            )
            return
        new = {
            key for key, each in self._latest.items() if each.at is not None and before.taken_at <= each.at <= gap.since
        }
        for key in sorted(old | new):
            last = self._latest.get(key)
            was_there = last is None or (last.is_there and last.at is not None and last.at <= gap.since)
            if not was_there or hash(key) in left or not _is_looked_for(key, wanted):
                continue
            if not self._has_again(key, revision=revision_of(after) + 1, at=after.taken_at):
                yield key

    def _keys_in(self, snapshot: Snapshot) -> frozenset[int]:
        if (self._living.revision, self._living.at) == (revision_of(snapshot), snapshot.taken_at):
            return self._living.keys
        return read_keys(snapshot, ports=self.ports)

    def _last_deletion(self, wanted: Wanted, *, before: int | None) -> Change | None:
        """Return the last deletion of something that is meant and did not come back, below a revision."""
        latest = self._latest
        latest.clear()
        gone: dict[bytes, Change] = {}
        with closing(self._changes(wanted)) as changes:
            for change in changes:
                if (key := key_of(change.record)) in latest:
                    if key in gone and _has_labels(change, wanted):
                        return gone[key]
                    gone.pop(key, None)  # it had other labels
                    continue
                place = ANY_PREFIX.place_of(key)
                if place is None or not wanted.may_be_at(place) or (place.own_resource in NOISE and not wanted.names):
                    continue
                is_there = not change.is_deletion or self._is_back(change)
                latest[key] = _Latest(change.revision, is_there, is_there and _is_going(change))
                if is_there or (place.own_resource in BY_THEMSELVES and not wanted.names):
                    continue
                if before is None or change.revision < before:
                    if not wanted.labels:
                        return change
                    gone[key] = change
        return max(gone.values(), key=lambda each: each.revision, default=None)

    def _is_back(self, deleted: Change) -> bool:
        return self._has_again(key_of(deleted.record), revision=deleted.revision, at=deleted.at)

    def _has_again(self, key: bytes, *, revision: int, at: datetime | None) -> bool:
        """Whether the newest state has a key of which the log knows nothing newer than its deletion."""
        return revision < self._told_since and self._living.has_again(key, revision=revision, at=at)

    def _outcome(self, deletion: ObjectDeletion, *, revision: int, at: datetime | None) -> ObjectDeletion:
        """Return what has become of a deletion that the state of a revision and a time shows."""
        now = self._latest.get(deletion.key)
        if now is not None and now.revision > revision:
            return replace(deletion, is_back=now.is_there and not now.is_going, is_going=now.is_going)
        if deletion.ended and self._has_again(deletion.key, revision=revision, at=at):
            return replace(deletion, is_back=True)
        return deletion

    @cached_property
    def _told_since(self) -> int:
        """The revision from which on the log alone tells what is there: it leads to the newest state at hand."""
        newest = next((each for each in reversed(self._bases) if not each.is_damaged), None)
        if self.members is not None or newest is None:
            return HIGHEST_REVISION  # a recovery may just have ended
        return next(
            (each.first for each in reversed(self._spans) if newest in each.bases(self._bases)), HIGHEST_REVISION
        )

    @cached_property
    def _living(self) -> LivingKeys:
        return _read_living(self.members, self._bases, ports=self.ports, tell=self.tell)

    def _changes(self, wanted: Wanted, *, since: datetime | None = None) -> Generator[Change]:
        """Yield the changes of keys that can be meant, the newest first, each once. `since`: what is older is not read."""
        lowest: int | None = None
        parts = [
            (span, segment)
            for span in reversed(self._spans)
            for segment in reversed(span.segments)
            if since is None or segment.name.until >= since
        ]
        total = sum(segment.size_bytes for _, segment in parts)
        with self.ports.context.phase("reading the change log", total_bytes=total):
            for (span, segment), found in zip(parts, self._read([each for _, each in parts], wanted), strict=True):
                if segment is span.segments[-1]:
                    lowest = span.last + 1
                for change in reversed(found):
                    if span.first <= change.revision < (lowest or change.revision + 1):
                        yield change
                lowest = min(lowest or segment.name.first, segment.name.first)

    def _read(self, segments: Sequence[Segment], wanted: Wanted) -> Iterator[list[Change]]:
        """Yield what each segment has of keys that can be meant. A few are fetched ahead, as long as they are small."""
        context = self.ports.context
        read = partial(read_segment, self.ports.archive, decoder=self.ports.decoder)
        for segment, future in read_ahead(segments, read, bytes_at_once=_BYTES_AT_ONCE):
            try:
                found = _picked(*future.result(), wanted)
            except UNUSABLE as error:
                reached = segment.name.first - 1
                found = []
                for other, changes in read_instead(
                    segment, self.ports.archive, lambda each: _picked(*read(each), wanted), after=reached
                ):
                    found += [each for each in changes if reached < each.revision <= segment.name.last]
                    reached = other.name.last
                if reached < segment.name.last:
                    lost = f"{reached + 1} to {segment.name.last}"
                    self.ports.archive.emit("changes.unreadable", level="warning", revisions=lost, reason=str(error))
            del future
            gc.collect(0)  # decoders are cycles with buffers of a MB, and a command hardly ever looks for garbage
            context.raise_if_cancelled()
            context.progress.advance(segment.size_bytes)
            yield found


def _picked(record: SegmentRecord, payload: bytes, wanted: Wanted) -> list[Change]:
    """Return the changes of keys that can be meant."""
    if not any(word in payload for word in wanted.words_in_keys):
        return []
    try:
        changes = cut(payload, record.first_revision).having(wanted.words_in_keys)
        return [each for each in changes if wanted.may_have(key_of(each.record))]
    except Malformed as error:
        raise SnapshotDamaged(
            f"cannot parse the change log segment: {error}",
            subject=f"segment {record.name}",
            next_step="To bypass the change log, specify a snapshot with --from SNAPSHOT.",
        ) from error


@contextmanager
def open_logged(
    moment: Moment, *, ports: RestorePointDependencies, history: KeptHistory = AS_KEPT
) -> Iterator[LoggedDatabase]:
    """Lend the database of a moment between two snapshots. Raises as `open_moment`."""
    with open_moment(moment, ports=ports, history=history) as built, boltdb.open_versions(built.path) as versions:
        name = f"{moment.snapshot.id} plus {count(built.changes, 'change')}"
        yield LoggedDatabase(versions, name, built.at)


def _version(change: Change) -> KeyVersion:
    return KeyVersion.parse(change.record, deleted_at=change.revision if change.is_deletion else None)


def _is_looked_for(key: bytes, wanted: Wanted) -> bool:
    """Whether the deletion of a key may be one that somebody looks for."""
    place = ANY_PREFIX.place_of(key)
    if place is None or not wanted.may_be_at(place):
        return False
    return bool(wanted.names) or place.own_resource not in BY_THEMSELVES


def _is_going(change: Change) -> bool:
    version = _version(change)
    found = read_object(version.key, version.value) if version.value and may_be_going(version.value) else None
    return found is not None and found.is_going


def _has_labels(change: Change, wanted: Wanted) -> bool:
    version = _version(change)
    found = read_object(version.key, version.value or b"")
    return found is not None and all(found.labels.get(name) == value for name, value in wanted.labels)


def _forget_older(versions: FileVersions, key: bytes) -> int:
    """Let a database know only the minutes before the deletion of a key began, as a member would; return that revision."""
    recent = recent_deletions(versions.changes())
    deletion = recent.deletions.get(key)
    if deletion is None:
        return versions.revision
    begun = recent.clock.time_of(deletion.before)
    if begun is not None:
        place = min(bisect_left(recent.clock.moments, begun - _MINUTES), len(recent.clock.moments) - 1)
        versions.compact_revision = max(versions.compact_revision, min(recent.clock.revisions[place], deletion.before))
    return deletion.before
