"""Records are judged and told apart by the million, by hashes alone, with the verdict that one by one would give."""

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
Stored = tuple[int, bool, bytes]


@st.composite
def stored_records(draw: st.DrawFn) -> Stored:
    """A right record, or one with a few bytes bent."""
    main, is_tombstone = draw(numbers), draw(st.booleans())
    key = draw(keys)
    if is_tombstone:
        stored = key_value(key)
    else:
        lease = draw(st.sampled_from([0, 1, 1 << 55, 1 << 56, (1 << 63) - 1, -1]))
        value, create = draw(st.binary(max_size=200)), draw(st.integers(1, main))
        stored = key_value(key, create=create, mod=main, version=draw(numbers), value=value, lease=lease)
    if draw(st.booleans()):
        bent = bytearray(stored)
        for _ in range(draw(st.integers(1, 3))):
            bent[draw(st.integers(0, len(bent) - 1))] = draw(st.integers(0, 255))
        stored = bytes(bent[: draw(st.integers(1, len(bent)))])
    return main, is_tombstone, stored


class Table:
    """Records one after the other, as a leaf page has them."""

    def __init__(self, records: list[Stored]) -> None:
        raw, starts, key_sizes, ends = b"\0" * 5, [], [], []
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
        main, is_tombstone = self.revisions.main, self.revisions.is_tombstone
        return fits_layout(self.image, self.keys, self.end, main=main, is_tombstone=is_tombstone).tolist()

    def hashes(self, hasher: KeyHasher) -> list[int]:
        value = self.start + self.key_size
        return [int(digest) for digest in hasher.hashes(self.image, self.keys, value, self.end)]


def put(key: bytes, main: int = 5, value: bytes = b"") -> Stored:
    return main, False, key_value(key, create=main, mod=main, version=1, value=value)


@given(st.lists(stored_records(), min_size=1, max_size=12))
@settings(max_examples=3 * settings.default.max_examples)
def test_quick_look_never_passes_what_the_careful_one_complains_about(records: list[Stored]) -> None:
    for fit, (main, is_tombstone, stored) in zip(Table(records).fits(), records, strict=True):
        assert not fit or validate_record(memoryview(stored), main=main, is_tombstone=is_tombstone) is None, stored


@given(st.lists(st.tuples(keys, numbers, st.binary(max_size=50)), min_size=1, max_size=12))
def test_records_of_any_size_below_revision_2_to_the_49_need_only_the_quick_look(
    puts: list[tuple[bytes, int, bytes]],
) -> None:
    assert all(Table([put(key, min(main, (1 << 49) - 1), value) for key, main, value in puts]).fits())


@given(st.lists(keys, min_size=1, max_size=12), st.binary(min_size=16, max_size=16))
def test_hash_of_a_key_does_not_depend_on_its_neighbours(names: list[bytes], salt: bytes) -> None:
    """Alone or among others, put or deleted, first in its record or not: a key has one hash under one salt."""
    hasher = KeyHasher(salt)
    together = Table([put(name) for name in names]).hashes(hasher)
    alone = [Table([(7, True, key_value(name))]).hashes(hasher)[0] for name in names]
    behind = [Table([(7, False, b"\x10\x07" + key_value(name))]).hashes(hasher)[0] for name in names]

    assert together == alone == behind
    assert len(set(together)) == len(set(names))


def test_any_bit_of_a_key_and_another_salt_change_its_hash() -> None:
    """Each run has another salt, so nobody can prepare keys that collide in it."""
    base = int.from_bytes(bytes(range(40, 40 + 37)))
    table = Table([put(key.to_bytes(37)) for key in (base, *(base ^ 1 << bit for bit in range(37 * 8)))])

    assert len({*table.hashes(KeyHasher(b"salt of sixteen!")), *table.hashes(KeyHasher(bytes(16)))}) == 2 * (37 * 8 + 1)


@given(st.lists(st.tuples(st.integers(0, 40), st.booleans()), max_size=200), st.integers(0, 4))
def test_only_the_last_put_of_a_key_lives_in_whichever_partition(writes: list[tuple[int, bool]], bits: int) -> None:
    """The hashes are of few keys, spread over all bits, the lowest one for deletions; so partitions outgrow their room."""
    hashes = np.array(
        [(key * 0x9E3779B97F4A7C15 % (1 << 64)) & ~1 | deleted for key, deleted in writes], dtype=np.uint64
    )
    last, partitioning = {key: index for index, (key, _) in enumerate(writes)}, Partitioning(bits)
    gone = [index != last[key] or deleted for index, (key, deleted) in enumerate(writes)]

    chunks, marks, numbers = np.array_split(hashes, 9), DropMarks(len(writes)), range(partitioning.count)

    counted = [partitioning.count_live(chunks, number, record_count=0) for number in numbers]
    marked = [partitioning.mark_dropped(chunks, number, record_count=0, marks=marks) for number in numbers]

    assert marks.between(min(3, len(gone)), len(gone)).tolist() == gone[3:]
    assert sum(counted) == sum(marked) == gone.count(False)


def test_partitions_grow_with_the_records() -> None:
    assert [
        Partitioning.for_records(records, max_records=1 << 20).count for records in (50_000, 200_000, 100 << 20)
    ] == [1, 2, 128]


@given(st.binary(max_size=300), st.binary(max_size=300), st.integers(0, 1 << 24))
def test_joined_checksums_are_those_of_the_whole(first: bytes, second: bytes, length: int) -> None:
    """Lengths add up, beyond any that could be tried with bytes. 0xE3069283 is the check value of CRC-32C."""
    assert combine_crc32c(crc32c(first), crc32c(second), len(second)) == crc32c(first + second)
    assert combine_crc32c(combine_crc32c(crc32c(first), 0, length), 0, 1 << 33) == combine_crc32c(
        crc32c(first), 0, length + (1 << 33)
    )
    assert crc32c(b"123456789") == crc32c(b"789", crc32c(b"123456")) == 0xE3069283
