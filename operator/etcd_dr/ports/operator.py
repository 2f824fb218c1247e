"""What the operator needs beside etcd and the store: leadership, leases, requests, and receivers of notifications."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from enum import StrEnum
from typing import Literal, Protocol

from etcd_dr.domain.operator.leadership import LeaseRecord
from etcd_dr.domain.operator.notifications import Notification
from etcd_dr.domain.operator.requests import Request, RequestKind, RequestOrder, RequestStatus
from etcd_dr.ports.context import Cancellation


class LeadershipMode(StrEnum):
    """How replicas are kept apart: there is one only; by leases; by the store alone, because no lease can be had."""

    SOLE = "sole"
    LEASES = "leases"
    SURVIVAL = "survival"


@dataclass(frozen=True, slots=True)
class Term:
    """A time in which this process may write for a cluster.

    `fencing` grows with each term of the cluster's lease; None where no lease stands behind it. `holder` names this
    process among the replicas. `led_last`: this process was the last one that held the lease, as far as it knows.
    `survived_seconds`: for how long survival mode has lasted.
    """

    cluster: str
    cancellation: Cancellation
    overtaken: Cancellation
    mode: LeadershipMode = LeadershipMode.SOLE
    fencing: int | None = None
    holder: str = ""
    led_last: bool = True
    survived_seconds: float = 0.0


@dataclass(frozen=True, slots=True)
class LeadershipStatus:
    """Whether this process leads one cluster. `holder`: the replica that leads, as far as is known
    here; empty: none."""

    cluster: str
    leads: bool
    fencing: int | None = None
    holder: str = ""


class Leadership(Protocol):
    """Who may write for a cluster: of several operator processes that protect it, one at a time.

    - Reading, health and metrics need no term. What writes to the store or loads a member asks for one first.
    - A term can end under running work. `Term.cancellation` says so between chunks: the lease was lost, or could not be
      renewed in time, or the process stops. It ends no write that is already on its way. While work is under way a
      lease is not given away to another replica.
    - Work whose result the store arbitrates (a scheduled snapshot: workflows/snapshots/slots.py) listens to
      `Term.overtaken` instead: it goes on when the API merely went silent, which is when a snapshot matters most, and
      stops when another replica is seen to lead.
    - Safe from any thread; never blocks and never raises.
    """

    @property
    def mode(self) -> LeadershipMode: ...

    @property
    def silence(self) -> str:
        """Why no lease can be had just now, for a person; empty where that is not so."""

    @property
    def me(self) -> str:
        """The name of this replica in the leases. Empty if the process runs without leases."""

    def statuses(self) -> tuple[LeadershipStatus, ...]:
        """Return the status for each cluster, in the order of the configuration."""

    def work(self, cluster: str, *, is_urgent: bool = False) -> AbstractContextManager[Term | None]:
        """Yield the term in which to work, or None: another process leads, or none does just now.

        In survival mode only urgent work (a scheduled snapshot) is let through: the rest waits for the leases.
        """

    def give_way(self, cluster: str) -> None:
        """Let another replica lead, once no work is under way: this one fails at it. It leads on if none does."""


class Leases(Protocol):
    """Small records that several processes see, each replaced only over its last state.

    - A call ends within its time limit, whatever the server does, and is never repeated by the adapter: the caller
      counts from when it began the call.
    - A write whose answer was lost was carried out once or never, and only over the state that it named.
    - Raises ResourceConflict when another process was faster, ApiUnreachable, ApiDenied, or KubernetesError.
    """

    def list(self) -> tuple[LeaseRecord, ...]:
        """Return the leases of this group of replicas, in no order; as of now, never from a cache."""

    def put(self, record: LeaseRecord) -> LeaseRecord:
        """Create it (`version` empty) or replace the state of that version; return it with its new version."""


@dataclass(frozen=True, slots=True)
class RequestList:
    """All requests and records of one kind, and the version from which to watch for changes."""

    requests: tuple[Request, ...]
    version: str


@dataclass(frozen=True, slots=True)
class RequestChange:
    """One change. `request` None: only time passed, and `version` is where to continue."""

    version: str
    request: Request | None = None
    is_deleted: bool = False


@dataclass(frozen=True, slots=True)
class RequestChanges:
    """Changes in order; iterating ends when the time is over. `stop` may be called from any thread."""

    changes: Iterator[RequestChange]
    stop: Callable[[], None]


class RequestApi(Protocol):
    """The API in which users create requests, and answers and records are shown. It may be gone at any moment.

    - Nothing is kept only here: a lost record is made anew from the store, and a lost request can be made again.
    - `update_status` and `delete` mean the object that was seen: they raise ResourceConflict when it was written since,
      which keeps two processes from carrying out one request, and ResourceMissing when it is gone.
    - Every call ends within seconds, except the reading of `watch`, which ends after the time that was asked for.
    - All raise ApiUnreachable, ApiDenied, ResourceInvalid and KubernetesError. Safe from any thread.
    """

    def create(self, order: RequestOrder) -> Request:
        """Create a request, as a user does, and return it. Raises ResourceConflict when its name is taken."""

    def list(self, kind: RequestKind) -> RequestList:
        """Return all that is there now."""

    def get(self, request: Request) -> Request:
        """Return the object that has its kind and name now, which may be another by its uid."""

    def watch(self, kind: RequestKind, *, since: str, seconds: int) -> AbstractContextManager[RequestChanges]:
        """Watch for changes after `since`. Raises HistoryExpired, then or later, when that was too long ago."""

    def update_status(self, request: Request, status: RequestStatus) -> Request:
        """Replace the status if the request was not written since it was seen, and return it as it is now."""

    def delete(self, request: Request) -> None:
        """Delete this very object, and no other that has its name by now."""

    def create_event(
        self, request: Request, *, severity: Literal["Normal", "Warning"], reason: str, message: str
    ) -> None:
        """Create a Kubernetes event about the request."""

    def put_record(self, cluster: str, snapshot_id: str, status: RequestStatus) -> None:
        """Show a snapshot of the store: create or correct its record, of which there is one,
        whichever replica writes it.

        Saying the same twice changes nothing that is shown.
        """


class Notifier(Protocol):
    """Where notifications go: a chat, an on-call service, a webhook. Safe from any thread.

    - `deliver` returns when the receiver has taken the message, and tries transient failures again itself, bounded;
      what it raises is final for this message: NotificationFailed (no answer, or an overloaded receiver),
      NotificationRefused, ConfigError or FileUnreadable (its address, headers or authority cannot be read), Cancelled.
    - `check` raises ConfigError or FileUnreadable, so that a mistake is reported when a process starts.
    - Addresses and headers are secrets: they are in no error, log line or metric. `name` is what people read. Secrets
      in files are read again for each message.
    """

    @property
    def name(self) -> str:
        """The receiver's name in the configuration."""

    def check(self) -> None:
        """Read the files that the receiver is described by, and send nothing."""

    def deliver(self, notification: Notification) -> None:
        """Hand over one message."""
