"""The `etcd-dr recover assess`, `plan`, `run`, `resume`, `abort` and `status` commands.

Only `run`, `resume` and `abort` modify the cluster. Without a terminal, `run` requires `--plan` and `--yes`. Planning
options cannot be combined with `--plan`, because they apply only when a plan is created.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import click

from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, confirm, pass_invocation
from etcd_dr.cli.output import OutputFormat, Page, PageElement, Screen, draw, hint_block
from etcd_dr.cli.parameters import PATH, collect_options, yes_option
from etcd_dr.cli.platforms import platform_cli
from etcd_dr.cli.process import whoami
from etcd_dr.cli.recovery.lost_nodes import assume_lost_option, choose_lost_nodes, keeping_declarations
from etcd_dr.cli.recovery.outcome import print_outcome, print_past_recovery, user_kubeconfig, with_workloads
from etcd_dr.cli.recovery.pages import (
    assessment_page,
    assessment_sentences,
    candidate_page,
    complete_hints,
    plan_page,
    plan_summary_lines,
    restored_files_list,
)
from etcd_dr.cli.recovery.parameters import (
    intact_option,
    lost_option,
    new_node_option,
    no_store_writes_option,
    plan_options,
    state_dir_option,
    verbose_option,
)
from etcd_dr.cli.recovery.planned_nodes import find_unfinished_plan, hints_for_remaining_nodes
from etcd_dr.cli.recovery.progress import show_progress
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.restore import open_dialog
from etcd_dr.cli.recovery.result_pages import (
    availability_page,
    current_status_lines,
    remaining_changes_page,
    status_page,
    status_table,
)
from etcd_dr.cli.recovery.session_setup import NodeSearch, open_session
from etcd_dr.cli.recovery.undo_hint import complete_undo, undo_block
from etcd_dr.cli.stop_hints import READ_ONLY_HINT
from etcd_dr.documents.recovery import (
    AssessmentDocument,
    CurrentQuorumDocument,
    RecoveryListDocument,
    RecoveryStatusDocument,
    ReleasedLockDocument,
)
from etcd_dr.domain.flags import flag_fields
from etcd_dr.domain.recovery.assessment import QuorumStatus
from etcd_dr.domain.recovery.candidate import Candidate, RecoveryMethod
from etcd_dr.domain.recovery.execution.journal import (
    MAX_PLAN_BYTES,
    JournalProgress,
    RecoveryState,
    parse_plan_file,
    plan_document,
)
from etcd_dr.domain.recovery.execution.lost_nodes import has_intact_majority, without_nodes
from etcd_dr.domain.recovery.execution.position import RecoveryPosition
from etcd_dr.domain.recovery.lost_machines import (
    list_lost_machines,
    machines_to_confirm,
    power_off_consents,
    power_off_statement,
)
from etcd_dr.domain.recovery.options import PlanSettings, RecoveryPlanOptions
from etcd_dr.domain.recovery.plan import Plan, PlanFacts
from etcd_dr.domain.recovery.planning.method_choice import NO_CHOICE, RecoveryChoice, unattended_recovery_hint
from etcd_dr.domain.recovery.planning.source_choice import format_restore_point_flags
from etcd_dr.domain.recovery.steps import Disruption
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.domain.workloads.availability import WorkloadAvailability
from etcd_dr.errors import Cancelled, EtcdDrError, FileUnreadable, NoUsableMember, RecoveryError, UsageError
from etcd_dr.hints import ShellCommand, format_flags, hint
from etcd_dr.workflows.journal.status import read_recoveries, read_recovery
from etcd_dr.workflows.journal.store import require_plan
from etcd_dr.workflows.recovery.applications.check import check_workloads, has_workloads
from etcd_dr.workflows.recovery.checks.consent import find_risks, obtain_consents
from etcd_dr.workflows.recovery.checks.recipients import settle_recipients_to_resume
from etcd_dr.workflows.recovery.dialog import RestoreRequest
from etcd_dr.workflows.recovery.drafting import plan_for_later
from etcd_dr.workflows.recovery.execution.abort import AbortScope
from etcd_dr.workflows.recovery.execution.run import (
    RecoveryOutcome,
    abort_recovery,
    find_orphaned_lock,
    preview_abort,
    read_recovery_outcome,
    release_orphaned_lock,
    resume_recovery,
)
from etcd_dr.workflows.recovery.execution.safety_copies import copy_old_data
from etcd_dr.workflows.recovery.execution.silent_nodes import check_resume
from etcd_dr.workflows.recovery.planning.choice import parse_plan_choice, parse_statements
from etcd_dr.workflows.recovery.planning.overview import IDENTITY_FLAG
from etcd_dr.workflows.recovery.restore import restore_cluster, run_saved_plan
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.steps.execution import RecoveryPorts
from etcd_dr.workflows.recovery.undo.selection import find_undo_command, find_undoable_recovery

_recovery_id_argument = click.argument(
    "recovery_id",
    metavar="[RECOVERY]",
    required=False,
    help="Recovery ID or ID prefix. Defaults to the unfinished recovery.",
)
_force_unlock_option = click.option(
    "--force-unlock",
    is_flag=True,
    help="Continue even if another process holds the recovery lock. First make sure that the other process has "
    "stopped.",
)
_trust_recovery_option = click.option(
    "--trust-unsigned",
    metavar="RECOVERY",
    multiple=True,
    help="Use this recovery's records from the store even if they have no trusted signature. Requires the full "
    "recovery ID.",
)


@dataclass(frozen=True, kw_only=True)
class UnfinishedRecoveryOptions:
    recovery_id: str | None
    yes: bool
    lost: tuple[str, ...]
    force_unlock: bool
    state_dir: Path | None
    no_store_writes: bool
    trust_unsigned: tuple[str, ...]
    verbose: bool


def format_plan_flags(choice: RecoveryChoice, chosen: Candidate) -> str:
    """Return the command-line flags that recreate a recovery plan. Each flag is preceded by a space.

    The restore point is specified explicitly, because a newer snapshot may exist by the time the flags are used.
    """
    options = choice.options
    is_restore = chosen.method is RecoveryMethod.RESTORE
    source_flags = (
        format_restore_point_flags(options.selector, chosen.target, chosen.restore_point) if is_restore else ""
    )
    words = source_flags.split()
    if (
        not source_flags
        and options.method is not None
        and (options.method is RecoveryMethod.RESERVE or not options.allow_data_loss)
    ):
        words += ["--method", options.method.option_value]
    if options.member:
        words += ["--member", options.member]
    if options.control_plane_endpoint:
        words += ["--control-plane-endpoint", options.control_plane_endpoint]
    words += options.enabled_flags

    values: dict[str, object] = {"--volume": options.volumes}
    values |= {
        field.flag.name: getattr(options, field.name) for field in flag_fields(PlanSettings) if not field.is_switch
    }
    values["--ignore-check"] = options.ignored_checks
    statements = (format_flags({f"--assume-{state.value}": member}) for member, state in choice.statements.items())
    return "".join(f" {shlex.quote(word)}" for word in words) + format_flags(values) + "".join(statements)


@click.command("recover assess", cls=Command, when_stopped=READ_ONLY_HINT)
@lost_option
@intact_option
@new_node_option
@verbose_option
@pass_invocation
def assess(
    invocation: Invocation, *, lost: tuple[str, ...], intact: tuple[str, ...], new_node: tuple[str, ...], verbose: bool
) -> None:
    """Show the cluster's state and the available recovery methods.

    Inspects the members, the nodes and the store. Reports the quorum status and the data that each recovery method
    would lose. Nothing is changed. For a StatefulSet, temporary utility pods read the PVCs and are deleted afterward.

    Examples:
      # Assess the cluster
      etcd-dr recover assess

      # Assess the cluster after cp2 and cp3 were destroyed
      etcd-dr recover assess --assume-lost cp2 --assume-lost cp3
    """
    choice = RecoveryChoice(parse_statements(lost, intact))
    with open_session(invocation, nodes=NodeSearch.OPTIONAL, new_nodes=new_node) as session:
        overview = session.assess(choice)
        already_shown = assessment_sentences(overview.assessment)
        methods = candidate_page(
            overview.candidates, paste=invocation.hints, already_shown=already_shown, verbose=verbose
        )
        page = assessment_page(
            overview.assessment, overview.lock, methods=[methods], verbose=verbose, paste=invocation.hints
        )
        invocation.print_result(
            AssessmentDocument.of(overview.assessment, overview.candidates), _complete_hints(invocation, page)
        )


@click.command("recover plan", cls=Command, when_stopped=READ_ONLY_HINT)
@plan_options
@verbose_option
@pass_invocation
def plan(invocation: Invocation, *, plan_flags: RecoveryPlanOptions, verbose: bool) -> None:
    """Create a recovery plan without running it.

    Uses the least destructive recovery method unless you specify --method. The plan shows the steps, the data that
    would be lost, any manual follow-up steps, and the command that runs the plan. Nothing is changed. With -o json, the
    output is a plan file for `etcd-dr recover run --plan FILE`.

    Examples:
      # Show the recommended plan
      etcd-dr recover plan

      # Save a plan that rebuilds the cluster from the member cp1
      etcd-dr recover plan --method rebuild --member cp1 -o json > NEW-FILE
    """
    choice = parse_plan_choice(plan_flags, now=datetime.now(UTC))
    with open_session(invocation, nodes=NodeSearch.OPTIONAL, new_nodes=plan_flags.new_node) as session:
        overview = session.assess(choice)
        recovery_plan = plan_for_later(session, overview, choice.options)
        flags = format_plan_flags(choice, recovery_plan.chosen)
        already_shown = assessment_sentences(overview.assessment)
        if overview.key_error is not None and recovery_plan.method is RecoveryMethod.RESTORE:
            flags += f" {IDENTITY_FLAG}"
        methods: list[PageElement] = [
            plan_summary_lines(recovery_plan),
            hint_block(hint("To start this recovery, run:", ShellCommand(f"etcd-dr recover run{flags}"))),
            "",
            plan_page(recovery_plan, already_shown=already_shown, verbose=verbose),
        ]
        next_step = hint(
            "Nothing was changed. To see every step and the other recovery methods, run:",
            ShellCommand(f"etcd-dr recover plan{flags} --verbose"),
        )
        if verbose:
            methods += ["", candidate_page(overview.candidates, paste=invocation.hints, already_shown=already_shown)]
            next_step = f"Nothing was changed. {unattended_recovery_hint(flags)}"
        page = assessment_page(overview.assessment, overview.lock, methods=methods, verbose=verbose)
        if invocation.output is not OutputFormat.TABLE:
            # A plan file cannot have additional keys. It has these warnings among the reasons of the chosen method.
            for warning in recovery_plan.chosen.warnings:
                invocation.warn(invocation.hints.complete(warning))
        invocation.print_result(
            plan_document(recovery_plan), _complete_hints(invocation, [page, "", hint_block(next_step, label="")])
        )


def _complete_hints(invocation: Invocation, page: PageElement) -> PageElement:
    return complete_hints(page, invocation.hints.complete)


@click.command("recover run", cls=Command)
@click.option("--plan", type=PATH, metavar="FILE", help="Run this plan file from `etcd-dr recover plan -o json`.")
@yes_option
@plan_options
@state_dir_option
@no_store_writes_option
@verbose_option
@pass_invocation
def run_recovery(
    invocation: Invocation,
    *,
    plan: Path | None,
    yes: bool,
    plan_flags: RecoveryPlanOptions,
    state_dir: Path | None,
    no_store_writes: bool,
    verbose: bool,
) -> None:
    """Run a guided recovery.

    Use this command to select a specific method or to run a saved plan. In an outage, start with `etcd-dr restore`.

    Shows the assessment, all recovery methods and the plan. To confirm, type the cluster name and the first
    characters of the plan's digest. If you press Ctrl-C, the recovery stops before the next step. Completed steps are
    recorded in the journal.

    Without a terminal, --plan and --yes are required. Create the plan file with `etcd-dr recover plan -o json`. A plan
    is rejected if it was modified, if it was already started, or if the cluster has changed since the plan was created.

    Examples:
      # Recover interactively
      etcd-dr recover run

      # Replace the failed member cp2
      etcd-dr recover run --method replace --member cp2

      # Run a saved plan without a prompt
      etcd-dr recover run --plan plan.json --yes
    """
    choice = parse_plan_choice(plan_flags, now=datetime.now(UTC))
    recovery_plan = _read_plan(plan) if plan is not None else None
    if recovery_plan is not None and choice != NO_CHOICE:
        raise UsageError(
            "--plan cannot be combined with options that create a new plan",
            next_step="Remove those options, or pass them to `etcd-dr recover plan` when you create the plan.",
        )
    if recovery_plan is None and yes:
        raise UsageError("--yes requires --plan", next_step=unattended_recovery_hint(choice.flags))
    if not yes and not invocation.stdin.isatty():
        raise UsageError(
            "a recovery must be confirmed, but standard input is not a terminal",
            next_step=unattended_recovery_hint(choice.flags),
        )
    with open_session(
        invocation,
        state_dir=state_dir,
        no_store_writes=no_store_writes,
        changes_cluster=True,
        nodes=NodeSearch.OPTIONAL,
        new_nodes=plan_flags.new_node,
        find_plan=lambda _: recovery_plan,
        verbose=verbose,
    ) as session:
        if recovery_plan is not None and recovery_plan.cluster != session.cluster:
            raise UsageError(
                f"the plan is for cluster {recovery_plan.cluster}, but the selected cluster is {session.cluster}",
                subject=f"plan {recovery_plan.short_digest}",
                next_step=f"Select the plan's cluster with --cluster {recovery_plan.cluster}.",
            )
        command = f"etcd-dr recover run{format_flags({'--plan': plan, '--yes': yes})}{choice.flags}"
        request = RestoreRequest(choice=choice, command=command, yes=yes, offers_all_methods=True)
        with open_dialog(invocation, session, request, verbose=verbose) as dialog:
            if recovery_plan is None:
                result = restore_cluster(session, request, dialog)
            else:
                result = run_saved_plan(session, recovery_plan, request, dialog)
        if isinstance(result, RecoveryOutcome):
            print_outcome(invocation, session, result, is_loss_shown=not yes, verbose=verbose)
        else:
            invocation.note("No recovery is needed.")


def _resume_flags(force_unlock: bool, trust_unsigned: Sequence[str] | None) -> list[str]:
    flags = [f"--trust-unsigned {shlex.quote(value)}" for value in trust_unsigned or ()]
    if force_unlock:
        flags.append("--force-unlock")
    return flags


def _open_unfinished(
    invocation: Invocation, options: UnfinishedRecoveryOptions
) -> AbstractContextManager[RecoverySession]:
    return open_session(
        invocation,
        state_dir=options.state_dir,
        no_store_writes=options.no_store_writes,
        changes_cluster=True,
        nodes=NodeSearch.OPTIONAL,
        resume_flags=_resume_flags(options.force_unlock, options.trust_unsigned),
        find_plan=partial(find_unfinished_plan, invocation, options.recovery_id, trust_unsigned=options.trust_unsigned),
        verbose=options.verbose,
    )


def _with_consents(
    session: RecoverySession, position: RecoveryPosition, ports: RecoveryPorts, prompter: Prompter
) -> RecoveryPorts:
    if position.progress.state is not RecoveryState.IN_PROGRESS:
        return ports
    risks = find_risks(session, position, lambda: ports)
    confirm = partial(prompter.confirm_risk, complete_commands=session.complete_commands)
    try:
        return replace(ports, consents=obtain_consents(session, risks, position, confirm=confirm))
    except Cancelled:
        resume = hint("To continue, run:", ShellCommand(f"etcd-dr recover resume {position.plan.recovery_id}"))
        raise Cancelled("the recovery was not resumed, and is still unfinished", next_step=resume) from None


@click.command("recover resume", cls=Command)
@_recovery_id_argument
@yes_option
@assume_lost_option
@_force_unlock_option
@state_dir_option
@no_store_writes_option
@_trust_recovery_option
@verbose_option
@collect_options("options", UnfinishedRecoveryOptions)
@pass_invocation
def resume(invocation: Invocation, options: UnfinishedRecoveryOptions) -> int:
    """Resume an interrupted recovery.

    The cluster is inspected again first. If it has changed in a way that the plan does not allow for, the recovery
    stops. In a terminal, the command lists the remaining steps that stop or replace something, and asks you to confirm
    them. Without a terminal, or with -o json or -o yaml, it does not ask.

    You can resume from another machine, because the store has a copy of the journal. If another process still holds the
    recovery lock, make sure that the process has stopped, and then specify --force-unlock. If there is no recovery to
    resume, the command shows the state of the cluster, as `recover status` does. If you specify the ID of a finished
    recovery, it also retries the copies of the old data that were skipped on this machine.

    Exit status: 69 if the cluster is down and there is no recovery to resume.

    Examples:
      # Resume the unfinished recovery
      etcd-dr recover resume

      # Continue without cp3, which has died during the recovery
      etcd-dr recover resume --assume-lost cp3

      # Resume from another machine after the first machine failed
      etcd-dr recover resume --store s3://backups/etcd --force-unlock
    """
    with _open_unfinished(invocation, options) as session:
        cluster = session.cluster
        cancellation = session.context.cancellation
        prompter = Prompter(invocation.stdin, Screen(invocation.stderr), subject=cluster, cancellation=cancellation)
        confirm_manual_step = prompter.confirm_manual_step if invocation.stdin.isatty() else None
        ports = session.ports(trust_unsigned=options.trust_unsigned, confirm_manual_step=confirm_manual_step)
        recovery_id = session.resolve_recovery_id(options.recovery_id)
        if recovery_id is None:
            return print_past_recovery(
                invocation, session, read_recovery_outcome(max(session.journal().recovery_ids()), session.journal())
            )
        if (lock := find_orphaned_lock(recovery_id, ports)) is not None:
            raise RecoveryError(
                f"there is nothing to resume. The recovery was interrupted before its first step, but {lock.by} "
                "still holds the recovery lock",
                subject=f"recovery {recovery_id}",
                next_step=hint(
                    "Release the lock:",
                    ShellCommand(f"etcd-dr recover abort {recovery_id}"),
                    "Then start a new recovery:",
                    ShellCommand("etcd-dr restore"),
                ),
            )
        recovery_plan = require_plan(recovery_id, ports.journal)
        session.require_nodes(recovery_plan)
        prior_progress = JournalProgress.of(ports.journal.entries(recovery_id))
        position = RecoveryPosition(recovery_plan, prior_progress)
        can_ask = invocation.stdin.isatty() and not options.yes and invocation.output is OutputFormat.TABLE
        command = f"etcd-dr recover resume {recovery_id}{format_flags({'--yes': options.yes})}"
        ask = prompter.ask_for_recipients if can_ask else None
        settle_recipients_to_resume(session, position, command=command, ask=ask)
        lost = choose_lost_nodes(options.lost, position, session, ports, prompter if can_ask else None)
        if prior_progress.state is RecoveryState.IN_PROGRESS:
            all_lost = tuple(check_resume(position, ports, partial(session.current_facts, recovery_plan), lost))
            remaining_plan = without_nodes(recovery_plan, prior_progress, all_lost)
            position = RecoveryPosition(remaining_plan, replace(prior_progress, lost_nodes=all_lost))
        target = session.target.replace(lost_nodes=(*session.target.lost_nodes, *position.progress.lost_nodes))
        ports = (
            replace(session, target=target)
            .for_plan(recovery_plan)
            .ports(trust_unsigned=options.trust_unsigned, confirm_manual_step=confirm_manual_step)
        )
        if can_ask or (session.stores is not None and session.stores.store.signatures.are_required):
            ports = replace(ports, chosen_files=recovery_plan.chosen_files)  # The plan is confirmed or signed.
        if invocation.stdin.isatty():
            if can_ask:
                current = session.current_facts(recovery_plan) if lost else None
                consents = _confirm_resume(invocation, position, lost_before=prior_progress.lost_nodes, current=current)
                ports = _with_consents(session, position, ports, prompter)
                ports = replace(ports, consents=ports.consents | consents)
            ports = platform_cli(recovery_plan.platform).confirm_changed_identities(
                prompter, recovery_plan, ports, done=prior_progress.done
            )
        with (
            hints_for_remaining_nodes(invocation, lambda: recovery_plan),
            keeping_declarations(lost),
            show_progress(
                _progress_screen(invocation), recovery_plan, done=prior_progress.done, verbose=options.verbose
            ) as progress,
        ):
            outcome = resume_recovery(
                recovery_id,
                replace(ports, on_wait=progress.note_wait),
                by=whoami(),
                read_facts=lambda: session.current_facts(recovery_plan),
                force_unlock=options.force_unlock,
                assume_lost=lost,
                on_entry=progress.show,
            )
        if prior_progress.state.is_terminal:
            outcome = with_workloads(invocation, outcome)  # The report has just been written again, without them.
            return print_past_recovery(invocation, session, copy_old_data(outcome, is_retry=True))
        print_outcome(invocation, session, outcome, verbose=options.verbose)
        return 0


def _confirm_resume(
    invocation: Invocation, position: RecoveryPosition, *, lost_before: Sequence[str], current: PlanFacts | None = None
) -> frozenset[str]:
    """Return the consents that the confirmation includes."""
    plan = position.plan
    has_changes = position.disruptive_steps or restored_files_list(position.pending) or plan.chosen_files
    if position.progress.state not in (RecoveryState.NEW, RecoveryState.IN_PROGRESS) or not has_changes:
        return frozenset()
    draw(Screen(invocation.stderr), remaining_changes_page(position), "")
    if plan.chosen_files:
        flags = escape_unprintable(format_flags({"--restore-file": plan.chosen_files}))
        draw(Screen(invocation.stderr), f"The recovery was started with{flags}.", "")
    offered = {machine.name for machine in list_lost_machines(plan, lost_before)}
    lost = position.progress.lost_nodes
    machines = [name for name in machines_to_confirm(plan, lost, current) if name not in offered]
    if machines:
        offer = f"{power_off_statement(machines)} If you are not sure, resume with --yes, which leaves those pods."
        draw(Screen(invocation.stderr), hint_block(offer, label="", style="doubtful"), "")
    abort_hint = hint("To cancel the recovery instead, run:", ShellCommand(f"etcd-dr recover abort {plan.recovery_id}"))
    message = "The cluster is inspected again before anything is stopped or replaced"
    confirm(invocation, message, cluster=plan.cluster, yes=False, preview_hint=abort_hint)
    return power_off_consents(machines)


@click.command("recover abort", cls=Command)
@_recovery_id_argument
@yes_option
@assume_lost_option
@_force_unlock_option
@state_dir_option
@no_store_writes_option
@_trust_recovery_option
@verbose_option
@collect_options("options", UnfinishedRecoveryOptions)
@pass_invocation
def abort(invocation: Invocation, options: UnfinishedRecoveryOptions) -> int:
    """Undo an unfinished recovery.

    Undoes the steps in reverse order. The new data is moved aside, the old data is moved back, and the services that
    were running before are started again. The abort first checks that it can finish, and the prompt states what it
    would lose. At the end, it reports whether etcd and Kubernetes are back. If the recovery never started,
    its lock is released. To undo a finished recovery, run `etcd-dr recover undo`.

    Exit status: 64 if the recovery has finished and the cluster is serving requests, or 69 if it has finished and the
    cluster is down.

    Examples:
      # Undo the unfinished recovery
      etcd-dr recover abort

      # Undo it without cp3, which has died during the recovery
      etcd-dr recover abort --assume-lost cp3
    """
    check_hint = hint("To check the recovery's progress first, run:", ShellCommand("etcd-dr recover status"))
    with _open_unfinished(invocation, options) as session:
        ports = session.ports(trust_unsigned=options.trust_unsigned)
        cluster = session.cluster
        recovery_id = session.resolve_recovery_id(options.recovery_id)
        if recovery_id is None:
            past = read_recovery_outcome(max(session.journal().recovery_ids()), session.journal())
            if exit_status := print_past_recovery(invocation, session, past):
                return exit_status
            return 0 if past.state is RecoveryState.ABORTED else UsageError.exit_status
        lock = find_orphaned_lock(recovery_id, ports)
        if lock is not None:
            message = (
                f"recovery {recovery_id} was interrupted before its first step. Aborting only releases its recovery "
                f"lock, which is held by {lock.by} (state directory {lock.place})"
            )
            confirm(invocation, message, cluster=cluster, yes=options.yes, preview_hint=check_hint)
            release_orphaned_lock(recovery_id, ports)
            message = (
                f"released the recovery lock held by {lock.by} (state directory {lock.place}). Recovery "
                f"{recovery_id} had not run any steps"
            )
            document = ReleasedLockDocument(
                recovery_id=recovery_id, cluster=cluster, state=RecoveryState.ABORTED, warnings=[message]
            )
            invocation.print_result(document, message)
            return 0
        recovery_plan = require_plan(recovery_id, ports.journal)
        session.require_nodes(recovery_plan)
        position = RecoveryPosition(recovery_plan, JournalProgress.of(ports.journal.entries(recovery_id)))
        read_facts = partial(session.current_facts, recovery_plan)
        cancellation = session.context.cancellation
        prompter = Prompter(
            invocation.stdin, Screen(invocation.stderr), subject=cluster, cancellation=cancellation, retry_command=""
        )
        can_ask = invocation.stdin.isatty() and not options.yes
        lost = choose_lost_nodes(options.lost, position, session, ports, prompter if can_ask else None)
        if not options.yes:
            scope = AbortScope(())
            if not position.progress.state.is_terminal:
                scope = preview_abort(recovery_plan, ports, read_facts=read_facts, assume_lost=lost)
            message = _describe_abort(position, session, scope)
            confirm(invocation, message, cluster=recovery_plan.cluster, yes=False, preview_hint=check_hint)
        with (
            keeping_declarations(lost),
            show_progress(_progress_screen(invocation), recovery_plan, verbose=options.verbose) as progress,
        ):
            outcome = abort_recovery(
                recovery_id,
                replace(ports, on_wait=progress.note_wait),
                by=whoami(),
                read_facts=read_facts,
                force_unlock=options.force_unlock,
                assume_lost=lost,
                on_entry=progress.show,
            )
        print_outcome(invocation, session, outcome, verbose=options.verbose)
        return 0


def _describe_abort(position: RecoveryPosition, session: RecoverySession, scope: AbortScope) -> str:
    plan = position.plan
    if description := scope.describe_data_left_in_place(position):
        return f"aborting recovery {plan.recovery_id} loses nothing. {description}"
    sentences = [platform_cli(plan.platform).describe_abort(position, is_serving=partial(_may_be_serving, session))]
    if scope.lost:
        sentences.append(f"Nothing is undone on {', '.join(scope.lost)}, which must stay switched off")
    gone = [*scope.lost, *scope.without_old_data]
    has_moved_data = plan.expected is not None and position.disruption is Disruption.REPLACE
    if has_moved_data and not has_intact_majority(plan.facts, without=gone):
        sentences.append("The old cluster has no quorum, so etcd needs another recovery afterward")
    return ". ".join(sentences)


def _may_be_serving(session: RecoverySession) -> bool:
    current = session.current_state()
    return current is None or current.quorum in (QuorumStatus.HELD, QuorumStatus.CANNOT_TELL)


@click.command("recover status", cls=Command, when_stopped=READ_ONLY_HINT)
@_recovery_id_argument
@state_dir_option
@pass_invocation
def status(invocation: Invocation, *, recovery_id: str | None, state_dir: Path | None) -> int:
    """Show the progress of recoveries.

    Shows who holds the recovery lock and what you can do next. With a recovery ID, shows every step of that recovery.
    If it has finished, and Kubernetes was interrupted, also checks whether the workloads are available now. If there is no
    unfinished recovery, shows when the last recovery ended and the current state of the cluster.

    Exit status: 69 if the cluster is down and there is no unfinished recovery. In that case, run `etcd-dr restore`.

    Examples:
      # Show the progress of recoveries
      etcd-dr recover status
    """
    with open_session(invocation, state_dir=state_dir) as session:
        journal = session.journal()
        cluster = session.cluster
        now = session.context.clock.now()
        archive = session.shared_archive
        if recovery_id is not None:
            recovery_id = session.resolve_recovery_id(recovery_id) or recovery_id
            recovery = read_recovery(recovery_id, journal, archive=archive)
            is_finished = recovery.state is RecoveryState.FINISHED
            availability = _check_workloads(invocation, session, recovery_id) if is_finished else None
            undo = complete_undo(invocation, session, find_undo_command(journal, recovery_id))
            invocation.print_result(
                RecoveryStatusDocument.of(recovery, availability, undo),
                _complete_hints(
                    invocation, [status_page(recovery, now=now), undo_block(undo), availability_page(availability)]
                ),
            )
            return 0
        recoveries = read_recoveries(journal, archive=archive)
        are_all_finished = bool(recoveries) and all(recovery.state.is_terminal for recovery in recoveries)
        current = session.current_state() if are_all_finished else None
        undo_id, undo_command = find_undoable_recovery(journal) or ("", None)
        undo = complete_undo(invocation, session, undo_command)

        def page() -> Page:
            yield (
                status_table(recoveries, now=now)
                if recoveries
                else f"No recoveries of {cluster} found in {journal.location}."
            )
            if are_all_finished:
                yield ["", "No recovery is in progress.", current_status_lines(cluster, current), undo_block(undo)]

        document = RecoveryListDocument(
            cluster=cluster,
            now=CurrentQuorumDocument.of(current) if current is not None else None,
            recoveries=[
                RecoveryStatusDocument.of(recovery, undo=undo if recovery.recovery_id == undo_id else None)
                for recovery in recoveries
            ],
        )
        invocation.print_result(document, _complete_hints(invocation, page()))
        return NoUsableMember.exit_status if current is not None and current.is_down else 0


def _check_workloads(invocation: Invocation, session: RecoverySession, recovery_id: str) -> WorkloadAvailability | None:
    """The nodes are searched for only now, because the rest of `recover status` does not need them."""
    try:
        outcome = read_recovery_outcome(recovery_id, session.journal())
        if not has_workloads(outcome):
            return None
        with open_session(
            invocation, state_dir=session.state_dir, nodes=NodeSearch.OPTIONAL, is_unattended=True
        ) as with_nodes:
            return check_workloads(outcome, with_nodes.ports(), kubeconfig=user_kubeconfig(invocation))
    except Cancelled:
        raise
    except EtcdDrError as error:
        return WorkloadAvailability(checked_at=session.context.clock.now(), problem=str(error))


def _progress_screen(invocation: Invocation) -> Screen | None:
    return None if invocation.options.quiet else Screen(invocation.stderr)


def _read_plan(path: Path) -> Plan:
    try:
        with path.open("rb") as file:
            return parse_plan_file(file.read(MAX_PLAN_BYTES + 1), subject=str(path))
    except OSError as error:
        raise FileUnreadable(
            f"cannot read the plan file: {(error.strerror or str(error)).lower()}",
            subject=str(path),
            next_step=hint("To create a plan file, run:", ShellCommand("etcd-dr recover plan -o json > NEW-FILE")),
        ) from error
