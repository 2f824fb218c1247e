"""The members of a new cluster, and the steps that create it."""

from __future__ import annotations

from dataclasses import replace
from itertools import groupby
from typing import Any

import pytest

from builders.planner_input import (
    NOW,
    cluster,
    cluster_with_quorum,
    member,
    steps_of,
    with_launch,
    with_node,
)
from builders.planning import PlanningHarness
from etcd_dr.domain.kubeadm import steps as kubeadm_steps
from etcd_dr.domain.kubeadm.certificates import KUBELET_KUBECONFIG, RENEW_KUBELET_HINT
from etcd_dr.domain.kubeadm.new_cluster import plan_new_cluster
from etcd_dr.domain.kubeadm.steps import AwaitApiServer, AwaitNodes, RestartKubelet, VerifyKubernetes
from etcd_dr.domain.members.observation import NOT_PROBED
from etcd_dr.domain.nodes.disk_space import restored_size_bytes
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict
from etcd_dr.domain.recovery.candidate import (
    LogRestorePoint,
    MissingControlPlaneFiles,
)
from etcd_dr.domain.recovery.plan import SourceChoice
from etcd_dr.domain.recovery.planning import new_cluster
from etcd_dr.domain.recovery.planning.new_cluster import (
    NewClusterSpec,
    NewMembers,
    QuotaUsage,
    choose_new_members,
    expected_cluster,
    quota_increase_steps,
    quota_usage_by_member,
)
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.recovery.steps import RemoveAddresses
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions

GIB = 1 << 30
SNAPSHOT = SourceChoice(kind="snapshot", name="nightly", revision=900)
SURVIVOR_DATA = SourceChoice(kind="survivor", name="cp1", revision=900)
WIPED_MEMBERS = [member(name, MemberVerdict.WIPED) for name in ("cp1", "cp2", "cp3")]
WIPED_CLUSTER = cluster(*WIPED_MEMBERS)


def new_cluster_spec(assessment: Assessment, source: SourceChoice, **spec_fields: Any) -> NewClusterSpec:
    membership = choose_new_members(assessment)
    expected = expected_cluster(membership.members, "token")
    return NewClusterSpec(
        source, membership, expected, bump_revision=5000, lowest_revision=5900, etcdutl_minor="3.5", **spec_fields
    )


def new_cluster_plan(assessment: Assessment, source: SourceChoice = SNAPSHOT, **spec_fields: Any) -> StepList:
    plan = StepList(assessment)
    plan_new_cluster(plan, new_cluster_spec(assessment, source, **spec_fields))
    return plan


# Members


def test_takes_client_urls_from_the_node_but_keeps_the_known_endpoint() -> None:
    moved = with_launch(member("cp1", endpoint="https://tunnel:2379"), client_urls=("https://new:2379",))

    [chosen] = choose_new_members(cluster(moved)).members

    assert chosen.client_urls == ("https://new:2379",)
    assert chosen.endpoint == "https://tunnel:2379"


def test_appends_the_node_to_duplicate_member_names() -> None:
    membership = choose_new_members(cluster_with_quorum(with_launch(member("cp3"), member_name="cp2")))

    assert [m.name for m in membership.members] == ["cp1", "cp2-node2", "cp2-node3"]


def test_suggests_node_addresses_from_the_peer_urls() -> None:
    assessment = cluster(
        member("cp1", node="", node_state=NOT_PROBED, peer_urls=("https://10.0.0.1:2380",)),
        member("cp2", node="", node_state=NOT_PROBED, peer_urls=()),
    )

    [instruction] = choose_new_members(assessment).preconditions.manual_steps

    assert "--ssh-node 10.0.0.1 --ssh-node ADDRESS" in instruction


@pytest.mark.parametrize(
    ("unusable", "reason"),
    [
        (member("cp3", node="", node_state=NOT_PROBED), "does not match any configured node"),
        (member("cp3", node_state=NOT_PROBED), "cannot inspect node node3"),
        (with_launch(member("cp3"), member_name=""), "do not specify a member name"),
        (with_launch(member("cp3"), peer_urls=()), "or a peer URL"),
    ],
)
def test_excludes_a_member_whose_settings_are_unknown(unusable: MemberAssessment, reason: str) -> None:
    membership = choose_new_members(cluster_with_quorum(unusable))

    assert membership.nodes == ("node1", "node2")
    assert reason in membership.excluded["cp3"]


