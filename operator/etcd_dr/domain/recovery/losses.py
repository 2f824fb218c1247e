"""What is lost by a way of recovery, in numbers where they are known and in a sentence always.

Where a cluster goes back to a moment, the changes that came later are listed (`GivenUp`), by kind and namespace:
- Each key counts once, by what going back does to it: it is gone again, it is as it was before, or it comes back.
- What was made and deleted in between leaves no trace either way.
- Events and Leases are most of what is written, and nobody misses them: they are summed up.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import Enum
from typing import TYPE_CHECKING

from pydantic import AwareDatetime, BaseModel, ConfigDict, Field

from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.object_keys import ANY_PREFIX
from etcd_dr.domain.protobuf import varint
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, Setback
from etcd_dr.domain.recovery.estimates import duration_text
from etcd_dr.domain.recovery.later_writes import LaterWrites
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import ahead_words, count, for_count, is_ahead, moment

if TYPE_CHECKING:  # numpy comes with it, and every command that shows a recovery comes here
    from etcd_dr.domain.changes.payload import Change


_SUMMED_UP = ("events", "leases")
_MOST_NAMES = 3
_MOST_ROWS = 50
_OTHER_KEYS = "other keys"
_FILE_TIMES = timedelta(seconds=1)
"""What a file's time leaves open: stat's %Y and Talos' FileInfo.modified are whole seconds."""


class KeptRecord(BaseModel):
    """What is kept of a recovery: unknown fields are those of a newer etcd-dr."""

    model_config = ConfigDict(frozen=True, extra="ignore")


class Loss(KeptRecord):
    """The data that a recovery method loses.

    A number is never lower than the true loss when the plan is made, and is None if that cannot be guaranteed. A lower
    bound appears only in `text`, which follows the label "data loss:".
    """

    seconds: float | None = None
    revisions: int | None = None
    keys: int | None = None
    text: str

    @property
    def label(self) -> str:
        """The text as it is displayed."""
        return loss_label(self.text)

    @property
    def summary(self) -> str:
        """The first sentence of `label`."""
        return self.label.partition(". ")[0]


NO_LOSS = Loss(seconds=0.0, revisions=0, keys=0, text="nothing")
"""Programs match this text in JSON output and in stored records. Use `loss_label` to display it."""


def loss_label(text: str) -> str:
    """Return the text of a loss as it is displayed."""
    return "none" if text == NO_LOSS.text else text


def restore_loss(assessment: Assessment, snapshot: Snapshot, later: LaterWrites, *, pace: float | None) -> Loss:
    """Return the loss of restoring a snapshot. `pace` is in revisions per second, and is used only for an estimate."""
    if is_ahead(snapshot.taken_at, now=assessment.assessed_at):
        text = (
            "all writes after the snapshot was taken. The snapshot's age is unknown because of clock skew. Its "
            f"timestamp is {ahead_words(snapshot.taken_at, now=assessment.assessed_at)}"
        )
        return Loss(revisions=later.revisions, text=text + later.clause)
    last_write = None if assessment.is_held else writes_ended_at(assessment)
    seconds = max(0.0, ((last_write or assessment.assessed_at) - snapshot.taken_at).total_seconds())
    if last_write is not None and seconds == 0 and not later.clause:
        return NO_LOSS
    clock = " by the store's clock" if snapshot.clock_lead else ""
    text = f"up to {duration_text(seconds)} of writes (all writes after {moment(snapshot.taken_at)}{clock})"
    if last_write is not None:
        text += f". The last write was at {moment(last_write)}"
    elif not assessment.is_held:
        text += ". The time of the last write is unknown, so the age of the snapshot is used as the upper limit"
    estimate = ""
    if pace:
        revisions = round(pace * seconds)
        unit = for_count(revisions, "revision", "revisions")
        estimate = f". At the highest observed write rate, the estimated loss is {revisions:,} {unit}"
    return Loss(seconds=seconds, revisions=later.revisions, text=text + (later.clause or estimate))


def restore_loss_after_data_loss(assessment: Assessment, setback: Setback, *, at: datetime) -> Loss:
    """Return the loss of restoring the state at time `at` over a cluster that is running without its earlier data."""
    seconds = max(0.0, (assessment.assessed_at - at).total_seconds())
    so_far = f" (up to {count(setback.new_revisions, 'revision')} so far)" if setback.new_revisions else ""
    return Loss(
        seconds=seconds,
        text=f"up to {duration_text(seconds)} of writes (all writes after {moment(at)}). The restore discards all "
        f"writes made since the cluster lost its data{so_far}. The number of writes between the restore point "
        "and the data loss is unknown",
    )


def with_missing_data(loss: Loss, setback: Setback) -> Loss:
    """Return the loss of a method that does not bring back the data that the cluster has already lost."""
    return Loss(text=setback.lost if loss.revisions == 0 else f"{setback.lost}. Additional loss: {loss.text}")


