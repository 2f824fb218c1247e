"""Verifies the change log by comparing fingerprints of its records with the records of a snapshot."""

from __future__ import annotations

import mmap
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from etcd_dr.domain.changes.payload import Ints, UInts, parse_payload

Flags = NDArray[np.bool_]
RecordHashes = tuple[UInts, UInts, Ints]
"""A sorted batch of records from a snapshot, stored as three parallel arrays.

The arrays contain the main revisions, the values of `2 * sub_revision + is_deletion`, and the hashes of the records.
"""
POSITION_COLUMN = 0
KEY_COLUMN = 1
RECORD_COLUMN = 2
_SUB_BITS = 39
"""The number of bits that store the sub-revision and the deletion flag of a record.

A record's position is packed into one integer, and these are its low bits. The high bits store the main revision,
relative to the first revision of the `FingerprintBlock`.
"""
_KEYS_PER_PARTITION = 1 << 20
_MAX_DIFFERENCES = 3


@dataclass(frozen=True, slots=True)
class FingerprintBlock:
    """Fingerprints of all change log records in a range of revisions.

    Each row contains a record's position, the hash of its key and the hash of its contents. The log can therefore be
    compared with a snapshot without reading or decrypting the logged records.

    The hashes come from Python's `hash`, which is a 64-bit SipHash with a per-process secret. The probability of a
    collision is 2^-64, and an etcd client cannot cause one deliberately.
    """

    first: int
    last: int
    rows: Ints

    def __len__(self) -> int:
        return len(self.rows)

    @classmethod
    def of(cls, payload: bytes, first_revision: int) -> FingerprintBlock:
        changes = parse_payload(payload, first_revision)
        rows = np.empty((len(changes), 3), dtype=np.int64)
        rows[:, POSITION_COLUMN] = (changes.main - np.uint64(first_revision)) << np.uint64(
            _SUB_BITS
        ) | changes.marked_sub
        for column, hashed in ((KEY_COLUMN, changes.keys), (RECORD_COLUMN, changes.records)):
            rows[:, column] = np.fromiter(map(hash, hashed), dtype=np.int64, count=len(changes))
        return cls(first_revision, changes.next_revision - 1, rows)

    def mapped(self, memory: mmap.mmap) -> FingerprintBlock:
        """Return an equivalent block that reads its rows from the memory map `memory`.

        The caller must have already written this block's rows to `memory`.
        """
        return FingerprintBlock(self.first, self.last, np.frombuffer(memory, dtype=np.int64).reshape(-1, 3))


def merge_blocks(blocks: Sequence[FingerprintBlock]) -> FingerprintBlock:
    first = blocks[0].first
    rows = np.concatenate([block.rows for block in blocks])
    offsets = np.repeat([block.first - first for block in blocks], [len(block) for block in blocks])
    rows[:, POSITION_COLUMN] += offsets << _SUB_BITS
    return FingerprintBlock(first, blocks[-1].last, rows)


@dataclass(frozen=True, slots=True)
class LogComparison:
    """The result of comparing the change log with a snapshot.

    `differences` describes the first few mismatches. `is_complete` is true if the log was also checked for records that
    the snapshot lacks. That check is impossible if etcd was compacted past the log's last revision.
    """

    records: int
    differences: tuple[str, ...]
    is_complete: bool


def compare(
    blocks: Sequence[FingerprintBlock], stored: Iterable[RecordHashes], *, after: int, up_to: int, compact_revision: int
) -> LogComparison:
    """Compare the change log with a snapshot's records in the revision range (`after`, `up_to`].

    The log must cover the entire range. The log and the snapshot match if both of these conditions hold (tested with
    etcd 3.4.23, 3.5.16 and 3.5.30):

    - Every record in the snapshot is in the log, byte for byte.
    - Every record that is in the log but not in the snapshot was removed by compaction. Compaction removes deletions
      and overwritten values, but only if the deletion or overwrite happened at or before `compact_revision`.
    """
    present_by_block = [np.zeros(len(block), dtype=np.bool_) for block in blocks]
    differences: list[str] = []
    count = 0
    for records in stored:
        main = records[0]
        count += len(main)
        matched = np.zeros(len(main), dtype=np.bool_)
        for block, present in zip(blocks, present_by_block, strict=True):
            start, end = np.searchsorted(main, np.array([block.first, block.last + 1], dtype=np.uint64))
            if start < end:
                matched[start:end] = _match_records(block, present, records, slice(int(start), int(end)))
        mismatches = np.flatnonzero(~matched)
        if len(mismatches):
            differences += _describe_mismatches(
                main[mismatches], "record mismatch between the snapshot and the change log"
            )
    is_complete = compact_revision <= up_to
    if is_complete:
        missing = _find_missing(blocks, present_by_block, after=after, up_to=up_to, compact_revision=compact_revision)
        differences += _describe_mismatches(
            missing, "the snapshot is missing an uncompacted record from the change log"
        )
    return LogComparison(count, tuple(differences[:_MAX_DIFFERENCES]), is_complete)


