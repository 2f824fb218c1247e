"""Read the key history from the intact pages of a damaged database.

1. Walk the `key` bucket of the newest transaction. An invalid page leaves a gap between two keys of its parent.
2. If the previous transaction is less damaged, use it instead. If neither has a readable root page, use the newest root
   page that a scan finds. In both cases, all later revisions are a gap. bbolt may have reused the pages of a scanned
   root for a part of a later tree, so the revisions before and after its records are gaps too.
3. Scan the file for leaves with records in the gaps.

A record never changes, so a record on a free page is a version that its key really had. However, the key may have been
deleted since, and compaction removes the tombstone. A scan therefore never closes a gap. It is also not used for the
compacted revisions of a single lost leaf, because every remaining copy of that leaf is outdated.

bbolt has no checksums for data pages, so damage that is confined to a value cannot be detected. Pages are copied instead
of mapped, so that a read error only loses a page. Less than 100 bytes of memory are used for each leaf.
"""

from __future__ import annotations

import heapq
import os
import struct
from array import array
from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from itertools import count, pairwise
from operator import attrgetter, itemgetter
from pathlib import Path
from typing import NamedTuple

from etcd_dr.boltdb.contents import DatabaseMetadata
from etcd_dr.boltdb.findings import Findings
from etcd_dr.boltdb.peek import FileVersions, Record, iter_bucket_elements, iter_leaf_elements, open_bucket, revision_of
from etcd_dr.boltdb.single_pages import (
    BRANCH_FLAG,
    BUCKET_FLAG,
    FREELIST_FLAG,
    HEAD_BYTES,
    LEAF_FLAG,
    MAX_DEPTH,
    NO_FREELIST,
    PAGE_HEADER,
    Meta,
    PageReader,
    PeekFailed,
    ReadAt,
    TreePage,
    read_metas,
)
from etcd_dr.boltdb.source import open_source
from etcd_dr.domain.cluster import INITIAL_REVISION
from etcd_dr.domain.keys.damage import DatabaseDamage, LostRevisions, merge_ranges

_PAGE_SIZES = (4096, 16384, 65536, 8192, 32768)
"""The page sizes to try if both meta pages are lost. bbolt uses the page size of the operating system."""
_REVISION = struct.Struct(">QcQ")
_SCANNED_LEAF = struct.Struct(">17sQ")
"""The last revision key of a leaf and its page ID. In this form, leaves sort by revision and use little memory."""
_LOWEST = _REVISION.pack(1, b"_", 0)
_HIGHEST = b"\x80"
_FIRST_REVISION = INITIAL_REVISION + 1
_STOP_INTERVAL_PAGES = 1024


class _Gap(NamedTuple):
    """The revision keys from `start` up to, but not including, `end`. `depth` is the tree level of the lost page."""

    start: bytes
    end: bytes
    depth: int = 0

    @property
    def revisions(self) -> LostRevisions:
        first = revision_of(self.start)
        if self.end == _HIGHEST:
            return LostRevisions(first, None)
        main, _, sub = _REVISION.unpack_from(self.end)
        return LostRevisions(first, max(first, main if sub else main - 1))


class _Root(NamedTuple):
    """The root page of one transaction. `key_bucket` is the header of the `key` bucket."""

    page: int
    key_bucket: bytes
    metadata: DatabaseMetadata


@dataclass
class _Tree:
    """The valid leaves of one transaction's `key` bucket, and the gaps between them. Both are in revision order."""

    metadata: DatabaseMetadata
    leaves: array[int] = field(default_factory=lambda: array("q"))
    inline: Sequence[Record] = ()
    gaps: list[_Gap] = field(default_factory=list)
    lost_pages: set[int] = field(default_factory=set)
    leaf_depth: int | None = None
    first_key: bytes = b""
    last_key: bytes = b""

    @property
    def revision(self) -> int:
        return max(1, self.metadata.compact_revision, revision_of(self.last_key))

    @property
    def has_end(self) -> bool:
        return not self.gaps or self.gaps[-1].end != _HIGHEST


