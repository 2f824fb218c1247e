"""`etcd-dr snapshot save`: take a snapshot into the store.

- `save FILE` writes one plain file, as etcdctl does. It is a snapshot like any other, taken and proven through a store of its
  own: a hidden directory beside the file, so that a full disk shows before anything is replaced. That is removed whatever
  happens, and the file appears whole or not at all.
- `--disaster-copy` keeps what is left of a Talos cluster whose etcd does not answer: the best of its database files.
"""

from __future__ import annotations

import shlex
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from datetime import timedelta
from pathlib import Path

from etcd_dr.cli.output import Cell, Page, facts, hint_block
from etcd_dr.cli.process import stopped_by_signals, whoami
from etcd_dr.cli.run import Place, Run, open_place
from etcd_dr.cli.snapshots.fetch import check_file, fetch_file
from etcd_dr.cli.snapshots.show import proof_table, proven_word, size_words
from etcd_dr.commands import SnapshotSave
from etcd_dr.config.cluster import CompanionsSection
from etcd_dr.config.model import CompressionSection, EncryptionSection
from etcd_dr.config.stores import parse_store_url
from etcd_dr.domain.documents import as_document
from etcd_dr.domain.snapshots.manifest import SourceFacts
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import count, duration, size
from etcd_dr.errors import FileExists, FileUnreadable, ProofFailed, StoreFull, UsageError
from etcd_dr.hints import ShellCommand, hint
from etcd_dr.ports.context import Context
from etcd_dr.wiring import layout_of, open_store
from etcd_dr.wiring.toolset import ConfiguredToolset
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.snapshots.commit import check_can_store
from etcd_dr.workflows.snapshots.take import SnapshotOrder, take_snapshot

_SAID_IN_ANSWER = (
    "snapshot.warning",
    "snapshot.member_refused",
    "snapshot.attempt_failed",
    "store.unconditional_commit",
    "prefix.claimed",
    "snapshot.committed",
    "key_files.do_not_open",
)


def save(run: Run, options: SnapshotSave) -> int:
    labels = parse_labels(options.label)
    if options.disaster_copy:
        _save_disaster_copy(run, options.file, node=options.endpoint, labels=labels, overwrite=options.overwrite)
        return 0
    with stopped_by_signals() as switch:
        shared = run.context(switch, said_in_answer=_SAID_IN_ANSWER, is_awaited=False)
        with _destination(run, shared, options.file, overwrite=options.overwrite, by_members=True) as (place, finish):
            target = place.target
            if target.talos is not None:
                from etcd_dr.wiring.members import with_machine_configs

                target = with_machine_configs(target, shared)
            order = SnapshotOrder(
                reason="on-demand",
                taken_by=whoami(),
                endpoint=options.endpoint or target.snapshot.endpoint,
                labels={**target.labels, **labels},
                accept_new_cluster_id=options.accept_new_cluster_id,
                platform=target.platform,
            )
            ports = ConfiguredToolset(target, shared, place.archive)
            outcome = take_snapshot(order, ports=ports)
            where, said = finish(outcome.snapshot)
    source = outcome.source.observed
    document = {
        "snapshot": outcome.snapshot,
        "url": where,
        "proofs": outcome.snapshot.proofs,
        "warnings": outcome.warnings,
        "failed_attempts": outcome.failed_attempts,
        "phases": outcome.phases,
        "duration_seconds": outcome.duration_seconds,
    }
    rows: dict[Cell, Cell] = {
        "stored at": said,
        "from": f"{source.label} at {source.endpoint}, {outcome.source.reason}",
        "took": duration(timedelta(seconds=outcome.duration_seconds)),
    }
    lines = [f"skipped {each.observed.label}: {each.reason}" for each in outcome.choice.refused]
    run.answer(as_document(document), lambda: _page(run, outcome.snapshot, rows, lines, outcome.warnings))
    return ProofFailed.exit_status if outcome.failed_proofs else 0


def _save_disaster_copy(
    run: Run, file: Path | None, *, node: str | None, labels: Mapping[str, str], overwrite: bool
) -> None:
    """Store the best copy that the nodes give, and answer with what each of them gave. Raises as `best_copy`."""
    from etcd_dr.workflows.snapshots.disaster_copy import best_copy
    from etcd_dr.workflows.watched.import_file import ImportOrder, import_file

    with stopped_by_signals() as switch:
        shared = run.context(switch, is_awaited=False)
        with _destination(run, shared, file, overwrite=overwrite) as (place, finish):
            target = place.target
            ports = ConfiguredToolset(target, shared, place.archive)
            check_can_store(ports)
            catalogue = read_catalogue(place.archive)
            with best_copy([node] if node else ports.fleet.nodes(), ports=ports) as best:
                order = ImportOrder(
                    taken_by=whoami(),
                    taken_at=shared.clock.now(),
                    platform="talos",
                    labels={**target.labels, **labels},
                    reason="disaster-copy",
                    source=SourceFacts(kind="talos", endpoint=best.chosen.address, platform="talos"),
                )
                outcome = import_file(best.path, order, catalogue, ports=ports)
            where, said = finish(outcome.snapshot)
    document = {
        "snapshot": outcome.snapshot,
        "url": where,
        "is_new": outcome.is_new,
        "proofs": outcome.snapshot.proofs,
        "warnings": outcome.warnings,
        "copies": [{**as_document(copy), "problem": copy.problem or None} for copy in best.copies],
    }
    rows: dict[Cell, Cell] = {
        "stored at": said,
        "from": f"the database file on {outcome.snapshot.manifest.source.endpoint}",
    }
    lines = []
    for copy in best.copies:
        found = f"revision {copy.status.current_revision}, {size(copy.size_bytes)}" if copy.status else "-"
        lines.append(f"copy from {copy.address}: {copy.problem or found}")
    run.answer(as_document(document), lambda: _page(run, outcome.snapshot, rows, lines, outcome.warnings))


