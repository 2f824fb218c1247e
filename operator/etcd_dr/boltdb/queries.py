"""List and search the records of a database file in bounded memory."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import numpy as np

from etcd_dr.boltdb.arrays import Ints, Words
from etcd_dr.boltdb.buckets import KEY_BUCKET, entries_of, open_database
from etcd_dr.boltdb.examination import need_whole, open_records
from etcd_dr.boltdb.findings import Findings
from etcd_dr.boltdb.hashes import MARKED_AT_ONCE, DropMarks, Partitioning, WordStore
from etcd_dr.boltdb.keyspace import Records
from etcd_dr.boltdb.parallel import CheckChunk, MarkDropped, SharedReader, keyspace_of
from etcd_dr.boltdb.source import OpenedSource, opened
from etcd_dr.boltdb.tree import UnevenTree
from etcd_dr.boltdb.worker_pool import WorkerPool, spill_for
from etcd_dr.domain.database import key_of

_READ_AT_ONCE_BYTES = 1 << 20
_HEAD_BYTES = 64
"""The number of leading key bytes to search. It covers the longest prefix, the resource and some object names."""


def records_of(source: OpenedSource, name: bytes) -> Iterator[tuple[bytes, bytes, int]]:
    """Yield (key, value, file offset of the value) for each record of a top-level bucket. Raises SnapshotDamaged."""
    findings = Findings()
    database = open_database(source, findings, in_place=False)
    bucket = database.bucket(name) if database is not None else None
    if database is not None and bucket is not None and not findings.error_count:
        for entry in entries_of(database.pages, bucket):
            if findings.error_count:
                break
            yield entry.key, bytes(entry.value), entry.offset
    need_whole(source, findings)


def living_records_of(
    source: OpenedSource, pool: WorkerPool, *, stop: Callable[[], object] | None = None
) -> Iterator[tuple[bytes, memoryview]]:
    """Return an iterator over the live keys and their records, newest first. Raises SnapshotDamaged."""
    findings = Findings()
    database, bucket = open_records(source, findings, in_place=False)
    reader = SharedReader(database.pages, bucket, pool, stop=stop)
    results = reader.check(CheckChunk(values=False, hashes=True, sums=False), findings=findings)
    need_whole(source, findings)
    reader.perform(MarkDropped(sum(result.record_count for result in results)))
    return ((key, record) for record in reader.living() if (key := key_of(record)))


def find_records(
    source: OpenedSource, words: Sequence[bytes], *, scratch: Path | None, stop: Callable[[], object] | None = None
) -> Iterator[tuple[bytes, memoryview]]:
    """Yield (key, record) for each live key that contains one of `words` near its start.

    The leading bytes of all keys in a chunk are searched as one buffer, at about 500,000 keys per second. There may be
    millions of matches, so their locations are spilled to disk until the latest record of each key is known.

    Raises SnapshotDamaged or FileUnreadable. Exceptions from `stop` propagate.
    """
    with spill_for(source, directory=scratch) as spill:
        try:
            matches = _Found(source, words, WordStore(spill), stop, look_later=True)
        except UnevenTree:
            matches = _Found(source, words, WordStore(spill), stop, look_later=False)
        marks = DropMarks(matches.count)
        parts = Partitioning.of(matches.count, at_once=MARKED_AT_ONCE)
        for partition in range(parts.count):
            hashes = (np.ascontiguousarray(rows[:, 0]) for rows in matches.chunks())
            parts.mark_dropped(hashes, partition, record_count=matches.count, marks=marks)
        base = 0
        for rows in matches.chunks():
            _, offset, size = rows[~marks.between(base, base + len(rows))].T
            cuts = np.flatnonzero(np.diff(np.cumsum(size) // _READ_AT_ONCE_BYTES)) + 1
            for offsets, sizes in zip(np.split(offset, cuts), np.split(size, cuts), strict=True):
                for record in source.read(offsets.tolist(), sizes.tolist()):
                    yield key_of(record), memoryview(record)
            base += len(rows)


class _Found:
    """The records whose keys contain a search word, stored as rows of (tagged key hash, offset, size)."""

    def __init__(
        self,
        source: OpenedSource,
        words: Sequence[bytes],
        store: WordStore,
        stop: Callable[[], object] | None,
        *,
        look_later: bool,
    ) -> None:
        self._words = words
        self._store = store
        self._stop = stop
        self._findings = Findings()
        self._segments = {}
        self.count = 0
        database = open_database(source, self._findings, in_place=False)
        bucket = database.bucket(KEY_BUCKET) if database is not None else None
        need_whole(source, self._findings)
        if database is None or bucket is None:
            return
        self._keyspace = keyspace_of(database.pages, bucket, look_later=look_later)
        for chunk in range(self._keyspace.chunk_count):
            if len(rows := self._searched(chunk)):
                self._segments[chunk] = store.append(rows)
                self.count += len(rows) // 3
        self._keyspace.release()
        need_whole(source, self._findings)

    def chunks(self) -> Iterator[Words]:
        """Yield batches of rows in revision order."""
        for chunk, segment in self._segments.items():
            yield self._store.read(segment, otherwise=partial(self._searched, chunk)).reshape(-1, 3)

    def _searched(self, chunk: int) -> Words:
        if self._stop is not None:
            self._stop()
        parts = self._keyspace.records(chunk, self._findings)
        return np.concatenate([self._rows_of(records).reshape(-1) for records in parts]).view(np.uint64)

    def _rows_of(self, records: Records) -> Ints:
        keys = self._keyspace.user_keys(records)
        view = records.image.view
        rows = _rows_with(records.image.pieces(keys.start, _HEAD_BYTES).tobytes(), self._words)
        hashes = {}
        for row, start, size in zip(rows, keys.start[rows].tolist(), keys.size[rows].tolist(), strict=True):
            key = bytes(view[start : start + size])
            if any(word in key for word in self._words):  # Otherwise, the match was in the bytes after the key.
                hashes[row] = hash(key) & ~1
        rows = list(hashes)
        tagged = (
            np.array(list(hashes.values()), dtype=np.int64)
            | records.keys.take(np.array(rows, dtype=np.int64)).is_tombstone
        )
        value = records.value[rows]
        offset = value + records.to_file[records.elements.owner[rows]]
        return np.stack([tagged, offset, records.elements.end[rows] - value], axis=1)


def _rows_with(heads: bytes, words: Sequence[bytes]) -> list[int]:
    """Return the sorted indexes of the rows in which a match starts."""
    rows: set[int] = set()
    for word in words:
        offset = heads.find(word)
        while offset >= 0:
            rows.add(offset // _HEAD_BYTES)
            offset = heads.find(word, (offset // _HEAD_BYTES + 1) * _HEAD_BYTES)
    return sorted(rows)


def later_records(
    path: Path, *, after: int, up_to: int, stop: Callable[[], object] | None = None
) -> Iterator[tuple[Words, Words, Ints]]:
    """Yield batches of (main revision, marked sub revision, value hash) for comparison with the change log.

    Only revisions in the range (`after`, `up_to`] are read, so a few changes in a large database are compared quickly.
    Raises SnapshotDamaged or FileUnreadable. Exceptions from `stop` propagate.
    """
    with opened(path) as source:
        for defer_leaves in (True, False):
            findings = Findings()
            database, bucket = open_records(source, findings, in_place=False)
            keyspace = keyspace_of(database.pages, bucket, look_later=defer_leaves)
            chunks = range(max(0, keyspace.chunk_before(after)), keyspace.chunk_before(up_to) + 1)
            with suppress(UnevenTree):  # Detect an uneven tree before yielding any records.
                for chunk in chunks:
                    keyspace.spans(chunk)
                break
        for chunk in chunks:
            for records in keyspace.records(chunk, findings):
                if stop is not None:
                    stop()
                need_whole(source, findings)
                main = records.keys.main
                view = records.image.view
                if len(selected := np.flatnonzero((main > np.uint64(after)) & (main <= np.uint64(up_to)))):
                    ranges = zip(records.value[selected].tolist(), records.elements.end[selected].tolist(), strict=True)
                    digests = np.array([hash(view[start:end]) for start, end in ranges], dtype=np.int64)
                    keys = records.keys.take(selected)
                    yield keys.main, keys.marked_sub, digests
