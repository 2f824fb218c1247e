"""Read the change log to plan a point-in-time recovery."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.changes.change_log import ChangeLog, Moment, Segment, Span
from etcd_dr.domain.changes.choosing import MomentSelection
from etcd_dr.domain.changes.payload import Change, PayloadWriter, cut
from etcd_dr.domain.digest import Digest
from etcd_dr.domain.recovery.candidate import LogMoment
from etcd_dr.domain.recovery.discarded_writes import GivenUp, LaterChanges
from etcd_dr.domain.recovery.source_choice import LogReading, later_segments, restored_at, usual_pause
from etcd_dr.domain.snapshots.raised_revisions import LEAST_BUMP, revision_of
from etcd_dr.domain.text import moment
from etcd_dr.errors import Cancelled, EtcdDrError, RevisionUnavailable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.codec import Decoder
from etcd_dr.ports.context import Cancellation
from etcd_dr.ports.etcd import ChangeFeed, ChangeFeeds
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.behind import ChangesBehind

_MOST_LATER_BYTES = 64 << 20
"""The limit on stored change log bytes read to list discarded changes. It covers about a day of a busy cluster."""
_FEED_SECONDS = 10.0


@dataclass(frozen=True, slots=True)
class LogReader:
    """Reads the change log to validate a restore point and list the changes that a restore would discard.

    No database is built. Reading shows whether the log is intact and can be decrypted, and which revision corresponds
    to the requested time. A read error is reported in the result, and limits the plan to the readable part of the log.

    `decoder` is called only when segments are read, and raises if no key is available. If `feeds` is set, changes that
    are not in the log yet are read from a running member.
    """

    archive: Archive
    decoder: Callable[[], Decoder]
    feeds: ChangeFeeds | None = None

    def read(
        self, selection: MomentSelection, log: ChangeLog, *, is_named: bool, endpoints: Sequence[str] = ()
    ) -> LogReading:
        """Read the change log up to the selected restore point.

        If the user specified the restore point (`is_explicit`), also list all later changes. The most recent changes
        are read from the first of `endpoints`. Raises Cancelled.
        """
        requested = selection.moment
        problem = ""
        progress = _Reached(requested)
        try:
            if requested.segments:
                progress.read(self._behind(requested))
        except Cancelled:
            raise
        except EtcdDrError as error:
            advice = error.next_step or hint(
                "Check which period the change log covers:", ShellCommand("etcd-dr snapshot list")
            )
            problem = hint(f"the change log is readable only up to {moment(progress.at)}: {error}", advice)

        restore_point = None
        if not problem or progress.changes:
            # For an explicitly requested revision, use its own timestamp, because the time of the next revision is
            # unknown.
            covers_requested_time = not problem and (requested.revision is None or not is_named)
            restore_point = progress.as_log_moment(
                max(requested.at, progress.at) if covers_requested_time else progress.at
            )
        should_list_discarded = is_named and bool(log.spans or endpoints)
        discarded = self._given_up(log, requested, restore_point, endpoints) if should_list_discarded else None
        return LogReading(selection, restore_point, pause=usual_pause(log), problem=problem, given_up=discarded)

    def _behind(self, restore_point: Moment) -> ChangesBehind:
        return ChangesBehind(restore_point, self.archive, self.decoder())

    def _given_up(
        self, log: ChangeLog, requested: Moment, reached: LogMoment | None, endpoints: Sequence[str]
    ) -> GivenUp:
        revision = reached.revision if reached is not None else revision_of(requested.snapshot)
        since = until = reached.at if reached is not None else requested.snapshot.taken_at
        later = LaterChanges(revision)
        notes: list[str] = []
        external_restore_at = restored_at(log, requested)
        try:
            for span, is_complete in _as_much_as_fits(later_segments(log, requested, revision=revision)):
                if external_restore_at is not None and span.since >= external_restore_at:
                    break
                if span.first > later.revision + LEAST_BUMP:
                    notes.append(
                        f"some of the changes recorded before {moment(span.since)} are no longer in the cluster, "
                        "because an earlier recovery discarded them"
                    )
                elif span.first > later.revision + 1:
                    notes.append(f"changes between {moment(until)} and {moment(span.since)} were not recorded")
                changes = self._behind(Moment(requested.snapshot, span.segments, span.until, span.last))
                changes.revision = max(later.revision, span.first - 1)
                changes.cluster_id = None  # Accept any cluster ID, because a recovery changes it.
                later.take(changes)
                until = max(until, span.until)
                if not is_complete:
                    notes.append(f"changes after {moment(until)} are not listed because there are too many")
                    return later.given_up(since=since, until=until, notes=notes)
            if external_restore_at is not None:
                notes.append(
                    f"changes after {moment(external_restore_at)} are not listed because the cluster's revision "
                    "went backward when another tool restored a snapshot"
                )
            elif endpoints and self.feeds is not None:
                now = self.archive.context.clock.now()
                member = _Member(self.feeds, endpoints[0], self.archive.context.cancellation)
                notes += self._take_last(later, member, since=until)
                until = now
        except Cancelled:
            raise
        except EtcdDrError as error:
            notes.append(f"changes after {moment(until)} are not listed: {error}")
        return later.given_up(since=since, until=until, notes=notes)

    @staticmethod
    def _take_last(later: LaterChanges, member: _Member, *, since: datetime) -> list[str]:
        """Add a member's changes that are newer than the log to `later`, and return a note if some were compacted."""
        first = member.first_kept(behind=later.revision)
        has_gap = first > later.revision + 1
        later.take(member.changes(since=first))
        note = (
            f"changes between {moment(since)} and revision {first - 1} cannot be listed because etcd has already "
            "compacted them"
        )
        return [note] if has_gap else []


