"""Queries the members that a recovery step waits for, and checks whether they have formed a cluster."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from etcd_dr.concurrency import DaemonThreadPool
from etcd_dr.domain.cluster import Member, MemberStatus, format_etcd_id
from etcd_dr.domain.recovery import steps
from etcd_dr.domain.recovery.execution.journal import StepFacts
from etcd_dr.domain.text import singular_or_plural
from etcd_dr.errors import AccessDenied, EtcdError
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution
from etcd_dr.workflows.recovery.steps.member_client import OpenMember


@dataclass(frozen=True, slots=True)
class MemberPoll:
    """The responses to one round of queries.

    Attributes:
        members: The member list, or None if it could not be read.
        awaited: The listed members that the step waits for.
        serving: The status of each serving member, by its address.
        problems: The reasons why the other addresses are not serving.
    """

    members: Sequence[Member] | None
    awaited: Sequence[Member]
    serving: Mapping[str, MemberStatus]
    problems: Sequence[str]

    @property
    def learners(self) -> list[Member]:
        return [member for member in self.awaited if member.is_learner]

    @property
    def serving_ids(self) -> set[int]:
        return {status.member_id for status in self.serving.values()}

    def check_serving(self) -> None:
        """Raise `ConditionNotMet` unless every address is serving, and every awaited member is a voter."""
        problems = list(self.problems)
        problems += [f"member {_format_member(member)} is still a learner" for member in self.learners]
        if problems or self.members is None:
            raise ConditionNotMet("; ".join(dict.fromkeys(problems)) or "cannot read the member list yet")

    def check_membership(self) -> None:
        """Raise `ConditionNotMet` unless the serving members form one cluster, and are in its member list."""
        check_single_cluster(self.serving)
        listed_ids = {member.id for member in self.members or ()}
        for address, status in self.serving.items():
            if status.member_id not in listed_ids:
                raise ConditionNotMet(f"{address}: member {format_etcd_id(status.member_id)} is not in the member list")

    def to_facts(self) -> StepFacts:
        """Return the journal's summary of a poll that has passed the checks."""
        members = self.members or ()
        first = next(iter(self.serving.values()))
        return {
            "cluster_id": format_etcd_id(first.cluster_id) if first.cluster_id else None,
            "leader_id": format_etcd_id(first.leader_id),
            "members": len(self.serving),
            "voters": sum(not member.is_learner for member in members),
            "listed": ", ".join(map(_format_member, members)),
            "version": first.version,
        }


def poll_members(
    step: steps.AwaitMembersStep,
    execution: RecoveryExecution,
    *,
    open_member: OpenMember,
    on_denied: Callable[[str, AccessDenied], object] | None = None,
) -> MemberPoll:
    """Read the status at each of the step's addresses, and the member list at the first one.

    Raises NodeFault if a member has failed permanently. AccessDenied is raised too, unless `on_denied` receives it.
    """

    def list_members() -> Sequence[Member] | None:
        try:
            with open_member(step.contact_points[0], execution) as member:
                return member.members()
        except EtcdError:
            return None

    def read_status(address: str) -> MemberStatus | str:
        try:
            with open_member(address, execution) as member:
                return member.serving()
        except AccessDenied as error:
            if on_denied is None:
                raise
            on_denied(address, error)
            return str(error)
        except (ConditionNotMet, EtcdError) as error:
            return str(error)

    with DaemonThreadPool() as pool:
        listing = pool.submit(list_members)
        statuses = dict(zip(step.contact_points, pool.map(read_status, step.contact_points), strict=True))
        members = listing.result()
    awaited = [
        member for member in members or () if {format_etcd_id(member.id), member.name}.isdisjoint(step.may_be_absent)
    ]
    serving = {address: status for address, status in statuses.items() if isinstance(status, MemberStatus)}
    problems = [status for status in statuses.values() if isinstance(status, str)]
    return MemberPoll(members, awaited, serving, problems)


def check_single_cluster(statuses: Mapping[str, MemberStatus]) -> None:
    """Raise `ConditionNotMet` unless the members are distinct voters of one cluster and agree on a leader."""
    leaders = {status.leader_id for status in statuses.values()}
    learners = [address for address, status in statuses.items() if status.is_learner]
    if len({status.cluster_id for status in statuses.values()}) != 1:
        raise ConditionNotMet("the endpoints belong to different clusters")
    if len({status.member_id for status in statuses.values()}) != len(statuses):
        raise ConditionNotMet("two endpoints point to the same member")
    if 0 in leaders or len(leaders) != 1:
        raise ConditionNotMet("the members have not agreed on a leader yet")
    if learners:
        raise ConditionNotMet(
            f"{', '.join(learners)} {singular_or_plural(len(learners), 'is still a learner', 'are still learners')}"
        )


def _format_member(member: Member) -> str:
    return f"{member.name or 'unnamed'} {format_etcd_id(member.id)}"
