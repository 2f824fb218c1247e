"""Evaluates the age and status of a cluster's snapshots and drills, and reports hidden snapshots.

All commands and notifications use these results, so each threshold is applied in only one place.

The severity indicates how urgent a result is for the on-call engineer. If snapshots are not scheduled, an old snapshot
is reported only as information. External backups are always assumed to be scheduled.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime, timedelta

from etcd_dr.domain.clock_skew import (
    CHECK_CLOCKS_HINT,
    describe_future_time,
    diagnose_clock_skew,
    is_in_future,
    time_since,
)
from etcd_dr.domain.findings import EvidenceValue, Finding, Severity
from etcd_dr.domain.snapshots.archived import ARCHIVED
from etcd_dr.domain.snapshots.catalog import Catalog
from etcd_dr.domain.snapshots.data_age import explain_unknown_time
from etcd_dr.domain.snapshots.hidden import HiddenCheckFailure, HiddenSnapshot, first_deletion_time
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.snapshots.verification import Verification
from etcd_dr.domain.text import format_count, format_duration, format_timestamp, singular_or_plural
from etcd_dr.domain.thresholds import Thresholds
from etcd_dr.hints import ShellCommand, hint, hint_commands

CATCH_UP_PERIOD = timedelta(minutes=15)
"""The time allowed for taking the first snapshot after the schedule resumes.

