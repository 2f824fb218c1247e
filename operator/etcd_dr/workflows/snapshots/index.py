"""Loads, extends and stores the catalog index, whose format is defined in `domain/snapshots/index.py`.

- Reads of the newest snapshots always bypass the index, because recoveries depend on them. Small stores have no index.
- The index is optional, and is ignored if it is damaged, incompatible or untrusted. Write errors are logged and
  ignored.
- The index can mask bit rot, which does not change a record's size or modification time. `snapshot verify`, `snapshot
  prune` and the operator's re-verification therefore call `rebuild_index`. The operator does not rebuild the index
  before pruning.
- A snapshot is indexed only after all of its records are readable. A replicated bucket can list a record before it is
  readable, and an incomplete index entry would persist until the folder changes.
- A process signs only index blocks built with its own signing key. Building a block verifies each record's own
  signature. A reference from a signed manifest is not enough, because other readers might not trust the manifest's
  signer.
- If two processes write the index, the last write wins. Both versions are valid.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from datetime import datetime
from functools import cache

from etcd_dr.domain.clock_skew import is_in_future
from etcd_dr.domain.layout import DATA_NAME, PIN_NAME
from etcd_dr.domain.records import Record, canonical_json
from etcd_dr.domain.signatures import SIGNATURE_NOT_CHECKED, SignatureCheck
from etcd_dr.domain.snapshots.index import (
    BLOCK_ENTRIES,
    CatalogIndex,
    IndexBlock,
    IndexEntry,
    IndexHead,
    can_be_indexed,
)
from etcd_dr.domain.snapshots.snapshot import DataPresence, SnapshotRecords
from etcd_dr.errors import EtcdDrError, ManifestInvalid, StoreError, StoreUnreachable
from etcd_dr.workflows.archive import Archive, LoadedRecord, RecordCache, RecordReader
from etcd_dr.workflows.snapshots.folders import FolderEntry, FolderReader, SnapshotFolder, list_folders

UNINDEXED_NEWEST_COUNT = 8
MIN_INDEX_ENTRIES = 16
"""The minimum number of snapshots that justifies reading or rewriting the index."""
_MIN_LIVE_BLOCK_ENTRIES = BLOCK_ENTRIES * 3 // 4
"""A block with fewer up-to-date entries than this is rebuilt when the index is next extended."""
_MAX_INDEX_BYTES = 256 << 20


def find_index_entries(
    archive: Archive, folders: Sequence[SnapshotFolder], *, now: datetime
) -> list[FolderEntry | None]:
    """Return each folder's index entry, with None for folders that have no usable entry.

    The folders must be committed and sorted oldest first.
    """
    older = folders[:-UNINDEXED_NEWEST_COUNT]
    if len(older) < MIN_INDEX_ENTRIES:
        return [None] * len(folders)
    rows = _current_index(archive, now).rows
    signatures = archive.store.signatures
    checks_signatures = signatures.are_required

    @cache
    def trusted_signature(signed_by: str, keys: tuple[str, ...], *, is_later: bool) -> SignatureCheck | None:
        signature = signatures.trusts(signed_by) if all(map(signatures.trusts, keys)) else None
        return replace(signature, is_attested=is_later) if signature else None

    def find_entry(folder: SnapshotFolder) -> FolderEntry | None:
        if not rows or (position := rows.get(folder.digest)) is None:
            return None
        block, row = position
        if not checks_signatures:
            return FolderEntry(block.snapshot(row, SIGNATURE_NOT_CHECKED))
        entry = block.entries[row]
        signature = trusted_signature(entry.signed_by, entry.keys, is_later=entry.is_attested)
        return FolderEntry(block.snapshot(row, signature), digest=entry.digest) if signature else None

    return [*map(find_entry, older), *[None] * UNINDEXED_NEWEST_COUNT]


def extend_index(archive: Archive, folders: Sequence[SnapshotFolder], *, now: datetime) -> None:
    """Add snapshot folders to the in-memory index once at least `MIN_INDEX_ENTRIES` are unindexed.

    `folders` must contain all committed folders. If the store becomes unreachable, the index is left unchanged. May
    raise Cancelled.
    """
    older = folders[:-UNINDEXED_NEWEST_COUNT]
    state = archive.cache.index
    if len(older) < MIN_INDEX_ENTRIES:
        return
    with state.lock, suppress(StoreUnreachable):
        index = _current_index(archive, now)
        listed = {folder.digest for folder in older}
        if len(_folders_to_index(older, state.unindexable | index.rows.keys())) < MIN_INDEX_ENTRIES:
            return
        can_reuse_blocks = state.head is None or state.head.known_key == archive.store.signatures.public_key
        reused_blocks = [
            block
            for block in index.blocks
            if can_reuse_blocks and len(listed & {*block.listings}) >= _MIN_LIVE_BLOCK_ENTRIES
        ]
        pending = _folders_to_index(older, state.unindexable.union(*(block.listings for block in reused_blocks)))
        blocks, unindexable = _build_blocks(archive, pending, now=now)

        state.head = None
        state.current = CatalogIndex(now, (*reused_blocks, *blocks))
        state.unindexable = (state.unindexable & listed) | unindexable
        state.unsaved_count += len(state.current.rows.keys() - index.rows.keys())


def rebuild_index(archive: Archive) -> None:
    now = archive.context.clock.now()
    state = archive.cache.index
    older = _list_committed(archive)[:-UNINDEXED_NEWEST_COUNT]
    if len(older) >= MIN_INDEX_ENTRIES:
        blocks, unindexable = _build_blocks(archive, _folders_to_index(older, set()), now=now)
        with state.lock:
            state.head = None
            state.current = CatalogIndex(now, tuple(blocks))
            state.unindexable = unindexable
            state.unsaved_count = len(older)


def should_store_index(archive: Archive) -> bool:
    return archive.cache.index.unsaved_count >= MIN_INDEX_ENTRIES


def store_index(archive: Archive) -> None:
    state = archive.cache.index
    signatures = archive.store.signatures
    key = archive.layout.index
    with state.lock:
        index = state.current
        if index is None or not should_store_index(archive):
            return
        state.unsaved_count = 0  # A failed write is not retried until more entries accumulate.
    if not can_write_trusted_records(archive):
        return
    try:
        head = signatures.sign(canonical_json(index.head), record_path=archive.layout.signing_path(key))
        stored = archive.store.put(
            key, b"".join((head, b"\n", *(block.body for block in index.blocks))), if_absent=False
        )
    except EtcdDrError as error:
        archive.emit("index.not_stored", error_code=error.code, reason=str(error))
    else:
        archive.emit("index.stored", snapshots=len(index.rows), bytes=stored.size_bytes)


def update_index(archive: Archive) -> None:
    with suppress(EtcdDrError):
        committed = _list_committed(archive)
        if len(committed) >= UNINDEXED_NEWEST_COUNT + MIN_INDEX_ENTRIES and can_write_trusted_records(archive):
            extend_index(archive, committed, now=archive.context.clock.now())
            store_index(archive)


def can_write_trusted_records(archive: Archive) -> bool:
    """Return whether this process can write trusted records without user interaction.

    If trusted signers are configured, a signing key is required. Hardware security keys cannot be used, because the
    user would have to touch the device for each record.
    """
    signatures = archive.store.signatures
    if signatures.public_key:
        return not signatures.public_key.startswith("sk-")
    return not signatures.are_required


def _list_committed(archive: Archive) -> list[SnapshotFolder]:
    return [folder for folder in list_folders(archive)[0] if folder.manifest is not None]


def _current_index(archive: Archive, now: datetime) -> CatalogIndex:
    """Return the cached catalog index, loading it from the store if necessary.

    A cached index with a future timestamp is discarded, because clock skew correction depends on the current time.
    """
    state = archive.cache.index
    with state.lock:
        if state.current is None or is_in_future(state.current.at, now=now):
            state.head, state.current = _read_stored_index(archive, now) or (None, CatalogIndex(now))
        return state.current


def _read_stored_index(archive: Archive, now: datetime) -> tuple[LoadedRecord[IndexHead], CatalogIndex] | None:
    key = archive.layout.index
    with suppress(StoreError, ManifestInvalid, ValueError):
        stored = archive.store.get(key, limit_bytes=_MAX_INDEX_BYTES)
        end = stored.index(b"\n")
        head = LoadedRecord(archive, IndexHead, key, stored[:end])
        if (record := head.record) is None or is_in_future(record.at, now=now):
            return None
        index = CatalogIndex.of(record, memoryview(stored)[end + 1 :], subject=archive.store.url(key))
        return (head, index) if index else None
    return None


def _folders_to_index(folders: Sequence[SnapshotFolder], excluded_digests: Container[str]) -> list[SnapshotFolder]:
    return [
        folder
        for folder in folders
        if folder.digest not in excluded_digests
        and folder.find(PIN_NAME) is None
        and folder.find(DATA_NAME) is not None
    ]


def _build_blocks(
    archive: Archive, folders: Sequence[SnapshotFolder], *, now: datetime
) -> tuple[list[IndexBlock], set[str]]:
    """Build index blocks, and return them with the digests of the folders that cannot be indexed.

    Only one block's records are in memory at a time. Raises StoreUnreachable or Cancelled.
    """
    records = _SignerReader(replace(archive, cache=RecordCache(max_records=0)))
    context = archive.context
    reader = FolderReader(records, True, now)
    blocks = []
    unindexable = set()
    with context.phase(f"reading {len(folders)} snapshots") if len(folders) > BLOCK_ENTRIES else nullcontext():
        for first in range(0, len(folders), BLOCK_ENTRIES):
            context.raise_if_cancelled()
            batch = [*folders[first : first + BLOCK_ENTRIES]]
            entries = []
            for folder, folder_entry in zip(batch, records.read_all(reader.read, batch), strict=True):
                if isinstance(folder_entry.store_error, StoreUnreachable):
                    raise folder_entry.store_error
                if (entry := _build_entry(folder_entry, folder, records, now)) is not None:
                    entries.append(entry)
                elif not folder_entry.unreadable and not folder_entry.has_missing_verification:
                    unindexable.add(folder.digest)
            if entries:
                blocks.append(IndexBlock.of(entries, subject=archive.store.url(archive.layout.index)))
    return blocks, unindexable


class _SignerReader(RecordReader):
    """A record reader that tracks who signed each record.

    `signers[snapshot_id][object_key]` is a tuple of the record's signing key and digest. The signing key is empty if
    the record is unsigned or the signer is unknown.
    """

    def __init__(self, archive: Archive) -> None:
        super().__init__(archive)
        self.signers: defaultdict[str, dict[str, tuple[str, str]]] = defaultdict(dict)

    def read_uncached(self, kind: type[Record], key: str) -> LoadedRecord[Record]:
        loaded = super().read_uncached(kind, key)
        name = key.removeprefix(self.archive.layout.snapshots).partition("/")[0]
        signed = loaded.signed
        self.signers[name][key] = (loaded.known_key if signed.signature else "", signed.digest)
        return loaded


def _build_entry(
    folder_entry: FolderEntry, folder: SnapshotFolder, records: _SignerReader, now: datetime
) -> tuple[IndexEntry, SnapshotRecords] | None:
    snapshot = folder_entry.snapshot
    signers = records.signers.pop(folder.name, {})
    if snapshot is None or folder_entry.manifest is None:
        return None
    if folder_entry.unreadable or folder_entry.has_missing_verification or folder_entry.unsigned_verification_ids:
        return None
    if not can_be_indexed(snapshot.records.load()):
        return None
    times = (snapshot.summary.finished_at, *(name.at for name, _ in folder.verifications))
    if snapshot.data is not DataPresence.PRESENT or any(is_in_future(at, now=now) for at in times):
        return None

    signed_by, digest = signers[folder_entry.manifest.key]
    keys = {key for key, _ in signers.values()}
    is_attested = False
    if folder_entry.attestation is not None and not signed_by:
        signature = folder_entry.attestation.signature_for(folder_entry.manifest)
        signed_by = signature.key if signature.is_attested else ""
        is_attested = signature.is_attested
    elif folder_entry.attestation is None and "" in keys:
        signed_by = ""
    if not signed_by and records.store.signatures.are_required:
        return None
    entry = IndexEntry(
        listing=folder.digest,
        summary=snapshot.summary,
        digest=digest if signed_by else "",
        signed_by=signed_by,
        is_attested=is_attested,
        keys=tuple(sorted(keys - {""})),
    )
    return entry, snapshot.records.load()
