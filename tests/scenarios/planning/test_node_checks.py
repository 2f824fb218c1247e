"""Which problems on a node block a plan, and which ones the plan fixes itself."""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations, pairwise
from typing import Any

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from etcd_dr.domain.findings import Finding, Severity
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.findings.evaluation import evaluate
from etcd_dr.domain.kubeadm.node_fixes import with_node_fixes
from etcd_dr.domain.kubeadm.steps import MoveDuplicateManifests, RenewCertificates, StartStoppedKubelet
from etcd_dr.domain.nodes.environment import ENCRYPTION_KEYS_MISSING, EnvironmentDifference
from etcd_dr.domain.nodes.report import NodeReport, PodManifest, UnitState
from etcd_dr.domain.platforms import get_platform
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.checks import blockers
from etcd_dr.domain.recovery.checks.platform import needs_by_node
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.stored_steps import Step
from etcd_dr.errors import UsageError
from fakes.host_observations import (
    HOST_EXAMPLES,
    NOW,
    PKI,
    YESTERDAY,
    certificates,
    node,
    observe_hosts,
    pod_manifests,
    with_third_node,
)

EXPIRED_PEER: dict[str, Any] = {"certificates": certificates(3, peer_cert_file={"not_after": YESTERDAY})}
FIXABLE: dict[type[steps.NodeFix], dict[str, Any]] = {
    RenewCertificates: {**EXPIRED_PEER, "signing_keys": frozenset({f"{PKI}/ca.key"})},
    MoveDuplicateManifests: {"manifests": pod_manifests(3, PodManifest("api.bak", "kube-apiserver"))},
    StartStoppedKubelet: {"kubelet": UnitState("kubelet.service", exists=True, active="inactive")},
}
FAILURES = {
    "restore": lambda planning: planning.wipe(*ALL_MEMBERS),
    "rebuild": lambda planning: planning.wipe("cp1", "cp3"),
    "start": lambda planning: planning.stop(*ALL_MEMBERS),
    "replace": lambda planning: planning.wipe("cp3"),
}


def plan_after(failure: str, planning: PlanningHarness) -> Plan:
    planning.save_snapshot()
    FAILURES[failure](planning)
    return planning.plan()


@pytest.fixture
def restore(planning: PlanningHarness) -> Plan:
    return plan_after("restore", planning)


def check(plan: Plan, observation: HostsObservation) -> list[Finding]:
    needs = needs_by_node(plan.steps, plan.platform)
    findings = evaluate(observation)
    return [
        blockers.with_override(finding, plan)
        for report in observation.nodes
        if report.name in needs
        for finding in blockers.check_findings(plan, report, needs[report.name], findings, now=NOW)
    ]


def blocking_codes(plan: Plan, observation: HostsObservation) -> set[str]:
    return {finding.code for finding in check(plan, observation) if finding.severity is Severity.CRITICAL}


def spoiled_node(*fixes: type[steps.NodeFix]) -> NodeReport:
    return node(3, **{name: value for fix in fixes for name, value in FIXABLE[fix].items()})


def test_exactly_these_findings_of_doctor_block_a_restore(restore: Plan) -> None:
    blocking = {code for code, example in HOST_EXAMPLES.items() if code in blocking_codes(restore, example)}

    checked = get_platform("static-pod").checks.checked_findings
    assert HOST_EXAMPLES.keys() >= checked
    assert checked - blocking == {"host.runtime", "pod.unreadable", "cert.foreign"}  # See the next test.
    assert blocking <= checked
    assert check(restore, observe_hosts()) == []


@pytest.mark.parametrize(
    ("code", "overrides"),
    [
        ("pod.unreadable", {"manifests": pod_manifests(3, PodManifest("kube-apiserver.yaml", problem="is not YAML"))}),
        ("cert.foreign", {"certificates": certificates(3, peer_cert_file={"authority": "beef"})}),
        (
            "host.runtime",
            {
                "containers": HOST_EXAMPLES["host.runtime"].nodes[2].containers,
                "runtime_units": (UnitState("containerd.service", exists=True, active="inactive"),),
            },
        ),
    ],
)
def test_finding_blocks_if_the_failure_is_certain(restore: Plan, code: str, overrides: dict[str, Any]) -> None:
    assert code in blocking_codes(restore, with_third_node(**overrides))


def test_expired_peer_certificate_does_not_block_a_single_member(planning: PlanningHarness) -> None:
    planning.set_members("cp3")
    planning.save_snapshot()
    planning.wipe("cp3")

    assert blocking_codes(planning.plan(), observe_hosts(node(3, **EXPIRED_PEER))) == set()


