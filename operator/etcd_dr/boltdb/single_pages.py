"""Read individual bbolt meta, branch and leaf pages. The `tree` module reads pages in bulk.

A database has two meta pages, and the valid one with the higher transaction ID is used (bbolt db.go, meta). If the
other meta page is damaged, only a warning is reported, because bbolt can still open the file.

Because the file is untrusted, page IDs are checked against the high-water mark, and the tree depth is limited to
`MAX_DEPTH`. PeekFailed is raised if a branch or leaf page is invalid.

This module must not import numpy, because `find_padded_end` uses it before worker processes are forked, and numpy's
threads would prevent forking.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from etcd_dr.boltdb.findings import Findings
from etcd_dr.domain.text import format_count

ReadAt = Callable[[int, int], bytes | memoryview]
HEAD_BYTES = 1 << 17  # Covers both meta pages at page sizes up to 64 KiB, the largest that kernels use.
_MAX_PAGE_BYTES = 1 << 26
MAX_DEPTH = 32
BRANCH_FLAG = 0x01
LEAF_FLAG = 0x02
META_FLAG = 0x04
FREELIST_FLAG = 0x10
BUCKET_FLAG = 0x01
PAGE_HEADER = struct.Struct("<QHHI")  # id, flags, number of elements, overflow pages
_BRANCH_ELEMENT = struct.Struct("<IIQ")
LEAF_ELEMENT = struct.Struct("<IIII")  # flags, key offset, key size, value size
BUCKET_HEADER = struct.Struct("<QQ")  # root page, sequence
MAGIC = 0xED0CDAED
VERSION = 2
NO_FREELIST = 0xFFFF_FFFF_FFFF_FFFF
_PAGE_SIZES = tuple(1024 << power for power in range(15))
"""The page sizes that bbolt tries if the first meta page is damaged (db.go, getPageSizeFromSecondMeta)."""
_META = struct.Struct("<IIIIQQQQQQ")
_META_END = PAGE_HEADER.size + _META.size


@dataclass(frozen=True, slots=True)
class Meta:
    page_size: int
    root: int
    freelist: int
    high_water: int
    txid: int

    @property
    def freelist_synced(self) -> bool:
        return self.freelist != NO_FREELIST


class _InvalidMetaPage(Exception):
    """Raised for an invalid meta page. The arguments are the finding's code and detail."""


def read_meta(view: memoryview, *, data_size: int, findings: Findings) -> Meta | None:
    """Return the newest valid meta page, or report an error and return None if there is none."""
    if data_size < 2 * _PAGE_SIZES[0]:
        findings.unreadable(
            "file.too_short", "file", f"the file is too small for two meta pages ({format_count(data_size, 'byte')})"
        )
        return None
    try:
        page_size = _detect_page_size(view[:data_size])
    except _InvalidMetaPage as error:
        code, detail = error.args
        findings.unreadable(code, "page 0 and page 1", f"no valid meta page (page 0: {detail})")
        return None
    valid: list[Meta] = []
    for number in (0, 1):
        location = f"page {number}"
        offset = number * page_size
        try:
            valid.append(_parse_meta(view, offset, page_size=page_size))
        except _InvalidMetaPage as error:
            findings.warning(error.args[0], location, f"{error.args[1]} (the other meta page is valid)")
            continue
        # bbolt accepts valid metadata even if the page header is damaged.
        page_id, flags, _, _ = PAGE_HEADER.unpack_from(view, offset)
        if page_id != number:
            findings.warning(
                "page.self_id",
                location,
                f"the page header has the wrong page ID ({page_id}), but the metadata is valid",
            )
        elif flags != META_FLAG:
            detail = f"invalid page flags {flags:#06x} (expected {META_FLAG:#06x}), but the metadata is valid"
            findings.warning("page.type", location, detail)
    return max(valid, key=lambda meta: meta.txid)


