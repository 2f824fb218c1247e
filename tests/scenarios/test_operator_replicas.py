"""Several replicas of the operator: one of them writes, a slot has one snapshot, and a silent API stops nothing.

A row of SLOTS begins with `a` as the leader and `b` as its follower. It has orders for the ReplicaWorld, those for the
middle of the first upload, who took the snapshots in which term, and what a replica says (or, with `!`, not).
"""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from threading import Event, Thread

import pytest

from builders.operator import scrape
from etcd_dr.errors import StoreUnreachable
from etcd_dr.operator.snapshots import SnapshotRunOrigin
from etcd_dr.ports.operator import LeadershipMode
from etcd_dr.workflows.snapshots.slots import CLAIM_RETENTION
from fakes.object_store import FakeObjectStore
from rows import bend, rows
from scenarios.replica_world import LIFE, ReplicaWorld

pytestmark = pytest.mark.slow
PAIR = "join a; pass_seconds 10; join b; pass_seconds 10"
NO_API = "cut_off; pass_seconds 60"
ASLEEP = "a.pause; pass_seconds 60"


@pytest.fixture
def world(tmp_path: Path) -> ReplicaWorld:
    return bend(ReplicaWorld(tmp_path), PAIR)


SLOTS = {
    "the leader alone takes the snapshot": ("b.look; a.look; b.look", "", "a1", ""),
    "a stop in mid-upload leaves the slot to the follower": (
        "a.look; a.stop; pass_seconds 5; b.look",
        "a.cancellation.cancel SIGTERM",
        "b2",
        "",
    ),
    "a leader that wakes in mid-upload loses": ("a.look", f"{ASLEEP}; b.look", "b2", "a:slot.lost a:!snapshot.failed"),
    "a silent API does not end a running snapshot": ("a.look; b.look", NO_API, "a1", "a:leadership.ended"),
    "who sleeps over a slot for days commits nothing": (
        "a.look",
        f"a.pause; clock.advance {CLAIM_RETENTION.total_seconds() / 2 + 1}",
        "",
        "a:slot.lost",
    ),
    "the store keeps two apart that both want the slot": (
        f"{NO_API}; a.look",
        "b.look",
        "a",
        "b:slot.left_to_another b:!snapshot.member_chosen",
    ),
    "one that is cut off alone leaves the slot": (
        "cut_off b; pass_seconds 60; a.look",
        "b.look",
        "a1",
        "b:survival.begun",
    ),
    "a run that fails gives the slot to the other": (f"{NO_API}; stop_etcd; a.look; start_etcd; b.look", "", "b", ""),
    "a leader that fails three times gives way": (
        "stop_etcd; " + "a.look; pass_seconds 5; " * 3 + "start_etcd; pass_seconds 5; b.look; a.look",
        "",
        "b2",
        "a:leadership.ended",
    ),
}


@rows("orders, in_mid_upload, taken, said", SLOTS)
def test_slot_has_one_snapshot(world: ReplicaWorld, orders: str, in_mid_upload: str, taken: str, said: str) -> None:
    world.in_mid_upload(in_mid_upload)

    bend(world, orders)

    assert world.taken == taken
    assert folders(world) == {str(each.id) for each in world.catalog.snapshots}
    for name, _, event in (word.partition(":") for word in said.split()):
        assert bool(world[name].events.of(event.lstrip("!"))) is not event.startswith("!"), event


def folders(world: ReplicaWorld) -> set[str]:
    return {key.split("/")[4] for key in world.keys_below(world.layout.snapshots)}


def test_every_replica_watches_and_metrics_say_who_leads(world: ReplicaWorld) -> None:
    bend(world, "a.look; b.controller.refresh; b.controller.check_health")

    shown = {"restorable_points": 1, "quorum_verdict verdict=held": 1, "lease_transitions": 1, "survival_mode": 0}
    assert scrape(world["b"].scope, shown) == shown
    assert [scrape(each.scope, ["leader"]) for each in world.replicas] == [{"leader": 1}, {"leader": 0}]


