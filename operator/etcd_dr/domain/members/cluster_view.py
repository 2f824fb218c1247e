"""Combines the responses of individual endpoints into one view of the cluster.

- `identity.py` decides which endpoints belong to one cluster. If several clusters respond, the view describes the first.
- If the member list and the Raft configuration disagree about a member's role, the Raft configuration takes precedence
  (see domain/health/membership.py).
- If several endpoints reach the same member, the first responding endpoint is used. A gRPC proxy is used only if the
  member was not reached directly.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from etcd_dr.domain.cluster import Alarm, Member, MemberList, MemberStatus, format_etcd_id
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.members.identity import RespondingCluster, identify_clusters
from etcd_dr.domain.members.observation import CertificateRole, EndpointObservation, Observation, ProbeResult
from etcd_dr.domain.members.urls import HostPort, is_loopback, same_host_port, url_host_port
from etcd_dr.domain.stored_membership import ActualRole, MisrecordedMember, RoleEvidence, RoleMismatch
from etcd_dr.errors import ConfigError, Failure, MemberNotAsked, TlsRefused

LOCAL_FAULT_CODES = (ConfigError.code, MemberNotAsked.code)

_Votes = Mapping[int, tuple[bool, RoleEvidence]]
"""Maps a member ID to whether the member votes and how that is known.

