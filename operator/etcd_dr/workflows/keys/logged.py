"""Searches the change log for the changes to selected keys.

Changes are read directly from the segments, newest first, without building a database. The log cannot show which keys
currently exist, because it can have gaps, and because a recovery restores keys without producing watch events.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import cached_property, partial
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.boltdb.peek import FileVersions
from etcd_dr.domain.changes.abandoned import describe_abandoned
from etcd_dr.domain.changes.change_log import MAX_REVISION, ChangeLog, LogSpan, RestorePoint, Segment, SegmentRecord
from etcd_dr.domain.changes.payload import ChangeEvent, parse_payload
from etcd_dr.domain.changes.selection import resolve_history
from etcd_dr.domain.database import KeyVersion, parse_record_key
from etcd_dr.domain.protobuf import MalformedProtobuf
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.revision_bump import RevisionHistory, revision_of
from etcd_dr.domain.snapshots.selection import AtRevision
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count
from etcd_dr.errors import EtcdError, SnapshotDamaged
from etcd_dr.ports.etcd import HistoryConnector
from etcd_dr.workflows.changes.build import (
    DEFAULT_HISTORY,
    HistoryRetention,
    RestorePointDependencies,
    open_restore_point,
)
from etcd_dr.workflows.changes.read import UNUSABLE_SEGMENT_ERRORS, read_segment, replaceable_segment_errors
from etcd_dr.workflows.changes.replay import read_ahead, read_replacements
from etcd_dr.workflows.keys.databases import (
    OpenDatabase,
    StoredSnapshotDependencies,
    open_stored,
)
from etcd_dr.workflows.keys.windows import (
    HistoryWindow,
    open_live_window,
)

_SEGMENT_TIME_PRECISION = timedelta(seconds=1)
_MEMBER_TIMEOUT_SECONDS = 10.0
"""The timeout for member requests. It is short so that an unresponsive member does not delay the search."""
_PREFETCH_BYTES = 256 << 10
"""The maximum total size of the segments to download in advance.

