"""Restores values from the WAL, if a disk has lost some of their sectors and no base exists for a replay of their write.

The value may be intact and older than the WAL, which then has only failed requests for it. A value is therefore
restored only if exactly one logged value of the same key and size can be its original, and

- the requests of the neighboring records prove that the WAL has its write, or
- the two differ only by zeros that start and end with sectors of the file, which a client cannot aim at.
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
_EDGE_BYTES = 8
"""Binary data can have a few zeros of its own at the edge of a lost sector."""


@dataclass(frozen=True, slots=True)
class Repair:
    """The suspects that were restored, and those that have two explanations. The WAL has no original of the others."""

    restored: list[SuspectValue] = field(default_factory=list)
    ambiguous: list[SuspectValue] = field(default_factory=list)


@dataclass(slots=True)
class _StoredValue:
    """`originals` has at most two of the logged values that fit, which is enough to show an ambiguity."""

    suspect: SuspectValue
    file_offset: int
    originals: set[bytes] = field(default_factory=set)
    has_lookalike: bool = False
    is_proven: bool = False


def repair_values(
    path: Path, suspects: Sequence[SuspectValue], entries: Iterable[RaftEntry], *, has_users: bool
) -> Repair:
    """Overwrite the suspect values of a scratch copy whose originals are known.

    If `has_users` is true, the neighbors prove nothing, because etcd may have denied their requests.
    """
    values = list(_locate(path, suspects))
    stored: dict[tuple[bytes, int], list[_StoredValue]] = defaultdict(list)
    for value in values:
        stored[value.suspect.key, value.suspect.size_bytes].append(value)
    repair = Repair()
    with path.open("r+b") as file:
        for index, key, logged in _iter_logged_values(entries):
            for value in stored.get((key, len(logged)), ()):
                if len(value.originals) < 2 and index in value.suspect.entries:
                    _compare(file.fileno(), value, logged, has_users=has_users)
        for value in values:
            if len(value.originals) == 1 and value.is_proven:
                os.pwrite(file.fileno(), value.originals.pop(), value.file_offset)
                repair.restored.append(value.suspect)
            elif value.originals or value.has_lookalike or value.suspect.is_placed:
                repair.ambiguous.append(value.suspect)
    return repair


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


def compare_sectors(descriptor: int, offset: int, original: bytes) -> tuple[bytes, bytes, list[slice]]:
    """Return the sectors of a file as they are, as they would be with `original` at `offset`, and where they differ."""
    skipped = offset % SECTOR_BYTES
    size_bytes = -(-(skipped + len(original)) // SECTOR_BYTES) * SECTOR_BYTES
    actual = os.pread(descriptor, size_bytes, offset - skipped)
    expected = actual[:skipped] + original + actual[skipped + len(original) :]
    sectors = (slice(start, start + SECTOR_BYTES) for start in range(0, size_bytes, SECTOR_BYTES))
    return actual, expected, [sector for sector in sectors if actual[sector] != expected[sector]]


def _compare(descriptor: int, value: _StoredValue, logged: bytes, *, has_users: bool) -> None:
    skipped = value.file_offset % SECTOR_BYTES
    actual, expected, different = compare_sectors(descriptor, value.file_offset, logged)
    is_zeroed = not any(any(actual[sector]) for sector in different)
    has_same_start = different[0].start > 0
    value.has_lookalike |= has_same_start
    if is_zeroed or (value.suspect.is_placed and has_same_start):
        lost = expected[different[0].start : min(different[-1].stop, skipped + len(logged))]
        is_cut_at_sectors = is_zeroed and any(lost[:_EDGE_BYTES]) and any(lost[-_EDGE_BYTES:])
        value.originals.add(logged)
        value.is_proven = is_cut_at_sectors or (value.suspect.is_placed and not has_users)
