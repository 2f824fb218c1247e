"""Runs the shared read-only steps of a plan before the confirmation, and reports each of them as a check."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Any

from etcd_dr.domain.readiness.kit import skipped_check
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.execution.journal import EntryKind, StepFacts
from etcd_dr.domain.recovery.planning.past_failures import DataFault
from etcd_dr.domain.recovery.stored_steps import Step
from etcd_dr.errors import EtcdDrError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.execution.run_steps import run_step
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.preflight import check_needs


@dataclass(frozen=True, slots=True)
class CheckRun:
    """A run of a plan's read-only steps. `cleanup` gets the callbacks that remove their files if the plan never runs."""

    execution: RecoveryExecution
    checks: CheckResults
    cleanup: ExitStack

    def execute(self, step: Step) -> None:
        """Run a step with its handler, and raise its error if it fails."""
        if (error := run_step(step, self.execution)) is not None:
            if self.checks.raises and any(fault in error.context for fault in DataFault):
                _remember_bad_data(self.execution, error)
            raise error

    def record_done(self, step: Step, facts: StepFacts) -> None:
        """Record the result of a step that has run without its handler."""
        self.execution.recorder.write(EntryKind.DONE, step=step, facts=facts)


StepChecks = Mapping[type[steps.PlanStep], Callable[[Any, CheckRun], None]]
"""The function that checks each type of step. In a dry run, it is called even if an earlier check has failed."""


def _remember_bad_data(execution: RecoveryExecution, error: EtcdDrError) -> None:
    """Store the attempt as an aborted recovery, from which the next plan learns to avoid this data."""
    execution.recorder.write(EntryKind.ABORTED, detail="the recovery was not started, because a check failed")
    with suppress(EtcdDrError):
        execution.ports.journal.create(execution.plan)
        for entry in execution.recorder.entries:
            execution.ports.journal.append(entry)
        error.next_step = hint(
            "Start again. The new plan takes this failure into account:", ShellCommand("etcd-dr restore")
        )


def _check_needs(step: steps.Preflight, run: CheckRun) -> None:
    run.record_done(step, check_needs(step, run.execution, run.checks))


def _check_snapshot(step: steps.FetchSnapshot, run: CheckRun) -> None:
    if not run.checks.failures:
        with run.checks.attempt("snapshot", passed="the checksum and all database pages are valid"):
            run.execute(step)


def _defer_member_data(_: steps.FetchSurvivor, run: CheckRun) -> None:
    reason = "the recovery verifies the member's database before it replaces any data"
    run.checks.add(skipped_check("member data", reason))


SHARED_STEP_CHECKS: StepChecks = {
    steps.Preflight: _check_needs,
    steps.FetchSnapshot: _check_snapshot,
    steps.FetchSurvivor: _defer_member_data,
}
