"""Protocols for the operator's leader election, custom resources and notifications."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from enum import StrEnum
from typing import Literal, Protocol

from etcd_dr.domain.operator.leadership import LeaseRecord
from etcd_dr.domain.operator.notifications import Notification
from etcd_dr.domain.operator.requests import RequestKind, RequestResource, RequestSpec, RequestStatus
from etcd_dr.ports.context import Cancellation


class LeadershipMode(StrEnum):
    """How operator replicas coordinate their work.

    `SOLE` assumes a single replica, and `LEASES` uses Kubernetes Leases. In `SURVIVAL` mode, Leases are unavailable, so
    the replicas coordinate only through the store.
    """

    SOLE = "sole"
    LEASES = "leases"
    SURVIVAL = "survival"


@dataclass(frozen=True, slots=True)
class Term:
    """A leadership term, during which this process may write on behalf of a cluster.

    `fencing` is a fencing token that increases with each term, or None if there is no lease. `holder` identifies this
    replica, and `was_last_leader` is true if it is the last known lease holder. `survived_seconds` is the time spent in
    survival mode (running while Leases are unavailable).
    """

    cluster: str
    cancellation: Cancellation
    overtaken: Cancellation
    mode: LeadershipMode = LeadershipMode.SOLE
    fencing: int | None = None
    holder: str = ""
    was_last_leader: bool = True
    survived_seconds: float = 0.0


@dataclass(frozen=True, slots=True)
class LeadershipStatus:
    """Whether this process is the leader for a cluster.

    `holder` is the current leader's name, or an empty string if no leader is known.
    """

    cluster: str
    leads: bool
    fencing: int | None = None
    holder: str = ""


class Leadership(Protocol):
    """Decides which operator replica is the leader for each cluster.

    - A replica must hold a leadership term (`Term`) to write to the store or run expensive etcd operations. Reads,
      health checks and metrics do not require a term.
    - `Term.cancellation` fires if the lease is lost or expires, or if the process stops. In-flight writes are not
      aborted. A replica never voluntarily releases its lease while work is running.
    - Scheduled snapshots are coordinated through the store (`workflows/snapshots/slots.py`) and ignore
      `Term.cancellation`. They continue during a Kubernetes API outage, when they are needed most, but stop if another
      replica becomes the leader (`Term.overtaken`).
    - All methods are thread-safe. They never block or raise exceptions.
    """

    @property
    def mode(self) -> LeadershipMode: ...

    @property
    def unavailable_reason(self) -> str:
        """A human-readable reason why leases are unavailable, or an empty string if they are available."""

    @property
    def replica_name(self) -> str:
        """This replica's lease holder identity, or empty if leases are not used."""

    def statuses(self) -> tuple[LeadershipStatus, ...]:
        """Return the status of each cluster, in configuration order."""

    def work(self, cluster: str, *, is_urgent: bool = False) -> AbstractContextManager[Term | None]:
        """Yield the current leadership term, or None if this process is not the cluster's leader.

        While Leases are unavailable (survival mode), a term is granted only for urgent work, such as a scheduled
        snapshot.
        """

    def step_down(self, cluster: str) -> None:
        """Offer the cluster's lease to another replica after running jobs finish.

        Call this method if jobs keep failing on this replica. If no other replica takes over, this replica remains the
        leader.
        """


class Leases(Protocol):
    """Lease records that replicas share and update with compare-and-swap.

    - Calls always finish within their timeout and are never retried, because the caller measures the lease's validity
      from the start of the call.
    - If a response is lost, the write was applied at most once, and only to the expected version.
    - A concurrent update raises ResourceConflict. Other failures raise ApiUnreachable, ApiDenied or KubernetesError.
    """

    def list(self) -> tuple[LeaseRecord, ...]:
        """Return the current leases of this replica group in any order, bypassing all caches."""

    def put(self, record: LeaseRecord) -> LeaseRecord:
        """Update a lease, or create it if `version` is empty, and return it with its new version."""


