"""Searches the change log for versions and deletions of Kubernetes objects.

- Listing versions does not build a database. Segments are searched newest first, and a segment that does not contain
  the object's name is not parsed.
- An undo needs the state just before a deletion, and the other objects that were deleted with it. It builds the
  database at the deletion's revision and uses only the last minutes of its history, which excludes unrelated earlier
  deletions.
- The log cannot show which objects exist now, because it can have gaps and a recovery restores objects without events.
  The current keys come from a member or the newest snapshot (`ExistingKeys`). An object that exists again does not
  count as deleted.
- Deletions of short-lived objects (pods, Jobs and leases) are ignored unless the user specifies them by name.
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
"""The precision of the timestamps in segment names."""
_SECONDS = 10.0
"""A short timeout, so that an unresponsive member does not delay the results from the store."""
_BYTES_AT_ONCE = 256 << 10
"""The number of stored bytes to prefetch.

Prefetching hides the store's latency, which matters only for small segments.
"""
_MOST_DELETIONS = 3
_MOST_COMPARED = 3
"""The maximum number of gaps to search for deletions. Each gap requires reading two snapshots."""
_MINUTES = timedelta(minutes=10)
"""The longest history that a member keeps if the Kubernetes API server compacts it."""


class LoggedObjectsDependencies(RestorePointDependencies, StoredSnapshotDependencies, Protocol):
    """Dependencies for searching the change log for Kubernetes objects."""


@dataclass(frozen=True, slots=True)
class Gap:
    """An interval in which no changes were recorded.

    `revision` is the last recorded revision before the gap. `adjacent_snapshots` contains the last snapshot before the
    gap and the first snapshot after it, or is None if they are unavailable or should not be read.
    """

    since: datetime
    until: datetime
    revision: int
    around: tuple[Snapshot, Snapshot] | None


def _find_gaps(spans: Sequence[Span], snapshots: Sequence[Snapshot]) -> Iterator[Gap]:
    """Yield the gaps between spans, oldest first."""
    last: Span | None = None
    for span in sorted(spans, key=lambda span: span.since):
        if last is not None and span.since > last.until + _ROUNDED:
            before = last.bases(snapshots)
            after = span.bases(snapshots)
            yield Gap(last.until, span.since, last.last, (before[-1], after[0]) if before and after else None)
        last = span if last is None or span.until > last.until else last


@dataclass(frozen=True, slots=True)
class LivingKeys:
    """The keys that existed at a given revision and time, stored as their Python `hash()` values."""

    keys: frozenset[int] = frozenset()
    revision: int = 0
    at: datetime | None = None

    def has_again(self, key: bytes, *, revision: int, at: datetime | None) -> bool:
        """Return whether a key that was deleted at the given revision and time exists again.

        The result is False if this set of keys predates the deletion.
        """
        is_newer = revision <= self.revision and (at is None or self.at is None or at <= self.at)
        return is_newer and hash(key) in self.keys


def _read_living(
    members: HistoryConnector | None,
    snapshots: Sequence[Snapshot],
    *,
    ports: LoggedObjectsDependencies,
    tell: Callable[[str], object],
) -> LivingKeys:
    """Return the current keys from a member, or else from the newest readable snapshot.

    `snapshots` must be ordered oldest first. An unreadable member or snapshot is reported to `warn`, and the result is
    empty if none can be read. Errors that are not specific to one snapshot propagate.
    """
    if members is not None:
        with ExitStack() as stack:
            try:
                window = live_minutes(members, stack, clock=ports.context.clock, tell=tell, deadline=_SECONDS)
                if window is not None:
                    # A member is always newer than the log, even if a recovery has changed its revisions.
                    return LivingKeys(frozenset(map(hash, window.history.keys())), HIGHEST_REVISION)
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
    with open_stored(snapshot, ports=ports) as database:
        return frozenset(map(hash, database.versions.keys()))


@dataclass(frozen=True, slots=True)
class LoggedDatabase(OpenDatabase):
    """A database that was built from a snapshot and the change log."""

    versions: FileVersions


class _Latest(NamedTuple):
    """The state of a key after its latest change. A terminating object still exists, but its deletion has started."""

    revision: int
    is_there: bool
    is_going: bool = False
    at: datetime | None = None


_PASSED_OVER = _Latest(0, is_there=False)
"""A placeholder for irrelevant keys. They share one instance, because a week of changes has hundreds of thousands."""


@dataclass(frozen=True)
class LoggedObjects:
    """Searches a cluster's change log and its base snapshots for Kubernetes objects.

    The current keys are read from `members`, or else from the newest snapshot. Unreadable sources are reported to
    `warn`. Any method can raise the errors of `read_segment`.
    """

    log: ChangeLog
    catalogue: Catalogue
    ports: LoggedObjectsDependencies
    members: HistoryConnector | None = None
    tell: Callable[[str], object] = lambda _: None
    _latest: dict[bytes, _Latest] = field(default_factory=dict, repr=False, compare=False)
    """The latest state of each key that the most recent search for deletions encountered."""

    @cached_property
    def _bases(self) -> tuple[Snapshot, ...]:
        return self.catalogue.snapshots

    @cached_property
    def _spans(self) -> tuple[Span, ...]:
        return self.log.believing(self._bases).spans

    def spares(self, snapshot: Snapshot) -> bool:
        """Return whether the log and its first base snapshot already contain every version in `snapshot`."""
        return any(snapshot in span.bases(self._bases)[1:] for span in self._spans)

    def gaps(self, since: datetime) -> list[Gap]:
        """Return the gaps in the log that ended after `since`, newest first."""
        gaps = [gap for gap in _find_gaps(self._spans, self._bases) if gap.until > since][::-1]
        return [*gaps[:_MOST_COMPARED], *(replace(gap, around=None) for gap in gaps[_MOST_COMPARED:])]

    def versions(self, wanted: Wanted, objects: ObjectHistory) -> Iterator[VersionOf]:
        """Yield every recorded version of the selected objects, newest first.

        `objects` selects the Kubernetes cluster and decrypts encrypted values.
        """
        for change in self._changes(wanted):
            version = _version(change)
            if (location := objects.place_of(version.key)) is None:
                continue
            if version.value is None:
                if wanted.may_be_at(location):
                    yield VersionOf(version.revision, None, change.at)
            elif (stored_object := objects.read(version)) is not None and wanted.has(stored_object):
                yield VersionOf(version.revision, stored_object, change.at, version.version)

    def at_revision(self, revision: int) -> Iterator[Minutes]:
        """Yield the history up to `revision`, or nothing if the log does not contain that revision.

        Raises RevisionAmbiguous if the revision occurs in more than one history.
        """
        need_history(self.catalogue, self.log, AtRevision(revision))
        if (restore_point := self.log.at_revision(revision, self._bases)) is not None:
            with open_logged(restore_point, ports=self.ports) as database:
                yield Minutes.of(database)

    def deletions(self, wanted: Wanted) -> Iterator[Minutes]:
        """Yield the history leading up to each recent deletion of a selected object, newest deletion first."""
        before: int | None = None
        for _ in range(_MOST_DELETIONS):
            if (deleted := self._last_deletion(wanted, before=before)) is None:
                return
            restore_point = self.log.at_revision(deleted.revision, self._bases)
            if restore_point is not None:
                with open_logged(restore_point, ports=self.ports, history=WHOLE_HISTORY) as database:
                    before = _forget_older(database.versions, key_of(deleted.record))
                    when = f" up to {moment_words(deleted.at)}" if deleted.at else ""
                    yield self.followed(Minutes.of(database, place=f"the change log{when}"))
            before = min(before or deleted.revision, deleted.revision)

    def followed(self, minutes: Minutes) -> Minutes:
        """Return a copy of `window` that can report whether its deleted objects were recreated later.

        Call `deletions` first, because this method uses the changes that it has read.
        """
        if not self._spans:
            return minutes
        return replace(minutes, since=partial(self._outcome, revision=minutes.history.revision, at=minutes.taken_at))

    def gone_since(self, wanted: Wanted, since: datetime) -> Iterator[Change]:
        """Yield the deletions of selected objects that have not been recreated, newest first.

        Label selectors are ignored, because deletion records have no labels.
        """
        latest = self._latest
        latest.clear()
        deleted: list[Change] = []
        gap_starts = [gap.around[0].taken_at for gap in self.gaps(since) if gap.around is not None]
        for change in self._changes(wanted, since=min([since, *gap_starts])):
            if (key := key_of(change.record)) in latest:
                continue
            if not _is_looked_for(key, wanted):
                latest[key] = _PASSED_OVER
                continue
            latest[key] = _Latest(change.revision, not change.is_deletion, at=change.at)
            if change.is_deletion and (change.at is None or change.at >= since):
                deleted.append(change)
        yield from (change for change in deleted if not self._is_back(change))

    def vanished_over(self, gap: Gap, wanted: Wanted) -> Iterator[bytes]:
        """Yield the keys that disappeared during a gap in the log and have not been recreated.

        Call `deleted_since` first, because it reads the changes before and after the gap.
        """
        if gap.around is None:
            return
        before, after = gap.around
        try:
            remaining_keys = self._keys_in(after)
            with open_stored(before, ports=self.ports) as database:
                keys = database.versions.keys()
                snapshot_keys = {key for key in keys if hash(key) not in remaining_keys and wanted.may_have(key)}
        except UNUSABLE as error:
            self.tell(
                f"cannot determine which objects were deleted between {moment_words(gap.since)} and "
                f"{moment_words(gap.until)}: {error}"
            )
            return
        logged_keys = {
            key
            for key, state in self._latest.items()
            if state.at is not None and before.taken_at <= state.at <= gap.since
        }
        for key in sorted(snapshot_keys | logged_keys):
            last = self._latest.get(key)
            existed = last is None or (last.is_there and last.at is not None and last.at <= gap.since)
            if not existed or hash(key) in remaining_keys or not _is_looked_for(key, wanted):
                continue
            if not self._has_again(key, revision=revision_of(after) + 1, at=after.taken_at):
                yield key

    def _keys_in(self, snapshot: Snapshot) -> frozenset[int]:
        if (self._living.revision, self._living.at) == (revision_of(snapshot), snapshot.taken_at):
            return self._living.keys
        return read_keys(snapshot, ports=self.ports)

    def _last_deletion(self, selection: Wanted, *, before: int | None) -> Change | None:
        """Return the latest deletion of a selected object that was not recreated, below the revision `before`."""
        latest = self._latest
        latest.clear()
        deleted: dict[bytes, Change] = {}
        with closing(self._changes(selection)) as changes:
            for change in changes:
                if (key := key_of(change.record)) in latest:
                    if key in deleted and _has_labels(change, selection):
                        return deleted[key]
                    deleted.pop(key, None)  # the labels did not match
                    continue
                location = ANY_PREFIX.place_of(key)
                if (
                    location is None
                    or not selection.may_be_at(location)
                    or (location.own_resource in NOISE and not selection.names)
                ):
                    continue
                exists = not change.is_deletion or self._is_back(change)
                latest[key] = _Latest(change.revision, exists, exists and _is_going(change))
                if exists or (location.own_resource in BY_THEMSELVES and not selection.names):
                    continue
                if before is None or change.revision < before:
                    if not selection.labels:
                        return change
                    deleted[key] = change
        return max(deleted.values(), key=lambda change: change.revision, default=None)

    def _is_back(self, deleted: Change) -> bool:
        return self._has_again(key_of(deleted.record), revision=deleted.revision, at=deleted.at)

    def _has_again(self, key: bytes, *, revision: int, at: datetime | None) -> bool:
        """Return whether a key exists again, although its last recorded change is a deletion."""
        return revision < self._told_since and self._living.has_again(key, revision=revision, at=at)

    def _outcome(self, deletion: ObjectDeletion, *, revision: int, at: datetime | None) -> ObjectDeletion:
        """Update a deletion that was observed at the given revision and time with the object's current state."""
        state = self._latest.get(deletion.key)
        if state is not None and state.revision > revision:
            return replace(deletion, is_back=state.is_there and not state.is_going, is_going=state.is_going)
        if deletion.ended and self._has_again(deletion.key, revision=revision, at=at):
            return replace(deletion, is_back=True)
        return deletion

    @cached_property
    def _told_since(self) -> int:
        """The revision from which the log is continuous up to the newest available state of the cluster."""
        newest = next((snapshot for snapshot in reversed(self._bases) if not snapshot.is_damaged), None)
        if self.members is not None or newest is None:
            return HIGHEST_REVISION  # a recovery may have just restored objects without any events
        return next(
            (span.first for span in reversed(self._spans) if newest in span.bases(self._bases)), HIGHEST_REVISION
        )

    @cached_property
    def _living(self) -> LivingKeys:
        return _read_living(self.members, self._bases, ports=self.ports, tell=self.tell)

    def _changes(self, selection: Wanted, *, since: datetime | None = None) -> Generator[Change]:
        """Yield each change to a possibly selected key once, newest first. Skip segments older than `since`."""
        lowest: int | None = None
        parts = [
            (span, segment)
            for span in reversed(self._spans)
            for segment in reversed(span.segments)
            if since is None or segment.name.until >= since
        ]
        total = sum(segment.size_bytes for _, segment in parts)
        with self.ports.context.phase("reading the change log", total_bytes=total):
            for (span, segment), changes in zip(
                parts, self._read([segment for _, segment in parts], selection), strict=True
            ):
                if segment is span.segments[-1]:
                    lowest = span.last + 1
                for change in reversed(changes):
                    if span.first <= change.revision < (lowest or change.revision + 1):
                        yield change
                lowest = min(lowest or segment.name.first, segment.name.first)

    def _read(self, segments: Sequence[Segment], selection: Wanted) -> Iterator[list[Change]]:
        """Yield the possibly selected changes of each segment, prefetching small segments."""
        context = self.ports.context
        read = partial(read_segment, self.ports.archive, decoder=self.ports.decoder)
        for segment, future in read_ahead(segments, read, bytes_at_once=_BYTES_AT_ONCE):
            try:
                matches = _picked(*future.result(), selection)
            except UNUSABLE as error:
                reached = segment.name.first - 1
                matches = []
                for other, changes in read_instead(
                    segment,
                    self.ports.archive,
                    lambda replacement: _picked(*read(replacement), selection),
                    after=reached,
                ):
                    matches += [change for change in changes if reached < change.revision <= segment.name.last]
                    reached = other.name.last
                if reached < segment.name.last:
                    lost = f"{reached + 1} to {segment.name.last}"
                    self.ports.archive.emit("changes.unreadable", level="warning", revisions=lost, reason=str(error))
            del future
            # Decoders form reference cycles that hold about 1 MB each, and the CLI rarely runs the garbage collector.
            gc.collect(0)
            context.raise_if_cancelled()
            context.progress.advance(segment.size_bytes)
            yield matches


