"""An in-memory Kubernetes API for the operator's request resources.

    api = FakeRequestApi(clock)
    api.create(RequestSpec(RequestKind.SNAPSHOT, "prod", "now"))
    api.failure = ApiUnreachable("timed out")  # every call fails until this is reset to None
    api.expire_history()                       # a watch from an earlier version raises HistoryExpired

Watches, controllers and tests call it from different threads, so a lock protects listings and conditional writes.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import count
from threading import RLock
from typing import Literal

from etcd_dr.domain.operator.requests import RequestKind, RequestResource, RequestSpec, RequestStatus
from etcd_dr.errors import EtcdDrError, HistoryExpired, ResourceConflict, ResourceMissing
from etcd_dr.ports.context import Clock
from etcd_dr.ports.operator import RequestChange, RequestChanges, RequestList


@dataclass(frozen=True, slots=True)
class KubernetesEvent:
    """An event about a request."""

    request_name: str
    severity: str
    reason: str
    message: str


@dataclass
class FakeRequestApi:
    """Implements ports.operator.RequestApi. `statuses` has the last status written for each request name."""

    clock: Clock
    failure: EtcdDrError | None = None
    statuses: dict[str, RequestStatus] = field(default_factory=dict)
    kubernetes_events: list[KubernetesEvent] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._requests: dict[tuple[RequestKind, str], RequestResource] = {}
        self._history: list[tuple[RequestKind, RequestChange]] = []
        self._versions = count(1)
        self._uids = count(1)
        self._version = 0
        self._mutex = RLock()
        self.failed_calls = 0
        self._oldest_version = 0

    def create(self, order: RequestSpec) -> RequestResource:
        self._inject_failure()
        name = order.name or f"{order.cluster}-{next(self._uids)}"
        with self._mutex:
            if (order.kind, name) in self._requests:
                raise ResourceConflict("already exists", subject=name)
            request = self._new_request(order.kind, name, order.cluster)
            return self._store(
                replace(request, note=order.note, wants_pin=order.wants_pin, selector=order.selector, ttl=order.ttl)
            )

    def store_unvalidated(self, request: RequestResource) -> RequestResource:
        """Store a request without validation, even if the CRD schema would reject it."""
        return self._store(request)

    def current(self, request: RequestResource) -> RequestResource:
        """Return the stored version of a request, ignoring any injected failure."""
        return self._requests[request.kind, request.name]

    def expire_history(self) -> None:
        self._oldest_version = self._version

    def list(self, kind: RequestKind) -> RequestList:
        self._inject_failure()
        with self._mutex:
            return RequestList(
                tuple(request for (request_kind, _), request in self._requests.items() if request_kind is kind),
                str(self._version),
            )

    def get(self, request: RequestResource) -> RequestResource:
        self._inject_failure()
        return self._find(request)

    @contextmanager
    def watch(self, kind: RequestKind, *, since: str, seconds: int) -> Iterator[RequestChanges]:
        self._inject_failure()
        yield RequestChanges(self._changes(kind, int(since)), lambda: None)

    def update_status(self, request: RequestResource, status: RequestStatus) -> RequestResource:
        self._inject_failure()
        with self._mutex:
            self._raise_if_modified(request)
            self.statuses[request.name] = status
            return self._store(
                replace(
                    request,
                    phase=status.phase,
                    claimed_by=status.claimed_by,
                    started_at=status.started_at,
                    finished_at=status.finished_at,
                    result=status.result,
                    failure=status.failure,
                    recovery=status.recovery,
                )
            )

    def delete(self, request: RequestResource) -> None:
        self._inject_failure()
        with self._mutex:
            if self._find(request).uid != request.uid:
                raise ResourceConflict("the UID in the precondition does not match the object", subject=request.name)
            deleted = self._requests.pop((request.kind, request.name))
            self._record_change(deleted, is_deleted=True)

    def create_event(
        self, request: RequestResource, *, severity: Literal["Normal", "Warning"], reason: str, message: str
    ) -> None:
        self._inject_failure()
        self.kubernetes_events.append(KubernetesEvent(request.name, severity, reason, message))

    def put_record(self, cluster: str, snapshot_id: str, status: RequestStatus) -> None:
        self._inject_failure()
        name = f"{cluster}-{snapshot_id.lower()}"
        with self._mutex:
            before = self._requests.get((RequestKind.SNAPSHOT, name))
            record = before or replace(self._new_request(RequestKind.SNAPSHOT, name, cluster), is_record=True)
            after = replace(record, phase=status.phase, finished_at=status.finished_at, result=status.result)
            if before != after:
                self.statuses[name] = status
                self._store(after)

    def _new_request(self, kind: RequestKind, name: str, cluster: str) -> RequestResource:
        return RequestResource(
            kind, cluster, name, uid=f"uid-{next(self._uids)}", version="", created_at=self.clock.now()
        )

    def _store(self, request: RequestResource) -> RequestResource:
        with self._mutex:
            stored = self._record_change(request)
            self._requests[request.kind, request.name] = stored
            return stored

    def _record_change(self, request: RequestResource, *, is_deleted: bool = False) -> RequestResource:
        self._version = next(self._versions)
        versioned = replace(request, version=str(self._version))
        self._history.append((request.kind, RequestChange(versioned.version, versioned, is_deleted=is_deleted)))
        return versioned

    def _find(self, request: RequestResource) -> RequestResource:
        stored = self._requests.get((request.kind, request.name))
        if stored is None:
            raise ResourceMissing("not found", subject=request.name)
        return stored

    def _raise_if_modified(self, request: RequestResource) -> None:
        if self._find(request).version != request.version:
            raise ResourceConflict("the object has been modified", subject=request.name)

    def _changes(self, kind: RequestKind, since: int) -> Iterator[RequestChange]:
        if since < self._oldest_version:
            raise HistoryExpired("too old resource version", subject=kind.value)
        for request_kind, change in tuple(self._history):
            if request_kind is kind and int(change.version) > since:
                self._inject_failure()
                yield change

    def _inject_failure(self) -> None:
        failure = self.failure
        if failure is not None:
            self.failed_calls += 1
            raise failure
