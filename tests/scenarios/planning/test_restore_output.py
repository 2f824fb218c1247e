"""The dialog and the output of `etcd-dr restore`, for each platform and recovery method.

`PlanningHarness.assess` also checks in every other scenario that `restore` offers the recommended method first.
"""

from __future__ import annotations

import io
from collections.abc import Callable
from dataclasses import replace
from typing import get_args
from unittest.mock import Mock

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from builders.planning_result import PlanningResult
from builders.recovery import RecoveryHarness
from builders.repetition import repeated_statements
from builders.restore_output import (
    WITH_METHOD_LIST,
    PlannerSession,
    assert_concise,
    assert_restore_follows_recommendation,
    confirmed_plan,
    restore_choice,
    run_dialog,
    run_restore,
)
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.cli.output import Screen, draw, render_to_string
from etcd_dr.cli.recovery.next_steps import MAX_LINES, next_steps_list
from etcd_dr.cli.recovery.progress import RecoveryProgressPrinter
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.result_pages import outcome_page
from etcd_dr.domain.recovery.candidate import DEFAULT_OPTIONS, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import describe_loss
from etcd_dr.domain.recovery.execution.log_excerpt import quote_explaining_lines
from etcd_dr.domain.recovery.planning.method_choice import RecoveryChoice
from etcd_dr.domain.recovery.reporting.report import report_markdown
from etcd_dr.domain.recovery.stored_steps import Step
from etcd_dr.domain.snapshots.selection import parse_selector
from etcd_dr.errors import Cancelled, NodeDenied, NothingPossible, StoreUnreachable
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.recovery.dialog import RestoreRequest
from etcd_dr.workflows.recovery.method_selection import choose_method
from etcd_dr.workflows.recovery.planning.proposal import PlanAuthor
from fakes.control_plane import NODE_TYPES

STEP_TYPES = get_args(get_args(Step)[0])


FAILURES: dict[RecoveryMethod, Callable[[PlanningHarness], None]] = {
    RecoveryMethod.START: lambda planning: planning.stop(*ALL_MEMBERS),
    RecoveryMethod.REPAIR: lambda planning: planning.cluster.raise_alarm("cp1", "NOSPACE"),
    RecoveryMethod.REPLACE: lambda planning: planning.wipe("cp3"),
    RecoveryMethod.REBUILD: lambda planning: planning.wipe("cp1", "cp2"),
    RecoveryMethod.RESTORE: lambda planning: planning.wipe(*ALL_MEMBERS),
}
WITHOUT_SNAPSHOT = [method for method in FAILURES if method is not RecoveryMethod.RESTORE]


@pytest.mark.parametrize("platform", NODE_TYPES)
@pytest.mark.parametrize("method", FAILURES)
def test_output_is_short_and_repeats_nothing(planning: PlanningHarness, platform: str, method: RecoveryMethod) -> None:
    planning.set_platform(platform)
    planning.save_snapshot()
    FAILURES[method](planning)

    run = run_restore(planning.assess())

    assert run.plan.method is method
    assert_concise(run.output, max_lines=45 if method is RecoveryMethod.RESTORE else WITH_METHOD_LIST)
    assert f"data loss: {describe_loss(run.plan.chosen.loss)}" in run.output


def test_output_if_the_cluster_was_bootstrapped_again(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=5000)

    run = run_restore(planning.assess())

    assert run.plan.method is RecoveryMethod.RESTORE
    assert run.output.count("data loss: ") == 1
    assert_concise(run.output, max_lines=WITH_METHOD_LIST)


