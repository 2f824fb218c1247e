"""The `etcd-dr keys undo` command, which lists or reverts earlier restores."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass, replace

import click

from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.keys.parameters import KeyWriteOptions, write_options
from etcd_dr.cli.keys.undo_access import open_undo_store
from etcd_dr.cli.keys.writing import open_key_writer
from etcd_dr.cli.output import Page, hint_block, table
from etcd_dr.cli.parameters import collect_options
from etcd_dr.cli.stop_hints import PARTIAL_KEY_WRITES_HINT
from etcd_dr.documents.key_restore import UndoJobDocument, UndoListDocument
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.undo_jobs import UndoJob
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, format_flags, hint
from etcd_dr.workflows.keys.kubernetes_guard import check_kubernetes_range, check_rollback_undo
from etcd_dr.workflows.keys.restore import PlannedKeyRestore


@dataclass(frozen=True, kw_only=True)
class KeysUndoOptions:
    id: str | None
    overwrite: bool
    trust_unsigned: tuple[str, ...]
    write: KeyWriteOptions


@click.command("keys undo", cls=Command, when_stopped=PARTIAL_KEY_WRITES_HINT)
@click.argument("id", metavar="[ID]", required=False, help="ID that `keys restore` printed.")
@click.option("--overwrite", is_flag=True, help="Also revert keys that have changed since the restore.")
@click.option(
    "--trust-unsigned",
    metavar="ID",
    multiple=True,
    help="Use this undo record even if it has no trusted signature. Can be repeated.",
)
@write_options
@collect_options("options", KeysUndoOptions)
@pass_invocation
def undo_restore(invocation: Invocation, options: KeysUndoOptions) -> int:
    """Revert the changes of an earlier `keys restore`.

    Shows the plan and asks for confirmation. Keys that have changed since the restore are kept, unless you specify
    --overwrite. Without an ID, lists the restores that can be reverted.

    To undo a deletion by another client, use `etcd-dr keys restore --before-deletion`.

    Exit status: 1 if a key was not reverted because it has changed since the restore or is too large to write, or if
    the keys that are read back differ from the plan.

    Examples:
      # List the restores that can be reverted
      etcd-dr keys undo

      # Preview reverting a restore
      etcd-dr keys undo 20260820T104500Z-0123456789ab --dry-run
    """
    if options.id is None and not (options.overwrite or options.write.format_args()):
        _list_jobs(invocation)
        return 0
    if not options.id:  # `keys undo $UNSET --yes` must not report success.
        raise UsageError(
            "the ID of the restore to undo is missing",
            next_step=hint("List the restores:", ShellCommand("etcd-dr keys undo")),
        )

    roll_back = options.write.roll_back_kubernetes
    overwrite = options.overwrite or roll_back
    with (
        open_key_writer(invocation, options.write) as writer,
        writer.undo_store.open_plan(options.id, overwrite=overwrite, trust_unsigned=options.trust_unsigned) as undo,
    ):
        check_kubernetes_range(writer.client, undo.plan.destination, undo.past.keys, roll_back=roll_back, is_undo=True)
        if roll_back and not options.overwrite:
            check_rollback_undo(undo.plan, undo.past.revision, writer.client, writer.context)
        restore = PlannedKeyRestore(undo.plan, undo.past, undo.request, undo.resumes, undoes=undo.job)
        writer.show_plan(restore)
        if undo.job.undone_by is not None:
            invocation.note(f"note: `keys undo` has already run for this restore, as {undo.job.undone_by}.")
        if roll_back:
            invocation.warn(
                "only the keys that the rollback wrote are reverted. If an API server has run since the rollback, its "
                "changes to other keys remain, and may be inconsistent with the reverted objects."
            )
        flags = format_flags({"--overwrite": options.overwrite, "--trust-unsigned": options.trust_unsigned})
        flags += replace(options.write, yes=False).format_args()
        return writer.run(restore, repeat_command=ShellCommand(f"etcd-dr keys undo {shlex.quote(options.id)}{flags}"))


def _list_jobs(invocation: Invocation) -> None:
    with open_undo_store(invocation, invocation.context()) as store:
        jobs = [(job, store.key_range_of(job)) for job in store.list_jobs()]
    document = UndoListDocument(restores=[UndoJobDocument.of(job, key_range) for job, key_range in jobs])
    invocation.print_result(document, _jobs_page(invocation, jobs))


def _jobs_page(invocation: Invocation, jobs: Sequence[tuple[UndoJob, KeyRange | None]]) -> Page:
    if jobs:
        rows = [
            (job.id, str(key_range or "unknown"), job.counts.total, _describe_status(job), job.created_by)
            for job, key_range in jobs
        ]
        yield table(("ID", "RANGE", "KEYS", "STATUS", "USER"), rows, right=("KEYS",))
        if any(key_range is None for _, key_range in jobs):
            yield "To show the range of an encrypted record, specify --identity FILE."
        advice = hint("To preview reverting a restore, run:", ShellCommand("etcd-dr keys undo ID --dry-run"))
    else:
        advice = hint(
            "No restores were found in the store. To undo a deletion by another client, run:",
            ShellCommand("etcd-dr keys restore --prefix PREFIX --before-deletion"),
        )
    yield hint_block(invocation.hints.complete(advice), label="")


def _describe_status(job: UndoJob) -> str:
    parts = [job.status.value]
    if job.undoes is not None:
        parts.append(f"undoes {job.undoes}")
    if job.undone_by is not None:
        parts.append(f"see undo {job.undone_by}")
    if not job.is_trusted:
        parts.append("no trusted signature")
    return ", ".join(parts)
