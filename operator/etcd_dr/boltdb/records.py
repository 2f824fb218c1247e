"""Records of the bucket `key` as arrays, whether they lie in a database or are to be put behind one; and which of both
need not be there.

**New records** are gathered while their snapshot is still on the way, in the order of their revisions.
- Their payloads lie in a file without a name, as they came. What is known of each record lies in such files, too, a
  column in each: a million changes take hardly any memory, and nothing is copied until its page is written.
- `digest` is the SHA-256 of place and record of all of them: the same changes have the same one, however they were
  stored.

**Leases in use** are those that living keys are attached to.
- A record names its lease last (mvccpb.KeyValue, field 6), and most have none. So the last bytes of all records are
  looked at, by the million; a value may end in the same way, so a lease that is not known otherwise counts only when
  its record was read.
- A lease is revoked with all of its keys, so one that none is attached to is gone, or never held anything. One whose
  keys were written again without it may be there still: it is counted, and ends by itself.

**What a compaction would drop** can be left out. A cluster that is compacted every five minutes never holds an hour of
its own changes, and its quota would not do for them. etcd is told that a compaction up to there is under way: it
finishes that when it starts (mvcc/kvstore.go, restore).
- When etcd starts it counts the versions of a key from the first record that it finds (restoreIntoIndex). So only the
  *first* records of a key may be missing, and all of them up to one that stays. A key that changes all the time has an
  old record in the database, too, which must go with the others: such records are among the last ones, and the last
  leaves are written anew without them.
- Of a key whose first record is not found there, everything is kept.
"""

from __future__ import annotations

import hashlib
import mmap
import os
import tempfile
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import numpy as np
from numpy.typing import NDArray

from etcd_dr.boltdb.buckets import Bucket, entries_of, leaves_of
from etcd_dr.boltdb.examination import need_whole, open_records
from etcd_dr.boltdb.keyspace import REVISION_KEY, Keyspace, Records, RevisionKeys
from etcd_dr.boltdb.keyvalue import HEAD_BYTES, KeyHasher, are_first_versions, located
from etcd_dr.boltdb.single_pages import Findings
from etcd_dr.boltdb.source import OpenedSource
from etcd_dr.boltdb.tree import Flags, Image, Ints, Words
from etcd_dr.domain.changes.payload import Changes, place_of
from etcd_dr.domain.protobuf import message_of, signed

_COLUMNS = ("value", "end", "main", "marked_sub", "key")
_TAG = np.uint64(1)
_PLACE = np.dtype([("main", ">u8"), ("separator", "u1"), ("sub", ">u8"), ("mark", "u1")])
_ROWS_AT_ONCE = 1 << 14
_KINDS = {"value": np.int64, "end": np.int64, "main": np.uint64, "marked_sub": np.uint64, "key": np.uint64}
_LEASE_TAG = 0x30
_MOST_BYTES = 10
_NONE = np.uint64(0)
_LOOKED_AT_AT_ONCE = 1 << 16
_MOST_OLD_BYTES = 64 << 20
"""So much of the old records is written anew at most."""
_WORTH_GOING_ON = 0.05
"""Where a part of the old records has fewer of the keys that are still looked for, the rest is not looked for."""


@dataclass(frozen=True, slots=True)
class Rows:
    """Some records of one image: where the value of each begins and ends, and its place as two numbers (`keyspace.RevisionKeys`)."""

    image: Image
    value: Ints
    end: Ints
    main: Words
    marked_sub: Words
    key: Words
    """The hash of the user's key."""

    @classmethod
    def none(cls) -> Rows:
        """Return no rows."""
        places = np.zeros(0, dtype=np.int64)
        numbers = np.zeros(0, dtype=np.uint64)
        return cls(Image(memoryview(b""), data_size=0), places, places, numbers, numbers, numbers)

    @property
    def is_deletion(self) -> Flags:
        return (self.marked_sub & _TAG).astype(np.bool_)

    @property
    def key_size(self) -> Ints:
        """Bytes of each place."""
        return REVISION_KEY + (self.marked_sub & _TAG).astype(np.int64)

    @property
    def size(self) -> Ints:
        """Bytes of each place with its value."""
        return self.end - self.value + self.key_size

    def __len__(self) -> int:
        return len(self.end)

    def take(self, index: Ints | Flags | slice) -> Rows:
        return Rows(self.image, *(getattr(self, column)[index] for column in _COLUMNS))

    def places(self) -> NDArray[np.void]:
        """Return the places of all, each in as many bytes as that of a deletion takes."""
        places = np.zeros(len(self), dtype=_PLACE)
        places["main"], places["separator"], places["sub"] = self.main, ord("_"), self.marked_sub >> _TAG
        places["mark"] = (self.marked_sub & _TAG) * np.uint64(ord("t"))
        return places

    def record(self, row: int) -> bytes:
        return bytes(self.image.view[int(self.value[row]) : int(self.end[row])])


