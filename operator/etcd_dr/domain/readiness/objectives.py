"""Evaluates the recovery point objective (RPO) and the recovery time objective (RTO).

Potential data loss is the age of the data in the newest verified snapshot (`Snapshot.current_at`). If a change log
continues from a verified snapshot, the loss is measured from the end of that log instead. The RPO is at risk if it is
likely to be exceeded before the next snapshot is verified. If snapshots are failing or are not scheduled, it is also at
risk once the loss reaches `AT_RISK_SHARE` times the RPO.

The expected recovery time is the duration of the newest successful drill, adjusted for database growth. If the drill
used a local copy of the snapshot, the download time is estimated from typical transfer rates. If no drill has run, the
total is an estimate, and the RTO is never reported as met. The recovery time covers restoring and starting one member
on the machine that ran the drill. It excludes human response time and steps performed on the nodes.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum
from functools import partial
from statistics import median

from etcd_dr.domain.changes.recording import ChangeLogStatus
from etcd_dr.domain.clock_skew import CHECK_CLOCKS_HINT, describe_future_time, time_since
from etcd_dr.domain.readiness.rpo_history import RpoEvidence, RpoHistory, compute_rpo_history, snapshot_timing
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.signatures import START_SIGNING_HINT, UncheckedSigning
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.data_age import explain_unknown_time
from etcd_dr.domain.snapshots.evaluation import EXTERNAL_TOOL_HINT, LAGGING_MEMBER_HINT, evaluate_access
from etcd_dr.domain.snapshots.restore_rates import RestoreRates
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import RECOVERY_PHASES, DrillRecord
from etcd_dr.domain.text import format_duration, singular_or_plural
from etcd_dr.hints import ShellCommand, hint

AT_RISK_SHARE = 0.8
"""If no better forecast is available, an objective is at risk once this fraction of its limit is reached."""
RECORD_CHANGES = "change_log: {enabled: true}"

_DURATION_SAMPLE_COUNT = 5
_SNAPSHOT_NOW = hint("Take a snapshot now:", ShellCommand("etcd-dr snapshot save"))
_SNAPSHOT_IN_TIME = hint(
    "Take a snapshot before the RPO is exceeded:",
    ShellCommand("etcd-dr snapshot save"),
    "If this warning appears every day, set a more frequent schedule in schedule.cron.",
)
_CHECK_SCHEDULE_HINT = "To find out why scheduled snapshots are not being taken, see `etcd-dr docs runbooks/snapshots`."
_CHECK_RECORDING_HINT = hint(
    _SNAPSHOT_NOW, "To find out why changes are not being recorded, see `etcd-dr docs runbooks/changes`."
)
_DATE_FILES_HINT = "Include the exact time in the name of each backup, for example etcd-2026-08-20T03:00:00Z.db."
_SHORTEN_INTERVAL_HINT = "Set change_log.interval to a value shorter than objectives.rpo."
_DRILL_NOW = hint("Run a drill to measure how long each phase takes:", ShellCommand("etcd-dr drill run"))
_PHASES_WITHOUT_FETCHING = frozenset(RECOVERY_PHASES) - {"fetching"}


class ObjectiveStatus(StrEnum):
    """The status of an RPO or RTO. `AT_RISK` means that the objective will be breached unless action is taken."""

    UNSET = "unset"
    MET = "met"
    AT_RISK = "at-risk"
    BROKEN = "broken"
    UNKNOWN = "unknown"

    @property
    def exit_status(self) -> int:
        """The Nagios-style exit status."""
        return {"at-risk": 1, "broken": 2, "unknown": 3}.get(self.value, 0)


@dataclass(frozen=True, slots=True)
class ScheduleForecast:
    """The state of the snapshot schedule, used to forecast RPO breaches.

    `next_start_at` is the time of the next run or retry. `longest_gap` is the longest interval between runs, including
    jitter. `failures` counts consecutive failed runs. `is_external` is true if another tool takes the snapshots.
    """

    next_start_at: datetime | None = None
    longest_gap: timedelta | None = None
    failures: int = 0
    is_external: bool = False

    def snapshot_hint(self, default_hint: str) -> str:
        return EXTERNAL_TOOL_HINT if self.is_external else default_hint


@dataclass(frozen=True, slots=True)
class RpoStatus:
    """The current potential data loss, compared with the RPO.

    Attributes:
    - `age`: The age of the data in the newest verified snapshot, or None if it is unknown.
    - `min_age`: The age of the snapshot itself, if the age of its data is unknown.
    - `is_dated_by_file`: Whether the age is unknown only because the backup has nothing but the date of its file.
    - `projected`: The expected age just before the next snapshot is verified.
    - `breaks_at`: When the RPO will be breached if no new snapshot is taken.
    - `max_scheduled_loss`: The worst-case loss if every scheduled run succeeds.
    - `covered_until`: The end of the change log, if it extends past the snapshot. When this is set, the fields above
      refer to the change log.
    """

    status: ObjectiveStatus
    reason: str
    next_step: str = ""
    objective: timedelta | None = None
    snapshot_id: str | None = None
    taken_at: datetime | None = None
    age: timedelta | None = None
    projected: timedelta | None = None
    breaks_at: datetime | None = None
    max_scheduled_loss: timedelta | None = None
    covered_until: datetime | None = None
    min_age: timedelta | None = None
    is_dated_by_file: bool = False

    @property
    def is_broken_by_unknown_age(self) -> bool:
        return self.min_age is not None and self.status is ObjectiveStatus.BROKEN

    @property
    def schedule_is_too_slow(self) -> bool:
        return (
            self.objective is not None
            and self.max_scheduled_loss is not None
            and self.max_scheduled_loss > self.objective
        )


def evaluate_rpo(
    catalog: Catalog,
    objective: timedelta | None,
    *,
    now: datetime,
    outlook: ScheduleForecast | None = None,
    monitored_since: datetime | None = None,
    changes: ChangeLogStatus | None = None,
) -> RpoStatus:
    """Evaluate the current potential data loss against the RPO.

    `monitored_since` is the time when the first snapshot was due, if known. If the store has no verified snapshot, the
    RPO is not considered breached until `objective` has elapsed since that time. This grace period prevents a new
    installation from triggering an alert.
    """
    schedule = outlook or ScheduleForecast()
    newest = catalog.newest_verified
    if newest is not None and newest.signature.signing is UncheckedSigning.STOPPED:
        return _evaluate_signed_rpo(catalog, objective, now=now)
    duration = _typical_snapshot_duration(catalog)
    max_scheduled_loss = schedule.longest_gap + duration if schedule.longest_gap is not None else None
    if changes is not None and changes.settings.is_enabled:
        max_scheduled_loss = changes.settings.interval  # the `changes.stopped` finding reports a stalled recording
    build_status = partial(RpoStatus, objective=objective, max_scheduled_loss=max_scheduled_loss)
    if newest is None:
        monitored_for = time_since(monitored_since, now=now) if monitored_since is not None else None
        is_new = objective is None or monitored_for is None or monitored_for <= objective
        status = ObjectiveStatus.AT_RISK if is_new else ObjectiveStatus.BROKEN
        return build_status(
            ObjectiveStatus.UNSET if objective is None else status,
            "there is no verified snapshot, so all data would be lost",
            schedule.snapshot_hint(
                hint(_SNAPSHOT_NOW, _CHECK_SCHEDULE_HINT if max_scheduled_loss is not None and not is_new else "")
            ),
        )
    build_status = partial(build_status, snapshot_id=str(newest.id), taken_at=newest.taken_at)
    age = time_since(newest.current_at or newest.taken_at, now=now)
    if age is None:
        status = ObjectiveStatus.UNSET if objective is None else ObjectiveStatus.UNKNOWN
        clock_skew = describe_future_time(newest.taken_at, now=now)
        return build_status(
            status,
            f"cannot determine the potential data loss, because the newest verified snapshot is dated {clock_skew}",
            CHECK_CLOCKS_HINT,
        )

    ready_at = max(schedule.next_start_at, now) + duration if schedule.next_start_at is not None else None
    until = newest.current_at
    log = None
    if changes is not None and (logged_until := _find_later_log_end(changes, newest)) is not None:
        log = changes
        until = logged_until
        age = max(changes.observed_at - until, timedelta(0))
        build_status = partial(
            build_status,
            covered_until=until,
            max_scheduled_loss=max_scheduled_loss if log.settings.is_enabled else None,
        )
    if until is None:
        status, reason, next_step = _describe_unknown_loss(newest, age, ready_at, objective, schedule)
        return build_status(status, reason, next_step, min_age=age, is_dated_by_file=not newest.summary.may_lag)
    projected = ready_at - until if ready_at is not None else None
    if changes is not None and (log.is_active if log is not None else changes.is_starting_from(newest)):
        projected = max(age, changes.settings.interval)
    if log is not None and log.is_active and objective is not None:
        status, reason = _change_log_rpo_status(log, age, objective)
    else:
        status, reason = _rpo_status(age, projected, objective, failures=schedule.failures)
    needs_action = status in (ObjectiveStatus.AT_RISK, ObjectiveStatus.BROKEN)
    next_step = _rpo_hint(status, schedule, log) if needs_action else ""
    if needs_action and newest.summary.may_lag and not (log is not None and log.is_active):
        next_step = LAGGING_MEMBER_HINT
    breaks_at = until + objective if objective is not None else None
    return build_status(status, reason, next_step, age=age, projected=projected, breaks_at=breaks_at)


def _evaluate_signed_rpo(catalog: Catalog, objective: timedelta | None, *, now: datetime) -> RpoStatus:
    """Evaluate only the signed snapshots. Without a signing key, neither the schedule nor the change log adds any data."""
    signed = (snapshot for snapshot in catalog.snapshots if snapshot.signature.signing is not UncheckedSigning.STOPPED)
    rpo = evaluate_rpo(replace(catalog, snapshots=tuple(signed)), objective, now=now)
    reason = f"{rpo.reason}. The newer backups are unsigned, so they do not count"
    return replace(rpo, reason=reason, next_step=rpo.next_step and START_SIGNING_HINT)


def _find_later_log_end(changes: ChangeLogStatus, newest: Snapshot) -> datetime | None:
    """Return the time at which the change log was last known to be current, if that is better than the snapshot's."""
    until = changes.current_at
    if until is None or changes.is_ahead:
        return None
    if newest.current_at is None and newest.summary.may_lag:  # A restore uses whichever has the higher revision.
        return (
            until if newest.summary.revision <= changes.windows[-1].last_revision or until > newest.taken_at else None
        )
    return until if until > (newest.current_at or newest.taken_at) else None


