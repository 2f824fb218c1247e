"""Which member serves a snapshot, and which members it is compared with: decisions with their reasons.

For the snapshot, in order:
1. Only a configured member that answered, of the expected cluster, that can serve Snapshot at all (a learner: since
   3.4.28 and 3.5.0) and has no CORRUPT alarm. A second endpoint of the same member is not another member.
2. With quorum: only a member that has applied what the quorum had when the question was asked, so that a snapshot is
   never older than a write that was acknowledged before it began (etcd #14412). Learners before followers before the
   leader, because the load of a snapshot hurts least there; equal ones in the configured order.
3. Without quorum: the member that has applied most, whatever its role, and the choice says so.
4. A member that the user named is taken although 2 and 3 speak against it; the choice says that they do.
5. A gRPC proxy selects the member itself. It is the last choice, and its snapshot has no known source.

For HashKV, which holds up reads and writes of the member while it runs (etcd's mvcc, hashByRev): voters only, because a
learner refuses it; other followers first, because another replica proves most, then the source unless it leads; the
leader only where nothing else can give what is needed. Above the size limit one other follower is asked and no one
else.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from enum import IntEnum

from etcd_dr.domain.cluster import EtcdVersion, Member, MemberStatus, id_text
from etcd_dr.domain.nodes.platforms import platform_named
from etcd_dr.domain.text import count
from etcd_dr.errors import AccessDenied, EtcdError, Failure, NoUsableMember, TlsRefused
from etcd_dr.hints import ShellCommand, hint

_CORRUPT_ALARM = re.compile(r"memberID:(\d{1,20})\s+alarm:CORRUPT", re.ASCII)


class Role(IntEnum):
    """In the order in which members are preferred as a source."""

    LEARNER = 0
    FOLLOWER = 1
    LEADER = 2

    @property
    def word(self) -> str:
        return self.name.lower()


@dataclass(frozen=True, slots=True)
class ObservedMember:
    """What one endpoint said: either `status` or `failure` is there.

    `revision` is the newest one it is known to have applied: its status', or that of a read it served. An endpoint
    that is not configured was found in the member list: it may witness a proof and never serves a snapshot.
    """

    endpoint: str
    status: MemberStatus | None = None
    member: Member | None = None
    revision: int = 0
    failure: Failure | None = None
    is_configured: bool = True

    @property
    def label(self) -> str:
        """The member's name where it is known, its endpoint otherwise."""
        return self.member.name if self.member and self.member.name else self.endpoint

    @property
    def id(self) -> int | None:
        """The member's id, once it has answered."""
        return self.status.member_id if self.status else None

    @property
    def role(self) -> Role:
        if self.status is None or self.status.is_learner:
            return Role.LEARNER
        return Role.LEADER if self.status.is_leader else Role.FOLLOWER

    @property
    def version(self) -> EtcdVersion | None:
        return EtcdVersion.parse(self.status.version) if self.status else None

    @property
    def is_proxy(self) -> bool:
        return self.status is not None and self.status.via_proxy

    def as_proxy(self) -> ObservedMember:
        """Return a copy without the member's identity, which does not apply to the next request through a proxy."""
        status = replace(self.status, member_id=0, is_learner=False, via_proxy=True) if self.status else None
        return replace(self, status=status, member=None)


@dataclass(frozen=True, slots=True)
class RankedMember:
    """A member, why it may serve the snapshot or may not, and what to be wary of."""

    observed: ObservedMember
    reason: str
    warnings: tuple[str, ...] = ()

    @property
    def status(self) -> MemberStatus:
        if self.observed.status is None:
            raise AssertionError("a candidate member must have a status")
        return self.observed.status


@dataclass(frozen=True, slots=True)
class MemberChoice:
    """`candidates` are tried in this order, `refused` are not. `quorum_revision` is None where no quorum answered."""

    candidates: tuple[RankedMember, ...]
    refused: tuple[RankedMember, ...]
    quorum_revision: int | None

    @property
    def has_quorum(self) -> bool:
        return self.quorum_revision is not None


