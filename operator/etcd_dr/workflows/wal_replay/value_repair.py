"""Restores values from the WAL, if a disk has lost some of their sectors and no base exists for a replay of their write.

A value is restored only if exactly one logged value can be its original. That value has the same key and size, and

- differs only in sectors of the file that are entirely zero, or
- has the same first sector, and was requested between the requests of the neighboring records.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.boltdb.peek import revision_of
from etcd_dr.domain.database import parse_record_key
from etcd_dr.domain.wal_replay.logged_writes import SECTOR_BYTES
from etcd_dr.domain.wal_replay.raft_log import RaftEntry
from etcd_dr.domain.wal_replay.screening import SuspectValue
from etcd_dr.domain.wal_requests import WalPut, flatten_operations, parse_wal_request
from etcd_dr.domain.write_ahead_log import locate_fields

_VALUE_FIELD = 5  # kv.proto, KeyValue


@dataclass(slots=True)
class _StoredValue:
    """`originals` has at most two of the logged values that fit, which is enough to show an ambiguity."""

    suspect: SuspectValue
    file_offset: int
    originals: set[bytes] = field(default_factory=set)


def repair_values(path: Path, suspects: Sequence[SuspectValue], entries: Iterable[RaftEntry]) -> list[SuspectValue]:
    """Overwrite the suspect values of a scratch copy whose originals are known, and return them."""
    stored: dict[tuple[bytes, int], list[_StoredValue]] = defaultdict(list)
    for value in _locate(path, suspects):
        stored[value.suspect.key, value.suspect.size_bytes].append(value)
    repaired = []
    with path.open("r+b") as file:
        for index, key, logged in _iter_logged_values(entries):
            for value in stored.get((key, len(logged)), ()):
                if len(value.originals) < 2 and _can_be_original(file.fileno(), value, logged, index):
                    value.originals.add(logged)
        for value in (value for values in stored.values() for value in values if len(value.originals) == 1):
            os.pwrite(file.fileno(), value.originals.pop(), value.file_offset)
            repaired.append(value.suspect)
    return repaired


def _locate(path: Path, suspects: Sequence[SuspectValue]) -> Iterator[_StoredValue]:
    wanted = {(suspect.key, suspect.revision): suspect for suspect in suspects}
    for position, record, offset in boltdb.placed_records(path, b"key"):
        if (suspect := wanted.get((parse_record_key(record), revision_of(position)))) is not None:
            for number, start, _ in locate_fields(record, 0, len(record)):
                if number == _VALUE_FIELD:
                    yield _StoredValue(suspect, offset + start)


def _iter_logged_values(entries: Iterable[RaftEntry]) -> Iterator[tuple[int, bytes, bytes]]:
    for entry in entries:
        data = entry.data
        request = parse_wal_request(data, 0, len(data), base=0) if data and not entry.is_conf_change else None
        for put in flatten_operations(request) if request is not None else ():
            if isinstance(put, WalPut) and put.size_bytes > 0:
                yield entry.index, put.key, data[put.value_offset : put.value_offset + put.size_bytes]


def _can_be_original(descriptor: int, value: _StoredValue, logged: bytes, entry_index: int) -> bool:
    entries = value.suspect.entries
    if entries and entry_index not in entries:
        return False
    skipped = value.file_offset % SECTOR_BYTES
    size_bytes = -(-(skipped + len(logged)) // SECTOR_BYTES) * SECTOR_BYTES
    actual = os.pread(descriptor, size_bytes, value.file_offset - skipped)
    expected = actual[:skipped] + logged + actual[skipped + len(logged) :]
    sectors = (slice(start, start + SECTOR_BYTES) for start in range(0, size_bytes, SECTOR_BYTES))
    different = [sector for sector in sectors if actual[sector] != expected[sector]]
    is_zeroed = not any(any(actual[sector]) for sector in different)
    return is_zeroed or (bool(entries) and different[0].start > 0)
