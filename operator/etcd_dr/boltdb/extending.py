"""Put changes behind a database: the one module here that writes, and only to a file that its caller has made for it.

1. New records sort behind all old ones, because revisions only grow. So they are written as new leaves at the end of
   the file, many at a time: a row by itself would take most of the time in which a million changes are put behind a
   database.
2. Of the old tree nothing is touched but its right edge: the last branch of each level is written anew, with the new
   pages below it.
3. The bucket `lease` and the page that names all buckets are small, and are written anew.
4. Both metas then lead to the new pages (bbolt meta.go, Write). Without a freelist bbolt finds by itself which pages
   are free.

Where old records are superseded by new ones, and may be left out (`records.left_out`), the last of the old leaves are
written anew, too. Pages are filled to nine tenths, as bbolt fills what only grows. The file is sound when
`extend_database` returns, and useless when it was interrupted.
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

from etcd_dr.boltdb.keyspace import TOMBSTONE_KEY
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
    Findings,
    Meta,
    Page,
    PageReader,
    PeekFailed,
    fnv1a,
    read_meta,
)
from etcd_dr.boltdb.tree import BRANCH_ELEMENTS, PAGE_HEADERS, Ints
from etcd_dr.errors import SnapshotDamaged
from etcd_dr.hints import ShellCommand, hint

_MOST_ELEMENTS = 0xFFFF
_META_HEAD = struct.Struct("<IIIIQQQQQ")  # magic, version, page size, flags, root, sequence, freelist, pages, txid
_FILL = 0.9
_WRITTEN_AT_ONCE = 4 << 20
_Child = tuple[bytes, int]
"""The first key below a page, and the page's number."""
_Row = tuple[int, bytes, bytes]
"""An element of a leaf: its flags, key and value."""
_ROWS_AT_ONCE = 1 << 13


@dataclass(frozen=True, slots=True)
class _NewLeaves:
    """Many leaves behind one another: the rows that they have, where each begins among these, and how many pages each takes."""

    rows: Rows
    part: Ints | slice
    borders: list[int]
    pages: Ints
    begin: int

    @property
    def numbers(self) -> Ints:
        return self.begin + np.cumsum(self.pages) - self.pages


def _page_borders(filled: list[int], room: int) -> list[int]:
    """Return where pages begin and end, of rows that fill so many bytes each with all before it."""
    borders = [0]
    before = 0
    while borders[-1] < len(filled):
        last = bisect_right(filled, before + room, lo=borders[-1])
        borders.append(min(max(last, borders[-1] + 1), borders[-1] + _MOST_ELEMENTS))
        before = filled[borders[-1] - 1]
    return borders


def _image_of(leaves: _NewLeaves, *, page_size: int) -> memoryview:
    """Return the bytes of many leaves that lie behind one another."""
    borders = np.array(leaves.borders)
    rows = leaves.rows.take(leaves.part).take(slice(leaves.borders[-1]))
    count = np.diff(borders)
    headers = np.zeros(len(leaves.pages), dtype=PAGE_HEADERS)
    headers["id"] = leaves.numbers
    headers["flags"] = LEAF_FLAG
    headers["count"] = count
    headers["overflow"] = leaves.pages - 1
    page = (leaves.numbers - leaves.begin) * page_size
    # Behind the header of a page come its elements, then places and values in turn.
    behind_table = np.repeat(page + PAGE_HEADER.size + LEAF_ELEMENT.size * count, count)
    before = np.cumsum(rows.size) - rows.size
    place = behind_table + before - np.repeat(before[borders[:-1]], count)
    element = behind_table - LEAF_ELEMENT.size * (np.repeat(borders[1:], count) - np.arange(len(rows)))
    elements = np.zeros((len(rows), 4), dtype="<u4")
    elements[:, 1] = place - element
    elements[:, 2] = rows.key_size
    elements[:, 3] = rows.end - rows.value
    image = bytearray(int(leaves.pages.sum()) * page_size)
    _put(image, place, rows.places())  # that of a put is a byte shorter: what follows covers the last one
    _put(image, element, elements.view("V16").reshape(-1))
    _put(image, page, headers)
    target = memoryview(image)
    view = rows.image.view
    begins = (place + rows.key_size).tolist()
    starts = rows.value.tolist()
    ends = rows.end.tolist()
    for at, start, end in zip(begins, starts, ends, strict=True):
        target[at : at + end - start] = view[start:end]
    return target


