"""A log of changes as the operator records it, for stories that only read one: it follows a database.

database = EtcdDatabase.of_keys(100)                 # a snapshot of it is `base`
log = RecordedLog(archive, base, database)
database.put(b"/registry/configmaps/shop/a", b"...")
log.follow(at=NOON)                                  # what was written since came at noon
log.store(until=NOON + 10 * SECOND)                  # one segment
"""

from __future__ import annotations

from datetime import datetime
from itertools import groupby

from etcd_dr.domain.changes.change_log import PreviousSegment, Segment
from etcd_dr.domain.changes.payload import PayloadWriter
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from etcd_dr.ports.codec import Encoder
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.changes.store import RecordedBatch, store_segment
from fakes.codec import FakeEncoder
from fakes.etcd_database import EtcdDatabase


class RecordedLog:
    """`revision` is the last one that it has seen."""

    def __init__(
        self, archive: Archive, base: Snapshot, database: EtcdDatabase, *, encoder: Encoder | None = None
    ) -> None:
        self.revision = revision_of(base)
        self._archive, self._stretch = archive, base.id
        self._database, self._encoder = database, encoder or FakeEncoder()
        self._since = base.taken_at
        self._last: PreviousSegment | None = None
        self._begin()

    def follow(self, *, at: datetime) -> int:
        """Take in what was written to the database since the last time, and return its revision."""
        new = [record for record in self._database.records if record.main > self.revision]
        for revision, found in groupby(new, key=lambda record: record.main):
            events = [record.event for record in found]
            self._writer.add_revision(events, received_ms=int(at.timestamp() * 1000))
            self.revision = revision
        return self.revision

    def store(self, *, until: datetime) -> Segment:
        """Store what came since the last time as one segment, also where that is nothing."""
        changes, payload = self._writer.changes, self._writer.payload()
        piece = RecordedBatch(self._first, self.revision, self._since, until, changes, payload, "cdf818194e3a8c32")
        segment, self._last = store_segment(
            self._archive, self._stretch, piece, encoder=self._encoder, previous=self._last
        )
        self._since = until
        self._begin()
        return segment

    def _begin(self) -> None:
        self._first = self.revision + 1
        self._writer = PayloadWriter()
