"""Findings about a change log that lags, has stopped, has a gap or does not match a snapshot."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from etcd_dr.domain.changes.recording import KnownChanges, _is_the_store
from etcd_dr.domain.clock_skew import COMPARE_CLOCKS, ahead_words
from etcd_dr.domain.findings import EvidenceValue, Finding, Severity
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import long_duration, moment, size
from etcd_dr.domain.timestamps import time_document
from etcd_dr.hints import ShellCommand, hint

_NEARLY_FULL = 0.8
_RECENT = timedelta(days=1)
_RUNBOOK = "etcd-dr docs runbooks/changes"
_SEE = f"To find the cause, see `{_RUNBOOK}`."


def judge_changes(status: KnownChanges, *, proven_at: datetime | None) -> Iterator[Finding]:
    """Yield the findings about the change log.

    `newest_verified_at` is when the newest verified snapshot was taken. Recording cannot start without such a snapshot.
    """
    if status.unread is not None:
        summary = f"cannot list the change log, so its coverage is unknown: {status.unread.message}"
        yield Finding(
            "changes.behind",
            Severity.WARNING,
            summary,
            status.unread.next_step or _SEE,
            evidence={"error_code": status.unread.code},
        )
    elif proven_at is not None:
        yield from _standstill(status, proven_at)
    yield from _gap(status)
    if status.compared is not None and status.is_agreed is False:
        yield _disagreement(status.compared)
    yield from _waiting(status)


def _standstill(status: KnownChanges, newest_verified_at: datetime) -> Iterator[Finding]:
    age = status.age
    until = status.covered_until
    failure = status.failure
    limit = status.terms.behind_after
    end_note = f"change log ends at {moment(until)} ({long_duration(age or timedelta(0))} ago)" if until else ""
    is_old = age is not None and age > limit
    evidence: dict[str, EvidenceValue] = {
        "covered_until": time_document(until) if until is not None else None,
        "age_seconds": round(age.total_seconds()) if age is not None else None,
        "interval_seconds": status.terms.interval.total_seconds(),
    }
    code = "changes.behind"
    severity = Severity.WARNING
    summary = ""
    next_step = _SEE
    if failure is not None:
        summary = "changes are buffered on disk because they cannot be written to the store"
        if not _is_the_store(failure):
            code = "changes.stopped"
            summary = "changes are not being recorded"
        summary += f": {failure.message}"
        if end_note:
            summary += f". The {end_note}"
        next_step = failure.next_step or _SEE
        evidence["error_code"] = failure.code
    elif until is not None and status.is_ahead:
        summary = (
            f"cannot determine the coverage of the change log: it ends at {ahead_words(until, now=status.seen_at)}"
        )
        next_step = COMPARE_CLOCKS
    elif not status.terms.is_enabled:
        if until is not None and is_old:
            code = "changes.stopped"
            severity = Severity.INFO
            summary = f"continuous recording is disabled. The {end_note}"
            next_step = "If this was not intended, set `changes: {enabled: true}` in etcd-dr.yaml."
    elif until is None:
        if status.seen_at - newest_verified_at > limit:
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


def _gap(status: KnownChanges) -> Iterator[Finding]:
    """Yield a warning for an ongoing gap, or an informational finding for a gap that ended recently."""
    gap = status.recording.gap if status.recording is not None else None
    is_ongoing = gap is not None and gap.until is None
    last = status.gaps[-1] if status.gaps else None
    if gap is not None and is_ongoing:
        start = gap.since
        end = status.seen_at
        severity = Severity.WARNING
        length = long_duration(max(end - start, timedelta(0)))
        summary = f"point-in-time recovery is not available after {moment(start)} ({length} ago): {gap.reason}"
        next_step = hint(
            "Point-in-time recovery resumes from the next snapshot, which the operator takes automatically. If no "
            "snapshot appears, take one manually:",
            ShellCommand("etcd-dr snapshot save"),
        )
    elif last is not None and status.seen_at - last[1] < _RECENT:
        start, end = last
        severity = Severity.INFO
        reason = (
            f": {gap.reason}" if gap is not None and gap.until is not None and abs(gap.until - end) < _RECENT else ""
        )
        summary = (
            f"the change log has a gap from {moment(start)} to {moment(end)} ({long_duration(end - start)}){reason}"
        )
        next_step = hint(
            "Recording has resumed from a new snapshot. Within the gap, you can restore only from snapshots. List "
            "the snapshots:",
            ShellCommand("etcd-dr snapshot list"),
        )
    else:
        return
    evidence: dict[str, EvidenceValue] = {
        "since": time_document(start),
        "until": None if is_ongoing else time_document(end),
        "seconds": round((end - start).total_seconds()),
    }
    yield Finding("changes.gap", severity, summary, next_step, evidence=evidence)


def _disagreement(snapshot: Snapshot) -> Finding:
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


def _waiting(status: KnownChanges) -> Iterator[Finding]:
    waiting = status.recording.waiting_bytes if status.recording is not None else 0
    limit = status.terms.max_waiting_bytes
    if waiting >= _NEARLY_FULL * limit:
        yield Finding(
            "changes.waiting",
            Severity.WARNING,
            f"{size(waiting)} of changes are buffered on disk (limit: {size(limit)}). If the buffer fills up, the "
            "changes are discarded and recording restarts from a new snapshot",
            hint(
                "To buffer more changes, increase changes.max_waiting_bytes. Check why the store is unavailable:",
                ShellCommand("etcd-dr snapshot list"),
            ),
            evidence={"waiting_bytes": waiting, "max_waiting_bytes": limit},
        )