class _Pages:
    """Reads and validates pages of one size."""

    def __init__(self, read_at: ReadAt, *, page_size: int, size_bytes: int, stop: Callable[[], object]) -> None:
        self._read_at = read_at
        self._page_size = page_size
        self._stop = stop
        self._count = size_bytes // page_size
        self._reader = PageReader(read_at, Meta(page_size, 0, NO_FREELIST, self._count, 0))
        self._is_validated = bytearray(self._count)

    def _header(self, number: int) -> tuple[int, int] | None:
        """Return the flags and overflow count of a page, or None if it has no header with its own ID."""
        raw = self._read_at(number * self._page_size, PAGE_HEADER.size) if 2 <= number < self._count else b""
        if len(raw) < PAGE_HEADER.size:
            return None
        stored_id, flags, _, overflow = PAGE_HEADER.unpack(raw)
        return (flags, overflow) if stored_id == number and flags in (BRANCH_FLAG, LEAF_FLAG, FREELIST_FLAG) else None

    def page(self, number: int) -> TreePage:
        self._stop()
        header = self._header(number)
        if header is None or number + header[1] >= self._count:
            raise PeekFailed(f"page {number} has an invalid header")
        if any(self._header(number + extra) for extra in range(1, header[1] + 1)):
            raise PeekFailed(f"an overflow page of page {number} has been reused")
        return self._reader.page(number)

    def records(self, page: TreePage, number: int | None = None) -> list[Record]:
        """Return the records of a leaf, newest first. Raises PeekFailed if any of them is invalid.

        An invalid record can follow one whose value is damaged, so a leaf is used either completely or not at all.
        """
        if page.is_branch or not page.has_standard_layout():
            raise PeekFailed("not a valid leaf")
        records = page.records_backwards()
        if number is None or not self._is_validated[number]:
            _require_valid_records(records)
        if number is not None:
            self._is_validated[number] = True
        return records

    def reread(self, number: int) -> list[Record]:
        """Return the records of a validated leaf. The values are copied, so that they do not keep the page in memory."""
        self._stop()
        return [(key, memoryview(bytes(value))) for key, value in self._reader.page(number).records_backwards()]

    def root(self, number: int) -> _Root | None:
        metadata = DatabaseMetadata(Findings())
        try:
            elements = iter_leaf_elements(self._reader, number)
            buckets = {element.key: element.value for element in elements if element.is_bucket}
            if b"key" not in buckets or b"meta" not in buckets:
                return None
            open_bucket(buckets[b"key"])
            for name in {b"meta", b"auth"} & buckets.keys():
                for element in iter_bucket_elements(self._reader, buckets[name]):
                    metadata.add_record(name, element.key, memoryview(element.value))
        except PeekFailed:
            return None
        return None if metadata.findings.error_count else _Root(number, buckets[b"key"], metadata)

    def scan(self) -> Iterator[tuple[int, TreePage]]:
        """Yield every leaf that has elements, including the leaves on free pages."""
        for number in range(2, self._count):
            if number % _STOP_INTERVAL_PAGES == 0:
                self._stop()
            header = self._header(number)
            if header is not None and header[0] == LEAF_FLAG:
                with suppress(PeekFailed):
                    if (page := self.page(number)).count:
                        yield number, page

    def find_newest_root(self) -> _Root | None:
        roots = (self.root(number) for number, page in self.scan() if page.first_flags & BUCKET_FLAG)
        return max(filter(None, roots), key=_progress, default=None)


def _progress(root: _Root) -> tuple[int, int, int]:
    metadata = root.metadata
    return metadata.consistent_index or 0, metadata.compact_revision, metadata.finished_compact_revision or 0


def _is_tombstone(key: bytes) -> bool:
    return len(key) > _REVISION.size