def _picked(record: SegmentRecord, payload: bytes, selection: Wanted) -> list[Change]:
    if not any(word in payload for word in selection.words_in_keys):
        return []
    try:
        changes = cut(payload, record.first_revision).having(selection.words_in_keys)
        return [change for change in changes if selection.may_have(key_of(change.record))]
    except Malformed as error:
        raise SnapshotDamaged(
            f"cannot parse the change log segment: {error}",
            subject=f"segment {record.name}",
            next_step="To bypass the change log, specify a snapshot with --from SNAPSHOT.",
        ) from error


@contextmanager
def open_logged(
    restore_point: Moment, *, ports: RestorePointDependencies, history: KeptHistory = AS_KEPT
) -> Iterator[LoggedDatabase]:
    """Yield the database of a restore point, opened for reading objects."""
    with (
        open_moment(restore_point, ports=ports, history=history) as built,
        boltdb.open_versions(built.path) as versions,
    ):
        name = f"{restore_point.snapshot.id} plus {count(built.changes, 'change')}"
        yield LoggedDatabase(versions, name, built.at)


def _version(change: Change) -> KeyVersion:
    return KeyVersion.parse(change.record, deleted_at=change.revision if change.is_deletion else None)


def _is_looked_for(key: bytes, selection: Wanted) -> bool:
    """Return whether a key matches the selection. Short-lived objects match only if they are selected by name."""
    location = ANY_PREFIX.place_of(key)
    if location is None or not selection.may_be_at(location):
        return False
    return bool(selection.names) or location.own_resource not in BY_THEMSELVES


def _is_going(change: Change) -> bool:
    version = _version(change)
    stored_object = read_object(version.key, version.value) if version.value and may_be_going(version.value) else None
    return stored_object is not None and stored_object.is_going


def _has_labels(change: Change, selection: Wanted) -> bool:
    version = _version(change)
    stored_object = read_object(version.key, version.value or b"")
    return stored_object is not None and all(
        stored_object.labels.get(name) == value for name, value in selection.labels
    )


def _forget_older(versions: FileVersions, key: bytes) -> int:
    """Hide the history that is more than `_HISTORY_WINDOW` older than the deletion of `key`, as compaction would.

    Returns the last revision before the deletion started.
    """
    recent = recent_deletions(versions.changes())
    deletion = recent.deletions.get(key)
    if deletion is None:
        return versions.revision
    started_at = recent.clock.time_of(deletion.before)
    if started_at is not None:
        index = min(bisect_left(recent.clock.moments, started_at - _MINUTES), len(recent.clock.moments) - 1)
        versions.compact_revision = max(versions.compact_revision, min(recent.clock.revisions[index], deletion.before))
    return deletion.before
