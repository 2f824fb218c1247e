"""What one health round saw: frozen, whole, and without an opinion.

- A round must go on when a member is dead, so nothing in it is raised: every question becomes an `Answer`, and a rule
  that reads one says what it does with a value, with a failure, and where the question was not asked.
- An endpoint is one client URL. Which member it is, and which members there are, is worked out by `ClusterView`
  (domain/members/cluster_view.py); what it means is said by the rules (domain/health/findings).
- Times are aware UTC; durations are seconds.
- A question that stands still for seconds, on the way there or back, moves a clock that was read by half of that: a
  difference of clocks counts only as far as no such delay explains it.
- etcd reads its certificates anew for each connection, so an expired one breaks *new* connections first: a cluster
  looks healthy until a peer reconnects or a member restarts, and then cannot come back.
- Counters and histograms count from the start of the process. What happened lately is the difference to an earlier
  reading of the same process; after a restart the new numbers stand for themselves (`since`).
- What Kubernetes says of its nodes is here, too: who is not ready, and who waits for a certificate.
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
from etcd_dr.errors import Failure

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Answer(Generic[T]):
    """A value, or a failure, or neither: then the question was not asked. `seconds` is how long it took."""

    value: T | None = None
    failure: Failure | None = None
    seconds: float | None = None

    @classmethod
    def failed(cls, failure: Failure, *, seconds: float | None = None) -> Answer[T]:
        return cls(failure=failure, seconds=seconds)

    @property
    def is_known(self) -> bool:
        return self.value is not None

    @property
    def was_asked(self) -> bool:
        return self.value is not None or self.failure is not None

    @property
    def failure_code(self) -> str:
        """The failure's code, or an empty text."""
        return self.failure.code if self.failure else ""


NOT_ASKED: Answer[Any] = Answer()


@dataclass(frozen=True, slots=True)
class ClockReading:
    """How far another clock is ahead of ours (negative: behind), give or take `resolution_seconds`."""

    offset_seconds: float
    resolution_seconds: float

    @classmethod
    def between(cls, theirs: float, *, asked_at: float, answered_at: float, unit_seconds: float = 0.0) -> ClockReading:
        """Return the reading of a time that was read at some moment between two times of ours; all are Unix seconds.

        `unit_seconds` is what the other side cuts its time off to: 1 for `date +%s` and HTTP's Date header.
        """
        half_way = (answered_at - asked_at) / 2
        half_unit = unit_seconds / 2
        return cls(theirs + half_unit - (asked_at + half_way), half_unit + half_way)

    @property
    def certain_seconds(self) -> float:
        """The least distance between the two clocks that explains the reading."""
        return max(0.0, abs(self.offset_seconds) - self.resolution_seconds)


def by_clock(reading: ClockReading | None, moment: datetime) -> datetime:
    """Return what another clock said at a moment of ours; one that was not read is taken for right."""
    return moment + timedelta(seconds=reading.offset_seconds) if reading is not None else moment


def certainly_apart(readings: Collection[ClockReading]) -> float:
    """Return the least distance, in seconds, between the two clocks that are farthest apart; 0 where one may be all."""
    if not readings:
        return 0.0
    highest = max(reading.offset_seconds - reading.resolution_seconds for reading in readings)
    lowest = min(reading.offset_seconds + reading.resolution_seconds for reading in readings)
    return max(0.0, highest - lowest)


class CertificateRole(StrEnum):
    """`server`: shown on a client URL. `peer`: shown on a peer URL. `client`: ours. `ca`: from our CA bundle."""

    SERVER = "server"
    PEER = "peer"
    CLIENT = "client"
    CA = "ca"


@dataclass(frozen=True, slots=True)
class Certificate:
    """One certificate as it was seen. `source` is the URL that showed it or the file that holds it.

    `key_id` and `issuer_key_id` are the subject and authority key identifiers as hex, empty where it carries none.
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
        """Return how long it still holds; negative once it has expired."""
        return self.not_after - at

    def is_signed_by(self, authority: Certificate) -> bool:
        """Tell whether `authority` names itself as this one's issuer: by key identifiers, else by name."""
        if self.issuer_key_id and authority.key_id:
            return self.issuer_key_id == authority.key_id
        return self.issuer == authority.subject


