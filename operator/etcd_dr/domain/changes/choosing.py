"""Resolves a time or revision to a restore point.

If the change log does not cover the request, the closest earlier state is used, and a note explains the difference. A
later state is never used. Without a change log, `domain/snapshots/selection.py` selects a snapshot.

Changes are never replayed onto a damaged or untrusted snapshot. An imported snapshot can be a base if a recording
started from it.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.changes.change_log import STILL_RECORDED, ChangeLog, Covered, Moment
from etcd_dr.domain.clock_skew import is_ahead
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.raised_revisions import History, revision_of, revisions_between, written_in
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime, Selection, Selector, need_one_history, select
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, long_duration
from etcd_dr.domain.timestamps import time_document
from etcd_dr.errors import SnapshotNotFound, UsageError
from etcd_dr.hints import hint


@dataclass(frozen=True, slots=True)
class MomentSelection:
    """The selected restore point, with a note for the user about any assumptions or deviations from the request."""

    moment: Moment
    is_exact: bool = True
    note: str = ""


def select_moment(
    catalogue: Catalogue, log: ChangeLog, selector: Selector, *, uses_content: bool = True, now: datetime | None = None
) -> MomentSelection:
    """Return the restore point that matches the selector.

    See `select` for `uses_content` and the errors. If there is a change log, this function also raises UsageError for a
    time after `now`.
    """
    if not log.spans or not isinstance(selector, AtTime | AtRevision):
        return _as_it_is(select(catalogue, selector, uses_content=uses_content))
    return _Choice(catalogue, log, now).select(selector, uses_content=uses_content)


def need_history(catalogue: Catalogue, log: ChangeLog, selector: AtRevision) -> History | None:
    """Return the history that contains the revision, or None if there is none or the selector has a time.

    Raises RevisionAmbiguous if several histories contain the revision.
    """
    if selector.by is not None:
        return None
    logged = {}
    for span in log.believing(catalogue.snapshots).spans:
        if bases := span.bases(catalogue.snapshots):
            logged[bases[0].summary.id] = span.last

    def revision_time(snapshots: Sequence[Snapshot]) -> datetime | None:
        restore_point = log.at_revision(selector.revision, snapshots)
        return restore_point.at if restore_point is not None else None

    return need_one_history(catalogue, selector.revision, logged=logged, built=revision_time)


def _as_it_is(selection: Selection) -> MomentSelection:
    return MomentSelection(Moment.of(selection.snapshot), selection.is_exact, selection.note)


@dataclass(frozen=True, slots=True)
class _Choice:
    """Resolves a time or revision against a non-empty change log."""

    catalogue: Catalogue
    log: ChangeLog
    now: datetime | None

    @property
    def _covered(self) -> tuple[Covered, ...]:
        return self.log.covered(self.catalogue.snapshots)

    def select(self, selector: AtTime | AtRevision, *, uses_content: bool) -> MomentSelection:
        snapshots = self.catalogue.snapshots
        history = None
        if isinstance(selector, AtTime):
            self._need_past(selector.moment)
            restore_point = self.log.at_time(selector.moment, snapshots)
        else:
            history = need_history(self.catalogue, self.log, selector)
            restore_point = self.log.at_revision(selector.revision, snapshots, by=selector.by)
        if restore_point is not None:
            note = hint(*self._remarks(restore_point, selector))
            return MomentSelection(restore_point, is_exact=restore_point.unsure is None, note=note)

        fallback = self._last_before(selector, snapshots, history)
        try:
            selection = select(self.catalogue, selector, uses_content=uses_content)
        except SnapshotNotFound as error:
            if fallback is None:
                raise self._with_beginning(error) from error
        else:
            if fallback is None or not self._is_closer(fallback, selection.snapshot, selector):
                return _as_it_is(selection)

        if isinstance(selector, AtTime):
            notes = self._from_time(selector, fallback)
        else:
            notes = self._from_revision(selector, fallback)
        return MomentSelection(fallback, is_exact=False, note=hint(*notes))

    @staticmethod
    def _is_closer(fallback: Moment, snapshot: Snapshot, selector: AtTime | AtRevision) -> bool:
        if isinstance(selector, AtTime):
            return fallback.at > snapshot.taken_at
        return (fallback.revision or 0) > revision_of(snapshot)

    def _need_past(self, timestamp: datetime) -> None:
        windows = self._covered
        if self.now is None or not is_ahead(timestamp, now=self.now) or (windows and timestamp <= windows[-1].until):
            return  # If the log covers a future time, this machine's clock is slow.
        newest = f"The latest available point in time is --at {time_document(windows[-1].until)}." if windows else ""
        raise UsageError(
            "the specified time is in the future",
            subject=f"--at {time_document(timestamp)}",
            next_step=f"Specify an earlier time. {newest}".rstrip(),
        )

    def _remarks(self, restore_point: Moment, selector: AtTime | AtRevision) -> Iterator[str]:
        if isinstance(selector, AtTime):
            yield from self._wrong_clock()
            if selector.assumption:
                yield f"interpreted the time as {time_document(restore_point.at)} (assuming {selector.assumption})"
        if restore_point.unsure is not None:
            start, end = map(time_document, restore_point.unsure)
            yield (
                f"using the state at {start}: exact timestamps are not available for changes between {start} and "
                f"{end}. Either the clock was adjusted or another process took over recording"
            )

    def _wrong_clock(self) -> Iterator[str]:
        """Yield a warning if the local clock appears to be slow, which would shift relative times such as `10m`."""
        end = max(span.until for span in self.log.spans)
        if self.now is not None and is_ahead(end, now=self.now):
            yield (
                f"the change log ends at {time_document(end)}, which is {long_duration(end - self.now)} ahead of "
                "this machine's clock. If the clock is wrong, specify an absolute date and time"
            )

    def _last_before(
        self, selector: AtTime | AtRevision, snapshots: Sequence[Snapshot], history: History | None = None
    ) -> Moment | None:
        """Return the last restore point before a time or revision that the log does not cover.

        If `history` is given, skip states that belong to other histories.
        """
        windows = self.log.covered(snapshots)
        if isinstance(selector, AtTime):
            ends = [window.until for window in windows if window.until <= selector.moment]
            return self.log.at_time(max(ends), snapshots) if ends else None
        revisions = [window.last_revision for window in windows if window.last_revision <= selector.revision]
        restore_point = self.log.at_revision(max(revisions), snapshots) if revisions else None
        if (
            history is not None
            and restore_point is not None
            and history.leaves_out(restore_point.snapshot, restore_point.revision or 0)
        ):
            earlier = AtRevision(history.written.after)
            return self._last_before(selector, history.snapshots) or self._last_before(earlier, snapshots)
        return restore_point

    def _from_revision(self, selector: AtRevision, fallback: Moment) -> Iterator[str]:
        """Yield notes about the revision that is used instead of the requested one, and the next available one."""
        requested = selector.revision
        at = fallback.revision or 0
        missing = revisions_between(written_in(self.catalogue.snapshots), after=at, up_to=requested)
        if missing is None:
            yield (
                f"revision {requested} does not exist: it was skipped by a revision bump during a recovery. Using "
                f"revision {at}, the last revision before the bump"
            )
        else:
            yield (
                f"revision {requested} is not in the change log. Using revision {at}, which is "
                f"{count(missing, 'revision')} earlier"
            )
        following = next((window for window in self._covered if window.first_revision > requested), None)
        if following is not None:
            yield f"the next available revision is {following.first_revision - 1}"

    def _from_time(self, selector: AtTime, fallback: Moment) -> Iterator[str]:
        """Yield notes about the time that is used instead of the requested one, and the next available one."""
        if selector.assumption:
            yield f"interpreted the time as {time_document(selector.moment)} (assuming {selector.assumption})"
        earlier = long_duration(selector.moment - fallback.at.replace(microsecond=0))
        requested = time_document(selector.moment)
        fallback_note = f"Using {time_document(fallback.at)}, which is {earlier} earlier"
        is_newest = selector.moment > max(span.until for span in self.log.spans)
        if is_newest and self.now is not None and self.log.is_followed(now=self.now):
            yield (
                f"the latest changes have not reached the store yet. {fallback_note}. To use {requested} exactly, "
                "try again in a few seconds"
            )
            return
        yield f"the change log does not cover {requested}. {fallback_note}"
        following = next((window for window in self._covered if window.since > selector.moment), None)
        if following is not None:
            yield f"the next available point in time is {time_document(following.since)}"

    def _with_beginning(self, error: SnapshotNotFound) -> SnapshotNotFound:
        """Add the earliest available time and any clock warning to the error's hint."""
        if windows := self._covered:
            error.next_step = hint(
                f"The earliest available point in time is --at {time_document(windows[0].since)}.", error.next_step
            )
        for note in self._wrong_clock():
            error.next_step = hint(f"{note[0].upper()}{note[1:]}.", error.next_step)
        return error


