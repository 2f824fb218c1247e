"""Walk a bucket's B+tree level by level, validating pages in batches with numpy.

Page elements:

- bbolt stores keys and values after a page's element table, in order and without gaps (node.go, write;
  common/inode.go). This layout is verified with two comparisons per element.
- A page with a different layout is checked individually. If its elements are out of bounds or overlap, they are
  skipped. If they are valid, they are read and a warning is reported.
- The returned elements never overlap or extend outside their page, so reading all of them takes at most one pass over
  the file.

Traversal:

- Each page in the file is visited at most once. Visited pages are marked in `Pages.claimed` to detect cycles and pages
  with two parents.
- A page with an invalid ID, type, size or element table is reported and skipped.
- Every key in a subtree must be greater than or equal to the subtree's separator key, and less than the next separator
  key (bbolt tx_check.go, recursivelyCheckPageKeyOrder). This module checks the key order in branches. The order in
  leaves is checked when their records are read.
- Leaves may be at different depths. A tree with more than 64 levels is reported as damaged, because real trees have
  fewer than ten.
- Because most pages are leaves, `walk_above_leaves` postpones reading leaf headers until the records are read in
  parallel. This requires a balanced tree, which bbolt always writes. If reading the records raises UnevenTree, the
  caller must start again with `walk`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, fields, replace
from operator import is_
from typing import Generic, TypeVar

import numpy as np
from numpy.typing import NDArray

from etcd_dr.boltdb.arrays import Flags, Image, Ints, Words
from etcd_dr.boltdb.findings import Findings, format_bytes
from etcd_dr.boltdb.keys import ByteKeys, RevisionKeys
from etcd_dr.boltdb.single_pages import BRANCH_FLAG, LEAF_FLAG
from etcd_dr.boltdb.window import Window

HEADER_BYTES = 16
ELEMENT_BYTES = 16

_LEAF_ELEMENTS = np.dtype([("flags", "<u4"), ("pos", "<u4"), ("key_size", "<u4"), ("value_size", "<u4")])
_NO_FLAGS = np.zeros(1, dtype=np.uint64)
BRANCH_ELEMENTS = np.dtype([("pos", "<u4"), ("key_size", "<u4"), ("child", "<u8")])
"""The layout of an element in a branch page. `pos` is the offset of the key relative to the element."""
MAX_DEPTH = 64
PAGE_HEADERS = np.dtype([("id", "<u8"), ("flags", "<u2"), ("count", "<u2"), ("overflow", "<u4")])
_BRANCH_BATCH_SIZE = 512
_SAMPLED_LEAVES = 64
_MAX_CACHED_LEAVES = 400_000
"""The maximum number of leaves for which the list of leaves is cached.

The cache uses up to 10 MB and reduces the run time by about 10%.
"""
K = TypeVar("K", RevisionKeys, ByteKeys)
"""The type of a key array: `RevisionKeys` for the `key` bucket, and `ByteKeys` for all other buckets."""


@dataclass(frozen=True, slots=True)
class PageSpans:
    """The locations and element counts of a batch of pages. The counts are already bounds-checked."""

    page: Ints
    offset: Ints
    count: Ints
    span: Ints
    """The size of each page in bytes, including its overflow pages."""

    def part(self, start: int, end: int) -> PageSpans:
        return self.take(slice(start, end))

    def take(self, index: Ints | slice) -> PageSpans:
        return PageSpans(self.page[index], self.offset[index], self.count[index], self.span[index])

    @classmethod
    def concatenate(cls, parts: Sequence[PageSpans]) -> PageSpans:
        return cls(*(np.concatenate([getattr(part, column.name) for part in parts]) for column in fields(cls)))

    def __len__(self) -> int:
        return len(self.page)


@dataclass(frozen=True, slots=True)
class Elements:
    """The decoded elements of a batch of pages. `start` holds the key offsets. Each value follows its key."""

    page_index: Ints
    """The index of each element's page within the batch."""
    start: Ints
    key_size: Ints
    end: Ints
    """The exclusive end offset of each value."""
    extra: Words
    """The element flags for a leaf, or the child page ID for a branch."""

    def select(self, mask: Flags) -> Elements:
        return Elements(self.page_index[mask], self.start[mask], self.key_size[mask], self.end[mask], self.extra[mask])

    def __len__(self) -> int:
        return len(self.page_index)


