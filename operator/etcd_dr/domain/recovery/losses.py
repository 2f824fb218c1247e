"""Calculate and describe the data that each recovery method loses."""

from __future__ import annotations

from datetime import datetime, timedelta

from pydantic import BaseModel, ConfigDict

from etcd_dr.domain.clock_skew import ahead_words, is_ahead
from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, Setback
from etcd_dr.domain.recovery.estimates import duration_text
from etcd_dr.domain.recovery.later_writes import LaterWrites
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, for_count, moment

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
