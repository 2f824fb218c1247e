"""Recommendations if members have different histories, so that keeping one history discards the other.

These situations were reported from real clusters. tests/real/test_recovery_advice.py follows the recommendations
on real etcd and counts the remaining keys.
"""

from __future__ import annotations

import pytest

from builders.planning import ALL_MEMBERS, CLUSTER_ID, PlanningHarness
from builders.planning_result import assert_contains_in_order, suggested_commands
from etcd_dr.domain.cluster import MemberList, format_etcd_id
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.histories import describe_histories, list_histories
from etcd_dr.domain.recovery.steps import FetchSurvivor, SetDataAside


def run_cp1_as_a_separate_cluster(planning: PlanningHarness) -> None:
    """Make cp1 a single-member cluster. cp2 and cp3 are stopped, with the data of members that cp1 does not list."""
    planning.set_members("cp1")
    planning.set_nodes(ALL_MEMBERS)
    planning.node("cp2").is_running = False
    planning.node("cp3").is_running = False
    planning.update_data("cp2", "cp3", member_id=0x99)


def test_reports_both_histories_after_a_manual_restore_on_one_node(planning: PlanningHarness) -> None:
    run_cp1_as_a_separate_cluster(planning)
    planning.update_data("cp2", "cp3", cluster_id=0xDD, revision=5000)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp2": MemberVerdict.FOREIGN, "cp3": MemberVerdict.FOREIGN}
    assert not result.other_problems
    assert result.recommended is None

    histories = list_histories(result.assessment)
    assert [history.members for history in histories] == [("cp1",), ("cp2", "cp3")]
    assert [history.revision for history in histories] == [1000, 5000]
    assert [history.is_serving for history in histories] == [True, False]
    assert_contains_in_order(describe_histories(result.assessment), format_etcd_id(CLUSTER_ID), "dd", "revision 5000")
    error = result.expect_planning_error()
    assert suggested_commands(error)[:2] == [
        "etcd-dr recover plan --method rebuild --member cp2",
        "etcd-dr recover plan --method replace --member cp2",
    ]


def test_requested_replacement_reports_the_stopped_history_as_lost(planning: PlanningHarness) -> None:
    run_cp1_as_a_separate_cluster(planning)
    planning.update_data("cp2", "cp3", cluster_id=0xDD, revision=5000)

    result = planning.assess(PlanOptions(method=RecoveryMethod.REPLACE, member="cp2"))

    assert result.plan.chosen.loss.revisions is None
    assert_contains_in_order(result.plan.chosen.loss.text, "cp2", "5000")


def test_requested_rebuild_from_the_stopped_history_keeps_all_data(planning: PlanningHarness) -> None:
    run_cp1_as_a_separate_cluster(planning)
    planning.update_data("cp2", "cp3", cluster_id=0xDD, revision=5000)

    result = planning.assess(PlanOptions(method=RecoveryMethod.REBUILD, member="cp2"))

    assert [step.node for step in result.steps(SetDataAside)] == ["cp1", "cp2", "cp3"]
    assert [step.node for step in result.steps(FetchSurvivor)] == ["cp2"]
    assert_contains_in_order(result.plan.chosen.loss.text, "cp1", "1000")


def test_rebuild_from_another_history_requires_the_member_option(planning: PlanningHarness) -> None:
    run_cp1_as_a_separate_cluster(planning)
    planning.update_data("cp2", "cp3", cluster_id=0xDD, revision=5000)

    result = planning.assess(PlanOptions(method=RecoveryMethod.REBUILD))

    error = result.expect_planning_error()
    assert suggested_commands(error) == ["etcd-dr recover plan --method rebuild --member cp2"]


def test_snapshot_ahead_of_both_histories_does_not_change_the_replace_command(planning: PlanningHarness) -> None:
    run_cp1_as_a_separate_cluster(planning)
    planning.update_data("cp2", "cp3", cluster_id=0xDD, revision=5000)
    planning.save_snapshot(revision=9000)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp2": MemberVerdict.FOREIGN, "cp3": MemberVerdict.FOREIGN}
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None
    replace = result.candidate(RecoveryMethod.REPLACE)
    assert replace.command == "etcd-dr recover plan --method replace --member cp2"


def test_loss_includes_a_snapshot_that_is_ahead_of_both_histories(planning: PlanningHarness) -> None:
    run_cp1_as_a_separate_cluster(planning)
    planning.update_data("cp2", "cp3", cluster_id=0xDD, revision=5000)
    snapshot_id = planning.save_snapshot(revision=9000)

    result = planning.assess(PlanOptions(method=RecoveryMethod.REPLACE, member="cp2"))

    assert result.plan.chosen.loss.revisions is None
    assert_contains_in_order(result.plan.chosen.loss.text, snapshot_id, "cp2")


def test_does_not_replace_members_after_the_first_kubeadm_node_bootstraps_again(planning: PlanningHarness) -> None:
    """The first node gets its original cluster ID again."""
    run_cp1_as_a_separate_cluster(planning)
    planning.update_data("cp2", "cp3", revision=5000)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp2": MemberVerdict.FOREIGN, "cp3": MemberVerdict.FOREIGN}
    assert not result.other_problems
    assert result.recommended is None
    assert "bootstrapped again" in result.member("cp2").evidence[-1]


