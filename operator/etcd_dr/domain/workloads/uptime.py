"""Finds the containers that have not stayed up long enough to count as available.

A container without a readiness probe is ready as soon as it runs, even if it exits a few seconds later.

The clocks of two machines are never compared. A kubelet writes both the start time of a container and the time of its
Node's heartbeats, so their difference is a lower bound of the uptime. It needs only one observation, so `recover status`
agrees with the wait after a recovery. If the heartbeats do not help, for example because the Node's clock was set back,
our monotonic clock measures how long the container has kept its start time and restart count.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from etcd_dr.domain.objects.body import ObjectBody, ObjectField
from etcd_dr.domain.objects.stored import NAME, STATUS, StoredObject
from etcd_dr.domain.workloads.pods import STATUS_LISTS

MIN_UPTIME_SECONDS = 30.0
"""The time in which a liveness probe with the default settings fails three times."""
MAX_UPTIME_WAIT_SECONDS = MIN_UPTIME_SECONDS + 15.0
"""A kubelet renews its Lease every 10 s, so a heartbeat normally confirms the uptime before this time is over."""
_RUNNING = (ObjectField(2, "state"), ObjectField(2, "running"))
_STARTED_AT = (*_RUNNING, ObjectField(1, "startedAt"))
_RESTART_COUNT = ObjectField(5, "restartCount")
_LAST_EXIT = (ObjectField(3, "lastState"), ObjectField(3, "terminated"))


class RecentStart(NamedTuple):
    is_restart: bool
    description: str


class _ContainerRun(NamedTuple):
    pod_uid: str
    container: str
    restart_count: int
    started_at: datetime


@dataclass(slots=True)
class ContainerUptimes:
    """Remembers when each recent run of a container was first seen, by our monotonic clock."""

    _first_seen_at: dict[_ContainerRun, float] = field(default_factory=dict)

    def find_recent_start(self, pod: StoredObject, *, node_time: datetime | None, now: float) -> RecentStart | None:
        """Return why the pod does not count yet, if a running container is not known to have the minimum uptime.

        `node_time` is the time of the kubelet's last report by its own clock. `now` is our monotonic time.
        """
        starts = []
        for status in (status for name in STATUS_LISTS for status in pod.body.parts(STATUS, name)):
            if (started_at := status.timestamp(*_STARTED_AT)) is None:
                continue
            if node_time is not None and (node_time - started_at).total_seconds() >= MIN_UPTIME_SECONDS:
                continue
            run = _ContainerRun(pod.uid, status.text(NAME), status.number(_RESTART_COUNT), started_at)
            if now - self._first_seen_at.setdefault(run, now) < MAX_UPTIME_WAIT_SECONDS:
                starts.append(RecentStart(run.restart_count > 0, _describe(pod, run, status)))
        return max(starts, default=None)


def _describe(pod: StoredObject, run: _ContainerRun, status: ObjectBody) -> str:
    if not run.restart_count:
        return f"pod {pod.name} has just started, and counts after {MIN_UPTIME_SECONDS:.0f} s"
    cause = f"restart {run.restart_count}"
    if status.has(*_LAST_EXIT):
        cause += f", after exit code {status.number(*_LAST_EXIT, ObjectField(1, 'exitCode'))}"
    return f"container {run.container} of pod {pod.name} has just restarted ({cause})"
