"""The candidates, preconditions and steps for replacing a member."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.planner_input import (
    INTACT_DATA,
    cluster,
    cluster_with_quorum,
    member,
    steps_of,
    with_launch,
    with_node,
)
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.kubeadm import steps as kubeadm_steps
from etcd_dr.domain.kubeadm.certificates import KUBELET_KUBECONFIG, RENEW_KUBELET_HINT
from etcd_dr.domain.kubeadm.existing_cluster import plan_replacement
from etcd_dr.domain.members.observation import NOT_PROBED
from etcd_dr.domain.nodes.api_server_setup import ApiServerSetup
from etcd_dr.domain.nodes.disk_space import WAL_BYTES
from etcd_dr.domain.nodes.report import DiskSpace
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, MemberVerdict, RevisionRegression
from etcd_dr.domain.recovery.candidate import (
    DEFAULT_OPTIONS,
    NO_MISSING_FILES,
    Candidate,
    MissingControlPlaneFiles,
    PlanOptions,
    RecoveryMethod,
)
from etcd_dr.domain.recovery.planning import replacement
from etcd_dr.domain.recovery.planning.replacement import (
    is_stray_member,
    replaced_members,
    replacement_candidates,
    snapshot_before_replacement,
    verify_replaced,
)
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.snapshots.restore_rates import RestoreRates

RATES = RestoreRates(stop_seconds=10, start_seconds=10, election_seconds=5, place_bytes_per_second=100)
WIPED_CP3 = member("cp3", MemberVerdict.WIPED)


def candidates_for(assessment: Assessment, options: PlanOptions = DEFAULT_OPTIONS) -> list[Candidate]:
    return list(replacement_candidates(assessment, RATES, options))


def replacement_plan(assessment: Assessment, files: MissingControlPlaneFiles = NO_MISSING_FILES) -> StepList:
    plan = StepList(assessment)
    plan_replacement(plan, candidates_for(assessment)[0], files, endpoint="")
    return plan


# Candidates


def test_offers_no_replacement_in_a_healthy_cluster_even_if_a_node_was_not_inspected() -> None:
    [candidate] = candidates_for(cluster_with_quorum(member("cp3", node_state=NOT_PROBED)))

    assert candidate.obstacle == "no member needs to be replaced"


def test_offers_to_replace_a_wiped_member() -> None:
    [candidate] = candidates_for(cluster_with_quorum(WIPED_CP3))

    assert candidate.is_ready
    assert candidate.summary.startswith("replace cp3 (the member joins")


def test_offers_to_add_a_stopped_node_that_is_not_a_member() -> None:
    [candidate] = candidates_for(cluster_with_quorum(member("cp3", MemberVerdict.DOWN, id=None, is_voter=False)))

    assert candidate.summary.startswith("add node node3 as a member")


def test_lists_possible_replacements_first() -> None:
    lost = member("cp4", MemberVerdict.SAID_LOST, node_state=NOT_PROBED)

    possible, blocked = candidates_for(cluster_with_quorum(member("cp3"), lost, member("cp5", MemberVerdict.WIPED)))

    assert possible.summary.startswith("remove cp4 from the cluster, then replace cp5")
    assert blocked.obstacle == "node node4 is unreachable"


def test_estimates_the_time_to_replace_each_member_in_turn() -> None:
    affected = [member(name, cause=Cause.FILES_GONE, database_bytes=700) for name in ("cp2", "cp3")]

    [candidate] = candidates_for(cluster(member("cp1"), *affected))

    assert "each member in turn" in candidate.summary
    assert candidate.expected_seconds == 2 * (RATES.stop_seconds + RATES.serve_seconds(keys=None) + 7)


@pytest.mark.parametrize(
    ("failed", "action"),
    [
        (WIPED_CP3, "replicate"),
        (with_node(WIPED_CP3, data=replace(INTACT_DATA, is_unused=True)), "replicate"),
        (member("cp3", MemberVerdict.DAMAGED), "move the old data aside"),
    ],
)
def test_mentions_old_data_only_if_the_member_has_data(failed: MemberAssessment, action: str) -> None:
    [candidate] = candidates_for(cluster_with_quorum(failed))

    [effect] = candidate.effects
    assert effect.node == "node3"
    assert effect.effect.startswith(action)


def test_a_member_name_can_contain_a_comma() -> None:
    target = replace(WIPED_CP3, name="cp1,cp2")

    assert replaced_members(cluster_with_quorum(target), "cp1,cp2") == (target,)


@pytest.mark.parametrize(
    ("suspect", "is_stray"),
    [
        (member("cp3", MemberVerdict.FOREIGN, revision=50), True),
        (member("cp3", MemberVerdict.FOREIGN, revision=100), False),
        (member("cp3", MemberVerdict.FOREIGN, revision=None), False),
        (member("cp3", MemberVerdict.FOREIGN, revision=50, id=None), False),
        (member("cp3", MemberVerdict.DAMAGED, revision=50), False),
    ],
)
def test_a_stray_member_is_listed_and_has_a_shorter_foreign_history(suspect: MemberAssessment, is_stray: bool) -> None:
    assert is_stray_member(cluster_with_quorum(suspect, highest_member_revision=100), suspect) is is_stray


# Preconditions


@pytest.mark.parametrize(
    ("assessment", "obstacle"),
    [
        (cluster_with_quorum(WIPED_CP3, access_problem="access denied"), "access denied"),
        (cluster_with_quorum(WIPED_CP3, data_conflict="the hashes differ"), "the hashes differ"),
        (cluster(member("cp1", MemberVerdict.ANSWERS), WIPED_CP3), "replacing a member requires quorum"),
        (cluster_with_quorum(WIPED_CP3, member("cp4"), member("cp5", MemberVerdict.DOWN)), "cp5 is disconnected"),
        (cluster(member("cp1"), member("cp2", peer_urls=()), WIPED_CP3), "the peer URL of cp2"),
    ],
)
def test_a_problem_in_the_cluster_blocks_the_replacement(assessment: Assessment, obstacle: str) -> None:
    [candidate] = candidates_for(assessment)

    assert obstacle in candidate.obstacle


@pytest.mark.parametrize(
    ("failed", "obstacle"),
    [
        (member("cp3", MemberVerdict.DAMAGED, is_live=True, is_leader=True), "cp3 is the leader"),
        (member("cp3", MemberVerdict.SAID_LOST, node="", node_state=NOT_PROBED), "not match any configured node"),
        (with_launch(replace(WIPED_CP3, peer_urls=()), peer_urls=()), "the peer URL of cp3"),
        (with_node(WIPED_CP3, disk=DiskSpace(free_bytes=WAL_BYTES - 1, total_bytes=10**9)), "not enough disk space"),
        (member("cp3", MemberVerdict.FOREIGN, node_state=NOT_PROBED), "node node3 is unreachable"),
    ],
)
def test_a_problem_with_the_member_blocks_the_replacement(failed: MemberAssessment, obstacle: str) -> None:
    [candidate] = candidates_for(cluster_with_quorum(failed))

    assert obstacle in candidate.obstacle


@pytest.mark.parametrize("wiped", [replace(WIPED_CP3, peer_urls=()), with_launch(WIPED_CP3, peer_urls=())])
def test_the_peer_url_can_come_from_the_node_or_the_member_list(wiped: MemberAssessment) -> None:
    [candidate] = candidates_for(cluster_with_quorum(wiped))

    assert candidate.is_ready


@pytest.mark.parametrize(
    ("options", "required_flags"),
    [
        (DEFAULT_OPTIONS, ("--method replace --member cp3",)),
        (PlanOptions(method=RecoveryMethod.REPLACE), ("--method replace --member cp3",)),
        (PlanOptions(member="cp3"), ("--method replace --member cp3",)),
        (PlanOptions(method=RecoveryMethod.REPLACE, member="cp3"), ()),
    ],
)
def test_requires_the_method_and_the_member_if_the_cluster_is_missing_data(
    options: PlanOptions, required_flags: tuple[str, ...]
) -> None:
    regression = RevisionRegression("a snapshot is newer than the cluster", "5 revisions", new_revisions=5)
    assessment = cluster_with_quorum(WIPED_CP3, regression=regression, data_conflict=regression.reason)

    [candidate] = candidates_for(assessment, options)

    assert candidate.is_possible
    assert candidate.needs == required_flags


def test_removing_a_learner_cannot_break_quorum() -> None:
    assessment = cluster(
        member("cp1"),
        member("cp2", MemberVerdict.DAMAGED, is_live=True),
        member("cp3", MemberVerdict.LEARNER, cause=Cause.LEARNER_STUCK),
    )

    candidates = {candidate.target: candidate for candidate in candidates_for(assessment)}

    assert candidates["cp3"].is_possible


def test_suggests_listing_the_members_if_the_id_of_an_unreachable_node_is_unknown() -> None:
    unreachable = member("cp3", MemberVerdict.UNKNOWN, id=None, node_state=NOT_PROBED)

    [candidate] = candidates_for(cluster_with_quorum(unreachable))

    assert "member list" in candidate.manual_steps[0]


def test_does_not_suggest_removing_a_new_machine_that_is_not_a_member() -> None:
    new_machine = with_node(replace(WIPED_CP3, id=None), etcd=None)

    [candidate] = candidates_for(cluster_with_quorum(new_machine))

    assert "is a new machine" in candidate.obstacle
    assert "remove the old member" not in candidate.obstacle


@pytest.mark.parametrize(("version", "is_too_old"), [("3.4.30", True), ("3.5.0", False), (None, False)])
def test_the_node_needs_the_lowest_minor_version_in_the_cluster(version: str | None, is_too_old: bool) -> None:
    assessment = cluster(
        member("cp1", version="3.5.30"), member("cp2", version="3.6.4"), replace(WIPED_CP3, version=version)
    )

    [candidate] = candidates_for(assessment)

    assert candidate.is_possible is not is_too_old
    assert ("Install etcd 3.5 on node3" in candidate.obstacle) is is_too_old


# Steps


@pytest.mark.parametrize(("database_bytes", "seconds"), [(10**6, 300), (8 * 10**9, 800)])
def test_a_larger_database_needs_more_disk_space_and_time(database_bytes: int, seconds: int) -> None:
    plan = replacement_plan(cluster(member("cp1", database_bytes=database_bytes), member("cp2"), WIPED_CP3))

    [preflight] = steps_of(plan, steps.Preflight)
    [promote] = steps_of(plan, steps.PromoteLearner)
    assert preflight.node_bytes_needed == {"node3": database_bytes + WAL_BYTES}
    assert promote.deadline_seconds == seconds


def test_restores_missing_files_before_starting_etcd() -> None:
    files = MissingControlPlaneFiles({"node3": ("/pki/ca.crt",)}, can_be_opened=True)

    plan = replacement_plan(cluster_with_quorum(WIPED_CP3), files)

    [restore] = steps_of(plan, steps.RestoreControlPlaneFiles)
    assert (restore.node, restore.paths) == ("node3", ("/pki/ca.crt",))
    assert restore.phase < steps_of(plan, steps.StartEtcd)[0].phase


@pytest.mark.parametrize(("path", "instructions"), [(KUBELET_KUBECONFIG, [RENEW_KUBELET_HINT]), ("/pki/ca.crt", [])])
def test_only_replacing_the_kubelet_kubeconfig_requires_a_manual_step(path: str, instructions: list[str]) -> None:
    files = MissingControlPlaneFiles(replaced={"node3": {path: "digest"}}, snapshot_id="nightly")

    plan = replacement_plan(cluster_with_quorum(WIPED_CP3), files)

    assert [step.instruction for step in steps_of(plan, steps.ManualStep)] == instructions


def test_removes_a_lost_voter_without_contacting_its_unreachable_node() -> None:
    lost = member("cp5", MemberVerdict.SAID_LOST, node_state=NOT_PROBED)

    plan = replacement_plan(cluster_with_quorum(WIPED_CP3, member("cp4"), lost))

    assert [step.member for step in steps_of(plan, steps.RemoveMember)] == ["cp5", "cp3"]
    assert [step.node for step in steps_of(plan, steps.StopEtcd)] == ["node3"]


def test_takes_no_snapshot_first_if_any_replaced_member_serves_bad_data() -> None:
    replaced = [WIPED_CP3, member("cp4", MemberVerdict.DAMAGED, is_live=True)]
    plan = StepList(cluster_with_quorum(*replaced))

    snapshot_before_replacement(plan, replaced)

    assert plan == []


def test_disarms_the_corrupt_alarm_if_any_replaced_member_raised_it() -> None:
    replaced = [WIPED_CP3, member("cp4", MemberVerdict.DAMAGED, is_live=True, alarms=("CORRUPT",))]
    plan = StepList(cluster_with_quorum(*replaced))

    verify_replaced(plan, replaced, others=plan.assessment.reachable_members)

    [disarm] = steps_of(plan, steps.DisarmAlarms)
    assert disarm.alarms == ("CORRUPT",)


# Platforms without additional steps


def generic_plan(assessment: Assessment, lost_files: MissingControlPlaneFiles = NO_MISSING_FILES) -> StepList:
    plan = StepList(assessment)
    replacement.plan_replacement(plan, candidates_for(assessment)[0], lost_files)
    return plan


def test_member_is_removed_and_joins_as_a_learner_between_two_snapshots() -> None:
    assert [type(step) for step in generic_plan(cluster_with_quorum(WIPED_CP3))] == [
        steps.Preflight,
        steps.TakeSnapshot,
        steps.StopEtcd,
        steps.RemoveMember,
        steps.SetDataAside,
        steps.AddLearner,
        steps.StartEtcd,
        steps.PromoteLearner,
        steps.AwaitCluster,
        steps.VerifyCluster,
        steps.TakeSnapshot,
    ]


def test_replaces_the_files_that_differ_from_the_snapshot() -> None:
    files = MissingControlPlaneFiles(snapshot_id="S", replaced={"node3": {KUBELET_KUBECONFIG: "sha256:0"}})

    [step] = steps_of(generic_plan(cluster_with_quorum(WIPED_CP3), files), steps.ReplaceFiles)

    assert (step.node, step.snapshot_id) == ("node3", "S")


# Blank machines

BLANK_CP3 = with_node(replace(WIPED_CP3, is_new_machine=True), is_blank=True)
BLANK_CP4 = with_node(member("cp4", MemberVerdict.WIPED, id=None, is_voter=False, is_new_machine=True), is_blank=True)


def test_blank_machine_at_an_old_address_is_added_after_its_member_is_removed() -> None:
    [candidate] = candidates_for(cluster_with_quorum(BLANK_CP3))

    assert candidate.summary.startswith("remove cp3 from the cluster, then add node3 to the cluster")
    assert candidate.expected_seconds is None


def test_lost_member_has_no_candidate_of_its_own_if_a_new_machine_replaces_it() -> None:
    list_entry = Member(0xA3, "cp3", (), ())
    lost = member("cp3", MemberVerdict.SAID_LOST, node_state=NOT_PROBED, member=list_entry)

    assert [candidate.target for candidate in candidates_for(cluster_with_quorum(lost, BLANK_CP4))] == ["cp4"]


def test_blank_machine_requires_a_healthy_node_that_is_accessible() -> None:
    inaccessible = [member(name, node_state=NOT_PROBED) for name in ("cp1", "cp2")]

    [candidate] = candidates_for(cluster(*inaccessible, BLANK_CP3))

    assert "needs the files of a healthy control-plane node" in candidate.obstacle


def test_second_new_machine_lists_the_first_in_its_initial_cluster() -> None:
    first, second = steps_of(generic_plan(cluster_with_quorum(BLANK_CP3, BLANK_CP4)), steps.StartEtcd)

    assert set(first.joins) == {"cp1", "cp2", "cp3"}
    assert set(second.joins) == {"cp1", "cp2", "cp3", "cp4"}


def kubeadm_plan(assessment: Assessment, *, endpoint: str = "") -> StepList:
    plan = StepList(assessment)
    plan_replacement(plan, candidates_for(assessment)[0], NO_MISSING_FILES, endpoint=endpoint)
    return plan


def test_blank_machine_is_checked_against_the_members_that_remain() -> None:
    lost = member("cp3", MemberVerdict.SAID_LOST, node_state=NOT_PROBED, member=Member(0xA3, "cp3", (), ()))

    [check] = steps_of(kubeadm_plan(cluster_with_quorum(lost, BLANK_CP4)), kubeadm_steps.CheckMachines)

    assert [machine.name for machine in check.kept] == ["cp1", "cp2"]


def test_endpoint_is_updated_and_lost_nodes_are_deleted_before_a_blank_machine_joins() -> None:
    expected = [
        kubeadm_steps.UpdateEndpoint,
        kubeadm_steps.RestartKubelet,
        kubeadm_steps.RestartKubelet,
        kubeadm_steps.DeleteNodes,
        kubeadm_steps.JoinControlPlane,
        steps.VerifyCluster,
        kubeadm_steps.AwaitNodes,
        steps.TakeSnapshot,
    ]

    plan = kubeadm_plan(cluster_with_quorum(BLANK_CP4), endpoint="lb:6443")

    assert [type(step) for step in plan if type(step) in expected][-len(expected) :] == expected


def test_api_server_keeps_running_during_the_replacement_of_a_systemd_unit() -> None:
    wiped = with_node(WIPED_CP3, api_server=ApiServerSetup(is_static_pod=True))

    assert steps_of(kubeadm_plan(cluster_with_quorum(wiped, platform="systemd")), steps.FenceWriters) == []
