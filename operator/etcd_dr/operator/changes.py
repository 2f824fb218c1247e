"""Continuous recording of a cluster's changes (see docs/concepts/point-in-time-recovery.md).

`ChangeRecording` runs in its own thread and chooses the starting point. `RecordingSession` reads from one member at a
time for as long as the history is continuous. A second thread uploads the changes (operator/segments.py).

- Only the leader records. It enters its term only briefly, so the lease can be handed over at any time. If leases are
  unavailable, the previous leader records, and another replica takes over if the log stops growing.
- Recording resumes at the end of the stored log. If etcd no longer has those revisions, or its history has diverged,
  the gap is reported and recording restarts from a snapshot, which is taken immediately if necessary.
- Received changes are buffered on disk and passed to `ChangeDigests` before the session switches to another member.
- Reading pauses while the disk or the upload buffer is full. The unread changes remain available in etcd.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial

from etcd_dr.domain.changes.change_log import PreviousSegment, usable_bases
from etcd_dr.domain.changes.recording import RecordedEnd
from etcd_dr.domain.clock_skew import IN_STEP, is_ahead
from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.raised_revisions import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import Cancelled, EtcdDrError, LocalStorageFull, RevisionUnavailable, SnapshotDamaged, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.jobs import Loop
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.segments import RecordingStatus, SegmentStorer
from etcd_dr.operator.snapshots import SnapshotRuns
from etcd_dr.ports.etcd import ChangeFeeds, EtcdConnector
from etcd_dr.ports.operator import LeadershipMode
from etcd_dr.workflows.changes.read import UNUSABLE, read_log_to_go_on
from etcd_dr.workflows.changes.record import ChangeRecorder, FeedReader, choose_source, find_recorded_end
from etcd_dr.workflows.changes.store import Recorded, StretchWriter

MOST_CAUGHT_UP = 50_000
"""The largest backlog to read from etcd. Above this limit, a new snapshot puts less load on the member.

