"""An abort recognizes the data that someone else has installed."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest

from builders.plan_position import NAMES, facts, new_cluster_plan, position_of, replacement_plan, step, url
from etcd_dr.domain.kubeadm.steps import JoinControlPlane
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import RecoveryState
from etcd_dr.domain.recovery.plan import aside_suffix
from etcd_dr.workflows.recovery.execution.foreign_data import (
    describe_foreign_data,
    find_nodes_with_foreign_data,
    is_safe_to_undo,
)
from etcd_dr.workflows.recovery.execution.silent_nodes import data_by_node, inspect_nodes
from etcd_dr.workflows.recovery.steps.execution import RecoveryLimits
from fakes.control_plane import FakeControlPlane, FakeData

OLD_DATA = FakeData(cluster_id=0xC1)
NEW_DATA = FakeData(cluster_id=0xC2)
OTHER_DATA = FakeData(cluster_id=0xDD)
DOWN = MemberVerdict.DOWN
RESTORE = new_cluster_plan(facts(QuorumStatus.MAY_RETURN, DOWN, DOWN, DOWN))
REPLACEMENT = replacement_plan(
    facts(QuorumStatus.HELD, MemberVerdict.ANSWERS, MemberVerdict.ANSWERS, MemberVerdict.DAMAGED)
)


@pytest.fixture
def control_plane():
    control_plane = FakeControlPlane.of(*NAMES)
    for node in control_plane.nodes:
        node.data = OLD_DATA
        node.registered_peer_urls = (url(node.name),)
    return control_plane


@pytest.fixture
def cp3(control_plane):
    return control_plane.node("cp3")


def find(position, control_plane):
    ports = SimpleNamespace(control_plane=control_plane, limits=RecoveryLimits())
    reports = inspect_nodes(position.plan.required_nodes, ports)
    return find_nodes_with_foreign_data(position, data_by_node(reports))


@pytest.mark.parametrize(
    ("data", "is_foreign"),
    [
        (OLD_DATA, False),
        (NEW_DATA, False),
        (replace(NEW_DATA, revision=None), False),
        (OTHER_DATA, True),
        (replace(OTHER_DATA, revision=2), True),
        (replace(OTHER_DATA, revision=None), True),
        (replace(OTHER_DATA, revision=1), False),
        (replace(OTHER_DATA, database=b""), False),
        (replace(OTHER_DATA, cluster_id=None), False),
    ],
)
def test_data_of_another_cluster_is_foreign_unless_it_has_no_writes(control_plane, cp3, data, is_foreign):
    cp3.data = data

    assert find(position_of(RESTORE, after="stop-etcd-cp3"), control_plane) == ["cp3"] * is_foreign


def test_inspects_only_the_nodes_that_an_abort_would_change(control_plane, cp3):
    cp3.data = OTHER_DATA
    chosen = RESTORE.chosen.model_copy(update={"method": RecoveryMethod.RESERVE})
    reattachment = RESTORE.model_copy(update={"chosen": chosen})

    assert find(position_of(RESTORE, after="stop-etcd-cp2"), control_plane) == []
    assert find(position_of(reattachment, after="stop-etcd-cp3"), control_plane) == []
    assert find(position_of(RESTORE, after="stop-etcd-cp3"), None) == []


def test_an_unreachable_node_is_left_to_the_abort(control_plane, cp3):
    cp3.data = OTHER_DATA
    cp3.drop_connection()

    assert find(position_of(RESTORE, after="stop-etcd-cp3"), control_plane) == []


@pytest.mark.parametrize(
    ("cluster_id", "verdict", "is_foreign"),
    [("c1", MemberVerdict.UNKNOWN, True), (None, MemberVerdict.WIPED, True), (None, MemberVerdict.UNKNOWN, False)],
)
def test_unknown_data_is_foreign_only_if_the_plan_rules_it_out(control_plane, cp3, cluster_id, verdict, is_foreign):
    plan = new_cluster_plan(facts(QuorumStatus.LOST_FOR_GOOD, DOWN, DOWN, verdict, cluster_id=cluster_id))
    cp3.data = OTHER_DATA

    assert find(position_of(plan, after="stop-etcd-cp3"), control_plane) == ["cp3"] * is_foreign


@pytest.mark.parametrize(("added", "is_foreign"), [(3, False), (4, True)])
def test_the_new_cluster_is_foreign_if_added_members_have_quorum(control_plane, cp3, added, is_foreign):
    cp3.data = NEW_DATA
    cp3.peer_urls_by_member_id = {number: (url(f"cp{number}"),) for number in range(1, 4 + added)}

    assert find(position_of(RESTORE, after="start-etcd-cp3"), control_plane) == ["cp3"] * is_foreign


def test_the_members_that_the_plan_has_joined_are_not_foreign(control_plane, cp3):
    plan = new_cluster_plan(RESTORE.facts, nodes=["cp3"])
    joins = [step(JoinControlPlane, name, peer_urls=(url(name),)) for name in ("cp1", "cp2")]
    plan = plan.model_copy(update={"steps": (*plan.steps, *joins)})
    cp3.data = NEW_DATA
    cp3.peer_urls_by_member_id = {number: (url(name),) for number, name in enumerate(NAMES, start=1)}

    assert find(position_of(plan, during="kubeadm-join-cp2"), control_plane) == []


@pytest.mark.parametrize(
    ("plan", "after", "is_foreign"),
    [
        (RESTORE, "start-etcd-cp3", True),
        (REPLACEMENT, "add-learner", True),
        (REPLACEMENT, "start-etcd-cp3", False),
    ],
)
def test_the_old_id_is_foreign_while_the_old_data_is_aside(control_plane, cp3, plan, after, is_foreign):
    cp3.aside = {"20260101T000000Z-000000000000": OLD_DATA, plan.recovery_id: OLD_DATA}

    assert find(position_of(plan, after=after), control_plane) == ["cp3"] * is_foreign


@pytest.mark.parametrize(("undone", "is_foreign"), [({"start-etcd-cp3"}, False), ({"add-learner"}, True)])
def test_a_retried_abort_keeps_a_member_that_someone_else_has_added(control_plane, cp3, undone, is_foreign):
    cp3.aside = {REPLACEMENT.recovery_id: OLD_DATA}
    position = position_of(REPLACEMENT, after="set-data-aside-cp3")
    progress = replace(position.progress, state=RecoveryState.ABORTING, undone_steps=frozenset(undone))

    assert find(replace(position, progress=progress), control_plane) == ["cp3"] * is_foreign


@pytest.mark.parametrize(
    ("step_type", "node", "is_safe"),
    [
        (steps.StageData, "cp1", True),
        (steps.FenceWriters, "cp1", True),
        (steps.StopEtcd, "cp3", True),
        (steps.StopEtcd, "cp1", False),
        (steps.SetDataAside, "cp3", False),
        (steps.StartEtcd, "cp3", False),
    ],
)
def test_an_abort_starts_etcd_only_on_the_nodes_with_foreign_data(step_type, node, is_safe):
    assert is_safe_to_undo(step(step_type, node), ["cp3"]) is is_safe
    assert is_safe_to_undo(step(step_type, node), [])


def test_names_both_explanations_and_the_old_data_after_it_was_moved():
    before = describe_foreign_data(["cp1"], position_of(RESTORE, after="stop-etcd-cp3"))
    after = describe_foreign_data(["cp1"], position_of(RESTORE, after="set-data-aside-cp2"))

    assert "empty directory" not in before
    assert "empty directory" in after
    assert f"on cp1, cp2 remains in the directories whose names end in {aside_suffix(RESTORE.recovery_id)}" in after
