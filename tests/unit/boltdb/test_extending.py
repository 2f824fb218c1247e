"""Tests appending records to a database. The result must be the same as if etcd had written them."""

from __future__ import annotations

import struct
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from etcd_dr import boltdb
from etcd_dr.boltdb.extending import extend_database
from etcd_dr.boltdb.peek import open_buckets
from etcd_dr.boltdb.records import NewRecords, OldRecords, leases_in_use, plan_compaction
from etcd_dr.boltdb.source import open_source
from etcd_dr.boltdb.transactions import truncate_after_pages
from etcd_dr.domain.changes.payload import ChangeBatch, revision_key
from etcd_dr.domain.protobuf import encode_field, parse_protobuf, to_int64
from etcd_dr.errors import SnapshotDamaged
from fakes.bolt_file import BoltFile, Shape
from fakes.etcd_database import EtcdDatabase
from fakes.etcd_history import EtcdHistory, Record
from fakes.sample_databases import random_history
from fakes.stored_changes import make_change_batch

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
HISTORIES = st.builds(random_history, st.integers(0, 1 << 30), writes=st.integers(2, 150))


@pytest.mark.parametrize(
    "suffix",
    [
        pytest.param(b"", id="no suffix"),
        pytest.param(b"\1" * 32, id="snapshot trailer"),
        pytest.param(bytes(64 << 10), id="64 KiB preallocated by etcd"),
        pytest.param(bytes(4 << 20), id="4 MiB preallocated by etcd"),
    ],
)
def test_truncates_the_file_after_the_last_page(suffix: bytes, tmp_path: Path) -> None:
    """New pages are appended at this position."""
    database = EtcdDatabase.with_keys(10).to_bytes()
    path = tmp_path / "x.db"
    path.write_bytes(database + suffix)

    truncate_after_pages(path)

    assert path.read_bytes() == database


def split_history(history: EtcdHistory, revision: int) -> tuple[EtcdHistory, ChangeBatch]:
    """Return the history up to `revision`, and the changes after it."""
    base = copy(history)
    base.records = [record for record in history.records if record.main <= revision]
    base.revision = revision
    later = [record for record in history.records if record.main > revision]
    return base, make_change_batch([(record.revision_key, record.stored) for record in later])


def build_key_index(records: list[tuple[bytes, bytes]]) -> dict[bytes, tuple[int, int]]:
    """Return the create revision and version of each live key.

    This follows the index that etcd builds at startup (restoreIntoIndex in mvcc/kvstore.go).
    """
    index: dict[bytes, tuple[int, int]] = {}
    known: set[bytes] = set()
    for record_key, stored in records:
        message = parse_protobuf(stored)
        key = message.byte_strings[1]
        main = int.from_bytes(record_key[:8])
        if len(record_key) == 18:
            index.pop(key, None)
        elif key not in known:
            index[key] = message.integers[2], message.integers[4]
            known.add(key)
        else:
            created, version = index.get(key, (main, 0))
            index[key] = created, version + 1
    return index


def min_branch_children(path: Path) -> int:
    """Return the smallest child count of any branch in the `key` bucket, capped at 2."""
    image = path.read_bytes()
    pages, buckets = open_buckets(lambda offset, count: image[offset : offset + count])
    pending = [root for root in BUCKET.unpack_from(buckets[b"key"])[:1] if root]
    child_counts = [2]
    while pending:
        page = pages.page(pending.pop())
        if page.is_branch:
            child_counts.append(page.count)
            pending += page.children()
    return min(child_counts)


def lease_ids(records: list[Record]) -> set[int]:
    return {to_int64(parse_protobuf(record.stored).integers.get(6, 0)) for record in records}


def live_records(history: EtcdHistory) -> list[Record]:
    last = {record.key: record for record in history.records}
    return [record for record in last.values() if not record.is_deletion]


@contextmanager
def checked_extension(file: BoltFile, later: ChangeBatch) -> Iterator[tuple[Path, NewRecords]]:
    """Yield the path of the database and the records to append.

    On exit, check that the file is intact and that the minimum child count of its branches has not decreased.
    """
    with tempfile.TemporaryDirectory() as directory, NewRecords(Path(directory)) as records:
        path = Path(directory, "db")
        path.write_bytes(file.raw())
        min_children_before = min_branch_children(path)
        records.add(later)
        records.seal()
        yield path, records
        assert boltdb.examine(path).errors == ()
        assert min_branch_children(path) >= min_children_before


