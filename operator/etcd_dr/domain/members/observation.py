"""The immutable, raw results of a health check.

A check must continue when a member is down, so every probe returns a `ProbeResult` instead of raising. Rules must
handle successful, failed and skipped probes.

Times are timezone-aware UTC, and durations are in seconds. Counters and histograms are cumulative since the process
started.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any, Generic, TypeVar

from etcd_dr.domain.cluster import Alarm, MemberList, MemberStatus
from etcd_dr.domain.database import StoredVersions
from etcd_dr.domain.members.identity import MemberReading, Recheck
from etcd_dr.errors import Failure

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class ProbeResult(Generic[T]):
    """The outcome and duration of one probe. If both `value` and `failure` are None, the probe was skipped."""

    value: T | None = None
    failure: Failure | None = None
    seconds: float | None = None

    @classmethod
    def failed(cls, failure: Failure, *, seconds: float | None = None) -> ProbeResult[T]:
        return cls(failure=failure, seconds=seconds)

    @property
    def is_known(self) -> bool:
        return self.value is not None

    @property
    def was_attempted(self) -> bool:
        return self.value is not None or self.failure is not None

    @property
    def failure_code(self) -> str:
        return self.failure.code if self.failure else ""


NOT_PROBED: ProbeResult[Any] = ProbeResult()


@dataclass(frozen=True, slots=True)
class ClockReading:
    """The offset of a remote clock from the local clock. The offset is positive if the remote clock is ahead.

    `resolution_seconds` is the margin of error. A network delay shifts the offset by up to half the round trip.
    """

    offset_seconds: float
    resolution_seconds: float

    @classmethod
    def between(
        cls, remote_time: float, *, requested_at: float, responded_at: float, unit_seconds: float = 0.0
    ) -> ClockReading:
        """Estimate a remote clock's offset from its reported time and the local request and response times.

        All times are in Unix seconds. `unit_seconds` is the resolution of `remote_time`, such as 1 if it is truncated
        to whole seconds.
        """
        half_round_trip = (responded_at - requested_at) / 2
        half_unit = unit_seconds / 2
        return cls(remote_time + half_unit - (requested_at + half_round_trip), half_unit + half_round_trip)

    @property
    def min_skew_seconds(self) -> float:
        return max(0.0, abs(self.offset_seconds) - self.resolution_seconds)


def to_remote_time(reading: ClockReading | None, local_time: datetime) -> datetime:
    return local_time + timedelta(seconds=reading.offset_seconds) if reading is not None else local_time


def confirmed_skew_seconds(readings: Collection[ClockReading]) -> float:
    if not readings:
        return 0.0
    highest = max(reading.offset_seconds - reading.resolution_seconds for reading in readings)
    lowest = min(reading.offset_seconds + reading.resolution_seconds for reading in readings)
    return max(0.0, highest - lowest)


class CertificateRole(StrEnum):
    """The purpose of a certificate.

    Members present `server` and `peer` certificates on their client and peer URLs. The `client` and `ca` certificates
    come from etcd-dr's own TLS configuration.
    """

    SERVER = "server"
    PEER = "peer"
    CLIENT = "client"
    CA = "ca"


@dataclass(frozen=True, slots=True)
class Certificate:
    """A certificate read from the URL or file in `source`.

    `key_id` and `issuer_key_id` are the hexadecimal subject and authority key identifiers, or empty if absent.

    etcd reloads its certificates for each connection, and expiration affects only new connections. A cluster with an
    expired certificate can therefore look healthy until a peer reconnects or a member restarts.
    """

    role: CertificateRole
    subject: str
    issuer: str
    serial: str
    not_before: datetime
    not_after: datetime
    source: str
    key_id: str = ""
    issuer_key_id: str = ""

    @property
    def lifetime(self) -> timedelta:
        return self.not_after - self.not_before

    def remaining(self, at: datetime) -> timedelta:
        return self.not_after - at

    def is_signed_by(self, authority: Certificate) -> bool:
        """Return whether `authority` matches this certificate's issuer, without verifying the signature."""
        if self.issuer_key_id and authority.key_id:
            return self.issuer_key_id == authority.key_id
        return self.issuer == authority.subject