def choose_member(
    members: tuple[ObservedMember, ...],
    *,
    quorum_revision: int | None,
    cluster_ids: frozenset[int] = frozenset(),
    max_applied_lag: int = 1000,
    named_endpoint: str | None = None,
) -> MemberChoice:
    """Return who may serve a snapshot, best first, and who may not. `cluster_ids` empty: any cluster is right."""
    candidates: list[RankedMember] = []
    refused: list[RankedMember] = []
    for observed in (
        m for m in members if (m.is_configured if named_endpoint is None else m.endpoint == named_endpoint)
    ):
        objection = _objection(observed, cluster_ids) or _twin_of(observed, candidates)
        behind = "" if objection else _behind(observed, quorum_revision, max_applied_lag)
        if objection or (behind and named_endpoint is None):
            refused.append(RankedMember(observed, objection or behind))
        else:
            candidates.append(_candidate(observed, quorum_revision, behind))

    def order(candidate: RankedMember) -> tuple[bool, int, int]:
        if quorum_revision is not None:
            return candidate.observed.is_proxy, candidate.observed.role, 0
        return candidate.observed.is_proxy, -candidate.status.raft_applied_index, -candidate.observed.revision

    return MemberChoice(tuple(sorted(candidates, key=order)), tuple(refused), quorum_revision)


def _objection(observed: ObservedMember, cluster_ids: frozenset[int]) -> str:
    status = observed.status
    if status is None:
        return observed.failure.message if observed.failure else "the member did not respond"
    if cluster_ids and status.cluster_id not in cluster_ids:
        expected = ", ".join(sorted(map(id_text, cluster_ids)))
        return f"the member belongs to cluster {id_text(status.cluster_id)}, expected {expected}"
    version = observed.version
    if status.is_learner and version is not None and not version.learner_serves_snapshots:
        return f"a learner on etcd {version} cannot serve snapshots (requires 3.4.28, 3.5.0 or later)"
    # Every member reports the alarms of all.
    alarmed = {int(found) for text in status.errors for found in _CORRUPT_ALARM.findall(text)}
    if alarmed and observed.is_proxy:
        return "the endpoint is a gRPC proxy and may forward the request to a member that has a CORRUPT alarm"
    return "the member has a CORRUPT alarm" if status.member_id in alarmed else ""


def _twin_of(observed: ObservedMember, candidates: list[RankedMember]) -> str:
    twins = [
        c.observed.endpoint
        for c in candidates
        if observed.status and observed.status.member_id and observed.status.member_id == c.status.member_id
    ]
    return f"same member as {twins[0]}" if twins else ""


def _behind(observed: ObservedMember, quorum_revision: int | None, max_applied_lag: int) -> str:
    status = observed.status
    if status is None or quorum_revision is None:
        return ""
    if observed.revision < quorum_revision:
        return (
            f"the member is at revision {observed.revision}, but the cluster has already reached revision "
            f"{quorum_revision}"
        )
    lag = status.raft_index - status.raft_applied_index
    return (
        f"the member has {count(lag, 'unapplied raft entry', 'unapplied raft entries')}"
        if lag > max_applied_lag
        else ""
    )


def proxy_candidate(observed: ObservedMember) -> RankedMember:
    """Return the candidate for an endpoint that distributes its requests among the members."""
    warning = (
        f"{observed.endpoint} is a gRPC proxy, so the member that sent the snapshot is unknown. Specify the client "
        "URL of each member instead, with --endpoints URL,URL,URL"
    )
    return RankedMember(observed.as_proxy(), "gRPC proxy, source member unknown", (warning,))


def _candidate(observed: ObservedMember, quorum_revision: int | None, behind: str) -> RankedMember:
    warnings = [f"using {observed.label} as requested, although it is lagging: {behind}"] if behind else []
    version = observed.version
    if version is not None and version.may_send_another_file:
        warnings.append(
            f"etcd {version} on {observed.label} has a bug that can corrupt a snapshot if the database file is "
            "replaced (fixed in 3.4.38, 3.5.23 and 3.6.5). The checksum does not detect this corruption. Only the "
            "`intact` and `consistent` verification levels detect it"
        )
    if quorum_revision is None and not _progress(observed):
        warnings.append(
            f"cannot check whether {observed.label} is up to date (permission denied), so the snapshot may not "
            "contain the latest writes"
        )
        reason = "role and revision unknown"
    elif quorum_revision is None:
        warnings.append(
            f"the snapshot may not contain the latest writes: it was taken from the local data of {observed.label}, "
            "because no quorum was reachable"
        )
        reason = f"{observed.role.word}, at {_progress(observed)}, no quorum"
    else:
        reason = f"{observed.role.word}, up to date ({_progress(observed)})"
    if observed.is_proxy:
        proxy = proxy_candidate(observed)
        return replace(proxy, warnings=(*proxy.warnings, *warnings))
    return RankedMember(observed, reason, tuple(warnings))


