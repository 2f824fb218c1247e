"""Continuous recording of a cluster's changes (see docs/concepts/point-in-time-recovery.md).

`ChangeRecording` runs in its own thread and chooses the starting revision. `RecordingSession` reads from one member at
a time until it encounters a break in the history. A second thread uploads the changes (operator/segments.py).

- Only the leader replica records changes. It periodically checks that it is still the leader, and never blocks a lease
  handover.
- If leases are unavailable, the previous leader continues to record. Another replica takes over if the stored change
  log stops growing.
- Recording resumes at the end of the stored log. If etcd has compacted the required revisions or diverged from the log,
  a gap is reported. Recording then restarts from a snapshot, which is taken immediately if necessary.
- If the main store fails, the recording continues in a copy (operator/segment_failover.py).
- Received changes are buffered on disk and passed to `ChangeDigests` before the session switches to another member.
- Reading pauses while the disk or the upload buffer is full. The unread changes remain available in etcd.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial

from etcd_dr.domain.changes.change_log import ChangeLog, PreviousSegment, usable_bases
from etcd_dr.domain.changes.recording import RecordedEnd
from etcd_dr.domain.clock_skew import MAX_SYNCED_CLOCK_SKEW, is_in_future
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.clones import CLONE_HINT
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import (
    Cancelled,
    EtcdDrError,
    ForeignCluster,
    LocalStorageFull,
    RevisionUnavailable,
    SnapshotDamaged,
    StoreError,
)
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.jobs import BackgroundLoop
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.segment_failover import SegmentFailover
from etcd_dr.operator.segments import RecordingStatus, SegmentUploader
from etcd_dr.operator.snapshots import SnapshotRunner
from etcd_dr.ports.etcd import ChangeFeeds, EtcdConnector
from etcd_dr.ports.operator import LeadershipMode
from etcd_dr.workflows.changes.read import UNUSABLE_SEGMENT_ERRORS, read_resumable_log
from etcd_dr.workflows.changes.record import ChangeRecorder, FeedReader, choose_source, find_resume_point
from etcd_dr.workflows.changes.store import RecordedBatch, RecordingWriter
from etcd_dr.workflows.health.observe_members import observe_members

MAX_CATCH_UP_REVISIONS = 50_000
"""The maximum number of missed revisions to read from etcd.

