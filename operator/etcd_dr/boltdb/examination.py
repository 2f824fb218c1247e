"""Check a complete database file, and compute its status and HashKV.

The live key count and HashKV are computed only if no errors were found in any bucket.

For a revision R and a compact revision C, HashKV is the CRC-32C of the string "key", followed by the key and value of
each record in order (etcd mvcc/kvstore.go, hashByRev; mvcc/hash.go, kvHasher). The following records are excluded from
the hash:

1. Records after R.
2. Records up to C whose key has been overwritten or deleted as of R.
3. Deletions at C. Compaction removes these records in etcd before 3.5.16 and 3.4.34, and keeps them in later versions.

A file contains every record after its own compact revision, and the latest earlier record of each key. The hash can
therefore be computed for any C between the file's compact revision and R.

There is one exception: if no key is live at R, etcd does not apply rule 2, so the hash depends on how far the member's
compaction has progressed. In that case, the hash can be computed only if the file shows that the compaction has
finished.
"""

from __future__ import annotations

import shlex
import struct
from collections.abc import Callable
from dataclasses import dataclass, field

import numpy as np

from etcd_dr.boltdb.buckets import (
    KEY_BUCKET,
    Bucket,
    Database,
    check_freelist,
    check_nested,
    iter_entries,
    open_database,
)
from etcd_dr.boltdb.contents import DatabaseMetadata
from etcd_dr.boltdb.crc import combine_crc32c, crc32c
from etcd_dr.boltdb.findings import Findings
from etcd_dr.boltdb.parallel import CheckChunk, CountLive, MarkDropped, ParallelDatabaseReader
from etcd_dr.boltdb.source import OpenedSource
from etcd_dr.boltdb.worker_pool import WorkerPool
from etcd_dr.domain.cluster import INITIAL_REVISION
from etcd_dr.domain.database import DatabaseStatus, HashKv
from etcd_dr.domain.usage import Usage, UsageCounts
from etcd_dr.errors import RevisionUnavailable, SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint

_META_BUCKET = b"meta"
_REVISION_KEY = struct.Struct(">Qcq")  # main, '_', sub (mvcc/revision.go)


class _Inconclusive(Exception):
    """Raised when a member's HashKV cannot be determined from the file."""


@dataclass(frozen=True, slots=True)
class WantedResults:
    """Selects the results to compute in addition to the integrity check. See `boltdb.examine`."""

    live_keys: bool
    hash_kv: bool
    before_bump: bool = False
    values_behind: int = 0
    status_hash: bool = True
    usage: bool = False


@dataclass(slots=True)
class _BucketTotals:
    checksum: int = 0
    byte_count: int = 0
    record_count: int = 0

    def add(self, raw: bytes | memoryview) -> None:
        self.checksum = crc32c(raw, self.checksum)
        self.byte_count += len(raw)

    def append(self, checksum: int, byte_count: int, record_count: int) -> None:
        self.checksum = combine_crc32c(self.checksum, checksum, byte_count)
        self.byte_count += byte_count
        self.record_count += record_count


@dataclass(slots=True)
class _ExaminationState:
    contents: DatabaseMetadata
    sums: dict[bytes, _BucketTotals] = field(default_factory=dict)
    revision: int = 0
    live_key_count: int | None = None
    hash_kv: HashKv | None = None
    hash_before_bump: int | None = None
    prefixes: dict[bytes, UsageCounts] | None = None


def examination(
    source: OpenedSource,
    pool: WorkerPool,
    *,
    options: WantedResults,
    findings: Findings,
    stop: Callable[[], object] | None = None,
) -> DatabaseStatus | None:
    """Check the database and return its status, or None if any record is unreadable."""
    database = open_database(source, findings, in_place=False)
    if database is None:
        return None
    state = _ExaminationState(DatabaseMetadata(findings))
    key_bucket = database.bucket(KEY_BUCKET)
    if key_bucket is None:
        pool.stop()
        if not findings.is_incomplete:
            findings.error("bucket.missing", "root bucket", "not an etcd database: bucket `key` is missing")
        _read_small_buckets(database, state)
    else:
        reader = ParallelDatabaseReader(database.pages, key_bucket, pool, stop=stop)
        _read_all_buckets(database, reader, state, options)
        if not source.has_trailer and not findings.error_count:
            _check_first_revision(reader, state, findings)
        pool.stop()
    if database.free is not None:
        check_freelist(database.pages, database.free)
    return None if findings.is_incomplete else _build_status(database, state, options)


