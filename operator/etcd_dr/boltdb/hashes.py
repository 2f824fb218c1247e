"""Checksums that can be joined; hashes of keys, kept between two phases; and which record of each key is its last one.

- `joined(crc(A), crc(B), len(B))` is crc(A + B), without reading the pieces again: the first value is multiplied by
  x^(8 len(B)) modulo the Castagnoli polynomial (reflected, as the CRC itself is).
- Hashes, and whatever else there is one of for each record, are appended once and read often, segment by segment. Each
  process appends to a file of its own (`worker_pool.Spill`) and reads those of all; what is in a file never changes.
- Records are known by their tagged hashes (`Keyspace.key_hashes`) in record order: the higher bits tell keys apart, the
  lowest one marks a deletion. Which record is the last of its key is the question behind live keys and HashKV.
- Keys are dealt into partitions by the highest bits of their hashes. A partition is answered alone, so that memory
  stays small and partitions can be worked on side by side. One that is large because a few keys have very many
  records is reduced to the last ones while it is gathered.
"""

from __future__ import annotations

import mmap
import os
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from importlib.machinery import PathFinder
from importlib.util import find_spec, module_from_spec

import numpy as np

from etcd_dr.boltdb.tree import Flags, Ints, Words
from etcd_dr.boltdb.worker_pool import Spill

_CASTAGNOLI = 0x82F63B78
_ONE = 1 << 31
_BYTE = 1 << 23
"""x^8 in reflected bit order."""

Segment = tuple[int, int, int]
"""Whose store, where in it, and how many hashes."""
COUNTED_AT_ONCE = 1_048_576
"""Records of a partition whose live keys are counted: one array of hashes, sorted in place."""
MARKED_AT_ONCE = 524_288
"""Records of a partition whose last records are marked: that takes several arrays more."""
_TAG = np.uint64(1)
_WORTH_SHARING = 100_000
_SPARE_ROOM = 16


def _extension() -> Callable[..., int]:
    """Take the function out of the compiled module itself.

    The package around it reads its own version number when it is imported, with importlib.metadata and half of the
    email package: a fifth of the start-up time of each worker.
    """
    package = find_spec("crc32c")
    locations = package.submodule_search_locations if package is not None else None
    spec = PathFinder.find_spec("_crc32c", locations)
    if spec is None or spec.loader is None:
        from crc32c import crc32c as function  # noqa: PLC0415 - another build of the package; merely slower to load

        return function
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    extension: Callable[..., int] = module.crc32c
    return extension


crc32c = _extension()


def joined(first: int, second: int, second_bytes: int) -> int:
    """Return the CRC-32C of two pieces one after the other."""
    return multiplied(first, _shift(second_bytes)) ^ second


def multiplied(left: int, right: int) -> int:
    """Multiply two polynomials modulo Castagnoli's, both in reflected bit order."""
    product = 0
    for position in range(31, -1, -1):
        if left >> position & 1:
            product ^= right
        right = right >> 1 ^ (_CASTAGNOLI if right & 1 else 0)
    return product


def _shift(length_bytes: int) -> int:
    """Return x^(8 length) from one cached factor per byte of the length."""
    factor = _ONE
    place = 0
    while length_bytes:
        if length_bytes & 0xFF:
            factor = multiplied(factor, _power(place, length_bytes & 0xFF))
        length_bytes >>= 8
        place += 1
    return factor


