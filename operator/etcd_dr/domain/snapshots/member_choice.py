"""Selects the member to take a snapshot from, and the members to verify it against.

The source member is selected as follows:

1. A candidate must be configured, reachable and free of CORRUPT alarms. A learner needs etcd 3.4.28, 3.5.0 or later.
   A member with several endpoints counts once, and a member that the cluster does not list is skipped.
2. With quorum, a candidate must have caught up with the cluster's revision, so that the snapshot contains all
   previously acknowledged writes (etcd #14412). To minimize the impact, learners are preferred, then followers, then
   the leader. Ties are broken by configuration order.
3. Without quorum, the member with the highest applied index is used, with a warning.
4. If the user specifies a member, rules 2 and 3 are bypassed, with a warning.
5. A gRPC proxy is the last choice, because its backend member is unknown.

Verification uses HashKV, which blocks a member's reads and writes (`hashByRev` in etcd's mvcc). Learners reject it.
Followers other than the source are queried first, because they hold independent copies. The source is tried next, and
the leader last. For a large database, only one follower is queried.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from enum import IntEnum

from etcd_dr.domain.cluster import Member, MemberStatus
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.domain.platforms import platform_of_source
from etcd_dr.domain.text import format_count
from etcd_dr.errors import AccessDenied, EtcdError, Failure, NoUsableMember, TlsRefused

_CORRUPT_ALARM = re.compile(r"memberID:(\d{1,20})\s+alarm:CORRUPT", re.ASCII)


class SourceRole(IntEnum):
    """A member's Raft role. Lower values are preferred as a snapshot source."""

    LEARNER = 0
    FOLLOWER = 1
    LEADER = 2

    @property
    def label(self) -> str:
        return self.name.lower()


@dataclass(frozen=True, slots=True)
class ObservedMember:
    """The result of querying one endpoint. Either `status` or `failure` is set.

    `revision` is the highest revision that the member reported. Automatically discovered endpoints are used only for
    verification, never as a snapshot source. `exclusion` is set if the endpoint is a source only on request, because it
    duplicates another endpoint or its member is not listed (see `domain/members/identity.py`).
    """

    endpoint: str
    status: MemberStatus | None = None
    member: Member | None = None
    revision: int = 0
    failure: Failure | None = None
    is_configured: bool = True
    exclusion: str = ""
    has_quorum_read: bool = True
    """Whether this endpoint completed a linearizable read."""

    @property
    def label(self) -> str:
        return self.member.name if self.member and self.member.name else self.endpoint

    @property
    def id(self) -> int | None:
        return self.status.member_id if self.status else None

    @property
    def role(self) -> SourceRole:
        if self.status is None or self.status.is_learner:
            return SourceRole.LEARNER
        return SourceRole.LEADER if self.status.is_leader else SourceRole.FOLLOWER

    @property
    def version(self) -> EtcdVersion | None:
        return EtcdVersion.parse(self.status.version) if self.status else None

    @property
    def is_unconfirmed(self) -> bool:
        """Whether neither a revision nor a linearizable read can show that the member is up to date, as on Talos."""
        return not self.revision and not self.has_quorum_read

    @property
    def is_proxy(self) -> bool:
        return self.status is not None and self.status.via_proxy

    def as_proxy(self) -> ObservedMember:
        """Return a copy with the proxy flag set and the member identity cleared.

        A proxy may forward each request to a different member.
        """
        status = replace(self.status, member_id=0, is_learner=False, via_proxy=True) if self.status else None
        return replace(self, status=status, member=None)


@dataclass(frozen=True, slots=True)
class RankedMember:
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
    candidates: tuple[RankedMember, ...]
    rejected: tuple[RankedMember, ...]
    quorum_revision: int | None

    @property
    def has_quorum(self) -> bool:
        return self.quorum_revision is not None


def choose_member(
    members: tuple[ObservedMember, ...],
    *,
    quorum_revision: int | None,
    max_applied_lag: int = 1000,
    requested_endpoint: str | None = None,
) -> MemberChoice:
    """Rank the members of one cluster as snapshot sources."""
    candidates: list[RankedMember] = []
    rejected: list[RankedMember] = []
    for observed in members:
        is_selected = observed.is_configured if requested_endpoint is None else observed.endpoint == requested_endpoint
        if not is_selected:
            continue
        rejection = _rejection_reason(observed) or (observed.exclusion if requested_endpoint is None else "")
        lag_reason = "" if rejection else _lag_reason(observed, quorum_revision, max_applied_lag)
        if rejection or (lag_reason and requested_endpoint is None):
            rejected.append(RankedMember(observed, rejection or lag_reason))
        else:
            candidates.append(_candidate(observed, quorum_revision, lag_reason))

    def order(candidate: RankedMember) -> tuple[bool, int, int]:
        if quorum_revision is not None:
            return candidate.observed.is_proxy, candidate.observed.is_unconfirmed, candidate.observed.role
        return candidate.observed.is_proxy, -candidate.status.raft_applied_index, -candidate.observed.revision

    return MemberChoice(tuple(sorted(candidates, key=order)), tuple(rejected), quorum_revision)


def _rejection_reason(observed: ObservedMember) -> str:
    status = observed.status
    if status is None:
        return observed.failure.message if observed.failure else "the member did not respond"
    version = observed.version
    if status.is_learner and version is not None and not version.learner_serves_snapshots:
        return f"a learner on etcd {version} cannot serve snapshots (requires 3.4.28, 3.5.0 or later)"
    # Each member reports the alarms of the entire cluster.
    alarmed = {int(member_id) for text in status.errors for member_id in _CORRUPT_ALARM.findall(text)}
    if alarmed and observed.is_proxy:
        return "the endpoint is a gRPC proxy and may forward the request to a member that has a CORRUPT alarm"
    return "the member has a CORRUPT alarm" if status.member_id in alarmed else ""


