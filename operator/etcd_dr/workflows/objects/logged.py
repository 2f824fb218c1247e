"""Searches the change log for versions and deletions of Kubernetes objects.

- An object's versions are read directly from the log segments, without building a database. Segments are searched
  newest first, and a segment is parsed only if it contains the object's name.
- Undoing a deletion requires the object's last state and the other objects that were deleted with it. To find them, the
  database is rebuilt at the revision of the deletion. Only the last few minutes of its history are used, so that
  unrelated earlier deletions are excluded.
- The log cannot show which objects currently exist, because it can have gaps, and because a recovery restores objects
  without producing watch events. The current keys are therefore read from a member or the newest snapshot
  (`ExistingKeys`). An object that has been recreated does not count as deleted.
- Deletions of short-lived objects (pods, Jobs and leases) are ignored unless the user specifies the objects by name.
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
from etcd_dr.domain.changes.change_log import MAX_REVISION, ChangeLog, LogSpan, RestorePoint, Segment, SegmentRecord
from etcd_dr.domain.changes.payload import ChangeEvent, parse_payload
from etcd_dr.domain.changes.selection import resolve_history
from etcd_dr.domain.database import KeyVersion, parse_record_key
from etcd_dr.domain.object_keys import ANY_PREFIX
from etcd_dr.domain.objects.deletions import (
    EPHEMERAL_RESOURCES,
    ROUTINELY_DELETED_RESOURCES,
    ObjectDeletion,
    find_recent_deletions,
)
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.objects.stored import may_be_terminating, read_object
from etcd_dr.domain.protobuf import MalformedProtobuf
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.selection import AtRevision
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count, format_timestamp
from etcd_dr.errors import EtcdError, SnapshotDamaged
from etcd_dr.ports.etcd import HistoryConnector
from etcd_dr.workflows.changes.build import (
    DEFAULT_HISTORY,
    FULL_HISTORY,
    HistoryRetention,
    RestorePointDependencies,
    open_restore_point,
)
from etcd_dr.workflows.changes.read import UNUSABLE_SEGMENT_ERRORS, read_segment, replaceable_segment_errors
from etcd_dr.workflows.changes.replay import read_ahead, read_replacements
from etcd_dr.workflows.objects.find import ObjectHistory, ObjectRevision
from etcd_dr.workflows.objects.sources import (
    HistoryWindow,
    OpenDatabase,
    StoredSnapshotDependencies,
    open_live_window,
    open_stored,
)

_SEGMENT_TIME_PRECISION = timedelta(seconds=1)
_MEMBER_TIMEOUT_SECONDS = 10.0
"""The timeout for member requests. It is short so that an unresponsive member does not delay the search."""
_PREFETCH_BYTES = 256 << 10
"""The maximum total size of the segments to download in advance.

The limit is low, because prefetching only hides request latency, which is insignificant for large segments.
"""
_MAX_DELETIONS = 3
_MAX_COMPARED_GAPS = 3
"""The maximum number of change log gaps to search for deletions. Each search reads two snapshots."""
_HISTORY_WINDOW = timedelta(minutes=10)
"""The maximum age of a member's history when the Kubernetes API server compacts etcd regularly."""


class LoggedObjectsDependencies(RestorePointDependencies, StoredSnapshotDependencies, Protocol):
    """Dependencies for searching the change log for Kubernetes objects."""


@dataclass(frozen=True, slots=True)
class UnrecordedInterval:
    """An interval in which no changes were recorded.

    `revision` is the last recorded revision before the gap. `adjacent_snapshots` contains the last snapshot before the
    gap and the first snapshot after it, or is None if they are unavailable or should not be read.
    """

    since: datetime
    until: datetime
    revision: int
    adjacent_snapshots: tuple[Snapshot, Snapshot] | None


def _find_gaps(spans: Sequence[LogSpan], snapshots: Sequence[Snapshot]) -> Iterator[UnrecordedInterval]:
    last: LogSpan | None = None
    for span in sorted(spans, key=lambda span: span.since):
        if last is not None and span.since > last.until + _SEGMENT_TIME_PRECISION:
            before = last.bases(snapshots)
            after = span.bases(snapshots)
            yield UnrecordedInterval(
                last.until, span.since, last.last, (before[-1], after[0]) if before and after else None
            )
        last = span if last is None or span.until > last.until else last


