"""Read the change log to plan a point-in-time recovery."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.changes.change_log import ChangeLog, LogSpan, RestorePoint, Segment
from etcd_dr.domain.changes.payload import ChangeEvent, PayloadWriter, parse_payload
from etcd_dr.domain.changes.selection import RestorePointSelection
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.recovery.candidate import LogRestorePoint
from etcd_dr.domain.recovery.discarded_writes import DiscardedWrites, DiscardedWritesCollector
from etcd_dr.domain.recovery.source_choice import (
    LogReadResult,
    find_external_restore_time,
    recent_segment_interval,
    spans_after,
)
from etcd_dr.domain.snapshots.revision_bump import MIN_BUMP, revision_of
from etcd_dr.domain.text import format_timestamp
from etcd_dr.errors import Cancelled, EtcdDrError, RevisionUnavailable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.etcd import ChangeFeed, ChangeFeeds
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.replay import ChangeReplay

_MAX_DISCARDED_LOG_BYTES = 64 << 20
"""The maximum number of bytes to read from the change log when listing the changes that a restore discards.

A busy cluster adds about this much to the stored log in one day.
"""
_FEED_TIMEOUT_SECONDS = 10.0


@dataclass(frozen=True, slots=True)
class RecoveryLogReader:
    """Reads the change log to validate a restore point and list the changes that a restore would discard.

    The reader does not build a database. If part of the log cannot be read, the error is reported in the result, and
    the recovery plan can use only the readable part. If `feeds` is set, changes that are not in the log yet are read
    from a running member.
    """

    archive: Archive
    decoder: Callable[[], Decoder]
    feeds: ChangeFeeds | None = None

    def read(
        self, selection: RestorePointSelection, log: ChangeLog, *, is_explicit: bool, endpoints: Sequence[str] = ()
    ) -> LogReadResult:
        """Read the change log up to the selected restore point.

        If the user specified the restore point (`is_explicit`), the result also lists all later changes. The most
        recent changes are read from the first endpoint in `endpoints`. Raises Cancelled if the operation is canceled.
        """
        requested = selection.restore_point
        problem = ""
        progress = _LogReadProgress(requested)
        try:
            if requested.segments:
                progress.read(self._open_changes(requested))
        except Cancelled:
            raise
        except EtcdDrError as error:
            advice = error.next_step or hint(
                "Check which period the change log covers:", ShellCommand("etcd-dr snapshot list")
            )
            problem = hint(f"the change log is readable only up to {format_timestamp(progress.at)}: {error}", advice)

        restore_point = None
        if not problem or progress.changes:
            # For an explicitly requested revision, use its own timestamp, because the time of the next revision is
            # unknown.
            covers_requested_time = not problem and (requested.revision is None or not is_explicit)
            restore_point = progress.to_restore_point(
                max(requested.at, progress.at) if covers_requested_time else progress.at
            )
        should_list_discarded = is_explicit and bool(log.spans or endpoints)
        discarded = (
            self._list_discarded_changes(log, requested, restore_point, endpoints) if should_list_discarded else None
        )
        return LogReadResult(
            selection,
            restore_point,
            segment_interval=recent_segment_interval(log),
            problem=problem,
            discarded_writes=discarded,
        )

    def _open_changes(self, restore_point: RestorePoint) -> ChangeReplay:
        return ChangeReplay(restore_point, self.archive, self.decoder())

    def _list_discarded_changes(
        self, log: ChangeLog, requested: RestorePoint, reached: LogRestorePoint | None, endpoints: Sequence[str]
    ) -> DiscardedWrites:
        revision = reached.revision if reached is not None else revision_of(requested.snapshot)
        since = until = reached.at if reached is not None else requested.snapshot.taken_at
        later = DiscardedWritesCollector(revision)
        notes: list[str] = []
        external_restore_at = find_external_restore_time(log, requested)
        try:
            for span, is_complete in _limit_spans(spans_after(log, requested, revision=revision)):
                if external_restore_at is not None and span.since >= external_restore_at:
                    break
                if span.first > later.revision + MIN_BUMP:
                    notes.append(
                        f"some of the changes recorded before {format_timestamp(span.since)} are no longer in the "
                        "cluster, "
                        "because an earlier recovery discarded them"
                    )
                elif span.first > later.revision + 1:
                    notes.append(
                        f"changes between {format_timestamp(until)} and {format_timestamp(span.since)} were not "
                        "recorded"
                    )
                changes = self._open_changes(RestorePoint(requested.snapshot, span.segments, span.until, span.last))
                changes.revision = max(later.revision, span.first - 1)
                changes.cluster_id = None  # Accept any cluster ID, because a recovery changes it.
                later.add(changes)
                until = max(until, span.until)
                if not is_complete:
                    notes.append(f"changes after {format_timestamp(until)} are not listed because there are too many")
                    return later.summarize(since=since, until=until, notes=notes)
            if external_restore_at is not None:
                notes.append(
                    f"changes after {format_timestamp(external_restore_at)} are not listed because the cluster's "
                    "revision "
                    "went backward when another tool restored a snapshot"
                )
            elif endpoints and self.feeds is not None:
                now = self.archive.context.clock.now()
                member = _MemberHistory(self.feeds, endpoints[0], self.archive.context.cancellation)
                notes += self._add_live_changes(later, member, since=until)
                until = now
        except Cancelled:
            raise
        except EtcdDrError as error:
            notes.append(f"changes after {format_timestamp(until)} are not listed: {error}")
        return later.summarize(since=since, until=until, notes=notes)

    @staticmethod
    def _add_live_changes(later: DiscardedWritesCollector, member: _MemberHistory, *, since: datetime) -> list[str]:
        first = member.first_available_revision(after=later.revision)
        has_gap = first > later.revision + 1
        later.add(member.changes(since=first))
        note = (
            f"changes between {format_timestamp(since)} and revision {first - 1} cannot be listed because etcd has "
            "already "
            "compacted them"
        )
        return [note] if has_gap else []


def _limit_spans(spans: Iterator[LogSpan]) -> Iterator[tuple[LogSpan, bool]]:
    """Yield `(span, is_complete)` pairs, truncating the last span if the size limit is reached."""
    remaining_bytes = _MAX_DISCARDED_LOG_BYTES
    for span in spans:
        segments: list[Segment] = []
        for segment in span.segments:
            if segments and segment.size_bytes > remaining_bytes:
                yield LogSpan(span.recording_id, tuple(segments)), False
                return
            segments.append(segment)
            remaining_bytes -= segment.size_bytes
        yield span, True


@dataclass(frozen=True, slots=True)
class _MemberHistory:
    """Reads the revision history of a running member. Methods raise the same errors as `ChangeFeed`."""

    feeds: ChangeFeeds
    endpoint: str
    cancellation: Cancellation

    def first_available_revision(self, *, after: int) -> int:
        """Return the first uncompacted revision greater than `after`. That revision may not have been written yet."""
        try:
            with self._open_feed(after) as feed:
                if feed.initial_position.revision > after:  # Without newer writes, the read could block.
                    next(iter(feed))
                return after + 1
        except RevisionUnavailable as error:
            if error.context.get("reason") != "compacted":  # There are no newer writes.
                return after + 1
            return max(after + 1, int(error.context.get("revision") or 0) + 1)

    def changes(self, *, since: int) -> Iterator[ChangeEvent]:
        try:
            with self._open_feed(since) as feed:
                for changes in feed:
                    writer = PayloadWriter()
                    for events in changes.revisions:
                        writer.add_revision(events, received_ms=0)
                    yield from parse_payload(writer.payload(), changes.first)
                    if changes.last >= feed.initial_position.revision:
                        return
        except RevisionUnavailable as error:
            if error.context.get("reason") != "future":  # "future" only means that there are no newer writes.
                raise

    @contextmanager
    def _open_feed(self, since: int) -> Iterator[ChangeFeed]:
        with (
            self.feeds.open_feed(self.endpoint, since=since, deadline=_FEED_TIMEOUT_SECONDS) as feed,
            self.cancellation.on_cancel(feed.cancel),
        ):
            yield feed


class _LogReadProgress:
    def __init__(self, requested: RestorePoint) -> None:
        self._recording_id = requested.segments[0].recording_id if requested.segments else requested.snapshot.id
        self._sha256 = hashlib.sha256()
        self.revision = revision_of(requested.snapshot)
        self.at: datetime = requested.snapshot.taken_at
        self.changes = 0
        self.size_bytes = 0

    def read(self, changes: ChangeReplay) -> None:
        for part in changes.parts():
            for piece in part.pieces:
                self._sha256.update(piece)
                self.size_bytes += len(piece)
            self.changes += len(part)
            self.revision = changes.revision
            self.at = max(self.at, changes.at)

    def to_restore_point(self, at: datetime) -> LogRestorePoint:
        return LogRestorePoint(
            revision=self.revision,
            at=at,
            stretch=str(self._recording_id),
            changes=self.changes,
            size_bytes=self.size_bytes,
            digest=Digest.of_sha256(self._sha256.digest()),
        )
