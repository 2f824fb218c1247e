"""Format timestamps for machine-readable output."""

from __future__ import annotations

from datetime import UTC, datetime


def format_rfc3339(timestamp: datetime) -> str:
    return timestamp.astimezone(UTC).isoformat(timespec="seconds").replace("+00:00", "Z")


def format_rfc3339_exact(timestamp: datetime) -> str:
    return timestamp.astimezone(UTC).isoformat().replace("+00:00", "Z")
