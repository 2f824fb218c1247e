"""The pods of machines that were declared lost: the offer, the release, and the manual steps that remain."""

from __future__ import annotations

import io
import json
from collections.abc import Callable
from dataclasses import replace

import pytest

from builders.command_line import FakeStream
from builders.planning import PlanningHarness
from builders.recovery import RecoveryHarness
from builders.restore_output import PlannerSession, restore_choice, show_successful_run
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.cli.global_options import GlobalOptions
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Screen
from etcd_dr.cli.process import Process
from etcd_dr.cli.recovery.commands import _confirm_resume
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.terminal_dialog import TerminalDialog
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.recovery.assessment import MemberVerdict
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import JournalProgress
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.lost_machines import list_lost_machines, machines_to_confirm, power_off_consents
from etcd_dr.domain.recovery.reporting.pod_release import LostNode
from etcd_dr.domain.recovery.steps import RemoveMember
from etcd_dr.errors import Cancelled, NodeDenied, NodeFault
from etcd_dr.hints import hint_commands
from etcd_dr.workflows.recovery.applications.check import Waiting
from etcd_dr.workflows.recovery.applications.lost_pods import release_lost_pods
from etcd_dr.workflows.recovery.dialog import RestoreRequest
from etcd_dr.workflows.recovery.execution.run import RecoveryOutcome
from fakes.lost_nodes import FakeNodeApi

CLAIM = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
NOT_MOVABLE = {"bare", "agent", "static"}
STATEFUL = {"db", "uploads", "job", "tolerant"}


# The offer


@pytest.mark.parametrize(
    ("answer", "yes", "consents"),
    [("", False, ["cp2", "cp3"]), (" keep-pods", False, []), ("", True, [])],
)
def test_only_the_typed_confirmation_states_that_the_machines_are_powered_off(
    planning: PlanningHarness, answer: str, yes: bool, consents: list[str]
) -> None:
    planning.power_off("cp2", "cp3")
    planning.declare_lost("cp2", "cp3")
    plan = planning.plan()
    terminal = io.StringIO()
    typed = io.StringIO(f"prod {plan.short_digest}{answer}\n")
    prompter = Prompter(typed, Screen(terminal), subject="prod", cancellation=CancellationSwitch())

    given = TerminalDialog(
        PlannerSession(planning.assess()), RestoreRequest(choice=restore_choice(), yes=yes), prompter
    ).confirm_plan(plan)

    assert given == power_off_consents(consents)
    assert ("cp2, cp3 are powered off" in terminal.getvalue()) is not yes


@pytest.mark.parametrize("error_type", [NodeDenied, NodeFault], ids=["login denied", "command failed"])
def test_machine_that_responds_is_not_assumed_to_be_powered_off(planning: PlanningHarness, error_type) -> None:
    planning.wipe("cp2")
    planning.node("cp2").fail("", error_type("injected"), times=1_000_000)
    planning.power_off("cp3")
    planning.declare_lost("cp2", "cp3")

    plan = planning.plan()

    assert [machine.name for machine in plan.lost_machines] == ["cp2", "cp3"]
    assert machines_to_confirm(plan) == ["cp3"]


@pytest.mark.parametrize(
    ("wiped", "lost", "method"),
    [
        ((), ("cp2", "cp3"), RecoveryMethod.REBUILD),
        (("cp1",), ("cp2", "cp3"), RecoveryMethod.RESTORE),
    ],
)
def test_plan_lists_the_lost_machines(planning: PlanningHarness, wiped, lost, method) -> None:
    planning.save_snapshot()
    planning.wipe(*wiped)
    planning.power_off(*lost)
    planning.declare_lost(*lost)

    plan = planning.plan()

    assert plan.method is method
    assert machines_to_confirm(plan) == list(lost)
    assert all(machine.addresses for machine in plan.lost_machines)


def test_plan_that_removes_a_lost_member_lists_its_machine(planning: PlanningHarness) -> None:
    planning.set_member_count(5)
    planning.wipe("cp4")
    planning.power_off("cp5")
    planning.declare_lost("cp5")

    plan = planning.plan()

    assert (plan.method, machines_to_confirm(plan)) == (RecoveryMethod.REPLACE, ["cp5"])
    terminal = io.StringIO()
    show_successful_run(plan, Screen(terminal))
    assert "etcd-dr restore --new-node cp5=ADDRESS" in terminal.getvalue()