def read_elements(image: Image, pages: PageSpans, *, leaf: bool, where: str, findings: Findings) -> Elements:
    """Decode the elements of the pages in order. Damaged pages are reported and skipped."""
    first = np.cumsum(pages.count) - pages.count
    total = int(pages.count.sum())
    owner = np.repeat(np.arange(len(pages), dtype=np.int64), pages.count)
    element_offset = np.repeat(pages.offset + HEADER_BYTES - ELEMENT_BYTES * first, pages.count)
    element_offset += np.arange(total, dtype=np.int64) * ELEMENT_BYTES
    if (pages.offset % ELEMENT_BYTES).any():  # The page of an inline bucket can start at any offset.
        raw = image.gather(element_offset, ELEMENT_BYTES)
    else:
        raw = image.gather_aligned(element_offset, ELEMENT_BYTES)

    table = raw.reshape(-1).view(_LEAF_ELEMENTS if leaf else BRANCH_ELEMENTS)
    start = element_offset + table["pos"]
    key_size = table["key_size"].astype(np.int64)
    end = start + key_size
    if leaf:
        end += table["value_size"]
        extra = table["flags"] if table["flags"].any() else _NO_FLAGS
    else:
        extra = table["child"]
    extra = np.broadcast_to(extra, total).astype(np.uint64, copy=False)
    elements = Elements(owner, start, key_size, end, extra)
    return _drop_damaged_pages(pages, elements, first, where=where, findings=findings)


def _drop_damaged_pages(
    pages: PageSpans, elements: Elements, first: Ints, *, where: str, findings: Findings
) -> Elements:
    if len(elements) == 0:
        return elements
    nonempty = pages.count > 0
    firsts = first[nonempty]
    lasts = (first + pages.count - 1)[nonempty]
    misplaced = np.empty(len(elements), dtype=np.bool_)
    np.not_equal(elements.start[1:], elements.end[:-1], out=misplaced[1:])
    table_end = (pages.offset + HEADER_BYTES + ELEMENT_BYTES * pages.count)[nonempty]
    misplaced[firsts] = elements.start[firsts] != table_end
    beyond = elements.end[lasts] > (pages.offset + pages.span)[nonempty]
    if not misplaced.any() and not beyond.any() and elements.key_size.min() > 0:
        return elements

    suspects = np.union1d(elements.page_index[misplaced | (elements.key_size == 0)], elements.page_index[lasts[beyond]])
    lost = [
        suspect
        for suspect in suspects.tolist()
        if not _is_readable(pages, suspect, elements, int(first[suspect]), where=where, findings=findings)
    ]
    return elements.select(~np.isin(elements.page_index, np.array(lost, dtype=np.int64))) if lost else elements


