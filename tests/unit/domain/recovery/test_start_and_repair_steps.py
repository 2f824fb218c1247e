"""The candidates and steps of the methods that preserve member data: no action, start and repair."""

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
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.kubeadm.existing_cluster import plan_start_or_repair
from etcd_dr.domain.kubeadm.steps import RestartKubelet
from etcd_dr.domain.members.observation import NOT_PROBED, ProbeResult
from etcd_dr.domain.nodes.api_server_setup import ApiServerSetup
from etcd_dr.domain.nodes.distributions import K3S, DistributionServer
from etcd_dr.domain.nodes.report import NodeReport
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.assessment import (
    Assessment,
    KubernetesLayout,
    MemberAssessment,
    MemberVerdict,
    NodeInspection,
)
from etcd_dr.domain.recovery.candidate import Candidate
from etcd_dr.domain.recovery.data_loss.losses import NO_LOSS
from etcd_dr.domain.recovery.planning import start_and_repair
from etcd_dr.domain.recovery.planning.start_and_repair import (
    alarm_repairs,
    initial_cluster_for_join,
    no_action_candidate,
    repair_candidates,
    start_candidate,
    startable_members,
)
from etcd_dr.domain.recovery.planning.step_list import StepList
from etcd_dr.domain.snapshots.restore_rates import RestoreRates

RATES = RestoreRates(defragment_bytes_per_second=100, election_seconds=5)
SURVIVOR_CP1 = member("cp1", MemberVerdict.ANSWERS)
WIPED_CP2 = member("cp2", MemberVerdict.WIPED)
STOPPED_CP3 = member("cp3", MemberVerdict.DOWN)
UNREACHABLE_CP3 = member("cp3", MemberVerdict.UNKNOWN, node_state=NOT_PROBED)
NO_MANIFEST_CP3 = with_node(member("cp3", MemberVerdict.UNKNOWN), etcd=None)
FULL_DISK_CP3 = member("cp3", MemberVerdict.DOWN, cause=Cause.DISK_FULL)
FALSE_ALARM_CP3 = member("cp3", cause=Cause.FALSE_CORRUPT, alarms=("CORRUPT",))
MOVED_CP3 = with_launch(replace(STOPPED_CP3, cause=Cause.ADDRESS_CHANGED), peer_urls=("https://new:2380",))


def unstarted_without_node(name: str) -> MemberAssessment:
    return member(name, MemberVerdict.NEVER_STARTED, node="", node_state=NOT_PROBED)


def start_plan(assessment: Assessment) -> StepList:
    plan = StepList(assessment)
    plan_start_or_repair(plan, start_candidate(assessment, RATES))
    return plan


def repair_plan(assessment: Assessment) -> StepList:
    plan = StepList(assessment)
    [candidate] = repair_candidates(assessment, RATES)
    plan_start_or_repair(plan, candidate)
    return plan


# No action


def test_doing_nothing_takes_no_time() -> None:
    assert no_action_candidate(cluster_with_quorum()).expected_seconds == 0


@pytest.mark.parametrize(
    ("assessment", "obstacle"),
    [
        (cluster_with_quorum(STOPPED_CP3), "cp3 needs attention (down)"),
        (cluster_with_quorum(FULL_DISK_CP3), "cp3 needs attention (disk full)"),
        (cluster(STOPPED_CP3), "does not have quorum"),
        (cluster(STOPPED_CP3, access_problem="access denied"), "access denied"),
    ],
)
def test_explains_why_action_is_needed(assessment: Assessment, obstacle: str) -> None:
    assert obstacle in no_action_candidate(assessment).obstacle


# Start


@pytest.mark.parametrize(
    ("stopped", "summary"),
    [
        (STOPPED_CP3, "start cp3 with the existing data"),
        (UNREACHABLE_CP3, "start cp3 if the data is intact"),
        (member("cp3", MemberVerdict.NEVER_STARTED), "start cp3 for the first time"),
        (
            with_node(STOPPED_CP3, data=replace(INTACT_DATA, database_bytes=None, cluster_id=0xC1, member_id=0xA3)),
            "start cp3 so that etcd can try to recreate",
        ),
    ],
)
def test_the_summary_describes_the_data_that_a_member_starts_with(stopped: MemberAssessment, summary: str) -> None:
    assert start_candidate(cluster_with_quorum(stopped), RATES).summary.startswith(summary)


def test_starting_a_member_loses_nothing_and_cites_its_diagnosis() -> None:
    candidate = start_candidate(cluster_with_quorum(STOPPED_CP3), RATES)

    assert candidate.loss == NO_LOSS
    assert candidate.reasons == ("diagnosis of cp3",)


