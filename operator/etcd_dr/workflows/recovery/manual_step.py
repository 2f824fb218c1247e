"""The recovery step that waits for the user to perform a task."""

from __future__ import annotations

from etcd_dr.domain.recovery.journal import StepFacts
from etcd_dr.domain.recovery.steps import ManualStep
from etcd_dr.errors import HandsNeeded
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.execution import RecoveryExecution


def await_manual_step(step: ManualStep, execution: RecoveryExecution) -> StepFacts:
    """Ask the user to confirm that a manual step is done, and raise HandsNeeded if it is not.

    A non-interactive run stops when it first reaches the step. Resuming the recovery then counts as confirmation.
    """
    confirm = execution.ports.confirm_manual_step
    is_confirmed = confirm(step) if confirm is not None else step.id in execution.recorder.progress.paused_steps
    if is_confirmed:
        return {"by": execution.recorder.by}
    # An instruction from an earlier release is a single line that includes its command.
    task, _, details = step.instruction.partition("\n")
    if task.endswith(":"):
        details = hint("Run:", details)
    raise HandsNeeded(
        f"manual step required: {task.rstrip('.:') if details else task}",
        subject=step.node or execution.plan.cluster,
        next_step=hint(
            details,
            "After you complete this step, resume the recovery:",
            ShellCommand(f"etcd-dr recover resume {execution.recovery_id}"),
        ),
    )