def rebuild_loss(assessment: Assessment, survivor: MemberAssessment, later: LaterWrites) -> Loss:
    """Return what is lost when the survivor's applied data counts.

    That nothing is lost is never certain: a write is confirmed as soon as the leader has applied it, and reaches the
    others' databases with its next message. Of a member that is stopped etcd may not have brought the last writes
    from its log into its database, which it does every 100 ms (server/storage/backend, defaultBatchInterval).
    """
    if survivor.revision is None:
        return Loss(
            text="not yet known. etcd-dr downloads the member's data and reads its revision before changing any node"
        )
    if later.unknown_because:
        return Loss(text=f"all writes that are missing from {survivor.name}{later.clause}")
    if later.at_least:
        written = survivor.written_at
        last = assessment.last_alive_at
        seconds = max(0.0, (last - written).total_seconds()) if written and last else None
        return Loss(
            seconds=seconds,
            text=f"at least {count(later.at_least, 'revision')} that the cluster committed but {survivor.name} never "
            "applied",
        )
    missing = []
    if len(assessment.voters) > 1:
        missing.append(f"Any write that {survivor.name} had not yet applied is lost")
    if not survivor.verdict.answers:
        missing.append(
            "Any write that etcd had not yet flushed from its WAL to its database is lost (usually the last 0.1 s)"
        )
    return Loss(text=f"possibly the most recent writes. {'. '.join(missing)}") if missing else NO_LOSS


def loss_behind_log(assessment: Assessment, later: LaterWrites, *, at: datetime, pause: timedelta | None) -> Loss:
    """Return what is lost where the end of the log is restored: what came between that and the disaster. `pause` as in `LogReading`."""
    there = f"All writes up to {moment(at)} are restored"
    ended = writes_ended_at(assessment)
    if ended is not None and ended <= at and not later.at_least and not later.unknown_because:
        return Loss(seconds=0.0, revisions=0, text=f"none. {there}, and there were no later writes")
    if ended is not None:
        seconds = max(0.0, (ended - at).total_seconds())
        return Loss(
            seconds=seconds,
            revisions=later.revisions,
            text=f"the last {duration_text(seconds)} of writes before the failure. {there}{later.clause}",
        )
    usual = (
        (
            ". If change log recording was running until the failure, the loss is at most "
            f"{duration_text(pause.total_seconds())} of writes"
        )
        if pause
        else ""
    )
    return Loss(
        revisions=later.revisions,
        text=f"any writes between {moment(at)} and the failure. All earlier writes are restored{usual}{later.clause}",
    )


def loss_of_going_to(assessment: Assessment, later: LaterWrites, *, at: datetime, revision: int) -> Loss:
    """Return what is lost where a person names the moment."""
    ended = writes_ended_at(assessment) or assessment.assessed_at
    seconds = max(0.0, (ended - at).total_seconds())
    text = f"{duration_text(seconds)} of writes (all writes after {moment(at)}, revision {revision})"
    return Loss(seconds=seconds, revisions=later.revisions, text=text + later.clause)


def writes_ended_at(assessment: Assessment) -> datetime | None:
    """Return when the last write can have been confirmed; None: not known.

    A write needs a majority. Where so many voters' data was seen that no majority exists without one of them, nothing
    was confirmed after the last of them wrote, at the latest at the end of the second of its file.
    """
    voters = assessment.voters
    written = [m.written_at for m in voters if m.is_witness and m.written_at is not None]
    if not voters or len(written) < len(voters) - quorum_size(len(voters)) + 1:
        return None
    return min(max(written) + _FILE_TIMES, assessment.assessed_at)


class GivenUpKind(KeptRecord):
    """One kind in one namespace. The names are the newest of each."""

    kind: str = Field(description="the resource type as used by `kubectl get`, such as `deployments.apps`")
    namespace: str = Field(description="empty for cluster-scoped objects")
    gone_again: int = Field(default=0, description="the number of objects created after the restore point")
    gone_again_names: tuple[str, ...] = ()
    as_before: int = Field(default=0, description="the number of objects modified after the restore point")
    as_before_names: tuple[str, ...] = ()
    comes_back: int = Field(default=0, description="the number of objects deleted after the restore point")
    comes_back_names: tuple[str, ...] = ()

    @property
    def total(self) -> int:
        return self.gone_again + self.as_before + self.comes_back


