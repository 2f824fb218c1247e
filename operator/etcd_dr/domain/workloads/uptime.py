"""Finds the containers that have not stayed up long enough to count as available.

A container without a readiness probe is ready as soon as it runs, even if it exits a few seconds later.

Its uptime is a lower bound, which never depends on the clocks of two machines. A kubelet writes both the start time of
a container and the time of its Node's reports, so their difference is the uptime at the last report. The rest is
measured with our monotonic clock. One observation is therefore enough for a container that has been running all along.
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
_RUNNING = (ObjectField(2, "state"), ObjectField(2, "running"))
_STARTED_AT = (*_RUNNING, ObjectField(1, "startedAt"))
_RESTART_COUNT = ObjectField(5, "restartCount")
_LAST_EXIT = (ObjectField(3, "lastState"), ObjectField(3, "terminated"))


class RecentStart(NamedTuple):
    is_restart: bool
    description: str


class _Run(NamedTuple):
    pod_uid: str
    container: str
    restart_count: int
    started_at: datetime


@dataclass(slots=True)
class ContainerUptimes:
    """Remembers, for each recent run of a container, the latest time on our monotonic clock at which it can have started."""

    _started_by: dict[_Run, float] = field(default_factory=dict)

    def find_recent_start(self, pod: StoredObject, *, node_time: datetime | None, now: float) -> RecentStart | None:
        """Return why the pod does not count yet, if it has a running container with less than the minimum uptime.

        `node_time` is the time of the kubelet's last report by its own clock. `now` is our monotonic time.
        """
        starts = []
        for status in (status for name in STATUS_LISTS for status in pod.body.parts(STATUS, name)):
            if (started_at := status.timestamp(*_STARTED_AT)) is None:
                continue
            run = _Run(pod.uid, status.text(NAME), status.number(_RESTART_COUNT), started_at)
            reported_seconds = (node_time - started_at).total_seconds() if node_time is not None else 0.0
            if reported_seconds >= MIN_UPTIME_SECONDS:
                continue
            started_by = min(self._started_by.get(run, now), now - reported_seconds)
            self._started_by[run] = started_by
            if now - started_by < MIN_UPTIME_SECONDS:
                starts.append(RecentStart(run.restart_count > 0, _describe(pod, run, status)))
        return max(starts, default=None)


def _describe(pod: StoredObject, run: _Run, status: ObjectBody) -> str:
    period = f"less than {MIN_UPTIME_SECONDS:.0f} s ago"
    if not run.restart_count:
        return f"pod {pod.name} started {period}"
    cause = f"restart {run.restart_count}"
    if status.has(*_LAST_EXIT):
        cause += f", after exit code {status.number(*_LAST_EXIT, ObjectField(1, 'exitCode'))}"
    return f"container {run.container} of pod {pod.name} restarted {period} ({cause})"
