"""Helpers for reading and writing the fields of Kubernetes objects."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any


def without_empty(document: dict[str, Any]) -> dict[str, Any]:
    """Return a copy of `document` without the fields that are None or an empty string.

    API servers up to Kubernetes 1.20 treat these values as null.
    """
    return {key: value for key, value in document.items() if value is not None and value != ""}


def parse_time(text: object) -> datetime | None:
    try:
        return datetime.fromisoformat(text).astimezone(UTC) if isinstance(text, str) and text else None
    except ValueError:
        return None
