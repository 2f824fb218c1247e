"""Read the `key` bucket in parallel with worker processes.

- The work is divided into phases that run one after another. Each phase has a queue of numbered tasks, and each task
  processes one chunk of records or one partition of keys. Results are returned in task order and do not depend on which
  process computed them.
- The first phase, `CheckChunk`, produces the `ChunkTable`, which assigns a sequential number (an ordinal) to each
  record.
- If the key hashes do not fit in the temporary files, they are recomputed for each partition. This is slower, but needs
  little additional memory.
- Reading needs one byte of memory per page, one bit per record for each process, and a few integers for each branch
  page and each chunk.
- Workers are used only if no pages were skipped while traversing the tree, because all processes must see the same
  leaves. A worker that is spawned rather than forked repeats the traversal, which is fast and deterministic.

A worker is either forked or spawned as `python -m etcd_dr.boltdb.parallel NUMBER FILE QUEUE MARKS HASHES...`. It reads
one JSON request per line, writes at most one response to each request, and exits at the end of its input.
"""

from __future__ import annotations

import json
import mmap
import os
import signal
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import cached_property, partial
from itertools import pairwise
from typing import Any, BinaryIO

import numpy as np

from etcd_dr.boltdb.arrays import Flags, Image, Ints, Words
from etcd_dr.boltdb.buckets import Bucket, read_leaves
from etcd_dr.boltdb.crc import combine_crc32c
from etcd_dr.boltdb.findings import Findings, PlainFindings
from etcd_dr.boltdb.hashes import (
    COUNT_PARTITION_RECORDS,
    MARK_PARTITION_RECORDS,
    DropMarks,
    Partitioning,
    Segment,
    WordStore,
)
from etcd_dr.boltdb.keys import RevisionKeys
from etcd_dr.boltdb.keyspace import KEY_BUCKET_LABEL, MAX_REVISION, Keyspace, RecordBatch
from etcd_dr.boltdb.keyvalue import KeyHasher, UserKeys
from etcd_dr.boltdb.source import OpenedSource
from etcd_dr.boltdb.tree import Pages, UnevenTree, claim, walk_above_leaves
from etcd_dr.boltdb.usage import PrefixCounter
from etcd_dr.boltdb.window import Window
from etcd_dr.boltdb.worker_pool import SpillFiles, TaskQueue, WorkerPool
from etcd_dr.domain.usage import UsageCounts
from etcd_dr.errors import FileUnreadable

_NO_WORDS = np.zeros(0, dtype=np.uint64)


@dataclass(frozen=True, slots=True)
class CheckChunk:
    """The processing phase that checks the records of each chunk.

    Each of the following flags enables an additional step:

    - `values`: validate the KeyValue messages that are newer than revision `values_behind`.
    - `hashes`: store the key hashes for later phases.
    - `sums`: compute the CRC-32C of the records.
    - `usage`: count the records by key prefix. This step requires a single process to read all chunks.
    """

    values: bool
    hashes: bool
    values_behind: int = 0
    sums: bool = True
    usage: bool = False


@dataclass(frozen=True, slots=True)
class CountLive: ...


@dataclass(frozen=True, slots=True)
class MarkDropped:
    """The phase that marks superseded and deleted records up to index `end` (exclusive).

    If `before_bump` is set, it also marks records from previous revision bumps, which the upcoming bump will replace.
    """

    end: int
    before_bump: bool = False


@dataclass(frozen=True, slots=True)
class HashChunk:
    """The phase that computes HashKV over the first `end` records.

    It skips records below index `compacted` that were flagged by `MarkDropped`. It also skips deletions at main
    revision `at_compaction` (-1 disables this).
    """

    end: int
    compacted: int
    at_compaction: int


Phase = CheckChunk | CountLive | MarkDropped | HashChunk
PHASES: dict[str, type[Phase]] = {phase.__name__: phase for phase in (CheckChunk, CountLive, MarkDropped, HashChunk)}


@dataclass(frozen=True, slots=True)
class TaskResult:
    """The result of a task. Fields that do not apply to the task are unset."""

    number: int
    checksum: int = 0
    byte_count: int = 0
    record_count: int = 0
    last_revision: int = 0
    live_count: int = 0
    segment: Segment | None = None
    """The location of the chunk's stored key hashes."""
    usage: Segment | None = None
    """The location of the stored output of `PrefixCounter.encode`."""
    overflowing: Segment | None = None
    """The location of the stored output of `Keyspace.unclaimed_overflow`."""
    is_uneven: bool = False
    """Whether the chunk contains branch pages, in which case a full tree traversal is required."""
    findings: PlainFindings | None = None


