"""Reverses a stream of changes through a scratch file, so that memory use does not depend on its length."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from datetime import UTC, datetime
from io import BytesIO
from itertools import islice

from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.keys.timeline import ObservedChange
from etcd_dr.ports.files import ScratchSpace

_BATCH_SIZE = 1000
_HEADER = struct.Struct("<7qd")
_DELETED = -1


def reverse_changes(changes: Iterator[ObservedChange], scratch: ScratchSpace) -> Iterator[ObservedChange]:
    with scratch.create(expected_bytes=0) as file:
        locations = []
        offset = 0
        while batch := list(islice(changes, _BATCH_SIZE)):
            data = b"".join(map(_encode, reversed(batch)))
            file.append(data)
            locations.append((offset, len(data)))
            offset += len(data)
        for location in reversed(locations):
            yield from _decode(file.read_at(*location))


def _encode(change: ObservedChange) -> bytes:
    version = change.version
    header = _HEADER.pack(
        len(version.key),
        _DELETED if version.value is None else len(version.value),
        version.revision,
        version.create_revision,
        version.version,
        version.lease,
        change.size_bytes,
        change.at.timestamp() if change.at else 0,
    )
    return header + version.key + (version.value or b"")


def _decode(data: bytes) -> Iterator[ObservedChange]:
    stream = BytesIO(data)
    while header := stream.read(_HEADER.size):
        key_bytes, value_bytes, revision, created, version, lease, size_bytes, timestamp = _HEADER.unpack(header)
        key = stream.read(key_bytes)
        value = None if value_bytes == _DELETED else stream.read(value_bytes)
        at = datetime.fromtimestamp(timestamp, UTC) if timestamp else None
        yield ObservedChange(KeyVersion(key, revision, value, created, version, lease), size_bytes, at)
