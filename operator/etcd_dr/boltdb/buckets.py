"""Open a database, and read its freelist and all buckets other than `key`.

- A bucket either has its own root page, or is stored inline in its entry in the parent bucket (bbolt bucket.go,
  openBucket).
- The buckets that this module reads, such as those for members, leases and users, are small, so their records are read
  one at a time.
- etcd does not nest buckets, but bbolt allows nesting. A nested bucket is checked completely and appears as a key
  without a value, as it does in a bbolt cursor.
- etcd normally stores no freelist (NoFreelistSync), in which case all unreferenced pages are free. If a freelist is
  stored, it must list every unused page exactly once, and no other pages (bbolt tx_check.go). The pages that hold the
  freelist count as used. Errors in the freelist do not make any record unreadable.
- Damage is reported through findings, and does not raise an exception.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np

from etcd_dr.boltdb.arrays import Image, Words
from etcd_dr.boltdb.findings import Findings, format_bytes
from etcd_dr.boltdb.keys import ByteKeys
from etcd_dr.boltdb.single_pages import (
    BUCKET_FLAG,
    BUCKET_HEADER,
    FREELIST_FLAG,
    LEAF_FLAG,
    PAGE_HEADER,
    Meta,
    read_meta,
)
from etcd_dr.boltdb.source import OpenedSource
from etcd_dr.boltdb.tree import ELEMENT_BYTES, HEADER_BYTES, K, Leaves, Pages, PageSpans, read_elements, walk
from etcd_dr.boltdb.window import Window

_ROOT_BUCKET = "root bucket"
_MAX_NESTING = 16

_LEAF_BATCH_SIZE = 64
_EXTENDED_COUNT = 0xFFFF
"""A special element count in the header of a freelist page.

It means that the actual count is stored in the first entry of the list (common/page.go, FreelistPageCount).
"""
KEY_BUCKET = b"key"


@dataclass(frozen=True, slots=True)
class Bucket:
    name: bytes
    where: str
    root: int
    """The root page ID, or 0 for an inline bucket."""
    page: int
    """The ID of the page that holds this bucket's entry in its parent bucket."""
    offset: int
    """The file offset of the value that represents this bucket in its parent bucket."""
    size: int
    """The size in bytes of the value that represents this bucket in its parent bucket."""


@dataclass(frozen=True, slots=True)
class BucketEntry:
    """A record or a nested bucket. The value of a nested bucket is empty."""

    key: bytes
    value: memoryview
    bucket: Bucket | None = None
    offset: int = 0
    """Byte offset of the value in the file."""


def _read_root_buckets(pages: Pages, root: int) -> list[Bucket]:
    leaves = walk(pages, root, order=ByteKeys, where=_ROOT_BUCKET)
    buckets = []
    for entry in _iter_leaf_entries(pages, leaves, where=_ROOT_BUCKET):
        if entry.bucket is None:
            pages.findings.error(
                "root.record", f"root bucket, {format_bytes(entry.key)}", "expected a bucket, found a record"
            )
        else:
            buckets.append(entry.bucket)
    return buckets


def read_leaves(pages: Pages, bucket: Bucket, *, order: type[K]) -> Leaves[K]:
    if bucket.root != 0:
        return walk(pages, bucket.root, order=order, where=bucket.where)
    offset = bucket.offset + BUCKET_HEADER.size
    size = bucket.size - BUCKET_HEADER.size
    count = _inline_count(pages, bucket, offset, size)
    lowest = order.lowest()
    if count is None:
        empty = np.zeros(0, dtype=np.int64)
        spans = PageSpans(empty, empty, empty, empty)
        return Leaves(empty, lowest.take(empty), lowest.take(empty), spans)
    page, offsets, elements, span = (
        np.array([number], dtype=np.int64) for number in (bucket.page, offset, count, size)
    )
    return Leaves(page, lowest, lowest, PageSpans(page, offsets, elements, span))


