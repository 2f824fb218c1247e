"""Tests the parsing of durations and schedules."""

from __future__ import annotations

import re
from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.config.cluster import normalize_cron
from etcd_dr.config.durations import format_config_duration, format_long_duration, parse_duration, parse_long_duration

DURATION_SPELLINGS = {
    timedelta(0): ["0s"],
    timedelta(milliseconds=250): ["250ms"],
    timedelta(seconds=30): ["30s"],
    timedelta(minutes=5): ["5m"],
    timedelta(minutes=90): ["1h30m", "1h 30m", "1.5h", "90 min", "1hour 30min"],
    timedelta(hours=6): ["PT6H"],
    timedelta(days=1): ["1 day"],
    timedelta(days=1, hours=12, minutes=30): ["P1DT12H30M"],
    timedelta(weeks=1): ["7d", "1 Week"],
    timedelta(weeks=2): ["2w"],
}
DURATION_ERRORS = {
    "5 minutes": "use 5m",
    "2 Weeks": "use 2w",
    "1hour 30mins": "use 1h30m",
    "9 hrs": "9h",
    "1 hour and 30 minutes": "use 1h30m",
    # restic accepts months and years, but they have no fixed length.
    "5M": "months and years.*use 150d or 5min$",
    "6mo": "months and years.*use 180d$",
    "6 months": "months and years.*use 180d$",
    "1y": "months and years.*use 365d$",
    "2y5m7d3h": "months and years.*use 887d3h$",
    # Guessing the unit could make a timeout a thousand times too long.
    **dict.fromkeys(
        ["", "30", "s", "-5m", "1h-5m", "5 moons", "1e3s", "9" * 400 + "d", "٣s"], "invalid duration|too long"
    ),
}
LONG_DURATIONS_IN_MINUTES = {"6min": 6, "1h30m": 90, "1d30m": 1470, "5m30s": 5.5, "180m": 180, "7d": 10080, "0m": 0}
AMBIGUOUS_DURATION_ERRORS = {
    "6m": "months in restic but minutes in etcd-dr; use 180d or 6min$",
    "12m": "restic.*use 360d or 12min$",
    "5m7d3h": "restic.*use 157d3h or 5min7d3h$",
}
SCHEDULE_SPELLINGS = {
    "*/30 * * * *": ["*/30 * * * *", "@every 30m"],
    "0 3 * * mon": ["0 3 * * mon"],
    "0 3 * * 1": [" 0  3 * *  1 "],
    "0 3 * * *": ["0 3 ? * *"],
    "0 0 * * *": ["@Daily", "@every 24h"],
    "0 */6 * * *": ["@every 6h", "6h", "PT6H"],
    "0 * * * *": ["@every 1h0m0s", "hourly"],
    "*/15 * * * *": ["every 15 min"],
    "* * * * *": ["1m"],
    "*/60 * * * *": ["*/60 * * * *"],  # cron treats this as hourly.
}
SCHEDULE_ERRORS = {
    "CRON_TZ=Europe/Berlin 0 3 * * *": 'use cron: "0 3 * * *" and time_zone: Europe/Berlin',
    "TZ=UTC @daily": 'use cron: "@daily" and time_zone: UTC',
    **dict.fromkeys(["0 0 3 * * ?", "0 3 * * ? *", "0 3 * * * root", "03:00"], 'use "0 3 * * *"'),
    "24:00": 'use "0 0 * * *"',
    "0 3": "a comma ends the value, so quote the expression",
    "@every 5h": 'use "0 */4 * * *"',
    "@every 90m": 'use "0 * * * *"',
    "@every 7d": '"0 0 * * 0" for weekly runs',
    "@every 10s": '"* * * * *"',
    "@every 1 month": "use 30d",
    **dict.fromkeys(["@reboot", ""], "must have five fields"),
    **dict.fromkeys(["0 3 31 2 *", "61 * * * *"], "invalid cron expression"),
}


@pytest.mark.parametrize(("duration", "texts"), DURATION_SPELLINGS.items(), ids=str)
def test_parses_common_duration_formats(duration: timedelta, texts: list[str]) -> None:
    assert {parse_duration(text) for text in texts} == {duration}


@pytest.mark.parametrize(("text", "pattern"), DURATION_ERRORS.items())
def test_explains_an_invalid_duration(text: str, pattern: str) -> None:
    with pytest.raises(ValueError, match=pattern):
        parse_duration(text)


def test_parses_an_unambiguous_long_duration() -> None:
    """The unit `m` means minutes if the other units imply it, or if the value is implausible in months."""
    assert {
        text: parse_long_duration(text) / timedelta(minutes=1) for text in LONG_DURATIONS_IN_MINUTES
    } == LONG_DURATIONS_IN_MINUTES


@pytest.mark.parametrize(("text", "pattern"), AMBIGUOUS_DURATION_ERRORS.items())
def test_rejects_a_long_duration_that_could_be_months_or_minutes(text: str, pattern: str) -> None:
    """Reading `keep_within: 6m` as minutes would delete snapshots that a restic user expects to keep."""
    with pytest.raises(ValueError, match=pattern):
        parse_long_duration(text)


@given(st.integers(min_value=0, max_value=10**12).map(lambda count: timedelta(milliseconds=count)))
def test_formatted_duration_round_trips(duration: timedelta) -> None:
    """The configuration in a break-glass kit contains formatted durations."""
    assert parse_duration(format_config_duration(duration)) == duration
    assert parse_long_duration(format_long_duration(duration)) == duration


@pytest.mark.parametrize(("cron", "texts"), SCHEDULE_SPELLINGS.items(), ids=str)
def test_normalizes_a_schedule_to_a_cron_expression(cron: str, texts: list[str]) -> None:
    assert {normalize_cron(text) for text in texts} == {cron}


@pytest.mark.parametrize(("text", "message"), SCHEDULE_ERRORS.items())
def test_explains_an_invalid_schedule(text: str, message: str) -> None:
    with pytest.raises(ValueError, match=re.escape(message)):
        normalize_cron(text)
