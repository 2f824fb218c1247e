"""Writes a change log for a fake database without running the operator's recorder."""

from __future__ import annotations

from dataclasses import replace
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
    """A recording that starts at the snapshot `base`. `revision` is the last revision that it received."""

    def __init__(
        self, archive: Archive, base: Snapshot, database: EtcdDatabase, *, encoder: Encoder | None = None
    ) -> None:
        self.revision = revision_of(base)
        self._archive = archive
        self._recording_id = base.id
        self._database = database
        self._encoder = encoder or FakeEncoder()
        self._since = base.taken_at
        self._last: PreviousSegment | None = None
        self._start_segment()

    def receive_changes(self, *, at: datetime) -> int:
        """Receive the database's new revisions with the timestamp `at`, and return the last revision."""
        new_records = [record for record in self._database.records if record.main > self.revision]
        for revision, records in groupby(new_records, key=lambda record: record.main):
            events = [record.event for record in records]
            self._writer.add_revision(events, received_ms=int(at.timestamp() * 1000))
            self.revision = revision
        return self.revision

    def store(self, *, until: datetime, current_at: datetime | None = None) -> Segment:
        """Store the changes received since the previous call as one segment, which may be empty."""
        changes = self._writer.changes
        payload = self._writer.payload()
        batch = RecordedBatch(self._first, self.revision, self._since, until, changes, payload, "cdf818194e3a8c32")
        batch = replace(batch, current_at=current_at)
        segment, self._last = store_segment(
            self._archive, self._recording_id, batch, encoder=self._encoder, previous=self._last
        )
        self._since = until
        self._start_segment()
        return segment

    def _start_segment(self) -> None:
        self._first = self.revision + 1
        self._writer = PayloadWriter()
