"""Query the identity and current revision of each etcd member.

Members are queried in parallel, each with its own timeout. Errors are recorded in the result instead of being raised.

A linearizable read is first sent to each voting member. This forces the member to catch up with the leader, and returns
the cluster's committed revision. Members without a configured endpoint are also queried, because they can be used to
verify a snapshot.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace

from etcd_dr.concurrency import run_all
from etcd_dr.domain.cluster import MemberList
from etcd_dr.domain.members.identity import MemberReading, RespondingCluster, identify_clusters
from etcd_dr.domain.snapshots.member_choice import ObservedMember
from etcd_dr.errors import AccessDenied, EtcdError, Failure, MemberTimeout, MemberUnreachable, TlsRefused
from etcd_dr.ports.etcd import EtcdConnector, EtcdMember
from etcd_dr.workflows.health.recheck_identity import recheck_identities

_PARALLEL_MEMBERS = 9
_CATCH_UP_TRIES = 3
_ELECTION_TRIES = 3  # More consecutive leader changes indicate an unstable cluster.


def read_with_quorum(member: EtcdMember, *, deadline: float) -> int:
    """Perform a linearizable read and return its revision, retrying if the leader changes.

    etcd fails all pending linearizable reads with "leader changed" when a new leader is elected (v3_server.go,
    requestCurrentIndex), so all members of a healthy cluster can fail at once. `deadline` is the timeout per attempt,
    in seconds. Raises the same errors as `EtcdMember.read`.
    """
    for _ in range(_ELECTION_TRIES - 1):
        try:
            return member.read(linearizable=True, deadline=deadline)
        except MemberTimeout as error:
            if error.context.get("reason") != "leader-changed":
                raise
    return member.read(linearizable=True, deadline=deadline)


@dataclass(frozen=True, slots=True)
class LiveCluster:
    """The observed members of a cluster and the open connections to them.

    `quorum_revision` is None if no member completed a linearizable read.

    If the endpoints belong to several clusters, `parts` has one entry for each. The combination then has no member list,
    quorum or `identity`, so a caller must select a part.
    """

    members: tuple[ObservedMember, ...]
    member_list: MemberList | None
    quorum_revision: int | None
    connections: dict[str, EtcdMember]
    identity: RespondingCluster | None = None
    parts: tuple[LiveCluster, ...] = ()

    @property
    def clusters(self) -> tuple[RespondingCluster, ...]:
        return tuple(part.identity for part in self.parts or (self,) if part.identity is not None)

    @property
    def configured_clusters(self) -> tuple[RespondingCluster, ...]:
        """The clusters that have a configured endpoint. The others were found only through a member list."""
        configured = {member.endpoint for member in self.members if member.is_configured}
        return tuple(cluster for cluster in self.clusters if not configured.isdisjoint(cluster.endpoints))

    @property
    def cluster_id(self) -> int | None:
        """The cluster's ID, or None unless exactly one cluster responded."""
        return self.identity.cluster_id if self.identity is not None else None

    def select(self, cluster: RespondingCluster) -> LiveCluster:
        return next((part for part in self.parts if part.identity is cluster), self)

    @property
    def voter_count(self) -> int:
        responding = sum(member.status is not None and not member.status.is_learner for member in self.members)
        return max(responding, len(self.member_list.voters) if self.member_list else 0)

    def close_connections(self) -> None:
        """Close all connections and cancel their calls, which unblocks any thread that is waiting for a member."""
        for connection in self.connections.values():
            connection.close()


@dataclass(frozen=True, slots=True)
class _MemberResponse:
    observed: ObservedMember
    member_list: MemberList | None = None
    quorum_revision: int | None = None


@contextmanager
def observe_members(
    connector: EtcdConnector, *, deadline: float, extra_endpoint: str | None = None
) -> Iterator[LiveCluster]:
    """Connect to every member and yield the cluster state. `deadline` is the per-request timeout in seconds."""
    with ExitStack() as stack:
        connections: dict[str, EtcdMember] = {}

        def query(endpoint: str) -> _MemberResponse:
            try:
                member = connections[endpoint] = stack.enter_context(closing(connector.connect(endpoint)))
                return _query_member(endpoint, member, deadline=deadline)
            except EtcdError as error:
                return _MemberResponse(ObservedMember(endpoint, failure=Failure.of(error)))

        def query_all(endpoints: Iterable[str], *, is_configured: bool) -> list[_MemberResponse]:
            responses = run_all(query, dict.fromkeys(endpoints), limit=_PARALLEL_MEMBERS)
            return [
                replace(response, observed=replace(response.observed, is_configured=is_configured))
                for response in responses
            ]

        extra_endpoints = [extra_endpoint] if extra_endpoint else []
        responses = query_all([*extra_endpoints, *connector.endpoints], is_configured=True)
        responses += query_all(_undiscovered_endpoints(responses), is_configured=False)
        readings = _readings(responses)
        clusters = identify_clusters(readings, recheck_identities(readings, connections, deadline=deadline))
        parts = tuple(_live_cluster(cluster, responses, connections, deadline=deadline) for cluster in clusters)
        members = tuple(response.observed for response in responses)
        yield parts[0] if len(parts) == 1 else LiveCluster(members, None, None, connections, parts=parts)


