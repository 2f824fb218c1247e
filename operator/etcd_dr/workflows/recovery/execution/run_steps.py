"""Executes or undoes the steps of a recovery plan, writing a journal entry before and after each step.

- The steps of a phase run concurrently. If a step fails, the others finish, but the next phase does not start.
- Steps must be idempotent, because an interrupted step runs again on resume. A step's return values are available to
  later steps and to the report.
- Cancellation is checked between steps and while a step is waiting.
- Local files may be missing if the recovery started on another machine. They are recreated as needed.
- Every phase must pass the gate (`gate.py`), which can make earlier steps pending again.
- On resume, etcd is restarted if an earlier step started it and it has since exited, because some service managers give
  up after repeated failures.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from itertools import groupby
from typing import Any

from etcd_dr.concurrency import run_all
from etcd_dr.domain.recovery.execution.journal import EntryKind, StepFacts
from etcd_dr.domain.recovery.planning.past_failures import DataFault
from etcd_dr.domain.recovery.steps import (
    AcceptClusterId,
    AwaitMembersStep,
    BuildData,
    Disruption,
    FetchSnapshot,
    FetchSurvivor,
    ManualStep,
    PlanStep,
    ProtectWorkloads,
    StageData,
    StartEtcd,
    TakeSnapshot,
    UploadSource,
)
from etcd_dr.domain.text import format_count
from etcd_dr.errors import Busy, Cancelled, EtcdDrError, FileUnreadable, HandsNeeded, PlanStale, StepFailed, StoreError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.platforms import platform_steps
from etcd_dr.workflows.recovery.execution.gate import Gate, mark_stale
from etcd_dr.workflows.recovery.steps import data_directories, node_steps, password, source_data
from etcd_dr.workflows.recovery.steps.disk_budget import is_out_of_space, release_prepared_data
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.handlers import step_handlers
from etcd_dr.workflows.recovery.steps.promises import check_no_second_cluster


def execute_steps(execution: RecoveryExecution, gate: Gate, *, is_resumed: bool) -> None:
    """Execute all pending steps. Raises PlanStale, StepFailed, HandsNeeded, Cancelled or Busy."""
    scope = platform_steps(execution.plan.platform).phase_scope(execution)
    phases = _admitted_phases(execution, gate, is_resumed=is_resumed)
    for is_enclosed, group in groupby(phases, key=lambda phase: phase[0].phase in scope.phases):
        with scope.enter() if is_enclosed else nullcontext():
            for phase in group:
                _run_phase(phase, execution)
    with _reporting_gate_errors(execution):  # Lost machines can also return during the steps after the verification.
        check_no_second_cluster(execution)


def _admitted_phases(execution: RecoveryExecution, gate: Gate, *, is_resumed: bool) -> Iterator[list[PlanStep]]:
    """Yield each phase after the gate has admitted it. The caller runs a phase before it requests the next one."""
    if is_resumed:
        with _reporting_gate_errors(execution):
            gate.check_resume()
    pending = _with_lost_inputs(_unfinished_step_ids(execution) | _revoked_step_ids(execution), execution)
    while pending:
        phase = group_by_phase([step for step in execution.plan.steps if step.id in pending])[0]
        with _reporting_gate_errors(execution):
            is_admitted = gate.admit(phase)
        if is_admitted:
            yield phase
            pending -= {step.id for step in phase}
        else:
            pending = _with_lost_inputs(pending | _unfinished_step_ids(execution), execution)


@contextmanager
def _reporting_gate_errors(execution: RecoveryExecution) -> Iterator[None]:
    """Record why the gate could not observe the cluster, and raise an error from which the recovery can be resumed."""
    try:
        if execution.position.pending:
            execution.context.raise_if_cancelled()
        yield
    except (PlanStale, Busy):
        raise
    except Cancelled as error:
        raise _record_interruption(execution, undo=False) from error
    except EtcdDrError as error:
        pending = execution.position.pending
        message = f"the check {'before the next' if pending else 'after the last'} step failed: {error}"
        execution.recorder.write(EntryKind.STOPPED, detail=message)
        raise StepFailed(
            message,
            subject=f"recovery {execution.recovery_id}",
            next_step=hint(error.next_step, _resume_or_abort_hint(execution, undo=False)),
            context=_failure_context(pending[0] if pending else execution.plan.steps[-1], error, execution),
        ) from error


def undo_phase(steps: Sequence[PlanStep], execution: RecoveryExecution) -> None:
    """Undo the steps of one phase. Raises StepFailed, Cancelled or Busy."""
    _run_phase(steps, execution, undo=True)


def find_steps_to_undo(execution: RecoveryExecution) -> list[PlanStep]:
    """Return the steps that have started and can be undone, in plan order."""
    started = set(execution.recorder.progress.started_steps)
    handlers = step_handlers(execution.plan.platform)
    return [step for step in execution.plan.steps if step.id in started and handlers[type(step)].undo is not None]


def group_by_phase(steps: Sequence[PlanStep]) -> list[list[PlanStep]]:
    return [list(group) for _, group in groupby(steps, key=lambda step: step.phase)]


def _unfinished_step_ids(execution: RecoveryExecution) -> set[str]:
    return {step.id for step in execution.position.pending}


def _revoked_step_ids(execution: RecoveryExecution) -> set[str]:
    """Return the IDs of the finished steps whose effect on a service may have ended during an interruption."""
    position = execution.position
    if position.plan.expected is not None and position.will_remove_data:
        return {step.id for step in position.stops_to_repeat}
    if any(isinstance(step, AwaitMembersStep) for step in position.pending):
        started = [step for step in position.done if isinstance(step, StartEtcd)]
        return {step.id for step in started if node_steps.inspect_if_exited(step.node, execution) is not None}
    return set()


def _with_lost_inputs(pending: set[str], execution: RecoveryExecution) -> set[str]:
    """Add the IDs of the steps that must run again, because a pending step needs their local files."""
    steps = execution.plan.steps
    members = _members_without_staged_data(pending, execution)
    builds = [step for step in steps if isinstance(step, BuildData) and step.member in members]
    pending = pending | {step.id for step in builds if not data_directories.is_built(step, execution)}
    if any(step.reads_source and step.id in pending for step in steps):
        source_steps = (step for step in steps if isinstance(step, FetchSnapshot | FetchSurvivor | ProtectWorkloads))
        finished = [step for step in source_steps if step.id not in pending]
        if finished and not source_data.is_fetched(finished[-1], execution):
            pending |= {step.id for step in finished}
    return pending


def _members_without_staged_data(pending: set[str], execution: RecoveryExecution) -> set[str]:
    steps = execution.plan.steps
    staged = {step.member for step in steps if isinstance(step, StageData) and step.id not in pending}
    for entry in execution.recorder.entries:
        if entry.kind is EntryKind.FAILED and entry.facts.get("error_code") == FileUnreadable.code:
            staged.discard(execution.plan.step(entry.step).installed_member)  # Someone has deleted the staged data.
    return {step.installed_member for step in steps if step.installed_member and step.id in pending} - staged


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
        if not undo and any(is_out_of_space(error) for _, error in failed):
            _release_disk_space(execution)
        raise _step_failed_error(step, error, execution, other_failures=len(failed) - 1, undo=undo) from error
    for step, error in errors:
        if isinstance(error, HandsNeeded):
            execution.recorder.write(EntryKind.STOPPED, step=step, detail=error.message)
            raise error
    if errors or cancellation.is_cancelled:
        raise _record_interruption(execution, undo=undo)


def _release_disk_space(execution: RecoveryExecution) -> None:
    """Delete the prepared data after a disk has filled up, because the running etcd may need that disk."""
    position = execution.position
    if position.disruption < Disruption.STOP:
        prepared = [step for step in position.done if isinstance(step, UploadSource | BuildData | StageData)]
        mark_stale(prepared, execution, reason="a disk is full")
        release_prepared_data(execution)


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
    if (checked := execution.checked.get(step.id)) is not None and step.id not in recorder.progress.facts:
        recorder.write(done, step=step, seconds=checked.seconds, facts=checked.facts)
        return None
    started_at = clock.monotonic()
    try:
        facts = action(step, execution)
    except (Cancelled, HandsNeeded) as error:
        return error
    except EtcdDrError as error:
        execution.has_failed.set()
        failure = password.with_password_hint(error, execution)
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
    if any(fault in error.context for fault in DataFault):  # Resuming would find the same fault again.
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
        context=_failure_context(step, error, execution),
    )


def _failure_context(step: PlanStep, error: EtcdDrError, execution: RecoveryExecution) -> dict[str, Any]:
    return {
        "step": step.id,
        "node": step.node or None,
        "error_code": error.code,
        "is_verified": execution.position.is_verified,
        **error.context,
    }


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
    position = execution.position
    is_preparing = position.disruption is Disruption.NONE and execution.plan.expected is not None
    state = "The recovery has not stopped etcd or replaced any data." if is_preparing else ""
    abort_advice = "To abort the recovery, run:"
    if position.is_verified:
        state = (
            f"etcd has been verified and is serving requests{_describe_kubernetes(execution)}. The remaining steps do "
            "not affect its data."
        )
        if execution.plan.method.chooses_data:
            abort_advice = (
                "Aborting now discards all writes made since the cluster was recovered. To abort anyway, run:"
            )
    return hint(state, resume_hint, abort_advice, abort_command)