def test_error_of_unreachable_nodes_is_quoted_once(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.power_off("cp1", "cp2")
    error = planning.observe().assessment.member("cp1").node_state.failure.message

    def reassess(choice: RecoveryChoice) -> PlanningResult:
        planning.declare_lost(*choice.statements)
        return planning.assess()

    run = run_restore(reassess)

    assert run.plan.method is RecoveryMethod.REBUILD
    assert run.output.count(error) == 1, run.output
    assert "(cp1, cp2), and never let its old etcd data rejoin" in run.output
    assert_concise(run.output, max_lines=65)


@pytest.mark.parametrize(
    ("answers", "declared"),
    [
        ("l", {"cp1": "lost", "cp2": "lost", "cp3": "lost"}),
        ("m l i u", {"cp1": "lost", "cp2": "intact"}),
        ("u", {}),
    ],
)
def test_asks_once_about_several_unreachable_members(planning: PlanningHarness, answers: str, declared) -> None:
    planning.save_snapshot()
    planning.power_off(*ALL_MEMBERS)
    terminal = io.StringIO()
    statements = {}

    def reassess(choice: RecoveryChoice) -> PlanningResult:
        statements.update(choice.statements)
        planning.declare_lost(*(name for name, state in statements.items() if state == "lost"))
        return planning.assess()

    with pytest.raises((Cancelled, NothingPossible)):
        confirmed_plan(reassess, restore_choice(), terminal, answers=answers.replace(" ", "\n"))

    before_question, *questions = terminal.getvalue().split("Is the data of")
    assert statements == declared
    assert len(questions) == len(answers.split())
    assert "--assume" not in before_question
    assert ("etcd-dr doctor" in questions[-1]) is (answers != "l")


def test_ordinary_restore_has_no_manual_step(recovery: RecoveryHarness) -> None:
    outcome = recovery.run()

    screen = render_to_string(Screen(io.StringIO()), outcome_page(outcome, report_path="r"))

    assert "manual steps" not in screen
    assert "Helm release" in report_markdown(outcome.report)
    assert "delete the old data" not in report_markdown(outcome.report)  # The disks were empty.


@pytest.mark.parametrize("store", ["empty", "not configured", "unreachable"])
@pytest.mark.parametrize("method", WITHOUT_SNAPSHOT)
def test_method_is_offered_without_a_snapshot(planning: PlanningHarness, store: str, method: RecoveryMethod) -> None:
    FAILURES[method](planning)
    planning.has_store = store != "not configured"
    if store == "unreachable":
        planning.store.fail_prefix("", StoreUnreachable("connection refused"))

    result = PlanningResult(planning.observe(), PlanAuthor("me@here", "0", planning.context), DEFAULT_OPTIONS, None)

    assert result.recommended.method is method
    assert_restore_follows_recommendation(result)


def test_yes_starts_intact_members_unless_a_restore_point_is_specified(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.stop(*ALL_MEMBERS)

    plan = confirmed_plan(planning.assess(), restore_choice(), yes=True)

    assert plan.method is RecoveryMethod.START
    with pytest.raises(NothingPossible, match="another recovery method loses less data"):
        confirmed_plan(planning.assess(), restore_choice().with_options(selector=parse_selector("latest")), yes=True)


def test_yes_reports_that_a_start_is_no_rollback(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.stop(*ALL_MEMBERS)
    session = PlannerSession(planning.assess())
    prompter = Prompter(io.StringIO(), Screen(io.StringIO()), subject="prod", cancellation=CancellationSwitch())

    run_dialog(session, RestoreRequest(choice=restore_choice(), yes=True), prompter)

    [warning] = session.warnings
    snapshot_id = session.assess(restore_choice()).restore.target
    assert hint_commands(warning)[-1] == f"etcd-dr restore {snapshot_id} --allow-data-loss"


@pytest.mark.parametrize("method", [RecoveryMethod.REPAIR, RecoveryMethod.REPLACE, RecoveryMethod.REBUILD])
def test_yes_never_runs_another_method(planning: PlanningHarness, method: RecoveryMethod) -> None:
    planning.save_snapshot()
    FAILURES[method](planning)

    with pytest.raises(NothingPossible, match="another recovery method loses less data"):
        confirmed_plan(planning.assess(), restore_choice(), yes=True)


def test_only_the_recommended_method_runs_if_a_node_rejects_the_login(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    denied = NodeDenied("permission denied")
    healthy = planning.assess()
    planning.stop(*ALL_MEMBERS)

    plan = confirmed_plan(planning.assess(), restore_choice(), node_error=denied)

    assert plan.method is RecoveryMethod.START
    with pytest.raises(NodeDenied):
        confirmed_plan(healthy, restore_choice(allow_data_loss=True), node_error=denied)


def test_verbose_output_shows_every_step_and_the_complete_manual_steps_once(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp3")
    planning.power_off("cp1", "cp2")
    planning.declare_lost("cp1", "cp2")

    run = run_restore(planning.assess(), verbose=True)

    assert run.output.count(": done") == len(run.plan.steps)
    assert [run.output.count(task.splitlines()[0]) for task in run.plan.afterwards] == [1]


@pytest.mark.parametrize("count", [1, 4, 9, 14])
def test_no_manual_step_is_omitted(count: int) -> None:
    tasks = [f"Do task {number}. This is the reason:\n  command {number}" for number in range(count)]

    output = render_to_string(Screen(io.StringIO()), next_steps_list(tasks)).strip()

    assert len(output.splitlines()) <= MAX_LINES
    assert all(f"Do task {number}." in output for number in range(count))
    assert ("the report has the details" in output) == ("command 0" not in output)


def test_every_kind_of_step_belongs_to_a_phase() -> None:
    assert [step for step in STEP_TYPES if not hasattr(step, "activity")] == []


def test_every_wait_is_named_in_its_phase() -> None:
    assert [step for step in STEP_TYPES if step.is_wait and not step.activity.label] == []


@pytest.mark.parametrize(("measured", "expected"), [(None, ""), (500, ""), (507, "507 revisions (measured")])
def test_result_repeats_the_loss_only_if_it_differs(recovery: RecoveryHarness, measured, expected: str) -> None:
    outcome = recovery.run()
    outcome = replace(outcome, report=outcome.report.model_copy(update={"real_loss_revisions": measured}))

    after_plan, without_plan = (
        render_to_string(Screen(io.StringIO()), outcome_page(outcome, report_path="r", is_loss_shown=is_shown))
        for is_shown in (True, False)
    )

    assert ("data loss" in after_plan) == bool(expected)
    assert (expected or "500 revisions") in without_plan


def test_error_of_concurrent_steps_is_quoted_once(recovery: RecoveryHarness) -> None:
    printer = RecoveryProgressPrinter(screen := Screen(output := io.StringIO()), recovery.plan)
    for failing in recovery.control_plane.nodes:
        failing.drop_connection("place_data")

    error = recovery.run_expecting_failure(on_entry=printer.show)
    printer.show_other_failures(error)
    draw(screen, str(error))

    assert output.getvalue().count(error.__cause__.message) == 1
    assert "also failed: cp2, cp3" in output.getvalue()
    assert repeated_statements(output.getvalue()) == []


INFO = 'I0820 03:00:00.000000 1 controller.go:1] "routine"'
WARNING = 'W0820 03:00:00.000000 1 logging.go:1] "slow"'
ERROR = 'E0820 03:00:00.000000 1 run.go:1] "command failed"'


@pytest.mark.parametrize(
    ("log", "quoted"),
    [
        ([INFO, '{"level":"info","msg":"routine"}'], []),
        ([INFO, WARNING, INFO], [WARNING]),
        ([WARNING, ERROR, ERROR, WARNING, INFO], [ERROR]),
        ([INFO, "flag provided but not defined: -x"], ["flag provided but not defined: -x"]),
    ],
)
def test_failed_step_quotes_only_the_log_lines_that_explain_it(log: list[str], quoted: list[str]) -> None:
    assert quote_explaining_lines(log).splitlines()[1:] == [f"> {line}" for line in quoted]


def test_dry_run_without_a_store_plans_the_start_of_a_stopped_member(planning: PlanningHarness) -> None:
    planning.has_store = False
    planning.stop("cp3")
    session = PlannerSession(planning.assess())
    session.stores = None
    request = RestoreRequest(choice=restore_choice(), is_dry_run=True)

    selection = choose_method(session, session.assess(request.choice), request, Mock())

    assert selection.method.method is RecoveryMethod.START
