"""Tests the choice between several plausible restore points. tests/model/test_sequences.py has the sequences."""

from __future__ import annotations

import io
from dataclasses import replace

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from builders.restore_output import confirmed_plan, restore_choice
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.snapshots.selection import AtTime, Latest, parse_selector, parse_time_selector
from etcd_dr.errors import Cancelled, NothingPossible
from etcd_dr.hints import hint_commands

ROLLBACK = PlanOptions(RecoveryMethod.RESTORE, allow_data_loss=True)


@pytest.fixture
def histories(planning: PlanningHarness) -> tuple[str, str]:
    """The snapshots from before and after the cluster was emptied. The cluster has lost its disks again since."""
    earlier = planning.save_snapshot(hours_ago=3, revision=5000, entries=6000, keys=800)
    later = planning.save_snapshot(hours_ago=1, revision=1000, entries=1050, keys=900)
    planning.wipe(*ALL_MEMBERS)
    return earlier, later


def restore_commands(text: str) -> list[str]:
    return [command for command in hint_commands(text) if command.startswith("etcd-dr restore ")]


def add_aborted_attempt(planning: PlanningHarness, plan: Plan) -> None:
    kinds = enumerate([EntryKind.BEGUN, EntryKind.ABORTING, EntryKind.ABORTED], start=1)
    planning.add_journal(
        plan, [JournalEntry(recovery_id=plan.recovery_id, number=n, at=plan.made_at, kind=kind) for n, kind in kinds]
    )


@pytest.mark.parametrize("selector", [None, Latest(), Latest(verified=True)])
def test_yes_prints_a_command_for_each_history(
    planning: PlanningHarness, histories: tuple[str, str], selector: Latest | None
) -> None:
    with pytest.raises(NothingPossible) as raised:
        confirmed_plan(planning.assess(), restore_choice().with_options(selector=selector), yes=True)

    assert restore_commands(raised.value.next_step) == [f"etcd-dr restore {snapshot_id}" for snapshot_id in histories]
    assert "(2026-08-20 00:00:00 UTC, 800 keys)" in raised.value.next_step
    assert "(2026-08-20 02:00:00 UTC, 900 keys)" in raised.value.next_step


def test_the_default_plan_prints_both_commands_with_the_declarations(
    planning: PlanningHarness, histories: tuple[str, str]
) -> None:
    planning.power_off("cp3")
    planning.declare_lost("cp3")

    error = planning.assess().expect_planning_error()

    assert restore_commands(error.next_step) == [f"etcd-dr restore {entry} --assume-lost cp3" for entry in histories]


@pytest.mark.parametrize("number", [1, 2])
def test_the_dialog_plans_the_history_that_the_user_chooses(
    planning: PlanningHarness, histories: tuple[str, str], number: int
) -> None:
    terminal = io.StringIO()
    answers = f"\n{number}\nq\n"  # There is no default, so an empty line repeats the question.

    with pytest.raises(Cancelled):
        confirmed_plan(planning.assess(), restore_choice(), terminal, answers=answers)

    assert f"restore a snapshot ({histories[number - 1]})" in terminal.getvalue()


def test_the_command_for_a_history_includes_its_change_log(
    planning: PlanningHarness, histories: tuple[str, str]
) -> None:
    planning.record_changes(histories[0], first_revision=5001, last_revision=5100, minutes_ago=130)

    error = planning.assess().expect_planning_error()

    assert restore_commands(error.next_step) == [
        "etcd-dr restore --at 2026-08-20T00:50:00Z",
        f"etcd-dr restore {histories[1]}",
    ]


def test_a_damaged_snapshot_is_not_silently_replaced_by_another_history(planning: PlanningHarness) -> None:
    planning.save_snapshot(hours_ago=3, revision=5000, entries=6000, state="damaged")
    emptied = planning.save_snapshot(hours_ago=1, revision=20, entries=30)
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess()

    assert result.recommended is None
    assert result.candidate(RecoveryMethod.RESTORE).needs == (f"--snapshot {emptied}",)


def test_data_that_a_rollback_discarded_is_not_a_fallback(planning: PlanningHarness) -> None:
    discarded = planning.save_snapshot(hours_ago=3, revision=900, entries=950)
    planning.save_snapshot(hours_ago=2, revision=950, entries=1000, is_safety=True)
    planning.save_snapshot(hours_ago=1, revision=2_000_000, entries=10, state="damaged")
    planning.wipe(*ALL_MEMBERS)

    assert planning.assess().candidate(RecoveryMethod.RESTORE).needs == (f"--snapshot {discarded}",)


def test_a_survivor_is_not_recommended_if_the_safety_snapshot_has_more(planning: PlanningHarness) -> None:
    planning.save_snapshot(hours_ago=2, revision=900, entries=1900)
    planning.save_snapshot(hours_ago=1, revision=1100, entries=2100, is_safety=True)
    planning.wipe("cp1", "cp2")

    assert planning.assess().recommended is None


def test_a_time_does_not_select_the_safety_snapshot_of_an_aborted_rollback(planning: PlanningHarness) -> None:
    planning.save_snapshot(hours_ago=2, revision=900)
    safety = planning.save_snapshot(hours_ago=1, revision=1000, is_safety=True)

    by_time = planning.assess(replace(ROLLBACK, selector=AtTime(planning.clock.now())))
    by_id = by_time.with_options(replace(ROLLBACK, selector=parse_selector(safety)))

    assert by_time.candidate(RecoveryMethod.RESTORE).needs == (f"--snapshot {safety}",)
    assert by_id.plan.chosen.target == safety


@pytest.mark.parametrize(("time", "must_choose"), [("30m", True), ("2026-08-20T03:30:00Z", False)])
def test_a_relative_time_does_not_silently_move_after_an_abort(
    planning: PlanningHarness, time: str, *, must_choose: bool
) -> None:
    earlier = planning.save_snapshot(hours_ago=1, revision=800)
    later = planning.save_snapshot(hours_ago=0.25, revision=900)
    first = planning.plan(replace(ROLLBACK, selector=parse_time_selector("30m", now=planning.clock.now())))
    add_aborted_attempt(planning, first)
    planning.clock.advance(3600)

    second = planning.assess(replace(ROLLBACK, selector=parse_time_selector(time, now=planning.clock.now())))

    assert first.chosen.target == earlier
    if must_choose:
        commands = restore_commands(second.expect_planning_error().next_step)
        assert commands == [f"etcd-dr restore {snapshot_id} --allow-data-loss" for snapshot_id in (earlier, later)]
    else:
        assert second.plan.chosen.target == later