A member rereads the entire backlog for every 1,000 revisions that it sends, and blocks writes while it does so. With
27,000 revisions, writes stall for up to half a second.
"""
MEMORY_BYTES = 64 << 20
"""The size limit of the upload buffer if writing to disk is disabled (`scratch: false`)."""
_ABANDONED = timedelta(minutes=2)
_LOOK_SECONDS = 1.0
_DEADLINE_SECONDS = 5.0
_SHORTEST_REST_SECONDS = 0.2
_LONGEST_REST_SECONDS = 30.0
_STOP_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class Start:
    """The position at which a recording starts or resumes.

    Attributes:
    - `end` is the last recorded position, and `until` is its time. If `end` is None, reading starts at the next
      revision, or at the oldest available revision if `includes_history` is set.
    - `base_id` identifies the base snapshot. It is None if a snapshot still has to be found or taken.
    - `base_at` is the time of the base snapshot. It is set only for a new recording.
    """

    end: RecordedEnd | None = None
    stretch: SnapshotId | None = None
    previous: PreviousSegment | None = None
    until: datetime | None = None
    base_at: datetime | None = None
    takes_all: bool = False

    @classmethod
    def behind(cls, snapshot: Snapshot) -> Start:
        """Return the starting point of a new recording that is based on `snapshot`."""
        manifest = snapshot.manifest
        index = manifest.database.consistent_index or 0
        end = RecordedEnd(revision_of(snapshot), manifest.source.cluster_id or "", raft_index=index)
        return cls(end, snapshot.id, base_at=snapshot.taken_at)


class ChangeRecording(Loop):
    """The background thread that records a cluster's changes.

    Changes that are not uploaded within a few seconds of shutdown are read from etcd again by the next leader.
    """

    def __init__(
        self, scope: ClusterScope, runs: SnapshotRuns, *, connector: EtcdConnector, feeds: ChangeFeeds
    ) -> None:
        self.scope = scope
        self.connector = connector
        self.feeds = feeds
        self.status = RecordingStatus(scope)
        configured_bytes = scope.target.changes.max_waiting_bytes
        self.most_waiting_bytes = configured_bytes if scope.target.scratch else min(configured_bytes, MEMORY_BYTES)
        self._runs = runs
        self._is_recording = False
        self._looked_at = -_ABANDONED.total_seconds()
        on_error = partial(self.status.failed, side="reading")
        super().__init__(
            f"recording-{scope.cluster}", self._look, every=_LOOK_SECONDS, failed=on_error, ends_within=_STOP_SECONDS
        )

    def goes_on(self) -> bool:
        return not self.is_stopping and self._leads()

    def _look(self) -> None:
        """Record changes until this process loses leadership or shuts down."""
        if not self._leads():
            self.status.hide()
            return
        self._is_recording = True
        try:
            with SegmentStorer(self.scope, self._runs, self.status) as uploader:
                start: Start | None = self._first_start()
                tried = {start.stretch} if start is not None else set()
                while start is not None:
                    session = RecordingTurn(start, self, uploader)
                    try:
                        start = session.record()
                    except RevisionUnavailable as error:
                        session.name_gap(error)
                        start = self._next_start(tried)
        finally:
            self._is_recording = False
        # Incoming changes have set the wake event, which would otherwise restart the loop without any delay.
        self.pause(_LOOK_SECONDS)

    def _first_start(self) -> Start:
        """Return the end of the stored log as the starting point, or the latest snapshot if there is no log."""
        scope = self.scope
        try:
            log = read_log_to_go_on(scope.archive)
            log_end = find_recorded_end(scope.archive, log)
            if log_end is not None:
                return Start(log_end.end, log_end.stretch, log_end.previous, log_end.until)
            bases = usable_bases(scope.read_catalogue())
        except (*UNUSABLE, StoreError) as error:
            self.status.failed(error, side="storing")
            return Start(takes_all=True)
        return Start.behind(bases[-1]) if bases else Start()

    def _next_start(self, tried: set[SnapshotId | None]) -> Start:
        """Return the starting point after a gap: the latest snapshot if it is untried, or else a new snapshot."""
        try:
            bases = usable_bases(self.scope.read_catalogue())  # a recovery may have added a snapshot
        except StoreError:
            bases = ()
        if not bases or bases[-1].id in tried:
            return Start()
        tried.add(bases[-1].id)
        return Start.behind(bases[-1])

    def _leads(self) -> bool:
        with self.scope.term(is_urgent=True) as term:
            if term is None:
                return False
            is_responsible = term.mode is not LeadershipMode.SURVIVAL or term.led_last or self._is_recording
            return is_responsible or self._is_abandoned()

    def _is_abandoned(self) -> bool:
        """Return whether the stored log has stopped growing, which indicates that no replica is recording."""
        now = self.scope.context.clock.monotonic()
        if now - self._looked_at < _ABANDONED.total_seconds():
            return False
        self._looked_at = now
        try:
            newest = read_log_to_go_on(self.scope.archive).newest
        except SnapshotDamaged:
            # A log with future timestamps is inconclusive. It is harmless if two replicas record at once.
            return True
        except StoreError:
            return False
        return newest is None or self.scope.now() - newest.until > _ABANDONED + self.scope.target.changes.interval


class RecordingTurn:
    """Records one continuous sequence of revisions, switching members as needed. This class is not thread-safe."""

    def __init__(self, start: Start, recording: ChangeRecording, storer: SegmentStorer) -> None:
        scope = recording.scope
        self._start = start
        self._recording = recording
        self._scope = scope
        self._status = recording.status
        self._storer = storer
        self._clock = scope.context.clock
        self._digests = scope.digests
        scratch = scope.tools(scope.context.cancellation).scratch
        self._writer = StretchWriter(scratch, stretch=start.stretch, previous=start.previous)
        self._reader: FeedReader | None = None
        self._endpoint = ""
        self._missing = 0
        # Ignore a mismatch that an earlier session has already handled.
        self._known_wrong = self._digests.begin_anew_behind if self._digests is not None else None
        self._has_begun = False
        self._is_told = False

    def record(self) -> Start | None:
        """Record changes until the recording must stop or restart.

        Return the new starting point, or None if any later recording should resume at the end of the stored log. Raises
        RevisionUnavailable if etcd no longer has the next revision.
        """
        retry_seconds = _SHORTEST_REST_SECONDS
        self._storer.add(self._writer)
        if self._start.stretch is not None and self._start.end is not None:
            covered_until = self._start.until or self._start.base_at
            self._status.update(covered_until=covered_until, revision=self._start.end.revision)
        try:
            while self._recording.goes_on() and not self._writer.is_lost:
                try:
                    if (restart := self._begin_anew()) is not None:
                        return restart
                    if self._has_room():
                        self._read()
                        retry_seconds = _SHORTEST_REST_SECONDS
                    elif self._writer.first is not None and self._writer.close(unless_begun=True):
                        return Start()  # the buffered changes are useless without a base snapshot
                except RevisionUnavailable as error:
                    self._need_another_member(error)
                except Cancelled:
                    self._recording.pause(_SHORTEST_REST_SECONDS)
                except EtcdDrError as error:
                    self._status.failed(error, side="reading")
                    if self._is_told:  # the feed was working, so reset the backoff
                        self._is_told = False
                        retry_seconds = _SHORTEST_REST_SECONDS
                    self._recording.pause(retry_seconds)
                    retry_seconds = min(2 * retry_seconds, _LONGEST_REST_SECONDS)
            return None
        finally:
            self._writer.end()
            self._storer.wake()

    def name_gap(self, error: RevisionUnavailable) -> None:
        """Report a gap that starts at the last recorded time. Do nothing if no changes were ever recorded."""
        recorder = self._recorder
        recorded_until = recorder.known_until if recorder is not None and self._has_begun else self._start.until
        if recorded_until is None:
            return
        version = recorder.etcd_version if recorder is not None else None
        self._status.begin_gap(
            recorded_until, error.message, error_code=error.code, revision=self._last, etcd_version=version
        )

    @property
    def _recorder(self) -> ChangeRecorder | None:
        return self._reader.recorder if self._reader is not None else None

    @property
    def _last(self) -> int | None:
        if self._recorder is not None:
            return self._recorder.end.revision
        return self._start.end.revision if self._start.end is not None else None

    def _read(self) -> None:
        """Record changes from one member until the feed closes or the session stops. Feed errors propagate."""
        recording = self._recording
        self._is_told = False
        self._endpoint = choose_source(recording.connector, deadline=_DEADLINE_SECONDS, but=self._endpoint)
        since = self._last
        if since is None and self._start.takes_all:
            since = self._first_kept()
        with recording.feeds.follow(self._endpoint, since=since, deadline=_DEADLINE_SECONDS) as feed:
            opened = feed.opened
            at = self._clock.now()
            if self._reader is None:
                revision = opened.revision if since is None else since
                self._reader = self._reader_behind(revision, id_text(opened.cluster_id))
            reader = self._reader
            reader.recorder.begin(opened, at=at, overlaps=since is not None)
            if since is not None and opened.revision - since > MOST_CAUGHT_UP:
                raise RevisionUnavailable(
                    f"the change log is {opened.revision - since} revisions behind (limit: {MOST_CAUGHT_UP}), and "
                    "catching up would slow down etcd",
                    subject=self._endpoint,
                    next_step="Recording will restart from a new snapshot.",
                    context={"reason": "far", "revision": opened.revision},
                )
            reader.read(feed)

    def _reader_behind(self, revision: int, cluster_id: str) -> FeedReader:
        """Create a reader that continues from the session's starting point, or from `revision` if that is not set."""
        start = self._start
        end = start.end or RecordedEnd(revision, cluster_id)
        if not end.cluster_id:  # snapshots taken through Talos have no cluster ID
            end = replace(end, cluster_id=cluster_id)
        if self._digests is not None:
            self._digests.begin(start.stretch, after=end.revision)
        return FeedReader(
            ChangeRecorder(end, since=start.until, clock=self._clock),
            self._clock,
            self._scope.target.changes.interval,
            put=self._put,
            goes_on=self._goes_on,
            wake=self._recording.woken,
        )

    def _tell(self) -> None:
        """Report that recording has started or resumed."""
        status = self._status
        base_id = self._writer.stretch
        self._is_told = True
        status.works(side="reading")
        status.update(stretch=base_id)
        if self._start.base_at is not None:
            status.end_gap(self._start.base_at)
        status.emit(
            "recording.resumed" if self._has_begun else "recording.begun",
            endpoint=self._endpoint,
            revision=self._last,
            snapshot_id=str(base_id) if base_id is not None else None,
        )
        self._has_begun = True

    def _first_kept(self) -> int:
        """Return the oldest available revision that is recent enough to catch up from.

        Only half of the catch-up limit is used, because more revisions arrive before reading starts.
        """
        with self._recording.feeds.follow(self._endpoint, since=None, deadline=_DEADLINE_SECONDS) as feed:
            newest = feed.opened.revision
        oldest = max(1, newest - MOST_CAUGHT_UP // 2)
        try:
            with self._recording.feeds.follow(self._endpoint, since=oldest, deadline=_DEADLINE_SECONDS) as feed:
                if oldest < newest:
                    next(iter(feed))
        except RevisionUnavailable as error:
            return int(error.context.get("revision") or oldest)
        return oldest

    def _goes_on(self) -> bool:
        """Update the status and return whether to keep reading. The feed reader calls this every second."""
        recorder = self._recorder
        buffered_bytes = self._storer.waiting_bytes
        if not self._is_told and recorder is not None and recorder.is_connected:
            self._tell()
        self._status.update(waiting_bytes=buffered_bytes)
        is_stored = not buffered_bytes and self._status.state.covered_until is not None
        if is_stored and recorder is not None and recorder.is_connected and not recorder.has_changes:
            self._status.update(covered_until=recorder.known_until)
        must_restart = self._wrong_at is not None or self._was_set_back or self._writer.is_lost
        return self._recording.goes_on() and buffered_bytes <= self._recording.most_waiting_bytes and not must_restart

    def _put(self, batch: Recorded) -> None:
        """Buffer a batch of changes for upload. Raises LocalStorageFull if the disk is full."""
        self._writer.add(batch)
        if self._digests is not None and batch.changes:
            self._digests.take_in(batch.payload, batch.first)
        self._storer.wake()

    def _has_room(self) -> bool:
        """Return whether the upload buffer has space, and pause briefly if it does not.

        Raises LocalStorageFull if pending changes cannot be written to disk.
        """
        if self._reader is not None:
            self._reader.hand_over()
        buffered_bytes = self._storer.waiting_bytes
        self._status.update(waiting_bytes=buffered_bytes)
        if buffered_bytes <= self._recording.most_waiting_bytes:
            return True
        self._status.failed(
            LocalStorageFull(
                f"{buffered_bytes >> 20} MiB of changes are waiting to be uploaded to the store, "
                "and the buffer is full",
                subject=self._scope.store.url(),
                next_step=hint(
                    "Recording is paused until the upload succeeds. To buffer more, increase "
                    "changes.max_waiting_bytes. To find out why the upload fails, run:",
                    ShellCommand("etcd-dr doctor"),
                ),
            ),
            side="reading",
        )
        self._recording.pause(_LOOK_SECONDS)
        return False

    def _begin_anew(self) -> Start | None:
        """Report a gap and return a new starting point if the recording cannot continue. Otherwise, return None."""
        if (snapshot := self._refuted_by()) is not None:
            return Start.behind(snapshot)
        if self._was_set_back:
            self._status.begin_gap(self._clock.now(), "the system clock moved backward")
            return Start()
        return None

    @property
    def _was_set_back(self) -> bool:
        """Whether the clock moved backward, which would give new changes a timestamp in the future."""
        recorded_until = self._recorder.known_until if self._recorder is not None else None
        return recorded_until is not None and is_ahead(recorded_until, now=self._clock.now(), skew=IN_STEP)

    @property
    def _wrong_at(self) -> Snapshot | None:
        snapshot = self._digests.begin_anew_behind if self._digests is not None else None
        return snapshot if snapshot is not self._known_wrong else None

    def _refuted_by(self) -> Snapshot | None:
        """Report a gap if a snapshot does not match the change log, and return that snapshot or None."""
        snapshot = self._wrong_at
        if snapshot is None:
            return None
        comparison = snapshot.summary.changes
        catalogue = self._scope.state.catalogue
        matching_times = [
            earlier.taken_at
            for earlier in (catalogue.snapshots if catalogue is not None else ())
            if comparison is not None
            and revision_of(earlier) <= comparison.after
            and earlier.taken_at < snapshot.taken_at
        ]
        detail = comparison.detail if comparison is not None else ""
        self._status.begin_gap(
            max(matching_times, default=snapshot.taken_at),
            f"the change log does not match snapshot {snapshot.id}: {detail}",
            etcd_version=self._recorder.etcd_version if self._recorder is not None else None,
        )
        return snapshot

    def _need_another_member(self, error: RevisionUnavailable) -> None:
        """Allow one retry on another member if a revision is missing from the feed. Otherwise, re-raise `error`."""
        revision = int(error.context.get("revision") or 0)
        if error.context.get("reason") != "missing" or revision == self._missing:
            raise error
        self._missing = revision
        self._status.emit("recording.revision_missing", level="warning", endpoint=self._endpoint, revision=revision)
