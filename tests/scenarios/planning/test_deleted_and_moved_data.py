"""Recommendations if the data survives in deleted open files, in another directory or in the WAL.

These situations were reported from real clusters. tests/real/test_recovery_advice.py follows the recommendations
on real etcd and counts the remaining keys.
"""

from __future__ import annotations

from builders.planning import ALL_MEMBERS, CLUSTER_ID, DATA_DIRECTORY, LogLine, PlanningHarness
from builders.planning_result import assert_contains_in_order, assert_step_order, phase
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.nodes.etcd import DataState
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.steps import (
    CopyData,
    FenceWriters,
    FetchSurvivor,
    LiftFence,
    Preflight,
    StartEtcd,
    TakeSnapshot,
)
from fakes.clock import START_TIME

MOVED_DATA_PATH = "/var/lib/etcd/member.old"
RECENT_RECOVERY_ID = f"{START_TIME:%Y%m%dT%H%M%SZ}-0123456789ab"


def test_fetches_the_last_copy_from_deleted_open_files_first(planning: PlanningHarness) -> None:
    """The plan does not use the member's endpoint, because a snapshot request could crash etcd."""
    planning.wipe("cp1", "cp2")
    planning.delete_open_files("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp1": MemberVerdict.WIPED, "cp2": MemberVerdict.WIPED}
    assert result.causes == {"cp3": Cause.FILES_GONE}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp3"

    assert_contains_in_order(
        result.assessment.urgent_actions[0],
        "cp3:\n  for f in /proc/",
        "\n",
        "snapshot save --endpoint https://cp3.example:2379",
    )
    assert result.phases[:2] == [phase(Preflight), phase(FetchSurvivor, "cp3")]
    [fetch_survivor] = result.steps(FetchSurvivor)
    assert fetch_survivor.endpoint == ""
    assert result.steps(CopyData) == []


def test_fetches_the_deleted_files_of_an_unresponsive_member_before_stopping_it(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=101)
    planning.wipe("cp1", "cp2")
    planning.delete_open_files("cp3")
    planning.refuse_connections("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {
        "cp1": MemberVerdict.WIPED,
        "cp2": MemberVerdict.WIPED,
        "cp3": MemberVerdict.DAMAGED,
    }
    assert result.causes == {"cp3": Cause.FILES_GONE}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp3"

    assert "cp3:\n  for f in /proc/" in result.assessment.urgent_actions[0]
    assert not any("snapshot save" in action for action in result.assessment.urgent_actions)
    assert result.phases[:2] == [phase(Preflight), phase(FetchSurvivor, "cp3")]


def test_warns_against_stopping_etcd_if_its_deleted_files_cannot_be_read_yet(planning: PlanningHarness) -> None:
    planning.update_data("cp3", revision=None)
    planning.save_snapshot(revision=101)
    planning.wipe("cp1", "cp2")
    planning.delete_open_files("cp3")
    planning.refuse_connections("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {
        "cp1": MemberVerdict.WIPED,
        "cp2": MemberVerdict.WIPED,
        "cp3": MemberVerdict.DAMAGED,
    }
    assert result.causes == {"cp3": Cause.FILES_GONE}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None

    rebuild = result.candidate(RecoveryMethod.REBUILD)
    assert "Do not stop etcd on cp3" in rebuild.obstacle
    assert rebuild.manual_steps == ()


def test_replaces_all_members_with_deleted_files_in_turn_and_the_leader_last(planning: PlanningHarness) -> None:
    planning.delete_open_files(*ALL_MEMBERS)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert result.causes == dict.fromkeys(ALL_MEMBERS, Cause.FILES_GONE)
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp2,cp3,cp1"

    assert result.phases[:3] == [phase(Preflight), phase(TakeSnapshot), phase(FenceWriters, "cp2")]
    assert_step_order(result.plan, [FenceWriters, LiftFence] * 3)
    assert [step.node for step in result.steps(FenceWriters)] == ["cp2", "cp3", "cp1"]
    assert [step.node for step in result.steps(StartEtcd)] == ["cp2", "cp3", "cp1"]
    assert [step.node for step in result.steps(LiftFence)] == ["cp2", "cp3", "cp1"]