@pytest.mark.parametrize("cluster_id", [CLUSTER_ID, 0xDD])
@pytest.mark.parametrize(("revision", "is_recommended"), [(1, True), (16, False)])
def test_recommends_replacing_a_running_separate_cluster_only_if_it_has_no_writes(
    planning: PlanningHarness, cluster_id: int, revision: int, is_recommended: bool
) -> None:
    separate = planning.member("cp3")
    separate.cluster_id = cluster_id
    separate.revision = revision
    separate.member_list_override = MemberList(cluster_id, (separate.list_entry,))

    result = planning.assess()

    [replacement] = [candidate for candidate in result.candidates if candidate.method is RecoveryMethod.REPLACE]
    assert replacement.is_possible
    assert [candidate for candidate in result.candidates if candidate.is_recommended] == [replacement] * is_recommended


def test_replaces_a_foreign_member_that_has_no_writes(planning: PlanningHarness) -> None:
    planning.member("cp1").cluster_id = 0xDD
    planning.member("cp1").revision = 1

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp1": MemberVerdict.FOREIGN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp1"
    assert result.plan.chosen.loss.revisions == 0


def test_data_from_before_an_earlier_recovery_is_not_a_competing_history(planning: PlanningHarness) -> None:
    run_cp1_as_a_separate_cluster(planning)
    planning.update_data("cp2", "cp3", cluster_id=0xDD, revision=900)
    planning.register_cluster_ids(0xDD, CLUSTER_ID)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp2": MemberVerdict.FOREIGN, "cp3": MemberVerdict.FOREIGN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp2"
    assert not list_histories(result.assessment)


def test_does_not_recommend_replacing_a_member_that_is_ahead_of_the_majority(planning: PlanningHarness) -> None:
    planning.member("cp3").diverge()
    planning.member("cp3").revision = 1040

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DAMAGED}
    assert not result.other_problems
    assert result.recommended is None

    histories = list_histories(result.assessment)
    assert [history.members for history in histories] == [("cp1", "cp2"), ("cp3",)]
    assert [history.revision for history in histories] == [1000, 1040]
    assert [history.is_serving for history in histories] == [True, True]
    error = result.expect_planning_error()
    assert suggested_commands(error) == [
        "etcd-dr recover plan --method rebuild --member cp3",
        "etcd-dr recover plan --method replace --member cp3",
    ]


def test_replacing_a_member_that_is_ahead_reports_its_extra_revisions_as_lost(planning: PlanningHarness) -> None:
    planning.member("cp3").diverge()
    planning.member("cp3").revision = 1040

    result = planning.assess(PlanOptions(method=RecoveryMethod.REPLACE, member="cp3"))

    assert result.plan.chosen.loss.revisions is None
    assert result.plan.chosen.loss.text.startswith("at least 40 revisions")


def test_rebuilds_on_request_from_a_member_that_is_ahead(planning: PlanningHarness) -> None:
    planning.member("cp3").diverge()
    planning.member("cp3").revision = 1040

    result = planning.assess(PlanOptions(method=RecoveryMethod.REBUILD, member="cp3"))

    assert_contains_in_order(result.plan.chosen.loss.text, "cp1, cp2", "1000")
    assert [step.node for step in result.steps(SetDataAside)] == ["cp1", "cp2", "cp3"]


def test_detects_a_member_that_is_ahead_although_the_hashes_match(planning: PlanningHarness) -> None:
    planning.member("cp3").revision = 1200

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DAMAGED}
    assert not result.other_problems
    assert result.recommended is None
    histories = list_histories(result.assessment)
    assert [history.members for history in histories] == [("cp1", "cp2"), ("cp3",)]
    assert [history.revision for history in histories] == [1000, 1200]
    assert [history.is_serving for history in histories] == [True, True]


def test_replaces_a_follower_that_is_missing_revisions(planning: PlanningHarness) -> None:
    planning.member("cp3").revision = 800

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DAMAGED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"
    assert result.plan.chosen.loss.revisions == 0


def test_leader_that_is_missing_revisions_is_a_data_conflict(planning: PlanningHarness) -> None:
    planning.member("cp1").revision = 800

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.causes
    assert not result.assessment.access_problem
    assert result.recommended is None
    assert_contains_in_order(result.assessment.data_conflict, "cp1: revision 800", "cp2: revision 1000")


def test_writes_between_two_status_requests_are_not_a_separate_history(planning: PlanningHarness) -> None:
    planning.member("cp3").diverge()
    planning.member("cp3").revision = 1040
    planning.member("cp3").raft_applied_index = 2041

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DAMAGED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"
    assert result.plan.chosen.loss.revisions == 0


def test_corrupt_alarm_does_not_decide_between_two_survivors(planning: PlanningHarness) -> None:
    """The member with the alarm may have the better data."""
    planning.set_member_count(5)
    planning.wipe("cp1", "cp2", "cp4")
    planning.member("cp3").diverge()
    planning.member("cp3").revision = 1040
    planning.cluster.raise_alarm("cp3", "CORRUPT")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {
        "cp1": MemberVerdict.WIPED,
        "cp2": MemberVerdict.WIPED,
        "cp3": MemberVerdict.DAMAGED,
        "cp4": MemberVerdict.WIPED,
    }
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None
