"""Prepares records for appending to a database: stages them, finds leases in use and plans a compaction.

Appending every change could exceed etcd's storage quota, because a live cluster may keep only five minutes of history.
To save space, records that compaction would drop can be omitted. A compaction is then scheduled in the database, and
etcd completes it at startup (mvcc/kvstore.go, restore).

At startup, etcd counts a key's versions starting from its oldest stored record (restoreIntoIndex). A record can
therefore be omitted only if all older records for that key are also removed, including those already in the database.
Only the last leaf pages are rewritten, because they hold the frequently updated keys. If a key's oldest record is not
in those pages, all of its records are kept.
"""

from __future__ import annotations

import hashlib
import mmap
import os
import tempfile
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import numpy as np
from numpy.typing import NDArray

from etcd_dr.boltdb.arrays import Flags, Image, Ints, Words
from etcd_dr.boltdb.buckets import Bucket, iter_entries, read_leaves
from etcd_dr.boltdb.examination import open_records, raise_if_damaged
from etcd_dr.boltdb.findings import Findings
from etcd_dr.boltdb.keys import REVISION_KEY_BYTES, RevisionKeys
from etcd_dr.boltdb.keyspace import Keyspace, RecordBatch
from etcd_dr.boltdb.keyvalue import HEAD_BYTES, KeyHasher, are_first_versions, locate_keys
from etcd_dr.boltdb.source import OpenedSource
from etcd_dr.domain.changes.payload import ChangeBatch, revision_key
from etcd_dr.domain.protobuf import parse_protobuf, to_int64

_COLUMNS = ("value", "end", "main", "marked_sub", "key")
_TAG = np.uint64(1)
_REVISION_KEY_DTYPE = np.dtype([("main", ">u8"), ("separator", "u1"), ("sub", ">u8"), ("mark", "u1")])
_BATCH_ROWS = 1 << 14
_COLUMN_DTYPES = {"value": np.int64, "end": np.int64, "main": np.uint64, "marked_sub": np.uint64, "key": np.uint64}
_LEASE_TAG = 0x30
_MAX_VARINT_BYTES = 10
_NO_LEASE = np.uint64(0)
_LEASE_SCAN_ROWS = 1 << 16
_MAX_REWRITE_BYTES = 64 << 20
_MIN_MATCH_FRACTION = 0.05
"""The threshold for ending the backward search for existing records of updated keys.

The search stops when a chunk contains no more than this fraction of the keys that have not been found yet.
"""


@dataclass(frozen=True, slots=True)
class RecordRows:
    """A set of records, stored as one array per field.

    The arrays hold each record's revision (see `RevisionKeys`) and the byte range of its value in `image`.
    """

    image: Image
    value: Ints
    end: Ints
    main: Words
    marked_sub: Words
    key: Words
    """The hash of each user key."""

    @classmethod
    def empty(cls) -> RecordRows:
        offsets = np.zeros(0, dtype=np.int64)
        numbers = np.zeros(0, dtype=np.uint64)
        return cls(Image(memoryview(b""), data_size=0), offsets, offsets, numbers, numbers, numbers)

    @property
    def is_deletion(self) -> Flags:
        return (self.marked_sub & _TAG).astype(np.bool_)

    @property
    def key_size(self) -> Ints:
        return REVISION_KEY_BYTES + (self.marked_sub & _TAG).astype(np.int64)

    @property
    def size(self) -> Ints:
        return self.end - self.value + self.key_size

    def __len__(self) -> int:
        return len(self.end)

    def take(self, index: Ints | Flags | slice) -> RecordRows:
        return RecordRows(self.image, *(getattr(self, column)[index] for column in _COLUMNS))

    def encode_keys(self) -> NDArray[np.void]:
        encoded = np.zeros(len(self), dtype=_REVISION_KEY_DTYPE)
        encoded["main"] = self.main
        encoded["separator"] = ord("_")
        encoded["sub"] = self.marked_sub >> _TAG
        encoded["mark"] = (self.marked_sub & _TAG) * np.uint64(ord("t"))
        return encoded

    def record(self, row: int) -> bytes:
        return bytes(self.image.view[int(self.value[row]) : int(self.end[row])])


def concatenate_rows(parts: Sequence[RecordRows]) -> RecordRows:
    """Concatenate one or more `RecordRows`, which must all refer to the same `Image` buffer."""
    return RecordRows(
        parts[0].image, *(np.concatenate([getattr(part, column) for part in parts]) for column in _COLUMNS)
    )