def test_nothing_is_offered_for_an_etcd_without_kubernetes(planning: PlanningHarness) -> None:
    planning.set_platform("systemd")
    planning.plane.node("cp1").writers = {}
    planning.power_off("cp2", "cp3")
    planning.declare_lost("cp2", "cp3")

    assert list_lost_machines(planning.plan()) == []


@pytest.mark.parametrize(
    ("lost_before", "responds", "confirmed"), [((), False, ["m3"]), (("cp3",), False, []), ((), True, [])]
)
def test_resume_asks_only_about_a_machine_that_has_just_been_declared_lost(
    recovery: RecoveryHarness, lost_before: tuple[str, ...], responds: bool, confirmed: list[str]
) -> None:
    position = RecoveryPosition(recovery.plan, replace(JournalProgress.of(()), lost_nodes=("cp3",)))
    terminal = FakeStream()
    process = Process({}, FakeStream("prod\n", is_terminal=True), FakeStream(), terminal, ())
    facts = recovery.plan.facts
    current = facts.replace(members=tuple(member.replace(responds_without_access=responds) for member in facts.members))

    consents = _confirm_resume(Invocation(GlobalOptions(), process), position, lost_before=lost_before, current=current)

    assert consents == power_off_consents(confirmed)
    assert ("m3 is powered off" in terminal.getvalue()) is bool(confirmed)


# The release


@pytest.fixture
def api() -> FakeNodeApi:
    """The Node m3 is unreachable, and has pods of every kind."""
    api = FakeNodeApi()
    api.add_node("m3")
    for name, owner in {"web": "ReplicaSet", "db": "StatefulSet", "job": "Job"}.items():
        api.add_pod(name, "m3", owner)
    for name, owner in {"bare": "", "agent": "DaemonSet", "static": "Node"}.items():
        api.add_pod(name, "m3", owner)
    api.add_pod("uploads", "m3", "ReplicaSet", volumes=CLAIM)
    api.add_pod("tolerant", "m3", "ReplicaSet", tolerations=[{"operator": "Exists"}])
    return api


def recover_without_cp3(
    recovery: RecoveryHarness, api: FakeNodeApi, *, is_powered_off: bool, on_pause: Callable[[], object] = lambda: None
) -> RecoveryOutcome:
    *others, third = (assessment := recovery.assessment()).members
    lost = replace(third, verdict=MemberVerdict.SAID_LOST, node_state=ProbeResult(), endpoint="")
    recovery.assessment = lambda: replace(assessment, members=(*others, lost))
    recovery.cluster.members.pop()
    recovery.kubernetes.add_lost_node("m3", "cp3.example")
    recovery.kubernetes.delete_node("cp3")
    recovery.kubernetes.run_operator("operator-1", "m3")
    ports = replace(recovery.recovery_ports(), workloads=lambda _: api)
    outcome = recovery.run(ports=replace(ports, consents=power_off_consents(["m3"] * is_powered_off)))

    def pause(seconds: float) -> None:
        recovery.clock.advance(seconds)
        if "web" not in api.untouched_pods():
            recovery.kubernetes.run_operator("operator-2", "cp1")
        on_pause()

    # The consent must come from the journal, as it does after a resume.
    return release_lost_pods(replace(outcome, ports=ports), waiting=Waiting(recovery.context, pause))


def commands_of(outcome: RecoveryOutcome) -> list[list[str]]:
    return [hint_commands(task) for task in outcome.report.afterwards]


def test_confirmed_release_leaves_only_the_replacement_to_the_user(recovery: RecoveryHarness, api) -> None:
    outcome = recover_without_cp3(recovery, api, is_powered_off=True)

    assert api.objects["pods"].keys() == NOT_MOVABLE
    assert api.unmounted_nodes == {"m3"}
    assert outcome.report.kubernetes["operator"] == "ready"
    assert commands_of(outcome) == [["etcd-dr restore --new-node m3=ADDRESS"]]
    [saved] = recovery.directory.rglob("report.json")
    assert json.loads(saved.read_text())["pod_release"]["nodes"][0]["released_pods"] == 5


