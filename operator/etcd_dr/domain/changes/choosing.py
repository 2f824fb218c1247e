"""Which moment a person means by a time or a revision: any that the log of changes covers, else the last one before it.

- Without a log this is `select` (domain/snapshots/selection.py): the newest snapshot by then.
- What is not covered is said, with what is taken instead: a moment before it, never one behind it; and where the log
  goes on.
- A time that is still to come has no state, and is refused.
- Damaged snapshots, and those that nobody vouches for, carry no changes; an imported one does where a recording began
  behind it.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime

from etcd_dr.domain.changes.change_log import STILL_RECORDED, ChangeLog, Covered, Moment
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.raised_revisions import History, revision_of, revisions_between, written_in
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime, Selection, Selector, need_one_history, select
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, is_ahead, long_duration
from etcd_dr.domain.timestamps import time_document
from etcd_dr.errors import SnapshotNotFound, UsageError
from etcd_dr.hints import hint


@dataclass(frozen=True, slots=True)
class MomentSelection:
    """The moment that was meant; without segments it is a snapshot as it is. `note` is for a person,
    as in `Selection`."""

    moment: Moment
    is_exact: bool = True
    note: str = ""


def select_moment(
    catalogue: Catalogue, log: ChangeLog, selector: Selector, *, uses_content: bool = True, now: datetime | None = None
) -> MomentSelection:
    """Return the moment that is meant. `uses_content` as with `select`; by `now` a time is known that is still to come.

    Raises as `select`, and UsageError for a time to come where there is a log.
    """
    if not log.spans or not isinstance(selector, AtTime | AtRevision):
        return _as_it_is(select(catalogue, selector, uses_content=uses_content))
    return _Choice(catalogue, log, now).select(selector, uses_content=uses_content)


def need_history(catalogue: Catalogue, log: ChangeLog, selector: AtRevision) -> History | None:
    """Return the history that has a revision, by the snapshots and the log. None: none has, or a time
    says which is meant.

    Raises RevisionAmbiguous where several have it, and none is named.
    """
    if selector.by is not None:
        return None
    usable = catalogue.snapshots
    bases = ((span, span.bases(usable)) for span in log.believing(usable).spans)
    logged = {found[0].summary.id: span.last for span, found in bases if found}

    def built(snapshots: Sequence[Snapshot]) -> datetime | None:
        found = log.at_revision(selector.revision, snapshots)
        return found.at if found is not None else None

    return need_one_history(catalogue, selector.revision, logged=logged, built=built)


def _as_it_is(selection: Selection) -> MomentSelection:
    return MomentSelection(Moment.of(selection.snapshot), selection.is_exact, selection.note)


@dataclass(frozen=True, slots=True)
class _Choice:
    """Chooses a moment where there is a log."""

    catalogue: Catalogue
    log: ChangeLog
    now: datetime | None

    @property
    def _covered(self) -> tuple[Covered, ...]:
        return self.log.covered(self.catalogue.snapshots)

    def select(self, selector: AtTime | AtRevision, *, uses_content: bool) -> MomentSelection:
        usable = self.catalogue.snapshots
        own = None
        if isinstance(selector, AtTime):
            self._need_past(selector.moment)
            found = self.log.at_time(selector.moment, usable)
        else:
            own = need_history(self.catalogue, self.log, selector)
            found = self.log.at_revision(selector.revision, usable, by=selector.by)
        if found is not None:
            return MomentSelection(found, is_exact=found.unsure is None, note=hint(*self._remarks(found, selector)))
        before = self._last_before(selector, usable, own)
        selection = None
        try:
            selection = select(self.catalogue, selector, uses_content=uses_content)
        except SnapshotNotFound as error:
            if before is None:
                raise self._with_beginning(error) from error
        if selection is not None:
            snapshot = selection.snapshot
            is_time = isinstance(selector, AtTime)
            if before is None or not (
                before.at > snapshot.taken_at if is_time else (before.revision or 0) > revision_of(snapshot)
            ):
                return _as_it_is(selection)
        if before is None:
            raise AssertionError("expected a snapshot or a point in the change log")
        distance = (
            self._from_time(selector, before) if isinstance(selector, AtTime) else self._from_revision(selector, before)
        )
        return MomentSelection(before, is_exact=False, note=hint(*distance))

    def _need_past(self, moment: datetime) -> None:
        covered = self._covered
        if self.now is None or not is_ahead(moment, now=self.now) or (covered and moment <= covered[-1].until):
            return  # or this machine's clock is behind
        newest = f"The latest available point in time is --at {time_document(covered[-1].until)}." if covered else ""
        raise UsageError(
            "the specified time is in the future",
            subject=f"--at {time_document(moment)}",
            next_step=f"Specify an earlier time. {newest}".rstrip(),
        )

    def _remarks(self, found: Moment, selector: AtTime | AtRevision) -> Iterator[str]:
        if isinstance(selector, AtTime):
            yield from self._wrong_clock()
            if selector.assumption:
                yield f"interpreted the time as {time_document(found.at)} (assuming {selector.assumption})"
        if found.unsure is not None:
            began, ended = map(time_document, found.unsure)
            yield (
                f"using the state at {began}: exact timestamps are not available for changes between {began} and "
                f"{ended}. Either the clock was adjusted or another process took over recording"
            )

    def _wrong_clock(self) -> Iterator[str]:
        """Yield that this machine's clock is behind, where the log shows it: `10m` is then another
        moment than a person means."""
        end = max(span.until for span in self.log.spans)
        if self.now is not None and is_ahead(end, now=self.now):
            yield (
                f"the change log ends at {time_document(end)}, which is {long_duration(end - self.now)} ahead of "
                "this machine's clock. If the clock is wrong, specify an absolute date and time"
            )

    def _last_before(
        self, selector: AtTime | AtRevision, usable: Sequence[Snapshot], own: History | None = None
    ) -> Moment | None:
        """Return the last moment of the log before a time or a revision that it does not cover, in
        the history that had it (`own`)."""
        covered = self.log.covered(usable)
        if isinstance(selector, AtTime):
            ends = [each.until for each in covered if each.until <= selector.moment]
            return self.log.at_time(max(ends), usable) if ends else None
        revisions = [each.last_revision for each in covered if each.last_revision <= selector.revision]
        found = self.log.at_revision(max(revisions), usable) if revisions else None
        if own is not None and found is not None and own.leaves_out(found.snapshot, found.revision or 0):
            earlier = AtRevision(own.written.after)
            return self._last_before(selector, own.snapshots) or self._last_before(earlier, usable)
        return found

    def _from_revision(self, selector: AtRevision, before: Moment) -> Iterator[str]:
        """Yield what is taken instead, how far it is from what was asked, and where the log goes on."""
        asked = selector.revision
        at = before.revision or 0
        missing = revisions_between(written_in(self.catalogue.snapshots), after=at, up_to=asked)
        if missing is None:
            yield (
                f"revision {asked} does not exist: it was skipped by a revision bump during a recovery. Using "
                f"revision {at}, the last revision before the bump"
            )
        else:
            yield (
                f"revision {asked} is not in the change log. Using revision {at}, which is "
                f"{count(missing, 'revision')} earlier"
            )
        following = next((each for each in self._covered if each.first_revision > asked), None)
        if following is not None:
            yield f"the next available revision is {following.first_revision - 1}"

    def _from_time(self, selector: AtTime, before: Moment) -> Iterator[str]:
        """Yield the same of a time."""
        if selector.assumption:
            yield f"interpreted the time as {time_document(selector.moment)} (assuming {selector.assumption})"
        earlier = long_duration(selector.moment - before.at.replace(microsecond=0))
        wanted = time_document(selector.moment)
        taken = f"Using {time_document(before.at)}, which is {earlier} earlier"
        is_newest = selector.moment > max(span.until for span in self.log.spans)
        if is_newest and self.now is not None and self.log.is_followed(now=self.now):
            yield (
                f"the latest changes have not reached the store yet. {taken}. To use {wanted} exactly, try again in "
                "a few seconds"
            )
            return
        yield f"the change log does not cover {wanted}. {taken}"
        following = next((each for each in self._covered if each.since > selector.moment), None)
        if following is not None:
            yield f"the next available point in time is {time_document(following.since)}"

    def _with_beginning(self, error: SnapshotNotFound) -> SnapshotNotFound:
        """Return the error of a moment before everything, with the first one that there is."""
        if covered := self._covered:
            error.next_step = hint(
                f"The earliest available point in time is --at {time_document(covered[0].since)}.", error.next_step
            )
        for note in self._wrong_clock():
            error.next_step = hint(f"{note[0].upper()}{note[1:]}.", error.next_step)
        return error


@dataclass(frozen=True, slots=True)
class MomentToDrill:
    """A moment to rehearse, and the way on to the next snapshot, whose hash shows whether the log is
    right; None: there is none yet."""

    moment: Moment
    following: Snapshot | None = None
    way_on: Moment | None = None

    @classmethod
    def of(cls, moment: Moment, log: ChangeLog, catalogue: Catalogue) -> MomentToDrill:
        """Return a moment with the next snapshot of its history."""
        base = moment.snapshot
        usable = catalogue.snapshots
        last = moment.revision if moment.revision is not None else moment.segments[-1].name.last
        for span in log.believing(usable).spans:
            bases = span.bases(usable)
            later = next((each for each in bases if revision_of(each) >= last), None)
            if base in bases and later is not None and later is not base:
                return cls(moment, later, log.at_revision(revision_of(later), [base]))
        return cls(moment)


def moment_by_chance(catalogue: Catalogue, log: ChangeLog, chance: random.Random) -> MomentToDrill | None:
    """Return a moment between the last two proven snapshots, or behind the only one; None where the
    log does not lead from them."""
    newest = catalogue.newest_proven
    usable = catalogue.snapshots
    for span in reversed(log.believing(usable).spans):
        bases = [each for each in span.bases(usable) if each.is_proven and catalogue.counts(each)]
        if newest is None or not bases or newest.taken_at - span.until > STILL_RECORDED:
            continue
        base = bases[-1]
        end = span.last
        if len(bases) > 1 and (base is newest or end <= revision_of(base)):
            base = bases[-2]
            end = revision_of(bases[-1])
        if end <= revision_of(base):
            return None
        moment = log.at_revision(chance.randint(revision_of(base) + 1, end), [base])
        return MomentToDrill.of(moment, log, catalogue) if moment is not None and moment.segments else None
    return None
