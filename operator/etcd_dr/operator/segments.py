"""What was recorded of one cluster's changes goes into the store, in a thread of its own (docs/concepts/point-in-time-recovery.md).

- What waits is stored in order, one stretch after another. A recording that began without a snapshot waits for one:
  the log that is there, where it connects; a snapshot that somebody takes; else one is taken for it.
- How reading and storing go is one state on the board (`RecordingStatus`). Events have fixed names:
  `recording.begun`, `recording.resumed` (from another member), `recording.failed`, `recording.works_again`,
  `recording.gap` and `recording.gap_ended`, each once and not with every try.
"""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from math import inf
from threading import Lock, RLock
from typing import Any, Literal

from etcd_dr.domain.changes.change_log import PreviousSegment, usable_bases
from etcd_dr.domain.changes.recording import Gap, RecordedEnd, RecordingState
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.raised_revisions import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.timestamps import exact_time_document
from etcd_dr.errors import Cancelled, Failure, RevisionUnavailable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.operator.jobs import Loop, as_ours, log_failure
from etcd_dr.operator.scope import ClusterScope
from etcd_dr.operator.snapshots import Occasion, SnapshotRuns
from etcd_dr.ports.operator import Term
from etcd_dr.workflows.changes.read import UNUSABLE, read_log_to_go_on
from etcd_dr.workflows.changes.record import find_recorded_end
from etcd_dr.workflows.changes.store import Recorded, StretchWriter

Side = Literal["reading", "storing"]

_STORE_EVERY_SECONDS = 1.0
_LONGEST_PAUSE_SECONDS = 10.0
_STOP_SECONDS = 3.0
_JUST_BEFORE = timedelta(seconds=3)
_BETWEEN_LOOKS_SECONDS = 5.0
"""Each look for a snapshot lists those that there are, and the log."""
_LEAST_BETWEEN_SNAPSHOTS_SECONDS = 60.0
_SHORTEST_SNAPSHOT_PAUSE_SECONDS = 5.0
_LONGEST_SNAPSHOT_PAUSE_SECONDS = 900.0


class SegmentStorer(Loop):
    """Stores as long as it is entered. What is not stored by then is fetched again by whoever goes on."""

    def __init__(self, scope: ClusterScope, runs: SnapshotRuns, status: RecordingStatus) -> None:
        self._scope = scope
        self._runs = runs
        self._status = status
        self._lock = Lock()
        self._writers: deque[StretchWriter] = deque()
        super().__init__(
            f"segments-{scope.cluster}",
            self._store,
            every=_STORE_EVERY_SECONDS,
            longest=_LONGEST_PAUSE_SECONDS,
            failed=partial(status.failed, side="storing"),
            last=self._end,
            ends_within=_STOP_SECONDS,  # where the store does not answer, it ends when that does
        )
        self._snapshot_at = -inf
        self._snapshot_pause = _SHORTEST_SNAPSHOT_PAUSE_SECONDS
        self._look_at = -inf

    @property
    def waiting_bytes(self) -> int:
        """How much is on disk here and not in the store."""
        with self._lock:
            return sum(writer.waiting_bytes for writer in self._writers)

    def add(self, writer: StretchWriter) -> None:
        """Store what this one gets, after what the others have."""
        with self._lock:
            self._writers.append(writer)

    def _store(self, *, is_last: bool = False) -> None:
        with self._scope.term(is_urgent=True) as term:
            if term is not None:
                self._store_all(term, is_last=is_last)

    def _end(self) -> None:
        try:
            if self._status.state.failure is None:
                self._store(is_last=True)
        finally:
            with self._lock:
                writers, self._writers = list(self._writers), deque()
            for writer in writers:
                writer.close()

    def _store_all(self, term: Term, *, is_last: bool) -> None:
        """Store all that waits. `is_last`: the process stops, and only what takes no time is done."""
        while self._writers:
            writer = self._writers[0]
            if writer.stretch is None and writer.first is not None and not is_last:
                self._find_base(writer, writer.first, term)
            self._store_from(writer, term, is_last=is_last)
            if not writer.is_done:
                return
            with self._lock:
                self._writers.popleft()
            writer.close()

    def _store_from(self, writer: StretchWriter, term: Term, *, is_last: bool) -> None:
        scope = self._scope
        status = self._status
        encoder = scope.tools(term.cancellation).encoder
        while (is_last or not term.cancellation.is_cancelled) and (
            stored := self._runs.with_room(term, partial(writer.store_next, scope.archive, encoder, grows=not is_last))
        ) is not None:
            covered_until = status.state.covered_until
            if scope.digests is not None and covered_until is not None and stored.changes:
                scope.digests.stored(covered_until, at=scope.now())
            status.works(side="storing")
            status.update(covered_until=stored.facts.until, revision=stored.facts.last)
            scope.count("changes_recorded", stored.changes)
            scope.count("changes_stored_bytes", stored.segment.size_bytes)

    def _find_base(self, writer: StretchWriter, first: Recorded, term: Term) -> None:
        """Say what a recording without a snapshot goes behind. Raises what reading the store and taking a snapshot raise."""
        scope = self._scope
        now = self._scope.context.clock.monotonic
        if now() < self._look_at:
            return
        self._look_at = now() + _BETWEEN_LOOKS_SECONDS
        try:
            known = read_log_to_go_on(scope.archive)
            log = find_recorded_end(scope.archive, known)
        except UNUSABLE:
            log = None  # it was told when the recording began
        if log is not None and _goes_on(log.end, first, last=writer.last):
            self._begin(writer, log.stretch, until=log.until, revision=log.end.revision, previous=log.previous)
            return
        base = self._snapshot_behind(first)
        if base is None and self._take_snapshot(term):
            base = self._snapshot_behind(first)
            if base is None:
                raise RevisionUnavailable(
                    "cannot start recording changes from the new snapshot",
                    subject=scope.store.url(),
                    next_step=hint(
                        "The operator will retry with another snapshot. Check that all endpoints in etcd-dr.yaml "
                        "belong to the same cluster:",
                        ShellCommand("etcd-dr config check"),
                    ),
                )
        if base is None:
            return  # another snapshot is under way, and may do
        if writer.is_ended and revision_of(base) > writer.last:
            writer.close()  # the recording broke off before there was a snapshot: nothing can be built from it
            return
        self._begin(writer, base.id, until=base.taken_at, revision=revision_of(base))
        self._status.end_gap(base.taken_at)

    def _take_snapshot(self, term: Term) -> bool:
        """Take a snapshot, unless one is under way. Each reads a whole database, so the next one waits for longer,
        until one fits.
        """
        now = self._scope.context.clock.monotonic
        if now() < self._snapshot_at:
            return False
        is_busy = False
        least = 0.0
        try:
            is_busy = not self._runs.take_now(term, Occasion("changes"))
            least = _LEAST_BETWEEN_SNAPSHOTS_SECONDS
        finally:
            if not is_busy:
                self._snapshot_at = now() + max(self._snapshot_pause, least)
                self._snapshot_pause = min(2 * self._snapshot_pause, _LONGEST_SNAPSHOT_PAUSE_SECONDS)
        return not is_busy

    def _begin(
        self,
        writer: StretchWriter,
        stretch: SnapshotId,
        *,
        until: datetime,
        revision: int,
        previous: PreviousSegment | None = None,
    ) -> None:
        """Put what waits behind what the store has `until` a moment."""
        writer.begin(stretch, previous=previous)
        self._look_at = -inf
        self._snapshot_at = -inf
        self._snapshot_pause = _SHORTEST_SNAPSHOT_PAUSE_SECONDS
        if self._scope.digests is not None:
            self._scope.digests.begin(stretch, after=writer.last)
        self._status.update(stretch=stretch, covered_until=until, revision=revision)

    def _snapshot_behind(self, first: Recorded) -> Snapshot | None:
        """Return the first snapshot that a recording can go on behind: one taken since, so that it is of the same history.

        Or one that began right before: an operator that starts takes one by its schedule.
        """
        since = first.since - _JUST_BEFORE
        return next(
            (
                each
                for each in usable_bases(self._scope.read_catalogue())
                if each.taken_at >= since
                and revision_of(each) >= first.first - 1
                and each.summary.cluster_id in (None, first.cluster_id)  # Talos does not tell it
            ),
            None,
        )