def _describe_unknown_loss(
    newest: Snapshot,
    min_age: timedelta,
    ready_at: datetime | None,
    objective: timedelta | None,
    schedule: ScheduleForecast,
) -> tuple[ObjectiveStatus, str, str]:
    """The time of the copy can show that the RPO is at risk or missed, but not that it is met."""
    cause = f"the age of the newest verified snapshot is unknown {explain_unknown_time(newest)}"
    next_step = LAGGING_MEMBER_HINT if newest.summary.may_lag else _DATE_FILES_HINT
    if objective is None:
        return ObjectiveStatus.UNSET, f"cannot determine the potential data loss: {cause}", ""
    min_projected = ready_at - newest.taken_at if ready_at is not None else None
    status, reason = _rpo_status(min_age, min_projected, objective, failures=schedule.failures)
    if status is ObjectiveStatus.MET:
        return ObjectiveStatus.UNKNOWN, f"cannot determine the potential data loss: {cause}", next_step
    if not newest.summary.may_lag:
        next_step = _rpo_hint(status, schedule, None)
    return status, f"at least {reason}", next_step


def _rpo_hint(status: ObjectiveStatus, schedule: ScheduleForecast, log: ChangeLogStatus | None) -> str:
    """Return advice for the user when the RPO is at risk or breached.

    Pass `log` only if the change log extends past the newest snapshot.
    """
    is_broken = status is ObjectiveStatus.BROKEN
    if log is not None:
        return _SHORTEN_INTERVAL_HINT if log.is_active and not is_broken else _CHECK_RECORDING_HINT
    if not is_broken and not schedule.failures:
        return schedule.snapshot_hint(_SNAPSHOT_IN_TIME)
    return schedule.snapshot_hint(hint(_SNAPSHOT_NOW, _CHECK_SCHEDULE_HINT if schedule.longest_gap is not None else ""))