def _lag_reason(observed: ObservedMember, quorum_revision: int | None, max_applied_lag: int) -> str:
    status = observed.status
    if status is None or quorum_revision is None:
        return ""
    if observed.revision < quorum_revision:
        return (
            f"the member is at revision {observed.revision}, but the cluster has already reached revision "
            f"{quorum_revision}"
        )
    lag = status.raft_index - status.raft_applied_index
    if lag > max_applied_lag:
        return f"the member has {format_count(lag, 'unapplied raft entry', 'unapplied raft entries')}"
    return ""


def proxy_candidate(observed: ObservedMember) -> RankedMember:
    warning = (
        f"{observed.endpoint} is a gRPC proxy, so the member that sent the snapshot is unknown. Specify the client "
        "URL of each member instead, with --endpoints URL,URL,URL"
    )
    return RankedMember(observed.as_proxy(), "gRPC proxy, source member unknown", (warning,))


def _candidate(observed: ObservedMember, quorum_revision: int | None, lag_reason: str) -> RankedMember:
    warnings = [f"using {observed.label} as requested, although it is lagging: {lag_reason}"] if lag_reason else []
    version = observed.version
    if version is not None and version.has_snapshot_reopen_bug:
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
        reason = f"{observed.role.label}, at {_progress(observed)}, no quorum"
    elif observed.is_unconfirmed:
        reason = f"{observed.role.label}, not confirmed to be up to date"
    else:
        reason = f"{observed.role.label}, up to date ({_progress(observed)})"
    if observed.is_proxy:
        proxy = proxy_candidate(observed)
        return replace(proxy, warnings=(*proxy.warnings, *warnings))
    return RankedMember(observed, reason, tuple(warnings))


def _progress(observed: ObservedMember) -> str:
    """Describe the member's revision or Raft index, or return an empty string if both are unknown.

    Talos does not report revisions. Older versions also hide the index from some API roles.
    """
    if observed.revision or observed.status is None:
        return f"revision {observed.revision}"
    return f"raft index {observed.status.raft_applied_index}" if observed.status.raft_applied_index else ""


@dataclass(frozen=True, slots=True)
class Witnesses:
    """The members whose HashKV results are used to verify a snapshot.

    `wanted` is the number of usable hashes to collect, and members are queried in order. `last_resort` is the leader,
    which is queried only if more hashes are needed. For large databases, the leader is skipped and recorded in
    `skipped_leader`, because hashing would block writes for several seconds. `needs_another` is true if at least one
    hash must come from a member other than the snapshot's source.
    """

    in_order: tuple[ObservedMember, ...]
    last_resort: ObservedMember | None
    wanted: int
    needs_another: bool
    skipped_leader: ObservedMember | None = None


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
    """Choose the members to verify a snapshot against.

    `source_id` is the ID of the member that served the snapshot, or None if unknown.

    Set `by_copy` if hashes are computed by taking a snapshot of each member. This excludes the source member and
    members with an unknown ID (0), because two snapshots of the same member cannot verify each other.
    """
    voters = _distinct_voters(members, cluster_id)
    if by_copy:
        voters = tuple(member for member in voters if member.id and source_id and member.id != source_id)
    followers = [member for member in voters if member.role is SourceRole.FOLLOWER]
    others = tuple(member for member in followers if member.id != source_id)
    source = tuple(member for member in followers if member.id == source_id)
    learners = {member.id for member in members if member.role is SourceRole.LEARNER}
    leader = next((member for member in voters if member.role is SourceRole.LEADER), None)
    return Witnesses(
        in_order=(others or source) if is_large else others + source,
        last_resort=None if is_large else leader,
        skipped_leader=leader if is_large else None,
        wanted=1 if is_large else wanted,
        needs_another=by_copy or voter_count > (0 if source_id is None or source_id in learners else 1),
    )


def _distinct_voters(members: tuple[ObservedMember, ...], cluster_id: int) -> tuple[ObservedMember, ...]:
    """Return the cluster's voting members, deduplicated by ID because a member can have several endpoints."""
    voters: dict[int, ObservedMember] = {}
    for member in members:
        status = member.status
        if status is not None and not (status.is_learner or status.via_proxy) and status.cluster_id == cluster_id:
            voters.setdefault(status.member_id, member)
    return tuple(voters.values())


def no_candidate_error(choice: MemberChoice, *, platform: str) -> EtcdError:
    reasons = {member.observed.label: member.reason for member in choice.rejected}
    details = "; ".join(f"{label}: {reason}" for label, reason in reasons.items())
    if len(set(reasons.values())) == 1 and len(reasons) > 1:
        details = f"all members: {next(iter(reasons.values()))}"
    failures = [member.observed.failure or Failure("", "") for member in choice.rejected]
    codes = {failure.code for failure in failures}
    kind = next((kind for kind in (TlsRefused, AccessDenied) if codes == {kind.code}), NoUsableMember)
    next_step = platform_of_source(platform).backups.no_member_hint
    if kind is not NoUsableMember:
        next_step = failures[0].next_step or next_step
    if len(reasons) == 1:
        message = f"the only member that was contacted cannot serve a snapshot ({details})"
    else:
        message = f"none of the {len(reasons)} members can serve a snapshot ({details})"
    return kind(message, next_step=next_step, context=reasons)