def test_reports_why_an_excluded_node_cannot_be_inspected(planning: PlanningHarness) -> None:
    planning.power_off("cp3")
    assessment = planning.observe().assessment

    membership = choose_new_members(assessment)

    assert assessment.member("cp3").node_state.failure.message in membership.excluded["cp3"]


@pytest.mark.parametrize(
    ("misconfigured", "obstacle"),
    [
        (with_launch(member("cp3"), peer_urls=("https://cp1:2380",)), "same peer URL: https://cp1:2380"),
        (with_launch(member("cp3", endpoint="", client_urls=()), client_urls=()), "client URL of cp3"),
    ],
)
def test_unusable_urls_block_the_new_cluster(misconfigured: MemberAssessment, obstacle: str) -> None:
    assert obstacle in choose_new_members(cluster_with_quorum(misconfigured)).preconditions.obstacle


def test_force_new_cluster_on_an_excluded_node_does_not_block_the_new_cluster() -> None:
    excluded = with_launch(member("cp3"), peer_urls=(), forces_new_cluster="etcd.yaml")

    assert not choose_new_members(cluster_with_quorum(excluded)).preconditions.obstacle


# Disk space


@pytest.mark.parametrize(
    ("platform", "directory_bytes"),
    [
        ("static-pod", restored_size_bytes(GIB) + 2 * restored_size_bytes(0)),
        ("local", 3 * restored_size_bytes(GIB)),
    ],
)
def test_new_directories_share_a_database_unless_etcd_runs_on_them(platform: str, directory_bytes: int) -> None:
    source = SNAPSHOT.model_copy(update={"plain_size_bytes": GIB})

    plan = new_cluster_plan(cluster(*WIPED_MEMBERS, platform=platform), source)

    [preflight] = steps_of(plan, steps.Preflight)
    assert preflight.local_bytes_needed == GIB + directory_bytes


def test_a_source_of_unknown_size_requires_space_for_an_empty_directory() -> None:
    plan = new_cluster_plan(cluster(member("cp1", MemberVerdict.WIPED)))

    [preflight] = steps_of(plan, steps.Preflight)
    assert preflight.local_bytes_needed == restored_size_bytes(0)
    assert preflight.node_bytes_needed == {"node1": restored_size_bytes(0)}


# Fetching the source


def test_fetches_a_running_survivor_through_its_endpoint() -> None:
    survivor = member("cp1", MemberVerdict.ANSWERS)

    plan = new_cluster_plan(cluster(survivor), SURVIVOR_DATA, survivor=survivor)

    [fetch] = steps_of(plan, steps.FetchSurvivor)
    assert fetch.endpoint == "https://cp1:2379"
    assert "the data of cp1" in fetch.title


def test_point_in_time_restore_fetches_the_change_log() -> None:
    point = LogRestorePoint(
        revision=901, at=NOW, stretch="nightly", changes=1, size_bytes=10, digest="sha256:" + "0" * 64
    )

    plan = new_cluster_plan(WIPED_CLUSTER, restore_point=point)

    [fetch] = steps_of(plan, steps.FetchSnapshot)
    assert fetch.restore_point == point
    assert "change log" in fetch.title


# Stopping and starting


def test_stops_the_leader_after_a_running_follower() -> None:
    plan = new_cluster_plan(cluster(member("cp1", is_leader=True), member("cp2")))

    phases = {step.node: step.phase for step in steps_of(plan, steps.StopEtcd)}
    assert phases["node2"] < phases["node1"]


def test_stops_all_members_together_if_only_the_leader_responds() -> None:
    assessment = cluster(member("cp1", is_leader=True), member("cp2", MemberVerdict.DOWN, is_voter=False))

    first, second = steps_of(new_cluster_plan(assessment), steps.StopEtcd)

    assert first.phase == second.phase


def test_restores_missing_files_after_placing_the_data_and_before_starting_etcd() -> None:
    missing = MissingControlPlaneFiles({"node2": ("/pki/ca.crt",)}, can_be_opened=True)

    plan = new_cluster_plan(WIPED_CLUSTER, missing_files=missing)

    [restore] = steps_of(plan, steps.RestoreControlPlaneFiles)
    assert (restore.node, restore.paths) == ("node2", ("/pki/ca.crt",))
    assert steps_of(plan, steps.PlaceData)[-1].phase < restore.phase < steps_of(plan, steps.StartEtcd)[0].phase


