"""The connection through which recovery steps query and change a member of a running cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from typing import Protocol

from etcd_dr.domain.cluster import Alarm, Member, MemberStatus, format_etcd_id
from etcd_dr.domain.recovery import steps
from etcd_dr.errors import AccessDenied, EtcdError, RecoveryError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.etcd import EtcdMember
from etcd_dr.workflows.pinning import pin_by_name
from etcd_dr.workflows.platforms import platform_steps
from etcd_dr.workflows.recovery.steps.execution import RecoveryExecution


class RecoveryMemberClient(Protocol):
    """The operations on a member that a platform's own API can provide in place of the etcd API."""

    @property
    def place(self) -> str:
        """The address with which the client was opened."""

    def status(self, *, deadline: float) -> MemberStatus: ...

    def serving(self) -> MemberStatus:
        """Return the status of a serving member.

        Raises EtcdError or `ConditionNotMet` if the member is not serving yet, and NodeFault if it never will.
        """

    def members(self) -> tuple[Member, ...]: ...

    def has_quorum(self) -> bool: ...

    def alarms(self) -> tuple[Alarm, ...]: ...

    def disarm(self, alarms: Sequence[Alarm]) -> None:
        """Disarm at least the given alarms."""

    def remove(self, member_id: int) -> None: ...

    def pin(self, name: str) -> int | None:
        """Keep a load balancer from switching to another member, and return the ID to pass to `defragment`."""

    def defragment(self, member_id: int | None, *, deadline: float) -> None: ...


OpenMember = Callable[[str, RecoveryExecution], AbstractContextManager[RecoveryMemberClient]]
"""Opens the member at one of a step's `contact_points`."""


@dataclass(frozen=True, slots=True)
class _EtcdApiMemberClient:
    execution: RecoveryExecution
    member: EtcdMember

    @property
    def place(self) -> str:
        return self.member.endpoint

    def status(self, *, deadline: float) -> MemberStatus:
        return self.member.status(deadline=deadline)

    def serving(self) -> MemberStatus:
        """Return the member's status. Raises EtcdError if a voting member cannot serve a linearizable read."""
        deadline = self.execution.limits.call_deadline
        status = self.member.status(deadline=deadline)
        if not status.is_learner:
            self.member.read(linearizable=True, deadline=deadline)
        return status

    def members(self) -> tuple[Member, ...]:
        return self.member.member_list(linearizable=True, deadline=self.execution.limits.call_deadline).members

    def has_quorum(self) -> bool:
        """Return whether the member is part of the target cluster's quorum.

        Returns False if it belongs to another cluster with quorum, such as a separately bootstrapped one. Raises
        EtcdError if there is no quorum.
        """
        deadline = self.execution.limits.call_deadline
        cluster_id = platform_steps(self.execution.plan.platform).cluster_id(self.execution)
        self.member.read(linearizable=True, deadline=deadline)
        return cluster_id in (None, self.member.status(deadline=deadline).cluster_id)

    def alarms(self) -> tuple[Alarm, ...]:
        return self.member.alarms(deadline=self.execution.limits.change_deadline)

    def disarm(self, alarms: Sequence[Alarm]) -> None:
        with self.execution.admin(self.place) as admin:
            for alarm in alarms:
                admin.disarm(alarm, deadline=self.execution.limits.change_deadline)

    def remove(self, member_id: int) -> None:
        with self.execution.admin(self.place) as admin:
            admin.remove_member(member_id, deadline=self.execution.limits.change_deadline)

    def pin(self, name: str) -> int | None:
        return pin_by_name(self.member, name, deadline=self.execution.limits.call_deadline)

    def defragment(self, member_id: int | None, *, deadline: float) -> None:
        with self.execution.admin(self.place) as admin:
            admin.pin(member_id)
            admin.defragment(deadline=deadline)


@contextmanager
def open_etcd_member(endpoint: str, execution: RecoveryExecution) -> Iterator[RecoveryMemberClient]:
    with execution.member(endpoint) as member:
        yield _EtcdApiMemberClient(execution, member)


@contextmanager
def open_member_with_quorum(
    step: steps.MemberStep, execution: RecoveryExecution, *, open_member: OpenMember = open_etcd_member
) -> Iterator[RecoveryMemberClient]:
    """Yield a client for the first cluster member that has quorum.

    If no member is usable, the last error is raised. An AccessDenied error from any member takes precedence, because it
    is more informative.
    """
    failure: EtcdError | None = None
    for address in step.contact_points or execution.ports.connector.endpoints:
        with open_member(address, execution) as member:
            try:
                if not member.has_quorum():
                    continue
            except EtcdError as error:
                if not isinstance(failure, AccessDenied):
                    failure = error
                continue
            yield member
            return
    raise failure or RecoveryError(
        f"none of the configured endpoints belongs to etcd cluster {format_etcd_id(platform_steps(execution.plan.platform).cluster_id(execution) or 0)}",
        subject=execution.plan.cluster,
        next_step=hint("Check which cluster responds at each endpoint:", ShellCommand("etcd-dr members")),
    )
