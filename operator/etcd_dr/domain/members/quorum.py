"""The verdict on quorum: held, held without tolerance, lost but able to return, or not to be found out from here.

What it rests on, most telling first:
1. A linearizable read that was answered. etcd serves it only after a majority has confirmed the leader
   (v3_server.go, linearizableReadNotify), so one such answer is proof. A read that was *denied* proves it as well: the
   permission is looked at after the majority has spoken (v3_server.go, Range).
2. The voters of the newest member list; learners do not count. Where raft contradicts that list, both readings are
   worked out and the one that lets fewer of them fail counts.
3. Who answers us, and which leader they name.

That quorum is lost *for good* never follows from here: a silent member may come back with its data. It takes evidence
from the nodes, or a person's word, and belongs to recovery.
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
    """`cannot-tell` comes with what would tell (`Quorum.would_tell`). `not-asked`: no members are configured, as where
    only backups of another tool are watched."""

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
    """What the arithmetic needs. `voters` is None while no member list is known.

    `answering`: voters whose status came. `agreeing`: of those, the ones that know a leader and did not fail a
    linearizable read. `reads_asked`, `reads_proven`: linearizable reads put, and answered or denied. `behind_leader`:
    most voters, itself included, that name one voter which itself claims to lead.
    """

    voters: int | None
    answering: int
    agreeing: int
    reads_asked: int
    reads_proven: int
    behind_leader: int
    any_answers: bool
    any_names_a_leader: bool
    refusing: int = 0
    """Voters that run and refuse us alone, so that their part in the quorum cannot be seen from here."""

    @property
    def refuse(self) -> str:
        """What those do, for a sentence that counts them."""
        return (
            "is running but rejects the connection" if self.refusing == 1 else "are running but reject the connection"
        )


@dataclass(frozen=True, slots=True)
class Quorum:
    """The verdict with its arithmetic. `tolerance` is how many more voters may fail; None: not known.

    `view_is_partial`: the members hold quorum, but too few of them answer *us* to count it.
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
    """Return the verdict on the cluster in view. `is_our_fault`: no member answers for a reason on this machine.

    `ask_the_nodes` is a command that looks at the nodes themselves, empty where there is none.
    """
    if is_our_fault:
        reason = "no member could be queried from this machine"
        return _counted(count_ballot(view), QuorumVerdict.CANNOT_TELL, reason, would_tell=_REPAIR_OURS)
    inspect_nodes = hint("Inspect the nodes:", ShellCommand(ask_the_nodes)) if ask_the_nodes else _ASK_THE_NODES
    return _worse_reading(view) if view.disputed else decide(count_ballot(view), inspect_nodes=inspect_nodes)


def _worse_reading(view: ClusterView) -> Quorum:
    """Return the verdict with raft's voters, or with those of the member list where that is worse,
    and name who is in dispute."""
    by_raft = decide(count_ballot(view))
    by_list = decide(count_ballot(replace(view, members=view.shown)))
    are_counted = by_raft.tolerance is not None and by_list.tolerance is not None
    worse = by_list if are_counted and (by_list.tolerance or 0) < (by_raft.tolerance or 0) else by_raft
    told = (
        f"{each.member.label} is listed as a voting member but never votes"
        if each.never_votes
        else f"{each.member.label} is listed as a learner but votes"
        for each in view.disputed
    )
    return replace(worse, reason=f"{worse.reason} ({'; '.join(told)})")


def may_be_electing(view: ClusterView) -> bool:
    """Tell whether enough voters answer to elect a leader, and one of them knows none or waited for one in vain.

    On Talos no node shows a member list meanwhile: then every endpoint that was asked counts as a voter.
    """
    ballot = count_ballot(view)
    voters = len(view.answering) + len(view.silent) if ballot.voters is None else ballot.voters
    return ballot.answering >= quorum_size(voters) and any(
        e.quorum_read.failure_code in _UNANSWERED or not status_of(e).leader_id for e in _voters_that_answer(view)
    )


def count_ballot(view: ClusterView) -> Ballot:
    """Return the counts behind a verdict."""
    present = _voters_that_answer(view)
    reads = [e.quorum_read for e in view.answering if e.quorum_read.was_asked]
    return Ballot(
        voters=None if view.members is None else len(view.members.voters),
        answering=len(present),
        agreeing=sum(
            bool(status_of(e).leader_id) and not (e.quorum_read.failure and not _proves_quorum(e)) for e in present
        ),
        reads_asked=len(reads),
        reads_proven=sum(_proves_quorum(e) for e in view.answering),
        behind_leader=_behind_leader(present),
        any_answers=bool(view.answering),
        # A learner holds no elections, and names the last leader for ever.
        any_names_a_leader=any(status.leader_id for _, status in view.statuses if not status.is_learner),
        refusing=_refusing(view),
    )


