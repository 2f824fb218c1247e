"""Read pages by the thousand, and walk the tree of one bucket from its root to its leaves, checking every page on the
way.

**Elements of pages**
- Nothing outside the bytes is ever touched; a piece that would reach over the end is filled with zeros. Callers check
  offsets against pages first: this is the second fence, not the first.
- bbolt writes keys and values behind the table without gaps and in order (node.go, write; common/inode.go). A page that
  keeps to it is right by two comparisons per element.
- A page that does not is judged alone: inside its bounds and free of overlaps it is read all the same, with a warning
  that no bbolt wrote it; otherwise its elements are lost.
- What is returned never points outside its own page, and no two elements share a byte: reading all of them costs no
  more than reading the file once.

**The walk**, level by level
- Each page is entered once in the whole file: `Pages.claimed` ends cycles and finds pages that two parents share.
- A page is entered only when its own id, type, bounds and element table are right; a damaged one is left out with a
  finding, and the walk goes on with its neighbours.
- Separators: each key of a subtree is at least its separator and below the next one (bbolt tx_check.go,
  recursivelyCheckPageKeyOrder). Branches are checked here, leaves where they are read, with `lower` and `fence`.
- Depth may be uneven; more than 64 levels are taken for damage (a real tree has fewer than ten).
- The leaves of a large bucket are most of its pages: `walk_above_leaves` stops above them, and their headers are
  read together with their records, side by side. bbolt's trees are even; a branch that is met there is UnevenTree, and
  the tree must be walked to its end.
- Nor is a list of very many kept then, which would grow with the file: their branches are checked a few at a time, and read
  again when some of the leaves are asked for (`LeavesBelow`).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, fields, replace
from functools import partial
from operator import is_
from typing import TYPE_CHECKING, Generic, TypeVar

import numpy as np
from numpy.typing import NDArray

from etcd_dr.boltdb.single_pages import BRANCH_FLAG, LEAF_FLAG, Findings, shown
from etcd_dr.boltdb.window import Window

if TYPE_CHECKING:
    from etcd_dr.boltdb.buckets import ByteKeys
    from etcd_dr.boltdb.keyspace import RevisionKeys


Ints = NDArray[np.int64]
Words = NDArray[np.uint64]
Flags = NDArray[np.bool_]
Bytes = NDArray[np.uint8]

HEADER_BYTES = 16
ELEMENT_BYTES = 16

_LEAF_ELEMENTS = np.dtype([("flags", "<u4"), ("pos", "<u4"), ("key_size", "<u4"), ("value_size", "<u4")])
_NO_FLAGS = np.zeros(1, dtype=np.uint64)
BRANCH_ELEMENTS = np.dtype([("pos", "<u4"), ("key_size", "<u4"), ("child", "<u8")])
"""`pos` counts from the element itself."""
MAX_DEPTH = 64
PAGE_HEADERS = np.dtype([("id", "<u8"), ("flags", "<u2"), ("count", "<u2"), ("overflow", "<u4")])
_BRANCHES_AT_ONCE = 512
_SAMPLED_LEAVES = 64
_MOST_LEAVES_KEPT = 400_000
"""Up to so many (10 MB) a list of the leaves is kept after all, which saves a tenth of the time."""
K = TypeVar("K", "RevisionKeys", "ByteKeys")
"""Keys in a row, of the bucket `key` or of another one. They are immutable but for `put`."""


class Image:
    """The bytes of a database, addressed by byte offset."""

    def __init__(self, view: memoryview, *, data_size: int) -> None:
        self.view = view
        self.size = len(view)
        self.data_size = data_size
        """Bytes that belong to the database; what follows is the trailer."""
        self._pieces: dict[int, NDArray[np.void]] = {}

    def pieces(self, offsets: Ints, width: int) -> Bytes:
        """Return `width` bytes from each offset as the rows of a new array."""
        last = self.size - width
        if len(offsets) == 0 or last < 0 or int(offsets.max()) > last:
            return self._pieces_at_the_end(offsets, width)
        return self._overlapping(width)[offsets].view(np.uint8).reshape(-1, width)

    def _overlapping(self, width: int) -> NDArray[np.void]:
        """Every run of `width` bytes, one starting at each byte; a view, not a copy."""
        if width not in self._pieces:
            if len(self._pieces) > 64:
                self._pieces.clear()
            self._pieces[width] = np.ndarray(
                (self.size - width + 1,), dtype=f"V{width}", buffer=self.view, strides=(1,)
            )
        return self._pieces[width]

    def _pieces_at_the_end(self, offsets: Ints, width: int) -> Bytes:
        rows = np.zeros((len(offsets), width), dtype=np.uint8)
        last = self.size - width
        inner = offsets <= last
        if last >= 0 and inner.any():
            rows[inner] = self._overlapping(width)[offsets[inner]].view(np.uint8).reshape(-1, width)
        for row in np.flatnonzero(~inner).tolist():
            tail = self.view[int(offsets[row]) : self.size]
            rows[row, : len(tail)] = np.frombuffer(tail, dtype=np.uint8)
        return rows


@dataclass(frozen=True, slots=True)
class PageSpans:
    """Where pages lie, and how many elements each announces; their tables are known to fit."""

    page: Ints
    offset: Ints
    count: Ints
    span: Ints
    """Bytes of the page with its overflow pages."""

    def part(self, begin: int, end: int) -> PageSpans:
        """Return some of the pages."""
        return self.take(slice(begin, end))

    def take(self, index: Ints | slice) -> PageSpans:
        return PageSpans(self.page[index], self.offset[index], self.count[index], self.span[index])

    @classmethod
    def joined(cls, parts: Sequence[PageSpans]) -> PageSpans:
        """Return the pages of some parts, one at least, in a row."""
        return cls(*(np.concatenate([getattr(part, each.name) for part in parts]) for each in fields(cls)))

    def __len__(self) -> int:
        return len(self.page)


@dataclass(frozen=True, slots=True)
class Elements:
    """Elements in order: where each key lies (the value follows it), and what the element says besides."""

    owner: Ints
    """Index of the page among those that were asked for."""
    start: Ints
    key_size: Ints
    end: Ints
    """One past the value's last byte."""
    extra: Words
    """Element flags on a leaf, the child's page id on a branch."""

    def kept(self, mask: Flags) -> Elements:
        """Return the elements under a mask."""
        return Elements(self.owner[mask], self.start[mask], self.key_size[mask], self.end[mask], self.extra[mask])

    def __len__(self) -> int:
        return len(self.owner)


