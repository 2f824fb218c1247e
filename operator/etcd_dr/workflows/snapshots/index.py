"""Use the index of a catalogue, add to it, and store it (domain/snapshots/index.py has what it is).

- The newest snapshots, which a recovery takes, are always read from their records. A small store has no index.
- Nothing fails for the index. One that is missing, damaged, of another release or not signed by a trusted signer is
  passed over, and one that cannot be written is an event.
- A record that rots keeps its size and its time. So what verifies snapshots or decides which to keep reads all records,
  and makes the index anew from them (`renew_index`).
- Our signature goes only on blocks that our own key made. For these every record's own signature is checked: that a
  later manifest names one is the word of a signer whom the next reader may not trust.
- Of two writers the last one wins. Either index is right.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from functools import cache

from etcd_dr.domain.layout import DATA_NAME, PIN_NAME
from etcd_dr.domain.records import Record, canonical_json
from etcd_dr.domain.signatures import NOT_ASKED, Vouching
from etcd_dr.domain.snapshots.catalogue import DataPresence
from etcd_dr.domain.snapshots.index import BLOCK_ENTRIES, CatalogueIndex, IndexBlock, IndexEntry, IndexHead
from etcd_dr.domain.snapshots.proof import Proof
from etcd_dr.domain.text import is_ahead
from etcd_dr.errors import EtcdDrError, ManifestInvalid, StoreError, StoreUnreachable
from etcd_dr.ports.context import raise_if_cancelled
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
    rows, signatures = _known(archive, now).rows, archive.store.signatures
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
        said = block.entries
        found = vouching(said["signed_by"][row], said["keys"][row], is_later=said["is_later"][row])
        return FolderEntry(block.snapshot(row, found), digest=said["digest"][row]) if found else None

    return [*map(entry, older), *[None] * NEWEST_FROM_RECORDS]


def extend_index(archive: Archive, folders: Sequence[SnapshotFolder], *, now: datetime) -> None:
    """Add these committed folders, which are all that there are, to the index in memory, if enough of them are missing.

    They are read a block at a time, so that no more than one is in memory as records. Raises Cancelled.
    """
    older, memory = folders[:-NEWEST_FROM_RECORDS], archive.cache.index
    if len(older) < WORTH_AN_INDEX:
        return
    with memory.lock:
        known, listed = _known(archive, now), {folder.digest: folder for folder in older}
        missing = listed.keys() - known.rows.keys() - memory.left_out
        if sum(_may_be_indexed(listed[each]) for each in missing) >= WORTH_AN_INDEX:
            is_ours = memory.head is None or memory.head.known_key == archive.store.signatures.own_key
            in_use = (each for each in known.blocks if len(listed.keys() & each.listings) >= _FEWEST_IN_USE)
            _replace_blocks(archive, listed, kept=tuple(in_use) if is_ours else (), now=now)


def renew_index(archive: Archive) -> None:
    """Make the index in memory anew, so that the next catalogue has what the records say now.

    Raises StoreError, Cancelled.
    """
    now = archive.context.clock.now()
    older = _committed(archive)[:-NEWEST_FROM_RECORDS]
    if len(older) >= WORTH_AN_INDEX:
        archive.cache.index.left_out = frozenset()
        if failure := _replace_blocks(archive, {folder.digest: folder for folder in older}, kept=(), now=now):
            raise failure


def is_worth_storing(archive: Archive) -> bool:
    """Whether the index in memory has so much more than the stored one."""
    return archive.cache.index.unstored >= WORTH_AN_INDEX


def store_index(archive: Archive) -> None:
    """Write the index that is in memory, if that is worth it and its readers would believe it."""
    memory, signatures, key = archive.cache.index, archive.store.signatures, archive.layout.index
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


def _may_be_indexed(folder: SnapshotFolder) -> bool:
    return folder.find(PIN_NAME) is None and folder.find(DATA_NAME) is not None


def _replace_blocks(
    archive: Archive, listed: dict[str, SnapshotFolder], *, kept: tuple[IndexBlock, ...], now: datetime
) -> StoreError | None:
    """Make blocks of the listed folders that those which are kept lack. Where the store stops answering, return why,
    and leave the index as it was."""
    memory, context, before = archive.cache.index, archive.context, _known(archive, now)
    is_known = memory.left_out.union(*(block.listings for block in kept)).__contains__
    wanted = [listing for listing, folder in listed.items() if not is_known(listing) and _may_be_indexed(folder)]
    records, blocks, left_out = _SignerReader(replace(archive, cache=RecordCache(most=0))), [*kept], set()
    reader = FolderReader(records, True, now)
    for first in range(0, len(wanted), BLOCK_ENTRIES):
        raise_if_cancelled(context.cancellation)
        listings, made = wanted[first : first + BLOCK_ENTRIES], []
        for listing, read in zip(listings, records.each(reader.read, [listed[each] for each in listings]), strict=True):
            if isinstance(read.refused, StoreUnreachable):
                return read.refused
            if (entry := _entry(read, listed[listing], listing, records, now)) is not None:
                made.append(entry)
            elif not read.unreadable:
                left_out.add(listing)
        if made:
            blocks.append(IndexBlock.of(made, subject=archive.store.url(archive.layout.index)))
    index = CatalogueIndex(now, tuple(blocks))
    is_refuted = bool(listed.keys() & before.rows.keys() - index.rows.keys())
    with memory.lock:
        memory.head, memory.known = None, index
        memory.left_out = frozenset(listed.keys() & (memory.left_out | left_out))
        memory.unstored += WORTH_AN_INDEX if is_refuted else len(index.rows.keys() - before.rows.keys())
    return None


class _SignerReader(RecordReader):
    """Notes the known keys that signed the records of each snapshot, by their objects; empty where none did."""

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
    read: FolderEntry, folder: SnapshotFolder, listing: str, records: _SignerReader, now: datetime
) -> tuple[IndexEntry, Sequence[Proof]] | None:
    """Return what the index is to say of a snapshot; None: its records are needed."""
    snapshot, signers = read.snapshot, records.signers.pop(folder.name, {})
    if snapshot is None or read.manifest is None or read.unreadable or read.unsigned_proofs:
        return None
    times = (snapshot.manifest.finished_at, *(name.at for name, _ in folder.proofs))
    if snapshot.data is not DataPresence.PRESENT or any(is_ahead(at, now=now) for at in times):
        return None
    (signed_by, digest), keys = signers[read.manifest.key], {key for key, _ in signers.values()}
    is_later = False
    if read.attested is not None and not signed_by:
        vouching = read.attested.vouching_of(read.manifest)
        signed_by, is_later = vouching.key if vouching.is_later else "", vouching.is_later
    elif read.attested is None and "" in keys:
        signed_by = ""
    if not signed_by and records.store.signatures.are_asked_for:
        return None
    entry = IndexEntry(
        listing=listing,
        manifest=snapshot.manifest,
        proof_count=len(snapshot.proofs),
        digest=digest if signed_by else "",
        signed_by=signed_by,
        is_later=is_later,
        keys=tuple(sorted(keys - {""})),
    )
    return entry, snapshot.proofs