@dataclass(frozen=True, slots=True)
class ExistingKeys:
    """The keys that existed at a given revision and time, stored as their Python `hash()` values."""

    keys: frozenset[int] = frozenset()
    revision: int = 0
    at: datetime | None = None

    def was_recreated(self, key: bytes, *, revision: int, at: datetime | None) -> bool:
        """Return whether a key deleted at the given revision and time has since been recreated.

        Returns False if this key set predates the deletion.
        """
        is_newer = revision <= self.revision and (at is None or self.at is None or at <= self.at)
        return is_newer and hash(key) in self.keys


def _read_existing_keys(
    members: HistoryConnector | None,
    snapshots: Sequence[Snapshot],
    *,
    dependencies: LoggedObjectsDependencies,
    warn: Callable[[str], object],
) -> ExistingKeys:
    """Return the keys that currently exist in etcd, as reported by a live member.

    Falls back to the newest readable snapshot if no member is available, and returns an empty result if that also
    fails. `snapshots` must be ordered oldest first.
    """
    if members is not None:
        with ExitStack() as stack:
            try:
                window = open_live_window(
                    members, stack, clock=dependencies.context.clock, warn=warn, deadline=_MEMBER_TIMEOUT_SECONDS
                )
                if window is not None:
                    # A member is always newer than the log, even if a recovery has changed its revisions.
                    return ExistingKeys(frozenset(map(hash, window.history.keys())), MAX_REVISION)
            except EtcdError as error:
                warn(str(error))
    for snapshot in reversed(snapshots):
        if snapshot.is_damaged:
            continue
        try:
            keys = read_key_hashes(snapshot, dependencies=dependencies)
            return ExistingKeys(keys, revision_of(snapshot), snapshot.taken_at)
        except UNUSABLE_SEGMENT_ERRORS as error:
            warn(str(error))
    return ExistingKeys()


def read_key_hashes(snapshot: Snapshot, *, dependencies: StoredSnapshotDependencies) -> frozenset[int]:
    with open_stored(snapshot, dependencies=dependencies) as database:
        return frozenset(map(hash, database.versions.keys()))


@dataclass(frozen=True, slots=True)
class LoggedDatabase(OpenDatabase):
    """A database that was built from a snapshot and the change log."""

    versions: FileVersions


class _LatestKeyState(NamedTuple):
    """The state of a key after its latest change. `exists` remains true while an object is terminating."""

    revision: int
    exists: bool
    is_terminating: bool = False
    at: datetime | None = None


_SKIPPED = _LatestKeyState(0, exists=False)
"""The placeholder state of keys that are irrelevant to the search.

All such keys share this instance to save memory, because a week of changes can contain hundreds of thousands of them.
"""


