"""Parsing timestamps in log lines."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from etcd_dr.domain.health.log_times import last_log_time, lines_since, parse_log_time

NOW = datetime(2026, 8, 20, 12, tzinfo=UTC)
LOGGED_AT = datetime(2026, 8, 20, 11, 59, 58, 500_000, tzinfo=UTC)
MESSAGE_WITH_TIMES = "current time 2026-08-20T03:00:00Z is after 2026-08-19T00:00:00Z"


@pytest.mark.parametrize(
    "line",
    [
        f"2026-08-20T11:59:58.500000000Z stderr F {MESSAGE_WITH_TIMES}",
        "2026-08-20T13:59:58.5+0200 E0820 13:59:58.500000  99 kubelet.go:1] the journal's own time counts",
        f'{{"level":"warn","ts":"2026-08-20T11:59:58.500Z","error":"{MESSAGE_WITH_TIMES}"}}',
        '{"level":"warn","ts":"2026-08-20T13:59:58.500+0200","msg":"x"}',
        f'{{"ts":{LOGGED_AT.timestamp() * 1000:.4f},"caller":"kubelet/kubelet.go:2460","msg":"x"}}',
        f'E0820 11:59:58.500000    1842 kubelet_node_status.go:106] "Unable to register" err="{MESSAGE_WITH_TIMES}"',
        "2026/08/20 11:59:58.500000 [talos] service[etcd](Running): Health check successful",
        "[talos] 2026/08/20 11:59:58.500000 service[etcd](Running): Health check successful",
        'time="2026-08-20T11:59:58.5Z" level=info msg="x"',
    ],
)
def test_parses_the_timestamp_of_every_log_format(line: str) -> None:
    """Times inside the message are ignored."""
    assert parse_log_time(line, read_at=NOW) == LOGGED_AT


INVALID_TIMESTAMPS = ['{"level":"warn","ts":"2026-13-99T00:00:00Z"}', f'{{"ts":{10**13 - 1}99,"msg":"x"}}']


@pytest.mark.parametrize(
    "line",
    ["goroutine 1 [running]:", f"panic: {MESSAGE_WITH_TIMES}", "", "E1399 11:59:58.5 1 x.go:1] x", *INVALID_TIMESTAMPS],
)
def test_returns_none_without_a_valid_timestamp(line: str) -> None:
    assert parse_log_time(line, read_at=NOW) is None


@pytest.mark.parametrize(
    ("read_at", "stamp", "expected"),
    [
        ("2027-01-01T00:00:30Z", "1231 23:59:50.000000", "2026-12-31T23:59:50Z"),
        ("2026-12-31T23:59:59Z", "0101 00:00:00.200000", "2027-01-01T00:00:00.2Z"),  # Logged just after `read_at`.
        ("2026-12-30T00:00:00Z", "0103 00:00:00.000000", "2027-01-03T00:00:00Z"),  # The node's clock is days ahead.
        ("2026-12-22T00:12:00Z", "1222 00:11:40.123456", "2026-12-22T00:11:40.123456Z"),
        ("2026-03-01T00:00:00Z", "0820 12:00:00.000000", "2025-08-20T12:00:00Z"),
        ("2027-03-01T00:00:00Z", "0229 12:00:00.000000", "2024-02-29T12:00:00Z"),
        ("2028-03-01T00:00:00Z", "0229 12:00:00.000000", "2028-02-29T12:00:00Z"),
    ],
)
def test_infers_the_most_recent_plausible_year_for_klog(read_at: str, stamp: str, expected: str) -> None:
    line = f"E{stamp}    1842 kubelet.go:3336] x"

    assert parse_log_time(line, read_at=datetime.fromisoformat(read_at)) == datetime.fromisoformat(expected)


def test_etcd_3_4_timestamps_are_interpreted_as_late_as_possible() -> None:
    """The timestamp has no time zone. A new line from a node west of UTC must not appear to be hours old."""
    five_hours_behind = "2026-08-20 07:00:00.1 W | rafthttp: x"
    days_old = "2026-08-18 07:00:00.1 W | rafthttp: x"

    assert lines_since([days_old, five_hours_behind], NOW - timedelta(minutes=5), read_at=NOW) == [five_hours_behind]


def line(minutes_ago: float) -> str:
    return f"{(NOW - timedelta(minutes=minutes_ago)).isoformat()} x"


@pytest.mark.parametrize(
    ("log", "first_index"),
    [
        ([line(9), "rest of it", line(1), "rest of this"], 2),
        ([line(9), "rest of it"], 2),
        (["belongs to what follows", line(9), line(1)], 2),
        (["belongs to what follows", line(1)], 0),
        (["no line", "has a time"], 0),
        ([line(-60), line(9), line(1)], 2),  # The clock was an hour ahead and was corrected.
        ([line(9), line(-60)], 1),  # The measured clock offset may be wrong.
        ([], 0),
    ],
)
def test_line_without_a_timestamp_inherits_the_previous_timestamp(log: list[str], first_index: int) -> None:
    assert lines_since(log, NOW - timedelta(minutes=5), read_at=NOW) == log[first_index:]


def test_last_log_time_skips_lines_without_a_timestamp() -> None:
    assert last_log_time([line(9), line(3), "goroutine 1 [running]:"], read_at=NOW) == NOW - timedelta(minutes=3)
    assert last_log_time(["no time"], read_at=NOW) is None
