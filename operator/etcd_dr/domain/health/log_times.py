"""Parsing of timestamps in the logs of etcd, Kubernetes and Talos."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta

_DATE = r"\d{4}-\d\d-\d\d"
_TIME = r"\d\d:\d\d:\d\d(?:\.\d+)?"
_MAX_WEST_OFFSET = timedelta(hours=12)  # The westernmost time zone is UTC-12.
_YEARS_TO_SEARCH = 9  # Leap days can be eight years apart, as in 2096 and 2104.
_MAX_CLOCK_SKEW = timedelta(days=30)
"""A timestamp without a year is assigned to the previous year if it is more than this far in the future."""


def _parse_utc(text: str) -> datetime:
    return datetime.fromisoformat(text).replace(tzinfo=UTC)


def _parse_klog_time(match: re.Match[str], read_at: datetime) -> datetime:
    """Parse a klog timestamp, which has no year or time zone. Assumes UTC and the most recent possible year."""
    month = int(match[1])
    day = int(match[2])
    clock = match[3]
    latest = (read_at + _MAX_CLOCK_SKEW).astimezone(UTC)
    for year in range(latest.year, latest.year - _YEARS_TO_SEARCH, -1):
        try:
            timestamp = _parse_utc(f"{year}-{month:02}-{day:02}T{clock}")
        except ValueError:  # February 29 does not exist in this year.
            continue
        if timestamp <= latest:
            return timestamp
    raise ValueError(match[0])


_FORMATS: tuple[tuple[re.Pattern[str], Callable[[re.Match[str], datetime], datetime]], ...] = (
    # The journal, container runtimes and zap's console encoder (Talos controllers). This prefix is exact, so it takes
    # precedence over the program's own timestamp.
    (re.compile(rf"^({_DATE}T{_TIME}(?:Z|[+-]\d\d:?\d\d))"), lambda match, _: datetime.fromisoformat(match[1])),
    # zap's JSON encoder (etcd 3.5 and later), and the JSON and logfmt output of other programs.
    (
        re.compile(rf'(?:"ts":|"time":|\btime=)"({_DATE}T{_TIME}(?:Z|[+-]\d\d:?\d\d))"'),
        lambda match, _: datetime.fromisoformat(match[1]),
    ),
    # component-base/logs/json, which the kubelet uses on Talos.
    (re.compile(r'"ts":(\d{12,13}(?:\.\d+)?)\b'), lambda match, _: datetime.fromtimestamp(float(match[1]) / 1000, UTC)),
    # The klog/v2 header. The kubelet always uses this format until it has loaded its configuration.
    (re.compile(rf"^[IWEF](\d\d)(\d\d) ({_TIME})\s"), _parse_klog_time),
    # Go's log package, with an optional program name prefix. machined on Talos uses this format in UTC.
    (
        re.compile(rf"^(?:\[\w+\] )?(\d{{4}}/\d\d/\d\d {_TIME}) "),
        lambda match, _: _parse_utc(match[1].replace("/", "-")),
    ),
    # etcd 3.4 (coreos/pkg/capnslog, PrettyFormatter). The time zone is unknown, so assume the latest possible time.
    (re.compile(rf"^({_DATE} {_TIME}) [A-Z] \| "), lambda match, _: _parse_utc(match[1]) + _MAX_WEST_OFFSET),
)


def parse_log_time(line: str, *, read_at: datetime) -> datetime | None:
    """Return a log line's timestamp, or None if it has no valid timestamp.

    If the timestamp has no year, the year is inferred from `read_at`, the time on the node when the log was read.
    """
    for pattern, parse in _FORMATS:
        if match := pattern.search(line):
            try:
                return parse(match, read_at)
            except (ValueError, OverflowError):  # The digits are not a valid date.
                return None
    return None


def lines_since(log: Sequence[str], cutoff: datetime, *, read_at: datetime) -> Sequence[str]:
    """Return the lines logged since `cutoff`.

    Lines without a timestamp, such as stack traces, belong to the preceding entry (or to the first entry, at the start
    of the log). Future timestamps count as recent, because the clock may have been set back. If no line has a
    timestamp, all lines are returned, to avoid missing a current problem.
    """
    times = [parse_log_time(line, read_at=read_at) for line in log]
    older = [index for index, time in enumerate(times) if time is not None and time < cutoff]
    if not older:
        return log
    start = older[-1] + 1
    while start < len(log) and times[start] is None:
        start += 1
    return log[start:]


def last_log_time(log: Sequence[str], *, read_at: datetime) -> datetime | None:
    return next((time for line in reversed(log) if (time := parse_log_time(line, read_at=read_at)) is not None), None)
