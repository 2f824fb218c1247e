"""Runs the plan of `keys restore` or `keys undo`.

1. Check that the undo record can be saved, and ask for confirmation.
2. For a Kubernetes rollback, wait until the prefix is quiet.
3. Save the undo record, and announce it.
4. Write the keys.
5. Record the result, also after an error or a cancellation.
6. Read the range back and compare it with the plan.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta

from etcd_dr.domain.keys.history import PastQuery
from etcd_dr.domain.keys.undo_jobs import UndoJob
from etcd_dr.errors import EtcdDrError
from etcd_dr.ports.context import Context, Pause
from etcd_dr.ports.keys import KeyClient
from etcd_dr.workflows.keys.apply import KeyApplyResult, TransactionLimits, apply_plan
from etcd_dr.workflows.keys.kubernetes_guard import wait_for_quiet_prefix
from etcd_dr.workflows.keys.past import PastRange
from etcd_dr.workflows.keys.plan import KeyRestorePlan
from etcd_dr.workflows.keys.undo_save import SavedUndo
from etcd_dr.workflows.keys.undo_store import UndoStore
from etcd_dr.workflows.keys.verify import KeyVerification, verify_restore


@dataclass(frozen=True, slots=True)
class PlannedKeyRestore:
    """A plan and its origin.

    Attributes:
        request: Identifies the command, so that repeating the command resumes this run.
        resumes: The interrupted job that this run continues.
        undoes: The job that this run reverts.
        query: The source options as the user specified them.
    """

    plan: KeyRestorePlan
    past: PastRange
    request: str
    resumes: UndoJob | None = None
    undoes: UndoJob | None = None
    query: PastQuery | None = None


@dataclass(frozen=True, slots=True)
class KeyRestorePorts:
    """The dependencies of a restore. `confirm` raises an error if the user does not accept the plan."""

    client: KeyClient
    undo_store: UndoStore
    pause: Pause
    context: Context
    confirm: Callable[[], object]
    announce_undo: Callable[[SavedUndo], object]
    report_progress: Callable[[str], object]


@dataclass(frozen=True, slots=True)
class KeyRestoreReport:
    """The result of a restore. `error` is set if the writes or the read-back stopped early."""

    result: KeyApplyResult
    saved_undo: SavedUndo | None
    verification: KeyVerification | None = None
    error: EtcdDrError | None = None


def run_key_restore(
    restore: PlannedKeyRestore, ports: KeyRestorePorts, *, limits: TransactionLimits, quiet_period: timedelta | None
) -> KeyRestoreReport:
    """Run a plan. Errors are raised until the first write, and are returned in the report after that."""
    plan = restore.plan
    if plan.write_count:
        ports.undo_store.check(plan)
        ports.confirm()
        if quiet_period is not None:
            wait_for_quiet_prefix(
                ports.client,
                plan.destination,
                since_revision=plan.revision,
                quiet_period=quiet_period,
                pause=ports.pause,
                context=ports.context,
                report_progress=ports.report_progress,
            )

    # A plan without writes can also need a record, which marks an earlier job as finished or undone.
    saved = ports.undo_store.save(
        plan, request=restore.request, pinned=restore.past.pinned, resumes=restore.resumes, undoes=restore.undoes
    )
    if not plan.write_count:
        result = KeyApplyResult(0, limits)
        ports.undo_store.finish(saved, plan, result)
        return KeyRestoreReport(result, saved if restore.resumes else None)

    if saved is not None:
        ports.announce_undo(saved)
    result = apply_plan(plan, ports.client, limits, ports.context)
    ports.undo_store.finish(saved, plan, result)
    if result.error is not None:
        return KeyRestoreReport(result, saved, error=result.error)
    try:
        with ports.context.phase("verifying keys"):
            verification = verify_restore(plan, result, ports.client, ports.context)
    except EtcdDrError as error:
        return KeyRestoreReport(result, saved, error=error)
    return KeyRestoreReport(result, saved, verification)