def _is_readable(
    pages: PageSpans, suspect: int, elements: Elements, first: int, *, where: str, findings: Findings
) -> bool:
    """Check a page with a nonstandard layout, report any problems, and return whether it is readable."""
    count = int(pages.count[suspect])
    where = f"{where}, page {pages.page[suspect]}"
    table_end = int(pages.offset[suspect]) + HEADER_BYTES + ELEMENT_BYTES * count
    page_end = int(pages.offset[suspect] + pages.span[suspect])
    start = elements.start[first : first + count]
    end = elements.end[first : first + count]
    outside = np.flatnonzero((start < table_end) | (end > page_end))
    if len(outside):
        findings.unreadable(
            "element.bounds",
            f"{where}, element {outside[0]}",
            f"damaged page: element data is out of bounds ({len(outside)} of {count} elements)",
        )
        return False
    by_offset = np.argsort(start, kind="stable")
    if (end[by_offset][:-1] > start[by_offset][1:]).any():
        findings.unreadable("element.overlap", where, "elements overlap")
        return False
    gap = int(start[0]) - table_end
    if gap and gap % ELEMENT_BYTES == 0 and (start[1:] == end[:-1]).all():
        findings.unreadable(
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
    """The pages of a database file, and the state shared by all tree traversals."""

    image: Image
    page_size: int
    high_water: int
    """The first unused page ID according to the meta page."""
    limit: int
    """The exclusive upper bound of readable page IDs. It is less than `high_water` if the file is truncated."""
    claimed: Flags
    """Whether each page below `limit` has been visited."""
    findings: Findings
    window: Window | None = None
    """The `Window` that manages the memory mapping, or None if pages are read in place and stay mapped."""

    @classmethod
    def create(
        cls, image: Image, *, page_size: int, high_water: int, findings: Findings, window: Window | None = None
    ) -> Pages:
        """Create the initial traversal state, in which only the two meta pages are marked as visited."""
        limit = min(high_water, image.data_size // page_size)
        claimed = np.zeros(limit, dtype=np.bool_)
        claimed[:2] = True
        return cls(image, page_size, high_water, limit, claimed, findings, window)

    def with_findings(self, findings: Findings) -> Pages:
        """Return a copy of this object that reports problems to `findings` but shares the same `claimed` array."""
        return replace(self, findings=findings)

    def load(self, spans: PageSpans) -> tuple[Image, PageSpans]:
        """Load the pages, copying them if necessary. Return the buffer and their offsets in it."""
        image, offset = self._load(spans.offset, spans.span)
        return image, replace(spans, offset=offset)

    def headers(self, page: Ints) -> NDArray[np.void]:
        """Read page headers without validating them. All page IDs must be below `limit`."""
        image, offset = self._load(page * self.page_size, np.full_like(page, HEADER_BYTES))
        return image.gather(offset, HEADER_BYTES).reshape(-1).view(PAGE_HEADERS)

    def _load(self, offset: Ints, size: Ints) -> tuple[Image, Ints]:
        copy = None if self.window is None else self.window.move_to(offset, size)
        if copy is None:
            return self.image, offset
        return Image(memoryview(copy), data_size=len(copy)), np.cumsum(size) - size


class UnevenTree(Exception):
    """Raised when a branch page appears on a level that was expected to contain only leaves."""


@dataclass(frozen=True, slots=True)
class Leaves(Generic[K]):
    """The leaf pages of a bucket in key order."""

    page: Ints
    lower: K
    """The separator of each leaf, which is an inclusive lower bound for its keys."""
    fence: K
    """The exclusive upper bounds of the keys in each leaf. The bound for leaf `i` is `fence[i + 1]`."""
    spans: PageSpans | None
    """The decoded page headers, or None if they have not been read yet (see `read_leaf_spans`)."""

    def __len__(self) -> int:
        return len(self.page)

    @property
    def sample(self) -> Ints:
        return self.page[:: max(1, len(self) // _SAMPLED_LEAVES)]

    def part(self, start: int, end: int) -> Leaves[K]:
        selection = slice(start, end)
        spans = None if self.spans is None else self.spans.part(start, end)
        return Leaves(self.page[selection], self.lower.take(selection), self.fence.take(selection), spans)

    def count_up_to(self: Leaves[RevisionKeys], main: int) -> int:
        """Return the number of leaves whose separator key has a main revision less than or equal to `main`."""
        return int(np.searchsorted(self.lower.main, np.uint64(main), side="right"))


@dataclass(frozen=True, slots=True)
class _Level(Generic[K]):
    page: Ints
    branch: Flags
    count: Ints
    overflow: Ints
    lower: K
    fence: K

    def select(self, mask: Flags | slice) -> _Level[K]:
        page = self.page[mask]
        branch = self.branch[mask]
        count = self.count[mask]
        overflow = self.overflow[mask]
        return _Level(page, branch, count, overflow, self.lower.take(mask), self.fence.take(mask))

    def spans(self, page_size: int) -> PageSpans:
        return PageSpans(self.page, self.page * page_size, self.count, (1 + self.overflow) * page_size)


class LazyLeaves:
    """The leaf pages of the `key` bucket, which have been marked as visited but not yet read.

    To limit memory usage for large files, only the lowest level of branch pages is stored. When a range of leaves is
    requested, their parent branches are read again.
    """

    def __init__(self, pages: Pages, level: _Level[RevisionKeys], *, where: str) -> None:
        self._pages = pages
        self._level = level
        self._where = where
        self._skipped_children: dict[int, Ints] = {}
        """Maps each branch index to the indexes of the child pages that were skipped during the traversal."""
        self._cached_leaves: Leaves[RevisionKeys] | None = None
        counts = np.zeros(len(level.page), dtype=np.int64)
        samples = []
        parts: list[tuple[Ints, RevisionKeys, RevisionKeys]] = []
        step = max(1, int(level.count.sum()) // _SAMPLED_LEAVES)
        for start in range(0, len(counts), _BRANCH_BATCH_SIZE):
            end = min(start + _BRANCH_BATCH_SIZE, len(counts))
            child, lower, fence, parent = _expand_branches(
                pages, self._branches(start, end), order=type(level.lower), where=where
            )
            _report_out_of_bounds(pages, child, where=where)
            valid = (child >= 2) & (child < pages.limit)
            page = child[valid].astype(np.int64)
            free = claim(pages, page, np.zeros_like(page), where=where)
            valid[valid.copy()] = free
            for branch in set(parent[~valid].tolist()):
                self._skipped_children[start + branch] = np.flatnonzero(~valid[parent == branch])
            counts[start:end] = np.bincount(parent[valid], minlength=end - start)
            samples.append(page[free][::step].copy())
            if level.count.sum() <= _MAX_CACHED_LEAVES:
                separators = lower.take(valid)
                parts.append((page[free], separators, separators if fence is lower else fence.take(valid)))
        if parts:
            numbers, lowers, fences = zip(*parts, strict=True)
            lower = level.lower.concatenate(lowers)
            fence = lower if all(map(is_, lowers, fences)) else lower.concatenate(fences)
            self._cached_leaves = Leaves(np.concatenate(numbers), lower, fence, None)
        self._first_leaf = np.concatenate([[0], np.cumsum(counts)])
        """The index of each branch's first leaf, followed by the total number of leaves."""
        self.sample: Ints = np.concatenate(samples)

    def __len__(self) -> int:
        return int(self._first_leaf[-1])

    def part(self, start: int, end: int) -> Leaves[RevisionKeys]:
        """Return the leaves in the non-empty index range [start, end).

        Errors in their parent pages are ignored, because they have already been reported.
        """
        if self._cached_leaves is not None:
            return self._cached_leaves.part(start, end)
        first = int(np.searchsorted(self._first_leaf, start, side="right")) - 1
        last = int(np.searchsorted(self._first_leaf, min(end, len(self))))
        level = self._branches(first, last)
        pages = self._pages.with_findings(Findings())
        parent, child, lower = _read_children(pages, level, order=type(level.lower), where=self._where)
        fence = _fences(level, parent, lower, _first_child_mask(parent))
        valid = np.ones(len(child), dtype=np.bool_)
        if self._skipped_children:
            for branch in self._skipped_children.keys() & range(first, last):
                valid[np.searchsorted(parent, branch - first) + self._skipped_children[branch]] = False
        index = np.flatnonzero(valid)[start - self._first_leaf[first] : end - self._first_leaf[first]]
        return Leaves(child[index].astype(np.int64), lower.take(index), fence.take(index), None)

    def count_up_to(self, main: int) -> int:
        branches = int(np.searchsorted(self._level.lower.main, np.uint64(main), side="right"))
        start, end = self._first_leaf[[max(branches - 1, 0), branches]].tolist()
        return int(start + (self.part(start, end).count_up_to(main) if start < end else 0))

    def _branches(self, start: int, end: int) -> _Level[RevisionKeys]:
        """Return the branch pages from index `start` through `end`.

        The page at `end` is included only to provide an upper bound for the keys.
        """
        level = self._level.select(slice(start, end + 1))
        return replace(level, branch=np.arange(len(level.page)) < end - start)


def walk(pages: Pages, root: int, *, order: type[K], where: str) -> Leaves[K]:
    """Validate all pages under `root`, mark them as visited, and return the leaf pages.

    `where` is the label that identifies the bucket when a problem is reported.
    """
    return _descend_to_leaves(pages, _visit_root(pages, root, order=order, where=where), MAX_DEPTH, where=where)


def walk_above_leaves(
    pages: Pages, root: int, *, order: type[RevisionKeys], where: str
) -> Leaves[RevisionKeys] | LazyLeaves:
    """Validate the branch pages under `root`, and return the leaf pages without reading them.

    The leaves are marked as visited. Falls back to a full traversal if the root is a leaf, or if a level contains both
    leaves and branches.
    """
    level = _visit_root(pages, root, order=order, where=where)
    levels_left = MAX_DEPTH
    while levels_left and len(level.page) and level.branch.all():
        if _is_above_leaves(pages, level):
            return LazyLeaves(pages, level, where=where)
        level = _next_level(pages, level, where=where)
        levels_left -= 1
    return _descend_to_leaves(pages, level, levels_left, where=where)


def _visit_root(pages: Pages, root: int, *, order: type[K], where: str) -> _Level[K]:
    ids = np.array([root], dtype=np.uint64)
    return _visit_pages(pages, ids, lower=order.lowest(), fence=order.lowest(), where=where, is_root=True)[0]


def _next_level(pages: Pages, level: _Level[K], *, where: str) -> _Level[K]:
    child, lower, fence, parent = _expand_branches(pages, level, order=type(level.lower), where=where)
    entered, valid = _visit_pages(pages, child, lower=lower, fence=fence, where=where, is_root=False)
    if level.branch.all():
        return entered
    # Leaves on this level keep their position among the children of the branches.
    leaf_indexes = np.flatnonzero(~level.branch)
    key_order = np.argsort(np.concatenate([leaf_indexes, parent[valid]]), kind="stable")
    return _merge_levels(level.select(~level.branch), entered, key_order)


def _descend_to_leaves(pages: Pages, level: _Level[K], levels_left: int, *, where: str) -> Leaves[K]:
    while levels_left and level.branch.any():
        level = _next_level(pages, level, where=where)
        levels_left -= 1
    if level.branch.any():
        pages.findings.unreadable("tree.depth", where, f"the tree is more than {MAX_DEPTH} levels deep")
        level = level.select(~level.branch)
    return Leaves(level.page, level.lower, level.fence, level.spans(pages.page_size))


def read_leaf_spans(pages: Pages, page: Ints, *, where: str) -> tuple[PageSpans, Ints]:
    """Read leaf page headers, and return the spans of the valid leaves and their indexes in the input array.

    The pages must already be marked as visited. Raises UnevenTree if any of them is a valid branch page.
    """
    header, is_valid = _check_headers(pages, page, where=where, is_root=False)
    if (header["flags"][is_valid] == BRANCH_FLAG).any():
        raise UnevenTree
    valid = np.flatnonzero(is_valid)
    page = page[valid]
    header = header[valid]
    span = (1 + header["overflow"].astype(np.int64)) * pages.page_size
    return PageSpans(page, page * pages.page_size, header["count"].astype(np.int64), span), valid


def _is_above_leaves(pages: Pages, level: _Level[K]) -> bool:
    """Return whether the children of `level` appear to be leaf pages.

    Both the first and last branches are sampled, in case one has a damaged child.
    """
    ends = level.select(slice(None, None, max(1, len(level.page) - 1)))
    parent, child, _ = _read_children(pages.with_findings(Findings()), ends, order=type(level.lower), where="")
    inside = child[_first_child_mask(parent) & (child >= 2) & (child < pages.limit)].astype(np.int64)
    flags = pages.headers(inside)["flags"]
    return bool(len(flags) == 0 or (flags == LEAF_FLAG).any())


def _first_child_mask(parent: Ints) -> Flags:
    is_first = np.ones(len(parent), dtype=np.bool_)
    is_first[1:] = parent[1:] != parent[:-1]
    return is_first


def _expand_branches(pages: Pages, level: _Level[K], *, order: type[K], where: str) -> tuple[Words, K, K, Ints]:
    """Check the separator keys of the branch pages on one tree level, and return their children.

    The result consists of four arrays: the children's page IDs, separator keys, upper key bounds and parent indexes.
    """
    parent, child, lower = _read_children(pages, level, order=order, where=where)
    is_first = _first_child_mask(parent)
    _check_separators(pages, level, parent, lower, is_first, where=where)
    return child, lower, _fences(level, parent, lower, is_first), parent


def _read_children(pages: Pages, level: _Level[K], *, order: type[K], where: str) -> tuple[Ints, Words, K]:
    branches = np.flatnonzero(level.branch)
    spans = level.select(level.branch).spans(pages.page_size)
    parents: list[Ints] = []
    children: list[Words] = []
    separators: list[K] = []
    # Read in batches, because a level can have one element for every leaf.
    for start in range(0, len(branches), _BRANCH_BATCH_SIZE):
        image, part = pages.load(spans.part(start, start + _BRANCH_BATCH_SIZE))
        elements = read_elements(image, part, leaf=False, where=where, findings=pages.findings)
        separator = order.read(image, elements.start, elements.key_size)
        _check_separator_form(image, elements, part, separator, where=where, findings=pages.findings)
        parents.append(branches[elements.page_index + start])
        children.append(elements.extra)
        separators.append(separator)
    return np.concatenate(parents), np.concatenate(children), order.concatenate(separators)


def _fences(level: _Level[K], parent: Ints, lower: K, is_first: Flags) -> K:
    inherited = level.fence.take(parent[is_first])
    if not inherited.sorts_before(lower.take(is_first)).any():
        return lower
    fence = type(lower).concatenate([lower])
    fence.put(is_first, inherited)
    return fence


def _check_separator_form(
    image: Image, elements: Elements, part: PageSpans, separator: K, *, where: str, findings: Findings
) -> None:
    for index in findings.sample(np.flatnonzero(separator.malformed())):
        page = part.page[elements.page_index[index]]
        start = int(elements.start[index])
        size = int(elements.key_size[index])
        key = image.view[start : start + size]
        findings.error(
            "key.malformed",
            f"{where}, page {page}",
            f"damaged branch page: key {format_bytes(key)} is not a valid revision",
        )


def _check_separators(pages: Pages, level: _Level[K], parent: Ints, lower: K, is_first: Flags, *, where: str) -> None:
    if len(parent) == 0:
        return
    is_too_low = is_first & lower.sorts_before(level.lower.take(parent))
    upper = type(lower).concatenate([lower.take(slice(1, None)), lower.take(slice(0, 1))])
    is_last = np.roll(is_first, -1)
    has_upper = ~is_last | (parent + 1 < len(level.page))
    upper.put(is_last, level.fence.take(np.minimum(parent[is_last] + 1, len(level.page) - 1)))
    is_below_upper = ~has_upper | lower.sorts_before(upper)
    for index in pages.findings.sample(np.flatnonzero(is_too_low | ~is_below_upper)):
        pages.findings.error(
            "key.order",
            f"{where}, page {level.page[parent[index]]}",
            f"damaged branch page: key {lower.text(index)} is out of order",
        )


def _visit_pages(pages: Pages, ids: Words, *, lower: K, fence: K, where: str, is_root: bool) -> tuple[_Level[K], Ints]:
    """Validate pages and mark them as visited. Return the valid pages and their indexes in `ids`."""
    valid = np.flatnonzero((ids >= 2) & (ids < pages.limit))
    _report_out_of_bounds(pages, ids, where=where)
    page = ids[valid].astype(np.int64)
    header, is_valid = _check_headers(pages, page, where=where, is_root=is_root)
    valid = valid[is_valid]
    page = page[is_valid]
    header = header[is_valid]
    overflow = header["overflow"].astype(np.int64)
    free = claim(pages, page, overflow, where=where)
    index = valid[free]
    header = header[free]
    branch = header["flags"] == BRANCH_FLAG
    count = header["count"].astype(np.int64)
    return _Level(page[free], branch, count, overflow[free], lower.take(index), fence.take(index)), index


def _check_headers(pages: Pages, page: Ints, *, where: str, is_root: bool) -> tuple[NDArray[np.void], Flags]:
    header = pages.headers(page)
    count = header["count"].astype(np.int64)
    overflow = header["overflow"].astype(np.int64)
    branch = header["flags"] == BRANCH_FLAG
    is_valid = header["id"] == page.astype(np.uint64)
    is_valid &= branch | (header["flags"] == LEAF_FLAG)
    is_valid &= page + overflow < pages.limit
    is_valid &= HEADER_BYTES + ELEMENT_BYTES * count <= (1 + overflow) * pages.page_size
    is_valid &= (count > 0) | (is_root & ~branch)
    for index in pages.findings.sample(np.flatnonzero(~is_valid)):
        _report_header(pages, int(page[index]), header[index], where=where)
    return header, is_valid


def _report_out_of_bounds(pages: Pages, ids: Words, *, where: str) -> None:
    for index in pages.findings.sample(np.flatnonzero((ids < 2) | (ids >= pages.limit))):
        page = int(ids[index])
        if 2 <= page < pages.high_water:
            pages.findings.unreadable("page.missing", f"{where}, page {page}", "the page is beyond the end of the file")
        else:
            pages.findings.unreadable(
                "page.out_of_bounds",
                f"{where}, page {page}",
                f"the page ID is outside the valid range of 2 to {pages.high_water - 1}",
            )


def _report_header(pages: Pages, page: int, header: np.void, *, where: str) -> None:
    location = f"{where}, page {page}"
    flags = int(header["flags"])
    count = int(header["count"])
    overflow = int(header["overflow"])
    if int(header["id"]) != page:
        pages.findings.unreadable(
            "page.self_id", location, f"the page header has the wrong page ID ({int(header['id'])})"
        )
    elif flags not in (BRANCH_FLAG, LEAF_FLAG):
        pages.findings.unreadable(
            "page.type", location, f"invalid page flags {flags:#06x}, expected a branch or leaf page"
        )
    elif page + overflow >= pages.limit:
        pages.findings.unreadable(
            "page.overflow", location, f"invalid overflow count {overflow} (the last page is {pages.limit - 1})"
        )
    elif count == 0:
        pages.findings.unreadable("page.empty", location, "the page has no elements")
    else:
        pages.findings.unreadable(
            "page.count", location, f"the element count ({count}) exceeds the capacity of the page"
        )


def claim(pages: Pages, page: Ints, overflow: Ints, *, where: str) -> Flags:
    """Mark pages and their overflow pages as visited, and return a mask of the newly visited pages."""
    page_ids = page
    total = len(page) + int(overflow.sum())
    if total > pages.limit:
        return _claim_individually(pages, page, overflow, where=where)
    if total > len(page):
        head = np.cumsum(1 + overflow) - (1 + overflow)
        page_ids = np.repeat(page - head, 1 + overflow) + np.arange(total, dtype=np.int64)
    if not pages.claimed[page_ids].any():
        claimed_range = pages.claimed[page_ids.min(initial=pages.limit) : page_ids.max(initial=0) + 1]
        before = np.count_nonzero(claimed_range)
        pages.claimed[page_ids] = True
        if np.count_nonzero(claimed_range) - before == total:
            return np.ones(len(page), dtype=np.bool_)
        pages.claimed[page_ids] = False
    return _claim_individually(pages, page, overflow, where=where)


def _claim_individually(pages: Pages, page: Ints, overflow: Ints, *, where: str) -> Flags:
    free = np.ones(len(page), dtype=np.bool_)
    for index, (start, overflow_count) in enumerate(zip(page.tolist(), overflow.tolist(), strict=True)):
        if pages.claimed[start : start + overflow_count + 1].any():
            free[index] = False
            pages.findings.unreadable("page.shared", f"{where}, page {start}", "the page is referenced more than once")
        else:
            pages.claimed[start : start + overflow_count + 1] = True
    return free


def _merge_levels(first: _Level[K], second: _Level[K], index: Ints) -> _Level[K]:
    page = np.concatenate([first.page, second.page])[index]
    branch = np.concatenate([first.branch, second.branch])[index]
    count = np.concatenate([first.count, second.count])[index]
    overflow = np.concatenate([first.overflow, second.overflow])[index]
    lower = type(first.lower).concatenate([first.lower, second.lower])
    fence = type(first.lower).concatenate([first.fence, second.fence])
    return _Level(page, branch, count, overflow, lower.take(index), fence.take(index))
