"""This process and its workers, reading the bucket `key` of one file together.

- A phase is a queue of numbers (chunks or partitions of keys). Every number gets exactly one plain result, whichever
  process took it; results are returned in order, and do not depend on who computed them.
- Phases follow one another: none begins before all results of the last one have been given. The first one,
  `CheckChunk`, says how many records each chunk has, and where the hashes of its keys are; with that `Table` records
  have ordinals.
- What the stores of hashes have no room for is computed again for each partition: slower, and nearly as small in memory.
- In memory stay a byte for each page, a bit for each record and process, and a few numbers for each branch and chunk.
- Workers are only asked when the walk to the leaves found nothing wrong, so that they find the same leaves. A spawned
  worker repeats that walk instead of being sent the leaves: it is cheap, and both sides compute the same.
- A worker (`python -m etcd_dr.boltdb.sharing NUMBER FILE QUEUE MARKS HASHES...`, or a fork) talks in lines of JSON: one
  message in, at most one answer out; when its input ends, so does it.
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

from etcd_dr.boltdb.buckets import Bucket, leaves_of
from etcd_dr.boltdb.hashes import COUNTED_AT_ONCE, MARKED_AT_ONCE, DropMarks, Partitioning, Segment, WordStore, joined
from etcd_dr.boltdb.keyspace import MAX_REVISION, WHERE, Keyspace, Records, RevisionKeys
from etcd_dr.boltdb.keyvalue import KeyHasher, UserKeys
from etcd_dr.boltdb.single_pages import Findings, PlainFindings
from etcd_dr.boltdb.source import OpenedSource
from etcd_dr.boltdb.tree import Flags, Image, Ints, Pages, UnevenTree, Words, claim, walk_above_leaves
from etcd_dr.boltdb.usage import PrefixCount
from etcd_dr.boltdb.window import Window
from etcd_dr.boltdb.worker_pool import Spill, TaskQueue, WorkerPool
from etcd_dr.domain.usage import Figures
from etcd_dr.errors import FileUnreadable

_NO_WORDS = np.zeros(0, dtype=np.uint64)


@dataclass(frozen=True, slots=True)
class CheckChunk:
    """Check the records of a chunk; `values`: their KeyValue too, of those behind a revision; `hashes`: keep the hashes of their keys;
    `sums`: sum up all bytes; `usage`: count them by prefix, which takes all chunks in one process."""

    values: bool
    hashes: bool
    values_behind: int = 0
    sums: bool = True
    usage: bool = False


@dataclass(frozen=True, slots=True)
class CountLive:
    """Count the live keys of a partition."""


@dataclass(frozen=True, slots=True)
class MarkDropped:
    """Mark the records that are superseded or deleted, seen from ordinal `end`: a compaction drops those before it.

    `before_bump`: those that an earlier bump of the revision wrote count as superseded, because one more will follow.
    """

    end: int
    before_bump: bool = False


@dataclass(frozen=True, slots=True)
class HashChunk:
    """Hash the records of a chunk below ordinal `end`, but for those dropped below `compacted`.

    `at_compaction` is the main revision whose deletion is left out; -1 for none.
    """

    end: int
    compacted: int
    at_compaction: int


Phase = CheckChunk | CountLive | MarkDropped | HashChunk
PHASES: dict[str, type[Phase]] = {phase.__name__: phase for phase in (CheckChunk, CountLive, MarkDropped, HashChunk)}


@dataclass(frozen=True, slots=True)
class Result:
    """What a number of the queue came to; only what the phase asks for is filled."""

    number: int
    checksum: int = 0
    byte_count: int = 0
    record_count: int = 0
    last_revision: int = 0
    live_count: int = 0
    segment: Segment | None = None
    """Where the hashes of the chunk's keys were put."""
    usage: Segment | None = None
    """Where its `PrefixCount.words` were put."""
    overflowing: Segment | None = None
    """Where its `Keyspace.overflowing` were put."""
    is_uneven: bool = False
    """The chunk holds branches: the tree must be walked to its end first."""
    findings: PlainFindings | None = None


