"""The facts that a plan records, and the changes that make a plan stale."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from builders.planning_result import changes_before_start
from etcd_dr.domain.recovery.candidate import PlanOptions
from etcd_dr.domain.recovery.execution.journal import parse_plan_file, plan_document
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.snapshots.selection import parse_selector
from etcd_dr.errors import SnapshotNotVouched
from etcd_dr.workflows.recovery.planning.proposal import current_plan_facts
from fakes.signers import SigningUser


@pytest.fixture
def restore_plan(planning: PlanningHarness) -> Plan:
    planning.save_snapshot(hours_ago=2)
    planning.wipe(*ALL_MEMBERS)
    return planning.plan()


def changes_since(plan: Plan, planning: PlanningHarness) -> tuple[str, ...]:
    return changes_before_start(plan, current_plan_facts(plan, planning.observe()))


@pytest.mark.parametrize(
    ("verdict", "was_running", "is_stale"),
    [("foreign", True, False), ("foreign", False, True), ("answers", True, True)],
)
def test_only_a_separate_cluster_that_was_serving_may_accept_more_writes(
    restore_plan: Plan, verdict: str, was_running: bool, is_stale: bool
) -> None:
    def facts_at(revision: int):
        first, *others = restore_plan.facts.members
        first = first.model_copy(
            update={"verdict": verdict, "data": "dd", "is_running": was_running, "revision": revision}
        )
        return restore_plan.facts.model_copy(update={"members": (first, *others)})

    changes = changes_before_start(restore_plan.model_copy(update={"facts": facts_at(40)}), facts_at(90))

    assert ["cp1 has reached revision 90" in change for change in changes] == [True] * is_stale


def test_states_why_a_node_cannot_be_inspected(planning: PlanningHarness, restore_plan: Plan) -> None:
    planning.power_off("cp2")
    failure = planning.observe().assessment.members[1].node_state.failure

    assert changes_since(restore_plan, planning) == (f"node cp2 cannot be inspected: {failure.message}",)


def test_elapsed_time_and_a_newer_snapshot_do_not_make_a_plan_stale(
    planning: PlanningHarness, restore_plan: Plan
) -> None:
    planning.clock.advance(600)
    planning.save_snapshot()

    assert changes_since(restore_plan, planning) == ()


def test_plan_is_stale_if_its_snapshot_is_deleted(planning: PlanningHarness, restore_plan: Plan) -> None:
    snapshot_id = restore_plan.chosen.target
    planning.save_snapshot()
    for key in list(planning.store.keys):
        if snapshot_id in key:
            planning.store.delete(key)

    assert any(snapshot_id in change for change in changes_since(restore_plan, planning))


def test_plan_is_stale_if_a_wiped_member_responds_again(planning: PlanningHarness, restore_plan: Plan) -> None:
    planning.member("cp1").start()

    assert any("cp1" in change and "wiped" in change for change in changes_since(restore_plan, planning))


def test_plan_records_the_unsigned_snapshot_that_the_user_trusted(planning: PlanningHarness, tmp_path: Path) -> None:
    """Readers of the plan see the decision, and the assessment before the run still finds the snapshot."""
    snapshot_id = planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS)
    owner = SigningUser(tmp_path, "owner")
    planning.store.signatures = owner.signatures(trusting=[owner])
    selector = parse_selector(snapshot_id)

    with pytest.raises(SnapshotNotVouched):
        planning.plan(PlanOptions(selector=selector))
    plan = planning.plan(PlanOptions(selector=selector, trust_unsigned=(snapshot_id,)))

    assert plan.trusted_unsigned == (snapshot_id,)
    assert parse_plan_file(json.dumps(plan_document(plan)).encode(), subject="plan.json") == plan
    assert current_plan_facts(plan, planning.observe(trust_unsigned=plan.trusted_unsigned)).snapshot_id == snapshot_id
    assert current_plan_facts(plan, planning.observe()).snapshot_id == ""
