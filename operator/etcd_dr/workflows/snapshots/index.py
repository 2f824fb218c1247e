"""Loads, extends and stores the catalog index, whose format is defined in `domain/snapshots/index.py`.

- The newest snapshots, which a recovery would use, are always read from their records. A small store has no index.
- The index is optional. It is ignored if it is damaged, incompatible or untrusted. A failed write is only logged.
- Bit rot does not change a record's size or modification time, so the index would mask it. `snapshot verify`, `snapshot
  prune` and the operator's re-verification therefore call `rebuild_index`. The operator's retention uses the existing
  index.
- A snapshot is not indexed while any of its listed records is unreadable. A replicated bucket can list a record before
  it can return it, and an index entry would hide that record until the listing changes.
- Only blocks that were built under the local signing key are signed. Building a block checks each record's own
  signature, because the next reader may not trust the signer of a manifest that references the record.
- If two processes write the index, the last write wins. Both versions are valid.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from datetime import datetime
from functools import cache

from etcd_dr.domain.clock_skew import is_ahead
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
from etcd_dr.errors import EtcdDrError, ManifestInvalid, StoreError, StoreUnreachable
from etcd_dr.workflows.archive import Archive, ReadRecord, RecordCache, RecordReader
from etcd_dr.workflows.snapshots.folders import FolderEntry, FolderReader, SnapshotFolder, list_folders

NEWEST_FROM_RECORDS = 8
WORTH_AN_INDEX = 16
"""The minimum number of snapshots that justifies reading or rewriting the index."""
_FEWEST_IN_USE = BLOCK_ENTRIES * 3 // 4
"""A block with fewer up-to-date entries than this is rebuilt when the index is next extended."""
_MOST_BYTES = 256 << 20


def from_index(archive: Archive, folders: Sequence[SnapshotFolder], *, now: datetime) -> list[FolderEntry | None]:
    """Return the index entry for each folder, or None if the folder's records must be read.

    The folders must be committed and sorted from oldest to newest.
    """
    older = folders[:-NEWEST_FROM_RECORDS]
    if len(older) < WORTH_AN_INDEX:
        return [None] * len(folders)
    rows = _known(archive, now).rows
    signatures = archive.store.signatures
    checks_signatures = signatures.are_asked_for

    @cache
    def trusted_signature(signed_by: str, keys: tuple[str, ...], *, is_later: bool) -> Vouching | None:
        signature = signatures.trusts(signed_by) if all(map(signatures.trusts, keys)) else None
        return replace(signature, is_later=is_later) if signature else None

    def find_entry(folder: SnapshotFolder) -> FolderEntry | None:
        if not rows or (position := rows.get(folder.digest)) is None:
            return None
        block, row = position
        if not checks_signatures:
            return FolderEntry(block.snapshot(row, NOT_ASKED))
        entry = block.entries[row]
        signature = trusted_signature(entry.signed_by, entry.keys, is_later=entry.is_later)
        return FolderEntry(block.snapshot(row, signature), digest=entry.digest) if signature else None

    return [*map(find_entry, older), *[None] * NEWEST_FROM_RECORDS]


def extend_index(archive: Archive, folders: Sequence[SnapshotFolder], *, now: datetime) -> None:
    """Add unindexed folders to the in-memory index if there are at least `MIN_INDEX_ENTRIES` of them.

    `folders` must contain all committed folders. If the store becomes unreachable, the index is left unchanged. Raises
    Cancelled.
    """
    older = folders[:-NEWEST_FROM_RECORDS]
    state = archive.cache.index
    if len(older) < WORTH_AN_INDEX:
        return
    with state.lock, suppress(StoreUnreachable):
        index = _known(archive, now)
        listed = {folder.digest for folder in older}
        if len(_wanted(older, state.left_out | index.rows.keys())) < WORTH_AN_INDEX:
            return
        can_reuse_blocks = state.head is None or state.head.known_key == archive.store.signatures.own_key
        reused_blocks = [
            block for block in index.blocks if can_reuse_blocks and len(listed & {*block.listings}) >= _FEWEST_IN_USE
        ]
        pending = _wanted(older, state.left_out.union(*(block.listings for block in reused_blocks)))
        blocks, unindexable = _new_blocks(archive, pending, now=now)

        state.head = None
        state.known = CatalogueIndex(now, (*reused_blocks, *blocks))
        state.left_out = (state.left_out & listed) | unindexable
        state.unstored += len(state.known.rows.keys() - index.rows.keys())


def renew_index(archive: Archive) -> None:
    """Rebuild the in-memory index from the records in the store. Raises StoreError or Cancelled."""
    now = archive.context.clock.now()
    state = archive.cache.index
    older = _committed(archive)[:-NEWEST_FROM_RECORDS]
    if len(older) >= WORTH_AN_INDEX:
        blocks, unindexable = _new_blocks(archive, _wanted(older, set()), now=now)
        with state.lock:
            state.head = None
            state.known = CatalogueIndex(now, tuple(blocks))
            state.left_out = unindexable
            state.unstored = len(older)


def is_worth_storing(archive: Archive) -> bool:
    """Return whether the in-memory index has enough unsaved entries to justify a write."""
    return archive.cache.index.unstored >= WORTH_AN_INDEX


def store_index(archive: Archive) -> None:
    """Write the in-memory index to the store if it has enough unsaved entries and readers would trust it."""
    state = archive.cache.index
    signatures = archive.store.signatures
    key = archive.layout.index
    with state.lock:
        index = state.known
        if index is None or not is_worth_storing(archive):
            return
        state.unstored = 0  # A failed write is not retried until more entries accumulate.
    if not _may_store(archive):
        return
    try:
        head = signatures.sign(canonical_json(index.head), place=archive.layout.place(key))
        stored = archive.store.put(
            key, b"".join((head, b"\n", *(block.body for block in index.blocks))), if_absent=False
        )
    except EtcdDrError as error:
        archive.emit("index.not_stored", error_code=error.code, reason=str(error))
    else:
        archive.emit("index.stored", snapshots=len(index.rows), bytes=stored.size_bytes)


def update_index(archive: Archive) -> None:
    """Update the stored index after a command has changed the snapshots. Any EtcdDrError is suppressed."""
    with suppress(EtcdDrError):
        committed = _committed(archive)
        if len(committed) >= NEWEST_FROM_RECORDS + WORTH_AN_INDEX and _may_store(archive):
            extend_index(archive, committed, now=archive.context.clock.now())
            store_index(archive)


def _may_store(archive: Archive) -> bool:
    """Return whether this process can write a trusted index without user interaction.

    A signing key is required if trusted signers are configured. Hardware keys are excluded because they need a touch.
    """
    signatures = archive.store.signatures
    if signatures.own_key:
        return not signatures.own_key.startswith("sk-")
    return not signatures.are_asked_for


def _committed(archive: Archive) -> list[SnapshotFolder]:
    return [folder for folder in list_folders(archive)[0] if folder.manifest is not None]


def _known(archive: Archive, now: datetime) -> CatalogueIndex:
    """Return the in-memory index, loading it from the store on first use.

    An index with a future timestamp is discarded, because the clock skew correction of its records depends on the
    current time.
    """
    state = archive.cache.index
    with state.lock:
        if state.known is None or is_ahead(state.known.at, now=now):
            state.head, state.known = _read(archive, now) or (None, CatalogueIndex(now))
        return state.known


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


def _wanted(folders: Sequence[SnapshotFolder], excluded_digests: Container[str]) -> list[SnapshotFolder]:
    """Return the unpinned folders that have a data object and whose digest is not in `excluded_digests`."""
    return [
        folder
        for folder in folders
        if folder.digest not in excluded_digests
        and folder.find(PIN_NAME) is None
        and folder.find(DATA_NAME) is not None
    ]


def _new_blocks(
    archive: Archive, folders: Sequence[SnapshotFolder], *, now: datetime
) -> tuple[list[IndexBlock], set[str]]:
    """Build index blocks, and return them with the digests of the folders that cannot be indexed.

    Only one block's records are in memory at a time. Raises StoreUnreachable or Cancelled.
    """
    records = _SignerReader(replace(archive, cache=RecordCache(most=0)))
    context = archive.context
    reader = FolderReader(records, True, now)
    blocks = []
    unindexable = set()
    with context.phase(f"reading {len(folders)} snapshots") if len(folders) > BLOCK_ENTRIES else nullcontext():
        for first in range(0, len(folders), BLOCK_ENTRIES):
            context.raise_if_cancelled()
            batch = [*folders[first : first + BLOCK_ENTRIES]]
            entries = []
            for folder, folder_entry in zip(batch, records.each(reader.read, batch), strict=True):
                if isinstance(folder_entry.refused, StoreUnreachable):
                    raise folder_entry.refused
                if (entry := _entry(folder_entry, folder, records, now)) is not None:
                    entries.append(entry)
                elif not folder_entry.unreadable and not folder_entry.has_missing_proof:
                    unindexable.add(folder.digest)
            if entries:
                blocks.append(IndexBlock.of(entries, subject=archive.store.url(archive.layout.index)))
    return blocks, unindexable


class _SignerReader(RecordReader):
    """A record reader that tracks who signed each record.

    `signers` maps a snapshot ID and an object key to the signing key and the record's digest. The signing key is empty
    if the record is unsigned or the signer is unknown.
    """

    def __init__(self, archive: Archive) -> None:
        super().__init__(archive)
        self.signers: defaultdict[str, dict[str, tuple[str, str]]] = defaultdict(dict)

    def find(self, kind: type[Record], key: str) -> ReadRecord[Record]:
        loaded = super().find(kind, key)
        name = key.removeprefix(self.archive.layout.snapshots).partition("/")[0]
        signed = loaded.signed
        self.signers[name][key] = (loaded.known_key if signed.signature else "", signed.digest)
        return loaded


def _entry(
    folder_entry: FolderEntry, folder: SnapshotFolder, records: _SignerReader, now: datetime
) -> tuple[IndexEntry, SnapshotRecords] | None:
    """Return a snapshot's index entry and records, or None if the snapshot cannot be indexed."""
    snapshot = folder_entry.snapshot
    signers = records.signers.pop(folder.name, {})
    if snapshot is None or folder_entry.manifest is None:
        return None
    if folder_entry.unreadable or folder_entry.has_missing_proof or folder_entry.unsigned_proofs:
        return None
    if not can_be_indexed(snapshot.records.load()):
        return None
    times = (snapshot.summary.finished_at, *(name.at for name, _ in folder.proofs))
    if snapshot.data is not DataPresence.PRESENT or any(is_ahead(at, now=now) for at in times):
        return None

    signed_by, digest = signers[folder_entry.manifest.key]
    keys = {key for key, _ in signers.values()}
    is_attested = False
    if folder_entry.attested is not None and not signed_by:
        signature = folder_entry.attested.vouching_of(folder_entry.manifest)
        signed_by = signature.key if signature.is_later else ""
        is_attested = signature.is_later
    elif folder_entry.attested is None and "" in keys:
        signed_by = ""
    if not signed_by and records.store.signatures.are_asked_for:
        return None
    entry = IndexEntry(
        listing=folder.digest,
        summary=snapshot.summary,
        digest=digest if signed_by else "",
        signed_by=signed_by,
        is_later=is_attested,
        keys=tuple(sorted(keys - {""})),
    )
    return entry, snapshot.records.load()