@pytest.mark.parametrize(("platform", "phase_count"), [("static-pod", 3), ("systemd", 1)])
def test_only_static_pods_start_one_at_a_time(platform: str, phase_count: int) -> None:
    plan = new_cluster_plan(cluster(*WIPED_MEMBERS, platform=platform))

    assert len({step.phase for step in steps_of(plan, steps.StartEtcd)}) == phase_count


@pytest.mark.parametrize(("keys", "seconds"), [(None, 180), (1000, 180), (9_000_000, 360)])
def test_waits_longer_for_a_cluster_with_many_keys(keys: int | None, seconds: int) -> None:
    plan = new_cluster_plan(WIPED_CLUSTER, SNAPSHOT.model_copy(update={"live_keys": keys}))

    [wait] = steps_of(plan, steps.AwaitCluster)
    assert wait.deadline_seconds == seconds


def test_verifies_the_bumped_revision_before_it_starts_and_tests_kubernetes() -> None:
    plan = new_cluster_plan(cluster(member("cp1", MemberVerdict.WIPED)))

    [verify] = steps_of(plan, steps.VerifyCluster)
    assert verify.lowest_revision == 5900
    later_phases = range(verify.phase + 1, plan[-1].phase + 1)
    assert [[type(step) for step in plan if step.phase == phase] for phase in later_phases] == [
        [steps.LiftFence, steps.AcceptClusterId],
        [AwaitApiServer, steps.TakeSnapshot],
        [RestartKubelet],
        [VerifyKubernetes],
        [AwaitNodes],
    ]


def test_removes_stale_addresses_before_starting_the_clients() -> None:
    keys = ("/registry/masterleases/10.0.0.9",)

    plan = new_cluster_plan(cluster(member("cp1", MemberVerdict.WIPED)), stale_address_keys=keys)

    [remove] = steps_of(plan, RemoveAddresses)
    assert (remove.keys, remove.endpoint) == (keys, "https://cp1:2379")
    assert remove.phase < steps_of(plan, steps.LiftFence)[0].phase


# The quota


def test_frees_space_if_the_snapshot_has_a_nospace_alarm() -> None:
    plan = new_cluster_plan(WIPED_CLUSTER, SNAPSHOT.model_copy(update={"alarms": ("NOSPACE:a1",)}))

    assert [step.member for step in steps_of(plan, steps.DefragmentMember)] == ["cp1", "cp2", "cp3"]


def test_quota_usage_omits_members_that_do_not_report_their_usage(planning: PlanningHarness) -> None:
    planning.set_members("cp1", "cp2")
    planning.member("cp1").db_quota_bytes = 2 * GIB
    planning.member("cp1").db_in_use_bytes = GIB
    planning.member("cp2").db_quota_bytes = 2 * GIB
    planning.member("cp2").db_in_use_bytes = 0
    options = ObserveOptions(deadline_seconds=60.0)
    observer = ClusterObserver(planning.connector, planning.probe, clock=planning.clock, options=options)

    usage = quota_usage_by_member(observer.observe())

    assert usage == {planning.member("cp1").id: QuotaUsage(GIB, 2 * GIB)}


@pytest.mark.parametrize(("in_use_bytes", "new_quota_bytes"), [(2 * GIB, 4 * GIB), (2 * GIB + 1, 5 * GIB)])
def test_suggests_twice_the_usage_in_whole_gibibytes_for_a_full_database(
    in_use_bytes: int, new_quota_bytes: int
) -> None:
    source = member("cp1")
    usage = {source.id: QuotaUsage(in_use_bytes, quota_bytes=2 * GIB)}

    [instruction] = quota_increase_steps(cluster(source), source, ["node1"], usage)

    assert f"--quota-backend-bytes={new_quota_bytes} " in instruction


@pytest.mark.parametrize(("platform", "needs_reload"), [("systemd", True), ("static-pod", False)])
def test_a_new_quota_needs_a_reload_only_with_systemd(platform: str, needs_reload: bool) -> None:
    source = member("cp1")
    usage = {source.id: QuotaUsage(3 * GIB, quota_bytes=2 * GIB)}

    [instruction] = quota_increase_steps(cluster(source, platform=platform), source, ["node1"], usage)

    assert ("reload" in instruction) is needs_reload


# Blank machines and excluded members


