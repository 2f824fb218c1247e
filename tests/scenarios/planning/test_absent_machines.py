"""Lost machines are probed once for the plan, and in full after the confirmation."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from threading import Event, Timer
from types import SimpleNamespace

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from builders.planning_result import changes_before_start
from etcd_dr.config.connections import NodeSection
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.discovery import DiscoveredNode
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import Failure, MemberUnreachable, NodeDenied, NodeUnreachable, PlanStale
from etcd_dr.wiring.recovery_session import ConfiguredRecoverySession
from etcd_dr.workflows.health.observe_cluster import ClusterObserver, ObserveOptions
from etcd_dr.workflows.nodes import absent_machines
from etcd_dr.workflows.nodes.absent_machines import AbsentMachines, OldMachineInspector
from etcd_dr.workflows.recovery.session import RecoverySession

NO_ROUTE = Failure.of(MemberUnreachable("cannot connect: No route to host"))
CP1 = DiscoveredNode("cp1", "cp1.example")


@pytest.fixture
def plan(planning: PlanningHarness) -> Plan:
    """A restore to a blank machine after the loss of all machines."""
    planning.save_snapshot()
    planning.power_off(*ALL_MEMBERS)
    planning.declare_lost(*ALL_MEMBERS)
    planning.add_blank_machine("new1")
    return planning.plan()


@pytest.fixture
def session(planning: PlanningHarness, plan: Plan, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> RecoverySession:
    """A session that has assessed the cluster once."""
    monkeypatch.setattr("etcd_dr.workflows.recovery.planning.overview.find_restore_tools", lambda _: [])
    monkeypatch.setattr(ConfiguredRecoverySession, "assess_ports", lambda _: planning.assess_ports())
    target = Target(new_nodes=(NodeSection(name="new1"),))
    session = ConfiguredRecoverySession(target, "prod", None, planning.plane, planning.context, tmp_path)
    session.assess()
    return session


def count_probes(planning: PlanningHarness) -> tuple[int, int]:
    return len(planning.node("cp1").calls), len(planning.cluster.calls)


def test_another_assessment_does_not_probe_absent_machines(planning: PlanningHarness, session: RecoverySession) -> None:
    probes = count_probes(planning)

    session.assess()

    assert count_probes(planning) == probes


def test_plan_stays_valid_while_the_machines_are_absent(session: RecoverySession, plan: Plan) -> None:
    assert changes_before_start(plan, session.current_facts(plan)) == ()


@pytest.mark.parametrize("pause_seconds", [0, 86_400])
@pytest.mark.parametrize("tls_problem", ["", "certificate signed by unknown authority"])
def test_member_that_returns_during_the_prompt_makes_the_plan_stale(
    planning: PlanningHarness, session: RecoverySession, plan: Plan, pause_seconds: int, tls_problem: str
) -> None:
    planning.clock.advance(pause_seconds)
    planning.member("cp1").start()
    planning.member("cp1").tls_problem = tls_problem

    changes = changes_before_start(plan, session.current_facts(plan))

    assert any("cp1" in change for change in changes)


@pytest.mark.parametrize("denies_login", [False, True])
def test_machine_that_responds_slowly_stops_the_recovery(
    planning: PlanningHarness, session: RecoverySession, plan: Plan, denies_login: bool
) -> None:
    node = planning.node("cp1")
    node.clear_faults()
    node.delay_calls(25)
    if denies_login:
        node.deny()

    with pytest.raises(PlanStale, match="cp1"):
        session.current_facts(plan)


def test_member_behind_a_tunnel_gets_no_further_requests_if_it_is_unreachable(planning: PlanningHarness) -> None:
    planning.power_off(*ALL_MEMBERS)
    options = ObserveOptions(deadline_seconds=60, connects_slowly=True)

    observation = ClusterObserver(planning.connector, None, clock=planning.clock, options=options).observe()

    assert {method for _, method in planning.cluster.calls} == {"status"}
    assert {endpoint.quorum_read.failure_code for endpoint in observation.endpoints} == {MemberUnreachable.code}


class SlowLogin:
    """A login that is denied, but only after `may_finish` is set."""

    def __init__(self) -> None:
        self.may_finish = Event()

    def inspect(self, node: DiscoveredNode) -> DiscoveredNode:
        self.may_finish.wait()
        return replace(node, error=NodeDenied("the ssh login was denied"))


@pytest.fixture
def slow_login(monkeypatch: pytest.MonkeyPatch) -> Iterator[SlowLogin]:
    monkeypatch.setattr(absent_machines, "_DECLARED_LOST_SECONDS", 0)
    login = SlowLogin()
    yield login
    login.may_finish.set()


def test_discovery_does_not_wait_for_a_login_to_a_machine_that_is_declared_lost(slow_login: SlowLogin) -> None:
    node = OldMachineInspector(slow_login, lambda _: NO_ROUTE, lost={"cp1"}).inspect(CP1)

    absent = AbsentMachines.among([node])
    assert absent.logins["cp1"].code == NodeUnreachable.code
    assert absent.ports == {("cp1.example", 2379): NO_ROUTE}


@pytest.mark.parametrize(
    ("lost", "port_failure"),
    [pytest.param((), NO_ROUTE, id="not declared lost"), pytest.param({"cp1"}, None, id="etcd's port responds")],
)
def test_discovery_waits_for_any_other_login(
    slow_login: SlowLogin, lost: set[str], port_failure: Failure | None
) -> None:
    Timer(0.05, slow_login.may_finish.set).start()

    node = OldMachineInspector(slow_login, lambda _: port_failure, lost).inspect(CP1)

    assert isinstance(node.error, NodeDenied)
    assert AbsentMachines.among([node]) == AbsentMachines()


def test_machine_without_ssh_is_not_absent_if_its_etcd_port_responds() -> None:
    no_ssh = SimpleNamespace(inspect=lambda node: replace(node, error=NodeUnreachable("cannot connect over ssh")))

    node = OldMachineInspector(no_ssh, lambda _: None, lost={"cp1"}).inspect(CP1)

    assert AbsentMachines.among([node]) == AbsentMachines()