def _read_all_buckets(
    database: Database, reader: ParallelDatabaseReader, state: _ExaminationState, options: WantedResults
) -> None:
    findings = database.pages.findings
    contents = state.contents
    total = state.sums[KEY_BUCKET] = _BucketTotals()
    phase = CheckChunk(
        values=True,
        hashes=options.live_keys or options.hash_kv or options.before_bump or options.usage,
        values_behind=options.values_behind,
        sums=options.status_hash or options.hash_kv or options.before_bump,
        usage=options.usage,
    )
    results = reader.check(phase, findings=findings, meanwhile=lambda: _read_small_buckets(database, state))
    for result in results:
        total.append(result.checksum, result.byte_count, result.record_count)
    state.revision = max((result.last_revision for result in results), default=0)
    if findings.error_count:
        return
    current = max(state.revision, contents.compact_revision, 1)
    finished = contents.finished_compact_revision
    if options.hash_kv:
        try:
            state.hash_kv, state.live_key_count = _compute_hash_kv(reader, current, contents.compact_revision, finished)
        except _Inconclusive as reason:
            findings.warning("hashkv.inconclusive", "bucket key", str(reason))
    if options.usage:
        if state.live_key_count is None:  # Otherwise, computing HashKV has already marked the old revisions.
            marked = reader.perform(MarkDropped(total.record_count))
            state.live_key_count = sum(result.live_count for result in marked)
        state.prefixes = reader.count_by_prefix()
    if options.before_bump:
        # Existing marks remain valid, because this pass drops at least the same records at the same revision.
        state.hash_before_bump = _compute_hash_kv(reader, current, current, finished, before_bump=True)[0].hash
    if not options.live_keys:
        state.live_key_count = None
    elif state.live_key_count is None:
        state.live_key_count = sum(result.live_count for result in reader.perform(CountLive()))


def _check_first_revision(reader: ParallelDatabaseReader, state: _ExaminationState, findings: Findings) -> None:
    """Detect a lost write of the `key` bucket's root page, whose old contents can be a valid leaf or branch.

    Every uncompacted revision has a record. A snapshot is exempt, because it is the state that its member served.
    """
    first = max(state.contents.compact_revision, INITIAL_REVISION) + 1
    if state.revision > first and not reader.records_up_to(first):
        detail = f"revision {first} and all earlier records are missing, although it was not compacted"
        findings.error("key.missing", "bucket key", detail)


def _read_small_buckets(database: Database, state: _ExaminationState) -> None:
    for bucket in database.buckets:
        if bucket.name != KEY_BUCKET:
            state.sums[bucket.name] = _read_small_bucket(database, bucket, state.contents)


def _read_small_bucket(database: Database, bucket: Bucket, contents: DatabaseMetadata) -> _BucketTotals:
    total = _BucketTotals()
    pages = database.pages
    for entry in iter_entries(pages, bucket):
        total.add(entry.key)
        total.add(entry.value)
        total.record_count += 1
        if entry.bucket is not None:
            check_nested(pages, entry.bucket)
        else:
            contents.add_record(bucket.name, entry.key, entry.value)
    return total


def _build_status(database: Database, state: _ExaminationState, options: WantedResults) -> DatabaseStatus:
    contents = state.contents
    meta = database.meta
    pages = database.pages
    total = _BucketTotals()
    for bucket in database.buckets:
        part = state.sums[bucket.name]
        total.add(bucket.name)
        total.append(part.checksum, part.byte_count, part.record_count)
    in_use = int(np.count_nonzero(pages.claimed))
    free = meta.high_water - in_use
    return DatabaseStatus(
        status_hash=total.checksum if options.status_hash else 0,
        revision=state.revision,
        total_size_bytes=meta.high_water * meta.page_size,
        record_count=total.record_count,
        live_key_count=state.live_key_count,
        key_record_count=state.sums[KEY_BUCKET].record_count if KEY_BUCKET in state.sums else 0,
        compact_revision=contents.compact_revision,
        hash_kv=state.hash_kv,
        page_size=meta.page_size,
        txid=meta.txid,
        in_use_bytes=in_use * meta.page_size,
        free_page_count=free,
        freelist_synced=meta.freelist_synced,
        hash_before_bump=state.hash_before_bump,
        usage=None if state.prefixes is None else Usage(state.prefixes, free * meta.page_size),
        **contents.status_fields,
    )


