"""Reads from the recovery journals which restores and rebuilds were started, and how they ended.

Only the plan and the last entry of each journal are fetched. They are parsed with partial models, because loading the
complete ones would slow down every command that lists snapshots.
"""

from __future__ import annotations

import re
from datetime import datetime
from functools import partial

from pydantic import AwareDatetime

from etcd_dr.domain.layout import format_compact_time, parse_compact_time
from etcd_dr.domain.records import StoredRecord
from etcd_dr.domain.snapshots.recovery_facts import HISTORY_PROTECTION, RecordedRecovery, RecoveryEnd
from etcd_dr.errors import ManifestInvalid, StoreError, StoreUnreachable
from etcd_dr.workflows.archive import Archive, RecordReader

_DATED_ID = re.compile(r"\d{8}T\d{6}Z[\w-]{0,64}", re.ASCII)
_TIME_LENGTH = len("20260820T030000Z")
_MAX_RECOVERIES = 50
_MAX_RECORD_BYTES = 32 << 20
_ENDS = {"aborted": RecoveryEnd.ABORTED, "finished": RecoveryEnd.FINISHED}


class _PlannedSource(StoredRecord):
    kind: str
    name: str
    revision: int | None = None


class _PlannedCluster(StoredRecord):
    cluster_id: str


class _PlannedUndo(StoredRecord):
    continues: str = ""


class _PlanExcerpt(StoredRecord):
    undo: _PlannedUndo | None = None
    source: _PlannedSource | None = None
    expected: _PlannedCluster | None = None

    def if_untrusted(self) -> _PlanExcerpt:
        """An untrusted plan only keeps its snapshot."""
        return _PlanExcerpt(source=self.source)


class _EntryExcerpt(StoredRecord):
    kind: str
    at: AwareDatetime


def read_recorded_recoveries(records: RecordReader, *, newest_at: datetime) -> tuple[RecordedRecovery, ...]:
    """Return the recoveries that still matter for a store whose newest snapshot has this time, oldest first.

    Raises StoreUnreachable. Other errors are ignored, because credentials may grant access only to the snapshots.
    """
    archive = records.archive
    try:
        names = filter(_DATED_ID.fullmatch, archive.store.list_folders(archive.layout.recoveries))
        recent = sorted(name for name in names if name >= format_compact_time(newest_at - HISTORY_PROTECTION))
    except StoreUnreachable:
        raise
    except StoreError:
        return ()
    if not archive.store.signatures.are_required:  # Otherwise, forged recoveries could displace the genuine ones.
        recent = recent[-_MAX_RECOVERIES:]
    return tuple(filter(None, records.read_all(partial(_try_read, archive), recent)))


def is_last_entry(archive: Archive, key: str) -> bool:
    """Return whether a journal entry claims to end its recovery. Raises StoreError or ManifestInvalid."""
    return archive.read(_EntryExcerpt, key, limit_bytes=_MAX_RECORD_BYTES).unverified.kind in _ENDS


def _try_read(archive: Archive, recovery_id: str) -> RecordedRecovery | None:
    ended = archive.cache.ended_recoveries
    if recovery_id in ended:
        return ended[recovery_id]
    folder = f"{archive.layout.recoveries}{recovery_id}/"
    try:
        entry_keys = sorted(stored.key for stored in archive.store.list(f"{folder}journal/"))
        if not entry_keys:
            return None
        loaded = archive.read(_PlanExcerpt, f"{folder}plan.json", limit_bytes=_MAX_RECORD_BYTES)
        plan = loaded.record
        # A forged entry must not hide how a recovery ended.
        entries = (archive.read(_EntryExcerpt, key, limit_bytes=_MAX_RECORD_BYTES) for key in reversed(entry_keys))
        entry = (
            next(filter(None, (entry.record for entry in entries)), None) if loaded.signature.is_acceptable else None
        )
        changed_at = entry.at if entry is not None else parse_compact_time(recovery_id[:_TIME_LENGTH])
    except StoreUnreachable:
        raise
    except (StoreError, ManifestInvalid, ValueError):
        return None
    end = _ENDS.get(entry.kind, RecoveryEnd.UNFINISHED) if entry is not None else RecoveryEnd.UNFINISHED
    recovery = None
    if plan is not None and plan.source is not None:
        snapshot_id = plan.source.name if plan.source.kind == "snapshot" else ""
        if plan.undo is not None and plan.undo.continues:  # The source can be old data, which is not in the store.
            snapshot_id = plan.undo.continues
        recovery = RecordedRecovery(
            recovery_id,
            end,
            min(changed_at, archive.context.clock.now()),
            snapshot_id=snapshot_id,
            cluster_id=plan.expected.cluster_id if plan.expected is not None else "",
            is_trusted=entry is not None,
            revision=plan.source.revision,
        )
    if end is not RecoveryEnd.UNFINISHED:
        ended[recovery_id] = recovery
    return recovery
