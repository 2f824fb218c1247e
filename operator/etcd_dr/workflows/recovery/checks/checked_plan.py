"""Makes the plan, and runs its read-only steps before the user confirms it.

These steps are the plan's own, with the same handlers. They run without a lock or a journal, in the workspace of the
future recovery, which then uses their results instead of downloading the snapshot again.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path

from etcd_dr.domain.findings import Finding
from etcd_dr.domain.readiness.kit import passed_check, warning_check
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.checks.blockers import check_environment
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, StepFacts
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.text import format_count
from etcd_dr.hints import combine_problems
from etcd_dr.ports.context import Clock
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.checks.prerequisites import check_prerequisites
from etcd_dr.workflows.recovery.checks.recipients import settle_recipients
from etcd_dr.workflows.recovery.dialog import PlanningDialog, RestoreRequest
from etcd_dr.workflows.recovery.drafting import complete_plan, draft_plan
from etcd_dr.workflows.recovery.execution.read_only_steps import CheckRun
from etcd_dr.workflows.recovery.method_selection import Selection
from etcd_dr.workflows.recovery.planning.workload_preview import preview_workloads
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.steps import source_data
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution
from etcd_dr.workflows.recovery.steps.handlers import check_platform_supports
from etcd_dr.workflows.recovery.steps.password import has_other_password

_FRESH_SECONDS = 60.0
"""How long the result of checking a node can be used. The user may leave the confirmation prompt open for hours."""
_PLANNING = "compare the nodes with the plan"


@dataclass(frozen=True, slots=True)
class CheckedSteps:
    """The `DONE` entries of the steps that have passed. `snapshot_file` is an unmodified copy of the snapshot."""

    entries: Mapping[str, JournalEntry] = field(default_factory=dict)
    download_id: str = ""
    snapshot_file: Path | None = None
    finished_at: float = 0.0

    @property
    def facts(self) -> Mapping[str, StepFacts]:
        return {step_id: entry.facts for step_id, entry in self.entries.items()}

    def still_valid(self, clock: Clock) -> Mapping[str, JournalEntry]:
        is_fresh = clock.monotonic() - self.finished_at <= _FRESH_SECONDS
        return {
            step: entry
            for step, entry in self.entries.items()
            if (is_fresh or step == self.download_id) and not has_other_password(entry.facts)  # A check sets none.
        }


def make_checked_plan(
    selection: Selection, request: RestoreRequest, checks: CheckResults, dialog: PlanningDialog, cleanup: ExitStack
) -> tuple[Plan | None, CheckedSteps]:
    """Check the prerequisites, make the plan, and check it. There is no plan only if `checks` has a failure."""
    check_prerequisites(selection, request, checks)
    plan = make_plan(selection, request, checks, dialog)
    if plan is None:
        return None, CheckedSteps()
    settle_recipients(selection.session, plan, request, checks, dialog.ask_for_recipients)
    dialog.show_plan(plan)
    checked = check_plan(selection.session, plan, checks, dialog, cleanup)
    checks.add(*selection.session.platform_checks.review_results(plan, checked.facts, can_ask=not request.yes))
    return add_consequences(selection, plan, checked, dialog), checked


def make_plan(
    selection: Selection, request: RestoreRequest, checks: CheckResults, dialog: PlanningDialog
) -> Plan | None:
    """Return the plan, or None if an earlier check has failed or no plan can be made."""
    if checks.failures:
        return None
    with checks.attempt("plan"):
        if selection.refusal is not None:
            raise selection.refusal
        chosen = selection.method if selection.is_confirmed else None
        options = selection.choice.options
        with dialog.waiting_for(_PLANNING):
            draft = draft_plan(selection.session, selection.overview, options, chosen)
        if (
            request.is_interactive
            and not options.match_snapshot_version
            and draft.versions
            and draft.versions.rollback_files
        ):
            options = replace(options, match_snapshot_version=dialog.ask_to_match_version(draft.versions))
        with dialog.waiting_for(_PLANNING):
            plan = complete_plan(selection.session, draft, options)
        checks.add(_describe_plan(plan, selection))
        return plan
    return None


def _describe_plan(plan: Plan, selection: Selection) -> Finding:
    method = selection.method
    if selection.is_confirmed and method.ambiguity is not None:
        return warning_check("plan", method.because[0], f"This dry run checks {method.ambiguity.planned.description}.")
    if selection.is_confirmed and method.needs:
        return warning_check(
            "plan",
            combine_problems(method.because),
            "The restore requires confirmation. Before the restore starts, etcd-dr will ask whether to continue with "
            f"{' '.join(method.needs)}.",
        )
    size = format_count(len(plan.steps), "step") + (f" on {', '.join(plan.required_nodes)}" * bool(plan.required_nodes))
    if plan.method is RecoveryMethod.RESTORE:
        return passed_check("plan", size)
    advice = "This method loses less data than a restore. To check a restore instead, add --allow-data-loss."
    return passed_check("plan", f"{method.summary} ({size})", advice)


def check_plan(
    session: RecoverySession, plan: Plan, checks: CheckResults, dialog: PlanningDialog, cleanup: ExitStack
) -> CheckedSteps:
    """Run the plan's read-only steps. `cleanup` gets the callbacks that remove their files if the plan never runs."""
    checks.add(*check_environment(plan))
    with checks.attempt("plan"):
        ports = replace(session.for_plan(plan).ports(), chosen_files=plan.chosen_files)
        check_platform_supports(plan.steps, ports)
        with ports.workspaces.acquire(plan.recovery_id) as workspace:
            cleanup.callback(ports.workspaces.discard_later(plan.recovery_id))
            execution = RecoveryExecution(
                plan, ports, workspace, JournalRecorder(plan, None, ports.context, by=session.author)
            )
            run = CheckRun(execution, checks, cleanup)
            step_checks = session.platform_checks.step_checks()
            for step in plan.steps:
                if (check := step_checks.get(type(step))) is not None:
                    with dialog.waiting_for(step.title):
                        check(step, run)
            return _checked_steps(execution)
    return CheckedSteps()


def add_consequences(selection: Selection, plan: Plan, checked: CheckedSteps, dialog: PlanningDialog) -> Plan:
    """Return the plan with its consequences. They are not a check, because they are never a fault."""
    options = selection.choice.options
    is_rebuild = plan.method is RecoveryMethod.REBUILD
    if plan.protection_step is None or not (is_rebuild or checked.download_id in checked.entries):
        return plan
    with dialog.waiting_for("look for locks" if is_rebuild else "compare the restore point with the newest state"):
        ports = selection.session.ports()
        return preview_workloads(plan, selection.overview.assessment, options, ports, is_fetched=True)


def _checked_steps(execution: RecoveryExecution) -> CheckedSteps:
    entries = {entry.step: entry for entry in execution.recorder.entries if entry.kind is EntryKind.DONE}
    download_id = next((step.id for step in execution.plan.steps if isinstance(step, steps.FetchSnapshot)), "")
    source = execution.plan.source
    is_unmodified = download_id in entries and source and entries[download_id].facts["digest"] == source.plain_digest
    snapshot_file = source_data.source_file(execution) if is_unmodified else None
    return CheckedSteps(entries, download_id, snapshot_file, execution.context.clock.monotonic())
