"""Tests that vectorized validation and key hashing agree with processing one record at a time."""

from __future__ import annotations

import numpy as np
from hypothesis import given, settings
from hypothesis import strategies as st

from etcd_dr.boltdb.arrays import Image
from etcd_dr.boltdb.crc import combine_crc32c, crc32c
from etcd_dr.boltdb.hashes import DropMarks, Partitioning
from etcd_dr.boltdb.keys import RevisionKeys
from etcd_dr.boltdb.keyvalue import HEAD_BYTES, KeyHasher, fits_layout, locate_keys, validate_record
from fakes.etcd_history import key_value, revision_key

numbers = st.one_of(
    st.integers(1, 300), st.integers(1, (1 << 63) - 1), st.sampled_from([127, 128, 16383, 16384, 1 << 28])
)
keys = st.binary(min_size=1, max_size=40) | st.integers(1, 2000).map(lambda size: b"k" * size)
StoredRecord = tuple[int, bool, bytes]


@st.composite
def stored_records(draw: st.DrawFn) -> StoredRecord:
    """Draw a valid record, or a record with a few mutated bytes."""
    main = draw(numbers)
    is_tombstone = draw(st.booleans())
    key = draw(keys)
    if is_tombstone:
        stored = key_value(key)
    else:
        lease = draw(st.sampled_from([0, 1, 1 << 55, 1 << 56, (1 << 63) - 1, -1]))
        value = draw(st.binary(max_size=200))
        create = draw(st.integers(1, main))
        stored = key_value(key, create=create, mod=main, version=draw(numbers), value=value, lease=lease)
    if draw(st.booleans()):
        mutated = bytearray(stored)
        for _ in range(draw(st.integers(1, 3))):
            mutated[draw(st.integers(0, len(mutated) - 1))] = draw(st.integers(0, 255))
        stored = bytes(mutated[: draw(st.integers(1, len(mutated)))])
    return main, is_tombstone, stored


class RecordTable:
    """Consecutive records, laid out as in a leaf page."""

    def __init__(self, records: list[StoredRecord]) -> None:
        raw = b"\0" * 5
        starts = []
        key_sizes = []
        ends = []
        for main, is_tombstone, stored in records:
            name = revision_key(main, 0) + b"t" * is_tombstone
            starts.append(len(raw))
            key_sizes.append(len(name))
            raw += name + stored
            ends.append(len(raw))
        self.image = Image(memoryview(raw), data_size=len(raw))
        self.start, self.key_size, self.end = (np.array(column, dtype=np.int64) for column in (starts, key_sizes, ends))
        heads = self.image.gather(self.start, HEAD_BYTES)
        self.revisions = RevisionKeys.from_heads(heads, self.key_size)
        self.keys = locate_keys(heads, self.start, self.start + self.key_size, self.end)

    def fits(self) -> list[bool]:
        main = self.revisions.main
        is_tombstone = self.revisions.is_tombstone
        return fits_layout(self.image, self.keys, self.end, main=main, is_tombstone=is_tombstone).tolist()

    def hashes(self, hasher: KeyHasher) -> list[int]:
        value = self.start + self.key_size
        return [int(digest) for digest in hasher.hashes(self.image, self.keys, value, self.end)]


def put(key: bytes, main: int = 5, value: bytes = b"") -> StoredRecord:
    return main, False, key_value(key, create=main, mod=main, version=1, value=value)


@given(st.lists(stored_records(), min_size=1, max_size=12))
@settings(max_examples=3 * settings.default.max_examples)
def test_fast_check_never_accepts_a_record_that_full_validation_rejects(records: list[StoredRecord]) -> None:
    for fit, (main, is_tombstone, stored) in zip(RecordTable(records).fits(), records, strict=True):
        assert not fit or validate_record(memoryview(stored), main=main, is_tombstone=is_tombstone) is None, stored


