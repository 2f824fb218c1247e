"""Calculate and describe the data that each recovery method loses."""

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

if TYPE_CHECKING:  # Importing this module at run time would load numpy in every recovery command.
    from etcd_dr.domain.changes.payload import Change


_SUMMED_UP = ("events", "leases")
_MOST_NAMES = 3
_MOST_ROWS = 50
_OTHER_KEYS = "other keys"
_FILE_TIMES = timedelta(seconds=1)
"""The resolution of file modification times. Both `stat` (%Y) and Talos (FileInfo.modified) report seconds."""


class KeptRecord(BaseModel):
    """Base class for stored recovery records. Unknown fields are ignored, because a newer release may add fields."""

    model_config = ConfigDict(frozen=True, extra="ignore")


class Loss(KeptRecord):
    """The data that a recovery method loses.

    Each number is an upper bound at the time of planning, or None if no upper bound is known. Lower bounds appear only
    in `text`, which is displayed after the label "data loss:".
    """

    seconds: float | None = None
    revisions: int | None = None
    keys: int | None = None
    text: str

    @property
    def label(self) -> str:
        return loss_label(self.text)

    @property
    def summary(self) -> str:
        """The first sentence of `label`."""
        return self.label.partition(". ")[0]


NO_LOSS = Loss(seconds=0.0, revisions=0, keys=0, text="nothing")
"""Scripts match this text in JSON output and stored records, so it must not change. Display it with `loss_label`."""


def loss_label(text: str) -> str:
    """Return a loss description for display, replacing the stored value "nothing" with "none"."""
    return "none" if text == NO_LOSS.text else text


def restore_loss(assessment: Assessment, snapshot: Snapshot, later: LaterWrites, *, pace: float | None) -> Loss:
    """Return the data loss from restoring a snapshot.

    `write_rate` is in revisions per second, and is used only for an estimate in the description.
    """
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


def restore_loss_after_data_loss(assessment: Assessment, regression: Setback, *, at: datetime) -> Loss:
    """Return the data loss from restoring to time `at` when the running cluster has already lost its earlier data."""
    seconds = max(0.0, (assessment.assessed_at - at).total_seconds())
    so_far = f" (up to {count(regression.new_revisions, 'revision')} so far)" if regression.new_revisions else ""
    return Loss(
        seconds=seconds,
        text=f"up to {duration_text(seconds)} of writes (all writes after {moment(at)}). The restore discards all "
        f"writes made since the cluster lost its data{so_far}. The number of writes between the restore point "
        "and the data loss is unknown",
    )


def with_missing_data(loss: Loss, regression: Setback) -> Loss:
    """Extend `loss` with the data that the cluster has already lost and that the method does not recover."""
    return Loss(text=regression.lost if loss.revisions == 0 else f"{regression.lost}. Additional loss: {loss.text}")


def rebuild_loss(assessment: Assessment, survivor: MemberAssessment, later: LaterWrites) -> Loss:
    """Return the data loss from rebuilding the cluster from the survivor's database.

    Recent writes may be missing even if no loss is detected. The leader acknowledges a write as soon as it has applied
    it, before the followers do. A stopped member may also have writes only in its WAL, because etcd commits to the
    database every 100 ms (defaultBatchInterval in server/storage/backend).
    """
    if survivor.revision is None:
        return Loss(
            text="not yet known. etcd-dr downloads the member's data and reads its revision before changing any node"
        )
    if later.unknown_because:
        return Loss(text=f"all writes that are missing from {survivor.name}{later.clause}")
    if later.at_least:
        written_at = survivor.written_at
        last_alive_at = assessment.last_alive_at
        seconds = max(0.0, (last_alive_at - written_at).total_seconds()) if written_at and last_alive_at else None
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
    """Return the data loss from restoring to the end of the change log, which is at time `at`.

    `segment_interval` is the longest interval between recent log segments. It limits the loss if recording continued
    until the failure.
    """
    restored_note = f"All writes up to {moment(at)} are restored"
    last_write = writes_ended_at(assessment)
    if last_write is not None and last_write <= at and not later.at_least and not later.unknown_because:
        return Loss(seconds=0.0, revisions=0, text=f"none. {restored_note}, and there were no later writes")
    if last_write is not None:
        seconds = max(0.0, (last_write - at).total_seconds())
        return Loss(
            seconds=seconds,
            revisions=later.revisions,
            text=f"the last {duration_text(seconds)} of writes before the failure. {restored_note}{later.clause}",
        )

    limit_note = ""
    if pause:
        limit_note = (
            ". If change log recording was running until the failure, the loss is at most "
            f"{duration_text(pause.total_seconds())} of writes"
        )
    return Loss(
        revisions=later.revisions,
        text=f"any writes between {moment(at)} and the failure. "
        f"All earlier writes are restored{limit_note}{later.clause}",
    )