def joined(parts: Sequence[Rows]) -> Rows:
    """Return rows of one image as one. There must be some."""
    return Rows(parts[0].image, *(np.concatenate([getattr(part, column) for part in parts]) for column in _COLUMNS))


class OldRecords:
    """An intact database that nothing writes to meanwhile; its keys are hashed as those of the new records. Raises SnapshotDamaged where it is none, and what `stop` raises."""

    def __init__(self, source: OpenedSource, hasher: KeyHasher, *, stop: Callable[[], object] = lambda: None) -> None:
        self._source = source
        self._stop = stop
        self._findings = Findings()
        database, bucket = open_records(source, self._findings)
        self._database = database
        self._leaves = leaves_of(database.pages, bucket, order=RevisionKeys)
        self._keyspace = Keyspace(database.pages, self._leaves)
        self._hasher = hasher
        self._buckets: dict[bytes, dict[bytes, bytes]] = {}
        self.image = database.pages.image
        self.is_inline = not bucket.root

    def bucket(self, name: bytes) -> dict[bytes, bytes]:
        """Return what a small bucket holds. Raises SnapshotDamaged where it cannot be read."""
        if name not in self._buckets:  # its pages are entered once: a second walk would take them for shared ones
            self._buckets[name] = dict(self._read(self._database.bucket(name)))
        return self._buckets[name]

    def _read(self, bucket: Bucket | None) -> Iterator[tuple[bytes, bytes]]:
        pages = self._database.pages
        if bucket is not None:
            for entry in entries_of(pages, bucket):
                yield entry.key, bytes(entry.value)
        need_whole(self._source, self._findings)

    def rows(self, pick: Callable[[Records], Flags] | None = None) -> Iterator[Rows]:
        """Yield the records in order; `pick` says which ones are wanted."""
        for chunk in range(self._keyspace.chunk_count):
            yield from self._chunk(chunk, pick)

    def last_rows(self) -> Iterator[tuple[Rows, bytes]]:
        """Yield the records, the last ones first, in parts that begin with a leaf, and what the tree says before that leaf."""
        for chunk in range(self._keyspace.chunk_count - 1, -1, -1):
            parts = list(self._chunk(chunk, None))
            first = self._keyspace.first_leaf(chunk)
            if parts:
                yield (
                    joined(parts),
                    place_of(int(self._leaves.lower.main[first]), int(self._leaves.lower.marked_sub[first])),
                )

    def _chunk(self, chunk: int, pick: Callable[[Records], Flags] | None) -> Iterator[Rows]:
        self._stop()
        for records in self._keyspace.records(chunk, self._findings):
            need_whole(self._source, self._findings)
            wanted = pick(records) if pick is not None else np.ones(len(records), dtype=np.bool_)
            if wanted.any():
                keys = self._keyspace.key_hashes(records, self._keyspace.user_keys(records), self._hasher) >> _TAG
                yield Rows(
                    self.image, records.value, records.elements.end, records.keys.main, records.keys.marked_sub, keys
                ).take(wanted)


