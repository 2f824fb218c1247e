"""How the recording of changes stands, of which times every moment can be had, and what is to be said of it.

- Whoever records knows the end of the log at each moment. Everybody else knows it as of their last look at the store.
- `ChangeLog.covered` alone works out the times, so that lists, pages, metrics and rules say the same. What lies between
  two is a gap: of it there are the snapshots alone.
- An idle cluster has nothing to record: the log is then continued once a minute. So an end that is younger than that is
  no delay.
- The log is judged by its end, not by what is missed in it: a gap is over when the recording goes on behind a new
  snapshot.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import pairwise

from etcd_dr.domain.changes.change_log import STILL_RECORDED, ChangeLog, Covered, Segment, SegmentName, Span
from etcd_dr.domain.changes.retention import KeptLog
from etcd_dr.domain.findings import EvidenceValue, Finding, Severity
from etcd_dr.domain.layout import SnapshotId
from etcd_dr.domain.protobuf import encoded_field, message_of
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.manifest import LateTime
from etcd_dr.domain.snapshots.raised_revisions import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import COMPARE_CLOCKS, ahead_words, is_ahead, long_duration, moment, size
from etcd_dr.domain.timestamps import time_document
from etcd_dr.errors import Failure
from etcd_dr.hints import ShellCommand, hint

IDLE_MARK = timedelta(minutes=1)
"""So often a segment without revisions says that nothing was written."""

_BEHIND_INTERVALS = 6
_LATE_AT_LEAST = timedelta(seconds=30)
_PATIENCE = timedelta(seconds=30)
"""What fails for less is tried again, from another member or with the next write, and no matter for people."""
_NEARLY_FULL = 0.8
_RECENT = timedelta(days=1)
_RUNBOOK = "etcd-dr docs runbooks/changes"
_SEE = f"To find the cause, see `{_RUNBOOK}`."


@dataclass(frozen=True, slots=True)
class RecordingState:
    """What the replica that records knows; another one only sees the log in the store (`ChangeLog`).

    `covered_until`: by when everything that was written is in the store; None: nothing is yet. `revision` is the last
    of it, `waiting_bytes` are on disk here and not in the store. `failure`: why nothing is recorded at the moment.
    `gap`: the last time from which nothing can be had, with its reason; it is over when the recording goes on.
    `stretch`: the recording that goes on; None: none does.
    """

    covered_until: datetime | None = None
    revision: int = 0
    waiting_bytes: int = 0
    failure: Failure | None = None
    gap: Gap | None = None
    stretch: SnapshotId | None = None


@dataclass(frozen=True, slots=True)
class Gap:
    """A time of which no moment can be built. `until` None: it goes on."""

    since: datetime
    until: datetime | None
    reason: str


@dataclass(frozen=True, slots=True)
class RecordedEnd:
    """The last revision that was recorded, and what shows whether a cluster has the same history.

    `raft_term` and `raft_index` are what a member had come to by then, at least. `last_change` is as
    `SegmentRecord` has it.
    """

    revision: int
    cluster_id: str
    raft_term: int = 0
    raft_index: int = 0
    last_change: str | None = None


def last_change_of(events: Sequence[bytes]) -> str | None:
    """Return what tells a revision from one of another history; None: all of it are deletions.

    Those vanish when they are compacted, and so does nothing else at the compact revision itself. It stands in the
    store in clear, so there are no values in it, and of each key one byte of its digest: whoever guesses the name of an
    object learns next to nothing.
    """
    digest = hashlib.sha256()
    is_known = False
    for event in events:
        found = message_of(event)
        if 1 not in found.integers:  # a put
            record = message_of(found.texts[2])
            digest.update(hashlib.sha256(record.texts[1]).digest()[:1])
            for number in (2, 3, 4):
                digest.update(encoded_field(number, record.integers[number]))
            is_known = True
    return digest.hexdigest() if is_known else None


def covered_times(
    log: ChangeLog, snapshots: Sequence[Snapshot], *, recording: RecordingState | None = None
) -> tuple[Covered, ...]:
    """Return all of them, oldest first. `snapshots` are usable, oldest first."""
    return (log if recording is None else _with_recorded(log, snapshots, recording)).covered(snapshots)


def _with_recorded(log: ChangeLog, snapshots: Sequence[Snapshot], recording: RecordingState) -> ChangeLog:
    """Return the log with what this process has stored since it was listed, as one more segment."""
    stretch = recording.stretch
    until = recording.covered_until
    base = next((snapshot for snapshot in snapshots if snapshot.id == stretch), None)
    if stretch is None or until is None:
        return log
    last = max((span for span in log.spans if span.stretch == stretch), key=lambda span: span.until, default=None)
    if last is not None:
        end = last.segments[-1].name
        reached = end.last
        since = end.until
    elif base is not None:
        reached = revision_of(base)
        since = base.taken_at
    else:
        return log
    if until <= since or recording.revision < reached:
        return log
    newer = Segment(stretch, SegmentName(reached + 1, recording.revision, since, until), 0)
    span = replace(last, segments=(*last.segments, newer)) if last is not None else Span(stretch, (newer,))
    return ChangeLog((*(each for each in log.spans if each is not last), span))


@dataclass(frozen=True, slots=True)
class ComparedSnapshot:
    """What a snapshot tells of the log before it, also when both are gone: from which revision on it
    led there; None: it did not."""

    taken_at: datetime
    revision: int
    recorded_after: int | None = None


def compared_times(snapshots: Iterable[ComparedSnapshot]) -> tuple[tuple[datetime, datetime], ...]:
    """Return the times between snapshots in which changes were recorded without a hole, as each later
    one showed, in order."""
    in_order = sorted(snapshots, key=lambda each: each.taken_at)
    found = list[tuple[datetime, datetime]]()
    for place, each in enumerate(in_order):
        begun = each.taken_at
        if each.recorded_after is not None:
            for before in reversed(in_order[:place]):
                if not each.recorded_after <= before.revision <= each.revision:
                    break
                begun = before.taken_at
        if begun < each.taken_at:
            found.append((begun, each.taken_at))
    return tuple(found)


@dataclass(frozen=True, slots=True)
class RecordingTerms:
    """What the configuration says of the recording (`clusters[].changes`)."""

    is_enabled: bool = False
    interval: timedelta = timedelta(seconds=10)
    keep: timedelta = timedelta(days=7)
    max_waiting_bytes: int = 1 << 30

    @property
    def behind_after(self) -> timedelta:
        """How old the end of the log may be."""
        return max(_BEHIND_INTERVALS * self.interval, STILL_RECORDED)

    @property
    def late_after(self) -> timedelta:
        """How long changes may be on their way into the store before that time counts as not recorded."""
        return max(2 * self.interval, _LATE_AT_LEAST)


@dataclass(frozen=True, slots=True)
class KnownChanges:
    """What is known of the log of changes. `seen_at`: as of when its end is known.

    `recording` None: another process records, if any does. `compared`: the newest snapshot that was compared with the
    log. `compared_times`: of which snapshots show that changes were recorded; `late`: in which what was recorded was
    not in the store yet; `forgotten`: a time that the log may have covered, and of which it was removed since.
    """

    terms: RecordingTerms
    seen_at: datetime
    times: tuple[Covered, ...] = ()
    recording: RecordingState | None = None
    compared: Snapshot | None = None
    compared_times: tuple[tuple[datetime, datetime], ...] = ()
    late: tuple[LateTime, ...] = ()
    forgotten: tuple[datetime, datetime] | None = None
    kept: KeptLog | None = None
    """The log as the store lists it, where snapshots are kept for it."""
    unread: Failure | None = None
    """Why the log could not be listed when the snapshots were: what is known of it is older."""

    @property
    def recorded(self) -> list[tuple[datetime, datetime]]:
        """All times in which changes were in the store soon, also where their log is not kept any
        more; they may overlap."""
        recorded = [*((time.since, time.until) for time in self.times), *self.compared_times]
        for late in self.late:
            parts = [((begin, min(end, late.since)), (max(begin, late.until), end)) for begin, end in recorded]
            recorded = [(begin, end) for both in parts for begin, end in both if begin < end]
        return sorted(recorded)

    @property
    def newest(self) -> Covered | None:
        return self.times[-1] if self.times else None

    @property
    def covered_until(self) -> datetime | None:
        return self.times[-1].until if self.times else None

    @property
    def gaps(self) -> tuple[tuple[datetime, datetime], ...]:
        """The times between those, oldest first."""
        return tuple((before.until, after.since) for before, after in pairwise(self.times))

    @property
    def is_agreed(self) -> bool | None:
        """Whether the newest snapshot that was compared with the log holds the same; None: none was compared."""
        changes = self.compared.summary.changes if self.compared is not None else None
        return changes.agrees if changes is not None else None

    @property
    def age(self) -> timedelta | None:
        """How old the end of the log is; None: there is no log that a snapshot carries."""
        return max(self.seen_at - self.times[-1].until, timedelta(0)) if self.times else None

    @property
    def is_ahead(self) -> bool:
        """Whether the log ends at a time that is still to come: a clock was wrong, and nothing tells
        how old its end is."""
        return self.covered_until is not None and is_ahead(self.covered_until, now=self.seen_at)

    @property
    def failure(self) -> Failure | None:
        """What has kept this process from going on with the log for a while."""
        failure = self.recording.failure if self.recording is not None else None
        return failure if self.age is None or self.age > _PATIENCE else None

    @property
    def is_received(self) -> bool:
        """Whether this process gets the changes, also while they wait on its disk for a store that is away."""
        is_begun = self.recording is not None and self.recording.stretch is not None
        return is_begun and (self.failure is None or _is_the_store(self.failure))

    @property
    def goes_on(self) -> bool:
        """Whether changes are being recorded, as far as is known."""
        is_recent = self.age is not None and self.age <= self.terms.behind_after
        return is_recent and not self.is_ahead and self.failure is None

    def begins_behind(self, newest: Snapshot) -> bool:
        """Whether the first changes behind a new snapshot are on their way."""
        is_new = self.seen_at - newest.taken_at <= self.terms.behind_after
        return self.terms.is_enabled and is_new and self.failure is None

    @property
    def idle_for(self) -> timedelta:
        """How much of the age says nothing: the store alone does not tell an idle cluster from a
        recording that has just ended."""
        return IDLE_MARK if self.recording is None and self.goes_on else timedelta(0)


def known_changes(
    log: ChangeLog | None,
    catalogue: Catalogue | None,
    terms: RecordingTerms,
    *,
    seen_at: datetime | None,
    now: datetime,
    recording: RecordingState | None = None,
    leader_recording: RecordingState | None = None,
    unread: Failure | None = None,
) -> KnownChanges | None:
    """Return the state of the change log, or None if changes were never recorded.

    `seen_at` is when the store was read. `recording` is the progress of this process since then, and
    `leader_recording` is the progress that another replica has published.
    """
    if catalogue is None or seen_at is None:
        return None
    progress = recording or leader_recording
    if not terms.is_enabled and progress is None and (log is None or not log.spans):
        return None
    proven = [snapshot for snapshot in catalogue.snapshots if snapshot.is_proven]
    compared = [snapshot for snapshot in catalogue.snapshots if snapshot.summary.changes is not None]
    is_current = progress is not None and progress.stretch is not None
    return KnownChanges(
        terms,
        now if is_current else seen_at,
        covered_times(log or ChangeLog(), catalogue.snapshots, recording=progress),
        recording,
        compared[-1] if compared else None,
        compared_times(map(compared_snapshot, proven)),
        tuple(time for each in compared if each.summary.changes is not None for time in each.summary.changes.late),
        _forgotten(catalogue.snapshots, kept_since=now - terms.keep),
        KeptLog(log, terms.keep) if log is not None and terms.is_enabled else None,
        unread,
    )


def compared_snapshot(snapshot: Snapshot) -> ComparedSnapshot:
    """Return what a snapshot that is there tells of the log before it."""
    changes = snapshot.summary.changes
    after = changes.agreed_after if changes is not None else None
    return ComparedSnapshot(snapshot.taken_at, snapshot.summary.revision, after)


def _forgotten(snapshots: Sequence[Snapshot], *, kept_since: datetime) -> tuple[datetime, datetime] | None:
    """Return the time before the log is kept, from the last snapshot on before one that was compared with it: that it
    was recorded is all that is left of it."""
    first = next((place for place, each in enumerate(snapshots) if each.summary.changes is not None), None)
    if first is None:
        return None
    begun = snapshots[max(first - 1, 0)].taken_at
    return (begun, kept_since) if begun < kept_since else None


def judge_changes(known: KnownChanges, *, proven_at: datetime | None) -> Iterator[Finding]:
    """Yield what speaks against the log. `proven_at`: when the newest proven snapshot was taken;
    without one nothing can be recorded."""
    if known.unread is not None:
        said = f"cannot list the change log, so its coverage is unknown: {known.unread.message}"
        yield Finding(
            "changes.behind",
            Severity.WARNING,
            said,
            known.unread.next_step or _SEE,
            evidence={"error_code": known.unread.code},
        )
    elif proven_at is not None:
        yield from _standstill(known, proven_at)
    yield from _gap(known)
    if known.compared is not None and known.is_agreed is False:
        yield _disagreement(known.compared)
    yield from _waiting(known)


def _standstill(known: KnownChanges, proven_at: datetime) -> Iterator[Finding]:
    age = known.age
    until = known.covered_until
    failure = known.failure
    limit = known.terms.behind_after
    ends = f"change log ends at {moment(until)} ({long_duration(age or timedelta(0))} ago)" if until else ""
    is_old = age is not None and age > limit
    evidence: dict[str, EvidenceValue] = {
        "covered_until": time_document(until) if until is not None else None,
        "age_seconds": round(age.total_seconds()) if age is not None else None,
        "interval_seconds": known.terms.interval.total_seconds(),
    }
    code = "changes.behind"
    severity = Severity.WARNING
    said = ""
    next_step = _SEE
    if failure is not None:
        said = "changes are buffered on disk because they cannot be written to the store"
        if not _is_the_store(failure):
            code = "changes.stopped"
            said = "changes are not being recorded"
        said += f": {failure.message}{f'. The {ends}' if ends else ''}"
        next_step = failure.next_step or _SEE
        evidence["error_code"] = failure.code
    elif until is not None and known.is_ahead:
        said = f"cannot determine the coverage of the change log: it ends at {ahead_words(until, now=known.seen_at)}"
        next_step = COMPARE_CLOCKS
    elif not known.terms.is_enabled:
        if until is not None and is_old:
            code = "changes.stopped"
            severity = Severity.INFO
            said = f"continuous recording is disabled. The {ends}"
            next_step = "If this was not intended, set `changes: {enabled: true}` in etcd-dr.yaml."
    elif until is None:
        if known.seen_at - proven_at > limit:
            code = "changes.stopped"
            said = "continuous recording is enabled, but the change log or its base snapshot is missing from the store"
            next_step = (
                "Check that the operator is running, and check its log for errors about the change log. See "
                f"`{_RUNBOOK}`."
            )
    elif is_old:
        said = f"the {ends}. Later changes have not been stored yet"
    if said:
        yield Finding(code, severity, said, next_step, evidence=evidence)


def _is_the_store(failure: Failure) -> bool:
    return failure.code.startswith("store.")


def _gap(known: KnownChanges) -> Iterator[Finding]:
    """A gap that goes on is a warning. One that ended lately is worth knowing: whoever looks for that
    time finds snapshots alone."""
    gap = known.recording.gap if known.recording is not None else None
    goes_on = gap is not None and gap.until is None
    last = known.gaps[-1] if known.gaps else None
    if gap is not None and goes_on:
        begin = gap.since
        end = known.seen_at
        severity = Severity.WARNING
        length = long_duration(max(end - begin, timedelta(0)))
        said = f"point-in-time recovery is not available after {moment(begin)} ({length} ago): {gap.reason}"
        next_step = hint(
            "Point-in-time recovery resumes from the next snapshot, which the operator takes automatically. If no "
            "snapshot appears, take one manually:",
            ShellCommand("etcd-dr snapshot save"),
        )
    elif last is not None and known.seen_at - last[1] < _RECENT:
        (begin, end) = last
        severity = Severity.INFO
        why = f": {gap.reason}" if gap is not None and gap.until is not None and abs(gap.until - end) < _RECENT else ""
        said = f"the change log has a gap from {moment(begin)} to {moment(end)} ({long_duration(end - begin)}){why}"
        next_step = hint(
            "Recording has resumed from a new snapshot. Within the gap, you can restore only from snapshots. List "
            "the snapshots:",
            ShellCommand("etcd-dr snapshot list"),
        )
    else:
        return
    evidence: dict[str, EvidenceValue] = {
        "since": time_document(begin),
        "until": None if goes_on else time_document(end),
        "seconds": round((end - begin).total_seconds()),
    }
    yield Finding("changes.gap", severity, said, next_step, evidence=evidence)


def _disagreement(snapshot: Snapshot) -> Finding:
    compared = snapshot.summary.changes
    if compared is None:
        raise AssertionError("the snapshot must have been compared with the change log")
    return Finding(
        "changes.disagrees",
        Severity.WARNING,
        f"the change log after revision {compared.after} does not match snapshot "
        f"{snapshot.id}{f': {compared.detail}' if compared.detail else ''}",
        f"etcd-dr ignores the change log between revision {compared.after} and the snapshot. The snapshot's "
        f"verification results are still valid. For possible causes, see `{_RUNBOOK}`.",
        evidence={
            "snapshot_id": str(snapshot.id),
            "after_revision": compared.after,
            "revision": snapshot.summary.revision,
        },
    )


def _waiting(known: KnownChanges) -> Iterator[Finding]:
    waiting = known.recording.waiting_bytes if known.recording is not None else 0
    limit = known.terms.max_waiting_bytes
    if waiting >= _NEARLY_FULL * limit:
        yield Finding(
            "changes.waiting",
            Severity.WARNING,
            f"{size(waiting)} of changes are buffered on disk (limit: {size(limit)}). If the buffer fills up, the "
            "changes are discarded and recording restarts from a new snapshot",
            hint(
                "To buffer more changes, increase changes.max_waiting_bytes. Check why the store is unavailable:",
                ShellCommand("etcd-dr snapshot list"),
            ),
            evidence={"waiting_bytes": waiting, "max_waiting_bytes": limit},
        )