For a larger backlog, taking a new snapshot puts less load on the member. A member rereads the entire backlog for every
1,000 revisions that it sends, and blocks writes while it does so. With a backlog of 27,000 revisions, writes stall for
up to half a second.
"""
MAX_MEMORY_BUFFER_BYTES = 64 << 20
"""The size limit of the upload buffer if writing to disk is disabled (`scratch: false`)."""
_ABANDONED_AFTER = timedelta(minutes=2)
_POLL_SECONDS = 1.0
_DEADLINE_SECONDS = 5.0
_MIN_RETRY_SECONDS = 0.2
_MAX_RETRY_SECONDS = 30.0
_STOP_SECONDS = 5.0
_FIRST_READ_POLLS = 5


@dataclass(frozen=True, slots=True)
class RecordingStart:
    """The position at which a recording starts or resumes.

    - `end` and `until` are the last recorded position and timestamp. If `end` is None, recording starts at the next
      revision, or at the oldest available revision if `includes_history` is set.
    - `base_id` identifies the base snapshot, or is None if there is none yet.
    - `base_at` is the base snapshot's timestamp. It is set only for a new recording.
    - `current_at` is the last time at which `end` was known to be the cluster's revision.
    """

    end: RecordedEnd | None = None
    base_id: SnapshotId | None = None
    previous: PreviousSegment | None = None
    until: datetime | None = None
    base_at: datetime | None = None
    includes_history: bool = False
    current_at: datetime | None = None

    @classmethod
    def from_snapshot(cls, snapshot: Snapshot) -> RecordingStart:
        manifest = snapshot.manifest
        index = manifest.database.consistent_index or 0
        end = RecordedEnd(revision_of(snapshot), manifest.source.cluster_id or "", raft_index=index)
        return cls(end, snapshot.id, base_at=snapshot.taken_at, current_at=snapshot.current_at)


class ChangeRecording(BackgroundLoop):
    """The background thread that records a cluster's changes.

    On shutdown, uploads have a few seconds to finish. The next leader rereads any remaining changes from etcd.
    """

    def __init__(
        self, scope: ClusterScope, runs: SnapshotRunner, *, connector: EtcdConnector, feeds: ChangeFeeds
    ) -> None:
        self.scope = scope
        self.connector = connector
        self.feeds = feeds
        self.status = RecordingStatus(scope)
        configured_bytes = scope.target.change_log.max_waiting_bytes
        self.max_buffered_bytes = (
            configured_bytes if scope.target.scratch else min(configured_bytes, MAX_MEMORY_BUFFER_BYTES)
        )
        self._runs = runs
        self._failover = SegmentFailover(scope, runs.is_store_fault)
        self._is_recording = False
        self._log_checked_at = -_ABANDONED_AFTER.total_seconds()
        self._machines_checked_at = -_MAX_RETRY_SECONDS
        on_error = partial(self.status.report_failure, side="reading")
        super().__init__(
            f"recording-{scope.cluster}",
            self._record_while_leader,
            interval=_POLL_SECONDS,
            on_error=on_error,
            stop_timeout=_STOP_SECONDS,
        )

    def should_continue(self) -> bool:
        return not self.is_stopping and not self.scope.may_be_clone and self._is_responsible()

    def _record_while_leader(self) -> None:
        if not self._is_responsible():
            self.status.clear()
            return
        self._refuse_clone()
        self._is_recording = True
        try:
            with SegmentUploader(self.scope, self._runs, self.status, self._failover) as uploader:
                start: RecordingStart | None = self._first_start()
                tried = {start.base_id} if start is not None else set()
                while start is not None:
                    session = RecordingSession(start, self, uploader)
                    try:
                        start = session.record()
                    except RevisionUnavailable as error:
                        session.report_gap(error)
                        start = self._next_start(tried, forked_after=session.forked_after(error))
        finally:
            self._is_recording = False
        # Incoming changes have set the wake event, which would otherwise restart the loop without any delay.
        self.pause(_POLL_SECONDS)

    def _refuse_clone(self) -> None:
        """A store has one change log, and the writes of a clone must not be replayed on the original's snapshots."""
        scope = self.scope
        now = scope.context.clock.monotonic()
        is_due = scope.may_be_clone and now - self._machines_checked_at >= _MAX_RETRY_SECONDS
        if is_due or not scope.members:
            with observe_members(self.connector, deadline=_DEADLINE_SECONDS) as live:
                scope.members = live.member_list.members if live.member_list is not None else scope.members
        if is_due or scope.state.catalog is None:  # a recovery or the user may have confirmed a move
            self._machines_checked_at = now
            with suppress(StoreError):
                scope.read_combined_catalog()
        if scope.may_be_clone:
            raise ForeignCluster(
                "the members run on other machines than the cluster that owns the store", next_step=CLONE_HINT
            )

    def _wait_for_first_reads(self) -> None:
        """Give every store a few seconds to respond, because a copy can be ahead of the main store after an outage."""
        for _ in range(_FIRST_READ_POLLS):
            if all(store.catalog is not None or store.read_failure for store in self.scope.state.stores):
                return
            self.pause(_POLL_SECONDS)

    def _first_start(self) -> RecordingStart:
        scope = self.scope
        self._wait_for_first_reads()
        try:
            store = self._failover.choose_first_store()
            log_end = find_resume_point(store.archive, self._own_recordings(read_resumable_log(store.archive)))
            if log_end is not None and not self._has_moved_since(log_end.base_snapshot_id):
                return RecordingStart(
                    log_end.end,
                    log_end.base_snapshot_id,
                    log_end.previous,
                    log_end.until,
                    current_at=log_end.current_at,
                )
            bases = usable_bases(scope.read_catalog(store))
        except (*UNUSABLE_SEGMENT_ERRORS, StoreError) as error:
            self.status.report_failure(error, side="storing")
            return RecordingStart(includes_history=True)
        return RecordingStart.from_snapshot(bases[-1]) if bases else RecordingStart()

    def _own_recordings(self, log: ChangeLog) -> ChangeLog:
        """Omit the recordings of a cluster on other machines, such as a trial recovery."""
        catalog = self.scope.state.catalog
        if catalog is None or not catalog.elsewhere:
            return log
        return ChangeLog(tuple(span for span in log.spans if span.bases(catalog.snapshots)))

    def _has_moved_since(self, snapshot_id: SnapshotId) -> bool:
        """A member at a new address may run a copy of the disk, so it must not extend the original's recording."""
        catalog = self.scope.state.catalog
        head = catalog.tree.head_on(self.scope.members) if catalog is not None else None
        return head is not None and head.is_unconfirmed_move and str(snapshot_id) < head.id

    def _next_start(self, tried: set[SnapshotId | None], *, forked_after: datetime | None) -> RecordingStart:
        """After a fork, an earlier snapshot is no base, because only a new snapshot records the fork."""
        try:
            bases = usable_bases(self.scope.read_combined_catalog())  # a recovery may have added a snapshot
        except StoreError:
            bases = ()
        if not bases or bases[-1].id in tried or (forked_after is not None and bases[-1].finished_at <= forked_after):
            return RecordingStart()
        tried.add(bases[-1].id)
        return RecordingStart.from_snapshot(bases[-1])

    def _is_responsible(self) -> bool:
        with self.scope.term(is_urgent=True) as term:
            if term is None:
                return False
            is_responsible = term.mode is not LeadershipMode.SURVIVAL or term.was_last_leader or self._is_recording
            return is_responsible or self._is_abandoned()

    def _is_abandoned(self) -> bool:
        """Return whether the stored log has stopped growing, which indicates that no replica is recording."""
        now = self.scope.context.clock.monotonic()
        if now - self._log_checked_at < _ABANDONED_AFTER.total_seconds():
            return False
        self._log_checked_at = now
        first, *others = (store.archive for store in self.scope.readable_stores or [self.scope.main])
        try:
            newest = read_resumable_log(replace(first, copies=tuple(others))).newest
        except SnapshotDamaged:
            # A log with future timestamps is inconclusive. It is harmless if two replicas record at once.
            return True
        except StoreError:
            return False
        return (
            newest is None or self.scope.now() - newest.until > _ABANDONED_AFTER + self.scope.target.change_log.interval
        )


