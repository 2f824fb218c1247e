"""bbolt's pages, read one at a time: the two metas, branches and leaves; and what is found wrong with a file. Whole
files are read by `tree`, with numpy.

- It imports nothing heavy: `find_padded_end` is asked before workers are forked, which numpy would forbid
  (`worker_pool`).
- The valid meta with the higher transaction id counts (bbolt db.go, meta); the other one's damage is a warning, because
  bbolt opens the file all the same. Without any valid meta there is no database; the reason is an error.
- A meta is judged by magic, version, page size, checksum (FNV-1a over its first 56 bytes) and its references.
- A page on the way that cannot be right raises `PeekFailed`: that is damage, and etcd would meet it too.
- Nothing from the file is trusted: offsets are bounded by the high-water mark, depth by `MAX_DEPTH`.

Findings come in the order in which damage was met, and are bounded whatever the file holds:
- Errors and warnings have limits of their own, and so has each code: a flood of one kind never hides another. Bytes
  from the file are shown escaped and shortened, never raw.
- `lost` is an error after which some records could not be read; no number of the database is stated then.
"""

from __future__ import annotations

import struct
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

from etcd_dr.domain.database import Damage, DamageSeverity
from etcd_dr.domain.text import count

if TYPE_CHECKING:
    from etcd_dr.boltdb.tree import Ints


MAX_ERRORS = 150
MAX_WARNINGS = 50
_MAX_PER_CODE = 25
_LIMITS = {DamageSeverity.ERROR: MAX_ERRORS, DamageSeverity.WARNING: MAX_WARNINGS}


PlainFindings = tuple[list[tuple[str, str, str, str]], list[int], bool]
"""Findings as they travel between processes: those listed, errors and warnings met, whether records were lost."""
ReadAt = Callable[[int, int], bytes | memoryview]
HEAD_BYTES = 1 << 17  # both metas of pages up to 64 KiB, the largest that a kernel has
_MAX_PAGE_BYTES = 1 << 26
MAX_DEPTH = 32
BRANCH_FLAG, LEAF_FLAG, META_FLAG, FREELIST_FLAG = 0x01, 0x02, 0x04, 0x10
"""What kind of page it is."""
BUCKET_FLAG = 0x01
"""The element of a leaf is a bucket."""
PAGE_HEADER = struct.Struct("<QHHI")  # id, flags, number of elements, overflow pages
_BRANCH_ELEMENT = struct.Struct("<IIQ")
LEAF_ELEMENT = struct.Struct("<IIII")  # flags, where the key begins, sizes of key and value
IN_BUCKET = struct.Struct("<QQ")  # root page, sequence
MAGIC = 0xED0CDAED
VERSION = 2
NO_FREELIST = 0xFFFF_FFFF_FFFF_FFFF
_PAGE_SIZES = tuple(1024 << power for power in range(15))
"""The page sizes bbolt itself looks for when the first meta is damaged (db.go, getPageSizeFromSecondMeta)."""
_META = struct.Struct("<IIIIQQQQQQ")
_META_END = PAGE_HEADER.size + _META.size


