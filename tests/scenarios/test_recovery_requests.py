"""EtcdRecovery: the operator looks and plans alone, and does everything else only after a person's word."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from etcd_dr.domain.operator.requests import RequestPhase
from etcd_dr.domain.recovery.assessment import QuorumStatus
from rows import bend, rows
from scenarios.requested_recovery_world import RequestedRecovery

PLANNED = "create; settle"
slow = pytest.mark.slow


class World(RequestedRecovery):
    def vanish(self, call: str) -> None:
        self.plane.node("cp2").vanish(call)

    def differs(self) -> None:
        """Let the verification fail: a member has other data than was predicted."""
        self.cluster["m3"].diverge()

    def lose_volume(self) -> None:
        shutil.rmtree(self.directory / self.volume)

    def quorum(self, status: str) -> None:
        self.seen["quorum"] = QuorumStatus(status)

    def dispute(self) -> None:
        self.seen["data_conflict"] = "no majority says whose data is right"

    @property
    def reasons(self) -> list[str]:
        return [each.reason for each in self.api.kubernetes_events]

    @property
    def has_only_looked(self) -> bool:
        return self.node_calls <= {"look", "read_file", "etcd_runs"} and not self.is_locked


def test_plan_is_carried_out_once_its_digest_is_approved(world: World) -> None:
    bend(world, PLANNED)
    assert (world.stands, world.has_only_looked, world.plane.is_held) == ("AwaitingApproval", True, False)
    assert world.answer.plan.digest == str(world.plan.digest)
    assert not world.session.journal().recovery_ids(), "`recover resume` would run what nobody has approved"

    bend(world, "paste; say retry=1 abort=True; settle")

    assert (world.stands, world.is_recovered(), world.plane.is_held) == ("Completed", True, False)
    assert {step.state for step in world.answer.steps} == {"done"}
    assert world.answer.report.verified.startswith("HashKV")
    assert world.reasons == [
        "Assessing",
        "AwaitingApproval",
        "Running",
        *["StepDone"] * len(world.plan.steps),
        "Completed",
    ]


def test_approval_from_before_the_plan_does_nothing_though_it_is_the_right_one(world: World, tmp_path: Path) -> None:
    (tmp_path / "twin").mkdir()
    digest = bend(World(tmp_path / "twin"), PLANNED).answer.plan.digest

    bend(world, f"create approved={digest}; settle; settle")

    assert (world.answer.plan.digest, world.stands, world.has_only_looked) == (digest, "AwaitingApproval", True)
    assert "ApprovedBeforePlan" in [each.reason for each in world.api.statuses["night"].conditions]


NOTHING_IS_DONE = {
    "another digest": (f"{PLANNED}; say approved=sha256:00", "AwaitingApproval", "OtherDigest"),
    "the cluster has changed": (
        f"{PLANNED}; keep_data_of cp1; paste",
        "Blocked recovery.nothing_possible",
        "PlanStale",
    ),
    "the plan is old": (f"{PLANNED}; clock.advance 3601; paste", "AwaitingApproval", "PlanStale"),
    "it grew old between two pods": (
        f"{PLANNED}; pod_ends_at look; paste; clock.advance 3601",
        "AwaitingApproval",
        "PlanStale",
    ),
    "the plan is gone with its volume": (f"{PLANNED}; volume=new; paste", "AwaitingApproval", "PlanStale"),
    "it does not choose between histories": ("dispute; create", "Blocked recovery.nothing_possible", "Blocked"),
    "it gives up no cluster that serves": ("quorum held; create way=restore", "Blocked recovery.nothing_possible", ""),
    "it calls no silent member lost": ("quorum cannot-tell; create", "Blocked recovery.nothing_possible", ""),
    "words that contradict each other": ("create lost=['\"m1\"'] intact=['\"m1\"']", "Blocked usage", ""),
    "no key opens the snapshot": ("key_problem=none; create", "Blocked codec.identity_missing", ""),
    "aborted before the approval": (f"{PLANNED}; say abort=True", "Aborted", "Aborted"),
    "the API may depend on that etcd": ("create kubeadm", "Refused request.refused", "Refused"),
    "a cluster of another operator": ("create other", "Refused request.refused", "Refused"),
}


@slow
@rows("orders, stands, event", NOTHING_IS_DONE)
def test_nothing_is_done_and_the_status_says_why(world: World, orders: str, stands: str, event: str) -> None:
    bend(world, f"{orders}; settle")

    assert (world.stands, world.has_only_looked) == (stands, True)
    assert not event or event in world.reasons


@slow
def test_option_is_chosen_with_its_own_command_and_needs_a_new_approval(world: World) -> None:
    bend(world, "quorum held; create way=rebuild member=m9; settle")

    world.paste(next(each.choose for each in world.answer.options if each.way == "restore"))

    said = world.request.recovery_spec.model_dump(exclude_defaults=True)
    assert said == {"rollBack": True, "snapshot": str(world.snapshot.id)}
    assert (world.stands, world.answer.plan.way, world.has_only_looked) == ("AwaitingApproval", "restore", True)


@slow
def test_set_is_held_before_the_look_and_released_only_when_no_pod_would_begin_anew(world: World) -> None:
    held_at_look = []
    world.orders["look"] = lambda: held_at_look.append(world.plane.is_held)
    bend(world, "create hold=True; settle; say hold=False; settle")
    assert (held_at_look, world.plane.is_held, "StaysHeld" in world.reasons) == ([True], True, True)

    for node in world.plane.nodes:
        node.is_running = True
    bend(world, "say hold=True; settle; say hold=False; settle")

    assert (world.plane.is_held, "Released" in world.reasons) == (False, True)


GOES_ON = {
    "the pod ends in the last look": "pod_ends_at look; paste",
    "the pod ends in a step": "pod_ends_at start; paste",
    "and its volume is lost": "pod_ends_at start; paste; lose_volume",
}


@slow
@rows("orders", GOES_ON)
def test_approved_recovery_goes_on_in_the_next_pod(world: World, orders: str) -> None:
    bend(world, f"{PLANNED}; {orders}")
    assert (world.stands, world.is_recovered()) == ("Running", False)

    world.settle()

    assert (world.stands, world.is_recovered()) == ("Completed", True)


@slow
@rows("nth, stands", {"retry": (0, "Completed"), "abort": (1, "Aborted")})
def test_failed_recovery_stays_held_until_a_word_that_comes_after_it(world: World, nth: int, stands: str) -> None:
    bend(world, "create retry=1 hold=True; settle; vanish place_data; paste; say hold=False; settle")
    entries = len(world.journal)
    # As if the pod had been killed before it could say so.
    world.api.replace_as_it_is(replace(world.request, phase=RequestPhase.RUNNING))
    world.settle()
    assert (world.stands, len(world.journal), world.plane.is_held) == ("Failed recovery.step_failed", entries, True)

    world.paste(nth=nth)

    assert (world.stands, world.is_recovered(), world.is_locked) == (stands, stands == "Completed", False)


@slow
def test_gate_is_not_taken_away_after_a_failed_verification(world: World) -> None:
    bend(world, f"{PLANNED}; differs; paste; settle")

    assert (world.stands, world.plane.is_held) == ("Failed recovery.step_failed", True)
    assert "verify-cluster" in world.request.failure.message


@slow
def test_abort_stops_a_recovery_that_runs_and_takes_it_back(world: World) -> None:
    before = world.node_states

    bend(world, f"{PLANNED}; aborted_at start; paste")

    assert (world.stands, world.node_states, world.is_locked) == ("Aborted", before, False)


@slow
def test_recovery_of_a_person_is_neither_taken_over_nor_looked_into(world: World) -> None:
    bend(world, "stop_at place_data; create hold=True; settle")

    assert (world.stands, world.answer.assessment, world.answer.held) == ("Blocked recovery.locked", None, False)
