"""Verdicts for members with damaged, foreign or diverged data."""

from __future__ import annotations

from datetime import timedelta

from builders.planning import ALL_MEMBERS, CLUSTER_ID, PlanningHarness
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from fakes.clock import START_TIME


def test_database_with_a_damaged_page_cannot_be_a_source(planning: PlanningHarness) -> None:
    planning.stop("cp3")
    planning.update_data("cp3", damage="page 7")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DAMAGED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"
    assert not result.member("cp3").can_be_source


def test_database_without_a_wal_can_be_a_source(planning: PlanningHarness) -> None:
    planning.stop("cp3")
    planning.update_data("cp3", has_wal=False)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DAMAGED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"
    assert result.member("cp3").can_be_source


def test_replaces_a_member_that_has_the_data_of_a_removed_member(planning: PlanningHarness) -> None:
    planning.stop("cp3")
    planning.update_data("cp3", member_id=0x99)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DAMAGED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"


def test_data_from_another_cluster_cannot_be_a_source(planning: PlanningHarness) -> None:
    planning.stop("cp3")
    planning.update_data("cp3", cluster_id=0xBAD)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.FOREIGN}
    assert not result.other_problems
    assert result.recommended is None
    assert not result.member("cp3").can_be_source


def test_running_member_of_another_cluster_is_foreign(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.member("cp3").cluster_id = 0xBAD

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.FOREIGN}
    assert not result.other_problems
    assert result.recommended is None
    assert result.assessment.cluster_id == CLUSTER_ID


def test_uses_the_cluster_id_of_the_majority_even_if_the_store_does_not_list_it(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.stop(*ALL_MEMBERS)
    planning.update_data(*ALL_MEMBERS, cluster_id=0xAB)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None

    assert result.assessment.cluster_id == 0xAB
    assert any("recovered outside etcd-dr" in note for note in result.assessment.notes)


def test_diverged_leader_is_a_data_conflict(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.member("cp1").diverge()

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None
    error = result.expect_planning_error()
    assert "leader" in str(error)


def test_two_running_members_with_different_hashes_are_a_data_conflict(planning: PlanningHarness) -> None:
    planning.member("cp2").diverge()
    planning.stop("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None


def test_three_different_revisions_are_a_data_conflict(planning: PlanningHarness) -> None:
    planning.member("cp2").revision = 1100
    planning.member("cp3").revision = 1200

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.causes
    assert not result.assessment.access_problem
    assert result.recommended is None
    assert "no majority" in result.assessment.data_conflict


def test_member_with_a_corrupt_alarm_and_a_different_hash_is_damaged(planning: PlanningHarness) -> None:
    planning.cluster.raise_alarm("cp2", "CORRUPT")
    planning.member("cp2").diverge()

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp2": MemberVerdict.DAMAGED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp2"


def test_different_revisions_without_quorum_are_not_a_data_conflict(planning: PlanningHarness) -> None:
    planning.set_member_count(5)
    planning.stop("cp3", "cp4", "cp5")
    planning.set_progress("cp2", revision=1005, raft_index=1005)
    planning.update_data("cp3", "cp4", wal_revision=1005)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN, "cp4": MemberVerdict.DOWN, "cp5": MemberVerdict.DOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp3,cp4,cp5"


def test_members_under_write_load_are_not_reported_as_diverged(planning: PlanningHarness) -> None:
    """Each member is queried at a different time, and does not read its revision and its index atomically."""

    def write(endpoint: str, method: str) -> None:
        for member in planning.cluster.members:
            member.revision += 7
            member.raft_index += 7
            member.raft_applied_index = member.raft_index - 3

    planning.cluster.on_call = write

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.NOTHING
    assert not result.recommended.target


def test_ignores_modification_times_in_the_future(planning: PlanningHarness) -> None:
    planning.set_last_write_time(START_TIME + timedelta(days=900))

    assessment = planning.observe().assessment

    assert [member.data.written_at for member in assessment.members] == [None, None, None]
    assert any("timedatectl" in note for note in assessment.notes)
