"""Read the etcd StatefulSet concurrently with each health check round.

A round never depends on the Kubernetes API. If the API is slower than the members, the round waits briefly and then
uses the previous result, unless that result is stale.

Listing PersistentVolumes is a cluster-wide request, so it is repeated only every ten minutes or when the PVCs change.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Protocol

from etcd_dr.domain.members.observation import Answer
from etcd_dr.domain.nodes.statefulset import StatefulSetReport
from etcd_dr.errors import ApiUnreachable, EtcdDrError, Failure
from etcd_dr.ports.context import Clock
from etcd_dr.workflows.lanes import Lanes

_WAIT_SECONDS = 3.0
_STALE_SECONDS = 120.0
_VOLUMES_EVERY_SECONDS = 600.0


class ReadSet(Protocol):
    """A callable that reads the StatefulSet's state from the Kubernetes API. It raises EtcdDrError on failure."""

    def __call__(self, *, with_volumes: bool) -> StatefulSetReport: ...


class PodsObserver:
    """Reads the StatefulSet in a background thread, for one health check round at a time."""

    def __init__(self, read: ReadSet, clock: Clock, *, wait_seconds: float = _WAIT_SECONDS) -> None:
        self._read = read
        self._clock = clock
        self._lanes = Lanes(clock)
        self._wait_seconds = wait_seconds
        self._newest: tuple[float, Answer[StatefulSetReport]] | None = None
        self._whole: tuple[float, StatefulSetReport] | None = None

    def begin(self) -> Callable[[], Answer[StatefulSetReport]]:
        """Start reading the StatefulSet, and return a function that waits for the result."""
        lane = self._lanes.start("statefulset", self._ask)
        until = self._clock.monotonic() + self._wait_seconds

        def wait_for_result() -> Answer[StatefulSetReport]:
            self._lanes.wait([lane], until=until)
            if self._newest is not None and self._clock.monotonic() - self._newest[0] < _STALE_SECONDS:
                return self._newest[1]
            return Answer.failed(
                Failure(ApiUnreachable.code, f"the Kubernetes API did not respond within {self._wait_seconds:g} s")
            )

        return wait_for_result

    def _ask(self) -> None:
        try:
            result = Answer(self._report())
        except EtcdDrError as error:
            result = Answer.failed(Failure.of(error))
        self._newest = self._clock.monotonic(), result

    def _report(self) -> StatefulSetReport:
        if self._whole is not None and self._clock.monotonic() - self._whole[0] < _VOLUMES_EVERY_SECONDS:
            report = self._read(with_volumes=False)
            earlier = self._whole[1]
            if report.claims == earlier.claims:
                return replace(report, volumes=earlier.volumes)
        report = self._read(with_volumes=True)
        self._whole = self._clock.monotonic(), report
        return report
