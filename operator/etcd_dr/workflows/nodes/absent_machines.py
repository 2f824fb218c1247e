"""Avoids repeated waits for the machines that a recovery replaces.

A machine is absent if neither ssh nor etcd responds. A probe of an absent machine lasts for its entire timeout, so the
plan is based on one probe, which is short if the user has declared the machine lost.

The rule against two clusters does not depend on that probe. The executor's gate probes every machine again with the
full timeouts (`RecoverySession.current_facts`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from concurrent.futures import wait
from dataclasses import dataclass, field, replace

from etcd_dr.concurrency import start_call
from etcd_dr.domain.cluster import Member
from etcd_dr.domain.members.urls import HostPort, url_host_port
from etcd_dr.domain.nodes.discovery import CLIENT_PORT, DiscoveredNode
from etcd_dr.domain.recovery.assessment import Assessment, NodeInspection
from etcd_dr.errors import Failure, MemberTimeout, MemberUnreachable, NodeUnreachable, PlanStale
from etcd_dr.ports.discovery import NodeInspector

_DECLARED_LOST_SECONDS = 2.0
_NO_RESPONSE_CODES = (NodeUnreachable.code, "etcd-dr.silent")


@dataclass(frozen=True, slots=True)
class OldMachineInspector:
    """A `NodeInspector` that probes etcd's port during each login. `lost` names the nodes that are declared lost."""

    inspector: NodeInspector
    probe_port: Callable[[DiscoveredNode], Failure | None]
    lost: Collection[str]

    def inspect_this_host(self) -> DiscoveredNode | None:
        return self.inspector.inspect_this_host()

    def inspect(self, node: DiscoveredNode) -> DiscoveredNode:
        port = start_call(self.probe_port, node)
        login = start_call(self.inspector.inspect, node)
        is_overdue = node.name in self.lost and not wait([login], _DECLARED_LOST_SECONDS).done
        if is_overdue and port.result() is not None and not login.done():
            message = f"no response within {_DECLARED_LOST_SECONDS:g} s"
            node = replace(node, error=NodeUnreachable(message, subject=node.name))
        else:
            node = login.result()
        return replace(node, port_failure=port.result()) if isinstance(node.error, NodeUnreachable) else node

    def members_on_disk(self, node: DiscoveredNode) -> Sequence[Member]:
        return self.inspector.members_on_disk(node)

    def member_lists(self, nodes: Sequence[DiscoveredNode]) -> Sequence[Sequence[Member]]:
        return self.inspector.member_lists([node for node in nodes if node.port_failure is None])


@dataclass(slots=True)
class AbsentMachines:
    """The failed probes of absent machines: logins by node name, and etcd connections by host and port."""

    logins: dict[str, Failure] = field(default_factory=dict)
    ports: dict[HostPort, Failure] = field(default_factory=dict)

    @classmethod
    def among(cls, nodes: Iterable[DiscoveredNode]) -> AbsentMachines:
        absent = cls()
        for node in nodes:
            if node.error is not None and node.port_failure is not None:
                absent.logins[node.name] = Failure.of(node.error)
                absent.ports[node.address, CLIENT_PORT] = node.port_failure
        return absent

    def add_from(self, assessment: Assessment) -> None:
        for member in assessment.members:
            login = member.node_state.failure
            if login is None or login.code != NodeUnreachable.code or member.is_running or member.is_new_machine:
                continue
            self.logins[member.node] = login
            for endpoint in member.failed_endpoints:
                failure = endpoint.status.failure
                if failure is not None and failure.code in (MemberTimeout.code, MemberUnreachable.code):
                    self.ports[url_host_port(endpoint.endpoint)] = failure

    def raise_if_any_responds(self, inspections: Iterable[NodeInspection]) -> None:
        """Raise PlanStale if an absent machine has accepted or rejected a login."""
        locations = [
            inspection.location
            for inspection in inspections
            if inspection.node in self.logins and inspection.node_state.failure_code not in _NO_RESPONSE_CODES
        ]
        if locations:
            raise PlanStale(
                f"the plan is out of date: a machine that appeared to be lost responds ({', '.join(locations)})",
                next_step="The machine may have newer data, or may still serve the old cluster.",
            )
