"""The part of the commands that depends on the platform, which implements it in `cli/<platform>/platform.py`."""

from __future__ import annotations

import shlex
from abc import ABC, abstractmethod
from collections.abc import Callable, Container, Sequence
from typing import TYPE_CHECKING, Any

from etcd_dr.cli.doctor_output import host_row
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.operator_hints import OperatorLocation
from etcd_dr.cli.output import PageElement, Screen, Table, table
from etcd_dr.config.node_flags import parse_nodes, with_new_nodes
from etcd_dr.config.target import Target
from etcd_dr.documents.common import FindingDocument
from etcd_dr.documents.doctor import DoctorDocument, HostNodeDocument
from etcd_dr.domain.health.control_plane import HostsObservation
from etcd_dr.domain.health.doctor import DoctorReport
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.ports.context import Context
from etcd_dr.workflows.archive import Archive

if TYPE_CHECKING:
    from etcd_dr.cli.recovery.prompts import Prompter
    from etcd_dr.domain.recovery.execution.position import RecoveryPosition
    from etcd_dr.domain.recovery.plan import Plan
    from etcd_dr.workflows.recovery.session import RecoverySession
    from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts

NOTHING_DELETED = "No data directory is deleted. You can interrupt the recovery with Ctrl-C, then resume or abort it."


class PlatformCli(ABC):
    """The defaults suit nodes that are reached over SSH."""

    # The output of `doctor`

    def doctor_table(self, report: DoctorReport) -> Table:
        observation = report.observation_as(HostsObservation)
        headings = ("NODE", "HOST", "ETCD", "MEMBER", "ETCD VERSION", "DB", "DATA")
        return table(headings, [host_row(observation, node) for node in observation.nodes], unknown="-")

    def doctor_document(self, report: DoctorReport) -> DoctorDocument:
        observation = report.observation_as(HostsObservation)
        nodes = [HostNodeDocument.of(node, observation.member_of(node)) for node in observation.nodes]
        return DoctorDocument.of(report, nodes, map(FindingDocument.of, report.findings))

    # The global options, keyed as in `GlobalOptions`, with which the reader of an operator's hint reaches the cluster

    def cluster_options(self, target: Target, location: OperatorLocation) -> dict[str, Any]:
        """Return the options that select the members and the nodes from any machine, if the platform has any."""
        return {}

    def credential_options(self, location: OperatorLocation) -> dict[str, Any]:
        """Return the options that the reader needs even with the operator's configuration."""
        return {}

    def can_run_in_pod(self, command: str) -> bool:
        """Return whether the credentials of the operator's pod are sufficient for one of the operator's commands."""
        return True

    # Specifying the nodes of a recovery

    def find_nodes(
        self,
        invocation: Invocation,
        target: Target,
        archive: Archive | None,
        context: Context,
        manifest: Manifest | None,
    ) -> Target | None:
        """Return the target with its nodes if the platform recognizes the cluster, or None to use SSH discovery.

        `manifest` describes the last known members.
        """
        return None

    def with_planned_nodes(self, invocation: Invocation, session: RecoverySession, plan: Plan) -> Target:
        """Return the session's target with the nodes of a plan that adds machines."""
        nodes = parse_nodes((f"{name}={address}" for name, address in plan.addresses.items()), flag="the plan's node")
        target = with_new_nodes(session.target, [node for node in nodes if node.name in plan.new_machines])
        if target.has_node_access:
            return target
        return target.replace(ssh_nodes=tuple(node for node in nodes if node.name not in plan.new_machines))

    def specified_addresses(self, target: Target) -> set[str | None]:
        """Return the node addresses that come from the user, and therefore need no confirmation."""
        configured = target.control_plane.nodes if target.control_plane is not None else ()
        return {node.address for node in target.ssh_nodes} | {node.address or node.name for node in configured}

    def format_node_flags(self, addresses: Sequence[str]) -> str:
        return " ".join(f"--ssh-node {shlex.quote(address)}" for address in addresses)

    def options_for_remaining_nodes(self, invocation: Invocation, plan: Plan) -> dict[str, object]:
        """Return the global options that specify the nodes after a plan that adds machines."""
        if invocation.configured_target().control_plane is not None:
            return {}  # The configuration lists the nodes.
        nodes = [f"{name}={address}" for name, address in plan.addresses.items() if name not in plan.lost_nodes]
        return {"ssh_node": nodes}

    # Confirming a recovery

    @abstractmethod
    def describe_risks(self, plan: Plan) -> list[PageElement]:
        """Return the lines that precede the confirmation of a plan."""

    @abstractmethod
    def describe_abort(self, position: RecoveryPosition, *, is_serving: Callable[[], bool]) -> str:
        """Return the statement that precedes the confirmation of an abort. `is_serving` observes the cluster."""

    @abstractmethod
    def show_identities(self, screen: Screen, plan: Plan) -> None:
        """List the machines that the connection cannot authenticate, which the user confirms along with the plan."""

    @abstractmethod
    def raise_if_unconfirmed(self, plan: Plan, target: Target) -> None:
        """Raise UsageError if `--yes` is not sufficient to confirm the plan's machines."""

    @abstractmethod
    def confirm_changed_identities(
        self, prompter: Prompter, plan: Plan, ports: RecoveryPorts, *, done: Container[str]
    ) -> RecoveryPorts:
        """Prompt for the machines whose identities differ from the plan's, and return ports that accept them."""


class ShellCli(PlatformCli):
    """The prompts for nodes with a shell, on which a recovery moves the old data aside."""

    def describe_risks(self, plan: Plan) -> list[PageElement]:
        return [NOTHING_DELETED]

    def describe_abort(self, position: RecoveryPosition, *, is_serving: Callable[[], bool]) -> str:
        from etcd_dr.domain.recovery.steps import Disruption

        plan = position.plan
        opening = f"aborting recovery {plan.recovery_id}"
        if position.disruption is Disruption.NONE:
            return f"{opening} only undoes its preparation. The cluster keeps its data, and nothing is lost"
        if not plan.method.chooses_data:
            return (
                f"{opening} undoes its steps. The cluster keeps its data, but the problem that the recovery has fixed "
                "can return, including a loss of quorum"
            )
        if position.disruption < Disruption.REPLACE:
            return f"{opening} restarts the services that it has stopped. No data was moved, so nothing is lost"
        if not position.has_started_etcd and not is_serving():
            return f"{opening} moves the old data back into place. The new cluster has not started, so nothing is lost"
        return (
            f"{opening} moves the old data back into place. The cluster loses all writes made since the old data was "
            "moved aside. Those writes are not deleted from disk, because the current data directories are only "
            "renamed"
        )

    def show_identities(self, screen: Screen, plan: Plan) -> None:
        """List nothing, because the connection authenticates every machine."""

    def raise_if_unconfirmed(self, plan: Plan, target: Target) -> None:
        """Accept all machines."""

    def confirm_changed_identities(
        self, prompter: Prompter, plan: Plan, ports: RecoveryPorts, *, done: Container[str]
    ) -> RecoveryPorts:
        return ports
