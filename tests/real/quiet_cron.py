"""A daily schedule that never becomes due during a test."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta


def cron_of_half_a_day_ago() -> str:
    """Return a daily cron expression whose last slot was 12 hours ago.

    The operator takes a snapshot for the last slot when it starts. With a fixed hour, a test that runs across that hour
    would see a second snapshot.
    """
    return f"{datetime.now(UTC) - timedelta(hours=12):%-M %-H} * * *"
