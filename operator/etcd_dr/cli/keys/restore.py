"""The `etcd-dr keys restore` command, which finds a past state of a key range and plans its restore."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from heapq import nlargest

import click

from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.keys.damage import reject_outdated_overwrites
from etcd_dr.cli.keys.formatting import keys_command, with_query
from etcd_dr.cli.keys.options import parse_key_range, parse_prefix
from etcd_dr.cli.keys.parameters import (
    KeySelectionOptions,
    KeySourceOptions,
    KeyWriteOptions,
    selection_options,
    source_options,
    write_options,
)
from etcd_dr.cli.keys.reading import no_keys_hint, prefix_hint
from etcd_dr.cli.keys.sources import KeySources
from etcd_dr.cli.keys.writing import KeyWriter, open_key_writer
from etcd_dr.cli.parameters import collect_options
from etcd_dr.cli.stop_hints import PARTIAL_KEY_WRITES_HINT
from etcd_dr.domain.cluster import format_etcd_id
from etcd_dr.domain.keys.history import PastQuery, RangeDeletion, merge_deletions
from etcd_dr.domain.keys.plan import KeyAction, RestoreMode, choose_destination
from etcd_dr.domain.keys.ranges import KeyRange, escape_bytes
from etcd_dr.domain.keys.undo import describe_request
from etcd_dr.domain.keys.undo_jobs import UndoJob
from etcd_dr.domain.text import format_count
from etcd_dr.errors import Cancelled, EtcdDrError, KeyNotFound, SnapshotNotFound, UsageError
from etcd_dr.hints import ShellCommand, format_flags, hint
from etcd_dr.workflows.keys.kubernetes_guard import check_kubernetes_range
from etcd_dr.workflows.keys.past import PastRange
from etcd_dr.workflows.keys.plan import KeyRestorePlan, open_restore_plan
from etcd_dr.workflows.keys.restore import PlannedKeyRestore

_MAX_OTHER_DELETIONS = 3


@dataclass(frozen=True, kw_only=True)
class KeysRestoreOptions:
    selection: KeySelectionOptions
    source: KeySourceOptions
    overwrite: bool
    prune: bool
    to_prefix: str | None
    write: KeyWriteOptions


@click.command("keys restore", cls=Command, when_stopped=PARTIAL_KEY_WRITES_HINT)
@selection_options
@source_options
@click.option("--overwrite", is_flag=True, help="Also reset existing keys whose values have changed.")
@click.option("--prune", is_flag=True, help="Also delete keys that were created after the restore point.")
@click.option(
    "--to-prefix", metavar="PREFIX", help="Write the keys under this prefix instead of their original prefix."
)
@write_options
@collect_options("options", KeysRestoreOptions)
@pass_invocation
def restore_keys(invocation: Invocation, options: KeysRestoreOptions) -> int:
    """Restore deleted or changed keys in the running cluster.

    Shows the plan and asks for confirmation. By default, only missing keys are created. Keys with a lease are skipped,
    and a key that a client writes after the plan was made is never overwritten. The default source is the latest
    verified snapshot.

    Before any key is overwritten or deleted, its value is saved in the store for `etcd-dr keys undo`. If the restore is
    interrupted, run the same command again.

    Kubernetes data is rejected unless you specify --roll-back-kubernetes, which implies --overwrite and --prune. To
    restore individual Kubernetes objects, use `etcd-dr objects restore`.

    Exit status: 1 if another client wrote a planned key first, a key is too large to write, or the keys that are read
    back differ from the plan.

    Examples:
      # Restore the keys that were deleted under a prefix
      etcd-dr keys restore --prefix /apisix/routes/ --before-deletion

      # Preview resetting a prefix to its state at 10:42 UTC
      etcd-dr keys restore --prefix /app/ --at 10:42 --overwrite --prune --dry-run

      # Restore a copy under another prefix for inspection
      etcd-dr keys restore --prefix /app/ --from latest --to-prefix /app-copy/
    """
    key_range = parse_key_range(options.selection)
    to_prefix = None
    if options.to_prefix is not None:
        to_prefix = parse_prefix(options.to_prefix, escaped=options.selection.escaped, flag="--to-prefix")
    destination = choose_destination(key_range, to_prefix)
    _require_past_source(invocation, options)
    roll_back = options.write.roll_back_kubernetes
    mode = RestoreMode(overwrite=options.overwrite or roll_back, prune=options.prune or roll_back)
    query = _requested_query(options)
    request = describe_request("restore", key_range, to_prefix, mode.overwrite, mode.prune, query.format_args())

    with open_key_writer(invocation, options.write) as writer, ExitStack() as stack:
        resumes = writer.undo_store.find_resumable(request, destination)
        past = stack.enter_context(_open_source(writer, options, key_range, resumes))
        _require_newest_deletion(options, past)
        if not past.keys:
            raise KeyNotFound(
                f"no matching keys in the source ({past.headline}), so nothing was changed",
                subject=str(key_range),
                next_step=no_keys_hint(invocation, past, options.source),
            )
        check_kubernetes_range(
            writer.client,
            destination,
            past.keys,
            roll_back=roll_back,
            source_range=key_range,
            is_source_complete=past.is_complete,
        )
        plan = stack.enter_context(
            open_restore_plan(past, writer.client, mode, to_prefix, writer.toolset.scratch, writer.context)
        )
        reject_outdated_overwrites(_outdated_overwrites(plan, past))
        restore = PlannedKeyRestore(plan, past, request, resumes, query=query)
        writer.show_plan(restore)
        _warn_about_source(invocation, options, restore)
        status = writer.run(restore, repeat_command=_restore_command(options, past.pinned))
        _report_other_deletions(invocation, options, past)
        return status


def _outdated_overwrites(plan: KeyRestorePlan, past: PastRange) -> list[str]:
    """Return the keys under a prefix that the plan overwrites with a version that may be outdated."""
    if past.damage is None or past.key_range.is_single_key:
        return []
    return [
        escape_bytes(entry.key)
        for entry in plan.entries(KeyAction.OVERWRITE)
        if entry.wanted and past.damage.affects(entry.wanted.revision, past.revision)
    ]


def _requested_query(options: KeysRestoreOptions) -> PastQuery:
    source = options.source
    return PastQuery(source.from_, source.at, source.revision, source.before_deletion)


def _require_past_source(invocation: Invocation, options: KeysRestoreOptions) -> None:
    """Reject a restore of the current state onto itself, which would report that no key is missing."""
    query = _requested_query(options)
    if query == PastQuery() and invocation.target().store is None:
        reason = "no source is specified, and no store is configured"
    elif query == PastQuery(from_="now") and options.to_prefix is None:
        reason = "--from now selects the current keys"
    else:
        return
    raise UsageError(
        f"cannot determine which state to restore: {reason}",
        next_step=_before_deletion_hint(options),
    )


def _require_newest_deletion(options: KeysRestoreOptions, past: PastRange) -> None:
    if (error := past.newer_source_error) is not None:
        error.message = f"cannot determine the most recent deletion, so nothing was changed: {error.message}"
        error.next_step = hint(
            error.next_step,
            f"The readable sources show {past.deletion}, which may be an older deletion. To restore these keys, run:",
            _restore_command(options, past.pinned),
        )
        raise error


@contextmanager
def _open_source(
    writer: KeyWriter, options: KeysRestoreOptions, key_range: KeyRange, resumes: UndoJob | None
) -> Iterator[PastRange]:
    source = with_query(options.source, resumes.pinned) if resumes else options.source
    sources = KeySources(writer.invocation, writer.context, source)
    ignored = writer.undo_store.ignored_revisions(key_range, from_=source.from_) if source.before_deletion else ()
    selects_by_time = _requested_query(options) == PastQuery(at=options.source.at)
    with ExitStack() as stack:
        try:
            past = stack.enter_context(sources.open_past(key_range, ignored_revisions=ignored))
        except Cancelled:
            raise
        except EtcdDrError as error:
            if resumes is not None:
                error.message = f"cannot read the source of the interrupted restore {resumes.id}: {error.message}"
                error.next_step = hint(
                    error.next_step,
                    "To start a new restore, specify another source. To revert the interrupted restore, run:",
                    ShellCommand(f"etcd-dr keys undo {resumes.id}"),
                )
            elif isinstance(error, KeyNotFound):
                error.next_step = prefix_hint(writer.invocation, key_range, source) or error.next_step
            elif isinstance(error, SnapshotNotFound) and selects_by_time:
                error.next_step = _before_deletion_hint(options)
            raise
        yield past


def _warn_about_source(invocation: Invocation, options: KeysRestoreOptions, restore: PlannedKeyRestore) -> None:
    past = restore.past
    if past.cluster_id is not None and past.cluster_id != restore.plan.cluster_id:
        invocation.warn(
            f"the source is from etcd cluster {format_etcd_id(past.cluster_id)}, but the target is etcd cluster "
            f"{format_etcd_id(restore.plan.cluster_id)}. Check that you selected the intended source and endpoints."
        )
    if _requested_query(options) == PastQuery():
        note = "note: the default source is a snapshot, which does not contain any later changes."
        invocation.note(invocation.hints.complete(hint(note, _before_deletion_hint(options))))

    largest = max(past.other_deletions, key=lambda deletion: deletion.missing_count, default=None)
    if largest is None or past.deletion is None:
        return
    if largest.missing_count > past.deletion.key_count:
        advice = hint("this plan does not cover a larger deletion.", _missing_keys_hint(options, largest))
        invocation.warn(invocation.hints.complete(advice))
    elif not (options.write.dry_run or options.write.yes):
        invocation.note(f"note: this plan does not cover {_describe_other_deletions(past)}.")


def _report_other_deletions(invocation: Invocation, options: KeysRestoreOptions, past: PastRange) -> None:
    """End the output with the deleted keys that the restore does not include."""
    list_command = keys_command("list", past.key_range, replace(options.source, before_deletion=False), "--deleted")
    if past.unsearched_until:
        note = f"note: deletions up to revision {past.unsearched_until} were not searched. To search the backups, run:"
        invocation.note(invocation.hints.complete(hint(note, list_command)))
    if not past.other_deletions:
        return
    merged = merge_deletions(past.other_deletions)
    largest = nlargest(_MAX_OTHER_DELETIONS, merged, key=lambda deletion: deletion.missing_count)
    parts = [f"this restore does not include {_describe_other_deletions(past)}."]
    if len(past.other_deletions) > len(largest):
        parts.append(hint("To list the keys, run:", list_command))
    # The newest state comes first, because an older state can have outdated values of the same keys.
    parts += (_missing_keys_hint(options, deletion) for deletion in merged if deletion in largest)
    invocation.warn(invocation.hints.complete(hint(*parts)))


def _describe_other_deletions(past: PastRange) -> str:
    keys = format_count(sum(deletion.missing_count for deletion in past.other_deletions), "missing key")
    return f"{keys} from {format_count(len(past.other_deletions), 'earlier deletion')}"


def _missing_keys_hint(options: KeysRestoreOptions, deletion: RangeDeletion) -> str:
    command = _restore_command(replace(options, overwrite=False, prune=False), deletion.query)
    return hint(f"To restore {deletion.describe_missing()}, run:", command)


def _before_deletion_hint(options: KeysRestoreOptions) -> str:
    return hint(
        "To restore the keys as they were just before their most recent deletion, run:",
        _restore_command(options, PastQuery(before_deletion=True)),
    )


def _restore_command(options: KeysRestoreOptions, query: PastQuery) -> ShellCommand:
    """Return the user's command with another source. It omits --yes, because the plan may be different."""
    key_range = parse_key_range(options.selection)
    write = KeyWriteOptions(roll_back_kubernetes=options.write.roll_back_kubernetes, dry_run=options.write.dry_run)
    source = with_query(options.source, query)
    flags = format_flags({"--overwrite": options.overwrite, "--prune": options.prune})
    selection = key_range.format_args()
    if options.to_prefix is not None:
        to_prefix = parse_prefix(options.to_prefix, escaped=options.selection.escaped, flag="--to-prefix")
        selection += " --to-prefix" + KeyRange(to_prefix).format_args().removeprefix("--prefix")
    return ShellCommand(f"etcd-dr keys restore {selection}{source.format_args()}{flags}{write.format_args()}")
