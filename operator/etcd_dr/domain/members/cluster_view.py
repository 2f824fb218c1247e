"""One cluster, worked out from what the endpoints said: who is who, which list counts, who does not belong.

- The cluster that counts is the expected one (the store's marker) if an endpoint answers for it, else the one most
  endpoints answer for; a tie goes to the one with a leader, then to the smaller id, and `is_certain` is false.
- Members of one id may still be two clusters: one that lost its data and began anew with its old flags has its old ids.
  It leads itself, knows none of the others, and has less than they have; it counts as foreign.
- The member list that counts is that of the member which applied most (then: of the newest term): lists change
  through the log, so who applied more knows the newer list.
- That list may be wrong about a vote (domain/health/membership.py). Raft's own word counts, and `disputed` names both;
  `shown` is the list as it came.
- An endpoint belongs to the member that advertises its host and port; of two that lead to one member, the first that
  answers speaks for it. One that nobody advertises and that is silent may still be another name, another address or the
  node of a member that does not answer. Where that can be one member only, it is that one's: a member that is down is
  one row, and one finding. Of members that answer nothing is guessed: a silent endpoint beside them is one too many,
  and is shown as such.
- A gRPC proxy represents the member that responded through it only if that member was not reached directly.
- Faults of this machine say nothing about the members: files that cannot be used, a Kubernetes API that does not lead
  to their pods, and a client certificate of ours that is not valid at this time, which every member refuses.
- The alarm list needs quorum; without it a member's status still names the alarms.
"""

from __future__ import annotations

import contextlib
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_address
from urllib.parse import urlsplit

from etcd_dr.domain.cluster import Alarm, EtcdVersion, Member, MemberList, MemberStatus, id_text
from etcd_dr.domain.members.observation import Answer, CertificateRole, EndpointObservation, Observation
from etcd_dr.domain.stored_membership import DisputedVote, Misrecorded, MisrecordedMember, VoteWitness
from etcd_dr.errors import ConfigError, Failure, MemberNotAsked, TlsRefused

_CLIENT_PORT = 2379
OUR_FAULTS = (ConfigError.code, MemberNotAsked.code)

Place = tuple[str, int | None]
_Votes = Mapping[int, tuple[bool, VoteWitness]]
"""Whether a member votes, and who says so; of those whom nothing but the member list tells of there is no entry."""
NO_LEADER = "RAFT NO LEADER"  # the reason of /health, which needs no login (server/etcdserver/api/etcdhttp)
# Status carries an alarm as the text of its message; protobuf varies the blank space (maintenance.go, Status).
_ALARM_TEXT = re.compile(r"memberID:\s*(\d+)\s+alarm:\s*(\w+)")


def same_place(left: str, right: str) -> bool:
    """Tell whether two URLs name the same host and port; the scheme does not matter."""
    return place_of(left) == place_of(right)


def place_of(url: str) -> Place:
    """Return the host and port of a URL; no port where it names none, or one that cannot be.

    A Talos node (`talos://HOST:50000`) stands for the member on it, whose clients' port is always etcd's own.
    """
    parts = urlsplit(url)
    host = (parts.hostname or "").removesuffix(".")
    if ":" in host:  # an IPv6 address can be written in many ways
        with contextlib.suppress(ValueError):
            host = str(ip_address(host))
    if parts.scheme == "talos":
        return host, _CLIENT_PORT
    try:
        return host, parts.port
    except ValueError:
        return host, None


def is_loopback(url: str) -> bool:
    """Tell whether a URL leads to another place on each machine."""
    host = place_of(url)[0]
    return host in ("localhost", "::1") or host.startswith("127.")


def tried_for(
    members: Sequence[Member], silent: Sequence[EndpointObservation], *, answering: Collection[int]
) -> dict[int, tuple[EndpointObservation, ...]]:
    """Return for the id of each member the silent endpoints that lead to it, in their order. `answering` are ids."""
    found = {m.id: [e for e in silent if any(same_place(e.endpoint, url) for url in m.client_urls)] for m in members}
    known = [endpoint.endpoint for endpoints in found.values() for endpoint in endpoints]
    strangers = [endpoint for endpoint in silent if endpoint.endpoint not in known]
    down = [member for member in members if member.id not in answering]
    taken = {place_of(url)[0] for member in members for url in member.client_urls}
    for endpoint in strangers:
        hosts = _hosts(endpoint)
        is_alone = not hosts & taken and sum(bool(hosts & _hosts(each)) for each in strangers) == 1
        meant = [member for member in down if _is_known_as(member, endpoint, found[member.id])]
        if not meant and is_alone:  # a member that never started advertises nothing but its peer URLs
            without = [member for member in down if not member.client_urls]
            meant = [member for member in without if hosts & {place_of(url)[0] for url in member.peer_urls}]
        if len(meant) == 1:
            found[meant[0].id].append(endpoint)
    return {member_id: tuple(e for e in silent if e in endpoints) for member_id, endpoints in found.items()}


