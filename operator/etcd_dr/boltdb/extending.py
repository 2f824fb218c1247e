"""Append records to a copy of a database that the caller created for this purpose.

1. New records sort after all existing records, so they become new leaves at the end of the file. They are encoded in
   batches, because per-record encoding would dominate the run time.
2. The last branch on each level of the tree is rewritten to include the new pages. With a `CompactionPlan`, the last
   existing leaves are also rewritten.
3. The root bucket and any replaced buckets, such as `lease`, are rewritten.
4. Both meta pages are updated (bbolt meta.go, Write). No freelist is stored, so bbolt rebuilds it.

Pages are filled to 90%, as bbolt does for append-only buckets. If `extend_database` is interrupted, the file is
unusable.
"""

from __future__ import annotations

import os
import shlex
import struct
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from etcd_dr.boltdb.arrays import Ints
from etcd_dr.boltdb.findings import Findings
from etcd_dr.boltdb.keys import TOMBSTONE_KEY
from etcd_dr.boltdb.peek import leaves_below
from etcd_dr.boltdb.records import LeftOut, NewRecords, Rows
from etcd_dr.boltdb.single_pages import (
    BRANCH_FLAG,
    BUCKET_FLAG,
    HEAD_BYTES,
    IN_BUCKET,
    LEAF_ELEMENT,
    LEAF_FLAG,
    MAGIC,
    MAX_DEPTH,
    META_FLAG,
    NO_FREELIST,
    PAGE_HEADER,
    VERSION,
    Meta,
    Page,
    PageReader,
    PeekFailed,
    fnv1a,
    read_meta,
)
from etcd_dr.boltdb.tree import BRANCH_ELEMENTS, PAGE_HEADERS
from etcd_dr.errors import SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint

_MOST_ELEMENTS = 0xFFFF
_META_HEAD = struct.Struct("<IIIIQQQQQ")  # magic, version, page size, flags, root, sequence, freelist, pages, txid
_FILL = 0.9
_WRITTEN_AT_ONCE = 4 << 20
_Child = tuple[bytes, int]
"""The first key of a subtree and the ID of its root page."""
_Row = tuple[int, bytes, bytes]
"""An element of a leaf: its flags, key and value."""
_ROWS_AT_ONCE = 1 << 13


@dataclass(frozen=True, slots=True)
class _NewLeaves:
    """A batch of consecutive leaves that have been allocated but not yet written.

    `part` selects the rows, and `boundaries` divides them into leaves. `pages` holds the page count of each leaf.
    """

    rows: Rows
    part: Ints | slice
    borders: list[int]
    pages: Ints
    begin: int

    @property
    def numbers(self) -> Ints:
        return self.begin + np.cumsum(self.pages) - self.pages


def _page_borders(cumulative_sizes: list[int], capacity: int) -> list[int]:
    """Return the row indexes of the page boundaries, given the cumulative row sizes in bytes."""
    boundaries = [0]
    preceding_bytes = 0
    while boundaries[-1] < len(cumulative_sizes):
        last = bisect_right(cumulative_sizes, preceding_bytes + capacity, lo=boundaries[-1])
        boundaries.append(min(max(last, boundaries[-1] + 1), boundaries[-1] + _MOST_ELEMENTS))
        preceding_bytes = cumulative_sizes[boundaries[-1] - 1]
    return boundaries


def _image_of(leaves: _NewLeaves, *, page_size: int) -> memoryview:
    boundaries = np.array(leaves.borders)
    rows = leaves.rows.take(leaves.part).take(slice(leaves.borders[-1]))
    count = np.diff(boundaries)
    headers = np.zeros(len(leaves.pages), dtype=PAGE_HEADERS)
    headers["id"] = leaves.numbers
    headers["flags"] = LEAF_FLAG
    headers["count"] = count
    headers["overflow"] = leaves.pages - 1
    page = (leaves.numbers - leaves.begin) * page_size
    # A page consists of a header, the element table, and alternating keys and values.
    table_end = np.repeat(page + PAGE_HEADER.size + LEAF_ELEMENT.size * count, count)
    preceding_bytes = np.cumsum(rows.size) - rows.size
    key_offset = table_end + preceding_bytes - np.repeat(preceding_bytes[boundaries[:-1]], count)
    element = table_end - LEAF_ELEMENT.size * (np.repeat(boundaries[1:], count) - np.arange(len(rows)))
    elements = np.zeros((len(rows), 4), dtype="<u4")
    elements[:, 1] = key_offset - element
    elements[:, 2] = rows.key_size
    elements[:, 3] = rows.end - rows.value
    image = bytearray(int(leaves.pages.sum()) * page_size)
    _put(image, key_offset, rows.places())  # The key of a put is one byte shorter, so its padding is overwritten below.
    _put(image, element, elements.view("V16").reshape(-1))
    _put(image, page, headers)
    target = memoryview(image)
    view = rows.image.view
    value_offsets = (key_offset + rows.key_size).tolist()
    starts = rows.value.tolist()
    ends = rows.end.tolist()
    for offset, start, end in zip(value_offsets, starts, ends, strict=True):
        target[offset : offset + end - start] = view[start:end]
    return target


