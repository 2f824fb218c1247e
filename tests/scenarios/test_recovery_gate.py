"""The executor observes the cluster again before it stops or moves anything.

tests/model/interruptions combines every step with every event. These examples show what the user is told.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.recovery import RecoveryHarness, after_step
from etcd_dr.cli.platforms import platform_cli
from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.execution.journal import EntryKind, RecoveryState
from etcd_dr.errors import NodeFault, PlanStale, StepFailed
from etcd_dr.hints import hint_commands


@pytest.fixture
def without_quorum(recovery: RecoveryHarness) -> RecoveryHarness:
    recovery.keep_old_data()
    recovery.quorum = QuorumStatus.MAY_RETURN
    recovery.revisions_by_node = {"cp1": 100, "cp2": 100, "cp3": 100}
    return recovery


def regain_quorum(recovery: RecoveryHarness) -> None:
    recovery.quorum = QuorumStatus.HELD


def test_aborts_itself_if_quorum_returns_during_the_preparation(without_quorum):
    recovery = without_quorum

    with pytest.raises(PlanStale, match="regained quorum") as raised:
        recovery.run(on_entry=after_step("stage-data", lambda: regain_quorum(recovery)))

    assert not recovery.node_calls & {"fence_writers", "stop_etcd"}
    assert not any(node.staged for node in recovery.control_plane.nodes)
    assert recovery.position.progress.state is RecoveryState.ABORTED
    assert not recovery.is_locked
    assert hint_commands(raised.value.next_step) == ["etcd-dr restore"]


def test_starts_the_old_cluster_again_if_it_has_accepted_writes_while_it_was_stopped(without_quorum):
    recovery = without_quorum
    cp1, cp2, cp3 = recovery.control_plane.nodes

    def write() -> None:
        cp3.is_running = True
        for node in (cp1, cp3):
            node.update_data(revision=150)

    with pytest.raises(PlanStale, match="m1 has reached revision 150") as raised:
        recovery.run(on_entry=after_step("fence-writers", write))

    assert "set_data_aside" not in recovery.node_calls
    assert all(node.is_running and all(node.writers.values()) for node in (cp1, cp2, cp3))
    assert "started again" in raised.value.next_step


def test_leaves_the_decision_to_the_user_after_data_was_moved(without_quorum):
    recovery = without_quorum
    recovery.run_until_node_fails("set_data_aside")
    regain_quorum(recovery)
    before = recovery.node_states

    with pytest.raises(PlanStale) as raised:
        recovery.resume()

    assert recovery.node_states == before
    assert recovery.is_locked
    assert recovery.journal[-1].kind is EntryKind.STOPPED
    assert f"etcd-dr recover abort {recovery.plan.recovery_id}" in hint_commands(raised.value.next_step)


def test_stops_nothing_if_a_node_cannot_be_inspected_and_can_be_resumed(without_quorum):
    recovery = without_quorum
    node = recovery.control_plane.node("cp3")

    with pytest.raises(StepFailed):
        recovery.run(on_entry=after_step("stage-data-cp3", lambda: node.drop_connection("inspect")))
    calls = recovery.node_calls
    recovery.resume()

    assert not calls & {"fence_writers", "stop_etcd"}
    assert recovery.is_recovered()


def test_abort_keeps_a_member_running_that_the_user_has_started(without_quorum):
    recovery = without_quorum
    recovery.run_until_node_fails("stop_etcd")
    cp3 = recovery.control_plane.node("cp3")
    cp3.is_running = True
    cp3.deny("stop_etcd", times=1)

    recovery.abort()

    assert all(node.is_running for node in recovery.control_plane.nodes)


@pytest.mark.parametrize(
    ("failed_call", "has_old_id"), [("stop_etcd", False), ("place_data", False), ("place_data", True)]
)
def test_abort_keeps_a_manual_restore_and_starts_no_second_cluster(without_quorum, failed_call, has_old_id):
    recovery = without_quorum
    cp1, cp2, cp3 = recovery.control_plane.nodes
    restored = replace(cp1.data, revision=70, cluster_id=cp1.data.cluster_id if has_old_id else 0xBEEF)
    cp2.deny(failed_call, times=1)
    recovery.run_expecting_failure()
    cp1.data, cp1.is_running, cp2.is_running = restored, True, False

    outcome = recovery.abort()

    assert cp1.data == restored
    assert [node.is_running for node in (cp1, cp2, cp3)] == [True, False, False]
    assert all(cp1.writers.values())
    assert not recovery.is_locked
    assert any("The data on cp1 was changed" in warning for warning in outcome.warnings)


def test_full_disk_releases_the_prepared_data_of_all_nodes(without_quorum):
    recovery = without_quorum
    recovery.control_plane.node("cp2").fail("stage_data", NodeFault("no space", context={"reason": "disk-full"}))

    recovery.run_expecting_failure()
    staged = [node.name for node in recovery.control_plane.nodes if node.staged]
    recovery.resume()

    assert staged == []
    assert recovery.is_recovered()


def test_warns_if_the_safety_snapshot_is_old_and_cannot_be_repeated(recovery):
    recovery.keep_old_data()
    recovery.start_members()
    recovery.quorum = QuorumStatus.HELD
    plan = recovery.restore_plan()
    warnings = []
    [snapshot] = [step for step in plan.steps if step.kind == "take-snapshot"]
    first_stop = next(step for step in plan.steps if step.kind == "fence-writers")
    safety = snapshot.model_copy(
        update={"id": "safety", "phase": first_stop.phase - 1, "cluster_id": plan.facts.cluster_id}
    )
    position = plan.steps.index(first_stop)
    plan = plan.model_copy(update={"steps": (*plan.steps[:position], safety, *plan.steps[position:])})

    def write_and_lose_quorum() -> None:
        recovery.quorum = QuorumStatus.MAY_RETURN
        recovery.revisions_by_node = {"cp1": 100}

    ports = replace(recovery.recovery_ports(), warn=warnings.append)
    recovery.run(plan, ports=ports, on_entry=after_step("safety", write_and_lose_quorum))

    assert recovery.is_recovered()
    assert ["up to revision 100" in warning for warning in warnings] == [True]


@pytest.mark.parametrize(
    ("failed_call", "is_serving", "loses_writes"),
    [
        ("stage_data", True, False),
        ("stop_etcd", True, False),
        ("place_data", False, False),
        ("place_data", True, True),
        ("start_etcd", False, True),
    ],
)
def test_abort_states_a_loss_only_if_other_data_may_have_served(without_quorum, failed_call, is_serving, loses_writes):
    without_quorum.control_plane.node("cp2").deny(failed_call, times=1)
    without_quorum.run_expecting_failure()

    statement = platform_cli("systemd").describe_abort(without_quorum.position, is_serving=lambda: is_serving)

    assert ("loses all writes" in statement) == loses_writes
    assert ("nothing is lost" in statement) != loses_writes