def _goes_on(end: RecordedEnd, first: Recorded, *, last: int) -> bool:
    """Whether a recording has what comes next in the log, of the same history."""
    return (
        end.cluster_id == first.cluster_id
        and first.first - 1 <= end.revision <= last
        and end.raft_term <= first.raft_term
        and end.raft_index <= first.raft_index
    )


class RecordingStatus:
    """Safe from any thread."""

    def __init__(self, scope: ClusterScope) -> None:
        self._scope = scope
        self._lock = RLock()
        self.state = RecordingState()
        self._failures: dict[Side, Failure] = {}

    def update(self, **changes: Any) -> None:
        """Replace fields of the state, and show it."""
        with self._lock:
            state = replace(self.state, **changes)
            if state != self.state:
                self.state = state
                self._scope.update(recording=state)

    def hide(self) -> None:
        """Show nothing: another replica records."""
        with self._lock:
            self._failures.clear()
            self.state = RecordingState()
            if self._scope.state.recording is not None:
                self._scope.update(recording=None)

    def emit(
        self, event: str, *, level: Literal["info", "warning"] = "info", **fields: str | int | float | None
    ) -> None:
        self._scope.context.events.emit(event, level=level, **{**self._scope.labels, **fields})

    def failed(self, error: Exception, *, side: Side) -> None:
        """Show why nothing is read or stored."""
        ours = as_ours(error)
        if isinstance(ours, Cancelled):
            return
        with self._lock:
            known = self._failures.get(side)
            self._failures[side] = Failure.of(ours)
            if known is None or known.code != ours.code:
                place = {**self._scope.labels, "side": side}
                log_failure(self._scope.context.events, "recording.failed", ours, level="warning", **place)
            self.update(failure=self._failures.get("reading") or self._failures[side])

    def works(self, *, side: Side) -> None:
        """Take note that something was read or stored."""
        with self._lock:
            if self._failures.pop(side, None) is not None:
                self.emit("recording.works_again", side=side)
                self.update(failure=next(iter(self._failures.values()), None))

    def begin_gap(self, since: datetime, reason: str, **evidence: str | int | None) -> None:
        """Name a time from which nothing can be had. One that goes on already goes on."""
        with self._lock:
            gap = self.state.gap
            if gap is None or gap.until is not None:
                self.update(gap=Gap(since, None, reason))
                self.emit("recording.gap", level="warning", since=exact_time_document(since), reason=reason, **evidence)

    def end_gap(self, at: datetime) -> None:
        """The recording goes on from this moment."""
        with self._lock:
            gap = self.state.gap
            if gap is not None and gap.until is None:
                at = max(at, gap.since)
                self.update(gap=replace(gap, until=at))
                lasted = (at - gap.since).total_seconds()
                since = exact_time_document(gap.since)
                told = "recording.gap_ended"
                reason = gap.reason
                self.emit(told, level="warning", since=since, duration_seconds=lasted, reason=reason)