def test_ignored_check_becomes_a_warning(restore: Plan) -> None:
    plan = restore.model_copy(update={"ignored_checks": blockers.parse_ignored_checks([" Cert.Expired,"])})

    [finding] = check(plan, with_third_node(**EXPIRED_PEER))

    assert (finding.code, finding.severity) == ("cert.expired", Severity.WARNING)


def test_unknown_check_cannot_be_ignored() -> None:
    with pytest.raises(UsageError, match="no such check") as raised:
        blockers.parse_ignored_checks(["key"])

    assert "node.programs" in raised.value.next_step


def test_missing_encryption_key_blocks_a_restore(restore: Plan) -> None:
    difference = EnvironmentDifference(code=ENCRYPTION_KEYS_MISSING, summary="key1 is missing", hinders=True)
    plan = restore.model_copy(update={"surroundings": (difference,)})
    ignoring = plan.model_copy(update={"ignored_checks": (ENCRYPTION_KEYS_MISSING,)})

    assert [finding.severity for finding in blockers.check_environment(plan)] == [Severity.CRITICAL]
    assert [finding.severity for finding in blockers.check_environment(ignoring)] == [Severity.WARNING]


@pytest.mark.parametrize("failure", FAILURES)
def test_every_combination_of_fixable_problems_is_fixed_in_time(planning: PlanningHarness, failure: str) -> None:
    plan = plan_after(failure, planning)
    for fixes in (fixes for count in range(len(FIXABLE) + 1) for fixes in combinations(FIXABLE, count)):
        report = spoiled_node(*fixes)
        observation = observe_hosts(node(1), node(2), report)

        fixed = with_node_fixes(plan, observation.nodes, now=NOW)

        assert bool(blocking_codes(plan, observation)) == bool(fixes)
        assert blocking_codes(fixed, observation) == set()
        assert Plan.model_validate_json(fixed.model_dump_json()).steps == fixed.steps
        assert len({step.id for step in fixed.steps}) == len(plan.steps) + len(fixes)
        assert all(first.phase <= second.phase for first, second in pairwise(fixed.steps))
        others = [step for step in fixed.steps if not isinstance(step, steps.NodeFix)]
        assert [step.title for step in others] == [step.title for step in plan.steps]
        assert [a.phase < b.phase for a, b in pairwise(others)] == [a.phase < b.phase for a, b in pairwise(plan.steps)]
        assert_fixes_are_timely([step for step in fixed.steps if step.node == "cp3"])


def assert_fixes_are_timely(node_steps: list[Step]) -> None:
    def phases(*types: type) -> list[int]:
        return [step.phase for step in node_steps if isinstance(step, types)]

    changes = phases(steps.FenceWriters, steps.StopEtcd, steps.StartEtcd)
    assert all(phase < min(changes) for phase in phases(RenewCertificates, MoveDuplicateManifests))
    for phase in phases(StartStoppedKubelet):  # The kubelet must not start etcd with the old data.
        assert max(phases(steps.SetDataAside, steps.PlaceData), default=-1) < phase < min(phases(steps.StartEtcd))


@pytest.mark.parametrize(
    "report",
    [
        pytest.param(node(3, **EXPIRED_PEER), id="no CA key"),
        pytest.param(
            replace(
                spoiled_node(RenewCertificates),
                certificates=certificates(3, peer_cert_file={"not_after": YESTERDAY, "authority": "beef"}),
            ),
            id="another CA",
        ),
        pytest.param(
            node(3, kubelet=UnitState("kubelet.service", exists=True, active="inactive", is_masked=True)), id="masked"
        ),
        pytest.param(
            node(3, manifests=pod_manifests(3, PodManifest("etcd.bak", "etcd", "etcd", data_dir="/var/lib/other"))),
            id="copy with other data",
        ),
    ],
)
def test_unsafe_fix_is_left_to_the_user(restore: Plan, report: NodeReport) -> None:
    assert with_node_fixes(restore, [report], now=NOW) == restore
    assert blocking_codes(restore, observe_hosts(node(1), node(2), report))


@pytest.mark.parametrize("is_renewed", [True, False])
def test_manual_renewal_is_checked(planning: PlanningHarness, is_renewed: bool) -> None:
    planning.expire_peer_certificates()
    plan = planning.plan()
    report = node(3) if is_renewed else node(3, **EXPIRED_PEER)
    needs = needs_by_node(plan.steps, plan.platform)["cp3"]

    remaining = blockers.check_manual_repair(plan, report, needs, evaluate(observe_hosts(report)), now=NOW)

    assert any(isinstance(step, steps.ManualStep) for step in plan.steps)
    assert [finding.code for finding in remaining] == ([] if is_renewed else ["cert.expired"])
