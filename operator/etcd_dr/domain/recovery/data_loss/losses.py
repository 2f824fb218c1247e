"""Calculate and describe the data loss for each recovery method."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta

from etcd_dr.domain.clock_skew import describe_future_time, is_in_future
from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, RevisionRegression
from etcd_dr.domain.recovery.data_loss.later_writes import LaterWrites, describe_unusable_wal
from etcd_dr.domain.snapshots.data_age import explain_unknown_time
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_count, format_duration, format_timestamp, singular_or_plural

_MTIME_RESOLUTION = timedelta(seconds=1)
"""The resolution of file modification times. Both `stat` (%Y) and Talos (FileInfo.modified) report seconds."""


class RecoveryRecord(StoredRecord):
    """Base class for stored recovery records."""


class Loss(RecoveryRecord):
    """A recovery method's data loss.

    Numeric fields are upper bounds at planning time, or None if unknown. Lower bounds appear only in `text`, which is
    displayed after the label "data loss:".
    """

    seconds: float | None = None
    revisions: int | None = None
    keys: int | None = None
    text: str

    @property
    def label(self) -> str:
        return loss_label(self.text)


NO_LOSS = Loss(seconds=0.0, revisions=0, keys=0, text="nothing")
"""The `Loss` value for a recovery method that loses no data.

Its text must not change, because scripts match it in JSON output and stored records. Use `loss_label` to display it.
"""


def loss_label(text: str) -> str:
    return "none" if text == NO_LOSS.text else text


def describe_loss(loss: Loss) -> str:
    """Return the statement of a loss for the user. It includes the numbers that the loss's text does not mention."""
    numbers = [format_duration(loss.seconds)] if loss.seconds else []
    numbers += [format_count(loss.revisions, "revision")] if loss.revisions else []
    numbers += [format_count(loss.keys, "key")] if loss.keys else []
    missing = [number for number in numbers if number not in loss.text]
    return f"{loss.label} (total: {', '.join(missing)})" if missing else loss.label


def with_doubtful_keys(loss: Loss, members: Iterable[MemberAssessment]) -> Loss:
    """Add the keys of these members whose damage can be neither proven nor ruled out."""
    keys = [f"{format_count(m.doubtful_keys, 'key')} on {m.name}" for m in members if m.doubtful_keys]
    if not keys:
        return loss
    additional = "" if loss == NO_LOSS else f". Additional loss: {loss.text}"
    return Loss(text=f"unknown, because {' and '.join(keys)} may be damaged{additional}")


def explain_unknown_age(assessment: Assessment, snapshot: Snapshot, snapshots: Sequence[Snapshot]) -> str:
    """Return why the age of the snapshot's data is unknown, or an empty string if `current_at` is usable.

    The result is a clause that starts with "because". `snapshots` are the snapshots in the store, oldest first.
    """
    now = assessment.assessed_at
    if is_in_future(snapshot.taken_at, now=now):
        return f"because of clock skew (its timestamp is {describe_future_time(snapshot.taken_at, now=now)})"
    if snapshot.current_at is None:
        return explain_unknown_time(snapshot)
    if source := _find_newer_data_before(assessment, snapshot, snapshots, snapshot.current_at):
        timestamp = format_timestamp(snapshot.current_at)
        return f"because {source} already had a higher revision at the snapshot's timestamp ({timestamp})"
    return ""


def _find_newer_data_before(
    assessment: Assessment, snapshot: Snapshot, snapshots: Sequence[Snapshot], time: datetime
) -> str:
    """Return the name of a member or snapshot that was ahead of `snapshot` by that time, or an empty string."""
    revision = revision_of(snapshot)
    has_own_time = _is_dated_by_etcd_dr(snapshot)
    for member in assessment.members:
        if not member.has_cluster_data or (member.revision or 0) <= revision:
            continue
        reached_by = assessment.assessed_at
        # With quorum, a write can arrive between reading a member's file times and reading its revision. That is the
        # more likely explanation if etcd-dr took the snapshot.
        if not (assessment.has_quorum and has_own_time):
            reached_by = min(reached_by, _last_write_time(member) or last_possible_write_time(assessment) or reached_by)
        if reached_by <= time:
            return member.name
    if has_own_time:
        return ""  # A restore without a revision bump explains a lower revision.
    earlier = [other for other in snapshots if _is_dated_by_etcd_dr(other) and other.finished_at < time]
    return f"snapshot {earlier[-1].id}" if earlier and revision_of(earlier[-1]) > revision else ""


def _is_dated_by_etcd_dr(snapshot: Snapshot) -> bool:
    return not snapshot.summary.is_imported and snapshot.summary.external_file is None