def _is_known_as(member: Member, endpoint: EndpointObservation, tried: Sequence[EndpointObservation]) -> bool:
    """Whether the endpoint's name leads where the member is, or is its own: Talos and kubeadm name it
    after its machine."""
    places = {place_of(url) for url in member.client_urls}
    host, port = place_of(endpoint.endpoint)
    is_named = bool(member.name) and f"{host}.".startswith(f"{member.name.lower()}.")
    if is_named and port in {each for _, each in places}:
        return True
    return bool(_places(endpoint) & places.union(*map(_places, tried)))


def _hosts(endpoint: EndpointObservation) -> set[str]:
    return {host for host, _ in _places(endpoint)}


def _places(endpoint: EndpointObservation) -> set[Place]:
    host, port = place_of(endpoint.endpoint)
    return {(each, port) for each in (host, *endpoint.addresses)}


@dataclass(frozen=True, slots=True)
class ListedMember:
    """A member of the list that counts, with the endpoint that answers for it, and those that should and do not.

    `is_out_of_reach`: it advertises the same loopback address as others (k0s), and answers there on
    its own machine only.
    """

    member: Member
    seen: EndpointObservation | None
    tried: tuple[EndpointObservation, ...]
    is_out_of_reach: bool = False

    @property
    def status(self) -> MemberStatus | None:
        return self.seen.latest_status if self.seen else None

    @property
    def label(self) -> str:
        return self.member.label

    @property
    def refuses_us(self) -> bool:
        """Whether it runs, and may take part in everything: only we get nothing out of it."""
        return self.seen is None and any(refuses_us(endpoint) for endpoint in self.tried)

    @property
    def has_started(self) -> bool:
        """Whether the member ever joined: it publishes its name when it does."""
        return bool(self.member.name)


@dataclass(frozen=True, slots=True)
class ClusterView:
    """See the module docstring. `answering` has one endpoint per member of this cluster, in the observed order."""

    cluster_id: int | None
    is_certain: bool
    cluster_ids: tuple[int, ...]
    members: MemberList | None
    members_from: str | None
    answering: tuple[EndpointObservation, ...]
    foreign: tuple[EndpointObservation, ...]
    silent: tuple[EndpointObservation, ...]
    duplicates: tuple[tuple[EndpointObservation, EndpointObservation], ...]
    listed: tuple[ListedMember, ...]
    shown: MemberList | None = None
    disputed: tuple[DisputedVote, ...] = ()

    @classmethod
    def of(
        cls,
        observation: Observation,
        *,
        expected_cluster_ids: Iterable[int] = (),
        misrecorded: Iterable[MisrecordedMember] = (),
    ) -> ClusterView:
        """Work the view out; `expected_cluster_ids` are those that the store's marker knows, and `misrecorded` what
        databases tell of the members' votes."""
        votes = _votes(observation, misrecorded)
        answered = [_with_vote(e, votes) for e in observation.endpoints if e.latest_status is not None]
        cluster_id, is_certain = _choose_cluster(answered, frozenset(expected_cluster_ids))
        same_id = [e for e in answered if status_of(e).cluster_id == cluster_id]
        ours = [e for e in same_id if not _began_anew(e, same_id)]
        answering, duplicates = _one_per_member(ours)
        with_list = [e for e in answering if e.members.is_known]
        source = max(with_list, key=lambda e: (status_of(e).raft_applied_index, status_of(e).raft_term), default=None)
        shown = source.members.value if source else None
        disputed = tuple(_disputed(shown, votes)) if shown else ()
        wrong = {each.member.id for each in disputed}
        listed = (
            tuple(replace(m, is_learner=not m.is_learner) if m.id in wrong else m for m in shown.members)
            if shown
            else ()
        )
        members = replace(shown, members=listed) if shown else None
        silent = tuple(e for e in observation.endpoints if e.latest_status is None)
        return cls(
            cluster_id=cluster_id,
            is_certain=is_certain,
            cluster_ids=tuple(sorted({status_of(e).cluster_id for e in answered})),
            members=members,
            members_from=source.endpoint if source else None,
            answering=tuple(answering),
            foreign=tuple(e for e in answered if e not in ours),
            silent=silent,
            duplicates=tuple(duplicates),
            listed=_listed(listed, answering, silent),
            shown=shown,
            disputed=disputed,
        )

    def member_id(self, endpoint: EndpointObservation) -> int:
        """Return the id of the member behind an endpoint that answered."""
        return status_of(endpoint).member_id

    def label(self, member_id: int) -> str:
        """Return the member's name, or its id where the list has none."""
        member = self.members.by_id(member_id) if self.members else None
        return member.label if member else id_text(member_id)

    def label_of(self, endpoint: EndpointObservation) -> str:
        """Return the name of the member behind an endpoint; the endpoint itself where none answers."""
        status = endpoint.latest_status
        return self.label(status.member_id) if status else endpoint.endpoint

    @property
    def statuses(self) -> tuple[tuple[EndpointObservation, MemberStatus], ...]:
        """The answering endpoints with their status."""
        return tuple((e, status_of(e)) for e in self.answering)

    @property
    def lowest_version(self) -> EtcdVersion | None:
        """The oldest release that a member says it runs: what all of them can do. None where none says it."""
        versions = (EtcdVersion.parse(status.version) for _, status in self.statuses)
        return min(filter(None, versions), default=None)

    @property
    def unlisted_silent(self) -> tuple[EndpointObservation, ...]:
        """Silent endpoints that lead to no listed member."""
        known = {endpoint.endpoint for row in self.listed for endpoint in row.tried}
        return tuple(e for e in self.silent if e.endpoint not in known)


