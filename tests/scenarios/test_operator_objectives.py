"""An objective is at risk before it is broken, and met again afterwards: in the report and in metrics."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from builders.operator import OperatorHarness, scrape
from etcd_dr.config.cluster import ObjectivesSection
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.operator.notifications import collect_conditions
from rows import bend


@pytest.fixture
def world(tmp_path: Path) -> OperatorHarness:
    """An hourly schedule and an RPO of 90 minutes; one proven snapshot."""
    world = OperatorHarness(tmp_path, keys=30)
    world.configure(objectives=ObjectivesSection(rpo=timedelta(minutes=90), rpo_share=0.7, window=timedelta(hours=4)))
    return bend(world, "look_at_schedule")


def after(world: OperatorHarness, minutes: int, *, is_store_gone: bool = False) -> tuple[str, ...]:
    """Let time pass, with a look every ten minutes; return the RPO's status in metrics, and its findings."""
    world.store.faults.is_gone = is_store_gone
    for _ in range(minutes // 10):
        bend(world, "clock.advance 600; look_at_schedule; controller.check_health")
    shown = scrape(world.scope, [f"objective_status objective=rpo status={s}" for s in ("met", "at-risk", "broken")])
    found = [each.code for each in world.scope.state.report.findings if each.code.startswith("objective.")]
    return (*(series.rpartition("=")[2] for series, value in shown.items() if value == 1), *found)


def test_objective_is_met_while_snapshots_come(world: OperatorHarness) -> None:
    assert after(world, 110) == ("met",)

    shown = {"rpo_seconds": 50 * 60, "rpo_projected_seconds": 3600, "rpo_budget_left_ratio": 1}
    assert scrape(world.scope, shown) == shown


def test_failing_runs_are_told_before_the_objective_is_broken_and_when_it_is(world: OperatorHarness) -> None:
    """The store hangs from the first hour on: at risk after 72 minutes, broken after 90, met again when it is back."""
    assert after(world, 50) == ("met",)
    assert after(world, 30, is_store_gone=True) == ("at-risk", "objective.rpo_at_risk")
    assert after(world, 20, is_store_gone=True) == ("broken", "objective.rpo_broken")
    assert world.scope.state.report.by_code("objective.rpo_broken")[0].severity is Severity.CRITICAL
    assert after(world, 20) == ("met",)


def test_breach_costs_the_budget_also_in_a_process_that_was_not_there(world: OperatorHarness) -> None:
    after(world, 170, is_store_gone=True)
    after(world, 10)

    world.restart()

    assert after(world, 10) == ("met", "objective.rpo_budget_spent")
    assert world.metric("rpo_worst_seconds") == 180 * 60
    assert world.metric("rpo_budget_left_ratio") < 0


@pytest.mark.parametrize("meanwhile", ["restart", ""], ids=["a new process", "a machine that slept"])
def test_first_look_after_a_weekend_off_wakes_nobody(world: OperatorHarness, meanwhile: str) -> None:
    """The first snapshot is on its way; where none has come after a quarter of an hour, people hear of it."""
    after(world, 20)
    bend(world, f"clock.advance {3 * 86_400}; {meanwhile}; controller.refresh")
    of_age, told = {"snapshot.stale", "objective.rpo_broken"}, []

    for _ in range(5):
        state = bend(world, "controller.check_health; clock.advance 240").scope.state
        told.append(
            {each.code for each in collect_conditions(state.report, is_catching_up=state.is_catching_up)} & of_age
        )

    assert (told[0], told[-1]) == (set(), of_age)