class RecordingSession:
    """Records one continuous sequence of revisions, switching members as needed. This class is not thread-safe."""

    def __init__(self, start: RecordingStart, recording: ChangeRecording, uploader: SegmentUploader) -> None:
        scope = recording.scope
        self._start = start
        self._recording = recording
        self._scope = scope
        self._status = recording.status
        self._uploader = uploader
        self._clock = scope.context.clock
        self._digests = scope.digests
        scratch = scope.tools(scope.context.cancellation).scratch
        self._writer = RecordingWriter(scratch, base_snapshot_id=start.base_id, previous=start.previous)
        self._reader: FeedReader | None = None
        self._endpoint = ""
        self._missing_revision = 0
        # Ignore a mismatch that an earlier session has already handled.
        self._handled_mismatch = self._digests.mismatched_snapshot if self._digests is not None else None
        self._has_started = False
        self._has_reported_start = False

    def record(self) -> RecordingStart | None:
        """Record changes until stopped or a restart is needed.

        Returns the restart position, or None to resume at the end of the stored log. Raises RevisionUnavailable if etcd
        no longer has the next revision.
        """
        retry_seconds = _MIN_RETRY_SECONDS
        self._uploader.add(self._writer)
        if self._start.base_id is not None and self._start.end is not None:
            covered_until = self._start.until or self._start.base_at
            self._status.update(covered_until=covered_until, revision=self._start.end.revision)
        try:
            while self._recording.should_continue() and not self._writer.is_lost:
                try:
                    if (restart := self._check_for_restart()) is not None:
                        return restart
                    if self._check_buffer_space():
                        self._read()
                        retry_seconds = _MIN_RETRY_SECONDS
                    elif self._writer.first_batch is not None and self._writer.close(only_without_base=True):
                        return RecordingStart()  # the buffered changes are useless without a base snapshot
                except RevisionUnavailable as error:
                    self._allow_retry_or_raise(error)
                except Cancelled:
                    self._recording.pause(_MIN_RETRY_SECONDS)
                except EtcdDrError as error:
                    self._status.report_failure(error, side="reading")
                    if self._has_reported_start:  # the feed was working, so reset the backoff
                        self._has_reported_start = False
                        retry_seconds = _MIN_RETRY_SECONDS
                    self._recording.pause(retry_seconds)
                    retry_seconds = min(2 * retry_seconds, _MAX_RETRY_SECONDS)
            return None
        finally:
            self._writer.finish()
            self._uploader.wake()

    def report_gap(self, error: RevisionUnavailable) -> None:
        recorder = self._recorder
        recorded_until = self._recorded_until
        if recorded_until is None:
            return
        version = recorder.etcd_version if recorder is not None else None
        self._status.open_gap(
            recorded_until, error.message, error_code=error.code, revision=self._last_revision, etcd_version=version
        )

    def forked_after(self, error: RevisionUnavailable) -> datetime | None:
        return self._recorded_until if error.context.get("reason") == "history" else None

    @property
    def _recorded_until(self) -> datetime | None:
        return self._recorder.known_until if self._recorder is not None and self._has_started else self._start.until

    @property
    def _recorder(self) -> ChangeRecorder | None:
        return self._reader.recorder if self._reader is not None else None

    @property
    def _last_revision(self) -> int | None:
        if self._recorder is not None:
            return self._recorder.end.revision
        return self._start.end.revision if self._start.end is not None else None

    def _read(self) -> None:
        recording = self._recording
        self._has_reported_start = False
        catalog = self._scope.state.catalog
        self._endpoint = choose_source(
            recording.connector,
            deadline=_DEADLINE_SECONDS,
            failed_endpoint=self._endpoint,
            latest=catalog.newest_verified if catalog is not None else None,
        )
        since = self._last_revision
        if since is None and self._start.includes_history:
            since = self._find_oldest_revision()
        with recording.feeds.open_feed(self._endpoint, since=since, deadline=_DEADLINE_SECONDS) as feed:
            opened = feed.initial_position
            at = self._clock.now()
            if self._reader is None:
                revision = opened.revision if since is None else since
                self._reader = self._create_reader(revision, format_etcd_id(opened.cluster_id))
            reader = self._reader
            reader.recorder.on_watch_opened(opened, at=at, overlaps=since is not None)
            if since is not None and opened.revision - since > MAX_CATCH_UP_REVISIONS:
                raise RevisionUnavailable(
                    f"the change log is {opened.revision - since} revisions behind (limit: {MAX_CATCH_UP_REVISIONS}), "
                    "and "
                    "catching up would slow down etcd",
                    subject=self._endpoint,
                    next_step="Recording will restart from a new snapshot.",
                    context={"reason": "far", "revision": opened.revision},
                )
            reader.read(feed)

    def _create_reader(self, revision: int, cluster_id: str) -> FeedReader:
        start = self._start
        end = start.end or RecordedEnd(revision, cluster_id)
        if not end.cluster_id:  # snapshots taken through Talos have no cluster ID
            end = replace(end, cluster_id=cluster_id)
        if self._digests is not None:
            self._digests.reset(start.base_id, after=end.revision)
        return FeedReader(
            ChangeRecorder(end, since=start.until, clock=self._clock, current_at=start.current_at),
            self._clock,
            self._scope.target.change_log.interval,
            on_batch=self._buffer,
            should_continue=self._poll,
            wake=self._recording.wake_event,
        )

    def _report_start(self) -> None:
        status = self._status
        base_id = self._writer.base_snapshot_id
        self._has_reported_start = True
        status.report_success(side="reading")
        status.update(recording_id=base_id)
        if self._start.base_at is not None:
            status.close_gap(self._start.base_at)
        status.emit(
            "recording.resumed" if self._has_started else "recording.begun",
            endpoint=self._endpoint,
            revision=self._last_revision,
            snapshot_id=str(base_id) if base_id is not None else None,
        )
        self._has_started = True

    def _find_oldest_revision(self) -> int:
        """Return the oldest revision from which recording can start.

        The revision must still exist in etcd and be within `MAX_CATCH_UP_REVISIONS / 2` of the current revision. This
        leaves headroom for writes that occur before recording starts.
        """
        with self._recording.feeds.open_feed(self._endpoint, since=None, deadline=_DEADLINE_SECONDS) as feed:
            newest = feed.initial_position.revision
        oldest = max(1, newest - MAX_CATCH_UP_REVISIONS // 2)
        try:
            with self._recording.feeds.open_feed(self._endpoint, since=oldest, deadline=_DEADLINE_SECONDS) as feed:
                if oldest < newest:
                    next(iter(feed))
        except RevisionUnavailable as error:
            return int(error.context.get("revision") or oldest)
        return oldest

    def _poll(self) -> bool:
        """Update the status and return whether to keep reading. The feed reader calls this every second."""
        recorder = self._recorder
        buffered_bytes = self._uploader.waiting_bytes
        if not self._has_reported_start and recorder is not None and recorder.is_connected:
            self._report_start()
        self._status.update(waiting_bytes=buffered_bytes)
        is_stored = not buffered_bytes and self._status.state.covered_until is not None
        if is_stored and recorder is not None and recorder.is_connected and not recorder.has_changes:
            self._status.update(covered_until=recorder.known_until)
        must_restart = self._mismatched_snapshot is not None or self._clock_moved_backward or self._writer.is_lost
        return (
            self._recording.should_continue()
            and buffered_bytes <= self._recording.max_buffered_bytes
            and not must_restart
        )

    def _buffer(self, batch: RecordedBatch) -> None:
        self._writer.add(batch)
        if self._digests is not None and batch.changes:
            self._digests.add_payload(batch.payload, batch.first)
        self._uploader.wake()

    def _check_buffer_space(self) -> bool:
        """Return whether the upload buffer has space, and pause briefly if it does not."""
        if self._reader is not None:
            self._reader.flush()
        buffered_bytes = self._uploader.waiting_bytes
        self._status.update(waiting_bytes=buffered_bytes)
        if buffered_bytes <= self._recording.max_buffered_bytes:
            return True
        self._status.report_failure(
            LocalStorageFull(
                f"{buffered_bytes >> 20} MiB of changes are waiting to be uploaded to the store, "
                "and the buffer is full",
                subject=self._scope.store.url(),
                next_step=hint(
                    "Recording is paused until the upload succeeds. To buffer more, increase "
                    "change_log.max_waiting_bytes. To find out why the upload fails, run:",
                    ShellCommand("etcd-dr doctor"),
                ),
            ),
            side="reading",
        )
        self._recording.pause(_POLL_SECONDS)
        return False

    def _check_for_restart(self) -> RecordingStart | None:
        if (snapshot := self._check_for_mismatch()) is not None:
            return RecordingStart.from_snapshot(snapshot)
        if self._clock_moved_backward:
            self._status.open_gap(self._clock.now(), "the system clock moved backward")
            return RecordingStart()
        return None

    @property
    def _clock_moved_backward(self) -> bool:
        """Whether the clock has moved backward, so that the last recorded time is now in the future."""
        recorded_until = self._recorder.known_until if self._recorder is not None else None
        return recorded_until is not None and is_in_future(
            recorded_until, now=self._clock.now(), skew=MAX_SYNCED_CLOCK_SKEW
        )

    @property
    def _mismatched_snapshot(self) -> Snapshot | None:
        snapshot = self._digests.mismatched_snapshot if self._digests is not None else None
        return snapshot if snapshot is not self._handled_mismatch else None

    def _check_for_mismatch(self) -> Snapshot | None:
        snapshot = self._mismatched_snapshot
        if snapshot is None:
            return None
        comparison = snapshot.summary.changes
        catalog = self._scope.state.catalog
        matching_times = [
            earlier.taken_at
            for earlier in (catalog.snapshots if catalog is not None else ())
            if comparison is not None
            and revision_of(earlier) <= comparison.after
            and earlier.taken_at < snapshot.taken_at
        ]
        detail = comparison.detail if comparison is not None else ""
        self._status.open_gap(
            max(matching_times, default=snapshot.taken_at),
            f"the change log does not match snapshot {snapshot.id}: {detail}",
            etcd_version=self._recorder.etcd_version if self._recorder is not None else None,
        )
        return snapshot

    def _allow_retry_or_raise(self, error: RevisionUnavailable) -> None:
        revision = int(error.context.get("revision") or 0)
        if error.context.get("reason") != "missing" or revision == self._missing_revision:
            raise error
        self._missing_revision = revision
        self._status.emit("recording.revision_missing", level="warning", endpoint=self._endpoint, revision=revision)
