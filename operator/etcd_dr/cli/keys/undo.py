"""The `etcd-dr keys undo` command, which lists or reverts earlier restores."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.keys.undo_access import open_undo_store
from etcd_dr.cli.keys.writing import open_key_writer
from etcd_dr.cli.output import Page, hint_block, table
from etcd_dr.commands import KeysUndoCommand
from etcd_dr.documents.key_restore import UndoJobDocument, UndoListDocument
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.undo_jobs import UndoJob
from etcd_dr.errors import UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.keys.kubernetes_guard import check_kubernetes_range, check_rollback_undo
from etcd_dr.workflows.keys.restore import PlannedKeyRestore


def undo_restore(invocation: Invocation, options: KeysUndoCommand) -> int:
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
        repeated = options.replace(write=options.write.replace(yes=False))
        return writer.run(restore, repeat_command=ShellCommand(f"etcd-dr keys undo{repeated.format_args()}"))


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