@dataclass(frozen=True, slots=True)
class Histogram:
    """Cumulative buckets as Prometheus has them: (upper bound in seconds, observations up to it), ascending."""

    buckets: tuple[tuple[float, float], ...] = ()

    @property
    def count(self) -> float:
        return self.buckets[-1][1] if self.buckets else 0.0

    def since(self, earlier: Histogram) -> Histogram:
        """Return what was observed after `earlier`; all of it when the process was restarted in between."""
        before = dict(earlier.buckets)
        grown = tuple((bound, count - before.get(bound, 0.0)) for bound, count in self.buckets)
        return self if any(count < 0 for _, count in grown) else Histogram(grown)

    def quantile(self, share: float) -> float | None:
        """Return the upper bound of the bucket that holds this share of observations; None without any.

        The true value is at most this. Where it lies beyond the last finite bound, that bound is returned.
        """
        if self.count <= 0:
            return None
        wanted = share * self.count
        finite = [bound for bound, _ in self.buckets if math.isfinite(bound)]
        reached = next((bound for bound, count in self.buckets if count >= wanted), math.inf)
        return reached if math.isfinite(reached) else max(finite, default=None)


@dataclass(frozen=True, slots=True)
class MemberMetrics:
    """A reading of one member's /metrics; `None` and empty mean that this etcd does not export it.

    `process_started_at` is a UNIX time in seconds. Keys of `active_peers` and `peer_round_trip` are member ids; an
    active peer is one that this member has a stream to. `learner_promote_failures` is keyed by etcd's reason.
    `open_snapshot_streams` are those to any client.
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
    """Return how much a counter grew; a smaller number now means a restart, and counts from zero. None: unknown."""
    if now is None or earlier is None:
        return None
    return now - earlier if now >= earlier else now


@dataclass(frozen=True, slots=True)
class HttpHealth:
    """The body of /health. `reason` is etcd's word for what is wrong (`RAFT NO LEADER`), often empty."""

    is_healthy: bool
    reason: str = ""


@dataclass(frozen=True, slots=True)
class HttpChecks:
    """The verdict of /livez or /readyz, with the names of the checks that failed."""

    is_passed: bool
    failed: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class HttpProbe:
    """What a member says over HTTP on its client or metrics URL. An old etcd has no /livez: `http.404`.

    `command_line` is what its process was started with; a metrics URL does not tell it. `versions` are those of the
    cluster and, from 3.6 on, of its database, as /version has them.
    """

    certificate: Answer[Certificate] = NOT_ASKED
    clock: Answer[ClockReading] = NOT_ASKED
    metrics: Answer[MemberMetrics] = NOT_ASKED
    live: Answer[HttpChecks] = NOT_ASKED
    health: Answer[HttpHealth] = NOT_ASKED
    ready: Answer[HttpChecks] = NOT_ASKED
    command_line: Answer[tuple[str, ...]] = NOT_ASKED
    versions: Answer[StoredVersions] = NOT_ASKED