The limit is low, because prefetching only hides request latency, which is insignificant for large segments.
"""
_MAX_COMPARED_GAPS = 3
"""The maximum number of change log gaps to search for deletions. Each search reads two snapshots."""


class KeyFilter(Protocol):
    """Selects the changes to read from the change log."""

    @property
    def key_substrings(self) -> Sequence[bytes]:
        """Every selected key contains one of these strings. Segments that contain none of them are not parsed."""

    def may_match_key(self, key: bytes) -> bool: ...


class LoggedKeysDependencies(RestorePointDependencies, StoredSnapshotDependencies, Protocol):
    """Dependencies for searching the change log for keys."""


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
    dependencies: LoggedKeysDependencies,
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


@dataclass(frozen=True)
class LoggedKeys:
    """Searches a cluster's change log and its base snapshots for keys.

    Any method can raise the same errors as `read_segment`.
    """

    log: ChangeLog
    catalog: Catalog
    dependencies: LoggedKeysDependencies
    members: HistoryConnector | None = None
    warn: Callable[[str], object] = lambda _: None

    @cached_property
    def _bases(self) -> tuple[Snapshot, ...]:
        return self.catalog.snapshots

    @cached_property
    def spans(self) -> tuple[LogSpan, ...]:
        return self.log.without_mismatches(self._bases).spans

    def covers(self, snapshot: Snapshot) -> bool:
        """Return whether `snapshot` can be reconstructed from an earlier snapshot and the change log."""
        return any(snapshot in span.bases(self._bases)[1:] for span in self.spans)

    def gaps(self, since: datetime) -> list[UnrecordedInterval]:
        gaps = [gap for gap in _find_gaps(self.spans, self._bases) if gap.until > since][::-1]
        return [
            *gaps[:_MAX_COMPARED_GAPS],
            *(replace(gap, adjacent_snapshots=None) for gap in gaps[_MAX_COMPARED_GAPS:]),
        ]

    def history_with(self, revision: int) -> RevisionHistory | None:
        """Return the history that contains a revision, and warn if it was abandoned. Raises RevisionAmbiguous."""
        history = resolve_history(self.catalog, self.log, AtRevision(revision))
        if history and (warning := describe_abandoned(self.catalog, self.log, history.snapshots[0], revision)):
            self.warn(warning)
        return history

    def at_revision(self, revision: int) -> Iterator[HistoryWindow]:
        """Yield the key history up to `revision`, or yield nothing if the change log lacks that revision.

        Raises RevisionAmbiguous if the cluster's history has diverged and the revision number occurs more than once.
        """
        self.history_with(revision)
        if (restore_point := self.log.at_revision(revision, self._bases)) is not None:
            with open_logged(restore_point, dependencies=self.dependencies) as database:
                yield HistoryWindow.of(database)

    def _keys_in(self, snapshot: Snapshot) -> frozenset[int]:
        if (self._existing_keys.revision, self._existing_keys.at) == (revision_of(snapshot), snapshot.taken_at):
            return self._existing_keys.keys
        return read_key_hashes(snapshot, dependencies=self.dependencies)

    def _was_undone(self, deleted: ChangeEvent) -> bool:
        return self._was_recreated(parse_record_key(deleted.record), revision=deleted.revision, at=deleted.at)

    def _was_recreated(self, key: bytes, *, revision: int, at: datetime | None) -> bool:
        return revision < self._complete_since_revision and self._existing_keys.was_recreated(
            key, revision=revision, at=at
        )

    @cached_property
    def _complete_since_revision(self) -> int:
        """The revision after which the change log has no gaps, or `MAX_REVISION` if this is unknown."""
        newest = next((snapshot for snapshot in reversed(self._bases) if not snapshot.is_damaged), None)
        if self.members is not None or newest is None:
            return MAX_REVISION  # a recovery may have just restored keys without any events
        return next((span.first for span in reversed(self.spans) if newest in span.bases(self._bases)), MAX_REVISION)

    @cached_property
    def _existing_keys(self) -> ExistingKeys:
        return _read_existing_keys(self.members, self._bases, dependencies=self.dependencies, warn=self.warn)

    def changes(self, selection: KeyFilter, *, since: datetime | None = None) -> Generator[ChangeEvent]:
        """Yield the selected changes, newest first. Unusable segments are logged and skipped."""
        parts = [
            (span, segment)
            for span in reversed(self.spans)
            for segment in reversed(span.segments)
            if since is None or segment.name.until >= since
        ]
        return self._scan(parts, selection, skip_unusable=True)

    def changes_between(self, selection: KeyFilter, span: LogSpan, *, after: int, until: int) -> Iterator[ChangeEvent]:
        """Yield every selected change with `after < revision <= until`, newest first. No segment is skipped."""
        parts = [
            (span, segment)
            for segment in reversed(span.segments)
            if segment.name.count and segment.name.last > after and segment.name.first <= until
        ]
        return (
            change for change in self._scan(parts, selection, skip_unusable=False) if after < change.revision <= until
        )

    def _scan(
        self, parts: Sequence[tuple[LogSpan, Segment]], selection: KeyFilter, *, skip_unusable: bool
    ) -> Generator[ChangeEvent]:
        lowest: int | None = None
        total = sum(segment.size_bytes for _, segment in parts)
        with self.dependencies.context.phase("reading the change log", total_bytes=total):
            for (span, segment), changes in zip(
                parts,
                self._read([segment for _, segment in parts], selection, skip_unusable=skip_unusable),
                strict=True,
            ):
                if segment is span.segments[-1]:
                    lowest = span.last + 1
                for change in reversed(changes):
                    if span.first <= change.revision < (lowest or change.revision + 1):
                        yield change
                lowest = min(lowest or segment.name.first, segment.name.first)

    def _read(
        self, segments: Sequence[Segment], selection: KeyFilter, *, skip_unusable: bool
    ) -> Iterator[list[ChangeEvent]]:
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
                    # An unreadable store may have a good copy.
                    if not skip_unusable or not isinstance(error, UNUSABLE_SEGMENT_ERRORS):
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


def _matching_changes(record: SegmentRecord, payload: bytes, selection: KeyFilter) -> list[ChangeEvent]:
    if not any(word in payload for word in selection.key_substrings):
        return []
    try:
        changes = parse_payload(payload, record.first_revision)
        if all(selection.key_substrings):
            changes = changes.containing(selection.key_substrings)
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
        yield LoggedDatabase(versions, name, built.at, restore_point.snapshot)


def parse_change(change: ChangeEvent) -> KeyVersion:
    return KeyVersion.parse(change.record, deleted_at=change.revision if change.is_deletion else None)
