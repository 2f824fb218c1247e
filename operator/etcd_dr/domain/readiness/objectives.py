"""Objectives of recovery: how much may be lost (RPO), how long it may take (RTO), and how both stand.

- What would be lost is what was written since the newest proven snapshot was *taken*. What would be lost just before
  the next one is proven announces a breach before it comes. It trusts the next run; while runs fail, or none is
  planned, a share of the objective warns as well.
- Where changes are recorded, it is what was written since the end of their log in the store, if a proven snapshot
  carries it.
- How well the RPO was kept is worked out in domain/readiness/rpo_history.py, when a snapshot is due in
  domain/snapshots/schedule.py.
- A recovery takes as long as the newest drill that passed and measured the whole way, and longer where the database has
  grown since. A drill of a scratch copy fetches nothing: then the fetching is estimated by typical rates
  (domain/recovery/estimates.py). Without any drill all of it is, and an estimate meets no objective.
- That is the time of one member on the drill's machine, from the store to a serving etcd: people and nodes come on top.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from functools import partial
from statistics import median

from etcd_dr.domain.changes.recording import KnownChanges
from etcd_dr.domain.readiness.rpo_history import Past, RpoHistory, point_of, rpo_history
from etcd_dr.domain.retention.policy import RetentionPolicy
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.judgement import SEE_THE_OTHER_TOOL
from etcd_dr.domain.snapshots.proof import RECOVERY_PHASES, DrillRecord
from etcd_dr.domain.snapshots.restore_rates import Rates
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import COMPARE_CLOCKS, ahead_words, exceeding_duration, for_count, long_duration, time_since
from etcd_dr.hints import ShellCommand, hint

AT_RISK_SHARE = 0.8
"""From this share of an objective on it is at risk, where nothing better foretells a breach."""
RECORD_CHANGES = "changes: {enabled: true}"
"""What brings the loss down to seconds, as a line of a cluster's configuration."""

_RECENT = 5
_SNAPSHOT_NOW = hint("Take a snapshot now:", ShellCommand("etcd-dr snapshot save"))
_SNAPSHOT_IN_TIME = hint(
    "Take a snapshot before the RPO is exceeded:",
    ShellCommand("etcd-dr snapshot save"),
    "If this warning appears every day, set a more frequent schedule in schedule.cron.",
)
_SCHEDULE_DOES_NOT = hint("Then find out why scheduled snapshots are not being taken:", ShellCommand("etcd-dr health"))
_LOG_DOES_NOT = hint(_SNAPSHOT_NOW, "Then find out why changes are not being recorded:", ShellCommand("etcd-dr health"))
_RECORD_OFTEN = "Set changes.interval to a value shorter than objectives.rpo."
_DRILL_NOW = hint("Run a drill to measure how long each phase takes:", ShellCommand("etcd-dr drill run"))
_PHASES_WITHOUT_FETCHING = frozenset(RECOVERY_PHASES) - {"fetching"}


class ObjectiveStatus(StrEnum):
    """`at-risk`: it will be broken if nothing is done. `unset`: there is no objective to be judged by."""

    UNSET = "unset"
    MET = "met"
    AT_RISK = "at-risk"
    BROKEN = "broken"
    UNKNOWN = "unknown"

    @property
    def exit_status(self) -> int:
        """What a Nagios plugin would end with: 0 met or unset, 1 at risk, 2 broken, 3 unknown."""
        return {"at-risk": 1, "broken": 2, "unknown": 3}.get(self.value, 0)


@dataclass(frozen=True, slots=True)
class Outlook:
    """What is known of the runs to come. `next_start_at`: the next run or retry; `longest_gap`: of the schedule, its
    jitter included; `failures`: failed runs in a row. `is_watched`: another tool takes them."""

    next_start_at: datetime | None = None
    longest_gap: timedelta | None = None
    failures: int = 0
    is_watched: bool = False

    def step(self, taking_one: str) -> str:
        """Return what to do where a snapshot is wanted."""
        return SEE_THE_OTHER_TOOL if self.is_watched else taking_one