def test_start_mentions_conflicting_histories() -> None:
    assessment = cluster(SURVIVOR_CP1, member("cp2", MemberVerdict.FOREIGN), STOPPED_CP3)

    assert "2 conflicting versions" in start_candidate(assessment, RATES).reasons[-1]


def test_the_user_starts_a_member_that_was_declared_intact_on_its_node() -> None:
    plan = start_plan(cluster_with_quorum(member("cp3", MemberVerdict.SAID_INTACT, node_state=NOT_PROBED)))

    assert [step.node for step in steps_of(plan, steps.ManualStep)] == ["node3"]


@pytest.mark.parametrize(
    ("assessment", "obstacle"),
    [
        (cluster_with_quorum(), "no stopped member"),
        (cluster_with_quorum(FULL_DISK_CP3), "cp3 must be repaired"),
        (cluster_with_quorum(NO_MANIFEST_CP3), "node3: no etcd manifest or unit was found"),
        (cluster(SURVIVOR_CP1, WIPED_CP2, NO_MANIFEST_CP3), "cannot start etcd on node3"),
        (cluster(WIPED_CP2, NO_MANIFEST_CP3), "0 of 2 voting members would be running"),
        (cluster(WIPED_CP2, UNREACHABLE_CP3), "0 of 2 voting members would be running"),
    ],
)
def test_explains_why_starting_members_does_not_help(assessment: Assessment, obstacle: str) -> None:
    assert obstacle in start_candidate(assessment, RATES).obstacle


def test_requires_confirmation_if_an_unreachable_member_would_complete_the_quorum() -> None:
    assert start_candidate(cluster(SURVIVOR_CP1, WIPED_CP2, UNREACHABLE_CP3), RATES).needs == ("--assume-intact cp3",)


def test_does_not_stop_a_wiped_voter_while_the_cluster_has_quorum() -> None:
    wiped = with_node(member("cp5", MemberVerdict.WIPED), is_running=True)

    plan = start_plan(cluster_with_quorum(STOPPED_CP3, member("cp4"), wiped))

    assert not steps_of(plan, steps.StopEtcd)


@pytest.mark.parametrize(("is_running", "reason"), [(False, "only needs to be started"), (True, "already running")])
def test_explains_whether_etcd_is_started_or_only_awaited(is_running: bool, reason: str) -> None:
    plan = start_plan(cluster_with_quorum(with_node(STOPPED_CP3, is_running=is_running)))

    [start] = steps_of(plan, steps.StartEtcd)
    assert reason in start.why


def test_does_not_start_the_etcd_that_is_embedded_in_k3s() -> None:
    plan = repair_plan(cluster_with_quorum(STOPPED_CP3, alarms=("NOSPACE",), server=DistributionServer(K3S)))

    assert not steps_of(plan, steps.StartEtcd)


@pytest.mark.parametrize(("alarms", "defragmented"), [(("NOSPACE",), ["cp1", "cp2", "cp3"]), ((), ["cp3"])])
def test_defragments_running_members_only_if_the_alarm_is_active(
    alarms: tuple[str, ...], defragmented: list[str]
) -> None:
    plan = start_plan(cluster_with_quorum(replace(STOPPED_CP3, cause=Cause.NO_SPACE), alarms=alarms))

    assert [step.member for step in steps_of(plan, steps.DefragmentMember)] == defragmented


def test_does_not_check_an_unknown_cluster_id() -> None:
    [wait] = steps_of(start_plan(cluster(STOPPED_CP3, cluster_id=None)), steps.AwaitCluster)

    assert wait.cluster_id is None


# Members that never started


def test_a_new_member_replicates_its_data_from_the_leader() -> None:
    [effect] = start_candidate(cluster_with_quorum(member("cp3", MemberVerdict.NEVER_STARTED)), RATES).effects

    assert "replicates all data" in effect.effect


@pytest.mark.parametrize(
    "blocked",
    [
        member("cp3", MemberVerdict.NEVER_STARTED, cause=Cause.DISK_FULL),
        with_launch(member("cp3", MemberVerdict.NEVER_STARTED), problem="cannot edit the flags"),
        with_node(member("cp3", MemberVerdict.NEVER_STARTED), etcd=None),
    ],
)
def test_does_not_start_a_new_member_whose_node_has_a_problem(blocked: MemberAssessment) -> None:
    assert startable_members(cluster_with_quorum(blocked)) == []


@pytest.mark.parametrize(("names", "has_advice"), [(["cp4"], False), (["cp4", "cp5"], True)])
def test_advises_starting_several_new_members_one_at_a_time(names: list[str], has_advice: bool) -> None:
    assessment = cluster_with_quorum(member("cp3"), *map(unstarted_without_node, names))

    candidate = start_candidate(assessment, RATES)

    assert ("one at a time" in candidate.manual_steps[0]) is has_advice


