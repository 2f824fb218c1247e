"""The obstacles, sources and effects of recovery candidates on Talos."""

from __future__ import annotations

from dataclasses import replace

import pytest

from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.members.observation import NOT_PROBED
from etcd_dr.domain.recovery.assessment import (
    MemberVerdict,
    NodeInspection,
    QuorumStatus,
)
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.planning.new_cluster import choose_new_members
from etcd_dr.domain.talos import methods as talos
from etcd_dr.domain.talos.methods import IN_CONTAINER
from unit.domain.talos.talos_nodes import (
    HAS_DATA,
    UNREACHABLE_NODE,
    assess_nodes,
    candidate_for,
    candidates_for,
    failed_node,
    node,
    serving_cluster,
    with_member,
)


def test_start_lists_the_nodes_to_reboot() -> None:
    start = candidate_for(assess_nodes(failed_node(1), failed_node(2), node(3)), RecoveryMethod.START)

    assert start.is_possible
    assert start.summary.startswith("reboot 10.0.0.1, 10.0.0.2 ")


def test_start_requires_a_stopped_member() -> None:
    start = candidate_for(serving_cluster(), RecoveryMethod.START)

    assert "no stopped member" in start.obstacle
    assert "the nodes of the stopped members" in start.summary


def test_start_requires_enough_members_for_quorum() -> None:
    start = candidate_for(assess_nodes(failed_node(1), node(2), node(3)), RecoveryMethod.START)

    assert "would not restore quorum" in start.obstacle


def test_repair_requires_a_node_for_each_member() -> None:
    assessment = with_member(serving_cluster(alarms=("NOSPACE",)), "cp2", node="")

    assert candidate_for(assessment, RecoveryMethod.REPAIR).obstacle == "no node is configured for cp2"


def test_repair_requires_quorum() -> None:
    assessment = replace(serving_cluster(alarms=("NOSPACE",)), quorum=QuorumStatus.MAY_RETURN)

    assert "requires quorum" in candidate_for(assessment, RecoveryMethod.REPAIR).obstacle


def test_only_the_repair_of_a_full_database_mentions_compaction() -> None:
    full = serving_cluster(alarms=("NOSPACE",))
    false_alarm = with_member(serving_cluster(alarms=("CORRUPT",)), "cp3", cause=Cause.FALSE_CORRUPT)

    assert "does not support compaction" in candidate_for(full, RecoveryMethod.REPAIR).reasons[-1]
    assert "compaction" not in candidate_for(false_alarm, RecoveryMethod.REPAIR).reasons[-1]


def test_offers_to_replace_a_learner_but_not_the_healthy_voters() -> None:
    assessment = with_member(serving_cluster(), "cp3", verdict=MemberVerdict.LEARNER, is_voter=False)

    candidates = candidates_for(assessment)

    assert [candidate.target for candidate in candidates if candidate.method is RecoveryMethod.REPLACE] == ["cp3"]


def test_init_machine_blocks_a_replacement() -> None:
    assessment = serving_cluster(node(1, HAS_DATA), node(2, HAS_DATA), node(3, machine_type="init"))

    assert "machine type init" in candidate_for(assessment, RecoveryMethod.REPLACE).obstacle


def test_prefers_a_responding_survivor_to_a_stopped_survivor() -> None:
    assessment = with_member(assess_nodes(failed_node(1), failed_node(2)), "cp2", verdict=MemberVerdict.ANSWERS)

    assert talos.choose_survivor(assessment, PlanOptions()).survivor.name == "cp2"


@pytest.mark.parametrize(
    ("older", "newer"),
    [
        ({"applied_index": 10}, {"applied_index": 11}),
        ({"applied_index": None}, {"applied_index": 1}),
        ({"revision": 10}, {"revision": 11}),
        ({"revision": None}, {"revision": 1}),
    ],
)
def test_prefers_the_survivor_with_the_most_known_progress(older: dict[str, int | None], newer: dict[str, int]) -> None:
    assessment = assess_nodes(failed_node(1), failed_node(2))
    assessment = with_member(assessment, "cp1", verdict=MemberVerdict.ANSWERS, **older)
    assessment = with_member(assessment, "cp2", verdict=MemberVerdict.ANSWERS, **newer)

    assert talos.choose_survivor(assessment, PlanOptions()).survivor.name == "cp2"


@pytest.mark.parametrize(
    ("requested", "obstacle"), [("", "no member with usable data"), ("cp1", "cp1 has no usable data")]
)
def test_damaged_member_is_not_a_survivor(requested: str, obstacle: str) -> None:
    assessment = with_member(assess_nodes(failed_node(1)), "cp1", verdict=MemberVerdict.DAMAGED)

    choice = talos.choose_survivor(assessment, PlanOptions(member=requested))

    assert choice.survivor is None
    assert obstacle in choice.preconditions.obstacle


def test_survivor_choice_quotes_only_the_concluding_evidence() -> None:
    assessment = with_member(assess_nodes(failed_node(1)), "cp1", evidence=("no response", "etcd failed", "has data"))

    assert talos.choose_survivor(assessment, PlanOptions()).reasons == ("has data",)


def test_reports_a_container_instead_of_the_disk_space_after_an_impossible_wipe() -> None:
    assessment = assess_nodes(failed_node(1, mode="container", free=1000, size=1000), node(2, free=1000))

    assert IN_CONTAINER in candidate_for(assessment, RecoveryMethod.RESTORE).obstacle


def test_reports_each_full_disk_once_and_accounts_for_the_wipe() -> None:
    assessment = assess_nodes(failed_node(1, free=10**6, size=10**6), node(2, free=10**6))

    obstacle = candidate_for(assessment, RecoveryMethod.RESTORE).obstacle

    assert obstacle.count("10.0.0.1 (1.0 MB free after the wipe,") == 1
    assert obstacle.count("10.0.0.2 (1.0 MB free,") == 1


def test_old_talos_release_can_restore_with_a_single_address() -> None:
    assert candidate_for(assess_nodes(node(1, tag="v1.9.6")), RecoveryMethod.RESTORE).is_possible


def test_bootstrap_choice_tolerates_a_missing_talos_report() -> None:
    assessment = assess_nodes(node(1))
    planned = choose_new_members(assessment)
    assessment = with_member(assessment, "cp1", node_state=NOT_PROBED)

    assert talos.choose_bootstrap_member(assessment, planned, source_bytes=1000) == (planned.members[0], "")


@pytest.mark.parametrize(
    ("address", "reason"),
    [("10.0.0.3", "node 10.0.0.3 cannot be inspected"), ("", "does not match any configured node")],
)
def test_explains_why_a_member_may_still_have_old_data(address: str, reason: str) -> None:
    assessment = with_member(assess_nodes(node(1), node(2), UNREACHABLE_NODE), "10.0.0.3", node=address)

    assert reason in candidate_for(assessment, RecoveryMethod.RESTORE).obstacle


@pytest.mark.parametrize(
    ("inspection", "description"),
    [
        (node(1), "no wipe is needed"),
        (failed_node(1), "wipe the EPHEMERAL partition."),
        (failed_node(1, etcd_free=1 << 40), "wipe the ETCD partition,"),
    ],
)
def test_restore_lists_the_partitions_that_it_wipes(inspection: NodeInspection, description: str) -> None:
    [effect] = candidate_for(assess_nodes(inspection), RecoveryMethod.RESTORE).effects

    assert effect.node == "10.0.0.1"
    assert description in effect.effect
