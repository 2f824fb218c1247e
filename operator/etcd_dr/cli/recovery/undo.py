"""The `etcd-dr recover undo` command, which restores the data that a finished recovery has discarded."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime

import click

from etcd_dr.adapters.local_copies import find_local_copies
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.recovery.old_data_import import TemporaryOldData
from etcd_dr.cli.recovery.parameters import UndoOptions, undo_options
from etcd_dr.cli.recovery.restore import open_restore_session, require_confirmation, run_restore
from etcd_dr.domain.recovery.planning.method_choice import RecoveryChoice
from etcd_dr.domain.recovery.undo import DiscardedData, format_undo_command
from etcd_dr.domain.snapshots.control_plane_files import parse_name
from etcd_dr.domain.snapshots.selection import AtRevision, Selector, parse_selector
from etcd_dr.domain.text import escape_unprintable
from etcd_dr.errors import Cancelled, NothingPossible, PlanStale, RecoveryNotVouched, UsageError
from etcd_dr.hints import ShellCommand, hint, hint_parts
from etcd_dr.wiring.recovery import journal_sources, recoveries_dir
from etcd_dr.workflows.recovery.dialog import RestoreRequest
from etcd_dr.workflows.recovery.planning.choice import parse_plan_choice
from etcd_dr.workflows.recovery.session import RecoverySession
from etcd_dr.workflows.recovery.undo import selection
from etcd_dr.workflows.recovery.undo.source import UndoSearch, UndoSources

_PLAN_WITH_RESTORE_POINT = re.compile(r"^etcd-dr recover plan( --(snapshot|at-revision|at) \S+)+")


@click.command("recover undo", cls=Command)
@click.argument(
    "recovery_id",
    metavar="[RECOVERY]",
    required=False,
    help="Recovery ID or ID prefix. Defaults to the last finished recovery.",
)
@undo_options
@pass_invocation
def undo(invocation: Invocation, *, recovery_id: str | None, options: UndoOptions) -> int:
    """Undo a finished restore or rebuild.

    Restores the newest state that the recovery discarded, from the members' old data or from the safety snapshot. If
    the recovery changed the version of the control plane or replaced control-plane files, that is reverted too.

    An undo is an ordinary restore. It discards all writes since the recovery, shows its plan and its effects on
    workloads, and changes no data until you confirm. You can resume it, abort it, and undo it.

    To undo a recovery that has not finished, run `etcd-dr recover abort`.

    Exit status: 65 if there is nothing to undo, or 69 if the discarded data is unavailable. With --dry-run, as for
    `etcd-dr restore`.

    Examples:
      # Return to the data from before the last rollback
      etcd-dr recover undo

      # Show the effects on workloads, and change nothing
      etcd-dr recover undo --dry-run
    """
    choice = parse_plan_choice(options, now=datetime.now(UTC))
    require_confirmation(invocation, options, has_source=True)
    with open_restore_session(invocation, options, is_store_optional=True) as session, ExitStack() as cleanup:
        old_data = selection.list_old_data(session.control_plane, deadline=session.ports().limits.node_deadline)
        journal = session.journal()
        recoveries = selection.list_recoveries(journal, old_data)
        recovery = selection.select_recovery(recoveries, recovery_id, location=journal.location)
        _require_trusted_journal(session, recovery.id, options.trust_unsigned)
        discarded = selection.describe_recovery(recovery, recoveries)
        command = f"etcd-dr recover undo {shlex.quote(recovery.id)}{options.format_args()}"
        if options.yes and not options.allow_data_loss and not options.dry_run:
            raise UsageError(
                "an undo discards all writes since the recovery, so --yes requires --allow-data-loss",
                subject=f"recovery {recovery.id}",
                next_step=hint("To accept that loss, run:", ShellCommand(f"{command} --allow-data-loss")),
            )
        trusted_snapshots = tuple(set(options.trust_unsigned) - {recovery.id})
        choice = choice.with_options(allow_data_loss=True, trust_unsigned=trusted_snapshots)

        importer = TemporaryOldData(invocation, session, cleanup, taken_at=discarded.undo.discarded_at)
        copies = find_local_copies(recoveries_dir(session.state_dir, session.cluster))
        paths = [copy.path for copy in copies if copy.recovery_id == recovery.id]
        sources = UndoSearch(session, discarded, old_data, paths, importer, choice.options.trust_unsigned).run()
        if sources.revision is None and not discarded.revisions and not sources.obstacles:
            raise selection.nothing_to_undo_error(recovery, recoveries, because="it discarded no readable data")
        choice = _choose_source(choice, discarded, sources, invocation)

        if recovery.plan is None:
            invocation.warn(
                f"the journal of recovery {recovery.id} is not available here. If that recovery replaced control-plane "
                "files, run the undo on the machine that has the journal."
            )
        request = RestoreRequest(choice=choice, command=command, yes=options.yes, is_dry_run=options.dry_run)
        with_source = _with_old_data(invocation, sources, importer) or session
        try:
            return run_restore(invocation, with_source, request, verbose=options.verbose)
        except (Cancelled, PlanStale) as error:
            error.next_step = _repeat_undo_instead_of_restore(error.next_step, command)
            raise
        except NothingPossible as error:
            reviewed = replace(options, yes=False, allow_data_loss=False)
            _suggest_undo_instead_of_plan(error, f"etcd-dr recover undo {recovery.id}{reviewed.format_args()}")
            raise


def _with_old_data(invocation: Invocation, sources: UndoSources, importer: TemporaryOldData) -> RecoverySession | None:
    """Return a session that also has the imported old data, or None if the source is in the store."""
    if sources.imported is None:
        return None
    invocation.note(
        escape_unprintable(
            f"{sources.origin} has the newest discarded data (revision {sources.revision}). It is called snapshot "
            f"{sources.imported.snapshot.id} below"
        )
    )
    return importer.add_to_session(sources.imported)


def _repeat_undo_instead_of_restore(next_step: str, command: str) -> str:
    """The executor suggests a plain restore for a new plan, which would select other data."""
    plain_restore = ShellCommand("etcd-dr restore")
    return hint(*(ShellCommand(command) if part == plain_restore else part for part in hint_parts(next_step)))


def _suggest_undo_instead_of_plan(error: NothingPossible, command: str) -> None:
    """Keep the flags that the planner requires. Its restore point can be old data, which has an ID only in this process."""

    def rewrite(suggested: str) -> str:
        return _PLAN_WITH_RESTORE_POINT.sub(lambda _: command, suggested)

    parts = hint_parts(error.next_step)
    error.next_step = hint(*(ShellCommand(rewrite(p.text)) if isinstance(p, ShellCommand) else p for p in parts))
    error.methods = [{**method, "command": rewrite(method["command"])} for method in error.methods]


def _require_trusted_journal(session: RecoverySession, recovery_id: str, trust_unsigned: Sequence[str]) -> None:
    """A journal from the store selects the data and the files that the undo writes to the nodes."""
    local, *stored = journal_sources(
        session.shared_archive,
        session.cluster,
        state_dir=session.state_dir,
        trust_unsigned=trust_unsigned,
        target=session.target,
    )
    known = len(local.journal.entries(recovery_id)) + 1 if local.journal.plan(recovery_id) is not None else 0
    for source in stored:
        if source.journal.plan(recovery_id) is not None:
            try:
                source.require_trusted(recovery_id, range(known, len(source.journal.entries(recovery_id)) + 1))
            except RecoveryNotVouched as error:
                error.next_step = hint(
                    "Anyone with write access to the store could have forged the journal. If you are sure that the "
                    "recovery is yours, run:",
                    ShellCommand(f"{format_undo_command(recovery_id).text} --trust-unsigned {recovery_id}"),
                )
                raise


def _choose_source(
    choice: RecoveryChoice, discarded: DiscardedData, sources: UndoSources, invocation: Invocation
) -> RecoveryChoice:
    """Return the choice that restores the source, with the version and the files that belong to it."""
    stored = sources.stored
    selector: Selector
    if sources.imported is not None:
        snapshot = sources.imported.snapshot
        selector = parse_selector(str(snapshot.id))
    elif stored is not None:
        snapshot = stored.snapshot
        selector = parse_selector(str(snapshot.id))
        if stored.segments and stored.revision is not None:
            selector = AtRevision(stored.revision, stored.at)
    else:
        raise _unavailable_error(discarded, sources)

    saved_files = snapshot.manifest.control_plane_files
    saved_paths = {parse_name(file.name)[1] for file in saved_files.files} if saved_files is not None else set()
    if lost_paths := [path for path in discarded.replaced_files if path not in saved_paths]:
        invocation.warn(
            escape_unprintable(
                f"the undo keeps these files as the recovery wrote them, because their originals are not available: "
                f"{', '.join(lost_paths)}"
            )
        )
    missing = sources.describe_missing_writes(discarded)
    planned = discarded.undo.replace(
        continues=str(stored.snapshot.id) if stored is not None else "",
        missing=missing,
        obstacles=tuple(sources.obstacles) if missing else (),
    )
    options = choice.options
    return choice.with_restore_point(selector).with_options(
        undo=planned,
        match_snapshot_version=options.match_snapshot_version or planned.has_changed_version,
        restore_files=(*options.restore_files, *(path for path in discarded.replaced_files if path in saved_paths)),
    )


def _unavailable_error(discarded: DiscardedData, sources: UndoSources) -> NothingPossible:
    subject = f"recovery {discarded.undo.recovery_id}"
    if sources.obstacles:
        retry = hint("Then run the undo again:", format_undo_command(discarded.undo.recovery_id))
        return NothingPossible(
            "cannot read the discarded data", subject=subject, next_step=hint(*sources.obstacles, retry)
        )
    stored = "the store has no usable snapshot of it"
    if discarded.safety_snapshot_id:
        stored = f"safety snapshot {discarded.safety_snapshot_id} is missing, damaged or unsigned"
    return NothingPossible(
        f"the discarded data is gone: it is no longer on {', '.join(discarded.revisions)}, this machine has no copy, "
        f"and {stored}",
        subject=subject,
        next_step=hint(
            f"The state directory of {discarded.run_by}, who ran the recovery, may have a copy. If so, run the undo "
            "there. Otherwise, choose another restore point:",
            ShellCommand("etcd-dr snapshot list"),
        ),
    )
