"""Determines what damaged files still show, by comparing them with the undamaged files."""

from __future__ import annotations

import struct
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise

from power_cuts.disks import DATABASE, Disk, File, Frame
from power_cuts.histories import FinalFiles, History
from power_cuts.load import Acknowledgment
from power_cuts.states import state_of
from robustness.database import read_buckets

_META_BYTES = 80
_Buckets = dict[bytes, list[tuple[bytes, bytes]]]


@dataclass(frozen=True)
class Base:
    """An intact copy of the data. `position` refers to the record, and `member` is empty unless a member has it."""

    position: int
    index: int
    member: str = ""


@dataclass(frozen=True)
class Remains:
    """What the damaged files still show.

    Attributes:
        indexes: For each member, the indexes of the committed entries that can be read and verified.
        damaged_ends: The members whose WAL is missing, or visibly damaged after its last intact record.
        stored_revision: The highest revision in the store and in the databases that are unchanged.
        bases: The intact transactions of the databases, the stored snapshot, and the empty cluster.
        proven_index: The last index that these files show to be committed.
        last_traces: For each member, the last index in its WAL or in a transaction that can be parsed.
    """

    indexes: Mapping[str, frozenset[int]]
    damaged_ends: frozenset[str]
    stored_revision: int
    bases: Sequence[Base]
    proven_index: int
    last_traces: Mapping[str, int]

    @classmethod
    def of(cls, history: History, original: FinalFiles, disks: Mapping[str, Disk], *, has_snapshot: bool) -> Remains:
        record = history.load.record
        committed_terms: dict[int, int] = {}
        for frames in original.frames.values():
            for frame in frames:
                committed_terms[frame.index] = max(frame.term, committed_terms.get(frame.index, 0))
        bases = [] if history.is_restored else [Base(0, 0)]
        stored_revision = 0
        if has_snapshot:
            bases.append(Base(history.snapshot_position, record[history.snapshot_position].index))
            stored_revision = record[history.snapshot_position].state.revision
        indexes = {}
        damaged_ends = set()
        last_traces = {}
        commits = [0]
        for name, disk in disks.items():
            frames = original.frames[name]
            intact = {frame for frame in frames if _is_unchanged(frame, original.disks[name], disk)}
            # The checksum of a record continues the checksum of the previous record.
            verifiable = [frame for previous, frame in pairwise(frames) if previous in intact and frame in intact]
            indexes[name] = frozenset(f.index for f in verifiable if f.index and f.term == committed_terms[f.index])
            commits += [frame.commit for frame in verifiable]
            last = next((frame for frame in reversed(frames) if frame in intact), None)
            if last is None or any(disk[last.name].data[last.end :]):
                damaged_ends.add(name)

            transactions = _read_transactions(disk[DATABASE]) if DATABASE in disk else {}
            last_traces[name] = max([0, *indexes[name], *map(_applied_index, transactions.values())])
            copies = [copy[DATABASE] for copy in (*history.earlier_disks[name], original.disks[name])]
            for buckets in _select_intact(transactions, copies):
                state = state_of(buckets)
                if (position := history.load.find(state)) is not None:
                    bases.append(Base(position, _applied_index(buckets), name))
                    if disk[DATABASE] == copies[-1]:
                        stored_revision = max(stored_revision, state.revision)
        last_indexes = sorted(max(member_indexes, default=0) for member_indexes in indexes.values())
        majority_index = last_indexes[(len(last_indexes) - 1) // 2]
        proven_index = max(majority_index, *commits, *(base.index for base in bases))
        return cls(indexes, frozenset(damaged_ends), stored_revision, bases, proven_index, last_traces)

    def has_in_wal(self, write: Acknowledgment) -> bool:
        return any(write.index in indexes for indexes in self.indexes.values())

    def last_readable_position(self, record: Sequence[Acknowledgment]) -> int:
        """Return how far a base and an unbroken run of provably committed entries, of any member, reach."""
        entries = frozenset().union(*self.indexes.values())
        reached = 0
        for base in self.bases:
            index = base.index
            while index < self.proven_index and index + 1 in entries:
                index += 1
            replayed = (position for position, later in enumerate(record) if 0 < later.index <= index)
            reached = max(reached, base.position, *replayed)
        return reached


def _is_unchanged(frame: Frame, original: Disk, damaged: Disk) -> bool:
    expected = original[frame.name].slice(frame.start, frame.end)
    return frame.name in damaged and damaged[frame.name].slice(frame.start, frame.end) == expected


def _read_transactions(database: File) -> dict[bytes, _Buckets]:
    """Return the contents of each transaction that can be parsed, by the start of its meta page."""
    transactions = {}
    for page in (database.page(0), database.page(1)):
        with suppress(ValueError, LookupError, OverflowError, struct.error, RecursionError):
            buckets = read_buckets(database.overwritten(0, page * 2).slice(0, database.size))
            if b"key" in buckets and b"meta" in buckets:
                transactions[page[:_META_BYTES]] = buckets
    return transactions


def _select_intact(transactions: Mapping[bytes, _Buckets], copies: Sequence[File]) -> Iterator[_Buckets]:
    """Yield the transactions in which every record of every bucket is the same as in an undamaged copy."""
    for meta, buckets in transactions.items():
        candidates = (copy for copy in copies if meta in (copy.page(0)[:_META_BYTES], copy.page(1)[:_META_BYTES]))
        if any(_read_transactions(copy).get(meta) == buckets for copy in candidates):
            yield buckets


def _applied_index(buckets: _Buckets) -> int:
    return int.from_bytes(dict(buckets[b"meta"]).get(b"consistent_index", b""))