def _put(image: bytearray, places: Ints, items: NDArray[np.void]) -> None:
    """Put items of one size into an image, at any places."""
    size = items.dtype.itemsize
    everywhere = np.ndarray((len(image) - size + 1,), dtype=f"V{size}", buffer=image, strides=(1,))
    everywhere[places] = items.view(f"V{size}")


def extend_database(
    path: Path,
    records: NewRecords,
    *,
    buckets: Mapping[bytes, Mapping[bytes, bytes]] | None = None,
    left_out: LeftOut | None = None,
    laid_out: Callable[[], object] = lambda: None,
    stop: Callable[[], object] = lambda: None,
) -> int:
    """Put records behind all that are in the bucket `key` of an intact database without a trailer, and return its size in bytes.

    `buckets` are small ones that are written anew, with all that they hold. `laid_out` is called when nothing is left to be written but
    pages behind the old end: whoever hashes the file can begin. Raises SnapshotDamaged where the file is no etcd
    database, and what `stop` and the system raise.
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
    """Cut off what is behind the pages: the SHA-256 of a snapshot, and the room that etcd holds ready in a data directory's file."""
    with path.open("rb") as file:
        size = path.stat().st_size
        meta = read_meta(memoryview(file.read(HEAD_BYTES)), data_size=size, findings=Findings())
    if meta is not None:  # else whoever reads it says what is wrong
        os.truncate(path, min(size, meta.high_water * meta.page_size))


