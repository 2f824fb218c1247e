"""Read a whole database file: its numbers with HashKV, the living keys that have certain words in them, and the records
behind a revision.

**Numbers**
- The meta, the freelist, the root bucket and the walk to the leaves of the bucket `key` come first; then the chunks of
  that bucket, shared with the workers, while the other buckets are read here; last what can only be said at the end.
- A number is stated only when every record that it depends on was read; otherwise there is no status at all. Live keys
  and HashKV are stated only when nothing in any bucket is wrong.

**HashKV** (etcd mvcc/kvstore.go, hashByRev; mvcc/hash.go, kvHasher), for revision R and compact revision C, is the
CRC-32C over "key", then key and value of each record in order, leaving out
- records younger than R,
- records up to C that are not the last one of their key up to R, or whose last one is a deletion,
- deletions at C itself (etcd before 3.5.16 and 3.4.34 removes them in a compaction, later ones keep them).

A file holds every record after its own compact revision and the last of each key before it; so it answers for every C
from its own up to R. etcd skips the second rule when no key is alive at R. What is left of older records then depends
on how far a compaction had come on the member that is asked; unless it was finished here, the file cannot answer.

**Living keys** are found by their words in a time that hardly depends on what else there is: the first bytes of all keys
of a chunk lie in one run, which is searched as a whole, half a million keys a second. Records lie in the order of
revisions, so the last one of a key is the one that counts. Where they lie waits on the disk until that is known:
there may be millions, of events for one.

**Records behind a revision** are compared with the log of changes, as hashes. They lie at the end, in order, so a large
database in which little changed is compared in little time.
"""

from __future__ import annotations

import shlex
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import numpy as np

from etcd_dr.boltdb.buckets import (
    KEY_BUCKET,
    Bucket,
    Database,
    check_freelist,
    check_nested,
    entries_of,
    open_database,
)
from etcd_dr.boltdb.contents import Contents
from etcd_dr.boltdb.hashes import MARKED_AT_ONCE, DropMarks, Partitioning, WordStore, crc32c, joined
from etcd_dr.boltdb.keyspace import Records
from etcd_dr.boltdb.sharing import CheckChunk, CountLive, MarkDropped, SharedReader, keyspace_of
from etcd_dr.boltdb.single_pages import Findings
from etcd_dr.boltdb.source import OpenedSource, opened
from etcd_dr.boltdb.tree import Ints, UnevenTree, Words
from etcd_dr.boltdb.worker_pool import WorkerPool, spill_for
from etcd_dr.domain.database import DatabaseStatus, HashKv, key_of
from etcd_dr.domain.usage import Figures, Usage
from etcd_dr.errors import RevisionUnavailable, SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint

_META_BUCKET = b"meta"
_REVISION_KEY = struct.Struct(">Qcq")  # main, '_', sub (mvcc/revision.go)
_READ_AT_ONCE_BYTES = 1 << 20
_HEAD_BYTES = 64
"""How far into a key words are looked for: behind the longest prefix, the name of the collection, and some names."""


class _Inconclusive(Exception):
    """The file cannot tell what a member would answer; the text says why."""


@dataclass(frozen=True, slots=True)
class WantedResults:
    """What is to be computed besides the check."""

    live_keys: bool
    hash_kv: bool
    before_bump: bool = False
    values_behind: int = 0
    status_hash: bool = True
    usage: bool = False


@dataclass(slots=True)
class _Sum:
    """CRC-32C, size and number of the records of one bucket."""

    checksum: int = 0
    byte_count: int = 0
    record_count: int = 0

    def add(self, raw: bytes | memoryview) -> None:
        self.checksum = crc32c(raw, self.checksum)
        self.byte_count += len(raw)

    def append(self, checksum: int, byte_count: int, record_count: int) -> None:
        self.checksum = joined(self.checksum, checksum, byte_count)
        self.byte_count += byte_count
        self.record_count += record_count


@dataclass(slots=True)
class _Reading:
    """What the work has come to so far."""

    contents: Contents
    sums: dict[bytes, _Sum] = field(default_factory=dict)
    revision: int = 0
    live_key_count: int | None = None
    hash_kv: HashKv | None = None
    hash_before_bump: int | None = None
    prefixes: dict[bytes, Figures] | None = None