@dataclass(frozen=True, slots=True)
class RpoStatus:
    """How much would be lost. `age` is that of the newest proven snapshot; `projected` what it will be just before the
    next one is proven; `breaks_at` when the objective breaks unless one comes before; `schedule_takes` the most that
    the schedule lets be lost when all goes well. `covered_until`: the end of the log of changes, where it reaches
    further than the snapshot; then all of these are about it. None: there is no such log."""

    status: ObjectiveStatus
    reason: str
    next_step: str = ""
    objective: timedelta | None = None
    snapshot_id: str | None = None
    taken_at: datetime | None = None
    age: timedelta | None = None
    projected: timedelta | None = None
    breaks_at: datetime | None = None
    schedule_takes: timedelta | None = None
    covered_until: datetime | None = None

    @property
    def schedule_is_too_slow(self) -> bool:
        """Whether the schedule breaks the objective even when every run succeeds."""
        return self.objective is not None and self.schedule_takes is not None and self.schedule_takes > self.objective


def judge_rpo(
    catalogue: Catalogue,
    objective: timedelta | None,
    *,
    now: datetime,
    outlook: Outlook | None = None,
    watching_since: datetime | None = None,
    changes: KnownChanges | None = None,
) -> RpoStatus:
    """Return how much would be lost now, and whether that is within the objective.

    `watching_since`: since when snapshots were due; None: there was no first one yet. A store without a proven snapshot
    breaks the objective only when as much time has passed since then, so that an installation raises no alarm.
    """
    ahead = outlook or Outlook()
    newest = catalogue.newest_proven
    takes = _snapshot_takes(catalogue)
    schedule_takes = ahead.longest_gap + takes if ahead.longest_gap is not None else None
    if changes is not None and changes.terms.is_enabled:
        schedule_takes = changes.terms.interval  # where nothing is recorded all the same, `changes.stopped` says it
    judged = partial(RpoStatus, objective=objective, schedule_takes=schedule_takes)
    if newest is None:
        watched = time_since(watching_since, now=now) if watching_since is not None else None
        is_new = objective is None or watched is None or watched <= objective
        status = ObjectiveStatus.AT_RISK if is_new else ObjectiveStatus.BROKEN
        return judged(
            ObjectiveStatus.UNSET if objective is None else status,
            "there is no verified snapshot, so all data would be lost",
            ahead.step(hint(_SNAPSHOT_NOW, _SCHEDULE_DOES_NOT if schedule_takes is not None and not is_new else "")),
        )
    judged = partial(judged, snapshot_id=str(newest.id), taken_at=newest.taken_at)
    age = time_since(newest.taken_at, now=now)
    if age is None:
        status = ObjectiveStatus.UNSET if objective is None else ObjectiveStatus.UNKNOWN
        words = ahead_words(newest.taken_at, now=now)
        return judged(
            status,
            f"cannot determine the potential data loss, because the newest verified snapshot is dated {words}",
            COMPARE_CLOCKS,
        )
    ready_at = max(ahead.next_start_at, now) + takes if ahead.next_start_at is not None else None
    until = newest.taken_at
    log = None
    if changes is not None and not changes.is_ahead and changes.covered_until and changes.covered_until > until:
        log = changes
        until = changes.times[-1].until
        age = changes.age or timedelta(0)
        judged = partial(judged, covered_until=until, schedule_takes=schedule_takes if log.terms.is_enabled else None)
    projected = ready_at - until if ready_at is not None else None
    if changes is not None and (log.goes_on if log is not None else changes.begins_behind(newest)):
        projected = max(age, changes.terms.interval)
    if log is not None and log.goes_on and objective is not None:
        status, reason = _recorded_status(log, age, objective)
    else:
        status, reason = _rpo_status(age, projected, objective, failures=ahead.failures)
    is_in_danger = status in (ObjectiveStatus.AT_RISK, ObjectiveStatus.BROKEN)
    next_step = _step(status, ahead, log) if is_in_danger else ""
    breaks_at = until + objective if objective is not None else None
    return judged(status, reason, next_step, age=age, projected=projected, breaks_at=breaks_at)


def _step(status: ObjectiveStatus, ahead: Outlook, log: KnownChanges | None) -> str:
    """Return what to do about an objective that is not met. `log`: that of changes, where it reaches
    further than the newest snapshot."""
    is_broken = status is ObjectiveStatus.BROKEN
    if log is not None:
        return _RECORD_OFTEN if log.goes_on and not is_broken else _LOG_DOES_NOT
    if not is_broken and not ahead.failures:
        return ahead.step(_SNAPSHOT_IN_TIME)
    return ahead.step(hint(_SNAPSHOT_NOW, _SCHEDULE_DOES_NOT if ahead.longest_gap is not None else ""))


