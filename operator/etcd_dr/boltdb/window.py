"""Choose whether to read each batch of pages through the memory mapping or to copy it with `pread`.

When a mapped page is accessed, the kernel also maps the surrounding 64 kB, or 2 MB if it caches the file in large
folios. This module therefore tracks mapped memory in regions of 2 MB.

- If a batch spans only a few regions, it is read through the mapping. Previously used regions are first released from
  memory, although they remain readable.
- If a batch is scattered across the file, it is copied. Branch pages are scattered in every database, but there are few
  of them.
- After years of writes, leaf pages are scattered too, and copying them costs two system calls per page. In that case,
  the entire file is mapped, as long as it is in the page cache. An uncached file is not mapped entirely, because page
  faults would read far more from disk than is needed, and an I/O error would cause SIGBUS instead of FileUnreadable.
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
"""The fraction of a file that may be copied before its leaf pages are assumed to be scattered.

This limit allows for copying the branch pages, which make up about 1% of a file.
"""
_MAX_COPY_BYTES = 24 << 20
"""The maximum size of a batch of pages that is copied into memory.

Larger batches are read through the memory mapping, because the kernel can reclaim mapped pages but cannot reclaim a
copy.
"""
_PADDING = bytes(2048)
"""Zero bytes that are appended to each copied batch of pages.

They allow a fixed-width read to extend past the last record without falling back to slower code.
"""
_MAX_MAJOR_FAULTS = 32
"""The number of major page faults to tolerate before concluding that a file is not in the page cache.

Even a cached file causes a few major faults if two processes map it at the same time.
"""
_MADV_POPULATE_READ = 22
"""The madvise(2) option that maps pages in advance, available since Linux 5.14.

If a page cannot be read, the call returns an error instead of causing SIGBUS.
"""


class Window:
    """The memory-mapped regions of a database file."""

    def __init__(self, source: OpenedSource) -> None:
        self._source = source
        self._mapped = np.zeros(source.size // REGION_BYTES + 2, dtype=np.bool_)
        self._copied_bytes = 0
        self._may_map_all = True
        self._fault_limit: int | None = None
        """The number of major page faults above which the file is assumed not to be in the page cache.

        The value is None unless the entire file is mapped.
        """

    def move_to(self, offset: NDArray[np.int64], size: NDArray[np.int64]) -> bytes | None:
        """Prepare byte ranges of the file for reading.

        Return a concatenated copy of the ranges, or None if the caller should read them directly from the memory
        mapping. Raises FileUnreadable if copying fails.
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
        """Map the entire file into memory, and return whether that succeeded.

        Return False if the file is not in the page cache, if it has shrunk, or if the kernel cannot map its pages in
        advance.
        """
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