class Findings:
    """Findings in the order they were met; what exceeds the limits is counted only."""

    def __init__(self) -> None:
        self._found: list[Damage] = []
        self._seen = {DamageSeverity.ERROR: 0, DamageSeverity.WARNING: 0}
        self._listed: Counter[str] = Counter()
        self.is_incomplete = False

    def lost(self, code: str, where: str, detail: str) -> None:
        """Note damage that kept records from being read."""
        self.is_incomplete = True
        self.error(code, where, detail)

    def error(self, code: str, where: str, detail: str) -> None:
        """Note damage; everything could still be read."""
        self.add(Damage(code, where, detail))

    def warning(self, code: str, where: str, detail: str) -> None:
        """Note something that a person should know although the data is whole."""
        self.add(Damage(code, where, detail, DamageSeverity.WARNING))

    def add(self, finding: Damage) -> None:
        """Keep or count a finding."""
        self._seen[finding.severity] += 1
        if self._listed[finding.severity] < _LIMITS[finding.severity] and self._listed[finding.code] < _MAX_PER_CODE:
            self._listed.update((finding.severity, finding.code))
            self._found.append(finding)

    def sample(self, indices: Ints) -> list[int]:
        """Return as many indices of one kind of wrong things as can be listed; the rest is counted as errors here."""
        self.suppress(errors=max(0, len(indices) - _MAX_PER_CODE), warnings=0)
        return list(map(int, indices[:_MAX_PER_CODE]))

    def suppress(self, *, errors: int, warnings: int) -> None:
        """Count findings that were met and not listed."""
        self._seen[DamageSeverity.ERROR] += errors
        self._seen[DamageSeverity.WARNING] += warnings

    def merge(self, other: Findings) -> None:
        """Append the findings of a part that was checked on its own."""
        for finding in other.listed:
            self.add(finding)
        listed_errors = sum(finding.is_error for finding in other.listed)
        self.suppress(
            errors=other.error_count - listed_errors,
            warnings=other._seen[DamageSeverity.WARNING] - (len(other.listed) - listed_errors),
        )
        self.is_incomplete |= other.is_incomplete

    @property
    def listed(self) -> tuple[Damage, ...]:
        """The findings themselves."""
        return tuple(self._found)

    @property
    def error_count(self) -> int:
        """Errors met, listed or not."""
        return self._seen[DamageSeverity.ERROR]

    @property
    def suppressed_count(self) -> int:
        """Findings that are not listed."""
        return sum(self._seen.values()) - len(self._found)

    def to_plain(self) -> PlainFindings:
        """Return the findings as plain values that survive a pipe."""
        found = [(finding.code, finding.where, finding.detail, finding.severity.value) for finding in self._found]
        return found, list(self._seen.values()), self.is_incomplete

    @classmethod
    def from_plain(cls, plain: PlainFindings) -> Findings:
        """Read back what `to_plain` gave."""
        findings = cls()
        found, seen, findings.is_incomplete = plain
        findings._found = [Damage(code, where, detail, DamageSeverity(value)) for code, where, detail, value in found]
        findings._seen = dict(zip(DamageSeverity, seen, strict=True))
        return findings


def shown(raw: bytes | memoryview, *, limit: int = 40) -> str:
    """Return bytes of the file as printable text, shortened."""
    head = bytes(raw[:limit])
    text = "".join(chr(byte) if 0x20 <= byte < 0x7F and byte not in b"\\'" else f"\\x{byte:02x}" for byte in head)
    return f"'{text}'" if len(raw) <= limit else f"'{text}'... ({len(raw)} bytes)"


@dataclass(frozen=True, slots=True)
class Meta:
    """What a meta page says."""

    page_size: int
    root: int
    freelist: int
    high_water: int
    txid: int

    @property
    def freelist_synced(self) -> bool:
        """Say whether the file has a freelist page."""
        return self.freelist != NO_FREELIST


class _Unfit(Exception):
    """A page holds no valid meta; its arguments are the code and the detail of a finding."""


