"""Ensure that a recovery never leaves two clusters that accept writes.

A new cluster does not stop the old one. The recovery stops etcd on the nodes that it can access, and any majority of
the remaining members keeps its quorum. A new cluster is therefore created only if both conditions hold:

- No member outside the recovery responds. A declaration cannot override this, because such a member is not lost.
- The members outside the recovery cannot form a quorum, unless the user has declared them lost.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from etcd_dr.domain.cluster import quorum_size
from etcd_dr.domain.recovery.assessment import Assessment, MemberAssessment, UserDeclaration
from etcd_dr.domain.recovery.candidate import NO_PRECONDITIONS, Preconditions
from etcd_dr.domain.recovery.inspection.quorum_status import without_added_machines
from etcd_dr.hints import hint


def check_old_members(assessment: Assessment, *, stopped_nodes: Collection[str]) -> Preconditions:
    """Return the preconditions for creating a new cluster after etcd has been stopped on `stopped_nodes`."""
    outside = [member for member in assessment.members if member.node not in stopped_nodes]
    if obstacle := describe_unstoppable_members(outside):
        return Preconditions(obstacle)

    undeclared = [member for member in outside if member.declaration is not UserDeclaration.LOST]
    for voters in _possible_voters(assessment):
        remaining = [member for member in voters if member in undeclared]
        if remaining and len(remaining) >= quorum_size(len(voters)):
            return _require_declarations(remaining)
    return NO_PRECONDITIONS


def describe_unstoppable_members(members: Sequence[MemberAssessment]) -> str:
    """Return the obstacle if any of the members, which the recovery cannot stop, is running."""
    causes = [f"{member.name}: {_describe_access(member)}" for member in members if member.is_running]
    if not causes:
        return ""
    return hint(
        f"cannot stop etcd on nodes that are not accessible ({'; '.join(causes)})",
        "These members would keep serving their old data next to the recovered cluster. Fix access to their nodes, "
        "or shut the nodes down. Then run the command again.",
    )


def _describe_access(member: MemberAssessment) -> str:
    state = member.node_state
    if state.failure is not None:
        return state.failure.message
    return state.value.unknown_launch_message if state.value is not None else "its node is unknown"


def _possible_voters(assessment: Assessment) -> tuple[Sequence[MemberAssessment], ...]:
    """Return the sets of members in which a majority could form a quorum.

    Nodes that are missing from the member list may still have an earlier list that includes them. For example, a wiped
    kubeadm node can bootstrap a cluster that lists only itself. Without any member list, a node that has no data may
    never have been a member.
    """
    members = without_added_machines(assessment.members)
    voters = [member for member in members if member.is_voter]
    unlisted = [member for member in members if member.id is None and not member.is_voter]
    if any(member.member is not None for member in members):
        return voters, (*voters, *unlisted)
    return voters, (*voters, *unlisted), [member for member in voters if not member.is_empty]


def _require_declarations(members: Sequence[MemberAssessment]) -> Preconditions:
    names = ", ".join(member.name for member in members)
    reason = hint(
        f"etcd cannot be stopped on {names}, so the old cluster could regain quorum next to the new cluster",
        "Fix access to these nodes. Use --assume-lost only for a machine that is permanently lost or fenced.",
    )
    if any(member.declaration is UserDeclaration.INTACT for member in members):
        return Preconditions(reason)
    return Preconditions(
        required_flags=tuple(f"--assume-lost {member.name}" for member in members), flag_reasons=(reason,)
    )