def _require_ascending_revisions(keys: Sequence[bytes]) -> None:
    are_revisions = all(
        len(key) >= _REVISION.size and key[8:9] == b"_" and key[_REVISION.size :] in (b"", b"t") and key < _HIGHEST
        for key in keys
    )
    if not are_revisions or any(first >= second for first, second in pairwise(keys)):
        raise PeekFailed("the keys are not ascending revisions")


def _require_valid_records(records: Sequence[Record]) -> None:
    from etcd_dr.boltdb.keyvalue import validate_record  # noqa: PLC0415 - numpy must load after `examine` has forked

    _require_ascending_revisions([key for key, _ in reversed(records)])
    for key, value in records:
        if validate_record(value, main=revision_of(key), is_tombstone=_is_tombstone(key)):
            raise PeekFailed("the leaf has an invalid record")


def _after(revision: int) -> bytes:
    return _REVISION.pack(revision + 1, b"_", 0)


def _walk(pages: _Pages, root: _Root) -> _Tree:
    tree = _Tree(root.metadata)
    inline, root_page = open_bucket(root.key_bucket)
    pending = [(root_page, _Gap(_LOWEST, _HIGHEST, 1))]
    # The ranges of siblings are disjoint and the depth is limited, so a cycle or a shared page cannot prolong the walk.
    while pending:
        number, bounds = pending.pop()
        try:
            if inline is not None:
                tree.inline = pages.records(inline)
                tree.last_key = tree.inline[0][0] if tree.inline else b""
            elif (page := pages.page(number)).is_branch:
                children = _children(page, bounds)
                tree.first_key = tree.first_key or children[0][1].start
                pending += reversed(children)
            else:
                _add_leaf(tree, number, [key for key, _ in reversed(pages.records(page, number))], bounds)
        except PeekFailed:
            tree.lost_pages.add(number or root.page)
            tree.gaps.append(bounds)
    # No parent confirms the first page. If uncompacted revisions precede it, it is an older page from a lower level.
    if revision_of(tree.first_key) > max(1, tree.metadata.compact_revision) + 1:
        tree.lost_pages.add(root_page)
        _distrust_ends(tree)
    return tree


def _distrust_ends(tree: _Tree) -> None:
    """Add the gaps around a tree that may be only a part of the `key` bucket."""
    if revision_of(tree.first_key) > _FIRST_REVISION and not (tree.gaps and tree.gaps[0].start == _LOWEST):
        tree.gaps.insert(0, _Gap(_LOWEST, tree.first_key))
    if tree.has_end:
        tree.gaps.append(_Gap(_after(max(1, revision_of(tree.last_key))), _HIGHEST))


def _require_bounds(keys: Sequence[bytes], bounds: _Gap) -> None:
    """Reject an older page that a lost write has left in place. A parent stores the first key of each child."""
    if bounds.depth > 1 and (not keys or keys[0] != bounds.start or keys[-1] >= bounds.end):
        raise PeekFailed("the page does not belong to its parent")


def _children(page: TreePage, bounds: _Gap) -> list[tuple[int, _Gap]]:
    if bounds.depth == MAX_DEPTH or not page.has_standard_layout():
        raise PeekFailed("not a valid branch")
    keys = [element.key for element in page.elements()]
    _require_ascending_revisions(keys)
    _require_bounds(keys, bounds)
    ranges = (_Gap(start, end, bounds.depth + 1) for start, end in pairwise([*keys, bounds.end]))
    return list(zip(page.children(), ranges, strict=True))


def _add_leaf(tree: _Tree, number: int, keys: Sequence[bytes], bounds: _Gap) -> None:
    _require_bounds(keys, bounds)
    if not keys:
        return
    tree.leaves.append(number)
    tree.leaf_depth = bounds.depth
    tree.first_key = tree.first_key or keys[0]
    tree.last_key = keys[-1]
    # Every uncompacted revision has a record. If one is absent, this leaf is an older and shorter copy.
    if bounds.end != _HIGHEST and revision_of(bounds.end) > tree.revision + 1:
        tree.lost_pages.add(number)
        tree.gaps.append(_Gap(keys[-1] + b"\xff", bounds.end))


