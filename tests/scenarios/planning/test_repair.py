"""Plans that fix the cause of a failure: a problem on the node, an alarm or a changed address."""

from __future__ import annotations

import pytest

from builders.planning import ALL_MEMBERS, LogLine, PlanningHarness
from builders.planning_result import assert_consecutive_phases, concurrently, phase
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.kubeadm.steps import AwaitApiServer, AwaitNodes, RestartKubelet, VerifyKubernetes
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.steps import (
    AwaitCluster,
    CompactHistory,
    DefragmentMember,
    DisarmAlarms,
    ManualStep,
    Preflight,
    StartEtcd,
    TakeSnapshot,
    UpdatePeerUrls,
    VerifyCluster,
)


@pytest.mark.parametrize(
    ("log_line", "cause", "hint"),
    [
        pytest.param(
            LogLine.CERTIFICATE_EXPIRED,
            Cause.CERTIFICATE_EXPIRED,
            "kubeadm certs renew all",
            id="expired certificate",
        ),
        pytest.param(LogLine.DISK_FULL, Cause.DISK_FULL, "df -h /var/lib/etcd", id="full disk"),
        pytest.param(
            "flag provided but not defined: -nam",
            Cause.MANIFEST_WRONG,
            "/etc/kubernetes/manifests/etcd.yaml",
            id="unknown flag",
        ),
    ],
)
def test_starts_all_members_after_the_cause_is_fixed_manually(
    planning: PlanningHarness, log_line: str, cause: Cause, hint: str
) -> None:
    planning.save_snapshot()
    planning.stop(*ALL_MEMBERS)
    planning.append_log(*ALL_MEMBERS, line=log_line)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert result.causes == dict.fromkeys(ALL_MEMBERS, cause)
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == cause

    assert len(result.recommended.manual_steps) == 3
    assert all(hint in step for step in result.recommended.manual_steps)
    assert result.phases == [
        phase(Preflight),
        phase(ManualStep, "cp1"),
        phase(ManualStep, "cp2"),
        phase(ManualStep, "cp3"),
        phase(StartEtcd, *ALL_MEMBERS),
        phase(AwaitCluster),
        phase(VerifyCluster),
        phase(RestartKubelet, *ALL_MEMBERS),
        concurrently(phase(AwaitApiServer, *ALL_MEMBERS), phase(TakeSnapshot)),
        phase(VerifyKubernetes),
        phase(AwaitNodes),
    ]


