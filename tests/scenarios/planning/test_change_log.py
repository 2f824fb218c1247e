"""Recommendations if the store has a change log to compare with the members' data.

These situations were reported from real clusters. tests/real/test_recovery_advice.py follows the recommendations
on real etcd and counts the remaining keys.
"""

from __future__ import annotations

from datetime import timedelta

from builders.planning import ALL_MEMBERS, PlanningHarness
from builders.planning_result import assert_contains_in_order
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from fakes.clock import START_TIME


def test_rebuilds_from_a_survivor_that_lags_behind_the_change_log(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot(revision=1000, entries=1100)
    planning.record_changes(snapshot_id, first_revision=1001, last_revision=1500)
    planning.stop("cp1")
    planning.wipe("cp2", "cp3")
    planning.update_data("cp1", revision=1400, applied_index=1550)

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


def test_manually_restored_survivor_conflicts_with_the_change_log(planning: PlanningHarness) -> None:
    """The survivor's data is newer although its revision is lower. Its low Raft index reveals the restore."""
    snapshot_id = planning.save_snapshot(revision=1000, entries=1100)
    planning.record_changes(snapshot_id, first_revision=1001, last_revision=1500)
    planning.stop("cp1")
    planning.wipe("cp2", "cp3")
    planning.update_data("cp1", revision=1200, applied_index=205)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {
        "cp1": MemberVerdict.DOWN,
        "cp2": MemberVerdict.WIPED,
        "cp3": MemberVerdict.WIPED,
    }
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None

    assert result.commands == [
        "etcd-dr recover plan --method rebuild --member cp1",
        f"etcd-dr recover plan --snapshot {snapshot_id}",
    ]
    error = result.expect_planning_error()
    assert "restored outside etcd-dr" in error.next_step


def test_running_cluster_with_less_data_than_the_change_log_is_a_data_conflict(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot(revision=1000, entries=1100)
    planning.record_changes(snapshot_id, first_revision=1001, last_revision=1500)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.causes
    assert not result.assessment.access_problem
    assert result.recommended is None

    assert_contains_in_order(
        result.assessment.regression.loss_description, "already missing the data in", "(revision 1500)"
    )
    assert "--allow-data-loss --at" in result.assessment.data_conflict


def test_changes_recorded_during_the_assessment_are_not_a_data_conflict(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot(revision=1000, entries=1100)
    planning.record_changes(snapshot_id, first_revision=1001, last_revision=1001, minutes_ago=0)
    planning.write_during_assessment(up_to_revision=1001)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.NOTHING
    assert not result.recommended.target


def test_user_must_choose_between_two_histories_in_the_change_log(planning: PlanningHarness) -> None:
    older_id = planning.save_snapshot(revision=1000, entries=1100)
    planning.record_changes(older_id, first_revision=1001, last_revision=1500, minutes_ago=40)
    planning.wipe(*ALL_MEMBERS)
    newer_id = planning.save_snapshot(revision=1010, entries=15, hours_ago=0.5)
    planning.record_changes(newer_id, first_revision=1011, last_revision=1100, minutes_ago=5)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.causes
    assert not result.assessment.access_problem
    assert result.recommended is None

    assert f"--at {START_TIME - timedelta(minutes=40):%Y-%m-%dT%H:%M:%SZ}" in result.assessment.data_conflict
    assert result.commands == [f"etcd-dr recover plan --snapshot {newer_id}"]


def test_revision_bump_identifies_the_newer_history(planning: PlanningHarness) -> None:
    older_id = planning.save_snapshot(revision=1000, entries=1100)
    planning.record_changes(older_id, first_revision=1001, last_revision=1500, minutes_ago=40)
    planning.wipe(*ALL_MEMBERS)
    newer_id = planning.save_snapshot(revision=1_001_600, entries=30, hours_ago=0.5)
    planning.record_changes(newer_id, first_revision=1_001_601, last_revision=1_001_700, minutes_ago=5)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == newer_id
