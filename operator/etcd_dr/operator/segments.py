"""Uploads recorded changes to the store as segments (see docs/concepts/point-in-time-recovery.md).

Recordings are uploaded in order, and each needs a base snapshot to which its changes apply. If a recording has no base
snapshot but continues the stored change log without a gap, it is appended to that log. If there is a gap, the uploader
uses a recent snapshot as the base or takes a new snapshot.

After a switch to another store, that store may lack the base snapshot or earlier segments. The uploader then takes a
snapshot there, so that the store alone can restore all later changes. The recording itself continues.

Events are logged once per state transition, not on every retry.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from math import inf
from threading import Lock, RLock
from typing import Any, Literal

from etcd_dr.domain.changes.change_log import PreviousSegment, Segment, UnconfirmedEnd, usable_bases
from etcd_dr.domain.changes.recording import RecordedEnd, RecordingGap, RecordingState
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.timestamps import format_rfc3339_exact
from etcd_dr.errors import Cancelled, EtcdDrError, Failure, RevisionUnavailable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.jobs import BackgroundLoop
from etcd_dr.operator.logs import log_failure, wrap_error
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.segment_failover import SegmentFailover
from etcd_dr.operator.snapshots import SnapshotRunner, SnapshotRunOrigin
from etcd_dr.operator.stores import StoreScope
from etcd_dr.ports.operator import Term
from etcd_dr.workflows.changes.read import UNUSABLE_SEGMENT_ERRORS, read_change_log, read_resumable_log
from etcd_dr.workflows.changes.record import find_resume_point
from etcd_dr.workflows.changes.store import RecordedBatch, RecordingWriter

RecordingSide = Literal["reading", "storing", "snapshot"]

_STORE_EVERY_SECONDS = 1.0
_MAX_BACKOFF_SECONDS = 10.0
_STOP_SECONDS = 3.0
_BASE_TIME_TOLERANCE = timedelta(seconds=3)
_BASE_SEARCH_INTERVAL_SECONDS = 5.0
"""The minimum time between searches for a base snapshot.

