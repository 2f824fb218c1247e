"""The NOSPACE alarm, which blocks writes until it is disarmed. Defragmentation frees space but does not disarm it."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass

from etcd_dr.domain.cluster import NEARLY_FULL_RATIO
from etcd_dr.domain.health.cluster_check import ClusterCheck
from etcd_dr.domain.health.report import quota_bytes
from etcd_dr.domain.members.cluster_view import active_alarms
from etcd_dr.hints import ShellCommand, hint

_RUNBOOK = "etcd-dr docs runbooks/space"


@dataclass(frozen=True, slots=True)
class SpaceAlarm:
    """An active NOSPACE alarm. `members` are the members that raised it."""

    kind: str
    members: tuple[str, ...]
    summary: str
    next_step: str


def find_space_alarm(cluster: ClusterCheck, *, due_ids: Container[int]) -> SpaceAlarm | None:
    """Return the active NOSPACE alarm with advice on clearing it, or None if there is no such alarm.

    The advice assumes that the members in `due_ids` will be defragmented first.
    """
    members = sorted(
        cluster.view.label(alarm.member_id) for alarm in active_alarms(cluster.view) if alarm.kind == "NOSPACE"
    )
    if not members:
        return None
    summary = "the NOSPACE alarm is active, and etcd rejects writes until it is disarmed"
    return SpaceAlarm("NOSPACE", tuple(members), summary, _next_step(cluster, due_ids))


def _next_step(cluster: ClusterCheck, due_ids: Container[int]) -> str:
    if any(alarm.kind != "NOSPACE" for alarm in active_alarms(cluster.view)):
        return hint(
            "Do not disarm the NOSPACE alarm yet. Another alarm is active, and disarming clears all alarms. Check "
            "the cluster:",
            ShellCommand("etcd-dr status health"),
        )
    statuses = cluster.view.statuses
    endpoint = next((endpoint for endpoint, status in statuses if not status.is_learner), statuses[0][0]).endpoint
    disarm = ShellCommand(cluster.commands.etcdctl(endpoint, "alarm", "disarm"))
    if full_members := ", ".join(_full_members(cluster, due_ids)):
        return hint(
            f"The database on {full_members} is still at its quota, so etcd would raise the alarm again. To free "
            f"space, compact the history or delete keys (see `{_RUNBOOK}`). Then defragment again and disarm the "
            "alarm:",
            disarm,
        )
    if any(status.member_id in due_ids for _, status in statuses):
        return hint("After all members are defragmented, disarm the alarm:", disarm)
    return hint("Disarm the alarm:", disarm, f"If the alarm returns, free more space. See `{_RUNBOOK}`.")


def _full_members(cluster: ClusterCheck, due_ids: Container[int]) -> list[str]:
    members = []
    for endpoint, status in cluster.view.statuses:
        quota = quota_bytes(endpoint) or cluster.thresholds.assumed_quota_bytes
        size_bytes = status.db_size_bytes
        if status.member_id in due_ids and status.db_in_use_bytes is not None:
            size_bytes = status.db_in_use_bytes
        if quota and size_bytes >= NEARLY_FULL_RATIO * quota:
            members.append(cluster.view.label_of(endpoint))
    return sorted(members)