@cache
def _power(place: int, digit: int) -> int:
    """Return x^(8 * digit * 256^place)."""
    if digit == 1:
        return _BYTE if place == 0 else multiplied(_power(place - 1, 255), _power(place - 1, 1))
    half = _power(place, digit // 2)
    squared = multiplied(half, half)
    return multiplied(squared, _power(place, 1)) if digit % 2 else squared


class WordStore:
    """Keeps 64-bit words in files that several processes have open: that of `own` is appended to, all are read."""

    def __init__(self, spill: Spill, own: int = 0) -> None:
        self._files, self._most_bytes = spill
        self._own = own
        self._end = 0

    def append(self, words: Words) -> Segment | None:
        """Keep some words and return where they are; None when there is no room for them."""
        if self._most_bytes is not None and self._end + words.nbytes > self._most_bytes:
            return None
        rest = words.view(np.uint8).data
        end = self._end
        try:
            while rest:
                written = os.pwrite(self._files[self._own], rest, end)
                end += written
                rest = rest[written:]
        except OSError:  # the disk is full
            return None
        segment = (self._own, self._end, len(words))
        self._end = end
        return segment

    def read(self, segment: Segment | None, *, otherwise: Callable[[], Words]) -> Words:
        """Return the words of a segment. Where they were not kept, or the disk does not give them back, compute them again."""
        if segment is not None:
            owner, offset, count = segment
            words = np.empty(count, dtype=np.uint64)
            with suppress(OSError):
                if os.preadv(self._files[owner], [words.view(np.uint8).data], offset) == words.nbytes:
                    return words
        return otherwise()


class DropMarks:
    """One bit per record: whether a compaction would drop it. In a file that several processes share, or alone.

    Each process has a row of bits of its own, because two that set bits of one byte could undo each other.
    """

    def __init__(self, record_count: int, *, file: int = -1, own: int = 0, processes: int = 1) -> None:
        size = processes * (record_count // 8 + 1)
        if file >= 0:
            os.ftruncate(file, size)
        self._rows = np.frombuffer(mmap.mmap(file, size), dtype=np.uint8).reshape(processes, -1)
        self._own = self._rows[own]

    def mark(self, ordinals: Ints) -> None:
        """Mark some records, given in rising order."""
        if len(ordinals):
            byte = ordinals >> 3
            firsts = np.flatnonzero(np.append(True, byte[1:] != byte[:-1]))
            self._own[byte[firsts]] |= np.bitwise_or.reduceat(np.uint8(0x80) >> (ordinals.astype(np.uint8) & 7), firsts)

    def between(self, begin: int, end: int) -> Flags:
        """Say for each record from ordinal `begin` to before `end` whether it is marked."""
        bits = np.unpackbits(np.bitwise_or.reduce(self._rows[:, begin >> 3 : (end + 7) >> 3]))
        return bits[begin & 7 :][: end - begin].view(np.bool_)


@dataclass(frozen=True, slots=True)
class Partitioning:
    """How hashes are dealt: by their `bits` highest bits."""

    bits: int

    @classmethod
    def of(cls, record_count: int, *, at_once: int) -> Partitioning:
        """Return a partitioning into parts of at most about so many records, two at least where it is worth it."""
        return cls(max((record_count // at_once).bit_length(), int(record_count > _WORTH_SHARING)))

    @property
    def count(self) -> int:
        """Number of partitions."""
        return 1 << self.bits

    def has(self, hashes: Words, partition: int) -> Flags:
        """Say for each hash whether it belongs to a partition."""
        if self.bits == 0:
            return np.ones(len(hashes), dtype=np.bool_)
        belongs: Flags = hashes >> np.uint64(64 - self.bits) == np.uint64(partition)
        return belongs

    def count_live(self, chunks: Iterable[Words], partition: int, *, record_count: int) -> int:
        """Count the keys of a partition whose last record is not a deletion; `chunks` are the hashes of all records."""
        room = np.empty(record_count // self.count * 9 // 8 + _SPARE_ROOM, dtype=np.uint64)
        filled = 0
        for every in chunks:
            hashes = every[self.has(every, partition)]
            if filled + len(hashes) > len(room):
                last = room[:filled][~superseded_or_deleted(room[:filled])]
                room = np.resize(last, max(len(room), len(last) * 5 // 4 + len(hashes)))
                filled = len(last)
            room[filled : filled + len(hashes)] = hashes
            filled += len(hashes)
        return _live_count(room[:filled])

    def mark_dropped(
        self, chunks: Iterable[Words], partition: int, *, record_count: int, marks: DropMarks, also: int | None = None
    ) -> int:
        """Return the same, and mark all other records of the partition; those with the hash `also` are not alive."""
        ordinals = [np.zeros(0, dtype=np.int64)]
        hashes = [np.zeros(0, dtype=np.uint64)]

        def keep_the_last() -> int:
            ordinals[:], hashes[:] = [np.concatenate(ordinals)], [np.concatenate(hashes)]
            gone = superseded_or_deleted(hashes[0])
            if also is not None:
                gone |= hashes[0] == np.uint64(also)
            if gone.any():
                marks.mark(ordinals[0][gone])
                ordinals[0], hashes[0] = ordinals[0][~gone], hashes[0][~gone]
            return len(hashes[0])

        room = record_count // self.count * 9 // 8 + _SPARE_ROOM
        filled = 0
        base = 0
        for every in chunks:
            members = np.flatnonzero(self.has(every, partition))
            ordinals.append(base + members)
            hashes.append(every[members])
            base = base + len(every)
            filled = filled + len(members)
            if filled > room:
                filled = keep_the_last()
                room = max(room, filled * 5 // 4)
        return keep_the_last()


def _live_count(hashes: Words) -> int:
    """Count the keys of a partition whose last record is not a deletion.

    `hashes` come in record order; they are the caller's no longer.
    """
    is_deletion = _tags(hashes)
    if not is_deletion.any():
        return _distinct(hashes)
    # Keys that never saw a deletion are most of them, and need no order: they are set apart first.
    is_candidate = _maybe_among(hashes, hashes[is_deletion])
    candidates = hashes[is_candidate]
    last = candidates[_last_of_each_key(candidates)]
    return _distinct(hashes[~is_candidate]) + int(np.count_nonzero(~_tags(last)))


def superseded_or_deleted(hashes: Words) -> Flags:
    """Say for each record whether it is not the last of its key, or is a deletion."""
    gone = _tags(hashes)
    ordered = np.sort(hashes >> _TAG)
    repeated = ordered[1:][ordered[1:] == ordered[:-1]]
    if len(repeated):
        # Only keys with several records need an order, and in a compacted database they are few.
        candidates = np.flatnonzero(_maybe_among(hashes, repeated << _TAG))
        last = _last_of_each_key(hashes[candidates])
        is_last = np.zeros(len(candidates), dtype=np.bool_)
        is_last[last] = True
        gone[candidates] |= ~is_last
    return gone


def _maybe_among(hashes: Words, wanted: Words) -> Flags:
    """Say for each hash whether its key may be one of the wanted; yes for all that are, and for a few more."""
    slot_bits = np.uint64(min(24, max(16, len(wanted).bit_length() + 3)))
    mask = (_TAG << slot_bits) - _TAG
    table = np.zeros(1 << int(slot_bits), dtype=np.bool_)
    table[(wanted >> _TAG) & mask] = True
    may_be: Flags = table[(hashes >> _TAG) & mask]
    return may_be


def _last_of_each_key(hashes: Words) -> Ints:
    """Return the index of the last record of each key."""
    if len(hashes) == 0:
        return np.zeros(0, dtype=np.int64)
    keys = hashes >> _TAG
    by_key = np.argsort(keys)
    keys = keys[by_key]
    firsts = np.flatnonzero(np.concatenate([[True], keys[1:] != keys[:-1]]))
    return np.maximum.reduceat(by_key, firsts)


def _tags(hashes: Words) -> Flags:
    lowest_bytes = hashes.view(np.uint8)[::8] if sys.byteorder == "little" else hashes.view(np.uint8)[7::8]
    return (lowest_bytes & 1).astype(np.bool_)


def _distinct(hashes: Words) -> int:
    if len(hashes) == 0:
        return 0
    hashes.sort()
    return 1 + int(np.count_nonzero(hashes[1:] != hashes[:-1]))