def read_metas(view: memoryview) -> list[Meta]:
    """Return the valid meta pages, newest first."""
    try:
        page_size = _detect_page_size(view)
    except _InvalidMetaPage:
        return []
    metas = []
    for offset in (0, page_size):
        with suppress(_InvalidMetaPage):
            metas.append(_parse_meta(view, offset, page_size=page_size))
    return sorted(metas, key=lambda meta: meta.txid, reverse=True)


def _detect_page_size(view: memoryview) -> int:
    errors = []
    for offset in (0, *_PAGE_SIZES):
        try:
            page_size = _parse_meta(view, offset).page_size
            if offset in (0, page_size):
                return page_size
        except _InvalidMetaPage as error:
            errors.append(error)
    raise errors[0]


def _parse_meta(view: memoryview, offset: int, *, page_size: int | None = None) -> Meta:
    raw = bytes(view[offset + PAGE_HEADER.size : offset + _META_END])
    if len(raw) < _META.size:
        raise _InvalidMetaPage("file.truncated", "the meta page is truncated")
    magic, version, stored_page_size, _, root, _, freelist, high_water, txid, checksum = _META.unpack(raw)
    if magic != MAGIC:
        raise _InvalidMetaPage("meta.magic", f"invalid magic number {magic:#010x}, expected {MAGIC:#010x}")
    if version != VERSION:
        raise _InvalidMetaPage("meta.version", f"unsupported bbolt format version {version}, expected {VERSION}")
    if checksum != fnv1a(raw[:56]):
        raise _InvalidMetaPage(
            "meta.checksum", f"checksum mismatch: stored {checksum:#018x}, computed {fnv1a(raw[:56]):#018x}"
        )
    if stored_page_size not in _PAGE_SIZES:
        raise _InvalidMetaPage("meta.page_size", f"invalid page size {stored_page_size}")
    # bbolt never writes out-of-range page references (meta.go, Write).
    if not 2 <= root < high_water:
        raise _InvalidMetaPage("meta.root", f"root page {root} is out of bounds (the database has {high_water} pages)")
    if freelist != NO_FREELIST and not 2 <= freelist < high_water:
        raise _InvalidMetaPage(
            "meta.freelist", f"freelist page {freelist} is out of bounds (the database has {high_water} pages)"
        )
    if page_size not in (None, stored_page_size):
        raise _InvalidMetaPage(
            "meta.page_size",
            f"page size {stored_page_size} does not match page size {page_size} in the other meta page",
        )
    return Meta(stored_page_size, root, freelist, high_water, txid)


def fnv1a(raw: bytes) -> int:
    digest = 0xCBF29CE484222325
    for byte in raw:
        digest = ((digest ^ byte) * 0x100000001B3) & 0xFFFF_FFFF_FFFF_FFFF
    return digest


class PeekFailed(Exception):
    """Raised when the pages that were read do not form a valid etcd database."""


@dataclass(frozen=True, slots=True)
class Element:
    key: bytes
    value: bytes
    is_bucket: bool
    child: int