def _change_log_rpo_status(
    changes: ChangeLogStatus, age: timedelta, objective: timedelta
) -> tuple[ObjectiveStatus, str]:
    text = _describe_loss(age, objective)
    interval = changes.settings.interval
    if interval > objective:
        interval_text = format_duration(interval)
        return ObjectiveStatus.AT_RISK, f"{text}, and changes are uploaded to the store only every {interval_text}"
    if age <= objective:
        return ObjectiveStatus.MET, text
    if age <= objective + changes.idle_allowance:
        return (
            ObjectiveStatus.MET,
            (
                f"{text}, but the cluster may just be idle; the change log of an idle cluster is updated only once a "
                "minute"
            ),
        )
    return ObjectiveStatus.BROKEN, text


def _typical_snapshot_duration(catalog: Catalog) -> timedelta:
    recent = [snapshot.summary for snapshot in catalog.snapshots if snapshot.summary.source_kind != "import"][
        -_DURATION_SAMPLE_COUNT:
    ]
    seconds = [max((summary.finished_at - summary.taken_at).total_seconds(), 0.0) for summary in recent]
    return timedelta(seconds=median(seconds)) if seconds else timedelta(0)


def _describe_loss(age: timedelta, objective: timedelta) -> str:
    return f"{format_duration(age)} of writes would be lost (RPO: {format_duration(objective)})"


