"""Evaluates the age and status of a cluster's snapshots and drills.

`health`, `doctor`, `readiness`, the break-glass kit and notifications all use these results, so each threshold is
applied in only one place.

The severity is intended for the on-call engineer. An old snapshot is only informational if there is no schedule, as is
a first snapshot or drill that is not due yet. External backups are assumed to have a schedule, so an old one is a
warning.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Self

from etcd_dr.domain.clock_skew import COMPARE_CLOCKS, ahead_words, is_ahead, likely_wrong, time_since
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.snapshots.catalogue import Catalogue
from etcd_dr.domain.snapshots.proof import Proof
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import hours, moment
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.hints import ShellCommand, hint, hint_commands

CATCH_UP = timedelta(minutes=15)
"""The time allowed for the first snapshot after a pause. It matches the delay in charts/etcd-dr/files/alerts.yaml."""
_AGE_WITHOUT_SCHEDULE = timedelta(days=1)
_ASSUMED_EXTERNAL_INTERVAL = timedelta(days=1)
_DRILL_AGE_WITHOUT_SETTINGS = timedelta(days=90)
_SAVE = ShellCommand("etcd-dr snapshot save")
_TAKE_ONE = hint("Check the existing snapshots, then take a new one:", ShellCommand("etcd-dr snapshot list"), _SAVE)
_REHEARSE = hint("Run a drill on a machine that has the private key:", ShellCommand("etcd-dr drill run"))
_SIGN = hint(
    "Set trust.signing_key wherever snapshots are taken. If the existing snapshots are yours, sign them on a "
    "machine that has the signing key:",
    ShellCommand("etcd-dr snapshot sign --all"),
)
SEE_THE_OTHER_TOOL = hint(
    "Check the log of the backup tool, and inspect its latest backups:", ShellCommand("etcd-dr watch")
)


@dataclass(frozen=True, slots=True)
class Judgement:
    """The result of one check of a cluster's backups.

    `limit` is the threshold that `age` was compared with. `code` is set if all callers report the result under the same
    code. `snapshot_ids` lists the affected snapshots, newest first.
    """

    severity: Severity
    summary: str
    next_step: str = ""
    code: str = ""
    snapshot_ids: tuple[str, ...] = ()
    age: timedelta | None = None
    limit: timedelta | None = None

    @property
    def is_well(self) -> bool:
        return self.severity is Severity.OK

    def where_watched(self, *, is_watched: bool) -> Self:
        """Replace a hint to take a snapshot with a hint to check the backup tool, if backups are external."""
        suggests_save = _SAVE.text in hint_commands(self.next_step)
        return replace(self, next_step=SEE_THE_OTHER_TOOL) if is_watched and suggests_save else self


def judge_newest(newest: Snapshot, verified: Snapshot) -> Judgement:
    """Check whether a recovery can use the newest snapshot, or must fall back to the older `verified` snapshot."""
    if newest.is_proven:
        return Judgement(Severity.OK, f"the newest snapshot ({newest.id}) is verified")
    fallback = f"A recovery would fall back to a snapshot taken {hours(newest.taken_at - verified.taken_at)} earlier"
    if newest.is_damaged:
        summary = f"the newest snapshot is damaged ({newest.damage}). {fallback}"
        next_step = hint(
            "Take a new snapshot, then inspect the damaged one:",
            _SAVE,
            ShellCommand(f"etcd-dr snapshot show {newest.id}"),
        )
        return Judgement(Severity.CRITICAL, summary, next_step=next_step)
    return Judgement(
        Severity.INFO,
        f"the newest snapshot is not verified. {fallback}",
        next_step=hint("Verify the snapshot:", ShellCommand(f"etcd-dr snapshot verify {newest.id}")),
    )


def judge_clock(catalogue: Catalogue, *, now: datetime) -> Judgement | None:
    """Report a newest verified snapshot that is dated in the future. Return None if there is no such problem.

    The result is only informational if the store's timestamp can be used instead.
    """
    newest = catalogue.newest_proven
    if newest is None or not is_ahead(newest.summary.taken_at, now=now):
        return None
    recorded_at = newest.summary.taken_at
    taken_at = newest.taken_at
    description = f"snapshot {newest.id} is dated {ahead_words(recorded_at, now=now)}"
    if is_ahead(taken_at, now=now):
        likely_cause = likely_wrong(recorded_at, others=catalogue.snapshots[0].taken_at, now=now)
        return Judgement(
            Severity.WARNING,
            f"{description}, so the potential data loss cannot be determined ({likely_cause})",
            next_step=hint(COMPARE_CLOCKS, "Then take a new snapshot:", _SAVE),
            code="snapshot.clock",
        )
    return Judgement(
        Severity.INFO,
        f"{description}, but the store received it at {moment(taken_at)}. The clock of the machine that took "
        "the snapshot was wrong",
        next_step=hint(
            "etcd-dr uses the store's timestamp instead. Check the clock on that machine, then take a new snapshot:",
            ShellCommand("timedatectl"),
            _SAVE,
        ),
        code="snapshot.clock",
    )


def is_catching_up(resumed_at: datetime, *, now: datetime, interval: timedelta | None, failures: int) -> bool:
    """Return whether to suppress age alerts because the first snapshot after a pause is still expected.

    `interval` is None if there is no schedule. `failures` is the number of consecutive failed runs.
    """
    return interval is not None and not failures and now - resumed_at < CATCH_UP


def _external_age_limit(thresholds: Thresholds) -> timedelta:
    """Return the age at which an external backup with an unknown schedule becomes a warning."""
    return _ASSUMED_EXTERNAL_INTERVAL * thresholds.snapshot_stale_warning_intervals


def judge_age(
    taken_at: datetime,
    *,
    now: datetime,
    interval: timedelta | None,
    thresholds: Thresholds,
    is_external: bool = False,
    noun: str = "verified snapshot",
) -> Judgement:
    """Evaluate the age of the newest verified snapshot.

    `interval` is the longest time between two runs, or None if no schedule is known. `is_external` means that another
    tool takes the snapshots. `noun` is the term for the snapshot in the summary.
    """
    age = time_since(taken_at, now=now)
    if age is None:
        summary = f"cannot determine the age of the newest {noun}: it is dated {ahead_words(taken_at, now=now)}"
        return Judgement(Severity.WARNING, summary, next_step=COMPARE_CLOCKS)
    limit = _AGE_WITHOUT_SCHEDULE
    severity = Severity.INFO
    expectation = "no schedule is configured"
    if interval:
        limit = interval * thresholds.snapshot_stale_warning_intervals
        expectation = f"expected every {hours(interval)}"
        is_critical = age >= interval * thresholds.snapshot_stale_critical_intervals
        severity = Severity.CRITICAL if is_critical else Severity.WARNING
    elif is_external:
        limit = _external_age_limit(thresholds)
        severity = Severity.WARNING
        expectation = f"the default limit of {hours(limit)} applies because the backup schedule is unknown"
    summary = f"the newest {noun} is {hours(age)} old"
    if age < limit:
        return Judgement(Severity.OK, summary, age=age, limit=limit)
    return Judgement(severity, f"{summary} ({expectation})", next_step=_TAKE_ONE, age=age, limit=limit)


def judge_nothing_proven(
    catalogue: Catalogue,
    *,
    now: datetime,
    interval: timedelta | None,
    thresholds: Thresholds,
    watching_since: datetime | None = None,
    is_external: bool = False,
) -> Judgement:
    """Evaluate a catalog without a verified, trusted snapshot. Snapshots have been expected since `watching_since`."""
    snapshots = catalogue.snapshots
    unsigned = len(catalogue.unsigned)
    damaged = sum(snapshot.is_damaged for snapshot in snapshots)
    severity = Severity.INFO
    age = None
    limit = None
    summary = "the store contains no snapshot yet"
    next_step = _TAKE_ONE
    if catalogue.hidden:
        summary = "no snapshots are visible"
        next_step = hint("Restore the hidden snapshots:", ShellCommand("etcd-dr snapshot undelete"))
    if len(snapshots) == 1:
        summary = "the only snapshot is damaged" if damaged else "the only snapshot is not verified"
    elif snapshots:
        number = len(snapshots)
        summary = (
            f"all {number} snapshots are damaged"
            if damaged == number
            else f"none of the {number} snapshots is verified"
        )
    elif unsigned:
        problem = (
            "the only snapshot has no trusted signature"
            if unsigned == 1
            else f"none of the {unsigned} snapshots has a trusted signature"
        )
        severity = Severity.WARNING
        next_step = _SIGN
        summary = f"{problem}, so no snapshot can be selected automatically for a restore"
    if interval:
        limit = interval * thresholds.snapshot_stale_critical_intervals
        age = time_since(watching_since, now=now) if watching_since is not None else None
        if age is None:
            severity = Severity.WARNING
        elif age > limit:
            severity = Severity.CRITICAL
    elif is_external and watching_since is not None and now - watching_since >= _external_age_limit(thresholds):
        severity = Severity.WARNING
    return Judgement(severity, summary, next_step=next_step, age=age, limit=limit)


def judge_failed_drill(snapshot: Snapshot, verification: Proof) -> Judgement:
    """Return the critical result for a snapshot that failed its drill."""
    return Judgement(
        Severity.CRITICAL,
        f"the last drill failed to restore snapshot {snapshot.id}: {verification.detail}",
        hint(
            "Review the drill results, then take a new snapshot and run a drill on it:",
            ShellCommand("etcd-dr drill list"),
            _SAVE,
            ShellCommand("etcd-dr drill run"),
        ),
        code="drill.failed",
    )


def judge_drills(
    catalogue: Catalogue, *, now: datetime, max_age: timedelta | None, watching_since: datetime | None = None
) -> Judgement:
    """Check that a drill or a real recovery succeeded within `max_age`, which defaults to 90 days."""
    if catalogue.failed_drill is not None:
        return judge_failed_drill(*catalogue.failed_drill)
    succeeded_at = catalogue.last_good_drill_at
    recovered_at = catalogue.recovered_at
    limit = max_age or _DRILL_AGE_WITHOUT_SETTINGS
    last = "the last successful drill was"
    if recovered_at is not None and (succeeded_at is None or recovered_at > succeeded_at):
        last = "the last successful recovery from a snapshot was"
        succeeded_at = recovered_at
    if succeeded_at is None:
        monitored_for = time_since(watching_since, now=now) if watching_since is not None else None
        severity = Severity.INFO if monitored_for is not None and monitored_for <= limit else Severity.WARNING
        summary = "restores are untested: no drill has passed yet"
        return Judgement(severity, summary, _REHEARSE, code="drill.never", limit=limit)
    age = time_since(succeeded_at, now=now)
    if age is not None and age <= limit:
        return Judgement(Severity.OK, f"{last} {hours(age)} ago", age=age, limit=limit)
    summary = f"cannot determine when a drill last passed: the result is dated {ahead_words(succeeded_at, now=now)}"
    if age is not None:
        summary = f"{last} {hours(age)} ago (a drill is expected every {hours(limit)})"
    return Judgement(Severity.WARNING, summary, _REHEARSE, code="drill.stale", age=age, limit=limit)
