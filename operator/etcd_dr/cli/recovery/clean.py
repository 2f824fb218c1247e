"""The `etcd-dr recover clean` command, which deletes the old data that recoveries have left."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path

import click

from etcd_dr.adapters.journal import LocalWorkDirectories
from etcd_dr.adapters.local_copies import find_local_copies
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, confirm, pass_invocation
from etcd_dr.cli.output import OutputFormat, Page, Screen, draw, hint_block
from etcd_dr.cli.parameters import dry_run_option, yes_option
from etcd_dr.cli.recovery.parameters import state_dir_option
from etcd_dr.cli.recovery.prompts import Prompter
from etcd_dr.cli.recovery.session_setup import NodeSearch, open_session
from etcd_dr.documents.cleanup import CleanupDocument, OldFilesDocument, UncheckedNodeDocument
from etcd_dr.domain.findings import Severity
from etcd_dr.domain.recovery.cleanup import CleanupEntry, DeletionLoss
from etcd_dr.domain.text import escape_unprintable, format_count, format_size
from etcd_dr.hints import hint
from etcd_dr.wiring.recovery import recoveries_dir
from etcd_dr.workflows.recovery.cleanup import Cleanup, plan_cleanup, run_cleanup
from etcd_dr.workflows.recovery.session import RecoverySession, require_tls_verification

_STOPPED_HINT = "Data that was already deleted is not restored. Run the same command again to finish."


@click.command("recover clean", cls=Command, when_stopped=_STOPPED_HINT)
@click.argument(
    "recovery_id", metavar="[RECOVERY]", required=False, help="Recovery ID or ID prefix. Defaults to all recoveries."
)
@click.option(
    "--allow-data-loss",
    is_flag=True,
    help="Also delete data whose last writes exist nowhere else. With RECOVERY, delete even the only copy of its data.",
)
@dry_run_option
@yes_option
@state_dir_option
@pass_invocation
def clean(
    invocation: Invocation,
    *,
    recovery_id: str | None,
    allow_data_loss: bool,
    dry_run: bool,
    yes: bool,
    state_dir: Path | None,
) -> int:
    """Delete the old data that recoveries have left.

    Lists the old data directories, replaced files and staged data on the nodes, and the copies on this machine. After
    you confirm, deletes those whose content is also in the cluster or in a verified snapshot. If that copy lacks only
    the last writes, asks whether to delete them too. The other items are kept. Nothing is deleted while a recovery is
    unfinished, or if the cluster does not have quorum.

    Exit status: 1 if something is kept, or if a node could not be checked.

    Examples:
      # Show the old data, and what would be deleted
      etcd-dr recover clean --dry-run

      # Delete the only copy of the data that a restore has discarded
      etcd-dr recover clean 20260820T03 --allow-data-loss
    """
    with open_session(
        invocation,
        state_dir=state_dir,
        nodes=NodeSearch.OPTIONAL,
        verbose=False,
        is_unattended=yes,
    ) as session:
        require_tls_verification(session.target)
        directory = recoveries_dir(session.state_dir, session.cluster)
        local_files = [copy.as_old_files() for copy in find_local_copies(directory)]
        cleanup = plan_cleanup(session, local_files, id_prefix=recovery_id, allows_data_loss=allow_data_loss)
        if invocation.stdin.isatty() and not (yes or dry_run):
            cleanup = _ask_about_last_writes(invocation, session, cleanup)
        complete = invocation.hints.complete
        warnings = cleanup.warnings
        listing = list(_deletion_page(cleanup.deletable, warnings, complete))
        invocation.print_text(listing)
        if cleanup.deletable and not dry_run:
            if invocation.output is not OutputFormat.TABLE and not yes:
                draw(Screen(invocation.stderr), listing)
            confirm(invocation, _describe_deletion(cleanup.deletable), cluster=session.cluster, yes=yes)
            cleanup = run_cleanup(session, cleanup, LocalWorkDirectories(directory))
        document = CleanupDocument(
            cluster=session.cluster,
            dry_run=dry_run,
            deleted=[_entry_document(entry) for entry in cleanup.deletable],
            kept=[_entry_document(entry) for entry in cleanup.kept],
            freed_bytes=_total_bytes(cleanup.deletable),
            unchecked=[UncheckedNodeDocument(node=node, problem=text) for node, text in cleanup.unchecked.items()],
            warnings=warnings,
        )
        invocation.print_result(document, _result_page(cleanup, complete, is_dry_run=dry_run))
        return Severity.WARNING.exit_status if cleanup.kept or cleanup.unchecked else 0


def _ask_about_last_writes(invocation: Invocation, session: RecoverySession, cleanup: Cleanup) -> Cleanup:
    entries = [entry for entry in cleanup.kept if entry.loss is DeletionLoss.LAST_WRITES]
    if not entries:
        return cleanup
    screen = Screen(invocation.stderr)
    reasons = dict.fromkeys(f"recovery {entry.files.recovery_id}: {entry.reason}" for entry in entries)
    draw(screen, "The last writes in some of the old data may exist nowhere else:")
    draw(screen, [hint_block(escape_unprintable(reason), label="- ") for reason in reasons])
    prompter = Prompter(
        invocation.stdin, screen, subject=session.cluster, cancellation=session.context.cancellation, retry_command=""
    )
    response = prompter.choose(f"Delete this data too, {_count(entries)}?", ("yes", "no"), default="no")
    return cleanup.allowing(DeletionLoss.LAST_WRITES) if response == "yes" else cleanup


def _deletion_page(entries: Sequence[CleanupEntry], warnings: Sequence[str], complete: Callable[[str], str]) -> Page:
    if entries:
        yield "To be deleted:", "strong"
        yield _entry_lines(entries)
        yield ""
    for warning in warnings:
        yield [hint_block(complete(warning), label="warning: ", style="doubtful"), ""]


def _result_page(cleanup: Cleanup, complete: Callable[[str], str], *, is_dry_run: bool) -> Page:
    if cleanup.kept:
        yield "Kept:", "strong"
        yield _entry_lines(cleanup.kept)
        next_steps = [*(entry.remedy for entry in cleanup.kept), *(entry.discard_hint for entry in cleanup.kept)]
        yield [hint_block(complete(hint(*dict.fromkeys(next_steps)))), ""]
    for node, problem in cleanup.unchecked.items():
        advice = "If the machine still exists, fix the access to it, and run this command again."
        text = hint(escape_unprintable(f"{node} was not checked, and may still have old data: {problem}"), advice)
        yield hint_block(text, label="warning: ", style="doubtful")
    if not cleanup.entries:
        yield "No old data was found elsewhere." if cleanup.unchecked else "No old data was found."
        return
    deleted = f"{'Would delete' if is_dry_run else 'Deleted'} {_count(cleanup.deletable)}"
    yield f"{deleted}, and {'would keep' if is_dry_run else 'kept'} {_count(cleanup.kept)}."


def _entry_lines(entries: Sequence[CleanupEntry]) -> Page:
    """List the items of each recovery together, and state each reason once."""
    groups: dict[tuple[str, str], list[CleanupEntry]] = defaultdict(list)
    for entry in entries:
        groups[entry.files.recovery_id, entry.reason].append(entry)
    for (_, reason), group in sorted(groups.items()):
        for entry in group:
            yield escape_unprintable(f"{format_size(entry.files.size_bytes):>9}  {entry.files.label}"), "whole"
        style = "weak" if group[0].loss is DeletionLoss.NOTHING else "bad"
        yield hint_block(escape_unprintable(reason), label=" " * 11, style=style)


def _describe_deletion(entries: Sequence[CleanupEntry]) -> str:
    losses = sum(entry.loss is not DeletionLoss.NOTHING for entry in entries)
    loss = f". {losses} of them may have data that exists nowhere else" if losses else ""
    return f"{_count(entries)} will be permanently deleted{loss}"


def _count(entries: Sequence[CleanupEntry]) -> str:
    return f"{format_count(len(entries), 'item')} ({format_size(_total_bytes(entries))})" if entries else "nothing"


def _total_bytes(entries: Sequence[CleanupEntry]) -> int:
    return sum(entry.files.size_bytes for entry in entries)


def _entry_document(entry: CleanupEntry) -> OldFilesDocument:
    files = entry.files
    return OldFilesDocument(
        recovery_id=files.recovery_id,
        node=files.node or None,
        paths=tuple(map(escape_unprintable, files.paths)),
        kind=files.kind,
        size_bytes=files.size_bytes,
        reason=escape_unprintable(entry.reason),
        snapshot_id=entry.snapshot_id or None,
        may_be_only_copy=entry.loss is not DeletionLoss.NOTHING,
        next_step=hint(entry.remedy, entry.discard_hint),
    )