class OldRecords:
    """Reads the existing records of a database. The database must not be modified while it is being read.

    The same `hasher` must be used for existing and new records. Methods raise SnapshotDamaged if the file is corrupt.
    Exceptions from the `stop` callback are propagated.
    """

    def __init__(self, source: OpenedSource, hasher: KeyHasher, *, stop: Callable[[], object] = lambda: None) -> None:
        self._source = source
        self._stop = stop
        self._findings = Findings()
        database, bucket = open_records(source, self._findings)
        self._database = database
        self._leaves = read_leaves(database.pages, bucket, order=RevisionKeys)
        self._keyspace = Keyspace(database.pages, self._leaves)
        self._hasher = hasher
        self._buckets: dict[bytes, dict[bytes, bytes]] = {}
        self.image = database.pages.image
        self.is_inline = not bucket.root

    def bucket(self, name: bytes) -> dict[bytes, bytes]:
        if name not in self._buckets:  # A second traversal would report the bucket's pages as referenced twice.
            self._buckets[name] = dict(self._read(self._database.bucket(name)))
        return self._buckets[name]

    def _read(self, bucket: Bucket | None) -> Iterator[tuple[bytes, bytes]]:
        pages = self._database.pages
        if bucket is not None:
            for entry in iter_entries(pages, bucket):
                yield entry.key, bytes(entry.value)
        raise_if_damaged(self._source, self._findings)

    def rows(self, pick: Callable[[RecordBatch], Flags] | None = None) -> Iterator[RecordRows]:
        for chunk in range(self._keyspace.chunk_count):
            yield from self._read_chunk(chunk, pick)

    def iter_chunks_reversed(self) -> Iterator[tuple[RecordRows, bytes]]:
        """Yield (records, separator key of the first leaf) for each chunk, from the last chunk to the first."""
        for chunk in range(self._keyspace.chunk_count - 1, -1, -1):
            parts = list(self._read_chunk(chunk, None))
            first = self._keyspace.first_leaf(chunk)
            if parts:
                yield (
                    concatenate_rows(parts),
                    revision_key(int(self._leaves.lower.main[first]), int(self._leaves.lower.marked_sub[first])),
                )

    def _read_chunk(self, chunk: int, pick: Callable[[RecordBatch], Flags] | None) -> Iterator[RecordRows]:
        self._stop()
        for records in self._keyspace.records(chunk, self._findings):
            raise_if_damaged(self._source, self._findings)
            selected = pick(records) if pick is not None else np.ones(len(records), dtype=np.bool_)
            if selected.any():
                keys = self._keyspace.key_hashes(records, self._keyspace.user_keys(records), self._hasher) >> _TAG
                yield RecordRows(
                    self.image, records.value, records.elements.end, records.keys.main, records.keys.marked_sub, keys
                ).take(selected)


class NewRecords:
    """Buffers new records in revision order while the base snapshot is being downloaded.

    The records are stored in unnamed temporary files, so even a million changes need little memory. Call `add` for each
    change, then call `seal` before reading `rows`. The files are closed when the `with` block exits.
    """

    def __init__(self, directory: Path, *, with_digest: bool = False) -> None:
        self._exit_stack = ExitStack()
        self._image, *columns = (self._open_file(directory) for _ in range(1 + len(_COLUMN_DTYPES)))
        self._columns = dict(zip(_COLUMN_DTYPES, columns, strict=True))
        self._sha256 = hashlib.sha256() if with_digest else None
        self._image_bytes = 0
        self._count = 0
        self.hasher = KeyHasher(os.urandom(16))
        self.rows = RecordRows.empty()

    def _open_file(self, directory: Path) -> int:
        return self._exit_stack.enter_context(tempfile.TemporaryFile(dir=directory, buffering=0)).fileno()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def __len__(self) -> int:
        return self._count

    def add(self, changes: ChangeBatch) -> None:
        for start in range(0, len(changes), _BATCH_ROWS):
            self._add(changes.part(start, start + _BATCH_ROWS))

    def _add(self, changes: ChangeBatch) -> None:
        if self._sha256 is not None:
            self._sha256.update(b"".join(changes.pieces))
        first = int(changes.start[0])
        last = int(changes.end[-1])
        _write(self._image, memoryview(changes.payload)[first:last])
        image = Image(memoryview(changes.payload), data_size=len(changes.payload))
        heads = image.gather(changes.start, HEAD_BYTES)
        keys = locate_keys(heads, changes.start, changes.start, changes.end)
        offset_delta = self._image_bytes - first
        columns = {
            "value": changes.start + offset_delta,
            "end": changes.end + offset_delta,
            "main": changes.main,
            "marked_sub": changes.marked_sub,
            "key": self.hasher.hashes(image, keys, changes.start, changes.end) >> _TAG,
        }
        for name, column in columns.items():
            _write(self._columns[name], memoryview(column.tobytes()))
        self._count += len(changes)
        self._image_bytes += last - first

    def seal(self) -> None:
        if self._count:
            image = Image(memoryview(_map_file(self._image, self._image_bytes)), data_size=self._image_bytes)
            self.rows = RecordRows(image, *(self._column(name) for name in _COLUMN_DTYPES))

    def _column(self, name: str) -> NDArray[Any]:
        dtype = np.dtype(_COLUMN_DTYPES[name])
        return np.frombuffer(_map_file(self._columns[name], self._count * dtype.itemsize), dtype=dtype)

    def close(self) -> None:
        self.rows = RecordRows.empty()
        self._exit_stack.close()  # Each mapping is released when its last array is freed.

    @property
    def digest(self) -> bytes | None:
        """The SHA-256 of all revision keys and records, or None if `with_digest` was not set.

        The digest does not depend on how the changes were stored.
        """
        return None if self._sha256 is None else self._sha256.digest()