@dataclass(frozen=True, slots=True)
class Histogram:
    """A Prometheus histogram. Each bucket is (upper bound in seconds, cumulative count), in ascending order."""

    buckets: tuple[tuple[float, float], ...] = ()

    @property
    def count(self) -> float:
        return self.buckets[-1][1] if self.buckets else 0.0

    def since(self, earlier: Histogram) -> Histogram:
        """Return the observations added since `earlier`, or all observations if the process has restarted."""
        before = dict(earlier.buckets)
        deltas = tuple((bound, count - before.get(bound, 0.0)) for bound, count in self.buckets)
        return self if any(count < 0 for _, count in deltas) else Histogram(deltas)

    def quantile(self, fraction: float) -> float | None:
        """Estimate a quantile as the upper bound of the bucket that contains it.

        If that bound is infinite, the highest finite bound is returned. Returns None if the histogram is empty.
        """
        if self.count <= 0:
            return None
        rank = fraction * self.count
        finite = [bound for bound, _ in self.buckets if math.isfinite(bound)]
        upper_bound = next((bound for bound, count in self.buckets if count >= rank), math.inf)
        return upper_bound if math.isfinite(upper_bound) else max(finite, default=None)


@dataclass(frozen=True, slots=True)
class MemberMetrics:
    """The values scraped from one member's /metrics endpoint.

    A field is None or empty if the metric is not exported. `process_started_at` is in Unix seconds. Peers are keyed by
    member ID. `open_snapshot_streams` includes the streams of all clients.
    """

    member_id: int | None = None
    version: str | None = None
    process_started_at: float | None = None
    has_leader: bool | None = None
    is_learner: bool | None = None
    leader_changes: float | None = None
    proposals_failed: float | None = None
    proposals_pending: float | None = None
    learner_promote_failures: Mapping[str, float] = field(default_factory=dict)
    db_quota_bytes: float | None = None
    compact_revision: float | None = None
    open_snapshot_streams: int = 0
    wal_fsync: Histogram = Histogram()
    backend_commit: Histogram = Histogram()
    active_peers: Mapping[int, bool] = field(default_factory=dict)
    peer_disconnects: float | None = None
    peer_round_trip: Mapping[int, Histogram] = field(default_factory=dict)


def increase(now: float | None, earlier: float | None) -> float | None:
    """Return a counter's increase, or None if either value is unknown. A decrease is treated as a reset to zero."""
    if now is None or earlier is None:
        return None
    return now - earlier if now >= earlier else now


@dataclass(frozen=True, slots=True)
class HttpHealth:
    """The response from /health. `reason` is etcd's explanation, such as `RAFT NO LEADER`, and is often empty."""

    is_healthy: bool
    reason: str = ""


@dataclass(frozen=True, slots=True)
class HttpChecks:
    is_passed: bool
    failed: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class HttpProbe:
    """The results of HTTP requests to a member's client or metrics URL.

    `live` fails with `http.404` on etcd versions without /livez. `command_line` is not available from a metrics URL.
    `versions` comes from /version and contains the cluster version and, since 3.6, the storage version. `v2_paths` has
    the top-level paths of the keys in the v2 API, and fails with `http.404` if the URL does not serve that API.
    """

    certificate: ProbeResult[Certificate] = NOT_PROBED
    clock: ProbeResult[ClockReading] = NOT_PROBED
    metrics: ProbeResult[MemberMetrics] = NOT_PROBED
    live: ProbeResult[HttpChecks] = NOT_PROBED
    health: ProbeResult[HttpHealth] = NOT_PROBED
    ready: ProbeResult[HttpChecks] = NOT_PROBED
    command_line: ProbeResult[tuple[str, ...]] = NOT_PROBED
    versions: ProbeResult[StoredVersions] = NOT_PROBED
    v2_paths: ProbeResult[tuple[str, ...]] = NOT_PROBED


