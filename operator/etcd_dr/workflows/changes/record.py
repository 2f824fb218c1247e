"""Record what a feed of changes yields, in pieces of complete revisions that become segments.

- It goes on where the log in the store ends, also after a restart or in another replica (`find_recorded_end`). Only the first line of the
  last segment is read for that, which needs no private key.
- A follower is read before the leader, which has most to do. Learners serve no watch.
- One thread takes in what comes, and does nothing else, so that nothing waits in the member. The caller's ends pieces and takes them away,
  each once it is safe elsewhere, and asks what no event tells: for how long leases were granted, and whether a quiet time was quiet.
- A piece ends before it is larger than MOST_BYTES. A revision is never cut.
- Time never runs backwards within a recording, whatever the clock does.
- What was written before the feed was open had come by then, and carries that moment. Where it was not seen as it came, the piece
  begins with that moment too: between two pieces there may be time of which only the revisions are known.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from threading import Event, Lock, Thread

from etcd_dr.domain.changes.change_log import ChangeLog, PreviousSegment
from etcd_dr.domain.changes.payload import PayloadWriter
from etcd_dr.domain.changes.recording import IDLE_MARK, RecordedEnd, last_change_of
from etcd_dr.domain.cluster import id_text
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.snapshots.member_choice import Role, choose_member
from etcd_dr.errors import AccessDenied, Cancelled, EtcdError, NoUsableMember, RevisionUnavailable
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Clock
from etcd_dr.ports.etcd import ChangeFeed, ClusterPosition, EtcdConnector, ReceivedChanges
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_first_line
from etcd_dr.workflows.changes.store import Recorded
from etcd_dr.workflows.health.observe_members import observe_members


@dataclass(frozen=True, slots=True)
class LogEnd:
    """The end of a stretch in the store. `until`: by when all of it had come."""

    stretch: SnapshotId
    end: RecordedEnd
    until: datetime
    previous: PreviousSegment


def find_recorded_end(archive: Archive, log: ChangeLog) -> LogEnd | None:
    """Return where the newest stretch ends; None: there is no log. Raises as `read_first_line`."""
    span = log.newest
    if span is None:
        return None
    newest = max(span.segments, key=lambda segment: (segment.name.last, segment.name.until))
    record, previous = read_first_line(archive, newest)
    end = RecordedEnd(record.last_revision, record.cluster_id, record.raft_term, record.raft_index, record.last_change)
    return LogEnd(span.stretch, end, record.until, previous)


MOST_BYTES = 8 << 20
MOST_IN_MEMORY = 8 * MOST_BYTES
_SHORTEST = timedelta(seconds=1)
"""Names of segments have seconds: what is shorter is no time."""
_MOST_LEASES = 100_000
"""So many ids are remembered; an API server takes a new lease every ten seconds. One that was forgotten is asked for again."""


class ChangeRecorder:
    """Safe from any thread. `end` is where the recording goes on; `since`: by when all before it had come, if that is known."""

    def __init__(self, end: RecordedEnd, *, since: datetime | None, clock: Clock) -> None:
        self._clock = clock
        self._lock = Lock()
        self._end = end
        self._last = end.revision
        self._last_events: list[bytes] = []  # of the last revision, unless `_end` knows it
        self._position: ClusterPosition | None = None
        self._opened = 0, 0  # up to which revision things were written before the feed was open, and when that was
        self._is_overlapping = False
        self._since = self._known_until = since
        self._first = end.revision + 1
        self._writer = PayloadWriter()
        self._ended: deque[Recorded] = deque()
        self._leases: set[int] = set()
        self._unknown_leases: set[int] = set()
        self._granted: dict[int, int] = {}

    @property
    def end(self) -> RecordedEnd:
        """What was received last, and of which history it is."""
        with self._lock:
            return self._current_end()

    @property
    def etcd_version(self) -> str | None:
        """That of the member which was read last."""
        return (self._position.etcd_version or None) if self._position is not None else None

    @property
    def known_until(self) -> datetime | None:
        """By when all that was written has been received."""
        return self._known_until

    @property
    def is_connected(self) -> bool:
        """Whether the feed is known to lead on from what was recorded: nothing in between was compacted."""
        return self._position is not None and not self._is_overlapping

    @property
    def has_changes(self) -> bool:
        """Whether something was received that nobody has taken away."""
        return self._writer.changes > 0 or bool(self._ended)

    @property
    def piece(self) -> Recorded | None:
        """The oldest piece that has ended; it stays until `drop_piece`."""
        return self._ended[0] if self._ended else None

    def drop_piece(self) -> None:
        """Forget it: it is safe elsewhere."""
        with self._lock:
            self._ended.popleft()

    @property
    def is_full(self) -> bool:
        """Whether so much waits in memory to be taken away that no more should come."""
        with self._lock:
            return sum(len(piece.payload) for piece in self._ended) >= MOST_IN_MEMORY

    def begin(self, position: ClusterPosition, *, at: datetime, overlaps: bool) -> None:
        """Take note of a feed that was opened `at` this moment. With `overlaps` it begins with the last revision again.

        Raises RevisionUnavailable with the reason `history` where the cluster's is another one.
        """
        with self._lock:
            end = self._current_end()
            at = self._not_before(at)
            if id_text(position.cluster_id) != end.cluster_id:
                raise _another_history(f"the cluster ID is {position.cluster_id:x}, expected {end.cluster_id}")
            if position.raft_term < end.raft_term or 0 < position.raft_index < end.raft_index:  # 0: it may not tell
                raise _another_history(
                    f"the raft term or index decreased (current index: {position.raft_index}, previous index: "
                    f"{end.raft_index})"
                )
            has_missed = position.revision > self._last
            if self._since is None or (
                has_missed and (self._known_until is None or at - self._known_until >= _SHORTEST)
            ):
                if self._writer.changes:
                    self._end_piece()
                self._since = at
            if not has_missed or self._known_until is None:
                self._known_until = at
            self._opened = position.revision, _milliseconds(at)
            self._position = position
            self._is_overlapping = overlaps

    def take_in(self, changes: ReceivedChanges) -> None:
        """Take in what came. Raises RevisionUnavailable as `begin`."""
        first, revisions, leases = changes
        with self._lock:
            self._is_overlapping = False
            if first <= self._last:
                self._compare(revisions[self._last - first])
                first, revisions = self._last + 1, revisions[self._last - first + 1 :]
            if not revisions:
                return
            now = self._not_before(self._clock.now())
            opened, opened_ms = self._opened
            received = opened_ms if first + len(revisions) - 1 <= opened else _milliseconds(now)
            writer = self._writer
            for events in revisions:
                if writer.changes and writer.size_bytes + sum(map(len, events)) > MOST_BYTES:
                    self._end_piece()
                    writer = self._writer
                writer.revision(events, received_ms=received)
                self._last += 1
                self._last_events = events
            self._known_until = now
            if leases and not leases <= self._leases:
                self._unknown_leases |= leases - self._leases
                self._leases |= leases

    def note_position(self, position: ClusterPosition, *, asked_at: datetime) -> None:
        """Take note of how far the cluster had come when it was asked: where we have it all, the time until then was quiet."""
        with self._lock:
            self._position = position
            if position.revision <= self._last:
                self._known_until = self._not_before(asked_at)
                # The revision that the feed began with is compacted itself, and nothing came behind it.
                self._is_overlapping = False

    def next_lease(self) -> int | None:
        """Return the id of a lease of which nothing is known yet, once."""
        with self._lock:
            return self._unknown_leases.pop() if self._unknown_leases else None

    def ask_again(self, lease_id: int) -> None:
        """Return it once more: nothing answered."""
        with self._lock:
            self._unknown_leases.add(lease_id)

    def note_lease(self, lease_id: int, granted_seconds: int) -> None:
        with self._lock:
            self._granted[lease_id] = granted_seconds

    def end_piece(self) -> None:
        """End what was taken in so far. A quiet time gives a piece without revisions; no time at all gives none."""
        with self._lock:
            if self._known_until is None or self._since is None:
                return
            if self._writer.changes or self._known_until - self._since >= _SHORTEST:
                self._end_piece()

    def _end_piece(self) -> None:
        end = self._current_end()
        until = self._known_until or self._clock.now()
        head = PayloadWriter()
        for lease_id, granted_seconds in self._granted.items():
            head.lease(lease_id, granted_seconds)
        self._ended.append(
            Recorded(
                first=self._first,
                last=self._last,
                since=min(self._since or until, until),
                until=until,
                changes=self._writer.changes,
                payload=head.payload() + self._writer.payload(),
                cluster_id=end.cluster_id,
                member_id=id_text(self._position.member_id) if self._position else None,
                etcd_version=self.etcd_version,
                raft_term=end.raft_term,
                raft_index=end.raft_index,
                last_change=end.last_change,
            )
        )
        self._since, self._first, self._writer = until, self._last + 1, PayloadWriter()
        self._granted = {}
        if len(self._leases) > _MOST_LEASES:
            self._leases.clear()

    def _current_end(self) -> RecordedEnd:
        known = self._end
        position = self._position
        if self._last_events:
            last_change = last_change_of(self._last_events)
            self._last_events = []
        else:
            last_change = known.last_change
        self._end = RecordedEnd(
            self._last,
            known.cluster_id,
            raft_term=position.raft_term if position else known.raft_term,
            raft_index=max(position.raft_index, known.raft_index) if position else known.raft_index,
            last_change=last_change,
        )
        return self._end

    def _compare(self, events: list[bytes]) -> None:
        known = self._current_end().last_change
        found = last_change_of(events)
        if known is not None and found is not None and known != found:
            raise _another_history(f"revision {self._last} has different content")

    def _not_before(self, moment: datetime) -> datetime:
        return moment if self._known_until is None else max(moment, self._known_until)


def _milliseconds(moment: datetime) -> int:
    return int(moment.astimezone(UTC).timestamp() * 1000)


def _another_history(what: str) -> RevisionUnavailable:
    return RevisionUnavailable(
        f"the cluster's history does not match the change log: {what}",
        next_step="The cluster was restored. Recording restarts from a new snapshot.",
        context={"reason": "history"},
    )


_LOOK_SECONDS = 1.0
_DEADLINE_SECONDS = 5.0
_LEASES_SECONDS = 0.5
_MOST_SILENT = 3


def choose_source(connector: EtcdConnector, *, deadline: float, but: str = "") -> str:
    """Return the endpoint of the member to read from; `but` is the one that failed last, and comes last.

    Raises NoUsableMember.
    """
    with observe_members(connector, deadline=deadline) as live:
        choice = choose_member(live.members, quorum_revision=live.quorum_revision)
    fit = [each.observed for each in choice.candidates if each.observed.role is not Role.LEARNER]
    refused = [each.observed for each in choice.refused]
    if (
        refused
        and all(each.failure is not None and each.failure.code == AccessDenied.code for each in refused)
        and not fit
    ):
        fit = refused  # a user that may read all keys and not the status: the feed itself asks for a quorum
    elif not fit or not choice.has_quorum:
        reasons = "; ".join(f"{each.observed.label}: {each.reason}" for each in choice.refused)
        raise NoUsableMember(
            f"cannot start a watch on any member ({reasons or 'no quorum responded'})",
            next_step=hint("Check the health of the members:", ShellCommand("etcd-dr health")),
        )
    return min(fit, key=lambda observed: observed.endpoint == but).endpoint


@dataclass(frozen=True, slots=True)
class FeedReader:
    """Reads feeds into a recorder. `put` gets each piece, and raises LocalStorageFull where there is no room for it.

    `goes_on` is asked every second; `wake` is set to let it be asked at once.
    """

    recorder: ChangeRecorder
    clock: Clock
    interval: timedelta
    put: Callable[[Recorded], object]
    goes_on: Callable[[], bool]
    wake: Event

    def read(self, feed: ChangeFeed) -> None:
        """Read until `goes_on` says no. Raises what ended the feed."""
        with self._receiving(feed) as ended:
            self._end_pieces(feed, ended)
        self.recorder.end_piece()
        self.hand_over()

    def hand_over(self) -> None:
        """Hand over the pieces that have ended."""
        while (piece := self.recorder.piece) is not None:
            self.put(piece)
            self.recorder.drop_piece()

    @contextmanager
    def _receiving(self, feed: ChangeFeed) -> Iterator[Event]:
        """Receive in another thread; what is lent is set when that ended. Raises its error when this is left."""
        ended = Event()
        errors = list[Exception]()

        def receive() -> None:
            try:
                for changes in feed:
                    self.recorder.take_in(changes)
                    if self.recorder.piece is not None:
                        self.wake.set()
                        if self.recorder.is_full:  # the disk is too slow: the member still has what comes next
                            feed.cancel()
            except Exception as error:  # noqa: BLE001 - raised again below
                errors.append(error)
            ended.set()
            self.wake.set()

        thread = Thread(target=receive, name="changes", daemon=True)
        thread.start()
        try:
            yield ended
        finally:
            feed.cancel()
            thread.join()
        if errors and not isinstance(errors[0], Cancelled):
            self.recorder.end_piece()
            self.hand_over()
            raise errors[0]

    def _end_pieces(self, feed: ChangeFeed, ended: Event) -> None:
        now = self.clock.monotonic
        asked_at, ended_at = now(), None  # the first piece ends soon, also where nothing is written
        silent = 0
        while self.goes_on() and not ended.is_set():
            self.wake.wait(_LOOK_SECONDS)
            self.wake.clear()
            self._ask_for_leases(feed)
            if now() - asked_at >= self.interval.total_seconds():
                asked_at = now()
                moment = self.clock.now()
                try:
                    self.recorder.note_position(feed.position(deadline=_DEADLINE_SECONDS), asked_at=moment)
                    silent = 0
                except EtcdError:  # an election, or a busy member: the feed itself tells when it is more
                    silent += 1
                    if silent >= _MOST_SILENT:
                        raise
                if self.recorder.has_changes or ended_at is None or now() - ended_at >= IDLE_MARK.total_seconds():
                    self.recorder.end_piece()
                    ended_at = now()
            self.hand_over()

    def _ask_for_leases(self, feed: ChangeFeed) -> None:
        """Ask for how long new leases were granted; where there are very many, some come with a later piece."""
        until = self.clock.monotonic() + _LEASES_SECONDS
        while self.clock.monotonic() < until and (lease_id := self.recorder.next_lease()) is not None:
            try:
                granted = feed.granted_seconds(lease_id, deadline=_DEADLINE_SECONDS)
            except EtcdError:
                self.recorder.ask_again(lease_id)
                return
            self.recorder.note_lease(lease_id, granted)
