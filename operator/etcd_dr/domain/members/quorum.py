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
from etcd_dr.domain.members.cluster_view import ClusterView, refuses_us, status_of
from etcd_dr.domain.members.observation import EndpointObservation
from etcd_dr.domain.text import count, for_count
from etcd_dr.errors import AccessDenied, MemberTimeout, MemberUnreachable
from etcd_dr.hints import ShellCommand, hint

_UNANSWERED = (MemberTimeout.code, MemberUnreachable.code)
_ASK_THE_NODES = hint(
    "On each etcd node, check whether etcd is running, read its log, and query it locally:",
    ShellCommand("crictl ps -a --name etcd"),
    ShellCommand("journalctl -u etcd"),
    ShellCommand("etcdctl endpoint status --cluster -w table"),
)
_REPAIR_OURS = hint("Fix the reported problem on this machine, then check again:", ShellCommand("etcd-dr health"))
_ASK_WITH_ACCESS = hint(
    "Check again with credentials and certificates that the members accept:", ShellCommand("etcd-dr health")
)
_ASK_AGAIN = hint("Configure the endpoints of all members, then check again:", ShellCommand("etcd-dr members"))
_ASK_LONGER = hint(
    "Check again in a few seconds:",
    ShellCommand("etcd-dr health"),
    "If the result is the same, the disks or the network are too slow.",
)


class QuorumVerdict(StrEnum):
    """The quorum status that a health check reports.

    For `cannot-tell`, `Quorum.would_tell` suggests how to find out. `not-asked` means that no members are configured,
    for example when only external backups are monitored.
    """

    HELD = "held"
    HELD_WITHOUT_TOLERANCE = "held-without-tolerance"
    LOST_MAY_RETURN = "lost-may-return"
    CANNOT_TELL = "cannot-tell"
    NOT_ASKED = "not-asked"

    @property
    def is_held(self) -> bool:
        return self in (QuorumVerdict.HELD, QuorumVerdict.HELD_WITHOUT_TOLERANCE)


@dataclass(frozen=True, slots=True)
class Ballot:
    """The member and response counts that determine the quorum verdict."""

    voters: int | None
    """The number of voting members, or None if the member list is unknown."""
    answering: int
    """The number of voting members that returned a status."""
    agreeing: int
    """The number of responding voting members that have a leader and did not fail a linearizable read."""
    reads_asked: int
    reads_proven: int
    """The number of linearizable reads that confirmed quorum, by succeeding or by being denied."""
    behind_leader: int
    """The size of the largest group that consists of a responding leader and the voting members that follow it."""
    any_answers: bool
    any_names_a_leader: bool
    refusing: int = 0
    """The number of running voting members that reject this client, so their participation is unknown."""

    @property
    def refuse(self) -> str:
        """The singular or plural phrase that follows the number of rejecting members in a message."""
        return (
            "is running but rejects the connection" if self.refusing == 1 else "are running but reject the connection"
        )


