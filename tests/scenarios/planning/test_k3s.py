"""Plans for k3s, which consist of manual steps that use k3s commands."""

from __future__ import annotations

from dataclasses import replace

from builders.planning import ALL_MEMBERS, PlanningHarness
from builders.planning_result import phase
from etcd_dr.domain.nodes.distributions import K3S, DistributionServer
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.planning.planner import propose_candidates
from etcd_dr.domain.recovery.planning.situation import RecoverySituation
from etcd_dr.domain.recovery.steps import ManualStep


def test_restores_with_k3s_cluster_reset(planning: PlanningHarness) -> None:
    planning.use_k3s()
    snapshot_id = planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESTORE
    assert result.recommended.target == snapshot_id

    assert result.phases == [
        phase(ManualStep),
        phase(ManualStep),
        phase(ManualStep, "cp1"),
        phase(ManualStep, "cp1"),
        phase(ManualStep, "cp1"),
        phase(ManualStep, "cp2"),
        phase(ManualStep, "cp3"),
        phase(ManualStep, "cp1"),
        phase(ManualStep),
    ]
    assert (
        f":\n  etcd-dr snapshot download --with-revision-bump {snapshot_id} --to /root/etcd.db\nCopy"
        in result.steps(ManualStep)[0].instruction
    )
    assert result.steps(ManualStep)[0].instruction.endswith("cp1.")
    assert result.steps(ManualStep)[1].instruction.endswith(":\n  systemctl stop k3s")
    assert result.steps(ManualStep)[3].instruction.endswith(
        ":\n  k3s server --cluster-reset --etcd-s3=false --cluster-reset-restore-path=/root/etcd.db"
    )


def test_saves_the_data_of_the_survivor_before_the_reset(planning: PlanningHarness) -> None:
    planning.use_k3s()
    planning.save_snapshot()
    planning.wipe("cp1", "cp2")
    planning.stop("cp3")

    result = planning.assess(PlanOptions(method=RecoveryMethod.REBUILD))

    assert result.phases[:1] == [phase(ManualStep, "cp3")]
    assert "etcd-dr snapshot import" in result.steps(ManualStep)[0].instruction
    assert any("--cluster-reset" in step.instruction for step in result.steps(ManualStep)[1:])


def test_wiped_server_joins_after_its_old_member_is_removed(planning: PlanningHarness) -> None:
    planning.use_k3s()
    planning.save_snapshot()
    planning.wipe("cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp2": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp2"
    assert result.phases == [phase(ManualStep), phase(ManualStep, "cp2")]


def test_lists_the_restore_steps_without_configured_nodes(planning: PlanningHarness) -> None:
    """If only the settings identify k3s, the server names are unknown, so one step covers all remaining servers."""
    planning.set_nodes([])
    planning.save_snapshot()
    result = planning.assess()
    assessment = replace(result.assessment, server=DistributionServer(K3S))

    candidates = propose_candidates(RecoverySituation(assessment, result.observed.catalog))

    restore = next(candidate for candidate in candidates if candidate.method is RecoveryMethod.RESTORE)
    assert any(step.startswith("Join each remaining server") for step in restore.manual_steps)