def _rpo_status(
    age: timedelta, projected: timedelta | None, objective: timedelta | None, *, failures: int
) -> tuple[ObjectiveStatus, str]:
    if objective is None:
        return ObjectiveStatus.UNSET, f"{format_duration(age)} of writes would be lost"
    text = _describe_loss(age, objective)
    if age > objective:
        return ObjectiveStatus.BROKEN, text
    if projected is not None and projected > objective:
        projected_text = format_duration(projected)
        return ObjectiveStatus.AT_RISK, f"{text}, rising to {projected_text} before the next snapshot is verified"
    if age >= AT_RISK_SHARE * objective and (projected is None or failures):
        cause = (
            f"the last {singular_or_plural(failures, 'scheduled run', f'{failures} scheduled runs')} failed"
            if failures
            else "no snapshot is scheduled"
        )
        return ObjectiveStatus.AT_RISK, f"{text}, and {cause}"
    return ObjectiveStatus.MET, text


class RtoBasis(StrEnum):
    """The basis for the recovery time estimate.

    The estimate comes from a full drill, a drill that skipped the download, or typical throughput rates.
    """

    DRILL = "drill"
    DRILL_WITHOUT_FETCHING = "drill-without-fetching"
    ESTIMATE = "estimate"


@dataclass(frozen=True, slots=True)
class RtoStatus:
    """The recovery time, compared with the RTO.

    `measured` is the duration of the drill, and `expected` is that duration scaled to the current database size.
    """

    status: ObjectiveStatus
    reason: str
    next_step: str = ""
    objective: timedelta | None = None
    expected: timedelta | None = None
    measured: timedelta | None = None
    basis: RtoBasis | None = None
    drilled_at: datetime | None = None
    snapshot_id: str | None = None
    growth: float = 1.0
    """The factor by which the database has grown since the drill, in bytes or in records. It is at least 1."""


