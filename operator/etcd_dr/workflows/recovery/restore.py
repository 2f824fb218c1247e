"""The path of `etcd-dr restore` and `etcd-dr recover run`, from the first inspection to the verified cluster."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, replace

from etcd_dr.domain.clients.impact import ClientImpact
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.readiness.kit import skipped_check
from etcd_dr.domain.recovery.checks.blockers import check_environment, with_override
from etcd_dr.domain.recovery.checks.risks import Risk
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, JournalProgress
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.v2_plan import needs_v2_consent, v2_consent_error
from etcd_dr.domain.recovery.planning.workload_plan import deletable_nodes, with_deleted_nodes
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.workloads.impact import WorkloadImpact
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.checks.checked_plan import CheckedSteps, make_checked_plan
from etcd_dr.workflows.recovery.checks.consent import find_risks, obtain_consents
from etcd_dr.workflows.recovery.checks.dry_run_record import record_dry_run
from etcd_dr.workflows.recovery.checks.recipients import settle_recipients
from etcd_dr.workflows.recovery.dialog import RecoveryDialog, RestoreRequest
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome, run_plan
from etcd_dr.workflows.recovery.method_selection import choose_method, inspect_cluster, offer_precautions
from etcd_dr.workflows.recovery.session import RecoverySession


@dataclass(frozen=True, slots=True)
class RestoreChecks:
    """The checks of a dry run. `verified` is the cluster's snapshot, if it was downloaded and verified."""

    checks: tuple[Finding, ...]
    verified: Snapshot | None
    snapshots: tuple[Snapshot, ...]
    workloads: WorkloadImpact | None = None
    clients: ClientImpact | None = None


def restore_cluster(
    session: RecoverySession, request: RestoreRequest, dialog: RecoveryDialog
) -> RecoveryOutcome | RestoreChecks | None:
    """Recover the cluster, or return None if the user finds that it needs no recovery.

    A dry run stops before the confirmation. It differs in one other way: a failed check is reported with the other
    checks instead of being raised.
    """
    checks = CheckResults(raises=not request.is_dry_run)
    with ExitStack() as unless_confirmed, ExitStack() as unless_started:
        offer_precautions(session, request, dialog, unless_confirmed)
        overview = inspect_cluster(session, request, dialog)
        selection = choose_method(session, overview, request, dialog)
        if selection is None:
            return None
        plan, checked = make_checked_plan(selection, request, checks, dialog, unless_started)
        if request.is_dry_run and plan is not None and plan.kubernetes_gap:  # A dry run does not show the plan.
            checks.add(skipped_check("API servers", plan.kubernetes_gap))
        if request.is_dry_run and plan is not None and not checks.failures:
            severity = Severity.CRITICAL if request.yes else Severity.WARNING
            with checks.attempt("plan"):
                risks = _find_risks(selection.session, plan)
                checks.add(*(with_override(risk.as_check(severity), plan) for risk in risks))
        if request.is_dry_run or plan is None:
            verified = record_dry_run(selection, checks, checked, dialog)
            snapshots = selection.overview.result.gathered.snapshots
            consequences = (plan.workloads, plan.clients) if plan is not None else (None, None)
            return RestoreChecks(checks.findings, verified, snapshots, *consequences)
        dialog.show_consequences(plan)
        dialog.show_warnings(plan, checks.warnings)
        consents = _accept_risks(selection.session, plan, request, dialog)
        plan = _offer_changes(session, plan, checked, request, dialog)
        consents |= dialog.confirm_plan(plan)
        unless_confirmed.pop_all()
        return _execute(
            selection.session, plan, checked, request, dialog, consents=consents, on_start=unless_started.pop_all
        )


def _offer_changes(
    session: RecoverySession, plan: Plan, checked: CheckedSteps, request: RestoreRequest, dialog: RecoveryDialog
) -> Plan:
    """Return the plan with the optional changes to which the user has agreed."""
    _obtain_v2_consent(plan, request, dialog)
    if not request.yes:
        plan = session.platform_checks.obtain_consent(plan, checked.facts, dialog)
        if (nodes := deletable_nodes(plan)) and dialog.ask_to_delete_nodes(nodes):
            plan = with_deleted_nodes(plan, nodes)
    return plan


def _find_risks(session: RecoverySession, plan: Plan) -> list[Risk]:
    position = RecoveryPosition(plan, JournalProgress.of(()))
    return find_risks(session, position, lambda: session.for_plan(plan).ports())


def _accept_risks(
    session: RecoverySession, plan: Plan, request: RestoreRequest, dialog: RecoveryDialog
) -> frozenset[str]:
    position = RecoveryPosition(plan, JournalProgress.of(()))
    confirm = dialog.confirm_risk if request.is_interactive else None
    return obtain_consents(session, _find_risks(session, plan), position, confirm=confirm)


def _obtain_v2_consent(plan: Plan, request: RestoreRequest, dialog: RecoveryDialog) -> None:
    if needs_v2_consent(plan) and not (request.is_interactive and dialog.ask_to_discard_v2_keys()):
        raise v2_consent_error(plan)


def run_saved_plan(
    session: RecoverySession, plan: Plan, request: RestoreRequest, dialog: RecoveryDialog
) -> RecoveryOutcome:
    """Run a plan from a file. Its checks run as its first steps, so that it can be resumed after a failed check."""
    session.require_nodes(plan)
    session.check_encryption(plan)
    checks = CheckResults(raises=True)
    checks.add(*check_environment(plan))  # Only a new plan can change this result.
    settle_recipients(session, plan, request, checks, dialog.ask_for_recipients)
    if not request.yes:
        dialog.show_plan(plan)
    consents = _accept_risks(session, plan, request, dialog)
    _obtain_v2_consent(plan, request, dialog)
    if not request.yes:
        consents |= dialog.confirm_plan(plan)
    return _execute(session, plan, CheckedSteps(), request, dialog, consents=consents)


def _execute(
    session: RecoverySession,
    plan: Plan,
    checked: CheckedSteps,
    request: RestoreRequest,
    dialog: RecoveryDialog,
    *,
    consents: frozenset[str],
    on_start: Callable[[], object] = lambda: None,
) -> RecoveryOutcome:
    """Run a confirmed plan. Its last steps verify etcd and Kubernetes, and take a snapshot."""
    with dialog.show_progress(plan) as progress:

        def on_entry(entry: JournalEntry) -> None:
            if entry.kind is EntryKind.BEGUN:
                on_start()
            progress.show(entry)

        confirm_manual_step = dialog.confirm_manual_step if request.is_interactive else None
        ports = session.for_plan(plan).ports(confirm_manual_step=confirm_manual_step, on_wait=progress.note_wait)
        return run_plan(
            plan,
            replace(ports, consents=consents, chosen_files=plan.chosen_files),
            by=session.author,
            read_facts=lambda: session.current_facts(plan),
            on_entry=on_entry,
            checked=checked.still_valid(session.context.clock),
        )
