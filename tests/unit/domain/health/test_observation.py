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
def test_quantile_is_an_upper_bound_for_the_requested_share(histogram: Histogram, share: float) -> None:
    """If the quantile is in the infinite bucket, the last finite bound is returned."""
    bound = histogram.quantile(share)

    if histogram.count == 0:
        assert bound is None
    else:
        finite = [b for b, _ in histogram.buckets if b != INF]
        assert bound in finite
        below = dict(histogram.buckets)[bound]
        assert below >= share * histogram.count or bound == finite[-1]


@given(histograms(), histograms())
def test_histogram_difference_is_never_negative(now: Histogram, before: Histogram) -> None:
    """After a restart, the new counts are used unchanged."""
    assert all(count >= 0 for _, count in now.since(before).buckets)


def test_since_returns_new_samples_and_an_empty_histogram_has_no_quantile() -> None:
    before = Histogram(((0.1, 90.0), (INF, 100.0)))
    now = Histogram(((0.1, 90.0), (INF, 150.0)))

    assert now.since(before) == Histogram(((0.1, 0.0), (INF, 50.0)))
    assert Histogram().quantile(0.99) is None


def test_increase_handles_counter_resets_and_unknown_values() -> None:
    assert increase(7, 5) == 2
    assert increase(3, 5) == 3
    assert increase(None, 5) is None
    assert increase(3, None) is None


@pytest.mark.parametrize(
    ("readings", "skew_seconds"),
    [
        ((), 0.0),
        ((ClockReading(9.0, 0.5),), 0.0),
        ((ClockReading(0.0, 0.1), ClockReading(2.0, 2.1)), 0.0),
        ((ClockReading(0.0, 0.1), ClockReading(5.0, 2.0)), 2.9),
        ((ClockReading(0.0, 0.1), ClockReading(-5.0, 2.0), ClockReading(0.5, 0.1)), 3.4),
        ((ClockReading(-30.0, 0.0), ClockReading(30.0, 0.0), ClockReading(0.0, 100.0)), 60.0),
    ],
)
def test_confirmed_skew_is_the_largest_difference_minus_the_uncertainty(
    readings: tuple[ClockReading, ...], skew_seconds: float
) -> None:
    """Each reading is an interval. A very uncertain reading must not hide the skew between other readings."""
    assert confirmed_skew_seconds(readings) == pytest.approx(skew_seconds)
