"""Lease acquisition and balancing. Two replicas must never lead at once while clock drift is within bounds."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import timedelta
from enum import Enum, auto

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_dr.domain.operator.leadership import (
    Candidacy,
    LeaseDistribution,
    LeaseRecord,
    LeaseTimings,
    choose_leases_to_request,
    may_acquire,
    should_release_lease,
)
from fakes.clock import START_TIME

TIMINGS = LeaseTimings(lease_seconds=30, renew_deadline_seconds=20, retry_seconds=5, request_seconds=4)
FREE = LeaseRecord("prod", version="1")
HELD_BY_B = LeaseRecord("prod", holder="b", transitions=4, renewed_at=START_TIME, version="1")


def candidacy_after(observations: dict[int, LeaseRecord | None], *, name: str = "prod", me: str = "a") -> Candidacy:
    """Return the state of a replica that observed the given record at each given second."""
    candidacy = Candidacy(name, me, TIMINGS)
    for second, record in observations.items():
        candidacy = candidacy.observe(record, at=second)
    return candidacy


def acquired(name: str = "prod", *, wanted_by: str = "", confirmed_at: float = 0) -> Candidacy:
    free = candidacy_after({0: None}, name=name)
    record = replace(free.acquisition(START_TIME), version="2", wanted_by=wanted_by)
    return free.after_write(record, started_at=0, at=confirmed_at)


def observed(name: str, *, holder: str, wanted_by: str = "") -> Candidacy:
    return candidacy_after({0: replace(HELD_BY_B, cluster=name, holder=holder, wanted_by=wanted_by)}, name=name)


def distribution_of(*candidacies: Candidacy) -> LeaseDistribution:
    return LeaseDistribution.from_candidacies(candidacies, me="a", now=1)


@pytest.mark.parametrize("record", [None, FREE], ids=["missing", "released"])
def test_lease_without_a_holder_is_free_immediately(record: LeaseRecord | None) -> None:
    assert candidacy_after({5: record}).free_seconds(5) == 0


@pytest.mark.parametrize(
    ("observations", "expires_at"),
    [
        pytest.param({100: HELD_BY_B, 120: replace(HELD_BY_B, version="9")}, 130, id="a new version is not a renewal"),
        pytest.param(
            {100: HELD_BY_B, 125: replace(HELD_BY_B, renewed_at=START_TIME.replace(minute=1))},
            155,
            id="a renewal restarts the wait",
        ),
        pytest.param(
            {100: HELD_BY_B, 129: replace(HELD_BY_B, wanted_by="c", version="2")},
            130,
            id="a handover request is not a renewal",
        ),
        pytest.param({0: replace(HELD_BY_B, lease_seconds=90)}, 90, id="the holder uses a longer duration"),
    ],
)
def test_lease_expires_one_duration_after_the_last_observed_renewal(
    observations: dict[int, LeaseRecord | None], expires_at: int
) -> None:
    candidacy = candidacy_after(observations)

    assert candidacy.free_seconds(expires_at - 0.1) is None
    assert candidacy.free_seconds(expires_at) == 0


def test_unobserved_lease_is_neither_free_nor_acquired() -> None:
    candidacy = candidacy_after({})

    assert candidacy.free_seconds(100) is None
    assert not candidacy.leads(100)


def test_renew_deadline_counts_from_the_start_of_the_write() -> None:
    leader = acquired(confirmed_at=8)

    assert leader.leads(19.9)
    assert not leader.leads(20)
    assert leader.has_lapsed(20)


@pytest.mark.parametrize("record", [HELD_BY_B, None], ids=["taken over", "deleted"])
def test_term_ends_when_the_leader_observes_that_it_lost_the_lease(record: LeaseRecord | None) -> None:
    assert not acquired(confirmed_at=8).observe(record, at=9).leads(9)


def test_acquisition_increments_the_term_but_renewal_does_not() -> None:
    assert candidacy_after({0: None}).acquisition(START_TIME).transitions == 1
    assert candidacy_after({0: HELD_BY_B}).acquisition(START_TIME).transitions == 5
    assert acquired().renewal(START_TIME).transitions == 1


def test_lapsed_term_is_never_resumed() -> None:
    lapsed = acquired().without_term()

    assert not lapsed.leads(1)
    assert lapsed.free_seconds(25) is not None
    assert lapsed.acquisition(START_TIME).transitions == 2


def test_release_frees_the_lease_and_keeps_the_handover_request() -> None:
    released = acquired(wanted_by="c").release(START_TIME)

    assert released.holder == ""
    assert released.wanted_by == "c"
    assert candidacy_after({50: released}, me="c").free_seconds(50) == 0


def test_replica_below_its_fair_share_requests_leases_only_once() -> None:
    leases = [observed(f"c{n}", holder="b") for n in range(5)]

    requested = choose_leases_to_request(leases, distribution_of(*leases), now=1)

    assert len(requested) == 2
    updated = [replace(lease, record=lease.handover_request()) if lease in requested else lease for lease in leases]
    distribution = distribution_of(*updated)
    assert distribution.local_count == 0
    assert distribution.fair_share == 3
    assert choose_leases_to_request(updated, distribution, now=1) == ()


def test_replica_does_not_request_the_only_lease() -> None:
    lease = observed("c0", holder="b")

    assert choose_leases_to_request([lease], distribution_of(lease), now=1) == ()


def test_holder_releases_only_requested_leases_above_its_fair_share() -> None:
    requested = acquired(wanted_by="c")
    unbalanced = distribution_of(requested, acquired("c0"), acquired("c1"))
    balanced = distribution_of(requested, acquired("c0"), observed("c9", holder="c"))

    assert should_release_lease(requested, unbalanced, now=1)
    assert not should_release_lease(requested, balanced, now=1)
    assert not should_release_lease(acquired(), distribution_of(acquired(), acquired("c0"), acquired("c1")), now=1)


def test_replica_with_its_fair_share_waits_before_acquiring_a_free_lease() -> None:
    """The wait is limited to one lease duration, so that no cluster stays without a leader."""
    free = observed("c3", holder="")
    distribution = LeaseDistribution("a", 3, {"a": 1, "b": 1, "c": 1})

    assert not may_acquire(free, distribution, now=29)
    assert may_acquire(free, distribution, now=30)
    assert may_acquire(free, replace(distribution, counts={"a": 0, "b": 1, "c": 1}), now=0)


def test_released_lease_is_reserved_for_the_replica_that_requested_it() -> None:
    reserved = observed("c3", holder="", wanted_by="c")

    assert not may_acquire(reserved, LeaseDistribution("a", 3, {"a": 0, "b": 1}), now=1)
    assert may_acquire(replace(reserved, me="c"), LeaseDistribution("c", 3, {"c": 1, "b": 1}), now=1)


@dataclass
class Replica:
    """A process whose monotonic clock runs at `clock_rate`. It has at most one write in flight."""

    candidacy: Candidacy
    clock_rate: float
    sent_at: float = 0
    request: LeaseRecord | None = None
    response: LeaseRecord | None = None

    def local_time(self, now: float) -> float:
        return now * self.clock_rate

    def send_request(self, stored: LeaseRecord | None, *, now: float, sequence: int) -> None:
        """Abandon the previous write, read the lease, and renew or acquire it if that is allowed."""
        self.sent_at = self.local_time(now)
        self.request = None
        self.response = None
        self.candidacy = self.candidacy.observe(stored, at=self.sent_at)
        wall_time = START_TIME + timedelta(seconds=sequence)
        if self.candidacy.leads(self.sent_at):
            self.request = self.candidacy.renewal(wall_time)
        elif self.candidacy.without_term().free_seconds(self.sent_at) is not None:
            self.request = self.candidacy.without_term().acquisition(wall_time)

    def receive_response(self, *, now: float) -> None:
        if self.response is not None:
            self.candidacy = self.candidacy.after_write(self.response, started_at=self.sent_at, at=self.local_time(now))


class Action(Enum):
    SEND_REQUEST = auto()
    APPLY_REQUEST = auto()
    RECEIVE_RESPONSE = auto()


@dataclass
class Step:
    replica: str
    action: Action
    delay_seconds: float = 0


def leaders_after_each_step(steps: list[Step], clock_rates: dict[str, float]) -> Iterator[list[str]]:
    stored: LeaseRecord | None = None
    now = 0.0
    replicas = {name: Replica(Candidacy("prod", name, TIMINGS), rate) for name, rate in clock_rates.items()}
    for sequence, step in enumerate(steps):
        now += step.delay_seconds
        actor = replicas[step.replica]
        if step.action is Action.SEND_REQUEST:
            actor.send_request(stored, now=now, sequence=sequence)
        elif step.action is Action.APPLY_REQUEST and actor.request is not None:
            if actor.request.version == (stored.version if stored else ""):
                stored = actor.response = replace(actor.request, version=str(sequence + 1))
            actor.request = None
        elif step.action is Action.RECEIVE_RESPONSE:
            actor.receive_response(now=now)
        yield [name for name, replica in replicas.items() if replica.candidacy.leads(replica.local_time(now))]


@settings(max_examples=4 * settings.default.max_examples)
@given(
    steps=st.lists(
        st.builds(Step, st.sampled_from(["a", "b"]), st.sampled_from(Action), st.floats(0, 12)), max_size=80
    ),
    clock_rates=st.fixed_dictionaries({"a": st.floats(0.9, 1.1), "b": st.floats(0.9, 1.1)}),
)
def test_two_replicas_never_lead_at_once(steps: list[Step], clock_rates: dict[str, float]) -> None:
    """The steps include pauses, delayed writes, and lost or delayed responses."""
    assert all(len(leaders) <= 1 for leaders in leaders_after_each_step(steps, clock_rates))


def test_two_replicas_can_both_lead_if_clock_drift_exceeds_the_bound() -> None:
    """This also shows that the simulation can detect a second leader."""
    steps = [
        Step("a", Action.SEND_REQUEST),
        Step("a", Action.APPLY_REQUEST),
        Step("a", Action.RECEIVE_RESPONSE),
        Step("b", Action.SEND_REQUEST),
        Step("b", Action.SEND_REQUEST, delay_seconds=31),
        Step("b", Action.APPLY_REQUEST),
        Step("b", Action.RECEIVE_RESPONSE),
    ]

    assert ["a", "b"] in list(leaders_after_each_step(steps, clock_rates={"a": 0.3, "b": 1.0}))