@dataclass(frozen=True, slots=True)
class EndpointObservation:
    """The answers behind one client URL. `is_configured` is false for a URL that only a member list gave us.

    `status_again` was asked after the reads: only when both agree do revision and applied index belong together,
    because etcd reads them one after the other. Where they do not, the two still bound each other. `other_members` are
    ids of those that answered at the same URL, too. `addresses` are those that its host's name leads to, looked up only
    where it did not answer.
    """

    endpoint: str
    is_configured: bool = True
    status: Answer[MemberStatus] = NOT_ASKED
    status_again: Answer[MemberStatus] = NOT_ASKED
    members: Answer[MemberList] = NOT_ASKED
    quorum_read: Answer[int] = NOT_ASKED
    alarms: Answer[tuple[Alarm, ...]] = NOT_ASKED
    http: HttpProbe = HttpProbe()
    other_members: tuple[int, ...] = ()
    addresses: tuple[str, ...] = ()

    def of_one_member(self) -> EndpointObservation:
        """Return this without what another member said: behind one URL there may be several, one for each connection.

        `other_members` has their ids. The certificate is that of the URL, whoever shows it.
        """
        first = self.status.value
        again = self.status_again.value
        metrics = self.http.metrics.value
        if first is None or not first.member_id:
            return self
        if first.via_proxy:  # each response may come from another member, and the HTTP pages from the proxy itself
            return replace(self, status_again=NOT_ASKED, http=HttpProbe(self.http.certificate))
        kept = self
        others = dict.fromkeys(self.other_members)
        if again is not None and again.member_id != first.member_id:
            kept = replace(kept, status_again=NOT_ASKED)
            others = others | {again.member_id: None}
        if metrics is not None and metrics.member_id not in (None, first.member_id):
            kept = replace(kept, http=HttpProbe(self.http.certificate))
            others = others | {metrics.member_id: None}
        return replace(kept, other_members=tuple(others)) if others else kept

    @property
    def latest_status(self) -> MemberStatus | None:
        return self.status_again.value or self.status.value

    @property
    def is_proxy(self) -> bool:
        """Whether the endpoint is etcd's gRPC proxy, which selects a member for each request."""
        return self.status.value is not None and self.status.value.via_proxy

    @property
    def is_settled(self) -> bool:
        """Whether nothing was applied between the two status calls."""
        first = self.status.value
        second = self.status_again.value
        if first is None or second is None:
            return False
        return (first.revision, first.raft_applied_index) == (second.revision, second.raft_applied_index)

    def revisions_of_its_own(self, other: EndpointObservation) -> int:
        """Return how many revisions, at least, this member has that no entry explains which `other` has not applied; 0:
        none is known, also while writes go on.

        Every revision takes an entry of the log of its own. What shows in the first status was committed by the second
        one, and what was applied at the first one shows in the second (server/etcdserver: applyEntryNormal,
        updateCommittedIndex). A member that was restarted and has no leader may not know yet how much is committed: it
        is not judged.
        """
        ours = self.status.value
        committed = self.status_again.value
        applied = other.status.value
        theirs = other.status_again.value
        if ours is None or committed is None or applied is None or theirs is None:
            return 0
        if not (theirs.revision and ours.leader_id and applied.leader_id):
            return 0
        entries_ahead = max(0, committed.raft_index - applied.raft_applied_index)
        return max(0, ours.revision - theirs.revision - entries_ahead)


@dataclass(frozen=True, slots=True)
class PeerCertificate:
    """What a peer URL showed. `seen_at` may be of an earlier round: peer ports are visited rarely."""

    member_id: int
    url: str
    certificate: Answer[Certificate]
    seen_at: datetime


@dataclass(frozen=True, slots=True)
class Observation:
    """One round over all endpoints, in the configured order, then those that member lists gave."""

    taken_at: datetime
    endpoints: tuple[EndpointObservation, ...]
    seconds: float = 0.0
    peer_certificates: tuple[PeerCertificate, ...] = ()
    own_certificates: Answer[tuple[Certificate, ...]] = NOT_ASKED

    def for_history(self) -> Observation:
        """Return the part that later rounds compare with: without certificates."""
        return replace(self, peer_certificates=(), own_certificates=NOT_ASKED)


@dataclass(frozen=True, slots=True)
class NodeReadiness:
    """One node. `reason` is the kubelet's own sentence, `since` when it last changed between ready and not."""

    name: str
    is_ready: bool
    reason: str = ""
    since: datetime | None = None


@dataclass(frozen=True, slots=True)
class SigningRequest:
    """A certificate signing request that nobody has approved or denied."""

    name: str
    signer: str
    requester: str
    since: datetime | None = None


@dataclass(frozen=True, slots=True)
class KubernetesStatus:
    """All nodes, and the requests that wait."""

    nodes: tuple[NodeReadiness, ...] = ()
    requests: tuple[SigningRequest, ...] = ()
