"""A cluster whose changes are recorded: a snapshot, and behind it a key that is written and deleted.

world = RecordedWorld(tmp_path)
world.run("snapshot", "status", "--at-revision", world.written)
"""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path
from typing import Any

from builders.command_line import CommandLine, Done
from builders.environment import FakeEnvironment
from etcd_dr.adapters.codec import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.adapters.local_files import AtomicFileSink
from etcd_dr.domain.changes.change_log import RestorePoint, Segment
from etcd_dr.domain.changes.selection import select_restore_point
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime
from etcd_dr.workflows.changes.build import RestorePointFile, fetch_restore_point
from etcd_dr.workflows.changes.read import read_change_log
from fakes.changes import RecordedLog

SECOND = timedelta(seconds=1)


class RecordedWorld(FakeEnvironment):
    """A snapshot, and behind it two segments: a key written, then deleted. `leases` of its keys have one each."""

    def __init__(self, directory: Path, *, leases: int = 0) -> None:
        super().__init__(directory, keys=200)
        self.database.leases = tuple(range(1, leases + 1))
        for lease in self.database.leases:
            self.database.put(b"/registry/events/shop/%03d" % lease, b"x", lease=lease)
        self.share(self.database)
        self.encoder = EnvelopeEncoder(zstd_level=1, threads=0, recipients=())
        self.decoder = EnvelopeDecoder()
        self.base = self.take().snapshot
        self.log = RecordedLog(self.archive, self.base, self.database, encoder=self.encoder)
        self.written = self.database.put(b"/registry/configmaps/shop/settings", b"as it was")
        self.written_at = self.base.taken_at + 5 * SECOND
        self.log.follow(at=self.written_at)
        self.log.store(until=self.base.taken_at + 10 * SECOND)
        self.state_then = self.database.to_bytes()
        self.deleted = self.database.delete(b"/registry/configmaps/shop/settings")
        self.log.follow(at=self.base.taken_at + 15 * SECOND)
        self.log.store(until=self.base.taken_at + 20 * SECOND)

    @property
    def segments(self) -> tuple[Segment, ...]:
        return read_change_log(self.archive).spans[0].segments

    def key(self, segment: Segment) -> str:
        return f"{self.layout.recording(segment.recording_id)}{segment.name}"

    def moment(self, selector: AtTime | AtRevision) -> RestorePoint:
        return select_restore_point(self.catalog, read_change_log(self.archive), selector).restore_point

    def build(self, moment: RestorePoint, **options: Any) -> RestorePointFile:
        """Build a moment as `then.db`."""
        file = self.directory / "then.db"
        return fetch_restore_point(
            moment, file, archive=self.archive, decoder=self.decoder, files=AtomicFileSink(), **options
        )

    def run(self, *words: object) -> Done:
        """Run a command on what is stored by now."""
        store = self.keep_in(self.directory / "kept")
        return CommandLine(self.directory, {"KUBECONFIG": "/nonexistent"})(*words, "--store", store)

    def keep_in(self, directory: Path) -> str:
        """Put all that is stored into a directory, as a command reads it, and return that."""
        for key in self.store.keys:
            file = directory / key.removeprefix(f"{self.layout.prefix}/")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(self.store.get(key, limit_bytes=1 << 30))
        return str(directory)
