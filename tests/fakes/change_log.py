"""A log of changes as the store lists it, and how its recording stands, for tests that judge it: no payload, names alone.

base = snapshot("2026-08-20 03:00")
log = ChangeLog.of([segment(base, until="2026-08-20 03:30")])
known = changes_known(log, base, now="2026-08-20 03:30:08")
"""

from __future__ import annotations

from datetime import datetime

from etcd_dr.domain.changes.change_log import ChangeLog, Segment, SegmentName
from etcd_dr.domain.changes.recording import ChangeLogStatus, RecordingSettings, RecordingState, change_log_status
from etcd_dr.domain.snapshots.manifest import ComparedChanges, LatePeriod
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from fakes.catalog import catalog_of, moment

RECORDS = RecordingSettings(is_enabled=True)


def segment(base: Snapshot, *, until: str | datetime, since: str | datetime | None = None) -> Segment:
    """Return one segment of the recording behind a snapshot, with a revision each second, as the snapshots of tests have."""
    begin, end = moment(since) if since is not None else base.taken_at, moment(until)
    first = revision_of(base) + 1 + int((begin - base.taken_at).total_seconds())
    last = revision_of(base) + int((end - base.taken_at).total_seconds())
    return Segment(base.id, SegmentName(first, last, begin, end), 1000)


def compared(
    plain: Snapshot,
    base: Snapshot,
    *,
    agrees: bool = True,
    stretch: Snapshot | None = None,
    late: tuple[LatePeriod, ...] = (),
) -> Snapshot:
    """Return the snapshot as one that was compared with the log behind `base`. `stretch`: where that log began, unless there."""
    detail = "" if agrees else "1 record is missing in the log"
    behind = {"stretch": str((stretch or base).id), "after": revision_of(base)}
    changes = ComparedChanges(**behind, records=9, agrees=agrees, detail=detail, late=late)
    return plain.with_records(manifest=plain.manifest.replace(changes=changes))


def changes_known(
    log: ChangeLog,
    *snapshots: Snapshot,
    now: str | datetime,
    recording: RecordingState | None = None,
    terms: RecordingSettings = RECORDS,
) -> ChangeLogStatus:
    """Return what is known of a log that was listed just now."""
    at = moment(now)
    known = change_log_status(log, catalog_of(*snapshots), terms, observed_at=at, now=at, recording=recording)
    assert known is not None
    return known
