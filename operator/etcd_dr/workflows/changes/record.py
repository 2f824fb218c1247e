"""Record changes from an etcd watch in batches of complete revisions, which are later stored as segments.

- Recording resumes from the end of the stored log, even after a restart or on another replica. Resuming requires only
  the last segment's header, not a private key.
- A dedicated thread receives the events, so that they do not queue up on the server. The calling thread closes and
  flushes batches and queries lease TTLs. When the watch is idle, it polls the cluster's revision to confirm that no
  writes were missed.
- Only such a poll shows that the member is current. A batch whose changes arrived later has the time of the last one.
- A batch is closed before it exceeds `MAX_BATCH_BYTES`, but a revision is never split across batches.
- Timestamps never decrease within a recording, even if the clock is set back.
- Changes that predate the watch are stamped with the watch's start time, as is their batch. Batches with consecutive
  revisions can therefore have a time gap between them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from threading import Event, Lock

from etcd_dr.concurrency import start_call
from etcd_dr.domain.changes.change_log import ChangeLog, PreviousSegment, UnconfirmedEnd
from etcd_dr.domain.changes.payload import PayloadWriter
from etcd_dr.domain.changes.recording import IDLE_SEGMENT_INTERVAL, RecordedEnd, fingerprint_revision
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.cluster_choice import find_stored_cluster, several_clusters_error
from etcd_dr.domain.snapshots.member_choice import SourceRole, choose_member
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import AccessDenied, Cancelled, EtcdError, NoUsableMember, RevisionUnavailable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Clock
from etcd_dr.ports.etcd import ChangeFeed, ClusterPosition, EtcdConnector, ReceivedChanges
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_segment_header
from etcd_dr.workflows.changes.store import RecordedBatch
from etcd_dr.workflows.health.observe_members import observe_members


@dataclass(frozen=True, slots=True)
class ResumePoint:
    """The change log position at which recording can resume.

    All changes up to this position were received at or before `until`.
    """

    base_snapshot_id: SnapshotId
    end: RecordedEnd
    until: datetime
    previous: PreviousSegment
    current_at: datetime


def find_resume_point(archive: Archive, log: ChangeLog) -> ResumePoint | None:
    span = log.newest
    if span is None:
        return None
    newest = max(span.segments, key=lambda segment: (segment.name.last, segment.name.until))
    record, previous = read_segment_header(archive, newest)
    end = RecordedEnd(record.last_revision, record.cluster_id, record.raft_term, record.raft_index, record.last_change)
    return ResumePoint(span.recording_id, end, record.until, previous, record.current_at or record.until)


MAX_BATCH_BYTES = 8 << 20
MAX_BUFFERED_BYTES = 8 * MAX_BATCH_BYTES
_MIN_INTERVAL = timedelta(seconds=1)
"""The shortest idle period or gap to record, because the times in segment names are in whole seconds."""
_MAX_AWAITED_POSITIONS = 100
_MAX_LEASES = 100_000
"""The maximum number of lease IDs to cache. If an evicted lease appears again, its TTL is queried again.

