"""Reattaching the volumes of deleted PVCs (the `reserve` method).

A released volume is preferred to a snapshot, but its data is checked before etcd starts.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from builders.planning import DataChanges, PlanningHarness
from builders.planning_result import assert_consecutive_phases, assert_contains_in_order, phase
from etcd_dr.adapters.journal import DirectoryJournal, LocalWorkDirectories
from etcd_dr.adapters.pods.statefulset import StatefulSetApi
from etcd_dr.adapters.pods.volumes import StatefulSetVolumes
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.pods.statefulset import ABANDONED_ANNOTATION
from etcd_dr.domain.pods.steps import AbandonVolumes, BindVolume, CheckVolumes, ReserveVolume
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import PlanOptions, RecoveryMethod
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import (
    AddLearner,
    AwaitCluster,
    Preflight,
    SetDataAside,
    StageData,
    StartEtcd,
    StopEtcd,
    VerifyCluster,
)
from etcd_dr.errors import StepFailed
from etcd_dr.workflows.pods.volume_steps import VolumeAccess
from etcd_dr.workflows.recovery.execution.run import abort_recovery, resume_recovery, run_plan
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts
from scenarios.planning.situations import observe_situation, plan_method, with_member
from scenarios.planning.volume_api import ALL_PODS, FakeVolumeApi


@pytest.fixture
def volumes(planning: PlanningHarness) -> FakeVolumeApi:
    """Run the members as the pods etcd-0 to etcd-2, on the volumes pv-0 to pv-2."""
    planning.set_platform("pods")
    return FakeVolumeApi(planning)


def test_prefers_reattaching_a_volume_to_replacing_the_member(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    volumes.recreate_pvcs("etcd-1")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"etcd-1": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESERVE
    assert result.recommended.target == "etcd-1"
    assert result.phases[:7] == [
        phase(Preflight),
        phase(StopEtcd, "etcd-1"),
        phase(BindVolume, "etcd-1"),
        phase(CheckVolumes),
        phase(StartEtcd, "etcd-1"),
        phase(AwaitCluster),
        phase(VerifyCluster),
    ]


def test_manual_command_includes_the_namespace_and_the_pod(planning: PlanningHarness, volumes: FakeVolumeApi) -> None:
    planning.refuse_connections("etcd-1")

    result = planning.assess()

    start = result.candidate(RecoveryMethod.START)
    assert start.effects[0].effect.endswith("manually:\n  kubectl -n shop delete pod etcd-1")


def test_prefers_reattaching_volumes_to_rebuilding_from_a_survivor(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    planning.save_snapshot()
    volumes.recreate_pvcs("etcd-0", "etcd-1")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.recommended.method is RecoveryMethod.RESERVE
    assert result.recommended.target == "etcd-0,etcd-1"
    assert result.candidate(RecoveryMethod.REBUILD).reasons[0].startswith("newer data may be on pv-0, pv-1")


def test_reattaches_one_of_three_volumes_without_starting_etcd(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    planning.save_snapshot()
    volumes.recreate_pvcs(*ALL_PODS)
    volumes.delete_volume("pv-0")
    volumes.delete_volume("pv-1")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.recommended.method is RecoveryMethod.RESERVE
    assert result.recommended.target == "etcd-2"
    assert result.steps(StartEtcd) == []


def test_discarding_a_running_emptied_cluster_requires_roll_back(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    planning.save_snapshot()
    volumes.recreate_pvcs(*ALL_PODS, running_at_revision=52)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.causes
    assert result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended is None

    assert result.commands[0] == "etcd-dr recover plan --method reserve-volumes --allow-data-loss"
    assert result.candidates[0].loss.revisions == 51


def test_reports_the_released_volumes_of_an_emptied_cluster_without_snapshots(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    volumes.recreate_pvcs(*ALL_PODS, running_at_revision=52)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.other_problems
    assert result.recommended is None
    reserve = result.candidate(RecoveryMethod.RESERVE)
    assert reserve.reasons[-1].endswith(f"pv-0 pv-1 pv-2 {ABANDONED_ANNOTATION}=by-hand")


def test_emptied_member_without_a_released_volume_stays_stopped(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    """The member must not vote."""
    planning.save_snapshot()
    volumes.recreate_pvcs(*ALL_PODS, running_at_revision=52)
    volumes.delete_volume("pv-2")

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESERVE, allow_data_loss=True))

    assert result.phases[:3] == [phase(Preflight), phase(StopEtcd, *ALL_PODS), phase(SetDataAside, "etcd-2")]
    assert phase(StartEtcd, "etcd-0", "etcd-1") in result.phases
    assert list(result.unrecovered_members) == ["etcd-2"]


def test_survivor_that_followed_the_emptied_members_starts_last(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    planning.save_snapshot()
    volumes.recreate_pvcs("etcd-0", "etcd-1", running_at_revision=52)
    planning.stop("etcd-2")

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESERVE, allow_data_loss=True))

    assert result.phases[:2] == [phase(Preflight), phase(StopEtcd, *ALL_PODS)]
    assert_consecutive_phases(
        result,
        phase(StartEtcd, "etcd-0", "etcd-1"),
        phase(AwaitCluster),
        phase(StartEtcd, "etcd-2"),
        phase(AwaitCluster),
    )


def test_ignores_the_old_volumes_of_members_that_were_replaced_one_by_one(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    volumes.recreate_pvcs(*ALL_PODS, running_at_revision=2000)
    planning.update_launch_config(*ALL_PODS, settings={"initial-cluster": "a=b"})

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.NOTHING
    assert not result.recommended.target


def test_ignores_the_old_volumes_of_a_restored_cluster(planning: PlanningHarness, volumes: FakeVolumeApi) -> None:
    volumes.recreate_pvcs(*ALL_PODS, running_at_revision=2_000_000)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.NOTHING
    assert not result.recommended.target
    assert result.possible_methods == [RecoveryMethod.NOTHING]


def test_ignores_old_volumes_if_a_snapshot_was_taken_days_after_their_release(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    volumes.recreate_pvcs(*ALL_PODS, running_at_revision=1000, hours_ago=99)
    planning.save_snapshot()

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.NOTHING
    assert not result.recommended.target


def test_does_not_reattach_the_old_volume_of_a_healthy_member(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    volumes.recreate_pvcs("etcd-1", running_at_revision=1000)

    result = planning.assess()
    requested = result.with_options(PlanOptions(method=RecoveryMethod.RESERVE, volumes=("pv-1",)))

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.NOTHING
    assert not result.recommended.target

    assert requested.candidate(RecoveryMethod.RESERVE).obstacle.endswith("discard the writes on the new volume")


def test_user_must_choose_between_two_volumes_of_one_pvc(planning: PlanningHarness, volumes: FakeVolumeApi) -> None:
    volumes.recreate_pvcs("etcd-1", hours_ago=0.15)
    volumes.recreate_pvcs("etcd-1", volume_prefix="newer")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"etcd-1": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "etcd-1"

    reserve = result.candidate(RecoveryMethod.RESERVE)
    assert_contains_in_order(" ".join(reserve.because), "new-1", "pv-1")
    assert reserve.needs == ("--volume new-1",)


def test_suggests_the_volume_that_was_bound_when_the_snapshot_was_taken(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    planning.save_snapshot()
    volumes.recreate_pvcs("etcd-1", hours_ago=0.15)
    volumes.recreate_pvcs("etcd-1", volume_prefix="newer")

    result = planning.assess()

    assert result.candidate(RecoveryMethod.RESERVE).needs == ("--volume pv-1",)


def test_rejects_two_volumes_for_one_pvc(planning: PlanningHarness, volumes: FakeVolumeApi) -> None:
    volumes.recreate_pvcs("etcd-1", hours_ago=0.15)
    volumes.recreate_pvcs("etcd-1", volume_prefix="newer")

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESERVE, volumes=("pv-1", "new-1")))

    error = result.expect_planning_error()
    assert str(error).endswith("also belongs to PVC data-etcd-1. Specify only one volume for each PVC")


def test_rejects_an_unknown_volume(planning: PlanningHarness, volumes: FakeVolumeApi) -> None:
    volumes.recreate_pvcs("etcd-1")

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESERVE, volumes=("pv-9",)))

    error = result.expect_planning_error()
    assert_contains_in_order(str(error), "pv-9 is not a Released volume", "available: pv-1 (released")


def test_does_not_recommend_a_volume_released_before_the_other_pvcs_were_created(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    volumes.recreate_pvcs("etcd-1", hours_ago=999)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"etcd-1": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "etcd-1"
    reserve = result.candidate(RecoveryMethod.RESERVE)
    assert_contains_in_order(" ".join(reserve.because), "earlier installation. It was released at", "before")


def test_does_not_recommend_a_volume_whose_successor_was_deleted(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    volumes.recreate_pvcs("etcd-0", "etcd-1", hours_ago=9)
    volumes.recreate_pvcs("etcd-0", "etcd-1", volume_prefix="newer")
    volumes.delete_volume("new-0")
    volumes.delete_volume("new-1")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.recommended is None
    reserve = result.candidate(RecoveryMethod.RESERVE)
    assert any("may have used another volume after that release" in reason for reason in reserve.because)


def test_only_reserves_the_volumes_if_the_statefulset_was_deleted(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    volumes.delete_namespace()

    result = planning.assess()
    requested = result.with_options(PlanOptions(method=RecoveryMethod.RESERVE, volumes=("pv-0", "pv-1", "pv-2")))

    assert RecoveryMethod.RESERVE in result.possible_methods
    assert requested.phases == [phase(ReserveVolume) * 3, phase(AbandonVolumes)]


def test_does_not_recommend_a_restore_if_volumes_cannot_be_listed(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    snapshot_id = planning.save_snapshot()
    volumes.recreate_pvcs(*ALL_PODS)
    volumes.can_list_volumes = False

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_PODS, MemberVerdict.WIPED)
    assert not result.other_problems
    assert result.recommended is None
    error = result.expect_planning_error()
    assert_contains_in_order(
        error.next_step, f"--snapshot {snapshot_id}", "kubectl get persistentvolumes", "pod-support/permissions"
    )


def test_restore_marks_the_released_volumes_as_abandoned(planning: PlanningHarness, volumes: FakeVolumeApi) -> None:
    planning.save_snapshot()
    volumes.recreate_pvcs(*ALL_PODS)

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESTORE))

    [abandon_volumes] = result.steps(AbandonVolumes)
    assert abandon_volumes.volumes == ("pv-0", "pv-1", "pv-2")


def test_other_platforms_do_not_list_the_method(planning: PlanningHarness) -> None:
    planning.wipe("cp2")

    plan = planning.plan()

    assert RecoveryMethod.RESERVE not in [candidate.method for candidate in plan.refused]


def test_other_platforms_reject_a_request_for_the_method(planning: PlanningHarness) -> None:
    planning.wipe("cp2")

    result = planning.assess(PlanOptions(method=RecoveryMethod.RESERVE))

    assert "StatefulSet" in str(result.expect_planning_error())


@pytest.fixture
def ports(planning: PlanningHarness, volumes: FakeVolumeApi, tmp_path: Path) -> RecoveryPorts:
    """The dependencies for running a plan."""
    planning.directory = tmp_path
    root = tmp_path / "recoveries"
    api = StatefulSetApi(volumes, "etcd")  # type: ignore[arg-type]
    return RecoveryPorts(
        planning.ports,
        planning.admins,
        planning.clock.advance,
        DirectoryJournal(root),
        LocalWorkDirectories(root),
        planning.plane,
        access=VolumeAccess(lambda: StatefulSetVolumes(api)),
        no_store_writes=True,
    )


def run(plan: Plan, ports: RecoveryPorts) -> None:
    run_plan(plan, ports, by="me", read_facts=lambda: plan.facts)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        pytest.param(DataChanges(is_unused=True), "has no data", id="empty"),
        pytest.param(DataChanges(has_wal=False), "is damaged", id="damaged"),
        pytest.param(DataChanges(cluster_id=0xDD), "from etcd cluster dd", id="another cluster"),
        pytest.param(DataChanges(member_id=0xEE), "member ee, which has since been removed", id="replaced member"),
        pytest.param(
            DataChanges(revision=7000),
            r"has writes that the cluster \(revision \d+\) does not have",
            id="earlier installation",
        ),
    ],
)
def test_abandons_an_unusable_volume_without_starting_etcd(
    planning: PlanningHarness, volumes: FakeVolumeApi, ports: RecoveryPorts, changes: DataChanges, message: str
) -> None:
    for pod in ALL_PODS:
        planning.store_member_list(pod)
    volumes.recreate_pvcs("etcd-1")
    volumes.data_by_volume["pv-1"] = replace(volumes.data_by_volume["pv-1"], **changes)
    plan = planning.plan()

    with pytest.raises(StepFailed, match=message):
        run(plan, ports)
    abort_recovery(plan.recovery_id, ports, by="me", read_facts=lambda: plan.facts)

    assert not any("start_etcd" in node.calls for node in planning.plane.nodes)
    assert volumes.bound == ["pv-0", "new-1", "pv-2"]
    assert volumes.abandoned == ["pv-1"]
    assert "is marked as abandoned" in planning.assess().candidate(RecoveryMethod.RESERVE).obstacle


def test_abandons_volumes_that_have_less_data_than_the_store(
    planning: PlanningHarness, volumes: FakeVolumeApi, ports: RecoveryPorts
) -> None:
    for pod in ALL_PODS:
        planning.store_member_list(pod)
    planning.save_snapshot(revision=5000)
    volumes.recreate_pvcs(*ALL_PODS)
    plan = planning.plan()

    with pytest.raises(StepFailed, match=r"backups in the store \(revision 5000\)"):
        run(plan, ports)
    abort_recovery(plan.recovery_id, ports, by="me", read_facts=lambda: plan.facts)

    assert not any("start_etcd" in node.calls for node in planning.plane.nodes)
    assert volumes.bound == ["new-0", "new-1", "new-2"]
    assert volumes.abandoned == ["pv-0", "pv-1", "pv-2"]
    assert "is marked as abandoned" in planning.assess().candidate(RecoveryMethod.RESERVE).obstacle


@pytest.mark.suite("integration")
@pytest.mark.parametrize("failing_write", range(1, 7))
def test_resume_reattaches_the_volume_after_an_api_failure(
    planning: PlanningHarness, volumes: FakeVolumeApi, ports: RecoveryPorts, failing_write: int
) -> None:
    volumes.recreate_pvcs("etcd-1")
    volumes.failing_write = failing_write
    plan = planning.plan()
    with pytest.raises(StepFailed):
        run(plan, ports)

    resume_recovery(plan.recovery_id, ports, by="me", read_facts=lambda: plan.facts)

    assert volumes.bound == ["pv-0", "pv-1", "pv-2"]
    assert volumes.abandoned == ["new-1"]
    result = planning.assess()
    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.NOTHING
    assert not result.recommended.target


@pytest.mark.suite("integration")
@pytest.mark.parametrize("failing_write", range(1, 7))
def test_abort_reverts_the_binding_after_an_api_failure(
    planning: PlanningHarness, volumes: FakeVolumeApi, ports: RecoveryPorts, failing_write: int
) -> None:
    volumes.recreate_pvcs("etcd-1")
    volumes.failing_write = failing_write
    plan = planning.plan()
    with pytest.raises(StepFailed):
        run(plan, ports)

    abort_recovery(plan.recovery_id, ports, by="me", read_facts=lambda: plan.facts)

    assert volumes.bound == ["pv-0", "new-1", "pv-2"]
    assert volumes.abandoned == []
    result = planning.assess()
    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"etcd-1": MemberVerdict.WIPED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.RESERVE
    assert result.recommended.target == "etcd-1"


@pytest.mark.parametrize(
    ("method", "step_type"), [(RecoveryMethod.REPLACE, AddLearner), (RecoveryMethod.REBUILD, StageData)]
)
def test_other_methods_abandon_the_released_volumes(
    planning: PlanningHarness, volumes: FakeVolumeApi, method: RecoveryMethod, step_type: type
) -> None:
    volumes.recreate_pvcs(*(["etcd-1"] if method is RecoveryMethod.REPLACE else ["etcd-0", "etcd-1"]))
    result = planning.assess()

    plan = result.plan_for(result.candidate(method))

    assert {step_type, AbandonVolumes} <= {type(step) for step in plan.steps}


def test_only_a_pod_without_a_volume_receives_its_data_after_the_stop(
    planning: PlanningHarness, volumes: FakeVolumeApi
) -> None:
    planning.save_snapshot()
    planning.wipe(*ALL_PODS)
    situation = observe_situation(planning)
    report = situation.assessment.member("etcd-1").report
    situation = with_member(situation, "etcd-1", node_state=ProbeResult(replace(report, disk=None)))

    plan = plan_method(situation, RecoveryMethod.RESTORE)

    stopped_in = max(step.phase for step in plan.steps if isinstance(step, StopEtcd))
    assert [step.node for step in plan.steps if isinstance(step, StageData) and step.phase > stopped_in] == ["etcd-1"]