It matches the alert delay in charts/etcd-dr/files/alerts.yaml.
"""
_AGE_WITHOUT_SCHEDULE = timedelta(days=1)
_ASSUMED_EXTERNAL_INTERVAL = timedelta(days=1)
_DEFAULT_MAX_DRILL_AGE = timedelta(days=90)
_MAX_LISTED_IDS = 5
_SAVE = ShellCommand("etcd-dr snapshot save")
_SAVE_HINT = hint("Take a snapshot:", _SAVE)
LAGGING_MEMBER_HINT = hint(
    "Only a snapshot of a member that has quorum is known to have the latest writes. Check the members:",
    ShellCommand("etcd-dr status health"),
    "Then take a snapshot:",
    _SAVE,
)
_DRILL_HINT = hint("Run a drill on a machine that has the private key:", ShellCommand("etcd-dr drill run"))
_SIGN_HINT = hint(
    "Give the operator its signing key. See `etcd-dr docs sign-snapshots`. If the existing snapshots are yours, sign "
    "them with --identity FILE, or on a machine that has the signing key:",
    ShellCommand("etcd-dr snapshot sign --all"),
)
EXTERNAL_TOOL_HINT = hint(
    "Check the log of the backup tool, and inspect its latest backups:",
    ShellCommand("etcd-dr snapshot verify-external"),
)


def with_external_hint(finding: Finding, *, is_external: bool) -> Finding:
    """Replace the advice to save a snapshot if another tool takes the snapshots."""
    suggests_save = _SAVE.text in hint_commands(finding.next_step)
    return replace(finding, next_step=EXTERNAL_TOOL_HINT) if is_external and suggests_save else finding


def snapshot_evidence(ids: Sequence[str]) -> dict[str, EvidenceValue]:
    """Return the evidence of a finding that affects several snapshots. `ids` must be ordered newest first."""
    return {"snapshots": len(ids), "snapshot_ids": ", ".join(ids[:_MAX_LISTED_IDS])}


def evaluate_newest(newest: Snapshot, verified: Snapshot) -> Finding:
    if newest.is_verified:
        return Finding("snapshot.newest_verified", Severity.OK, f"the newest snapshot ({newest.id}) is verified")
    fallback = (
        f"A recovery would fall back to a snapshot taken {format_duration(newest.taken_at - verified.taken_at)} earlier"
    )
    if newest.is_damaged:
        summary = f"the newest snapshot is damaged ({newest.damage}). {fallback}"
        return Finding("snapshot.newest_damaged", Severity.CRITICAL, summary, _SAVE_HINT)
    return Finding(
        "snapshot.newest_unproven",
        Severity.INFO,
        f"the newest snapshot is not verified. {fallback}",
        hint(
            f"Verify the snapshot{' on a machine that has the private key' if newest.is_encrypted else ''}:",
            ShellCommand(f"etcd-dr snapshot verify {newest.id}"),
        ),
    )


def evaluate_access(snapshot: Snapshot | None) -> Finding | None:
    """Return a finding if the snapshot is known to be unreadable in every store that holds it."""
    if snapshot is None or (failure := snapshot.read_failure) is None:
        return None
    return Finding(
        ARCHIVED if snapshot.is_archived else "snapshot.inaccessible",
        Severity.CRITICAL,
        f"cannot read snapshot {snapshot.id}: {failure.message}",
        failure.next_step or hint("Take a new snapshot:", _SAVE),
    )


def evaluate_clock(catalog: Catalog, *, now: datetime) -> Finding | None:
    """Return a finding if the newest verified snapshot has a future timestamp."""
    newest = catalog.newest_verified
    if newest is None or not is_in_future(newest.summary.taken_at, now=now):
        return None
    recorded_at = newest.summary.taken_at
    taken_at = newest.taken_at
    description = f"snapshot {newest.id} is dated {describe_future_time(recorded_at, now=now)}"
    if is_in_future(taken_at, now=now):
        likely_cause = diagnose_clock_skew(recorded_at, oldest_other=catalog.snapshots[0].taken_at, now=now)
        return Finding(
            "snapshot.clock",
            Severity.WARNING,
            f"{description}, so the potential data loss cannot be determined ({likely_cause})",
            hint("Correct the clock that is wrong, then take a new snapshot:", _SAVE),
        )
    return Finding(
        "snapshot.clock",
        Severity.INFO,
        f"{description}, but the store received it at {format_timestamp(taken_at)}. The clock of the machine that took "
        "the snapshot was wrong",
        hint(
            "etcd-dr uses the store's timestamp instead. Check the clock on that machine, then take a new snapshot:",
            _SAVE,
        ),
    )


def is_catching_up(resumed_at: datetime, *, now: datetime, interval: timedelta | None, failures: int) -> bool:
    """Return whether the schedule has just resumed and its first snapshot may still be pending.

    Alerts about snapshot age are suppressed during this period.
    """
    return interval is not None and not failures and now - resumed_at < CATCH_UP_PERIOD


def _external_age_limit(thresholds: Thresholds) -> timedelta:
    return _ASSUMED_EXTERNAL_INTERVAL * thresholds.snapshot_stale_warning_intervals


def evaluate_age(
    snapshot: Snapshot,
    *,
    now: datetime,
    interval: timedelta | None,
    thresholds: Thresholds,
    is_external: bool = False,
    noun: str = "verified snapshot",
) -> Finding:
    """Evaluate the age of the data in the newest verified snapshot.

    `interval` is the longest gap between scheduled snapshots, or None if unknown. If the snapshot is dated in the future,
    the code is `snapshot.clock`. A file that has only the time of its copy is stale once that copy is too old.
    """
    time = snapshot.current_at or snapshot.taken_at
    age = time_since(time, now=now)
    if age is None:
        summary = f"cannot determine the age of the newest {noun}: it is dated {describe_future_time(time, now=now)}"
        return Finding("snapshot.clock", Severity.WARNING, summary, CHECK_CLOCKS_HINT)
    limit = _AGE_WITHOUT_SCHEDULE
    severity = Severity.INFO
    expectation = "no schedule is configured"
    if interval:
        limit = interval * thresholds.snapshot_stale_warning_intervals
        expectation = f"expected every {format_duration(interval)}"
        is_critical = age >= interval * thresholds.snapshot_stale_critical_intervals
        severity = Severity.CRITICAL if is_critical else Severity.WARNING
    elif is_external:
        limit = _external_age_limit(thresholds)
        severity = Severity.WARNING
        expectation = f"the default limit of {format_duration(limit)} applies because the backup schedule is unknown"
    if age < limit and snapshot.current_at is None and snapshot.summary.may_lag:
        summary = f"the age of the data in the newest {noun} is unknown, {explain_unknown_time(snapshot)}"
        return Finding("snapshot.stale", severity, summary, LAGGING_MEMBER_HINT)
    summary = describe_age(snapshot, age, noun=noun)
    if age < limit:
        return Finding("snapshot.stale", Severity.OK, summary)
    next_step = LAGGING_MEMBER_HINT if snapshot.summary.may_lag else _SAVE_HINT
    return Finding("snapshot.stale", severity, f"{summary} ({expectation})", next_step)


def describe_age(snapshot: Snapshot, age: timedelta, *, noun: str = "verified snapshot") -> str:
    """Return a statement of `age`, which is measured from `current_at` or, if that is unknown, from `taken_at`."""
    if snapshot.current_at is None:
        return f"the newest {noun} is at least {format_duration(age)} old"
    if snapshot.current_at < snapshot.taken_at:
        return f"the data in the newest {noun} was last known to be current {format_duration(age)} ago"
    return f"the newest {noun} is {format_duration(age)} old"


def evaluate_nothing_verified(
    catalog: Catalog,
    *,
    now: datetime,
    interval: timedelta | None,
    thresholds: Thresholds,
    watching_since: datetime | None = None,
    is_external: bool = False,
) -> Finding:
    snapshots = catalog.snapshots
    unsigned = len(catalog.unsigned)
    damaged = sum(snapshot.is_damaged for snapshot in snapshots)
    severity = Severity.INFO
    summary = "the store contains no snapshot yet"
    next_step = _SAVE_HINT
    if catalog.hidden:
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
        next_step = _SIGN_HINT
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
    return Finding("snapshot.never", severity, summary, next_step)


def evaluate_failed_drill(snapshot: Snapshot, verification: Verification) -> Finding:
    return Finding(
        "drill.failed",
        Severity.CRITICAL,
        f"the last drill failed to restore snapshot {snapshot.id}: {verification.detail}",
        hint("Take a new snapshot:", _SAVE, _DRILL_HINT),
    )


def evaluate_drills(
    catalog: Catalog, *, now: datetime, max_age: timedelta | None, watching_since: datetime | None = None
) -> Finding:
    if catalog.failed_drill is not None:
        failed, verification = catalog.failed_drill
        finding = evaluate_failed_drill(failed, verification)
        has_newer = catalog.newest_verified is not None and catalog.newest_verified.order > failed.order
        return replace(finding, next_step=_DRILL_HINT) if has_newer else finding
    succeeded_at = catalog.last_good_drill_at
    recovered_at = catalog.recovered_at
    limit = max_age or _DEFAULT_MAX_DRILL_AGE
    last = "the last successful drill was"
    if recovered_at is not None and (succeeded_at is None or recovered_at > succeeded_at):
        last = "the last successful recovery from a snapshot was"
        succeeded_at = recovered_at
    if succeeded_at is None:
        monitored_for = time_since(watching_since, now=now) if watching_since is not None else None
        severity = Severity.INFO if monitored_for is not None and monitored_for <= limit else Severity.WARNING
        summary = "restores are untested: no drill has passed yet"
        return Finding("drill.never", severity, summary, _DRILL_HINT)
    age = time_since(succeeded_at, now=now)
    if age is not None and age <= limit:
        return Finding("drill.stale", Severity.OK, f"{last} {format_duration(age)} ago")
    summary = (
        f"cannot determine when a drill last passed: the result is dated {describe_future_time(succeeded_at, now=now)}"
    )
    if age is not None:
        summary = f"{last} {format_duration(age)} ago (a drill is expected every {format_duration(limit)})"
    return Finding("drill.stale", Severity.WARNING, summary, _DRILL_HINT)


def evaluate_hidden(catalog: Catalog) -> Finding | None:
    """Return a finding if snapshots are hidden, or if that check failed."""
    if catalog.hidden_check_failure is not None and not (catalog.stores and catalog.hidden):
        return evaluate_check_failure(catalog.hidden_check_failure)
    if not catalog.hidden:
        return None
    newest = catalog.hidden[-1]
    usable = catalog.newest_verified
    is_newest_hidden = usable is None or newest.taken_at >= usable.taken_at
    summary = _summarize_hidden(catalog.hidden)
    if usable is not None and is_newest_hidden and usable.summary.id != newest.snapshot_id:
        summary += f". A recovery would use the older snapshot {usable.id}"
    noun = singular_or_plural(len(catalog.hidden), "the snapshot", "the snapshots")
    return Finding(
        "snapshot.hidden",
        Severity.CRITICAL if is_newest_hidden else Severity.WARNING,
        summary,
        hint(
            f"Another client or a lifecycle rule deleted {noun}, but the data is still in the bucket. To restore "
            f"{noun}, run:",
            *_undelete_commands(catalog),
        ),
        evidence=snapshot_evidence(tuple(snapshot.snapshot_id for snapshot in reversed(catalog.hidden))),
    )


def _undelete_commands(catalog: Catalog) -> list[ShellCommand]:
    names = [store.name for store in catalog.stores if store.catalog is not None and store.catalog.hidden]
    commands = [ShellCommand(f"etcd-dr snapshot undelete --store {shlex.quote(name)}") for name in names]
    return commands or [ShellCommand("etcd-dr snapshot undelete")]


def hidden_warnings(catalog: Catalog | None, *, is_critical: bool) -> tuple[str, ...]:
    finding = evaluate_hidden(catalog) if catalog is not None else None
    if finding is None or (finding.severity is Severity.CRITICAL) != is_critical:
        return ()
    return (hint(f"{finding.summary}.", finding.next_step),)


def _summarize_hidden(hidden: Sequence[HiddenSnapshot]) -> str:
    deleted_at = first_deletion_time(hidden)
    when = "an unknown time" if deleted_at is None else format_timestamp(deleted_at)
    newest_id = hidden[-1].snapshot_id
    if len(hidden) == 1:
        return f"snapshot {newest_id} is hidden (deleted at {when})"
    return f"{format_count(len(hidden), 'snapshot')} are hidden (first deleted at {when}, newest: {newest_id})"


def evaluate_check_failure(failure: HiddenCheckFailure) -> Finding:
    return Finding(
        "store.versions_unknown",
        Severity.WARNING if failure.is_versioned else Severity.INFO,
        f"cannot check for hidden snapshots: {failure.reason}",
        failure.next_step,
    )