def read_meta(view: memoryview, *, data_size: int, findings: Findings) -> Meta | None:
    """Return the meta that counts, or None (with an error) when neither page holds a valid one."""
    if data_size < 2 * _PAGE_SIZES[0]:
        findings.lost(
            "file.too_short", "file", f"the file is too small for two meta pages ({count(data_size, 'byte')})"
        )
        return None
    try:
        page_size = _page_size(view[:data_size])
    except _Unfit as unfit:
        code, detail = unfit.args
        findings.lost(code, "page 0 and page 1", f"no valid meta page (page 0: {detail})")
        return None
    valid: list[Meta] = []
    for number in (0, 1):
        place = f"page {number}"
        offset = number * page_size
        try:
            valid.append(_meta_at(view, offset, page_size=page_size))
        except _Unfit as unfit:
            findings.warning(unfit.args[0], place, f"{unfit.args[1]} (the other meta page is valid)")
            continue
        # bbolt opens a file whose meta is sound under a damaged page header, and so do we.
        page_id, flags, _, _ = PAGE_HEADER.unpack_from(view, offset)
        if page_id != number:
            findings.warning(
                "page.self_id", place, f"the page header has the wrong page ID ({page_id}), but the metadata is valid"
            )
        elif flags != META_FLAG:
            detail = f"invalid page flags {flags:#06x} (expected {META_FLAG:#06x}), but the metadata is valid"
            findings.warning("page.type", place, detail)
    return max(valid, key=lambda meta: meta.txid)


def _page_size(view: memoryview) -> int:
    """Return what the first valid meta says. Raises _Unfit for page 0."""
    wrong = []
    for offset in (0, *_PAGE_SIZES):
        try:
            found = _meta_at(view, offset).page_size
            if offset in (0, found):
                return found
        except _Unfit as unfit:
            wrong.append(unfit)
    raise wrong[0]


def _meta_at(view: memoryview, offset: int, *, page_size: int | None = None) -> Meta:
    """Return the meta of the page at a byte offset; `page_size` is the other one's. Raises _Unfit."""
    raw = bytes(view[offset + PAGE_HEADER.size : offset + _META_END])
    if len(raw) < _META.size:
        raise _Unfit("file.truncated", "the meta page is truncated")
    magic, version, own_size, _, root, _, freelist, high_water, txid, checksum = _META.unpack(raw)
    if magic != MAGIC:
        raise _Unfit("meta.magic", f"invalid magic number {magic:#010x}, expected {MAGIC:#010x}")
    if version != VERSION:
        raise _Unfit("meta.version", f"unsupported bbolt format version {version}, expected {VERSION}")
    if checksum != fnv1a(raw[:56]):
        raise _Unfit("meta.checksum", f"checksum mismatch: stored {checksum:#018x}, computed {fnv1a(raw[:56]):#018x}")
    if own_size not in _PAGE_SIZES:
        raise _Unfit("meta.page_size", f"invalid page size {own_size}")
    # What bbolt would never write (meta.go, Write).
    if not 2 <= root < high_water:
        raise _Unfit("meta.root", f"root page {root} is out of bounds (the database has {high_water} pages)")
    if freelist != NO_FREELIST and not 2 <= freelist < high_water:
        raise _Unfit(
            "meta.freelist", f"freelist page {freelist} is out of bounds (the database has {high_water} pages)"
        )
    if page_size not in (None, own_size):
        raise _Unfit(
            "meta.page_size", f"page size {own_size} does not match page size {page_size} in the other meta page"
        )
    return Meta(own_size, root, freelist, high_water, txid)


def fnv1a(raw: bytes) -> int:
    """Return the 64-bit FNV-1a hash of some bytes."""
    digest = 0xCBF29CE484222325
    for byte in raw:
        digest = ((digest ^ byte) * 0x100000001B3) & 0xFFFF_FFFF_FFFF_FFFF
    return digest


class PeekFailed(Exception):
    """The pages on the way are not those of an etcd database; the text says which and why."""


@dataclass(frozen=True, slots=True)
class Element:
    key: bytes
    value: bytes
    is_bucket: bool
    child: int


