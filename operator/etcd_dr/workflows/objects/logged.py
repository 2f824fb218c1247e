"""Searches the change log for deletions of Kubernetes objects.

- Undoing a deletion requires the object's last state and the other objects that were deleted with it. To find them, the
  database is rebuilt at the revision of the deletion. Only the last few minutes of its history are used, so that
  unrelated earlier deletions are excluded.
- An object that has been recreated does not count as deleted, even if the log does not show it (`ExistingKeys`).
- Deletions of short-lived objects (pods, Jobs and leases) are ignored unless the user specifies the objects by name.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from datetime import datetime, timedelta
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
from etcd_dr.ports.etcd import HistoryConnector
from etcd_dr.workflows.changes.build import (
    FULL_HISTORY,
)
from etcd_dr.workflows.changes.read import UNUSABLE_SEGMENT_ERRORS
from etcd_dr.workflows.history.change_log import open_logged, parse_change
from etcd_dr.workflows.history.databases import (
    open_stored,
)
from etcd_dr.workflows.history.existing_keys import ExistingKeys
from etcd_dr.workflows.history.sources import DatabaseSource, HistorySource
from etcd_dr.workflows.history.stored import StoredHistory, UnrecordedInterval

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


class LoggedDeletions:
    """The deletions of Kubernetes objects in a store's change log. `members` are asked which objects exist."""

    def __init__(self, store: StoredHistory, members: HistoryConnector | None, warn: Callable[[str], object]) -> None:
        self.store = store
        self._existing = ExistingKeys(store, members, warn)
        self._warn = warn
        self._latest: dict[bytes, _LatestKeyState] = {}
        """The latest state of each key that the most recent search for deletions encountered."""

    def sources(self, selection: ObjectSelector) -> Iterator[DatabaseSource]:
        """Yield the history that leads up to each recent deletion that matches `selection`, newest first."""
        before: int | None = None
        for _ in range(_MAX_DELETIONS):
            if (deleted := self._last_deletion(selection, before=before)) is None:
                return
            restore_point = self.store.log.at_revision(deleted.revision, self.store.catalog.snapshots)
            if restore_point is not None:
                with open_logged(restore_point, dependencies=self.store.dependencies, history=FULL_HISTORY) as database:
                    before = _hide_older_history(database.versions, parse_record_key(deleted.record))
                    when = f" up to {format_timestamp(deleted.at)}" if deleted.at else ""
                    yield DatabaseSource.of(database, name=f"the change log{when}")
            before = min(before or deleted.revision, deleted.revision)

    def with_later_changes(self, deletion: ObjectDeletion, source: HistorySource) -> ObjectDeletion:
        """Update a deletion in `source` if the object was recreated later. Call `sources` first to read the changes."""
        if not self.store.spans:
            return deletion
        state = self._latest.get(deletion.key)
        if state is not None and state.revision > source.until:
            return replace(
                deletion, is_recreated=state.exists and not state.is_terminating, is_terminating=state.is_terminating
            )
        if deletion.end_revision and self._existing.was_recreated(
            deletion.key, revision=source.until, at=source.taken_at
        ):
            return replace(deletion, is_recreated=True)
        return deletion

    def deleted_since(self, selection: ObjectSelector, since: datetime) -> Iterator[ChangeEvent]:
        """Yield deletion events for matching objects that are still deleted, newest first.

        Label selectors are ignored, because deletion records have no labels.
        """
        latest = self._latest
        latest.clear()
        deleted: list[ChangeEvent] = []
        gap_starts = [
            gap.adjacent_snapshots[0].taken_at for gap in self.store.gaps(since) if gap.adjacent_snapshots is not None
        ]
        for change in self.store.log_reader.changes(selection, since=min([since, *gap_starts])):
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
            remaining_keys = self._existing.hashes_in(after)
            with open_stored(before, dependencies=self.store.dependencies) as database:
                keys = database.versions.keys()
                snapshot_keys = {
                    key for key in keys if hash(key) not in remaining_keys and selection.may_match_key(key)
                }
        except UNUSABLE_SEGMENT_ERRORS as error:
            self._warn(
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
            if not self._existing.was_recreated(key, revision=revision_of(after) + 1, at=after.taken_at):
                yield key

    def _last_deletion(self, selection: ObjectSelector, *, before: int | None) -> ChangeEvent | None:
        latest = self._latest
        latest.clear()
        deleted: dict[bytes, ChangeEvent] = {}
        with closing(self.store.log_reader.changes(selection)) as changes:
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
        return self._existing.was_recreated(parse_record_key(deleted.record), revision=deleted.revision, at=deleted.at)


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
