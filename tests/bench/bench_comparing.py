"""What it costs to compare a snapshot with the log of changes that leads to it, beside examining the snapshot.

A database of so many old records of 1.1 KB, and behind them changes of half a KB that were recorded. Both are done in this process as a
snapshot does them; seconds are processor time, because other work on the machine does not count.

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
from fakes.stored_changes import changes_of

AT_ONCE = 10_000
OLD_BYTES, CHANGE_BYTES = 1024, 535


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--old", type=int, default=800_000)
    parser.add_argument("--changes", type=int, default=300_000)
    parser.add_argument("--smallest", action="store_true", help="a tiny file, to see that all of it runs")
    options = parser.parse_args()
    old, changes = (1000, 1000) if options.smallest else (options.old, options.changes)
    with tempfile.TemporaryDirectory() as directory:
        plain = Path(directory) / "snapshot.db"
        begun = EtcdDatabase.of_keys(100)
        plain.write_bytes(begun.to_bytes())
        after = begun.revision + old
        digests, spent = ChangeDigests(Path(directory)), 0.0
        digests.reset(snapshot("2026-08-20").id, after=after)
        with NewRecords(Path(directory)) as records:
            for part in _parts(begun.revision + 1, old, OLD_BYTES):
                records.add(changes_of(part))
            for part in _parts(after + 1, changes, CHANGE_BYTES):
                first, payload = _segment(part)
                at = time.process_time()
                digests.add_payload(payload, first)
                spent += time.process_time() - at
                records.add(changes_of(part))
            records.seal()
            extend_database(plain, records)

        at = time.process_time()
        status = boltdb.examine(plain, with_hash_kv=True, workers=1).status
        examined = time.process_time()
        assert status is not None
        compared = digests.compare(plain, status)
        ended = time.process_time()
        assert compared is not None
        assert (compared.agrees, compared.records) == (True, changes)
        print(f"{plain.stat().st_size / 1e6:.0f} MB, {changes} changes")
        print(f"examining    {examined - at:.2f} s")
        print(f"comparing    {ended - examined:.2f} s")
        print(f"remembering  {1e6 * spent / changes:.2f} ms for a thousand changes")


def _parts(first: int, count: int, size_bytes: int) -> Iterator[list[tuple[bytes, bytes]]]:
    """Yield places and records, some thousands at a time."""
    for begin in range(first, first + count, AT_ONCE):
        part = []
        for revision in range(begin, min(begin + AT_ONCE, first + count)):
            key = b"/registry/pods/namespace-%03d/pod-%08d" % (revision % 200, revision)
            numbers = encode_field(2, revision) + encode_field(3, revision) + encode_field(4, 1)
            record = encode_field(1, key) + numbers + encode_field(5, os.urandom(size_bytes))
            part.append((revision_key(revision), record))
        yield part


def _segment(records: list[tuple[bytes, bytes]]) -> tuple[int, bytes]:
    writer, first = PayloadWriter(), int.from_bytes(records[0][0][:8])
    for _, record in records:
        writer.add_revision([encode_field(2, record)], received_ms=1)
    return first, writer.payload()


if __name__ == "__main__":
    main()
