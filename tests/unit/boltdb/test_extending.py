"""Records put behind a database, whatever its shape: it holds them as if etcd had written them."""

from __future__ import annotations

import struct
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from etcd_dr import boltdb
from etcd_dr.boltdb.extending import extend_database, truncate_after_pages
from etcd_dr.boltdb.peek import open_buckets
from etcd_dr.boltdb.records import NewRecords, OldRecords, leases_in_use, plan_compaction
from etcd_dr.boltdb.source import open_source
from etcd_dr.domain.changes.payload import ChangeBatch, revision_key
from etcd_dr.domain.protobuf import encode_field, parse_protobuf, to_int64
from etcd_dr.errors import SnapshotDamaged
from fakes.bolt_file import BoltFile, Shape
from fakes.etcd_database import EtcdDatabase
from fakes.etcd_history import EtcdHistory
from fakes.stored_changes import changes_of
from fakes.written_databases import busy_history

BUCKET = struct.Struct("<QQ")
LEASE = {(5).to_bytes(8): b"\x08\x05\x10\x3c"}
SHAPES = st.builds(
    Shape,
    page_size=st.sampled_from([1024, 4096, 65536]),
    leaf_records=st.integers(1, 9),
    branch_children=st.integers(2, 5),
    inline=st.booleans(),
    synced_freelist=st.booleans(),
    free_pages=st.integers(0, 5),
)
HISTORIES = st.builds(busy_history, st.integers(0, 1 << 30), writes=st.integers(2, 150))


@pytest.mark.parametrize("behind", [b"", b"\1" * 32, bytes(64 << 10), bytes(4 << 20)])
def test_what_is_behind_the_pages_is_cut_off(behind: bytes, tmp_path: Path) -> None:
    """A snapshot's trailer, or the room that etcd holds ready: new pages come in its place."""
    database, path = EtcdDatabase.of_keys(10).to_bytes(), tmp_path / "x.db"
    path.write_bytes(database + behind)

    truncate_after_pages(path)

    assert path.read_bytes() == database


def split(history: EtcdHistory, at: int) -> tuple[EtcdHistory, ChangeBatch]:
    """Return the history up to a revision, and what came later."""
    base = copy(history)
    base.records = [record for record in history.records if record.main <= at]
    base.revision = at
    later = [record for record in history.records if record.main > at]
    return base, changes_of([(record.revision_key, record.stored) for record in later])


def indexed(records: list[tuple[bytes, bytes]]) -> dict[bytes, tuple[int, int]]:
    """Return create revision and version of each living key as etcd counts them when it starts (mvcc/kvstore.go, restoreIntoIndex)."""
    index: dict[bytes, tuple[int, int]] = {}
    known: set[bytes] = set()
    for place, stored in records:
        message = parse_protobuf(stored)
        key, main = message.byte_strings[1], int.from_bytes(place[:8])
        if len(place) == 18:
            index.pop(key, None)
        elif key not in known:
            index[key] = message.integers[2], message.integers[4]
            known.add(key)
        else:
            created, version = index.get(key, (main, 0))
            index[key] = created, version + 1
    return index


def fewest_children(path: Path) -> int:
    """Return how many children the branch of the bucket `key` has that has fewest; 2 where there is no branch."""
    image = path.read_bytes()
    pages, buckets = open_buckets(lambda offset, count: image[offset : offset + count])
    waiting, found = [root for root in BUCKET.unpack_from(buckets[b"key"])[:1] if root], [2]
    while waiting:
        page = pages.page(waiting.pop())
        if page.is_branch:
            found.append(page.count)
            waiting += page.children()
    return min(found)


def last_of(history: EtcdHistory) -> list[Any]:
    last = {record.key: record for record in history.records}
    return [record for record in last.values() if not record.is_deletion]


@contextmanager
def about_to_extend(file: BoltFile, later: ChangeBatch) -> Iterator[tuple[Path, NewRecords]]:
    """Yield the file and the later records; afterwards it must be whole, and no branch thinner than one was."""
    with tempfile.TemporaryDirectory() as directory, NewRecords(Path(directory)) as records:
        path = Path(directory, "db")
        path.write_bytes(file.raw())
        fewest = fewest_children(path)
        records.add(later)
        records.seal()
        yield path, records
        assert (boltdb.examine(path).errors, fewest_children(path) >= fewest) == ((), True)


