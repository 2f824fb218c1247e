"""Diagnosis of why a member is down, from etcd's log and the state of its node."""

from __future__ import annotations

import pytest

from builders.planning import ALL_MEMBERS, LogLine, PlanningHarness
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.recovery.assessment import MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import RecoveryMethod

EXPIRED_ERROR = "x509: certificate has expired or is not yet valid"
PEER_CERTIFICATE_ERROR = (
    "tls: failed to verify certificate: x509: certificate is valid for cp9.example, not cp3.example"
)


@pytest.mark.parametrize(
    "log_line",
    [
        pytest.param(LogLine.DATABASE_PAGES_DAMAGED, id="damaged database"),
        pytest.param(LogLine.RAFT_LOG_TRUNCATED, id="truncated Raft log"),
        pytest.param(LogLine.MEMBER_REMOVED, id="removed member"),
    ],
)
def test_replaces_a_member_whose_log_shows_unusable_data(planning: PlanningHarness, log_line: str) -> None:
    planning.stop("cp3")
    planning.append_log("cp3", line="starting")
    planning.append_log("cp3", line=log_line)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DAMAGED}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.REPLACE
    assert result.recommended.target == "cp3"


@pytest.mark.parametrize(
    "log_line",
    [
        pytest.param("couldn't find local name in the initial cluster configuration", id="unlisted name"),
        pytest.param("open /etc/kubernetes/pki/etcd/peer.crt: no such file or directory", id="missing file"),
    ],
)
def test_recommends_a_repair_if_the_log_shows_a_configuration_error(planning: PlanningHarness, log_line: str) -> None:
    planning.stop("cp3")
    planning.append_log("cp3", line="starting")
    planning.append_log("cp3", line=log_line)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert result.causes == {"cp3": Cause.MANIFEST_WRONG}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.MANIFEST_WRONG


def test_ignores_a_logged_request_from_another_cluster(planning: PlanningHarness) -> None:
    planning.stop("cp3")
    planning.append_log("cp3", line="starting")
    planning.append_log("cp3", line="request cluster ID mismatch")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp3"


def test_ignores_a_logged_alarm_that_is_no_longer_active(planning: PlanningHarness) -> None:
    planning.stop("cp3")
    planning.append_log("cp3", line=LogLine.NOSPACE_ALARM)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp3"


def test_detects_a_full_disk_without_a_log(planning: PlanningHarness) -> None:
    """The state of cp2 is unknown because its node has no etcd manifest."""
    planning.stop("cp1", "cp2")
    planning.node("cp1").free_bytes = 4096
    planning.node("cp2").launch = None

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {"cp1": MemberVerdict.DOWN, "cp2": MemberVerdict.UNKNOWN}
    assert result.causes == {"cp1": Cause.DISK_FULL}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.DISK_FULL


def test_quotes_an_unrecognized_startup_error(planning: PlanningHarness) -> None:
    planning.stop("cp2", "cp3")
    planning.append_log(*ALL_MEMBERS, line=LogLine.STARTING)
    planning.append_log(*ALL_MEMBERS, line=LogLine.SERVING)
    planning.append_log("cp2", "cp3", line=LogLine.STARTING)
    planning.append_log("cp2", "cp3", line=LogLine.UNKNOWN_FATAL_ERROR)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {"cp2": MemberVerdict.DOWN, "cp3": MemberVerdict.DOWN}
    assert result.causes == {"cp2": Cause.MANIFEST_WRONG, "cp3": Cause.MANIFEST_WRONG}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.MANIFEST_WRONG
    assert "something new" in result.member("cp2").evidence[-1]


def test_starts_members_that_crashed_after_a_successful_start(planning: PlanningHarness) -> None:
    planning.stop("cp2", "cp3")
    planning.append_log(*ALL_MEMBERS, line=LogLine.STARTING)
    planning.append_log(*ALL_MEMBERS, line=LogLine.SERVING)
    planning.append_log("cp2", "cp3", line=LogLine.UNKNOWN_FATAL_ERROR)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == {"cp2": MemberVerdict.DOWN, "cp3": MemberVerdict.DOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp2,cp3"


@pytest.mark.parametrize("clock_lag_minutes", [pytest.param(0, id="accurate clock"), pytest.param(7, id="slow clock")])
def test_detects_a_wrong_certificate_from_a_recent_error_of_a_peer(
    planning: PlanningHarness, clock_lag_minutes: int
) -> None:
    planning.member("cp3").hangs = True
    planning.log_error("cp1", PEER_CERTIFICATE_ERROR, peer="cp3", minutes_ago=0, clock_lag_minutes=clock_lag_minutes)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert result.causes == {"cp3": Cause.MANIFEST_WRONG}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.MANIFEST_WRONG


@pytest.mark.parametrize("clock_lag_minutes", [pytest.param(0, id="accurate clock"), pytest.param(7, id="slow clock")])
def test_ignores_an_old_certificate_error_of_a_peer(planning: PlanningHarness, clock_lag_minutes: int) -> None:
    planning.member("cp3").hangs = True
    planning.log_error("cp1", PEER_CERTIFICATE_ERROR, peer="cp3", minutes_ago=10, clock_lag_minutes=clock_lag_minutes)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp3"


def test_diagnoses_a_running_member_from_a_recent_error(planning: PlanningHarness) -> None:
    planning.member("cp3").hangs = True
    planning.log_error("cp3", EXPIRED_ERROR, minutes_ago=1)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert result.causes == {"cp3": Cause.CERTIFICATE_EXPIRED}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.CERTIFICATE_EXPIRED


def test_ignores_an_old_error_of_a_running_member(planning: PlanningHarness) -> None:
    planning.member("cp3").hangs = True
    planning.log_error("cp3", EXPIRED_ERROR, minutes_ago=30)

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp3"


def test_diagnoses_a_stopped_member_from_its_last_error_regardless_of_age(planning: PlanningHarness) -> None:
    planning.member("cp3").hangs = True
    planning.log_error("cp3", EXPIRED_ERROR, minutes_ago=30)
    planning.stop("cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert result.causes == {"cp3": Cause.CERTIFICATE_EXPIRED}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.CERTIFICATE_EXPIRED


def test_detects_an_expired_certificate_from_a_single_log(planning: PlanningHarness) -> None:
    """On the other nodes, newer lines can push the error out of the log tail."""
    for member in planning.cluster.members:
        member.hangs = True
    planning.append_log("cp3", line=EXPIRED_ERROR)

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert result.causes == {"cp3": Cause.CERTIFICATE_EXPIRED}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.CERTIFICATE_EXPIRED


def test_recommends_renewing_expired_peer_certificates(planning: PlanningHarness) -> None:
    for member in planning.cluster.members:
        member.is_partitioned = True
    planning.expire_peer_certificates()

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert not result.abnormal_members
    assert result.causes == dict.fromkeys(ALL_MEMBERS, Cause.CERTIFICATE_EXPIRED)
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.CERTIFICATE_EXPIRED
