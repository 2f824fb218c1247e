"""Assessment of learners, including learners that etcd wrongly lists as voters."""

from __future__ import annotations

from builders.planning import PlanningHarness
from builders.planning_result import assert_contains_in_order
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.steps import AddLearner, UpdatePeerUrls


def test_replaces_a_wiped_learner(planning: PlanningHarness) -> None:
    planning.add_learner("cp4")
    planning.wipe("cp4")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp4": MemberVerdict.WIPED}
    assert result.causes == {"cp4": Cause.LEARNER_STUCK}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp4"

    assert not result.member("cp4").is_voter
    [add_learner] = result.steps(AddLearner)
    assert add_learner.peer_urls == ("https://cp4.example:2380",)


def test_replaces_a_lagging_learner_only_on_request(planning: PlanningHarness) -> None:
    learner = planning.add_learner("cp4")
    learner.raft_applied_index = 1000

    result = planning.assess()
    requested = result.with_options(PlanOptions(method=RecoveryMethod.REPLACE, member="cp4"))

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp4": MemberVerdict.LEARNER}
    assert result.causes == {"cp4": Cause.LEARNER_BEHIND}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.NOTHING
    assert not result.recommended.target

    assert requested.plan.method is RecoveryMethod.REPLACE
    assert requested.plan.chosen.target == "cp4"


def test_replaces_a_learner_that_is_listed_as_a_voter(planning: PlanningHarness) -> None:
    """Such a learner can never be promoted."""
    learner = planning.add_learner("cp4")
    learner.is_called_voter = True

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp4": MemberVerdict.LEARNER}
    assert result.causes == {"cp4": Cause.LEARNER_STUCK}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp4"


def test_learner_that_is_listed_as_a_voter_does_not_count_toward_quorum(planning: PlanningHarness) -> None:
    planning.set_member_count(2)
    learner = planning.add_learner("cp3")
    learner.is_called_voter = True
    planning.wipe("cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp2": MemberVerdict.WIPED, "cp3": MemberVerdict.LEARNER}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp1"

    assert not result.member("cp3").is_voter
    assert_contains_in_order(
        " ".join(result.assessment.notes), "cp3", "listed as a voting member, but is a learner according to its metrics"
    )
    assert " ".join(result.assessment.notes).endswith("corrected role")


def test_reads_the_voters_from_the_database_of_a_running_survivor(planning: PlanningHarness) -> None:
    planning.set_member_count(2)
    learner = planning.add_learner("cp3")
    learner.is_called_voter = True
    planning.store_member_list("cp1", voters=["cp1", "cp2"], learners=["cp3"])
    planning.wipe("cp2", "cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp2": MemberVerdict.WIPED, "cp3": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp1"
    assert [voter.name for voter in result.assessment.voters] == ["cp1", "cp2"]


def test_reads_the_voters_from_the_database_of_a_stopped_survivor(planning: PlanningHarness) -> None:
    planning.set_member_count(2)
    learner = planning.add_learner("cp3")
    learner.is_called_voter = True
    planning.store_member_list("cp1", voters=["cp1", "cp2"], learners=["cp3"])
    planning.wipe("cp2", "cp3")
    planning.stop("cp1")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {
        "cp1": MemberVerdict.DOWN,
        "cp2": MemberVerdict.WIPED,
        "cp3": MemberVerdict.WIPED,
    }
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp1"
    assert [voter.name for voter in result.assessment.voters] == ["cp1", "cp2"]


def test_ignores_removed_members_that_the_database_still_lists(planning: PlanningHarness) -> None:
    planning.set_nodes(["cp1"])
    planning.store_member_list("cp1", voters=["cp1"])
    planning.set_member_count(1)
    planning.stop("cp1")

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {"cp1": MemberVerdict.DOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1"
    assert [member.name for member in result.assessment.members] == ["cp1"]


def test_replaces_a_learner_whose_address_changed(planning: PlanningHarness) -> None:
    """Up to etcd 3.6, updating the peer URLs of a learner would mark it as a voter."""
    planning.add_learner("cp4")
    planning.change_address("cp4")
    planning.member("cp4").start()

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp4": MemberVerdict.LEARNER}
    assert result.causes == {"cp4": Cause.LEARNER_STUCK}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp4"
    assert result.steps(UpdatePeerUrls) == []
