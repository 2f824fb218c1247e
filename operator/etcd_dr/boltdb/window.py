"""Choose between the memory mapping and `pread` for each batch of pages.

Touching a mapped page also maps its neighbors: 64 kB, or 2 MB if the kernel caches the file in large folios. Mappings
are therefore tracked in regions of 2 MB.

- A batch that spans few regions is read in place. Earlier regions are released first, but they remain readable.
- A scattered batch is copied. Branch pages are scattered in every database, but there are few of them.
- After years of writes, the leaves are scattered too, and copying them costs two system calls per page. Such a file is
  mapped completely, but only while it is in the page cache. Otherwise, page faults would read far more from disk than
  is needed, and an I/O error would raise SIGBUS instead of FileUnreadable.
"""

from __future__ import annotations

import mmap
import os
import resource

import numpy as np
from numpy.typing import NDArray

from etcd_dr.boltdb.source import OpenedSource

REGION_BYTES = 2 << 20
MAX_REGIONS = 10
_MAX_COPIED_FRACTION = 1 / 32
"""The fraction of a file that is copied before its leaves count as scattered. Branch pages make up about 1%."""
_MAX_COPY_BYTES = 24 << 20
"""Larger batches are read in place, because the kernel can reclaim mapped pages but not a copy."""
_PADDING = bytes(2048)
"""Padding after a copy, which keeps fixed-width reads that extend past the last record on the fast path."""
_MAX_MAJOR_FAULTS = 32
"""A few major faults occur even for a cached file when two processes map it at the same time."""
_MADV_POPULATE_READ = 22
"""Maps pages in advance, and returns an error instead of raising SIGBUS (madvise(2), Linux 5.14 and later)."""


class Window:
    """The regions of a database file that this process has mapped."""

    def __init__(self, source: OpenedSource) -> None:
        self._source = source
        self._mapped = np.zeros(source.size // REGION_BYTES + 2, dtype=np.bool_)
        self._copied_bytes = 0
        self._may_map_all = True
        self._fault_limit: int | None = None
        """The major fault count above which the file counts as uncached, or None if it is not completely mapped."""

    def move_to(self, offset: NDArray[np.int64], size: NDArray[np.int64]) -> bytes | None:
        """Prepare byte ranges of the file for reading.

        Return a concatenated copy of the ranges, or None if the caller should read them in place. Raises
        FileUnreadable if they cannot be copied.
        """
        fd = self._source.fd
        if fd is None or len(self._mapped) <= MAX_REGIONS:
            return None

        if self._may_map_all and self._copied_bytes > _MAX_COPIED_FRACTION * self._source.size:
            if self._ensure_fully_mapped(fd):
                return None
            self._may_map_all = False
            self.close()

        starts = np.bincount(offset // REGION_BYTES, minlength=len(self._mapped))
        ends = np.bincount((offset + size - 1) // REGION_BYTES + 1, minlength=len(self._mapped))
        needed = np.cumsum(starts - ends) > 0
        if np.count_nonzero(needed) > MAX_REGIONS and size.sum() <= _MAX_COPY_BYTES:
            return self._copy(offset, size)

        if np.count_nonzero(needed | self._mapped) > MAX_REGIONS:
            self.close()
        self._mapped |= needed
        return None

    def close(self) -> None:
        """Release all mapped regions. The window remains usable."""
        if len(regions := np.flatnonzero(self._mapped)):
            # Add a region on each side, because the kernel aligns its regions by address, not by file offset.
            self._source.release((int(regions[0]) - 1) * REGION_BYTES, (int(regions[-1]) + 2) * REGION_BYTES)
            self._mapped[:] = False
        if self._fault_limit is not None:
            self._fault_limit = None
            self._copied_bytes = 0

    def _ensure_fully_mapped(self, fd: int) -> bool:
        """Map the complete file. Return False if it is not cached, has shrunk or cannot be mapped in advance."""
        mapping = self._source.view.obj
        if not isinstance(mapping, mmap.mmap):
            return False
        try:
            if self._fault_limit is None:
                self._fault_limit = _count_major_faults() + _MAX_MAJOR_FAULTS
                self._mapped[:] = True
                for start in range(0, self._source.size, REGION_BYTES):
                    mapping.madvise(_MADV_POPULATE_READ, start, REGION_BYTES)
                    if _count_major_faults() > self._fault_limit:
                        return False
            return _count_major_faults() <= self._fault_limit and os.fstat(fd).st_size >= self._source.size
        except OSError:
            return False

    def _copy(self, offset: NDArray[np.int64], size: NDArray[np.int64]) -> bytes:
        self._copied_bytes += int(size.sum())
        runs = np.flatnonzero(np.append(True, offset[1:] != (offset + size)[:-1]))
        return b"".join([*self._source.read(offset[runs].tolist(), np.add.reduceat(size, runs).tolist()), _PADDING])


def _count_major_faults() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_majflt
