"""Evaluation of a cluster's quorum from the members' responses.

The evidence, from strongest to weakest, is:

1. A successful linearizable read. etcd serves it only after a majority confirms the leader (v3_server.go,
   linearizableReadNotify). A denied read also confirms quorum, because permissions are checked after that step
   (v3_server.go, Range).
2. The voting members in the newest member list. If the Raft configuration contradicts the list, both are evaluated and
   the lower fault tolerance is reported.
3. The members that respond, and the leader that each reports.

This module never concludes that quorum is permanently lost, because an unreachable member may return with its data. The
recovery assessment decides that, based on node inspection or the user's confirmation.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any

from etcd_dr.domain.cluster import fault_tolerance, quorum_size
from etcd_dr.domain.members.cluster_view import ClusterView, rejects_client, status_of
from etcd_dr.domain.members.observation import EndpointObservation
from etcd_dr.domain.text import format_count, singular_or_plural
from etcd_dr.errors import AccessDenied, MemberTimeout, MemberUnreachable
from etcd_dr.hints import ShellCommand, hint

_NO_RESPONSE_CODES = (MemberTimeout.code, MemberUnreachable.code)
_DOCTOR_COMMAND = "etcd-dr doctor"
_FIX_LOCAL_FAULT_HINT = hint(
    "Fix the reported problem on this machine, then check again:", ShellCommand("etcd-dr status health")
)
_FIX_CREDENTIALS_HINT = hint(
    "Check again with credentials and certificates that the members accept:", ShellCommand("etcd-dr status health")
)
_CONFIGURE_ENDPOINTS_HINT = hint(
    "Configure the endpoints of all members, then check again:", ShellCommand("etcd-dr members")
)
_RETRY_HINT = hint(
    "Check again in a few seconds:",
    ShellCommand("etcd-dr status health"),
    "If the result is the same, the disks or the network are too slow.",
)


class QuorumVerdict(StrEnum):
    """The quorum status that a health check reports.

    `cannot-tell` means that the check was inconclusive, in which case `Quorum.would_tell` suggests how to determine the
    status. `not-asked` means that no members are configured, for example when only external backups are monitored.
    """

    HELD = "held"
    HELD_WITHOUT_TOLERANCE = "held-without-tolerance"
    LOST_MAY_RETURN = "lost-may-return"
    CANNOT_TELL = "cannot-tell"
    NOT_ASKED = "not-asked"

    @property
    def has_quorum(self) -> bool:
        return self in (QuorumVerdict.HELD, QuorumVerdict.HELD_WITHOUT_TOLERANCE)


@dataclass(frozen=True, slots=True)
class QuorumCounts:
    """The member and response counts that determine the quorum verdict."""

    voters: int | None
    responding: int
    agreeing: int
    """The number of responding voting members that have a leader and did not fail a linearizable read."""
    reads_attempted: int
    reads_confirmed: int
    leader_group_size: int
    """The size of the largest group that consists of a responding leader and the voting members that follow it."""
    any_responded: bool
    any_has_leader: bool
    rejecting: int = 0
    """The number of running voting members that deny access to this client.

    It is unknown whether they contribute to quorum.
    """

    @property
    def rejection_phrase(self) -> str:
        return (
            "is running but rejects the connection" if self.rejecting == 1 else "are running but reject the connection"
        )


@dataclass(frozen=True, slots=True)
class Quorum:
    """The quorum status and related member counts.

    `tolerance` is how many more voters can fail without losing quorum, or None if unknown. `view_is_partial` is true if
    the cluster has quorum, but too few members are reachable from this machine to calculate the tolerance.
    """

    verdict: QuorumVerdict
    reason: str
    voters: int | None = None
    needed: int | None = None
    answering: int = 0
    agreeing: int = 0
    tolerance: int | None = None
    view_is_partial: bool = False
    would_tell: str = ""


def evaluate_quorum(
    view: ClusterView, *, is_local_fault: bool = False, inspect_command: str = _DOCTOR_COMMAND
) -> Quorum:
    """Determine whether the cluster has quorum.

    Set `is_local_fault` if a local error prevented all queries.
    """
    if is_local_fault:
        reason = "no member could be queried from this machine"
        return _build_quorum(count_responses(view), QuorumVerdict.CANNOT_TELL, reason, would_tell=_FIX_LOCAL_FAULT_HINT)
    if view.disputed:
        return _evaluate_disputed(view)
    return decide_quorum(count_responses(view), inspect_command=inspect_command)


def _evaluate_disputed(view: ClusterView) -> Quorum:
    """Evaluate quorum when the Raft configuration and the member list disagree about which members vote.

    Both sets of voters are evaluated, and the result with the lower fault tolerance is returned.
    """
    by_raft = decide_quorum(count_responses(view))
    by_list = decide_quorum(count_responses(replace(view, members=view.reported_members)))
    worse = by_raft
    if by_raft.tolerance is not None and by_list.tolerance is not None and by_list.tolerance < by_raft.tolerance:
        worse = by_list

    notes = []
    for dispute in view.disputed:
        if dispute.is_actually_learner:
            notes.append(f"{dispute.member.label} is listed as a voting member but never votes")
        else:
            notes.append(f"{dispute.member.label} is listed as a learner but votes")
    return replace(worse, reason=f"{worse.reason} ({'; '.join(notes)})")


def may_be_electing(view: ClusterView) -> bool:
    """Return whether a leader election may be in progress.

    If the member list is unavailable, as it is on Talos during an election, every queried endpoint is assumed to be a
    voting member.
    """
    counts = count_responses(view)
    voters = len(view.reachable) + len(view.unreachable) if counts.voters is None else counts.voters
    return counts.responding >= quorum_size(voters) and any(
        endpoint.quorum_read.failure_code in _NO_RESPONSE_CODES or not status_of(endpoint).leader_id
        for endpoint in _reachable_voters(view)
    )


def count_responses(view: ClusterView) -> QuorumCounts:
    reachable_voters = _reachable_voters(view)
    reads = [endpoint.quorum_read for endpoint in view.reachable if endpoint.quorum_read.was_attempted]
    return QuorumCounts(
        voters=None if view.members is None else len(view.members.voters),
        responding=len(reachable_voters),
        agreeing=sum(_participates(endpoint) for endpoint in reachable_voters),
        reads_attempted=len(reads),
        reads_confirmed=sum(_confirms_quorum(endpoint) for endpoint in view.reachable),
        leader_group_size=_leader_group_size(reachable_voters),
        any_responded=bool(view.reachable),
        # A learner never starts an election, so it keeps reporting its last leader indefinitely.
        any_has_leader=any(status.leader_id for _, status in view.statuses if not status.is_learner),
        rejecting=_count_rejecting(view),
    )


def _participates(endpoint: EndpointObservation) -> bool:
    if not status_of(endpoint).leader_id:
        return False
    return endpoint.quorum_read.failure is None or _confirms_quorum(endpoint)


def _count_rejecting(view: ClusterView) -> int:
    if view.members is None:
        return sum(rejects_client(endpoint) for endpoint in view.unreachable)

    peer_maps = []
    for endpoint in view.reachable:
        metrics = endpoint.http.metrics.value
        if metrics is not None and metrics.active_peers:
            peer_maps.append(metrics.active_peers)
    rejecting_ids = [row.member.id for row in view.listed if not row.member.is_learner and row.rejects_client]
    return sum(not peer_maps or any(peers.get(member_id) for peers in peer_maps) for member_id in rejecting_ids)


def _reachable_voters(view: ClusterView) -> list[EndpointObservation]:
    voters = None if view.members is None else {member.id for member in view.members.voters}
    return [endpoint for endpoint, status in view.statuses if (voters is None or status.member_id in voters)]


def decide_quorum(counts: QuorumCounts, *, inspect_command: str = _DOCTOR_COMMAND) -> Quorum:
    if not counts.any_responded:
        if counts.rejecting:
            return _undetermined(
                counts, f"{format_count(counts.rejecting, 'member')} {counts.rejection_phrase}", _FIX_CREDENTIALS_HINT
            )
        return _undetermined(counts, "no member responded", hint("Inspect the nodes:", ShellCommand(inspect_command)))
    if counts.reads_confirmed:
        return _decide_with_quorum(counts)
    return _decide_without_read(counts)


def _decide_without_read(counts: QuorumCounts) -> Quorum:
    if counts.voters is None and (counts.any_has_leader or not counts.reads_attempted):
        reason = "no member returned the member list, so the voting members are unknown"
        return _undetermined(counts, reason, _CONFIGURE_ENDPOINTS_HINT)
    if not counts.reads_attempted:
        return _undetermined(counts, "no linearizable read was attempted", _CONFIGURE_ENDPOINTS_HINT)
    if counts.voters is None:
        # Talos returns the member list only if the cluster has quorum.
        return _lost(counts, "the member list is unavailable, and no responding member has a leader")
    return _decide_by_majority(counts, counts.voters)


def _decide_by_majority(counts: QuorumCounts, voters: int) -> Quorum:
    needed = quorum_size(voters)
    responded = f"{_format_voter_count(counts.responding, voters)} responded"
    if counts.leader_group_size >= needed:
        reason = "a majority of members agree on a leader, but every linearizable read timed out"
        return _undetermined(counts, reason, _RETRY_HINT)
    if counts.responding >= needed:
        return _lost(counts, f"{responded}, but too few agree on a reachable leader")
    if counts.responding + counts.rejecting >= needed:
        return _undetermined(
            counts, f"{responded}, and {counts.rejecting} {counts.rejection_phrase}", _FIX_CREDENTIALS_HINT
        )
    if counts.any_has_leader:
        reason = f"{responded} and reported a leader, but no linearizable read succeeded"
        return _undetermined(counts, reason, _RETRY_HINT)
    return _lost(counts, f"{responded} (quorum requires {needed}), and no responding member has a leader")


def _undetermined(counts: QuorumCounts, reason: str, next_step: str) -> Quorum:
    return _build_quorum(counts, QuorumVerdict.CANNOT_TELL, reason, would_tell=next_step)


def _lost(counts: QuorumCounts, reason: str) -> Quorum:
    return _build_quorum(counts, QuorumVerdict.LOST_MAY_RETURN, reason)


def _decide_with_quorum(counts: QuorumCounts) -> Quorum:
    if counts.voters is None:
        return Quorum(QuorumVerdict.HELD, "a linearizable read succeeded", view_is_partial=True)
    needed = quorum_size(counts.voters)
    if counts.responding < needed:
        reason = (
            "a linearizable read succeeded, but this machine got a response from only "
            f"{_format_voter_count(counts.responding, counts.voters)}"
        )
        return _build_quorum(counts, QuorumVerdict.HELD, reason, view_is_partial=True)
    healthy = min(counts.voters, counts.agreeing + counts.rejecting)
    tolerance = max(0, fault_tolerance(voters=counts.voters, healthy=healthy))
    rejection_note = f", {counts.rejecting} {counts.rejection_phrase}" if counts.rejecting else ""
    reason = (
        f"{_format_voter_count(counts.agreeing, counts.voters)} {singular_or_plural(counts.agreeing, 'is', 'are')} "
        f"active{rejection_note}, "
        f"and quorum requires {needed}"
    )
    if counts.voters == 1:
        reason = "the only voting member is active"
    if counts.agreeing < needed:
        reason = (
            f"a linearizable read succeeded, but only {_format_voter_count(counts.agreeing, counts.voters)} responded "
            "in time"
        )
    verdict = QuorumVerdict.HELD if tolerance else QuorumVerdict.HELD_WITHOUT_TOLERANCE
    return _build_quorum(counts, verdict, reason, tolerance=tolerance)


def _format_voter_count(number: int, voters: int) -> str:
    return f"{number} of {format_count(voters, 'voting member')}"


def _build_quorum(counts: QuorumCounts, verdict: QuorumVerdict, reason: str, **fields: Any) -> Quorum:
    needed = None if counts.voters is None else quorum_size(counts.voters)
    return Quorum(verdict, reason, counts.voters, needed, counts.responding, counts.agreeing, **fields)


def _confirms_quorum(endpoint: EndpointObservation) -> bool:
    is_denied = endpoint.quorum_read.failure_code == AccessDenied.code
    return endpoint.quorum_read.is_known or (is_denied and bool(status_of(endpoint).leader_id))


def _leader_group_size(reachable_voters: list[EndpointObservation]) -> int:
    statuses = [status_of(endpoint) for endpoint in reachable_voters]
    leaders = {status.member_id for status in statuses if status.is_leader}
    return max((sum(status.leader_id == leader for status in statuses) for leader in leaders), default=0)