def _map_file(descriptor: int, size: int) -> mmap.mmap:
    return mmap.mmap(descriptor, size, prot=mmap.PROT_READ)


def _write(descriptor: int, remaining: memoryview) -> None:
    while remaining:
        remaining = remaining[os.write(descriptor, remaining) :]


def leases_in_use(old: OldRecords, new: RecordRows, *, known: Collection[int]) -> set[int]:
    """Return the IDs of the leases that may be attached to live keys after the new records are appended.

    Only the end of each record is scanned, because the lease ID is the last field of mvccpb.KeyValue (field 6). A value
    can happen to end with bytes that look like that field, so an ID that is not in `known` is confirmed by parsing the
    entire record.

    Leases without keys are excluded. Such a lease was either never used or has been revoked, because revoking a lease
    deletes its keys. The result may include a lease that has since been detached from its keys, but that lease simply
    expires as usual.
    """
    parts: list[RecordRows] = []
    if old.bucket(b"lease"):  # If there are no leases, no existing live key has one.
        parts += old.rows(
            lambda batch: (_trailing_lease_ids(old.image, batch.elements.end) != 0) | batch.keys.is_tombstone
        )
    parts += [new.take(slice(start, start + _LEASE_SCAN_ROWS)) for start in range(0, len(new), _LEASE_SCAN_ROWS)]
    leased = np.unique(np.concatenate([new.key[:0], *(part.key[_leases(part) != _NO_LEASE] for part in parts)]))
    if not len(leased):
        return set()
    # Keep only the records of keys that had a lease in some version.
    parts = [part.take(leased[np.searchsorted(leased[:-1], part.key)] == part.key) for part in parts]
    keys = np.concatenate([part.key for part in parts])
    leases = np.concatenate([_leases(part) for part in parts])
    starts = np.cumsum([0, *map(len, parts)])
    order = np.argsort(keys, kind="stable")  # A stable sort keeps each key's records in revision order.
    is_last = np.append(keys[order][1:] != keys[order][:-1], True)[: len(order)]
    live_rows = order[is_last]
    live_rows = live_rows[leases[live_rows] != _NO_LEASE]
    lease_ids: set[int] = set()
    for row, number in zip(live_rows.tolist(), leases[live_rows].tolist(), strict=True):
        if (lease := to_int64(number)) in lease_ids:
            continue
        part = int(np.searchsorted(starts, row, side="right")) - 1
        if lease in known or parse_protobuf(parts[part].record(row - int(starts[part]))).integers.get(6) == number:
            lease_ids.add(lease)
    return lease_ids


def _leases(rows: RecordRows) -> Words:
    return np.where(rows.is_deletion, _NO_LEASE, _trailing_lease_ids(rows.image, rows.end))


def _trailing_lease_ids(image: Image, end: Ints) -> Words:
    width = _MAX_VARINT_BYTES + 1
    tails = image.gather(np.maximum(end - width, 0), width)
    numbers = np.zeros(len(end), dtype=np.uint64)
    in_varint = tails[:, width - 1] < 0x80
    for size in range(1, _MAX_VARINT_BYTES + 1):
        byte = tails[:, width - 1 - size]
        ends = np.flatnonzero(in_varint & (byte == _LEASE_TAG))
        if len(ends):
            for index in range(size):
                group = tails[ends, width - size + index].astype(np.uint64) & np.uint64(0x7F)
                numbers[ends] |= group << np.uint64(7 * index)
        in_varint &= byte >= 0x80
        if not in_varint.any():
            break
    return numbers


