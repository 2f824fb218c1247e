"""Use the index of a catalogue, add to it, and store it (domain/snapshots/index.py has what it is).

- The newest snapshots, which a recovery takes, are always read from their records. A small store has no index.
- Nothing fails for the index. One that is missing, damaged, of another release or not signed by a trusted signer is
  passed over, and one that cannot be written is an event.
- A record that rots keeps its size and its time. So `snapshot verify`, `snapshot prune` and the operator's
  re-verification rebuild the index from all records (`renew_index`). The operator's retention uses the index.
- A snapshot gets no entry while one of its listed records cannot be read. A replicated bucket can list a record before
  it returns it, and the entry would hide that record for as long as the listing stays the same.
- Our signature goes only on blocks that our own key made. For these every record's own signature is checked: that a
  later manifest names one is the word of a signer whom the next reader may not trust.
- Of two writers the last one wins. Either index is right.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from datetime import datetime
from functools import cache

from etcd_dr.domain.layout import DATA_NAME, PIN_NAME
from etcd_dr.domain.records import Record, canonical_json
from etcd_dr.domain.signatures import NOT_ASKED, Vouching
from etcd_dr.domain.snapshots.index import (
    BLOCK_ENTRIES,
    CatalogueIndex,
    IndexBlock,
    IndexEntry,
    IndexHead,
    can_be_indexed,
)
from etcd_dr.domain.snapshots.snapshot import DataPresence, SnapshotRecords
from etcd_dr.domain.text import is_ahead
from etcd_dr.errors import EtcdDrError, ManifestInvalid, StoreError, StoreUnreachable
from etcd_dr.workflows.archive import Archive, ReadRecord, RecordCache, RecordReader
from etcd_dr.workflows.snapshots.folders import FolderEntry, FolderReader, SnapshotFolder, list_folders

NEWEST_FROM_RECORDS = 8
WORTH_AN_INDEX = 16
"""Fewer snapshots than these are read as quickly as an index is, and are no reason to write it again."""
_FEWEST_IN_USE = BLOCK_ENTRIES * 3 // 4
"""A block with fewer entries that still count is made anew with the next one."""
_MOST_BYTES = 256 << 20


def from_index(archive: Archive, folders: Sequence[SnapshotFolder], *, now: datetime) -> list[FolderEntry | None]:
    """Return for each of these committed folders, oldest first, what the index says; None: read its records."""
    older = folders[:-NEWEST_FROM_RECORDS]
    if len(older) < WORTH_AN_INDEX:
        return [None] * len(folders)
    rows = _known(archive, now).rows
    signatures = archive.store.signatures
    is_asked = signatures.are_asked_for

    @cache
    def vouching(signed_by: str, keys: tuple[str, ...], *, is_later: bool) -> Vouching | None:
        found = signatures.trusts(signed_by) if all(map(signatures.trusts, keys)) else None
        return found and replace(found, is_later=is_later)

    def entry(folder: SnapshotFolder) -> FolderEntry | None:
        if not rows or (place := rows.get(folder.digest)) is None:
            return None
        block, row = place
        if not is_asked:
            return FolderEntry(block.snapshot(row, NOT_ASKED))
        said = block.entries[row]
        found = vouching(said.signed_by, said.keys, is_later=said.is_later)
        return FolderEntry(block.snapshot(row, found), digest=said.digest) if found else None

    return [*map(entry, older), *[None] * NEWEST_FROM_RECORDS]


def extend_index(archive: Archive, folders: Sequence[SnapshotFolder], *, now: datetime) -> None:
    """Add these committed folders, which are all that there are, to the index in memory, if enough of them are missing.

    Where the store stops answering, it stays as it was. Raises Cancelled.
    """
    older = folders[:-NEWEST_FROM_RECORDS]
    memory = archive.cache.index
    if len(older) < WORTH_AN_INDEX:
        return
    with memory.lock, suppress(StoreUnreachable):
        known = _known(archive, now)
        listed = {folder.digest for folder in older}
        if len(_wanted(older, memory.left_out | known.rows.keys())) < WORTH_AN_INDEX:
            return
        is_ours = memory.head is None or memory.head.known_key == archive.store.signatures.own_key
        kept = [each for each in known.blocks if is_ours and len(listed & {*each.listings}) >= _FEWEST_IN_USE]
        wanted = _wanted(older, memory.left_out.union(*(each.listings for each in kept)))
        blocks, left_out = _new_blocks(archive, wanted, now=now)
        memory.head, memory.known = None, CatalogueIndex(now, (*kept, *blocks))
        memory.left_out = (memory.left_out & listed) | left_out
        memory.unstored += len(memory.known.rows.keys() - known.rows.keys())


def renew_index(archive: Archive) -> None:
    """Make the index in memory anew, so that the next catalogue has what the records say now.

    Raises StoreError, Cancelled.
    """
    now = archive.context.clock.now()
    memory = archive.cache.index
    older = _committed(archive)[:-NEWEST_FROM_RECORDS]
    if len(older) >= WORTH_AN_INDEX:
        blocks, left_out = _new_blocks(archive, _wanted(older, set()), now=now)
        with memory.lock:
            memory.head, memory.known = None, CatalogueIndex(now, tuple(blocks))
            memory.left_out, memory.unstored = left_out, len(older)


def is_worth_storing(archive: Archive) -> bool:
    """Whether the index in memory has so much more than the stored one."""
    return archive.cache.index.unstored >= WORTH_AN_INDEX


def store_index(archive: Archive) -> None:
    """Write the index that is in memory, if that is worth it and its readers would believe it."""
    memory = archive.cache.index
    signatures = archive.store.signatures
    key = archive.layout.index
    with memory.lock:
        index = memory.known
        if index is None or not is_worth_storing(archive):
            return
        memory.unstored = 0  # also where it fails: the next try comes with the next reason
    if not _may_store(archive):
        return
    try:
        head = signatures.sign(canonical_json(index.head), place=archive.layout.place(key))
        stored = archive.store.put(key, b"".join((head, b"\n", *(b.body for b in index.blocks))), if_absent=False)
    except EtcdDrError as error:
        archive.emit("index.not_stored", error_code=error.code, reason=str(error))
    else:
        archive.emit("index.stored", snapshots=len(index.rows), bytes=stored.size_bytes)


def update_index(archive: Archive) -> None:
    """Add to the stored index what it lacks, after a command has changed the snapshots. Never raises."""
    with suppress(EtcdDrError):
        committed = _committed(archive)
        if len(committed) >= NEWEST_FROM_RECORDS + WORTH_AN_INDEX and _may_store(archive):
            extend_index(archive, committed, now=archive.context.clock.now())
            store_index(archive)


def _may_store(archive: Archive) -> bool:
    """Not without a key where signers are trusted by name, and not with one in hardware, which wants a touch."""
    signatures = archive.store.signatures
    return not signatures.own_key.startswith("sk-") if signatures.own_key else not signatures.are_asked_for


def _committed(archive: Archive) -> list[SnapshotFolder]:
    return [folder for folder in list_folders(archive)[0] if folder.manifest is not None]


def _known(archive: Archive, now: datetime) -> CatalogueIndex:
    """Return the index in memory, which is the stored one at first. One of a time to come counts for nothing: which
    times of its records are believed depends on the clock."""
    memory = archive.cache.index
    with memory.lock:
        if memory.known is None or is_ahead(memory.known.at, now=now):
            memory.head, memory.known = _read(archive, now) or (None, CatalogueIndex(now))
        return memory.known


def _read(archive: Archive, now: datetime) -> tuple[ReadRecord[IndexHead], CatalogueIndex] | None:
    key = archive.layout.index
    with suppress(StoreError, ManifestInvalid, ValueError):
        stored = archive.store.get(key, limit_bytes=_MOST_BYTES)
        end = stored.index(b"\n")
        head = ReadRecord(archive, IndexHead, key, stored[:end])
        if (archive.store.signatures.are_asked_for and not head.known_key) or is_ahead(head.record.at, now=now):
            return None
        index = CatalogueIndex.of(head.record, memoryview(stored)[end + 1 :], subject=archive.store.url(key))
        return (head, index) if index else None
    return None


def _wanted(folders: Sequence[SnapshotFolder], known: Container[str]) -> list[SnapshotFolder]:
    """Return those whose listings are not known, and do not speak against an entry."""
    return [f for f in folders if f.digest not in known and f.find(PIN_NAME) is None and f.find(DATA_NAME) is not None]


def _new_blocks(
    archive: Archive, folders: Sequence[SnapshotFolder], *, now: datetime
) -> tuple[list[IndexBlock], set[str]]:
    """Return blocks of these folders, and the listings of those that can be in none. No more than one block is in
    memory as records. Raises StoreUnreachable, Cancelled."""
    records = _SignerReader(replace(archive, cache=RecordCache(most=0)))
    context = archive.context
    reader = FolderReader(records, True, now)
    blocks = []
    left_out = set()
    with context.phase(f"reading {len(folders)} snapshots") if len(folders) > BLOCK_ENTRIES else nullcontext():
        for first in range(0, len(folders), BLOCK_ENTRIES):
            context.raise_if_cancelled()
            some = [*folders[first : first + BLOCK_ENTRIES]]
            made = []
            for folder, read in zip(some, records.each(reader.read, some), strict=True):
                if isinstance(read.refused, StoreUnreachable):
                    raise read.refused
                if (entry := _entry(read, folder, records, now)) is not None:
                    made.append(entry)
                elif not read.unreadable and not read.has_missing_proof:
                    left_out.add(folder.digest)
            if made:
                blocks.append(IndexBlock.of(made, subject=archive.store.url(archive.layout.index)))
    return blocks, left_out


class _SignerReader(RecordReader):
    """Notes of each record that it reads, by snapshot and object, the known key that signed it (or none) and its digest."""

    def __init__(self, archive: Archive) -> None:
        super().__init__(archive)
        self.signers: defaultdict[str, dict[str, tuple[str, str]]] = defaultdict(dict)

    def find(self, kind: type[Record], key: str) -> ReadRecord[Record]:
        read = super().find(kind, key)
        name = key.removeprefix(self.archive.layout.snapshots).partition("/")[0]
        signed = read.signed
        self.signers[name][key] = (read.known_key if signed.signature else "", signed.digest)
        return read


def _entry(
    read: FolderEntry, folder: SnapshotFolder, records: _SignerReader, now: datetime
) -> tuple[IndexEntry, SnapshotRecords] | None:
    """Return what the index is to say of a snapshot; None: its records are needed."""
    snapshot = read.snapshot
    signers = records.signers.pop(folder.name, {})
    if snapshot is None or read.manifest is None:
        return None
    if read.unreadable or read.has_missing_proof or read.unsigned_proofs:
        return None
    if not can_be_indexed(snapshot.records.load()):
        return None
    times = (snapshot.summary.finished_at, *(name.at for name, _ in folder.proofs))
    if snapshot.data is not DataPresence.PRESENT or any(is_ahead(at, now=now) for at in times):
        return None
    (signed_by, digest) = signers[read.manifest.key]
    keys = {key for key, _ in signers.values()}
    is_later = False
    if read.attested is not None and not signed_by:
        vouching = read.attested.vouching_of(read.manifest)
        signed_by = vouching.key if vouching.is_later else ""
        is_later = vouching.is_later
    elif read.attested is None and "" in keys:
        signed_by = ""
    if not signed_by and records.store.signatures.are_asked_for:
        return None
    entry = IndexEntry(
        listing=folder.digest,
        summary=snapshot.summary,
        digest=digest if signed_by else "",
        signed_by=signed_by,
        is_later=is_later,
        keys=tuple(sorted(keys - {""})),
    )
    return entry, snapshot.records.load()
