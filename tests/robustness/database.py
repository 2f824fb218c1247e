"""Reads the test's keys from an etcd database file, independently of etcd-dr's reader.

The layout is defined in bbolt's page.go and db.go, and in etcd's mvccpb/kv.proto.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from robustness.ledger import PREFIX, Data

_USED_BYTES = 1 << 21  # etcd preallocates its files, and a round writes much less than this.
_MAGIC = 0xED0CDAED
_BRANCH = 1
_LEAF = 2


@dataclass(frozen=True)
class Contents:
    revision: int
    data: Data


def read_used_part(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(_USED_BYTES)
    except FileNotFoundError:
        return b""


def read_database(content: bytes) -> Contents | None:
    """Return the current keys and the revision, or None if any bucket is unreadable."""
    try:
        buckets = read_buckets(content)
        data = {}
        revision = 1
        for record_key, record in buckets[b"key"]:
            revision = int.from_bytes(record_key[:8])
            fields = dict(protobuf_fields(record))
            if record_key[17:] == b"t":
                data.pop(fields[1], None)
            elif fields.get(1, b"").startswith(PREFIX):  # A revision bump leaves a record without a key.
                data[fields[1]] = fields[5]
    except (ValueError, LookupError, struct.error, RecursionError):
        return None
    return Contents(revision, data)


def read_compaction(content: bytes) -> bytes | None:
    """Return the encoded revision of the last compaction, or None if there was none or the file is unreadable."""
    try:
        return dict(read_buckets(content)[b"meta"]).get(b"scheduledCompactRev")
    except (ValueError, LookupError, struct.error, RecursionError):
        return None


def root_page_offset(content: bytes) -> int:
    page_size, root, _ = _read_meta(content)
    return root * page_size


def _read_meta(content: bytes) -> tuple[int, int, int]:
    """Return the page size, the root page and the number of pages of the newest transaction."""
    magic, _, page_size = struct.unpack_from("<III", content, 16)
    if magic != _MAGIC:
        raise ValueError("not a bbolt file")
    metas = [struct.unpack_from("<5Q", content, offset + 32) for offset in (0, page_size)]
    root, _, _, pages, _ = max(metas, key=lambda meta: meta[4])
    return page_size, root, pages


def read_buckets(content: bytes) -> dict[bytes, list[tuple[bytes, bytes]]]:
    """Return the records of each bucket in the newest transaction."""
    page_size, root, pages = _read_meta(content)
    if len(content) < pages * page_size:
        raise ValueError("truncated file")

    def walk(buffer: bytes, offset: int) -> Iterator[tuple[bytes, bytes]]:
        kind, count = struct.unpack_from("<HH", buffer, offset + 8)
        if kind not in (_BRANCH, _LEAF):
            raise ValueError("invalid page type")
        for element in range(offset + 16, offset + 16 + 16 * count, 16):
            if kind == _BRANCH:
                yield from walk(content, struct.unpack_from("<Q", buffer, element + 8)[0] * page_size)
            else:
                _, position, key_size, value_size = struct.unpack_from("<4I", buffer, element)
                key_end = element + position + key_size
                yield buffer[element + position : key_end], buffer[key_end : key_end + value_size]

    buckets = {}
    for name, header in walk(content, root * page_size):
        [page] = struct.unpack_from("<Q", header)
        buckets[name] = list(walk(content, page * page_size) if page else walk(header, 16))
    return buckets


def protobuf_fields(message: bytes) -> Iterator[tuple[int, Any]]:
    """Yield the numbers and values of a message's fields, which must be length-delimited or varints."""
    position = 0
    while position < len(message):
        tag = message[position]
        number = 0
        for shift in range(0, 70, 7):
            position += 1
            number |= (message[position] & 0x7F) << shift
            if message[position] < 0x80:
                break
        position += 1
        if tag & 7 == 2:
            yield tag >> 3, message[position : position + number]
            position += number
        else:
            yield tag >> 3, number