def test_graceful_stop_hands_the_next_slot_over_at_once(world: ReplicaWorld) -> None:
    bend(world, "a.look; a.stop; pass_seconds 5")
    assert world["b"].looks[-1] == world.clock.now()

    bend(world, "pass_seconds 3600; b.look")

    assert (world["b"].led, world.taken) == (["prod"], "a1 b2")


def test_of_two_uploads_the_first_to_be_decided_stands(world: ReplicaWorld) -> None:
    """The old leader wakes while the new one still uploads, and is done first: the new one gives way."""
    is_asleep, wake = Event(), Event()
    old = Thread(target=world["a"].look, daemon=True)
    world.in_mid_upload(lambda: (is_asleep.set(), wake.wait(timeout=60)))
    old.start()
    assert is_asleep.wait(timeout=60)
    world.in_mid_upload(lambda: (wake.set(), old.join(timeout=60)))

    bend(world, f"{ASLEEP}; b.look")

    assert world.taken == "a1"
    assert world["b"].events.of("slot.lost")


def test_leader_that_learns_of_its_follower_stops_its_upload(world: ReplicaWorld) -> None:
    world.in_mid_upload(f"{ASLEEP}; a.wake; pass_seconds 5")

    bend(world, "a.look; b.look")

    assert (world["a"].said("snapshot.failed", "error_code"), world.taken) == (["cancelled"], "b2")


def test_decision_without_its_manifest_is_finished_by_another_replica(world: ReplicaWorld) -> None:
    """The leader died between the two writes: what it stored is whole, and the follower makes it exist."""
    world.store.fail_key("manifest.json", StoreUnreachable("the process died here", subject="fake://"))

    assert bend(world, f"a.look; {ASLEEP}; b.look").taken == ""
    assert bend(world, "pass_seconds 60; b.look").taken == "a1"
    assert world["b"].events.of("slot.finished")
    assert world.catalog.snapshots[0].is_verified


def test_decision_whose_answer_was_lost_is_made_good_by_its_author(world: ReplicaWorld) -> None:
    """It cannot know whether it won, so nothing is removed; the next look finds its own name and goes on at once."""
    assert bend(world, "store.lose_answer decision.json; a.look").taken == ""
    assert bend(world, "a.look").taken == "a1"
    assert len(folders(world)) == 1


@rows("fault", {"no answer": "cut_off", "RBAC that forgot the leases": "a.forbid_leases"})
def test_replica_that_starts_without_leases_takes_what_is_due(tmp_path: Path, fault: str) -> None:
    """It has never seen a lease: it waits for the duration of one, and a little more for whoever led last."""
    world = bend(ReplicaWorld(tmp_path), f"join a; {fault}")

    assert bend(world, "pass_seconds 25; a.look").taken == ""
    assert bend(world, "pass_seconds 30; a.look").taken == "a"
    assert world["a"].leadership.mode is LeadershipMode.SURVIVAL
    assert len(world["a"].events.of("leases.unanswered")) == 1


def test_look_that_came_in_the_middle_of_other_work_is_made_up_for(world: ReplicaWorld) -> None:
    """A snapshot on demand began before the slot and ended after it: the slot's own look was dropped meanwhile."""
    leader = bend(world, "a.look; clock.advance 3500; pass_seconds 10")["a"]
    world.in_mid_upload("clock.advance 200; a.look")
    with leader.leadership.work("prod") as term:
        leader.controller.save_now(term, SnapshotRunOrigin(by="alice"))
    told = leader.looks[-1]

    bend(world, "pass_seconds 5; a.look")

    assert told <= world.clock.now()
    assert [s.manifest.reason for s in world.catalog.snapshots] == ["scheduled", "on-demand", "scheduled"]