def _recorded_status(changes: KnownChanges, age: timedelta, objective: timedelta) -> tuple[ObjectiveStatus, str]:
    text = _loss_words(age, objective)
    interval = changes.terms.interval
    if interval > objective:
        every = exceeding_duration(interval, objective)
        return ObjectiveStatus.AT_RISK, f"{text}, and changes are uploaded to the store only every {every}"
    if age <= objective:
        return ObjectiveStatus.MET, text
    if age <= objective + changes.idle_for:
        return (
            ObjectiveStatus.MET,
            (
                f"{text}, but the cluster may just be idle; the change log of an idle cluster is updated only once a "
                "minute"
            ),
        )
    return ObjectiveStatus.BROKEN, text


def _snapshot_takes(catalogue: Catalogue) -> timedelta:
    """Return how long a snapshot takes from its first byte until it is proven: the median of the newest ones."""
    telling = [s.summary for s in catalogue.snapshots if s.summary.source_kind != "import"][-_RECENT:]
    seconds = [max((m.finished_at - m.taken_at).total_seconds(), 0.0) for m in telling]
    return timedelta(seconds=median(seconds)) if seconds else timedelta(0)


def _loss_words(age: timedelta, objective: timedelta) -> str:
    return f"{exceeding_duration(age, objective)} of writes would be lost (RPO: {long_duration(objective)})"


def _rpo_status(
    age: timedelta, projected: timedelta | None, objective: timedelta | None, *, failures: int
) -> tuple[ObjectiveStatus, str]:
    if objective is None:
        return ObjectiveStatus.UNSET, f"{long_duration(age)} of writes would be lost"
    text = _loss_words(age, objective)
    if age > objective:
        return ObjectiveStatus.BROKEN, text
    if projected is not None and projected > objective:
        then = exceeding_duration(projected, objective)
        return ObjectiveStatus.AT_RISK, f"{text}, rising to {then} before the next snapshot is verified"
    if age >= AT_RISK_SHARE * objective and (projected is None or failures):
        why = (
            f"the last {for_count(failures, 'scheduled run', f'{failures} scheduled runs')} failed"
            if failures
            else "no snapshot is scheduled"
        )
        return ObjectiveStatus.AT_RISK, f"{text}, and {why}"
    return ObjectiveStatus.MET, text


class RtoBasis(StrEnum):
    """Where the expected RTO comes from: a whole drill, one whose fetching is estimated, or typical rates alone."""

    DRILL = "drill"
    DRILL_WITHOUT_FETCHING = "drill-without-fetching"
    ESTIMATE = "estimate"


@dataclass(frozen=True, slots=True)
class RtoStatus:
    """How long a recovery would take. `measured` is the drill's own figure, `expected` that of today's database."""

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
    """How much larger the newest database is than the drilled one, in bytes or in records; at least 1."""


def judge_rto(catalogue: Catalogue, objective: timedelta | None) -> RtoStatus:
    """Return how long a recovery of the newest proven snapshot would take, and whether that is within the objective."""
    newest = catalogue.newest_proven
    if newest is None:
        return RtoStatus(
            ObjectiveStatus.UNSET if objective is None else ObjectiveStatus.BROKEN,
            "there is no verified snapshot to restore",
            hint("Take a snapshot and check that it passes verification:", ShellCommand("etcd-dr snapshot save")),
            objective=objective,
        )
    drilled = _telling_drill(catalogue)
    if drilled is None:
        return _estimated(newest, objective)
    snapshot, record, at = drilled
    basis = RtoBasis.DRILL
    measured = record.rto_seconds
    if measured is None:
        basis = RtoBasis.DRILL_WITHOUT_FETCHING
        measured = _fetching_seconds(snapshot) + sum(record.phases[name] for name in RECOVERY_PHASES[1:])
    then = snapshot.manifest.database
    today = newest.manifest.database
    pairs = ((today.size_bytes, then.size_bytes), (today.all_records, then.all_records))
    growth = max([1.0, *(now / before for now, before in pairs if before > 0)])
    expected = timedelta(seconds=round(measured * growth, 3))
    has_failed = any(proof.at > at and not proof.passed for _, proof in catalogue.drills)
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
    text = f"a restore would take about {long_duration(expected)}"
    if growth > 1.05:
        text += f", adjusted for {growth - 1:.0%} database growth since the drill"
    if basis is RtoBasis.DRILL_WITHOUT_FETCHING:
        text += ", including an estimated download time"
    if objective is None:
        return ObjectiveStatus.UNSET, text
    text += f" (RTO: {long_duration(objective)})"
    if expected > objective:
        return ObjectiveStatus.BROKEN, text
    if has_failed:
        return ObjectiveStatus.AT_RISK, f"{text}, but a more recent drill failed"
    return (ObjectiveStatus.AT_RISK if expected >= AT_RISK_SHARE * objective else ObjectiveStatus.MET), text