def _compute_hash_kv(
    reader: ParallelDatabaseReader,
    revision: int,
    compact_revision: int,
    finished_compaction: int | None,
    *,
    before_bump: bool = False,
) -> tuple[HashKv, int | None]:
    """Return the HashKV and the number of live keys (None if not counted).

    Call this only after `reader` has successfully validated the records and hashed their keys. Raises _Inconclusive if
    the HashKV cannot be determined from the file.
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
        checksum = combine_crc32c(checksum, result.checksum, result.byte_count)
    return HashKv(checksum, revision, compact_revision), live


def read_hash_kv(
    source: OpenedSource,
    pool: WorkerPool,
    *,
    revision: int | None,
    compact_revision: int | None,
    stop: Callable[[], object] | None = None,
) -> HashKv:
    findings = Findings()
    database, bucket = open_records(source, findings, in_place=False)
    contents = DatabaseMetadata(findings)
    meta = database.bucket(_META_BUCKET)
    if meta is not None:
        for entry in iter_entries(database.pages, meta):
            contents.add_record(_META_BUCKET, entry.key, entry.value)
    reader = ParallelDatabaseReader(database.pages, bucket, pool, stop=stop)
    raise_if_damaged(source, findings)
    target_compaction = contents.compact_revision if compact_revision is None else compact_revision
    results = reader.check(
        CheckChunk(values=False, hashes=reader.may_have_records_up_to(target_compaction)), findings=findings
    )
    raise_if_damaged(source, findings)
    current = max([1, contents.compact_revision, *(result.last_revision for result in results)])
    target_revision = current if revision is None else revision
    _require_available_revisions(
        source, revision=target_revision, compact_revision=target_compaction, current=current, contents=contents
    )
    try:
        return _compute_hash_kv(reader, target_revision, target_compaction, contents.finished_compact_revision)[0]
    except _Inconclusive as reason:
        raise RevisionUnavailable(
            str(reason),
            subject=source.name,
            next_step="Wait for a write or for compaction to finish, then compare at a later revision.",
            context={"reason": "inconclusive", "revision": target_revision, "compact_revision": target_compaction},
        ) from None


def open_records(source: OpenedSource, findings: Findings, *, in_place: bool = True) -> tuple[Database, Bucket]:
    database = open_database(source, findings, in_place=in_place)
    bucket = database.bucket(KEY_BUCKET) if database is not None else None
    if bucket is None and not findings.error_count:
        findings.unreadable("bucket.missing", "root bucket", "not an etcd database: bucket `key` is missing")
    raise_if_damaged(source, findings)
    if database is None or bucket is None:
        raise AssertionError("the database or bucket is missing, but no finding was reported")
    return database, bucket


def raise_if_damaged(source: OpenedSource, findings: Findings) -> None:
    if not findings.error_count:
        return
    first = next(finding for finding in findings.listed if finding.is_error)
    raise SnapshotDamaged(
        f"the database is damaged: {first.location}: {first.detail}",
        subject=source.name,
        next_step=hint(
            "List all problems in the file:", ShellCommand(f"etcd-dr snapshot status {shlex.quote(source.name)}")
        ),
        context={"code": first.code, "findings": findings.error_count},
    )


def _require_available_revisions(
    source: OpenedSource, *, revision: int, compact_revision: int, current: int, contents: DatabaseMetadata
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
    """Predict the HashKV after `etcdutl snapshot restore --bump-revision N --mark-compacted`.

    etcdutl appends a record with an empty value at the last revision plus N, and schedules a compaction at that
    revision (snapshot/v3_snapshot.go, modifyLatestRevision). All earlier records therefore count as compacted.

    `bump` is N, and must be positive. `compacted_hash` is the file's HashKV after a compaction at `last_revision`.
    Compute it by calling `examine` with `before_bump=True`. That option excludes the records of earlier revision bumps,
    which the appended record supersedes.
    """
    revision = last_revision + bump
    return HashKv(crc32c(_REVISION_KEY.pack(revision, b"_", 0), compacted_hash), revision, revision)