@dataclass(frozen=True, slots=True)
class ChunkTable:
    counts: Sequence[int]
    segments: Sequence[Segment | None]

    @property
    def record_count(self) -> int:
        return sum(self.counts)

    def bases(self) -> Ints:
        """Return the ordinal of each chunk's first record, followed by the total record count."""
        return np.concatenate([[0], np.cumsum(self.counts, dtype=np.int64)])


def open_keyspace(pages: Pages, bucket: Bucket, *, defer_leaves: bool = True) -> Keyspace:
    """Traverse the `key` bucket and return a `Keyspace` that reads its records.

    If `defer_leaves` is set, leaf pages are not checked until their records are read, at which point UnevenTree may be
    raised.
    """
    if defer_leaves and bucket.root != 0:
        return Keyspace(pages, walk_above_leaves(pages, bucket.root, order=RevisionKeys, where=bucket.where))
    return Keyspace(pages, read_leaves(pages, bucket, order=RevisionKeys))


class TaskRunner:
    """Runs database scan tasks in a single process."""

    def __init__(
        self,
        keyspace: Keyspace,
        store: WordStore,
        hasher: KeyHasher,
        create_marks: Callable[[int], DropMarks] = DropMarks,
    ) -> None:
        self._keyspace = keyspace
        self._store = store
        self._create_marks = create_marks
        self._hasher = hasher
        self.table = ChunkTable((), ())
        """The result of the `CheckChunk` phase. It must be set before any other phase runs."""

    @cached_property
    def usage(self) -> PrefixCounter:
        return PrefixCounter(self._keyspace)

    def queue_length(self, phase: Phase) -> int:
        if isinstance(phase, CountLive | MarkDropped):
            return self._partitioning(phase).count
        return self._keyspace.chunk_count

    @cached_property
    def dropped(self) -> DropMarks:
        return self._create_marks(self.table.record_count)

    def perform(self, phase: Phase, queue: Iterable[int]) -> list[TaskResult]:
        handlers: dict[type[Phase], Callable[[Any, int], TaskResult]] = {
            CheckChunk: self._check,
            CountLive: self._count_live,
            MarkDropped: self._mark_dropped,
            HashChunk: self._hash,
        }
        results = [handlers[type(phase)](phase, number) for number in queue]
        self._keyspace.release()
        return results

    def unclaimed_overflow(self, checked: TaskResult) -> tuple[Ints, Ints]:
        keyspace = self._keyspace
        words = self._store.read(
            checked.overflowing, recompute=lambda: keyspace.unclaimed_overflow(keyspace.spans(checked.number))
        )
        return words[::2].view(np.int64), words[1::2].view(np.int64)

    def count_by_prefix(self, checked: Sequence[TaskResult]) -> dict[bytes, UsageCounts]:
        """Return the storage usage of each key prefix. The `MarkDropped` phase must have processed all records."""
        return self.usage.summarize(
            (self._load_or_recompute(result.number, result.usage, self.usage.encode), self.dropped.between(*ordinals))
            for result, ordinals in zip(checked, pairwise(self.table.bases().tolist()), strict=True)
        )

    def _partitioning(self, phase: CountLive | MarkDropped) -> Partitioning:
        # Without stored hashes, each partition costs a pass over all records, so use fewer and larger partitions.
        is_small = isinstance(phase, MarkDropped) and None not in self.table.segments
        at_once = MARK_PARTITION_RECORDS if is_small else COUNT_PARTITION_RECORDS
        return Partitioning.for_records(self.table.record_count, max_records=at_once)

    def _check(self, phase: CheckChunk, chunk: int) -> TaskResult:
        findings = Findings()
        checksum = byte_count = record_count = last_revision = 0
        overflowing = [_NO_WORDS]
        hashes = [_NO_WORDS]
        usage = [_NO_WORDS]
        try:
            for records in self._keyspace.records(chunk, findings):
                if phase.sums:
                    part, part_bytes = self._keyspace.checksum(records)
                    checksum = combine_crc32c(checksum, part, part_bytes)
                    byte_count += part_bytes
                record_count += len(records)
                last_revision = int(records.keys.main[-1]) if len(records) else last_revision
                overflowing.append(self._keyspace.unclaimed_overflow(records.spans))
                validates_values = phase.values and len(records) > 0 and last_revision > phase.values_behind
                if validates_values or phase.hashes or phase.usage:
                    keys = self._keyspace.user_keys(records)
                    if validates_values:
                        self._keyspace.check_values(records, keys, findings)
                    if phase.hashes:
                        hashes.append(self._key_hashes(records, keys))
                    if phase.usage:
                        usage.append(self.usage.encode(records, keys))
        except UnevenTree:
            return TaskResult(chunk, is_uneven=True)
        return TaskResult(
            chunk,
            checksum=checksum,
            byte_count=byte_count,
            record_count=record_count,
            last_revision=last_revision,
            segment=self._store.append(np.concatenate(hashes)) if phase.hashes else None,
            usage=self._store.append(np.concatenate(usage)) if phase.usage else None,
            overflowing=self._store.append(np.concatenate(overflowing)),
            findings=findings.to_plain(),
        )

    def _count_live(self, phase: CountLive, partition: int) -> TaskResult:
        count = self.table.record_count
        live = self._partitioning(phase).count_live(self._hashes(count), partition, record_count=count)
        return TaskResult(partition, live_count=live)

    def _mark_dropped(self, phase: MarkDropped, partition: int) -> TaskResult:
        live = self._partitioning(phase).mark_dropped(
            self._hashes(phase.end),
            partition,
            record_count=phase.end,
            marks=self.dropped,
            dropped_hash=self._hasher.empty_key_hash if phase.before_bump else None,
        )
        return TaskResult(partition, live_count=live)

    def _hash(self, phase: HashChunk, chunk: int) -> TaskResult:
        findings = Findings()
        base = int(self.table.bases()[chunk])
        checksum = 0
        byte_count = 0
        for records in self._keyspace.records(chunk, findings):
            included = self._hash_mask(phase, records, base)
            part, part_bytes = self._keyspace.checksum(records, None if included.all() else included)
            checksum = combine_crc32c(checksum, part, part_bytes)
            byte_count += part_bytes
            base += len(records)
        return TaskResult(chunk, checksum=checksum, byte_count=byte_count, findings=findings.to_plain())

    def _hash_mask(self, phase: HashChunk, records: RecordBatch, base: int) -> Flags:
        ordinals = base + np.arange(len(records), dtype=np.int64)
        included = ordinals < phase.end
        if phase.compacted > base:
            included &= ~(self.dropped.between(base, base + len(records)) & (ordinals < phase.compacted))
        if phase.at_compaction >= 0:
            included &= ~((records.keys.main == phase.at_compaction) & records.keys.is_tombstone)
        return included

    def _hashes(self, end: int) -> Iterator[Words]:
        for chunk, base in enumerate(self.table.bases()[:-1].tolist()):
            if base < end:
                yield self._load_or_recompute(chunk, self.table.segments[chunk], self._key_hashes)[: end - base]

    def _key_hashes(self, records: RecordBatch, keys: UserKeys) -> Words:
        return self._keyspace.key_hashes(records, keys, self._hasher)

    def _load_or_recompute(
        self, chunk: int, segment: Segment | None, encode: Callable[[RecordBatch, UserKeys], Words]
    ) -> Words:
        def recompute() -> Words:
            parts = self._keyspace.records(chunk, Findings())
            return np.concatenate([encode(records, self._keyspace.user_keys(records)) for records in parts])

        return self._store.read(segment, recompute=recompute)


