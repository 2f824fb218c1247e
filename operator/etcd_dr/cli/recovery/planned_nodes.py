"""Confirms the nodes of a plan that has new machines or separate API servers, and adds them to suggested commands.

Until such a recovery has finished, neither the configuration nor the newest snapshot lists the cluster's nodes.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

from etcd_dr.cli.hint_completion import HintCompleter
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Screen, draw, table
from etcd_dr.cli.platforms import platform_cli
from etcd_dr.cli.recovery.stored_addresses import confirm_stored_addresses
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import Cancelled, EtcdDrError
from etcd_dr.wiring.recovery import journal_sources
from etcd_dr.workflows.recovery.session import RecoverySession

_DIAGNOSTIC_COMMANDS = ("doctor", "status", "status health")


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


def complete_report_command(
    invocation: Invocation, plan: Plan, command: str, *, state_dir_flags: Sequence[str] = ()
) -> str:
    """Complete a command for the report of a finished recovery."""
    options = {**invocation.hints.global_options, **_remaining_nodes(invocation, plan)}
    options.pop("ssh_option", None)  # The report is stored unencrypted, and a ProxyCommand can contain a password.
    flags = dict.fromkeys(("recover undo", "recover clean", "recover status"), state_dir_flags)
    return replace(invocation.hints, global_options=options, flags_by_command=flags).complete_command(command)


def _remaining_nodes(invocation: Invocation, plan: Plan | None) -> dict[str, object]:
    if plan is None or not plan.new_machines:
        return {}
    return platform_cli(plan.platform).options_for_remaining_nodes(invocation, plan)


def find_unfinished_plan(
    invocation: Invocation, id_prefix: str | None, session: RecoverySession, *, trust_unsigned: Collection[str] = ()
) -> Plan | None:
    """Return the plan of the recovery to resume or abort, or None if there is none.

    The recovery sends the cluster's keys to any new machines. If the plan comes from the store, the user must therefore
    confirm their addresses, those of any separate API servers, and any address that has a user name. Raises
    RecoveryNotVouched before any address of an untrusted plan is contacted.
    """
    try:
        recovery_id = session.resolve_recovery_id(id_prefix)
        plan = session.journal().plan(recovery_id) if recovery_id is not None else None
    except Cancelled:
        raise
    except EtcdDrError:
        return None  # The command reads the journal again and reports the error.
    if plan is None:
        return None

    local, *stored = journal_sources(
        session.shared_archive,
        session.cluster,
        state_dir=session.state_dir,
        trust_unsigned=trust_unsigned,
        target=session.target,
    )
    if local.journal.plan(plan.recovery_id) == plan:
        return plan
    for source in stored:
        if source.journal.plan(plan.recovery_id) is not None:
            source.require_trusted(plan.recovery_id, [0])  # Discovery also uses the addresses of the plan's members.
    if not (plan.new_machines or plan.api_servers):
        return plan
    specified = platform_cli(session.target.platform).specified_addresses(session.target)
    addresses = [plan.addresses.get(name, name) for name in plan.new_machines]
    if not session.target.has_node_access:  # The plan then also provides the addresses of the old machines.
        addresses += [address for address in plan.addresses.values() if "@" in address and address not in addresses]
    if not specified.issuperset(addresses):
        _confirm_addresses(invocation, session, plan, addresses)
    if not set(plan.api_servers.values()) <= specified:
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


def _confirm_addresses(invocation: Invocation, session: RecoverySession, plan: Plan, addresses: Sequence[str]) -> None:
    rows = [(name, address, "new" if name in plan.new_machines else "old") for name, address in plan.addresses.items()]

    def show(screen: Screen) -> None:
        draw(screen, table(("NODE", "ADDRESS", "MACHINE"), rows))
        screen.line(
            f"These addresses come from the plan of recovery {plan.recovery_id} in the store. The new machines receive "
            "the cluster's private keys."
        )

    flags = platform_cli(plan.platform).format_node_flags(addresses)
    confirm_stored_addresses(
        invocation,
        session.context.cancellation,
        show=show,
        without_terminal=f"If these are your new machines, add `{flags}` to the command.",
        if_declined="If you do not recognize the addresses, check who has write access to the store.",
    )
