"""Format timestamps for machine-readable output."""

from __future__ import annotations

from datetime import UTC, datetime


def time_document(moment: datetime) -> str:
    """Return a time to the second."""
    return moment.astimezone(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")


def exact_time_document(moment: datetime) -> str:
    """Return a time with all the digits that it has."""
    return moment.astimezone(UTC).isoformat().replace("+00:00", "Z")