@dataclass(frozen=True, slots=True)
class Quorum:
    """A quorum verdict and the counts that support it.

    `tolerance` is the number of additional voting members that can fail, or None if unknown. `view_is_partial` is true
    if the cluster has quorum, but too few members are reachable from this machine to calculate the tolerance.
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


def judge_quorum(view: ClusterView, *, is_our_fault: bool = False, ask_the_nodes: str = "") -> Quorum:
    """Determine whether the cluster has quorum.

    `is_local_fault` is true if a problem on this machine prevented all queries. `inspect_command` is an optional
    command to suggest for inspecting the nodes.
    """
    if is_our_fault:
        reason = "no member could be queried from this machine"
        return _counted(count_ballot(view), QuorumVerdict.CANNOT_TELL, reason, would_tell=_REPAIR_OURS)
    inspect_nodes = hint("Inspect the nodes:", ShellCommand(ask_the_nodes)) if ask_the_nodes else _ASK_THE_NODES
    return _worse_reading(view) if view.disputed else decide(count_ballot(view), inspect_nodes=inspect_nodes)


def _worse_reading(view: ClusterView) -> Quorum:
    """Evaluate quorum with both the Raft configuration and the member list, and return the less tolerant result.

    The reason lists the members whose roles differ between the two.
    """
    by_raft = decide(count_ballot(view))
    by_list = decide(count_ballot(replace(view, members=view.shown)))
    worse = by_raft
    if by_raft.tolerance is not None and by_list.tolerance is not None and by_list.tolerance < by_raft.tolerance:
        worse = by_list

    notes = []
    for dispute in view.disputed:
        if dispute.never_votes:
            notes.append(f"{dispute.member.label} is listed as a voting member but never votes")
        else:
            notes.append(f"{dispute.member.label} is listed as a learner but votes")
    return replace(worse, reason=f"{worse.reason} ({'; '.join(notes)})")


def may_be_electing(view: ClusterView) -> bool:
    """Return whether a leader election may be in progress.

    This is the case if a majority responds, but one of those members has no leader or did not respond to a read. Talos
    returns no member list during an election, so every queried endpoint then counts as a voting member.
    """
    counts = count_ballot(view)
    voters = len(view.answering) + len(view.silent) if counts.voters is None else counts.voters
    return counts.answering >= quorum_size(voters) and any(
        endpoint.quorum_read.failure_code in _UNANSWERED or not status_of(endpoint).leader_id
        for endpoint in _voters_that_answer(view)
    )


def count_ballot(view: ClusterView) -> Ballot:
    reachable_voters = _voters_that_answer(view)
    reads = [endpoint.quorum_read for endpoint in view.answering if endpoint.quorum_read.was_asked]
    return Ballot(
        voters=None if view.members is None else len(view.members.voters),
        answering=len(reachable_voters),
        agreeing=sum(_participates(endpoint) for endpoint in reachable_voters),
        reads_asked=len(reads),
        reads_proven=sum(_proves_quorum(endpoint) for endpoint in view.answering),
        behind_leader=_behind_leader(reachable_voters),
        any_answers=bool(view.answering),
        # A learner never starts an election, so it keeps reporting its last leader indefinitely.
        any_names_a_leader=any(status.leader_id for _, status in view.statuses if not status.is_learner),
        refusing=_refusing(view),
    )


def _participates(endpoint: EndpointObservation) -> bool:
    if not status_of(endpoint).leader_id:
        return False
    return endpoint.quorum_read.failure is None or _proves_quorum(endpoint)


def _refusing(view: ClusterView) -> int:
    """Count the voting members that are running but reject this client.

    A member is excluded if the metrics show that no peer is connected to it. Without a member list, every endpoint
    counts as a voting member.
    """
    if view.members is None:
        return sum(refuses_us(endpoint) for endpoint in view.silent)

    peer_maps = []
    for endpoint in view.answering:
        metrics = endpoint.http.metrics.value
        if metrics is not None and metrics.active_peers:
            peer_maps.append(metrics.active_peers)
    rejecting_ids = [row.member.id for row in view.listed if not row.member.is_learner and row.refuses_us]
    return sum(not peer_maps or any(peers.get(member_id) for peers in peer_maps) for member_id in rejecting_ids)


def _voters_that_answer(view: ClusterView) -> list[EndpointObservation]:
    voters = None if view.members is None else {member.id for member in view.members.voters}
    return [endpoint for endpoint, status in view.statuses if (voters is None or status.member_id in voters)]


def decide(counts: Ballot, *, inspect_nodes: str = _ASK_THE_NODES) -> Quorum:
    """Return the quorum verdict for the counts. `inspect_nodes` is the hint to show if no member responds."""
    if not counts.any_answers:
        if counts.refusing:
            return _undetermined(counts, f"{count(counts.refusing, 'member')} {counts.refuse}", _ASK_WITH_ACCESS)
        return _undetermined(counts, "no member responded", inspect_nodes)
    if counts.reads_proven:
        return _held(counts)
    return _decide_without_read(counts)


def _decide_without_read(counts: Ballot) -> Quorum:
    """Return the verdict for a cluster whose members responded but did not complete a linearizable read."""
    if counts.voters is None and (counts.any_names_a_leader or not counts.reads_asked):
        reason = "no member returned the member list, so the voting members are unknown"
        return _undetermined(counts, reason, _ASK_AGAIN)
    if not counts.reads_asked:
        return _undetermined(counts, "no linearizable read was attempted", _ASK_AGAIN)
    if counts.voters is None:
        # Talos returns the member list only if the cluster has quorum.
        return _lost(counts, "the member list is unavailable, and no responding member has a leader")
    return _decide_by_majority(counts, counts.voters)


def _decide_by_majority(counts: Ballot, voters: int) -> Quorum:
    needed = quorum_size(voters)
    responded = f"{_out_of(counts.answering, voters)} responded"
    if counts.behind_leader >= needed:
        reason = "a majority of members agree on a leader, but every linearizable read timed out"
        return _undetermined(counts, reason, _ASK_LONGER)
    if counts.answering >= needed:
        return _lost(counts, f"{responded}, but too few agree on a reachable leader")
    if counts.answering + counts.refusing >= needed:
        return _undetermined(counts, f"{responded}, and {counts.refusing} {counts.refuse}", _ASK_WITH_ACCESS)
    if counts.any_names_a_leader:
        reason = f"{responded} and reported a leader, but no linearizable read succeeded"
        return _undetermined(counts, reason, _ASK_LONGER)
    return _lost(counts, f"{responded} (quorum requires {needed}), and no responding member has a leader")


def _undetermined(counts: Ballot, reason: str, next_step: str) -> Quorum:
    return _counted(counts, QuorumVerdict.CANNOT_TELL, reason, would_tell=next_step)


def _lost(counts: Ballot, reason: str) -> Quorum:
    return _counted(counts, QuorumVerdict.LOST_MAY_RETURN, reason)


def _held(counts: Ballot) -> Quorum:
    if counts.voters is None:
        return Quorum(QuorumVerdict.HELD, "a linearizable read succeeded", view_is_partial=True)
    needed = quorum_size(counts.voters)
    if counts.answering < needed:
        reason = (
            "a linearizable read succeeded, but this machine got a response from only "
            f"{_out_of(counts.answering, counts.voters)}"
        )
        return _counted(counts, QuorumVerdict.HELD, reason, view_is_partial=True)
    healthy = min(counts.voters, counts.agreeing + counts.refusing)
    tolerance = max(0, fault_tolerance(voters=counts.voters, healthy=healthy))
    rejection_note = f", {counts.refusing} {counts.refuse}" if counts.refusing else ""
    reason = (
        f"{_out_of(counts.agreeing, counts.voters)} {for_count(counts.agreeing, 'is', 'are')} active{rejection_note}, "
        f"and quorum requires {needed}"
    )
    if counts.voters == 1:
        reason = "the only voting member is active"
    if counts.agreeing < needed:
        reason = f"a linearizable read succeeded, but only {_out_of(counts.agreeing, counts.voters)} responded in time"
    verdict = QuorumVerdict.HELD if tolerance else QuorumVerdict.HELD_WITHOUT_TOLERANCE
    return _counted(counts, verdict, reason, tolerance=tolerance)


def _out_of(number: int, voters: int) -> str:
    return f"{number} of {count(voters, 'voting member')}"


def _counted(counts: Ballot, verdict: QuorumVerdict, reason: str, **fields: Any) -> Quorum:
    needed = None if counts.voters is None else quorum_size(counts.voters)
    return Quorum(verdict, reason, counts.voters, needed, counts.answering, counts.agreeing, **fields)


def _proves_quorum(endpoint: EndpointObservation) -> bool:
    is_denied = endpoint.quorum_read.failure_code == AccessDenied.code
    return endpoint.quorum_read.is_known or (is_denied and bool(status_of(endpoint).leader_id))


def _behind_leader(reachable_voters: list[EndpointObservation]) -> int:
    statuses = [status_of(endpoint) for endpoint in reachable_voters]
    leaders = {status.member_id for status in statuses if status.is_leader}
    return max((sum(status.leader_id == leader for status in statuses) for leader in leaders), default=0)