@dataclass(frozen=True, slots=True)
class EndpointObservation:
    """The probe results for one client URL.

    - `is_configured` is false if the URL was discovered from a member list.
    - `status_again` is a second status response, requested after the test reads. etcd does not read the revision and
      the applied index atomically, so the pair is reliable only if both responses match. Otherwise, the responses give
      only lower and upper bounds.
    - `other_members` contains the IDs of other members that responded at the same URL.
    - `addresses` contains the host's IP addresses. They are resolved only if the endpoint did not respond.
    """

    endpoint: str
    is_configured: bool = True
    status: ProbeResult[MemberStatus] = NOT_PROBED
    status_again: ProbeResult[MemberStatus] = NOT_PROBED
    members: ProbeResult[MemberList] = NOT_PROBED
    quorum_read: ProbeResult[int] = NOT_PROBED
    alarms: ProbeResult[tuple[Alarm, ...]] = NOT_PROBED
    http: HttpProbe = HttpProbe()
    other_members: tuple[int, ...] = ()
    addresses: tuple[str, ...] = ()

    def without_other_members(self) -> EndpointObservation:
        """Return a copy with responses from only one member, identified by the first status response.

        A load-balanced URL can reach a different member on each connection. The TLS certificate is always kept, because
        it applies to the URL rather than to a particular member.
        """
        first = self.status.value
        second = self.status_again.value
        metrics = self.http.metrics.value
        if first is None or not first.member_id:
            return self
        if first.via_proxy:
            # Each gRPC response may come from a different member, and the proxy serves HTTP requests itself.
            return replace(self, status_again=NOT_PROBED, http=HttpProbe(self.http.certificate))
        result = self
        other_ids = dict.fromkeys(self.other_members)
        if second is not None and second.member_id != first.member_id:
            result = replace(result, status_again=NOT_PROBED)
            other_ids = other_ids | {second.member_id: None}
        if metrics is not None and metrics.member_id not in (None, first.member_id):
            result = replace(result, http=HttpProbe(self.http.certificate))
            other_ids = other_ids | {metrics.member_id: None}
        return replace(result, other_members=tuple(other_ids)) if other_ids else result

    @property
    def latest_status(self) -> MemberStatus | None:
        return self.status_again.value or self.status.value

    @property
    def is_proxy(self) -> bool:
        return self.status.value is not None and self.status.value.via_proxy

    @property
    def is_settled(self) -> bool:
        """Whether the applied index stayed the same during the check."""
        first = self.status.value
        second = self.status_again.value
        if first is None or second is None:
            return False
        return (first.revision, first.raft_applied_index) == (second.revision, second.raft_applied_index)

    def unexplained_revisions(self, other: EndpointObservation) -> int:
        """Return how many revisions this member is ahead of `other` after allowing for replication lag.

        Each revision requires its own Raft entry, so lag accounts for at most one revision per unapplied entry.

        Each member's status is read twice, which makes the result a lower bound even during concurrent writes. By the
        second read, all revisions from the first read are committed, and all entries it reported as applied are visible
        (server/etcdserver: applyEntryNormal, updateCommittedIndex).

        Returns 0 if either member has no leader, because a restarted member may not know the commit index yet.
        """
        first = self.status.value
        second = self.status_again.value
        other_first = other.status.value
        other_second = other.status_again.value
        if first is None or second is None or other_first is None or other_second is None:
            return 0
        if not (other_second.revision and first.leader_id and other_first.leader_id):
            return 0
        entries_ahead = max(0, second.raft_index - other_first.raft_applied_index)
        return max(0, first.revision - other_second.revision - entries_ahead)


@dataclass(frozen=True, slots=True)
class PeerCertificate:
    """The certificate presented at a peer URL.

    Peer ports are probed infrequently, so the result may come from an earlier health check.
    """

    member_id: int
    url: str
    certificate: ProbeResult[Certificate]
    observed_at: datetime


@dataclass(frozen=True, slots=True)
class Observation:
    """The results of one health check. Configured endpoints come first, followed by discovered endpoints."""

    taken_at: datetime
    endpoints: tuple[EndpointObservation, ...]
    seconds: float = 0.0
    peer_certificates: tuple[PeerCertificate, ...] = ()
    local_certificates: ProbeResult[tuple[Certificate, ...]] = NOT_PROBED
    rechecks: tuple[Recheck, ...] = ()

    @property
    def readings(self) -> tuple[MemberReading, ...]:
        return tuple(
            MemberReading(endpoint.endpoint, status, endpoint.members.value, endpoint.quorum_read.is_known)
            for endpoint in self.endpoints
            if (status := endpoint.latest_status) is not None
        )

    def for_history(self) -> Observation:
        return replace(self, peer_certificates=(), local_certificates=NOT_PROBED, rechecks=())


@dataclass(frozen=True, slots=True)
class NodeReadiness:
    """A Kubernetes node's Ready condition.

    `reason` is the kubelet's message, and `since` is the time at which the condition last changed.
    """

    name: str
    is_ready: bool
    reason: str = ""
    since: datetime | None = None


@dataclass(frozen=True, slots=True)
class SigningRequest:
    name: str
    signer: str
    requester: str
    since: datetime | None = None


@dataclass(frozen=True, slots=True)
class KubernetesStatus:
    nodes: tuple[NodeReadiness, ...] = ()
    requests: tuple[SigningRequest, ...] = ()
