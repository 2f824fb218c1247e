"""Builds the files of a stopped member from a list of requests. A real etcd creates the database from them."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from etcd_dr import boltdb
from etcd_dr.adapters.context import CancellationSwitch
from etcd_dr.adapters.etcd_programs import InstalledPrograms
from etcd_dr.adapters.log_replayer import EtcdLogReplayer
from etcd_dr.adapters.restorer import EtcdutlRestorer
from etcd_dr.boltdb.extending import extend_database
from etcd_dr.boltdb.records import NewRecords
from etcd_dr.boltdb.transactions import truncate_after_pages
from etcd_dr.domain.database import KeyVersion
from etcd_dr.domain.etcd_version import EtcdVersion
from etcd_dr.workflows.wal_replay.member_state import (
    MemberFileAccess,
    MemberState,
    OtherEvidence,
    StoredBase,
    build_member_state,
)
from fakes.context import fake_context
from fakes.member_log import MemberLogFile, Request, bytes_field, varint_field

PAGE_BYTES = 4096
_NEWER_THAN_ANY_AUTH_REVISION = 1000


class CountingReplayer(EtcdLogReplayer):
    def __init__(self, *directories: Path) -> None:
        programs = InstalledPrograms(directories)
        super().__init__(programs, EtcdutlRestorer(programs))
        self.count = 0

    def replay(self, *arguments: Any, **options: Any) -> Path:
        self.count += 1
        return super().replay(*arguments, **options)


def encode(requests: Iterable[Request], *, user: bytes = b"") -> list[bytes]:
    header = varint_field(1, 5)
    if user:
        header += bytes_field(2, user) + varint_field(3, _NEWER_THAN_ANY_AUTH_REVISION)
    return [bytes_field(*request) + bytes_field(100, header) for request in requests]


def values_of(state: MemberState) -> dict[bytes, bytes | None]:
    assert state.path is not None, state.replay
    return {key: KeyVersion.parse(record).value for key, record in boltdb.living_records(state.path)}


@dataclass
class StoppedMember:
    """The entry at index N has the request number N - 1."""

    directory: Path
    replayer: CountingReplayer
    database: bytearray = field(default_factory=bytearray)
    wal: dict[str, bytes] = field(default_factory=dict)
    snapshots: list[StoredBase] = field(default_factory=list)

    def apply(self, requests: Sequence[bytes], *, index: int | None = None) -> None:
        """Replace the database with the result of the requests. `index` is the applied index that it claims."""
        self.database = bytearray(self._create_database(requests, index or len(requests)).read_bytes())

    def log(self, requests: Sequence[bytes], *, purged: int = 0) -> None:
        """Replace the WAL with the requests, except for the first `purged` ones."""
        file = MemberLogFile(first=purged + 1, sequence=int(purged > 0))
        for request in requests[purged:]:
            file.entry(request)
        self.wal = {file.name: file.committed_bytes()}

    def store_snapshot(self, requests: Sequence[bytes]) -> None:
        path = self._create_database(requests, len(requests))
        revision = boltdb.hash_kv(path).revision
        snapshot = StoredBase("stored", len(requests), lambda copy: shutil.copy(path, copy), True, revision)
        self.snapshots.insert(0, snapshot)

    def overwrite_page_in(self, value: bytes, filler: bytes) -> None:
        """Overwrite a page of the database that lies entirely inside a value."""
        start = (self.database.index(value) // PAGE_BYTES + 1) * PAGE_BYTES
        self.database[start : start + PAGE_BYTES] = filler * PAGE_BYTES

    def build_state(self, *, version: str = "", replayer: CountingReplayer | None = None) -> MemberState:
        self.replayer.count = 0
        files = MemberFileAccess(
            lambda path: path.write_bytes(self.database),
            list(self.wal),
            lambda name: [self.wal[name]],
            EtcdVersion.parse(version),
        )
        dependencies = SimpleNamespace(context=fake_context(), replayer=replayer or self.replayer)
        directory = Path(tempfile.mkdtemp(dir=self.directory))
        evidence = OtherEvidence(snapshots=self.snapshots)
        return build_member_state(files, evidence, directory=directory, dependencies=dependencies)

    def _create_database(self, requests: Sequence[bytes], index: int) -> Path:
        directory = Path(tempfile.mkdtemp(dir=self.directory)) / "replay"
        path = self.replayer.replay(None, requests, directory=directory, server=None, cancellation=CancellationSwitch())
        truncate_after_pages(path)
        meta = dict(boltdb.iter_records(path, b"meta")) | {b"consistent_index": index.to_bytes(8)}
        with NewRecords(directory) as no_records:
            extend_database(path, no_records, buckets={b"meta": meta})
        database = path.rename(directory.with_name("db"))
        shutil.rmtree(directory)
        return database
