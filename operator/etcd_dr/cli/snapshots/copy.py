"""The `etcd-dr snapshot copy` command, which copies a cluster's backups to another store."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import replace

import click

from etcd_dr.cli.cluster_access import ClusterAccess
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Page
from etcd_dr.cli.parameters import PATH_TEXT, dry_run_option
from etcd_dr.cli.process import cancel_on_signals
from etcd_dr.cli.snapshots.copying import copy_document, describe_copied, describe_errors
from etcd_dr.cli.snapshots.selection import resolve_snapshot
from etcd_dr.cli.snapshots.store_move import record_move_after_copy
from etcd_dr.cli.snapshots.stores import find_cluster_destination, is_same_store, open_stores, store_label
from etcd_dr.config.chart_credentials import missing_credentials_error
from etcd_dr.config.stores.argument import resolve_store
from etcd_dr.config.stores.section import StoreSection
from etcd_dr.documents.copy_commands import SnapshotCopyDocument
from etcd_dr.domain.snapshots.selection import parse_selector
from etcd_dr.domain.text import format_count, format_duration
from etcd_dr.errors import Cancelled, SnapshotNotFound, SnapshotNotVouched, StoreMisconfigured, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.wiring.stores import layout_of, open_store
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.copies.outcome import CopyDestination, CopyProblem
from etcd_dr.workflows.copies.sync import StoreSync, sync_store
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.index import update_index

_PARTIAL_COPY_HINT = "The snapshots that were already copied are kept. Run the same command again to copy the rest."


@click.command("snapshot copy", cls=Command, when_stopped=_PARTIAL_COPY_HINT)
@click.argument("snapshots", metavar="[SNAPSHOT]...", nargs=-1, help="Snapshot IDs, ID prefixes or `latest`.")
@click.option(
    "--to",
    type=PATH_TEXT,
    metavar="STORE",
    required=True,
    help="Destination: a directory, a bucket URL or the name of a configured store.",
)
@dry_run_option
@pass_invocation
def copy(invocation: Invocation, *, snapshots: tuple[str, ...], to: str, dry_run: bool) -> int:
    """Copy backups to another store.

    Copies the snapshots, the change log, undo records and the records of finished recoveries. If you specify snapshots,
    only those snapshots are copied. The data is not decrypted, so no age identity is required. Each copy is read back
    and verified. To resume an interrupted copy, run the command again.

    The source is --store, or else all of the cluster's other stores. If the destination is one of the cluster's stores,
    it receives only the backups that its retention policy keeps. Snapshots that etcd-dr deleted from the destination
    are not copied again. Neither restriction applies to snapshots that you specify.

    Exit status: nonzero if anything could not be copied, or if a source could not be read.

    Examples:
      # Bring a configured store up to date
      etcd-dr snapshot copy --to offsite

      # Preview a move from a directory to a bucket
      etcd-dr snapshot copy --store /mnt/etcd --to gs://backups/etcd --dry-run

      # Copy the latest snapshot to a removable disk
      etcd-dr snapshot copy latest --to /media/disk
    """
    with (
        cancel_on_signals() as cancellation,
        open_stores(invocation, invocation.context(cancellation)) as access,
    ):
        context = access.context
        started = context.clock.monotonic()
        section = _resolve_destination(invocation, access, to)
        sources = _select_sources(access, section)
        only = _select_snapshots(invocation, sources, snapshots) if snapshots else None
        with closing(open_store(section, context, access.target.store_keys)) as store:
            archive = Archive(store, layout_of(section, access.cluster), context, name=store_label(section))
            configured = find_cluster_destination(invocation, section, archive)
            destination = configured or CopyDestination(archive)
            sync = sync_store(sources, destination, only=only, dry_run=dry_run, with_removal_history=configured is None)
            if sync.error is None and destination.requires_trust and store.signatures.are_required:
                usable = [source for source in sources if source.name not in sync.outcome.source_errors]
                sync.outcome.problems += _untrusted_problems(usable, archive, only, expired=sync.outcome.expired)
            _raise_if_nothing_to_report(sync, sources)
            if sync.error is None and archive.cache.has_changed_snapshots:
                update_index(archive)
            if sync.error is None and only is None and not dry_run:
                record_move_after_copy(invocation, access, sources, section, archive)
        seconds = context.clock.monotonic() - started

    document = SnapshotCopyDocument(
        cluster=access.cluster,
        dry_run=dry_run,
        sources=tuple(source.name for source in sources),
        destination=copy_document(sync),
        duration_seconds=seconds,
    )
    invocation.print_result(document, _result_page(sync, seconds, dry_run=dry_run))
    if sync.first_error is None:
        return 0
    invocation.warn(invocation.hints.complete(hint(*describe_errors(sync))))
    return sync.first_error.exit_status


def _resolve_destination(invocation: Invocation, access: ClusterAccess, text: str) -> StoreSection:
    config = invocation.config()
    configured = config.stores if config is not None else ()
    try:
        resolved = resolve_store(text, configured_stores=configured)
    except ValueError as error:
        raise UsageError(str(error), subject="--to") from error
    if resolved.ambiguity:
        raise StoreMisconfigured(resolved.ambiguity, subject=f"--to {text}", next_step=resolved.next_step)
    if resolved.note:
        invocation.note(f"note: --to: {resolved.note}")
    section, cluster = resolved.folder_of or (resolved.section, access.cluster)
    if cluster != access.cluster:
        raise UsageError(
            f"the destination is the folder of cluster {cluster}, but the selected cluster is {access.cluster}",
            subject="--to",
            next_step=f"Remove /v1/{cluster} from the end of the destination.",
        )
    secrets = access.target.chart_secrets
    if secrets is not None and (missing := missing_credentials_error(section, secrets, invocation.environment)):
        raise missing
    return section


def _select_sources(access: ClusterAccess, destination: StoreSection) -> list[Archive]:
    if access.target.external_backups is not None:
        raise UsageError(
            "external backups cannot be copied to another store",
            subject=f"cluster {access.cluster}",
            next_step="Import the files into the other store with `etcd-dr snapshot import`.",
        )
    stores = zip(access.target.stores, access.archive.per_store, strict=True)
    sources = [
        replace(archive, name=store_label(store.section))
        for store, archive in stores
        if not is_same_store(store.section, destination)
    ]
    if not sources:
        raise UsageError(
            "the destination is the same store as the source",
            subject=store_label(destination),
            next_step=hint(
                "Specify another destination with --to, or another source with --store.",
                "If these are different buckets with the same name, specify the endpoint or account of both."
                if destination.directory is None
                else "",
            ),
        )
    return sources


def _select_snapshots(invocation: Invocation, sources: Sequence[Archive], arguments: Sequence[str]) -> set[str]:
    catalog = read_catalog(replace(sources[0], copies=tuple(sources[1:])))
    selectors = map(parse_selector, arguments)
    return {str(resolve_snapshot(invocation, catalog, selector, uses_content=False).id) for selector in selectors}


def _raise_if_nothing_to_report(sync: StoreSync, sources: Sequence[Archive]) -> None:
    outcome = sync.outcome
    if isinstance(sync.error, Cancelled):
        raise sync.error
    if describe_copied(outcome) or outcome.present or outcome.expired or sync.problems:
        return
    if sync.error is not None:
        sync.error.next_step = hint(sync.error.next_step, "Then run the same command again to resume the copy.")
        raise sync.error
    raise SnapshotNotFound(
        f"there are no snapshots of cluster {sources[0].cluster} to copy",
        subject=", ".join(source.name for source in sources),
        next_step=hint("Check the source store and the cluster name:", ShellCommand("etcd-dr snapshot list")),
    )


def _untrusted_problems(
    sources: Sequence[Archive], main: Archive, only: set[str] | None, *, expired: Sequence[str]
) -> Iterator[CopyProblem]:
    """Report the snapshots that the main store did not accept, because they have no trusted signature."""
    for snapshot in read_catalog(replace(main, copies=tuple(sources))).unsigned:
        name = snapshot.summary.id
        holder = snapshot.locations[0].store
        if holder != main.name and name not in expired and (only is None or name in only):
            error = SnapshotNotVouched(
                "the snapshot has no trusted signature",
                next_step=hint(
                    "If you know who took the snapshot, sign it, and then copy it again:",
                    ShellCommand(f"etcd-dr snapshot sign --store {shlex.quote(holder)} {name}"),
                ),
            )
            yield CopyProblem(name, error)


def _result_page(sync: StoreSync, seconds: float, *, dry_run: bool) -> Page:
    outcome = sync.outcome
    copied = describe_copied(outcome)
    if dry_run:
        yield from outcome.copied
        yield f"dry run: would copy {copied or 'nothing'} to {sync.store}"
    elif copied:
        yield f"copied {copied} to {sync.store} in {format_duration(seconds)}"
    elif sync.first_error is None:
        yield f"nothing to copy to {sync.store}"
    if outcome.present:
        yield f"skipped {format_count(len(outcome.present), 'snapshot')} that the destination already holds"
    if outcome.expired:
        yield f"skipped {format_count(len(outcome.expired), 'snapshot')} that the destination has deleted or does not retain"
    if sync.first_error is not None:
        yield "the copy is incomplete", "bad"