def loss_of_going_to(assessment: Assessment, later: LaterWrites, *, at: datetime, revision: int) -> Loss:
    """Return the data loss from restoring to a point in time that the user specified."""
    last_write = writes_ended_at(assessment) or assessment.assessed_at
    seconds = max(0.0, (last_write - at).total_seconds())
    text = f"{duration_text(seconds)} of writes (all writes after {moment(at)}, revision {revision})"
    return Loss(seconds=seconds, revisions=later.revisions, text=text + later.clause)


def writes_ended_at(assessment: Assessment) -> datetime | None:
    """Return the latest time at which the cluster could have acknowledged a write, or None if it is unknown.

    A write requires a majority. If every possible majority includes an inspected member, no write was acknowledged
    after the newest modification time of those members' data, allowing for its one-second resolution.
    """
    voters = assessment.voters
    write_times = [m.written_at for m in voters if m.is_witness and m.written_at is not None]
    if not voters or len(write_times) < len(voters) - quorum_size(len(voters)) + 1:
        return None
    return min(max(write_times) + _FILE_TIMES, assessment.assessed_at)


class GivenUpKind(KeptRecord):
    """The discarded changes for one resource type in one namespace.

    Each `*_names` field lists only the most recently changed objects.
    """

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
    """A summary of the known writes that a point-in-time restore discards.

    `kinds` is sorted by the number of affected objects, in descending order.
    """

    since: AwareDatetime
    until: AwareDatetime = Field(description="writes after this time are not listed")
    revisions: int
    kinds: tuple[GivenUpKind, ...] = ()
    more_kinds: int = Field(default=0, description="the number of omitted rows")
    summed_up: int = Field(default=0, description="the number of changes to Events and Leases")
    notes: tuple[str, ...] = Field(default=(), description="notes on changes that could not be listed")

    @property
    def lines(self) -> Iterator[str]:
        """The summary as lines of text, with one line per resource type and namespace."""
        for row in self.kinds:
            scope = f" in {row.namespace}" if row.namespace else ""
            yield f"{row.kind}{scope}: {', '.join(_effects(row))}"
        if self.more_kinds:
            yield f"and {count(self.more_kinds, 'more resource type')} (-o json lists up to {_MOST_ROWS})"
        if self.summed_up:
            yield f"{count(self.summed_up, 'change')} to Events and Leases"
        if not (self.kinds or self.summed_up or self.notes):
            yield "no known changes"
        yield from self.notes


def _effects(row: GivenUpKind) -> Iterator[str]:
    for object_count, outcome, names in (
        (row.comes_back, "will be recreated", row.comes_back_names),
        (row.gone_again, "will be deleted", row.gone_again_names),
        (row.as_before, "will be reverted", row.as_before_names),
    ):
        if object_count:
            more = ", ..." if object_count > len(names) else ""
            yield f"{object_count} {outcome} ({', '.join(names)}{more})"


class _Fate(Enum):
    GONE_AGAIN = "gone_again"
    AS_BEFORE = "as_before"
    COMES_BACK = "comes_back"


