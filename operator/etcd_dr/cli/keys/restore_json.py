"""Builds the JSON or YAML output of `keys restore` and `keys undo`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterator, Mapping

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.keys.formatting import source_document
from etcd_dr.cli.keys.result_output import KeyProblem, find_problems
from etcd_dr.cli.output import LongDocument
from etcd_dr.documents.key_inspection import ListedDeletionDocument
from etcd_dr.documents.key_restore import (
    KeyOutcome,
    KeyPlanCountsDocument,
    KeyRestoreDocument,
    KeyResultCountsDocument,
    KeyTargetDocument,
    RestoredKeyDocument,
    SavedUndoDocument,
)
from etcd_dr.documents.key_values import KeyRangeDocument
from etcd_dr.domain.keys.history import RangeDeletion
from etcd_dr.domain.keys.plan import KeyAction
from etcd_dr.workflows.keys.plan import KeyRestorePlan
from etcd_dr.workflows.keys.restore import KeyRestoreReport, PlannedKeyRestore

_BATCH_SIZE = 1000
_BATCH_SIZE_WITH_VALUES = 8  # Each key can have two values of more than a megabyte.


def restore_document(
    invocation: Invocation,
    restore: PlannedKeyRestore,
    report: KeyRestoreReport | None,
    *,
    cluster: str,
    undo: SavedUndoDocument | None,
    show_values: bool,
) -> LongDocument:
    """Return the plan and its result. `report` is None for a dry run."""
    plan = restore.plan
    past = restore.past
    problems = find_problems(restore, report) if report else {}

    def deletion_document(deletion: RangeDeletion) -> ListedDeletionDocument:
        command = f"etcd-dr keys restore {past.key_range.format_args()} {deletion.query.format_args()}"
        return ListedDeletionDocument.of(deletion, restore_command=invocation.hints.complete_command(command))

    document = KeyRestoreDocument(
        range=KeyRangeDocument.of(past.key_range),
        source=source_document(past),
        deletion=deletion_document(past.deletion) if past.deletion else None,
        other_deletions=[deletion_document(deletion) for deletion in past.other_deletions],
        target=KeyTargetDocument(
            cluster=cluster,
            cluster_id=plan.cluster_id,
            revision=plan.revision,
            range=KeyRangeDocument.of(plan.destination),
        ),
        resumes=restore.resumes.id if restore.resumes else None,
        undoes=restore.undoes.id if restore.undoes else None,
        dry_run=report is None,
        plan=_plan_counts(plan),
        result=_result_counts(report, problems) if report else None,
        undo=undo,
    )
    written = report.result.written if report else {}
    keys = _key_documents(plan, written, problems, show_values=show_values)
    batch_size = _BATCH_SIZE_WITH_VALUES if show_values else _BATCH_SIZE
    return LongDocument(document, "keys", keys, batch_size)


def _plan_counts(plan: KeyRestorePlan) -> KeyPlanCountsDocument:
    return KeyPlanCountsDocument(
        create=plan.counts[KeyAction.CREATE],
        overwrite=plan.counts[KeyAction.OVERWRITE],
        delete=plan.counts[KeyAction.DELETE],
        unchanged=plan.counts[KeyAction.UNCHANGED],
        kept_changed=plan.counts[KeyAction.KEPT_CHANGED],
        kept_new=plan.counts[KeyAction.KEPT_NEW],
        skipped_lease=plan.counts[KeyAction.SKIPPED_LEASE],
    )


def _result_counts(report: KeyRestoreReport, problems: Mapping[bytes, KeyProblem]) -> KeyResultCountsDocument:
    outcomes = Counter(problem.outcome for problem in problems.values())
    return KeyResultCountsDocument(
        created=report.result.counts[KeyAction.CREATE],
        overwritten=report.result.counts[KeyAction.OVERWRITE],
        deleted=report.result.counts[KeyAction.DELETE],
        conflicts=outcomes[KeyOutcome.CONFLICT],
        too_large=outcomes[KeyOutcome.TOO_LARGE],
        mismatches=outcomes[KeyOutcome.MISMATCH],
        verified=report.verification.matching_count if report.verification else None,
    )


def _key_documents(
    plan: KeyRestorePlan, written: Container[bytes], problems: Mapping[bytes, KeyProblem], *, show_values: bool
) -> Iterator[RestoredKeyDocument]:
    """Yield the keys of the plan, followed by the unexpected keys that the read-back found."""
    unlisted = dict(problems)
    for key, action, wanted, current in plan:
        problem = unlisted.pop(key, None)
        outcome = KeyOutcome.WRITTEN if key in written else None
        yield RestoredKeyDocument(
            key=key,
            action=action,
            source_revision=wanted.revision if wanted else None,
            current_revision=current.revision if current else None,
            outcome=problem.outcome if problem else outcome,
            detail=problem.detail if problem else None,
            source_value=wanted.value if wanted and show_values else None,
            current_value=current.value if current and show_values else None,
        )
    for key, problem in unlisted.items():
        yield RestoredKeyDocument(key=key, outcome=problem.outcome, detail=problem.detail)
