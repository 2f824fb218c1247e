"""Find the keys that differ between two databases, with 32 bytes of memory per key.

The files need not share any history, and may be compacted differently. Records are compared by a hash of the key and of
the CRC-32C of the record, which includes its revisions.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import crc32c
import numpy as np

from etcd_dr.boltdb.queries import locate_live_records
from etcd_dr.boltdb.source import OpenedSource, open_source
from etcd_dr.boltdb.worker_pool import worker_pool
from etcd_dr.domain.database import KeyVersion, parse_record_key

Select = Callable[[bytes, memoryview], bool]


class LiveIndex:
    """The location of each live record. `selected` has the row numbers of the selected records, by key."""

    def __init__(self, source: OpenedSource, records: Iterator[tuple[memoryview, int]], select: Select | None) -> None:
        self.selected: dict[bytes, int] = {}
        self._source = source
        self._hashes, self._offsets, self._sizes = array("q"), array("q"), array("q")
        self._name_hashes = array("q")
        for record, offset in records:
            if key := parse_record_key(record):
                if select is not None and select(key, record):
                    self.selected[key] = len(self._hashes)
                self._hashes.append(hash((key, crc32c.crc32c(record))))
                self._name_hashes.append(hash(key.rpartition(b"/")[2]))
                self._offsets.append(offset)
                self._sizes.append(len(record))

    def __len__(self) -> int:
        return len(self._hashes)

    def missing_from(self, other: LiveIndex) -> dict[bytes, int]:
        """Return the row numbers of the records that the other database lacks or has in another version, by key."""
        own, others = (np.frombuffer(index._hashes, dtype=np.int64) for index in (self, other))  # noqa: SLF001
        rows = np.flatnonzero(np.isin(own, others, assume_unique=True, invert=True))
        return {parse_record_key(self.read(row)): row for row in rows.tolist()}

    def find_named(self, name: bytes) -> dict[bytes, int]:
        """Return the row numbers of the records whose keys have this last path segment, by key."""
        rows = np.flatnonzero(np.frombuffer(self._name_hashes, dtype=np.int64) == hash(name))
        return {parse_record_key(self.read(row)): row for row in rows.tolist()}

    def read(self, row: int) -> bytes:
        return self._source.read([self._offsets[row]], [self._sizes[row]])[0]


class LiveRecordMap(Mapping[bytes, KeyVersion]):
    """Some records of an open index. Each access reads from the file."""

    def __init__(self, index: LiveIndex, rows: Mapping[bytes, int], *, stop: Callable[[], object]) -> None:
        self._index = index
        self._rows = rows
        self._stop = stop

    def __getitem__(self, key: bytes) -> KeyVersion:
        self._stop()
        return KeyVersion.parse(self._index.read(self._rows[key]))

    def __contains__(self, key: object) -> bool:
        return key in self._rows

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._rows)

    def __len__(self) -> int:
        return len(self._rows)


@contextmanager
def open_index(path: Path, *, select: Select | None = None, stop: Callable[[], object]) -> Iterator[LiveIndex]:
    """Read a database once, and check its pages. Raises SnapshotDamaged or FileUnreadable."""
    with open_source(path) as source:
        with worker_pool() as pool:
            pool.prepare(source, processes=1, scratch=path.parent)
            index = LiveIndex(source, locate_live_records(source, pool, stop=stop), select)
        yield index
