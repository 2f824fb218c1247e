"""Read the etcd StatefulSet in the background during each health check.

Health checks do not depend on the Kubernetes API. If the API is slower than etcd, the check waits briefly and then
falls back to the cached StatefulSet, unless the cache is stale.

Listing PersistentVolumes is a cluster-wide request, so it is done only every ten minutes or when the PVCs change.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import wait
from dataclasses import replace
from typing import Protocol

from etcd_dr.concurrency import UniqueTasks
from etcd_dr.domain.members.observation import ProbeResult
from etcd_dr.domain.pods.statefulset import StatefulSetReport
from etcd_dr.domain.text import format_timeout
from etcd_dr.errors import ApiUnreachable, EtcdDrError, Failure
from etcd_dr.ports.context import Clock

_WAIT_SECONDS = 3.0
_STALE_SECONDS = 120.0
_VOLUME_REFRESH_SECONDS = 600.0


class ReadStatefulSet(Protocol):
    """A callable that reads the StatefulSet's state from the Kubernetes API. It raises EtcdDrError on failure."""

    def __call__(self, *, with_volumes: bool) -> StatefulSetReport: ...


class PodsObserver:
    """Reads the StatefulSet in a background thread during each health check."""

    def __init__(self, read: ReadStatefulSet, clock: Clock, *, wait_seconds: float = _WAIT_SECONDS) -> None:
        self._read = read
        self._clock = clock
        self._tasks = UniqueTasks()
        self._wait_seconds = wait_seconds
        self._last_result: tuple[float, ProbeResult[StatefulSetReport]] | None = None
        self._last_full_report: tuple[float, StatefulSetReport] | None = None

    def start(self) -> Callable[[], ProbeResult[StatefulSetReport]]:
        """Start reading the StatefulSet, and return a function that waits for the result."""
        task = self._tasks.start("statefulset", self._refresh)
        until = self._clock.monotonic() + self._wait_seconds

        def wait_for_result() -> ProbeResult[StatefulSetReport]:
            if task is not None:  # Otherwise, the read of an earlier check is still running.
                wait([task], until - self._clock.monotonic())
            if self._last_result is not None and self._clock.monotonic() - self._last_result[0] < _STALE_SECONDS:
                return self._last_result[1]
            return ProbeResult.failed(
                Failure(
                    ApiUnreachable.code,
                    f"the Kubernetes API did not respond within {format_timeout(self._wait_seconds)}",
                )
            )

        return wait_for_result

    def _refresh(self) -> None:
        try:
            result = ProbeResult(self._read_report())
        except EtcdDrError as error:
            result = ProbeResult.failed(Failure.of(error))
        self._last_result = self._clock.monotonic(), result

    def _read_report(self) -> StatefulSetReport:
        if (
            self._last_full_report is not None
            and self._clock.monotonic() - self._last_full_report[0] < _VOLUME_REFRESH_SECONDS
        ):
            report = self._read(with_volumes=False)
            earlier = self._last_full_report[1]
            if report.claims == earlier.claims:
                return replace(report, volumes=earlier.volumes)
        report = self._read(with_volumes=True)
        self._last_full_report = self._clock.monotonic(), report
        return report