@pytest.mark.parametrize(
    ("verdict", "outcome"),
    [
        (MemberVerdict.DOWN, "does not wait for this member"),
        (MemberVerdict.WIPED, "cannot reach quorum without this member"),
    ],
)
def test_explains_the_outcome_of_declaring_a_new_member_lost(verdict: MemberVerdict, outcome: str) -> None:
    assessment = cluster(SURVIVOR_CP1, member("cp2", verdict), unstarted_without_node("cp3"))

    [instruction] = start_candidate(assessment, RATES).manual_steps

    assert outcome in instruction


@pytest.mark.parametrize(
    ("joining", "peer_url"),
    [
        (MOVED_CP3, "https://new:2380"),
        (with_launch(STOPPED_CP3, peer_urls=()), "https://cp3:2380"),
        (NO_MANIFEST_CP3, "https://cp3:2380"),
    ],
)
def test_a_member_joins_with_its_configured_peer_url_if_it_has_one(joining: MemberAssessment, peer_url: str) -> None:
    assert initial_cluster_for_join(cluster_with_quorum(joining), joining, joining=[joining])["cp3"] == (peer_url,)


def test_initial_cluster_keeps_a_peer_that_has_the_name_of_the_joining_member() -> None:
    joining = with_launch(STOPPED_CP3, member_name="cp2")

    entries = initial_cluster_for_join(cluster_with_quorum(joining), joining, joining=[joining])

    assert entries["cp2"] == ("https://cp3:2380",)
    assert entries["cp2-a2"] == ("https://cp2:2380",)


# Repair


@pytest.mark.parametrize("faulty", [FALSE_ALARM_CP3, MOVED_CP3, FULL_DISK_CP3])
def test_a_repair_cites_the_diagnosis_of_the_member(faulty: MemberAssessment) -> None:
    [candidate] = repair_candidates(cluster_with_quorum(faulty), RATES)

    assert candidate.is_ready
    assert candidate.reasons == ("diagnosis of cp3",)


@pytest.mark.parametrize(
    ("assessment", "obstacle"),
    [
        (cluster(SURVIVOR_CP1, WIPED_CP2, alarms=("NOSPACE",)), "disarming an alarm requires quorum"),
        (cluster(SURVIVOR_CP1, MOVED_CP3), "updating the member list requires quorum"),
        (cluster(WIPED_CP2, FULL_DISK_CP3), "1 of 2 voting members would be running"),
        (cluster_with_quorum(FALSE_ALARM_CP3, data_conflict="the hashes differ"), "the hashes differ"),
    ],
)
def test_explains_why_a_repair_is_blocked(assessment: Assessment, obstacle: str) -> None:
    [candidate] = repair_candidates(assessment, RATES)

    assert obstacle in candidate.obstacle


def test_estimates_the_defragmentation_time_from_all_known_database_sizes() -> None:
    assessment = cluster(
        member("cp1", database_bytes=300),
        member("cp2", database_bytes=400),
        member("cp3", database_bytes=None, node="", node_state=NOT_PROBED),
        alarms=("NOSPACE",),
    )

    [candidate] = alarm_repairs(assessment, RATES)

    assert candidate.expected_seconds == 7 + RATES.election_seconds
    assert [effect.node for effect in candidate.effects] == ["node1", "node2", "cp3"]


def test_does_not_warn_about_the_liveness_probe_if_the_database_size_is_unknown() -> None:
    strictly_probed = with_launch(member("cp1", database_bytes=None), liveness_seconds=0)

    [candidate] = alarm_repairs(cluster(strictly_probed, alarms=("NOSPACE",)), RATES)

    assert not candidate.warnings


def test_disarms_a_false_corrupt_alarm() -> None:
    [disarm] = steps_of(repair_plan(cluster_with_quorum(FALSE_ALARM_CP3)), steps.DisarmAlarms)

    assert disarm.alarms == ("CORRUPT",)


def test_does_not_offer_to_disarm_corrupt_alarms_unless_all_are_false() -> None:
    assessment = cluster_with_quorum(FALSE_ALARM_CP3, member("cp4", alarms=("CORRUPT",)))

    assert list(alarm_repairs(assessment, RATES)) == []


def test_updates_the_peer_url_of_a_moved_member() -> None:
    [update] = steps_of(repair_plan(cluster_with_quorum(MOVED_CP3)), steps.UpdatePeerUrls)

    assert (update.member_id, update.peer_urls) == ("a3", ("https://new:2380",))


