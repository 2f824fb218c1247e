"""The `etcd-dr snapshot import` command, which imports other tools' snapshots from local files or store objects."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from etcd_dr.cli.cluster_access import Place, open_place
from etcd_dr.cli.output import Cell, Page, facts, hint_block
from etcd_dr.cli.process import stopped_by_signals, whoami
from etcd_dr.cli.run import Run
from etcd_dr.cli.snapshots.formatting import proven_word
from etcd_dr.cli.snapshots.save import parse_labels
from etcd_dr.commands import SnapshotImport
from etcd_dr.documents.snapshot_commands import ImportedFileDocument, RejectedImportDocument, SnapshotImportDocument
from etcd_dr.documents.snapshots import SnapshotDocument
from etcd_dr.domain.snapshots.selection import parse_moment
from etcd_dr.domain.text import count, moment, size
from etcd_dr.domain.watched.scan_plan import FoundFile, with_clocks
from etcd_dr.errors import EtcdDrError, FileUnreadable, TimeUnknown, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.snapshots.commit import check_can_store
from etcd_dr.workflows.watched.import_file import (
    NOT_A_SNAPSHOT,
    ImportOrder,
    ImportOutcome,
    foreign_objects,
    import_file,
    import_object,
)


def import_(invocation: Run, options: SnapshotImport) -> int:
    if not options.files and not options.stored_object:
        raise UsageError(
            "no file was specified",
            next_step=hint(
                "Specify the file to import, for example:", ShellCommand("etcd-dr snapshot import ./snapshot.db")
            ),
        )
    taken_at = parse_moment(options.taken_at).moment if options.taken_at is not None else None
    labels = parse_labels(options.label)
    with (
        stopped_by_signals() as cancellation,
        open_place(invocation, invocation.context(cancellation, is_awaited=False)) as access,
    ):
        labels = {**access.target.labels, **labels}
        request = ImportOrder(whoami(), taken_at=taken_at, platform=options.platform, labels=labels)
        outcomes, rejected = _import(access, request, options.files or (), options.stored_object or ())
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
    )

    def page() -> Page:
        for index, (name, outcome) in enumerate(outcomes):
            if index:
                yield ""
            yield facts(_facts(name, outcome))
            for warning in outcome.warnings:
                yield hint_block(invocation.paste.completed(warning), label="warning: ")
        for name, error in rejected:
            yield f"not imported: {name}: {error.message}"
            if isinstance(error, TimeUnknown):
                yield hint_block(invocation.paste.completed(error.next_step), label="  next: ")

    invocation.answer(document, page)
    return rejected[0][1].exit_status if rejected else 0


def _imported_file_document(name: str, outcome: ImportOutcome) -> ImportedFileDocument:
    return ImportedFileDocument(
        file=name,
        snapshot=SnapshotDocument.of(outcome.snapshot),
        is_new=outcome.is_new,
        layers=outcome.layers,
        warnings=outcome.warnings,
    )


def _import(
    access: Place, request: ImportOrder, files: Iterable[Path], keys: Iterable[str]
) -> tuple[list[tuple[str, ImportOutcome]], list[tuple[str, EtcdDrError]]]:
    """Import the files and objects, and return the successful and the rejected imports.

    If several files or a prefix are specified, an invalid file does not stop the remaining imports.
    """
    ports = access.ports.with_identities()
    check_can_store(ports)  # Report a problem that affects all files only once.
    outcomes: list[tuple[str, ImportOutcome]] = []
    rejected: list[tuple[str, EtcdDrError]] = []
    paths = [*files]
    requests = _dated(request, _found(paths))
    for file in paths:
        catalogue = read_catalogue(access.archive)
        try:
            outcome = import_file(file, requests.get(str(file), request), catalogue, ports=ports)
            outcomes.append((str(file), outcome))
        except (*NOT_A_SNAPSHOT, FileUnreadable) as error:
            if len(paths) == 1:
                raise
            rejected.append((str(file), error))

    for key in keys:
        is_prefix = key.endswith("/")
        objects = [*foreign_objects(access.store, key, layout=access.layout)] if is_prefix else []
        requests = _dated(request, (FoundFile(entry.key, entry.size_bytes, entry.modified_at) for entry in objects))
        object_keys = [entry.key for entry in objects] if is_prefix else [key]
        for object_key in object_keys:
            catalogue = read_catalogue(access.archive)
            try:
                outcome = import_object(object_key, requests.get(object_key, request), catalogue, ports=ports)
                outcomes.append((object_key, outcome))
            except NOT_A_SNAPSHOT as error:
                if object_key == key:
                    raise
                rejected.append((object_key, error))
    return outcomes, rejected


def _found(files: Iterable[Path]) -> Iterator[FoundFile]:
    for file in files:
        with suppress(OSError, ValueError):  # The import itself reports the error.
            file_stat = file.stat()
            yield FoundFile(str(file), file_stat.st_size, datetime.fromtimestamp(file_stat.st_mtime, UTC))


def _dated(request: ImportOrder, files: Iterable[FoundFile]) -> dict[str, ImportOrder]:
    """Return an import request for each file. The time zone of the file names is inferred from all files together."""
    return {file.name: replace(request, clock=file.clock) for file in with_clocks(files)}


def _facts(name: str, outcome: ImportOutcome) -> Iterator[tuple[str, Cell]]:
    manifest = outcome.snapshot.manifest
    database = outcome.snapshot.manifest.database
    yield "file", f"{name}, {' in '.join(reversed(outcome.layers))}" if outcome.layers else name
    yield "snapshot", manifest.id if outcome.is_new else f"{manifest.id} (already in the store)"
    yield "taken", moment(manifest.taken_at)
    yield "revision", f"{database.revision}, {count(database.live_keys, 'live key')}, {size(database.size_bytes)}"
    yield "verified", proven_word(outcome.snapshot)
