"""Findings about a change log that lags, has stopped, has a gap or does not match a snapshot."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from etcd_dr.domain.changes.recording import ChangeLogStatus, is_store_failure
from etcd_dr.domain.clock_skew import CHECK_CLOCKS_HINT, describe_future_time
from etcd_dr.domain.findings import EvidenceValue, Finding, Severity
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import format_duration, format_size, format_timestamp
from etcd_dr.domain.timestamps import format_rfc3339
from etcd_dr.hints import ShellCommand, hint

_BUFFER_WARNING_RATIO = 0.8
_RECENT_GAP_AGE = timedelta(days=1)
_RUNBOOK = "etcd-dr docs runbooks/changes"
_RUNBOOK_HINT = f"To find the cause, see `{_RUNBOOK}`."


def evaluate_change_log(status: ChangeLogStatus, *, newest_verified_at: datetime | None) -> Iterator[Finding]:
    """Yield a finding for each problem with the change log.

    If there is no verified snapshot yet, recording progress is not checked, because recording cannot start without such
    a snapshot.
    """
    if status.listing_failure is not None:
        summary = f"cannot read the change log, so its coverage is unknown: {status.listing_failure.message}"
        yield Finding(
            "changes.behind",
            Severity.WARNING,
            summary,
            status.listing_failure.next_step or _RUNBOOK_HINT,
            evidence={"error_code": status.listing_failure.code},
        )
    elif newest_verified_at is not None:
        yield from _check_progress(status, newest_verified_at)
    yield from _check_gaps(status)
    if status.compared is not None and status.matches_snapshot is False:
        yield _mismatch_finding(status.compared)
    yield from _check_buffer(status)


def _check_progress(status: ChangeLogStatus, newest_verified_at: datetime) -> Iterator[Finding]:
    age = status.age
    until = status.covered_until
    failure = status.failure
    limit = status.settings.max_lag
    end_note = (
        f"change log ends at {format_timestamp(until)} ({format_duration(age or timedelta(0))} ago)" if until else ""
    )
    is_old = age is not None and age > limit
    evidence: dict[str, EvidenceValue] = {
        "covered_until": format_rfc3339(until) if until is not None else None,
        "age_seconds": round(age.total_seconds()) if age is not None else None,
        "interval_seconds": status.settings.interval.total_seconds(),
    }
    code = "changes.behind"
    severity = Severity.WARNING
    summary = ""
    next_step = _RUNBOOK_HINT
    if failure is not None:
        summary = "changes are buffered on disk because they cannot be written to the store"
        if not is_store_failure(failure):
            code = "changes.stopped"
            summary = "changes are not being recorded"
        summary += f": {failure.message}"
        if end_note:
            summary += f". The {end_note}"
        next_step = failure.next_step or _RUNBOOK_HINT
        evidence["error_code"] = failure.code
    elif until is not None and status.is_ahead:
        summary = (
            "cannot determine the coverage of the change log: it ends at "
            f"{describe_future_time(until, now=status.observed_at)}"
        )
        next_step = CHECK_CLOCKS_HINT
    elif not status.settings.is_enabled:
        if until is not None and is_old:
            code = "changes.stopped"
            severity = Severity.INFO
            summary = f"continuous recording is disabled. The {end_note}"
            next_step = "If this was not intended, set `change_log: {enabled: true}` in etcd-dr.yaml."
    elif until is None:
        if status.observed_at - newest_verified_at > limit:
            code = "changes.stopped"
            summary = (
                "continuous recording is enabled, but the change log or its base snapshot is missing from the store"
            )
            next_step = (
                "Check that the operator is running, and check its log for errors about the change log. See "
                f"`{_RUNBOOK}`."
            )
    elif is_old:
        summary = f"the {end_note}. Later changes have not been stored yet"
    if summary:
        yield Finding(code, severity, summary, next_step, evidence=evidence)


def _check_gaps(status: ChangeLogStatus) -> Iterator[Finding]:
    gap = status.recording.gap if status.recording is not None else None
    is_ongoing = gap is not None and gap.until is None
    last = status.gaps[-1] if status.gaps else None
    if gap is not None and is_ongoing:
        start = gap.since
        end = status.observed_at
        severity = Severity.WARNING
        length = format_duration(max(end - start, timedelta(0)))
        summary = (
            f"point-in-time recovery is not available after {format_timestamp(start)} ({length} ago): {gap.reason}"
        )
        next_step = hint(
            "Point-in-time recovery resumes from the next snapshot, which the operator takes automatically. If no "
            "snapshot appears, take one manually:",
            ShellCommand("etcd-dr snapshot save"),
        )
    elif last is not None and status.observed_at - last[1] < _RECENT_GAP_AGE:
        start, end = last
        severity = Severity.INFO
        reason = (
            f": {gap.reason}"
            if gap is not None and gap.until is not None and abs(gap.until - end) < _RECENT_GAP_AGE
            else ""
        )
        summary = (
            f"the change log has a gap from {format_timestamp(start)} to {format_timestamp(end)} "
            f"({format_duration(end - start)}){reason}"
        )
        next_step = hint(
            "Recording has resumed from a new snapshot. Within the gap, you can restore only from snapshots. List "
            "the snapshots:",
            ShellCommand("etcd-dr snapshot list"),
        )
    else:
        return
    evidence: dict[str, EvidenceValue] = {
        "since": format_rfc3339(start),
        "until": None if is_ongoing else format_rfc3339(end),
        "seconds": round((end - start).total_seconds()),
    }
    yield Finding("changes.gap", severity, summary, next_step, evidence=evidence)


def _mismatch_finding(snapshot: Snapshot) -> Finding:
    compared = snapshot.summary.changes
    if compared is None:
        raise AssertionError("the snapshot must have been compared with the change log")
    return Finding(
        "changes.disagrees",
        Severity.WARNING,
        f"the change log after revision {compared.after} does not match snapshot "
        f"{snapshot.id}{f': {compared.detail}' if compared.detail else ''}",
        f"etcd-dr ignores the change log between revision {compared.after} and the snapshot. The snapshot's "
        f"verification results are still valid. For possible causes, see `{_RUNBOOK}`.",
        evidence={
            "snapshot_id": str(snapshot.id),
            "after_revision": compared.after,
            "revision": snapshot.summary.revision,
        },
    )


def _check_buffer(status: ChangeLogStatus) -> Iterator[Finding]:
    waiting = status.recording.waiting_bytes if status.recording is not None else 0
    limit = status.settings.max_waiting_bytes
    if waiting >= _BUFFER_WARNING_RATIO * limit:
        yield Finding(
            "changes.waiting",
            Severity.WARNING,
            f"{format_size(waiting)} of changes are buffered on disk (limit: {format_size(limit)}). If the buffer "
            "fills up, the "
            "changes are discarded and recording restarts from a new snapshot",
            hint(
                "To buffer more changes, increase change_log.max_waiting_bytes. Check why the store is unavailable:",
                ShellCommand("etcd-dr snapshot list"),
            ),
            evidence={"waiting_bytes": waiting, "max_waiting_bytes": limit},
        )
