"""The liveness probes of the members in a StatefulSet."""

from __future__ import annotations

from etcd_dr.domain.nodes.probes import liveness_seconds
from etcd_dr.domain.pods.statefulset import StatefulSetReport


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
