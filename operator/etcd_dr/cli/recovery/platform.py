"""The part of the recovery commands that depends on the platform: how nodes are specified, and what is confirmed."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Container, Sequence

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import PageElement, Screen
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.config.node_flags import parse_nodes, with_new_nodes
from etcd_dr.config.target import Target
from etcd_dr.domain.platforms import PlatformInterface
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import Disruption
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.ports.context import Context
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts


class RecoveryCli(PlatformInterface):
    """The interface of `cli/<platform>/recovery.py`. The defaults suit nodes that are reached over SSH."""

    implemented_in = "cli.{platform}.recovery"

    def find_nodes(
        self,
        invocation: Invocation,
        target: Target,
        archive: Archive | None,
        context: Context,
        manifest: Manifest | None,
    ) -> Target | None:
        """Return the target with its nodes if the platform recognizes the cluster, or None to use SSH discovery.

        Every platform is queried if no nodes are configured. `manifest` describes the last known members.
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

    def describe_risks(self, plan: Plan) -> list[PageElement]:
        """Return the lines that precede the confirmation of a plan."""
        return ["No data directory is deleted. You can interrupt the recovery with Ctrl-C, then resume or abort it."]

    def describe_abort(self, position: RecoveryPosition, *, is_serving: Callable[[], bool]) -> str:
        """Return the statement that precedes the confirmation of an abort. `is_serving` observes the cluster."""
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
        """List the machines that the connection cannot authenticate, which the user confirms along with the plan."""

    def raise_if_unconfirmed(self, plan: Plan, target: Target) -> None:
        """Raise UsageError if `--yes` is not sufficient to confirm the plan's machines."""

    def confirm_changed_identities(
        self, prompter: Prompter, plan: Plan, ports: RecoveryPorts, *, done: Container[str]
    ) -> RecoveryPorts:
        """Prompt for the machines whose identities differ from the plan's, and return ports that accept them."""
        return ports
