"""In-memory Kubernetes Leases. Each simulated replica has its own connection, which can fail independently.

Example:

    leases = FakeLeaseApi().connection()
    leases.is_unreachable = True               # every call raises ApiUnreachable and has no effect
    leases.responses_to_drop = 1               # the next write is applied, but its response is lost
    leases.error = ApiDenied("forbidden")      # every call raises this error
    leases.on_call = lambda: clock.advance(4)  # every call takes 4 seconds
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from threading import Lock

from etcd_dr.domain.operator.leadership import LeaseRecord
from etcd_dr.errors import ApiDenied, ApiUnreachable, KubernetesError, ResourceConflict


class FakeLeaseApi:
    """Stores the leases. `writes` counts the successful writes."""

    def __init__(self) -> None:
        self.records: dict[str, LeaseRecord] = {}
        self.writes = 0
        self._mutex = Lock()

    def connection(self) -> FakeLeases:
        return FakeLeases(self)

    def put(self, record: LeaseRecord) -> LeaseRecord:
        with self._mutex:
            stored = self.records.get(record.cluster)
            if record.version != (stored.version if stored else ""):
                raise ResourceConflict(
                    "the object has been modified",
                    subject=record.cluster,
                    next_step="Get the latest version of the object and retry the change.",
                )
            self.writes += 1
            self.records[record.cluster] = updated = replace(record, version=str(self.writes))
            return updated


class FakeLeases:
    """Implements ports.operator.Leases for one process."""

    def __init__(self, api: FakeLeaseApi) -> None:
        self.is_unreachable = False
        self.responses_to_drop = 0
        self.error: KubernetesError | None = None
        self.denied_clusters: set[str] = set()
        self.on_call: Callable[[], object] | None = None
        self._api = api

    def list(self) -> tuple[LeaseRecord, ...]:
        self._inject_faults()
        return tuple(self._api.records.values())

    def put(self, record: LeaseRecord) -> LeaseRecord:
        self._inject_faults()
        if record.cluster in self.denied_clusters:
            raise ApiDenied("an admission policy denied the request", subject=record.cluster)
        stored = self._api.put(record)
        if self.responses_to_drop:
            self.responses_to_drop -= 1
            raise self._timeout_error()
        return stored

    def _inject_faults(self) -> None:
        if self.on_call is not None:
            self.on_call()
        if self.error is not None:
            raise self.error
        if self.is_unreachable:
            raise self._timeout_error()

    def _timeout_error(self) -> ApiUnreachable:
        return ApiUnreachable("the request timed out", subject="fake api", next_step="Wait.")
