"""The `etcd-dr restore` command, which recovers a cluster with the least destructive method."""

from __future__ import annotations

import os
import shlex
from datetime import UTC, datetime

import click

from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Screen
from etcd_dr.cli.parameters import collect_options, trust_unsigned_option
from etcd_dr.cli.recovery import dry_run
from etcd_dr.cli.recovery.parameters import (
    RestoreOptions,
    control_plane_endpoint_option,
    foreign_snapshot_option,
    intact_option,
    lost_option,
    new_node_option,
    no_bump_option,
    other_minor_option,
    put_back_option,
    restore_at_option,
    restore_revision_option,
    roll_back_option,
    state_dir_option,
    verbose_option,
    without_store_option,
)
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.restore_dialog import RestoreDialog
from etcd_dr.cli.recovery.run import execute_plan
from etcd_dr.cli.recovery.session_setup import NodeSearch, open_session
from etcd_dr.cli.recovery.talos_nodes import raise_if_unconfirmed
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.choice import parse_plan_choice


@click.command("restore", cls=Command)
@click.argument(
    "snapshot",
    metavar="[SNAPSHOT]",
    required=False,
    help="Snapshot ID or ID prefix. By default, the latest verified data is restored.",
)
@restore_at_option
@restore_revision_option
@click.option(
    "--dry-run",
    is_flag=True,
    help="Verify the snapshot, and check the key, nodes, etcd tools and disk space without changing the cluster.",
)
@roll_back_option
@click.option(
    "--yes",
    "-y",
    is_flag=True,
    help="Restore a snapshot without prompts, unless another method loses less data. You must still confirm node "
    "addresses that come from the store, unless you specify the nodes with --ssh-node.",
)
@lost_option
@intact_option
@new_node_option
@control_plane_endpoint_option
@foreign_snapshot_option
@other_minor_option
@no_bump_option
@put_back_option
@trust_unsigned_option
@verbose_option
@state_dir_option
@without_store_option
@collect_options("options", RestoreOptions)
@pass_invocation
def restore(invocation: Invocation, options: RestoreOptions) -> int:
    """Recover the cluster with the least destructive method.

    Use this command in any outage. It inspects the members, the nodes and the store, and first offers the method that
    loses the least data: start, repair or replace members, reattach their volumes, rebuild from a surviving member, or
    restore a snapshot. It shows the plan and changes no data until you confirm. Old data is moved aside, not deleted.

    Run the command as root on a control-plane node, or on any machine with SSH access to the nodes. No configuration
    file is required. To restore a snapshot, you need only the store and the decryption key.

    To replace lost machines, specify blank machines with --new-node. Unless you also select a restore point, the
    command then uses the recovery method that loses the least data.

    On Talos, a restore copies the etcd data from the nodes to this machine, and then wipes the nodes. The wipe cannot
    be undone.

    To continue an interrupted restore, run `etcd-dr recover resume`. To undo it, run `etcd-dr recover abort`.

    Exit status: with --dry-run, 0 if a restore could start, 1 if there are warnings, or 2 if a check failed.

    Examples:
      # Recover the cluster in an outage. To check the prerequisites only, add --dry-run
      etcd-dr restore --store s3://backups/etcd --identity etcd-dr.key

      # Recover the cluster, and replace the lost machine cp2
      etcd-dr restore --identity etcd-dr.key --new-node cp2=10.1.0.2

      # Roll a running cluster back to 10:42 UTC, discarding all later writes
      etcd-dr restore --at 10:42 --allow-data-loss
    """
    if options.snapshot is not None and (os.sep in options.snapshot or "." in options.snapshot):
        raise UsageError(
            "the restore command requires a snapshot ID, not a file path",
            subject=options.snapshot,
            next_step=hint(
                "Import the file into a store, then restore the snapshot ID that the import prints:",
                ShellCommand(f"etcd-dr snapshot import {shlex.quote(options.snapshot)}"),
            ),
        )
    choice = parse_plan_choice(options.plan_flags(), now=datetime.now(UTC))
    is_interactive = not options.yes and invocation.stdin.isatty()
    if options.dry_run or not is_interactive or choice.options.selector is not None or options.roll_back:
        invocation.target(queries_members=False).require_store()
    if options.dry_run:
        return dry_run.check_restore(invocation, options, choice)
    if not options.yes and not is_interactive:
        raise UsageError(
            "a restore must be confirmed, but standard input is not a terminal",
            next_step="Run the command in a terminal, or add --yes. To check the prerequisites without restoring, "
            "add --dry-run.",
        )
    with open_session(
        invocation,
        state_dir=options.state_dir,
        without_store=options.without_store,
        changes_cluster=True,
        nodes=NodeSearch.PREFERRED if is_interactive else NodeSearch.REQUIRED,
        verbose=options.verbose,
        new_nodes=options.new_node,
    ) as session:
        command = f"etcd-dr restore{options.format_args()}"
        prompter = Prompter(
            invocation.stdin,
            Screen(invocation.stderr),
            subject=session.cluster,
            cancellation=session.context.cancellation,
            retry_command=command,
        )
        dialog = RestoreDialog(session, prompter, command=command, verbose=options.verbose)
        plan: Plan | None
        if options.yes:
            plan = dialog.plan_without_prompts(choice)
            raise_if_unconfirmed(plan, session.target)
        else:
            plan = dialog.run(choice)
        if plan is not None:
            confirm_manual_step = None if options.yes else prompter.confirm_manual_step
            execute_plan(
                invocation, dialog.session, plan, confirm_manual_step=confirm_manual_step, verbose=options.verbose
            )
    return 0
