"""Replicas share the leases of all clusters, hand them over, and never lead one together.

A row of SHARES gives orders to a ReplicaWorld of ten clusters, and says how many each replica leads in the end.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from threading import Event

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_dr.config.model import KubernetesSection, LeaseSection
from etcd_dr.errors import ApiDenied, ApiUnreachable, ConfigError
from etcd_dr.operator.leadership import LeaseLeadership, SoleLeadership, leadership_lines, make_leadership
from etcd_dr.ports.operator import LeadershipMode
from fakes.context import fake_context
from rows import bend, rows
from scenarios.replica_world import ReplicaWorld

TEN = [f"c{number}" for number in range(10)]
ONE, TWO = "join a; pass_seconds 10", "join a b; pass_seconds 60"
BUSY = f"{ONE}; a.begin_work; join b; pass_seconds 60"
SHARES = {
    "a replica alone leads everything in its first round": ("join a; pass_seconds 5", [10]),
    "a second one gets half before any lease runs out": (f"{ONE}; join b; pass_seconds 25", [5, 5]),
    "a lease with work under way is not given": (BUSY, [10, 0]),
    "it is given when the work has ended": (f"{BUSY}; a.end_work; pass_seconds 30", [5, 5]),
    "a graceful stop hands over within one retry period": (f"{TWO}; a.stop; pass_seconds 5", [0, 10]),
    "a dead leader is not followed before its lease has run out": (f"{TWO}; a.pause; pass_seconds 25", [0, 5]),
    "it is followed a retry period later at most": (f"{TWO}; a.pause; pass_seconds 40", [0, 10]),
    "a paused leader gets its share again": (f"{TWO}; a.pause; pass_seconds 60; a.wake; pass_seconds 60", [5, 5]),
    "a rolling update ends with a fair spread": (
        f"{TWO}; a.stop; pass_seconds 20; join c; pass_seconds 60; b.stop; pass_seconds 20; join d; pass_seconds 60",
        [0, 0, 5, 5],
    ),
}


def world_after(orders: str) -> ReplicaWorld:
    return bend(ReplicaWorld(clusters=TEN), orders)


@rows("orders, shares", SHARES)
def test_leases_are_shared(orders: str, shares: list[int]) -> None:
    world = world_after(orders)

    assert [len(each.led) for each in world.replicas] == shares
    assert all(world.api.records[name].holder == each.name for each in world.replicas for name in each.led)


def test_three_replicas_share_evenly_and_stay_so() -> None:
    world = world_after("join a b c; pass_seconds 120")
    moved = [len(each.events.told) for each in world.replicas]

    world.pass_seconds(200)

    assert sorted(len(each.led) for each in world.replicas) == [3, 3, 4]
    assert [len(each.events.told) for each in world.replicas] == moved


TERMS = {
    "a term is kept": ("pass_seconds 100", 1),
    "a renewal whose answer was lost costs nothing": ("a.connection.loses_answers=1; pass_seconds 60", 1),
    "after an outage a new term begins": ("cut_off; pass_seconds 60; cut_off is_cut=False; pass_seconds 5", 2),
}


@rows("orders, term", TERMS)
def test_terms_of_a_replica_alone_are_numbered(orders: str, term: int) -> None:
    world = world_after(f"{ONE}; {orders}")

    assert (world["a"].led, world["a"].leadership.fencing("c0")) == (TEN, term)
    assert {record.transitions for record in world.api.records.values()} == {term}
    assert world["a"].said("leadership.begun", "fencing")[-1] == term


FAILURES = {
    "each call hangs until its time is up": (f"{ONE}; cut_off; a.delay_calls 4", [], ApiUnreachable),
    "RBAC forbids leases": ("join a; a.forbid_leases", [], ApiDenied),
    "a lease that is refused costs no other": ("join a; a.connection.refused_names.add c0", TEN[1:], ApiDenied),
}


@rows("orders, led, error", FAILURES)
def test_failure_of_a_round_is_told_once(orders: str, led: list[str], error: type[ApiDenied]) -> None:
    alone = world_after(f"{orders}; pass_seconds 30")["a"]

    assert (alone.led, alone.said("leases.unanswered", "error_code")) == (led, [error.code])
    lapsed = {"the lease could not be renewed in time"} if error is ApiUnreachable else set()
    assert set(alone.said("leadership.ended", "reason")) == lapsed


def test_paused_leader_knows_by_its_own_clock_that_it_leads_no_more() -> None:
    world = world_after(f"{ONE}; join b; a.pause; pass_seconds 60")
    assert (world["a"].led, world["a"].events.of("leadership.ended")) == ([], [])

    bend(world, "a.wake; pass_seconds 5")

    assert sorted(world["a"].said("leadership.ended", "cluster")) == TEN


def test_lease_that_was_deleted_begins_anew_in_the_same_round() -> None:
    alone = world_after(f"{ONE}; api.records.pop c3; pass_seconds 5")["a"]

    [ended] = alone.events.of("leadership.ended")
    assert alone.led == TEN
    assert (ended.fields["cluster"], ended.fields["reason"]) == ("c3", "the lease was lost")


def test_wish_that_comes_between_costs_the_hand_over_nothing() -> None:
    """Somebody asked for a lease since its holder saw it last: it is let go all the same, in the same breath."""
    world = world_after(TWO)
    for name in world["a"].led:
        world.api.put(replace(world.api.records[name], wanted_by="c"))

    world["a"].stop()

    assert {record.holder for record in world.api.records.values()} == {"", "b"}
    assert world["b"].led


FAULTS = ["pause", "connection.is_cut=True", "connection.loses_answers=1", "delay_calls 1.5", "begin_work"]
CURES = ["wake", "connection.is_cut=False", "delay_calls 0", "end_work"]
ORDERS = st.sampled_from([*FAULTS, *CURES, "leadership.step_down c0"])


@pytest.mark.slow
@settings(max_examples=settings.default.max_examples // 2)
@given(st.lists(st.tuples(st.sampled_from("abc"), ORDERS, st.sampled_from([0, 5, 10, 25, 45])), max_size=25))
def test_whatever_happens_there_is_one_leader_at_most_and_order_returns(steps: list[tuple[str, str, int]]) -> None:
    world = bend(ReplicaWorld(clusters=TEN[:5]), "join a b c")
    for name, order, seconds in steps:
        bend(world, f"{name}.{order}; pass_seconds {seconds}")  # looks after each round that nobody leads twice
    for replica in world.replicas:
        bend(replica, "; ".join(CURES))

    world.pass_seconds(150)

    assert sorted(len(each.led) for each in world.replicas) == [1, 2, 2]


@pytest.fixture
def world() -> ReplicaWorld:
    """A replica that leads `prod`."""
    return bend(ReplicaWorld(), "join a; pass_seconds 5")


@rows("is_clean, holder", {"it lets go": (True, ""), "work that does not end keeps its lease": (False, "a")})
def test_thread_leads_soon_after_its_start_and_ends(is_clean: bool, holder: str) -> None:
    world, looked = bend(ReplicaWorld(), "join a"), Event()
    leadership = world["a"].leadership
    leadership.check_schedule = lambda _: looked.set()
    leadership.start()
    assert looked.wait(timeout=60)
    assert leadership_lines(leadership) == (
        "lease mode: leader for 1 of 1 cluster",
        "prod: this replica is the leader (term 1)",
    )

    leadership.stop(is_clean=is_clean)

    assert (world.api.records["prod"].holder, leadership.leads("prod")) == (holder, bool(holder))


def test_stop_before_the_start_is_no_error() -> None:
    assert world_after("join a; a.stop").api.records == {}


def test_error_that_nobody_foresaw_is_survived_like_silence(world: ReplicaWorld) -> None:
    """The rounds go on, or no snapshot would ever be taken again."""
    world["a"].connection.on_call = lambda: 1 // 0

    world.pass_seconds(30)

    [line] = leadership_lines(world["a"].leadership)
    assert line.startswith("survival mode: ")
    assert "ZeroDivisionError" in line
    assert world["a"].events.of("survival.begun")
    assert world["a"].looks[-1] == world.clock.now()


def test_wish_to_stop_is_heard_in_a_term_at_once_and_wakes_a_blocked_call(world: ReplicaWorld) -> None:
    woken = Event()

    with world["a"].leadership.work("prod") as term, term.overtaken.on_cancel(woken.set):
        assert (term.cancellation.is_cancelled, term.overtaken.is_cancelled) == (False, False)
        world["a"].cancellation.cancel("SIGTERM")

        assert (term.cancellation.is_cancelled, term.overtaken.is_cancelled) == (True, True)
        assert term.overtaken.reason == "SIGTERM"
        assert woken.wait(timeout=60)


def test_survival_that_begins_while_work_asks_for_a_term_is_told_to_it() -> None:
    """Work that took it for a term of a lease would not wait for the replica that led last."""
    leadership = bend(ReplicaWorld(), "join a")["a"].leadership

    def leads(_: str) -> bool:
        leadership.mode = LeadershipMode.SURVIVAL  # the thread of the rounds does so at any moment
        return False

    leadership.leads = leads  # type: ignore[method-assign]

    with leadership.work("prod", is_urgent=True) as term:
        assert (term.mode, term.fencing, term.was_last_leader) == (LeadershipMode.SURVIVAL, None, False)


def test_process_leads_alone_without_kubernetes_or_leases_and_leases_need_a_way_to_the_api(tmp_path: Path) -> None:
    def make(section: KubernetesSection | None) -> SoleLeadership | LeaseLeadership:
        return make_leadership(section, ["prod"], fake_context(), check_schedule=print)

    for section in (None, KubernetesSection(kubeconfig=tmp_path / "none", leases=LeaseSection(enabled=False))):
        assert isinstance(make(section), SoleLeadership)
        assert leadership_lines(make(section)) == ()
    with pytest.raises(ConfigError):
        make(KubernetesSection(kubeconfig=tmp_path / "none"))