def evaluate_rto(catalog: Catalog, objective: timedelta | None) -> RtoStatus:
    newest = catalog.newest_verified
    if newest is None:
        return RtoStatus(
            ObjectiveStatus.UNSET if objective is None else ObjectiveStatus.BROKEN,
            "there is no verified snapshot to restore",
            hint("Take a snapshot and check that it passes verification:", ShellCommand("etcd-dr snapshot save")),
            objective=objective,
        )
    if (problem := evaluate_access(newest)) is not None:
        return RtoStatus(
            ObjectiveStatus.UNSET if objective is None else ObjectiveStatus.UNKNOWN,
            problem.summary,
            problem.next_step,
            objective=objective,
        )
    drilled = _reference_drill(catalog)
    if drilled is None:
        return _estimate_rto(newest, objective)
    snapshot, record, at = drilled
    basis = RtoBasis.DRILL
    measured = record.rto_seconds
    if measured is None:
        basis = RtoBasis.DRILL_WITHOUT_FETCHING
        measured = _estimate_download_seconds(snapshot) + sum(record.phases[name] for name in RECOVERY_PHASES[1:])
    drilled_database = snapshot.manifest.database
    current_database = newest.manifest.database
    pairs = (
        (current_database.size_bytes, drilled_database.size_bytes),
        (current_database.all_records, drilled_database.all_records),
    )
    growth = max([1.0, *(now / before for now, before in pairs if before > 0)])
    expected = timedelta(seconds=round(measured * growth, 3))
    has_failed = any(verification.at > at and not verification.passed for _, verification in catalog.drills)
    status, reason = _rto_status(expected, objective, basis=basis, growth=growth, has_failed=has_failed)
    return RtoStatus(
        status,
        reason,
        _DRILL_NOW if status in (ObjectiveStatus.AT_RISK, ObjectiveStatus.BROKEN) else "",
        objective=objective,
        expected=expected,
        measured=timedelta(seconds=round(measured, 3)),
        basis=basis,
        drilled_at=at,
        snapshot_id=str(snapshot.id),
        growth=round(growth, 3),
    )


def _rto_status(
    expected: timedelta, objective: timedelta | None, *, basis: RtoBasis, growth: float, has_failed: bool
) -> tuple[ObjectiveStatus, str]:
    text = f"restoring etcd would take about {format_duration(expected)}"
    if growth > 1.05:
        text += f", adjusted for {growth - 1:.0%} database growth since the drill"
    if basis is RtoBasis.DRILL_WITHOUT_FETCHING:
        text += ", including an estimated download time"
    if objective is None:
        return ObjectiveStatus.UNSET, text
    text += f" (RTO: {format_duration(objective)})"
    if expected > objective:
        return ObjectiveStatus.BROKEN, text
    if has_failed:
        return ObjectiveStatus.AT_RISK, f"{text}, but a more recent drill failed"
    return (ObjectiveStatus.AT_RISK if expected >= AT_RISK_SHARE * objective else ObjectiveStatus.MET), text


def _estimate_rto(newest: Snapshot, objective: timedelta | None) -> RtoStatus:
    database = newest.manifest.database
    rates = RestoreRates()
    build_seconds = rates.build_seconds(plain_bytes=database.size_bytes)
    seconds = _estimate_download_seconds(newest) + build_seconds + rates.serve_seconds(keys=database.live_keys)
    expected = timedelta(seconds=round(seconds, 3))
    return RtoStatus(
        ObjectiveStatus.UNSET if objective is None else ObjectiveStatus.UNKNOWN,
        "no drill has measured the restore time; at typical rates, restoring etcd would take about "
        f"{format_duration(expected)}",
        _DRILL_NOW,
        objective=objective,
        expected=expected,
        basis=RtoBasis.ESTIMATE,
    )


