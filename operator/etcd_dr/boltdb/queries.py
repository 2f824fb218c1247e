"""List and search the records of a database file in bounded memory."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import numpy as np

from etcd_dr.boltdb.arrays import Ints, Words
from etcd_dr.boltdb.buckets import KEY_BUCKET, iter_entries, open_database
from etcd_dr.boltdb.examination import open_records, raise_if_damaged
from etcd_dr.boltdb.findings import Findings
from etcd_dr.boltdb.hashes import MARK_PARTITION_RECORDS, DropMarks, Partitioning, WordStore
from etcd_dr.boltdb.keyspace import RecordBatch
from etcd_dr.boltdb.parallel import CheckChunk, MarkDropped, ParallelDatabaseReader, open_keyspace
from etcd_dr.boltdb.source import OpenedSource, open_source
from etcd_dr.boltdb.tree import UnevenTree
from etcd_dr.boltdb.worker_pool import WorkerPool, open_spill_files
from etcd_dr.domain.database import parse_record_key

_READ_BATCH_BYTES = 1 << 20
_HEAD_BYTES = 64
"""The number of bytes to search at the start of each key.

This is enough to include the longest key prefix, the Kubernetes resource name and, in some cases, the object name.
"""


def iter_bucket_records(source: OpenedSource, name: bytes) -> Iterator[tuple[bytes, bytes, int]]:
    findings = Findings()
    database = open_database(source, findings, in_place=False)
    bucket = database.bucket(name) if database is not None else None
    if database is not None and bucket is not None and not findings.error_count:
        for entry in iter_entries(database.pages, bucket):
            if findings.error_count:
                break
            yield entry.key, bytes(entry.value), entry.offset
    raise_if_damaged(source, findings)


def iter_live_records(
    source: OpenedSource, pool: WorkerPool, *, stop: Callable[[], object] | None = None
) -> Iterator[tuple[bytes, memoryview]]:
    located = locate_live_records(source, pool, stop=stop)
    return ((key, record) for record, _ in located if (key := parse_record_key(record)))


def locate_live_records(
    source: OpenedSource, pool: WorkerPool, *, stop: Callable[[], object] | None = None
) -> Iterator[tuple[memoryview, int]]:
    findings = Findings()
    database, bucket = open_records(source, findings, in_place=False)
    reader = ParallelDatabaseReader(database.pages, bucket, pool, stop=stop)
    results = reader.check(CheckChunk(values=False, hashes=True, sums=False), findings=findings)
    raise_if_damaged(source, findings)
    reader.perform(MarkDropped(sum(result.record_count for result in results)))
    return reader.iter_live()


def find_records(
    source: OpenedSource, words: Sequence[bytes], *, scratch: Path | None, stop: Callable[[], object] | None = None
) -> Iterator[tuple[bytes, memoryview]]:
    """Yield (key, record) for each live key whose leading bytes contain any of `words`.

    There may be millions of matches, so their locations are buffered in a temporary file until each key's latest record
    is known.
    """
    with open_spill_files(source, directory=scratch) as spill:
        try:
            matches = _KeyMatches(source, words, WordStore(spill), stop, defer_leaves=True)
        except UnevenTree:
            matches = _KeyMatches(source, words, WordStore(spill), stop, defer_leaves=False)
        marks = DropMarks(matches.count)
        parts = Partitioning.for_records(matches.count, max_records=MARK_PARTITION_RECORDS)
        for partition in range(parts.count):
            hashes = (np.ascontiguousarray(rows[:, 0]) for rows in matches.chunks())
            parts.mark_dropped(hashes, partition, record_count=matches.count, marks=marks)
        base = 0
        for rows in matches.chunks():
            _, offset, size = rows[~marks.between(base, base + len(rows))].T
            cuts = np.flatnonzero(np.diff(np.cumsum(size) // _READ_BATCH_BYTES)) + 1
            for offsets, sizes in zip(np.split(offset, cuts), np.split(size, cuts), strict=True):
                for record in source.read(offsets.tolist(), sizes.tolist()):
                    yield parse_record_key(record), memoryview(record)
            base += len(rows)


class _KeyMatches:
    """The records whose keys contain a search term. Each record is stored as its key hash, offset and size."""

    def __init__(
        self,
        source: OpenedSource,
        words: Sequence[bytes],
        store: WordStore,
        stop: Callable[[], object] | None,
        *,
        defer_leaves: bool,
    ) -> None:
        self._words = words
        self._store = store
        self._stop = stop
        self._findings = Findings()
        self._segments = {}
        self.count = 0
        database = open_database(source, self._findings, in_place=False)
        bucket = database.bucket(KEY_BUCKET) if database is not None else None
        raise_if_damaged(source, self._findings)
        if database is None or bucket is None:
            return
        self._keyspace = open_keyspace(database.pages, bucket, defer_leaves=defer_leaves)
        for chunk in range(self._keyspace.chunk_count):
            if len(rows := self._search_chunk(chunk)):
                self._segments[chunk] = store.append(rows)
                self.count += len(rows) // 3
        self._keyspace.release()
        raise_if_damaged(source, self._findings)

    def chunks(self) -> Iterator[Words]:
        for chunk, segment in self._segments.items():
            yield self._store.read(segment, recompute=partial(self._search_chunk, chunk)).reshape(-1, 3)

    def _search_chunk(self, chunk: int) -> Words:
        if self._stop is not None:
            self._stop()
        parts = self._keyspace.records(chunk, self._findings)
        return np.concatenate([self._match_records(records).reshape(-1) for records in parts]).view(np.uint64)

    def _match_records(self, records: RecordBatch) -> Ints:
        keys = self._keyspace.user_keys(records)
        view = records.image.view
        rows = _find_matching_rows(records.image.gather(keys.start, _HEAD_BYTES).tobytes(), self._words)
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
        offset = value + records.file_offset_delta[records.elements.page_index[rows]]
        return np.stack([tagged, offset, records.elements.end[rows] - value], axis=1)


def _find_matching_rows(heads: bytes, words: Sequence[bytes]) -> list[int]:
    rows: set[int] = set()
    for word in words:
        offset = heads.find(word)
        while offset >= 0:
            rows.add(offset // _HEAD_BYTES)
            offset = heads.find(word, (offset // _HEAD_BYTES + 1) * _HEAD_BYTES)
    return sorted(rows)


def iter_record_hashes(
    path: Path, *, after: int, up_to: int, stop: Callable[[], object] | None = None
) -> Iterator[tuple[Words, Words, Ints]]:
    """Yield batches of record revisions and value hashes for comparison with the change log.

    Each batch has three arrays: main revisions, sub-revisions with deletion flags, and value hashes. Only revisions in
    the range (`after`, `up_to`] are read.
    """
    with open_source(path) as source:
        for defer_leaves in (True, False):
            findings = Findings()
            database, bucket = open_records(source, findings, in_place=False)
            keyspace = open_keyspace(database.pages, bucket, defer_leaves=defer_leaves)
            chunks = range(max(0, keyspace.chunk_before(after)), keyspace.chunk_before(up_to) + 1)
            with suppress(UnevenTree):  # Detect an uneven tree before yielding any records.
                for chunk in chunks:
                    keyspace.spans(chunk)
                break
        for chunk in chunks:
            for records in keyspace.records(chunk, findings):
                if stop is not None:
                    stop()
                raise_if_damaged(source, findings)
                main = records.keys.main
                view = records.image.view
                if len(selected := np.flatnonzero((main > np.uint64(after)) & (main <= np.uint64(up_to)))):
                    ranges = zip(records.value[selected].tolist(), records.elements.end[selected].tolist(), strict=True)
                    digests = np.array([hash(view[start:end]) for start, end in ranges], dtype=np.int64)
                    keys = records.keys.take(selected)
                    yield keys.main, keys.marked_sub, digests
