"""Long lists in little memory: rows wait compressed, and come back a block at a time.

- A row of names and numbers takes some 500 bytes as Python's objects, and 10 to 40 here.
- Nothing goes to a disk: a list needs no scratch directory, and leaves no names behind.
- Only what this process has pickled is unpickled, and a short list never is.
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
    """Rows in the order in which they were added, to be read any number of times."""

    def __init__(self, rows: Iterable[Row] = ()) -> None:
        self._blocks: list[bytes] = []
        self._last: list[Row] = []
        for row in rows:
            self.append(row)

    def append(self, row: Row) -> None:
        self._last.append(row)
        if len(self._last) == _BLOCK_ROWS:
            self._blocks.append(zlib.compress(pickle.dumps(self._last), 1))
            self._last = []

    def __bool__(self) -> bool:
        return bool(self._blocks or self._last)

    def __iter__(self) -> Iterator[Row]:
        for block in self._blocks:
            yield from pickle.loads(zlib.decompress(block))  # noqa: S301 - written above
        yield from self._last


class SortedRows(Generic[Row]):
    """Rows as `sorted` orders them, to be read any number of times: runs of `run_rows` are sorted, and merged when read."""

    def __init__(self, rows: Iterable[Row], *, key: Callable[[Row], Any], run_rows: int = _RUN_ROWS) -> None:
        self._key = key
        self._runs: list[PackedRows[Row]] = []
        rest = iter(rows)
        while run := PackedRows(sorted(islice(rest, run_rows), key=key)):
            self._runs.append(run)

    def __iter__(self) -> Iterator[Row]:
        return iter(heapq.merge(*self._runs, key=self._key))
