"""Measures the cost of comparing a snapshot with the change log, next to the cost of examining the snapshot.

The database has old 1.1 KB records followed by recorded 0.5 KB changes. Both operations run in this process, as they do
while a snapshot is taken. The output shows CPU time, which excludes other work on the machine.

    PYTHONPATH=tests:. .venv/bin/python tests/bench/bench_comparing.py [--old 800000] [--changes 300000] [--smallest]
"""

from __future__ import annotations

import argparse
import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from etcd_dr import boltdb
from etcd_dr.boltdb.extending import extend_database
from etcd_dr.boltdb.records import NewRecords
from etcd_dr.domain.changes.payload import PayloadWriter, revision_key
from etcd_dr.domain.protobuf import encode_field
from etcd_dr.workflows.changes.compare import ChangeDigests
from fakes.catalog import snapshot
from fakes.etcd_database import EtcdDatabase
from fakes.stored_changes import make_change_batch

BATCH_SIZE = 10_000
OLD_BYTES = 1024
CHANGE_BYTES = 535


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--old", type=int, default=800_000)
    parser.add_argument("--changes", type=int, default=300_000)
    parser.add_argument("--smallest", action="store_true", help="run with a tiny database as a smoke test")
    options = parser.parse_args()
    old = 1000 if options.smallest else options.old
    changes = 1000 if options.smallest else options.changes
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "snapshot.db"
        database = EtcdDatabase.with_keys(100)
        path.write_bytes(database.to_bytes())
        after = database.revision + old
        digests = ChangeDigests(Path(directory))
        digest_seconds = 0.0
        digests.reset(snapshot("2026-08-20").id, after=after)
        with NewRecords(Path(directory)) as records:
            for batch in _batches(database.revision + 1, old, OLD_BYTES):
                records.add(make_change_batch(batch))
            for batch in _batches(after + 1, changes, CHANGE_BYTES):
                first, payload = _segment(batch)
                started = time.process_time()
                digests.add_payload(payload, first)
                digest_seconds += time.process_time() - started
                records.add(make_change_batch(batch))
            records.seal()
            extend_database(path, records)

        started = time.process_time()
        status = boltdb.examine(path, with_hash_kv=True, workers=1).status
        examined = time.process_time()
        assert status is not None
        comparison = digests.compare(path, status)
        finished = time.process_time()
        assert comparison is not None
        assert comparison.agrees is True
        assert comparison.records == changes
        print(f"{path.stat().st_size / 1e6:.0f} MB, {changes} changes")
        print(f"examining    {examined - started:.2f} s")
        print(f"comparing    {finished - examined:.2f} s")
        print(f"hashing      {1e6 * digest_seconds / changes:.2f} ms per 1,000 changes")


def _batches(first: int, count: int, size_bytes: int) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield batches of revision keys and their records."""
    for start in range(first, first + count, BATCH_SIZE):
        batch = []
        for revision in range(start, min(start + BATCH_SIZE, first + count)):
            key = b"/registry/pods/namespace-%03d/pod-%08d" % (revision % 200, revision)
            numbers = encode_field(2, revision) + encode_field(3, revision) + encode_field(4, 1)
            record = encode_field(1, key) + numbers + encode_field(5, os.urandom(size_bytes))
            batch.append((revision_key(revision), record))
        yield batch


def _segment(records: list[tuple[bytes, bytes]]) -> tuple[int, bytes]:
    writer = PayloadWriter()
    first = int.from_bytes(records[0][0][:8])
    for _, record in records:
        writer.add_revision([encode_field(2, record)], received_ms=1)
    return first, writer.payload()


if __name__ == "__main__":
    main()