def _page(
    run: Run, snapshot: Snapshot, rows: Mapping[Cell, Cell], lines: Sequence[str], warnings: Sequence[str]
) -> Page:
    database = snapshot.manifest.database
    told: dict[Cell, Cell] = {
        "snapshot": snapshot.summary.id,
        **rows,
        "revision": f"{database.revision}, {count(database.live_keys, 'live key')}",
        "size": size_words(snapshot.manifest),
        "verified": proven_word(snapshot),
    }
    yield [facts(told.items()), proof_table(snapshot.proofs)]
    yield from lines
    for warning in warnings:
        yield hint_block(run.paste.completed(warning), label="warning: ")


@contextmanager
def _destination(
    run: Run, context: Context, file: Path | None, *, overwrite: bool, by_members: bool = False
) -> Iterator[tuple[Place, Callable[[Snapshot], tuple[str, str]]]]:
    """Lend the place to take a snapshot to, and what makes it final and returns where it is: for programs, and
    for people.

    Raises UsageError, FileExists and FileUnreadable for a file that cannot be written.
    """
    if file is None:
        run.target().need_own_snapshots()
        with open_place(run, context, by_members=by_members) as place:

            def stored(snapshot: Snapshot) -> tuple[str, str]:
                folder = place.layout.folder(snapshot.id)
                return place.store.url(folder), place.shell_url(folder)

            yield place, stored
        return
    destination = _writable(file, overwrite=overwrite)
    try:
        hidden = tempfile.TemporaryDirectory(prefix=".etcd-dr-save-", dir=destination.parent)
    except OSError as error:
        raise FileUnreadable(
            f"cannot write to the directory: {error.strerror}",
            subject=str(destination.parent),
            next_step="Specify a file in an existing directory that you have permission to write to.",
        ) from error
    with hidden as directory:
        section = parse_store_url(directory)
        wanted = run.target()
        target = replace(
            wanted,
            talos=wanted.talos and wanted.talos.model_copy(update={"machine_configs": False}),
            store=section,
            encryption=EncryptionSection(enabled=False),
            compression=CompressionSection(algorithm="none"),
            companions=CompanionsSection(),  # a plain file has no room for them
        )
        cluster = target.shown_name
        with closing(open_store(section, context, None)) as store:
            place = Place(Archive(store, layout_of(section, cluster), context), lambda: target)

            def fetched(snapshot: Snapshot) -> tuple[str, str]:
                path = str(fetch_file(place, snapshot, destination, overwrite=overwrite).path)
                return path, path

            try:
                yield place, fetched
            except StoreFull as error:
                error.next_step = hint(
                    "Free disk space, or specify a file on another disk. Check the available space:",
                    ShellCommand(f"df -h {shlex.quote(str(destination.parent))}"),
                )
                raise


def _writable(file: Path, *, overwrite: bool) -> Path:
    """Return the whole path of a file that a snapshot may be written to. Raises UsageError and FileExists."""
    if str(file) == "-":
        raise UsageError(
            "cannot save a snapshot to standard output, because it must be verified first",
            subject="snapshot save -",
            next_step=hint(
                "Specify a file. Alternatively, save the snapshot to the store, then fetch it to standard output:",
                ShellCommand("etcd-dr snapshot fetch latest --to -"),
            ),
        )
    check_file(file)
    destination = file.absolute()
    if destination.is_dir():
        raise UsageError(
            "the path is a directory",
            subject=str(file),
            next_step=hint(
                "Specify a file in the directory:",
                ShellCommand(f"etcd-dr snapshot save {shlex.quote(f'{file}/etcd.db')}"),
            ),
        )
    if destination.exists() and not overwrite:
        raise FileExists(
            "the file already exists",
            subject=str(file),
            next_step="Choose another name, or add --overwrite to replace the file.",
        )
    return destination


def parse_labels(words: Sequence[str]) -> dict[str, str]:
    """Return the labels that were said. Raises UsageError for a word that is none."""
    labels = {}
    for word in words:
        key, separator, value = word.partition("=")
        if not separator or not key:
            raise UsageError(
                "invalid label: expected KEY=VALUE",
                subject=f"--label {word}",
                next_step="Specify a label such as --label change=4711.",
            )
        labels[key] = value
    return labels