def _estimated(newest: Snapshot, objective: timedelta | None) -> RtoStatus:
    database = newest.manifest.database
    rates = Rates()
    building = rates.build_seconds(plain_bytes=database.size_bytes)
    seconds = _fetching_seconds(newest) + building + rates.serve_seconds(keys=database.live_keys)
    expected = timedelta(seconds=round(seconds, 3))
    return RtoStatus(
        ObjectiveStatus.UNSET if objective is None else ObjectiveStatus.UNKNOWN,
        "no drill has measured the restore time; at typical rates, a restore would take about "
        f"{long_duration(expected)}",
        _DRILL_NOW,
        objective=objective,
        expected=expected,
        basis=RtoBasis.ESTIMATE,
    )


def _telling_drill(catalogue: Catalogue) -> tuple[Snapshot, DrillRecord, datetime] | None:
    """Return the newest drill that passed and measured the whole way, else one that had nothing to fetch."""
    without_fetching = None
    for snapshot, proof in catalogue.drills:
        record = proof.drill
        if not proof.passed or record is None:
            continue
        if record.rto_seconds is not None:
            return snapshot, record, proof.at
        if without_fetching is None and record.phases.keys() >= _PHASES_WITHOUT_FETCHING:
            without_fetching = snapshot, record, proof.at
    return without_fetching


def _fetching_seconds(snapshot: Snapshot) -> float:
    manifest = snapshot.manifest
    return Rates().fetch_seconds(stored_bytes=manifest.stored_size_bytes, plain_bytes=manifest.database.size_bytes)


@dataclass(frozen=True, slots=True)
class Objectives:
    """What a recovery may cost. None: no such objective. `rpo_share` of `window` the RPO is meant to be kept."""

    rpo: timedelta | None = None
    rto: timedelta | None = None
    rpo_share: float = 0.99
    window: timedelta = timedelta(days=30)


@dataclass(frozen=True, slots=True)
class ObjectivesReport:
    """How both objectives of a cluster stand at a moment. `history` None: no RPO, or nothing to derive it from."""

    cluster: str
    at: datetime
    rpo: RpoStatus
    rto: RtoStatus
    history: RpoHistory | None = None

    @property
    def status(self) -> ObjectiveStatus:
        """The worse of the two: broken, at risk, unknown, met; `unset` where there is no objective."""
        order = ("broken", "at-risk", "unknown", "met", "unset")
        return min(self.rpo.status, self.rto.status, key=order.index)


def judge_objectives(
    catalogue: Catalogue,
    objectives: Objectives,
    *,
    now: datetime,
    outlook: Outlook | None = None,
    policy: RetentionPolicy | None = None,
    watching_since: datetime | None = None,
    complete_since: datetime | None = None,
    changes: KnownChanges | None = None,
) -> ObjectivesReport:
    """Return how the objectives stand.

    `outlook` is about the runs to come, `policy` says what retention may have removed (None: nothing), `complete_since`
    that nothing younger was, `watching_since` since when snapshots were due, `changes` what is known of their log.
    Without objectives the figures are there all the same, with the status `unset`.
    """
    history = None
    if objectives.rpo is not None:
        usable = [s for s in catalogue.snapshots if s.is_proven and point_of(s).finished_at <= now]
        past = Past(
            [point_of(s) for s in usable],
            kept_at=[s.taken_at for s in usable],
            lines_since=complete_since,
            changes=changes,
            policy=policy or RetentionPolicy(),
            watching_since=watching_since,
        )
        since = now - objectives.window
        share = objectives.rpo_share
        history = rpo_history(past, objective=objectives.rpo, share_wanted=share, since=since, until=now, now=now)
    rpo = judge_rpo(catalogue, objectives.rpo, now=now, outlook=outlook, watching_since=watching_since, changes=changes)
    return ObjectivesReport(catalogue.cluster, now, rpo, judge_rto(catalogue, objectives.rto), history)
