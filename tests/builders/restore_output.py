"""Shows what a user of `etcd-dr restore` sees for a `PlanningResult`.

The dialog and the planner are real. The plan is not executed: each step is recorded as successful instead.
"""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from builders.planning_result import PlanningResult
from builders.repetition import repeated_statements
from builders.terminal import screen_text
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.cli.output import Screen, draw
from etcd_dr.cli.recovery.progress import RecoveryProgressPrinter
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.result_pages import outcome_page
from etcd_dr.cli.recovery.terminal_dialog import TerminalDialog
from etcd_dr.domain.recovery.candidate import Candidate, PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, JournalProgress, RecoveryState
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.method_choice import RecoveryChoice
from etcd_dr.domain.recovery.reporting.report import compose_report
from etcd_dr.errors import EtcdDrError, NothingPossible
from etcd_dr.workflows.recovery.check_results import CheckResults
from etcd_dr.workflows.recovery.checks import checked_plan
from etcd_dr.workflows.recovery.dialog import RestoreRequest
from etcd_dr.workflows.recovery.drafting import PlanDraft
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome
from etcd_dr.workflows.recovery.method_selection import choose_method, inspect_cluster
from etcd_dr.workflows.recovery.planning.overview import RecoveryOverview

Reassess = Callable[[RecoveryChoice], PlanningResult]
"""Assesses the cluster with the member states that the user has declared."""
MAX_LINES = 50
MAX_NEXT_STEP_LINES = 10
_WAIT_NOTICE = re.compile(r"^still waiting.*\n", re.MULTILINE)
_SAFETY_COPIES = re.compile(
    r"^(?:Copying the old data of |(?:Une|E)ncrypted copies of |  etcd-dr recover clean).*\n?", re.MULTILINE
)
_MAX_SAFETY_COPY_LINES = 4

WITH_METHOD_LIST = 56
"""The line limit if the user also chooses among several methods."""


def assert_concise(output: str, *, max_lines: int = MAX_LINES) -> None:
    """Assert that the output of a complete recovery is short and has no repetition. Lines must not be wrapped."""
    text = _WAIT_NOTICE.sub("", screen_text(output))  # The number of these lines depends on the machine's speed.
    text, copy_lines = _SAFETY_COPIES.subn("", text)  # They follow the result, when the outage is over.
    assert copy_lines <= _MAX_SAFETY_COPY_LINES, output
    next_steps = text.partition("Remaining manual steps")[2]
    assert repeated_statements(text) == [], text
    assert len(text.splitlines()) <= max_lines, text
    assert len(next_steps.splitlines()) <= MAX_NEXT_STEP_LINES, text


class PlannerSession:
    """The parts of a `RecoverySession` that the dialogs use."""

    control_plane = None
    stores = object()  # The dialogs only check whether a store is configured.
    complete_commands = staticmethod(str)

    def __init__(self, source: PlanningResult | Reassess, *, node_error: EtcdDrError | None = None) -> None:
        self._source = source
        self.node_error = node_error
        self.warnings: list[str] = []
        self.warn = self.warnings.append
        self.target = SimpleNamespace(require_store=lambda: None, has_members=True, new_nodes=())
        self.context = SimpleNamespace(cancellation=SimpleNamespace(is_cancelled=False))

    def assess(self, choice: RecoveryChoice) -> RecoveryOverview:
        result = self._source if isinstance(self._source, PlanningResult) else self._source(choice)
        self._result = result.with_options(choice.options)
        return RecoveryOverview(self._result.observed, self._result.candidates)

    def draft_plan(self, overview: RecoveryOverview, options: PlanOptions, chosen: Candidate | None) -> PlanDraft:
        result = self._result.with_options(options)
        return PlanDraft(result.plan if chosen is None else result.plan_for(chosen), overview.result, None)

    def complete_plan(self, draft: PlanDraft, _options: PlanOptions) -> Plan:
        return draft.plan


class AgreeingUser(io.StringIO):
    """Standard input at which the user accepts the defaults, answers `yes`, and confirms the plan.

    If `declares_lost` is set, the user declares every member lost that etcd-dr asks about.
    """

    def __init__(self, terminal: io.StringIO, *, declares_lost: bool) -> None:
        super().__init__()
        self._declares_lost = declares_lost
        self._terminal = terminal

    def readline(self, _size: int = -1, /) -> str:  # type: ignore[override]
        prompt = self._terminal.getvalue().rpartition("\n")[2]
        if confirmation := re.search(r"the plan digest \((.+)\): $", prompt):
            answer = confirmation[1]
        elif self._declares_lost and "permanently lost (l)" in prompt:
            answer = "l"
        elif "(yes/no)" in prompt:
            answer = "yes"
        else:
            answer = "" if "[" in prompt else "q"
        self._terminal.write(f"{answer}\n")
        return f"{answer}\n"