@dataclass(frozen=True)
class LoggedObjects:
    """Searches a cluster's change log and its base snapshots for Kubernetes objects.

    Any method can raise the same errors as `read_segment`.
    """

    log: ChangeLog
    catalog: Catalog
    dependencies: LoggedObjectsDependencies
    members: HistoryConnector | None = None
    warn: Callable[[str], object] = lambda _: None
    _latest: dict[bytes, _LatestKeyState] = field(default_factory=dict, repr=False, compare=False)
    """The latest state of each key that the most recent search for deletions encountered."""

    @cached_property
    def _bases(self) -> tuple[Snapshot, ...]:
        return self.catalog.snapshots

    @cached_property
    def _spans(self) -> tuple[LogSpan, ...]:
        return self.log.without_mismatches(self._bases).spans

    def covers(self, snapshot: Snapshot) -> bool:
        """Return whether `snapshot` can be reconstructed from an earlier snapshot and the change log."""
        return any(snapshot in span.bases(self._bases)[1:] for span in self._spans)

    def gaps(self, since: datetime) -> list[UnrecordedInterval]:
        gaps = [gap for gap in _find_gaps(self._spans, self._bases) if gap.until > since][::-1]
        return [
            *gaps[:_MAX_COMPARED_GAPS],
            *(replace(gap, adjacent_snapshots=None) for gap in gaps[_MAX_COMPARED_GAPS:]),
        ]

    def versions(self, selection: ObjectSelector, objects: ObjectHistory) -> Iterator[ObjectRevision]:
        """Yield every recorded version of the selected objects, newest first."""
        for change in self._changes(selection):
            version = _version(change)
            if (location := objects.parse_key(version.key)) is None:
                continue
            if version.value is None:
                if selection.may_match_parsed_key(location):
                    yield ObjectRevision(version.revision, None, change.at)
            elif (stored_object := objects.read(version)) is not None and selection.matches(stored_object):
                yield ObjectRevision(version.revision, stored_object, change.at, version.version)

    def at_revision(self, revision: int) -> Iterator[HistoryWindow]:
        """Yield the key history up to `revision`, or yield nothing if the change log lacks that revision.

        Raises RevisionAmbiguous if the cluster's history has diverged and the revision number occurs more than once.
        """
        resolve_history(self.catalog, self.log, AtRevision(revision))
        if (restore_point := self.log.at_revision(revision, self._bases)) is not None:
            with open_logged(restore_point, dependencies=self.dependencies) as database:
                yield HistoryWindow.of(database)

    def deletions(self, selection: ObjectSelector) -> Iterator[HistoryWindow]:
        """Yield a `HistoryWindow` for each recent deletion that matches `selection`, newest first."""
        before: int | None = None
        for _ in range(_MAX_DELETIONS):
            if (deleted := self._last_deletion(selection, before=before)) is None:
                return
            restore_point = self.log.at_revision(deleted.revision, self._bases)
            if restore_point is not None:
                with open_logged(restore_point, dependencies=self.dependencies, history=FULL_HISTORY) as database:
                    before = _hide_older_history(database.versions, parse_record_key(deleted.record))
                    when = f" up to {format_timestamp(deleted.at)}" if deleted.at else ""
                    yield self.with_later_changes(HistoryWindow.of(database, source=f"the change log{when}"))
            before = min(before or deleted.revision, deleted.revision)

    def with_later_changes(self, window: HistoryWindow) -> HistoryWindow:
        """Return a copy of `window` that uses the change log to detect recreated objects.

        Call `deletions` first to load the changes.
        """
        if not self._spans:
            return window
        return replace(
            window, update_deletion=partial(self._update_deletion, revision=window.history.revision, at=window.taken_at)
        )

    def deleted_since(self, selection: ObjectSelector, since: datetime) -> Iterator[ChangeEvent]:
        """Yield deletion events for matching objects that are still deleted, newest first.

        Label selectors are ignored, because deletion records have no labels.
        """
        latest = self._latest
        latest.clear()
        deleted: list[ChangeEvent] = []
        gap_starts = [
            gap.adjacent_snapshots[0].taken_at for gap in self.gaps(since) if gap.adjacent_snapshots is not None
        ]
        for change in self._changes(selection, since=min([since, *gap_starts])):
            if (key := parse_record_key(change.record)) in latest:
                continue
            if not _is_relevant(key, selection):
                latest[key] = _SKIPPED
                continue
            latest[key] = _LatestKeyState(change.revision, not change.is_deletion, at=change.at)
            if change.is_deletion and (change.at is None or change.at >= since):
                deleted.append(change)
        yield from (change for change in deleted if not self._was_undone(change))

    def deleted_during(self, gap: UnrecordedInterval, selection: ObjectSelector) -> Iterator[bytes]:
        """Yield the keys that were deleted during a gap in the change log and have not been recreated.

        Call `deleted_since` first, because this method relies on it to read the changes before and after the gap.
        """
        if gap.adjacent_snapshots is None:
            return
        before, after = gap.adjacent_snapshots
        try:
            remaining_keys = self._keys_in(after)
            with open_stored(before, dependencies=self.dependencies) as database:
                keys = database.versions.keys()
                snapshot_keys = {
                    key for key in keys if hash(key) not in remaining_keys and selection.may_match_key(key)
                }
        except UNUSABLE_SEGMENT_ERRORS as error:
            self.warn(
                f"cannot determine which objects were deleted between {format_timestamp(gap.since)} and "
                f"{format_timestamp(gap.until)}: {error}"
            )
            return
        logged_keys = {
            key
            for key, state in self._latest.items()
            if state.at is not None and before.taken_at <= state.at <= gap.since
        }
        for key in sorted(snapshot_keys | logged_keys):
            last = self._latest.get(key)
            existed = last is None or (last.exists and last.at is not None and last.at <= gap.since)
            if not existed or hash(key) in remaining_keys or not _is_relevant(key, selection):
                continue
            if not self._was_recreated(key, revision=revision_of(after) + 1, at=after.taken_at):
                yield key

    def _keys_in(self, snapshot: Snapshot) -> frozenset[int]:
        if (self._existing_keys.revision, self._existing_keys.at) == (revision_of(snapshot), snapshot.taken_at):
            return self._existing_keys.keys
        return read_key_hashes(snapshot, dependencies=self.dependencies)

    def _last_deletion(self, selection: ObjectSelector, *, before: int | None) -> ChangeEvent | None:
        latest = self._latest
        latest.clear()
        deleted: dict[bytes, ChangeEvent] = {}
        with closing(self._changes(selection)) as changes:
            for change in changes:
                if (key := parse_record_key(change.record)) in latest:
                    if key in deleted and _has_labels(change, selection):
                        return deleted[key]
                    deleted.pop(key, None)  # the labels did not match
                    continue
                location = ANY_PREFIX.parse_key(key)
                if (
                    location is None
                    or not selection.may_match_parsed_key(location)
                    or (location.built_in_resource in EPHEMERAL_RESOURCES and not selection.names)
                ):
                    continue
                exists = not change.is_deletion or self._was_undone(change)
                latest[key] = _LatestKeyState(change.revision, exists, exists and _is_terminating(change))
                if exists or (location.built_in_resource in ROUTINELY_DELETED_RESOURCES and not selection.names):
                    continue
                if before is None or change.revision < before:
                    if not selection.labels:
                        return change
                    deleted[key] = change
        return max(deleted.values(), key=lambda change: change.revision, default=None)

    def _was_undone(self, deleted: ChangeEvent) -> bool:
        return self._was_recreated(parse_record_key(deleted.record), revision=deleted.revision, at=deleted.at)

    def _was_recreated(self, key: bytes, *, revision: int, at: datetime | None) -> bool:
        return revision < self._complete_since_revision and self._existing_keys.was_recreated(
            key, revision=revision, at=at
        )

    def _update_deletion(self, deletion: ObjectDeletion, *, revision: int, at: datetime | None) -> ObjectDeletion:
        state = self._latest.get(deletion.key)
        if state is not None and state.revision > revision:
            return replace(
                deletion, is_recreated=state.exists and not state.is_terminating, is_terminating=state.is_terminating
            )
        if deletion.end_revision and self._was_recreated(deletion.key, revision=revision, at=at):
            return replace(deletion, is_recreated=True)
        return deletion

    @cached_property
    def _complete_since_revision(self) -> int:
        """The revision after which the change log has no gaps, or `MAX_REVISION` if this is unknown."""
        newest = next((snapshot for snapshot in reversed(self._bases) if not snapshot.is_damaged), None)
        if self.members is not None or newest is None:
            return MAX_REVISION  # a recovery may have just restored objects without any events
        return next((span.first for span in reversed(self._spans) if newest in span.bases(self._bases)), MAX_REVISION)

    @cached_property
    def _existing_keys(self) -> ExistingKeys:
        return _read_existing_keys(self.members, self._bases, dependencies=self.dependencies, warn=self.warn)

    def _changes(self, selection: ObjectSelector, *, since: datetime | None = None) -> Generator[ChangeEvent]:
        lowest: int | None = None
        parts = [
            (span, segment)
            for span in reversed(self._spans)
            for segment in reversed(span.segments)
            if since is None or segment.name.until >= since
        ]
        total = sum(segment.size_bytes for _, segment in parts)
        with self.dependencies.context.phase("reading the change log", total_bytes=total):
            for (span, segment), changes in zip(
                parts, self._read([segment for _, segment in parts], selection), strict=True
            ):
                if segment is span.segments[-1]:
                    lowest = span.last + 1
                for change in reversed(changes):
                    if span.first <= change.revision < (lowest or change.revision + 1):
                        yield change
                lowest = min(lowest or segment.name.first, segment.name.first)

    def _read(self, segments: Sequence[Segment], selection: ObjectSelector) -> Iterator[list[ChangeEvent]]:
        context = self.dependencies.context
        read = partial(read_segment, self.dependencies.archive, decoder=self.dependencies.decoder)
        for segment, future in read_ahead(segments, read, max_bytes=_PREFETCH_BYTES):
            try:
                matches = _matching_changes(*future.result(), selection)
            except replaceable_segment_errors(self.dependencies.archive) as error:
                reached = segment.name.first - 1
                matches = []
                for other, changes in read_replacements(
                    segment,
                    self.dependencies.archive,
                    lambda replacement: _matching_changes(*read(replacement), selection),
                    after=reached,
                ):
                    matches += [change for change in changes if reached < change.revision <= segment.name.last]
                    reached = other.name.last
                if reached < segment.name.last:
                    if not isinstance(error, UNUSABLE_SEGMENT_ERRORS):  # An unreadable store may have a good copy.
                        raise
                    lost = f"{reached + 1} to {segment.name.last}"
                    self.dependencies.archive.emit(
                        "changes.unreadable", level="warning", revisions=lost, reason=str(error)
                    )
            del future
            # Decoders form reference cycles that hold about 1 MB each, and the CLI rarely runs the garbage collector.
            gc.collect(0)
            context.raise_if_cancelled()
            context.progress.advance(segment.size_bytes)
            yield matches