def read_elements(image: Image, pages: PageSpans, *, leaf: bool, where: str, findings: Findings) -> Elements:
    """Return the elements of some pages in order; those of a damaged page are left out, with a finding."""
    first = np.cumsum(pages.count) - pages.count
    total = int(pages.count.sum())
    owner = np.repeat(np.arange(len(pages), dtype=np.int64), pages.count)
    own_offset = np.repeat(pages.offset + HEADER_BYTES - ELEMENT_BYTES * first, pages.count)
    own_offset += np.arange(total, dtype=np.int64) * ELEMENT_BYTES
    raw = image.pieces(own_offset, ELEMENT_BYTES)
    table = raw.reshape(-1).view(_LEAF_ELEMENTS if leaf else BRANCH_ELEMENTS)
    start = own_offset + table["pos"]
    key_size = table["key_size"].astype(np.int64)
    end = start + key_size
    if leaf:
        end += table["value_size"]
    extra = table["child"] if not leaf else table["flags"] if table["flags"].any() else _NO_FLAGS
    extra = np.broadcast_to(extra, total).astype(np.uint64, copy=False)
    elements = Elements(owner, start, key_size, end, extra)
    return _without_damage(pages, elements, first, where=where, findings=findings)


def _without_damage(pages: PageSpans, elements: Elements, first: Ints, *, where: str, findings: Findings) -> Elements:
    if len(elements) == 0:
        return elements
    filled = pages.count > 0
    firsts = first[filled]
    lasts = (first + pages.count - 1)[filled]
    astray = np.empty(len(elements), dtype=np.bool_)
    np.not_equal(elements.start[1:], elements.end[:-1], out=astray[1:])
    table_end = (pages.offset + HEADER_BYTES + ELEMENT_BYTES * pages.count)[filled]
    astray[firsts] = elements.start[firsts] != table_end
    beyond = elements.end[lasts] > (pages.offset + pages.span)[filled]
    if not astray.any() and not beyond.any() and elements.key_size.min() > 0:
        return elements
    suspects = np.union1d(elements.owner[astray | (elements.key_size == 0)], elements.owner[lasts[beyond]])
    told = partial(_is_readable, pages, elements=elements, where=where, findings=findings)
    lost = [each for each in suspects.tolist() if not told(each, first=int(first[each]))]
    return elements.kept(~np.isin(elements.owner, np.array(lost, dtype=np.int64))) if lost else elements