@dataclass(frozen=True, slots=True)
class Table:
    """What the check has found of each chunk: its number of records, and where the hashes of their keys are."""

    counts: Sequence[int]
    segments: Sequence[Segment | None]

    @property
    def record_count(self) -> int:
        """All records of the bucket."""
        return sum(self.counts)

    def bases(self) -> Ints:
        """Return the ordinal of the first record of each chunk, and the number of all records at the end."""
        return np.concatenate([[0], np.cumsum(self.counts, dtype=np.int64)])


def keyspace_of(pages: Pages, bucket: Bucket, *, look_later: bool = True) -> Keyspace:
    """Walk the tree of the bucket `key`. With `look_later` whoever reads its records may meet UnevenTree (see `tree`)."""
    if look_later and bucket.root != 0:
        return Keyspace(pages, walk_above_leaves(pages, bucket.root, order=RevisionKeys, where=bucket.where))
    return Keyspace(pages, leaves_of(pages, bucket, order=RevisionKeys))


class Worker:
    """Performs phases, in one process, on the keyspace of one file."""

    def __init__(
        self, keyspace: Keyspace, store: WordStore, hasher: KeyHasher, new_marks: Callable[[int], DropMarks] = DropMarks
    ) -> None:
        self._keyspace = keyspace
        self._store = store
        self._new_marks = new_marks
        self._hasher = hasher
        self.table = Table((), ())
        """What the check has found; set before any other phase."""

    @cached_property
    def usage(self) -> PrefixCount:
        """The records that were checked with `usage`."""
        return PrefixCount(self._keyspace)

    def queue_length(self, phase: Phase) -> int:
        """Return how many numbers the queue of a phase has: chunks, or partitions of keys."""
        if isinstance(phase, CountLive | MarkDropped):
            return self._partitioning(phase).count
        return self._keyspace.chunk_count

    @cached_property
    def dropped(self) -> DropMarks:
        """The marks of all records that a compaction would drop, none at first."""
        return self._new_marks(self.table.record_count)

    def perform(self, phase: Phase, queue: Iterable[int]) -> list[Result]:
        """Return the results for the numbers taken from the queue."""
        performs: dict[type[Phase], Callable[[Any, int], Result]] = {
            CheckChunk: self._check,
            CountLive: self._count_live,
            MarkDropped: self._mark_dropped,
            HashChunk: self._hash,
        }
        results = [performs[type(phase)](phase, number) for number in queue]
        self._keyspace.release()
        return results

    def overflowing(self, checked: Result) -> tuple[Ints, Ints]:
        """Return the leaves of a chunk that have overflow pages which are not claimed yet, and how many each has."""
        keyspace = self._keyspace
        words = self._store.read(
            checked.overflowing, otherwise=lambda: keyspace.overflowing(keyspace.spans(checked.number))
        )
        return words[::2].view(np.int64), words[1::2].view(np.int64)

    def count_by_prefix(self, checked: Sequence[Result]) -> dict[bytes, Figures]:
        """Return keys, old revisions and their bytes by prefix, once `MarkDropped` has seen all records."""
        return self.usage.figures(
            (self._of_each_record(result.number, result.usage, self.usage.words), self.dropped.between(*ordinals))
            for result, ordinals in zip(checked, pairwise(self.table.bases().tolist()), strict=True)
        )

    def _partitioning(self, phase: CountLive | MarkDropped) -> Partitioning:
        # Where hashes are not kept each partition costs a pass over all records: fewer and larger ones, then.
        is_small = isinstance(phase, MarkDropped) and None not in self.table.segments
        at_once = MARKED_AT_ONCE if is_small else COUNTED_AT_ONCE
        return Partitioning.of(self.table.record_count, at_once=at_once)

    def _check(self, phase: CheckChunk, chunk: int) -> Result:
        findings = Findings()
        checksum = byte_count = record_count = last_revision = 0
        overflowing = [_NO_WORDS]
        hashes = [_NO_WORDS]
        usage = [_NO_WORDS]
        try:
            for records in self._keyspace.records(chunk, findings):
                if phase.sums:
                    part, part_bytes = self._keyspace.checksum(records)
                    checksum = joined(checksum, part, part_bytes)
                    byte_count += part_bytes
                record_count += len(records)
                last_revision = int(records.keys.main[-1]) if len(records) else last_revision
                overflowing.append(self._keyspace.overflowing(records.spans))
                looks_inside = phase.values and len(records) > 0 and last_revision > phase.values_behind
                if looks_inside or phase.hashes or phase.usage:
                    keys = self._keyspace.user_keys(records)
                    if looks_inside:
                        self._keyspace.check_values(records, keys, findings)
                    hashes += [self._key_hashes(records, keys)] if phase.hashes else []
                    usage += [self.usage.words(records, keys)] if phase.usage else []
        except UnevenTree:
            return Result(chunk, is_uneven=True)
        return Result(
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

    def _count_live(self, phase: CountLive, partition: int) -> Result:
        count = self.table.record_count
        live = self._partitioning(phase).count_live(self._hashes(count), partition, record_count=count)
        return Result(partition, live_count=live)

    def _mark_dropped(self, phase: MarkDropped, partition: int) -> Result:
        live = self._partitioning(phase).mark_dropped(
            self._hashes(phase.end),
            partition,
            record_count=phase.end,
            marks=self.dropped,
            also=self._hasher.of_empty_key if phase.before_bump else None,
        )
        return Result(partition, live_count=live)

    def _hash(self, phase: HashChunk, chunk: int) -> Result:
        findings = Findings()
        base = int(self.table.bases()[chunk])
        checksum = 0
        byte_count = 0
        for records in self._keyspace.records(chunk, findings):
            kept = self._counts_in(phase, records, base)
            part, part_bytes = self._keyspace.checksum(records, None if kept.all() else kept)
            checksum = joined(checksum, part, part_bytes)
            byte_count += part_bytes
            base += len(records)
        return Result(chunk, checksum=checksum, byte_count=byte_count, findings=findings.to_plain())

    def _counts_in(self, phase: HashChunk, records: Records, base: int) -> Flags:
        """Say for each record whether it takes part in the hash."""
        ordinals = base + np.arange(len(records), dtype=np.int64)
        kept = ordinals < phase.end
        if phase.compacted > base:
            kept &= ~(self.dropped.between(base, base + len(records)) & (ordinals < phase.compacted))
        if phase.at_compaction >= 0:
            kept &= ~((records.keys.main == phase.at_compaction) & records.keys.is_tombstone)
        return kept

    def _hashes(self, end: int) -> Iterator[Words]:
        """Yield, chunk by chunk, the hashes of the records below ordinal `end`."""
        for chunk, base in enumerate(self.table.bases()[:-1].tolist()):
            if base < end:
                yield self._of_each_record(chunk, self.table.segments[chunk], self._key_hashes)[: end - base]

    def _key_hashes(self, records: Records, keys: UserKeys) -> Words:
        return self._keyspace.key_hashes(records, keys, self._hasher)

    def _of_each_record(self, chunk: int, kept: Segment | None, words: Callable[[Records, UserKeys], Words]) -> Words:
        def computed() -> Words:
            parts = self._keyspace.records(chunk, Findings())
            return np.concatenate([words(records, self._keyspace.user_keys(records)) for records in parts])

        return self._store.read(kept, otherwise=computed)


def _nothing() -> None:
    """Do nothing meanwhile, and never stop."""


class SharedReader:
    """Performs phases on the keyspace. `stop` is called before each piece of work; what it raises passes through."""

    def __init__(
        self, pages: Pages, bucket: Bucket, pool: WorkerPool, *, stop: Callable[[], object] | None = None
    ) -> None:
        self._pages = pages
        self._bucket = bucket
        self._pool = pool
        self._stop = stop or _nothing
        self._salt = os.urandom(16)
        self._table = Table((), ())
        self._checked: list[Result] = []
        self._keyspace, self._worker = self._begun(look_later=True)

    def check(self, phase: CheckChunk, *, findings: Findings, meanwhile: Callable[[], None] = _nothing) -> list[Result]:
        """Check all records and return one result per chunk, in order; the findings are merged into `findings`."""
        results = self.perform(phase, meanwhile=meanwhile)
        if any(result.is_uneven for result in results):
            # No bbolt writes a tree of uneven depth: walk it to its end first, and do all of it here.
            self._pool.stop()
            self._pages.claimed[np.unpackbits(self._claimed_by_walk, count=self._pages.limit).view(np.bool_)] = False
            self._keyspace, self._worker = self._begun(look_later=False)
            results = self.perform(phase)
        findings.merge(self._walk_findings)
        for result in results:
            if result.findings is not None:
                findings.merge(Findings.from_plain(result.findings))
        for result in results:
            page, overflow = self._worker.overflowing(result)
            if len(page):
                claim(self._pages.noting(findings), page + 1, overflow - 1, where=WHERE)
        self._table = Table([result.record_count for result in results], [result.segment for result in results])
        self._checked = results
        self._worker.table = self._table
        self._pool.send({"table": [self._table.counts, self._table.segments]})
        return results

    def perform(
        self, phase: Phase, *, numbers: Sequence[int] | None = None, meanwhile: Callable[[], None] = _nothing
    ) -> list[Result]:
        """Return one result per chunk or partition (all, or those of these numbers), in order.

        `meanwhile` is done here while workers begin.
        """
        self._stop()  # also where workers are quicker than we are and take everything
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
        for answer in self._pool.answers():
            results.update({fields["number"]: Result(**fields) for fields in answer})
        unanswered = sorted(set(numbers) - results.keys())
        results.update(
            {result.number: result for result in self._worker.perform(phase, self._until_stopped(unanswered))}
        )
        return [results[number] for number in numbers]

    def hash_up_to(self, *, end: int, compacted: int, compact_revision: int) -> list[Result]:
        """Return, per chunk, checksum and size of the records that take part in a HashKV (`work.HashChunk`).

        A chunk that takes part as a whole has been summed up in the check already.
        """
        phase = HashChunk(end=end, compacted=compacted, at_compaction=compact_revision)
        bases = self._table.bases()
        first = bases[:-1]
        last = bases[1:]
        is_whole = last <= end
        if compact_revision >= 0:
            before = self.records_up_to(compact_revision - 1)
            through = self.records_up_to(compact_revision)
            is_whole &= (last <= before) | (first >= through)
        if compacted:
            for chunk, (begin, behind) in enumerate(pairwise(np.minimum(bases, compacted).tolist())):
                is_whole[chunk] &= not self._worker.dropped.between(begin, behind).any()
        in_part = np.flatnonzero(~is_whole & (first < end)).tolist()
        results = [result if whole else None for result, whole in zip(self._checked, is_whole.tolist(), strict=True)]
        for number, result in zip(in_part, self.perform(phase, numbers=in_part), strict=True):
            results[number] = result
        return [result for result in results if result is not None]

    def count_by_prefix(self) -> dict[bytes, Figures]:
        """Return keys, old revisions and their bytes by prefix, once `MarkDropped` has seen all records."""
        return self._worker.count_by_prefix(self._checked)

    def living(self) -> Iterator[memoryview]:
        """Yield the records that are not marked, the newest first, once `MarkDropped` has seen all."""
        end = self._table.record_count
        for chunk in self._until_stopped(reversed(range(self._keyspace.chunk_count))):
            for records in self._keyspace.records(chunk, Findings(), backwards=True):
                rows = np.flatnonzero(~self._worker.dropped.between(end - len(records), end))[::-1]
                places = zip(records.value[rows].tolist(), records.elements.end[rows].tolist(), strict=True)
                yield from (records.image.view[begin:behind] for begin, behind in places)
                end -= len(records)

    def records_up_to(self, revision: int) -> int:
        """Return how many records have at most this main revision: the ordinal of the first later one."""
        chunk = self._keyspace.chunk_before(revision) if revision >= 0 else -1
        if chunk < 0:
            return 0
        bound = np.uint64(min(revision, MAX_REVISION))
        inside = self._keyspace.records(chunk, Findings())
        return int(self._table.bases()[chunk]) + sum(int(np.count_nonzero(part.keys.main <= bound)) for part in inside)

    def may_have_records_up_to(self, revision: int) -> bool:
        """Say whether any record can have at most this main revision; may be asked before the check."""
        return revision >= 0 and self._keyspace.chunk_before(revision) >= 0

    def _until_stopped(self, numbers: Iterable[int]) -> Iterator[int]:
        for number in numbers:
            self._stop()
            yield number

    def _begun(self, *, look_later: bool) -> tuple[Keyspace, Worker]:
        """Walk the tree and get ready, the workers too where there are any."""
        if self._bucket.root == 0:
            self._pool.stop()  # an inline bucket is smaller than a page
        image = self._pages.image
        self._pool.send(
            {
                "open": {
                    "size": image.size,
                    "page_size": self._pages.page_size,
                    "high_water": self._pages.high_water,
                    "root": self._bucket.root,
                    "salt": self._salt.hex(),
                    "most_bytes": self._pool.spill.most_bytes,
                }
            }
        )
        self._walk_findings = Findings()
        pages = self._pages.noting(self._walk_findings)
        claimed_before = np.packbits(pages.claimed)
        keyspace = keyspace_of(pages, self._bucket, look_later=look_later)
        hasher = KeyHasher(self._salt)
        self._claimed_by_walk = np.packbits(pages.claimed) & ~claimed_before
        if self._walk_findings.is_incomplete:
            self._pool.stop()
        spill = self._pool.spill
        if not self._pool.has_workers:
            return keyspace, Worker(keyspace, WordStore(spill), hasher)
        workers = [_sharing(keyspace, hasher, spill, self._pool.marks_file, own) for own in range(len(spill.files))]
        self._pool.fork(lambda number, requests, answers: _serve(workers[number], self._pool.queue, requests, answers))
        return keyspace, workers[0]


def _sharing(keyspace: Keyspace, hasher: KeyHasher, spill: Spill, marks_file: int, own: int) -> Worker:
    new_marks = partial(DropMarks, file=marks_file, own=own, processes=len(spill.files))
    return Worker(keyspace, WordStore(spill, own), hasher, new_marks)


def _serve(
    worker: Worker | None,
    queue: TaskQueue,
    requests: BinaryIO,
    answers: BinaryIO,
    opens: Callable[[dict[str, Any]], Worker] | None = None,
) -> None:
    """Answer requests until they end. Without a worker the first one says what to open."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the caller ends us; a second traceback would not help
    for line in requests:
        message = json.loads(line)
        if "open" in message and opens is not None:
            worker = opens(message["open"])
        elif worker is not None and "table" in message:
            worker.table = Table(*message["table"])
        elif worker is not None:
            name, fields = message["perform"]
            results = worker.perform(PHASES[name](**fields), queue)
            answers.write(json.dumps([asdict(result) for result in results]).encode() + b"\n")
            answers.flush()


def _main(number: int, file: int, queue: int, marks: int, *spill_files: int) -> None:
    def opens(task: dict[str, Any]) -> Worker:
        """Make the worker. Findings of its walk are the caller's to report, who has made it too."""
        source = OpenedSource("", memoryview(mmap.mmap(file, task["size"], prot=mmap.PROT_READ)), file)
        pages = Pages.of(
            Image(source.view, data_size=source.data_size),
            page_size=task["page_size"],
            high_water=task["high_water"],
            findings=Findings(),
            window=Window(source),
        )
        keyspace = keyspace_of(pages, Bucket(b"key", WHERE, task["root"], 0, 0, 0))
        hasher = KeyHasher(bytes.fromhex(task["salt"]))
        return _sharing(keyspace, hasher, Spill(spill_files, task["most_bytes"]), marks, number)

    with suppress(FileUnreadable):  # the caller reads the same again, and says so
        _serve(None, TaskQueue(queue), sys.stdin.buffer, sys.stdout.buffer, opens)


if __name__ == "__main__":
    _main(*map(int, sys.argv[1:]))
