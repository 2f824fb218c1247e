"""Mutated undo data is either rejected or parsed without losing or inventing a byte."""

from __future__ import annotations

import random
from io import BytesIO

import pytest

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.ranges import KeyRange
from etcd_dr.domain.keys.undo_data import MAGIC, UndoEntry, parse_undo_data

PREFIX = KeyRange(b"/a/")
ENTRIES = [
    UndoEntry(b"/a/1", None, b"\1" * 32),
    UndoEntry(b"/a/2", KeyVersion(b"/a/2", 9, b"", 4, 2), bytes(32)),
    UndoEntry(b"/a/\xff", KeyVersion(b"/a/\xff", 7, b"\0value", 7, 1), b"\2" * 32),
]


def encode(entries: list[UndoEntry]) -> bytes:
    return MAGIC + b"".join(entry.to_bytes() for entry in entries)


def parse(data: bytes) -> list[UndoEntry]:
    stream = BytesIO(data)

    def read(count_bytes: int) -> bytes:
        assert count_bytes <= len(data), "a damaged length must not cause a large allocation"
        return stream.read(count_bytes)

    return list(parse_undo_data(read, size_bytes=len(data), key_range=PREFIX, count=len(ENTRIES)))


def test_every_truncation_is_rejected() -> None:
    data = encode(ENTRIES)
    assert parse(data) == ENTRIES

    for size_bytes in range(len(data)):
        with pytest.raises(ValueError, match="truncated"):
            parse(data[:size_bytes])


def test_mutated_data_is_rejected_or_has_sorted_keys_inside_the_range() -> None:
    generator = random.Random(1)
    accepted_count = 0
    for _ in range(10_000):
        data = bytearray(encode(ENTRIES))
        for _ in range(generator.randint(1, 3)):
            start = generator.randrange(len(data) + 1)
            length = generator.choice((1, 1, 4, 40))
            data[start : start + length] = generator.choice(
                (b"", b"\xff" * 4, bytes(length), generator.randbytes(length))
            )
        try:
            entries = parse(bytes(data))
        except ValueError:
            continue
        accepted_count += 1
        keys = [entry.key for entry in entries]
        assert keys == sorted({key for key in keys if key in PREFIX})
        assert encode(entries) == data
    assert 0 < accepted_count < 10_000
