"""Displays the result of `keys restore` or `keys undo`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from etcd_dr.cli.output import Page, hint_block, long_table
from etcd_dr.documents.key_restore import KeyOutcome
from etcd_dr.domain.keys.plan import KeyAction
from etcd_dr.domain.keys.value_text import format_line
from etcd_dr.domain.text import format_count
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.keys.restore import KeyRestoreReport, PlannedKeyRestore
from etcd_dr.workflows.keys.verify import MismatchCause

_MISMATCH_DETAILS = {
    MismatchCause.CHANGED_AFTER_WRITE: "written, but then changed or deleted by another client",
    MismatchCause.CHANGED_AFTER_PLAN: "needed no write, but was then changed or deleted by another client",
    MismatchCause.APPEARED: "not deleted, because another client created it after the plan was made",
    MismatchCause.WRITE_MISSING: "etcd confirmed the write but does not return it; check the cluster's health",
    MismatchCause.UNKNOWN: "written, but now missing; the cause is unknown because the history was compacted",
}


class KeyProblem(NamedTuple):
    outcome: KeyOutcome
    detail: str


def find_problems(restore: PlannedKeyRestore, report: KeyRestoreReport) -> dict[bytes, KeyProblem]:
    """Return the keys that did not reach the requested state. Each of them causes exit status 1."""
    problems = {}
    if restore.undoes is not None:
        for entry in restore.plan.entries(KeyAction.KEPT_CHANGED):
            problems[entry.key] = KeyProblem(KeyOutcome.CONFLICT, "changed after the restore")
    for conflict in report.result.conflicts:
        change = f"wrote it at revision {conflict.actual_revision}" if conflict.actual_revision else "deleted it"
        problems[conflict.key] = KeyProblem(KeyOutcome.CONFLICT, f"another client {change} after the plan was made")
    for oversized in report.result.oversized:
        problems[oversized.key] = KeyProblem(KeyOutcome.TOO_LARGE, f"needs a {oversized.request_bytes}-byte request")
    if report.verification is not None:
        for mismatch in report.verification.mismatches:
            problems[mismatch.key] = KeyProblem(KeyOutcome.MISMATCH, _MISMATCH_DETAILS[mismatch.cause])
    return problems


def result_page(
    restore: PlannedKeyRestore,
    report: KeyRestoreReport,
    problems: Mapping[bytes, KeyProblem],
    *,
    repeat_command: ShellCommand,
) -> Page:
    yield ""
    if problems:
        yield long_table(
            ("PROBLEM", "KEY", "DETAIL"),
            lambda: ((problem.outcome, format_line(key), problem.detail) for key, problem in problems.items()),
        )
        yield ""
    counts = restore.plan.counts
    if restore.plan.write_count:
        yield from _summary(report, problems)
    elif counts[KeyAction.UNCHANGED] == counts.total():
        yield "Nothing to undo." if restore.undoes else "Nothing to restore. All keys already match the source."
    else:
        yield "Nothing was changed. The keys listed above were kept or skipped."

    if report.error is not None:
        return
    if oversized := report.result.oversized:
        request_bytes = max(key.request_bytes for key in oversized)
        advice = f"To write the large keys, set etcd's --max-request-bytes to at least {request_bytes}, then run:"
        yield hint_block(hint(advice, repeat_command), label="")
    if len(problems) > len(oversized):
        flag = "" if restore.plan.mode.overwrite else " --overwrite"
        advice = "Changes by other clients were kept. To preview resetting these keys, run:"
        yield hint_block(hint(advice, ShellCommand(f"{repeat_command.text}{flag} --dry-run")), label="")


def _summary(report: KeyRestoreReport, problems: Mapping[bytes, KeyProblem]) -> Page:
    result = report.result
    parts = [
        f"{result.counts[KeyAction.CREATE]} created",
        f"{result.counts[KeyAction.OVERWRITE]} overwritten",
        f"{result.counts[KeyAction.DELETE]} deleted",
    ]
    failures = {
        "in conflict": sum(problem.outcome is KeyOutcome.CONFLICT for problem in problems.values()),
        "too large": len(result.oversized),
        "possibly written": len(result.unconfirmed),
        "not written": result.remaining_count,
    }
    parts += [f"{count} {label}" for label, count in failures.items() if count]
    if problems or report.error:
        yield f"Incomplete: {', '.join(parts)}.", "bad"
    else:
        yield f"Done: {', '.join(parts)}.", "good"
    if verification := report.verification:
        mismatches = f", {len(verification.mismatches)} different" if verification.mismatches else ""
        matches = format_count(verification.matching_count, "key")
        yield f"Read back at revision {verification.revision}: {matches} as planned{mismatches}."
