"""Append records to a scratch copy of a database.

1. New records sort after all existing records, so they become new leaves at the end of the file. They are encoded in
   batches, because per-record encoding would dominate the run time.
2. The rightmost branch page at each level is rewritten to include the new pages. With a `CompactionPlan`, the rightmost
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
from etcd_dr.boltdb.keys import TOMBSTONE_KEY_BYTES
from etcd_dr.boltdb.peek import iter_leaf_elements
from etcd_dr.boltdb.records import CompactionPlan, NewRecords, RecordRows
from etcd_dr.boltdb.single_pages import (
    BRANCH_FLAG,
    BUCKET_FLAG,
    BUCKET_HEADER,
    HEAD_BYTES,
    LEAF_ELEMENT,
    LEAF_FLAG,
    MAGIC,
    MAX_DEPTH,
    META_FLAG,
    NO_FREELIST,
    PAGE_HEADER,
    VERSION,
    Meta,
    PageReader,
    PeekFailed,
    TreePage,
    fnv1a,
    read_meta,
)
from etcd_dr.boltdb.tree import BRANCH_ELEMENTS, PAGE_HEADERS
from etcd_dr.errors import SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint

_MAX_ELEMENTS = 0xFFFF
_META_HEAD = struct.Struct("<IIIIQQQQQ")  # magic, version, page size, flags, root, sequence, freelist, pages, txid
_FILL_FRACTION = 0.9
_WRITE_BUFFER_BYTES = 4 << 20
_Child = tuple[bytes, int]
"""The first key of a subtree and the ID of its root page."""
_Row = tuple[int, bytes, bytes]
"""An element of a leaf: its flags, key and value."""
_BATCH_ROWS = 1 << 13


@dataclass(frozen=True, slots=True)
class _NewLeaves:
    """A batch of consecutive leaf pages that have been allocated but not yet written.

    `part` selects the records in `rows` that belong to this batch, and `boundaries` divides those records into leaves.
    `pages` holds the number of pages that each leaf occupies.
    """

    rows: RecordRows
    part: Ints | slice
    boundaries: list[int]
    pages: Ints
    first_page: int

    @property
    def page_ids(self) -> Ints:
        return self.first_page + np.cumsum(self.pages) - self.pages


def _page_boundaries(cumulative_sizes: list[int], capacity: int) -> list[int]:
    boundaries = [0]
    preceding_bytes = 0
    while boundaries[-1] < len(cumulative_sizes):
        last = bisect_right(cumulative_sizes, preceding_bytes + capacity, lo=boundaries[-1])
        boundaries.append(min(max(last, boundaries[-1] + 1), boundaries[-1] + _MAX_ELEMENTS))
        preceding_bytes = cumulative_sizes[boundaries[-1] - 1]
    return boundaries


def _encode_leaves(leaves: _NewLeaves, *, page_size: int) -> memoryview:
    boundaries = np.array(leaves.boundaries)
    rows = leaves.rows.take(leaves.part).take(slice(leaves.boundaries[-1]))
    count = np.diff(boundaries)
    headers = np.zeros(len(leaves.pages), dtype=PAGE_HEADERS)
    headers["id"] = leaves.page_ids
    headers["flags"] = LEAF_FLAG
    headers["count"] = count
    headers["overflow"] = leaves.pages - 1
    page = (leaves.page_ids - leaves.first_page) * page_size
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
    _scatter(
        image, key_offset, rows.encode_keys()
    )  # The key of a put is one byte shorter, so its padding is overwritten below.
    _scatter(image, element, elements.view("V16").reshape(-1))
    _scatter(image, page, headers)
    target = memoryview(image)
    view = rows.image.view
    value_offsets = (key_offset + rows.key_size).tolist()
    starts = rows.value.tolist()
    ends = rows.end.tolist()
    for offset, start, end in zip(value_offsets, starts, ends, strict=True):
        target[offset : offset + end - start] = view[start:end]
    return target


def _scatter(image: bytearray, offsets: Ints, items: NDArray[np.void]) -> None:
    size = items.dtype.itemsize
    sliding_view = np.ndarray((len(image) - size + 1,), dtype=f"V{size}", buffer=image, strides=(1,))
    sliding_view[offsets] = items.view(f"V{size}")


def extend_database(
    path: Path,
    records: NewRecords,
    *,
    buckets: Mapping[bytes, Mapping[bytes, bytes]] | None = None,
    compaction: CompactionPlan | None = None,
    on_layout_done: Callable[[], object] = lambda: None,
    stop: Callable[[], object] = lambda: None,
) -> int:
    """Append records to the `key` bucket, and return the new database size in bytes.

    The database must be intact and have no trailing checksum. `buckets` provides replacement contents for small
    buckets, keyed by name. `on_layout_done` is called once the existing pages are final, so that the caller can start
    hashing them.

    Raises SnapshotDamaged if the file is not an etcd database. OSError and exceptions from `stop` propagate.
    """
    with path.open("r+b") as file:
        try:
            return _DatabaseAppender(file.fileno(), os.fstat(file.fileno()).st_size, stop).append(
                records, buckets or {}, compaction, on_layout_done
            )
        except PeekFailed as error:
            raise SnapshotDamaged(
                f"cannot append changes to the database: {error}",
                subject=str(path),
                next_step=hint(
                    "List all problems in the file:", ShellCommand(f"etcd-dr snapshot status {shlex.quote(str(path))}")
                ),
            ) from error


class _DatabaseAppender:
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
        self._buffer = bytearray()
        self._write_offset = meta.high_water * meta.page_size
        self._pending_leaves: list[_NewLeaves] = []

    def append(
        self,
        records: NewRecords,
        small_buckets: Mapping[bytes, Mapping[bytes, bytes]],
        compaction: CompactionPlan | None,
        on_layout_done: Callable[[], object],
    ) -> int:
        entries = {
            element.key: (int(element.is_bucket), element.key, element.value)
            for element in iter_leaf_elements(self._pages, self._meta.root)
        }
        if b"key" not in entries:
            raise PeekFailed("bucket `key` is missing")
        entries[b"key"] = self._bucket_entry(b"key", self._extend_bucket(entries[b"key"][2], records, compaction))
        for name, content in small_buckets.items():
            rows = ((0, key, value) for key, value in sorted(content.items()))
            entries[name] = self._bucket_entry(name, self._build_root(self._write_leaves(rows)))
        root = self._build_root(self._write_leaves(iter([entries[key] for key in sorted(entries)])))
        self._flush()
        self._write_metas(root)
        on_layout_done()
        for batch in self._pending_leaves:
            self._stop()
            self._write_offset = batch.first_page * self._meta.page_size
            self._write(_encode_leaves(batch, page_size=self._meta.page_size))
        return self._next_page * self._meta.page_size

    @staticmethod
    def _bucket_entry(name: bytes, root: int) -> _Row:
        return BUCKET_FLAG, name, BUCKET_HEADER.pack(root, 0)

    def _extend_bucket(self, entry: bytes, records: NewRecords, compaction: CompactionPlan | None) -> int:
        if len(entry) < BUCKET_HEADER.size:
            raise PeekFailed("a bucket header is too short")
        root: int = BUCKET_HEADER.unpack_from(entry)[0]
        if compaction is not None:
            added = [*self._allocate_leaves(compaction.old), *self._allocate_leaves(records.rows, compaction.new)]
        else:
            # A bucket without a root page is stored inline in its entry.
            inline = () if root else TreePage(entry[BUCKET_HEADER.size :]).elements()
            added = [
                *self._write_leaves((0, element.key, element.value) for element in inline),
                *self._allocate_leaves(records.rows),
            ]
        if not root:
            return self._build_root(added)
        edge = self._right_edge(root, None if compaction is None else compaction.cut)
        if not added:
            return root
        if not edge:  # The root is a single leaf.
            leaf = self._pages.page(root)
            existing = [(leaf.element(0).key, root)] if leaf.count and compaction is None else []
            return self._build_root([*existing, *added])
        # On each level, the last child is the next branch on the edge, unless the cut removed all children.
        has_edge_child = [bool(children) for children in edge]
        for depth in range(len(edge) - 1, -1, -1):
            children = [*edge[depth], *added]
            if len(children) == 1:
                children = [*self._detach_left_sibling(edge, has_edge_child, depth), *children]
            added = list(self._write_branches(children)) if len(children) > 1 else children
            if depth and has_edge_child[depth - 1]:
                edge[depth - 1].pop()  # The first new branch replaces the old branch.
        return self._build_root(added)

    def _detach_left_sibling(self, edge: list[list[_Child]], has_edge_child: list[bool], depth: int) -> list[_Child]:
        if not depth:
            return []
        above = edge[depth - 1]
        number = 1 + has_edge_child[depth - 1]
        if len(above) < number:
            above[:0] = self._detach_left_sibling(edge, has_edge_child, depth - 1)
        if len(above) < number:
            return []
        _, page = above.pop(-number)
        return [(element.key, element.child) for element in self._pages.page(page).elements()]

    def _right_edge(self, root: int, cut: bytes | None) -> list[list[_Child]]:
        """Return the children of the rightmost branch page on each level of the tree, from the root down.

        The result is empty if the root is a leaf. If `cut` is given, it must be the separator key of a leaf. That leaf
        and all leaves after it are ignored.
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

    def _build_root(self, children: Iterable[_Child]) -> int:
        level = list(children)
        while len(level) > 1:
            level = list(self._write_branches(level))
        return level[0][1] if level else self._write_page(LEAF_FLAG, 0, b"", b"")

    def _allocate_leaves(self, rows: RecordRows, indexes: Ints | None = None) -> Iterator[_Child]:
        capacity = int(self._meta.page_size * _FILL_FRACTION) - PAGE_HEADER.size
        start = 0
        count = len(rows) if indexes is None else len(indexes)
        while start < count:
            self._stop()
            part: Ints | slice = slice(start, start + _BATCH_ROWS)
            part = part if indexes is None else indexes[part]
            batch_rows = rows.take(part)
            boundaries = _page_boundaries(np.cumsum(batch_rows.size + LEAF_ELEMENT.size).tolist(), capacity)
            if start + len(batch_rows) < count and len(boundaries) > 2:
                boundaries.pop()  # Rows from the next batch may also fit on the last page.
            first = np.array(boundaries[:-1])
            last = np.array(boundaries[1:])
            cumulative_sizes = np.concatenate([[0], np.cumsum(batch_rows.size)])
            size = (
                PAGE_HEADER.size + LEAF_ELEMENT.size * (last - first) + cumulative_sizes[last] - cumulative_sizes[first]
            )
            batch = _NewLeaves(rows, part, boundaries, -(-size // self._meta.page_size), self._next_page)
            self._pending_leaves.append(batch)
            self._flush()
            self._next_page += int(batch.pages.sum())
            self._write_offset = self._next_page * self._meta.page_size
            firsts = batch_rows.take(first)
            encoded_keys = firsts.encode_keys().tobytes()
            sizes = firsts.key_size.tolist()
            width = TOMBSTONE_KEY_BYTES
            for row, (key_size, number) in enumerate(zip(sizes, batch.page_ids.tolist(), strict=True)):
                yield encoded_keys[width * row : width * row + key_size], number
            start += boundaries[-1]

    def _write_leaves(self, rows: Iterator[_Row]) -> Iterator[_Child]:
        capacity = int(self._meta.page_size * _FILL_FRACTION) - PAGE_HEADER.size
        table: list[tuple[int, int, int]] = []
        data: list[bytes] = []
        used = 0
        first = b""
        for flags, key, value in rows:
            size = LEAF_ELEMENT.size + len(key) + len(value)
            if table and (used + size > capacity or len(table) == _MAX_ELEMENTS):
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

    def _write_branches(self, children: list[_Child]) -> Iterator[_Child]:
        """Write branch pages that point to `children`, and yield the first key and page ID of each branch.

        Every branch has at least two children, because etcd panics when it deletes a key under a branch with a single
        child (bbolt node.go, rebalance).
        """
        capacity = int(self._meta.page_size * _FILL_FRACTION) - PAGE_HEADER.size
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
        size = self._meta.page_size
        number = self._next_page
        pages = -(-(PAGE_HEADER.size + len(table) + len(data)) // size)
        self._buffer += PAGE_HEADER.pack(number, flags, count, pages - 1) + table + data
        self._next_page += pages
        self._buffer += bytes((self._next_page * size - self._write_offset) - len(self._buffer))
        if len(self._buffer) >= _WRITE_BUFFER_BYTES:
            self._flush()
        return number

    def _flush(self) -> None:
        buffer = self._buffer
        self._buffer = bytearray()
        self._write(memoryview(buffer))

    def _write(self, image: memoryview) -> None:
        while image:
            written = os.pwrite(self._descriptor, image, self._write_offset)
            self._write_offset += written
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