@dataclass(frozen=True, slots=True)
class RequestList:
    """All custom resources of one kind, and the resource version from which to watch for changes."""

    requests: tuple[RequestResource, ...]
    version: str


@dataclass(frozen=True, slots=True)
class RequestChange:
    """A watch event. If `request` is None, the event is a bookmark that only advances `version`."""

    version: str
    request: RequestResource | None = None
    is_deleted: bool = False


@dataclass(frozen=True, slots=True)
class RequestChanges:
    """An ordered stream of watch events that ends when the watch times out. Any thread can call `stop`."""

    changes: Iterator[RequestChange]
    stop: Callable[[], None]


class RequestApi(Protocol):
    """Thread-safe access to the custom resources that represent user requests and stored snapshots.

    - No irreplaceable state is kept in these resources, because the Kubernetes API can become unavailable at any time.
      Snapshot resources are rebuilt from the store, and requests can be resubmitted.
    - `update_status` and `delete` raise ResourceConflict if the object changed after it was read. This prevents two
      replicas from running the same request. Both methods raise ResourceMissing if the object was deleted.
    - Calls finish within seconds, except that a watch lasts for the requested time.
    - Any call can raise ApiUnreachable, ApiDenied, ResourceInvalid or KubernetesError.
    """

    def create(self, order: RequestSpec) -> RequestResource:
        """Create a request and return it, or raise ResourceConflict if the name is taken."""

    def list(self, kind: RequestKind) -> RequestList: ...

    def get(self, request: RequestResource) -> RequestResource:
        """Fetch the current version of a request by its kind and name.

        If the request was deleted and recreated, the returned object has a different UID.
        """

    def watch(self, kind: RequestKind, *, since: str, seconds: int) -> AbstractContextManager[RequestChanges]:
        """Watch for changes after version `since`.

        If that version is too old, HistoryExpired is raised either immediately or during iteration.
        """

    def update_status(self, request: RequestResource, status: RequestStatus) -> RequestResource: ...

    def delete(self, request: RequestResource) -> None:
        """Delete the request, unless it has been replaced by a new object with the same name."""

    def create_event(
        self, request: RequestResource, *, severity: Literal["Normal", "Warning"], reason: str, message: str
    ) -> None: ...

    def put_record(self, cluster: str, snapshot_id: str, status: RequestStatus) -> None:
        """Create or update the resource that represents a stored snapshot.

        The operation is idempotent, and all replicas write to the same resource.
        """


class Notifier(Protocol):
    """A thread-safe client for a notification receiver, such as a chat service, an on-call service or a webhook.

    URLs and headers are secrets, so errors, logs and metrics identify the receiver only by `name`. Secret files are
    reloaded for each notification.
    """

    @property
    def name(self) -> str: ...

    def check(self) -> None:
        """Validate the receiver's files without sending anything. Raises ConfigError or FileUnreadable."""

    def deliver(self, notification: Notification) -> None:
        """Send a notification and wait until the receiver accepts it.

        Transient failures are retried a limited number of times, so the caller should not retry. Raises
        NotificationFailed if the receiver is unresponsive or overloaded, and NotificationRefused if it rejects the
        notification. Can also raise Cancelled or the errors of `check`.
        """


class HintPresenter(Hashable, Protocol):
    """Adapts the operator's hints to a reader who does not have the operator's configuration."""

    def complete(self, text: str, cluster: str) -> str:
        """Return the hint with commands that select the cluster and its store."""
        ...

    def instructions(self, cluster: str) -> str:
        """Return the sentences that explain where to run the completed commands."""
        ...

    def with_pod_check(self, is_pod_reachable: Callable[[str], bool]) -> HintPresenter:
        """Return a presenter that suggests `kubectl exec` only while `is_pod_reachable(cluster)` is true."""
        ...
