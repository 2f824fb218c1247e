"""A recovery blocks the scheduling of a StatefulSet's pods (a hold) before it checks that the plan is current.

It releases the hold at the end, unless that would start a member unexpectedly.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from builders.command_line import CommandLine
from builders.recovery import ALICE, RecoveryHarness
from etcd_dr.domain.recovery.plan import PlanFacts
from etcd_dr.errors import NodeUnreachable, OwnerActive, PlanStale
from etcd_dr.workflows.recovery.execution.run import run_plan


@pytest.fixture
def recovery(recovery: RecoveryHarness) -> RecoveryHarness:
    recovery.set_platform("pods")
    return recovery


def raising(error: Exception) -> object:
    def call(**_: object) -> None:
        raise error

    return call


def test_hold_lasts_from_the_staleness_check_until_the_end(recovery: RecoveryHarness) -> None:
    def read_facts() -> PlanFacts:
        assert recovery.control_plane.is_held
        return recovery.read_facts()

    outcome = run_plan(recovery.plan, recovery.recovery_ports(), by=ALICE, read_facts=read_facts)

    assert recovery.is_recovered()
    assert not recovery.control_plane.is_held
    assert outcome.warnings == ()


def test_abort_keeps_the_hold_if_releasing_it_would_start_a_member(recovery: RecoveryHarness) -> None:
    recovery.run_until_node_fails("place_data")
    assert recovery.control_plane.is_held

    outcome = recovery.abort()

    assert recovery.control_plane.is_held
    assert "etcd-dr recover unblock-pods" in outcome.warnings[0]


@pytest.mark.parametrize("was_held", [False, True])
def test_stale_plan_releases_only_a_hold_that_it_created(recovery: RecoveryHarness, was_held: bool) -> None:
    plan = recovery.plan
    changed = plan.facts.model_copy(update={"standing": "held"})
    for node in recovery.control_plane.nodes:
        node.is_running = True
    recovery.control_plane.is_held = was_held

    with pytest.raises(PlanStale):
        run_plan(plan, recovery.recovery_ports(), by=ALICE, read_facts=lambda: changed)

    assert recovery.control_plane.is_held is was_held


def test_active_owner_blocks_the_run_without_invalidating_the_plan(recovery: RecoveryHarness) -> None:
    recovery.control_plane.hold = raising(OwnerActive("not known to be paused"))
    with pytest.raises(OwnerActive):
        recovery.run()
    assert recovery.node_calls == {"inspect"}
    assert not recovery.is_locked

    del recovery.control_plane.hold
    recovery.run()

    assert recovery.is_recovered()


def test_failure_to_release_the_hold_is_only_a_warning(recovery: RecoveryHarness) -> None:
    recovery.control_plane.release = raising(NodeUnreachable("the API is unreachable"))

    assert "the API is unreachable" in recovery.run().warnings[0]


@pytest.mark.parametrize("command", ["hold", "release"])
def test_hold_and_release_require_a_statefulset(tmp_path: Path, command: str) -> None:
    result = CommandLine(tmp_path)("recover", command, "--endpoints", "http://127.0.0.1:1")

    assert result.status == 64
    assert "--statefulset NAMESPACE/NAME" in result.err