def _reference_drill(catalog: Catalog) -> tuple[Snapshot, DrillRecord, datetime] | None:
    without_fetching = None
    for snapshot, verification in catalog.drills:
        record = verification.drill
        if not verification.passed or record is None:
            continue
        if record.rto_seconds is not None:
            return snapshot, record, verification.at
        if without_fetching is None and record.phases.keys() >= _PHASES_WITHOUT_FETCHING:
            without_fetching = snapshot, record, verification.at
    return without_fetching


def _estimate_download_seconds(snapshot: Snapshot) -> float:
    manifest = snapshot.manifest
    return RestoreRates().fetch_seconds(
        stored_bytes=manifest.stored_size_bytes, plain_bytes=manifest.database.size_bytes
    )


@dataclass(frozen=True, slots=True)
class Objectives:
    """The configured RPO and RTO. Unset objectives are None.

    `rpo_share` is the target RPO compliance ratio, measured over `window`.
    """

    rpo: timedelta | None = None
    rto: timedelta | None = None
    rpo_share: float = 0.99
    window: timedelta = timedelta(days=30)


@dataclass(frozen=True, slots=True)
class ObjectivesReport:
    """The RPO and RTO status of a cluster. `history` is None if no RPO is set or there is no historical data."""

    cluster: str
    at: datetime
    rpo: RpoStatus
    rto: RtoStatus
    history: RpoHistory | None = None

    @property
    def status(self) -> ObjectiveStatus:
        order = ("broken", "at-risk", "unknown", "met", "unset")
        return min(self.rpo.status, self.rto.status, key=order.index)

    @property
    def actionable_status(self) -> ObjectiveStatus:
        """The status that determines the exit status.

        Backup files without an exact time leave the RPO unknown for good, which is no fault while they arrive on time.
        """
        is_on_time = self.rpo.is_dated_by_file and self.rpo.status is ObjectiveStatus.UNKNOWN
        return self.rto.status if is_on_time else self.status


def evaluate_objectives(
    catalog: Catalog,
    objectives: Objectives,
    *,
    now: datetime,
    outlook: ScheduleForecast | None = None,
    policy: RetentionPolicy | None = None,
    monitored_since: datetime | None = None,
    complete_since: datetime | None = None,
    changes: ChangeLogStatus | None = None,
    with_history: bool = True,
) -> ObjectivesReport:
    """Evaluate the RPO, the RTO and past RPO compliance.

    `policy` is the retention policy, or None if retention deletes no snapshots. If `complete_since` is given, the
    catalog must still contain every snapshot taken after that time. The history is slow to compute for a large catalog.
    """
    history = None
    if with_history and objectives.rpo is not None:
        usable = [
            snapshot
            for snapshot in catalog.snapshots
            if snapshot.is_verified and snapshot_timing(snapshot).finished_at <= now
        ]
        evidence = RpoEvidence(
            [snapshot_timing(snapshot) for snapshot in usable],
            retained_times=[snapshot.taken_at for snapshot in usable],
            deletions_recorded_since=complete_since,
            changes=changes,
            policy=policy or RetentionPolicy(),
            monitored_since=monitored_since,
        )
        since = now - objectives.window
        share = objectives.rpo_share
        history = compute_rpo_history(
            evidence, objective=objectives.rpo, target_share=share, since=since, until=now, now=now
        )
    rpo = evaluate_rpo(
        catalog, objectives.rpo, now=now, outlook=outlook, monitored_since=monitored_since, changes=changes
    )
    return ObjectivesReport(catalog.cluster, now, rpo, evaluate_rto(catalog, objectives.rto), history)