def test_without_the_confirmation_only_pods_that_kubernetes_would_replace_are_released(recovery, api) -> None:
    outcome = recover_without_cp3(recovery, api, is_powered_off=False)

    assert api.untouched_pods() == NOT_MOVABLE | STATEFUL
    assert api.unmounted_nodes == set()
    assert outcome.report.pod_release.nodes == (LostNode(name="m3", released_pods=1, held_pods=4),)
    [[release], [_replacement]] = commands_of(outcome)
    assert release.endswith("delete pods --force -A --field-selector spec.nodeName=m3")


def test_pods_wait_until_kubernetes_has_found_the_node_unreachable(recovery, api) -> None:
    api.add_node("m3", is_unreachable=False)

    outcome = recover_without_cp3(recovery, api, is_powered_off=True)

    assert "web" in api.untouched_pods()
    assert "unreachable" in outcome.report.pod_release.problem
    assert any("delete pods" in task for task in outcome.report.afterwards)


def test_outdated_taint_does_not_release_the_pods_of_a_kubelet_that_reports(recovery, api) -> None:
    outcome = recover_without_cp3(recovery, api, is_powered_off=True, on_pause=lambda: api.renew_lease("m3"))

    assert api.untouched_pods() >= {"web", *STATEFUL}
    assert api.unmounted_nodes == set()
    assert outcome.report.pod_release.nodes[0].is_reporting


def test_worker_that_only_has_the_name_of_the_lost_member_is_not_touched(recovery, api) -> None:
    api.add_node("m3", is_control_plane=False)

    outcome = recover_without_cp3(recovery, api, is_powered_off=True)

    assert "web" in api.untouched_pods()
    assert outcome.report.pod_release.nodes == ()


def test_pod_whose_deletion_is_rejected_is_reported(recovery, api) -> None:
    api.protected_pods = {"db"}

    outcome = recover_without_cp3(recovery, api, is_powered_off=True)

    assert outcome.report.pod_release.nodes == (LostNode(name="m3", released_pods=4, held_pods=1),)


def test_pod_that_is_scheduled_on_the_lost_node_again_is_reported(recovery, api) -> None:
    def schedule_again() -> None:
        if "tolerant" not in api.objects["pods"]:
            api.add_pod("tolerant-2", "m3", "ReplicaSet", tolerations=[{"operator": "Exists"}])

    outcome = recover_without_cp3(recovery, api, is_powered_off=True, on_pause=schedule_again)

    assert outcome.report.pod_release.nodes[0].returned_pods == 1
    assert "get pods" in commands_of(outcome)[0][0]


def test_skipping_the_wait_keeps_the_result_and_leaves_a_command(recovery, api) -> None:
    def interrupt() -> None:
        raise Cancelled("stopped on request")

    outcome = recover_without_cp3(recovery, api, is_powered_off=True, on_pause=interrupt)

    assert api.untouched_pods() >= STATEFUL
    assert outcome.state == "finished"
    assert "delete pods" in commands_of(outcome)[0][0]


# The result


@pytest.mark.parametrize("platform", ["static-pod", "systemd"])
def test_each_step_after_the_loss_of_two_machines_has_its_command_on_the_screen(planning, platform: str) -> None:
    planning.set_platform(platform)
    planning.save_snapshot()
    planning.power_off("cp2", "cp3")
    planning.declare_lost("cp2", "cp3")
    terminal = io.StringIO()

    show_successful_run(planning.plan(), Screen(terminal))

    steps = terminal.getvalue().partition("Remaining manual steps")[2].split("\n- ")[1:]
    assert 1 <= len(steps) <= 3
    assert all("kubectl " in step or "etcd-dr restore --new-node cp2=ADDRESS" in step for step in steps), steps
    assert "delete node" not in terminal.getvalue()


def test_growing_is_not_reported_as_a_recovery(planning: PlanningHarness) -> None:
    planning.wipe("cp3")
    replacement = planning.plan()
    steps = tuple(step for step in replacement.steps if not isinstance(step, RemoveMember))
    screens = [io.StringIO(), io.StringIO()]

    for plan, screen in zip((replacement, replacement.replace(steps=steps)), screens, strict=True):
        show_successful_run(plan, Screen(screen))

    replaced, grown = (screen.getvalue() for screen in screens)
    assert ("is recovered" in replaced, "recovery time" in replaced) == (True, True)
    assert ("has grown" in grown, "is recovered" in grown, "recovery time" in grown) == (True, False, False)
