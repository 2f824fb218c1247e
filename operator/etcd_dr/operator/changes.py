"""The recording of one cluster's changes (docs/concepts/point-in-time-recovery.md), in a thread of its own: nothing else waits for it.

- `ChangeRecording` decides where to begin, and `RecordingTurn` from whom to read, one member after another, until
  nothing leads on from what was recorded. Another thread stores it (`segments`).
- Only where this process leads the cluster. Work is done in short terms, so that a lease can be given away at any
  time. Where no lease can be had, the replica that led last records, and another one when the log has not grown for a
  while.
- It goes on where the log in the store ends. Where etcd has no changes from there on any more, or another history, it begins anew
  behind a snapshot, which is taken at once, and the gap is named.
- What is received goes to the disk and to whoever compares it with snapshots, before another member is asked for what
  comes next. When the disk has no room, or more waits for the store than is allowed, nothing is read for a while: the
  member still has it then.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial

from etcd_dr.domain.changes.change_log import PreviousSegment, usable_bases
from etcd_dr.domain.changes.recording import RecordedEnd
from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.raised_revisions import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import IN_STEP, is_ahead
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
"""A member reads all that was missed for each thousand revisions that it sends, and writes to it wait meanwhile: up
to half a second for 27,000. Where more was missed, a snapshot costs it less."""
MEMORY_BYTES = 64 << 20
"""The most that waits where nothing may be written to disk (`scratch: false`)."""
_ABANDONED = timedelta(minutes=2)
_LOOK_SECONDS = 1.0
_DEADLINE_SECONDS = 5.0
_SHORTEST_REST_SECONDS = 0.2
_LONGEST_REST_SECONDS = 30.0
_STOP_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class Start:
    """Where a recording goes on: behind `end`, which had come by `until`, in a stretch.

    Without a stretch the snapshot that it goes behind is still to be found, or taken. `end` None: at what comes next, or with
    `takes_all` at the first that etcd still has. `base_at`: when the snapshot was taken that a new stretch begins behind.
    """

    end: RecordedEnd | None = None
    stretch: SnapshotId | None = None
    previous: PreviousSegment | None = None
    until: datetime | None = None
    base_at: datetime | None = None
    takes_all: bool = False

    @classmethod
    def behind(cls, snapshot: Snapshot) -> Start:
        """Begin a stretch behind a snapshot."""
        manifest = snapshot.manifest
        index = manifest.database.consistent_index or 0
        end = RecordedEnd(revision_of(snapshot), manifest.source.cluster_id or "", raft_index=index)
        return cls(end, snapshot.id, base_at=snapshot.taken_at)


class ChangeRecording(Loop):
    """What is not stored within seconds after a stop is fetched again by whoever goes on."""

    def __init__(
        self, scope: ClusterScope, runs: SnapshotRuns, *, connector: EtcdConnector, feeds: ChangeFeeds
    ) -> None:
        self.scope = scope
        self.connector = connector
        self.feeds = feeds
        self.status = RecordingStatus(scope)
        allowed = scope.target.changes.max_waiting_bytes
        self.most_waiting_bytes = allowed if scope.target.scratch else min(allowed, MEMORY_BYTES)
        self._runs = runs
        self._is_recording = False
        self._looked_at = -_ABANDONED.total_seconds()
        failed = partial(self.status.failed, side="reading")
        name = f"recording-{scope.cluster}"
        every = _LOOK_SECONDS
        super().__init__(name, self._look, every=every, failed=failed, ends_within=_STOP_SECONDS)

    def goes_on(self) -> bool:
        """Whether this process still has to record."""
        return not self.is_stopping and self._leads()

    def _look(self) -> None:
        """Record until this process leads the cluster no longer, or stops."""
        if not self._leads():
            self.status.hide()
            return
        self._is_recording = True
        try:
            with SegmentStorer(self.scope, self._runs, self.status) as storer:
                start: Start | None = self._first_start()
                tried = {start.stretch} if start is not None else set()
                while start is not None:
                    turn = RecordingTurn(start, self, storer)
                    try:
                        start = turn.record()
                    except RevisionUnavailable as error:
                        turn.name_gap(error)
                        start = self._next_start(tried)
        finally:
            self._is_recording = False
        self.pause(_LOOK_SECONDS)  # what a member sent has woken this thread, which is no reason to begin again at once

    def _first_start(self) -> Start:
        """Return where the log ends; without one, behind the newest snapshot."""
        scope = self.scope
        try:
            log = read_log_to_go_on(scope.archive)
            ended = find_recorded_end(scope.archive, log)
            if ended is not None:
                return Start(ended.end, ended.stretch, ended.previous, ended.until)
            bases = usable_bases(scope.read_catalogue())
        except (*UNUSABLE, StoreError) as error:
            self.status.failed(error, side="storing")
            return Start(takes_all=True)
        return Start.behind(bases[-1]) if bases else Start()

    def _next_start(self, tried: set[SnapshotId | None]) -> Start:
        """Return where to begin anew: behind the newest snapshot, once; then behind one that is taken for it."""
        try:
            bases = usable_bases(self.scope.read_catalogue())  # a recovery takes a snapshot of what it made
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
            is_ours = term.mode is not LeadershipMode.SURVIVAL or term.led_last or self._is_recording
            return is_ours or self._is_abandoned()

    def _is_abandoned(self) -> bool:
        """Whether no replica records, as far as the store shows."""
        now = self.scope.context.clock.monotonic()
        if now - self._looked_at < _ABANDONED.total_seconds():
            return False
        self._looked_at = now
        try:
            newest = read_log_to_go_on(self.scope.archive).newest
        except SnapshotDamaged:
            return True  # it ends in the future, which tells nothing: two that record do no harm
        except StoreError:
            return False
        return newest is None or self.scope.now() - newest.until > _ABANDONED + self.scope.target.changes.interval


class RecordingTurn:
    """Belongs to one thread."""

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
        self._known_wrong = self._digests.begin_anew_behind if self._digests is not None else None  # of an earlier turn
        self._has_begun = self._is_told = False

    def record(self) -> Start | None:
        """Record until this process need not; return where to begin anew, None: where the log in the store ends, if
        it still has to.

        Raises RevisionUnavailable where etcd has no changes behind what was recorded.
        """
        pause = _SHORTEST_REST_SECONDS
        self._storer.add(self._writer)
        if self._start.stretch is not None and self._start.end is not None:
            covered_until = self._start.until or self._start.base_at
            self._status.update(covered_until=covered_until, revision=self._start.end.revision)
        try:
            while self._recording.goes_on() and not self._writer.is_lost:
                try:
                    if (anew := self._begin_anew()) is not None:
                        return anew
                    if self._has_room():
                        self._read()
                        pause = _SHORTEST_REST_SECONDS
                    elif self._writer.first is not None and self._writer.close(unless_begun=True):
                        return Start()  # no snapshot can be taken, and what waits is of no use without
                except RevisionUnavailable as error:
                    self._need_another_member(error)
                except Cancelled:
                    self._recording.pause(_SHORTEST_REST_SECONDS)
                except EtcdDrError as error:
                    self._status.failed(error, side="reading")
                    if self._is_told:  # a feed that was read for a while broke off
                        self._is_told = False
                        pause = _SHORTEST_REST_SECONDS
                    self._recording.pause(pause)
                    pause = min(2 * pause, _LONGEST_REST_SECONDS)
            return None
        finally:
            self._writer.end()
            self._storer.wake()

    def name_gap(self, error: RevisionUnavailable) -> None:
        """Say since when nothing can be had, where anything was recorded before."""
        recorder = self._recorder
        known = recorder.known_until if recorder is not None and self._has_begun else self._start.until
        if known is None:
            return
        version = recorder.etcd_version if recorder is not None else None
        self._status.begin_gap(known, error.message, error_code=error.code, revision=self._last, etcd_version=version)

    @property
    def _recorder(self) -> ChangeRecorder | None:
        return self._reader.recorder if self._reader is not None else None

    @property
    def _last(self) -> int | None:
        if self._recorder is not None:
            return self._recorder.end.revision
        return self._start.end.revision if self._start.end is not None else None

    def _read(self) -> None:
        """Record what one member sends, until that ends or we do. Raises what ended it."""
        recording = self._recording
        self._is_told = False
        self._endpoint = choose_source(recording.connector, deadline=_DEADLINE_SECONDS, but=self._endpoint)
        since = self._last
        if since is None and self._start.takes_all:
            since = self._first_kept()
        with recording.feeds.follow(self._endpoint, since=since, deadline=_DEADLINE_SECONDS) as feed:
            opened = feed.opened
            at = self._clock.now()
            reader = self._reader = self._reader or self._reader_behind(
                opened.revision if since is None else since, id_text(opened.cluster_id)
            )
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
        """Return what reads and records behind the start; where that names no end, behind this revision."""
        start = self._start
        end = start.end or RecordedEnd(revision, cluster_id)
        if not end.cluster_id:  # a snapshot that Talos sent does not tell it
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
        """Say that it goes on, once that is known."""
        status = self._status
        stretch = self._writer.stretch
        self._is_told = True
        status.works(side="reading")
        status.update(stretch=stretch)
        if self._start.base_at is not None:
            status.end_gap(self._start.base_at)
        status.emit(
            "recording.resumed" if self._has_begun else "recording.begun",
            endpoint=self._endpoint,
            revision=self._last,
            snapshot_id=str(stretch) if stretch is not None else None,
        )
        self._has_begun = True

    def _first_kept(self) -> int:
        """Return the first revision that a member still has, or a later one where that is far back. More comes until
        it is read, so half as much is asked for as may be."""
        with self._recording.feeds.follow(self._endpoint, since=None, deadline=_DEADLINE_SECONDS) as feed:
            newest = feed.opened.revision
        begin = max(1, newest - MOST_CAUGHT_UP // 2)
        try:
            with self._recording.feeds.follow(self._endpoint, since=begin, deadline=_DEADLINE_SECONDS) as feed:
                if begin < newest:
                    next(iter(feed))
        except RevisionUnavailable as error:
            return int(error.context.get("revision") or begin)
        return begin

    def _goes_on(self) -> bool:
        """Asked each second while a feed is read."""
        recorder = self._recorder
        waiting = self._storer.waiting_bytes
        if not self._is_told and recorder is not None and recorder.is_connected:
            self._tell()
        self._status.update(waiting_bytes=waiting)
        is_stored = not waiting and self._status.state.covered_until is not None
        if is_stored and recorder is not None and recorder.is_connected and not recorder.has_changes:
            self._status.update(covered_until=recorder.known_until)
        begins_anew = self._wrong_at is not None or self._was_set_back or self._writer.is_lost
        return self._recording.goes_on() and waiting <= self._recording.most_waiting_bytes and not begins_anew

    def _put(self, piece: Recorded) -> None:
        """Put a piece on the disk. Raises LocalStorageFull."""
        self._writer.add(piece)
        if self._digests is not None and piece.changes:
            self._digests.take_in(piece.payload, piece.first)
        self._storer.wake()

    def _has_room(self) -> bool:
        """Whether more can be read; if not, wait a little. Raises LocalStorageFull."""
        if self._reader is not None:
            self._reader.hand_over()
        waiting = self._storer.waiting_bytes
        self._status.update(waiting_bytes=waiting)
        if waiting <= self._recording.most_waiting_bytes:
            return True
        self._status.failed(
            LocalStorageFull(
                f"{waiting >> 20} MiB of changes are waiting to be uploaded to the store, and the buffer is full",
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
        """Return where to begin anew, and name the gap, where nothing can go on behind what was recorded."""
        if (wrong := self._refuted_by()) is not None:
            return Start.behind(wrong)
        if self._was_set_back:
            self._status.begin_gap(self._clock.now(), "the system clock moved backward")
            return Start()
        return None

    @property
    def _was_set_back(self) -> bool:
        """Whether the clock was ahead: what comes now would carry the time that it showed, until that comes."""
        known = self._recorder.known_until if self._recorder is not None else None
        return known is not None and is_ahead(known, now=self._clock.now(), skew=IN_STEP)

    @property
    def _wrong_at(self) -> Snapshot | None:
        snapshot = self._digests.begin_anew_behind if self._digests is not None else None
        return snapshot if snapshot is not self._known_wrong else None

    def _refuted_by(self) -> Snapshot | None:
        """Return the snapshot that shows the log to be wrong, and name the gap before it."""
        snapshot = self._wrong_at
        if snapshot is None:
            return None
        compared = snapshot.summary.changes
        catalogue = self._scope.state.catalogue
        agreed = [
            each.taken_at
            for each in (catalogue.snapshots if catalogue is not None else ())
            if compared is not None and revision_of(each) <= compared.after and each.taken_at < snapshot.taken_at
        ]
        detail = compared.detail if compared is not None else ""
        self._status.begin_gap(
            max(agreed, default=snapshot.taken_at),
            f"the change log does not match snapshot {snapshot.id}: {detail}",
            etcd_version=self._recorder.etcd_version if self._recorder is not None else None,
        )
        return snapshot

    def _need_another_member(self, error: RevisionUnavailable) -> None:
        """Let another member be asked where a revision did not come; raise the error where that was so before."""
        revision = int(error.context.get("revision") or 0)
        if error.context.get("reason") != "missing" or revision == self._missing:
            raise error
        self._missing = revision
        self._status.emit("recording.revision_missing", level="warning", endpoint=self._endpoint, revision=revision)
