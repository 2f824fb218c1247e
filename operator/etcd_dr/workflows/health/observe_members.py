"""Ask etcd's members who they are and how far they have come.

- Members are asked in parallel, each with its own deadline; one that fails is a value, never an error.
- A voter is first asked for a linearizable read: that makes it catch up with the quorum, and any such answer is a
  revision that the quorum had when the question was asked.
- Members that the list names and no endpoint leads to are asked too: they can witness a proof.
- Connections stay open until the context is left, and are closed there.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace

from etcd_dr.domain.cluster import MemberList
from etcd_dr.domain.snapshots.member_choice import ObservedMember
from etcd_dr.errors import AccessDenied, EtcdError, Failure, MemberTimeout, MemberUnreachable, TlsRefused
from etcd_dr.ports.etcd import EtcdConnector, EtcdMember

_PARALLEL_MEMBERS = 9
_CATCH_UP_TRIES = 3
_ELECTION_TRIES = 3  # elections in a row are no election any more


def read_with_quorum(member: EtcdMember, *, deadline: float) -> int:
    """Return the revision of a linearizable read, asked anew where the leader changed meanwhile.

    etcd answers every such read with "leader changed" as soon as the new leader is there (v3_server.go,
    requestCurrentIndex), so all members fail at once in a cluster that is sound. `deadline` is seconds for each try.
    Raises as EtcdMember.read does.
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
    """The members as they were seen, and the open connections to them.

    `quorum_revision` is None where no member could answer for a quorum.
    """

    members: tuple[ObservedMember, ...]
    member_list: MemberList | None
    quorum_revision: int | None
    connections: dict[str, EtcdMember]

    @property
    def voter_count(self) -> int:
        """How many voters there are, as far as the members said."""
        answered = sum(m.status is not None and not m.status.is_learner for m in self.members)
        return max(answered, len(self.member_list.voters) if self.member_list else 0)

    @property
    def cluster_ids(self) -> frozenset[int]:
        """The cluster ids of all configured members that answered; more than one is trouble."""
        return frozenset(m.status.cluster_id for m in self.members if m.status and m.is_configured)

    def hang_up(self) -> None:
        """End every connection and every call on it: that wakes a thread which waits for a member."""
        for connection in self.connections.values():
            connection.close()


@dataclass(frozen=True, slots=True)
class _Answer:
    observed: ObservedMember
    member_list: MemberList | None = None
    quorum_revision: int | None = None


@contextmanager
def observe_members(
    connector: EtcdConnector, *, deadline: float, named_endpoint: str | None = None
) -> Iterator[LiveCluster]:
    """Open a connection to every member and yield what they said. `deadline` is seconds for each single question.

    Raises ConfigError when the certificate files cannot be used.
    """
    with ExitStack() as connected:
        connections: dict[str, EtcdMember] = {}

        def ask(endpoint: str) -> _Answer:
            try:
                member = connections[endpoint] = connected.enter_context(closing(connector.connect(endpoint)))
                return _ask(endpoint, member, deadline=deadline)
            except EtcdError as error:
                return _Answer(ObservedMember(endpoint, failure=Failure.of(error)))

        def ask_all(endpoints: Iterable[str], *, is_configured: bool) -> list[_Answer]:
            with ThreadPoolExecutor(_PARALLEL_MEMBERS, thread_name_prefix="observe") as pool:
                answers = list(pool.map(ask, dict.fromkeys(endpoints)))
            return [replace(a, observed=replace(a.observed, is_configured=is_configured)) for a in answers]

        answers = ask_all([*filter(None, (named_endpoint,)), *connector.endpoints], is_configured=True)
        listed = [a for a in answers if a.member_list is not None]
        # That of a member which sees a leader is the newest.
        seeing = [a for a in listed if a.observed.status is not None and a.observed.status.leader_id]
        member_list = next((a.member_list for a in [*seeing, *listed]), None)
        answers += ask_all(_undiscovered(member_list, answers), is_configured=False)
        quorum_revision = min((a.quorum_revision for a in answers if a.quorum_revision is not None), default=None)
        members = [_caught_up(a.observed, quorum_revision, connections, deadline=deadline) for a in answers]
        if member_list is not None:
            members = [replace(m, member=member_list.by_id(m.id)) if m.id is not None else m for m in members]
        yield LiveCluster(tuple(members), member_list, quorum_revision, connections)


def _ask(endpoint: str, member: EtcdMember, *, deadline: float) -> _Answer:
    """Return what a member says. Raises EtcdError.

    A denied read proves that there is a quorum (domain/members/quorum.py), and is the answer all the same: a user who
    may not read a key may not take a snapshot or ask for HashKV, which need the role root (etcd:
    api/v3rpc/maintenance.go, isPermitted).
    """
    read = None
    try:
        read = read_with_quorum(member, deadline=deadline)
    except (MemberUnreachable, TlsRefused, AccessDenied):
        raise
    except EtcdError:  # no quorum, no leader, a learner: status tells more
        pass
    status = member.status(deadline=deadline)
    observed = ObservedMember(endpoint, status, revision=max(status.revision, read or 0))
    if status.via_proxy:
        return _Answer(observed.as_proxy(), _list_through_proxy(member, deadline=deadline), read)
    listed = None if status.is_learner else member.member_list(linearizable=False, deadline=deadline)
    return _Answer(observed, listed, read)


def _list_through_proxy(proxy: EtcdMember, *, deadline: float) -> MemberList | None:
    """Return the member list if the proxy forwards it, which it does only with an empty --advertise-client-url."""
    try:
        return proxy.member_list(linearizable=False, deadline=deadline)
    except EtcdError:
        return None


def _caught_up(
    observed: ObservedMember, quorum_revision: int | None, connections: Mapping[str, EtcdMember], *, deadline: float
) -> ObservedMember:
    """Ask a member that is behind the quorum's answer again: between the two questions it had no time."""
    for _ in range(_CATCH_UP_TRIES):
        if observed.status is None or quorum_revision is None or observed.revision >= quorum_revision:
            break
        try:
            status = connections[observed.endpoint].status(deadline=deadline)
        except EtcdError as error:
            return ObservedMember(observed.endpoint, failure=Failure.of(error), is_configured=observed.is_configured)
        observed = replace(observed, status=status, revision=max(observed.revision, status.revision))
    return observed.as_proxy() if observed.is_proxy else observed


def _undiscovered(member_list: MemberList | None, answers: Sequence[_Answer]) -> Iterator[str]:
    """Yield the first client URL of each listed member that no answer came from."""
    answered = {a.observed.id for a in answers}
    asked = {a.observed.endpoint for a in answers}
    for member in member_list.members if member_list else ():
        if member.id not in answered and member.client_urls and member.client_urls[0] not in asked:
            yield member.client_urls[0]
