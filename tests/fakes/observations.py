"""Observations of a fake cluster with the members m1 (the leader), m2 and so on at https://mN.example:2379.

Start with `healthy()`, and pass the result to the other functions. Each function returns a modified copy.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import fields, replace
from datetime import datetime, timedelta
from typing import Any

from etcd_dr.domain.cluster import Member, MemberList, MemberStatus
from etcd_dr.domain.members.observation import (
    Certificate,
    CertificateRole,
    ClockReading,
    EndpointObservation,
    Histogram,
    HttpChecks,
    HttpHealth,
    HttpProbe,
    MemberMetrics,
    Observation,
    ProbeResult,
)
from etcd_dr.errors import Failure
from fakes.clock import START_TIME

CLUSTER_ID = 0xCDF818194E3A8C32
REFUSED = Failure("etcd.unreachable", "connection refused")
TIMED_OUT = Failure("etcd.timeout", "no answer within 3 s")
GOOD_DISK = Histogram(((0.001, 900.0), (0.008, 999.0), (0.512, 1000.0), (1.024, 1000.0), (float("inf"), 1000.0)))


def member_id(name: str) -> int:
    """Return the ID of member `mN`, which is 0x10N."""
    return 0x100 + int(name.removeprefix("m"))


def endpoint_of(name: str) -> str:
    return f"https://{name}.example:2379"


def member_list_entry(name: str, *, is_learner: bool = False, has_started: bool = True) -> Member:
    """Return the member list entry for `mN`."""
    client_urls = (endpoint_of(name),) if has_started else ()
    return Member(
        member_id(name), name if has_started else "", (f"https://{name}.example:2380",), client_urls, is_learner
    )


def member_list(*members: Member) -> MemberList:
    return MemberList(CLUSTER_ID, members)


def certificate(role: CertificateRole, source: str, *, days: float = 365, lifetime_days: float = 365) -> Certificate:
    """Return a certificate that expires `days` after `START_TIME`."""
    expires_at = START_TIME + timedelta(days=days)
    return Certificate(
        role=role,
        subject="CN=etcd-ca" if role is CertificateRole.CA else f"CN={source}",
        issuer="CN=etcd-ca",
        serial=f"{role}-{source}",
        not_before=expires_at - timedelta(days=lifetime_days),
        not_after=expires_at,
        source=source,
    )


def healthy(voters: int = 3, *, learners: int = 0, at: datetime = START_TIME) -> Observation:
    """Return an observation of a healthy cluster. Learners are numbered after the voters."""
    names = [f"m{index + 1}" for index in range(voters + learners)]
    members = tuple(member_list_entry(name, is_learner=index >= voters) for index, name in enumerate(names))
    return Observation(
        taken_at=at, endpoints=tuple(_healthy_endpoint(member, members, names) for member in members), seconds=0.05
    )


def _healthy_endpoint(member: Member, members: tuple[Member, ...], names: list[str]) -> EndpointObservation:
    status = MemberStatus(
        cluster_id=CLUSTER_ID,
        member_id=member.id,
        revision=1000,
        raft_term=5,
        raft_index=2000,
        raft_applied_index=2000,
        leader_id=member_id("m1"),
        version="3.5.30",
        db_size_bytes=200 << 20,
        db_in_use_bytes=180 << 20,
        is_learner=member.is_learner,
    )
    unsupported = Failure("etcd", "etcdserver: rpc not supported for learner")
    rejected: ProbeResult[Any] = ProbeResult.failed(unsupported)
    endpoint = endpoint_of(member.name)
    return EndpointObservation(
        endpoint=endpoint,
        status=ProbeResult(status, seconds=0.002),
        status_again=ProbeResult(status, seconds=0.002),
        members=rejected if member.is_learner else ProbeResult(member_list(*members), seconds=0.002),
        quorum_read=rejected if member.is_learner else ProbeResult(1000, seconds=0.003),
        alarms=rejected if member.is_learner else ProbeResult((), seconds=0.003),
        http=HttpProbe(
            certificate=ProbeResult(certificate(CertificateRole.SERVER, endpoint)),
            clock=ProbeResult(ClockReading(0.1, 0.5)),
            metrics=ProbeResult(
                MemberMetrics(
                    version="3.5.30",
                    process_started_at=1.0,
                    has_leader=True,
                    leader_changes=1.0,
                    proposals_failed=0.0,
                    proposals_pending=0.0,
                    db_quota_bytes=float(2 << 30),
                    wal_fsync=GOOD_DISK,
                    backend_commit=GOOD_DISK,
                    active_peers={member_id(name): True for name in names if name != member.name},
                )
            ),
            live=ProbeResult(HttpChecks(is_passed=True)),
            health=ProbeResult(HttpHealth(is_healthy=True)),
            ready=ProbeResult(
                HttpChecks(is_passed=not member.is_learner, failed=("non_learner",) if member.is_learner else ())
            ),
            command_line=ProbeResult(("/usr/bin/etcd", f"--name={member.name}")),
        ),
    )


def _map_endpoint(
    observation: Observation, name: str, change: Callable[[EndpointObservation], EndpointObservation]
) -> Observation:
    url = endpoint_of(name)
    assert any(observed.endpoint == url for observed in observation.endpoints), f"nobody observes {name}"
    return replace(
        observation,
        endpoints=tuple(
            change(observed) if observed.endpoint == url else observed for observed in observation.endpoints
        ),
    )


def with_responses(
    observation: Observation,
    name: str,
    *,
    status: Mapping[str, Any] | None = None,
    metrics: Mapping[str, Any] | None = None,
    http: Mapping[str, Any] | None = None,
    **results: ProbeResult[Any],
) -> Observation:
    """Override one member's responses.

    `status`, `metrics` and `http` override individual fields, and `status` applies to both status responses. Other
    keyword arguments replace entire probe results.
    """

    def change(observed: EndpointObservation) -> EndpointObservation:
        assert observed.status.value is not None
        assert observed.http.metrics.value is not None
        new_status = replace(observed.status.value, **(status or {}))
        http_probe = replace(
            observed.http, metrics=ProbeResult(replace(observed.http.metrics.value, **(metrics or {}))), **(http or {})
        )
        first = replace(observed.status, value=new_status)
        again = replace(observed.status_again, value=new_status)
        return replace(observed, **({"status": first, "status_again": again, "http": http_probe} | results))

    return _map_endpoint(observation, name, change)


def with_all_responses(observation: Observation, **changes: Any) -> Observation:
    """Apply the same overrides to the responses of every reachable member."""
    for observed in observation.endpoints:
        if observed.status.is_known:
            observation = with_responses(
                observation, observed.endpoint.removeprefix("https://").partition(".")[0], **changes
            )
    return observation


def with_unreachable(observation: Observation, *names: str, failure: Failure = REFUSED) -> Observation:
    """Fail every request to these members. The others keep their leader unless you apply `without_quorum`."""
    for name in names:
        observation = _map_endpoint(observation, name, lambda observed: _unreachable_endpoint(observed, failure))
    return observation


def _unreachable_endpoint(observed: EndpointObservation, failure: Failure) -> EndpointObservation:
    failed: ProbeResult[Any] = ProbeResult.failed(failure)
    http_probe = HttpProbe(**{field.name: failed for field in fields(HttpProbe)})
    return EndpointObservation(
        observed.endpoint, observed.is_configured, status=failed, quorum_read=failed, http=http_probe
    )


def without_quorum(observation: Observation) -> Observation:
    """Make all reachable members report no leader, and time out the requests that need quorum."""
    timed_out: ProbeResult[Any] = ProbeResult.failed(TIMED_OUT)
    return with_all_responses(
        observation,
        status={"leader_id": 0, "errors": ("etcdserver: no leader",)},
        http={"health": ProbeResult(HttpHealth(is_healthy=False, reason="RAFT NO LEADER"))},
        quorum_read=timed_out,
        alarms=timed_out,
    )


def without_endpoint(observation: Observation, name: str) -> Observation:
    """Remove a member's endpoint from the configuration."""
    return replace(
        observation,
        endpoints=tuple(observed for observed in observation.endpoints if observed.endpoint != endpoint_of(name)),
    )


def with_member_list(observation: Observation, *members: Member) -> Observation:
    """Make every reachable voter return this member list."""
    return _map_endpoints(
        observation,
        lambda observed: (
            replace(observed, members=ProbeResult(member_list(*members))) if observed.members.is_known else observed
        ),
    )


def _map_endpoints(
    observation: Observation, change: Callable[[EndpointObservation], EndpointObservation]
) -> Observation:
    return replace(observation, endpoints=tuple(change(observed) for observed in observation.endpoints))


def earlier(observation: Observation, *, minutes: float) -> Observation:
    """Return the observation with an earlier timestamp."""
    return replace(observation, taken_at=observation.taken_at - timedelta(minutes=minutes))
