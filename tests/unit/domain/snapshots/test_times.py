"""Times as people write them, and as they say them from now; what was assumed is said."""

from __future__ import annotations

import contextlib
from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr.domain.snapshots.selection import AtTime, parse_moment, parse_selector
from etcd_dr.errors import UsageError
from fakes.catalogue import moment

NOW = datetime(2026, 12, 22, 10, 0, tzinfo=UTC)


@pytest.mark.parametrize(
    ("text", "expected", "assumption"),
    [
        ("2026-08-20T03:00:00Z", "2026-08-20 03:00", ""),
        ("2026-08-20T05:00:00+02:00", "2026-08-20 03:00", ""),
        ("2026-08-20T05:00+0200", "2026-08-20 03:00", ""),
        ("20260820T030000Z", "2026-08-20 03:00", ""),
        ("2026-08-20 03:00", "2026-08-20 03:00", "UTC"),
        ("2026-08-20T03:00:00", "2026-08-20 03:00", "UTC"),
        (" 2026-08-20 ", "2026-08-20 00:00", "the beginning of that day and UTC"),
        ("Thu Aug 20 03:00:00 UTC 2026", "2026-08-20 03:00", ""),
        ("2026-08-20 05:00:00.123456789 +0200", "2026-08-20 03:00:00.123456", ""),
        ("2026-08-19 19:00:00.123456789 -0800", "2026-08-20 03:00:00.123456", ""),
        ("@1787194800", "2026-08-20 03:00", ""),
        ("20.08.2026", "2026-08-20 00:00", "the beginning of that day and UTC"),
    ],
)
def test_times_are_read_as_people_write_them(text: str, expected: str, assumption: str) -> None:
    assert parse_moment(text) == AtTime(moment(expected), assumption)


@pytest.mark.parametrize(
    ("text", "expected", "assumption"),
    [
        ("10m", "2026-12-22T09:50Z", ""),
        ("-1h30m", "2026-12-22T08:30Z", ""),
        ("10 minutes ago", "2026-12-22T09:50Z", ""),
        ("9:42", "2026-12-22T09:42Z", "UTC, today"),
        ("10:42:13", "2026-12-21T10:42:13Z", "UTC, yesterday, because today's is still to come"),
        ("10:42+02:00", "2026-12-22T08:42Z", "today"),
        ("2026-12-21 10:42:13", "2026-12-21T10:42:13Z", "UTC"),
        ("10:42 CET", "2026-12-22T09:42Z", "today"),
        ("10:42 PM", "2026-12-21T22:42Z", "UTC, yesterday, because today's is still to come"),
        ("2026-07-21 10:42 Europe/Berlin", "2026-07-21T08:42Z", ""),
        ("yesterday 18:00", "2026-12-21T18:00Z", "UTC"),
        ("gestern um 18:00 Uhr", "2026-12-21T18:00Z", "UTC"),
        ("3 days ago 10:42", "2026-12-19T10:42Z", "UTC"),
        ("Tue 11:00 UTC", "2026-12-15T11:00Z", "the last Tue"),
        ("12 Dec 03:00 UTC", "2026-12-12T03:00Z", "the last 12 Dec"),
        ("24.12. 18:00", "2025-12-24T18:00Z", "UTC, the last 24.12."),
        ("21.12.2026 10:42", "2026-12-21T10:42Z", "UTC"),
        ("Di 22. Dez 09:28:11 CET 2026", "2026-12-22T08:28:11Z", ""),
        ("Tue Dec 22 07:16:22 UTC 2026", "2026-12-22T07:16:22Z", ""),
    ],
)
def test_time_is_seen_from_now(text: str, expected: str, assumption: str) -> None:
    assert parse_moment(text, now=NOW) == AtTime(moment(expected), assumption)


@pytest.mark.parametrize(
    "text",
    [
        *("", "yesterday", "2h ago", "2 days before 2026-08-20", "04/05/2026", "2026-08-20 03:00 IST", "03:00"),
        *("2026-13-01", "1755658800", "2026-08-20T03:00:00+99:00", "0001-01-01T00:00+14:00"),
    ],
)
def test_what_is_no_time_by_itself_is_refused(text: str) -> None:
    """A wrong guess would recover the wrong state."""
    with pytest.raises(UsageError):
        parse_moment(text)


@pytest.mark.parametrize(
    "text",
    [
        *("25:00", "10M", "10", "ago", "9999999999999w", "10 fortnights", "10:42 CST", "10:42 America/Indiana"),
        *("", "at", "30 Feb 10:00", "13:00 pm", "1" * 5000 + "x"),
    ],
)
def test_what_is_no_time_from_now_is_refused(text: str) -> None:
    """A month is none either: elsewhere `6M` would be half a year."""
    with pytest.raises(UsageError):
        parse_moment(text, now=NOW)


@given(st.datetimes(min_value=datetime(2000, 1, 1), max_value=datetime(2100, 1, 1), timezones=st.just(UTC)))
def test_every_written_moment_is_read_back(value: datetime) -> None:
    assert parse_moment(value.isoformat()).moment == value


@given(st.text(max_size=50))
def test_any_text_is_a_selector_or_a_usage_error(text: str) -> None:
    for parse in (parse_selector, parse_moment):
        with contextlib.suppress(UsageError):
            parse(text)
