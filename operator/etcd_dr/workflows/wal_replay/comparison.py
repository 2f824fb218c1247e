"""Compares a member's data with the result of a replay that does not depend on it, record by record.

Either database can have an unfinished compaction, so records that a compaction would remove do not count.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import groupby, takewhile, zip_longest
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.boltdb.all_versions import iter_records_backwards
from etcd_dr.boltdb.peek import revision_of
from etcd_dr.domain.database import KeyVersion
from etcd_dr.workflows.wal_replay.routes import Base, read_leases


@dataclass(slots=True)
class RecordComparison:
    """How the records of a database relate to those at the same revisions of a replay.

    Attributes:
        altered: The keys and revisions of the records that differ in their key or in their value, but not in both.
        has_equal_record: Whether any record is the same in both.
        has_other_writes: Whether the database has a write that the replay never had. Damage can alter a record or hide
            it, but cannot invent one, so the database then has data from another source than the log.
    """

    altered: list[tuple[bytes, int]] = field(default_factory=list)
    has_equal_record: bool = False
    has_other_writes: bool = False


def has_same_data(first: Base, second: Base, *, stop: Callable[[], object]) -> bool:
    """Return whether two database files have the same keys, leases and history since their last compaction."""
    paths = (_select(first), _select(second))
    if first.revision != second.revision:
        return False
    if first.has_exact_index and read_leases(paths[0]) != read_leases(paths[1]):
        return False
    compacted = max(_compact_revision(first), _compact_revision(second))
    histories = (takewhile(lambda row: revision_of(row[0]) > compacted, iter_records_backwards(path)) for path in paths)
    if any(left != right for left, right in zip_longest(*histories)):
        return False
    if compacted <= 0:
        return True
    return _digest_live_keys(paths[0], stop) == _digest_live_keys(paths[1], stop)


def compare_records(database: Base, replay: Base, *, may_change: Callable[[bytes], bool]) -> RecordComparison:
    """Compare a database with a replay that may lead further. `may_change` tells whether the log mentions a key."""
    comparison = RecordComparison()
    for revision, record, replayed in _pair_records(_select(database), _select(replay)):
        if record == replayed:
            comparison.has_equal_record = True
        elif record:
            own = KeyVersion.parse(record)
            other = KeyVersion.parse(replayed) if replayed else None
            if other is not None and (own.key == other.key or (own.value and own.value == other.value)):
                comparison.altered.append((other.key, revision))
            elif other is not None or revision > _compact_revision(replay) or not (own.lease or may_change(own.key)):
                comparison.has_other_writes = True
                break
    return comparison


def _pair_records(first: Path, second: Path) -> Iterator[tuple[int, bytes | None, bytes | None]]:
    def read(side: int, path: Path) -> Iterator[tuple[bytes, int, bytes]]:
        return ((position, side, bytes(record)) for position, record in iter_records_backwards(path))

    rows = heapq.merge(read(0, first), read(1, second), reverse=True)
    for position, group in groupby(rows, key=lambda row: row[0]):
        records = {side: record for _, side, record in group}
        yield revision_of(position), records.get(0), records.get(1)


def _digest_live_keys(path: Path, stop: Callable[[], object]) -> int:
    return sum(hash(bytes(record)) for _, record in boltdb.living_records(path, scratch=path.parent, stop=stop))


def _compact_revision(base: Base) -> int:
    return base.status.compact_revision if base.status is not None else 0


def _select(base: Base) -> Path:
    if (path := base.select()) is None:
        raise ValueError("the empty database has no file to compare")
    return path