class GivenUp(KeptRecord):
    """What came behind the moment, as far as it is known. `kinds` has those with most objects first."""

    since: AwareDatetime
    until: AwareDatetime = Field(description="writes after this time are not listed")
    revisions: int
    kinds: tuple[GivenUpKind, ...] = ()
    more_kinds: int = Field(default=0, description="the number of omitted rows")
    summed_up: int = Field(default=0, description="the number of changes to Events and Leases")
    notes: tuple[str, ...] = Field(default=(), description="notes on changes that could not be listed")

    @property
    def lines(self) -> Iterator[str]:
        """Yield it for people, a line for each kind."""
        for row in self.kinds:
            place = f" in {row.namespace}" if row.namespace else ""
            yield f"{row.kind}{place}: {', '.join(_effects(row))}"
        if self.more_kinds:
            yield f"and {count(self.more_kinds, 'more resource type')} (-o json lists up to {_MOST_ROWS})"
        if self.summed_up:
            yield f"{count(self.summed_up, 'change')} to Events and Leases"
        if not (self.kinds or self.summed_up or self.notes):
            yield "no known changes"
        yield from self.notes


def _effects(row: GivenUpKind) -> Iterator[str]:
    for number, words, names in (
        (row.comes_back, "will be recreated", row.comes_back_names),
        (row.gone_again, "will be deleted", row.gone_again_names),
        (row.as_before, "will be reverted", row.as_before_names),
    ):
        if number:
            more = ", ..." if number > len(names) else ""
            yield f"{number} {words} ({', '.join(names)}{more})"


class _Fate(Enum):
    GONE_AGAIN = "gone_again"
    AS_BEFORE = "as_before"
    COMES_BACK = "comes_back"


@dataclass(slots=True)
class _Key:
    """`was_there`: at the moment that is gone back to."""

    was_there: bool
    is_there: bool = False
    revision: int = 0

    @property
    def fate(self) -> _Fate | None:
        if not self.was_there:
            return _Fate.GONE_AGAIN if self.is_there else None
        return _Fate.AS_BEFORE if self.is_there else _Fate.COMES_BACK


class LaterChanges:
    """Takes the changes behind a revision, in order; those up to it, and those that came twice, are passed over."""

    def __init__(self, revision: int) -> None:
        self.revision = self._first = revision
        self._keys: dict[bytes, _Key] = {}
        self._summed_up = 0

    def take(self, changes: Iterable[Change]) -> None:
        """Take the changes of one segment, in whole revisions."""
        known = self.revision
        for change in changes:
            if change.revision > known:
                self._take(change)
                self.revision = change.revision

    def _take(self, change: Change) -> None:
        key, created = _key_of(change)
        if b"/events/" in key or b"/leases/" in key or b"/masterleases/" in key:
            place = ANY_PREFIX.place_of(key)
            if place is None or place.own_resource in _SUMMED_UP:
                self._summed_up += 1
                return
        found = self._keys.get(key)
        if found is None:
            found = self._keys[key] = _Key(was_there=change.is_deletion or created <= self._first)
        found.is_there = not change.is_deletion
        found.revision = change.revision

    def given_up(self, *, since: datetime, until: datetime, notes: Iterable[str] = ()) -> GivenUp:
        """Return what all of it comes to."""
        rows: dict[tuple[str, str], dict[_Fate, list[str]]] = {}
        for key, seen in sorted(self._keys.items(), key=lambda row: -row[1].revision):
            if (fate := seen.fate) is not None:
                kind, namespace, name = _named(key)
                rows.setdefault((kind, namespace), {}).setdefault(fate, []).append(name)
        kinds = sorted((_row(*place, fates) for place, fates in rows.items()), key=lambda row: (-row.total, row.kind))
        return GivenUp(
            since=since,
            until=max(since, until),
            revisions=self.revision - self._first,
            kinds=tuple(kinds[:_MOST_ROWS]),
            more_kinds=max(0, len(kinds) - _MOST_ROWS),
            summed_up=self._summed_up,
            notes=tuple(notes),
        )


def _key_of(change: Change) -> tuple[bytes, int]:
    """Return the key of a change, and the revision at which it was made; 0 for a deletion (mvccpb.KeyValue, fields 1 and 2)."""
    size, start = varint(change.record, 1)
    end = start + size
    is_told = not change.is_deletion and change.record[end : end + 1] == b"\x10"
    return change.record[start:end], varint(change.record, end + 1)[0] if is_told else 0


def _named(key: bytes) -> tuple[str, str, str]:
    """Return kind, namespace and name."""
    place = ANY_PREFIX.place_of(key)
    if place is None:
        return _OTHER_KEYS, "", key.decode(errors="replace")
    kind = f"{place.resource}.{place.group}" if place.group else place.resource
    namespace, name = place.rest if len(place.rest) == 2 else ("", "/".join(place.rest))
    return kind, namespace, name


def _row(kind: str, namespace: str, fates: dict[_Fate, list[str]]) -> GivenUpKind:
    counted = {fate.value: len(names) for fate, names in fates.items()}
    named = {f"{fate.value}_names": tuple(names[:_MOST_NAMES]) for fate, names in fates.items()}
    return GivenUpKind.model_validate({"kind": kind, "namespace": namespace, **counted, **named})