def _readings(responses: Iterable[_MemberResponse]) -> list[MemberReading]:
    return [
        MemberReading(response.observed.endpoint, status, response.member_list, response.quorum_revision is not None)
        for response in responses
        if (status := response.observed.status) is not None
    ]


def _live_cluster(
    cluster: RespondingCluster,
    responses: Sequence[_MemberResponse],
    connections: dict[str, EtcdMember],
    *,
    deadline: float,
) -> LiveCluster:
    """Combine the responses of one cluster with those of the endpoints that failed."""
    own = [r for r in responses if r.observed.status is None or r.observed.endpoint in cluster.endpoints]
    quorum_revision = min((r.quorum_revision for r in own if r.quorum_revision is not None), default=None)
    member_list = cluster.newest.member_list
    exclusions = {alias: f"same member as {first}" for alias, first in cluster.aliases.items()}
    if cluster.newest.is_current:
        exclusions |= dict.fromkeys(cluster.unlisted, "the member is not in the cluster's member list")
    members = []
    for response in own:
        observed = _refresh_if_lagging(response.observed, quorum_revision, connections, deadline=deadline)
        entry = member_list.by_id(observed.id) if member_list is not None and observed.id is not None else None
        members.append(replace(observed, member=entry, exclusion=exclusions.get(observed.endpoint, "")))
    return LiveCluster(tuple(members), member_list, quorum_revision, connections, identity=cluster)


def _query_member(endpoint: str, member: EtcdMember, *, deadline: float) -> _MemberResponse:
    """Query a member's revision, status and member list. Raises EtcdError on failure.

    A denied linearizable read proves quorum (see `domain/members/quorum.py`), but still raises AccessDenied. A user
    without read access also lacks the root role required for Snapshot and HashKV (etcd's api/v3rpc/maintenance.go,
    isPermitted).
    """
    read_revision = None
    try:
        read_revision = read_with_quorum(member, deadline=deadline)
    except (MemberUnreachable, TlsRefused, AccessDenied):
        raise
    except EtcdError:  # The member has no quorum, has no leader or is a learner. Its status has the details.
        pass
    status = member.status(deadline=deadline)
    revision = max(status.revision, read_revision or 0)
    observed = ObservedMember(endpoint, status, revision=revision, has_quorum_read=read_revision is not None)
    if status.via_proxy:
        return _MemberResponse(observed.as_proxy(), _list_through_proxy(member, deadline=deadline), read_revision)
    member_list = None if status.is_learner else member.member_list(linearizable=False, deadline=deadline)
    return _MemberResponse(observed, member_list, read_revision)


def _list_through_proxy(proxy: EtcdMember, *, deadline: float) -> MemberList | None:
    """Request the member list through a gRPC proxy, and return None if the request fails.

    The proxy forwards this request to the cluster only if its --advertise-client-url flag is empty.
    """
    try:
        return proxy.member_list(linearizable=False, deadline=deadline)
    except EtcdError:
        return None


def _refresh_if_lagging(
    observed: ObservedMember, quorum_revision: int | None, connections: Mapping[str, EtcdMember], *, deadline: float
) -> ObservedMember:
    """Query a member's status again if it is behind `quorum_revision`, and return the updated observation.

    The member may not have had time to catch up before the first query.
    """
    for _ in range(_CATCH_UP_TRIES):
        if observed.status is None or quorum_revision is None or observed.revision >= quorum_revision:
            break
        try:
            status = connections[observed.endpoint].status(deadline=deadline)
        except EtcdError as error:
            return ObservedMember(observed.endpoint, failure=Failure.of(error), is_configured=observed.is_configured)
        observed = replace(observed, status=status, revision=max(observed.revision, status.revision))
    return observed.as_proxy() if observed.is_proxy else observed


def _undiscovered_endpoints(responses: Sequence[_MemberResponse]) -> Iterator[str]:
    listed = dict.fromkeys(
        member for cluster in identify_clusters(_readings(responses)) for member in cluster.newest.members
    )
    responding_ids = {response.observed.id for response in responses}
    queried_endpoints = {response.observed.endpoint for response in responses}
    for member in listed:
        if member.id not in responding_ids and member.client_urls and member.client_urls[0] not in queried_endpoints:
            yield member.client_urls[0]