The cache needs a limit, because a Kubernetes API server creates a new lease every ten seconds.
"""


class ChangeRecorder:
    """Collects watch events into batches. This class is thread-safe.

    `end` is the position to resume from. `since` is the start time of the first batch, or None if unknown. `current_at`
    is the last time at which `end` was known to be the cluster's revision.
    """

    def __init__(
        self, end: RecordedEnd, *, since: datetime | None, clock: Clock, current_at: datetime | None = None
    ) -> None:
        self._current_at = current_at
        self._awaited: deque[tuple[int, datetime]] = deque(maxlen=_MAX_AWAITED_POSITIONS)
        """The revisions that the cluster had at these times, until the watch has delivered them."""
        self._clock = clock
        self._lock = Lock()
        self._end = end
        self._last = end.revision
        self._last_events: list[bytes] = []  # The last revision's events, until `_end` holds their fingerprint.
        self._position: ClusterPosition | None = None
        # The cluster's revision and the time when the watch was opened.
        self._opened_revision = 0
        self._opened_ms = 0
        self._is_overlapping = False
        self._since = self._known_until = since
        self._first = end.revision + 1
        self._writer = PayloadWriter()
        self._finished_batches: deque[RecordedBatch] = deque()
        self._leases: set[int] = set()
        self._unknown_leases: set[int] = set()
        self._lease_ttls: dict[int, int] = {}

    @property
    def end(self) -> RecordedEnd:
        with self._lock:
            return self._current_end()

    @property
    def etcd_version(self) -> str | None:
        return (self._position.etcd_version or None) if self._position is not None else None

    @property
    def known_until(self) -> datetime | None:
        """The time of the last change, or of the last position that showed no missing change."""
        return self._known_until

    @property
    def is_connected(self) -> bool:
        """Whether the watch is confirmed to have resumed without losing any revisions to compaction."""
        return self._position is not None and not self._is_overlapping

    @property
    def has_changes(self) -> bool:
        return self._writer.changes > 0 or bool(self._finished_batches)

    @property
    def next_batch(self) -> RecordedBatch | None:
        """The oldest finished batch, or None. The batch stays queued until `drop_batch` is called."""
        return self._finished_batches[0] if self._finished_batches else None

    def drop_batch(self) -> None:
        with self._lock:
            self._finished_batches.popleft()

    @property
    def is_full(self) -> bool:
        with self._lock:
            return sum(len(batch.payload) for batch in self._finished_batches) >= MAX_BUFFERED_BYTES

    def on_watch_opened(self, position: ClusterPosition, *, at: datetime, overlaps: bool) -> None:
        """Notify the recorder that a watch was opened.

        Set `overlaps` if the watch will redeliver the last recorded revision. Raises RevisionUnavailable with reason
        `history` if the cluster's history has diverged from the change log.
        """
        with self._lock:
            end = self._current_end()
            at = self._clamp_time(at)
            if format_etcd_id(position.cluster_id) != end.cluster_id:
                raise _history_mismatch_error(f"the cluster ID is {position.cluster_id:x}, expected {end.cluster_id}")
            # An index of 0 means that the member did not report it.
            if position.raft_term < end.raft_term or 0 < position.raft_index < end.raft_index:
                raise _history_mismatch_error(
                    f"the raft term or index decreased (current index: {position.raft_index}, previous index: "
                    f"{end.raft_index})"
                )
            has_missed = position.revision > self._last
            if self._since is None or (
                has_missed and (self._known_until is None or at - self._known_until >= _MIN_INTERVAL)
            ):
                if self._writer.changes:
                    self._finish_batch()
                self._since = at
            if not has_missed or self._known_until is None:
                self._known_until = at
            self._await_revision(position.revision, at)
            self._opened_revision = position.revision
            self._opened_ms = _milliseconds(at)
            self._position = position
            self._is_overlapping = overlaps

    def add_changes(self, changes: ReceivedChanges) -> None:
        """Append changes from the watch to the current batch.

        Raises RevisionUnavailable if an already recorded revision is received again with different content.
        """
        first, revisions, leases = changes
        with self._lock:
            self._is_overlapping = False
            if first <= self._last:
                self._check_overlap(revisions[self._last - first])
                revisions = revisions[self._last - first + 1 :]
                first = self._last + 1
            if not revisions:
                return
            now = self._clamp_time(self._clock.now())
            received = self._opened_ms if first + len(revisions) - 1 <= self._opened_revision else _milliseconds(now)
            writer = self._writer
            for events in revisions:
                if writer.changes and writer.size_bytes + sum(map(len, events)) > MAX_BATCH_BYTES:
                    self._finish_batch()
                    writer = self._writer
                writer.add_revision(events, received_ms=received)
                self._last += 1
                self._last_events = events
            self._known_until = now
            self._confirm_revisions()
            if leases and not leases <= self._leases:
                self._unknown_leases |= leases - self._leases
                self._leases |= leases

    def record_position(self, position: ClusterPosition, *, queried_at: datetime) -> None:
        """Store the cluster position observed at `queried_at`.

        If the recorder has caught up to the position's revision, mark the recording as complete up to `queried_at`.
        """
        with self._lock:
            self._position = position
            self._await_revision(position.revision, queried_at)
            if position.revision <= self._last:
                self._known_until = self._clamp_time(queried_at)
                # The overlapping revision may never arrive if it was compacted, but no later revision was missed.
                self._is_overlapping = False

    @property
    def has_unknown_leases(self) -> bool:
        with self._lock:
            return bool(self._unknown_leases)

    def next_lease(self) -> int | None:
        with self._lock:
            return self._unknown_leases.pop() if self._unknown_leases else None

    def requeue_lease(self, lease_id: int) -> None:
        with self._lock:
            self._unknown_leases.add(lease_id)

    def record_lease(self, lease_id: int, granted_seconds: int) -> None:
        with self._lock:
            self._lease_ttls[lease_id] = granted_seconds

    def finish_batch(self) -> None:
        """Finish the current batch, unless it is empty and spans less than one second."""
        with self._lock:
            if self._known_until is None or self._since is None:
                return
            if self._writer.changes or self._known_until - self._since >= _MIN_INTERVAL:
                self._finish_batch()

    def _await_revision(self, revision: int, at: datetime) -> None:
        self._awaited.append((revision, at))
        self._confirm_revisions()

    def _confirm_revisions(self) -> None:
        while self._awaited and self._awaited[0][0] <= self._last:
            _, self._current_at = self._awaited.popleft()

    def _finish_batch(self) -> None:
        end = self._current_end()
        until = self._known_until or self._clock.now()
        unconfirmed = UnconfirmedEnd.of(self._current_at, until)
        head = PayloadWriter()
        for lease_id, granted_seconds in self._lease_ttls.items():
            head.add_lease(lease_id, granted_seconds)
        self._finished_batches.append(
            RecordedBatch(
                first=self._first,
                last=self._last,
                since=min(self._since or until, until),
                until=until,
                changes=self._writer.changes,
                payload=head.payload() + self._writer.payload(),
                cluster_id=end.cluster_id,
                member_id=format_etcd_id(self._position.member_id) if self._position else None,
                etcd_version=self.etcd_version,
                raft_term=end.raft_term,
                raft_index=end.raft_index,
                last_change=end.last_change,
                current_at=unconfirmed.current_at if unconfirmed is not None else None,
            )
        )
        self._since = until
        self._first = self._last + 1
        self._writer = PayloadWriter()
        self._lease_ttls = {}
        if len(self._leases) > _MAX_LEASES:
            self._leases.clear()

    def _current_end(self) -> RecordedEnd:
        previous = self._end
        position = self._position
        if self._last_events:
            last_change = fingerprint_revision(self._last_events)
            self._last_events = []
        else:
            last_change = previous.last_change
        self._end = RecordedEnd(
            self._last,
            previous.cluster_id,
            raft_term=position.raft_term if position else previous.raft_term,
            raft_index=max(position.raft_index, previous.raft_index) if position else previous.raft_index,
            last_change=last_change,
        )
        return self._end

    def _check_overlap(self, events: list[bytes]) -> None:
        expected = self._current_end().last_change
        actual = fingerprint_revision(events)
        if expected is not None and actual is not None and expected != actual:
            raise _history_mismatch_error(f"revision {self._last} has different content")

    def _clamp_time(self, timestamp: datetime) -> datetime:
        return timestamp if self._known_until is None else max(timestamp, self._known_until)


def _milliseconds(timestamp: datetime) -> int:
    return int(timestamp.astimezone(UTC).timestamp() * 1000)


def _history_mismatch_error(reason: str) -> RevisionUnavailable:
    return RevisionUnavailable(
        f"the cluster's history does not match the change log: {reason}",
        next_step="The cluster was restored. Recording restarts from a new snapshot.",
        context={"reason": "history"},
    )


_POLL_SECONDS = 1.0
_DEADLINE_SECONDS = 5.0
_LEASE_QUERY_BUDGET_SECONDS = 0.5
_MAX_FAILED_POLLS = 3


def choose_source(
    connector: EtcdConnector, *, deadline: float, failed_endpoint: str = "", latest: Snapshot | None = None
) -> str:
    """Return the endpoint of the member to watch.

    Followers are preferred because the leader has the highest load. Learners do not serve watches, and
    `failed_endpoint` is used only as a last resort. Raises NoUsableMember if no member is suitable.

    If the endpoints belong to several clusters, only the cluster of the store's `latest` snapshot is watched. Raises
    ForeignCluster if that cluster cannot be identified.
    """
    with observe_members(connector, deadline=deadline) as observed:
        live = observed
        if observed.parts:
            configured = observed.configured_clusters
            cluster = configured[0] if len(configured) == 1 else find_stored_cluster(configured, latest)
            if cluster is None:
                raise several_clusters_error(observed.clusters)
            live = observed.select(cluster)
        choice = choose_member(live.members, quorum_revision=live.quorum_revision)
    usable = [
        candidate.observed for candidate in choice.candidates if candidate.observed.role is not SourceRole.LEARNER
    ]
    rejected = [candidate.observed for candidate in choice.rejected]
    if (
        rejected
        and all(candidate.failure is not None and candidate.failure.code == AccessDenied.code for candidate in rejected)
        and not usable
    ):
        # The user may have permission to read all keys but not the status. The feed checks for quorum itself.
        usable = rejected
    elif not usable or not choice.has_quorum:
        reasons = "; ".join(f"{candidate.observed.label}: {candidate.reason}" for candidate in choice.rejected)
        raise NoUsableMember(
            f"cannot start a watch on any member ({reasons or 'no quorum responded'})",
            next_step=hint("Check the health of the members:", ShellCommand("etcd-dr status health")),
        )
    return min(usable, key=lambda member: member.endpoint == failed_endpoint).endpoint


@dataclass(frozen=True, slots=True)
class FeedReader:
    """Reads a change feed into a recorder and passes each finished batch to `on_batch`.

    `on_batch` raises LocalStorageFull if there is no disk space. `should_continue` is polled every second, or
    immediately when `wake` is set.
    """

    recorder: ChangeRecorder
    clock: Clock
    interval: timedelta
    on_batch: Callable[[RecordedBatch], object]
    should_continue: Callable[[], bool]
    wake: Event

    def read(self, feed: ChangeFeed) -> None:
        with self._receive_in_background(feed) as receiver_stopped:
            self._poll(feed, receiver_stopped)
        self.recorder.finish_batch()
        self.flush()

    def flush(self) -> None:
        while (batch := self.recorder.next_batch) is not None:
            self.on_batch(batch)
            self.recorder.drop_batch()

    @contextmanager
    def _receive_in_background(self, feed: ChangeFeed) -> Iterator[Event]:
        """Receive changes from `feed` in a background thread while the context is active.

        Yields an event that is set when the thread stops. If the thread fails, its error is re-raised when the context
        exits.
        """
        receiver_stopped = Event()

        def receive() -> None:
            try:
                for changes in feed:
                    self.recorder.add_changes(changes)
                    # If etcd fails before the TTL is recorded, a restore has to block the lock for an hour.
                    if self.recorder.has_unknown_leases:
                        self.wake.set()
                    if self.recorder.next_batch is not None:
                        self.wake.set()
                        # The disk cannot keep up. The remaining changes can be read from the member later.
                        if self.recorder.is_full:
                            feed.cancel()
            finally:
                receiver_stopped.set()
                self.wake.set()

        receiver = start_call(receive)
        try:
            yield receiver_stopped
        finally:
            feed.cancel()
            error = receiver.exception()  # Waits for the thread.
        if error is not None and not isinstance(error, Cancelled):
            self.recorder.finish_batch()
            self.flush()
            raise error

    def _poll(self, feed: ChangeFeed, receiver_stopped: Event) -> None:
        now = self.clock.monotonic
        queried_at = now()
        batch_finished_at = None  # Finish the first batch early, even if the cluster is idle.
        failed_polls = 0
        while self.should_continue() and not receiver_stopped.is_set():
            self.wake.wait(_POLL_SECONDS)
            self.wake.clear()
            self._query_leases(feed)
            if now() - queried_at >= self.interval.total_seconds():
                queried_at = now()
                timestamp = self.clock.now()
                try:
                    self.recorder.record_position(feed.position(deadline=_DEADLINE_SECONDS), queried_at=timestamp)
                    failed_polls = 0
                except EtcdError:  # Tolerate an election or a busy member. The feed reports more serious failures.
                    failed_polls += 1
                    if failed_polls >= _MAX_FAILED_POLLS:
                        raise
                if (
                    self.recorder.has_changes
                    or batch_finished_at is None
                    or now() - batch_finished_at >= IDLE_SEGMENT_INTERVAL.total_seconds()
                ):
                    self.recorder.finish_batch()
                    batch_finished_at = now()
            self.flush()

    def _query_leases(self, feed: ChangeFeed) -> None:
        """Query the TTLs of new leases within a time budget. Any remaining leases are recorded in a later batch."""
        until = self.clock.monotonic() + _LEASE_QUERY_BUDGET_SECONDS
        while self.clock.monotonic() < until and (lease_id := self.recorder.next_lease()) is not None:
            try:
                granted = feed.granted_seconds(lease_id, deadline=_DEADLINE_SECONDS)
            except EtcdError:
                self.recorder.requeue_lease(lease_id)
                return
            self.recorder.record_lease(lease_id, granted)
