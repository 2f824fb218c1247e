"""Computes and formats the age of recorded timestamps, allowing for clock skew.

Use these functions instead of subtracting timestamps directly. A timestamp up to `MAX_CLOCK_SKEW` in the future is
treated as the current time. Anything later indicates a clock error, so the age and any derived values are treated as
unknown.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from etcd_dr.domain.text import format_age, format_duration, format_timestamp
from etcd_dr.hints import ShellCommand, hint

MAX_CLOCK_SKEW = timedelta(minutes=5)
"""The largest tolerated difference between two clocks. Kerberos uses the same limit."""
MAX_SYNCED_CLOCK_SKEW = timedelta(seconds=3)
"""The largest expected difference between NTP-synchronized clocks, including rounding to seconds.

A larger difference means that one of the clocks has jumped. This tolerance is used for schedules and for timestamps
that have a precision of one second.
"""
_MAX_PLAUSIBLE_CLOCK_ERROR = timedelta(days=2)
"""The largest clock error that could be caused by drift or by a wrong time zone.

A larger error suggests that the clock was never set.
"""
CHECK_CLOCKS_HINT = hint(
    "Check the clocks on this machine and on the machine that wrote the record, and correct any clock skew. Run "
    "this command on both machines:",
    ShellCommand("timedatectl"),
)


def is_in_future(recorded_at: datetime, *, now: datetime, skew: timedelta = MAX_CLOCK_SKEW) -> bool:
    return recorded_at - now > skew


def time_since(recorded_at: datetime, *, now: datetime) -> timedelta | None:
    return None if is_in_future(recorded_at, now=now) else max(now - recorded_at, timedelta(0))


def correct_for_clock_skew(recorded_at: datetime, *, stored_at: datetime, now: datetime) -> datetime:
    """Return the time at which a record was written, correcting for a writer whose clock was ahead.

    If `recorded_at` is in the future but the store's modification time `stored_at` is not, the result is `stored_at`.
    If both times are in the future, `recorded_at` is returned unchanged, because the local clock may be behind.
    """
    return stored_at if is_in_future(recorded_at, now=now) and not is_in_future(stored_at, now=now) else recorded_at


def diagnose_clock_skew(recorded_at: datetime, *, oldest_other: datetime | None, now: datetime) -> str:
    """Explain which clock is probably wrong when a snapshot has a future timestamp.

    `oldest_other` is the earliest timestamp among the remaining snapshots. If it is also in the future, the local clock
    is probably behind.
    """
    if oldest_other is None or is_in_future(oldest_other, now=now):
        return "this machine's clock is probably slow"
    if recorded_at - now > _MAX_PLAUSIBLE_CLOCK_ERROR:
        return "the clock was probably wrong on the machine that took the snapshot"
    return "either this machine's clock is slow, or the clock was fast on the machine that took the snapshot"


def format_time_ago(recorded_at: datetime, *, now: datetime) -> str:
    if is_in_future(recorded_at, now=now):
        return f"at {format_timestamp(recorded_at)} (in the future, which indicates clock skew)"
    return f"{format_age(min(recorded_at, now), now=now)} ago"


def format_table_age(recorded_at: datetime, *, now: datetime) -> str:
    return "unknown" if is_in_future(recorded_at, now=now) else format_age(min(recorded_at, now), now=now)


def describe_future_time(recorded_at: datetime, *, now: datetime) -> str:
    return (
        f"{format_timestamp(recorded_at)}, {format_duration(recorded_at - now)} ahead of this machine's clock "
        f"({format_timestamp(now)})"
    )
