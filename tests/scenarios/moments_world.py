"""A cluster whose changes are recorded: a snapshot, and behind it a key that is written and deleted.

world = RecordedWorld(tmp_path)
cli("snapshot", "fetch", "--at-revision", world.written, "--store", world.keep_in(tmp_path / "kept"))
"""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

from etcd_dr.adapters.codec import EnvelopeDecoder, EnvelopeEncoder
from etcd_dr.adapters.local_files import PartFiles
from etcd_dr.domain.changes.choosing import select_moment
from etcd_dr.domain.snapshots.selection import AtRevision, AtTime
from etcd_dr.workflows.changes.build import BuiltMoment, fetch_moment
from etcd_dr.workflows.changes.read import read_change_log
from fakes.changes import RecordedLog
from scenarios.world import World

SECOND = timedelta(seconds=1)


class RecordedWorld(World):
    """A snapshot, and behind it two segments: a key written, then deleted. `leases` keys of the snapshot have one each."""

    def __init__(self, directory: Path, *, leases: int = 0) -> None:
        super().__init__(directory)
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

    def build(self, selector: AtTime | AtRevision, destination: Path) -> BuiltMoment:
        found = select_moment(self.catalogue, read_change_log(self.archive), selector)
        return fetch_moment(
            found.moment, destination, archive=self.archive, decoder=self.decoder, files=PartFiles(), overwrite=True
        )

    def keep_in(self, directory: Path) -> str:
        """Put all that is stored into a directory, as a command reads it, and return that."""
        for key in self.store.keys:
            file = directory / key.removeprefix(f"{self.layout.prefix}/")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(self.store.get(key, limit_bytes=1 << 30))
        return str(directory)
