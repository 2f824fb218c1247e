"""Members that etcd-dr cannot access may still be serving other clients."""

from __future__ import annotations

from dataclasses import replace

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.members.observation import EndpointObservation, ProbeResult
from etcd_dr.domain.recovery.assessment import Assessment, AssessmentInput, MemberVerdict, QuorumStatus
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.inspection.assessor import assess
from etcd_dr.errors import ConfigError, Failure, MemberNotAsked

WRONG_NAME_ERROR = "the member's certificate is not for 10.0.0.3 but for cp9.example"
UNTRUSTED_CA_ERROR = "the member's certificate was signed by CN=other, which is not trusted by /ca.crt"


def test_quorum_is_unknown_if_all_members_reject_the_login(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    for member in planning.cluster.members:
        member.denies = True

    result = planning.assess()

    assert result.quorum is QuorumStatus.CANNOT_TELL
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert not result.causes
    assert not result.assessment.data_conflict
    assert result.recommended is None

    assert "login" in result.assessment.access_problem
    assert result.possible_methods == []


def test_rejected_login_without_a_leader_is_not_an_access_problem(planning: PlanningHarness) -> None:
    """A member without a leader rejects every login."""
    planning.member("cp1").denies = True
    planning.stop("cp2", "cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert not result.other_problems
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp1,cp2,cp3"
    assert any("waiting for quorum" in line for line in result.member("cp1").evidence)


def test_expired_client_certificate_blocks_every_method(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.expire_client_certificate()
    for node in planning.plane.nodes:
        node.data = None
        node.is_running = False

    result = planning.assess()

    assert result.quorum is QuorumStatus.LOST_FOR_GOOD
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.WIPED)
    assert not result.causes
    assert not result.assessment.data_conflict
    assert result.assessment.access_problem
    assert result.recommended is None

    assert result.possible_methods == []
    assert "/client.crt" in result.candidate(RecoveryMethod.START).obstacle
    assert "/client.crt" in result.candidate(RecoveryMethod.REBUILD).obstacle
    assert "/client.crt" in result.candidate(RecoveryMethod.RESTORE).obstacle


@pytest.mark.parametrize(
    "tls_problem",
    [pytest.param(WRONG_NAME_ERROR, id="wrong name"), pytest.param(UNTRUSTED_CA_ERROR, id="untrusted CA")],
)
def test_repairs_a_running_member_that_has_a_wrong_certificate(planning: PlanningHarness, tls_problem: str) -> None:
    planning.member("cp3").tls_problem = tls_problem

    result = planning.assess()

    assert result.quorum is QuorumStatus.HELD
    assert result.abnormal_members == {"cp3": MemberVerdict.DOWN}
    assert result.causes == {"cp3": Cause.MANIFEST_WRONG}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.REPAIR
    assert result.recommended.target == Cause.MANIFEST_WRONG

    assert tls_problem in result.member("cp3").evidence[-1]
    assert not result.candidate(RecoveryMethod.START).is_possible


def test_quorum_is_unknown_if_no_member_certificate_is_trusted(planning: PlanningHarness) -> None:
    """A wrong local CA file has the same symptoms as wrong certificates on all members."""
    for member in planning.cluster.members:
        member.tls_problem = UNTRUSTED_CA_ERROR

    result = planning.assess()

    assert result.quorum is QuorumStatus.CANNOT_TELL
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert result.causes == dict.fromkeys(ALL_MEMBERS, Cause.MANIFEST_WRONG)
    assert not result.assessment.data_conflict
    assert result.recommended is None
    assert UNTRUSTED_CA_ERROR in result.assessment.access_problem


def test_quorum_is_unknown_if_the_tls_handshake_fails_with_a_majority(planning: PlanningHarness) -> None:
    planning.member("cp1").is_partitioned = True
    planning.member("cp2").tls_problem = UNTRUSTED_CA_ERROR
    planning.member("cp3").tls_problem = UNTRUSTED_CA_ERROR

    result = planning.assess()

    assert result.quorum is QuorumStatus.CANNOT_TELL
    assert result.abnormal_members == {"cp2": MemberVerdict.DOWN, "cp3": MemberVerdict.DOWN}
    assert result.causes == {"cp2": Cause.MANIFEST_WRONG, "cp3": Cause.MANIFEST_WRONG}
    assert not result.assessment.data_conflict
    assert result.recommended is None
    assert UNTRUSTED_CA_ERROR in result.assessment.access_problem


def test_quorum_is_unknown_if_the_kubernetes_api_cannot_reach_a_majority(planning: PlanningHarness) -> None:
    planning.member("cp1").is_partitioned = True
    planning.member("cp2").errors["status"] = MemberNotAsked("port-forward failed")
    planning.member("cp3").errors["status"] = MemberNotAsked("port-forward failed")

    result = planning.assess()

    assert result.quorum is QuorumStatus.CANNOT_TELL
    assert result.abnormal_members == {"cp2": MemberVerdict.DOWN, "cp3": MemberVerdict.DOWN}
    assert not result.causes
    assert not result.assessment.data_conflict
    assert result.assessment.access_problem
    assert result.recommended is None


def test_wrong_certificate_of_one_member_does_not_block_starting_the_others(planning: PlanningHarness) -> None:
    planning.member("cp1").tls_problem = WRONG_NAME_ERROR
    planning.stop("cp2", "cp3")

    result = planning.assess()

    assert result.quorum is QuorumStatus.MAY_RETURN
    assert result.abnormal_members == dict.fromkeys(ALL_MEMBERS, MemberVerdict.DOWN)
    assert result.causes == {"cp1": Cause.MANIFEST_WRONG}
    assert not result.assessment.data_conflict
    assert not result.assessment.access_problem
    assert result.recommended.method is RecoveryMethod.START
    assert result.recommended.target == "cp2,cp3"


def assess_with_endpoints(inputs: AssessmentInput, *endpoints: EndpointObservation) -> Assessment:
    return assess(replace(inputs, observation=replace(inputs.observation, endpoints=endpoints)))


def test_learner_that_rejects_the_login_does_not_hide_a_loss_of_quorum(planning: PlanningHarness) -> None:
    """A learner rejects clients without a token from a voter. If no voter is queried, the voters may be serving."""
    planning.set_member_count(2)
    planning.add_learner("cp3").denies = True
    inputs = planning.observe().gathered
    learner = inputs.observation.endpoints[-1]  # still reports the last leader
    planning.stop("cp1", "cp2")
    stopped_voters = planning.observe().gathered.observation.endpoints[:-1]

    with_voters = assess_with_endpoints(inputs, *stopped_voters, learner)
    without_voters = assess_with_endpoints(inputs, learner)

    assert with_voters.access_problem == ""
    assert "login" in without_voters.access_problem


def test_quorum_is_unknown_if_the_client_key_is_missing(planning: PlanningHarness) -> None:
    status = ProbeResult.failed(Failure(ConfigError.code, "/client.key: no such file"))
    endpoints = [EndpointObservation(endpoint, True, status=status) for endpoint in planning.cluster.endpoints]

    assessment = assess_with_endpoints(planning.observe().gathered, *endpoints)

    assert assessment.quorum is QuorumStatus.CANNOT_TELL
    assert "/client.key" in assessment.access_problem