def _as_much_as_fits(spans: Iterator[Span]) -> Iterator[tuple[Span, bool]]:
    """Yield `(span, is_complete)` pairs, truncating the last span if the size limit is reached."""
    remaining_bytes = _MOST_LATER_BYTES
    for span in spans:
        segments: list[Segment] = []
        for segment in span.segments:
            if segments and segment.size_bytes > remaining_bytes:
                yield Span(span.stretch, tuple(segments)), False
                return
            segments.append(segment)
            remaining_bytes -= segment.size_bytes
        yield span, True


@dataclass(frozen=True, slots=True)
class _Member:
    """Reads the revision history of a running member. Methods raise the same errors as `ChangeFeed`."""

    feeds: ChangeFeeds
    endpoint: str
    cancellation: Cancellation

    def first_kept(self, *, behind: int) -> int:
        """Return the first uncompacted revision greater than `after`. That revision may not have been written yet."""
        try:
            with self._feed(behind) as feed:
                if feed.opened.revision > behind:  # Without newer writes, the read could block.
                    next(iter(feed))
                return behind + 1
        except RevisionUnavailable as error:
            if error.context.get("reason") != "compacted":  # There are no newer writes.
                return behind + 1
            return max(behind + 1, int(error.context.get("revision") or 0) + 1)

    def changes(self, *, since: int) -> Iterator[Change]:
        """Yield the changes from revision `since` through the member's current revision."""
        try:
            with self._feed(since) as feed:
                for changes in feed:
                    writer = PayloadWriter()
                    for events in changes.revisions:
                        writer.revision(events, received_ms=0)
                    yield from cut(writer.payload(), changes.first)
                    if changes.last >= feed.opened.revision:
                        return
        except RevisionUnavailable as error:
            if error.context.get("reason") != "future":  # "future" only means that there are no newer writes.
                raise

    @contextmanager
    def _feed(self, since: int) -> Iterator[ChangeFeed]:
        with (
            self.feeds.follow(self.endpoint, since=since, deadline=_FEED_SECONDS) as feed,
            self.cancellation.on_cancel(feed.cancel),
        ):
            yield feed


class _Reached:
    """The position, size and running digest of the changes read so far from the change log."""

    def __init__(self, wanted: Moment) -> None:
        self._stretch = wanted.segments[0].stretch if wanted.segments else wanted.snapshot.id
        self._sha256 = hashlib.sha256()
        self.revision = revision_of(wanted.snapshot)
        self.at: datetime = wanted.snapshot.taken_at
        self.changes = 0
        self.size_bytes = 0

    def read(self, behind: ChangesBehind) -> None:
        for part in behind.parts():
            for piece in part.pieces:
                self._sha256.update(piece)
                self.size_bytes += len(piece)
            self.changes += len(part)
            self.revision = behind.revision
            self.at = max(self.at, behind.at)

    def as_log_moment(self, at: datetime) -> LogMoment:
        return LogMoment(
            revision=self.revision,
            at=at,
            stretch=str(self._stretch),
            changes=self.changes,
            size_bytes=self.size_bytes,
            digest=Digest.of_sha256(self._sha256.digest()),
        )