@dataclass(slots=True)
class _Key:
    """Whether a key existed at the restore point and whether it exists after its last change, at `revision`."""

    was_there: bool
    is_there: bool = False
    revision: int = 0

    @property
    def fate(self) -> _Fate | None:
        if not self.was_there:
            return _Fate.GONE_AGAIN if self.is_there else None
        return _Fate.AS_BEFORE if self.is_there else _Fate.COMES_BACK


class LaterChanges:
    """Collects the changes after a restore point to summarize what a restore would discard.

    Changes must be added in revision order. Duplicates and changes up to the restore point are ignored.

    Each key is counted once, according to whether the restore deletes, reverts or recreates it. Keys that were both
    created and deleted after the restore point are omitted. Changes to Events and Leases are only totaled, because they
    are numerous and rarely matter.
    """

    def __init__(self, revision: int) -> None:
        self.revision = revision
        self._first = revision
        self._keys: dict[bytes, _Key] = {}
        self._summed_up = 0

    def take(self, changes: Iterable[Change]) -> None:
        """Add the changes of one log segment. A revision must not be split across calls."""
        previous_revision = self.revision
        for change in changes:
            if change.revision > previous_revision:
                self._take(change)
                self.revision = change.revision

    def _take(self, change: Change) -> None:
        key, create_revision = _key_of(change)
        if b"/events/" in key or b"/leases/" in key or b"/masterleases/" in key:
            location = ANY_PREFIX.place_of(key)
            if location is None or location.own_resource in _SUMMED_UP:
                self._summed_up += 1
                return
        state = self._keys.get(key)
        if state is None:
            state = self._keys[key] = _Key(was_there=change.is_deletion or create_revision <= self._first)
        state.is_there = not change.is_deletion
        state.revision = change.revision

    def given_up(self, *, since: datetime, until: datetime, notes: Iterable[str] = ()) -> GivenUp:
        rows: dict[tuple[str, str], dict[_Fate, list[str]]] = {}
        for key, state in sorted(self._keys.items(), key=lambda row: -row[1].revision):
            if (effect := state.fate) is not None:
                kind, namespace, name = _named(key)
                rows.setdefault((kind, namespace), {}).setdefault(effect, []).append(name)
        kinds = sorted(
            (_row(*group, names_by_effect) for group, names_by_effect in rows.items()),
            key=lambda row: (-row.total, row.kind),
        )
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
    """Return a change's key and create revision (fields 1 and 2 of mvccpb.KeyValue).

    The revision is 0 for a deletion.
    """
    size, start = varint(change.record, 1)
    end = start + size
    has_create_revision = not change.is_deletion and change.record[end : end + 1] == b"\x10"
    create_revision = varint(change.record, end + 1)[0] if has_create_revision else 0
    return change.record[start:end], create_revision


def _named(key: bytes) -> tuple[str, str, str]:
    """Split an etcd key into its resource type, namespace and name."""
    location = ANY_PREFIX.place_of(key)
    if location is None:
        return _OTHER_KEYS, "", key.decode(errors="replace")
    kind = f"{location.resource}.{location.group}" if location.group else location.resource
    namespace, name = location.rest if len(location.rest) == 2 else ("", "/".join(location.rest))
    return kind, namespace, name


def _row(kind: str, namespace: str, names_by_effect: dict[_Fate, list[str]]) -> GivenUpKind:
    deleted = names_by_effect.get(_Fate.GONE_AGAIN, [])
    reverted = names_by_effect.get(_Fate.AS_BEFORE, [])
    recreated = names_by_effect.get(_Fate.COMES_BACK, [])
    return GivenUpKind(
        kind=kind,
        namespace=namespace,
        gone_again=len(deleted),
        gone_again_names=tuple(deleted[:_MOST_NAMES]),
        as_before=len(reverted),
        as_before_names=tuple(reverted[:_MOST_NAMES]),
        comes_back=len(recreated),
        comes_back_names=tuple(recreated[:_MOST_NAMES]),
    )
