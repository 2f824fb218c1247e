"""The status of the recovery point objective (RPO) in the operator's health report and metrics."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from builders.operator import OperatorHarness
from etcd_dr.config.cluster import ObjectivesSection
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.operator.notifications import collect_conditions


@pytest.fixture
def operator(tmp_path: Path) -> OperatorHarness:
    """Return an operator with an hourly schedule, an RPO of 90 minutes and one verified snapshot."""
    operator = OperatorHarness(tmp_path, keys=30)
    operator.configure(
        objectives=ObjectivesSection(rpo=timedelta(minutes=90), rpo_target_ratio=0.7, window=timedelta(hours=4))
    )
    operator.check_schedule()
    return operator


def run_for(operator: OperatorHarness, *, minutes: int) -> None:
    """Advance the clock, and check the schedule and the cluster's health every ten minutes."""
    for _ in range(minutes // 10):
        operator.clock.advance(600)
        operator.check_schedule()
        operator.controller.check_health()


def rpo_status(operator: OperatorHarness) -> str:
    """Return the only status whose series is 1."""
    [active_status] = [
        status
        for status in ("met", "at-risk", "broken")
        if operator.metric("etcd_dr_objective_status", objective="rpo", status=status) == 1
    ]
    return active_status


def objective_findings(operator: OperatorHarness) -> list[str]:
    return [finding.code for finding in operator.scope.state.report.findings if finding.code.startswith("objective.")]


def test_rpo_is_met_while_snapshots_succeed(operator: OperatorHarness) -> None:
    run_for(operator, minutes=110)

    assert rpo_status(operator) == "met"
    assert objective_findings(operator) == []
    assert operator.metric("etcd_dr_rpo_seconds") == 50 * 60
    assert operator.metric("etcd_dr_rpo_projected_seconds") == 3600
    assert operator.metric("etcd_dr_rpo_budget_left_ratio") == 1


def test_store_outage_puts_the_rpo_at_risk_before_violating_it(operator: OperatorHarness) -> None:
    """The RPO is at risk 72 minutes after the last snapshot, and violated after 90 minutes."""
    run_for(operator, minutes=50)
    assert rpo_status(operator) == "met"
    assert objective_findings(operator) == []

    operator.store.faults.is_unreachable = True
    run_for(operator, minutes=30)
    assert rpo_status(operator) == "at-risk"
    assert objective_findings(operator) == ["objective.rpo_at_risk"]

    run_for(operator, minutes=20)
    assert rpo_status(operator) == "broken"
    assert objective_findings(operator) == ["objective.rpo_broken"]
    assert operator.scope.state.report.by_code("objective.rpo_broken")[0].severity is Severity.CRITICAL

    operator.store.faults.is_unreachable = False
    run_for(operator, minutes=20)
    assert rpo_status(operator) == "met"
    assert objective_findings(operator) == []


def test_violation_still_counts_against_the_budget_after_a_restart(operator: OperatorHarness) -> None:
    operator.store.faults.is_unreachable = True
    run_for(operator, minutes=170)
    operator.store.faults.is_unreachable = False
    run_for(operator, minutes=10)

    operator.restart()
    run_for(operator, minutes=10)

    assert rpo_status(operator) == "met"
    assert objective_findings(operator) == ["objective.rpo_budget_spent"]
    assert operator.metric("etcd_dr_rpo_worst_seconds") == 180 * 60
    assert operator.metric("etcd_dr_rpo_budget_left_ratio") < 0


@pytest.mark.parametrize(
    "is_restarted", [pytest.param(True, id="new process"), pytest.param(False, id="suspended machine")]
)
def test_snapshot_age_notifications_are_delayed_after_a_long_downtime(
    operator: OperatorHarness, is_restarted: bool
) -> None:
    """The operator has 15 minutes to take its first snapshot."""
    run_for(operator, minutes=20)
    operator.clock.advance(3 * 86_400)
    if is_restarted:
        operator.restart()
    operator.controller.refresh()
    codes_per_check = []

    for _ in range(5):
        operator.controller.check_health()
        operator.clock.advance(240)
        state = operator.scope.state
        conditions = collect_conditions(state.report, is_catching_up=state.is_catching_up)
        codes_per_check.append({condition.code for condition in conditions})

    age_codes = {"snapshot.stale", "objective.rpo_broken"}
    assert age_codes.isdisjoint(codes_per_check[0])
    assert age_codes <= codes_per_check[-1]
