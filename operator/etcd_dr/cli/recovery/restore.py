"""The `etcd-dr restore` command, which recovers a cluster with the least destructive method."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace
from datetime import UTC, datetime

import click

from etcd_dr.cli.backup_argument import is_backup_path
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Screen
from etcd_dr.cli.recovery.dry_run import print_dry_run
from etcd_dr.cli.recovery.outcome import print_outcome
from etcd_dr.cli.recovery.parameters import RestoreOptions, restore_options
from etcd_dr.cli.recovery.planned_nodes import hints_for_remaining_nodes
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.session_setup import NodeSearch, open_session
from etcd_dr.cli.recovery.terminal_dialog import TerminalDialog
from etcd_dr.cli.snapshots.parameters import BACKUP_PATH_HELP, RestorePointOptions
from etcd_dr.config.node_flags import parse_nodes
from etcd_dr.domain.recovery.candidate import RecoveryMethod
from etcd_dr.errors import ConfigError, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.recovery.dialog import RestoreRequest
from etcd_dr.workflows.recovery.planning.choice import parse_plan_choice
from etcd_dr.workflows.recovery.restore import RestoreChecks, restore_cluster
from etcd_dr.workflows.recovery.session import RecoverySession


@click.command("restore", cls=Command)
@click.argument(
    "snapshot",
    metavar="[SNAPSHOT | PATH]",
    required=False,
    help=f"Snapshot ID or ID prefix. By default, the latest verified data is restored. {BACKUP_PATH_HELP}",
)
@restore_options
@pass_invocation
def restore(invocation: Invocation, options: RestoreOptions) -> int:
    """Recover the cluster with the least destructive method.

    Use this command in any outage. It inspects the members, the nodes and the store, and first offers the method that
    loses the least data: start, repair or replace members, reattach their volumes, rebuild from a surviving member, or
    restore a snapshot. It shows the plan and changes no data until you confirm. Old data is moved aside, not deleted.

    Run the command as root on a control-plane node, or on any machine with SSH access to the nodes. No configuration
    file is required. To restore a snapshot, you need only the store and the decryption key. To restore a backup
    of another tool, you need only its path. The backup is not modified.

    To replace lost machines, specify blank machines with --new-node. Unless you also select a restore point, the
    command then uses the recovery method that loses the least data.

    To undo a kubeadm upgrade, specify the last snapshot before it, --allow-data-loss and --match-snapshot-version.

    On Talos, a restore copies the etcd data from the nodes to this machine, and then erases it on the nodes, which
    cannot be undone. It asks separately before it erases local volumes, and --yes then stops.

    To continue an interrupted restore, run `etcd-dr recover resume`. To undo it, run `etcd-dr recover abort`.

    Exit status: with --dry-run, 0 if a restore could start, 1 if there are warnings, or 2 if a check failed.

    Examples:
      # Recover the cluster in an outage. To check the prerequisites only, add --dry-run
      etcd-dr restore --store s3://backups/etcd --identity etcd-dr.key

      # Restore a file that etcdctl has saved
      etcd-dr restore /var/backups/snapshot.db

      # Roll a running cluster back to 10:42 UTC, discarding all later writes
      etcd-dr restore --at 10:42 --allow-data-loss
    """
    backup = options.snapshot if is_backup_path(invocation, options.snapshot) else None
    if backup is not None:
        RestorePointOptions(snapshot=backup, at=options.at, revision=options.revision).reject_restore_point()
    choice = parse_plan_choice(options if backup is None else replace(options, snapshot=None), now=datetime.now(UTC))
    if choice.options.selector is not None:
        invocation.target(queries_members=False).require_store()
    require_confirmation(invocation, options, has_source=backup is not None)
    command = f"etcd-dr restore{options.format_args()}"
    request = RestoreRequest(choice=choice, command=command, yes=options.yes, is_dry_run=options.dry_run)
    # The user has not asked for the release's store, so a repair from the members' own data must not depend on it.
    has_implicit_store = invocation.release is not None and invocation.release.selected_store is None
    is_store_optional = has_implicit_store and choice.options.selector is None and not options.dry_run
    with open_restore_session(invocation, options, backup=backup, is_store_optional=is_store_optional) as session:
        if session.backup_id:
            choice = parse_plan_choice(replace(options, snapshot=session.backup_id), now=datetime.now(UTC))
            request = replace(request, choice=choice)
        return run_restore(invocation, session, request, verbose=options.verbose, backup=backup)


def require_confirmation(invocation: Invocation, options: RestoreOptions, *, has_source: bool) -> None:
    """Raise an error if the restore needs a confirmation that no one can give."""
    if options.dry_run or options.yes or invocation.stdin.isatty():
        return
    # An unattended restore without a store always has the exit status of a configuration error.
    has_source = has_source or invocation.target(queries_members=False).store is not None
    error_type = UsageError if has_source else ConfigError
    raise error_type(
        "a restore must be confirmed, but standard input is not a terminal",
        next_step="Run the command in a terminal, or add --yes. To check the prerequisites without restoring, "
        "add --dry-run.",
    )


def open_restore_session(
    invocation: Invocation, options: RestoreOptions, *, backup: str | None = None, is_store_optional: bool = False
) -> AbstractContextManager[RecoverySession]:
    return open_session(
        invocation,
        state_dir=options.state_dir,
        no_store_writes=options.no_store_writes,
        changes_cluster=True,
        nodes=_node_search(options),
        verbose=options.verbose or options.dry_run,
        new_nodes=options.new_node,
        is_unattended=options.yes,
        backup=backup,
        is_store_optional=is_store_optional,
        lost=() if options.dry_run else _declared_lost(options),  # A dry run has no later probe to rely on.
    )


def run_restore(
    invocation: Invocation,
    session: RecoverySession,
    request: RestoreRequest,
    *,
    verbose: bool,
    backup: str | None = None,
) -> int:
    """Run the restore or its dry run, print the result, and return the exit status."""
    with open_dialog(invocation, session, request, verbose=verbose) as dialog:
        result = restore_cluster(session, request, dialog)
    if isinstance(result, RestoreChecks):
        return print_dry_run(invocation, session, result, verbose=verbose)
    if result is not None:
        print_outcome(invocation, session, result, is_loss_shown=True, verbose=verbose)
        if backup is not None and result.plan.method is not RecoveryMethod.RESTORE:
            _note_unused_backup(invocation, backup)
    return 0


def _note_unused_backup(invocation: Invocation, backup: str) -> None:
    advice = hint(
        "the backup was not restored, because the recovery used the members' own data. To roll back to it, run:",
        ShellCommand(f"etcd-dr restore {shlex.quote(backup)} --allow-data-loss"),
    )
    invocation.warn(invocation.hints.complete(advice))


def _declared_lost(options: RestoreOptions) -> set[str]:
    replaced = (node.name for node in parse_nodes(options.new_node, flag="--new-node") if node.name)
    return {*options.lost, *replaced}


def _node_search(options: RestoreOptions) -> NodeSearch:
    if options.dry_run:
        return NodeSearch.CHECKED
    return NodeSearch.REQUIRED if options.yes else NodeSearch.PREFERRED


@contextmanager
def open_dialog(
    invocation: Invocation, session: RecoverySession, request: RestoreRequest, *, verbose: bool
) -> Iterator[TerminalDialog]:
    def on_selection_warning(warning: str) -> None:
        if request.is_dry_run:
            invocation.warn_about_selection(invocation.hints.complete(warning))
        else:  # The plan has shown it.
            invocation.add_selection_warnings([invocation.hints.complete(warning)])

    prompter = Prompter(
        invocation.stdin,
        Screen(invocation.stderr),
        subject=session.cluster,
        cancellation=session.context.cancellation,
        retry_command=request.command,
    )
    dialog = TerminalDialog(
        session,
        request,
        prompter,
        verbose=verbose,
        is_quiet=invocation.options.quiet,
        on_selection_warning=on_selection_warning,
    )
    with hints_for_remaining_nodes(invocation, lambda: dialog.plan):
        yield dialog