class Page:
    """A branch or leaf page, with its overflow, as one run of bytes."""

    def __init__(self, raw: bytes | memoryview, *, number: int | None = None) -> None:
        self._raw = raw
        self._number = number
        if len(raw) < PAGE_HEADER.size:
            raise PeekFailed(f"{self._where} is truncated")
        _, flags, self.count, _ = PAGE_HEADER.unpack_from(raw)
        self.is_branch: bool = flags == BRANCH_FLAG
        if flags not in (BRANCH_FLAG, LEAF_FLAG):
            raise PeekFailed(f"{self._where} is neither a branch page nor a leaf page (flags {flags:#06x})")
        if self.count == 0 and self.is_branch:
            raise PeekFailed(f"{self._where} is a branch page with no children")
        if PAGE_HEADER.size + 16 * self.count > len(raw):
            raise PeekFailed(f"{self._where} is too small for its element count ({self.count})")

    @property
    def _where(self) -> str:
        return "a bucket's inline page" if self._number is None else f"page {self._number}"

    def element(self, number: int) -> Element:
        at = PAGE_HEADER.size + 16 * number
        if self.is_branch:
            position, key_size, child = _BRANCH_ELEMENT.unpack_from(self._raw, at)
            flags = 0
            value_size = 0
        else:
            flags, position, key_size, value_size = LEAF_ELEMENT.unpack_from(self._raw, at)
            child = 0
        start = at + position
        if start + key_size + value_size > len(self._raw):
            raise PeekFailed(f"element {number} of {self._where} extends beyond the page")
        key = bytes(self._raw[start : start + key_size])
        value = bytes(self._raw[start + key_size : start + key_size + value_size])
        return Element(key, value, bool(flags & BUCKET_FLAG), child)

    def elements(self) -> Iterator[Element]:
        return (self.element(number) for number in range(self.count))

    def last_up_to(self, key: bytes) -> Element | None:
        """Return the last element whose key is not behind this one."""
        number = bisect_right(range(self.count), key, key=lambda each: self.element(each).key)
        return self.element(number - 1) if number else None

    def children(self) -> list[int]:
        """Return the numbers of a branch's pages, in order."""
        table = self._raw[PAGE_HEADER.size : PAGE_HEADER.size + 16 * self.count]
        return [child for _, _, child in _BRANCH_ELEMENT.iter_unpack(table)]

    def records_backwards(self) -> list[tuple[bytes, memoryview]]:
        """Return key and value of a leaf's records, the last one first; values are parts of the page."""
        raw = memoryview(self._raw)
        size = len(self._raw)
        found = []
        for at in range(PAGE_HEADER.size + 16 * (self.count - 1), 0, -16):
            _, position, key_size, value_size = LEAF_ELEMENT.unpack_from(raw, at)
            middle = at + position + key_size
            end = middle + value_size
            if end > size:
                raise PeekFailed(f"an element of {self._where} extends beyond the page")
            found.append((bytes(raw[middle - key_size : middle]), raw[middle:end]))
        return found


class PageReader:
    """The pages of one file, read one at a time."""

    def __init__(self, read_at: ReadAt, meta: Meta) -> None:
        self._read_at = read_at
        self._meta = meta

    @property
    def txid(self) -> int:
        """The transaction that the newest meta is of."""
        return self._meta.txid

    def page(self, number: int) -> Page:
        size = self._meta.page_size
        if not 2 <= number < self._meta.high_water:
            raise PeekFailed(f"page {number} is out of bounds (the file has {self._meta.high_water} pages)")
        raw = self._read_at(number * size, size)
        if len(raw) < size:
            raise PeekFailed(f"the file is truncated: page {number} is incomplete")
        said, _, _, overflow = PAGE_HEADER.unpack_from(raw)
        if said != number:
            raise PeekFailed(f"page {number} has the wrong page ID ({said}) in its header")
        if overflow:
            if overflow * size > _MAX_PAGE_BYTES or number + overflow >= self._meta.high_water:
                raise PeekFailed(f"page {number} has an invalid overflow count ({overflow})")
            raw = self._read_at(number * size, (1 + overflow) * size)
            if len(raw) < (1 + overflow) * size:
                raise PeekFailed(f"the file is truncated: the overflow data of page {number} is incomplete")
        return Page(raw, number=number)
