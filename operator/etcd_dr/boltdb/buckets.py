"""The buckets of a file, its list of free pages, and the records of every bucket but `key`.

- A bucket has a page of its own as root, or lies inline in its parent's value: the image of one leaf page (bbolt
  bucket.go, openBucket). Both give `Leaves`.
- These buckets are small in etcd (members, leases, users), so their records are read one by one.
- Buckets may nest; etcd's do not. A nested bucket is checked to the last page, and stands among the records as a key
  without value, as bbolt's own cursor shows it.
- etcd writes no list of free pages (NoFreelistSync): every page that nothing refers to is then free, and there is
  nothing to check. A synced list must be exact (bbolt tx_check.go): no page twice, none that is in use, none missing.
  Its own pages count as in use. A wrong list loses no record, so its findings are errors but never `lost`.
- What cannot be opened is None with a finding, never an exception.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Self

import numpy as np
from numpy.typing import NDArray

from etcd_dr.boltdb.single_pages import (
    BUCKET_FLAG,
    FREELIST_FLAG,
    IN_BUCKET,
    LEAF_FLAG,
    PAGE_HEADER,
    Findings,
    Meta,
    read_meta,
    shown,
)
from etcd_dr.boltdb.source import OpenedSource
from etcd_dr.boltdb.tree import (
    ELEMENT_BYTES,
    HEADER_BYTES,
    Flags,
    Image,
    Ints,
    K,
    Leaves,
    Pages,
    PageSpans,
    Words,
    read_elements,
    walk,
)
from etcd_dr.boltdb.window import Window

_ROOT_BUCKET = "root bucket"
_MAX_NESTING = 16

_LEAVES_AT_ONCE = 64
_COUNT_IS_FIRST = 0xFFFF
"""A count of 65535 says that the first entry holds the real one (common/page.go, FreelistPageCount)."""
KEY_BUCKET = b"key"


class ByteKeys:
    """Keys as plain bytes, with the methods of `keyspace.RevisionKeys`."""

    def __init__(self, values: NDArray[np.object_]) -> None:
        self.values = values

    @classmethod
    def of(cls, keys: list[bytes]) -> Self:
        """Return these keys."""
        values = np.empty(len(keys), dtype=object)
        values[:] = keys
        return cls(values)

    @classmethod
    def read(cls, image: Image, start: Ints, size: Ints) -> Self:
        return cls.of(
            [bytes(image.view[at : at + length]) for at, length in zip(start.tolist(), size.tolist(), strict=True)]
        )

    @classmethod
    def lowest(cls) -> Self:
        return cls.of([b""])

    @classmethod
    def joined(cls, parts: Sequence[Self]) -> Self:
        return cls(np.concatenate([part.values for part in parts]))

    def __len__(self) -> int:
        return len(self.values)

    def take(self, index: Ints | Flags | slice) -> Self:
        return type(self)(self.values[index])

    def put(self, mask: Flags, keys: Self) -> None:
        self.values[mask] = keys.values

    def before(self, other: Self) -> Flags:
        return np.asarray(self.values < other.values, dtype=np.bool_)

    def malformed(self) -> Flags:
        return np.zeros(len(self.values), dtype=np.bool_)

    def text(self, index: int) -> str:
        return shown(self.values[index])


@dataclass(frozen=True, slots=True)
class Bucket:
    """Where a bucket's content is."""

    name: bytes
    where: str
    root: int
    """Page id of the root; 0 for an inline bucket."""
    page: int
    """The page that holds the bucket's entry."""
    offset: int
    """Byte offset of the entry's value."""
    size: int
    """Bytes of the entry's value."""


@dataclass(frozen=True, slots=True)
class Entry:
    """A record, or a nested bucket, which has no value."""

    key: bytes
    value: memoryview
    bucket: Bucket | None = None
    offset: int = 0
    """Byte offset of the value in the file."""


def _root_buckets(pages: Pages, root: int) -> list[Bucket]:
    """Return the top-level buckets in order of their names."""
    leaves = walk(pages, root, order=ByteKeys, where=_ROOT_BUCKET)
    buckets = []
    for entry in entries(pages, leaves, where=_ROOT_BUCKET):
        if entry.bucket is None:
            pages.findings.error("root.record", f"root bucket, {shown(entry.key)}", "expected a bucket, found a record")
        else:
            buckets.append(entry.bucket)
    return buckets