def test_survival_mode_begins_when_no_lease_can_be_had_and_what_can_wait_waits(world: ReplicaWorld) -> None:
    """Both replicas say so and are told to look at the schedule; nobody sweeps or verifies."""
    [saved] = bend(world, "a.look; a.looks.clear; b.looks.clear").catalog.snapshots

    bend(world, "cut_off; pass_seconds 40; a.controller.reverify; a.controller.sweep")

    for each in world.replicas:
        assert each.leadership.mode is LeadershipMode.SURVIVAL
        assert scrape(each.scope, ["survival_mode"]) == {"survival_mode": 1}
        assert each.looks
        assert "timed out" in each.leadership.unavailable_reason
    assert world.catalog.snapshots == (saved,)


def test_slot_in_survival_mode_is_taken_once(world: ReplicaWorld) -> None:
    """By the replica that led last; the other one waits a little and then finds it done."""
    told = bend(world, f"a.look; {NO_API}; clock.advance 3520; b.look")["b"].looks[-1]

    bend(world, "a.look; clock.advance 20; b.look")

    assert told - world.clock.now() <= timedelta(seconds=15)
    assert world.taken == "a1 a"


def test_claim_of_a_dead_replica_runs_out_from_when_the_other_one_first_saw_it(world: ReplicaWorld) -> None:
    def kill() -> None:
        raise SystemExit

    bend(world, NO_API).in_mid_upload(kill)
    with pytest.raises(SystemExit):
        world["a"].look()
    world.store.plant(*world.store.deleted[-1])  # its claim: a killed process takes nothing back

    assert bend(world, f"b.look; pass_seconds {LIFE.total_seconds() - 1}; b.look").taken == ""
    assert bend(world, "pass_seconds 1; b.look").taken == "b"


def test_leader_without_others_leads_on_however_often_it_fails(tmp_path: Path) -> None:
    """It lets go, nobody comes, and after the duration of a lease it leads again and looks at once."""
    world = bend(ReplicaWorld(tmp_path), "join a; pass_seconds 10; stop_etcd; a.look; a.look; a.look; pass_seconds 10")
    assert world["a"].led == []

    world.pass_seconds(40)

    assert world["a"].led == ["prod"]
    assert world["a"].looks[-1] > world.clock.now() - timedelta(seconds=40)


def test_leases_come_back_and_no_slot_is_taken_twice(world: ReplicaWorld) -> None:
    assert bend(world, f"{NO_API}; a.look; cut_off is_cut=False; pass_seconds 10; a.look; b.look").taken == "a"
    assert bend(world, "pass_seconds 3600; a.look; b.look").taken == "a a2"
    assert [(each.leadership.mode, len(each.led)) for each in world.replicas] == [
        (LeadershipMode.LEASES, n) for n in (1, 0)
    ]


def test_store_that_keeps_nobody_apart_lets_the_others_wait_the_life_of_a_claim(tmp_path: Path) -> None:
    world = ReplicaWorld(tmp_path)
    world.store = FakeObjectStore(now=world.clock.now, put_if_absent=False)

    bend(world, f"{PAIR}; {NO_API}; b.look; a.look")

    assert world["b"].looks[-1] - world.clock.now() > LIFE / 2
    assert (world.taken, world.catalog.snapshots[0].manifest.commit) == ("a", "unconditional")


def test_snapshot_that_was_removed_is_not_taken_again_for_its_slot(world: ReplicaWorld) -> None:
    for key in bend(world, "a.look").keys_below(world.layout.snapshots):
        world.store.lose(key)

    assert bend(world, "a.look").taken == ""
    assert world["a"].looks[-1] == world.clock.now().replace(minute=0, second=0) + timedelta(hours=1)


def test_claims_are_swept_after_a_week(world: ReplicaWorld) -> None:
    """And not before, so that whoever sleeps over a slot finds it settled."""
    bend(world, f"a.look; clock.advance {CLAIM_RETENTION.total_seconds() - 3600}; pass_seconds 40; a.controller.sweep")
    assert len(world.keys_below(world.layout.claims)) == 2

    bend(world, "clock.advance 7200; pass_seconds 40; a.controller.sweep")

    assert world.keys_below(world.layout.claims) == []
