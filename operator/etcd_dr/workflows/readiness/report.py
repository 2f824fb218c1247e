"""Read what a store tells of a month, and write a report with its signatures.

- The store is only read, and of a large one no more than the month needs: one listing says what there is, and then records are read of
  snapshots of that month, a few before and after it, and those that were drilled in it. So the tenth year costs what the first one did.
- A gap may reach out of the month: more is read until a proven snapshot stands on both sides, or nothing is left.
- Files appear whole, the page last: where it is, everything that it speaks of is there.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path
from typing import TypeVar

from etcd_dr.domain.layout import time_text
from etcd_dr.domain.readiness.report import PURPOSE, Month, MonthFacts
from etcd_dr.domain.readiness.report_rules import was_proven
from etcd_dr.domain.snapshots.catalogue import Catalogue, RemovalLine, UnreadableEntry
from etcd_dr.domain.snapshots.proof import Proof, ProofLevel, ProofName
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.errors import FileExists, ManifestInvalid, ObjectMissing
from etcd_dr.ports.machine import FileSink, whole_file
from etcd_dr.ports.object_store import Signatures, StoreEntry
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.read import read_change_log
from etcd_dr.workflows.clusters import look_at_marker
from etcd_dr.workflows.snapshots.catalogue import read_catalogue
from etcd_dr.workflows.snapshots.folders import SnapshotFolder
from etcd_dr.workflows.snapshots.removal import ListedLine, list_lines, read_lines
from etcd_dr.workflows.watched.store import read_ledger

_NEIGHBOURS = 30
_EARLIER_DRILLS = 3


Entry = TypeVar("Entry")


def read_month(archive: Archive, month: Month) -> MonthFacts:
    """Return what the store tells of a month that has begun. Raises StoreError where it cannot be asked."""
    now = archive.context.clock.now()
    marker, _ = look_at_marker(archive)
    watched = read_ledger(archive)
    lines = list_lines(archive)
    neighbours = _NEIGHBOURS
    while True:
        chosen = _Chosen(month, neighbours)
        catalogue = read_catalogue(archive, choose=chosen)
        near = chosen.around([each.taken_at for each in lines], lines)
        removed = read_lines(archive, near)
        proven = [s.taken_at for s in catalogue.snapshots if s.is_proven]
        proven += [each.removed.taken_at for each in removed if was_proven(each)]
        listed = ([folder.snapshot_id.taken_at for folder in chosen.committed], [each.taken_at for each in lines])
        if all(chosen.is_enclosed(times, proven) for times in listed):
            break
        neighbours *= 10
    return MonthFacts(
        month=month,
        now=now,
        catalogue=replace(catalogue, unreadable=(*catalogue.unreadable, *_unreadable(near, removed))),
        removed=removed,
        drills=tuple(_drills(archive, month, catalogue, chosen.committed)),
        kept_at=tuple(folder.snapshot_id.taken_at for folder in chosen.committed),
        lines_since=watched.looking_since if watched is not None else _lines_since(catalogue, lines),
        watching_since=marker.created_at if marker is not None else None,
        watched=watched,
        changes=read_change_log(archive) if watched is None else None,
    )


def _lines_since(catalogue: Catalogue, lines: Iterable[ListedLine]) -> datetime | None:
    """Return since when each removal leaves a line; None: nothing shows that any does.

    The first line shows it, and before it a manifest that names earlier snapshots: both began with the same release.
    """
    shown = [each.stored.modified_at for each in lines]
    shown += [s.finished_at for s in catalogue.snapshots if s.summary.previous is not None]
    return min(shown, default=None)


@dataclass(slots=True)
class _Chosen:
    """Chooses what is read of a listing: the month with so many neighbours on both sides, and what was drilled in it or last before it."""

    month: Month
    neighbours: int
    committed: list[SnapshotFolder] = field(default_factory=list)
    """All that there are."""

    def __call__(self, committed: list[SnapshotFolder]) -> list[SnapshotFolder]:
        self.committed = committed
        near = self.around([each.snapshot_id.taken_at for each in committed], committed)
        drilled = [(name.at, folder.snapshot_id) for folder in committed for name, _ in _drills_of(folder)]
        earlier = sorted((each for each in drilled if each[0] < self.month.begin), reverse=True)[:_EARLIER_DRILLS]
        chosen = {folder.snapshot_id for folder in near} | {snapshot_id for _, snapshot_id in earlier}
        chosen |= {snapshot_id for at, snapshot_id in drilled if at in self.month}
        return [folder for folder in committed if folder.snapshot_id in chosen]

    def around(self, times: Sequence[datetime], entries: Sequence[Entry]) -> Sequence[Entry]:
        """Return the entries of the month and their neighbours; both are in order of time."""
        begin, end = self._place(times)
        return entries[max(0, begin - self.neighbours) : end + self.neighbours]

    def is_enclosed(self, times: Sequence[datetime], proven: Iterable[datetime]) -> bool:
        """Tell whether a proven snapshot is known on each side of the month, or nothing is left there that was not read."""
        begin, end = self._place(times)
        known = list(proven)
        is_begun = begin <= self.neighbours or any(at < self.month.begin for at in known)
        return is_begun and (len(times) - end <= self.neighbours or any(at >= self.month.end for at in known))

    def _place(self, times: Sequence[datetime]) -> tuple[int, int]:
        return bisect_left(times, self.month.begin), bisect_left(times, self.month.end)


def _drills_of(folder: SnapshotFolder) -> Iterator[tuple[ProofName, StoreEntry]]:
    return (each for each in folder.proofs if each[0].level is ProofLevel.RESTORABLE)


def _drills(
    archive: Archive, month: Month, catalogue: Catalogue, folders: Iterable[SnapshotFolder]
) -> Iterator[tuple[str, Proof]]:
    """Yield every drill of the month. A catalogue has the last one of each snapshot, and a report the one before it, too."""
    snapshots = {snapshot.id: snapshot for snapshot in catalogue.snapshots}
    for folder in folders:
        if (snapshot := snapshots.get(folder.snapshot_id)) is None:
            continue
        for name, stored in _drills_of(folder):
            if name.at not in month:
                continue
            known = [p for p in snapshot.proofs if p.level is name.level and time_text(p.at) == time_text(name.at)]
            found = known or _read_drill(archive, stored, snapshot)
            yield from ((str(snapshot.id), proof) for proof in found)


def _read_drill(archive: Archive, stored: StoreEntry, snapshot: Snapshot) -> list[Proof]:
    """Return the drill of an object; none where it is gone or damaged, or claims what nobody vouches for."""
    with suppress(ObjectMissing, ManifestInvalid):
        read = archive.read(Proof, stored.key)
        proof = read.record
        is_vouched_for = read.vouching.is_enough
        if proof.level is ProofLevel.RESTORABLE and (
            not proof.passed or (is_vouched_for and proof.is_about(snapshot.manifest))
        ):
            return [proof]
    return []


def _unreadable(listed: Iterable[ListedLine], read: Iterable[RemovalLine]) -> Iterator[UnreadableEntry]:
    """Yield what is called like a line and is none."""
    known = {each.removed.id for each in read}
    for each in listed:
        if str(each.snapshot_id) not in known:
            yield UnreadableEntry(
                str(each.snapshot_id), ManifestInvalid.code, "cannot read the snapshot's deletion record"
            )


def write_report(
    name: str,
    bodies: Mapping[str, bytes],
    directory: Path,
    *,
    signatures: Signatures | None,
    sink: FileSink,
    overwrite: bool,
) -> tuple[Path, ...]:
    """Write the files of one report, `name` with each ending of `bodies`, and beside each its signature; return them.

    `signatures` None: there is no key. Raises FileExists where one of them is there and `overwrite` is not asked for, before anything is
    written; LocalStorageFull, FileUnreadable, and what signing raises.
    """
    files = {f"{name}{ending}": body for ending, body in bodies.items()}
    if signatures is not None:
        signed = {f"{file}.sig": signatures.sign_file(body, purpose=PURPOSE).encode() for file, body in files.items()}
        files = signed | files
    pages = [f"{name}{ending}" for ending in reversed(tuple(bodies))]
    there = [file for file in (*pages, *(f"{page}.sig" for page in pages)) if (directory / file).exists()]
    if there and not overwrite:
        raise FileExists(
            "the report file already exists",
            subject=str(directory / there[0]),
            next_step="To replace the report, add --overwrite. To keep both reports, specify another directory with "
            "--to.",
        )
    for file, body in files.items():
        with whole_file(sink, directory / file, overwrite=overwrite) as part:
            part.write(body)
    for file in there:  # the signature of a report that is not there any more
        if file not in files:
            (directory / file).unlink()
    return tuple(directory / file for file in files)