def _match_records(block: FingerprintBlock, present: Flags, records: RecordHashes, part: slice) -> Flags:
    """Return a boolean array that indicates which snapshot records have an identical record in `block`.

    This function also updates `present` to mark each row of the block that has the same revision and sub-revision as a
    snapshot record.
    """
    main, marked_sub, digests = (column[part] for column in records)
    positions = (main - np.uint64(block.first)) << np.uint64(_SUB_BITS) | marked_sub
    wanted = positions.astype(np.int64)
    at = np.minimum(np.searchsorted(block.rows[:, POSITION_COLUMN], wanted), len(block) - 1)
    exists = block.rows[at, POSITION_COLUMN] == wanted
    present[at[exists]] = True
    same: Flags = exists & (block.rows[at, RECORD_COLUMN] == digests)
    return same


def _find_missing(
    blocks: Sequence[FingerprintBlock],
    present_by_block: Sequence[Flags],
    *,
    after: int,
    up_to: int,
    compact_revision: int,
) -> Ints:
    """Return the uncompacted revisions that are in the change log but missing from the snapshot."""
    mismatches: list[Ints] = []
    # The revisions, key hashes and missing flags of the records up to the compact revision.
    compacted: list[tuple[Ints, Ints, Flags]] = []
    for block, present in zip(blocks, present_by_block, strict=True):
        revisions = block.first + (block.rows[:, POSITION_COLUMN] >> _SUB_BITS)
        is_missing = ~present & (revisions > after) & (revisions <= up_to)
        is_uncompacted = revisions > compact_revision
        mismatches.append(revisions[is_missing & is_uncompacted])
        is_deletion = (block.rows[:, POSITION_COLUMN] & 1).astype(np.bool_)
        if not is_uncompacted.all():
            before = ~is_uncompacted
            compacted.append((revisions[before], block.rows[before, KEY_COLUMN], (is_missing & ~is_deletion)[before]))
    if any(missing.any() for _, _, missing in compacted):
        mismatches += _not_superseded(compacted)
    return np.concatenate(mismatches) if mismatches else np.zeros(0, dtype=np.int64)


def _not_superseded(records: Sequence[tuple[Ints, Ints, Flags]]) -> list[Ints]:
    """Return the revision of each key's latest record if that record is missing from the snapshot.

    The records are partitioned by key and processed one partition at a time to limit memory use.
    """
    parts = 1 + sum(len(keys) for _, keys, _ in records) // _KEYS_PER_PARTITION
    mismatches = []
    for part in range(parts):
        masks = [keys % parts == part for _, keys, _ in records]
        keys = np.concatenate([keys[rows] for (_, keys, _), rows in zip(records, masks, strict=True)])
        _, from_the_end = np.unique(keys[::-1], return_index=True)
        is_last = np.zeros(len(keys), dtype=np.bool_)
        is_last[len(keys) - 1 - from_the_end] = True
        missing = np.concatenate([missing[rows] for (_, _, missing), rows in zip(records, masks, strict=True)])
        revisions = np.concatenate([at[rows] for (at, _, _), rows in zip(records, masks, strict=True)])
        mismatches.append(revisions[is_last & missing])
    return mismatches


def _describe_mismatches(revisions: NDArray[np.uint64] | Ints, problem: str) -> list[str]:
    listed = sorted(set(revisions[:1000].tolist()))
    more = f" and {len(revisions) - 1} more" if len(revisions) > 1 else ""
    return [f"{problem} (revision {listed[0]}{more})"] if listed else []