def leaves_of(pages: Pages, bucket: Bucket, *, order: type[K]) -> Leaves[K]:
    """Return the leaves of a bucket, wherever it is stored."""
    if bucket.root != 0:
        return walk(pages, bucket.root, order=order, where=bucket.where)
    offset = bucket.offset + IN_BUCKET.size
    size = bucket.size - IN_BUCKET.size
    count = _inline_count(pages, bucket, offset, size)
    lowest = order.lowest()
    if count is None:
        nothing = np.zeros(0, dtype=np.int64)
        spans = PageSpans(nothing, nothing, nothing, nothing)
        return Leaves(nothing, lowest.take(nothing), lowest.take(nothing), spans)
    page, at, elements, span = (np.array([number], dtype=np.int64) for number in (bucket.page, offset, count, size))
    return Leaves(page, lowest, lowest, PageSpans(page, at, elements, span))


def entries(pages: Pages, leaves: Leaves[ByteKeys], *, where: str) -> Iterator[Entry]:
    """Yield what a bucket holds in order, and check the order. `where` names the bucket in findings."""
    assert leaves.spans is not None  # noqa: S101 - small buckets are walked to the end
    last_key = b""
    for begin in range(0, len(leaves), _LEAVES_AT_ONCE):
        image, part = pages.load(leaves.spans.part(begin, begin + _LEAVES_AT_ONCE))
        elements = read_elements(image, part, leaf=True, where=where, findings=pages.findings)
        view = image.view
        to_file = (leaves.spans.offset[begin : begin + len(part)] - part.offset).tolist()
        leaf = -1
        for owner, start, key_size, end, flags in zip(
            elements.owner.tolist(),
            elements.start.tolist(),
            elements.key_size.tolist(),
            elements.end.tolist(),
            elements.extra.tolist(),
            strict=True,
        ):
            key = bytes(view[start : start + key_size])
            low = leaves.lower.values[begin + owner] if begin + owner != leaf else b""
            leaf = begin + owner
            is_in_place = last_key < key or (last_key == b"" == key)
            is_below_fence = leaf + 1 == len(leaves) or key < leaves.fence.values[leaf + 1]
            if not is_in_place or key < low or not is_below_fence:
                place = f"{where}, page {leaves.page[leaf]}"
                pages.findings.error("key.order", place, f"key {shown(key)} is out of order")
            last_key = key
            page = int(leaves.page[leaf])
            value = view[start + key_size : end]
            at = start + key_size + to_file[owner]
            yield _entry(pages, key, value, flags=flags, start=at, page=page, where=where)


def entries_of(pages: Pages, bucket: Bucket) -> Iterator[Entry]:
    """Yield what a small bucket holds, likewise."""
    return entries(pages, leaves_of(pages, bucket, order=ByteKeys), where=bucket.where)


def check_nested(pages: Pages, bucket: Bucket) -> None:
    """Check a nested bucket and all below it."""
    waiting = [(bucket, 1)]
    while waiting:
        nested, depth = waiting.pop()
        if depth > _MAX_NESTING:
            pages.findings.lost(
                "bucket.depth", nested.where, f"buckets are nested more than {_MAX_NESTING} levels deep"
            )
            continue
        waiting.extend((entry.bucket, depth + 1) for entry in entries_of(pages, nested) if entry.bucket is not None)


def _entry(pages: Pages, key: bytes, value: memoryview, *, flags: int, start: int, page: int, where: str) -> Entry:
    if flags & ~BUCKET_FLAG:
        pages.findings.error(
            "element.flags", f"{where}, page {page}, {shown(key)}", f"invalid element flags {flags:#x}"
        )
    if not flags & BUCKET_FLAG:
        return Entry(key, value, offset=start)
    place = f"{where}, {shown(key)}" if where != _ROOT_BUCKET else f"bucket {_plain(key)}"
    if len(value) < IN_BUCKET.size:
        pages.findings.lost("bucket.malformed", place, f"the bucket header is too short ({len(value)} of 16 bytes)")
        return Entry(key, pages.image.view[0:0])
    root, _ = IN_BUCKET.unpack_from(value)
    return Entry(key, pages.image.view[0:0], Bucket(key, place, root, page, start, len(value)))


def _plain(name: bytes) -> str:
    return name.decode("ascii") if name.isalnum() or name.replace(b"_", b"").isalnum() else shown(name)


