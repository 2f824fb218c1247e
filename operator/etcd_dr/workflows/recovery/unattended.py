"""Creates a plan without a terminal, for EtcdRecovery and the demo. It passes the same checks as in `etcd-dr restore`."""

from __future__ import annotations

from contextlib import AbstractContextManager, ExitStack, nullcontext

from etcd_dr.domain.recovery.checks.risks import raise_unless_ignored
from etcd_dr.domain.recovery.checks.version_comparison import VersionComparison
from etcd_dr.domain.recovery.execution.journal import JournalProgress
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.method_choice import NO_CHOICE, RecoveryChoice
from etcd_dr.domain.recovery.planning.planner import choose_candidate
from etcd_dr.domain.snapshots.recipients import RecipientChoice, RecipientOption
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.checks.checked_plan import make_checked_plan
from etcd_dr.workflows.recovery.checks.password import find_password_risks
from etcd_dr.workflows.recovery.dialog import PlanningDialog, RestoreRequest
from etcd_dr.workflows.recovery.method_selection import Selection
from etcd_dr.workflows.recovery.planning.overview import RecoveryOverview
from etcd_dr.workflows.recovery.planning.workload_preview import preview_skipped_rebuild
from etcd_dr.workflows.recovery.session import RecoverySession


class _NoDialog(PlanningDialog):
    def waiting_for(self, description: str) -> AbstractContextManager[None]:
        return nullcontext()

    def show_plan(self, plan: Plan) -> None:
        """The caller shows the plan after the checks."""

    def ask_to_match_version(self, comparison: VersionComparison) -> bool:
        return False

    def ask_for_recipients(self, choice: RecipientChoice) -> RecipientOption:
        raise choice.error("etcd-dr restore")


def plan_unattended(session: RecoverySession, overview: RecoveryOverview, choice: RecoveryChoice = NO_CHOICE) -> Plan:
    """Return a plan to run later. A failed check is raised, and the warnings are passed to `session.warn`."""
    method = choose_candidate(overview.candidates, choice.options, assessment=overview.assessment)
    selection = Selection(session, overview, choice, method)
    checks = CheckResults(raises=True)
    with ExitStack() as cleanup:
        plan, _ = make_checked_plan(selection, RestoreRequest(choice=choice, yes=True), checks, _NoDialog(), cleanup)
        assert plan is not None  # noqa: S101 - a failure has been raised
        plan = preview_skipped_rebuild(plan, overview.assessment, session.ports())
        position = RecoveryPosition(plan, JournalProgress.of(()))
        raise_unless_ignored(find_password_risks(position, session.for_plan(plan).ports), position)
    for warning in checks.warnings:
        session.warn(warning.headline)
    return plan
