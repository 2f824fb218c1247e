"""Makes the plan, and runs its read-only steps before the user confirms it.

These steps are the plan's own, with the same handlers. They run without a lock or a journal, in the workspace of the
future recovery, which then uses their results instead of downloading the snapshot again.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from etcd_dr.concurrency import run_all
from etcd_dr.domain.findings import Finding
from etcd_dr.domain.kubeadm.machine_findings import describe_machines
from etcd_dr.domain.kubeadm.steps import CheckMachines
from etcd_dr.domain.readiness.kit import passed_check, skipped_check, warning_check
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.journal import EntryKind, JournalEntry, StepFacts
from etcd_dr.domain.recovery.node_checks import check_environment
from etcd_dr.domain.recovery.past_failures import DataFault
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.stored_steps import Step
from etcd_dr.domain.talos.steps import TalosCheckConfig, TalosCompareConfigs, TalosPreflight
from etcd_dr.domain.text import format_count
from etcd_dr.errors import EtcdDrError
from etcd_dr.hints import ShellCommand, combine_problems, hint
from etcd_dr.ports.context import Clock
from etcd_dr.workflows.journal.store import JournalRecorder
from etcd_dr.workflows.kubeadm import blank_machine_check as machine_check
from etcd_dr.workflows.recovery import preflight, source_data
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.dialog import PlanningDialog, RestoreRequest
from etcd_dr.workflows.recovery.execution import RecoveryExecution
from etcd_dr.workflows.recovery.handlers import check_platform_supports
from etcd_dr.workflows.recovery.input_checks import check_inputs
from etcd_dr.workflows.recovery.method_selection import Selection
from etcd_dr.workflows.recovery.run_steps import run_step
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.workload_preview import needs_preview, preview_workloads
from etcd_dr.workflows.talos import config_check as talos_config_check

_FRESH_SECONDS = 60.0
"""How long the result of checking a node can be used. The user may leave the confirmation prompt open for hours."""
_PLANNING = "compare the nodes with the plan"
_SECRETS_CHECK = "secrets"
_CHECKS: Mapping[type[steps.PlanStep], tuple[str, str]] = {
    TalosPreflight: ("nodes", "every node is a control-plane node and accepts the os:admin role"),
    steps.FetchSnapshot: ("snapshot", "the checksum and all database pages are valid"),
    CheckMachines: ("kubeadm", "kubeadm can set up the new machines"),
}
"""The name of each read-only step in the list of checks, and its description if it has passed."""
_LATER_CHECKS: Mapping[type[steps.PlanStep], tuple[str, str]] = {
    steps.FetchSurvivor: ("member data", "the recovery verifies the member's database before it replaces any data"),
    TalosCheckConfig: (
        "machine configuration",
        "it contains the cluster's secrets, so the machines validate it only after you have confirmed the plan",
    ),
}


@dataclass(frozen=True, slots=True)
class CheckedSteps:
    """The `DONE` entries of the steps that have passed. `snapshot_file` is an unmodified copy of the snapshot."""

    entries: Mapping[str, JournalEntry] = field(default_factory=dict)
    download_id: str = ""
    snapshot_file: Path | None = None
    finished_at: float = 0.0
    machine_facts: StepFacts | None = None

    def still_valid(self, clock: Clock) -> Mapping[str, JournalEntry]:
        is_fresh = clock.monotonic() - self.finished_at <= _FRESH_SECONDS
        return {step: entry for step, entry in self.entries.items() if is_fresh or step == self.download_id}


def make_checked_plan(
    selection: Selection, request: RestoreRequest, checks: CheckResults, dialog: PlanningDialog, cleanup: ExitStack
) -> tuple[Plan | None, CheckedSteps]:
    """Check the inputs, make the plan, and check it. There is no plan only if `checks` has collected a failure."""
    check_inputs(selection, request, checks)
    plan = make_plan(selection, request, checks, dialog)
    if plan is None:
        return None, CheckedSteps()
    dialog.show_plan(plan)
    checked = check_plan(selection.session, plan, checks, dialog, cleanup)
    if checked.machine_facts is not None:
        checks.add(*describe_machines(checked.machine_facts, plan, can_ask=not request.yes))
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
            draft = selection.session.draft_plan(selection.overview, options, chosen)
        if (
            request.is_interactive
            and not options.match_snapshot_version
            and draft.versions
            and draft.versions.manifests
        ):
            options = replace(options, match_snapshot_version=dialog.ask_to_match_version(draft.versions))
        with dialog.waiting_for(_PLANNING):
            plan = selection.session.complete_plan(draft, options)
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
        ports = session.for_plan(plan).ports()
        check_platform_supports(plan.steps, ports)
        with ports.workspaces.acquire(plan.recovery_id) as workspace:
            cleanup.callback(ports.workspaces.discard, plan.recovery_id)
            execution = RecoveryExecution(
                plan, ports, workspace, JournalRecorder(plan, None, ports.context, by=session.author)
            )
            for step in plan.steps:
                if type(step) in _LATER_CHECKS:
                    checks.add(skipped_check(*_LATER_CHECKS[type(step)]))
                elif isinstance(step, TalosCompareConfigs):
                    with dialog.waiting_for(step.title):
                        _compare_configs(step, execution, checks)
                elif isinstance(step, steps.Preflight) or (type(step) in _CHECKS and not checks.failures):
                    with dialog.waiting_for(step.title):
                        _run_check(step, execution, checks, cleanup)
            return _checked_steps(execution)
    return CheckedSteps()


def add_consequences(selection: Selection, plan: Plan, checked: CheckedSteps, dialog: PlanningDialog) -> Plan:
    """Return the plan with its consequences for workloads. They are not a check, because they are never a fault."""
    options = selection.choice.options
    if checked.download_id not in checked.entries or not needs_preview(plan, options):
        return plan
    with dialog.waiting_for("compare the restore point with the newest state"):
        ports = selection.session.ports()
        return preview_workloads(plan, selection.overview.assessment, options, ports, is_fetched=True)


def _run_check(step: Step, execution: RecoveryExecution, checks: CheckResults, cleanup: ExitStack) -> None:
    if isinstance(step, steps.Preflight):
        facts = preflight.check_needs(step, execution, checks)
        execution.recorder.write(EntryKind.DONE, step=step, facts=facts)
        return
    if isinstance(step, TalosPreflight):
        preflight.check_this_machine(step, execution, checks)
    name, passed = _CHECKS[type(step)]
    with checks.attempt(name, passed=passed):
        if isinstance(step, CheckMachines):
            cleanup.callback(run_all, lambda machine: _delete_work_directory(machine.node, execution), step.machines)
            execution.recorder.write(EntryKind.DONE, step=step, facts=machine_check.inspect_machines(step, execution))
        elif not checks.failures and (error := run_step(step, execution)) is not None:
            if checks.raises and any(fault in error.context for fault in DataFault):
                _remember_bad_data(execution, error)
            raise error
    if isinstance(step, TalosPreflight) and step.target and not checks.failures:
        checks.add(passed_check("bootstrap", f"{step.target} can bootstrap etcd"))


def _compare_configs(step: TalosCompareConfigs, execution: RecoveryExecution, checks: CheckResults) -> None:
    if checks.failures:
        return
    if execution.plan.method is RecoveryMethod.REBUILD:
        checks.add(skipped_check(_SECRETS_CHECK, "the recovery tests the keys on the member's data before any wipe"))
        return
    with checks.attempt(_SECRETS_CHECK):
        facts = talos_config_check.check_configs(step, execution, checks)
        execution.recorder.write(EntryKind.DONE, step=step, facts=facts)
        if not facts["differences"]:
            tested = ", and they decrypt the sampled Secrets" if facts["sampled_secrets"] else ""
            checks.add(passed_check(_SECRETS_CHECK, f"no difference was found in the nodes' CAs and keys{tested}"))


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


def _delete_work_directory(node: str, execution: RecoveryExecution) -> None:
    with suppress(EtcdDrError):  # The directory contains no keys, and does not keep the machine from being blank.
        deadline = execution.limits.call_deadline
        execution.kubeadm_node(node).delete_work_directory(recovery_id=execution.recovery_id, deadline=deadline)


def _checked_steps(execution: RecoveryExecution) -> CheckedSteps:
    entries = {entry.step: entry for entry in execution.recorder.entries if entry.kind is EntryKind.DONE}
    download_id = next((step.id for step in execution.plan.steps if isinstance(step, steps.FetchSnapshot)), "")
    source = execution.plan.source
    is_unmodified = download_id in entries and source and entries[download_id].facts["digest"] == source.plain_digest
    snapshot_file = source_data.source_file(execution) if is_unmodified else None
    return CheckedSteps(
        entries,
        download_id,
        snapshot_file,
        execution.context.clock.monotonic(),
        execution.facts_of(CheckMachines),
    )