def _noop() -> None: ...


class ParallelDatabaseReader:
    """Reads the `key` bucket by distributing tasks between the current process and its workers.

    The `stop` callback is called before each task that runs in the current process. It can cancel the operation by
    raising an exception.
    """

    def __init__(
        self, pages: Pages, bucket: Bucket, pool: WorkerPool, *, stop: Callable[[], object] | None = None
    ) -> None:
        self._pages = pages
        self._bucket = bucket
        self._pool = pool
        self._stop = stop or _noop
        self._salt = os.urandom(16)
        self._table = ChunkTable((), ())
        self._checked: list[TaskResult] = []
        self._keyspace, self._worker = self._prepare(defer_leaves=True)

    def check(
        self, phase: CheckChunk, *, findings: Findings, meanwhile: Callable[[], None] = _noop
    ) -> list[TaskResult]:
        results = self.perform(phase, meanwhile=meanwhile)
        if any(result.is_uneven for result in results):
            # bbolt never writes an unbalanced tree. Restart with a full traversal and without workers.
            self._pool.stop()
            self._pages.claimed[np.unpackbits(self._claimed_by_walk, count=self._pages.limit).view(np.bool_)] = False
            self._keyspace, self._worker = self._prepare(defer_leaves=False)
            results = self.perform(phase)
        findings.merge(self._walk_findings)
        for result in results:
            if result.findings is not None:
                findings.merge(Findings.from_plain(result.findings))
        for result in results:
            page, overflow = self._worker.unclaimed_overflow(result)
            if len(page):
                claim(self._pages.with_findings(findings), page + 1, overflow - 1, where=KEY_BUCKET_LABEL)
        self._table = ChunkTable([result.record_count for result in results], [result.segment for result in results])
        self._checked = results
        self._worker.table = self._table
        self._pool.send({"table": [self._table.counts, self._table.segments]})
        return results

    def perform(
        self, phase: Phase, *, numbers: Sequence[int] | None = None, meanwhile: Callable[[], None] = _noop
    ) -> list[TaskResult]:
        """Run the tasks of a phase and return their results in order.

        `numbers` optionally selects a subset of the tasks. The `meanwhile` callback runs in this process, concurrently
        with the workers.
        """
        self._stop()  # Check for cancellation even if the workers take every task.
        numbers = range(self._worker.queue_length(phase)) if numbers is None else numbers
        if not self._pool.has_workers:
            meanwhile()
            return self._worker.perform(phase, self._until_stopped(numbers))
        self._pool.queue.fill(numbers)
        self._pool.send({"perform": [type(phase).__name__, asdict(phase)]})
        meanwhile()
        results = {
            result.number: result for result in self._worker.perform(phase, self._until_stopped(self._pool.queue))
        }
        for response in self._pool.collect_responses():
            results.update({fields["number"]: TaskResult(**fields) for fields in response})
        unfinished = sorted(set(numbers) - results.keys())
        results.update(
            {result.number: result for result in self._worker.perform(phase, self._until_stopped(unfinished))}
        )
        return [results[number] for number in numbers]

    def hash_up_to(self, *, end: int, compacted: int, compact_revision: int) -> list[TaskResult]:
        """Return the checksum and size of each chunk's contribution to HashKV."""
        phase = HashChunk(end=end, compacted=compacted, at_compaction=compact_revision)
        bases = self._table.bases()
        first = bases[:-1]
        last = bases[1:]
        is_reusable = last <= end
        if compact_revision >= 0:
            before = self.records_up_to(compact_revision - 1)
            through = self.records_up_to(compact_revision)
            is_reusable &= (last <= before) | (first >= through)
        if compacted:
            for chunk, (start, stop) in enumerate(pairwise(np.minimum(bases, compacted).tolist())):
                is_reusable[chunk] &= not self._worker.dropped.between(start, stop).any()
        partial_chunks = np.flatnonzero(~is_reusable & (first < end)).tolist()
        results = [
            result if reusable else None for result, reusable in zip(self._checked, is_reusable.tolist(), strict=True)
        ]
        for number, result in zip(partial_chunks, self.perform(phase, numbers=partial_chunks), strict=True):
            results[number] = result
        return [result for result in results if result is not None]

    def count_by_prefix(self) -> dict[bytes, UsageCounts]:
        """Return the storage usage per key prefix. Requires a completed `MarkDropped` pass over all records."""
        return self._worker.count_by_prefix(self._checked)

    def iter_live(self) -> Iterator[tuple[memoryview, int]]:
        """Yield the live records and their file offsets, newest first. `MarkDropped` must have processed all records."""
        end = self._table.record_count
        for chunk in self._until_stopped(reversed(range(self._keyspace.chunk_count))):
            for records in self._keyspace.records(chunk, Findings(), backwards=True):
                rows = np.flatnonzero(~self._worker.dropped.between(end - len(records), end))[::-1]
                starts = records.value[rows]
                offsets = starts + records.file_offset_delta[records.elements.page_index[rows]]
                ranges = zip(starts.tolist(), records.elements.end[rows].tolist(), offsets.tolist(), strict=True)
                yield from ((records.image.view[start:stop], offset) for start, stop, offset in ranges)
                end -= len(records)

    def records_up_to(self, revision: int) -> int:
        chunk = self._keyspace.chunk_before(revision) if revision >= 0 else -1
        if chunk < 0:
            return 0
        bound = np.uint64(min(revision, MAX_REVISION))
        batches = self._keyspace.records(chunk, Findings())
        return int(self._table.bases()[chunk]) + sum(int(np.count_nonzero(part.keys.main <= bound)) for part in batches)

    def may_have_records_up_to(self, revision: int) -> bool:
        """Return whether any record may exist at or before `revision`. Safe to call before `check()`."""
        return revision >= 0 and self._keyspace.chunk_before(revision) >= 0

    def _until_stopped(self, numbers: Iterable[int]) -> Iterator[int]:
        for number in numbers:
            self._stop()
            yield number

    def _prepare(self, *, defer_leaves: bool) -> tuple[Keyspace, TaskRunner]:
        if self._bucket.root == 0:
            self._pool.stop()  # An inline bucket is smaller than a page.
        image = self._pages.image
        self._pool.send(
            {
                "open": {
                    "size": image.size,
                    "page_size": self._pages.page_size,
                    "high_water": self._pages.high_water,
                    "root": self._bucket.root,
                    "salt": self._salt.hex(),
                    "most_bytes": self._pool.spill.max_bytes,
                }
            }
        )
        self._walk_findings = Findings()
        pages = self._pages.with_findings(self._walk_findings)
        claimed_before = np.packbits(pages.claimed)
        keyspace = open_keyspace(pages, self._bucket, defer_leaves=defer_leaves)
        hasher = KeyHasher(self._salt)
        self._claimed_by_walk = np.packbits(pages.claimed) & ~claimed_before
        if self._walk_findings.is_incomplete:
            self._pool.stop()
        spill = self._pool.spill
        if not self._pool.has_workers:
            return keyspace, TaskRunner(keyspace, WordStore(spill), hasher)
        workers = [
            _create_shared_runner(keyspace, hasher, spill, self._pool.marks_file, process_index)
            for process_index in range(len(spill.files))
        ]
        self._pool.fork(
            lambda number, requests, responses: _serve(workers[number], self._pool.queue, requests, responses)
        )
        return keyspace, workers[0]


