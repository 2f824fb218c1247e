"""Finds the nodes and the credentials for a Talos recovery that has new machines or no talosconfig."""

from __future__ import annotations

import shlex
from collections.abc import Container, Sequence

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Screen, draw, table
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.stored_addresses import confirm_stored_addresses
from etcd_dr.cli.talos.default_cluster import find_default_target
from etcd_dr.config.target import Target
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.talos.steps import TalosApplyConfig
from etcd_dr.errors import Cancelled, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring.talos.machines import connect_for_recovery, given_names
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.recovery.execution import RecoveryPorts
from etcd_dr.workflows.talos.machine_steps import find_changed_fingerprints


def with_default_talosconfig(invocation: Invocation, target: Target) -> Target:
    default = find_default_target(invocation, target, needs_admin=True) if not target.has_members else None
    return target.replace(talos=default.talos) if default is not None else target


def find_talos_nodes(invocation: Invocation, target: Target, archive: Archive | None, context: Context) -> Target:
    """Return the target of a Talos cluster for which neither a talosconfig nor the nodes are configured.

    If both the addresses and the CA that authenticates them come from the store, the user confirms the addresses. With
    `--new-node`, that is unnecessary: the user already trusts the stored configuration to control the new machines.
    """
    target = with_default_talosconfig(invocation, target)
    connected = connect_for_recovery(target, archive, context, warn=invocation.warn)
    if target.new_nodes or target.talos is not None or target.machine_config_paths:
        return connected
    hosts = [node.removesuffix(":50000") for node in connected.require_talos().nodes]
    flag = f"--talos-nodes {shlex.quote(','.join(hosts))}"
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
    return connected


def show_fingerprints(screen: Screen, config_steps: Sequence[TalosApplyConfig]) -> None:
    """List the machines that receive a configuration. Confirming the plan's digest also confirms their fingerprints."""
    if rows := [(step.maintenance_address, step.fingerprint) for step in config_steps]:
        draw(
            screen,
            ("These machines receive the cluster's secrets, and only their certificates identify them.", "bad"),
            table(("ADDRESS", "CERTIFICATE FINGERPRINT"), rows),
            "Check that the addresses are yours, or compare the fingerprints with those on the machines' consoles.",
        )


def confirm_new_fingerprints(
    prompter: Prompter, plan: Plan, ports: RecoveryPorts, *, done: Container[str]
) -> dict[str, str]:
    """Prompt the user to confirm changed certificates, and return the confirmed fingerprints by node."""
    pending = [step for step in plan.config_steps if step.id not in done]
    changed = find_changed_fingerprints(pending, ports)
    if not changed:
        return {}
    updated = [step.model_copy(update={"fingerprint": changed[step.node]}) for step in pending if step.node in changed]
    show_fingerprints(prompter.screen, updated)
    try:
        answer = prompter.choose("These certificates differ from those in the plan. Accept them?", ("yes", "no"))
    except Cancelled:
        resume = hint("To continue, run:", ShellCommand(f"etcd-dr recover resume {plan.recovery_id}"))
        raise Cancelled("the recovery was not resumed, and is still unfinished", next_step=resume) from None
    return changed if answer == "yes" else {}


def raise_if_unconfirmed(plan: Plan, target: Target) -> None:
    """Raise UsageError if the plan sends a configuration to a machine that was not specified with `--new-node`.

    `--yes` does not confirm such a machine, because the address of a lost node may now belong to someone else.
    """
    if unconfirmed := [step for step in plan.config_steps if step.maintenance_address not in given_names(target)]:
        machines = ", ".join(f"{step.maintenance_address} (fingerprint {step.fingerprint})" for step in unconfirmed)
        flags = " ".join(f"--new-node {shlex.quote(step.maintenance_address)}" for step in unconfirmed)
        raise UsageError(
            f"--yes does not confirm sending the cluster's secrets to a machine in maintenance mode: {machines}",
            subject=plan.cluster,
            next_step=f"If these are your machines, add `{flags}` to the command.",
        )
