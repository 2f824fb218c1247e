"""A StatefulSet is held before the last look, and released at the end unless that would start a member unasked."""

from __future__ import annotations

from pathlib import Path

import pytest

from builders.command_line import CommandLine
from builders.recovery import ALICE, RecoveryHarness
from etcd_dr.domain.recovery.plan import PlanFacts
from etcd_dr.errors import NodeUnreachable, OwnerActive, PlanStale
from etcd_dr.workflows.recovery.run import run_plan


@pytest.fixture
def world(tmp_path: Path) -> RecoveryHarness:
    world = RecoveryHarness(tmp_path)
    world.plane.platform = "pods"
    return world


def raising(error: Exception) -> object:
    def call(**_: object) -> None:
        raise error

    return call


def test_set_is_held_from_the_last_look_until_the_end(world: RecoveryHarness) -> None:
    def look() -> PlanFacts:
        assert world.plane.is_held
        return world.facts_now()

    outcome = run_plan(world.plan, world.recovery_ports(), by=ALICE, read_facts=look)

    assert (world.is_recovered(), world.plane.is_held, outcome.warnings) == (True, False, ())


def test_abort_leaves_it_held_where_a_member_would_be_started(world: RecoveryHarness) -> None:
    world.stop_at("place_data")
    assert world.plane.is_held

    outcome = world.abort()

    assert world.plane.is_held
    assert "etcd-dr recover release" in outcome.warnings[0]


@pytest.mark.parametrize("was_held", [False, True])
def test_stale_plan_ends_its_own_hold_and_not_that_of_a_person(world: RecoveryHarness, was_held: bool) -> None:
    plan = world.plan
    changed = plan.facts.model_copy(update={"standing": "held"})
    for node in world.plane.nodes:
        node.is_running = True
    world.plane.is_held = was_held

    with pytest.raises(PlanStale):
        run_plan(plan, world.recovery_ports(), by=ALICE, read_facts=lambda: changed)

    assert world.plane.is_held is was_held


def test_nothing_begins_while_an_owner_is_active_and_the_plan_stays_good(world: RecoveryHarness) -> None:
    world.plane.hold = raising(OwnerActive("not known to be paused"))
    with pytest.raises(OwnerActive):
        world.run()
    assert (world.node_calls, world.is_locked) == ({"look"}, False)

    del world.plane.hold
    world.run()

    assert world.is_recovered()


def test_release_that_fails_is_a_warning_of_a_finished_recovery(world: RecoveryHarness) -> None:
    world.plane.release = raising(NodeUnreachable("the API is away"))

    assert "the API is away" in world.run().warnings[0]


@pytest.mark.parametrize("command", ["hold", "release"])
def test_only_a_statefulset_is_held(tmp_path: Path, command: str) -> None:
    done = CommandLine(tmp_path)("recover", command, "--endpoints", "http://127.0.0.1:1")

    assert (done.status, "--statefulset NAMESPACE/NAME" in done.err) == (64, True)
