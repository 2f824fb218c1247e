"""A fake cluster with a snapshot and a short change log, for point-in-time recovery tests."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import Any

from builders.command_line import CommandLine, CommandResult
from builders.environment import FakeEnvironment
from etcd_dr.adapters.codec.envelope import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.domain.changes.change_log import RestorePoint, Segment
from etcd_dr.domain.changes.selection import select_restore_point
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime
from etcd_dr.workflows.changes.build import RestorePointFile, fetch_restore_point
from etcd_dr.workflows.changes.read import read_change_log
from fakes.changes import RecordedLog

SECOND = timedelta(seconds=1)


class RecordedCluster:
    """Stores the snapshot `base` and two change log segments of ten seconds each.

    A key is written 5 seconds after the snapshot and deleted 15 seconds after it. The snapshot contains `leases`
    leases, each with one key.
    """

    def __init__(self, directory: Path, *, leases: int = 0) -> None:
        env = FakeEnvironment(directory, keys=200)
        env.database.leases = tuple(range(1, leases + 1))
        for lease in env.database.leases:
            env.database.put(b"/registry/events/shop/%03d" % lease, b"x", lease=lease)
        env.set_database(env.database)
        env.encoder = EnvelopeEncoder(zstd_level=1, threads=0, recipients=())
        env.decoder = EnvelopeDecoder()
        self.env = env
        self.base = env.take_snapshot().snapshot
        self.log = RecordedLog(env.archive, self.base, env.database, encoder=env.encoder)

        self.write_revision = env.database.put(b"/registry/configmaps/shop/settings", b"original")
        self.written_at = self.base.taken_at + 5 * SECOND
        self.log.receive_changes(at=self.written_at)
        self.log.store(until=self.base.taken_at + 10 * SECOND)
        self.database_before_deletion = env.database.to_bytes()

        self.delete_revision = env.database.delete(b"/registry/configmaps/shop/settings")
        self.log.receive_changes(at=self.base.taken_at + 15 * SECOND)
        self.log.store(until=self.base.taken_at + 20 * SECOND)

    @property
    def segments(self) -> tuple[Segment, ...]:
        return read_change_log(self.env.archive).spans[0].segments

    def key(self, segment: Segment) -> str:
        return segment.key(self.env.layout)

    def restore_point(self, selector: AtTime | AtRevision) -> RestorePoint:
        return select_restore_point(self.env.catalog, read_change_log(self.env.archive), selector).restore_point

    def build(self, point: RestorePoint, **options: Any) -> RestorePointFile:
        """Write the restore point to `restore-point.db`. `options` are passed to `fetch_restore_point`."""
        file = self.env.directory / "restore-point.db"
        return fetch_restore_point(
            point, file, archive=self.env.archive, decoder=self.env.decoder, files=AtomicFileSink(), **options
        )

    def run(self, *arguments: object) -> CommandResult:
        """Run a CLI command against a copy of the current contents of the store."""
        store = self.export_store(self.env.directory / "exported")
        return CommandLine(self.env.directory, {"KUBECONFIG": "/nonexistent"})(*arguments, "--store", store)

    def export_store(self, directory: Path) -> str:
        """Copy the fake store into a directory store, and return its path."""
        for key in self.env.store.keys:
            file = directory / key.removeprefix(f"{self.env.layout.prefix}/")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(self.env.store.get(key, limit_bytes=1 << 30))
        return str(directory)