Members whose role is known only from the member list are omitted.
"""
# The reason that /health reports, without authentication, if there is no leader (server/etcdserver/api/etcdhttp).
NO_LEADER = "RAFT NO LEADER"
# Status reports alarms in protobuf text format, whose whitespace varies (maintenance.go, Status).
_ALARM_TEXT = re.compile(r"memberID:\s*(\d+)\s+alarm:\s*(\w+)")


def group_unreachable_endpoints(
    members: Sequence[Member], unreachable: Sequence[EndpointObservation], *, reachable_ids: Collection[int]
) -> dict[int, tuple[EndpointObservation, ...]]:
    """Group unreachable endpoints by the ID of the member that they belong to.

    Endpoints are matched against the members' advertised URLs. An endpoint that no member advertises is also matched if
    it is an alternative address of exactly one unreachable member. This avoids reporting the same outage twice.
    """
    by_member = {}
    for member in members:
        by_member[member.id] = [
            endpoint
            for endpoint in unreachable
            if any(same_host_port(endpoint.endpoint, url) for url in member.client_urls)
        ]

    matched_urls = [endpoint.endpoint for endpoints in by_member.values() for endpoint in endpoints]
    unmatched = [endpoint for endpoint in unreachable if endpoint.endpoint not in matched_urls]
    down = [member for member in members if member.id not in reachable_ids]
    advertised_hosts = {url_host_port(url)[0] for member in members for url in member.client_urls}
    for endpoint in unmatched:
        hosts = _hosts(endpoint)
        is_unique_host = not hosts & advertised_hosts and sum(bool(hosts & _hosts(other)) for other in unmatched) == 1
        candidates = [member for member in down if _is_alias(member, endpoint, by_member[member.id])]
        if not candidates and is_unique_host:
            # A member that has never started advertises only its peer URLs.
            unstarted = [member for member in down if not member.client_urls]
            candidates = [member for member in unstarted if hosts & {url_host_port(url)[0] for url in member.peer_urls}]
        if len(candidates) == 1:
            by_member[candidates[0].id].append(endpoint)

    return {
        member_id: tuple(endpoint for endpoint in unreachable if endpoint in endpoints)
        for member_id, endpoints in by_member.items()
    }


def _is_alias(member: Member, endpoint: EndpointObservation, failed: Sequence[EndpointObservation]) -> bool:
    """Return whether an endpoint resolves to a member's address or uses the member's name as its hostname.

    Talos and kubeadm name each member after its machine.
    """
    addresses = {url_host_port(url) for url in member.client_urls}
    host, port = url_host_port(endpoint.endpoint)
    matches_name = bool(member.name) and f"{host}.".startswith(f"{member.name.lower()}.")
    if matches_name and port in {member_port for _, member_port in addresses}:
        return True
    return bool(_addresses(endpoint) & addresses.union(*map(_addresses, failed)))


def _hosts(endpoint: EndpointObservation) -> set[str]:
    return {host for host, _ in _addresses(endpoint)}


def _addresses(endpoint: EndpointObservation) -> set[HostPort]:
    host, port = url_host_port(endpoint.endpoint)
    return {(address, port) for address in (host, *endpoint.addresses)}


@dataclass(frozen=True, slots=True)
class ListedMember:
    """A member list entry and its endpoints.

    `is_loopback_only` is true if the member advertises the same loopback address as its peers, as on k0s.
    """

    member: Member
    observation: EndpointObservation | None
    failed_endpoints: tuple[EndpointObservation, ...]
    is_loopback_only: bool = False

    @property
    def status(self) -> MemberStatus | None:
        return self.observation.latest_status if self.observation else None

    @property
    def label(self) -> str:
        return self.member.label

    @property
    def rejects_client(self) -> bool:
        return self.observation is None and any(rejects_client(endpoint) for endpoint in self.failed_endpoints)

    @property
    def has_started(self) -> bool:
        """Whether the member has ever started. A member publishes its name when it first joins."""
        return bool(self.member.name)


@dataclass(frozen=True, slots=True)
class ClusterView:
    """The identity, membership and reachability of a cluster, derived from one health check.

    - `clusters` has every cluster that responded. The other fields describe the first.
    - `is_certain` is false if no endpoint responded, or if another cluster may as well be the intended one.
    - `reachable` has one endpoint per responding member, in probe order.
    - `foreign` lists endpoints of other clusters.
    - `reported_members` is etcd's member list. `members` is the same list with corrected roles for the `disputed`
      members.
    """

    cluster_id: int | None
    is_certain: bool
    clusters: tuple[RespondingCluster, ...]
    members: MemberList | None
    members_from: str | None
    reachable: tuple[EndpointObservation, ...]
    foreign: tuple[EndpointObservation, ...]
    unreachable: tuple[EndpointObservation, ...]
    duplicates: tuple[tuple[EndpointObservation, EndpointObservation], ...]
    listed: tuple[ListedMember, ...]
    reported_members: MemberList | None = None
    disputed: tuple[RoleMismatch, ...] = ()

    @classmethod
    def of(
        cls,
        observation: Observation,
        *,
        expected_cluster_ids: Iterable[int] = (),
        misrecorded: Iterable[MisrecordedMember] = (),
        prefer: Callable[[Sequence[RespondingCluster]], RespondingCluster | None] | None = None,
    ) -> ClusterView:
        """Build a view of the cluster from the responses of its endpoints.

        `expected_cluster_ids` are the cluster IDs that are recorded in the snapshot store's ownership marker. If several
        clusters respond, `prefer` can select the one to describe.
        """
        votes = _collect_votes(observation, misrecorded)
        responded = [
            _with_corrected_role(endpoint, votes)
            for endpoint in observation.endpoints
            if endpoint.latest_status is not None
        ]
        expected_ids = frozenset(expected_cluster_ids)
        clusters = identify_clusters(observation.readings, observation.rechecks, expected_ids=expected_ids)
        if len(clusters) > 1 and prefer is not None and (preferred := prefer(clusters)) is not None:
            clusters = (preferred, *(other for other in clusters if other is not preferred))
        cluster = clusters[0] if clusters else None
        in_cluster = {e.endpoint: e for e in responded if cluster is not None and e.endpoint in cluster.endpoints}
        aliases = cluster.aliases if cluster else {}
        reachable = sorted((e for e in in_cluster.values() if e.endpoint not in aliases), key=lambda e: e.is_proxy)
        duplicates = [(in_cluster[first], in_cluster[alias]) for alias, first in aliases.items()]

        reported = cluster.newest.member_list if cluster else None
        members = None
        disputed: tuple[RoleMismatch, ...] = ()
        listed: tuple[Member, ...] = ()
        if reported:
            disputed = tuple(_find_disputed_votes(reported, votes))
            disputed_ids = {dispute.member.id for dispute in disputed}
            listed = tuple(
                replace(member, is_learner=not member.is_learner) if member.id in disputed_ids else member
                for member in reported.members
            )
            members = replace(reported, members=listed)

        unreachable = tuple(endpoint for endpoint in observation.endpoints if endpoint.latest_status is None)
        return cls(
            cluster_id=cluster.cluster_id if cluster else None,
            is_certain=_stands_out(clusters, expected_ids),
            clusters=clusters,
            members=members,
            members_from=cluster.newest.endpoint if cluster and reported else None,
            reachable=tuple(reachable),
            foreign=tuple(endpoint for endpoint in responded if endpoint.endpoint not in in_cluster),
            unreachable=unreachable,
            duplicates=tuple((first, alias) for first, alias in duplicates if not alias.is_proxy),
            listed=_build_listed_members(listed, reachable, unreachable),
            reported_members=reported,
            disputed=disputed,
        )

    @property
    def is_split(self) -> bool:
        return len(self.clusters) > 1

    def member_id(self, endpoint: EndpointObservation) -> int:
        return status_of(endpoint).member_id

    def label(self, member_id: int) -> str:
        member = self.members.by_id(member_id) if self.members else None
        return member.label if member else format_etcd_id(member_id)

    def label_of(self, endpoint: EndpointObservation) -> str:
        status = endpoint.latest_status
        return self.label(status.member_id) if status else endpoint.endpoint

    @property
    def statuses(self) -> tuple[tuple[EndpointObservation, MemberStatus], ...]:
        return tuple((endpoint, status_of(endpoint)) for endpoint in self.reachable)

    @property
    def lowest_version(self) -> EtcdVersion | None:
        versions = (EtcdVersion.parse(status.version) for _, status in self.statuses)
        return min(filter(None, versions), default=None)

    @property
    def unlisted_unreachable(self) -> tuple[EndpointObservation, ...]:
        matched_urls = {endpoint.endpoint for row in self.listed for endpoint in row.failed_endpoints}
        return tuple(endpoint for endpoint in self.unreachable if endpoint.endpoint not in matched_urls)


def _collect_votes(observation: Observation, misrecorded: Iterable[MisrecordedMember]) -> _Votes:
    votes = {
        entry.id: (entry.actual_role is ActualRole.VOTER, RoleEvidence.DATABASE)
        for entry in misrecorded
        if entry.actual_role is not ActualRole.REMOVED
    }
    for endpoint in observation.endpoints:
        status = endpoint.status.value
        metrics = endpoint.http.metrics.value
        # The metric can only identify learners, not voters. It is also 0 for a learner that joined or started from a
        # Raft snapshot, and a learner may be promoted between the status and metrics requests.
        if status is not None and not status.is_learner and metrics is not None and metrics.is_learner:
            votes[status.member_id] = (False, RoleEvidence.METRICS)
    return votes


def _with_corrected_role(endpoint: EndpointObservation, votes: _Votes) -> EndpointObservation:
    """Return the endpoint with its learner flag corrected to match Raft.

    The flag in a status response comes from the member list, which can be wrong.
    """
    status = endpoint.latest_status
    if status is None or status.member_id not in votes:
        return endpoint
    is_voter, _ = votes[status.member_id]
    if status.is_learner is not is_voter:
        return endpoint

    def corrected(result: ProbeResult[MemberStatus]) -> ProbeResult[MemberStatus]:
        return replace(result, value=replace(result.value, is_learner=not is_voter)) if result.value else result

    return replace(endpoint, status=corrected(endpoint.status), status_again=corrected(endpoint.status_again))


def _find_disputed_votes(reported: MemberList, votes: _Votes) -> Iterator[RoleMismatch]:
    for member in reported.members:
        is_voter, witness = votes.get(member.id, (None, None))
        if witness is not None and is_voter is member.is_learner:
            yield RoleMismatch(member, witness)


def is_leaderless(endpoint: EndpointObservation) -> bool:
    """Return whether /health or /metrics shows that the member has no leader.

    These endpoints are used because they need no authentication. A member that has no leader rejects all logins, even
    with valid credentials.
    """
    health = endpoint.http.health.value
    metrics = endpoint.http.metrics.value
    return bool(health and NO_LEADER in health.reason) or bool(metrics and metrics.has_leader is False)


def rejects_client(endpoint: EndpointObservation) -> bool:
    failure = endpoint.status.failure
    return failure is not None and failure.is_refusal and not is_leaderless(endpoint)


def status_of(endpoint: EndpointObservation) -> MemberStatus:
    status = endpoint.latest_status
    if status is None:
        raise ValueError(f"{endpoint.endpoint} did not respond")
    return status


def _stands_out(clusters: Sequence[RespondingCluster], expected_ids: Collection[int]) -> bool:
    """Return whether the first cluster has an ID of its own, and either the store or a majority points to that ID."""
    if not clusters:
        return False
    first, *others = clusters
    rivals = [other for other in others if other.cluster_id in expected_ids or first.cluster_id not in expected_ids]
    return all(rival.cluster_id != first.cluster_id and len(rival.readings) < len(first.readings) for rival in rivals)


def _build_listed_members(
    members: Sequence[Member], reachable: Sequence[EndpointObservation], unreachable: Sequence[EndpointObservation]
) -> tuple[ListedMember, ...]:
    by_id = {status_of(endpoint).member_id: endpoint for endpoint in reachable}
    failed = group_unreachable_endpoints(members, unreachable, reachable_ids=by_id)
    addresses = Counter(address for member in members for address in {url_host_port(url) for url in member.client_urls})

    def is_loopback_only(member: Member) -> bool:
        urls = member.client_urls
        return bool(urls) and all(is_loopback(url) and addresses[url_host_port(url)] > 1 for url in urls)

    def listed(member: Member) -> ListedMember:
        endpoint = by_id.get(member.id)
        failed_endpoints = failed[member.id]
        return ListedMember(
            member, endpoint, failed_endpoints, endpoint is None and not failed_endpoints and is_loopback_only(member)
        )

    return tuple(map(listed, members))


def active_alarms(view: ClusterView) -> dict[Alarm, tuple[str, ...]]:
    """Return each active alarm with the endpoints that reported it.

    Alarms are collected from both the alarm list and the members' status responses, because the alarm list is
    unavailable without quorum.
    """
    endpoints: dict[Alarm, list[str]] = {}
    for endpoint, status in view.statuses:
        from_status = [
            Alarm(int(match[1]), match[2]) for error in status.errors for match in _ALARM_TEXT.finditer(error)
        ]
        for alarm in dict.fromkeys([*(endpoint.alarms.value or ()), *from_status]):
            endpoints.setdefault(alarm, []).append(endpoint.endpoint)
    return {
        alarm: tuple(endpoints[alarm]) for alarm in sorted(endpoints, key=lambda alarm: (alarm.kind, alarm.member_id))
    }


def listed_alarms(view: ClusterView) -> tuple[Alarm, ...] | None:
    """Return the cluster's alarms, or None if no member returned the alarm list.

    Listing alarms fails if the cluster has no quorum or the client lacks permission.
    """
    is_available = any(endpoint.alarms.is_known for endpoint, _ in view.statuses)
    return tuple(active_alarms(view)) if is_available else None


def alarm_kinds(view: ClusterView) -> dict[int, tuple[str, ...]]:
    kinds: dict[int, tuple[str, ...]] = {}
    for alarm in active_alarms(view):
        kinds[alarm.member_id] = (*kinds.get(alarm.member_id, ()), alarm.kind)
    return kinds


def local_faults(observation: Observation) -> Mapping[str, Failure]:
    """Return the failures that were caused by a problem on the local machine, keyed by endpoint.

    These failures do not mean that the members are unhealthy.
    """
    client_certificates = [
        certificate
        for certificate in observation.local_certificates.value or ()
        if certificate.role is CertificateRole.CLIENT
    ]
    has_invalid_certificate = any(
        not certificate.not_before <= observation.taken_at <= certificate.not_after
        for certificate in client_certificates
    )

    faults = {}
    failures = {probe.endpoint: probe.status.failure for probe in observation.endpoints if probe.latest_status is None}
    for endpoint, failure in failures.items():
        if failure is None:
            continue
        if failure.code in LOCAL_FAULT_CODES or (failure.code == TlsRefused.code and has_invalid_certificate):
            faults[endpoint] = failure
    return faults