def _iter_leaf_entries(pages: Pages, leaves: Leaves[ByteKeys], *, where: str) -> Iterator[BucketEntry]:
    assert leaves.spans is not None  # noqa: S101 - small buckets are always traversed completely
    last_key = b""
    for batch_start in range(0, len(leaves), _LEAF_BATCH_SIZE):
        image, part = pages.load(leaves.spans.part(batch_start, batch_start + _LEAF_BATCH_SIZE))
        elements = read_elements(image, part, leaf=True, where=where, findings=pages.findings)
        view = image.view
        file_offset_delta = (leaves.spans.offset[batch_start : batch_start + len(part)] - part.offset).tolist()
        leaf = -1
        for page_index, start, key_size, end, flags in zip(
            elements.page_index.tolist(),
            elements.start.tolist(),
            elements.key_size.tolist(),
            elements.end.tolist(),
            elements.extra.tolist(),
            strict=True,
        ):
            key = bytes(view[start : start + key_size])
            low = leaves.lower.values[batch_start + page_index] if batch_start + page_index != leaf else b""
            leaf = batch_start + page_index
            is_ascending = last_key < key or (last_key == b"" == key)
            is_below_fence = leaf + 1 == len(leaves) or key < leaves.fence.values[leaf + 1]
            if not is_ascending or key < low or not is_below_fence:
                location = f"{where}, page {leaves.page[leaf]}"
                pages.findings.error("key.order", location, f"key {format_bytes(key)} is out of order")
            last_key = key
            page = int(leaves.page[leaf])
            value = view[start + key_size : end]
            value_offset = start + key_size + file_offset_delta[page_index]
            yield _decode_entry(pages, key, value, flags=flags, start=value_offset, page=page, where=where)


def iter_entries(pages: Pages, bucket: Bucket) -> Iterator[BucketEntry]:
    return _iter_leaf_entries(pages, read_leaves(pages, bucket, order=ByteKeys), where=bucket.where)


def check_nested(pages: Pages, bucket: Bucket) -> None:
    pending = [(bucket, 1)]
    while pending:
        nested, depth = pending.pop()
        if depth > _MAX_NESTING:
            pages.findings.unreadable(
                "bucket.depth", nested.where, f"buckets are nested more than {_MAX_NESTING} levels deep"
            )
            continue
        pending.extend((entry.bucket, depth + 1) for entry in iter_entries(pages, nested) if entry.bucket is not None)


def _decode_entry(
    pages: Pages, key: bytes, value: memoryview, *, flags: int, start: int, page: int, where: str
) -> BucketEntry:
    if flags & ~BUCKET_FLAG:
        pages.findings.error(
            "element.flags", f"{where}, page {page}, {format_bytes(key)}", f"invalid element flags {flags:#x}"
        )
    if not flags & BUCKET_FLAG:
        return BucketEntry(key, value, offset=start)
    location = f"{where}, {format_bytes(key)}" if where != _ROOT_BUCKET else f"bucket {_format_bucket_name(key)}"
    if len(value) < BUCKET_HEADER.size:
        pages.findings.unreadable(
            "bucket.malformed", location, f"the bucket header is too short ({len(value)} of 16 bytes)"
        )
        return BucketEntry(key, pages.image.view[0:0])
    root, _ = BUCKET_HEADER.unpack_from(value)
    return BucketEntry(key, pages.image.view[0:0], Bucket(key, location, root, page, start, len(value)))


def _format_bucket_name(name: bytes) -> str:
    return name.decode("ascii") if name.isalnum() or name.replace(b"_", b"").isalnum() else format_bytes(name)


def _inline_count(pages: Pages, bucket: Bucket, offset: int, size: int) -> int | None:
    if size < HEADER_BYTES:
        pages.findings.unreadable(
            "bucket.malformed", bucket.where, f"the inline page is too short ({size} of at least {HEADER_BYTES} bytes)"
        )
        return None
    _, flags, count, _ = PAGE_HEADER.unpack_from(pages.image.view, offset)
    if flags != LEAF_FLAG:
        pages.findings.unreadable(
            "page.type", bucket.where, f"invalid inline page flags {flags:#06x}, expected a leaf page"
        )
        return None
    if HEADER_BYTES + ELEMENT_BYTES * count > size:
        pages.findings.unreadable(
            "page.count", bucket.where, f"the element count ({count}) exceeds the capacity of the inline page"
        )
        return None
    return int(count)