def _is_readable(
    pages: PageSpans, suspect: int, elements: Elements, first: int, *, where: str, findings: Findings
) -> bool:
    """Judge a page that is not laid out as bbolt lays it out."""
    count = int(pages.count[suspect])
    where = f"{where}, page {pages.page[suspect]}"
    begin = int(pages.offset[suspect]) + HEADER_BYTES + ELEMENT_BYTES * count
    page_end = int(pages.offset[suspect] + pages.span[suspect])
    start = elements.start[first : first + count]
    end = elements.end[first : first + count]
    outside = np.flatnonzero((start < begin) | (end > page_end))
    if len(outside):
        findings.lost(
            "element.bounds",
            f"{where}, element {outside[0]}",
            f"damaged page: element data is out of bounds ({len(outside)} of {count} elements)",
        )
        return False
    by_place = np.argsort(start, kind="stable")
    if (end[by_place][:-1] > start[by_place][1:]).any():
        findings.lost("element.overlap", where, "elements overlap")
        return False
    gap = int(start[0]) - begin
    if gap and gap % ELEMENT_BYTES == 0 and (start[1:] == end[:-1]).all():
        findings.lost(
            "page.count",
            where,
            f"the element count is {count}, but the element table has {count + gap // ELEMENT_BYTES} slots",
        )
        return False
    empty = int((elements.key_size[first : first + count] == 0).sum())
    if empty:
        findings.error("key.empty", where, f"damaged page: empty key ({empty} of {count} elements)")
    if gap or (start[1:] != end[:-1]).any():
        findings.warning("page.layout", where, "the page is intact but has a nonstandard layout")
    return True


