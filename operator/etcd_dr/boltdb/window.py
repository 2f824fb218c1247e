"""Keep little of a large file in memory while all of it is read.

- A mapped page that was touched counts as the process's memory until it is given back, and the system maps its
  neighbours with it: 64 kB, or 2 MB where it caches files in large pieces. So the file is reckoned in regions of 2 MB.
- Pages that lie in few regions are read where they are mapped, which costs least. Regions that were read before are
  given back first; their bytes stay valid, and come again when they are touched.
- Pages that are scattered, as those of a database that has been written to for long, are copied.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from etcd_dr.boltdb.source import OpenedSource

REGION_BYTES = 2 << 20
MOST_REGIONS = 10
_MOST_COPIED_BYTES = 24 << 20
"""A page that says it is huge is not copied: of a mapping the system can take back what it needs."""
_PADDING = bytes(2048)
"""Behind a copy: pieces of a fixed width reach beyond the last record, and are taken faster where there are bytes."""


class Window:
    """The regions of one file that this process has mapped."""

    def __init__(self, source: OpenedSource) -> None:
        self._source = source
        self._mapped = np.zeros(source.size // REGION_BYTES + 2, dtype=np.bool_)

    def move_to(self, offset: NDArray[np.int64], size: NDArray[np.int64]) -> bytes | None:
        """Get ready for some pieces inside the file. Return a copy of them one after the other; None: read them in place.

        Raises FileUnreadable.
        """
        if self._source.fd is None or len(self._mapped) <= MOST_REGIONS:
            return None
        begins = np.bincount(offset // REGION_BYTES, minlength=len(self._mapped))
        ends = np.bincount((offset + size - 1) // REGION_BYTES + 1, minlength=len(self._mapped))
        wanted = np.cumsum(begins - ends) > 0
        if np.count_nonzero(wanted) > MOST_REGIONS and size.sum() <= _MOST_COPIED_BYTES:
            return self._copy(offset, size)
        if np.count_nonzero(wanted | self._mapped) > MOST_REGIONS:
            self.close()
        self._mapped |= wanted
        return None

    def close(self) -> None:
        """Give back all that is mapped; the window may be moved again."""
        if len(regions := np.flatnonzero(self._mapped)):
            # One more on each side: the system's regions begin where the addresses are round, not the offsets.
            self._source.release((int(regions[0]) - 1) * REGION_BYTES, (int(regions[-1]) + 2) * REGION_BYTES)
            self._mapped[:] = False

    def _copy(self, offset: NDArray[np.int64], size: NDArray[np.int64]) -> bytes:
        runs = np.flatnonzero(np.append(True, offset[1:] != (offset + size)[:-1]))
        return b"".join([*self._source.read(offset[runs].tolist(), np.add.reduceat(size, runs).tolist()), _PADDING])