def _votes(observation: Observation, misrecorded: Iterable[MisrecordedMember]) -> _Votes:
    found = {
        each.id: (each.is_really is Misrecorded.VOTER, VoteWitness.DATABASE)
        for each in misrecorded
        if each.is_really is not Misrecorded.REMOVED
    }
    for endpoint in observation.endpoints:
        status = endpoint.status.value
        metrics = endpoint.http.metrics.value
        # A gauge of 0 proves nothing: it is that of a learner, too, which joined or started from a raft snapshot. And one that calls
        # itself a learner in its first answer may be promoted before its second one.
        if status is not None and not status.is_learner and metrics is not None and metrics.is_learner:
            found[status.member_id] = (False, VoteWitness.METRICS)
    return found


def _with_vote(endpoint: EndpointObservation, votes: _Votes) -> EndpointObservation:
    """Return the endpoint with what raft says of its vote: its status repeats the member list."""
    status = endpoint.latest_status
    is_voter, _ = votes.get(status.member_id, (None, None)) if status else (None, None)
    if status is None or is_voter is None or status.is_learner is not is_voter:
        return endpoint

    def corrected(answer: Answer[MemberStatus]) -> Answer[MemberStatus]:
        return replace(answer, value=replace(answer.value, is_learner=not is_voter)) if answer.value else answer

    return replace(endpoint, status=corrected(endpoint.status), status_again=corrected(endpoint.status_again))


def _disputed(shown: MemberList, votes: _Votes) -> Iterator[DisputedVote]:
    for member in shown.members:
        is_voter, witness = votes.get(member.id, (None, None))
        if witness is not None and is_voter is member.is_learner:
            yield DisputedVote(member, witness)


def waits_for_majority(endpoint: EndpointObservation) -> bool:
    """Whether it runs without a leader: then etcd refuses every login, the right one, too. Neither page needs one."""
    health = endpoint.http.health.value
    metrics = endpoint.http.metrics.value
    return bool(health and NO_LEADER in health.reason) or bool(metrics and metrics.has_leader is False)


def refuses_us(endpoint: EndpointObservation) -> bool:
    """Whether a member runs there and refuses us alone."""
    failure = endpoint.status.failure
    return failure is not None and failure.is_refusal and not waits_for_majority(endpoint)


def status_of(endpoint: EndpointObservation) -> MemberStatus:
    """Return what a member says of itself. Raises ValueError where it did not answer."""
    status = endpoint.latest_status
    if status is None:
        raise ValueError(f"{endpoint.endpoint} did not respond")
    return status


