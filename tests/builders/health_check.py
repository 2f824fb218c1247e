"""A builder for the input of one health check: the members' responses, earlier checks and the state of the store.

    health = HealthCheckBuilder()
    health.advance(minutes=59)
    health.set_metrics("m2", leader_changes=5)

    assert_finding(health.report().findings, "leader.changes", Severity.WARNING)

The builder only assembles values. To probe a fake cluster instead, use builders/health_monitor.py.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, TypedDict, Unpack

from builders.snapshot_facts import SnapshotFactsBuilder
from etcd_dr.domain.cluster import Alarm, Member, MemberList, MemberStatus
from etcd_dr.domain.health.report import HealthReport
from etcd_dr.domain.members.observation import (
    CertificateRole,
    ClockReading,
    EndpointObservation,
    Histogram,
    HttpChecks,
    HttpHealth,
    HttpProbe,
    Observation,
    ProbeResult,
)
from etcd_dr.errors import Failure
from fakes.clock import START_TIME
from fakes.health_report import health_report
from fakes.observations import (
    TIMED_OUT,
    certificate,
    earlier,
    endpoint_of,
    healthy,
    member_id,
    member_list,
    member_list_entry,
    with_responses,
    with_unreachable,
    without_endpoint,
    without_quorum,
)


class StatusFields(TypedDict, total=False):
    """The fields of `MemberStatus` that tests override."""

    cluster_id: int
    revision: int
    raft_term: int
    raft_index: int
    raft_applied_index: int
    leader_id: int
    version: str
    storage_version: str
    downgrade_to: str | None
    db_size_bytes: int
    db_in_use_bytes: int
    db_quota_bytes: int | None
    errors: tuple[str, ...]
    via_proxy: bool


class MetricsFields(TypedDict, total=False):
    """The fields of `MemberMetrics` that tests override."""

    process_started_at: float
    is_learner: bool
    leader_changes: float
    proposals_failed: float
    compact_revision: float
    wal_fsync: Histogram
    backend_commit: Histogram
    peer_round_trip: Mapping[int, Histogram]
    active_peers: Mapping[int, bool]


class EndpointFields(TypedDict, total=False):
    """The fields of `EndpointObservation` that tests override."""

    endpoint: str
    status: ProbeResult[MemberStatus]
    status_again: ProbeResult[MemberStatus]
    members: ProbeResult[MemberList]
    quorum_read: ProbeResult[int]
    alarms: ProbeResult[tuple[Alarm, ...]]
    http: HttpProbe
    other_members: tuple[int, ...]


class CertificateFields(TypedDict, total=False):
    """The fields of `Certificate` that tests override."""

    subject: str
    issuer: str
    serial: str
    key_id: str
    issuer_key_id: str


def failed_probe(error_code: str) -> ProbeResult[Any]:
    return ProbeResult.failed(Failure(error_code, "no response"))


def latencies(*, fast: int, slow: int, slow_seconds: float = 2.048) -> Histogram:
    """Return a histogram with `fast` samples of one millisecond and `slow` samples of `slow_seconds`."""
    total = fast + slow
    return Histogram(((0.001, fast), (slow_seconds / 2, fast), (slow_seconds, total), (float("inf"), total)))


class HealthCheckBuilder:
    """Starts with the healthy members m1 (the leader), m2 and so on, no earlier checks and no store.

    Every member runs etcd 3.5.30 and is at revision 1000, raft index 2000 and term 5. Its database uses 200 MiB of a
    2 GiB quota, and it has seen one leader change. The check runs at `START_TIME`.
    """

    def __init__(self, *, voters: int = 3, learners: int = 0) -> None:
        self.observation = healthy(voters, learners=learners)
        self.history: list[Observation] = []
        self.platform = ""
        self._store: SnapshotFactsBuilder | None = None

    def report(self) -> HealthReport:
        """Evaluate all health rules."""
        facts = self._store.build() if self._store else None
        return health_report(
            self.observation, cluster="prod", history=self.history, snapshots=facts, platform=self.platform
        )

    def add_store(self) -> SnapshotFactsBuilder:
        """Configure a healthy store, and return its builder."""
        self._store = SnapshotFactsBuilder()
        return self._store

    def advance(self, *, minutes: float) -> None:
        """Save the current state as a check that ran `minutes` ago, and age the earlier checks by the same time."""
        self.history = [earlier(observation, minutes=minutes) for observation in (*self.history, self.observation)]

    def reset_members(self, *, voters: int, learners: int = 0) -> None:
        """Replace all members with healthy members. Earlier checks are kept."""
        self.observation = healthy(voters, learners=learners)

    # Connectivity

    def make_unreachable(self, *names: str, error_code: str = "etcd.unreachable", hint: str = "") -> None:
        """Fail every request to these members. The others keep their leader unless you call `lose_quorum`."""
        self.observation = with_unreachable(self.observation, *names, failure=Failure(error_code, "no response", hint))

    def lose_quorum(self) -> None:
        """Make all reachable members report no leader, and time out the requests that need quorum."""
        self.observation = without_quorum(self.observation)

    def remove_endpoint(self, name: str) -> None:
        """Stop probing a member. It stays in the member list."""
        self.observation = without_endpoint(self.observation, name)

    def add_endpoint_alias(self, url: str, *, member: str, is_configured: bool = True) -> None:
        self._add_endpoint(replace(self.endpoint(member), endpoint=url, is_configured=is_configured))

    def add_unreachable_endpoint(self, url: str) -> None:
        self._add_endpoint(EndpointObservation(url, status=ProbeResult.failed(TIMED_OUT)))

    def endpoint(self, name: str) -> EndpointObservation:
        [match] = [observed for observed in self.observation.endpoints if observed.endpoint == endpoint_of(name)]
        return match

    def update_endpoint(self, *names: str, **fields: Unpack[EndpointFields]) -> None:
        endpoints = list(self.observation.endpoints)
        for name in names:
            current = self.endpoint(name)
            endpoints[endpoints.index(current)] = replace(current, **fields)
        self.observation = replace(self.observation, endpoints=tuple(endpoints))

    # gRPC responses

    def set_status(self, *names: str, **fields: Unpack[StatusFields]) -> None:
        for name in names:
            self.observation = with_responses(self.observation, name, status=fields)

    def set_leader(self, *names: str, leader: str | None) -> None:
        """Set the leader that these members report."""
        self.set_status(*names, leader_id=member_id(leader) if leader else 0)

    def set_database_size(self, name: str, *, file_mib: int, used_mib: int = 180, quota_mib: int | None = None) -> None:
        quota_bytes = None if quota_mib is None else quota_mib << 20
        self.set_status(name, db_size_bytes=file_mib << 20, db_in_use_bytes=used_mib << 20, db_quota_bytes=quota_bytes)

    def set_read_latency(self, *names: str, seconds: float) -> None:
        self.update_endpoint(*names, quorum_read=ProbeResult(1000, seconds=seconds))

    def raise_alarm(self, *names: str, kind: str) -> None:
        """Make m1 report an alarm for each of these members."""
        self.update_endpoint("m1", alarms=ProbeResult(tuple(Alarm(member_id(name), kind) for name in names)))

    def set_member_list(self, *names: str, voters: Sequence[str], extra: Member | None = None) -> None:
        """Set the member list that these members return."""
        members = [member_list_entry(voter) for voter in voters]
        if extra is not None:
            members.append(extra)
        self.update_endpoint(*names, members=ProbeResult(member_list(*members)))

    # HTTP responses

    def set_metrics(self, name: str, **fields: Unpack[MetricsFields]) -> None:
        self.observation = with_responses(self.observation, name, metrics=fields)

    def remove_metrics(self, *, error_code: str | None = None) -> None:
        """Mark the metrics of all members as not requested, or as failed if `error_code` is specified."""
        metrics = failed_probe(error_code) if error_code else ProbeResult()
        endpoints = tuple(
            replace(observed, http=replace(observed.http, metrics=metrics)) for observed in self.observation.endpoints
        )
        self.observation = replace(self.observation, endpoints=endpoints)

    def restart(self, *names: str, seconds_ago: float = -1) -> None:
        """Set the process start time. The default is just after the store's default snapshot."""
        for name in names:
            self.set_metrics(name, process_started_at=START_TIME.timestamp() - seconds_ago)

    def set_peer_latency(self, name: str, *, peers: Sequence[str], fast: int = 0, slow: int) -> None:
        """Report `fast` round trips of one millisecond and `slow` round trips of 0.8192 seconds to each peer."""
        histogram = latencies(fast=fast, slow=slow, slow_seconds=0.8192)
        self.set_metrics(name, peer_round_trip={member_id(peer): histogram for peer in peers})

    def disconnect(self, name: str, *, peer: str) -> None:
        metrics = self.endpoint(name).http.metrics.value
        assert metrics is not None
        self.set_metrics(name, active_peers={**metrics.active_peers, member_id(peer): False})

    def set_clock_offsets(self, seconds_by_member: Mapping[str, float]) -> None:
        """Set how far the members' clocks are ahead of the local clock, with an uncertainty of 0.5 seconds."""
        for name, seconds in seconds_by_member.items():
            self._update_http(name, clock=ProbeResult(ClockReading(seconds, 0.5)))

    def set_flag(self, name: str, flag: str) -> None:
        self._update_http(name, command_line=ProbeResult(("etcd", flag, f"--name={name}")))

    def set_v2_paths(self, name: str, *paths: str) -> None:
        self._update_http(name, v2_paths=ProbeResult(paths))

    def fail_readyz(self, name: str, *, check: str) -> None:
        self._update_http(name, ready=ProbeResult(HttpChecks(is_passed=False, failed=(check,))))

    def fail_health_endpoint(self, name: str, *, reason: str) -> None:
        self._update_http(name, health=ProbeResult(HttpHealth(is_healthy=False, reason=reason)))

    # Certificates

    def set_server_certificate(
        self, *names: str, days_left: float, lifetime_days: float = 365, **fields: Unpack[CertificateFields]
    ) -> None:
        """Make these members present the same server certificate."""
        server = certificate(CertificateRole.SERVER, endpoint_of(names[0]), days=days_left, lifetime_days=lifetime_days)
        for name in names:
            self._update_http(name, certificate=ProbeResult(replace(server, **fields)))

    def add_local_certificate(
        self, role: CertificateRole, *, days_left: float, **fields: Unpack[CertificateFields]
    ) -> None:
        """Add /ca.crt or /client.crt on the machine that runs the check."""
        lifetime_days = 3650 if role is CertificateRole.CA else 365
        added = certificate(role, f"/{role}.crt", days=days_left, lifetime_days=lifetime_days)
        certificates = (*(self.observation.local_certificates.value or ()), replace(added, **fields))
        self.observation = replace(self.observation, local_certificates=ProbeResult(certificates))

    def make_local_certificates_unreadable(self) -> None:
        failure = Failure("config", "/client.crt: no such file")
        self.observation = replace(self.observation, local_certificates=ProbeResult.failed(failure))

    def _add_endpoint(self, endpoint: EndpointObservation) -> None:
        self.observation = replace(self.observation, endpoints=(*self.observation.endpoints, endpoint))

    def _update_http(self, name: str, **results: ProbeResult[Any]) -> None:
        self.update_endpoint(name, http=replace(self.endpoint(name).http, **results))
