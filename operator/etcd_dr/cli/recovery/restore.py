"""The `etcd-dr restore` command, which restores a snapshot using the same planner and journal as `recover run`."""

from __future__ import annotations

import os
import shlex
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

import click

from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Screen, draw
from etcd_dr.cli.parameters import collect_options, trust_unsigned_option
from etcd_dr.cli.recovery import dry_run
from etcd_dr.cli.recovery.pages import (
    assessment_page,
    assessment_sentences,
    candidate_block,
    complete_hints,
    plan_page,
    plan_summary_lines,
    unfinished_recovery_hint,
)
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
    without_store_option,
)
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.run import execute_plan
from etcd_dr.cli.recovery.session_setup import NodeSearch, open_session
from etcd_dr.cli.recovery.talos_nodes import raise_if_unconfirmed
from etcd_dr.cli.recovery.wizard import (
    confirm_required_flags,
    prompt_for_confirmation,
    prompt_for_member_states,
    run_wizard,
)
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.method_order import (
    is_serving_without_data_loss,
    less_destructive_methods,
    method_for_new_machines,
)
from etcd_dr.domain.recovery.old_members import describe_unstoppable_members
from etcd_dr.domain.recovery.plan import Plan
from etcd_dr.domain.recovery.planner import build_no_method_error
from etcd_dr.errors import NodeUnreachable, NothingPossible, RecoveryLocked, UsageError
from etcd_dr.hints import ShellCommand, hint, problem_advice, problem_summary
from etcd_dr.workflows.readiness.store_checks import raise_if_unreadable
from etcd_dr.workflows.recovery.choice import parse_plan_choice
from etcd_dr.workflows.recovery.session import RecoveryChoice, RecoveryOverview, RecoverySession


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
    help="Skip the confirmation prompt. You must still confirm node addresses that come from the store, unless "
    "you specify the nodes with --ssh-node.",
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
@click.option("--verbose", is_flag=True, help="Show each step of the plan, and how it is verified and undone.")
@state_dir_option
@without_store_option
@collect_options("options", RestoreOptions)
@pass_invocation
def restore(invocation: Invocation, options: RestoreOptions) -> int:
    """Restore the cluster from a snapshot.

    Run this command as root on a control-plane node, or on any machine with SSH access to the nodes. You need only the
    store and the decryption key. No configuration file is required. The command finds the nodes, detects how they run
    etcd, shows the plan and asks for confirmation. If another recovery method loses less data, that method is offered
    first. The old data is moved aside, not deleted.

    To replace lost machines, specify blank machines with --new-node. Unless you also select a restore point, the
    command then uses the recovery method that loses the least data.

    On Talos, a restore copies the etcd data from the nodes to this machine, and then wipes the nodes. The wipe cannot
    be undone.

    To continue an interrupted restore, run `etcd-dr recover resume`. To undo it, run `etcd-dr recover abort`.

    Exit status: with --dry-run, 0 if a restore could start, 1 if there are warnings, or 2 if a check failed.

    Examples:
      # Check whether a restore could start
      etcd-dr restore --store s3://backups/etcd --identity etcd-dr.key --dry-run

      # Restore the latest verified data, and replace the lost machine cp2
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
    invocation.target(queries_members=False).require_store()
    if options.dry_run:
        return dry_run.check_restore(invocation, options, choice)
    if not options.yes and not invocation.stdin.isatty():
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
        nodes=NodeSearch.REQUIRED,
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
        if options.yes:
            plan = _plan_without_prompts(session, prompter.screen, choice, command=command, verbose=options.verbose)
            raise_if_unconfirmed(plan, session.target)
        else:
            dialog = partial(_plan_restore_interactively, command=command, verbose=options.verbose)
            _, plan = run_wizard(session, prompter, choice, dialog=dialog)
        execute_plan(
            invocation, session, plan, confirm_manual_step=None if options.yes else prompter.confirm_manual_step
        )
    return 0


def _plan_restore_interactively(
    session: RecoverySession, prompter: Prompter, choice: RecoveryChoice, *, command: str, verbose: bool
) -> tuple[RecoverySession, Plan]:
    screen = prompter.screen
    overview = _assess(session, screen, choice)
    prompter.raise_if_cancelled()
    if (with_statements := prompt_for_member_states(overview, prompter, choice)) != choice:
        choice = with_statements
        overview = _assess(session, screen, choice)
    method = method_for_new_machines(overview.assessment, overview.candidates, choice.options)
    if method is None:
        method = _choose_method(overview, prompter)
    if method.way is RecoveryMethod.RESTORE:
        _raise_if_restore_is_blocked(session, overview, choice, command=command)
    else:
        choice = replace(choice, options=replace(choice.options, method=method.way, selector=None))
    if method.needs:
        choice = confirm_required_flags(method, prompter, choice)
        overview = session.assess(choice)
        prompter.raise_if_cancelled()
    plan = session.plan(overview, choice.options, None if method.needs else method)
    _show_plan(screen, overview, plan, verbose=verbose)
    prompt_for_confirmation(plan, prompter)
    return session, plan


def _plan_without_prompts(
    session: RecoverySession, screen: Screen, choice: RecoveryChoice, *, command: str, verbose: bool
) -> Plan:
    """Plan a restore without prompting the user, as requested by `--yes`.

    Any choice that would normally require a prompt must be specified with a command-line flag.
    """
    overview = _assess(session, screen, choice)
    method = method_for_new_machines(overview.assessment, overview.candidates, choice.options)
    if method is not None and method.way is not RecoveryMethod.RESTORE:
        plan = session.plan(overview, replace(choice.options, method=method.way), method)
        _show_plan(screen, overview, plan, verbose=verbose)
        return plan

    alternatives = _alternatives(overview)
    if alternatives and not choice.options.roll_back:
        _show_methods(screen, alternatives)
        next_step = hint(
            "To choose a method, run this command in a terminal:", ShellCommand(command.replace(" --yes", ""))
        )
        if _restore_candidate(overview).is_possible:
            next_step = hint(
                next_step, "To restore the snapshot anyway, run:", ShellCommand(f"{command} --allow-data-loss")
            )
        raise NothingPossible(
            "the restore was not started, because another recovery method loses less data",
            subject=overview.assessment.cluster,
            next_step=next_step,
        )
    _raise_if_restore_is_blocked(session, overview, choice, command=command)
    plan = session.plan(overview, choice.options)
    _show_plan(screen, overview, plan, verbose=verbose)
    return plan


def _assess(session: RecoverySession, screen: Screen, choice: RecoveryChoice) -> RecoveryOverview:
    overview = session.assess(choice)
    if overview.lock is not None:
        recovery_id = overview.lock.recovery_id
        raise RecoveryLocked(
            f"recovery {recovery_id}, started by {overview.lock.by}, has not finished",
            subject=overview.assessment.cluster,
            next_step=unfinished_recovery_hint(recovery_id),
        )
    draw(screen, complete_hints(assessment_page(overview.assessment), session.complete_commands))
    return overview


def _restore_candidate(overview: RecoveryOverview) -> Candidate:
    return next(candidate for candidate in overview.candidates if candidate.way is RecoveryMethod.RESTORE)


def _alternatives(overview: RecoveryOverview) -> list[Candidate]:
    candidate = _restore_candidate(overview)
    snapshot = overview.restored_snapshot
    revision = snapshot.summary.revision if snapshot is not None else None
    if candidate.moment is not None:
        revision = candidate.moment.revision
    return less_destructive_methods(overview.assessment, overview.candidates, restore_revision=revision)


def _choose_method(overview: RecoveryOverview, prompter: Prompter) -> Candidate:
    """Return the recovery method to use.

    The user is prompted to choose only if another method might lose less data than restoring a snapshot.
    """
    snapshot_restore = _restore_candidate(overview)
    alternatives = _alternatives(overview)
    if not alternatives:
        return snapshot_restore
    methods = [*alternatives, snapshot_restore] if snapshot_restore.is_possible else alternatives
    _show_methods(prompter.screen, methods)
    numbers = [str(number) for number in range(1, len(methods) + 1)]
    default = "1" if methods[0].is_recommended else None
    return methods[int(prompter.choose("Choose a method", numbers, default=default)) - 1]


def _show_methods(screen: Screen, methods: Sequence[Candidate]) -> None:
    if methods[0].is_recommended:
        heading = "Another recovery method loses less data than restoring a snapshot."
    else:
        heading = "Another recovery method may lose less data than restoring a snapshot."
    draw(screen, "", (heading, "strong"))
    for number, method in enumerate(methods, start=1):
        draw(screen, candidate_block(method, number=number, paste=None, verbose=False), "")


def _raise_if_restore_is_blocked(
    session: RecoverySession, overview: RecoveryOverview, choice: RecoveryChoice, *, command: str
) -> None:
    candidate = _restore_candidate(overview)
    if not candidate.is_possible:
        uninspected = [member for member in overview.assessment.members if member.node_state.value is None]
        if candidate.obstacle == describe_unstoppable_members(uninspected):
            raise NodeUnreachable(
                problem_summary(candidate.obstacle),
                subject=overview.assessment.cluster,
                next_step=problem_advice(candidate.obstacle),
            )
        raise build_no_method_error([candidate], overview.assessment, is_requested=True)
    if is_serving_without_data_loss(overview.assessment) and not choice.options.roll_back:
        raise NothingPossible(
            "the cluster has quorum, and a restore would discard every write after the restore point",
            subject=overview.assessment.cluster,
            next_step=hint(
                "To restore only a deleted namespace, run:",
                ShellCommand("etcd-dr objects restore -n NAMESPACE --before-deletion"),
                "To restore only deleted keys that do not belong to Kubernetes, run:",
                ShellCommand("etcd-dr keys restore --prefix PREFIX --before-deletion"),
                "To roll back the entire cluster, run:",
                ShellCommand(f"{command} --allow-data-loss"),
            ),
        )
    if overview.key_error is not None:
        raise overview.key_error
    if overview.restored_snapshot is not None:
        raise_if_unreadable(session.archive, overview.restored_snapshot)


def _show_plan(screen: Screen, overview: RecoveryOverview, plan: Plan, *, verbose: bool) -> None:
    page = plan_page(plan, already_shown=assessment_sentences(overview.assessment), verbose=verbose)
    draw(screen, "", plan_summary_lines(plan), page, "")
