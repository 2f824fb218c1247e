"""Read and validate the `key` bucket, which holds every stored revision of every key.

The bucket's leaf pages are divided into independent chunks of about 16,000 records, which any process can read in any
order. Record offsets are relative to `RecordBatch.image`, which is either the mapped file or a copy of the pages made
by a `Window`. Unreadable records are reported and skipped.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise

import numpy as np

from etcd_dr.boltdb.arrays import Bytes, Flags, Image, Ints, Words
from etcd_dr.boltdb.crc import crc32c
from etcd_dr.boltdb.findings import Findings, format_bytes
from etcd_dr.boltdb.keys import RevisionKeys
from etcd_dr.boltdb.keyvalue import HEAD_BYTES, KeyHasher, UserKeys, fits_layout, locate_keys, validate_record
from etcd_dr.boltdb.tree import Elements, LazyLeaves, Leaves, Pages, PageSpans, read_elements, read_leaf_spans

KEY_BUCKET_LABEL = "bucket key"
MAX_REVISION = (1 << 63) - 1
_RECORDS_PER_CHUNK = 16_384
_RECORDS_PER_BATCH = 32_768
_BYTES_PER_BATCH = 9 << 20
_LEAVES_PER_CHUNK = (128, 1_024)
"""The minimum and maximum. Each chunk is read several times, which is faster while its 4 MB stay in the CPU cache."""
_HIGHEST = np.uint64(0xFFFF_FFFF_FFFF_FFFF)


@dataclass(frozen=True, slots=True)
class RecordBatch:
    """A batch of records from the `key` bucket, in revision order."""

    elements: Elements
    heads: Bytes
    keys: RevisionKeys
    image: Image
    spans: PageSpans
    """The pages of the batch, indexed by `elements.page_index`."""
    file_offset_delta: Ints
    """For each page, the amount to add to an offset in `image` to get the file offset."""

    @property
    def value(self) -> Ints:
        """Byte offsets of the values."""
        return self.elements.start + self.elements.key_size

    def __len__(self) -> int:
        return len(self.elements)


class Keyspace:
    def __init__(self, pages: Pages, leaves: Leaves[RevisionKeys] | LazyLeaves) -> None:
        self._pages = pages
        self.image = pages.image
        self._leaves = leaves
        self._leaves_per_chunk = _leaves_per_chunk(pages, leaves)

    @property
    def chunk_count(self) -> int:
        return -(-len(self._leaves) // self._leaves_per_chunk)

    def first_leaf(self, chunk: int) -> int:
        return chunk * self._leaves_per_chunk

    def chunk_before(self, revision: int) -> int:
        """Return the last chunk that can contain a record at or before `revision`, or -1 if there is none."""
        # All keys in a leaf sort before the separator of the next leaf.
        return (self._leaves.count_up_to(min(max(revision, 0), MAX_REVISION)) - 1) // self._leaves_per_chunk

    def records(self, chunk: int, findings: Findings, *, backwards: bool = False) -> Iterator[RecordBatch]:
        """Yield the records of a chunk in batches. Raises UnevenTree if the chunk contains a branch page.

        `backwards` reverses the order of the batches, but not the order within each batch.
        """
        leaves, spans, leaf = self._load_chunk(chunk, findings)
        for first, last in sorted(_split_batches(spans), reverse=backwards):
            records = _read_batch(self._pages, spans.part(first, last), findings)
            if len(records):
                _check_order(records, leaves, leaf[first:], findings)
            yield records

    def spans(self, chunk: int) -> PageSpans:
        """Return the locations of a chunk's valid leaf pages, without reporting damaged pages.

        Raises UnevenTree if the chunk contains a branch page.
        """
        return self._load_chunk(chunk, Findings())[1]

    def leaf_sizes(self, chunk: int) -> PageSpans:
        """Return the locations and sizes of a chunk's leaf pages, reading as few page headers as possible.

        The pages may not have been validated, so pass the result to `validate_spans` before reading any records.
        """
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

    def validate_spans(self, sizes: PageSpans) -> tuple[PageSpans, Ints]:
        if isinstance(self._leaves, LazyLeaves):
            return read_leaf_spans(self._pages.with_findings(Findings()), sizes.page, where=KEY_BUCKET_LABEL)
        return sizes, np.arange(len(sizes))

    def read_spans(self, spans: PageSpans) -> Iterator[tuple[int, RecordBatch]]:
        for first, last in _split_batches(spans):
            yield first, _read_batch(self._pages, spans.part(first, last), Findings())

    def _load_chunk(self, chunk: int, findings: Findings) -> tuple[Leaves[RevisionKeys], PageSpans, Ints]:
        """Return a tuple of a chunk's leaf pages, the locations of its valid leaves, and their indexes.

        The leaf pages also include the first leaf of the next chunk, which provides the upper bound for this chunk's
        keys.
        """
        size = self._leaves_per_chunk
        leaves = self._leaves.part(chunk * size, (chunk + 1) * size + 1)
        if leaves.spans is not None:
            return leaves, leaves.spans.part(0, size), np.arange(min(size, len(leaves)))
        return leaves, *read_leaf_spans(self._pages.with_findings(findings), leaves.page[:size], where=KEY_BUCKET_LABEL)

    def unclaimed_overflow(self, spans: PageSpans) -> Words:
        """Return the leaves whose overflow pages have not been marked as visited yet.

        The result is a flat array of (page ID, number of overflow pages) pairs.
        """
        overflow = spans.span // self._pages.page_size - 1
        is_unclaimed = (overflow > 0) & isinstance(self._leaves, LazyLeaves)
        return np.stack([spans.page[is_unclaimed], overflow[is_unclaimed]], axis=1).reshape(-1).view(np.uint64)

    def release(self) -> None:
        """Release the file's mapped pages to free memory."""
        if self._pages.window is not None:
            self._pages.window.close()

    def check_values(self, records: RecordBatch, keys: UserKeys, findings: Findings) -> None:
        is_tombstone = records.keys.is_tombstone
        end = records.elements.end
        fits = fits_layout(records.image, keys, end, main=records.keys.main, is_tombstone=is_tombstone)
        if fits.all():
            return
        for row in np.flatnonzero(~fits).tolist():
            problem = validate_record(
                records.image.view[int(records.value[row]) : int(end[row])],
                main=int(records.keys.main[row]),
                is_tombstone=bool(is_tombstone[row]),
            )
            if problem is not None:
                code, detail = problem
                findings.error(code, _format_location(records, row), detail)

    def user_keys(self, records: RecordBatch) -> UserKeys:
        return locate_keys(records.heads, records.elements.start, records.value, records.elements.end)

    def key_hashes(self, records: RecordBatch, keys: UserKeys, hasher: KeyHasher) -> Words:
        """Return the salted hash of each record's user key, with the lowest bit set for deletions."""
        hashes = hasher.hashes(records.image, keys, records.value, records.elements.end)
        hashes &= ~np.uint64(1)
        hashes |= records.keys.marked_sub & np.uint64(1)
        return hashes

    def checksum(self, records: RecordBatch, mask: Flags | None = None) -> tuple[int, int]:
        start = records.elements.start
        end = records.elements.end
        if mask is not None:
            start = start[mask]
            end = end[mask]
        if len(start) == 0:
            return 0, 0
        breaks = np.flatnonzero(start[1:] != end[:-1])
        run_starts = start[np.concatenate([[0], breaks + 1])].tolist()
        run_ends = end[np.concatenate([breaks, [len(end) - 1]])].tolist()
        view = records.image.view
        extend = crc32c
        checksum = 0
        for run_start, run_end in zip(run_starts, run_ends, strict=True):
            checksum = extend(view[run_start:run_end], checksum)
        return checksum, sum(run_ends) - sum(run_starts)