def examination(
    source: OpenedSource,
    pool: WorkerPool,
    *,
    wanted: WantedResults,
    findings: Findings,
    stop: Callable[[], object] | None = None,
) -> DatabaseStatus | None:
    """Check everything and return the numbers, None when some of the records could not be read.

    `stop` is called between pieces of work; what it raises passes through.
    """
    database = open_database(source, findings, in_place=False)
    if database is None:
        return None
    reading = _Reading(Contents(findings))
    key_bucket = database.bucket(KEY_BUCKET)
    if key_bucket is None:
        pool.stop()
        if not findings.is_incomplete:
            findings.error("bucket.missing", "root bucket", "not an etcd database: bucket `key` is missing")
        _read_small_buckets(database, reading)
    else:
        _read_all_buckets(database, SharedReader(database.pages, key_bucket, pool, stop=stop), reading, wanted)
        pool.stop()
    if database.free is not None:
        check_freelist(database.pages, database.free)
    return None if findings.is_incomplete else _status(database, reading, wanted)


def _read_all_buckets(database: Database, reader: SharedReader, reading: _Reading, wanted: WantedResults) -> None:
    findings = database.pages.findings
    contents = reading.contents
    total = reading.sums[KEY_BUCKET] = _Sum()
    phase = CheckChunk(
        values=True,
        hashes=wanted.live_keys or wanted.hash_kv or wanted.before_bump or wanted.usage,
        values_behind=wanted.values_behind,
        sums=wanted.status_hash or wanted.hash_kv or wanted.before_bump,
        usage=wanted.usage,
    )
    results = reader.check(phase, findings=findings, meanwhile=lambda: _read_small_buckets(database, reading))
    for result in results:
        total.append(result.checksum, result.byte_count, result.record_count)
    reading.revision = max((result.last_revision for result in results), default=0)
    if findings.error_count:
        return
    current = max(reading.revision, contents.compact_revision, 1)
    finished = contents.finished_compact_revision
    if wanted.hash_kv:
        try:
            reading.hash_kv, reading.live_key_count = _hash_kv(reader, current, contents.compact_revision, finished)
        except _Inconclusive as reason:
            findings.warning("hashkv.inconclusive", "bucket key", str(reason))
    if wanted.usage:
        if reading.live_key_count is None:  # else HashKV has marked the old revisions
            marked = reader.perform(MarkDropped(total.record_count))
            reading.live_key_count = sum(result.live_count for result in marked)
        reading.prefixes = reader.count_by_prefix()
    if wanted.before_bump:
        # Marks of the pass before stay: a record that was dropped there, at the same revision, is dropped here too.
        reading.hash_before_bump = _hash_kv(reader, current, current, finished, before_bump=True)[0].hash
    if not wanted.live_keys:
        reading.live_key_count = None
    elif reading.live_key_count is None:
        reading.live_key_count = sum(result.live_count for result in reader.perform(CountLive()))


def _read_small_buckets(database: Database, reading: _Reading) -> None:
    for bucket in database.buckets:
        if bucket.name != KEY_BUCKET:
            reading.sums[bucket.name] = _read_small_bucket(database, bucket, reading.contents)


def _read_small_bucket(database: Database, bucket: Bucket, contents: Contents) -> _Sum:
    total = _Sum()
    pages = database.pages
    for entry in entries_of(pages, bucket):
        total.add(entry.key)
        total.add(entry.value)
        total.record_count += 1
        if entry.bucket is not None:
            check_nested(pages, entry.bucket)
        else:
            contents.take(bucket.name, entry.key, entry.value)
    return total


def _status(database: Database, reading: _Reading, wanted: WantedResults) -> DatabaseStatus:
    contents = reading.contents
    meta = database.meta
    pages = database.pages
    total = _Sum()
    for bucket in database.buckets:
        part = reading.sums[bucket.name]
        total.add(bucket.name)
        total.append(part.checksum, part.byte_count, part.record_count)
    in_use = int(np.count_nonzero(pages.claimed))
    free = meta.high_water - in_use
    return DatabaseStatus(
        status_hash=total.checksum if wanted.status_hash else 0,
        revision=reading.revision,
        total_size_bytes=meta.high_water * meta.page_size,
        record_count=total.record_count,
        live_key_count=reading.live_key_count,
        key_record_count=reading.sums[KEY_BUCKET].record_count if KEY_BUCKET in reading.sums else 0,
        compact_revision=contents.compact_revision,
        hash_kv=reading.hash_kv,
        page_size=meta.page_size,
        txid=meta.txid,
        in_use_bytes=in_use * meta.page_size,
        free_page_count=free,
        freelist_synced=meta.freelist_synced,
        hash_before_bump=reading.hash_before_bump,
        usage=None if reading.prefixes is None else Usage(reading.prefixes, free * meta.page_size),
        **contents.facts,
    )


