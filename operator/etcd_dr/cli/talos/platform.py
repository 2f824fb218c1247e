"""The output, options and prompts for Talos nodes."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Container, Sequence
from pathlib import Path
from typing import Any

from etcd_dr.cli.default_cluster import find_default_target
from etcd_dr.cli.doctor_output import access_problem
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.operator_hints import OperatorLocation
from etcd_dr.cli.output import Cell, PageElement, Screen, Table, draw, table
from etcd_dr.cli.platform import NOTHING_DELETED, PlatformCli
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.stored_addresses import confirm_stored_addresses
from etcd_dr.config.node_flags import parse_nodes
from etcd_dr.config.target import Target
from etcd_dr.documents.doctor import DoctorDocument
from etcd_dr.documents.talos import talos_doctor_document
from etcd_dr.domain.health.doctor import DoctorReport
from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.steps import Disruption
from etcd_dr.domain.snapshots.manifest import Manifest
from etcd_dr.domain.talos.node_state import TalosReport
from etcd_dr.domain.talos.observation import TalosObservation
from etcd_dr.domain.talos.steps import TalosApplyConfig, TalosWipe, config_steps
from etcd_dr.domain.text import format_size
from etcd_dr.errors import Cancelled, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.talos.machines import connect_for_recovery, given_names
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts
from etcd_dr.workflows.talos.access import with_confirmed_fingerprints
from etcd_dr.workflows.talos.machine_steps import find_changed_fingerprints


class TalosCli(PlatformCli):
    def doctor_table(self, report: DoctorReport) -> Table:
        headings = ("NODE", "TALOS", "TYPE", "ETCD", "HEALTHY", "ROLE", "ETCD VERSION", "DB")
        return table(headings, map(_node_row, report.observation_as(TalosObservation).nodes), unknown="-")

    def doctor_document(self, report: DoctorReport) -> DoctorDocument:
        return talos_doctor_document(report)

    def cluster_options(self, target: Target, location: OperatorLocation) -> dict[str, Any]:
        talos = target.require_talos()
        return {
            "talosconfig": talos.config_file,
            "talos_context": None if location.deployment else talos.context,
            "talos_nodes": ",".join(talos.nodes) or None,
        }

    def credential_options(self, location: OperatorLocation) -> dict[str, Any]:
        return {"talosconfig": location.path_for_reader(Path("talosconfig"))} if location.deployment else {}

    def can_run_in_pod(self, command: str) -> bool:
        # The pod's Talos role cannot read the machine configurations, which a snapshot should include.
        return not command.startswith("etcd-dr snapshot save")

    def find_nodes(
        self,
        invocation: Invocation,
        target: Target,
        archive: Archive | None,
        context: Context,
        manifest: Manifest | None,
    ) -> Target | None:
        """Recognize a Talos cluster by its snapshots, the default talosconfig or `--machine-config`.

        If both the addresses and the CA that authenticates them come from the store, the user confirms the addresses.
        With `--new-node`, that is unnecessary: the user already trusts the stored configuration to control the new
        machines.
        """
        if archive is None and not invocation.may_be_on_node:
            target = _with_default_talosconfig(invocation, target)
        is_talos_store = manifest is not None and "talos" in (manifest.source.platform.lower(), manifest.source.kind)
        if not is_talos_store and target.talos is None and not target.machine_config_paths:
            return None

        target = _with_default_talosconfig(invocation, target)
        connected = connect_for_recovery(target, archive, context, warn=invocation.warn)
        if not target.new_nodes and target.talos is None and not target.machine_config_paths:
            self._confirm_stored_hosts(invocation, context, _hosts(connected))
        return connected

    def _confirm_stored_hosts(self, invocation: Invocation, context: Context, hosts: Sequence[str]) -> None:
        flag = self.format_node_flags(hosts)
        confirm_stored_addresses(
            invocation,
            context.cancellation,
            show=lambda screen: screen.line(
                f"The store lists these Talos control-plane nodes: {', '.join(hosts)}. Anyone with write access to the "
                "store can modify this list."
            ),
            without_terminal=f"If these are your Talos control-plane nodes, add `{flag}` to the command.",
            if_declined=f"To use other addresses, edit this flag and add it to the command: `{flag}`",
        )

    def with_planned_nodes(self, invocation: Invocation, session: RecoverySession, plan: Plan) -> Target:
        addresses = (plan.addresses.get(node, node) for node in plan.new_machines)
        target = _with_default_talosconfig(invocation, session.target).replace(
            new_nodes=parse_nodes(addresses, flag="the plan's node"),
            machine_config_paths=session.target.machine_config_paths or _planned_files(plan),
        )
        return connect_for_recovery(
            target, session.stores, session.context, warn=session.warn, nodes=list(plan.addresses)
        )

    def specified_addresses(self, target: Target) -> set[str | None]:
        return set(_hosts(target))

    def format_node_flags(self, addresses: Sequence[str]) -> str:
        return f"--talos-nodes {shlex.quote(','.join(addresses))}"

    def options_for_remaining_nodes(self, invocation: Invocation, plan: Plan) -> dict[str, object]:
        former = {*plan.lost_nodes, *plan.moves}
        return {"talos_nodes": ",".join(name for name in plan.addresses if name not in former)}

    def describe_risks(self, plan: Plan) -> list[PageElement]:
        if not any(isinstance(step, TalosWipe) for step in plan.steps):
            return [NOTHING_DELETED]
        lines: list[PageElement] = [
            ("This recovery WIPES nodes. A wipe cannot be undone.", "bad"),
            "The etcd data on those nodes is copied to this machine first. You can resume an interrupted recovery.",
        ]
        if plan.facts.standing == QuorumStatus.HELD and plan.replaces_viable_cluster:
            lines.append(("The cluster is running. Writes between the last copy and the wipe are not saved.", "bad"))
        return lines

    def describe_abort(self, position: RecoveryPosition, *, is_serving: Callable[[], bool]) -> str:
        opening = f"aborting recovery {position.plan.recovery_id} stops it at the current step"
        if position.disruption < Disruption.REPLACE:
            return f"{opening}. No node was wiped, so nothing is lost"
        return f"{opening}. Changes to Talos nodes, including wipes, cannot be undone"

    def show_identities(self, screen: Screen, plan: Plan) -> None:
        """List the machines that receive a configuration. The plan's digest covers their fingerprints."""
        _show_fingerprints(screen, config_steps(plan.steps))

    def raise_if_unconfirmed(self, plan: Plan, target: Target) -> None:
        """Raise UsageError if the plan sends a configuration to a machine that was not specified with `--new-node`.

        `--yes` does not confirm such a machine, because the address of a lost node may now belong to someone else.
        """
        unconfirmed = [step for step in config_steps(plan.steps) if step.maintenance_address not in given_names(target)]
        if not unconfirmed:
            return
        machines = ", ".join(f"{step.maintenance_address} (fingerprint {step.fingerprint})" for step in unconfirmed)
        flags = " ".join(f"--new-node {shlex.quote(step.maintenance_address)}" for step in unconfirmed)
        raise UsageError(
            f"--yes does not confirm sending the cluster's secrets to a machine in maintenance mode: {machines}",
            subject=plan.cluster,
            next_step=f"If these are your machines, add `{flags}` to the command.",
        )

    def confirm_changed_identities(
        self, prompter: Prompter, plan: Plan, ports: RecoveryPorts, *, done: Container[str]
    ) -> RecoveryPorts:
        pending = [step for step in config_steps(plan.steps) if step.id not in done]
        changed = find_changed_fingerprints(pending, ports)
        if not changed:
            return ports
        updated = [
            step.model_copy(update={"fingerprint": changed[step.node]}) for step in pending if step.node in changed
        ]
        _show_fingerprints(prompter.screen, updated)
        try:
            answer = prompter.choose("These certificates differ from those in the plan. Accept them?", ("yes", "no"))
        except Cancelled:
            resume = hint("To continue, run:", ShellCommand(f"etcd-dr recover resume {plan.recovery_id}"))
            raise Cancelled("the recovery was not resumed, and is still unfinished", next_step=resume) from None
        return with_confirmed_fingerprints(ports, changed) if answer == "yes" else ports