def blank_machine(name: str) -> MemberAssessment:
    return with_node(member(name, MemberVerdict.WIPED, id=None, is_new_machine=True), is_blank=True)


def test_blank_machine_joins_later_if_another_node_has_survived() -> None:
    blank = blank_machine("cp1")

    membership = choose_new_members(cluster(blank, member("cp2", MemberVerdict.WIPED)))

    assert (membership.nodes, membership.founder, membership.joiners) == (("node2",), None, (blank,))


def test_first_blank_machine_is_the_only_member_if_no_node_has_survived() -> None:
    first = blank_machine("cp1")
    second = blank_machine("cp2")

    membership = choose_new_members(cluster(first, second))

    assert (membership.nodes, membership.founder, membership.joiners) == (("node1",), first, (second,))


def test_notes_group_the_excluded_members_without_a_replacement_by_reason() -> None:
    excluded = {"cp1": "lost", "cp2": "lost", "cp3": "unreachable", "cp4": "lost"}

    assert NewMembers((), excluded, replaced=frozenset({"cp4"})).exclusion_notes == (
        "cp1, cp2 are excluded from the new cluster: lost",
        "cp3 is excluded from the new cluster: unreachable",
    )


# Platforms without additional steps


def generic_plan(assessment: Assessment, source: SourceChoice = SNAPSHOT, **spec_fields: Any) -> StepList:
    plan = StepList(assessment)
    new_cluster.plan_new_cluster(plan, new_cluster_spec(assessment, source, **spec_fields))
    return plan


def phases_of(plan: StepList, *step_types: type[steps.PlanStep]) -> list[list[type[steps.PlanStep]]]:
    """Return the step types in each phase that has a step of the given types."""
    phases = sorted({step.phase for step in plan if isinstance(step, step_types)})
    return [[type(step) for step in plan if step.phase == phase] for phase in phases]


def test_restore_stages_the_data_before_it_stops_the_old_cluster() -> None:
    expected = [
        steps.Preflight,
        steps.FetchSnapshot,
        steps.UploadSource,
        steps.BuildData,
        steps.StageData,
        steps.FenceWriters,
        steps.StopEtcd,
        steps.SetDataAside,
        steps.PlaceData,
        steps.StartEtcd,
        steps.AwaitCluster,
        steps.VerifyCluster,
        steps.LiftFence,
        steps.TakeSnapshot,
    ]

    plan = generic_plan(cluster(member("cp1", MemberVerdict.WIPED)))

    assert [type(step) for step in plan if type(step) in expected] == expected
    assert phases_of(plan, *expected[4:-2]) == [[step_type] for step_type in expected[4:-2]]


@pytest.mark.parametrize(
    ("replaced_cluster_id", "expected"),
    [
        pytest.param("", [[steps.ProtectWorkloads], [steps.UploadSource, steps.BuildData]], id="down"),
        pytest.param("c1", [[steps.UploadSource], [steps.ProtectWorkloads], [steps.BuildData]], id="serving"),
    ],
)
def test_data_is_built_during_the_upload_unless_the_old_cluster_is_serving(
    replaced_cluster_id: str, expected: list[list[type[steps.PlanStep]]]
) -> None:
    plan = generic_plan(cluster(member("cp1", MemberVerdict.WIPED)), replaced_cluster_id=replaced_cluster_id)

    assert phases_of(plan, steps.ProtectWorkloads, steps.UploadSource, steps.BuildData) == expected


def test_late_node_receives_its_data_after_etcd_has_stopped() -> None:
    plan = generic_plan(cluster(*WIPED_MEMBERS[:2]), late_nodes=frozenset({"node2"}))

    stopped_in = steps_of(plan, steps.StopEtcd)[-1].phase
    late_steps = [step for step in plan if step.phase > stopped_in]
    assert [(type(step), step.node) for step in late_steps[:2]] == [
        (steps.UploadSource, "node2"),
        (steps.StageData, "node2"),
    ]


def test_source_is_not_uploaded_to_local_members() -> None:
    assert steps_of(generic_plan(replace(WIPED_CLUSTER, platform=get_platform("local"))), steps.UploadSource) == []


def test_restore_of_a_serving_cluster_takes_a_safety_snapshot() -> None:
    plan = generic_plan(cluster_with_quorum(), replaced_cluster_id="c1")

    assert steps_of(plan, steps.TakeSnapshot)[0].cluster_id == "c1"