def _refusing(view: ClusterView) -> int:
    """Count the voters that refuse only us; without a list every endpoint counts. One that no member
    hears is left out."""
    if view.members is None:
        return sum(refuses_us(endpoint) for endpoint in view.silent)
    heard = [m.active_peers for e in view.answering if (m := e.http.metrics.value) is not None and m.active_peers]
    found = [row.member.id for row in view.listed if not row.member.is_learner and row.refuses_us]
    return sum(not heard or any(peers.get(member_id) for peers in heard) for member_id in found)


def _voters_that_answer(view: ClusterView) -> list[EndpointObservation]:
    voters = None if view.members is None else {m.id for m in view.members.voters}
    return [e for e, status in view.statuses if (voters is None or status.member_id in voters)]


def decide(ballot: Ballot, *, inspect_nodes: str = _ASK_THE_NODES) -> Quorum:
    """Return the verdict that the counts allow. `inspect_nodes` is the hint to give if no member responds."""
    if ballot.any_answers and ballot.reads_proven:
        return _held(ballot)
    voters = ballot.voters
    needed = quorum_size(ballot.voters or 0)
    answer = f"{_out_of(ballot.answering, voters or 0)} responded"
    cases = (  # the first that holds counts; one that says what would tell more leaves the verdict open
        (
            not ballot.any_answers and ballot.refusing,
            f"{count(ballot.refusing, 'member')} {ballot.refuse}",
            _ASK_WITH_ACCESS,
        ),
        (not ballot.any_answers, "no member responded", inspect_nodes),
        (
            voters is None and (ballot.any_names_a_leader or not ballot.reads_asked),
            "no member returned the member list, so the voting members are unknown",
            _ASK_AGAIN,
        ),
        (not ballot.reads_asked, "no linearizable read was attempted", _ASK_AGAIN),
        # Talos shows a list only through quorum
        (voters is None, "the member list is unavailable, and no responding member has a leader", ""),
        (
            ballot.behind_leader >= needed,
            "a majority of members agree on a leader, but every linearizable read timed out",
            _ASK_LONGER,
        ),
        (ballot.answering >= needed, f"{answer}, but too few agree on a reachable leader", ""),
        (
            ballot.answering + ballot.refusing >= needed,
            f"{answer}, and {ballot.refusing} {ballot.refuse}",
            _ASK_WITH_ACCESS,
        ),
        (ballot.any_names_a_leader, f"{answer} and reported a leader, but no linearizable read succeeded", _ASK_LONGER),
        (
            True,
            f"{answer} (quorum requires {needed}), and no responding member has a leader",
            "",
        ),
    )
    reason, would_tell = next((reason, would_tell) for holds, reason, would_tell in cases if holds)
    verdict = QuorumVerdict.CANNOT_TELL if would_tell else QuorumVerdict.LOST_MAY_RETURN
    return _counted(ballot, verdict, reason, would_tell=would_tell)


def _held(ballot: Ballot) -> Quorum:
    if ballot.voters is None:
        return Quorum(QuorumVerdict.HELD, "a linearizable read succeeded", view_is_partial=True)
    needed = quorum_size(ballot.voters)
    if ballot.answering < needed:
        reason = (
            "a linearizable read succeeded, but this machine got a response from only "
            f"{_out_of(ballot.answering, ballot.voters)}"
        )
        return _counted(ballot, QuorumVerdict.HELD, reason, view_is_partial=True)
    healthy = min(ballot.voters, ballot.agreeing + ballot.refusing)
    tolerance = max(0, fault_tolerance(voters=ballot.voters, healthy=healthy))
    refusing = f", {ballot.refusing} {ballot.refuse}" if ballot.refusing else ""
    reason = (
        f"{_out_of(ballot.agreeing, ballot.voters)} {for_count(ballot.agreeing, 'is', 'are')} active{refusing}, "
        f"and quorum requires {needed}"
    )
    if ballot.voters == 1:
        reason = "the only voting member is active"
    if ballot.agreeing < needed:
        reason = f"a linearizable read succeeded, but only {_out_of(ballot.agreeing, ballot.voters)} responded in time"
    verdict = QuorumVerdict.HELD if tolerance else QuorumVerdict.HELD_WITHOUT_TOLERANCE
    return _counted(ballot, verdict, reason, tolerance=tolerance)


def _out_of(number: int, voters: int) -> str:
    return f"{number} of {count(voters, 'voting member')}"


def _counted(ballot: Ballot, verdict: QuorumVerdict, reason: str, **more: Any) -> Quorum:
    needed = None if ballot.voters is None else quorum_size(ballot.voters)
    return Quorum(verdict, reason, ballot.voters, needed, ballot.answering, ballot.agreeing, **more)


def _proves_quorum(endpoint: EndpointObservation) -> bool:
    is_denied = endpoint.quorum_read.failure_code == AccessDenied.code
    return endpoint.quorum_read.is_known or (is_denied and bool(status_of(endpoint).leader_id))


def _behind_leader(present: list[EndpointObservation]) -> int:
    statuses = [status_of(endpoint) for endpoint in present]
    leaders = {s.member_id for s in statuses if s.is_leader}
    return max((sum(s.leader_id == leader for s in statuses) for leader in leaders), default=0)
