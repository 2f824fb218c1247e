"""The `etcd-dr snapshot import` command, which imports other tools' snapshots from local files or store objects."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

import click

from etcd_dr.cli.backup_argument import find_wal_directory
from etcd_dr.cli.cluster_access import open_cluster, suggest_copies
from etcd_dr.cli.command import Command
from etcd_dr.cli.invocation import Invocation, pass_invocation
from etcd_dr.cli.output import Cell, Page, hint_block, key_value_table
from etcd_dr.cli.parameters import PATH
from etcd_dr.cli.process import cancel_on_signals, whoami
from etcd_dr.cli.snapshots.copying import (
    copies_page,
    copy_between_stores,
    copy_document,
    raise_if_copying_was_cancelled,
)
from etcd_dr.cli.snapshots.formatting import verification_cell
from etcd_dr.cli.snapshots.parameters import label_option, no_copy_option
from etcd_dr.cli.snapshots.save import parse_labels
from etcd_dr.cli.stop_hints import PARTIAL_CHANGES_HINT
from etcd_dr.documents.snapshot_commands import (
    ImportedFileDocument,
    MemberDataDocument,
    RejectedImportDocument,
    SnapshotImportDocument,
)
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.domain.snapshots.selection import parse_time_selector
from etcd_dr.domain.text import format_count, format_size, format_timestamp
from etcd_dr.errors import TimeUnknown, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.copies.sync import StoreSync
from etcd_dr.workflows.external_backups.import_batch import ImportBatchOutcome, import_batch
from etcd_dr.workflows.external_backups.import_file import (
    ImportOutcome,
    ImportRequest,
)


@click.command("snapshot import", cls=Command, when_stopped=PARTIAL_CHANGES_HINT)
@click.argument(
    "files",
    metavar="[PATH]...",
    nargs=-1,
    type=PATH,
    help="Snapshot files, archives or data directories. From any other directory, the newest intact backup is imported.",
)
@click.option(
    "--object",
    "stored_object",
    metavar="KEY",
    multiple=True,
    help="Import this object from the same store. Specify PREFIX/ for all objects under a prefix. Can be repeated.",
)
@click.option(
    "--taken-at", "taken_at_text", metavar="TIME", help="Time when the snapshot was taken, if it cannot be detected."
)
@click.option("--platform", metavar="NAME", help="Platform that the snapshot came from, such as k3s or talos.")
@label_option
@no_copy_option
@pass_invocation
def import_(
    invocation: Invocation,
    *,
    files: tuple[Path, ...],
    stored_object: tuple[str, ...],
    taken_at_text: str | None,
    platform: str | None,
    label: tuple[str, ...],
    no_copy: bool,
) -> int:
    """Import snapshots from other tools into the store.

    Supports plain, gzip, zstd, age and zip files from etcdctl, talos-backup, k3s, RKE2, OpenShift and
    etcd-backup-restore. Each file is verified first. Damaged files are rejected, and duplicates are skipped. If you use
    --object PREFIX/ to import multiple objects, the command reports any unusable objects and continues.

    A stopped member's data directory, or its tar or zip archive, is imported with the writes in its write-ahead log
    (WAL). If its database is destroyed, the WAL is applied to a stored snapshot that it continues.

    Examples:
      # Import a local file
      etcd-dr snapshot import backup.db

      # Import every object under a prefix in the same store
      etcd-dr snapshot import --object old-backups/
    """
    if not files and not stored_object:
        raise UsageError(
            "no file was specified",
            next_step=hint(
                "Specify the file to import, for example:", ShellCommand("etcd-dr snapshot import ./snapshot.db")
            ),
        )
    taken_at = parse_time_selector(taken_at_text).timestamp if taken_at_text is not None else None
    labels = parse_labels(label)
    with (
        cancel_on_signals() as cancellation,
        open_cluster(invocation, invocation.context(cancellation, fail_fast=False), all_stores=True) as access,
    ):
        labels = {**access.target.labels, **labels}
        wal_dir = find_wal_directory(invocation, *files or (), *stored_object or ())
        request = ImportRequest(whoami(), taken_at=taken_at, platform=platform, labels=labels, wal_dir=wal_dir)
        with suggest_copies(access.target):
            toolset = ConfiguredToolset(
                access.target, access.context, access.archive.without_copies, environ=invocation.environment
            ).with_identities()
            batch = import_batch(files or (), stored_object or (), request, dependencies=toolset)
        syncs = copy_between_stores(invocation, access) if batch.imported and not no_copy else []
        raise_if_copying_was_cancelled(syncs)
    if not batch.imported and not batch.rejected:
        invocation.warn(
            "nothing was imported, because there are no files to import under the specified prefix. "
            "A prefix for --object is relative to the root of the bucket or directory."
        )
    invocation.print_result(_import_document(access.cluster, batch, syncs), _import_page(invocation, batch, syncs))
    return batch.rejected[0][1].exit_status if batch.rejected else 0


def _import_document(cluster: str, batch: ImportBatchOutcome, syncs: Sequence[StoreSync]) -> SnapshotImportDocument:
    return SnapshotImportDocument(
        cluster=cluster,
        imported=tuple(_imported_file_document(name, outcome) for name, outcome in batch.imported),
        refused=tuple(
            RejectedImportDocument(file=name, code=error.code, message=error.message) for name, error in batch.rejected
        ),
        stores=tuple(map(copy_document, syncs)),
    )


def _imported_file_document(name: str, outcome: ImportOutcome) -> ImportedFileDocument:
    return ImportedFileDocument(
        file=name,
        snapshot=SnapshotDocument.of(outcome.snapshot),
        is_new=outcome.is_new,
        layers=outcome.layers,
        member_data=MemberDataDocument.of(outcome.replay) if outcome.replay is not None else None,
        warnings=outcome.warnings,
    )


def _import_page(invocation: Invocation, batch: ImportBatchOutcome, syncs: Sequence[StoreSync]) -> Page:
    for index, (name, outcome) in enumerate(batch.imported):
        if index:
            yield ""
        yield key_value_table(_import_rows(name, outcome))
        for warning in outcome.warnings:
            yield hint_block(invocation.hints.complete(warning), label="warning: ")
    for name, error in batch.rejected:
        yield f"not imported: {name}: {error.message}"
        if isinstance(error, TimeUnknown):
            yield hint_block(invocation.hints.complete(error.next_step), label="  next: ")
    yield from copies_page(syncs)


def _import_rows(name: str, outcome: ImportOutcome) -> Iterator[tuple[str, Cell]]:
    manifest = outcome.snapshot.manifest
    database = outcome.snapshot.manifest.database
    yield "file", f"{name}, {' in '.join(reversed(outcome.layers))}" if outcome.layers else name
    if outcome.replay is not None:
        yield "data from", outcome.replay.origin
    yield "snapshot", manifest.id if outcome.is_new else f"{manifest.id} (already in the store)"
    yield "taken", format_timestamp(manifest.taken_at)
    yield (
        "revision",
        f"{database.revision}, {format_count(database.live_keys, 'live key')}, {format_size(database.size_bytes)}",
    )
    yield "verified", verification_cell(outcome.snapshot)
