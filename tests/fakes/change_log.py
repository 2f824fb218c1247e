"""Change log listings and statuses, for tests that need segment names but no payloads."""

from __future__ import annotations

from datetime import datetime

from etcd_dr.domain.changes.change_log import ChangeLog, Segment, SegmentName
from etcd_dr.domain.changes.recording import ChangeLogStatus, RecordingSettings, RecordingState, change_log_status
from etcd_dr.domain.snapshots.manifest import ComparedChanges, LatePeriod
from etcd_dr.domain.snapshots.revision_bump import revision_of
from etcd_dr.domain.snapshots.snapshot import Snapshot
from fakes.catalog import catalog_of, utc_time

RECORDING_ENABLED = RecordingSettings(is_enabled=True)


def segment(base: Snapshot, *, until: str | datetime, since: str | datetime | None = None) -> Segment:
    """Return a segment of the recording that starts at `base`. Like `fakes.catalog`, it has one revision per second."""
    start = utc_time(since) if since is not None else base.taken_at
    end = utc_time(until)
    first = revision_of(base) + 1 + int((start - base.taken_at).total_seconds())
    last = revision_of(base) + int((end - base.taken_at).total_seconds())
    return Segment(base.id, SegmentName(first, last, start, end), 1000)


def with_log_comparison(
    snapshot: Snapshot,
    base: Snapshot,
    *,
    agrees: bool = True,
    recording_base: Snapshot | None = None,
    late: tuple[LatePeriod, ...] = (),
) -> Snapshot:
    """Return a copy of the snapshot whose manifest records a comparison with the changes since `base`.

    By default, the recording also started at `base`.
    """
    detail = "" if agrees else "1 record is missing in the log"
    recording_id = str((recording_base or base).id)
    changes = ComparedChanges(
        stretch=recording_id, after=revision_of(base), records=9, agrees=agrees, detail=detail, late=late
    )
    return snapshot.with_records(manifest=snapshot.manifest.replace(changes=changes))


def make_change_log_status(
    log: ChangeLog,
    *snapshots: Snapshot,
    now: str | datetime,
    recording: RecordingState | None = None,
    settings: RecordingSettings = RECORDING_ENABLED,
) -> ChangeLogStatus:
    """Return the status of a change log that was listed at `now`."""
    at = utc_time(now)
    status = change_log_status(log, catalog_of(*snapshots), settings, observed_at=at, now=at, recording=recording)
    assert status is not None
    return status