def _put(image: bytearray, offsets: Ints, items: NDArray[np.void]) -> None:
    """Write fixed-size items to arbitrary offsets in `image`."""
    size = items.dtype.itemsize
    sliding_view = np.ndarray((len(image) - size + 1,), dtype=f"V{size}", buffer=image, strides=(1,))
    sliding_view[offsets] = items.view(f"V{size}")


def extend_database(
    path: Path,
    records: NewRecords,
    *,
    buckets: Mapping[bytes, Mapping[bytes, bytes]] | None = None,
    left_out: LeftOut | None = None,
    laid_out: Callable[[], object] = lambda: None,
    stop: Callable[[], object] = lambda: None,
) -> int:
    """Append records to the `key` bucket, and return the new database size in bytes.

    The database must be intact and have no trailer. `buckets` replaces the complete contents of small buckets.
    `on_layout_done` is called when the original part of the file is final, so that the caller can start hashing it.

    Raises SnapshotDamaged if the file is not an etcd database. OSError and exceptions from `stop` propagate.
    """
    with path.open("r+b") as file:
        try:
            return _Extension(file.fileno(), os.fstat(file.fileno()).st_size, stop).carry_out(
                records, buckets or {}, left_out, laid_out
            )
        except PeekFailed as error:
            raise SnapshotDamaged(
                f"cannot append changes to the database: {error}",
                subject=str(path),
                next_step=hint(
                    "List all problems in the file:", ShellCommand(f"etcd-dr snapshot status {shlex.quote(str(path))}")
                ),
            ) from error


def cut_behind_pages(path: Path) -> None:
    """Truncate the file after its last page, removing the snapshot checksum or the space that etcd preallocated."""
    with path.open("rb") as file:
        size = path.stat().st_size
        meta = read_meta(memoryview(file.read(HEAD_BYTES)), data_size=size, findings=Findings())
    if meta is not None:  # Otherwise, the next reader reports the damage.
        os.truncate(path, min(size, meta.high_water * meta.page_size))