@dataclass(frozen=True)
class RestoreRun:
    plan: Plan
    output: str


def confirmed_plan(
    result: PlanningResult | Reassess,
    choice: RecoveryChoice,
    terminal: io.StringIO | None = None,
    *,
    yes: bool = False,
    answers: str | None = None,
    node_error: EtcdDrError | None = None,
    verbose: bool = False,
) -> Plan:
    terminal = terminal or io.StringIO()
    user = AgreeingUser(terminal, declares_lost=callable(result)) if answers is None else io.StringIO(answers)
    prompter = Prompter(user, Screen(terminal), subject="prod", cancellation=CancellationSwitch())
    session = PlannerSession(result, node_error=node_error)
    return run_dialog(session, RestoreRequest(choice=choice, yes=yes), prompter, verbose=verbose)


def run_dialog(session: Any, request: RestoreRequest, prompter: Prompter, *, verbose: bool = False) -> Plan:
    """Run the stages of `restore_cluster` that need only the planner. The stub `session` also drafts the plan."""
    dialog = TerminalDialog(session, request, prompter, verbose=verbose, is_quiet=True)
    selection = choose_method(session, inspect_cluster(session, request, dialog), request, dialog)
    assert selection is not None
    stub = type(session)
    with patch.multiple(checked_plan, draft_plan=stub.draft_plan, complete_plan=stub.complete_plan):
        plan = checked_plan.make_plan(selection, request, CheckResults(raises=True), dialog)
    assert plan is not None
    dialog.show_plan(plan)
    if not request.yes:
        dialog.confirm_plan(plan)
    return plan


def restore_choice(*, allow_data_loss: bool = False) -> RecoveryChoice:
    return RecoveryChoice(options=PlanOptions(method=RecoveryMethod.RESTORE, allow_data_loss=allow_data_loss))


def run_restore(result: PlanningResult | Reassess, *, verbose: bool = False) -> RestoreRun:
    """Run the command. If the cluster can be assessed again, the user declares unreachable members lost."""
    terminal = io.StringIO()
    plan = confirmed_plan(result, restore_choice(), terminal, verbose=verbose)
    show_successful_run(plan, Screen(terminal), verbose=verbose)
    return RestoreRun(plan, terminal.getvalue())


def show_successful_run(plan: Plan, screen: Screen, *, verbose: bool = False) -> None:
    entries = list(_successful_journal(plan))
    printer = RecoveryProgressPrinter(screen, plan, verbose=verbose)
    for entry in entries:
        printer.show(entry)
    outcome = RecoveryOutcome(
        plan, RecoveryState.FINISHED, compose_report(plan, entries), (), 0, JournalProgress.of(entries)
    )
    draw(screen, "", outcome_page(outcome, report_path="/state/report.md", is_loss_shown=True, verbose=verbose))


def _successful_journal(plan: Plan) -> Iterator[JournalEntry]:
    events = [(kind, step.id) for step in plan.steps for kind in (EntryKind.INTENT, EntryKind.DONE)]
    for number, (kind, step_id) in enumerate([(EntryKind.BEGUN, ""), *events, (EntryKind.FINISHED, "")], start=1):
        facts = {"members": 3, "voters": 3} if "verify-members" in step_id else {}
        yield JournalEntry(
            recovery_id=plan.recovery_id, number=number, at=plan.made_at, kind=kind, step=step_id, facts=facts
        )


def assert_restore_follows_recommendation(result: PlanningResult) -> None:
    """Assert that a user who accepts the defaults of `restore` gets the plan that `recover run` recommends."""
    recommended = result.recommended
    if recommended is None:
        return
    if recommended.method is RecoveryMethod.NOTHING:
        with pytest.raises(NothingPossible, match="needs no recovery"):
            run_restore(result)
        return
    run = run_restore(result)
    assert run.plan.chosen == result.plan.chosen
    assert [step.id for step in run.plan.steps] == [step.id for step in result.plan.steps]
