"""Compressed in-memory lists for large numbers of rows.

A typical row takes about 500 bytes as Python objects, but only 10 to 40 bytes when compressed. Because nothing is
written to disk, no scratch directory is needed and object names cannot leak through temporary files. The use of pickle
is safe, because the process unpickles only data that it created itself.
"""

from __future__ import annotations

import heapq
import pickle
import zlib
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Generic, TypeVar

Row = TypeVar("Row")
_BLOCK_ROWS = 500
_RUN_ROWS = 50_000


class PackedRows(Generic[Row]):
    """An append-only list that compresses its rows in blocks and can be iterated repeatedly."""

    def __init__(self, rows: Iterable[Row] = ()) -> None:
        self._blocks: list[bytes] = []
        self._pending: list[Row] = []
        for row in rows:
            self.append(row)

    def append(self, row: Row) -> None:
        self._pending.append(row)
        if len(self._pending) == _BLOCK_ROWS:
            self._blocks.append(zlib.compress(pickle.dumps(self._pending), 1))
            self._pending = []

    def __bool__(self) -> bool:
        return bool(self._blocks or self._pending)

    def __iter__(self) -> Iterator[Row]:
        for block in self._blocks:
            yield from pickle.loads(zlib.decompress(block))  # noqa: S301 - pickled by `append`
        yield from self._pending


class SortedRows(Generic[Row]):
    """A sorted, compressed list that can be iterated repeatedly.

    Rows are sorted in batches of `run_rows`, which are merged during iteration. The sort is stable.
    """

    def __init__(self, rows: Iterable[Row], *, key: Callable[[Row], Any], run_rows: int = _RUN_ROWS) -> None:
        self._key = key
        self._runs: list[PackedRows[Row]] = []
        remaining = iter(rows)
        while run := PackedRows(sorted(islice(remaining, run_rows), key=key)):
            self._runs.append(run)

    def __iter__(self) -> Iterator[Row]:
        return iter(heapq.merge(*self._runs, key=self._key))
