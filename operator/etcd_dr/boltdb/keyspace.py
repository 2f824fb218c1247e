"""The bucket `key`: every revision of every key, read in chunks of whole leaf pages, and checked a million at a time.

- The bucket's keys are revisions, 17 bytes and 18 for a deletion; as two integers they are compared by the million. A
  key that is no revision is named by `malformed`; its numbers then mean nothing, but they are numbers.
- A chunk is some leaves, about as many as hold 16000 records; its results do not depend on which process computes them
  or in which order. However many records and bytes its pages turn out to hold, they are read in parts that stay small.
- Offsets of records are those of `Records.image`: the file itself, unless the pages have a `window`.
- `records` reads a chunk and checks what every use depends on (pages, layout, revision keys, order, bounds);
  `check_values` looks into the records themselves.
- What is damaged is left out, with a finding.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Self

import numpy as np

from etcd_dr.boltdb.hashes import crc32c
from etcd_dr.boltdb.keyvalue import HEAD_BYTES, KeyHasher, UserKeys, fits_layout, judged, located
from etcd_dr.boltdb.single_pages import Findings, shown
from etcd_dr.boltdb.tree import (
    Bytes,
    Elements,
    Flags,
    Image,
    Ints,
    Leaves,
    LeavesBelow,
    Pages,
    PageSpans,
    Words,
    leaf_spans,
    read_elements,
)

WHERE = "bucket key"
"""As findings name it."""
MAX_REVISION = (1 << 63) - 1
_RECORDS_PER_CHUNK = 16_384
_RECORDS_PER_PART = 32_768
_BYTES_PER_PART = 9 << 20
_LEAVES_PER_CHUNK = (128, 2_048)
_HIGHEST = np.uint64(0xFFFF_FFFF_FFFF_FFFF)
REVISION_KEY, TOMBSTONE_KEY = 17, 18
"""Bytes of a key, and of one that marks a deletion."""
_REVISION = np.dtype(
    {
        "names": ["main", "separator", "sub", "mark"],
        "formats": [">u8", "u1", ">u8", "u1"],
        "offsets": [0, 8, 9, 17],
        "itemsize": HEAD_BYTES,
    }
)


class RevisionKeys:
    """Keys of the bucket `key`: main revision, sub revision, and whether a deletion is marked."""

    def __init__(self, main: Words, marked_sub: Words, wrong: Flags | None = None) -> None:
        self.main = main
        self.marked_sub = marked_sub
        """Twice the sub revision, plus one for a deletion: the bytewise order of equal main revisions."""
        self._wrong = wrong

    @classmethod
    def read(cls, image: Image, start: Ints, size: Ints) -> Self:
        """Take keys out of the file; each lies inside its page."""
        return cls.of_heads(image.pieces(start, HEAD_BYTES), size)

    @classmethod
    def of_heads(cls, heads: Bytes, size: Ints) -> Self:
        """Return keys of which the first `HEAD_BYTES` bytes, and what follows them, have been taken out already."""
        fields = heads.reshape(-1).view(_REVISION)
        main = fields["main"].astype(np.uint64)
        sub = fields["sub"].astype(np.uint64)
        wrong: Flags = (main | sub).view(np.int64) < 0
        wrong |= fields["separator"] != ord("_")
        unmarked = size == REVISION_KEY
        sub <<= np.uint64(1)
        if not unmarked.all():
            marked = size == TOMBSTONE_KEY
            wrong |= ~(unmarked | (marked & (fields["mark"] == ord("t"))))
            sub |= marked
        return cls(main, sub, wrong)

    @classmethod
    def lowest(cls) -> Self:
        """Return one key that no key sorts before."""
        return cls(np.zeros(1, dtype=np.uint64), np.zeros(1, dtype=np.uint64))

    @classmethod
    def joined(cls, parts: Sequence[Self]) -> Self:
        """Return the keys of some rows as one row of its own."""
        return cls(np.concatenate([part.main for part in parts]), np.concatenate([part.marked_sub for part in parts]))

    def __len__(self) -> int:
        return len(self.main)

    def take(self, index: Ints | Flags | slice) -> Self:
        """Return some of the keys, in the order of the index."""
        return type(self)(self.main[index], self.marked_sub[index])

    def put(self, mask: Flags, keys: Self) -> None:
        """Replace the keys under a mask."""
        self.main[mask] = keys.main
        self.marked_sub[mask] = keys.marked_sub

    def before(self, other: Self) -> Flags:
        """Say for each pair whether this key sorts before the other's."""
        is_before: Flags = (self.main == other.main) & (self.marked_sub < other.marked_sub)
        is_before |= self.main < other.main
        return is_before

    def malformed(self) -> Flags:
        """Say for each key whether it cannot be one of this bucket's."""
        return np.zeros(len(self.main), dtype=np.bool_) if self._wrong is None else self._wrong

    @property
    def is_tombstone(self) -> Flags:
        """Say for each key whether it marks a deletion."""
        return (self.marked_sub & np.uint64(1)).astype(np.bool_)

    def text(self, index: int) -> str:
        """Return a key for a finding."""
        marked_sub = int(self.marked_sub[index])
        return f"revision {int(self.main[index])}_{marked_sub >> 1}{'t' if marked_sub & 1 else ''}"