@dataclass(frozen=True, slots=True)
class Pages:
    """The pages of a file and which of them the walks have entered so far."""

    image: Image
    page_size: int
    high_water: int
    """First page id that is not in use, as the meta says."""
    limit: int
    """First page id that is not in the file; below `high_water` where the file is truncated."""
    claimed: Flags
    """One flag per page below `limit`."""
    findings: Findings
    window: Window | None = None
    """None: all pages are read in place, and stay mapped."""

    @classmethod
    def of(
        cls, image: Image, *, page_size: int, high_water: int, findings: Findings, window: Window | None = None
    ) -> Pages:
        """Return the pages of a file with none entered but the two metas."""
        limit = min(high_water, image.data_size // page_size)
        claimed = np.zeros(limit, dtype=np.bool_)
        claimed[:2] = True
        return cls(image, page_size, high_water, limit, claimed, findings, window)

    def noting(self, findings: Findings) -> Pages:
        """Return the same pages, the same claims, with another list for findings."""
        return replace(self, findings=findings)

    def load(self, spans: PageSpans) -> tuple[Image, PageSpans]:
        """Return bytes that hold some pages, the file's or a copy, and where the pages lie in these."""
        image, offset = self._load(spans.offset, spans.span)
        return image, replace(spans, offset=offset)

    def headers(self, page: Ints) -> NDArray[np.void]:
        """Return the headers of some pages below `limit`, unchecked."""
        image, offset = self._load(page * self.page_size, np.full_like(page, HEADER_BYTES))
        return image.pieces(offset, HEADER_BYTES).reshape(-1).view(PAGE_HEADERS)

    def _load(self, offset: Ints, size: Ints) -> tuple[Image, Ints]:
        copy = None if self.window is None else self.window.move_to(offset, size)
        if copy is None:
            return self.image, offset
        return Image(memoryview(copy), data_size=len(copy)), np.cumsum(size) - size


class UnevenTree(Exception):
    """A branch hangs where all others of its level have leaves."""


@dataclass(frozen=True, slots=True)
class Leaves(Generic[K]):
    """The leaf pages of a bucket in key order."""

    page: Ints
    lower: K
    """The separator of each leaf: its first key is not smaller."""
    fence: K
    """The separator that bounds whatever comes before: the keys of leaf i are smaller than fence i + 1."""
    spans: PageSpans | None
    """What their headers say; None where they were not read yet (`leaf_spans`)."""

    def __len__(self) -> int:
        return len(self.page)

    @property
    def sample(self) -> Ints:
        """A few of the pages, from all over the bucket."""
        return self.page[:: max(1, len(self) // _SAMPLED_LEAVES)]

    def part(self, begin: int, end: int) -> Leaves[K]:
        """Return some of the leaves."""
        some = slice(begin, end)
        spans = None if self.spans is None else self.spans.part(begin, end)
        return Leaves(self.page[some], self.lower.take(some), self.fence.take(some), spans)

    def count_up_to(self: Leaves[RevisionKeys], main: int) -> int:
        """Return how many leaves have a separator of at most this main revision."""
        return int(np.searchsorted(self.lower.main, np.uint64(main), side="right"))


@dataclass(frozen=True, slots=True)
class _Level(Generic[K]):
    """Pages in key order, some of which may still be branches."""

    page: Ints
    branch: Flags
    count: Ints
    overflow: Ints
    lower: K
    fence: K

    def kept(self, mask: Flags | slice) -> _Level[K]:
        page = self.page[mask]
        branch = self.branch[mask]
        count = self.count[mask]
        overflow = self.overflow[mask]
        return _Level(page, branch, count, overflow, self.lower.take(mask), self.fence.take(mask))

    def spans(self, page_size: int) -> PageSpans:
        return PageSpans(self.page, self.page * page_size, self.count, (1 + self.overflow) * page_size)


class LeavesBelow:
    """The leaves below the last branches of the bucket `key`, claimed and not looked at. Only the branches are kept."""

    def __init__(self, pages: Pages, level: _Level[RevisionKeys], *, where: str) -> None:
        self._pages = pages
        self._level = level
        self._where = where
        self._left_out: dict[int, Ints] = {}
        """Of a branch with children that could not be claimed: which ones."""
        self._all: Leaves[RevisionKeys] | None = None
        counts = np.zeros(len(level.page), dtype=np.int64)
        samples = []
        parts: list[tuple[Ints, RevisionKeys, RevisionKeys]] = []
        step = max(1, int(level.count.sum()) // _SAMPLED_LEAVES)
        for begin in range(0, len(counts), _BRANCHES_AT_ONCE):
            end = min(begin + _BRANCHES_AT_ONCE, len(counts))
            child, lower, fence, parent = _below(
                pages, self._branches(begin, end), order=type(level.lower), where=where
            )
            _report_outside(pages, child, where=where)
            kept = (child >= 2) & (child < pages.limit)
            page = child[kept].astype(np.int64)
            kept[kept.copy()] = free = claim(pages, page, np.zeros_like(page), where=where)
            for branch in set(parent[~kept].tolist()):
                self._left_out[begin + branch] = np.flatnonzero(~kept[parent == branch])
            counts[begin:end] = np.bincount(parent[kept], minlength=end - begin)
            samples.append(page[free][::step].copy())
            if level.count.sum() <= _MOST_LEAVES_KEPT:
                separators = lower.take(kept)
                parts.append((page[free], separators, separators if fence is lower else fence.take(kept)))
        if parts:
            numbers, lowers, fences = zip(*parts, strict=True)
            lower = level.lower.joined(lowers)
            fence = lower if all(map(is_, lowers, fences)) else lower.joined(fences)
            self._all = Leaves(np.concatenate(numbers), lower, fence, None)
        self._first = np.concatenate([[0], np.cumsum(counts)])
        """The number of each branch's first leaf, and that of all leaves at the end."""
        self.sample: Ints = np.concatenate(samples)

    def __len__(self) -> int:
        return int(self._first[-1])

    def part(self, begin: int, end: int) -> Leaves[RevisionKeys]:
        """Return some of the leaves, one at least. What is wrong with their branches has been reported."""
        if self._all is not None:
            return self._all.part(begin, end)
        first = int(np.searchsorted(self._first, begin, side="right")) - 1
        last = int(np.searchsorted(self._first, min(end, len(self))))
        level = self._branches(first, last)
        pages = self._pages.noting(Findings())
        parent, child, lower = _children(pages, level, order=type(level.lower), where=self._where)
        fence = _fences(level, parent, lower, _are_first(parent))
        kept = np.ones(len(child), dtype=np.bool_)
        for branch in self._left_out.keys() & range(first, last) if self._left_out else ():
            kept[np.searchsorted(parent, branch - first) + self._left_out[branch]] = False
        index = np.flatnonzero(kept)[begin - self._first[first] : end - self._first[first]]
        return Leaves(child[index].astype(np.int64), lower.take(index), fence.take(index), None)

    def count_up_to(self, main: int) -> int:
        """Return how many leaves have a separator of at most this main revision."""
        branches = int(np.searchsorted(self._level.lower.main, np.uint64(main), side="right"))
        begin, end = self._first[[max(branches - 1, 0), branches]].tolist()
        return int(begin + (self.part(begin, end).count_up_to(main) if begin < end else 0))

    def _branches(self, begin: int, end: int) -> _Level[RevisionKeys]:
        """Return some branches, and the next one for its fence alone."""
        level = self._level.kept(slice(begin, end + 1))
        return replace(level, branch=np.arange(len(level.page)) < end - begin)


def walk(pages: Pages, root: int, *, order: type[K], where: str) -> Leaves[K]:
    """Return the leaves under a root page, each entered. `where` names the bucket in findings."""
    return _to_the_leaves(pages, _root(pages, root, order=order, where=where), MAX_DEPTH, where=where)


def walk_above_leaves(
    pages: Pages, root: int, *, order: type[RevisionKeys], where: str
) -> Leaves[RevisionKeys] | LeavesBelow:
    """Return the same, the leaves claimed and not looked at, unless the root is one.

    A leaf beside branches, which no bbolt writes, makes it walk to the end all the same.
    """
    level = _root(pages, root, order=order, where=where)
    levels_left = MAX_DEPTH
    while levels_left and len(level.page) and level.branch.all():
        if _is_above_leaves(pages, level):
            return LeavesBelow(pages, level, where=where)
        level = _next_level(pages, level, where=where)
        levels_left = levels_left - 1
    return _to_the_leaves(pages, level, levels_left, where=where)


def _root(pages: Pages, root: int, *, order: type[K], where: str) -> _Level[K]:
    ids = np.array([root], dtype=np.uint64)
    return _enter(pages, ids, lower=order.lowest(), fence=order.lowest(), where=where, is_root=True)[0]


def _next_level(pages: Pages, level: _Level[K], *, where: str) -> _Level[K]:
    child, lower, fence, parent = _below(pages, level, order=type(level.lower), where=where)
    entered, kept = _enter(pages, child, lower=lower, fence=fence, where=where, is_root=False)
    if level.branch.all():
        return entered
    still = np.flatnonzero(~level.branch)  # leaves stay where they are
    return _joined(level.kept(~level.branch), entered, np.argsort(np.concatenate([still, parent[kept]]), kind="stable"))


def _to_the_leaves(pages: Pages, level: _Level[K], levels_left: int, *, where: str) -> Leaves[K]:
    while levels_left and level.branch.any():
        level = _next_level(pages, level, where=where)
        levels_left = levels_left - 1
    if level.branch.any():
        pages.findings.lost("tree.depth", where, f"the tree is more than {MAX_DEPTH} levels deep")
        level = level.kept(~level.branch)
    return Leaves(level.page, level.lower, level.fence, level.spans(pages.page_size))


def leaf_spans(pages: Pages, page: Ints, *, where: str) -> tuple[PageSpans, Ints]:
    """Read the headers of leaves that are claimed already; return the sound ones and which of `page` they are.

    Raises UnevenTree when one of them is a sound branch.
    """
    header, sound = _headers(pages, page, where=where, is_root=False)
    if (header["flags"][sound] == BRANCH_FLAG).any():
        raise UnevenTree
    kept = np.flatnonzero(sound)
    page = page[kept]
    header = header[kept]
    span = (1 + header["overflow"].astype(np.int64)) * pages.page_size
    return PageSpans(page, page * pages.page_size, header["count"].astype(np.int64), span), kept


def _is_above_leaves(pages: Pages, level: _Level[K]) -> bool:
    """Judge a level by the first children of its first and its last branch: some of them may be damaged."""
    ends = level.kept(slice(None, None, max(1, len(level.page) - 1)))
    parent, child, _ = _children(pages.noting(Findings()), ends, order=type(level.lower), where="")
    inside = child[_are_first(parent) & (child >= 2) & (child < pages.limit)].astype(np.int64)
    flags = pages.headers(inside)["flags"]
    return bool(len(flags) == 0 or (flags == LEAF_FLAG).any())


def _are_first(parent: Ints) -> Flags:
    is_first = np.ones(len(parent), dtype=np.bool_)
    is_first[1:] = parent[1:] != parent[:-1]
    return is_first


def _below(pages: Pages, level: _Level[K], *, order: type[K], where: str) -> tuple[Words, K, K, Ints]:
    """Return, for all children of a level's branches: page id, separator, fence, index of the parent."""
    parent, child, lower = _children(pages, level, order=order, where=where)
    is_first = _are_first(parent)
    _check_separators(pages, level, parent, lower, is_first, where=where)
    return child, lower, _fences(level, parent, lower, is_first), parent


def _children(pages: Pages, level: _Level[K], *, order: type[K], where: str) -> tuple[Ints, Words, K]:
    """Return, for all children of a level's branches: index of the parent, page id, separator."""
    branches = np.flatnonzero(level.branch)
    spans = level.kept(level.branch).spans(pages.page_size)
    parents: list[Ints] = []
    children: list[Words] = []
    separators: list[K] = []
    # In parts, because the table of one level is as large as the number of leaves.
    for begin in range(0, len(branches), _BRANCHES_AT_ONCE):
        image, part = pages.load(spans.part(begin, begin + _BRANCHES_AT_ONCE))
        elements = read_elements(image, part, leaf=False, where=where, findings=pages.findings)
        separator = order.read(image, elements.start, elements.key_size)
        _check_separator_form(image, elements, part, separator, where=where, findings=pages.findings)
        parents.append(branches[elements.owner + begin])
        children.append(elements.extra)
        separators.append(separator)
    return np.concatenate(parents), np.concatenate(children), order.joined(separators)


def _fences(level: _Level[K], parent: Ints, lower: K, is_first: Flags) -> K:
    inherited = level.fence.take(parent[is_first])
    if not inherited.before(lower.take(is_first)).any():
        return lower
    fence = type(lower).joined([lower])
    fence.put(is_first, inherited)
    return fence


def _check_separator_form(
    image: Image, elements: Elements, part: PageSpans, separator: K, *, where: str, findings: Findings
) -> None:
    for index in findings.sample(np.flatnonzero(separator.malformed())):
        page = part.page[elements.owner[index]]
        start = int(elements.start[index])
        size = int(elements.key_size[index])
        key = image.view[start : start + size]
        findings.error(
            "key.malformed", f"{where}, page {page}", f"damaged branch page: key {shown(key)} is not a valid revision"
        )


def _check_separators(pages: Pages, level: _Level[K], parent: Ints, lower: K, is_first: Flags, *, where: str) -> None:
    if len(parent) == 0:
        return
    sinking = is_first & lower.before(level.lower.take(parent))
    upper = type(lower).joined([lower.take(slice(1, None)), lower.take(slice(0, 1))])
    is_last = np.roll(is_first, -1)
    has_upper = ~is_last | (parent + 1 < len(level.page))
    upper.put(is_last, level.fence.take(np.minimum(parent[is_last] + 1, len(level.page) - 1)))
    rising = ~has_upper | lower.before(upper)
    for index in pages.findings.sample(np.flatnonzero(sinking | ~rising)):
        pages.findings.error(
            "key.order",
            f"{where}, page {level.page[parent[index]]}",
            f"damaged branch page: key {lower.text(index)} is out of order",
        )


def _enter(pages: Pages, ids: Words, *, lower: K, fence: K, where: str, is_root: bool) -> tuple[_Level[K], Ints]:
    """Read and check page headers, and claim the pages; return the sound ones and which of `ids` they are."""
    kept = np.flatnonzero((ids >= 2) & (ids < pages.limit))
    _report_outside(pages, ids, where=where)
    page = ids[kept].astype(np.int64)
    header, sound = _headers(pages, page, where=where, is_root=is_root)
    kept = kept[sound]
    page = page[sound]
    header = header[sound]
    overflow = header["overflow"].astype(np.int64)
    free = claim(pages, page, overflow, where=where)
    index = kept[free]
    header = header[free]
    branch = header["flags"] == BRANCH_FLAG
    count = header["count"].astype(np.int64)
    return _Level(page[free], branch, count, overflow[free], lower.take(index), fence.take(index)), index


def _headers(pages: Pages, page: Ints, *, where: str, is_root: bool) -> tuple[NDArray[np.void], Flags]:
    """Read page headers and say which of them are sound."""
    header = pages.headers(page)
    count = header["count"].astype(np.int64)
    overflow = header["overflow"].astype(np.int64)
    branch = header["flags"] == BRANCH_FLAG
    sound = header["id"] == page.astype(np.uint64)
    sound &= branch | (header["flags"] == LEAF_FLAG)
    sound &= page + overflow < pages.limit
    sound &= HEADER_BYTES + ELEMENT_BYTES * count <= (1 + overflow) * pages.page_size
    sound &= (count > 0) | (is_root & ~branch)
    for index in pages.findings.sample(np.flatnonzero(~sound)):
        _report_header(pages, int(page[index]), header[index], where=where)
    return header, sound


def _report_outside(pages: Pages, ids: Words, *, where: str) -> None:
    for index in pages.findings.sample(np.flatnonzero((ids < 2) | (ids >= pages.limit))):
        page = int(ids[index])
        if 2 <= page < pages.high_water:
            pages.findings.lost("page.missing", f"{where}, page {page}", "the page is beyond the end of the file")
        else:
            pages.findings.lost(
                "page.out_of_bounds",
                f"{where}, page {page}",
                f"the page ID is outside the valid range of 2 to {pages.high_water - 1}",
            )


def _report_header(pages: Pages, page: int, header: np.void, *, where: str) -> None:
    place = f"{where}, page {page}"
    flags = int(header["flags"])
    count = int(header["count"])
    overflow = int(header["overflow"])
    if int(header["id"]) != page:
        pages.findings.lost("page.self_id", place, f"the page header has the wrong page ID ({int(header['id'])})")
    elif flags not in (BRANCH_FLAG, LEAF_FLAG):
        pages.findings.lost("page.type", place, f"invalid page flags {flags:#06x}, expected a branch or leaf page")
    elif page + overflow >= pages.limit:
        pages.findings.lost(
            "page.overflow", place, f"invalid overflow count {overflow} (the last page is {pages.limit - 1})"
        )
    elif count == 0:
        pages.findings.lost("page.empty", place, "the page has no elements")
    else:
        pages.findings.lost("page.count", place, f"the element count ({count}) exceeds the capacity of the page")


def claim(pages: Pages, page: Ints, overflow: Ints, *, where: str) -> Flags:
    """Claim pages with their overflow; return which of them were not claimed before."""
    every = page
    total = len(page) + int(overflow.sum())
    if total > pages.limit:
        return _claimed_singly(pages, page, overflow, where=where)
    if total > len(page):
        head = np.cumsum(1 + overflow) - (1 + overflow)
        every = np.repeat(page - head, 1 + overflow) + np.arange(total, dtype=np.int64)
    if not pages.claimed[every].any():
        around = pages.claimed[every.min(initial=pages.limit) : every.max(initial=0) + 1]
        before = np.count_nonzero(around)
        pages.claimed[every] = True
        if np.count_nonzero(around) - before == total:
            return np.ones(len(page), dtype=np.bool_)
        pages.claimed[every] = False
    return _claimed_singly(pages, page, overflow, where=where)


def _claimed_singly(pages: Pages, page: Ints, overflow: Ints, *, where: str) -> Flags:
    free = np.ones(len(page), dtype=np.bool_)
    for index, (begin, more) in enumerate(zip(page.tolist(), overflow.tolist(), strict=True)):
        if pages.claimed[begin : begin + more + 1].any():
            free[index] = False
            pages.findings.lost("page.shared", f"{where}, page {begin}", "the page is referenced more than once")
        else:
            pages.claimed[begin : begin + more + 1] = True
    return free


def _joined(first: _Level[K], second: _Level[K], index: Ints) -> _Level[K]:
    page, branch, count, overflow = (
        np.concatenate([getattr(level, name) for level in (first, second)])[index]
        for name in ("page", "branch", "count", "overflow")
    )
    lower = type(first.lower).joined([first.lower, second.lower])
    fence = type(first.lower).joined([first.fence, second.fence])
    return _Level(page, branch, count, overflow, lower.take(index), fence.take(index))
