"""Read the catalogue of one cluster: its snapshots, each with its newest proofs, its pin, and who vouches for it.

- This module loads little: no numpy, and nothing of taking snapshots. `snapshot list` answers at once.
- One listing tells everything that exists; then manifests, proofs and pins are read, a few at a time in parallel, as far
  as the index does not have them. Manifests and proofs never change, so a `RecordCache` makes the next reading cheap.
- A record that the store does not give back hides nothing else either; only when none is given back, its error is
  raised. A store that went away in the middle is asked for no more than a handful of records.
- Where signers are trusted by name, all manifests are judged together, because signed ones name others. A snapshot
  whose manifest none of them signed is kept apart (`Catalogue.unsigned`), and a proof that passed is left out without
  one: whoever may write to the store could have made it. One that failed counts, whoever wrote it.

A snapshot has vanished that was in the store, is not there, and that nobody says to have removed (`Catalogue.vanished`).

- Named are they by the signed manifests that are left, by `newest.json`, and by what this process saw itself. A key
  that is not trusted any more counts for nothing: what it signed is no loss.
- That costs one request (`newest.json`), and one for each that is missing: most of these were removed by retention,
  whose signed line is read once.
- A manifest that was replaced is missing, too, although there is one in its place.
- A listing takes a while, and what is committed meanwhile may be named and not listed: then it is asked for once more.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime

from etcd_dr.domain.layout import (
    SnapshotId,
)
from etcd_dr.domain.signatures import Standing
from etcd_dr.domain.snapshots.catalogue import (
    Catalogue,
    RecoveredSnapshot,
    RemovedSnapshot,
    VanishedSnapshot,
    expired,
    oldest_first,
)
from etcd_dr.domain.snapshots.manifest import EarlierSnapshot
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.domain.text import is_ahead
from etcd_dr.errors import (
    ManifestInvalid,
    StoreError,
    StoreUnreachable,
)
from etcd_dr.workflows.archive import Archive, RecordReader, unnamed_snapshots
from etcd_dr.workflows.snapshots.folders import (
    FolderEntry,
    FolderReader,
    SnapshotFolder,
    list_folders,
    parse_folder_name,
    uncommitted,
)
from etcd_dr.workflows.snapshots.hidden import with_hidden_snapshots
from etcd_dr.workflows.snapshots.index import extend_index, from_index

_THIS_PROCESS = "an earlier listing of the store"


def read_catalogue(
    archive: Archive,
    *,
    newest: int | None = None,
    with_proofs: bool = True,
    with_expired: bool = False,
    with_recoveries: bool = False,
    with_hidden: bool = True,
    extends_index: bool = False,
    choose: Callable[[list[SnapshotFolder]], list[SnapshotFolder]] | None = None,
) -> Catalogue:
    """Return the catalogue of the cluster.

    - `newest` limits the read to the newest committed snapshots, and skips the search for vanished snapshots.
    - `choose` receives all snapshot folders in chronological order and returns the folders to read.
    - `with_proofs=False` omits verification results, so no snapshot counts as verified.
    - `with_expired` includes external backups that their tool has deleted.
    - `with_recoveries` includes the last recovery from a snapshot.
    - `with_hidden=False` skips the search for snapshots that delete markers hide.
    - `extends_index` adds the records to the index, which needs a tenth of the memory and can be stored. Use it in
      long-running processes.

    Raises StoreError if the store cannot be listed, or returns none of the listed records.
    """
    now = archive.context.clock.now()
    folders, unreadable = list_folders(archive)
    committed = [f for f in folders if f.manifest is not None]
    records = RecordReader(archive)
    reader = FolderReader(records, with_proofs, now)
    looks_for_vanished = newest is None and archive.store.signatures.are_asked_for
    newest_named = unnamed_snapshots(archive) if looks_for_vanished else ()
    if extends_index:
        extend_index(archive, committed, now=now)
    if choose is not None:
        chosen = choose(committed)
    else:
        chosen = committed if newest is None else _newest(committed, newest, now)
    while True:
        entries = _entries(reader, chosen)
        named = _NamedSnapshots()
        named.add(newest_named, by="newest.json")
        refused = [e.refused for e in entries if e.refused]
        if refused and not any(e.manifest for e in entries):
            raise refused[0]
        found = oldest_first(_judged(records, entries, named), now=now)
        snapshots = tuple(each for each in found if each.vouching.is_enough)
        if not newest or len(snapshots) >= newest or len(found) == len(snapshots) or len(chosen) == len(committed):
            break
        chosen = committed  # those that nobody vouches for must not hide others
    if not with_expired and (gone := {each.id for each in expired(snapshots)}):
        snapshots = tuple(each for each in snapshots if each.id not in gone)
    catalogue = Catalogue(
        cluster=archive.cluster,
        snapshots=snapshots if newest is None else snapshots[max(0, len(snapshots) - newest) :],
        unreadable=(*unreadable, *(u for e in entries for u in e.unreadable)),
        uncommitted=uncommitted(folders),
        unsigned=tuple(each for each in found if not each.vouching.is_enough),
        vanished=_find_vanished(records, named, _digests(chosen, committed, entries)) if looks_for_vanished else (),
        recovered=_recovered(archive) if with_recoveries else None,
    )
    return with_hidden_snapshots(archive, catalogue, folders) if with_hidden else catalogue


def _entries(reader: FolderReader, folders: list[SnapshotFolder]) -> list[FolderEntry]:
    """Return what each folder holds: from the index, else from its records."""
    indexed = from_index(reader.records.archive, folders, now=reader.now)
    read = iter(reader.records.each(reader.read, [f for f, found in zip(folders, indexed, strict=True) if not found]))
    if not reader.with_proofs:
        indexed = [e._replace(snapshot=e.snapshot.without_proofs()) if e and e.snapshot else None for e in indexed]
    return [found or next(read) for found in indexed]


def _digests(
    chosen: list[SnapshotFolder], committed: list[SnapshotFolder], entries: list[FolderEntry]
) -> dict[str, str | None]:
    """Return the digests of the listed manifests by their ids; empty for one that says nothing, None: not known."""
    digests: dict[str, str | None] = dict.fromkeys(folder.name for folder in committed)
    for folder, entry in zip(chosen, entries, strict=True):
        if not entry.is_unsure:
            digests[folder.name] = entry.manifest.digest if entry.manifest else entry.digest
    return digests


def _newest(folders: list[SnapshotFolder], count: int, now: datetime) -> list[SnapshotFolder]:
    """Return so many of the newest, and those of the same second: which of them is newer, only their manifests tell.

    Those that name a time to come are read beside them, for the same reason.
    """
    dated = [f for f in folders if not is_ahead(f.snapshot_id.taken_at, now=now)]
    if not 0 < count < len(dated):
        return folders if count else []
    since = dated[-count].snapshot_id.taken_at
    return [folder for folder in folders if folder.snapshot_id.taken_at >= since]


def _judged(records: RecordReader, entries: list[FolderEntry], named: _NamedSnapshots) -> Iterator[Snapshot]:
    """Yield the snapshots with who vouches for them, the newest first, and note whom the signed ones name."""
    for entry in reversed(entries):
        read = entry.manifest
        snapshot = entry.snapshot
        if snapshot is None:
            continue
        if read is not None:
            vouching = read.judge(named.keys)
            if not vouching.is_enough and entry.attested is not None:
                vouching = entry.attested.vouching_of(read)
            proofs = snapshot.proofs
            if vouching.is_enough:  # of one that is not, a person sees all that it claims
                proofs = tuple(proof for proof in proofs if not (proof.passed and id(proof) in entry.unsigned_proofs))
            snapshot = replace(snapshot.with_records(proofs=proofs), vouching=vouching)
        if snapshot.vouching.standing is Standing.SIGNED:
            summary = snapshot.summary
            digest = entry.digest if read is None else read.digest
            if not snapshot.vouching.is_later:
                named.add(summary.previous or (), by=summary.id)
            records.archive.cache.signed[summary.id] = digest, snapshot.vouching.key
        yield snapshot


def _recovered(archive: Archive) -> RecoveredSnapshot | None:
    from etcd_dr.workflows.recovery.journal import StoreJournal  # noqa: PLC0415 - a list of snapshots knows no recoveries
    from etcd_dr.workflows.recovery.status import last_recovered  # noqa: PLC0415 - the same

    with suppress(StoreError):  # the right to the snapshots alone is enough
        return last_recovered(StoreJournal(archive))
    return None


@dataclass(slots=True)
class _NamedSnapshots:
    """What signed records name: `keys` are those that had signed, by digest; `by_id` has digest, key, and what names it."""

    keys: dict[str, str] = field(default_factory=dict)
    by_id: dict[str, tuple[str, str, str]] = field(default_factory=dict)

    def add(self, earlier: Iterable[EarlierSnapshot], *, by: str) -> None:
        for each in earlier:
            self.keys[each.digest] = each.signed_by
            self.by_id.setdefault(each.id, (each.digest, each.signed_by, by))


def _find_vanished(
    records: RecordReader, named: _NamedSnapshots, listed: Mapping[str, str | None]
) -> tuple[VanishedSnapshot, ...]:
    """Return those that vanished, oldest first. `listed` are as `_digests` has them."""
    archive = records.archive
    signatures = archive.store.signatures
    cache = archive.cache
    for snapshot_id, (digest, key) in cache.signed.copy().items():
        named.by_id.setdefault(snapshot_id, (digest, key, _THIS_PROCESS))
    missing = [
        snapshot_id
        for snapshot_id, (digest, key, _) in sorted(named.by_id.items())
        if listed.get(snapshot_id, "") not in (digest, None)
        and snapshot_id not in cache.removed
        and signatures.trusts(key) is not None
        and parse_folder_name(snapshot_id) is not None
    ]
    vanished = []
    for snapshot_id, was_removed in zip(
        missing, records.each(lambda each: _was_removed(records, each), missing), strict=True
    ):
        if was_removed:
            cache.removed.add(snapshot_id)
            cache.signed.pop(snapshot_id, None)
        elif was_removed is False and (snapshot_id in listed or not _has_come(archive, snapshot_id)):
            vanished.append(VanishedSnapshot(snapshot_id, named.by_id[snapshot_id][2]))
    return tuple(vanished)


def _has_come(archive: Archive, snapshot_id: str) -> bool:
    """Whether its manifest is there now, or may be: it was committed while the others were listed."""
    try:
        return archive.size_of(archive.layout.manifest(SnapshotId.parse(snapshot_id))) is not None
    except StoreError:
        return True


def _was_removed(records: RecordReader, snapshot_id: str) -> bool | None:
    """Whether a trusted signer says so; None: the store does not answer. Whatever else keeps a line from being read,
    somebody could have put there."""
    key = records.archive.layout.removed_line(SnapshotId.parse(snapshot_id))
    try:
        found = records.find(RemovedSnapshot, key)
        was_removed = found.vouching.standing is Standing.SIGNED and found.record.id == snapshot_id
    except StoreUnreachable:
        return None
    except (StoreError, ManifestInvalid):
        return False
    return was_removed