def test_replaces_a_learner_with_deleted_files_before_the_voters(planning: PlanningHarness) -> None:
    """No member can join while the cluster has a learner."""
    planning.add_learner("cp4")
    planning.delete_open_files("cp1", "cp2", "cp3", "cp4")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp4": MemberVerdict.LEARNER}
    assert result.causes == {
        "cp1": Cause.FILES_GONE,
        "cp2": Cause.FILES_GONE,
        "cp3": Cause.FILES_GONE,
        "cp4": Cause.FILES_GONE,
    }
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp4,cp2,cp3,cp1"


def test_replaces_a_running_member_whose_wal_was_deleted(planning: PlanningHarness) -> None:
    """The member would not be able to restart."""
    planning.node("cp3").delete_wal()

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert result.causes == {"cp3": Cause.FILES_GONE}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"
    assert "WAL" in result.member("cp3").evidence[-1]


def test_suggests_moving_data_back_instead_of_restoring_an_older_snapshot(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.move_data(*ALL_MEMBERS, to=MOVED_DATA_PATH)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None
    error = result.expect_planning_error()
    assert f"mv -n -- {MOVED_DATA_PATH} /var/lib/etcd/member" in error.next_step


def test_restores_on_request_despite_moved_data(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot()
    planning.move_data(*ALL_MEMBERS, to=MOVED_DATA_PATH)

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESTORE))

    assert result.plan.method is RecoveryMethod.RESTORE
    assert result.plan.chosen.target == snapshot_id


def test_moved_data_does_not_block_a_replacement_while_the_cluster_has_quorum(planning: PlanningHarness) -> None:
    planning.move_data("cp3", to=MOVED_DATA_PATH)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"
    assert MOVED_DATA_PATH in result.member("cp3").evidence[-1]


def test_empty_cluster_next_to_moved_data_is_a_data_conflict(planning: PlanningHarness) -> None:
    for member in planning.cluster.members:
        member.revision = 1
    state = DataState(
        DATA_DIRECTORY,
        exists=True,
        has_wal=True,
        cluster_id=CLUSTER_ID,
        member_id=1,
        database_bytes=20480,
        set_aside=(MOVED_DATA_PATH,),
        created_at=None,
    )
    planning.set_data_state(*ALL_MEMBERS, state=state)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None
    error = result.expect_planning_error()
    assert f"mv -n -- {MOVED_DATA_PATH} /var/lib/etcd/member" in error.next_step


def test_suggests_resuming_the_interrupted_recovery_that_moved_the_data(planning: PlanningHarness) -> None:
    planning.save_snapshot(hours_ago=2)
    planning.move_data(*ALL_MEMBERS, to=f"/var/lib/etcd.etcd-dr-{RECENT_RECOVERY_ID}")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None
    error = result.expect_planning_error()
    assert f"etcd-dr recover resume {RECENT_RECOVERY_ID}" in error.next_step


def test_ignores_data_moved_by_a_recovery_that_predates_the_newest_snapshot(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot(hours_ago=2)
    planning.move_data(*ALL_MEMBERS, to="/var/lib/etcd.etcd-dr-20200101T000000Z-0123456789ab")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == snapshot_id


def test_ignores_data_left_by_an_aborted_recovery(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot(hours_ago=2)
    planning.move_data(*ALL_MEMBERS, to="/var/lib/etcd.etcd-dr-20990101T000000Z-0123456789ab-abandoned")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == snapshot_id


def test_starts_members_that_have_a_wal_but_no_database(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.delete_database(*ALL_MEMBERS)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2,cp3"
    assert result.plan.chosen.loss.revisions == 0


def test_restores_if_etcd_failed_to_recover_from_the_wal(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot()
    planning.delete_database(*ALL_MEMBERS)
    planning.append_log(*ALL_MEMBERS, line=LogLine.BACKEND_RECOVERY_FAILED)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DAMAGED)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == snapshot_id


def test_does_not_recommend_a_snapshot_while_the_last_wal_is_unexamined(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1", "cp2")
    planning.delete_database("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members["cp3"] is MemberVerdict.DOWN
    assert result.recommended is None