def _matching_changes(record: SegmentRecord, payload: bytes, selection: ObjectSelector) -> list[ChangeEvent]:
    if not any(word in payload for word in selection.key_substrings):
        return []
    try:
        changes = parse_payload(payload, record.first_revision).containing(selection.key_substrings)
        return [change for change in changes if selection.may_match_key(parse_record_key(change.record))]
    except MalformedProtobuf as error:
        raise SnapshotDamaged(
            f"cannot parse the change log segment: {error}",
            subject=f"segment {record.name}",
            next_step="To bypass the change log, specify a snapshot with --from SNAPSHOT.",
        ) from error


@contextmanager
def open_logged(
    restore_point: RestorePoint, *, dependencies: RestorePointDependencies, history: HistoryRetention = DEFAULT_HISTORY
) -> Iterator[LoggedDatabase]:
    with (
        open_restore_point(restore_point, dependencies=dependencies, history=history) as built,
        boltdb.open_versions(built.path) as versions,
    ):
        name = f"{restore_point.snapshot.id} plus {format_count(built.changes, 'change')}"
        yield LoggedDatabase(versions, name, built.at)


def _version(change: ChangeEvent) -> KeyVersion:
    return KeyVersion.parse(change.record, deleted_at=change.revision if change.is_deletion else None)