def _inline_count(pages: Pages, bucket: Bucket, offset: int, size: int) -> int | None:
    if size < HEADER_BYTES:
        pages.findings.lost(
            "bucket.malformed", bucket.where, f"the inline page is too short ({size} of at least {HEADER_BYTES} bytes)"
        )
        return None
    _, flags, count, _ = PAGE_HEADER.unpack_from(pages.image.view, offset)
    if flags != LEAF_FLAG:
        pages.findings.lost("page.type", bucket.where, f"invalid inline page flags {flags:#06x}, expected a leaf page")
        return None
    if HEADER_BYTES + ELEMENT_BYTES * count > size:
        pages.findings.lost(
            "page.count", bucket.where, f"the element count ({count}) exceeds the capacity of the inline page"
        )
        return None
    return int(count)


def _claim_freelist(pages: Pages, meta: Meta) -> Words | None:
    """Read the list and mark its own pages as in use; None without a list, or when it cannot be read."""
    if not meta.freelist_synced:
        return None
    place = f"freelist, page {meta.freelist}"
    findings = pages.findings
    if meta.freelist >= pages.limit:
        findings.error("page.missing", place, "the page is beyond the end of the file")
        return None
    offset = meta.freelist * pages.page_size
    page_id, flags, count, overflow = PAGE_HEADER.unpack_from(pages.image.view, offset)
    span = slice(meta.freelist, meta.freelist + 1 + overflow)
    if page_id != meta.freelist:
        findings.error("page.self_id", place, f"the page header has the wrong page ID ({page_id})")
    elif flags != FREELIST_FLAG:
        findings.error("page.type", place, f"invalid page flags {flags:#06x}, expected a freelist page")
    elif span.stop > pages.limit:
        findings.error(
            "page.overflow", place, f"invalid overflow count {overflow} (the last page is {pages.limit - 1})"
        )
    elif pages.claimed[span].any():
        findings.error("page.shared", place, "the page is referenced more than once")
    else:
        pages.claimed[span] = True
        return _listed_free(pages, offset, count, (1 + overflow) * pages.page_size, place)
    return None


def check_freelist(pages: Pages, free: Words) -> None:
    """Compare the list with what the walks have reached; call it when all of them are done."""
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
        return  # What a damaged page refers to is unknown, and would all count as leaked.
    accounted = pages.claimed.copy()
    accounted[listed] = True
    for page in findings.sample(np.flatnonzero(~accounted)):
        findings.error("freelist.leaked", f"page {page}", "the page is unreachable and not in the freelist")


def _listed_free(pages: Pages, offset: int, count: int, span: int, place: str) -> Words | None:
    room = (span - HEADER_BYTES) // 8
    words = np.frombuffer(pages.image.view, dtype="<u8", count=room, offset=offset + HEADER_BYTES)
    begin = 0
    if count == _COUNT_IS_FIRST:
        begin = 1
        count = int(words[0])
    if count > room - begin:
        pages.findings.error("freelist.count", place, f"the entry count ({count}) exceeds the capacity of the page")
        return None
    return words[begin : begin + count]


@dataclass(frozen=True, slots=True)
class Database:
    """A file whose meta is sound; everything found wrong goes to `pages.findings`."""

    meta: Meta
    pages: Pages
    free: Words | None
    """The synced freelist, None without one."""
    buckets: tuple[Bucket, ...]

    def bucket(self, name: bytes) -> Bucket | None:
        """Return a top-level bucket."""
        return next((bucket for bucket in self.buckets if bucket.name == name), None)


def open_database(source: OpenedSource, findings: Findings, *, in_place: bool = True) -> Database | None:
    """Read the meta, the freelist and the root bucket.

    `in_place`: all records are read where they lie, and what was read stays mapped. Otherwise see `window`.
    """
    meta = read_meta(source.view, data_size=source.data_size, findings=findings)
    if meta is None:
        return None
    image = Image(source.view, data_size=source.data_size)
    window = None if in_place else Window(source)
    pages = Pages.of(image, page_size=meta.page_size, high_water=meta.high_water, findings=findings, window=window)
    _check_size(source, meta, findings)
    free = _claim_freelist(pages, meta)
    return Database(meta, pages, free, tuple(_root_buckets(pages, meta.root)))


def _check_size(source: OpenedSource, meta: Meta, findings: Findings) -> None:
    needed = meta.high_water * meta.page_size
    if source.data_size < needed:
        findings.lost(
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
