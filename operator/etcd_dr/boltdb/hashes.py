"""Use key hashes to find the latest record of each key, as needed to count live keys and compute HashKV.

Each record is represented by a 64-bit hash (see `Keyspace.key_hashes`), whose upper 63 bits identify the key and whose
lowest bit marks a deletion. The hashes are kept in revision order, and are stored in append-only files between
processing phases.

Keys are divided into partitions by the highest bits of their hashes. Each partition is processed independently, which
limits memory usage and allows parallel processing. If a partition grows large because a few keys have many revisions,
its superseded records are discarded before more records are added.
"""

from __future__ import annotations

import mmap
import os
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass

import numpy as np

from etcd_dr.boltdb.arrays import Flags, Ints, Words
from etcd_dr.boltdb.worker_pool import SpillFiles

Segment = tuple[int, int, int]
"""The location of data in a `WordStore`: the process index, the byte offset and the number of 64-bit words."""
COUNT_PARTITION_RECORDS = 1_048_576
"""The number of records per partition when counting live keys.

These partitions can be large, because counting only sorts a single array in place.
"""
MARK_PARTITION_RECORDS = 524_288
"""The number of records per partition when marking the records that a compaction would drop.

These partitions are smaller than those used to count keys, because marking needs several additional arrays.
"""
_TAG = np.uint64(1)
_MIN_PARALLEL_RECORDS = 100_000
_SPARE_CAPACITY = 16


class WordStore:
    """Append-only storage for 64-bit words. Each process writes to its own file and can read all files."""

    def __init__(self, spill: SpillFiles, process_index: int = 0) -> None:
        self._files, self._max_bytes = spill
        self._process_index = process_index
        self._end = 0

    def append(self, words: Words) -> Segment | None:
        """Write `words` and return their location, or None if the store is full."""
        if self._max_bytes is not None and self._end + words.nbytes > self._max_bytes:
            return None
        remaining = words.view(np.uint8).data
        end = self._end
        try:
            while remaining:
                written = os.pwrite(self._files[self._process_index], remaining, end)
                end += written
                remaining = remaining[written:]
        except OSError:  # The disk is full.
            return None
        segment = (self._process_index, self._end, len(words))
        self._end = end
        return segment

    def read(self, segment: Segment | None, *, recompute: Callable[[], Words]) -> Words:
        if segment is not None:
            owner, offset, count = segment
            words = np.empty(count, dtype=np.uint64)
            with suppress(OSError):
                if os.preadv(self._files[owner], [words.view(np.uint8).data], offset) == words.nbytes:
                    return words
        return recompute()


