"""Recommendations if a node's manifest still has `--force-new-cluster`.

These situations were reported from real clusters. tests/real/test_recovery_advice.py follows the recommendations
on real etcd and counts the remaining keys.
"""

from __future__ import annotations

from builders.planning import PlanningHarness
from builders.planning_result import assert_step_order, phase
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.steps import ManualStep, Preflight, StartEtcd

FLAG_LOCATION = "/etc/kubernetes/manifests/etcd.yaml, line 23"


def test_flag_must_be_removed_before_the_member_starts(planning: PlanningHarness) -> None:
    """Starting the member with the flag would make the other members exit."""
    planning.stop("cp3")
    planning.update_launch_config("cp3", forces_new_cluster=FLAG_LOCATION)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert result.causes == {"cp3": Cause.FORCES_NEW_CLUSTER}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.FORCES_NEW_CLUSTER

    repair = result.candidate(RecoveryMethod.REPAIR)
    assert FLAG_LOCATION in repair.manual_steps[0]
    assert result.phases[:2] == [phase(Preflight), phase(ManualStep, "cp3")]
    assert_step_order(result.plan, [ManualStep, StartEtcd])


def test_flag_is_reported_in_a_healthy_cluster(planning: PlanningHarness) -> None:
    planning.update_launch_config("cp3", forces_new_cluster=FLAG_LOCATION)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert result.causes == {"cp3": Cause.FORCES_NEW_CLUSTER}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.FORCES_NEW_CLUSTER
    assert "cp3" in result.candidate(RecoveryMethod.NOTHING).obstacle


def test_flag_blocks_a_replacement(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp3")
    planning.update_launch_config("cp3", forces_new_cluster=FLAG_LOCATION)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.WIPED}
    assert result.causes == {"cp3": Cause.FORCES_NEW_CLUSTER}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.FORCES_NEW_CLUSTER
    replace = result.candidate(RecoveryMethod.REPLACE)
    assert FLAG_LOCATION in replace.obstacle


def test_flag_blocks_a_rebuild(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp2", "cp3")
    planning.update_launch_config("cp3", forces_new_cluster=FLAG_LOCATION)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp2": MemberVerdict.WIPED, "cp3": MemberVerdict.WIPED}
    assert result.causes == {"cp3": Cause.FORCES_NEW_CLUSTER}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None
    rebuild = result.candidate(RecoveryMethod.REBUILD)
    assert FLAG_LOCATION in rebuild.obstacle