class NewRecords:
    """`add` them all, then `seal`; `rows` are there from then on. Leave the context to let go of the files."""

    def __init__(self, directory: Path, *, with_digest: bool = False) -> None:
        self._open = ExitStack()
        self._image, *columns = (self._file(directory) for _ in range(1 + len(_KINDS)))
        self._columns = dict(zip(_KINDS, columns, strict=True))
        self._sha256 = hashlib.sha256() if with_digest else None
        self._image_bytes = self._count = 0
        self.hasher = KeyHasher(os.urandom(16))
        """What the keys in `rows` were hashed with."""
        self.rows = Rows.none()

    def _file(self, directory: Path) -> int:
        return self._open.enter_context(tempfile.TemporaryFile(dir=directory, buffering=0)).fileno()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.forget()

    def __len__(self) -> int:
        """Return how many there are, also before `seal`."""
        return self._count

    def add(self, changes: Changes) -> None:
        """Add records behind all that came before."""
        for begin in range(0, len(changes), _ROWS_AT_ONCE):
            self._add(changes.part(begin, begin + _ROWS_AT_ONCE))

    def _add(self, changes: Changes) -> None:
        if self._sha256 is not None:
            self._sha256.update(b"".join(changes.pieces))
        first = int(changes.start[0])
        last = int(changes.end[-1])
        _write(self._image, memoryview(changes.payload)[first:last])
        image = Image(memoryview(changes.payload), data_size=len(changes.payload))
        heads = image.pieces(changes.start, HEAD_BYTES)
        keys = located(heads, changes.start, changes.start, changes.end)
        moved = self._image_bytes - first
        columns = {
            "value": changes.start + moved,
            "end": changes.end + moved,
            "main": changes.main,
            "marked_sub": changes.marked_sub,
            "key": self.hasher.hashes(image, keys, changes.start, changes.end) >> _TAG,
        }
        for name, column in columns.items():
            _write(self._columns[name], memoryview(column.tobytes()))
        self._count += len(changes)
        self._image_bytes += last - first

    def seal(self) -> None:
        """Make the rows."""
        if self._count:
            image = Image(memoryview(_mapped(self._image, self._image_bytes)), data_size=self._image_bytes)
            self.rows = Rows(image, *(self._column(name) for name in _KINDS))

    def _column(self, name: str) -> NDArray[Any]:
        kind = np.dtype(_KINDS[name])
        return np.frombuffer(_mapped(self._columns[name], self._count * kind.itemsize), dtype=kind)

    def forget(self) -> None:
        """Let go of the rows and their files, which nobody needs any more."""
        self.rows = Rows.none()
        self._open.close()  # a mapping ends with the last array over it

    @property
    def digest(self) -> bytes | None:
        return None if self._sha256 is None else self._sha256.digest()


def _mapped(descriptor: int, size: int) -> mmap.mmap:
    return mmap.mmap(descriptor, size, prot=mmap.PROT_READ)


def _write(descriptor: int, rest: memoryview) -> None:
    while rest:
        rest = rest[os.write(descriptor, rest) :]


def leases_in_use(old: OldRecords, new: Rows, *, known: Collection[int]) -> set[int]:
    """Return the leases of the keys that are alive once new records are behind the old ones."""
    parts: list[Rows] = []
    if old.bucket(b"lease"):  # where there is none, no living key has one
        parts += old.rows(lambda found: (_last_numbers(old.image, found.elements.end) != 0) | found.keys.is_tombstone)
    parts += [new.take(slice(at, at + _LOOKED_AT_AT_ONCE)) for at in range(0, len(new), _LOOKED_AT_AT_ONCE)]
    leased = np.unique(np.concatenate([new.key[:0], *(part.key[_leases(part) != _NONE] for part in parts)]))
    if not len(leased):
        return set()
    # What else was written is none of ours, but for the later versions of these keys.
    parts = [part.take(leased[np.searchsorted(leased[:-1], part.key)] == part.key) for part in parts]
    keys = np.concatenate([part.key for part in parts])
    leases = np.concatenate([_leases(part) for part in parts])
    begins = np.cumsum([0, *map(len, parts)])
    order = np.argsort(keys, kind="stable")  # the records of a key stay in the order of their revisions
    is_last = np.append(keys[order][1:] != keys[order][:-1], True)[: len(order)]
    alive = order[is_last]
    alive = alive[leases[alive] != _NONE]
    found: set[int] = set()
    for row, number in zip(alive.tolist(), leases[alive].tolist(), strict=True):
        if (lease := signed(number)) in found:
            continue
        part = int(np.searchsorted(begins, row, side="right")) - 1
        if lease in known or message_of(parts[part].record(row - int(begins[part]))).integers.get(6) == number:
            found.add(lease)
    return found


def _leases(rows: Rows) -> Words:
    """Return the lease that each record seems to name; 0 for none."""
    return np.where(rows.is_deletion, _NONE, _last_numbers(rows.image, rows.end))