def _node_row(node: TalosReport) -> tuple[Cell, ...]:
    service = node.service("etcd")
    status = node.status.value
    version = node.version
    role = None
    if status is not None and status.version:
        if status.is_learner:
            role = "learner"
        elif status.is_leader:
            role = "leader"
        else:
            role = "follower"
    return (
        node.address,
        version.value.tag if version.value else access_problem(version.failure, is_reachable=node.is_reachable),
        str(node.machine_type.value or "-"),
        node.etcd_state or None,
        {True: "yes", False: "no", None: None}[service.is_healthy if service else None],
        role,
        status.version if status and status.version else None,
        format_size(status.db_size_bytes) if status and status.db_size_bytes else None,
    )


def _with_default_talosconfig(invocation: Invocation, target: Target) -> Target:
    default = find_default_target(invocation, target, needs_admin=True) if not target.has_members else None
    return target.replace(talos=default.talos) if default is not None else target


def _hosts(target: Target) -> list[str]:
    return [node.removesuffix(":50000") for node in target.require_talos().nodes]


def _planned_files(plan: Plan) -> tuple[Path, ...]:
    """Return the user's machine configurations that are still where the plan found them."""
    files = {step.file for step in config_steps(plan.steps) if not step.snapshot_id}
    return tuple(Path(file) for file in sorted(files) if os.path.isfile(file))  # noqa: PTH113 - never raises


def _show_fingerprints(screen: Screen, steps: Sequence[TalosApplyConfig]) -> None:
    if rows := [(step.maintenance_address, step.fingerprint) for step in steps]:
        draw(
            screen,
            ("These machines receive the cluster's secrets, and only their certificates identify them.", "bad"),
            table(("ADDRESS", "CERTIFICATE FINGERPRINT"), rows),
            "Check that the addresses are yours, or compare the fingerprints with those on the machines' consoles.",
        )