def test_starts_etcd_after_the_manual_repair_of_its_node() -> None:
    plan = repair_plan(cluster_with_quorum(FULL_DISK_CP3))

    [repair] = steps_of(plan, steps.ManualStep)
    [start] = steps_of(plan, steps.StartEtcd)
    assert repair.node == start.node == "node3"
    assert repair.phase < start.phase
    assert "earlier steps fix the cause" in start.why


def test_uses_a_placeholder_for_an_unknown_data_directory() -> None:
    [candidate] = repair_candidates(cluster_with_quorum(with_node(FULL_DISK_CP3, etcd=None, data=None)), RATES)

    assert "df -h DATA_DIR" in candidate.manual_steps[0]


@pytest.mark.parametrize(
    ("platform", "cause", "needs_reload"),
    [
        ("systemd", Cause.FORCES_NEW_CLUSTER, True),
        ("systemd", Cause.DISK_FULL, False),
        ("static-pod", Cause.FORCES_NEW_CLUSTER, False),
    ],
)
def test_only_a_changed_systemd_unit_needs_a_reload(platform: str, cause: Cause, needs_reload: bool) -> None:
    [candidate] = repair_candidates(cluster_with_quorum(replace(STOPPED_CP3, cause=cause), platform=platform), RATES)

    assert ("reload" in candidate.manual_steps[0]) is needs_reload


def test_start_of_a_member_with_a_full_database_loses_the_old_revisions() -> None:
    assessment = cluster_with_quorum(replace(STOPPED_CP3, cause=Cause.NO_SPACE))

    assert start_candidate(assessment, RATES).loss != NO_LOSS


def test_one_known_client_url_is_enough_to_verify_a_start() -> None:
    assessment = cluster(SURVIVOR_CP1, WIPED_CP2, replace(STOPPED_CP3, endpoint=""))

    assert start_candidate(assessment, RATES).is_possible


def disk_repair(assessment: Assessment) -> Candidate:
    return next(c for c in repair_candidates(assessment, RATES) if c.target == Cause.DISK_FULL.value)


def test_manual_repair_is_possible_if_it_restores_a_bare_majority() -> None:
    assert disk_repair(cluster(SURVIVOR_CP1, WIPED_CP2, FULL_DISK_CP3)).is_possible


def test_manual_repair_is_blocked_by_an_empty_member_that_cannot_be_stopped() -> None:
    unstoppable = with_node(WIPED_CP2, is_running=True, etcd=None)

    assert "cannot stop etcd" in disk_repair(cluster(SURVIVOR_CP1, unstoppable, FULL_DISK_CP3)).obstacle


def test_manual_repair_reports_an_access_problem_before_a_missing_majority() -> None:
    assessment = cluster(member("cp1", MemberVerdict.WIPED), WIPED_CP2, FULL_DISK_CP3, access_problem="no access")

    assert disk_repair(assessment).obstacle == "no access"


def test_start_on_a_platform_without_additional_steps_ends_with_a_snapshot() -> None:
    assessment = cluster_with_quorum(STOPPED_CP3)
    plan = StepList(assessment)

    start_and_repair.plan_start_or_repair(plan, start_candidate(assessment, RATES))

    assert [step.node for step in steps_of(plan, steps.StartEtcd)] == ["node3"]
    assert isinstance(plan[-1], steps.TakeSnapshot)


def test_repair_of_a_full_database_compacts_it_and_disarms_the_alarm() -> None:
    assessment = cluster_with_quorum(member("cp3", cause=Cause.NO_SPACE, alarms=("NOSPACE",)), alarms=("NOSPACE",))
    [repair] = alarm_repairs(assessment, RATES)
    plan = StepList(assessment)

    plan_start_or_repair(plan, repair)

    assert len(steps_of(plan, steps.CompactHistory)) == 1
    assert [step.alarms for step in steps_of(plan, steps.DisarmAlarms)] == [("NOSPACE",)]


@pytest.mark.parametrize(
    ("running", "restarted"),
    [
        pytest.param([member("cp1"), member("cp2")], ["node3"], id="with quorum"),
        pytest.param([SURVIVOR_CP1, WIPED_CP2], ["node1", "node3", "api"], id="without quorum"),
    ],
)
def test_restarts_the_kubelets_of_the_api_servers_that_lost_etcd(
    running: list[MemberAssessment], restarted: list[str]
) -> None:
    api_server = ApiServerSetup(is_static_pod=True, is_declared=True)
    report = NodeReport("api", writers={"kube-apiserver": True}, api_server=api_server, addresses=None)
    layout = KubernetesLayout(separate_nodes=(NodeInspection("api", "ssh api", ProbeResult(report)),))

    plan = start_plan(cluster(*running, STOPPED_CP3, kubernetes=layout))

    assert [step.node for step in steps_of(plan, RestartKubelet)] == restarted