@dataclass(frozen=True, slots=True)
class Records:
    """The records of one chunk in order."""

    elements: Elements
    heads: Bytes
    """The first bytes of each record."""
    keys: RevisionKeys
    image: Image
    """The bytes that the elements lie in."""
    spans: PageSpans
    """The pages, by the elements' `owner`."""
    to_file: Ints
    """Likewise: what makes an offset in `image` one in the file."""

    @property
    def value(self) -> Ints:
        """Byte offsets of the values."""
        return self.elements.start + self.elements.key_size

    def __len__(self) -> int:
        return len(self.elements)


class Keyspace:
    """The leaves of the bucket, cut into chunks."""

    def __init__(self, pages: Pages, leaves: Leaves[RevisionKeys] | LeavesBelow) -> None:
        self._pages = pages
        self.image = pages.image
        self._leaves = leaves
        self._leaves_per_chunk = _leaves_per_chunk(pages, leaves)

    @property
    def chunk_count(self) -> int:
        """Number of chunks; they are numbered from 0 in key order."""
        return -(-len(self._leaves) // self._leaves_per_chunk)

    def first_leaf(self, chunk: int) -> int:
        """Return the number of the leaf that a chunk begins with."""
        return chunk * self._leaves_per_chunk

    def chunk_before(self, revision: int) -> int:
        """Return the last chunk that can hold a main revision up to this one; -1 when none can."""
        # Everything in a leaf sorts before the separator of the next one.
        return (self._leaves.count_up_to(min(max(revision, 0), MAX_REVISION)) - 1) // self._leaves_per_chunk

    def records(self, chunk: int, findings: Findings, *, backwards: bool = False) -> Iterator[Records]:
        """Read the records of a chunk, part by part; `backwards`: the last part first. Raises UnevenTree, see `tree`."""
        leaves, spans, leaf = self._chunk(chunk, findings)
        for first, last in sorted(_parts(spans), reverse=backwards):
            records = _part(self._pages, spans.part(first, last), findings)
            if len(records):
                _check_order(records, leaves, leaf[first:], findings)
            yield records

    def spans(self, chunk: int) -> PageSpans:
        """Return the sound leaves of a chunk. Damage is left to `records`. Raises UnevenTree."""
        return self._chunk(chunk, Findings())[1]

    def sizes(self, chunk: int) -> PageSpans:
        """Return the leaves of a chunk for their sizes alone, unchecked: few headers are read. See `looked_at`."""
        leaves = self._leaves.part(self.first_leaf(chunk), self.first_leaf(chunk + 1))
        pages = self._pages
        if leaves.spans is not None:
            return leaves.spans
        page = leaves.page
        span = np.full_like(leaves.page, pages.page_size)
        may_overflow = ~pages.claimed[np.minimum(page + 1, pages.limit - 1)]
        span[may_overflow] *= 1 + np.minimum(
            pages.headers(page[may_overflow])["overflow"].astype(np.int64), pages.limit
        )
        return PageSpans(page, page * pages.page_size, np.zeros_like(page), span)

    def looked_at(self, sizes: PageSpans) -> tuple[PageSpans, Ints]:
        """Return the sound ones among some leaves of `sizes`, and which ones those are. Raises UnevenTree."""
        if isinstance(self._leaves, LeavesBelow):
            return leaf_spans(self._pages.noting(Findings()), sizes.page, where=WHERE)
        return sizes, np.arange(len(sizes))

    def records_of(self, spans: PageSpans) -> Iterator[tuple[int, Records]]:
        """Read any leaves, part by part, each with the index of its first leaf. Damage is left to `records`."""
        for first, last in _parts(spans):
            yield first, _part(self._pages, spans.part(first, last), Findings())

    def _chunk(self, chunk: int, findings: Findings) -> tuple[Leaves[RevisionKeys], PageSpans, Ints]:
        """Return the leaves of a chunk with the next one, for its fence; the sound ones; and which ones those are."""
        size = self._leaves_per_chunk
        leaves = self._leaves.part(chunk * size, (chunk + 1) * size + 1)
        if leaves.spans is not None:
            return leaves, leaves.spans.part(0, size), np.arange(min(size, len(leaves)))
        return leaves, *leaf_spans(self._pages.noting(findings), leaves.page[:size], where=WHERE)

    def overflowing(self, spans: PageSpans) -> Words:
        """Return, in turns, each page with overflow pages that are not claimed yet, and how many."""
        overflow = spans.span // self._pages.page_size - 1
        some = (overflow > 0) & isinstance(self._leaves, LeavesBelow)
        return np.stack([spans.page[some], overflow[some]], axis=1).reshape(-1).view(np.uint64)

    def release(self) -> None:
        """Give back what is mapped of the file, before other work takes memory."""
        if self._pages.window is not None:
            self._pages.window.close()

    def check_values(self, records: Records, keys: UserKeys, findings: Findings) -> None:
        """Judge the KeyValue of each record."""
        is_tombstone = records.keys.is_tombstone
        end = records.elements.end
        fits = fits_layout(records.image, keys, end, main=records.keys.main, is_tombstone=is_tombstone)
        if fits.all():
            return
        for row in np.flatnonzero(~fits).tolist():
            complaint = judged(
                records.image.view[int(records.value[row]) : int(end[row])],
                main=int(records.keys.main[row]),
                is_tombstone=bool(is_tombstone[row]),
            )
            if complaint is not None:
                findings.error(complaint[0], _place(records, row), complaint[1])

    def user_keys(self, records: Records) -> UserKeys:
        """Find the user's key in each record."""
        return located(records.heads, records.elements.start, records.value, records.elements.end)

    def key_hashes(self, records: Records, keys: UserKeys, hasher: KeyHasher) -> Words:
        """Return the salted hash of each record's key; the lowest bit says whether the record is a deletion."""
        hashes = hasher.hashes(records.image, keys, records.value, records.elements.end)
        hashes &= ~np.uint64(1)
        hashes |= records.keys.marked_sub & np.uint64(1)
        return hashes

    def checksum(self, records: Records, kept: Flags | None = None) -> tuple[int, int]:
        """Return CRC-32C and size of keys and values in order, those under the mask or all."""
        start = records.elements.start
        end = records.elements.end
        if kept is not None:
            start = start[kept]
            end = end[kept]
        if len(start) == 0:
            return 0, 0
        is_break = np.flatnonzero(start[1:] != end[:-1])
        run_starts = start[np.concatenate([[0], is_break + 1])].tolist()
        run_ends = end[np.concatenate([is_break, [len(end) - 1]])].tolist()
        view = records.image.view
        extend = crc32c
        checksum = 0
        for run_start, run_end in zip(run_starts, run_ends, strict=True):
            checksum = extend(view[run_start:run_end], checksum)
        return checksum, sum(run_ends) - sum(run_starts)


def _part(pages: Pages, in_file: PageSpans, findings: Findings) -> Records:
    image, spans = pages.load(in_file)
    elements = read_elements(image, spans, leaf=True, where=WHERE, findings=findings)
    if elements.extra.any():
        elements = _without_buckets(elements, spans, findings)
    heads = image.pieces(elements.start, HEAD_BYTES)
    keys = RevisionKeys.of_heads(heads, elements.key_size)
    wrong = keys.malformed()
    if wrong.any():
        _report_malformed_keys(image, elements, wrong, spans, findings)
        elements = elements.kept(~wrong)
        heads = heads[~wrong]
        keys = keys.take(~wrong)
    return Records(elements, heads, keys, image, spans, in_file.offset - spans.offset)


def _check_order(records: Records, leaves: Leaves[RevisionKeys], leaf: Ints, findings: Findings) -> None:
    """`leaf` is the index among `leaves`, by the elements' `owner`."""
    main = records.keys.main
    marked_sub = records.keys.marked_sub
    # A revision is stored once, deletion or not: the mark does not count here.
    falling = np.zeros(len(records), dtype=np.bool_)
    falling[1:] = ~(
        (main[:-1] < main[1:]) | ((main[:-1] == main[1:]) & ((marked_sub[:-1] | np.uint64(1)) < marked_sub[1:]))
    )
    owner = records.elements.owner
    is_first = np.ones(len(owner), dtype=np.bool_)
    is_first[1:] = owner[1:] != owner[:-1]
    firsts = np.flatnonzero(is_first)
    lasts = np.concatenate([firsts[1:] - 1, [len(owner) - 1]])
    low = leaves.lower.take(leaf[owner[firsts]])
    falling[firsts] |= records.keys.take(firsts).before(low)
    falling[lasts] |= ~records.keys.take(lasts).before(_upper(leaves, leaf[owner[lasts]]))
    for row in findings.sample(np.flatnonzero(falling)):
        detail = f"{records.keys.text(row)} is out of order"
        findings.error("key.order", _place(records, row), detail)


def _upper(leaves: Leaves[RevisionKeys], leaf: Ints) -> RevisionKeys:
    """Return what each leaf's keys must stay below."""
    fence = leaves.fence.take(np.minimum(leaf + 1, len(leaves) - 1))
    is_last = leaf + 1 == len(leaves)
    if is_last.any():
        highest = RevisionKeys(np.array([_HIGHEST]), np.array([_HIGHEST]))
        fence = RevisionKeys(fence.main.copy(), fence.marked_sub.copy())
        fence.put(is_last, highest)
    return fence


def _report_malformed_keys(
    image: Image, elements: Elements, wrong: Flags, spans: PageSpans, findings: Findings
) -> None:
    for row in findings.sample(np.flatnonzero(wrong)):
        start = int(elements.start[row])
        size = int(elements.key_size[row])
        key = image.view[start : start + size]
        place = f"{WHERE}, page {spans.page[elements.owner[row]]}"
        findings.lost("key.malformed", place, f"key {shown(key)} is not a valid revision")


def _without_buckets(elements: Elements, spans: PageSpans, findings: Findings) -> Elements:
    is_bucket = (elements.extra & np.uint64(1)).astype(np.bool_)
    for row in findings.sample(np.flatnonzero(elements.extra != 0)):
        place = f"{WHERE}, page {spans.page[elements.owner[row]]}"
        if is_bucket[row]:
            findings.lost("record.bucket", place, "expected a record, found a nested bucket")
        else:
            findings.error("element.flags", place, f"invalid element flags {int(elements.extra[row]):#x}")
    return elements.kept(~is_bucket)


def _place(records: Records, row: int) -> str:
    return f"{WHERE}, page {records.spans.page[records.elements.owner[row]]}, {records.keys.text(row)}"


def _leaves_per_chunk(pages: Pages, leaves: Leaves[RevisionKeys] | LeavesBelow) -> int:
    """Return how many leaves hold about the records of a chunk, judged by a few of them."""
    counts = pages.headers(leaves.sample)["count"]
    records = max(1, int(counts.mean())) if len(counts) else 1
    return min(max(_RECORDS_PER_CHUNK // records, _LEAVES_PER_CHUNK[0]), _LEAVES_PER_CHUNK[1])


def _parts(spans: PageSpans) -> Iterator[tuple[int, int]]:
    """Cut pages into runs of not too many records and bytes; a single page may exceed it."""
    filled = np.cumsum(spans.count) // _RECORDS_PER_PART + np.cumsum(spans.span) // _BYTES_PER_PART
    cuts = [0, *(np.flatnonzero(filled[1:] != filled[:-1]) + 1).tolist(), len(spans)]
    yield from pairwise(cuts)
