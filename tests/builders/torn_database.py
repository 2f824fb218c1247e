"""Damages the last transaction of a database file, without using the reader under test."""

from __future__ import annotations

import struct
from pathlib import Path

_PAGE_BYTES = 4096
_ROOT_OFFSET = 32
_TRANSACTION_OFFSET = 64


def zero_newest_root_page(database: Path) -> None:
    """Leave the newest meta page valid, and zero the root page that it refers to."""
    with database.open("r+b") as file:
        metas = [file.read(_PAGE_BYTES), file.read(_PAGE_BYTES)]
        newest = max(metas, key=lambda page: struct.unpack_from("<Q", page, _TRANSACTION_OFFSET))
        (root,) = struct.unpack_from("<Q", newest, _ROOT_OFFSET)
        file.seek(root * _PAGE_BYTES)
        file.write(bytes(_PAGE_BYTES))
