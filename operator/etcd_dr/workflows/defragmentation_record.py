"""Read and write the maintenance record (`upkeep.json`), and wait for defragmentation to finish."""

from __future__ import annotations

from contextlib import suppress

from etcd_dr.domain.defragmentation import MaintenanceRecord
from etcd_dr.domain.records import canonical_json
from etcd_dr.errors import ManifestInvalid, ManifestVersionUnknown, ObjectMissing, StoreError
from etcd_dr.ports.context import Pause
from etcd_dr.workflows.archive import Archive

_MAX_BYTES = 64 << 10
_POLL_INTERVAL_SECONDS = 1.0


def read_maintenance_record(archive: Archive) -> MaintenanceRecord:
    """Return the maintenance record, or an empty record if it is missing or invalid.

    Raises StoreError or ManifestVersionUnknown.
    """
    try:
        return archive.read(MaintenanceRecord, archive.layout.maintenance, limit_bytes=_MAX_BYTES).unverified
    except ManifestVersionUnknown:
        raise
    except (ObjectMissing, ManifestInvalid):
        return MaintenanceRecord()


def try_read_maintenance_record(archive: Archive) -> MaintenanceRecord:
    with suppress(StoreError, ManifestVersionUnknown):
        return read_maintenance_record(archive)
    return MaintenanceRecord()


def write_maintenance_record(archive: Archive, record: MaintenanceRecord) -> None:
    archive.store.put(archive.layout.maintenance, canonical_json(record), if_absent=False)


def await_defragmentation(archive: Archive, pause: Pause) -> bool:
    """Wait for a running defragmentation to finish or expire. Return whether one was running.

    The wait covers only the member that is being defragmented now, so a series of defragmentations cannot delay a
    snapshot or recovery indefinitely. Raises Cancelled if the wait is interrupted.
    """
    clock = archive.context.clock
    running = try_read_maintenance_record(archive).running(clock.now())
    if running is None:
        return False
    archive.emit("defragmentation.awaited", level="warning", member=running.member, by=running.by)
    while True:
        pause(_POLL_INTERVAL_SECONDS)
        if try_read_maintenance_record(archive).running(clock.now()) != running:
            return True
