"""Liveness probes for etcd containers."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from etcd_dr.domain.pods.statefulset import StatefulSetReport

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


def member_liveness_seconds(report: StatefulSetReport, member_name: str) -> int | None:
    """Return how many seconds a member's database can be blocked before the kubelet restarts the member.

    If no pod matches the member's name, return the minimum across all pods. Probe settings are read from the running
    pods, because a change to the pod template may not have been rolled out yet.
    """
    if report.statefulset is None:
        return None
    pods = [report.pods[member_name]] if member_name in report.pods else report.pods.values()
    limits = (liveness_seconds(report.statefulset.container_in(pod)) for pod in pods)
    return min((seconds for seconds in limits if seconds is not None), default=None)