def _hash_kv(
    reader: SharedReader,
    revision: int,
    compact_revision: int,
    finished_compaction: int | None,
    *,
    before_bump: bool = False,
) -> tuple[HashKv, int | None]:
    """Return HashKV at R and C, and how many keys are alive there where that was needed. Raises Inconclusive.

    The keyspace must be undamaged, and the hashes of its keys kept. `before_bump` is as in `boltdb.hash_kv`: the record
    that will follow is of a key that is alive.
    """
    end = reader.records_up_to(revision)
    compacted = reader.records_up_to(compact_revision)
    live = None
    if compacted:
        live = sum(result.live_count for result in reader.perform(MarkDropped(end, before_bump)))
    if live == 0 and not before_bump:
        if finished_compaction != compact_revision and reader.records_up_to(compact_revision - 1):
            raise _Inconclusive(
                f"cannot compute HashKV: there are no live keys at revision {revision}, and compaction has not finished"
            )
        compacted = 0
    checksum = crc32c(KEY_BUCKET)
    for result in reader.hash_up_to(end=end, compacted=compacted, compact_revision=compact_revision):
        checksum = joined(checksum, result.checksum, result.byte_count)
    return HashKv(checksum, revision, compact_revision), live


def hash_kv_of(
    source: OpenedSource,
    pool: WorkerPool,
    *,
    revision: int | None,
    compact_revision: int | None,
    stop: Callable[[], object] | None = None,
) -> HashKv:
    """Return HashKV of a file. Raises SnapshotDamaged and RevisionUnavailable, and what `stop` raises."""
    findings = Findings()
    database, bucket = open_records(source, findings, in_place=False)
    contents = Contents(findings)
    meta = database.bucket(_META_BUCKET)
    if meta is not None:
        for entry in entries_of(database.pages, meta):
            contents.take(_META_BUCKET, entry.key, entry.value)
    reader = SharedReader(database.pages, bucket, pool, stop=stop)
    need_whole(source, findings)
    at_c = contents.compact_revision if compact_revision is None else compact_revision
    results = reader.check(CheckChunk(values=False, hashes=reader.may_have_records_up_to(at_c)), findings=findings)
    need_whole(source, findings)
    current = max([1, contents.compact_revision, *(result.last_revision for result in results)])
    at_r = current if revision is None else revision
    _must_be_answerable(source, revision=at_r, compact_revision=at_c, current=current, contents=contents)
    try:
        return _hash_kv(reader, at_r, at_c, contents.finished_compact_revision)[0]
    except _Inconclusive as reason:
        raise RevisionUnavailable(
            str(reason),
            subject=source.name,
            next_step="Wait for a write or for compaction to finish, then compare at a later revision.",
            context={"reason": "inconclusive", "revision": at_r, "compact_revision": at_c},
        ) from None


def open_records(source: OpenedSource, findings: Findings, *, in_place: bool = True) -> tuple[Database, Bucket]:
    """Return an intact database, and its bucket `key`; `in_place` as in `open_database`. Raises SnapshotDamaged."""
    database = open_database(source, findings, in_place=in_place)
    bucket = database.bucket(KEY_BUCKET) if database is not None else None
    if bucket is None and not findings.error_count:
        findings.lost("bucket.missing", "root bucket", "not an etcd database: bucket `key` is missing")
    need_whole(source, findings)
    if database is None or bucket is None:
        raise AssertionError("the database or bucket is missing, but no finding was reported")
    return database, bucket


def need_whole(source: OpenedSource, findings: Findings) -> None:
    """Raise SnapshotDamaged for a file that is not whole; it names the first thing found."""
    if not findings.error_count:
        return
    first = next(finding for finding in findings.listed if finding.is_error)
    raise SnapshotDamaged(
        f"the database is damaged: {first.where}: {first.detail}",
        subject=source.name,
        next_step=hint(
            "List all problems in the file:", ShellCommand(f"etcd-dr snapshot status {shlex.quote(source.name)}")
        ),
        context={"code": first.code, "findings": findings.error_count},
    )


def _must_be_answerable(
    source: OpenedSource, *, revision: int, compact_revision: int, current: int, contents: Contents
) -> None:
    context: dict[str, str | int | float | bool | None] = {
        "revision": revision,
        "compact_revision": compact_revision,
        "file_revision": current,
        "file_compact_revision": contents.compact_revision,
    }
    if revision > current:
        raise RevisionUnavailable(
            f"revision {revision} is not in the file (latest revision: {current})",
            subject=source.name,
            next_step="Take a newer snapshot, or specify an earlier revision.",
            context={**context, "reason": "future"},
        )
    if compact_revision < contents.compact_revision or revision < compact_revision:
        raise RevisionUnavailable(
            f"cannot compute HashKV (revision {revision}, compact revision {compact_revision}): the file was "
            f"compacted at revision {contents.compact_revision}",
            subject=source.name,
            next_step="Request the member's HashKV at the snapshot revision, and use the compact revision from the "
            "response.",
            context={**context, "reason": "compacted"},
        )


