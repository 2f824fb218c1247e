"""Finds the nodes of a plan that sets up new machines or controls API servers on machines without etcd.

Until such a recovery has finished, neither the configuration nor the newest snapshot lists the cluster's nodes.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Screen, draw, table
from etcd_dr.cli.recovery.stored_addresses import confirm_stored_addresses
from etcd_dr.cli.talos.new_machines import with_default_talosconfig
from etcd_dr.config.node_flags import parse_nodes, with_new_nodes
from etcd_dr.config.target import Target
from etcd_dr.domain.nodes.platforms import get_platform
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.wiring.recovery import recovery_journal
from etcd_dr.wiring.talos.machines import connect_for_recovery
from etcd_dr.workflows.recovery.session import RecoverySession

_DIAGNOSTIC_COMMANDS = ("doctor", "status", "status health")


def with_planned_nodes(invocation: Invocation, session: RecoverySession, plan: Plan) -> Target:
    """Return the session's target with the nodes of the plan."""
    if get_platform(plan.platform).has_machine_api:
        addresses = (plan.addresses.get(node, node) for node in plan.new_machines)
        target = with_default_talosconfig(invocation, session.target).replace(
            new_nodes=parse_nodes(addresses, flag="the plan's node"),
            machine_config_paths=session.target.machine_config_paths or _planned_files(plan),
        )
        return connect_for_recovery(
            target, session.stores, session.context, warn=session.warn, nodes=list(plan.addresses)
        )
    nodes = parse_nodes((f"{name}={address}" for name, address in plan.addresses.items()), flag="the plan's node")
    target = with_new_nodes(session.target, [node for node in nodes if node.name in plan.new_machines])
    if target.control_plane is not None or target.talos is not None:
        return target
    return target.replace(ssh_nodes=tuple(node for node in nodes if node.name not in plan.new_machines))


def _planned_files(plan: Plan) -> tuple[Path, ...]:
    """Return the user's machine configurations that are still where the plan found them."""
    files = {step.file for step in plan.config_steps if not step.snapshot_id}
    return tuple(Path(file) for file in sorted(files) if os.path.isfile(file))  # noqa: PTH113 - never raises


@contextmanager
def hints_for_remaining_nodes(invocation: Invocation, started_plan: Callable[[], Plan | None]) -> Iterator[None]:
    """Make the suggested commands refer to the nodes that the cluster has after the enclosed run of a plan.

    If the run fails, this applies only to the commands that diagnose the cluster, because the recovery can be aborted.
    """
    try:
        yield
    except EtcdDrError as error:
        options = _remaining_nodes(invocation, started_plan())
        flags = list(HintCompleter(options).format_options(*options))
        HintCompleter(flags_by_command=dict.fromkeys(_DIAGNOSTIC_COMMANDS, flags)).complete_error(error)
        raise
    if (plan := started_plan()) is not None and plan.new_machines:
        invocation.add_new_nodes_to_hints(())
    for name, value in _remaining_nodes(invocation, plan).items():
        setattr(invocation.options, name, value)


def complete_report_command(invocation: Invocation, plan: Plan, command: str) -> str:
    """Complete a command for the report of a finished recovery."""
    options = invocation.options.specified() | _remaining_nodes(invocation, plan)
    options.pop("ssh_option", None)  # The report is stored unencrypted, and a ProxyCommand can contain a password.
    return replace(invocation.hints, global_options=options, flags_by_command={}).complete_command(command)


def _remaining_nodes(invocation: Invocation, plan: Plan | None) -> dict[str, object]:
    """Return the global option that specifies the nodes after a plan that adds machines."""
    if plan is None or not plan.new_machines:
        return {}
    addresses = {name: address for name, address in plan.addresses.items() if name not in plan.lost_nodes}
    if get_platform(plan.platform).has_machine_api:
        return {"talos_nodes": ",".join(name for name in addresses if name not in plan.moves)}
    if invocation.configured_target().control_plane is not None:
        return {}  # The configuration lists the nodes.
    return {"ssh_node": [f"{name}={address}" for name, address in addresses.items()]}


def find_unfinished_plan(invocation: Invocation, id_prefix: str | None, session: RecoverySession) -> Plan | None:
    """Return the plan of the recovery to resume or abort, or None if there is none.

    The recovery sends the cluster's keys to any new machines. If the plan comes from the store, the user must therefore
    confirm their addresses, and those of any separate API servers.
    """
    try:
        recovery_id = session.resolve_recovery_id(id_prefix)
        plan = session.journal().plan(recovery_id) if recovery_id is not None else None
    except Cancelled:
        raise
    except EtcdDrError:
        return None  # The command reads the journal again and reports the error.
    if plan is None or not (plan.new_machines or plan.api_servers):
        return plan

    local_plan = recovery_journal(None, session.cluster, state_dir=session.state_dir).plan(plan.recovery_id)
    specified = {node.address for node in session.target.ssh_nodes} | {
        node.address or node.name
        for node in (session.target.control_plane.nodes if session.target.control_plane else ())
    }
    if session.target.talos is not None:
        specified = {node.removesuffix(":50000") for node in session.target.talos.nodes}
    if local_plan != plan and not {plan.addresses.get(name) for name in plan.new_machines} <= specified:
        _confirm_addresses(invocation, session, plan)
    if local_plan != plan and not set(plan.api_servers.values()) <= specified:
        _confirm_api_servers(invocation, session, plan)
    return plan


def _confirm_api_servers(invocation: Invocation, session: RecoverySession, plan: Plan) -> None:
    def show(screen: Screen) -> None:
        draw(screen, table(("API SERVER", "ADDRESS"), list(plan.api_servers.items())))
        screen.line(f"These addresses come from the plan of recovery {plan.recovery_id} in the store.")

    flags = " ".join(f"--ssh-node {shlex.quote(f'{name}={address}')}" for name, address in plan.api_servers.items())
    confirm_stored_addresses(
        invocation,
        session.context.cancellation,
        show=show,
        without_terminal=f"If these are your API servers, add `{flags}` to the command, and specify the etcd nodes in "
        "the same way.",
        if_declined="If you do not recognize the addresses, check who has write access to the store.",
    )


def _confirm_addresses(invocation: Invocation, session: RecoverySession, plan: Plan) -> None:
    rows = [(name, address, "new" if name in plan.new_machines else "old") for name, address in plan.addresses.items()]

    def show(screen: Screen) -> None:
        draw(screen, table(("NODE", "ADDRESS", "MACHINE"), rows))
        screen.line(
            f"These addresses come from the plan of recovery {plan.recovery_id} in the store. The new machines receive "
            "the cluster's private keys."
        )

    flags = " ".join(f"--ssh-node {shlex.quote(plan.addresses.get(name, name))}" for name in plan.new_machines)
    if get_platform(plan.platform).has_machine_api:
        flags = f"--talos-nodes {shlex.quote(','.join(plan.addresses.get(name, name) for name in plan.new_machines))}"
    confirm_stored_addresses(
        invocation,
        session.context.cancellation,
        show=show,
        without_terminal=f"If these are your new machines, add `{flags}` to the command.",
        if_declined="If you do not recognize the addresses, check who has write access to the store.",
    )