@given(HISTORIES, st.floats(0, 1), st.integers(0, 300), SHAPES)
@example(random_history(), 1.0, 0, Shape())  # There are no new records.
@example(random_history(), 0.0, 0, Shape(page_size=1024))  # The new leaves need several branches.
@example(EtcdHistory(), 0.0, 0, Shape())  # No key has a lease.
def test_extended_database_has_every_record_and_reports_the_leases_in_use(
    history: EtcdHistory, fraction: float, unused_lease_count: int, shape: Shape
) -> None:
    base, later = split_history(history, 1 + int(fraction * (history.revision - 1)))
    granted = LEASE | {
        (100 + n).to_bytes(8): encode_field(1, 100 + n) + encode_field(2, 60) for n in range(unused_lease_count)
    }
    with checked_extension(BoltFile(base.buckets() | {b"lease": granted}, shape), later) as (path, records):
        with open_source(path) as source:
            old = OldRecords(source, records.hasher)
            assert old.bucket(b"lease") == granted
            leases = leases_in_use(old, records.rows, known=())
            assert old.bucket(b"lease") == granted

        size_bytes = extend_database(path, records, buckets={b"lease": LEASE})

        status = boltdb.examine(path, with_hash_kv=True).status
        assert size_bytes == path.stat().st_size
        assert status.lease_count == 1
        assert list(boltdb.iter_records(path, b"key")) == sorted(history.buckets()[b"key"].items())
        assert status.hash_kv.hash == history.hash_kv(history.revision, -1)
    assert lease_ids(live_records(history)) - {0} <= leases <= lease_ids(history.records)


@given(st.integers(0, 1 << 30), st.integers(20, 200), st.tuples(*[st.floats(0, 1)] * 3), SHAPES)
@example(1, 30, (0.1, 0.1, 1.0), Shape(inline=False))  # The search for old versions stops early.
@example(1, 200, (0.5, 0.5, 1.0), Shape())  # All the old records are already compacted.
@example(1, 200, (0.5, 1.0, 1.0), Shape())  # There are no new records.
@example(1, 20, (0, 0.3, 1.0), Shape(leaf_records=1, branch_children=2, inline=False))  # A branch has no left sibling.
def test_dropping_compacted_records_preserves_keys_versions_and_hash_kv(
    seed: int, writes: int, fractions: tuple[float, ...], shape: Shape
) -> None:
    history, uncompacted = (random_history(seed, writes=writes) for _ in range(2))
    compacted, split_at, up_to = (1 + int(fraction * (history.revision - 1)) for fraction in sorted(fractions))
    history.compact(compacted)
    base, later = split_history(history, split_at)
    with checked_extension(BoltFile(base.buckets(), shape), later) as (path, records):
        with open_source(path) as source:
            old = OldRecords(source, records.hasher)
            dropped = plan_compaction(old, records.rows, up_to=up_to, finished=compacted)
            meta = old.bucket(b"meta") | {b"scheduledCompactRev": revision_key(up_to)}

            extend_database(path, records, buckets={b"meta": meta}, compaction=dropped)

        stored = list(boltdb.iter_records(path, b"key"))
        file_hash = boltdb.hash_kv(path) if live_records(uncompacted) else None
    assert build_key_index(stored) == uncompacted._generations
    assert {record_key for record_key, _ in stored} <= set(history.buckets()[b"key"])
    assert dropped is not None or len(stored) == len(history.records)
    if file_hash is not None and up_to < file_hash.revision:
        assert file_hash.hash == uncompacted.hash_kv(history.revision, up_to)


@pytest.mark.parametrize("keys", range(2180, 2240, 10))
def test_no_branch_has_a_single_child(tmp_path: Path, keys: int) -> None:
    """Such a branch crashes etcd during compaction. The key count determines how full the last branch is."""
    database = EtcdDatabase.with_keys(keys, value_bytes=100)
    path = tmp_path / "db"
    base = database.revision
    path.write_bytes(database.to_bytes())
    for _ in range(9):
        database.put(b"/registry/leases/one", b"x" * 300)
    later = [(record.revision_key, record.stored) for record in database.records if record.main > base]

    with NewRecords(tmp_path) as records:
        records.add(make_change_batch(later))
        records.seal()
        extend_database(path, records)

    assert boltdb.examine(path).is_intact
    assert min_branch_children(path) >= 2


def test_rejects_an_invalid_database_without_modifying_it(tmp_path: Path) -> None:
    path = tmp_path / "x"
    path.write_bytes(bytes(8192))
    with NewRecords(tmp_path) as records:
        records.seal()
        with pytest.raises(SnapshotDamaged):
            extend_database(path, records)

    assert path.read_bytes() == bytes(8192)
