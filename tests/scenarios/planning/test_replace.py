"""Plans that replace a member while the cluster has quorum."""

from __future__ import annotations

from builders.planning import PlanningHarness, member_id, peer_urls_of
from builders.planning_result import assert_contains_in_order, assert_step_order, concurrently, phase
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.kubeadm.steps import AwaitApiServer, AwaitNodes, RestartKubelet
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.steps import (
    AddLearner,
    AwaitCluster,
    FenceWriters,
    LiftFence,
    Preflight,
    PromoteLearner,
    RemoveMember,
    SetDataAside,
    StartEtcd,
    StopEtcd,
    TakeSnapshot,
    VerifyCluster,
)


def test_replaces_a_wiped_member_without_data_loss(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp2": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp2"

    assert any("/var/lib/etcd" in line for line in result.member("cp2").evidence)
    assert result.phases == [
        phase(Preflight),
        phase(TakeSnapshot),
        phase(FenceWriters, "cp2"),
        phase(StopEtcd, "cp2"),
        phase(RemoveMember, "cp2"),
        phase(SetDataAside, "cp2"),
        phase(AddLearner, "cp2"),
        phase(StartEtcd, "cp2"),
        phase(PromoteLearner, "cp2"),
        phase(LiftFence, "cp2"),
        phase(AwaitCluster),
        phase(VerifyCluster),
        concurrently(phase(AwaitApiServer, "cp2"), phase(TakeSnapshot)),
        phase(RestartKubelet, "cp2"),
        phase(AwaitNodes),
    ]
    [start_etcd] = result.steps(StartEtcd)
    assert start_etcd.joins == peer_urls_of("cp1", "cp2", "cp3")
    [remove_member] = result.steps(RemoveMember)
    assert remove_member.undo.startswith("the removal cannot be undone")
    assert "never reuses a member ID" in remove_member.undo
    assert result.plan.chosen.loss.revisions == 0
    assert result.plan.source is None
    assert result.plan.expected is None


def test_stops_a_diverged_member_before_taking_a_snapshot(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.member("cp3").diverge()

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DAMAGED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"

    assert_step_order(result.plan, [StopEtcd, TakeSnapshot])
    assert len(result.steps(TakeSnapshot)) == 1


def test_does_not_replace_a_member_if_too_few_others_are_healthy(planning: PlanningHarness) -> None:
    planning.set_member_count(5)
    planning.member("cp3").diverge()
    planning.power_off("cp4", "cp5")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {
        "cp3": MemberVerdict.DAMAGED,
        "cp4": MemberVerdict.UNKNOWN,
        "cp5": MemberVerdict.UNKNOWN,
    }
    assert not result.other_problems
    assert result.recommended is None
    assert "2 of 4" in result.candidate(RecoveryMethod.REPLACE).obstacle


def test_only_adds_a_member_that_was_already_removed(planning: PlanningHarness) -> None:
    planning.set_member_count(2)
    planning.set_nodes(["cp1", "cp2", "cp3"])
    planning.wipe("cp3")

    result = planning.assess(PlanOptions(method=RecoveryMethod.REPLACE))

    assert result.plan.method is RecoveryMethod.REPLACE
    assert result.plan.chosen.target == "cp3"
    assert result.steps(RemoveMember) == []
    assert [step.member for step in result.steps(AddLearner)] == ["cp3"]


def test_removes_all_lost_voters_but_adds_only_one(planning: PlanningHarness) -> None:
    planning.set_member_count(5)
    planning.wipe("cp4", "cp5")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp4": MemberVerdict.WIPED, "cp5": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp4"

    assert [step.member for step in result.steps(RemoveMember)] == ["cp5", "cp4"]
    [start_etcd] = result.steps(StartEtcd)
    assert start_etcd.joins == peer_urls_of("cp1", "cp2", "cp3", "cp4")
    [await_cluster] = result.steps(AwaitCluster)
    assert await_cluster.may_be_absent == (member_id("cp5"),)
    assert result.unrecovered_members == {"cp5": MemberVerdict.WIPED}


def test_makes_duplicate_member_names_unique_for_the_joining_member(planning: PlanningHarness) -> None:
    planning.wipe("cp3")
    planning.member("cp2").name = "cp1"

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"
    [start] = result.steps(StartEtcd)
    assert list(start.joins) == [f"cp1-{member_id('cp2')}", f"cp1-{member_id('cp1')}", "cp3"]
    assert start.joins["cp3"] == ("https://cp3.example:2380",)


def test_new_node_replaces_an_unreachable_member_only_if_it_is_declared_lost(planning: PlanningHarness) -> None:
    planning.set_nodes(["cp1", "cp2", "cp4"])
    planning.refuse_connections("cp3")
    planning.wipe("cp4")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.UNKNOWN, "cp4": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended is None

    replace = result.candidate(RecoveryMethod.REPLACE)
    assert replace.target == "cp4"
    assert replace.needs == ("--assume-lost cp3",)
    assert f"cp3 (member ID {member_id('cp3')})" in replace.because[0]
    assert replace.because[0].endswith("remove it from the cluster during the recovery.")


def test_removes_the_lost_member_before_a_new_node_joins(planning: PlanningHarness) -> None:
    planning.set_nodes(["cp1", "cp2", "cp4"])
    planning.refuse_connections("cp3")
    planning.wipe("cp4")
    planning.declare_lost("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.SAID_LOST, "cp4": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp4"

    assert [step.member for step in result.steps(RemoveMember)] == ["cp3"]
    [start_etcd] = result.steps(StartEtcd)
    assert start_etcd.joins == peer_urls_of("cp1", "cp2", "cp4")


def test_cannot_replace_a_member_on_an_unreachable_node(planning: PlanningHarness) -> None:
    planning.power_off("cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp2": MemberVerdict.UNKNOWN}
    assert not result.other_problems
    assert result.recommended is None

    replace = result.candidate(RecoveryMethod.REPLACE)
    assert replace.target == "cp2"
    assert not replace.is_possible
    assert_contains_in_order(replace.manual_steps[0], "crictl exec", f"member remove {member_id('cp2')}")


def test_cannot_replace_a_member_on_an_unreachable_node_that_is_declared_lost(planning: PlanningHarness) -> None:
    planning.power_off("cp2")
    planning.declare_lost("cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp2": MemberVerdict.SAID_LOST}
    assert not result.other_problems
    assert result.recommended is None

    replace = result.candidate(RecoveryMethod.REPLACE)
    assert replace.target == "cp2"
    assert not replace.is_possible
    assert_contains_in_order(replace.manual_steps[0], "crictl exec", f"member remove {member_id('cp2')}")


def test_node_without_an_etcd_manifest_must_be_joined_manually(planning: PlanningHarness) -> None:
    planning.wipe("cp2")
    planning.node("cp2").launch = None

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp2": MemberVerdict.UNKNOWN}
    assert not result.other_problems
    assert result.recommended is None
    replace = result.candidate(RecoveryMethod.REPLACE)
    assert_contains_in_order(
        replace.obstacle,
        "If the etcd manifest or unit was moved, move it back",
        f"member remove {member_id('cp2')}",
        "kubeadm join",
    )


def test_unsupported_launch_configuration_blocks_a_replacement(planning: PlanningHarness) -> None:
    planning.wipe("cp2")
    planning.update_launch_config("cp2", problem="--config-file takes precedence")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp2": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended is None
    assert "--config-file" in result.candidate(RecoveryMethod.REPLACE).obstacle


def test_etcd_version_older_than_the_cluster_blocks_a_replacement(planning: PlanningHarness) -> None:
    planning.wipe("cp3")
    planning.node("cp3").etcd_version = "3.4.23"

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended is None
    assert_contains_in_order(result.candidate(RecoveryMethod.REPLACE).obstacle, "3.4.23", "3.5")


def test_request_to_replace_a_healthy_member_lists_the_eligible_members(planning: PlanningHarness) -> None:
    planning.wipe("cp2")

    result = planning.assess(PlanOptions(method=RecoveryMethod.REPLACE, member="cp3"))

    error = result.expect_planning_error()
    assert_contains_in_order(str(error), "cp3", ": cp2")


def test_existing_learner_blocks_a_replacement(planning: PlanningHarness) -> None:
    planning.add_learner("cp4")
    planning.wipe("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.WIPED, "cp4": MemberVerdict.LEARNER}
    assert not result.other_problems
    assert result.recommended is None

    replace = result.candidate(RecoveryMethod.REPLACE)
    assert not replace.is_possible
    assert_contains_in_order(
        replace.manual_steps[0], f"member promote {member_id('cp4')}", f"member remove {member_id('cp4')}"
    )
    error = result.expect_planning_error()
    assert "\nManual step: Promote learner cp4" in error.next_step


def test_replaces_a_member_after_the_learner_is_promoted(planning: PlanningHarness) -> None:
    learner = planning.add_learner("cp4")
    learner.is_learner = False
    planning.wipe("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"


def test_unreachable_learner_must_be_started_before_it_is_promoted(planning: PlanningHarness) -> None:
    planning.add_learner("cp4")
    planning.wipe("cp3")
    planning.power_off("cp4")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.WIPED, "cp4": MemberVerdict.UNKNOWN}
    assert result.causes == {"cp4": Cause.LEARNER_STUCK}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None
    replace = result.candidate(RecoveryMethod.REPLACE)
    assert replace.manual_steps[0].startswith("Start learner cp4, and promote it")
    assert f"member promote {member_id('cp4')}" in replace.manual_steps[0]


def test_replaces_a_wiped_learner_first_and_also_removes_the_wiped_voter(planning: PlanningHarness) -> None:
    planning.add_learner("cp4")
    planning.wipe("cp3", "cp4")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.WIPED, "cp4": MemberVerdict.WIPED}
    assert result.causes == {"cp4": Cause.LEARNER_STUCK}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp4"

    assert [step.member for step in result.steps(RemoveMember)] == ["cp3", "cp4"]
    manual_steps = [step for candidate in result.candidates for step in candidate.manual_steps]
    assert manual_steps[0].startswith("Remove learner cp4:\n")


def test_replaces_a_learner_that_cannot_be_promoted_first(planning: PlanningHarness) -> None:
    learner = planning.add_learner("cp4")
    learner.is_called_voter = True
    planning.wipe("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.WIPED, "cp4": MemberVerdict.LEARNER}
    assert result.causes == {"cp4": Cause.LEARNER_STUCK}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp4"
    manual_steps = [step for candidate in result.candidates for step in candidate.manual_steps]
    assert manual_steps[0].startswith("Remove learner cp4:\n")


def test_reminds_the_user_to_remove_the_systemd_drop_in(planning: PlanningHarness) -> None:
    planning.set_platform("systemd")
    planning.wipe("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"
    assert_contains_in_order(
        " ".join(result.plan.afterwards), "cp3", "zy-etcd-dr-join-20260820T030000Z-000000000001.conf"
    )