@given(st.lists(st.tuples(keys, numbers, st.binary(max_size=50)), min_size=1, max_size=12))
def test_fast_check_accepts_valid_records_with_revisions_of_up_to_49_bits(
    puts: list[tuple[bytes, int, bytes]],
) -> None:
    assert all(RecordTable([put(key, min(main, (1 << 49) - 1), value) for key, main, value in puts]).fits())


@given(st.lists(keys, min_size=1, max_size=12), st.binary(min_size=16, max_size=16))
def test_key_hash_depends_only_on_the_key_and_the_salt(names: list[bytes], salt: bytes) -> None:
    hasher = KeyHasher(salt)
    together = RecordTable([put(name) for name in names]).hashes(hasher)
    alone = [RecordTable([(7, True, key_value(name))]).hashes(hasher)[0] for name in names]
    after_another_field = [RecordTable([(7, False, b"\x10\x07" + key_value(name))]).hashes(hasher)[0] for name in names]

    assert together == alone == after_another_field
    assert len(set(together)) == len(set(names))


def test_key_hash_changes_with_any_bit_of_the_key_and_with_the_salt() -> None:
    """Each run uses a new salt, so an attacker cannot prepare colliding keys."""
    base = int.from_bytes(bytes(range(40, 40 + 37)))
    table = RecordTable([put(key.to_bytes(37)) for key in (base, *(base ^ 1 << bit for bit in range(37 * 8)))])

    assert len({*table.hashes(KeyHasher(b"salt of sixteen!")), *table.hashes(KeyHasher(bytes(16)))}) == 2 * (37 * 8 + 1)


@given(st.lists(st.tuples(st.integers(0, 40), st.booleans()), max_size=200), st.integers(0, 4))
def test_only_the_last_put_of_a_key_is_live_with_any_partition_count(writes: list[tuple[int, bool]], bits: int) -> None:
    """The lowest bit of a hash marks a deletion.

    There are few distinct keys, so partitions exceed their initial capacity.
    """
    hashes = np.array(
        [(key * 0x9E3779B97F4A7C15 % (1 << 64)) & ~1 | deleted for key, deleted in writes], dtype=np.uint64
    )
    last = {key: index for index, (key, _) in enumerate(writes)}
    partitioning = Partitioning(bits)
    is_dropped = [index != last[key] or deleted for index, (key, deleted) in enumerate(writes)]

    chunks = np.array_split(hashes, 9)
    marks = DropMarks(len(writes))
    numbers = range(partitioning.count)

    counted = [partitioning.count_live(chunks, number, record_count=0) for number in numbers]
    marked = [partitioning.mark_dropped(chunks, number, record_count=0, marks=marks) for number in numbers]

    assert marks.between(min(3, len(is_dropped)), len(is_dropped)).tolist() == is_dropped[3:]
    assert sum(counted) == sum(marked) == is_dropped.count(False)


def test_partition_count_grows_with_the_record_count() -> None:
    assert Partitioning.for_records(50_000, max_records=1 << 20).count == 1
    assert Partitioning.for_records(200_000, max_records=1 << 20).count == 2
    assert Partitioning.for_records(100 << 20, max_records=1 << 20).count == 128


@given(st.binary(max_size=300), st.binary(max_size=300), st.integers(0, 1 << 24))
def test_combined_checksum_equals_the_checksum_of_the_concatenation(first: bytes, second: bytes, length: int) -> None:
    """Lengths too large to allocate are checked by additivity. 0xE3069283 is the check value of CRC-32C."""
    assert combine_crc32c(crc32c(first), crc32c(second), len(second)) == crc32c(first + second)
    assert combine_crc32c(combine_crc32c(crc32c(first), 0, length), 0, 1 << 33) == combine_crc32c(
        crc32c(first), 0, length + (1 << 33)
    )
    assert crc32c(b"123456789") == crc32c(b"789", crc32c(b"123456")) == 0xE3069283