def _last_numbers(image: Image, end: Ints) -> Words:
    """Return the number that each record ends with, if it has the tag of a lease; else 0."""
    width = _MOST_BYTES + 1
    tails = image.pieces(np.maximum(end - width, 0), width)
    numbers = np.zeros(len(end), dtype=np.uint64)
    goes_on = tails[:, width - 1] < 0x80
    for size in range(1, _MOST_BYTES + 1):
        byte = tails[:, width - 1 - size]
        ends = np.flatnonzero(goes_on & (byte == _LEASE_TAG))
        if len(ends):
            for index in range(size):
                group = tails[ends, width - size + index].astype(np.uint64) & np.uint64(0x7F)
                numbers[ends] |= group << np.uint64(7 * index)
        goes_on &= byte >= 0x80
        if not goes_on.any():
            break
    return numbers


@dataclass(frozen=True, slots=True)
class LeftOut:
    """What a compaction up to a revision would drop, and what stays in its place.

    `cut`: where the old leaves begin that are written anew, `old` what stays of them, as long as their file is open. `new` are
    the numbers of the new records that stay.
    """

    compact_revision: int
    cut: bytes
    old: Rows
    new: Ints


def left_out(old: OldRecords, new: Rows, *, up_to: int, finished: int) -> LeftOut | None:
    """Return what a compaction up to a revision drops and need not be written; None: there is nothing.

    `finished` is the revision up to which the database has been compacted: up to there it has one record of each key.
    """
    compacted = int(np.searchsorted(new.main, np.uint64(max(up_to, 0)), side="right"))
    changed = np.sort(new.key[:compacted])
    again = np.unique(changed[1:][changed[1:] == changed[:-1]])
    del changed
    if not len(again) or old.is_inline:
        return None
    found = _last_rows(old, again, finished)
    if found is None:
        return None
    last, cut = found
    dropped = _dropped(last, new.take(slice(compacted)), finished)
    kept_new = np.concatenate([np.flatnonzero(~dropped[len(last) :]), np.arange(compacted, len(new))])
    return LeftOut(up_to, cut, last.take(~dropped[: len(last)]), kept_new)


def _last_rows(old: OldRecords, wanted: Words, finished: int) -> tuple[Rows, bytes] | None:
    """Return all old records behind the last compaction, and before it those from the first one that is worth it; and with which
    place they begin. None: those behind the compaction are too many."""
    parts: list[Rows] = []
    size = 0
    begin = b""
    missing = wanted
    for rows, place in old.last_rows():
        size += int(rows.size.sum())
        is_behind = int(rows.main[-1]) > finished
        if size > _MOST_OLD_BYTES:
            if is_behind:
                return None
            break
        left = missing[~np.isin(missing, rows.key)]
        parts.insert(0, rows)
        begin = place
        if int(rows.main[0]) <= finished and len(missing) - len(left) <= _WORTH_GOING_ON * len(missing):
            break
        missing = left
    return (joined(parts), begin) if parts else None


def _dropped(last: Rows, new: Rows, finished: int) -> Flags:
    """Say for each old and each new record, in this order, whether it can go."""
    keys = np.concatenate([last.key, new.key])
    order = np.argsort(keys, kind="stable")  # the records of a key stay in the order of their revisions
    grouped = keys[order]
    begins = np.flatnonzero(np.append(True, grouped[1:] != grouped[:-1]))
    sizes = np.diff(np.append(begins, len(keys)))
    is_whole = np.zeros(len(begins), dtype=np.bool_)
    groups = np.flatnonzero(sizes > 1)
    is_whole[groups] = _begin(order[begins[groups]], last, new, finished)
    goes = np.repeat(is_whole, sizes)
    goes[begins + sizes - 1] = False  # the last one of each key
    dropped = np.zeros(len(keys), dtype=np.bool_)
    dropped[order[goes]] = True
    return dropped


def _begin(rows: Ints, last: Rows, new: Rows, finished: int) -> Flags:
    """Say for some records whether nothing older of their keys can be in the database."""
    is_old = rows < len(last)
    begin = np.zeros(len(rows), dtype=np.bool_)
    begin[is_old] = last.main[rows[is_old]] <= finished
    old = np.flatnonzero(is_old & ~begin)
    behind = np.flatnonzero(~is_old)
    begin[old] = _are_first_versions(last.take(rows[old]))
    begin[behind] = _are_first_versions(new.take(rows[behind] - len(last)))
    return begin


def _are_first_versions(rows: Rows) -> Flags:
    """Say whether each is the first version since its key was made."""
    if not len(rows):
        return np.zeros(0, dtype=np.bool_)
    keys = located(rows.image.pieces(rows.value, HEAD_BYTES), rows.value, rows.value, rows.end)
    return are_first_versions(rows.image, keys, rows.end) & ~rows.is_deletion
