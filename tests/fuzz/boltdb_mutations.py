"""Deterministic mutations of small database files.

The mutations favor page headers, element tables and meta pages over values, and replace integers with boundary values.
The meta checksums are usually recomputed afterwards, because the reader would otherwise stop at the meta pages.

Both the pytest tests and the atheris fuzzer call `check_reader`.
"""

from __future__ import annotations

import functools
import random
import struct

from etcd_dr.boltdb import examine, hash_kv, iter_records
from etcd_dr.errors import RevisionUnavailable, SnapshotDamaged
from fakes.bolt_file import BoltFile, Shape, fnv1a
from fakes.etcd_history import EtcdHistory

BOUNDARY_VALUES = (0, 1, 2, 3, 0x7F, 0x80, 0xFF, 0xFFFF, 0x10000, 0x7FFFFFFF, 1 << 31, 0xFFFFFFFF, 1 << 62, 1 << 63, -1)
SHAPES = (
    Shape(),
    Shape(leaf_records=4, branch_children=3),
    Shape(page_size=1024, leaf_records=6, inline=False, synced_freelist=True, free_pages=4),
    Shape(leaf_records=3, branch_children=4, shallow_first_leaf=True, padding=3),
)


@functools.cache
def seeds() -> tuple[BoltFile, ...]:
    """Return one valid file for each shape."""
    history = EtcdHistory()
    rng = random.Random(11)
    for _ in range(60):
        key = b"/key/%02d" % rng.randrange(20)
        if rng.random() < 0.2:
            history.delete(key)
        else:
            history.put(key, rng.randbytes(rng.randrange(80)), lease=rng.choice((0, 9, 1 << 62)))
    history.put(b"/large", bytes(6000))
    history.compact(30, max_removals=8)
    return tuple(BoltFile(history.buckets(), shape) for shape in SHAPES)


def mutant(number: int) -> bytes:
    """Return the mutated file with the given number, which is the same on every machine."""
    rng = random.Random(f"boltdb {number}")
    seed = rng.choice(seeds())
    data = bytearray(seed.data)
    page_size = seed.shape.page_size
    for _ in range(rng.choice((1, 1, 1, 2, 3, 8))):
        rng.choice(_MUTATIONS)(data, page_size, rng)
    if rng.random() < 0.9:
        _update_meta_checksums(data, page_size)
    return bytes(data) + (bytes(32) if rng.random() < 0.5 else b"")


def check_reader(data: bytes) -> None:
    """Call each entry point of the reader, and check that the results agree and only documented errors occur."""
    examination = examine(data, with_hash_kv=True, with_usage=True, check_trailer=True, workers=1)
    assert examination.status is not None or not examination.is_intact
    assert len(examination.findings) <= 200
    for revision, compact_revision in ((None, None), (40, 35), (1 << 63, 0)):
        try:
            result = hash_kv(data, revision=revision, compact_revision=compact_revision, workers=1)
        except (SnapshotDamaged, RevisionUnavailable):
            continue
        if examination.is_intact and revision is None and examination.status is not None:
            assert examination.status.hash_kv == result
    for bucket in (b"key", b"members"):
        try:
            for _ in iter_records(data, bucket):
                pass
        except SnapshotDamaged:
            assert not examination.is_intact


def _write_boundary_value(data: bytearray, page_size: int, rng: random.Random) -> None:
    """Overwrite an integer field with a value that is likely to cause an overflow."""
    page = rng.randrange(max(1, len(data) // page_size))
    width, code = rng.choice(((2, "<H"), (4, "<I"), (8, "<Q")))
    field = rng.choice((0, 8, 10, 12, 16, 20, 24, 28, 32, 40, 48, 56, 64))
    offset = page * page_size + field + 16 * rng.randrange(3)
    if offset + width <= len(data):
        value = rng.choice((*BOUNDARY_VALUES, page, page + 1, len(data), len(data) // page_size))
        struct.pack_into(code, data, offset, value % (1 << 8 * width))


def _flip_bit(data: bytearray, page_size: int, rng: random.Random) -> None:
    page = rng.randrange(max(1, len(data) // page_size))
    offset = min(page * page_size + int(page_size * rng.random() ** 3), len(data) - 1)
    data[offset] ^= 1 << rng.randrange(8)


def _swap_pages(data: bytearray, page_size: int, rng: random.Random) -> None:
    pages = len(data) // page_size
    if pages > 3:
        starts = [rng.randrange(2, pages) * page_size for _ in range(2)]
        first, second = (slice(start, start + page_size) for start in starts)
        data[first], data[second] = data[second], data[first]


def _duplicate_page(data: bytearray, page_size: int, rng: random.Random) -> None:
    """Copy one page over another and fix its ID, so that only its references are invalid."""
    pages = len(data) // page_size
    if pages > 3:
        source, target = (rng.randrange(2, pages) for _ in range(2))
        data[target * page_size : (target + 1) * page_size] = data[source * page_size : (source + 1) * page_size]
        struct.pack_into("<Q", data, target * page_size, target)


def _truncate(data: bytearray, page_size: int, rng: random.Random) -> None:
    keep = rng.choice((rng.randrange(len(data)), len(data) - page_size, page_size * 2))
    del data[max(keep, 1) :]


def _write_random_bytes(data: bytearray, _: int, rng: random.Random) -> None:
    offset = rng.randrange(len(data))
    size = min(rng.randrange(1, 40), len(data) - offset)
    data[offset : offset + size] = rng.randbytes(size)


_MUTATIONS = (
    _write_boundary_value,
    _write_boundary_value,
    _write_boundary_value,
    _write_boundary_value,
    _flip_bit,
    _flip_bit,
    _swap_pages,
    _duplicate_page,
    _truncate,
    _write_random_bytes,
)


def _update_meta_checksums(data: bytearray, page_size: int) -> None:
    for offset in (0, page_size):
        if offset + 80 <= len(data):
            struct.pack_into("<Q", data, offset + 72, fnv1a(bytes(data[offset + 16 : offset + 72])))
