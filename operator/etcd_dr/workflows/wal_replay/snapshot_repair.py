"""Restores values that predate the WAL from a stored snapshot, if a disk has lost some of their sectors.

etcd never changes a record, and a snapshot has checksums. If the snapshot has the same record except for sectors that
are zero in the database, those sectors are lost.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.boltdb.peek import revision_of
from etcd_dr.domain.database import parse_record_key
from etcd_dr.workflows.wal_replay.value_repair import compare_sectors


def repair_from_snapshot(database: Path, snapshot: Path, positions: Collection[bytes]) -> list[tuple[bytes, int]]:
    """Overwrite the damaged records among `positions` in a scratch copy, and return their keys and revisions."""
    offsets = {
        position: (offset, len(record))
        for position, record, offset in boltdb.placed_records(database, b"key")
        if position in positions
    }
    repaired = []
    with database.open("r+b") as file:
        for position, original in boltdb.iter_records(snapshot, b"key"):
            offset, size_bytes = offsets.get(position, (0, -1))
            if size_bytes != len(original):
                continue
            actual, _, different = compare_sectors(file.fileno(), offset, bytes(original))
            if different and not any(any(actual[sector]) for sector in different):
                os.pwrite(file.fileno(), original, offset)
                repaired.append((parse_record_key(original), revision_of(position)))
    return repaired
