"""Liveness probes for etcd containers."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

# etcd serves these endpoints without reading its database.
_STATIC_PATHS = ("/version", "/metrics")
_CAUTIOUS_BYTES_PER_SECOND = 25 << 20


def cautious_defragmentation_seconds(size_bytes: int) -> int:
    """Return a conservative estimate of the defragmentation time, assuming a busy network disk."""
    return math.ceil(size_bytes / _CAUTIOUS_BYTES_PER_SECOND)


def liveness_seconds(container: Mapping[str, Any]) -> int | None:
    """Return how long etcd's database can be blocked before the kubelet restarts the container.

    Returns None if there is no liveness probe, or if the probe succeeds while the database is blocked.
    """
    probe = container.get("livenessProbe")
    if not isinstance(probe, dict) or "tcpSocket" in probe:
        return None
    request = probe.get("httpGet")
    if isinstance(request, dict) and request.get("path") in _STATIC_PATHS:
        return None
    failures = probe.get("failureThreshold", 3)
    period_seconds = probe.get("periodSeconds", 10)
    return failures * period_seconds if isinstance(failures, int) and isinstance(period_seconds, int) else None