def restore_loss(
    assessment: Assessment,
    snapshot: Snapshot,
    later: LaterWrites,
    *,
    write_rate: float | None,
    snapshots: Sequence[Snapshot] = (),
) -> Loss:
    """Return the data loss from restoring a snapshot. `write_rate` is in revisions per second."""
    in_wal = describe_unusable_wal(assessment, snapshot)
    reason = explain_unknown_age(assessment, snapshot, snapshots)
    if reason or snapshot.current_at is None:
        text = f"all writes after the snapshot, whose age is unknown {reason}"
        return Loss(revisions=later.revisions, text=text + later.message_suffix + in_wal)
    last_write = None if assessment.has_quorum else last_possible_write_time(assessment)
    seconds = max(0.0, ((last_write or assessment.assessed_at) - snapshot.current_at).total_seconds())
    if last_write is not None and seconds == 0 and not later.message_suffix:
        return NO_LOSS
    clock = " by the store's clock" if snapshot.clock_lead else ""
    period = f"all writes after {format_timestamp(snapshot.current_at)}{clock}"
    if snapshot.current_at < snapshot.taken_at:
        period += ", when the snapshot's data was last known to be current"
    if last_write is not None:
        period += f"; the last write was at {format_timestamp(last_write)}"
    text = f"up to {format_duration(seconds)} of writes ({period})"
    estimate = ""
    if write_rate:
        revisions = round(write_rate * seconds)
        unit = singular_or_plural(revisions, "revision", "revisions")
        estimate = f", an estimated {revisions:,} {unit} at the highest observed write rate"
    return Loss(seconds=seconds, revisions=later.revisions, text=text + (later.message_suffix or estimate) + in_wal)


def restore_loss_after_data_loss(
    assessment: Assessment, regression: RevisionRegression, *, at: datetime, unknown_age_reason: str = ""
) -> Loss:
    """Return the data loss from restoring a cluster that has lost data to its state at the time `at`.

    If `at` is a snapshot's `current_at`, pass the result of `explain_unknown_age` as `unknown_age_reason`.
    """
    so_far = f" (up to {format_count(regression.new_revisions, 'revision')} so far)" if regression.new_revisions else ""
    if unknown_age_reason:
        return Loss(
            text=f"all writes after the snapshot, including those made since the cluster lost its data{so_far}; the "
            f"snapshot's age is unknown {unknown_age_reason}"
        )
    seconds = max(0.0, (assessment.assessed_at - at).total_seconds())
    return Loss(
        seconds=seconds,
        text=f"up to {format_duration(seconds)} of writes (all writes after {format_timestamp(at)}), including those "
        f"made since the cluster lost its data{so_far}",
    )


def with_missing_data(loss: Loss, regression: RevisionRegression) -> Loss:
    return Loss(
        text=regression.loss_description
        if loss.revisions == 0
        else f"{regression.loss_description}. Additional loss: {loss.text}"
    )


def end_of_log_loss(
    assessment: Assessment, later: LaterWrites, *, at: datetime, segment_interval: timedelta | None
) -> Loss:
    """Return the data loss caused by restoring to the end of the change log.

    `at` is the log's end time. `segment_interval` is the longest interval between recent log segments. If changes were
    recorded until the cluster failed, this interval is an upper bound on the loss.
    """
    restored_note = f"all writes up to {format_timestamp(at)} are restored"
    last_write = last_possible_write_time(assessment)
    if last_write is not None and last_write <= at and not later.at_least and not later.unknown_reason:
        return Loss(seconds=0.0, revisions=0, text=f"none ({restored_note}, and there were no later writes)")
    if last_write is not None:
        seconds = max(0.0, (last_write - at).total_seconds())
        return Loss(
            seconds=seconds,
            revisions=later.revisions,
            text=f"the last {format_duration(seconds)} of writes before the failure "
            f"({restored_note}){later.message_suffix}",
        )

    limit_note = ""
    if segment_interval:
        limit_note = (
            f" (at most {format_duration(segment_interval)} of writes, if change log recording was running until the "
            "failure and the store is not a copy)"
        )
    return Loss(
        revisions=later.revisions,
        text=f"any writes between {format_timestamp(at)} and the failure{limit_note}{later.message_suffix}",
    )


def point_in_time_loss(assessment: Assessment, later: LaterWrites, *, at: datetime, revision: int) -> Loss:
    last_write = last_possible_write_time(assessment) or assessment.assessed_at
    seconds = max(0.0, (last_write - at).total_seconds())
    text = f"{format_duration(seconds)} of writes (all writes after {format_timestamp(at)}, revision {revision})"
    return Loss(seconds=seconds, revisions=later.revisions, text=text + later.message_suffix)


def last_possible_write_time(assessment: Assessment) -> datetime | None:
    """Return the latest time at which the cluster could have acknowledged a write, or None if it is unknown.

    Every acknowledged write is stored on a majority of the members. If enough members were inspected, at least one of
    them must have stored the last write. The result is then the newest modification time of their data, plus one second
    to allow for the timestamp resolution. This reasoning fails if the members have lost writes.
    """
    voters = assessment.voters
    revisions = [member.revision for member in voters if member.has_cluster_data]
    highest = assessment.highest_observed_revision or 0
    if assessment.regression is not None or all(revision is not None and revision < highest for revision in revisions):
        return None
    write_times = [time for m in voters if m.has_cluster_data and (time := _last_write_time(m)) is not None]
    if not voters or len(write_times) < len(voters) - quorum_size(len(voters)) + 1:
        return None
    return min(max(write_times), assessment.assessed_at)


def _last_write_time(member: MemberAssessment) -> datetime | None:
    """Return the latest time at which the member's data can have changed, or None if it is unknown."""
    return None if member.written_at is None else member.written_at + _clock_lag(member) + _MTIME_RESOLUTION


def _clock_lag(member: MemberAssessment) -> timedelta:
    """Return how far the node's clock is behind the local clock, or zero if no lag was measured.

    File times use the node's clock, so a slow clock would hide writes made after the restore point. A fast clock is not
    corrected, because it can only overstate the loss.
    """
    node = member.report
    if node is None or node.clock is None or node.clock.offset_seconds >= -node.clock.resolution_seconds:
        return timedelta(0)
    return timedelta(seconds=-node.clock.offset_seconds)