Searches are rate-limited because each search lists all snapshots and the change log.
"""
_MIN_SNAPSHOT_INTERVAL_SECONDS = 60.0
_MIN_SNAPSHOT_BACKOFF_SECONDS = 5.0
_MAX_SNAPSHOT_BACKOFF_SECONDS = 900.0


class SegmentUploader(BackgroundLoop):
    """The background thread that uploads buffered changes.

    Changes still buffered when the thread stops are refetched from etcd when recording resumes.
    """

    def __init__(
        self, scope: ClusterScope, runs: SnapshotRunner, status: RecordingStatus, failover: SegmentFailover
    ) -> None:
        self._scope = scope
        self._runs = runs
        self._status = status
        self._failover = failover
        self._last_store = scope.main
        self._unconfirmed: Segment | None = None
        """The newest segment, until `_last_store` is known to hold a base snapshot for it."""
        self._lock = Lock()
        self._writers: deque[RecordingWriter] = deque()
        super().__init__(
            f"segments-{scope.cluster}",
            self._store,
            interval=_STORE_EVERY_SECONDS,
            max_backoff=_MAX_BACKOFF_SECONDS,
            on_error=partial(status.report_failure, side="storing"),
            on_stop=self._flush_and_close,
            stop_timeout=_STOP_SECONDS,  # do not wait for an unresponsive store
        )
        self._next_snapshot_at = -inf
        self._snapshot_backoff = _MIN_SNAPSHOT_BACKOFF_SECONDS
        self._next_search_at = -inf

    @property
    def waiting_bytes(self) -> int:
        with self._lock:
            return sum(writer.pending_bytes for writer in self._writers)

    def add(self, writer: RecordingWriter) -> None:
        with self._lock:
            self._writers.append(writer)

    def _store(self, *, is_last: bool = False) -> None:
        with self._scope.term(is_urgent=True) as term:
            if term is not None:
                self._store_all(term, is_last=is_last)
                if self._unconfirmed is not None and not is_last:
                    self._ensure_base(self._last_store, self._unconfirmed, term)

    def _flush_and_close(self) -> None:
        try:
            if self._status.state.failure is None:
                self._store(is_last=True)
        finally:
            with self._lock:
                writers = list(self._writers)
                self._writers = deque()
            for writer in writers:
                writer.close()

    def _store_all(self, term: Term, *, is_last: bool) -> None:
        """Upload all buffered changes. At shutdown, `is_last` is set and slow steps are skipped."""
        while self._writers:
            writer = self._writers[0]
            if (first := writer.first_batch) is not None:
                upload = partial(self._store_from, writer=writer, first=first, term=term, is_last=is_last)
                self._failover.run(upload, cluster_id=first.cluster_id)
            if not writer.is_done:
                return
            with self._lock:
                self._writers.popleft()
            writer.close()

    def _store_from(
        self, store: StoreScope, *, writer: RecordingWriter, first: RecordedBatch, term: Term, is_last: bool
    ) -> None:
        if writer.base_snapshot_id is None and not is_last:
            self._find_base(store, writer, first, term)
        scope = self._scope
        status = self._status
        encoder = scope.tools(term.cancellation).encoder
        store_next = partial(writer.store_next, self._failover.archive_for_upload(store), encoder, merge=not is_last)
        while is_last or not term.cancellation.is_cancelled:
            stored = self._runs.pruners[store].retry_if_full(term, store_next)
            if stored is None:
                break
            covered_until = status.state.covered_until
            if scope.digests is not None and covered_until is not None and stored.changes:
                scope.digests.record_upload(covered_until, at=scope.now())
            status.report_success(side="storing")
            batch = stored.metadata
            unconfirmed_end = UnconfirmedEnd.of(batch.current_at, batch.until)
            status.update(covered_until=batch.until, revision=batch.last, unconfirmed_end=unconfirmed_end)
            scope.count("changes_recorded", stored.changes)
            scope.count("changes_stored_bytes", stored.segment.size_bytes)
            self._failover.on_segment_saved(store, stored.segment)
            if store is not self._last_store or self._unconfirmed is not None:
                self._last_store = store
                self._unconfirmed = stored.segment

    def _ensure_base(self, store: StoreScope, segment: Segment, term: Term) -> None:
        """Take a snapshot if the store cannot restore the segment by itself. A failure does not delay the uploads."""
        if not self._start_search():
            return
        try:
            if self._has_base(store, segment) or self._take_snapshot(store, term):
                self._unconfirmed = None
                self._snapshot_backoff = _MIN_SNAPSHOT_BACKOFF_SECONDS
                self._status.report_success(side="snapshot")
        except Cancelled:
            raise
        except EtcdDrError as error:
            message = f"cannot save a base snapshot for the change log in {store.name}: {error.message}"
            failure = RevisionUnavailable(message, next_step=error.next_step)
            self._status.report_failure(failure, side="snapshot")

    def _has_base(self, store: StoreScope, segment: Segment) -> bool:
        snapshots = self._scope.read_catalog(store).snapshots
        spans = read_change_log(store.archive).without_mismatches(snapshots).spans
        return any(
            span.recording_id == segment.recording_id and span.last >= segment.name.last and span.bases(snapshots)
            for span in spans
        )

    def _start_search(self) -> bool:
        """Return whether a search for a base snapshot may start now, and delay the next search if so."""
        now = self._scope.context.clock.monotonic()
        if now < self._next_search_at:
            return False
        self._next_search_at = now + _BASE_SEARCH_INTERVAL_SECONDS
        return True

    def _find_base(self, store: StoreScope, writer: RecordingWriter, first: RecordedBatch, term: Term) -> None:
        if not self._start_search():
            return
        try:
            log_end = find_resume_point(store.archive, read_resumable_log(store.archive))
        except UNUSABLE_SEGMENT_ERRORS:
            log_end = None  # already reported when the recording started
        if log_end is not None and _continues_log(log_end.end, first, last=writer.last_revision):
            self._attach(
                writer,
                log_end.base_snapshot_id,
                until=log_end.until,
                revision=log_end.end.revision,
                previous=log_end.previous,
            )
            return
        base = self._find_base_snapshot(store, first)
        if base is None and self._take_snapshot(store, term):
            base = self._find_base_snapshot(store, first)
            if base is None:
                raise RevisionUnavailable(
                    "cannot start recording changes from the new snapshot",
                    subject=store.archive.store.url(),
                    next_step=hint(
                        "The operator will retry with another snapshot. Check that all endpoints in etcd-dr.yaml "
                        "belong to the same cluster:",
                        ShellCommand("etcd-dr config check"),
                    ),
                )
        if base is None:
            return  # a snapshot that is in progress may become the base
        if writer.is_finished and revision_of(base) > writer.last_revision:
            writer.close()  # the recording stopped before the snapshot, so it is useless
            return
        self._attach(writer, base.id, until=base.taken_at, revision=revision_of(base))
        self._status.close_gap(base.taken_at)

    def _take_snapshot(self, store: StoreScope, term: Term) -> bool:
        """Try to take a base snapshot for the change log, and return whether a snapshot was taken.

        Returns False if another snapshot is in progress or it is too early to retry. Because each snapshot reads the
        entire database, the delay between attempts grows exponentially until a usable base snapshot exists.
        """
        now = self._scope.context.clock.monotonic
        if now() < self._next_snapshot_at:
            return False
        is_busy = False
        min_delay = 0.0
        try:
            is_busy = not self._runs.take_now(term, SnapshotRunOrigin("changes"), only_in=store)
            min_delay = _MIN_SNAPSHOT_INTERVAL_SECONDS
        finally:
            if not is_busy:
                self._next_snapshot_at = now() + max(self._snapshot_backoff, min_delay)
                self._snapshot_backoff = min(2 * self._snapshot_backoff, _MAX_SNAPSHOT_BACKOFF_SECONDS)
        return not is_busy

    def _attach(
        self,
        writer: RecordingWriter,
        base_id: SnapshotId,
        *,
        until: datetime,
        revision: int,
        previous: PreviousSegment | None = None,
    ) -> None:
        """Set the base snapshot of a recording, and update the recording status.

        `until` and `revision` are the latest time and revision that are already backed up.
        """
        writer.set_base(base_id, previous=previous)
        self._next_search_at = -inf
        self._next_snapshot_at = -inf
        self._snapshot_backoff = _MIN_SNAPSHOT_BACKOFF_SECONDS
        if self._scope.digests is not None:
            self._scope.digests.reset(base_id, after=writer.last_revision)
        self._status.update(recording_id=base_id, covered_until=until, revision=revision)

    def _find_base_snapshot(self, store: StoreScope, first: RecordedBatch) -> Snapshot | None:
        """Return the earliest usable base snapshot for a change log recording, or None.

        The snapshot must have been taken after recording started, so that it shares the log's cluster history. A
        tolerance of a few seconds allows the scheduled snapshot taken at operator startup to be used.
        """
        since = first.since - _BASE_TIME_TOLERANCE
        for snapshot in usable_bases(self._scope.read_catalog(store)):
            if (
                snapshot.taken_at >= since
                and revision_of(snapshot) >= first.first - 1
                and snapshot.summary.cluster_id in (None, first.cluster_id)  # Talos does not report the cluster ID
            ):
                return snapshot
        return None


def _continues_log(end: RecordedEnd, first: RecordedBatch, *, last: int) -> bool:
    return (
        end.cluster_id == first.cluster_id
        and first.first - 1 <= end.revision <= last
        and end.raft_term <= first.raft_term
        and end.raft_index <= first.raft_index
    )


class RecordingStatus:
    """Tracks and publishes the status of the change recorder. This class is thread-safe."""

    def __init__(self, scope: ClusterScope) -> None:
        self._scope = scope
        self._lock = RLock()
        self.state = RecordingState()
        self._failures: dict[RecordingSide, Failure] = {}

    def update(self, **changes: Any) -> None:
        with self._lock:
            state = replace(self.state, **changes)
            if state != self.state:
                self.state = state
                self._scope.update(recording=state)

    def clear(self) -> None:
        with self._lock:
            self._failures.clear()
            self.state = RecordingState()
            if self._scope.state.recording is not None:
                self._scope.update(recording=None)

    def emit(
        self, event: str, *, level: Literal["info", "warning"] = "info", **fields: str | int | float | None
    ) -> None:
        self._scope.context.events.emit(event, level=level, **{**self._scope.labels, **fields})

    def report_failure(self, error: Exception, *, side: RecordingSide) -> None:
        wrapped = wrap_error(error)
        if isinstance(wrapped, Cancelled):
            return
        with self._lock:
            previous = self._failures.get(side)
            self._failures[side] = Failure.of(wrapped)
            if previous is None or previous.code != wrapped.code:
                labels = {**self._scope.labels, "side": side}
                log_failure(self._scope.context.events, "recording.failed", wrapped, level="warning", **labels)
            self.update(failure=self._failures.get("reading") or self._failures[side])

    def report_success(self, *, side: RecordingSide) -> None:
        with self._lock:
            if self._failures.pop(side, None) is not None:
                self.emit("recording.works_again", side=side)
                self.update(failure=next(iter(self._failures.values()), None))

    def open_gap(self, since: datetime, reason: str, **evidence: str | int | None) -> None:
        with self._lock:
            gap = self.state.gap
            if gap is None or gap.until is not None:
                self.update(gap=RecordingGap(since, None, reason))
                self.emit(
                    "recording.gap", level="warning", since=format_rfc3339_exact(since), reason=reason, **evidence
                )

    def close_gap(self, at: datetime) -> None:
        with self._lock:
            gap = self.state.gap
            if gap is not None and gap.until is None:
                at = max(at, gap.since)
                self.update(gap=replace(gap, until=at))
                self.emit(
                    "recording.gap_ended",
                    level="warning",
                    since=format_rfc3339_exact(gap.since),
                    duration_seconds=(at - gap.since).total_seconds(),
                    reason=gap.reason,
                )