class _Extension:
    """Appends pages to a database, allocating them sequentially from its high-water mark."""

    def __init__(self, descriptor: int, size: int, stop: Callable[[], object]) -> None:
        self._descriptor = descriptor
        self._stop = stop
        head = os.pread(descriptor, HEAD_BYTES, 0)
        meta = read_meta(memoryview(head), data_size=size, findings=Findings())
        if meta is None:
            raise PeekFailed("no valid meta page")
        self._meta: Meta = meta
        self._pages = PageReader(lambda offset, count: os.pread(descriptor, count, offset), meta)
        self._next_page = meta.high_water
        self._waiting = bytearray()
        self._waits_at = meta.high_water * meta.page_size
        self._later: list[_NewLeaves] = []

    def carry_out(
        self,
        records: NewRecords,
        small: Mapping[bytes, Mapping[bytes, bytes]],
        left_out: LeftOut | None,
        laid_out: Callable[[], object],
    ) -> int:
        entries = {
            element.key: (int(element.is_bucket), element.key, element.value)
            for element in leaves_below(self._pages, self._meta.root)
        }
        if b"key" not in entries:
            raise PeekFailed("bucket `key` is missing")
        entries[b"key"] = self._bucket(b"key", self._grown(entries[b"key"][2], records, left_out))
        for name, content in small.items():
            rows = ((0, key, value) for key, value in sorted(content.items()))
            entries[name] = self._bucket(name, self._root_above(self._leaves(rows)))
        root = self._root_above(self._leaves(iter([entries[key] for key in sorted(entries)])))
        self._flush()
        self._write_metas(root)
        laid_out()
        for batch in self._later:
            self._stop()
            self._waits_at = batch.begin * self._meta.page_size
            self._write(_image_of(batch, page_size=self._meta.page_size))
        return self._next_page * self._meta.page_size

    @staticmethod
    def _bucket(name: bytes, root: int) -> _Row:
        return BUCKET_FLAG, name, IN_BUCKET.pack(root, 0)

    def _grown(self, entry: bytes, records: NewRecords, compaction: LeftOut | None) -> int:
        """Append the records to a bucket, and return its new root page ID."""
        if len(entry) < IN_BUCKET.size:
            raise PeekFailed("a bucket header is too short")
        root: int = IN_BUCKET.unpack_from(entry)[0]
        if compaction is not None:
            added = [*self._new_leaves(compaction.old), *self._new_leaves(records.rows, compaction.new)]
        else:
            # A bucket without a root page is stored inline in its entry.
            inline = () if root else Page(entry[IN_BUCKET.size :]).elements()
            added = [
                *self._leaves((0, element.key, element.value) for element in inline),
                *self._new_leaves(records.rows),
            ]
        if not root:
            return self._root_above(added)
        edge = self._right_edge(root, None if compaction is None else compaction.cut)
        if not added:
            return root
        if not edge:  # The root is a single leaf.
            leaf = self._pages.page(root)
            existing = [(leaf.element(0).key, root)] if leaf.count and compaction is None else []
            return self._root_above([*existing, *added])
        # On each level, the last child is the next branch on the edge, unless the cut removed all children.
        has_edge_child = [bool(children) for children in edge]
        for depth in range(len(edge) - 1, -1, -1):
            children = [*edge[depth], *added]
            if len(children) == 1:
                children = [*self._left_of(edge, has_edge_child, depth), *children]
            added = list(self._branches(children)) if len(children) > 1 else children
            if depth and has_edge_child[depth - 1]:
                edge[depth - 1].pop()  # The first new branch replaces the old branch.
        return self._root_above(added)

    def _left_of(self, edge: list[list[_Child]], has_edge_child: list[bool], depth: int) -> list[_Child]:
        """Detach the branch to the left of the edge, and return its children, or an empty list if there is none."""
        if not depth:
            return []
        above = edge[depth - 1]
        number = 1 + has_edge_child[depth - 1]
        if len(above) < number:
            above[:0] = self._left_of(edge, has_edge_child, depth - 1)
        if len(above) < number:
            return []
        _, page = above.pop(-number)
        return [(element.key, element.child) for element in self._pages.page(page).elements()]

    def _right_edge(self, root: int, cut: bytes | None) -> list[list[_Child]]:
        """Return the children of the last branch on each level, from the root down.

        The result is empty if the root is a leaf. If `cut` is given, it must be the separator of a leaf, and the tree
        is treated as ending before that leaf.
        """
        edge: list[list[_Child]] = []
        page = self._pages.page(root)
        while page.is_branch:
            if len(edge) == MAX_DEPTH:
                raise PeekFailed("the tree of bucket `key` is too deep")
            children = [(element.key, element.child) for element in page.elements()]
            edge.append([child for child in children if cut is None or child[0] < cut])
            page = self._pages.page((edge[-1] or children)[-1][1])
        return edge

    def _root_above(self, children: Iterable[_Child]) -> int:
        """Write branch levels above the children until one page remains, and return its ID."""
        level = list(children)
        while len(level) > 1:
            level = list(self._branches(level))
        return level[0][1] if level else self._write_page(LEAF_FLAG, 0, b"", b"")

    def _new_leaves(self, rows: Rows, indexes: Ints | None = None) -> Iterator[_Child]:
        """Allocate and yield leaves for the rows, optionally restricted to `indexes`. The leaves are written later."""
        capacity = int(self._meta.page_size * _FILL) - PAGE_HEADER.size
        start = 0
        count = len(rows) if indexes is None else len(indexes)
        while start < count:
            self._stop()
            part: Ints | slice = slice(start, start + _ROWS_AT_ONCE)
            part = part if indexes is None else indexes[part]
            batch_rows = rows.take(part)
            boundaries = _page_borders(np.cumsum(batch_rows.size + LEAF_ELEMENT.size).tolist(), capacity)
            if start + len(batch_rows) < count and len(boundaries) > 2:
                boundaries.pop()  # Rows from the next batch may also fit on the last page.
            first = np.array(boundaries[:-1])
            last = np.array(boundaries[1:])
            cumulative_sizes = np.concatenate([[0], np.cumsum(batch_rows.size)])
            size = (
                PAGE_HEADER.size + LEAF_ELEMENT.size * (last - first) + cumulative_sizes[last] - cumulative_sizes[first]
            )
            batch = _NewLeaves(rows, part, boundaries, -(-size // self._meta.page_size), self._next_page)
            self._later.append(batch)
            self._flush()
            self._next_page += int(batch.pages.sum())
            self._waits_at = self._next_page * self._meta.page_size
            firsts = batch_rows.take(first)
            encoded_keys = firsts.places().tobytes()
            sizes = firsts.key_size.tolist()
            width = TOMBSTONE_KEY
            for row, (key_size, number) in enumerate(zip(sizes, batch.numbers.tolist(), strict=True)):
                yield encoded_keys[width * row : width * row + key_size], number
            start += boundaries[-1]

    def _leaves(self, rows: Iterator[_Row]) -> Iterator[_Child]:
        """Write the rows to leaves, and yield the first key and page ID of each leaf."""
        capacity = int(self._meta.page_size * _FILL) - PAGE_HEADER.size
        table: list[tuple[int, int, int]] = []
        data: list[bytes] = []
        used = 0
        first = b""
        for flags, key, value in rows:
            size = LEAF_ELEMENT.size + len(key) + len(value)
            if table and (used + size > capacity or len(table) == _MOST_ELEMENTS):
                yield first, self._write_leaf(table, data)
                table = []
                data = []
                used = 0
            if not table:
                first = key
            table.append((flags, len(key), len(value)))
            data += (key, value)
            used += size
        if table:
            yield first, self._write_leaf(table, data)

    def _write_leaf(self, table: list[tuple[int, int, int]], data: list[bytes]) -> int:
        self._stop()
        position = LEAF_ELEMENT.size * len(table)
        elements = []
        for flags, key_size, value_size in table:
            elements.append(LEAF_ELEMENT.pack(flags, position, key_size, value_size))
            position += key_size + value_size - LEAF_ELEMENT.size
        return self._write_page(LEAF_FLAG, len(table), b"".join(elements), b"".join(data))

    def _branches(self, children: list[_Child]) -> Iterator[_Child]:
        """Write and yield parent branches for the children, with at least two children per branch.

        etcd panics when it deletes a key under a branch with a single child (bbolt node.go, rebalance).
        """
        capacity = int(self._meta.page_size * _FILL) - PAGE_HEADER.size
        start = 0
        used = 0
        for number, (key, _) in enumerate(children):
            size = BRANCH_ELEMENTS.itemsize + len(key)
            is_last = number == len(children) - 1  # The last child fits in the page's unused 10%.
            if number - start >= 2 and used + size > capacity and not is_last:
                yield children[start][0], self._write_branch(children[start:number])
                start = number
                used = 0
            used += size
        yield children[start][0], self._write_branch(children[start:])

    def _write_branch(self, children: list[_Child]) -> int:
        keys = [key for key, _ in children]
        size = np.fromiter(map(len, keys), dtype=np.int64, count=len(keys))
        elements = np.zeros(len(keys), dtype=BRANCH_ELEMENTS)
        elements["key_size"] = size
        elements["child"] = [page for _, page in children]
        elements["pos"] = BRANCH_ELEMENTS.itemsize * np.arange(len(keys), 0, -1) + np.cumsum(size) - size
        return self._write_page(BRANCH_FLAG, len(keys), elements.tobytes(), b"".join(keys))

    def _write_page(self, flags: int, count: int, table: bytes, data: bytes) -> int:
        """Write a page and any overflow pages that it needs, and return its ID."""
        size = self._meta.page_size
        number = self._next_page
        pages = -(-(PAGE_HEADER.size + len(table) + len(data)) // size)
        self._waiting += PAGE_HEADER.pack(number, flags, count, pages - 1) + table + data
        self._next_page += pages
        self._waiting += bytes((self._next_page * size - self._waits_at) - len(self._waiting))
        if len(self._waiting) >= _WRITTEN_AT_ONCE:
            self._flush()
        return number

    def _flush(self) -> None:
        buffer = self._waiting
        self._waiting = bytearray()
        self._write(memoryview(buffer))

    def _write(self, image: memoryview) -> None:
        while image:
            written = os.pwrite(self._descriptor, image, self._waits_at)
            self._waits_at += written
            image = image[written:]

    def _write_metas(self, root: int) -> None:
        for txid in (self._meta.txid + 1, self._meta.txid + 2):
            page = txid % 2
            size = self._meta.page_size
            head = _META_HEAD.pack(MAGIC, VERSION, size, 0, root, 0, NO_FREELIST, self._next_page, txid)
            os.pwrite(
                self._descriptor,
                PAGE_HEADER.pack(page, META_FLAG, 0, 0) + head + struct.pack("<Q", fnv1a(head)),
                page * size,
            )
