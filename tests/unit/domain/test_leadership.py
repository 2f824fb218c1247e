"""The rules of one lease and of sharing many, among them the promise that matters: never two leaders within bounds."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import timedelta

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
from fakes.clock import MORNING

TIMINGS = LeaseTimings(lease_seconds=30, renew_deadline_seconds=20, retry_seconds=5, request_seconds=4)
FREE = LeaseRecord("prod", version="1")
THEIRS = LeaseRecord("prod", holder="b", transitions=4, renewed_at=MORNING, version="1")


def seen(*sights: tuple[int, LeaseRecord | None], name: str = "prod", me: str = "a") -> Candidacy:
    """Return the view of a replica that saw these records at these seconds."""
    view = Candidacy(name, me, TIMINGS)
    for at, record in sights:
        view = view.observe(record, at=at)
    return view


def led(name: str = "prod", *, wanted_by: str = "", answered_at: float = 0) -> Candidacy:
    free = seen((0, None), name=name)
    return free.after_write(
        replace(free.acquisition(MORNING), version="2", wanted_by=wanted_by), started_at=0, at=answered_at
    )


def held_by(name: str, holder: str, *, wanted_by: str = "") -> Candidacy:
    return seen((0, replace(THEIRS, cluster=name, holder=holder, wanted_by=wanted_by)), name=name)


def spread(*views: Candidacy) -> LeaseDistribution:
    return LeaseDistribution.from_candidacies(views, me="a", now=1)


@pytest.mark.parametrize(
    ("sights", "second"),
    [
        pytest.param([(5, None)], 5, id="one that does not exist"),
        pytest.param([(5, FREE)], 5, id="one that was let go"),
        pytest.param(
            [(100, THEIRS), (120, replace(THEIRS, version="9"))],
            130,
            id="a whole lease after our first sight of the beat",
        ),
        pytest.param(
            [(100, THEIRS), (125, replace(THEIRS, renewed_at=MORNING.replace(minute=1)))],
            155,
            id="each beat begins the wait anew",
        ),
        pytest.param(
            [(100, THEIRS), (129, replace(THEIRS, wanted_by="c", version="2"))],
            130,
            id="a wish of another replica is no beat",
        ),
        pytest.param([(0, replace(THEIRS, lease_seconds=90))], 90, id="the longer of two durations counts"),
    ],
)
def test_lease_is_free(sights: list[tuple[int, LeaseRecord | None]], second: int) -> None:
    assert seen(*sights).free_seconds(second) == 0
    assert second == sights[-1][0] or seen(*sights).free_seconds(second - 0.1) is None


def test_lease_that_was_never_looked_at_is_neither_free_nor_led() -> None:
    assert (seen().free_seconds(100), seen().leads(100)) == (None, False)


def test_term_counts_from_the_beginning_of_the_write_and_ends_with_another_name_in_the_lease() -> None:
    leading = led(answered_at=8)

    assert (leading.leads(19.9), leading.leads(20), leading.has_lapsed(20)) == (True, False, True)
    assert [leading.observe(record, at=9).leads(9) for record in (THEIRS, None)] == [False, False]


def test_each_term_has_a_higher_number_than_the_last_and_a_lapsed_one_is_never_picked_up() -> None:
    lapsed = led().without_term()

    assert [view.acquisition(MORNING).transitions for view in (seen((0, None)), seen((0, THEIRS)), lapsed)] == [1, 5, 2]
    assert led().renewal(MORNING).transitions == 1
    assert not lapsed.leads(1)
    assert lapsed.free_seconds(25) is not None


def test_letting_go_makes_it_free_at_once_and_keeps_the_wish() -> None:
    released = led(wanted_by="c").release(MORNING)

    assert (released.holder, released.wanted_by, seen((50, released), me="c").free_seconds(50)) == ("", "c", 0)


def test_replica_with_too_few_asks_once_for_what_it_lacks_and_not_when_the_spread_is_fair() -> None:
    views = [held_by(f"c{n}", "b") for n in range(5)]

    asked = choose_leases_to_request(views, spread(*views), now=1)

    after = [replace(v, record=v.handover_request()) if v in asked else v for v in views]
    assert (len(asked), spread(*after).local_count, spread(*after).fair_share) == (2, 0, 3)
    assert choose_leases_to_request(after, spread(*after), now=1) == ()
    assert choose_leases_to_request(views[:1], spread(views[0]), now=1) == ()


def test_holder_gives_what_was_asked_for_until_it_has_its_share() -> None:
    asked = led(wanted_by="c")

    assert should_release_lease(asked, spread(asked, led("c0"), led("c1")), now=1)
    assert not should_release_lease(asked, spread(asked, led("c0"), held_by("c9", "c")), now=1)
    assert not should_release_lease(led(), spread(led(), led("c0"), led("c1")), now=1)


def test_whoever_has_its_share_leaves_a_free_lease_to_others_for_a_while() -> None:
    """One lease duration, after which nothing stays without a leader."""
    free = held_by("c3", "")
    spread = LeaseDistribution("a", 3, {"a": 1, "b": 1, "c": 1})

    assert not may_acquire(free, spread, now=29)
    assert may_acquire(free, spread, now=30)
    assert may_acquire(free, replace(spread, counts={"a": 0, "b": 1, "c": 1}), now=0)


def test_a_lease_that_was_let_go_for_somebody_is_left_to_it() -> None:
    """The one that asked takes it at once, everybody else waits."""
    for_c = held_by("c3", "", wanted_by="c")

    assert not may_acquire(for_c, LeaseDistribution("a", 3, {"a": 0, "b": 1}), now=1)
    assert may_acquire(replace(for_c, me="c"), LeaseDistribution("c", 3, {"c": 1, "b": 1}), now=1)


@dataclass
class Elector:
    """A process whose steady clock runs at `rate`. One call at a time is on its way: begun, perhaps carried out."""

    view: Candidacy
    rate: float
    begun_at: float = 0
    wanted: LeaseRecord | None = None
    answer: LeaseRecord | None = None

    def local(self, true_seconds: float) -> float:
        return true_seconds * self.rate

    def begin(self, stored: LeaseRecord | None, *, now: float, beat: int) -> None:
        """Look, and send what should be written; whatever was on its way is given up by this side only."""
        self.begun_at, self.wanted, self.answer = self.local(now), None, None
        self.view = self.view.observe(stored, at=self.begun_at)
        wall = MORNING + timedelta(seconds=beat)
        if self.view.leads(self.begun_at):
            self.wanted = self.view.renewal(wall)
        elif self.view.without_term().free_seconds(self.begun_at) is not None:
            self.wanted = self.view.without_term().acquisition(wall)

    def hear(self, *, now: float) -> None:
        if self.answer is not None:
            self.view = self.view.after_write(self.answer, started_at=self.begun_at, at=self.local(now))


def leaders_over_time(
    steps: list[tuple[int, str, float]], rates: tuple[float, float], timings: LeaseTimings
) -> Iterator[list[str]]:
    """Yield who leads after each step: (which elector, what it does, true seconds until then)."""
    stored: LeaseRecord | None = None
    now = 0.0
    electors = [Elector(Candidacy("prod", me, timings), rate) for me, rate in zip("ab", rates, strict=True)]
    for number, (who, action, wait) in enumerate(steps):
        now += wait
        elector = electors[who]
        if action == "begin":
            elector.begin(stored, now=now, beat=number)
        elif action == "arrive" and elector.wanted is not None:
            if elector.wanted.version == (stored.version if stored else ""):
                stored = elector.answer = replace(elector.wanted, version=str(number + 1))
            elector.wanted = None
        elif action == "hear":
            elector.hear(now=now)
        yield [each.view.me for each in electors if each.view.leads(each.local(now))]


STEPS = st.lists(
    st.tuples(st.sampled_from([0, 1]), st.sampled_from(["begin", "arrive", "hear"]), st.floats(0, 12)), max_size=80
)


@settings(max_examples=4 * settings.default.max_examples)
@given(steps=STEPS, rates=st.tuples(st.floats(0.9, 1.1), st.floats(0.9, 1.1)))
def test_two_electors_never_lead_at_once(steps: list[tuple[int, str, float]], rates: tuple[float, float]) -> None:
    """With any pauses, late writes, lost and late answers, and clocks whose rates differ by up to a fifth."""
    assert all(len(leaders) <= 1 for leaders in leaders_over_time(steps, rates, TIMINGS))


def test_two_electors_may_both_lead_when_clocks_differ_by_more_than_the_bound() -> None:
    """The bound is real: a clock at a third of the other's speed makes a second leader, and this test can see one."""
    steps = [(0, "begin", 0.0), (0, "arrive", 0.0), (0, "hear", 0.0)]
    steps += [(1, "begin", 0.0), (1, "begin", 31.0), (1, "arrive", 0.0), (1, "hear", 0.0)]

    assert ["a", "b"] in list(leaders_over_time(steps, (0.3, 1.0), TIMINGS))
