"""A recovery shows a few short phases, the size of its transfers, and the cause of a wait only if it is unusual."""

from __future__ import annotations

import io
from dataclasses import replace

import pytest

from builders.planning import ALL_MEMBERS, PlanningHarness
from builders.recovery import NODES, RecoveryHarness
from etcd_dr.cli.output import Screen
from etcd_dr.cli.recovery.progress import RecoveryProgressPrinter
from etcd_dr.domain.recovery.execution.journal import EntryKind
from etcd_dr.domain.recovery.execution.phases import group_into_phases
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import ApiDenied, ApiUnreachable, KubernetesError
from fakes.control_plane import NODE_TYPES
from fakes.kubernetes import FakeApiServer

FORBIDDEN = ApiDenied('GET /readyz: forbidden: User "kubernetes-admin" cannot get path "/readyz"')
REFUSED = ApiUnreachable("GET /readyz: Connection refused")


def assert_few_short_phases(plan: Plan) -> None:
    phases = group_into_phases(plan.steps)
    titles = [phase.title for phase in phases]
    assert len(titles) <= 7, titles
    assert max(map(len, titles)) <= 80, titles
    assert tuple(step for phase in phases for step in phase.steps) == plan.steps


def run_and_list_waits(recovery: RecoveryHarness) -> list[str]:
    printer = RecoveryProgressPrinter(Screen(output := io.StringIO()), recovery.plan)
    recovery.run(ports=replace(recovery.recovery_ports(), on_wait=printer.note_wait), on_entry=printer.show)
    return [line for line in output.getvalue().splitlines() if line.startswith("still waiting")]


@pytest.mark.parametrize("platform", NODE_TYPES)
@pytest.mark.parametrize("wiped_count", [1, 2, 3])
def test_recovery_in_place_has_few_short_phases(platform: str, wiped_count: int) -> None:
    planning = PlanningHarness()
    planning.set_platform(platform)
    planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS[:wiped_count])

    assert_few_short_phases(planning.assess().plan)


@pytest.mark.parametrize("lost_count", [1, 2, 3])
def test_recovery_on_new_machines_has_few_short_phases(lost_count: int) -> None:
    planning = PlanningHarness()
    planning.save_snapshot()
    for name in ALL_MEMBERS[-lost_count:]:
        planning.power_off(name)
        planning.declare_lost(name)
        planning.add_blank_machine(f"{name}.eu-central-1.compute.internal")

    assert_few_short_phases(planning.assess().plan)


def test_explained_pause_between_steps_is_not_described_as_other_work(planning: PlanningHarness) -> None:
    planning.save_snapshot()
    planning.wipe(*ALL_MEMBERS)
    printer = RecoveryProgressPrinter(Screen(io.StringIO()), planning.assess().plan)

    printer.note_wait("etcd stays down for another 25 s")

    assert printer.describe_wait() == ""


@pytest.mark.parametrize(
    ("error", "seconds", "causes"),
    [
        (FORBIDDEN, 25, []),
        (REFUSED, 25, []),
        (FORBIDDEN, 200, ['has not granted kubernetes-admin the permission to get path "/readyz"']),
        (REFUSED, 200, ["is not responding (GET /readyz: Connection refused)"]),
    ],
)
def test_only_a_long_wait_shows_its_cause(
    recovery: RecoveryHarness, monkeypatch: pytest.MonkeyPatch, error: KubernetesError, seconds: int, causes: list[str]
) -> None:
    ready_at = recovery.clock.monotonic() + seconds

    def failing_ready_checks(server: FakeApiServer, *, deadline: float) -> tuple[str, ...]:
        if "cp2" in server._url and recovery.clock.monotonic() < ready_at:
            raise error
        return ()

    monkeypatch.setattr(FakeApiServer, "failing_ready_checks", failing_ready_checks)

    assert run_and_list_waits(recovery) == [f"still waiting: kube-apiserver on cp2 {cause}" for cause in causes]


def test_interrupted_upload_is_reported_at_once(recovery: RecoveryHarness) -> None:
    recovery.control_plane.node("cp2").drop_connection("upload_source")

    [line] = run_and_list_waits(recovery)

    assert "interrupted transfer" in line


def test_transfers_report_their_sizes(recovery: RecoveryHarness) -> None:
    recovery.progress.totals.clear()

    recovery.run()

    assert {"fetching", "receiving", *(f"uploading to {node}" for node in NODES)} <= recovery.progress.totals.keys()


def test_concurrent_steps_are_described_together(recovery: RecoveryHarness) -> None:
    recovery.run()
    printer = RecoveryProgressPrinter(Screen(io.StringIO()), recovery.plan)

    for entry in recovery.journal:
        if entry.kind is EntryKind.INTENT and "stop-etcd" in entry.step:
            printer.show(entry)

    assert printer.describe_wait() == "stop etcd on cp1, cp2, cp3"
