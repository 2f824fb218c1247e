"""Unreachable members, and the `--assume-lost` and `--assume-intact` options that declare their state.

These situations were reported from real clusters. tests/real/test_recovery_advice.py follows the recommendations
on real etcd and counts the remaining keys.
"""

from __future__ import annotations

import pytest

from builders.planning import CLUSTER_ID, PlanningHarness, member_id
from builders.planning_result import assert_contains_in_order, suggested_commands
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.recovery.steps import AwaitCluster, ManualStep
from etcd_dr.errors import UsageError
from etcd_dr.hints import hint_commands


def test_offers_to_start_an_unreachable_member_before_offering_a_rollback(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot()
    planning.power_off("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.UNKNOWN}
    assert not result.other_problems
    assert result.recommended is None
    assert result.commands == [
        "etcd-dr recover plan --method start --assume-intact cp3",
        f"etcd-dr recover plan --snapshot {snapshot_id} --allow-data-loss",
    ]


def test_member_that_is_declared_intact_is_started_manually_and_awaited(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.power_off("cp3")
    planning.declare_intact("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.SAID_INTACT}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert not result.recommended.target

    [manual_step] = result.steps(ManualStep)
    assert manual_step.node == "cp3"
    assert manual_step.title == "manual step on cp3: Start etcd"
    assert "systemctl restart --no-block kubelet" in manual_step.instruction
    assert [step.member_ids["cp3"] for step in result.steps(AwaitCluster)] == [member_id("cp3")]


def test_lists_possible_methods_first_with_the_declarations_that_they_require(planning: PlanningHarness) -> None:
    snapshot_id = planning.save_snapshot()
    planning.power_off("cp1", "cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.CANNOT_TELL
    assert result.abnormal_members == {"cp1": MemberVerdict.UNKNOWN, "cp2": MemberVerdict.UNKNOWN}
    assert not result.other_problems
    assert result.recommended is None

    start = result.candidate(RecoveryMethod.START)
    assert start.command == "etcd-dr recover plan --method start --assume-intact cp1 --assume-intact cp2"
    rebuild = result.candidate(RecoveryMethod.REBUILD)
    assert rebuild.command == "etcd-dr recover plan --method rebuild --member cp3 --assume-lost cp1 --assume-lost cp2"
    restore = result.candidate(RecoveryMethod.RESTORE)
    assert restore.command == f"etcd-dr recover plan --snapshot {snapshot_id} --assume-lost cp1 --assume-lost cp2"
    assert " ".join(result.assessment.diagnostic_steps).startswith("cp1")
    assert_contains_in_order(
        " ".join(result.assessment.diagnostic_steps), "--assume-lost cp1", "cp2", "--assume-lost cp2"
    )
    assert [candidate.is_possible for candidate in result.candidates] == [True, True, True, False, False, False]
    error = result.expect_planning_error()
    assert format_etcd_id(CLUSTER_ID) not in error.message


def test_does_not_suggest_intact_for_a_node_without_a_manifest(planning: PlanningHarness) -> None:
    """etcd cannot start until the manifest is restored, regardless of its data."""
    planning.stop("cp2", "cp3")
    planning.node("cp2").launch = None
    planning.node("cp3").launch = None

    result = planning.assess()

    assert result.quorum is QuorumStatus.CANNOT_TELL
    assert result.abnormal_members == {"cp2": MemberVerdict.UNKNOWN, "cp3": MemberVerdict.UNKNOWN}
    assert not result.other_problems
    assert result.recommended is None

    assert not result.candidate(RecoveryMethod.START).is_possible
    assert not any("--assume-intact" in step for step in result.assessment.diagnostic_steps)


def test_does_not_suggest_removing_a_member_without_quorum(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.power_off("cp1", "cp2")
    planning.declare_lost("cp1", "cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp1": MemberVerdict.SAID_LOST, "cp2": MemberVerdict.SAID_LOST}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp3"
    assert not any("member remove" in str(candidate) for candidate in result.candidates)


def test_rejects_a_declaration_for_an_unknown_member(planning: PlanningHarness) -> None:
    """A misspelled name must not be silently ignored."""
    planning.declare_lost("cp9")

    with pytest.raises(UsageError, match="cp1, cp2, cp3"):
        planning.observe()


def test_planning_error_has_a_command_for_each_possible_method(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.power_off("cp1", "cp2")

    error = planning.assess().expect_planning_error()

    assert [method["way"] for method in error.methods if method["command"]] == ["start", "rebuild", "restore"]
    assert hint_commands(error.next_step) == ["etcd-dr recover assess --cluster prod", *suggested_commands(error)]


def test_command_does_not_repeat_a_required_option_that_also_selects_the_method() -> None:
    """For example, an imported snapshot is used only if it is specified."""
    option = "--snapshot 20260820T030000Z-9f2c"

    candidate = Candidate(
        method=RecoveryMethod.RESTORE, summary="", loss=NO_LOSS, named=option, needs=("--assume-lost cp1", option)
    )

    assert candidate.command == f"etcd-dr recover plan {option} --assume-lost cp1"