def _is_relevant(key: bytes, selection: ObjectSelector) -> bool:
    location = ANY_PREFIX.parse_key(key)
    if location is None or not selection.may_match_parsed_key(location):
        return False
    return bool(selection.names) or location.built_in_resource not in ROUTINELY_DELETED_RESOURCES


def _is_terminating(change: ChangeEvent) -> bool:
    version = _version(change)
    stored_object = (
        read_object(version.key, version.value) if version.value and may_be_terminating(version.value) else None
    )
    return stored_object is not None and stored_object.is_terminating


def _has_labels(change: ChangeEvent, selection: ObjectSelector) -> bool:
    version = _version(change)
    stored_object = read_object(version.key, version.value or b"")
    return stored_object is not None and all(
        stored_object.labels.get(name) == value for name, value in selection.labels
    )


def _hide_older_history(versions: FileVersions, key: bytes) -> int:
    """Hide the changes that were made more than `_HISTORY_WINDOW` before `key` was deleted.

    This imitates the effect of a compaction. Returns the last revision before the deletion started.
    """
    recent = find_recent_deletions(versions.changes())
    deletion = recent.deletions.get(key)
    if deletion is None:
        return versions.revision
    started_at = recent.revision_times.time_of(deletion.last_good_revision)
    if started_at is not None:
        index = min(
            bisect_left(recent.revision_times.timestamps, started_at - _HISTORY_WINDOW),
            len(recent.revision_times.timestamps) - 1,
        )
        versions.compact_revision = max(
            versions.compact_revision, min(recent.revision_times.revisions[index], deletion.last_good_revision)
        )
    return deletion.last_good_revision