class _UnlinkedLeaves:
    """The records in the gaps of a tree that a scan of the file finds."""

    def __init__(self, pages: _Pages, gaps: Sequence[_Gap]) -> None:
        self._pages = pages
        self._gaps = gaps
        self._leaves: list[bytes] = []
        for number, page in pages.scan() if gaps else ():
            with suppress(PeekFailed):
                first, last = (page.element(index).key for index in (0, page.count - 1))
                if self._overlaps_gap(first, last) and pages.records(page, number):
                    self._leaves.append(_SCANNED_LEAF.pack(last, number))
        self._leaves.sort(reverse=True)

    def _overlaps_gap(self, first: bytes, last: bytes) -> bool:
        index = bisect_right(self._gaps, first, key=attrgetter("end"))
        return index < len(self._gaps) and self._gaps[index].start <= last

    def __iter__(self) -> Iterator[Record]:
        """Yield each record once, newest first.

        If a leaf has records before and after a revision but lacks it, then compaction has removed that record, and it
        is omitted. Tombstones are always yielded, because they hide older versions on other free pages.
        """
        # The heap has the newest remaining record of each leaf that spans the current revision.
        heap: list[tuple[int, int, Record, Iterator[Record]]] = []
        serial_numbers = count()

        def push_next(records: Iterator[Record]) -> None:
            if (record := next(records, None)) is not None:
                heapq.heappush(heap, (_rank(record[0]), next(serial_numbers), record, records))

        leaves = map(_SCANNED_LEAF.unpack, self._leaves)
        leaf = next(leaves, None)
        while heap or leaf:
            while leaf and (not heap or _rank(leaf[0]) <= heap[0][0]):
                push_next(iter(self._pages.reread(leaf[1])))
                leaf = next(leaves, None)
            rank, _, (key, value), _ = heap[0]
            holders = []
            while heap and heap[0][0] == rank:
                holders.append(heapq.heappop(heap)[3])
            if (not heap or _is_tombstone(key)) and self._overlaps_gap(key, key):
                yield key, value
            for records in holders:
                push_next(records)


def _rank(key: bytes) -> int:
    return -int.from_bytes(key[: _REVISION.size])


class SalvagedVersions(FileVersions):
    """The key history in the readable records of a damaged database."""

    def __init__(
        self, records: Callable[[], Iterator[Record]], damage: DatabaseDamage, *, compact_revision: int
    ) -> None:
        self._read_records = records
        self.damage = damage
        self._set_revisions(compact_revision=compact_revision, unique_up_to_revision=0)

    def records(self) -> Iterator[Record]:
        return self._read_records()

    def is_complete_at(self, revision: int) -> bool:
        return super().is_complete_at(revision) and not self.damage.affects(0, revision)


class Checkpoint(NamedTuple):
    """A Raft index, and the revision that the database had after it applied this index."""

    raft_index: int
    revision: int


@dataclass(frozen=True, slots=True)
class Salvage:
    """The readable part of a database.

    Attributes:
        checkpoint: The point from which the WAL can be replayed, if it is known.
        applied_index: The highest Raft index that the database is known to have applied, or 0.
        is_newest: Whether the checkpoint is known to be from the last transaction.
    """

    versions: SalvagedVersions
    checkpoint: Checkpoint | None
    applied_index: int
    is_newest: bool
    is_auth_enabled: bool


def has_meta_page(path: Path) -> bool:
    """Return whether a file has a valid meta page. Raises FileUnreadable."""
    with open_source(path) as source:
        return bool(read_metas(memoryview(source.read([0], [min(HEAD_BYTES, source.size)])[0])))


