"""Builds a member's data directory, whose write-ahead log (WAL) can be ahead of its database.

Writes go to the WAL immediately, and to the database on `flush`. `purge` replaces the WAL with an empty file, which
simulates etcd deleting old WAL files.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from etcd_dr.adapters.scratch import MemoryScratch
from etcd_dr.ports.etcd import KeyHistory
from etcd_dr.workflows.keys.data_directory import find_data_directory
from etcd_dr.workflows.keys.wal_history.opening import open_data_directory
from fakes.bolt_file import BoltFile
from fakes.context import fake_context
from fakes.etcd_history import EtcdHistory
from fakes.member_log import MemberLogFile, Request, delete, put, txn


class FakeDataDirectory:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.history = EtcdHistory()
        self.log = MemberLogFile()
        self.database = path / "member" / "snap" / "db"
        self._wal = path / "member" / "wal"
        for directory in (self.database.parent, self._wal):
            directory.mkdir(parents=True)
        self.flush()

    @property
    def log_file(self) -> Path:
        return self._wal / self.log.name

    def write(self, *operations: tuple[bytes, bytes | None]) -> int:
        """Write keys in one transaction, and return its revision. A value of None deletes the key."""
        requests: list[Request] = [delete(key) if value is None else put(key, value) for key, value in operations]
        self.log.add(txn([], requests))
        self._write_wal()
        return self.history.transact(list(operations))

    def compact(self, revision: int) -> None:
        self.history.compact(revision)
        self.flush()

    def flush(self) -> None:
        """Write all changes so far to the database file."""
        buckets = self.history.buckets()
        buckets[b"meta"][b"consistent_index"] = self.log.index.to_bytes(8)
        self.database.write_bytes(BoltFile(buckets).data)
        self._write_wal()

    def purge(self) -> None:
        self.log_file.unlink()
        self.log = self.log.next(sequence=1)
        self._write_wal()

    def _write_wal(self) -> None:
        self.log_file.write_bytes(self.log.committed_bytes())


@contextmanager
def open_key_history(
    path: Path, *, wal: Path | None = None, collect_warnings: list[str] | None = None
) -> Iterator[KeyHistory]:
    """Yield the key history that etcd-dr reads from a data directory.

    If a list is passed, it collects the warnings. Otherwise, any warning fails the test.
    """
    directory = find_data_directory(path, wal=wal)
    warnings = [] if collect_warnings is None else collect_warnings
    scratch = MemoryScratch(limit_bytes=1 << 28)
    with open_data_directory(directory, scratch=scratch, warn=warnings.append, context=fake_context()) as database:
        yield database.versions
    if collect_warnings is None:
        assert warnings == []