def _progress(observed: ObservedMember) -> str:
    """Say how far the member has come; Talos does not show revisions, and an old one shows some roles nothing."""
    if observed.revision or observed.status is None:
        return f"revision {observed.revision}"
    return f"raft index {observed.status.raft_applied_index}" if observed.status.raft_applied_index else ""


@dataclass(frozen=True, slots=True)
class Witnesses:
    """Who is asked, in order, until `wanted` of them gave a usable answer.

    `last_resort` is the leader, asked when the others gave nothing that counts. `needs_another` says that only an
    answer of a member other than the source makes the proof whole, because there are others. `spared` is the leader
    where the database is too large to ask it: writes would wait for seconds.
    """

    in_order: tuple[ObservedMember, ...]
    last_resort: ObservedMember | None
    wanted: int
    needs_another: bool
    spared: ObservedMember | None = None


def choose_witnesses(
    members: tuple[ObservedMember, ...],
    *,
    cluster_id: int,
    source_id: int | None,
    voter_count: int,
    is_large: bool,
    wanted: int,
    by_copy: bool = False,
) -> Witnesses:
    """Return who may be asked about a snapshot. `source_id` is the member that it came from, None: not known.

    `by_copy`: a member answers with a second copy of its data. Another copy of the source says nothing new, and a
    member whose id is not known (0) may be the source.
    """
    voters = _distinct_voters(members, cluster_id)
    if by_copy:
        voters = tuple(m for m in voters if m.id and source_id and m.id != source_id)
    followers = [m for m in voters if m.role is Role.FOLLOWER]
    others = tuple(m for m in followers if m.id != source_id)
    itself = tuple(m for m in followers if m.id == source_id)
    learners = {m.id for m in members if m.role is Role.LEARNER}
    leader = next((m for m in voters if m.role is Role.LEADER), None)
    return Witnesses(
        in_order=(others or itself) if is_large else others + itself,
        last_resort=None if is_large else leader,
        spared=leader if is_large else None,
        wanted=1 if is_large else wanted,
        needs_another=by_copy or voter_count > (0 if source_id is None or source_id in learners else 1),
    )


def _distinct_voters(members: tuple[ObservedMember, ...], cluster_id: int) -> tuple[ObservedMember, ...]:
    """Return each voter of the cluster once; a member may have several endpoints."""
    found: dict[int, ObservedMember] = {}
    for member in members:
        status = member.status
        if status is not None and not (status.is_learner or status.via_proxy) and status.cluster_id == cluster_id:
            found.setdefault(status.member_id, member)
    return tuple(found.values())


def no_candidate(choice: MemberChoice, *, platform: str) -> EtcdError:
    """Return why no member can serve; what all of them refuse alike (TLS, rights) is the matter, not the members."""
    reasons = {r.observed.label: r.reason for r in choice.refused}
    refusals = "; ".join(f"{label}: {reason}" for label, reason in reasons.items())
    if len(set(reasons.values())) == 1 and len(reasons) > 1:
        refusals = f"all members: {next(iter(reasons.values()))}"
    failures = [r.observed.failure or Failure("", "") for r in choice.refused]
    codes = {failure.code for failure in failures}
    kind = next((kind for kind in (TlsRefused, AccessDenied) if codes == {kind.code}), NoUsableMember)
    next_step = hint("Check the health of the members:", ShellCommand("etcd-dr health"))
    if platform_named(platform).has_machine_api:
        next_step = hint(
            "Diagnose the nodes:",
            ShellCommand("etcd-dr doctor"),
            "If etcd is not responding on any node, copy the database file instead:",
            ShellCommand("etcd-dr snapshot save --disaster-copy"),
        )
    if kind is not NoUsableMember:
        next_step = failures[0].next_step or next_step
    return kind(
        f"the only member that was contacted cannot serve a snapshot ({refusals})"
        if len(reasons) == 1
        else f"none of the {len(reasons)} members can serve a snapshot ({refusals})",
        next_step=next_step,
        context=reasons,
    )
