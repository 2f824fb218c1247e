"""Damages the last transaction of a database file, without using the reader under test."""

from __future__ import annotations

import struct
from pathlib import Path

from fakes.bolt_file import fnv1a

_PAGE_BYTES = 4096
_ROOT_OFFSET = 32
_HIGH_WATER_OFFSET = 56
_TRANSACTION_OFFSET = 64
_CHECKSUM_OFFSET = 72


def zero_newest_root_page(database: Path) -> None:
    """Leave the newest meta page valid, and zero the root page that it refers to."""
    with database.open("r+b") as file:
        metas = [file.read(_PAGE_BYTES), file.read(_PAGE_BYTES)]
        newest = max(metas, key=lambda page: struct.unpack_from("<Q", page, _TRANSACTION_OFFSET))
        (root,) = struct.unpack_from("<Q", newest, _ROOT_OFFSET)
        file.seek(root * _PAGE_BYTES)
        file.write(bytes(_PAGE_BYTES))


def with_high_water(content: bytes, page_count: int) -> bytes:
    """Return a database whose meta pages state a page count. Without a stored freelist, additional pages are free."""
    changed = bytearray(content)
    for start in (0, _PAGE_BYTES):
        struct.pack_into("<Q", changed, start + _HIGH_WATER_OFFSET, page_count)
        struct.pack_into("<Q", changed, start + _CHECKSUM_OFFSET, fnv1a(changed[start + 16 : start + _CHECKSUM_OFFSET]))
    return bytes(changed)