def _create_shared_runner(
    keyspace: Keyspace, hasher: KeyHasher, spill: SpillFiles, marks_file: int, process_index: int
) -> TaskRunner:
    create_marks = partial(DropMarks, file=marks_file, process_index=process_index, processes=len(spill.files))
    return TaskRunner(keyspace, WordStore(spill, process_index), hasher, create_marks)


def _serve(
    worker: TaskRunner | None,
    queue: TaskQueue,
    requests: BinaryIO,
    responses: BinaryIO,
    open_runner: Callable[[dict[str, Any]], TaskRunner] | None = None,
) -> None:
    """Handle requests until the end of the input. If `worker` is None, the first request must be `open`."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # The parent stops the workers. Avoid a second traceback.
    for line in requests:
        message = json.loads(line)
        if "open" in message and open_runner is not None:
            worker = open_runner(message["open"])
        elif worker is not None and "table" in message:
            worker.table = ChunkTable(*message["table"])
        elif worker is not None:
            name, fields = message["perform"]
            results = worker.perform(PHASES[name](**fields), queue)
            responses.write(json.dumps([asdict(result) for result in results]).encode() + b"\n")
            responses.flush()


def _main(number: int, file: int, queue: int, marks: int, *spill_files: int) -> None:
    def open_runner(task: dict[str, Any]) -> TaskRunner:
        """Open the database in a worker process and return a task runner for it.

        Problems found while traversing the tree are discarded, because the parent process reports the same problems.
        """
        source = OpenedSource("", memoryview(mmap.mmap(file, task["size"], prot=mmap.PROT_READ)), file)
        pages = Pages.create(
            Image(source.view, data_size=source.data_size),
            page_size=task["page_size"],
            high_water=task["high_water"],
            findings=Findings(),
            window=Window(source),
        )
        keyspace = open_keyspace(pages, Bucket(b"key", KEY_BUCKET_LABEL, task["root"], 0, 0, 0))
        hasher = KeyHasher(bytes.fromhex(task["salt"]))
        return _create_shared_runner(keyspace, hasher, SpillFiles(spill_files, task["most_bytes"]), marks, number)

    with suppress(FileUnreadable):  # The parent repeats the read and reports the error.
        _serve(None, TaskQueue(queue), sys.stdin.buffer, sys.stdout.buffer, open_runner)


if __name__ == "__main__":
    _main(*map(int, sys.argv[1:]))