class TreePage:
    """A branch or leaf page, including its overflow pages."""

    def __init__(self, raw: bytes | memoryview, *, number: int | None = None) -> None:
        self._raw = raw
        self._number = number
        if len(raw) < PAGE_HEADER.size:
            raise PeekFailed(f"{self._label} is truncated")
        _, flags, self.count, _ = PAGE_HEADER.unpack_from(raw)
        self.is_branch: bool = flags == BRANCH_FLAG
        if flags not in (BRANCH_FLAG, LEAF_FLAG):
            raise PeekFailed(f"{self._label} is neither a branch page nor a leaf page (flags {flags:#06x})")
        if self.count == 0 and self.is_branch:
            raise PeekFailed(f"{self._label} is a branch page with no children")
        if PAGE_HEADER.size + 16 * self.count > len(raw):
            raise PeekFailed(f"{self._label} is too small for its element count ({self.count})")

    @property
    def _label(self) -> str:
        return "a bucket's inline page" if self._number is None else f"page {self._number}"

    def element(self, number: int) -> Element:
        offset = PAGE_HEADER.size + 16 * number
        if self.is_branch:
            position, key_size, child = _BRANCH_ELEMENT.unpack_from(self._raw, offset)
            flags = 0
            value_size = 0
        else:
            flags, position, key_size, value_size = LEAF_ELEMENT.unpack_from(self._raw, offset)
            child = 0
        start = offset + position
        if start + key_size + value_size > len(self._raw):
            raise PeekFailed(f"element {number} of {self._label} extends beyond the page")
        key = bytes(self._raw[start : start + key_size])
        value = bytes(self._raw[start + key_size : start + key_size + value_size])
        return Element(key, value, bool(flags & BUCKET_FLAG), child)

    def elements(self) -> Iterator[Element]:
        return (self.element(number) for number in range(self.count))

    @property
    def first_flags(self) -> int:
        """The flags of the first element of a leaf that is not empty."""
        return int(LEAF_ELEMENT.unpack_from(self._raw, PAGE_HEADER.size)[0])

    def has_standard_layout(self) -> bool:
        """Return whether the elements follow their table in order and without gaps, as bbolt writes them."""
        expected: int = PAGE_HEADER.size + 16 * self.count
        for offset in range(PAGE_HEADER.size, expected, 16):
            if self.is_branch:
                position, key_size, _ = _BRANCH_ELEMENT.unpack_from(self._raw, offset)
                value_size = 0
            else:
                _, position, key_size, value_size = LEAF_ELEMENT.unpack_from(self._raw, offset)
            if offset + position != expected:
                return False
            expected += key_size + value_size
        return expected <= len(self._raw)

    def last_up_to(self, key: bytes) -> Element | None:
        number = bisect_right(range(self.count), key, key=lambda index: self.element(index).key)
        return self.element(number - 1) if number else None

    def children(self) -> list[int]:
        table = self._raw[PAGE_HEADER.size : PAGE_HEADER.size + 16 * self.count]
        return [child for _, _, child in _BRANCH_ELEMENT.iter_unpack(table)]

    def records_backwards(self) -> list[tuple[bytes, memoryview]]:
        """Return the keys and values of a leaf in reverse order. The values are views into the page."""
        raw = memoryview(self._raw)
        size = len(self._raw)
        records = []
        for offset in range(PAGE_HEADER.size + 16 * (self.count - 1), 0, -16):
            _, position, key_size, value_size = LEAF_ELEMENT.unpack_from(raw, offset)
            value_start = offset + position + key_size
            end = value_start + value_size
            if end > size:
                raise PeekFailed(f"an element of {self._label} extends beyond the page")
            records.append((bytes(raw[value_start - key_size : value_start]), raw[value_start:end]))
        return records


class PageReader:
    def __init__(self, read_at: ReadAt, meta: Meta) -> None:
        self._read_at = read_at
        self._meta = meta

    @property
    def txid(self) -> int:
        return self._meta.txid

    def page(self, number: int) -> TreePage:
        size = self._meta.page_size
        if not 2 <= number < self._meta.high_water:
            raise PeekFailed(f"page {number} is out of bounds (the file has {self._meta.high_water} pages)")
        raw = self._read_at(number * size, size)
        if len(raw) < size:
            raise PeekFailed(f"the file is truncated: page {number} is incomplete")
        stored_id, _, _, overflow = PAGE_HEADER.unpack_from(raw)
        if stored_id != number:
            raise PeekFailed(f"page {number} has the wrong page ID ({stored_id}) in its header")
        if overflow:
            if overflow * size > _MAX_PAGE_BYTES or number + overflow >= self._meta.high_water:
                raise PeekFailed(f"page {number} has an invalid overflow count ({overflow})")
            raw = self._read_at(number * size, (1 + overflow) * size)
            if len(raw) < (1 + overflow) * size:
                raise PeekFailed(f"the file is truncated: the overflow data of page {number} is incomplete")
        return TreePage(raw, number=number)