def test_stopped_survivor_is_fetched_from_its_disk() -> None:
    survivor = member("cp1", MemberVerdict.DOWN)

    plan = generic_plan(cluster(survivor), SURVIVOR_DATA, survivor=survivor)

    assert [step.endpoint for step in steps_of(plan, steps.FetchSurvivor)] == [""]


# kubeadm

ALL_BLANK = cluster(blank_machine("cp1"), blank_machine("cp2"), blank_machine("cp3"))
ONE_BLANK = cluster(*WIPED_MEMBERS[:2], blank_machine("cp3"))


def test_first_blank_machine_starts_etcd_before_kubernetes_and_the_other_machines() -> None:
    expected = [
        kubeadm_steps.CheckMachines,
        steps.ProtectWorkloads,
        kubeadm_steps.PrepareMachine,
        steps.BuildData,
        steps.UploadSource,
        steps.StageData,
        steps.PlaceData,
        kubeadm_steps.StartKubelet,
        steps.StartEtcd,
        steps.AwaitCluster,
        steps.VerifyCluster,
        steps.AcceptClusterId,
        kubeadm_steps.InitControlPlane,
        kubeadm_steps.JoinControlPlane,
        kubeadm_steps.JoinControlPlane,
        steps.AwaitCluster,
        steps.VerifyJoinedMembers,
    ]

    plan = new_cluster_plan(ALL_BLANK, is_kubernetes=True)

    assert [type(step) for step in plan if type(step) in expected] == expected


def test_blank_machines_join_in_one_phase_and_are_verified_with_the_first_member() -> None:
    plan = new_cluster_plan(ALL_BLANK)

    [verification] = steps_of(plan, steps.VerifyJoinedMembers)
    assert verification.endpoints == ("https://cp1:2379", "https://cp2:2379", "https://cp3:2379")
    assert len({step.phase for step in steps_of(plan, kubeadm_steps.JoinControlPlane)}) == 1


@pytest.mark.parametrize(
    ("assessment", "machines", "kept", "donor"),
    [
        pytest.param(ALL_BLANK, ["node1", "node2", "node3"], [], "", id="no node has survived"),
        pytest.param(ONE_BLANK, ["node3"], ["cp1", "cp2"], "node1", id="two nodes have survived"),
    ],
)
def test_checks_the_blank_machines_against_the_surviving_nodes(
    assessment: Assessment, machines: list[str], kept: list[str], donor: str
) -> None:
    [check] = steps_of(new_cluster_plan(assessment), kubeadm_steps.CheckMachines)

    assert [machine.node for machine in check.machines] == machines
    assert [machine.name for machine in check.kept] == kept
    assert check.donor == donor


@pytest.mark.parametrize(
    ("endpoint", "expected"),
    [
        pytest.param("", kubeadm_steps.StartFirstApiServer, id="same endpoint"),
        pytest.param("lb:6443", kubeadm_steps.UpdateEndpoint, id="new endpoint"),
    ],
)
def test_kubelets_restart_before_etcd_and_after_the_api_is_ready(endpoint: str, expected: type[steps.PlanStep]) -> None:
    relevant = RestartKubelet | steps.StartEtcd | kubeadm_steps.StartFirstApiServer | kubeadm_steps.UpdateEndpoint

    plan = new_cluster_plan(ONE_BLANK, control_plane_endpoint=endpoint)

    step_types = [step_type for step_type, _ in groupby(type(step) for step in plan if isinstance(step, relevant))]
    assert step_types == [RestartKubelet, steps.StartEtcd, expected, RestartKubelet]


def test_asks_to_renew_a_kubelet_certificate_that_comes_from_the_snapshot() -> None:
    files = MissingControlPlaneFiles(snapshot_id="S", replaced={"node1": {KUBELET_KUBECONFIG: "sha256:0"}})

    [step] = steps_of(new_cluster_plan(WIPED_CLUSTER, missing_files=files), steps.ManualStep)

    assert (step.node, step.instruction) == ("node1", RENEW_KUBELET_HINT)


def test_kubernetes_is_tested_while_the_machines_join() -> None:
    plan = new_cluster_plan(ALL_BLANK)

    [test] = steps_of(plan, VerifyKubernetes)
    assert test.phase == steps_of(plan, steps.VerifyJoinedMembers)[0].phase