def _choose_cluster(answered: Sequence[EndpointObservation], expected: frozenset[int]) -> tuple[int | None, bool]:
    statuses = [status_of(endpoint) for endpoint in answered]
    counts = Counter(status.cluster_id for status in statuses)
    led = {s.cluster_id for s in statuses if s.leader_id}
    if not counts:
        return None, False
    candidates = [c for c in counts if c in expected] or list(counts)
    best = min(candidates, key=lambda c: (-counts[c], c not in led, c))
    rivals = [c for c in candidates if c != best and counts[c] == counts[best]]
    return best, not rivals


def _began_anew(endpoint: EndpointObservation, same_id: Sequence[EndpointObservation]) -> bool:
    """Whether it follows a leader that proves a quorum without members who know more: in one cluster that cannot be."""
    leader = next((e for e in same_id if status_of(e).member_id == status_of(endpoint).leader_id), None)
    if leader is None or not leader.quorum_read.is_known or leader.members.value is None:
        return False
    listed = {member.id for member in leader.members.value.members}
    others = [status_of(e) for e in same_id if status_of(e).member_id not in listed]
    at = status_of(leader)
    return any(
        other.leader_id != at.member_id
        and (other.raft_applied_index, other.revision) > (at.raft_applied_index, at.revision)
        for other in others
    )


def _one_per_member(
    ours: Sequence[EndpointObservation],
) -> tuple[list[EndpointObservation], list[tuple[EndpointObservation, EndpointObservation]]]:
    first: dict[int, EndpointObservation] = {}
    duplicates = []
    for endpoint in sorted(ours, key=lambda endpoint: endpoint.is_proxy):
        speaker = first.setdefault(status_of(endpoint).member_id, endpoint)
        if speaker is not endpoint and not endpoint.is_proxy:
            duplicates.append((speaker, endpoint))
    return list(first.values()), duplicates


def _listed(
    members: Sequence[Member], answering: Sequence[EndpointObservation], silent: Sequence[EndpointObservation]
) -> tuple[ListedMember, ...]:
    seen = {status_of(e).member_id: e for e in answering}
    tried = tried_for(members, silent, answering=seen)
    places = Counter(place for member in members for place in {place_of(url) for url in member.client_urls})

    def is_at_home(member: Member) -> bool:
        urls = member.client_urls
        return bool(urls) and all(is_loopback(url) and places[place_of(url)] > 1 for url in urls)

    def listed(member: Member) -> ListedMember:
        endpoint = seen.get(member.id)
        others = tried[member.id]
        return ListedMember(member, endpoint, others, endpoint is None and not others and is_at_home(member))

    return tuple(map(listed, members))


def raised_alarms(view: ClusterView) -> dict[Alarm, tuple[str, ...]]:
    """Return every alarm of the cluster with the endpoints that reported it, in a stable order."""
    endpoints: dict[Alarm, list[str]] = {}
    for endpoint, status in view.statuses:
        by_text = [Alarm(int(m[1]), m[2]) for error in status.errors for m in _ALARM_TEXT.finditer(error)]
        for alarm in dict.fromkeys([*(endpoint.alarms.value or ()), *by_text]):
            endpoints.setdefault(alarm, []).append(endpoint.endpoint)
    return {a: tuple(endpoints[a]) for a in sorted(endpoints, key=lambda a: (a.kind, a.member_id))}


def listed_alarms(view: ClusterView) -> tuple[Alarm, ...] | None:
    """Return the alarms of the cluster; None where no member could list them, which takes quorum and the right to."""
    is_told = any(endpoint.alarms.is_known for endpoint, _ in view.statuses)
    return tuple(raised_alarms(view)) if is_told else None


def alarm_kinds(view: ClusterView) -> dict[int, tuple[str, ...]]:
    """Return the kinds of alarm raised for each member id."""
    kinds: dict[int, tuple[str, ...]] = {}
    for alarm in raised_alarms(view):
        kinds[alarm.member_id] = (*kinds.get(alarm.member_id, ()), alarm.kind)
    return kinds


def local_faults(observation: Observation) -> Mapping[str, Failure]:
    """Return the silent endpoints whose silence is our own doing, with the failure."""
    own = [c for c in observation.own_certificates.value or () if c.role is CertificateRole.CLIENT]
    is_refused_for_ours = any(not c.not_before <= observation.taken_at <= c.not_after for c in own)
    failures = {e.endpoint: e.status.failure for e in observation.endpoints if e.latest_status is None}
    return {
        endpoint: failure
        for endpoint, failure in failures.items()
        if failure is not None
        and (failure.code in OUR_FAULTS or (failure.code == TlsRefused.code and is_refused_for_ours))
    }
