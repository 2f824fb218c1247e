"""Implements `RecoveryMemberClient` with the Talos machine API."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from etcd_dr.domain.cluster import Alarm, Member, MemberStatus
from etcd_dr.errors import NodeFault
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.talos import TalosAdmin
from etcd_dr.workflows.recovery.steps.execution import ConditionNotMet, RecoveryExecution
from etcd_dr.workflows.recovery.steps.member_client import RecoveryMemberClient
from etcd_dr.workflows.talos.access import open_talos_node
from etcd_dr.workflows.talos.node_steps import has_failed, inspect_talos_node, is_serving


@dataclass(frozen=True, slots=True)
class _TalosApiMemberClient:
    """Accesses a member through the Talos API, which requires the os:operator role and does not report cluster IDs."""

    execution: RecoveryExecution
    place: str
    node: TalosAdmin

    def status(self, *, deadline: float) -> MemberStatus:
        return self.node.etcd_status(deadline=deadline)

    def serving(self) -> MemberStatus:
        """Return the member's status.

        Raises `ConditionNotMet` if it is not serving, and NodeFault if it failed to join.
        """
        talos = inspect_talos_node(self.execution, self.place)
        if has_failed(talos):
            raise NodeFault(
                f"etcd failed to join the cluster: {talos.etcd.latest_event_message}",
                subject=self.place,
                next_step=hint(
                    "Talos gives up joining the etcd cluster after 30 minutes. To make it try again, reboot the node:",
                    ShellCommand(f"talosctl reboot --nodes {self.place}"),
                    "Then resume the recovery. If the join fails again, run `etcd-dr doctor`.",
                ),
                context={"service_text": talos.etcd.latest_event_message},
            )
        if talos.etcd.state != "Running":
            raise ConditionNotMet(f"{self.place}: {talos.etcd_summary}")
        status = self.status(deadline=self.execution.limits.call_deadline)
        if not status.is_learner and not is_serving(self.execution, self.place, talos):
            raise ConditionNotMet(f"{self.place}: {talos.etcd_summary}")
        return status

    def members(self) -> tuple[Member, ...]:
        """Return the member list from the node's local etcd. The read requires quorum."""
        return self.node.etcd_members(local=True, deadline=self.execution.limits.call_deadline)

    def has_quorum(self) -> bool:
        return bool(self.members())

    def alarms(self) -> tuple[Alarm, ...]:
        return self.node.etcd_alarms(deadline=self.execution.limits.change_deadline)

    def disarm(self, alarms: Sequence[Alarm]) -> None:
        self.node.disarm_alarms(deadline=self.execution.limits.change_deadline)

    def remove(self, member_id: int) -> None:
        self.node.remove_member(member_id, deadline=self.execution.limits.change_deadline)

    def pin(self, name: str) -> int | None:
        return None

    def defragment(self, member_id: int | None, *, deadline: float) -> None:
        self.node.defragment(deadline=deadline)


@contextmanager
def open_talos_member(name: str, execution: RecoveryExecution) -> Iterator[RecoveryMemberClient]:
    with open_talos_node(execution, name) as node:
        yield _TalosApiMemberClient(execution, name, node)
