"""Reads key versions from the change log.

`ChangeLogReader` reads changes directly from the segments, newest first. `open_logged` builds a database with all keys.
"""

from __future__ import annotations

import gc
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Protocol

from etcd_dr import boltdb
from etcd_dr.boltdb.peek import FileVersions
from etcd_dr.domain.changes.change_log import LogSpan, RestorePoint, Segment, SegmentRecord
from etcd_dr.domain.changes.payload import ChangeEvent, parse_payload
from etcd_dr.domain.database import KeyVersion, parse_record_key
from etcd_dr.domain.protobuf import MalformedProtobuf
from etcd_dr.domain.text import format_count
from etcd_dr.errors import SnapshotDamaged
from etcd_dr.workflows.changes.build import (
    DEFAULT_HISTORY,
    HistoryRetention,
    RestorePointDependencies,
    open_restore_point,
)
from etcd_dr.workflows.changes.read import UNUSABLE_SEGMENT_ERRORS, read_segment, replaceable_segment_errors
from etcd_dr.workflows.changes.replay import read_ahead, read_replacements
from etcd_dr.workflows.history.databases import (
    OpenDatabase,
)

_PREFETCH_BYTES = 256 << 10
"""The maximum total size of the segments to download in advance.

The limit is low, because prefetching only hides request latency, which is insignificant for large segments.
"""


class KeyFilter(Protocol):
    """Selects the changes to read from the change log."""

    @property
    def key_substrings(self) -> Sequence[bytes]:
        """Every selected key contains one of these strings. Segments that contain none of them are not parsed."""

    def may_match_key(self, key: bytes) -> bool: ...


@dataclass(frozen=True, slots=True)
class LoggedDatabase(OpenDatabase):
    """A database that was built from a snapshot and the change log."""

    versions: FileVersions


@dataclass(frozen=True)
class ChangeLogReader:
    """Reads the selected changes in `spans`. Any method can raise the same errors as `read_segment`."""

    spans: Sequence[LogSpan]
    dependencies: RestorePointDependencies

    def changes(self, selection: KeyFilter, *, since: datetime | None = None) -> Generator[ChangeEvent]:
        """Yield the selected changes, newest first. Unusable segments are logged and skipped."""
        parts = [
            (span, segment)
            for span in reversed(self.spans)
            for segment in reversed(span.segments)
            if since is None or segment.name.until >= since
        ]
        return self._scan(parts, selection, skip_unusable=True)

    def versions(self, selection: KeyFilter) -> Iterator[tuple[KeyVersion, datetime | None]]:
        """Yield the parsed result of `changes`, with the time of each change."""
        return ((parse_change(change), change.at) for change in self.changes(selection))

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
