"""Streams every version of every key in a database file."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from etcd_dr.boltdb.peek import records_backwards, revision_of
from etcd_dr.boltdb.source import open_source
from etcd_dr.domain.database import KeyVersion

_REVISION_BYTES = 17  # A tombstone has one more byte.


def iter_all_versions(path: Path) -> Iterator[KeyVersion]:
    """Yield the writes and deletions in an intact database, newest first, including those that survived compaction."""
    for revision_key, record in iter_records_backwards(path):
        if record:  # A revision bump writes an empty record.
            deleted_at = revision_of(revision_key) if len(revision_key) > _REVISION_BYTES else None
            yield KeyVersion.parse(record, deleted_at=deleted_at)


def iter_records_backwards(path: Path) -> Iterator[tuple[bytes, memoryview]]:
    """Yield the revision keys and encoded records of an intact database, newest first, without mapping its pages."""
    with open_source(path) as source:

        def read_at(offset: int, count: int) -> bytes:
            return source.read([offset], [max(0, min(count, source.data_size - offset))])[0]

        yield from records_backwards(read_at)