def bumped_hash_kv(compacted_hash: int, *, last_revision: int, bump: int) -> HashKv:
    """Return HashKV of a database after `etcdutl snapshot restore --bump-revision N --mark-compacted`, before it is done.

    The tool puts one record with an empty value at the last revision plus N and schedules a compaction there (etcdutl
    snapshot/v3_snapshot.go, modifyLatestRevision). To a hash everything before counts as compacted, and the new record
    is the last one. `compacted_hash` is the file's HashKV at `last_revision` compacted at `last_revision`, as
    `examine` gives it with `before_bump`, because the new record supersedes that of an earlier bump; `bump` is above 0.
    """
    revision = last_revision + bump
    return HashKv(crc32c(_REVISION_KEY.pack(revision, b"_", 0), compacted_hash), revision, revision)


def records_of(source: OpenedSource, name: bytes) -> Iterator[tuple[bytes, bytes, int]]:
    """Yield key, value and the value's byte offset of each record of a top-level bucket. Raises SnapshotDamaged."""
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
    """Return each living key with its record, the newest first. Raises SnapshotDamaged, and what `stop` raises."""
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
    """Yield each living key that has one of the words at its beginning, with its record.

    Raises SnapshotDamaged, FileUnreadable, and what `stop` raises, which is called now and then.
    """
    with spill_for(source, directory=scratch) as spill:
        try:
            found = _Found(source, words, WordStore(spill), stop, look_later=True)
        except UnevenTree:
            found = _Found(source, words, WordStore(spill), stop, look_later=False)
        marks = DropMarks(found.count)
        parts = Partitioning.of(found.count, at_once=MARKED_AT_ONCE)
        for partition in range(parts.count):
            hashes = (np.ascontiguousarray(rows[:, 0]) for rows in found.chunks())
            parts.mark_dropped(hashes, partition, record_count=found.count, marks=marks)
        base = 0
        for rows in found.chunks():
            _, offset, size = rows[~marks.between(base, base + len(rows))].T
            cuts = np.flatnonzero(np.diff(np.cumsum(size) // _READ_AT_ONCE_BYTES)) + 1
            for offsets, sizes in zip(np.split(offset, cuts), np.split(size, cuts), strict=True):
                for record in source.read(offsets.tolist(), sizes.tolist()):
                    yield key_of(record), memoryview(record)
            base += len(rows)


class _Found:
    """The records whose keys have one of some words, a row for each: tagged hash of the key, offset, size."""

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
        """Yield the rows in the order of their revisions."""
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
            if any(word in key for word in self._words):  # else it was in what lies behind the key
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
    """Return the rows in which a word begins, in their order."""
    rows: set[int] = set()
    for word in words:
        at = heads.find(word)
        while at >= 0:
            rows.add(at // _HEAD_BYTES)
            at = heads.find(word, (at // _HEAD_BYTES + 1) * _HEAD_BYTES)
    return sorted(rows)


def later_records(
    path: Path, *, after: int, up_to: int, stop: Callable[[], object] | None = None
) -> Iterator[tuple[Words, Words, Ints]]:
    """Yield the records behind the revision `after`, up to `up_to`, as `domain.changes.payload` compares them.

    Raises SnapshotDamaged, FileUnreadable, and what `stop` raises.
    """
    with opened(path) as source:
        for look_later in (True, False):
            findings = Findings()
            database, bucket = open_records(source, findings, in_place=False)
            keyspace = keyspace_of(database.pages, bucket, look_later=look_later)
            chunks = range(max(0, keyspace.chunk_before(after)), keyspace.chunk_before(up_to) + 1)
            with suppress(UnevenTree):  # it must be met before anything is yielded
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
                if len(wanted := np.flatnonzero((main > np.uint64(after)) & (main <= np.uint64(up_to)))):
                    places = zip(records.value[wanted].tolist(), records.elements.end[wanted].tolist(), strict=True)
                    digests = np.array([hash(view[start:end]) for start, end in places], dtype=np.int64)
                    keys = records.keys.take(wanted)
                    yield keys.main, keys.marked_sub, digests
