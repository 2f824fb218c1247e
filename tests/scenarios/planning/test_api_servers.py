"""A plan either controls or names every API server, wherever it runs."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from etcd_dr.domain.kubeadm.node_fixes import with_node_fixes
from etcd_dr.domain.nodes.api_server_setup import ApiServerSetup
from etcd_dr.domain.nodes.etcd import SettingsTrial
from etcd_dr.domain.nodes.expectations import Expectations
from etcd_dr.domain.nodes.report import UnitState, UnmetNeeds
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.stale_state import RecordedNode, StaleKubernetesState
from etcd_dr.workflows.recovery.planning.separate_nodes import find_obstacles
from fakes.control_plane import FakeKubeletNode

POD = ApiServerSetup(is_static_pod=True, etcd_servers=("https://cp1.example:2379",))
API_NODE = RecordedNode(name="api1", addresses=("10.0.1.1",))


def use_dedicated_etcd(planning: PlanningHarness, platform: str = "systemd") -> None:
    planning.set_platform(platform)
    for node in planning.plane.nodes:
        node.writers = {}


def add_api_server(planning: PlanningHarness, setup: ApiServerSetup = POD) -> FakeKubeletNode:
    node = FakeKubeletNode("api1")
    node.launch = None
    node.api_server = setup
    planning.plane.nodes = (*planning.plane.nodes, node)
    return node


def plan_restore(planning: PlanningHarness, **recorded: Any) -> Plan:
    state = StaleKubernetesState(**{"api_servers": ("10.0.1.1",), "nodes": (API_NODE,), **recorded})
    planning.save_snapshot(expects=Expectations(left=state))
    planning.wipe(*ALL_MEMBERS)
    return planning.plan()


def kinds(plan: Plan, node: str | None = None) -> list[str]:
    return [step.kind for step in plan.steps if node in (None, step.node)]


def test_kubespray_gets_the_steps_and_tasks_of_kubeadm(planning: PlanningHarness) -> None:
    planning.set_platform("systemd")
    for node in planning.plane.nodes:
        node.api_server = POD

    kubespray, kubeadm = (plan_restore(site, api_servers=(), nodes=()) for site in (planning, PlanningHarness()))

    assert [step.id for step in kubespray.steps] == [step.id for step in kubeadm.steps]
    assert kubespray.afterwards == kubeadm.afterwards


@pytest.mark.parametrize("platform", ["systemd", "static-pod"])
@pytest.mark.parametrize("sharing", [(), ("cp1",)])
def test_controls_a_separate_api_server(planning: PlanningHarness, platform: str, sharing: tuple[str, ...]) -> None:
    use_dedicated_etcd(planning, platform)
    add_api_server(planning)
    for node in map(planning.node, sharing):
        node.writers = {"kube-apiserver": True}
        node.api_server = POD

    plan = plan_restore(planning)

    order = [step.kind for step in plan.steps if step.node == "api1" or step.kind in ("stop-etcd", "verify-cluster")]
    assert order[:2] == ["fence-writers", "stop-etcd"]
    assert order.index("verify-cluster") < order.index("lift-fence")
    assert plan.steps[-1].nodes == (*sharing, "api1")
    assert [member.node for member in plan.facts.members] == list(ALL_MEMBERS)
    assert not plan.kubernetes_gap


@pytest.mark.parametrize("platform", ["systemd", "static-pod", "local", "pods"])
@pytest.mark.parametrize("leases", [("10.0.1.1",), ()], ids=["lease", "only a Node"])
def test_names_an_api_server_without_access(planning: PlanningHarness, platform: str, leases: tuple[str, ...]) -> None:
    use_dedicated_etcd(planning, platform)

    plan = plan_restore(planning, api_servers=leases)

    for text in (plan.chosen.warnings[-1], plan.afterwards[0], plan.kubernetes_gap):
        assert "api1 (10.0.1.1)" in text
    assert len(plan.afterwards) == 1


def test_unreachable_api_server_is_not_a_member(planning: PlanningHarness) -> None:
    use_dedicated_etcd(planning)
    add_api_server(planning).drop_connection("inspect")

    plan = plan_restore(planning)

    assert len(plan.facts.members) == 3
    assert "api1" not in plan.required_nodes
    assert "api1" in plan.kubernetes_gap


def test_does_not_stop_the_api_server_of_another_etcd(planning: PlanningHarness) -> None:
    use_dedicated_etcd(planning)
    add_api_server(planning, replace(POD, etcd_servers=("https://other.example:2379",)))

    plan = plan_restore(planning)

    assert "api1" not in plan.required_nodes
    assert "other.example" in plan.chosen.warnings[-1]


def test_restarts_a_unit_without_verifying_kubernetes(planning: PlanningHarness) -> None:
    use_dedicated_etcd(planning)
    add_api_server(planning, replace(POD, is_static_pod=False))

    plan = plan_restore(planning)

    assert kinds(plan, "api1") == ["fence-writers", "lift-fence"]
    assert "static pod" in plan.kubernetes_gap


def test_live_addresses_supersede_those_of_the_snapshot(planning: PlanningHarness) -> None:
    planning.save_snapshot(expects=Expectations(left=StaleKubernetesState(api_servers=("10.0.1.1",))))
    planning.cluster.live_keys[b"/registry/masterleases/10.0.1.2"] = 1
    planning.wipe("cp2", "cp3")

    assert planning.plan().kubernetes_gap.endswith(" on 10.0.1.2")


def test_leftover_node_of_a_stacked_cluster_is_not_an_api_server(planning: PlanningHarness) -> None:
    planning.node("cp3").writers = {}

    assert not plan_restore(planning, api_servers=()).kubernetes_gap


def test_accepts_only_ip_addresses_from_the_store(planning: PlanningHarness) -> None:
    plan = plan_restore(planning, api_servers=("-oPort=1", "root@host", "fe80::1%a b", "fd00::1"))

    assert plan.kubernetes_gap.endswith(" on fd00::1")


def test_start_after_an_outage_waits_for_a_separate_api_server(planning: PlanningHarness) -> None:
    use_dedicated_etcd(planning)
    add_api_server(planning)
    planning.stop(*ALL_MEMBERS)

    assert kinds(planning.plan(), "api1") == ["restart-kubelet", "await-api-server"]


@pytest.mark.parametrize(("state", "has_obstacle"), [("inactive", False), ("failed", True)])
def test_kubelet_of_a_separate_node_is_started_or_reported(
    planning: PlanningHarness, state: str, has_obstacle: bool
) -> None:
    use_dedicated_etcd(planning)
    node = add_api_server(planning)
    plan = plan_restore(planning).model_copy(update={"api_servers": {"api1": "10.0.1.1"}})
    report = replace(node.inspect(deadline=1), kubelet=UnitState("kubelet.service", exists=True, active=state))
    node.examine_setup = lambda **_: report
    node.try_settings = lambda **_: SettingsTrial(is_accepted=True)
    node.find_unmet_needs = lambda **_: UnmetNeeds()

    plan = with_node_fixes(plan, [report], now=plan.made_at)

    assert ("api1" in find_obstacles(plan, planning.plane, now=plan.made_at)) is has_obstacle
    assert ("start-stopped-kubelet lift-fence" in " ".join(kinds(plan, "api1"))) is not has_obstacle
