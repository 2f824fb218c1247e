"""Step IDs, and the step sequences that several recovery methods share."""

from __future__ import annotations

import pytest

from builders.planner_input import (
    cluster_with_quorum,
    steps_of,
)
from etcd_dr.domain.kubeadm.kubernetes_plan import start_first_api_server
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.planning.step_list import StepList, insert_steps


def test_numbers_the_steps_from_one() -> None:
    plan = StepList(cluster_with_quorum())

    plan.add_on_nodes(steps.StopEtcd, ["node1", "node2"], why="the cluster is being restored")

    assert [step.id for step in plan] == ["01-stop-etcd-node1", "02-stop-etcd-node2"]


def test_assigns_an_instruction_that_contains_a_colon_to_its_node() -> None:
    plan = StepList(cluster_with_quorum())

    plan.add_manual_steps(["node2: Renew this file: peer.crt"])

    [step] = steps_of(plan, steps.ManualStep)
    assert (step.node, step.instruction) == ("node2", "Renew this file: peer.crt")


@pytest.mark.parametrize(("platform", "uses_given_reason"), [("static-pod", True), ("talos", False)])
def test_compaction_keeps_its_own_explanation_on_talos(platform: str, uses_given_reason: bool) -> None:
    plan = get_platform(platform).planning.step_list(cluster_with_quorum(platform=platform))

    plan.free_space(plan.assessment.members, why="the database is full")

    [compact] = steps_of(plan, steps.CompactHistoryStep)
    assert (compact.why == "the database is full") is uses_given_reason


@pytest.mark.parametrize(("nodes", "started_first"), [(["node1"], []), (["node1", "node2"], ["node1"])])
def test_starts_one_api_server_first_only_if_there_are_several(nodes: list[str], started_first: list[str]) -> None:
    plan = StepList(cluster_with_quorum())

    start_first_api_server(plan, nodes)

    assert [step.node for step in plan] == started_first


def test_renumbers_the_steps_after_an_insertion() -> None:
    plan = StepList(cluster_with_quorum())
    plan.add_on_nodes(steps.StopEtcd, ["node1", "node2"], why="the cluster is being restored")
    first, second = plan

    assert [step.id for step in insert_steps([first], [(0, second)])] == ["01-stop-etcd-node2", "02-stop-etcd-node1"]
