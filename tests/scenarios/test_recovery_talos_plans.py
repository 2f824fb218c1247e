"""Talos plans that earlier releases stored can still be run, resumed and aborted."""

from __future__ import annotations

import io
from pathlib import Path

import pytest

from etcd_dr.cli.output import Screen
from etcd_dr.cli.recovery.progress import RecoveryProgressPrinter
from etcd_dr.domain.cluster import Alarm, Member
from etcd_dr.domain.recovery.execution.journal import EntryKind, JournalEntry, RecoveryState
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import (
    MemberUnreachable,
    StepFailed,
)
from etcd_dr.workflows.journal.status import read_recovery
from etcd_dr.workflows.recovery.execution.run import abort_recovery, resume_recovery
from fakes.etcd import FakeCluster, FakeMember
from fakes.etcd_admin import FakeAdminConnector
from scenarios.talos_runner import USER, TalosRunner, load_plan


@pytest.fixture
def runner(tmp_path: Path) -> TalosRunner:
    return TalosRunner(tmp_path)


def test_start_reboots_only_the_nodes_whose_etcd_is_down(runner: TalosRunner) -> None:
    runner.cp1.stop_etcd("Failed", "crashed")
    runner.cp2.stop_etcd("Failed", "crashed")

    outcome = runner.run(load_plan("talos-start"))

    assert outcome.state is RecoveryState.FINISHED
    assert [node.calls.count("Reboot") for node in runner.nodes] == [1, 1, 0]


def test_repair_ignores_a_learner_that_is_not_in_the_plan(runner: TalosRunner) -> None:
    runner.cp2.alarms = (Alarm(0xA0, "NOSPACE"),)  # The plan queries cp2 first.
    for node in runner.nodes:
        node.members += (Member(0xB0, "talos-9", ("https://10.0.0.9:2380",), (), is_learner=True),)

    outcome = runner.run(load_plan("talos-repair"))

    assert outcome.state is RecoveryState.FINISHED
    assert [node.calls.count("EtcdDefragment") for node in runner.nodes] == [1, 1, 1]
    assert runner.cp2.alarms == ()


@pytest.fixture
def failed_repair(runner: TalosRunner) -> Plan:
    plan = load_plan("talos-repair")
    runner.cp1.fail("EtcdDefragment", MemberUnreachable("no route"))
    with pytest.raises(StepFailed):
        runner.run(plan)
    assert read_recovery(plan.recovery_id, runner.ports.journal, archive=None).state is RecoveryState.IN_PROGRESS
    return plan


def test_failed_repair_can_be_resumed(runner: TalosRunner, failed_repair: Plan) -> None:
    runner.cp1.failures.clear()

    outcome = resume_recovery(failed_repair.recovery_id, runner.ports, by=USER, read_facts=lambda: failed_repair.facts)

    assert outcome.state is RecoveryState.FINISHED
    assert outcome.report.verification["members"] == 3


def test_failed_repair_can_be_aborted(runner: TalosRunner, failed_repair: Plan) -> None:
    outcome = abort_recovery(failed_repair.recovery_id, runner.ports, by=USER, read_facts=lambda: failed_repair.facts)

    assert outcome.state is RecoveryState.ABORTED


def test_conflicting_member_lists_fail_the_recovery(runner: TalosRunner) -> None:
    runner.cp1.members = runner.cp1.members[:1]

    with pytest.raises(StepFailed, match="the member lists differ") as raised:
        runner.run(load_plan("talos-repair"))

    assert "Do not wipe any node" in raised.value.next_step


def test_verification_queries_etcd_directly_only_on_serving_nodes(runner: TalosRunner) -> None:
    """The configured endpoints also include a member that a later plan will recover."""
    cluster = FakeCluster(*(FakeMember(f"m{n}", 0x10 + n, f"https://10.0.0.{n}:2379") for n in range(1, 5)))
    cluster.members[3].stop()
    runner.etcd = FakeAdminConnector(cluster)

    report = runner.run(load_plan("talos-repair")).report

    assert report.verification["not_compared"] == ""
    assert report.verification["members"] == 3


@pytest.mark.parametrize("verbose", [False, True])
def test_progress_shows_the_nodes_that_are_joining(verbose: bool) -> None:
    """Each node takes minutes to join. Without output, the command would appear to hang."""
    plan = load_plan("talos-start")
    output = io.StringIO()
    [await_step] = [step for step in plan.steps if step.kind == "talos-await-members"]
    intent = JournalEntry(
        number=1, recovery_id=plan.recovery_id, at=plan.made_at, kind=EntryKind.INTENT, step=await_step.id, by=USER
    )

    RecoveryProgressPrinter(Screen(output), plan, verbose=verbose).show(intent)

    assert "wait until 10.0.0.1, 10.0.0.2 joined" in output.getvalue()
