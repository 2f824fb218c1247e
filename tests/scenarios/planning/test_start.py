"""Plans that start members with their existing data."""

from __future__ import annotations

import pytest

from builders.planning import ALL_MEMBERS, CLUSTER_ID, PlanningHarness, member_id, peer_urls_of
from builders.planning_result import assert_contains_in_order, concurrently, phase, suggested_commands
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.kubeadm.steps import AwaitApiServer, AwaitNodes, RestartKubelet, VerifyKubernetes
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.steps import AwaitCluster, ManualStep, Preflight, StartEtcd, TakeSnapshot, VerifyCluster


def test_starts_all_stopped_members_and_expects_the_original_cluster_id(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.stop(*ALL_MEMBERS)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2,cp3"

    assert result.phases == [
        phase(Preflight),
        phase(StartEtcd, *ALL_MEMBERS),
        phase(AwaitCluster),
        phase(VerifyCluster),
        phase(RestartKubelet, *ALL_MEMBERS),
        concurrently(phase(AwaitApiServer, *ALL_MEMBERS), phase(TakeSnapshot)),
        phase(VerifyKubernetes),
        phase(AwaitNodes),
    ]
    assert result.plan.chosen.loss.seconds == 0.0
    assert result.plan.chosen.loss.revisions == 0
    assert result.assessment.highest_observed_revision == 1000
    [await_cluster] = result.steps(AwaitCluster)
    assert await_cluster.cluster_id == format_etcd_id(CLUSTER_ID)
    assert await_cluster.endpoints == (
        "https://cp1.example:2379",
        "https://cp2.example:2379",
        "https://cp3.example:2379",
    )


@pytest.mark.parametrize(
    "options",
    [
        pytest.param(PlanOptions(method=RecoveryMethod.RESTORE), id="restore"),
        pytest.param(PlanOptions(method=RecoveryMethod.RESTORE, allow_data_loss=True), id="restore with rollback"),
        pytest.param(PlanOptions(method=RecoveryMethod.REBUILD), id="rebuild"),
    ],
)
def test_does_not_create_a_new_cluster_if_the_members_can_be_started(
    planning: PlanningHarness, options: PlanOptions
) -> None:
    planning.save_snapshot()
    planning.stop(*ALL_MEMBERS)

    result = planning.assess()
    requested = result.with_options(options)

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2,cp3"

    error = requested.expect_planning_error()
    assert suggested_commands(error) == []


def test_waits_for_a_member_that_is_running_but_unresponsive(planning: PlanningHarness) -> None:
    planning.stop("cp1", "cp2")
    planning.refuse_connections("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2,cp3"

    start = result.candidate(RecoveryMethod.START)
    assert [effect.node for effect in start.effects] == ["cp1", "cp2", "cp3"]
    assert start.effects[0].effect == "start etcd with its existing data"
    assert start.effects[1].effect == "start etcd with its existing data"
    assert "crictl stop --timeout 20" in start.effects[2].effect


def test_waits_for_partitioned_members(planning: PlanningHarness) -> None:
    for member in planning.cluster.members:
        member.is_partitioned = True

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert not result.abnormal_members
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert not result.recommended.target
    assert result.phases == [
        phase(Preflight),
        phase(AwaitCluster),
        phase(VerifyCluster),
        phase(RestartKubelet, *ALL_MEMBERS),
        concurrently(phase(AwaitApiServer, *ALL_MEMBERS), phase(TakeSnapshot)),
        phase(VerifyKubernetes),
        phase(AwaitNodes),
    ]


def test_does_not_wait_for_a_wiped_member_and_reports_it_as_unrecovered(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1")
    planning.stop("cp2", "cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {"cp1": MemberVerdict.WIPED, "cp2": MemberVerdict.DOWN, "cp3": MemberVerdict.DOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp2,cp3"

    [await_cluster] = result.steps(AwaitCluster)
    assert await_cluster.may_be_absent == (member_id("cp1"),)
    assert [step.node for step in result.steps(StartEtcd)] == ["cp2", "cp3"]
    assert result.unrecovered_members == {"cp1": MemberVerdict.WIPED}


def test_does_not_wait_for_a_wiped_member_that_only_the_databases_list(planning: PlanningHarness) -> None:
    planning.stop("cp1", "cp2")
    planning.wipe("cp3")
    planning.store_member_list("cp1")
    planning.store_member_list("cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {"cp1": MemberVerdict.DOWN, "cp2": MemberVerdict.DOWN, "cp3": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2"
    [await_cluster] = result.steps(AwaitCluster)
    assert await_cluster.may_be_absent == (member_id("cp3"),)


def test_does_not_report_a_running_learner_as_unrecovered(planning: PlanningHarness) -> None:
    planning.set_member_count(5)
    planning.stop("cp4")
    planning.wipe("cp5")
    planning.add_learner("cp6")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {
        "cp4": MemberVerdict.DOWN,
        "cp5": MemberVerdict.WIPED,
        "cp6": MemberVerdict.LEARNER,
    }
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp4"
    assert result.unrecovered_members == {"cp5": MemberVerdict.WIPED}


def test_members_that_are_declared_intact_are_started_manually(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.power_off("cp1", "cp2")
    planning.declare_intact("cp1", "cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {"cp1": MemberVerdict.SAID_INTACT, "cp2": MemberVerdict.SAID_INTACT}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert not result.recommended.target
    assert result.phases[:3] == [phase(Preflight), phase(ManualStep, "cp1"), phase(ManualStep, "cp2")]


def test_starts_a_voter_that_was_added_but_never_started(planning: PlanningHarness) -> None:
    planning.set_member_count(2)
    planning.wipe("cp2")
    planning.member("cp2").name = ""

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {"cp2": MemberVerdict.NEVER_STARTED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp2"

    [start_etcd] = result.steps(StartEtcd)
    assert start_etcd.node == "cp2"
    assert start_etcd.joins == peer_urls_of("cp1", "cp2")
    assert list(start_etcd.joins) == ["cp1", "cp2"]


def test_unstarted_voter_without_a_node_must_be_started_manually_or_declared_lost(planning: PlanningHarness) -> None:
    planning.set_member_count(1)
    voter_id = planning.add_unstarted_voter_without_node("cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {voter_id: MemberVerdict.NEVER_STARTED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert not result.recommended.target
    start = result.candidate(RecoveryMethod.START)
    assert_contains_in_order(
        start.manual_steps[0],
        "10.0.0.7",
        f"rebuild the cluster from a surviving member:\n  etcd-dr restore --assume-lost {voter_id}",
    )


def test_rebuilds_if_an_unstarted_voter_that_quorum_requires_is_declared_lost(planning: PlanningHarness) -> None:
    planning.set_member_count(1)
    voter_id = planning.add_unstarted_voter_without_node("cp2")
    planning.declare_lost(voter_id)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {voter_id: MemberVerdict.SAID_LOST}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp1"


def test_suggests_removing_an_unstarted_voter_while_the_cluster_has_quorum(planning: PlanningHarness) -> None:
    voter_id = planning.add_unstarted_voter_without_node("cp4")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {voter_id: MemberVerdict.NEVER_STARTED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert not result.recommended.target

    start = result.candidate(RecoveryMethod.START)
    assert f"member remove {voter_id}" in start.manual_steps[0]
    assert not any("--assume-lost" in step for step in start.manual_steps)


def test_unstarted_voter_does_not_require_a_rebuild_if_other_members_can_start(planning: PlanningHarness) -> None:
    voter_id = planning.add_unstarted_voter_without_node("cp4")
    planning.stop("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {voter_id: MemberVerdict.NEVER_STARTED, "cp3": MemberVerdict.DOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp3"

    start = result.candidate(RecoveryMethod.START)
    assert f"--assume-lost {voter_id}" in start.manual_steps[0]
    assert not any("rebuild" in step for step in start.manual_steps)


def test_starts_the_other_members_after_an_unstarted_voter_is_declared_lost(planning: PlanningHarness) -> None:
    voter_id = planning.add_unstarted_voter_without_node("cp4")
    planning.stop("cp3")
    planning.declare_lost(voter_id)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {voter_id: MemberVerdict.SAID_LOST, "cp3": MemberVerdict.DOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp3"
