"""Arithmetic on counters, histograms and clocks of another process."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.members.observation import ClockReading, Histogram, confirmed_skew_seconds, increase

INF = float("inf")


@st.composite
def histograms(draw: st.DrawFn) -> Histogram:
    counts = draw(st.lists(st.integers(0, 1000), min_size=2, max_size=8))
    bounds = [2.0**n for n in range(len(counts) - 1)] + [INF]
    totals = [sum(counts[: n + 1]) for n in range(len(counts))]
    return Histogram(tuple((bound, float(total)) for bound, total in zip(bounds, totals, strict=True)))


@given(histograms(), st.floats(0.01, 1.0))
def test_quantile_is_a_bound_below_which_that_share_lies(histogram: Histogram, share: float) -> None:
    """At least the asked share of observations is at or below the bound, unless it lies beyond the last one."""
    bound = histogram.quantile(share)

    if histogram.count == 0:
        assert bound is None
    else:
        finite = [b for b, _ in histogram.buckets if b != INF]
        assert bound in finite
        below = dict(histogram.buckets)[bound]
        assert below >= share * histogram.count or bound == finite[-1]


@given(histograms(), histograms())
def test_since_never_counts_negative(now: Histogram, before: Histogram) -> None:
    """After a restart the new numbers stand for themselves."""
    assert all(count >= 0 for _, count in now.since(before).buckets)


def test_since_is_what_was_added_and_of_nothing_there_is_no_quantile() -> None:
    before, now = Histogram(((0.1, 90.0), (INF, 100.0))), Histogram(((0.1, 90.0), (INF, 150.0)))

    assert now.since(before) == Histogram(((0.1, 0.0), (INF, 50.0)))
    assert Histogram().quantile(0.99) is None


def test_counter_that_went_back_counts_from_zero_and_an_unknown_one_stays_unknown() -> None:
    assert [increase(*pair) for pair in ((7, 5), (3, 5), (None, 5), (3, None))] == [2, 3, None, None]


@pytest.mark.parametrize(
    ("readings", "apart"),
    [
        ((), 0.0),
        ((ClockReading(9.0, 0.5),), 0.0),
        ((ClockReading(0.0, 0.1), ClockReading(2.0, 2.1)), 0.0),
        ((ClockReading(0.0, 0.1), ClockReading(5.0, 2.0)), 2.9),
        ((ClockReading(0.0, 0.1), ClockReading(-5.0, 2.0), ClockReading(0.5, 0.1)), 3.4),
        ((ClockReading(-30.0, 0.0), ClockReading(30.0, 0.0), ClockReading(0.0, 100.0)), 60.0),
    ],
)
def test_distance_is_what_remains_between_the_farthest_readings(
    readings: tuple[ClockReading, ...], apart: float
) -> None:
    """Each reading is the middle of an interval; one that could be anything hides no difference of others."""
    assert confirmed_skew_seconds(readings) == pytest.approx(apart)
