"""Durations and schedules as people write them. A row: the text, and what is read or the words of the refusal."""

from __future__ import annotations

import re
from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.config.cluster import normalize_cron
from etcd_dr.config.durations import format_config_duration, format_long_duration, parse_duration, parse_long_duration

SPELLINGS = {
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
NO_DURATIONS = {
    "5 minutes": "use 5m",
    "2 Weeks": "use 2w",
    "1hour 30mins": "use 1h30m",
    "9 hrs": "9h",
    "1 hour and 30 minutes": "use 1h30m",
    # They differ in length, and restic users write them.
    "5M": "months and years.*use 150d or 5min$",
    "6mo": "months and years.*use 180d$",
    "6 months": "months and years.*use 180d$",
    "1y": "months and years.*use 365d$",
    "2y5m7d3h": "months and years.*use 887d3h$",
    # Guessing a unit is how a timeout becomes a thousand times too long.
    **dict.fromkeys(
        ["", "30", "s", "-5m", "1h-5m", "5 moons", "1e3s", "9" * 400 + "d", "٣s"], "invalid duration|too long"
    ),
}
LONG_MINUTES = {"6min": 6, "1h30m": 90, "1d30m": 1470, "5m30s": 5.5, "180m": 180, "7d": 10080, "0m": 0}
TWO_READINGS = {
    "6m": "months in restic but minutes in etcd-dr; use 180d or 6min$",
    "12m": "restic.*use 360d or 12min$",
    "5m7d3h": "restic.*use 157d3h or 5min7d3h$",
}
SCHEDULES = {
    "*/30 * * * *": ["*/30 * * * *", "@every 30m"],
    "0 3 * * mon": ["0 3 * * mon"],
    "0 3 * * 1": [" 0  3 * *  1 "],
    "0 3 * * *": ["0 3 ? * *"],
    "0 0 * * *": ["@Daily", "@every 24h"],
    "0 */6 * * *": ["@every 6h", "6h", "PT6H"],
    "0 * * * *": ["@every 1h0m0s", "hourly"],
    "*/15 * * * *": ["every 15 min"],
    "* * * * *": ["1m"],
    "*/60 * * * *": ["*/60 * * * *"],  # each hour, as cron has it
}
NO_SCHEDULES = {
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


@pytest.mark.parametrize(("duration", "texts"), SPELLINGS.items(), ids=str)
def test_durations_are_read_as_people_write_them(duration: timedelta, texts: list[str]) -> None:
    assert {parse_duration(text) for text in texts} == {duration}


@pytest.mark.parametrize(("text", "pattern"), NO_DURATIONS.items())
def test_what_would_be_a_guess_is_refused_with_the_duration_to_write(text: str, pattern: str) -> None:
    with pytest.raises(ValueError, match=pattern):
        parse_duration(text)


def test_long_time_that_has_one_reading_is_taken() -> None:
    """Minutes behind hours are minutes, and nobody keeps backups for 180 months."""
    assert {text: parse_long_duration(text) / timedelta(minutes=1) for text in LONG_MINUTES} == LONG_MINUTES


@pytest.mark.parametrize(("text", "pattern"), TWO_READINGS.items())
def test_long_time_in_m_names_both_readings(text: str, pattern: str) -> None:
    """Of `keep_within: 6m` one reading deletes what the other keeps."""
    with pytest.raises(ValueError, match=pattern):
        parse_long_duration(text)


@given(st.integers(min_value=0, max_value=10**12).map(lambda count: timedelta(milliseconds=count)))
def test_text_of_a_duration_is_read_back_as_the_same(duration: timedelta) -> None:
    """What a kit writes into its configuration opens again."""
    assert (
        parse_duration(format_config_duration(duration))
        == parse_long_duration(format_long_duration(duration))
        == duration
    )


@pytest.mark.parametrize(("fields", "texts"), SCHEDULES.items(), ids=str)
def test_what_means_one_schedule_is_taken(fields: str, texts: list[str]) -> None:
    assert {normalize_cron(text) for text in texts} == {fields}


@pytest.mark.parametrize(("text", "line"), NO_SCHEDULES.items())
def test_what_means_another_schedule_or_none_is_refused_with_the_line_to_write(text: str, line: str) -> None:
    with pytest.raises(ValueError, match=re.escape(line)):
        normalize_cron(text)
