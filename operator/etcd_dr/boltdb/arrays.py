"""Array types and vectorized access to the bytes of a database."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

Ints = NDArray[np.int64]
Words = NDArray[np.uint64]
Flags = NDArray[np.bool_]
Bytes = NDArray[np.uint8]


class Image:
    """A database buffer that supports reading from many offsets at once."""

    def __init__(self, view: memoryview, *, data_size: int) -> None:
        self.view = view
        self.size = len(view)
        self.data_size = data_size
        """The size of the database in bytes, excluding the trailing checksum."""
        self._sliding_views: dict[int, NDArray[np.void]] = {}

    def gather(self, offsets: Ints, width: int) -> Bytes:
        """Read `width` bytes at each offset, and return them as the rows of a new array.

        As a safeguard, bytes past the end of the buffer are returned as zeros. Callers must still check that their
        reads stay within a page.
        """
        last = self.size - width
        if len(offsets) == 0 or last < 0 or int(offsets.max()) > last:
            return self._gather_padded(offsets, width)
        return self._sliding_view(width)[offsets].view(np.uint8).reshape(-1, width)

    def gather_aligned(self, offsets: Ints, width: int) -> Bytes:
        """A faster version of `gather` that returns one `width`-byte row per aligned offset.

        Every offset must be a multiple of `width`, and every row must be within the buffer.
        """
        rows = np.frombuffer(self.view, dtype=f"V{width}", count=self.size // width)
        return rows.take(offsets // width).view(np.uint8).reshape(-1, width)

    def _sliding_view(self, width: int) -> NDArray[np.void]:
        """Return a zero-copy sliding-window view with `width` bytes per window."""
        if width not in self._sliding_views:
            if len(self._sliding_views) > 64:
                self._sliding_views.clear()
            self._sliding_views[width] = np.ndarray(
                (self.size - width + 1,), dtype=f"V{width}", buffer=self.view, strides=(1,)
            )
        return self._sliding_views[width]

    def _gather_padded(self, offsets: Ints, width: int) -> Bytes:
        rows = np.zeros((len(offsets), width), dtype=np.uint8)
        last = self.size - width
        inner = offsets <= last
        if last >= 0 and inner.any():
            rows[inner] = self._sliding_view(width)[offsets[inner]].view(np.uint8).reshape(-1, width)
        for row in np.flatnonzero(~inner).tolist():
            tail = self.view[int(offsets[row]) : self.size]
            rows[row, : len(tail)] = np.frombuffer(tail, dtype=np.uint8)
        return rows
