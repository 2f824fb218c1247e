"""The findings for Talos 1.15 and later, where a node lists the etcd service only after it has entered a cluster.

The phases and errors are those of controllers/etcd/membership.go in the Talos source.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from builders.findings import codes_of, first_finding
from etcd_dr.documents.talos import TalosNodeDocument
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.members.observation import NOT_PROBED, ProbeResult
from etcd_dr.domain.talos.node_state import ServiceReport, TalosReport, TalosVersion
from etcd_dr.domain.talos.observation import TalosObservation
from fakes.talos_observations import (
    CRASH_LOOP,
    ETCD_UNRESPONSIVE,
    MEMBERS_WITH_LEARNER,
    NO_DATA,
    PREPARING,
    PREPARING_LINE,
    REMOVED_LINE,
    TIMED_OUT,
    etcd_service,
    node,
    observe_talos,
)

NO_ETCD_SERVICE = ProbeResult((ServiceReport("kubelet", "Running", True),))
JOIN_ERROR = "error adding member: context deadline exceeded"
RESTORE_ERROR = "failed to recover etcd from the snapshot: error verifying snapshot: no such file or directory"
RESTORE_STARTED = 'INFO recovering etcd from snapshot {"controller": "etcd.MembershipController"}\n'
RESTORE_FAILED = "ERROR failed to recover etcd from the snapshot, the bootstrap should be requested once again\n"


def member(number: int, phase: str = "member", error: str = "", **overrides: Any) -> TalosReport:
    membership = ProbeResult({"phase": phase, "error": error} if phase else None)
    return node(number, **{"version": ProbeResult(TalosVersion("v1.15.0")), "membership": membership} | overrides)


def empty(number: int, phase: str = "joining", error: str = JOIN_ERROR, **overrides: Any) -> TalosReport:
    return member(number, phase, error, **{"services": NO_ETCD_SERVICE, **NO_DATA, **ETCD_UNRESPONSIVE} | overrides)


def with_two_members(third: TalosReport) -> TalosObservation:
    return observe_talos(member(1), member(2), third)


def node_codes(observation: TalosObservation) -> set[str]:
    """Return the codes without those about quorum, which every stopped member causes."""
    return {code for code in codes_of(evaluate(observation)) if not code.startswith("quorum.")}


def finding_for(observation: TalosObservation, code: str) -> Finding:
    return first_finding(evaluate(observation), code)


def test_healthy_cluster_has_no_findings() -> None:
    assert evaluate(with_two_members(member(3))) == ()


def test_empty_nodes_are_reported_as_not_bootstrapped() -> None:
    observation = observe_talos(empty(1), empty(2), empty(3))

    assert set(codes_of(evaluate(observation))) - {"quorum.lost"} == {"etcd.not_bootstrapped"}
    assert observation.has_quorum is False
    assert observation.failed_probes == ()
    assert TalosNodeDocument.of(observation.nodes[0]).etcd == "joining"


def test_two_empty_nodes_prove_that_quorum_is_lost() -> None:
    survivor = member(1, services=etcd_service(healthy=False), **ETCD_UNRESPONSIVE)

    finding = finding_for(observe_talos(survivor, empty(2), empty(3)), "quorum.lost")

    assert finding.evidence == {"10.0.0.1": "Running", "10.0.0.2": "joining", "10.0.0.3": "joining"}


def test_node_that_cannot_join_shows_the_error() -> None:
    observation = with_two_members(empty(3))

    assert node_codes(observation) == {"etcd.not_joined"}
    assert JOIN_ERROR in finding_for(observation, "etcd.not_joined").summary


def test_single_inspected_node_does_not_make_a_serving_cluster_look_wiped() -> None:
    observation = with_two_members(empty(3))

    assert node_codes(replace(observation, nodes=observation.nodes[2:], is_complete=False)) == {"etcd.not_joined"}


@pytest.mark.parametrize("data", [NO_DATA, {"data_directory": node(1).data_directory}], ids=["empty", "other files"])
def test_failed_restore_shows_its_cause_and_needs_no_wipe(data: dict[str, Any]) -> None:
    log = ProbeResult(RESTORE_STARTED + RESTORE_FAILED)
    failed = empty(1, error=f"{RESTORE_ERROR}; {JOIN_ERROR}", controllers_log=log, **data)

    finding = finding_for(observe_talos(failed), "etcd.restore_failed")

    assert finding.summary == "the restore failed: error verifying snapshot: no such file or directory"
    assert "reset" not in finding.next_step


def test_running_restore_is_neither_a_failure_nor_a_missing_bootstrap() -> None:
    log = ProbeResult(RESTORE_STARTED + RESTORE_FAILED + RESTORE_STARTED)
    observation = observe_talos(empty(1, error=RESTORE_ERROR, controllers_log=log))

    assert node_codes(observation) == {"etcd.preparing_long"}
    assert finding_for(observation, "etcd.preparing_long").severity is Severity.INFO


@pytest.mark.parametrize(
    ("log", "code"),
    [
        ("", "etcd.preparing_long"),
        (f"{PREPARING_LINE}\nretrying error: another operation", "etcd.preparing_long"),
        (f'{PREPARING_LINE}\nretrying error: failed to pull image "etcd": no such host', "etcd.image"),
    ],
)
def test_listed_service_only_prepares_its_image(log: str, code: str) -> None:
    bootstrapped = empty(1, "member", "", services=PREPARING, machined_log=ProbeResult(log))

    assert node_codes(observe_talos(bootstrapped)) == {code}


@pytest.mark.parametrize(
    ("phase", "overrides", "command"),
    [
        pytest.param("preparing", {}, "get volumestatus", id="volume"),
        pytest.param("preparing", {"time_status": ProbeResult({"synced": False})}, "10.0.0.1 time", id="clock"),
        pytest.param("", {"etcd_spec": ProbeResult(None)}, "get addresses", id="no address"),
        pytest.param("", {}, "logs controller-runtime", id="unknown state"),
    ],
)
def test_unmounted_data_directory_is_not_reported_as_wiped(phase: str, overrides: dict[str, Any], command: str) -> None:
    observation = observe_talos(empty(1, phase, "", **overrides))

    assert command in finding_for(observation, "etcd.waiting").next_step
    assert "etcd.not_bootstrapped" not in node_codes(observation)


def test_unreadable_membership_is_reported_as_unknown() -> None:
    observation = observe_talos(empty(1, membership=TIMED_OUT))

    assert not node_codes(observation) & {"etcd.waiting", "etcd.not_bootstrapped"}
    assert observation.has_quorum is None
    assert any("membership" in str(probe) for probe in observation.failed_probes)


def test_responding_member_of_an_unknown_release_needs_neither_service_nor_membership() -> None:
    future = member(3, "", services=NO_ETCD_SERVICE, etcd_spec=ProbeResult(None))

    assert evaluate(with_two_members(future)) == ()


@pytest.mark.parametrize(("phase", "command"), [("left", "reboot"), ("leaving", "etcd-dr members")])
def test_node_that_leaves_is_not_a_crash(phase: str, command: str) -> None:
    observation = with_two_members(empty(3, phase, "", services=CRASH_LOOP, etcd_log=ProbeResult(REMOVED_LINE)))

    assert node_codes(observation) == {"etcd.left"}
    assert command in finding_for(observation, "etcd.left").next_step


@pytest.mark.parametrize(("phase", "is_wipe_advised"), [("member", True), ("learner", False)])
def test_only_a_removed_voter_needs_a_wipe(phase: str, is_wipe_advised: bool) -> None:
    removed = member(3, phase, services=CRASH_LOOP, etcd_log=ProbeResult(REMOVED_LINE))

    assert ("etcd.removed" in node_codes(with_two_members(removed))) is is_wipe_advised


@pytest.mark.parametrize(
    ("version", "is_wipe_advised"),
    [
        (ProbeResult(TalosVersion("v1.14.9")), True),
        (ProbeResult(TalosVersion("v1.15.0")), False),
        (ProbeResult(TalosVersion("v1.16.0")), False),
        (NOT_PROBED, False),
    ],
)
def test_slow_learner_is_wiped_only_if_talos_has_given_up(version: ProbeResult[Any], is_wipe_advised: bool) -> None:
    listed = {"members": ProbeResult(MEMBERS_WITH_LEARNER)}
    running = etcd_service("Running", "Started task etcd", healthy=False, age=1800)
    observation = observe_talos(node(1, **listed), node(2, **listed), node(3, version=version, services=running))

    finding = finding_for(observation, "etcd.learner")

    assert finding.severity is Severity.WARNING
    assert ("reset" in finding.next_step) is is_wipe_advised
    assert ("local volumes" in finding.next_step) is is_wipe_advised
