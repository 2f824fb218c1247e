"""Determine whether a cluster has quorum or can regain it, based on the verdicts of its members.

- The cluster has quorum if etcd confirms it. Quorum is permanently lost if the remaining voting members, including
  those in an unknown state, cannot form a majority.
- Running members that reject connections from etcd-dr may still have quorum.
- Machines that the user adds with `--new-node` never prove that members in an unknown state are a minority.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.health.log_causes import Cause
from etcd_dr.domain.recovery.assessment import MemberAssessment, MemberVerdict, QuorumStatus
from etcd_dr.domain.text import format_count
from etcd_dr.hints import ShellCommand, hint, problem_advice, problem_summary


@dataclass(frozen=True, slots=True)
class QuorumAssessment:
    quorum: QuorumStatus
    reason: str
    diagnostic_steps: tuple[str, ...] = ()


def assess_quorum(
    members: Sequence[MemberAssessment], *, has_quorum: bool, quorum_reason: str, access_problem: str = ""
) -> QuorumAssessment:
    """Derive the quorum status from the verdicts of the voting members."""
    voters = counted_voters(members)
    if has_quorum:
        return QuorumAssessment(QuorumStatus.HELD, quorum_reason)
    if not voters:
        return QuorumAssessment(
            QuorumStatus.CANNOT_TELL,
            "the voting members are unknown",
            (
                hint(
                    "Add the nodes or the endpoints to the configuration, or provide access to the store. Then list "
                    "the members:",
                    ShellCommand("etcd-dr members"),
                ),
            ),
        )
    needed = quorum_size(len(voters))
    intact = [m for m in voters if m.verdict.may_vote_again]
    lost = [m for m in voters if m.verdict.is_permanently_lost]
    unknown = [m for m in voters if m not in intact and m not in lost]
    sentences = (
        f"quorum requires {needed} of {format_count(len(voters), 'voting member')}",
        _describe_members(intact, "still has its data", "still have their data"),
        _describe_members(lost, "is lost", "are lost"),
        _describe_members(unknown, "is in an unknown state", "are in an unknown state"),
    )
    summary = ". ".join(filter(None, sentences))
    if len(intact) >= needed and len(voters) > 1 and (moved := _describe_address_changes(intact, needed=needed)):
        return QuorumAssessment(
            QuorumStatus.LOST_FOR_GOOD,
            f"{summary}. The members cannot reach each other because {moved}. If you restore the old addresses, the "
            "cluster regains quorum without data loss",
        )
    if len(intact) >= needed:
        return _unknown_quorum(access_problem) if access_problem else QuorumAssessment(QuorumStatus.MAY_RETURN, summary)
    if len(voters) - len(lost) < needed:
        return QuorumAssessment(QuorumStatus.LOST_FOR_GOOD, summary)
    return QuorumAssessment(QuorumStatus.CANNOT_TELL, summary, tuple(_diagnostic_hint(m) for m in unknown))


def _describe_address_changes(intact: Sequence[MemberAssessment], *, needed: int) -> str:
    """Return the address changes that keep the members with data from forming a quorum, or an empty string.

    Two members can communicate if one of them reaches the other, because the connection carries the messages of both
    (rafthttp/peer.go). A single member at its old address is therefore enough, unless all members are already running
    and have still not formed a quorum.
    """
    if all(member.cause is Cause.ADDRESS_CHANGED for member in intact):
        return "all of their addresses have changed"
    cut_off = [member.name for member in intact if member.is_cut_off]
    if len(intact) - len(cut_off) < needed and all(member.is_running for member in intact):
        return f"the address of {' and of '.join(cut_off)} has changed"
    return ""


def without_added_machines(members: Sequence[MemberAssessment]) -> list[MemberAssessment]:
    """Omit the machines from `--new-node` that no member list shows at the address of an old member.

    Without a member list, they count as voters, because they may have taken over such an address. That is the cautious
    assumption for the data loss. For the old cluster's quorum, the cautious assumption is that they never were members.
    """
    return [member for member in members if not _is_added_machine(member)]


def _is_added_machine(member: MemberAssessment) -> bool:
    is_specified = member.inspection is not None and member.inspection.is_new
    return is_specified and member.is_new_machine and member.id is None


def counted_voters(members: Sequence[MemberAssessment]) -> list[MemberAssessment]:
    """Return the members of which a majority must run for the old cluster to regain quorum."""
    voters = [member for member in members if member.is_voter]
    old_voters = without_added_machines(voters)
    return old_voters if any(member.verdict is MemberVerdict.UNKNOWN for member in old_voters) else voters


def _unknown_quorum(access_problem: str) -> QuorumAssessment:
    return QuorumAssessment(
        QuorumStatus.CANNOT_TELL,
        f"cannot check from this machine whether the cluster has quorum: {problem_summary(access_problem)}",
        (
            hint(
                problem_advice(access_problem),
                "Fix this problem, then run the command again.",
            ),
        ),
    )


def _describe_members(members: Sequence[MemberAssessment], singular: str, plural: str) -> str:
    if not members:
        return ""
    names = ", ".join(member.name for member in members)
    return f"Member {names} {singular}" if len(members) == 1 else f"Members {names} {plural}"


def _diagnostic_hint(member: MemberAssessment) -> str:
    name = member.name
    state = member.report
    lost = f"If the member is permanently lost, specify --assume-lost {name}."
    intact = f"If its data is intact, specify --assume-intact {name}."
    if state is not None:
        return hint(
            f"{name}: Fix the problem on the member's node: {state.problem or 'no etcd manifest or unit was found'}.",
            "Diagnose the node before you try again:",
            ShellCommand("etcd-dr doctor"),
            lost,
        )
    if not member.node:
        return hint(f"{name}: Add the member's node to the configuration so that it can be inspected.", lost, intact)
    return hint(
        f"{name}: Make the member's node reachable so that it can be inspected. To diagnose the connection, run:",
        ShellCommand("etcd-dr doctor"),
        lost,
        intact,
    )
