"""Executes or undoes the steps of a recovery plan, writing a journal entry before and after each step.

- The steps of a phase run concurrently. If a step fails, the others finish, but the next phase does not start.
- Steps must be idempotent, because an interrupted step runs again on resume. A step's return values are available to
  later steps and to the report.
- Cancellation is checked between steps and while a step is waiting.
- Local files may be missing if the recovery started on another machine. They are recreated as needed.
- If a recovery is resumed before it has stopped anything, its preparation is repeated, because the old cluster has
  kept running.
- On resume, etcd is restarted if an earlier step started it and it has since exited, because some service managers give
  up after repeated failures.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import nullcontext
from itertools import groupby

from etcd_dr.concurrency import run_all
from etcd_dr.domain.recovery.execution.journal import EntryKind, StepFacts
from etcd_dr.domain.recovery.planning.past_failures import DataFault
from etcd_dr.domain.recovery.steps import (
    AcceptClusterId,
    AwaitMembersStep,
    BuildData,
    CheckNewWrites,
    FetchSnapshot,
    FetchSurvivor,
    ManualStep,
    PlanStep,
    ProtectWorkloads,
    StageData,
    StartEtcd,
    TakeSnapshot,
    UploadSource,
    VerifyClusterStep,
)
from etcd_dr.domain.text import format_count
from etcd_dr.errors import Cancelled, EtcdDrError, HandsNeeded, PlanStale, StepFailed, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.steps import data_directories, node_steps, source_data
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from etcd_dr.workflows.recovery.steps.new_writes import is_preparing
from etcd_dr.workflows.recovery.steps.platform import PlatformSteps

_PREPARATION = UploadSource | CheckNewWrites | TakeSnapshot | ProtectWorkloads | BuildData | StageData


def execute_steps(execution: RecoveryExecution) -> None:
    """Execute all pending steps. Raises StepFailed, HandsNeeded, Cancelled or Busy."""
    pending = _pending_step_ids(execution)
    phases = _group_by_phase([step for step in execution.plan.steps if step.id in pending])
    scope = PlatformSteps.for_platform(execution.plan.platform).phase_scope(execution)
    for is_enclosed, group in groupby(phases, key=lambda phase: phase[0].phase in scope.phases):
        with scope.enter() if is_enclosed else nullcontext():
            for phase in group:
                _run_phase(phase, execution)


def undo_steps(execution: RecoveryExecution) -> None:
    """Undo every started step, in reverse phase order. Raises StepFailed, Cancelled or Busy."""
    for phase in reversed(_group_by_phase(find_steps_to_undo(execution))):
        _run_phase(phase, execution, undo=True)


def find_steps_to_undo(execution: RecoveryExecution) -> list[PlanStep]:
    """Return the steps that have started and can be undone, in plan order."""
    started = set(execution.recorder.progress.started_steps)
    handlers = step_handlers(execution.plan.platform)
    return [step for step in execution.plan.steps if step.id in started and handlers[type(step)].undo is not None]


def _group_by_phase(steps: Sequence[PlanStep]) -> list[list[PlanStep]]:
    return [list(group) for _, group in groupby(steps, key=lambda step: step.phase)]


def _pending_step_ids(execution: RecoveryExecution) -> set[str]:
    """Return the IDs of unfinished steps, and of steps that must be rerun because their results were lost."""
    steps = execution.plan.steps
    done = execution.recorder.progress.done
    pending = {step.id for step in steps if step.id not in done}
    if is_preparing(execution):
        pending |= {step.id for step in steps if isinstance(step, _PREPARATION)}
    unplaced = {step.installed_member for step in steps if step.installed_member and step.id in pending}
    builds = [step for step in steps if isinstance(step, BuildData)]
    pending |= {
        step.id for step in builds if step.member in unplaced and not data_directories.is_built(step, execution)
    }
    if any(step.reads_source and step.id in pending for step in steps):
        source_steps = (step for step in steps if isinstance(step, FetchSnapshot | FetchSurvivor | ProtectWorkloads))
        finished = [step for step in source_steps if step.id not in pending]
        if finished and not source_data.is_fetched(finished[-1], execution):
            pending |= {step.id for step in finished}
    if any(isinstance(step, AwaitMembersStep) and step.id in pending for step in steps):
        started = [step for step in steps if isinstance(step, StartEtcd) and step.id in done]
        pending |= {step.id for step in started if node_steps.inspect_if_exited(step.node, execution) is not None}
    return pending


def _run_phase(steps: Sequence[PlanStep], execution: RecoveryExecution, *, undo: bool = False) -> None:
    """Run the steps of one phase concurrently.

    If several steps raise errors, only one error is propagated. The order of precedence is StepFailed, HandsNeeded,
    Cancelled.
    """
    cancellation = execution.context.cancellation
    if cancellation.is_cancelled:
        raise _record_interruption(execution, undo=undo)

    def run_unless_cancelled(step: PlanStep) -> EtcdDrError | None:
        return None if cancellation.is_cancelled else run_step(step, execution, undo=undo)

    # Prompt in this thread, so that a signal can interrupt the prompt.
    if all(isinstance(step, ManualStep) for step in steps):
        results = [run_unless_cancelled(step) for step in steps]
    else:
        results = run_all(run_unless_cancelled, steps, limit=execution.limits.parallel_steps)
    errors = [(step, error) for step, error in zip(steps, results, strict=True) if error is not None]
    failed = [(step, error) for step, error in errors if not isinstance(error, Cancelled | HandsNeeded)]
    if failed:
        step, error = failed[0]
        raise _step_failed_error(step, error, execution, other_failures=len(failed) - 1, undo=undo) from error
    for step, error in errors:
        if isinstance(error, HandsNeeded):
            execution.recorder.write(EntryKind.STOPPED, step=step, detail=error.message)
            raise error
    if errors or cancellation.is_cancelled:
        raise _record_interruption(execution, undo=undo)


def run_step(step: PlanStep, execution: RecoveryExecution, *, undo: bool = False) -> EtcdDrError | None:
    """Execute or undo a step. Return its error, or None on success. Journal write errors propagate."""
    recorder = execution.recorder
    clock = execution.context.clock
    handler = step_handlers(execution.plan.platform)[type(step)]
    action = handler.undo if undo else handler.execute
    if action is None:  # The step has nothing to undo.
        return None

    intent = EntryKind.UNDO_INTENT if undo else EntryKind.INTENT
    done = EntryKind.UNDONE if undo else EntryKind.DONE
    recorder.write(intent, step=step, detail=step.undo if undo and step.undo else step.title)
    if (checked := execution.checked.get(step.id)) is not None:
        recorder.write(done, step=step, seconds=checked.seconds, facts=checked.facts)
        return None
    started_at = clock.monotonic()
    try:
        facts = action(step, execution)
    except (Cancelled, HandsNeeded) as error:
        return error
    except EtcdDrError as error:
        execution.has_failed.set()
        failure = source_data.with_password_hint(error, execution)
        seconds = clock.monotonic() - started_at
        faults: StepFacts = {fault.value: failure.context[fault] for fault in DataFault if fault in failure.context}
        recorder.write(
            EntryKind.FAILED,
            step=step,
            detail=str(failure),
            seconds=seconds,
            facts={"error_code": failure.code, **faults},
        )
        return failure
    recorder.write(done, step=step, seconds=clock.monotonic() - started_at, facts=facts)
    return None


def _record_interruption(execution: RecoveryExecution, *, undo: bool) -> Cancelled:
    message = f"the recovery was interrupted ({execution.context.cancellation.reason or 'stop requested'})"
    execution.recorder.write(EntryKind.STOPPED, detail=message)
    return Cancelled(
        message, subject=f"recovery {execution.recovery_id}", next_step=_resume_or_abort_hint(execution, undo=undo)
    )


def _step_failed_error(
    step: PlanStep, error: EtcdDrError, execution: RecoveryExecution, *, other_failures: int, undo: bool
) -> StepFailed:
    others_suffix = (
        f" ({format_count(other_failures, 'other step')} in this phase also failed)" if other_failures else ""
    )
    node_suffix = f" on {step.node}" if step.node and step.node not in step.title else ""
    advice = error.next_step
    if isinstance(error, StoreError) and isinstance(step, AcceptClusterId | TakeSnapshot):
        advice = hint(
            advice,
            "If the store remains unavailable, continue without it:",
            ShellCommand(f"etcd-dr recover resume {execution.recovery_id} --no-store-writes"),
        )
    is_permanent = isinstance(error, PlanStale) or any(fault in error.context for fault in DataFault)
    if is_permanent:  # Resuming would find the same fault again.
        advice = hint(
            "Abort this recovery, then create a new plan. The new plan takes this failure into account:",
            ShellCommand(f"etcd-dr recover abort {execution.recovery_id}"),
            ShellCommand("etcd-dr restore"),
        )
    else:
        advice = hint(advice, _resume_or_abort_hint(execution, undo=undo))
    return StepFailed(
        f"step {step.id} failed{node_suffix}{others_suffix}: {error}",
        subject=f"recovery {execution.recovery_id}",
        next_step=advice,
        context={
            "step": step.id,
            "node": step.node or None,
            "error_code": error.code,
            "is_verified": _is_verified(execution),
            **error.context,
        },
    )


def _is_verified(execution: RecoveryExecution) -> bool:
    """Return whether the recovered cluster has passed verification.

    Steps that fail after the verification do not affect the cluster's data.
    """
    return execution.facts_of(VerifyClusterStep) is not None


def _describe_kubernetes(execution: RecoveryExecution) -> str:
    done = execution.recorder.progress.done
    checks = (step for step in execution.plan.steps if step.checks_kubernetes)
    facts = execution.recorder.progress.facts
    is_incomplete = any(step.id not in done or facts.get(step.id, {}).get("not_asked") for step in checks)
    return (
        ", but Kubernetes has not been verified and may be down"
        if is_incomplete or execution.plan.kubernetes_gap
        else ""
    )


def _resume_or_abort_hint(execution: RecoveryExecution, *, undo: bool) -> str:
    abort_command = ShellCommand(f"etcd-dr recover abort {execution.recovery_id}")
    if undo:
        return hint("To continue the abort, run:", abort_command)
    resume_hint = hint("To resume the recovery, run:", ShellCommand(f"etcd-dr recover resume {execution.recovery_id}"))
    state = "The recovery has not stopped etcd or replaced any data." if is_preparing(execution) else ""
    abort_advice = "To abort the recovery, run:"
    if _is_verified(execution):
        state = (
            f"etcd has been verified and is serving requests{_describe_kubernetes(execution)}. The remaining steps do "
            "not affect its data."
        )
        if execution.plan.method.chooses_data:
            abort_advice = (
                "Aborting now discards all writes made since the cluster was recovered. To abort anyway, run:"
            )
    return hint(state, resume_hint, abort_advice, abort_command)