def _read_batch(pages: Pages, file_spans: PageSpans, findings: Findings) -> RecordBatch:
    image, spans = pages.load(file_spans)
    elements = read_elements(image, spans, leaf=True, where=KEY_BUCKET_LABEL, findings=findings)
    if elements.extra.any():
        elements = _drop_nested_buckets(elements, spans, findings)
    heads = image.gather(elements.start, HEAD_BYTES)
    keys = RevisionKeys.from_heads(heads, elements.key_size)
    malformed = keys.malformed()
    if malformed.any():
        _report_malformed_keys(image, elements, malformed, spans, findings)
        elements = elements.select(~malformed)
        heads = heads[~malformed]
        keys = keys.take(~malformed)
    return RecordBatch(elements, heads, keys, image, spans, file_spans.offset - spans.offset)


def _check_order(records: RecordBatch, leaves: Leaves[RevisionKeys], leaf: Ints, findings: Findings) -> None:
    main = records.keys.main
    marked_sub = records.keys.marked_sub
    # Ignore the deletion marker, because a revision must not appear as both a put and a deletion.
    out_of_order = np.zeros(len(records), dtype=np.bool_)
    out_of_order[1:] = ~(
        (main[:-1] < main[1:]) | ((main[:-1] == main[1:]) & ((marked_sub[:-1] | np.uint64(1)) < marked_sub[1:]))
    )
    page_index = records.elements.page_index
    is_first = np.ones(len(page_index), dtype=np.bool_)
    is_first[1:] = page_index[1:] != page_index[:-1]
    firsts = np.flatnonzero(is_first)
    lasts = np.concatenate([firsts[1:] - 1, [len(page_index) - 1]])
    low = leaves.lower.take(leaf[page_index[firsts]])
    out_of_order[firsts] |= records.keys.take(firsts).sorts_before(low)
    out_of_order[lasts] |= ~records.keys.take(lasts).sorts_before(_upper_bounds(leaves, leaf[page_index[lasts]]))
    for row in findings.sample(np.flatnonzero(out_of_order)):
        detail = f"{records.keys.text(row)} is out of order"
        findings.error("key.order", _format_location(records, row), detail)