def _claim_freelist(pages: Pages, meta: Meta) -> Words | None:
    """Read the freelist, mark the pages that store it as used, and return the IDs of the free pages.

    Return None if the freelist is absent or unreadable.
    """
    if not meta.freelist_synced:
        return None
    location = f"freelist, page {meta.freelist}"
    findings = pages.findings
    if meta.freelist >= pages.limit:
        findings.error("page.missing", location, "the page is beyond the end of the file")
        return None
    offset = meta.freelist * pages.page_size
    page_id, flags, count, overflow = PAGE_HEADER.unpack_from(pages.image.view, offset)
    span = slice(meta.freelist, meta.freelist + 1 + overflow)
    if page_id != meta.freelist:
        findings.error("page.self_id", location, f"the page header has the wrong page ID ({page_id})")
    elif flags != FREELIST_FLAG:
        findings.error("page.type", location, f"invalid page flags {flags:#06x}, expected a freelist page")
    elif span.stop > pages.limit:
        findings.error(
            "page.overflow", location, f"invalid overflow count {overflow} (the last page is {pages.limit - 1})"
        )
    elif pages.claimed[span].any():
        findings.error("page.shared", location, "the page is referenced more than once")
    else:
        pages.claimed[span] = True
        return _read_free_page_ids(pages, offset, count, (1 + overflow) * pages.page_size, location)
    return None


def check_freelist(pages: Pages, free: Words) -> None:
    """Check that the freelist contains exactly the unused pages. Call this after traversing all buckets."""
    findings = pages.findings
    outside = (free < 2) | (free >= pages.limit)
    for index in findings.sample(np.flatnonzero(outside)):
        findings.error("freelist.bounds", "freelist", f"page {int(free[index])} is out of bounds")
    listed = np.sort(free[~outside].astype(np.int64))
    for index in findings.sample(np.flatnonzero(listed[1:] == listed[:-1])):
        findings.error("freelist.double", f"page {listed[index]}", "the page appears in the freelist twice")
    for index in findings.sample(np.flatnonzero(pages.claimed[listed])):
        findings.error("freelist.reachable", f"page {listed[index]}", "the page is in use but appears in the freelist")
    if findings.is_incomplete:
        return  # The children of a damaged page are unknown, and would all be reported as leaked.
    accounted = pages.claimed.copy()
    accounted[listed] = True
    for page in findings.sample(np.flatnonzero(~accounted)):
        findings.error("freelist.leaked", f"page {page}", "the page is unreachable and not in the freelist")


def _read_free_page_ids(pages: Pages, offset: int, count: int, span: int, location: str) -> Words | None:
    capacity = (span - HEADER_BYTES) // 8
    words = np.frombuffer(pages.image.view, dtype="<u8", count=capacity, offset=offset + HEADER_BYTES)
    start = 0
    if count == _EXTENDED_COUNT:
        start = 1
        count = int(words[0])
    if count > capacity - start:
        pages.findings.error("freelist.count", location, f"the entry count ({count}) exceeds the capacity of the page")
        return None
    return words[start : start + count]


@dataclass(frozen=True, slots=True)
class Database:
    """A database with a valid meta page. Problems are reported to `pages.findings`."""

    meta: Meta
    pages: Pages
    free: Words | None
    """The page IDs in the stored freelist, or None if it is absent or unreadable."""
    buckets: tuple[Bucket, ...]

    def bucket(self, name: bytes) -> Bucket | None:
        return next((bucket for bucket in self.buckets if bucket.name == name), None)


def open_database(source: OpenedSource, findings: Findings, *, in_place: bool = True) -> Database | None:
    """Open a database by reading its meta page, freelist and root bucket.

    Return None if neither meta page is valid. If `in_place` is True, all pages are read through the memory mapping and
    stay mapped. If it is False, a `Window` decides which parts of the file stay mapped.
    """
    meta = read_meta(source.view, data_size=source.data_size, findings=findings)
    if meta is None:
        return None
    image = Image(source.view, data_size=source.data_size)
    window = None if in_place else Window(source)
    pages = Pages.create(image, page_size=meta.page_size, high_water=meta.high_water, findings=findings, window=window)
    _check_size(source, meta, findings)
    free = _claim_freelist(pages, meta)
    return Database(meta, pages, free, tuple(_read_root_buckets(pages, meta.root)))


def _check_size(source: OpenedSource, meta: Meta, findings: Findings) -> None:
    needed = meta.high_water * meta.page_size
    if source.data_size < needed:
        findings.unreadable(
            "file.truncated",
            f"byte {source.data_size}",
            f"the file is truncated: {meta.high_water} pages of {meta.page_size} bytes require {needed} bytes "
            f"({needed - source.data_size} missing)",
        )
    elif source.has_trailer and source.data_size > needed:
        findings.warning(
            "file.excess",
            f"byte {needed}",
            f"unexpected data between the last page and the checksum ({source.data_size - needed} bytes)",
        )
