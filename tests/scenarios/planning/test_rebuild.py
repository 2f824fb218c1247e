"""Plans that build a new cluster from the data of a surviving member."""

from __future__ import annotations

import re

from builders.planning import ALL_MEMBERS, PlanningHarness
from builders.planning_result import (
    assert_consecutive_phases,
    assert_contains_in_order,
    assert_step_order,
    concurrently,
    phase,
)
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.kubeadm.steps import (
    AwaitApiServer,
    AwaitNodes,
    RestartKubelet,
    StartFirstApiServer,
    VerifyKubernetes,
)
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.steps import (
    AcceptClusterId,
    AwaitCluster,
    BuildData,
    CompactHistory,
    DefragmentMember,
    DisarmAlarms,
    FenceWriters,
    FetchSurvivor,
    LiftFence,
    ManualStep,
    PlaceData,
    Preflight,
    ProtectWorkloads,
    SetDataAside,
    StageData,
    StartEtcd,
    StopEtcd,
    TakeSnapshot,
    UploadSource,
    VerifyCluster,
)

GIB = 1 << 30


def test_rebuilds_from_the_survivor_when_two_of_three_disks_are_lost(planning: PlanningHarness) -> None:
    """The survivor is newer than the snapshot. Its data is fetched before anything is stopped."""
    planning.save_snapshot()
    planning.wipe("cp1", "cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp1": MemberVerdict.WIPED, "cp2": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp3"

    assert result.phases == [
        phase(Preflight),
        phase(FetchSurvivor, "cp3"),
        phase(ProtectWorkloads),
        concurrently(phase(UploadSource, *ALL_MEMBERS), phase(BuildData, *ALL_MEMBERS)),
        phase(StageData, *ALL_MEMBERS),
        phase(FenceWriters, *ALL_MEMBERS),
        phase(StopEtcd, *ALL_MEMBERS),
        phase(RestartKubelet, *ALL_MEMBERS),
        phase(SetDataAside, *ALL_MEMBERS),
        phase(PlaceData, *ALL_MEMBERS),
        phase(StartEtcd, "cp1"),
        phase(StartEtcd, "cp2"),
        phase(StartEtcd, "cp3"),
        phase(AwaitCluster),
        phase(DisarmAlarms),
        phase(VerifyCluster),
        phase(StartFirstApiServer, "cp1"),
        concurrently(phase(LiftFence, *ALL_MEMBERS), phase(AcceptClusterId)),
        concurrently(phase(AwaitApiServer, *ALL_MEMBERS), phase(TakeSnapshot)),
        phase(RestartKubelet, *ALL_MEMBERS),
        phase(VerifyKubernetes),
        phase(AwaitNodes),
    ]
    assert result.plan.chosen.loss.seconds is None
    assert result.plan.chosen.loss.revisions is None
    assert "cp3" in result.plan.chosen.loss.text
    assert result.plan.source.kind == "survivor"
    assert result.plan.source.revision == 1000
    assert result.unrecovered_members == {}
    assert result.member("cp3").can_be_source


def test_copies_a_stopped_survivor_first_and_allows_for_a_nospace_alarm(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe("cp1", "cp2")
    planning.stop("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {
        "cp1": MemberVerdict.WIPED,
        "cp2": MemberVerdict.WIPED,
        "cp3": MemberVerdict.DOWN,
    }
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp3"

    assert_step_order(result.plan, [StopEtcd, FetchSurvivor, BuildData, StageData, SetDataAside])
    [compact_history] = result.steps(CompactHistory)
    assert "NOSPACE" in compact_history.why
    assert [step.member for step in result.steps(DefragmentMember)] == ["cp1", "cp2", "cp3"]
    assert all("NOSPACE" in step.why for step in result.steps(DefragmentMember))
    rebuild = result.candidate(RecoveryMethod.REBUILD)
    assert "aside" not in rebuild.effects[0].effect
    assert "move the old data aside" in rebuild.effects[2].effect


def test_frees_space_before_the_first_write_if_the_survivor_was_full(planning: PlanningHarness) -> None:
    planning.wipe("cp1", "cp2")
    planning.cluster.raise_alarm("cp3", "NOSPACE")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp1": MemberVerdict.WIPED, "cp2": MemberVerdict.WIPED}
    assert result.causes == {"cp3": Cause.NO_SPACE}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp3"
    assert_consecutive_phases(
        result,
        phase(AwaitCluster),
        phase(CompactHistory),
        phase(DefragmentMember, "cp1"),
        phase(DefragmentMember, "cp2"),
        phase(DefragmentMember, "cp3"),
        phase(DisarmAlarms),
        phase(VerifyCluster),
    )


def test_requests_a_larger_quota_before_stopping_anything_if_the_data_exceeds_it(planning: PlanningHarness) -> None:
    planning.wipe("cp1", "cp2")
    planning.cluster.raise_alarm("cp3", "NOSPACE")
    planning.member("cp3").db_in_use_bytes = 3 * GIB
    planning.member("cp3").db_quota_bytes = 2 * GIB

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp1": MemberVerdict.WIPED, "cp2": MemberVerdict.WIPED}
    assert result.causes == {"cp3": Cause.NO_SPACE}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp3"

    rebuild = result.candidate(RecoveryMethod.REBUILD)
    assert_contains_in_order(" ".join(rebuild.manual_steps), "cp1, cp2, cp3", f"--quota-backend-bytes={6 * GIB}")
    assert result.phases[:3] == [phase(Preflight), phase(FetchSurvivor, "cp3"), phase(ManualStep)]


def test_omits_a_lost_node_from_the_new_cluster(planning: PlanningHarness) -> None:
    planning.wipe("cp1")
    planning.power_off("cp2")
    planning.declare_lost("cp2")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp1": MemberVerdict.WIPED, "cp2": MemberVerdict.SAID_LOST}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp3"
    assert result.unrecovered_members == {"cp2": MemberVerdict.SAID_LOST}


def test_revision_bump_is_not_counted_as_loss_for_a_survivor_that_predates_it(planning: PlanningHarness) -> None:
    planning.save_snapshot(revision=5_000_300, entries=40)
    planning.wipe("cp1", "cp2")
    planning.stop("cp3")

    result = planning.assess(PlanOptions(method=RecoveryMethod.REBUILD))

    rebuild = result.candidate(RecoveryMethod.REBUILD)
    assert rebuild.loss.revisions is None
    assert any("does not include the revision bump" in reason for reason in rebuild.reasons)


def test_summary_states_the_revision_of_the_survivor(planning: PlanningHarness) -> None:
    planning.wipe("cp1", "cp2")

    assert re.search(r"cp3 \(revision \d+\)", planning.assess().recommended.summary)