class _Extension:
    """One database that grows. Pages are written in order, from the old end on."""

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

    def _grown(self, entry: bytes, records: NewRecords, left_out: LeftOut | None) -> int:
        """Return the new root of a bucket to which the records were added on the right."""
        if len(entry) < IN_BUCKET.size:
            raise PeekFailed("a bucket header is too short")
        root: int = IN_BUCKET.unpack_from(entry)[0]
        if left_out is not None:
            added = [*self._new_leaves(left_out.old), *self._new_leaves(records.rows, left_out.new)]
        else:
            # A bucket without a root is so small that it lies in its entry.
            inline = () if root else Page(entry[IN_BUCKET.size :]).elements()
            added = [*self._leaves((0, each.key, each.value) for each in inline), *self._new_leaves(records.rows)]
        if not root:
            return self._root_above(added)
        edge = self._right_edge(root, None if left_out is None else left_out.cut)
        if not added:
            return root
        if not edge:  # a single leaf
            leaf = self._pages.page(root)
            kept = [(leaf.element(0).key, root)] if leaf.count and left_out is None else []
            return self._root_above([*kept, *added])
        # The last child of a level is the branch below it on the edge, unless that was cut off wholly.
        leads_on = [bool(children) for children in edge]
        for depth in range(len(edge) - 1, -1, -1):
            children = [*edge[depth], *added]
            if len(children) == 1:
                children = [*self._left_of(edge, leads_on, depth), *children]
            added = list(self._branches(children)) if len(children) > 1 else children
            if depth and leads_on[depth - 1]:
                edge[depth - 1].pop()  # the first of the new branches takes the place of the old one
        return self._root_above(added)

    def _left_of(self, edge: list[list[_Child]], leads_on: list[bool], depth: int) -> list[_Child]:
        """Take the branch to the left of the edge's out of the tree, and return its children; nothing where there is none."""
        if not depth:
            return []
        above = edge[depth - 1]
        number = 1 + leads_on[depth - 1]
        if len(above) < number:
            above[:0] = self._left_of(edge, leads_on, depth - 1)
        if len(above) < number:
            return []
        _, page = above.pop(-number)
        return [(element.key, element.child) for element in self._pages.page(page).elements()]

    def _right_edge(self, root: int, cut: bytes | None) -> list[list[_Child]]:
        """Return the children of the last branch of each level, from the root down; nothing where the root is a leaf.

        `cut`: as if the tree ended before this key, with which a leaf begins.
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
        """Return the one page above some pages, with as many levels between as it takes."""
        level = list(children)
        while len(level) > 1:
            level = list(self._branches(level))
        return level[0][1] if level else self._write_page(LEAF_FLAG, 0, b"", b"")

    def _new_leaves(self, rows: Rows, kept: Ints | None = None) -> Iterator[_Child]:
        """Give records places on leaves, all or those of these numbers, and yield these leaves; they are written last."""
        room = int(self._meta.page_size * _FILL) - PAGE_HEADER.size
        at = 0
        count = len(rows) if kept is None else len(kept)
        while at < count:
            self._stop()
            part: Ints | slice = slice(at, at + _ROWS_AT_ONCE)
            part = part if kept is None else kept[part]
            taken = rows.take(part)
            borders = _page_borders(np.cumsum(taken.size + LEAF_ELEMENT.size).tolist(), room)
            if at + len(taken) < count and len(borders) > 2:
                borders.pop()  # what follows may fit on the last page, too
            first = np.array(borders[:-1])
            last = np.array(borders[1:])
            filled = np.concatenate([[0], np.cumsum(taken.size)])
            size = PAGE_HEADER.size + LEAF_ELEMENT.size * (last - first) + filled[last] - filled[first]
            batch = _NewLeaves(rows, part, borders, -(-size // self._meta.page_size), self._next_page)
            self._later.append(batch)
            self._flush()
            self._next_page += int(batch.pages.sum())
            self._waits_at = self._next_page * self._meta.page_size
            firsts = taken.take(first)
            places = firsts.places().tobytes()
            sizes = firsts.key_size.tolist()
            width = TOMBSTONE_KEY
            for row, (key_size, number) in enumerate(zip(sizes, batch.numbers.tolist(), strict=True)):
                yield places[width * row : width * row + key_size], number
            at += borders[-1]

    def _leaves(self, rows: Iterator[_Row]) -> Iterator[_Child]:
        """Write rows as leaves, and yield these."""
        room = int(self._meta.page_size * _FILL) - PAGE_HEADER.size
        table: list[tuple[int, int, int]] = []
        data: list[bytes] = []
        used = 0
        first = b""
        for flags, key, value in rows:
            size = LEAF_ELEMENT.size + len(key) + len(value)
            if table and (used + size > room or len(table) == _MOST_ELEMENTS):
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
        """Write branches above some pages, and yield these; each has two children at least.

        etcd ends as soon as it deletes something below a branch with a single one (bbolt node.go, rebalance).
        """
        room = int(self._meta.page_size * _FILL) - PAGE_HEADER.size
        begin = 0
        used = 0
        for number, (key, _) in enumerate(children):
            size = BRANCH_ELEMENTS.itemsize + len(key)
            is_last = number == len(children) - 1  # it comes with those before it: a tenth of the page is left
            if number - begin >= 2 and used + size > room and not is_last:
                yield children[begin][0], self._write_branch(children[begin:number])
                begin = number
                used = 0
            used += size
        yield children[begin][0], self._write_branch(children[begin:])

    def _write_branch(self, children: list[_Child]) -> int:
        keys = [key for key, _ in children]
        size = np.fromiter(map(len, keys), dtype=np.int64, count=len(keys))
        elements = np.zeros(len(keys), dtype=BRANCH_ELEMENTS)
        elements["key_size"] = size
        elements["child"] = [page for _, page in children]
        elements["pos"] = BRANCH_ELEMENTS.itemsize * np.arange(len(keys), 0, -1) + np.cumsum(size) - size
        return self._write_page(BRANCH_FLAG, len(keys), elements.tobytes(), b"".join(keys))

    def _write_page(self, flags: int, count: int, table: bytes, data: bytes) -> int:
        """Write one page, with overflow where it takes that, and return its number."""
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
        waiting = self._waiting
        self._waiting = bytearray()
        self._write(memoryview(waiting))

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
