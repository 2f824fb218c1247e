"""`etcd-dr snapshot import`: take the snapshots of other tools into the store, from files or from objects beside ours."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from etcd_dr.cli.output import Cell, Page, facts, hint_block
from etcd_dr.cli.process import stopped_by_signals, whoami
from etcd_dr.cli.run import Place, Run, open_place
from etcd_dr.cli.snapshots.save import parse_labels
from etcd_dr.cli.snapshots.show import proven_word
from etcd_dr.commands import SnapshotImport
from etcd_dr.domain.documents import as_document
from etcd_dr.domain.snapshots.selection import parse_moment
from etcd_dr.domain.text import count, moment, size
from etcd_dr.domain.watched.files import FoundFile, with_clocks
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


def import_(run: Run, options: SnapshotImport) -> int:
    if not options.files and not options.stored_object:
        raise UsageError(
            "no file was specified",
            next_step=hint(
                "Specify the file to import, for example:", ShellCommand("etcd-dr snapshot import ./snapshot.db")
            ),
        )
    when = parse_moment(options.taken_at).moment if options.taken_at is not None else None
    labels = parse_labels(options.label)
    with stopped_by_signals() as switch, open_place(run, run.context(switch, is_awaited=False)) as place:
        labels = {**place.target.labels, **labels}
        order = ImportOrder(whoami(), taken_at=when, platform=options.platform, labels=labels)
        outcomes, refused = _import(place, order, options.files or (), options.stored_object or ())
    if not outcomes and not refused:
        run.warn(
            "nothing was imported, because there are no files to import under the specified prefix. "
            "A prefix for --object is relative to the root of the bucket or directory."
        )
    document = {
        "cluster": place.cluster,
        "imported": [{"file": name, **as_document(outcome)} for name, outcome in outcomes],
        "refused": [{"file": name, "code": error.code, "message": error.message} for name, error in refused],
    }

    def page() -> Page:
        for number, (name, outcome) in enumerate(outcomes):
            if number:
                yield ""
            yield facts(_facts(name, outcome))
            for warning in outcome.warnings:
                yield hint_block(run.paste.completed(warning), label="warning: ")
        for name, error in refused:
            yield f"not imported: {name}: {error.message}"
            if isinstance(error, TimeUnknown):
                yield hint_block(run.paste.completed(error.next_step), label="  next: ")

    run.answer(document, page)
    return refused[0][1].exit_status if refused else 0


def _import(
    place: Place, order: ImportOrder, files: Iterable[Path], keys: Iterable[str]
) -> tuple[list[tuple[str, ImportOutcome]], list[tuple[str, EtcdDrError]]]:
    """Return what was imported and what was refused: among several, what is no snapshot does not end the rest."""
    ports = place.ports.with_identities()
    check_can_store(ports)  # what speaks against all files is said once, and not of each
    outcomes: list[tuple[str, ImportOutcome]] = []
    refused: list[tuple[str, EtcdDrError]] = []
    several = [*files]
    orders = _dated(order, _found(several))
    for file in several:
        catalogue = read_catalogue(place.archive)
        try:
            outcome = import_file(file, orders.get(str(file), order), catalogue, ports=ports)
            outcomes.append((str(file), outcome))
        except (*NOT_A_SNAPSHOT, FileUnreadable) as error:
            if len(several) == 1:
                raise
            refused.append((str(file), error))
    for key in keys:
        stored = [*foreign_objects(place.store, key, layout=place.layout)] if key.endswith("/") else []
        orders = _dated(order, (FoundFile(each.key, each.size_bytes, each.modified_at) for each in stored))
        for each in [each.key for each in stored] if key.endswith("/") else [key]:
            catalogue = read_catalogue(place.archive)
            try:
                outcomes.append((each, import_object(each, orders.get(each, order), catalogue, ports=ports)))
            except NOT_A_SNAPSHOT as error:
                if each == key:
                    raise
                refused.append((each, error))
    return outcomes, refused


def _found(files: Iterable[Path]) -> Iterator[FoundFile]:
    for file in files:
        with suppress(OSError, ValueError):  # importing it says what is wrong
            facts = file.stat()
            yield FoundFile(str(file), facts.st_size, datetime.fromtimestamp(facts.st_mtime, UTC))


def _dated(order: ImportOrder, files: Iterable[FoundFile]) -> dict[str, ImportOrder]:
    """Return the order for each file, with the clock that gave its name: several files together tell a time zone."""
    return {file.name: replace(order, clock=file.clock) for file in with_clocks(files)}


def _facts(name: str, outcome: ImportOutcome) -> Iterator[tuple[str, Cell]]:
    manifest = outcome.snapshot.manifest
    database = outcome.snapshot.manifest.database
    yield "file", f"{name}, {' in '.join(reversed(outcome.layers))}" if outcome.layers else name
    yield "snapshot", manifest.id if outcome.is_new else f"{manifest.id} (already in the store)"
    yield "taken", moment(manifest.taken_at)
    yield "revision", f"{database.revision}, {count(database.live_keys, 'live key')}, {size(database.size_bytes)}"
    yield "verified", proven_word(outcome.snapshot)
