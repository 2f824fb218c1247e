"""The `etcd-dr snapshot import` command, which imports other tools' snapshots from local files or store objects."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from etcd_dr.cli.cluster_access import ClusterAccess, open_cluster, suggest_copies
from etcd_dr.cli.invocation import Invocation
from etcd_dr.cli.output import Cell, Page, hint_block, key_value_table
from etcd_dr.cli.process import cancel_on_signals, whoami
from etcd_dr.cli.snapshots.copying import (
    copies_page,
    copy_between_stores,
    copy_document,
    raise_if_copying_was_cancelled,
)
from etcd_dr.cli.snapshots.formatting import verification_cell
from etcd_dr.cli.snapshots.save import parse_labels
from etcd_dr.commands import SnapshotImportCommand
from etcd_dr.documents.snapshot_commands import ImportedFileDocument, RejectedImportDocument, SnapshotImportDocument
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.domain.external_backups.scan_plan import ListedBackupFile, with_utc_offsets
from etcd_dr.domain.snapshots.selection import parse_time_selector
from etcd_dr.domain.text import format_count, format_size, format_timestamp
from etcd_dr.errors import EtcdDrError, FileUnreadable, TimeUnknown, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.external_backups.import_file import (
    NOT_A_SNAPSHOT,
    ImportOutcome,
    ImportRequest,
    foreign_objects,
    import_file,
    import_object,
)
from etcd_dr.workflows.snapshots.catalog import read_catalog
from etcd_dr.workflows.snapshots.commit import check_can_store


def import_(invocation: Invocation, options: SnapshotImportCommand) -> int:
    if not options.files and not options.stored_object:
        raise UsageError(
            "no file was specified",
            next_step=hint(
                "Specify the file to import, for example:", ShellCommand("etcd-dr snapshot import ./snapshot.db")
            ),
        )
    taken_at = parse_time_selector(options.taken_at).timestamp if options.taken_at is not None else None
    labels = parse_labels(options.label)
    with (
        cancel_on_signals() as cancellation,
        open_cluster(invocation, invocation.context(cancellation, fail_fast=False), all_stores=True) as access,
    ):
        labels = {**access.target.labels, **labels}
        request = ImportRequest(whoami(), taken_at=taken_at, platform=options.platform, labels=labels)
        main = replace(access, archive=access.archive.without_copies)
        with suggest_copies(access.target):
            outcomes, rejected = _import_all(main, request, options.files or (), options.stored_object or ())
        syncs = copy_between_stores(invocation, access) if outcomes and not options.no_copy else []
        raise_if_copying_was_cancelled(syncs)
    if not outcomes and not rejected:
        invocation.warn(
            "nothing was imported, because there are no files to import under the specified prefix. "
            "A prefix for --object is relative to the root of the bucket or directory."
        )
    document = SnapshotImportDocument(
        cluster=access.cluster,
        imported=tuple(_imported_file_document(name, outcome) for name, outcome in outcomes),
        refused=tuple(
            RejectedImportDocument(file=name, code=error.code, message=error.message) for name, error in rejected
        ),
        stores=tuple(map(copy_document, syncs)),
    )

    def page() -> Page:
        for index, (name, outcome) in enumerate(outcomes):
            if index:
                yield ""
            yield key_value_table(_import_rows(name, outcome))
            for warning in outcome.warnings:
                yield hint_block(invocation.hints.complete(warning), label="warning: ")
        for name, error in rejected:
            yield f"not imported: {name}: {error.message}"
            if isinstance(error, TimeUnknown):
                yield hint_block(invocation.hints.complete(error.next_step), label="  next: ")
        yield from copies_page(syncs)

    invocation.print_result(document, page)
    return rejected[0][1].exit_status if rejected else 0


def _imported_file_document(name: str, outcome: ImportOutcome) -> ImportedFileDocument:
    return ImportedFileDocument(
        file=name,
        snapshot=SnapshotDocument.of(outcome.snapshot),
        is_new=outcome.is_new,
        layers=outcome.layers,
        warnings=outcome.warnings,
    )


def _import_all(
    access: ClusterAccess, request: ImportRequest, files: Iterable[Path], keys: Iterable[str]
) -> tuple[list[tuple[str, ImportOutcome]], list[tuple[str, EtcdDrError]]]:
    """Import snapshots from local files and store objects, and return the successful and rejected imports.

    If the user specified several files or a key prefix, an invalid file is recorded as rejected and the remaining files
    are still imported.
    """
    ports = access.toolset.with_identities()
    check_can_store(ports)  # Report a problem that affects all files only once.
    outcomes: list[tuple[str, ImportOutcome]] = []
    rejected: list[tuple[str, EtcdDrError]] = []
    paths = [*files]
    requests = _requests_by_file(request, _stat_files(paths))
    for file in paths:
        catalog = read_catalog(access.archive)
        try:
            outcome = import_file(file, requests.get(str(file), request), catalog, dependencies=ports)
            outcomes.append((str(file), outcome))
        except (*NOT_A_SNAPSHOT, FileUnreadable) as error:
            if len(paths) == 1:
                raise
            rejected.append((str(file), error))

    for key in keys:
        is_prefix = key.endswith("/")
        objects = [*foreign_objects(access.store, key, layout=access.layout)] if is_prefix else []
        requests = _requests_by_file(
            request, (ListedBackupFile(entry.key, entry.size_bytes, entry.modified_at) for entry in objects)
        )
        object_keys = [entry.key for entry in objects] if is_prefix else [key]
        for object_key in object_keys:
            catalog = read_catalog(access.archive)
            try:
                outcome = import_object(object_key, requests.get(object_key, request), catalog, dependencies=ports)
                outcomes.append((object_key, outcome))
            except NOT_A_SNAPSHOT as error:
                if object_key == key:
                    raise
                rejected.append((object_key, error))
    return outcomes, rejected


def _stat_files(files: Iterable[Path]) -> Iterator[ListedBackupFile]:
    for file in files:
        with suppress(OSError, ValueError):  # The import itself reports the error.
            file_stat = file.stat()
            yield ListedBackupFile(str(file), file_stat.st_size, datetime.fromtimestamp(file_stat.st_mtime, UTC))


def _requests_by_file(request: ImportRequest, files: Iterable[ListedBackupFile]) -> dict[str, ImportRequest]:
    """Return an import request for each file, keyed by file name.

    The files are compared to infer the time zone used in their names.
    """
    return {file.name: replace(request, utc_offset=file.utc_offset) for file in with_utc_offsets(files)}


def _import_rows(name: str, outcome: ImportOutcome) -> Iterator[tuple[str, Cell]]:
    manifest = outcome.snapshot.manifest
    database = outcome.snapshot.manifest.database
    yield "file", f"{name}, {' in '.join(reversed(outcome.layers))}" if outcome.layers else name
    yield "snapshot", manifest.id if outcome.is_new else f"{manifest.id} (already in the store)"
    yield "taken", format_timestamp(manifest.taken_at)
    yield (
        "revision",
        f"{database.revision}, {format_count(database.live_keys, 'live key')}, {format_size(database.size_bytes)}",
    )
    yield "verified", verification_cell(outcome.snapshot)