class DropMarks:
    """A bitmap of the records that a compaction would drop. Processes can share the bitmap through a file.

    Each process writes to its own row of the bitmap, because concurrent updates of the same byte could overwrite each
    other.
    """

    def __init__(self, record_count: int, *, file: int = -1, process_index: int = 0, processes: int = 1) -> None:
        size = processes * (record_count // 8 + 1)
        if file >= 0:
            os.ftruncate(file, size)
        self._rows = np.frombuffer(mmap.mmap(file, size), dtype=np.uint8).reshape(processes, -1)
        self._writable_row = self._rows[process_index]

    def mark(self, ordinals: Ints) -> None:
        """Mark the records at the given positions as dropped. `ordinals` must be in ascending order."""
        if len(ordinals):
            byte = ordinals >> 3
            firsts = np.flatnonzero(np.append(True, byte[1:] != byte[:-1]))
            self._writable_row[byte[firsts]] |= np.bitwise_or.reduceat(
                np.uint8(0x80) >> (ordinals.astype(np.uint8) & 7), firsts
            )

    def between(self, start: int, end: int) -> Flags:
        bits = np.unpackbits(np.bitwise_or.reduce(self._rows[:, start >> 3 : (end + 7) >> 3]))
        return bits[start & 7 :][: end - start].view(np.bool_)


@dataclass(frozen=True, slots=True)
class Partitioning:
    """Assigns key hashes to partitions by their highest bits."""

    bits: int

    @classmethod
    def for_records(cls, record_count: int, *, max_records: int) -> Partitioning:
        return cls(max((record_count // max_records).bit_length(), int(record_count > _MIN_PARALLEL_RECORDS)))

    @property
    def count(self) -> int:
        return 1 << self.bits

    def contains(self, hashes: Words, partition: int) -> Flags:
        if self.bits == 0:
            return np.ones(len(hashes), dtype=np.bool_)
        belongs: Flags = hashes >> np.uint64(64 - self.bits) == np.uint64(partition)
        return belongs

    def count_live(self, chunks: Iterable[Words], partition: int, *, record_count: int) -> int:
        """Count the live keys in a partition. `chunks` must yield the hashes of all records in order."""
        buffer = np.empty(record_count // self.count * 9 // 8 + _SPARE_CAPACITY, dtype=np.uint64)
        filled = 0
        for chunk in chunks:
            # With a random mask, `compress` is about six times faster than boolean indexing.
            hashes = chunk.compress(self.contains(chunk, partition))
            if filled + len(hashes) > len(buffer):
                last = buffer[:filled][~superseded_or_deleted(buffer[:filled])]
                buffer = np.resize(last, max(len(buffer), len(last) * 5 // 4 + len(hashes)))
                filled = len(last)
            buffer[filled : filled + len(hashes)] = hashes
            filled += len(hashes)
        return _count_live(buffer[:filled])

    def mark_dropped(
        self,
        chunks: Iterable[Words],
        partition: int,
        *,
        record_count: int,
        marks: DropMarks,
        dropped_hash: int | None = None,
    ) -> int:
        """Mark a partition's superseded and deleted records as dropped, and return the live key count.

        Records whose key hash equals `dropped_hash` are always marked as dropped.
        """
        ordinals = [np.zeros(0, dtype=np.int64)]
        hashes = [np.zeros(0, dtype=np.uint64)]

        def drop_superseded() -> int:
            ordinals[:] = [np.concatenate(ordinals)]
            hashes[:] = [np.concatenate(hashes)]
            dropped = superseded_or_deleted(hashes[0])
            if dropped_hash is not None:
                dropped |= hashes[0] == np.uint64(dropped_hash)
            if dropped.any():
                marks.mark(ordinals[0][dropped])
                ordinals[0] = ordinals[0][~dropped]
                hashes[0] = hashes[0][~dropped]
            return len(hashes[0])

        capacity = record_count // self.count * 9 // 8 + _SPARE_CAPACITY
        filled = 0
        base = 0
        for chunk in chunks:
            members = np.flatnonzero(self.contains(chunk, partition))
            ordinals.append(base + members)
            hashes.append(chunk[members])
            base += len(chunk)
            filled += len(members)
            if filled > capacity:
                filled = drop_superseded()
                capacity = max(capacity, filled * 5 // 4)
        return drop_superseded()


def _count_live(hashes: Words) -> int:
    """Count the keys whose latest record is not a deletion.

    `hashes` must be in revision order, and may be modified in place.
    """
    is_deletion = _deletion_mask(hashes)
    if not is_deletion.any():
        return _count_distinct(hashes)
    # Most keys were never deleted. They are counted separately, because their record order does not matter.
    is_candidate = _match_approximately(hashes, hashes[is_deletion])
    candidates = hashes.compress(is_candidate)
    last = candidates[_latest_record_indexes(candidates)]
    return _count_distinct(hashes.compress(~is_candidate)) + int(np.count_nonzero(~_deletion_mask(last)))


def superseded_or_deleted(hashes: Words) -> Flags:
    dropped = _deletion_mask(hashes)
    ordered = np.sort(hashes >> _TAG)
    repeated = ordered[1:][ordered[1:] == ordered[:-1]]
    if len(repeated):
        # Order matters only for keys with several records, which are rare in a compacted database.
        candidates = np.flatnonzero(_match_approximately(hashes, repeated << _TAG))
        last = _latest_record_indexes(hashes[candidates])
        is_last = np.zeros(len(candidates), dtype=np.bool_)
        is_last[last] = True
        dropped[candidates] |= ~is_last
    return dropped


def _match_approximately(hashes: Words, targets: Words) -> Flags:
    """Return a mask of the hashes that may be in `targets`, with rare false positives and no false negatives."""
    slot_bits = np.uint64(min(24, max(16, len(targets).bit_length() + 3)))
    mask = (_TAG << slot_bits) - _TAG
    table = np.zeros(1 << int(slot_bits), dtype=np.bool_)
    # numpy would copy unsigned indexes to convert them.
    table[((targets >> _TAG) & mask).view(np.int64)] = True
    slots = hashes >> _TAG
    slots &= mask
    return table.take(slots.view(np.int64))


def _latest_record_indexes(hashes: Words) -> Ints:
    if len(hashes) == 0:
        return np.zeros(0, dtype=np.int64)
    keys = hashes >> _TAG
    by_key = np.argsort(keys)
    keys = keys[by_key]
    firsts = np.flatnonzero(np.concatenate([[True], keys[1:] != keys[:-1]]))
    return np.maximum.reduceat(by_key, firsts)


def _deletion_mask(hashes: Words) -> Flags:
    lowest_bytes = hashes.view(np.uint8)[::8] if sys.byteorder == "little" else hashes.view(np.uint8)[7::8]
    return (lowest_bytes & 1).astype(np.bool_)


def _count_distinct(hashes: Words) -> int:
    if len(hashes) == 0:
        return 0
    hashes.sort()
    return 1 + int(np.count_nonzero(hashes[1:] != hashes[:-1]))
