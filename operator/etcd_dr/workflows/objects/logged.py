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

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from functools import partial
from typing import NamedTuple

from etcd_dr.boltdb.peek import FileVersions
from etcd_dr.domain.changes.payload import ChangeEvent
from etcd_dr.domain.database import parse_record_key
from etcd_dr.domain.object_keys import ANY_PREFIX
from etcd_dr.domain.objects.deletions import (
    EPHEMERAL_RESOURCES,
    ROUTINELY_DELETED_RESOURCES,
    ObjectDeletion,
    find_recent_deletions,
)
from etcd_dr.domain.objects.selector import ObjectSelector
from etcd_dr.domain.objects.stored import may_be_terminating, read_object
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.text import format_timestamp
from etcd_dr.workflows.changes.build import (
    FULL_HISTORY,
)
from etcd_dr.workflows.changes.read import UNUSABLE_SEGMENT_ERRORS
from etcd_dr.workflows.keys.databases import (
    open_stored,
)
from etcd_dr.workflows.keys.logged import LoggedKeys, UnrecordedInterval, open_logged, parse_change
from etcd_dr.workflows.objects.find import ObjectHistory, ObjectRevision
from etcd_dr.workflows.objects.sources import ObjectWindow

_MAX_DELETIONS = 3
_HISTORY_WINDOW = timedelta(minutes=10)
"""The maximum age of a member's history when the Kubernetes API server compacts etcd regularly."""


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
class LoggedObjects(LoggedKeys):
    """Searches a cluster's change log and its base snapshots for Kubernetes objects."""

    _latest: dict[bytes, _LatestKeyState] = field(default_factory=dict, repr=False, compare=False)
    """The latest state of each key that the most recent search for deletions encountered."""

    def versions(self, selection: ObjectSelector, objects: ObjectHistory) -> Iterator[ObjectRevision]:
        """Yield every recorded version of the selected objects, newest first."""
        for change in self.changes(selection):
            version = parse_change(change)
            if (location := objects.parse_key(version.key)) is None:
                continue
            if version.value is None:
                if selection.may_match_parsed_key(location):
                    yield ObjectRevision(version.revision, None, change.at)
            elif (stored_object := objects.read(version)) is not None and selection.matches(stored_object):
                yield ObjectRevision(version.revision, stored_object, change.at, version.version)

    def deletions(self, selection: ObjectSelector) -> Iterator[ObjectWindow]:
        """Yield a `ObjectWindow` for each recent deletion that matches `selection`, newest first."""
        before: int | None = None
        for _ in range(_MAX_DELETIONS):
            if (deleted := self._last_deletion(selection, before=before)) is None:
                return
            restore_point = self.log.at_revision(deleted.revision, self._bases)
            if restore_point is not None:
                with open_logged(restore_point, dependencies=self.dependencies, history=FULL_HISTORY) as database:
                    before = _hide_older_history(database.versions, parse_record_key(deleted.record))
                    when = f" up to {format_timestamp(deleted.at)}" if deleted.at else ""
                    yield self.with_later_changes(ObjectWindow.of(database, source=f"the change log{when}"))
            before = min(before or deleted.revision, deleted.revision)

    def with_later_changes(self, window: ObjectWindow) -> ObjectWindow:
        """Return a copy of `window` that uses the change log to detect recreated objects.

        Call `deletions` first to load the changes.
        """
        if not self.spans:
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
        for change in self.changes(selection, since=min([since, *gap_starts])):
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

    def _last_deletion(self, selection: ObjectSelector, *, before: int | None) -> ChangeEvent | None:
        latest = self._latest
        latest.clear()
        deleted: dict[bytes, ChangeEvent] = {}
        with closing(self.changes(selection)) as changes:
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

    def _update_deletion(self, deletion: ObjectDeletion, *, revision: int, at: datetime | None) -> ObjectDeletion:
        state = self._latest.get(deletion.key)
        if state is not None and state.revision > revision:
            return replace(
                deletion, is_recreated=state.exists and not state.is_terminating, is_terminating=state.is_terminating
            )
        if deletion.end_revision and self._was_recreated(deletion.key, revision=revision, at=at):
            return replace(deletion, is_recreated=True)
        return deletion


def _is_relevant(key: bytes, selection: ObjectSelector) -> bool:
    location = ANY_PREFIX.parse_key(key)
    if location is None or not selection.may_match_parsed_key(location):
        return False
    return bool(selection.names) or location.built_in_resource not in ROUTINELY_DELETED_RESOURCES


def _is_terminating(change: ChangeEvent) -> bool:
    version = parse_change(change)
    stored_object = (
        read_object(version.key, version.value) if version.value and may_be_terminating(version.value) else None
    )
    return stored_object is not None and stored_object.is_terminating


def _has_labels(change: ChangeEvent, selection: ObjectSelector) -> bool:
    version = parse_change(change)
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