@contextmanager
def open_salvage(path: Path, *, problem: str, stop: Callable[[], object]) -> Iterator[Salvage | None]:
    """Open a damaged database, or yield None if it has no readable record. Raises FileUnreadable."""
    with open_source(path) as source:

        def read_at(offset: int, count_bytes: int) -> bytes:
            with suppress(OSError):
                if source.fd is not None:
                    return os.pread(source.fd, count_bytes, offset)
            return b""

        metas = read_metas(memoryview(read_at(0, HEAD_BYTES)))
        salvage = None
        for page_size in [metas[0].page_size] if metas else _PAGE_SIZES:
            pages = _Pages(read_at, page_size=page_size, size_bytes=source.data_size, stop=stop)
            # Both meta pages of a snapshot describe the same transaction (bbolt tx.go, WriteTo).
            has_newest_meta = len(metas) == 2 or (bool(metas) and source.has_trailer)
            if salvage := _salvage(pages, metas, has_newest_meta=has_newest_meta, problem=problem):
                break
        yield salvage


def _salvage(pages: _Pages, metas: Sequence[Meta], *, has_newest_meta: bool, problem: str) -> Salvage | None:
    roots = {number: pages.root(number) for number in dict.fromkeys(meta.root for meta in metas)}
    trees = [_walk(pages, root) for root in roots.values() if root is not None]
    lost_page_count = 2 - len(metas) + sum(root is None for root in roots.values())
    checkpoint = None
    is_newest = False
    if trees:
        tree = _choose_tree(trees[0], trees[-1])
        is_newest = has_newest_meta and tree is trees[0] and roots[metas[0].root] is not None
        if tree.has_end and tree.metadata.consistent_index is not None:
            checkpoint = Checkpoint(tree.metadata.consistent_index, tree.revision)
    elif root := pages.find_newest_root():
        tree = _walk(pages, root)
        _distrust_ends(tree)
    else:
        tree = _Tree(DatabaseMetadata(Findings()), gaps=[_Gap(_LOWEST, _HIGHEST)])
    newest = trees[0] if trees else tree
    lost_page_count += len(tree.lost_pages | newest.lost_pages)

    gaps = tree.gaps
    if not is_newest and tree.has_end:
        gaps = [*gaps, _Gap(_after(tree.revision), _HIGHEST)]
    compact_revision = tree.metadata.compact_revision
    unlinked = _UnlinkedLeaves(pages, _searchable_gaps(tree) if is_newest else gaps)

    def linked_records() -> Iterator[Record]:
        yield from tree.inline
        for number in reversed(tree.leaves):
            yield from pages.reread(number)

    def records() -> Iterator[Record]:
        return heapq.merge(linked_records(), unlinked, key=itemgetter(0), reverse=True)

    if next(records(), None) is None:
        return None
    damage = DatabaseDamage(problem, lost_page_count, merge_ranges(gap.revisions for gap in gaps))
    if next(iter(unlinked), None) is not None:
        damage = replace(damage, has_unlinked_pages=True)
    versions = SalvagedVersions(records, damage, compact_revision=compact_revision)
    return Salvage(versions, checkpoint, newest.metadata.consistent_index or 0, is_newest, newest.metadata.auth_enabled)


def _choose_tree(newest: _Tree, previous: _Tree) -> _Tree:
    """Return the previous transaction if the newest one was only partly written."""
    if not previous.lost_pages <= newest.lost_pages:
        return newest
    return previous if previous.lost_pages != newest.lost_pages or previous.revision > newest.revision else newest


def _searchable_gaps(tree: _Tree) -> list[_Gap]:
    """Return the gaps of the newest transaction without the compacted revisions of lost leaves."""
    uncompacted = _after(max(0, tree.metadata.compact_revision))
    gaps = (
        gap._replace(start=max(gap.start, uncompacted)) if gap.depth == tree.leaf_depth else gap for gap in tree.gaps
    )
    return [gap for gap in gaps if gap.start < gap.end]