@dataclass(frozen=True, slots=True)
class MomentToDrill:
    """A restore point to test in a drill.

    If there is a later snapshot, the drill also replays the log up to it and compares the hashes to verify the log.
    """

    moment: Moment
    following: Snapshot | None = None
    way_on: Moment | None = None

    @classmethod
    def of(cls, moment: Moment, log: ChangeLog, catalogue: Catalogue) -> MomentToDrill:
        """Pair a restore point with the next snapshot in its history, if there is one."""
        base = moment.snapshot
        snapshots = catalogue.snapshots
        last = moment.revision if moment.revision is not None else moment.segments[-1].name.last
        for span in log.believing(snapshots).spans:
            bases = span.bases(snapshots)
            later = next((snapshot for snapshot in bases if revision_of(snapshot) >= last), None)
            if base in bases and later is not None and later is not base:
                return cls(moment, later, log.at_revision(revision_of(later), [base]))
        return cls(moment)


def moment_by_chance(catalogue: Catalogue, log: ChangeLog, rng: random.Random) -> MomentToDrill | None:
    """Pick a random restore point between the last two verified snapshots, or after the only one.

    Returns None if the change log does not cover that range.
    """
    newest = catalogue.newest_proven
    snapshots = catalogue.snapshots
    for span in reversed(log.believing(snapshots).spans):
        bases = [snapshot for snapshot in span.bases(snapshots) if snapshot.is_proven and catalogue.counts(snapshot)]
        if newest is None or not bases or newest.taken_at - span.until > STILL_RECORDED:
            continue
        base = bases[-1]
        end = span.last
        if len(bases) > 1 and (base is newest or end <= revision_of(base)):
            base = bases[-2]
            end = revision_of(bases[-1])
        if end <= revision_of(base):
            return None
        restore_point = log.at_revision(rng.randint(revision_of(base) + 1, end), [base])
        return (
            MomentToDrill.of(restore_point, log, catalogue)
            if restore_point is not None and restore_point.segments
            else None
        )
    return None
