"""The plans for blank kubeadm machines. `tests/model` checks their safety in every state of the cluster."""

from __future__ import annotations

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from etcd_dr.domain.kubeadm.planning import JOIN_EFFECT, StaticPodPlanning
from etcd_dr.domain.kubeadm.steps import CheckMachines, JoinControlPlane
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planning.method_order import method_for_new_machines
from etcd_dr.domain.snapshots.file_coverage import IDENTITY_FILES
from etcd_dr.domain.snapshots.selection import parse_selector
from etcd_dr.errors import UsageError
from fakes.catalog import control_plane_files_facts
from scenarios.planning.situations import observe_situation, with_newest_manifest


def replace_machines(*lost: str) -> PlanningHarness:
    harness = PlanningHarness()
    harness.save_snapshot()
    harness.power_off(*lost)
    harness.declare_lost(*lost)
    for name in lost:
        harness.add_blank_machine(f"new-{name}")
    return harness


@pytest.mark.parametrize(
    ("lost", "method", "joined"),
    [
        (["cp3"], RecoveryMethod.REPLACE, ["new-cp3"]),
        (["cp2", "cp3"], RecoveryMethod.REBUILD, ["new-cp2", "new-cp3"]),
        (ALL_MEMBERS, RecoveryMethod.RESTORE, ["new-cp2", "new-cp3"]),
    ],
)
def test_one_plan_replaces_every_lost_machine(lost: list[str], method: RecoveryMethod, joined: list[str]) -> None:
    result = replace_machines(*lost).assess()

    assert result.plan.method is method
    assert result.plan.new_machines == {f"new-{name}": name for name in lost}
    assert [step.node for step in result.steps(JoinControlPlane)] == joined
    assert result.unrecovered_members == {}
    assert Plan.model_validate_json(result.plan.model_dump_json()).digest == result.plan.digest


@pytest.mark.parametrize(
    ("options", "method"),
    [
        pytest.param(PlanOptions(), RecoveryMethod.REPLACE, id="no restore point"),
        pytest.param(PlanOptions(selector=parse_selector("latest")), None, id="snapshot"),
        pytest.param(PlanOptions(allow_data_loss=True), None, id="rollback"),
    ],
)
def test_blank_machines_select_the_recommended_method_unless_a_restore_is_requested(
    options: PlanOptions, method: RecoveryMethod | None
) -> None:
    result = replace_machines("cp3").assess()

    chosen = method_for_new_machines(result.assessment, result.candidates, options)

    assert (chosen and chosen.method) is method


def test_recognizes_a_blank_machine_at_an_old_address() -> None:
    harness = PlanningHarness()
    harness.wipe("cp3")
    harness.node("cp3").make_blank()

    result = harness.assess()

    assert result.plan.new_machines == {"cp3": "cp3"}
    assert [step.member for step in result.steps(steps.RemoveMember)] == ["cp3"]


def test_states_what_stops_working_if_the_keys_are_not_stored() -> None:
    chosen = replace_machines(*ALL_MEMBERS).plan().chosen

    assert "existing kubeconfigs stop working" in chosen.model_dump_json()


def test_does_not_warn_if_the_keys_are_stored() -> None:
    files = control_plane_files_facts(*(f"cp1/etc/kubernetes/pki/{name}" for name in IDENTITY_FILES))
    situation = with_newest_manifest(observe_situation(replace_machines(*ALL_MEMBERS)), control_plane_files=files)

    assert StaticPodPlanning().restore_warnings(situation, situation.snapshots[-1]) == ()


def test_a_new_machine_with_data_blocks_every_method() -> None:
    harness = replace_machines("cp3")
    harness.new_nodes.append("cp2")

    error = harness.assess().expect_planning_error()

    assert "cp2 is not a blank machine" in f"{error} {error.next_step}"


def test_an_unreachable_new_machine_blocks_every_method() -> None:
    harness = replace_machines("cp3")
    harness.node("new-cp3").drop_connection(times=1000)

    error = harness.assess().expect_planning_error()

    assert "cannot inspect the new machine new-cp3" in f"{error} {error.next_step}"


def test_the_endpoint_changes_only_with_blank_machines() -> None:
    harness = PlanningHarness()
    harness.wipe("cp3")

    with pytest.raises(UsageError, match="cannot change the endpoint"):
        harness.plan(PlanOptions(control_plane_endpoint="api:6443"))


@pytest.mark.parametrize(("lost", "uses_snapshot"), [(ALL_MEMBERS, True), (("cp2", "cp3"), False)])
def test_control_plane_files_come_from_a_snapshot_only_if_no_node_has_survived(
    lost: tuple[str, ...], uses_snapshot: bool
) -> None:
    harness = replace_machines(*lost)
    harness.wipe(*set(ALL_MEMBERS) - set(lost))

    [check] = harness.assess().steps(CheckMachines)

    assert bool(check.files_snapshot_id) is uses_snapshot


def test_new_endpoint_is_accepted_if_the_plan_sets_up_a_blank_machine() -> None:
    result = replace_machines("cp3").assess(PlanOptions(control_plane_endpoint="lb:6443"))

    assert [check.endpoint for check in result.steps(CheckMachines)] == ["lb:6443"]


@pytest.mark.parametrize("lost", [["cp3"], ["cp2", "cp3"], ALL_MEMBERS])
def test_blank_machine_joins_with_kubeadm_and_the_duration_is_unknown(lost: list[str]) -> None:
    plan = replace_machines(*lost).plan()

    assert plan.chosen.effects[-1].effect == JOIN_EFFECT
    assert plan.chosen.expected_seconds is None


def test_first_blank_machine_is_initialized_with_kubeadm() -> None:
    assert "kubeadm init" in replace_machines(*ALL_MEMBERS).plan().chosen.effects[0].effect


def test_user_is_not_asked_to_delete_lost_nodes_that_the_plan_deletes() -> None:
    harness = replace_machines("cp2")
    harness.power_off("cp3")
    harness.declare_lost("cp3")

    assert "delete node" not in " ".join(harness.plan().afterwards)