def test_defragments_the_leader_last_and_then_disarms_the_nospace_alarm(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.cluster.raise_alarm("cp2", "NOSPACE")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert result.causes == {"cp2": Cause.NO_SPACE}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.NO_SPACE

    assert result.phases == [
        phase(Preflight),
        phase(CompactHistory),
        phase(DefragmentMember, "cp2"),
        phase(DefragmentMember, "cp3"),
        phase(DefragmentMember, "cp1"),
        phase(DisarmAlarms),
        phase(AwaitCluster),
        phase(VerifyCluster),
        phase(TakeSnapshot),
        phase(VerifyKubernetes),
        phase(AwaitNodes),
    ]
    assert any("--quota-backend-bytes" in advice for advice in result.plan.afterwards)


def test_starts_and_defragments_a_stopped_member_before_disarming_the_alarm(planning: PlanningHarness) -> None:
    planning.stop("cp3")
    planning.cluster.raise_alarm("cp1", "NOSPACE")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert result.causes == {"cp1": Cause.NO_SPACE}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.NO_SPACE
    assert_consecutive_phases(
        result,
        phase(StartEtcd, "cp3"),
        phase(AwaitCluster),
        phase(DefragmentMember, "cp3"),
        phase(DisarmAlarms),
        phase(VerifyCluster),
    )


def test_defragments_a_full_cluster_after_starting_it(planning: PlanningHarness) -> None:
    planning.stop(*ALL_MEMBERS)
    planning.append_log(*ALL_MEMBERS, line=LogLine.NOSPACE_ALARM)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert result.causes == dict.fromkeys(ALL_MEMBERS, Cause.NO_SPACE)
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2,cp3"

    assert [step.member for step in result.steps(DefragmentMember)] == ["cp1", "cp2", "cp3"]
    assert result.plan.chosen.loss.text.startswith("compaction removes only old revisions")


def test_regains_quorum_before_repairing_an_alarm(planning: PlanningHarness) -> None:
    planning.cluster.raise_alarm("cp2", "NOSPACE")
    planning.stop("cp1", "cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {"cp1": MemberVerdict.DOWN, "cp3": MemberVerdict.DOWN}
    assert result.causes == {"cp2": Cause.NO_SPACE}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp3"


def test_only_disarms_a_corrupt_alarm_if_the_hashes_match(planning: PlanningHarness) -> None:
    planning.cluster.raise_alarm("cp2", "CORRUPT")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert result.causes == {"cp2": Cause.FALSE_CORRUPT}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.FALSE_CORRUPT
    assert result.steps(DefragmentMember) == []


@pytest.mark.parametrize("names", [("cp3",), ALL_MEMBERS], ids=["with quorum", "all members"])
def test_names_both_addresses_instead_of_planning_if_etcd_cannot_bind(
    planning: PlanningHarness, names: tuple[str, ...]
) -> None:
    planning.save_snapshot()
    planning.lose_address(*names)

    result = planning.assess()

    assert result.causes == dict.fromkeys(names, Cause.ADDRESS_LOST)
    assert result.recommended is None
    error = result.expect_planning_error()
    assert "10.0.0.1" in error.message
    assert "10.1.0.1" in error.message


def test_starts_a_majority_without_the_member_that_cannot_bind(planning: PlanningHarness) -> None:
    planning.stop("cp1", "cp2")
    planning.lose_address("cp3")

    result = planning.assess()

    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2"


def test_updates_the_peer_urls_of_a_member_whose_address_changed(planning: PlanningHarness) -> None:
    planning.change_address("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert result.causes == {"cp3": Cause.ADDRESS_CHANGED}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.ADDRESS_CHANGED

    [update_peer_urls] = result.steps(UpdatePeerUrls)
    assert update_peer_urls.member == "cp3"
    assert update_peer_urls.peer_urls == ("https://10.1.0.1:2380",)
    assert [step.node for step in result.steps(StartEtcd)] == ["cp3"]


def test_updates_the_peer_urls_of_a_serving_member_without_starting_it(planning: PlanningHarness) -> None:
    planning.change_address("cp3")
    planning.member("cp3").start()

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert not result.abnormal_members
    assert result.causes == {"cp3": Cause.ADDRESS_CHANGED}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.ADDRESS_CHANGED

    [update_peer_urls] = result.steps(UpdatePeerUrls)
    assert update_peer_urls.member == "cp3"
    assert update_peer_urls.peer_urls == ("https://10.1.0.1:2380",)
    assert result.steps(StartEtcd) == []


def test_quorum_may_return_if_one_member_kept_its_address(planning: PlanningHarness) -> None:
    planning.change_address("cp1", "cp2")
    planning.refuse_connections("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert result.causes == {"cp1": Cause.ADDRESS_CHANGED, "cp2": Cause.ADDRESS_CHANGED}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2,cp3"
    assert "etcdctl member update" in result.member("cp1").evidence[-1]


def test_quorum_may_return_if_one_node_has_both_its_old_and_new_address(planning: PlanningHarness) -> None:
    planning.change_address(*ALL_MEMBERS)
    planning.node("cp1").addresses = frozenset({"10.0.0.1", "10.1.0.1"})

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert result.causes == {"cp2": Cause.ADDRESS_CHANGED, "cp3": Cause.ADDRESS_CHANGED}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2,cp3"


def test_quorum_may_return_if_one_peer_url_uses_a_host_name(planning: PlanningHarness) -> None:
    planning.change_address(*ALL_MEMBERS)
    planning.node("cp1").registered_peer_urls = ("https://cp1.example:2380",)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert result.causes == {"cp2": Cause.ADDRESS_CHANGED, "cp3": Cause.ADDRESS_CHANGED}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2,cp3"


def test_rebuilds_if_all_addresses_changed(planning: PlanningHarness) -> None:
    planning.change_address(*ALL_MEMBERS)

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert result.causes == dict.fromkeys(ALL_MEMBERS, Cause.ADDRESS_CHANGED)
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp1"

    assert result.plan.expected.members[0].peer_urls == ("https://10.1.0.1:2380",)
    assert not result.candidate(RecoveryMethod.START).is_possible


def test_rebuilds_if_the_only_member_that_kept_its_address_is_wiped(planning: PlanningHarness) -> None:
    planning.change_address("cp1", "cp2")
    planning.member("cp1").refuses = False
    planning.member("cp1").is_partitioned = True
    planning.member("cp2").refuses = False
    planning.member("cp2").is_partitioned = True
    planning.wipe("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == {"cp3": MemberVerdict.WIPED}
    assert result.causes == {"cp1": Cause.ADDRESS_CHANGED, "cp2": Cause.ADDRESS_CHANGED}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REBUILD
    assert result.recommended.target == "cp1"


@pytest.mark.parametrize(
    ("liveness_seconds", "warning_count"),
    [pytest.param(2, 1, id="too short"), pytest.param(3, 0, id="long enough"), pytest.param(None, 0, id="no probe")],
)
def test_warns_if_a_liveness_probe_could_interrupt_the_defragmentation(
    planning: PlanningHarness, liveness_seconds: int | None, warning_count: int
) -> None:
    """At 25 MiB per second, 51 MiB take 3 seconds."""
    database = bytes(51 << 20)
    for member in planning.cluster.members:
        member.database = database
    planning.update_launch_config(*ALL_MEMBERS, liveness_seconds=liveness_seconds)
    planning.cluster.raise_alarm("cp2", "NOSPACE")

    result = planning.assess()

    [repair] = [candidate for candidate in result.candidates if candidate.method is RecoveryMethod.REPAIR]
    assert repair.is_recommended
    assert len(repair.warnings) == warning_count