@dataclass(frozen=True, slots=True)
class CompactionPlan:
    """The records to keep when a database is extended and compacted up to `compact_revision`.

    The existing leaf pages are rewritten from the key `cut` onward. `old` holds the records to keep from those pages,
    and is valid only while the database is open. `new` holds the indexes of the new records to keep.
    """

    compact_revision: int
    cut: bytes
    old: RecordRows
    new: Ints


def plan_compaction(old: OldRecords, new: RecordRows, *, up_to: int, finished: int) -> CompactionPlan | None:
    """Plan a compaction at revision `up_to`, or return None if no records can be dropped.

    `finished` is the revision of the database's last completed compaction. Each key has at most one record at or below
    that revision.
    """
    compacted = int(np.searchsorted(new.main, np.uint64(max(up_to, 0)), side="right"))
    changed = np.sort(new.key[:compacted])
    repeated_keys = np.unique(changed[1:][changed[1:] == changed[:-1]])
    del changed
    if not len(repeated_keys) or old.is_inline:
        return None
    tail = _select_tail(old, repeated_keys, finished)
    if tail is None:
        return None
    last, cut = tail
    dropped = _droppable_mask(last, new.take(slice(compacted)), finished)
    retained_new = np.concatenate([np.flatnonzero(~dropped[len(last) :]), np.arange(compacted, len(new))])
    return CompactionPlan(up_to, cut, last.take(~dropped[: len(last)]), retained_new)


def _select_tail(old: OldRecords, target_keys: Words, finished: int) -> tuple[RecordRows, bytes] | None:
    """Select trailing leaf pages for rewriting, and return their records and the first separator key.

    The pages include every record newer than revision `finished`. Returns None if those records exceed
    `_MAX_REWRITE_BYTES` or the database is empty.
    """
    parts: list[RecordRows] = []
    size = 0
    first_separator = b""
    missing = target_keys
    for rows, separator in old.iter_chunks_reversed():
        size += int(rows.size.sum())
        is_uncompacted = int(rows.main[-1]) > finished
        if size > _MAX_REWRITE_BYTES:
            if is_uncompacted:
                return None
            break
        still_missing = missing[~np.isin(missing, rows.key)]
        parts.insert(0, rows)
        first_separator = separator
        if int(rows.main[0]) <= finished and len(missing) - len(still_missing) <= _MIN_MATCH_FRACTION * len(missing):
            break
        missing = still_missing
    return (concatenate_rows(parts), first_separator) if parts else None


def _droppable_mask(last: RecordRows, new: RecordRows, finished: int) -> Flags:
    """Return a mask of the records that can be omitted from the compacted database.

    The mask has one entry for each record in `last`, followed by one entry for each record in `new`.
    """
    keys = np.concatenate([last.key, new.key])
    order = np.argsort(keys, kind="stable")  # A stable sort keeps each key's records in revision order.
    grouped = keys[order]
    starts = np.flatnonzero(np.append(True, grouped[1:] != grouped[:-1]))
    sizes = np.diff(np.append(starts, len(keys)))
    has_full_history = np.zeros(len(starts), dtype=np.bool_)
    groups = np.flatnonzero(sizes > 1)
    has_full_history[groups] = _are_oldest_records(order[starts[groups]], last, new, finished)
    is_droppable = np.repeat(has_full_history, sizes)
    is_droppable[starts + sizes - 1] = False  # Keep the latest record of each key.
    dropped = np.zeros(len(keys), dtype=np.bool_)
    dropped[order[is_droppable]] = True
    return dropped


def _are_oldest_records(rows: Ints, last: RecordRows, new: RecordRows, finished: int) -> Flags:
    """Return a mask of the rows known to be the oldest stored version of their key."""
    is_old = rows < len(last)
    is_oldest = np.zeros(len(rows), dtype=np.bool_)
    is_oldest[is_old] = last.main[rows[is_old]] <= finished
    old = np.flatnonzero(is_old & ~is_oldest)
    new_indexes = np.flatnonzero(~is_old)
    is_oldest[old] = _are_first_versions(last.take(rows[old]))
    is_oldest[new_indexes] = _are_first_versions(new.take(rows[new_indexes] - len(last)))
    return is_oldest


def _are_first_versions(rows: RecordRows) -> Flags:
    if not len(rows):
        return np.zeros(0, dtype=np.bool_)
    keys = locate_keys(rows.image.gather(rows.value, HEAD_BYTES), rows.value, rows.value, rows.end)
    return are_first_versions(rows.image, keys, rows.end) & ~rows.is_deletion
