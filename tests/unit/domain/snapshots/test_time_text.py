"""Tests that every character of a time counts. A skipped character would restore the wrong state."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from etcd_dr.domain.snapshots.selection import parse_time_selector
from etcd_dr.errors import UsageError

NOW = datetime(2026, 12, 22, 10, 0, tzinfo=UTC)


@pytest.mark.parametrize("now", [NOW, None])
@pytest.mark.parametrize(
    "text",
    [
        *("2026-08-20 10:30 UTC+2", "2026-08-20 03:30 GMT-5", "2026-08-20 14:00 UTC+5:30"),
        *("2026-08-20 10:30:00.000 +0200 CEST", "Thu Aug 20 2026 10:30:00 GMT+0200", "2026-08-20T10:30+02"),
        *("Thu, 20 Aug 2026 08:30:00 +0000", "Thu 2026-08-20 08:30:00 UTC", "20/Aug/2026:10:30:00 +0200"),
        *("2026/08/20 8:30", "08/20/2026 8:30 AM", "August 20, 2026, 08:30", "Donnerstag, 20. August 2026 8:30"),
        *("2026-08-20_08-30-00", "20260820-083000", "20260820083000", "2026-08-20 08:30:00,000", "@1787214600000"),
    ],
)
def test_parses_the_notations_of_common_programs(text: str, now: datetime | None) -> None:
    assert parse_time_selector(text, now=now).timestamp == datetime(2026, 8, 20, 8, 30, tzinfo=UTC)


@pytest.mark.parametrize("now", [NOW, None])
@pytest.mark.parametrize(
    "text",
    [
        *("1,5h", "1 5h", "month", "friend 10:00", "3 decades", "Mon 2026-08-20", "10:30.5"),
        *("2026-08-20 10.30", "2026-08-20T10:30,5", "2026-08-20110:30", "2026-08-20+02:00", "2026-08-20 10:30:61"),
        *("2026-08-20 10:30 5", "5 2026-08-20 10:30", "2026-08-20 10:30 - 11:30", "2026-08-20 15:30 AM"),
        *("2026-08-20 10:30 CET +5", "2026-08-20 10:30 +0200 CET", "2026-08-20T10:30+02:75"),
        *("2026-08-20T10:305+02:00", "2026-08-20T10:30:00x+02:00", "@1787000000 5", "@-1787000000"),
    ],
)
def test_rejects_a_time_with_characters_that_do_not_belong_to_it(text: str, now: datetime | None) -> None:
    with pytest.raises(UsageError):
        parse_time_selector(text, now=now)