def _upper_bounds(leaves: Leaves[RevisionKeys], leaf: Ints) -> RevisionKeys:
    fence = leaves.fence.take(np.minimum(leaf + 1, len(leaves) - 1))
    is_last = leaf + 1 == len(leaves)
    if is_last.any():
        highest = RevisionKeys(np.array([_HIGHEST]), np.array([_HIGHEST]))
        fence = RevisionKeys(fence.main.copy(), fence.marked_sub.copy())
        fence.put(is_last, highest)
    return fence


def _report_malformed_keys(
    image: Image, elements: Elements, malformed: Flags, spans: PageSpans, findings: Findings
) -> None:
    for row in findings.sample(np.flatnonzero(malformed)):
        start = int(elements.start[row])
        size = int(elements.key_size[row])
        key = image.view[start : start + size]
        location = f"{KEY_BUCKET_LABEL}, page {spans.page[elements.page_index[row]]}"
        findings.unreadable("key.malformed", location, f"key {format_bytes(key)} is not a valid revision")


def _drop_nested_buckets(elements: Elements, spans: PageSpans, findings: Findings) -> Elements:
    is_bucket = (elements.extra & np.uint64(1)).astype(np.bool_)
    for row in findings.sample(np.flatnonzero(elements.extra != 0)):
        location = f"{KEY_BUCKET_LABEL}, page {spans.page[elements.page_index[row]]}"
        if is_bucket[row]:
            findings.unreadable("record.bucket", location, "expected a record, found a nested bucket")
        else:
            findings.error("element.flags", location, f"invalid element flags {int(elements.extra[row]):#x}")
    return elements.select(~is_bucket)


def _format_location(records: RecordBatch, row: int) -> str:
    return f"{KEY_BUCKET_LABEL}, page {records.spans.page[records.elements.page_index[row]]}, {records.keys.text(row)}"


def _leaves_per_chunk(pages: Pages, leaves: Leaves[RevisionKeys] | LazyLeaves) -> int:
    counts = pages.headers(leaves.sample)["count"]
    records = max(1, int(counts.mean())) if len(counts) else 1
    return min(max(_RECORDS_PER_CHUNK // records, _LEAVES_PER_CHUNK[0]), _LEAVES_PER_CHUNK[1])


def _split_batches(spans: PageSpans) -> Iterator[tuple[int, int]]:
    filled = np.cumsum(spans.count) // _RECORDS_PER_BATCH + np.cumsum(spans.span) // _BYTES_PER_BATCH
    cuts = [0, *(np.flatnonzero(filled[1:] != filled[:-1]) + 1).tolist(), len(spans)]
    yield from pairwise(cuts)