@given(HISTORIES, st.floats(0, 1), st.integers(0, 300), SHAPES)
def test_later_records_are_as_etcd_would_have_written_them(
    history: EtcdHistory, share: float, idle: int, shape: Shape
) -> None:
    """Every record is there, and no lease of a living key is missing among the idle ones."""
    base, later = split(history, 1 + int(share * (history.revision - 1)))
    granted = LEASE | {(100 + n).to_bytes(8): encode_field(1, 100 + n) + encode_field(2, 60) for n in range(idle)}
    with about_to_extend(BoltFile(base.buckets() | {b"lease": granted}, shape), later) as (path, records):
        with open_source(path) as source:
            old = OldRecords(source, records.hasher)
            assert old.bucket(b"lease") == granted
            leases = leases_in_use(old, records.rows, known=())
            assert old.bucket(b"lease") == granted

        size_bytes = extend_database(path, records, buckets={b"lease": LEASE})

        status = boltdb.examine(path, with_hash_kv=True).status
        assert (size_bytes, status.lease_count) == (path.stat().st_size, 1)
        assert list(boltdb.iter_records(path, b"key")) == sorted(history.buckets()[b"key"].items())
        assert status.hash_kv.hash == history.hash_kv(history.revision, -1)
    living, named = (
        {to_int64(parse_protobuf(r.stored).integers.get(6, 0)) for r in each}
        for each in (last_of(history), history.records)
    )
    assert living - {0} <= leases <= named


@given(st.integers(0, 1 << 30), st.integers(20, 200), st.tuples(*[st.floats(0, 1)] * 3), SHAPES)
def test_what_is_left_out_changes_no_key(seed: int, writes: int, shares: tuple[float, ...], shape: Shape) -> None:
    """etcd finds the same keys, counts the same versions, and hashes as after the compaction that it finishes."""
    history, whole = (busy_history(seed, writes=writes) for _ in range(2))
    compacted, split_at, up_to = (1 + int(share * (history.revision - 1)) for share in sorted(shares))
    history.compact(compacted)
    base, later = split(history, split_at)
    with about_to_extend(BoltFile(base.buckets(), shape), later) as (path, records):
        with open_source(path) as source:
            old = OldRecords(source, records.hasher)
            dropped = plan_compaction(old, records.rows, up_to=up_to, finished=compacted)
            meta = old.bucket(b"meta") | {b"scheduledCompactRev": revision_key(up_to)}

            extend_database(path, records, buckets={b"meta": meta}, compaction=dropped)

        stored = list(boltdb.iter_records(path, b"key"))
        hashed = boltdb.hash_kv(path) if last_of(whole) else None
    assert indexed(stored) == whole._lives
    assert {place for place, _ in stored} <= set(history.buckets()[b"key"])
    assert dropped is not None or len(stored) == len(history.records)
    if hashed is not None and up_to < hashed.revision:
        assert hashed.hash == whole.hash_kv(history.revision, up_to)


@pytest.mark.parametrize("keys", range(2180, 2240, 10))
def test_no_branch_has_a_single_child(tmp_path: Path, keys: int) -> None:
    """etcd would end as soon as it compacts: the last branch is filled differently for each number of leaves."""
    database = EtcdDatabase.of_keys(keys, value_bytes=100)
    path, base = tmp_path / "db", database.revision
    path.write_bytes(database.to_bytes())
    for _ in range(9):
        database.put(b"/registry/leases/one", b"x" * 300)
    later = [(record.revision_key, record.stored) for record in database.records if record.main > base]

    with NewRecords(tmp_path) as records:
        records.add(changes_of(later))
        records.seal()
        extend_database(path, records)

    assert boltdb.examine(path).is_intact
    assert fewest_children(path) >= 2


def test_what_is_no_database_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "x"
    path.write_bytes(bytes(8192))
    with NewRecords(tmp_path) as records:
        records.seal()
        with pytest.raises(SnapshotDamaged):
            extend_database(path, records)

    assert path.read_bytes() == bytes(8192)
