"""The recovery step that waits for the user to perform a task."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.recovery.checks.blockers import check_manual_repair
from etcd_dr.domain.recovery.checks.needs import Needs
from etcd_dr.domain.recovery.checks.platform import needs_by_node
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.recovery.steps import ManualStep
from etcd_dr.errors import HandsNeeded
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.preflight import examine_nodes
from etcd_dr.workflows.recovery.steps.settings_trial import describe_trial, try_etcd_settings


def await_manual_step(step: ManualStep, execution: RecoveryExecution) -> StepFacts:
    """Ask the user to confirm that a manual step is done, and check its result. Raise HandsNeeded if it is not done.

    A non-interactive run stops when it first reaches the step. Resuming the recovery then counts as confirmation.
    """
    confirm = execution.ports.confirm_manual_step
    if confirm is None and step.id in execution.recorder.progress.paused_steps:
        if problems := _find_remaining_problems(step, execution):
            raise _incomplete_error(step, problems, execution)
        return {"by": execution.recorder.by}
    while confirm is not None and confirm(step):
        if not (problems := _find_remaining_problems(step, execution)):
            return {"by": execution.recorder.by}
        for problem in problems:
            execution.ports.warn(hint(f"the manual step is not complete: {problem.headline}", problem.next_step))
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


def _find_remaining_problems(step: ManualStep, execution: RecoveryExecution) -> list[Finding]:
    plan = execution.plan
    later_steps = plan.steps[plan.steps.index(step) + 1 :]
    if any(isinstance(later, ManualStep) and later.node == step.node for later in later_steps):
        return []  # The node is checked after its last manual step.
    needs = needs_by_node(later_steps, plan.platform).get(step.node, Needs())
    reports, findings = examine_nodes(execution, [step.node])
    now = execution.context.clock.now()
    problems = [
        problem for report in reports for problem in check_manual_repair(plan, report, needs, findings, now=now)
    ]
    for name in [step.node] if step.node else plan.required_nodes:
        checks = describe_trial(name, try_etcd_settings(name, later_steps, execution), execution)
        problems += [check for check in checks if check.severity is Severity.CRITICAL]
    return problems


def _incomplete_error(step: ManualStep, problems: Sequence[Finding], execution: RecoveryExecution) -> HandsNeeded:
    return HandsNeeded(
        f"the manual step is not complete: {'; '.join(problem.summary for problem in problems)}",
        subject=step.node,
        next_step=hint(
            *dict.fromkeys(problem.next_step for problem in problems),
            "Then resume the recovery:",
            ShellCommand(f"etcd-dr recover resume {execution.recovery_id}"),
            f"To skip this check, abort the recovery and start again with --ignore-check {problems[0].code}.",
        ),
    )
