"""Read and write `upkeep.json`, and wait for the defragmentation that it tells of."""

from __future__ import annotations

from contextlib import suppress

from etcd_dr.domain.defragmentation import UpkeepRecord
from etcd_dr.domain.records import canonical_json, parse_record
from etcd_dr.errors import ManifestInvalid, ManifestVersionUnknown, ObjectMissing, StoreError
from etcd_dr.ports.context import Pause
from etcd_dr.workflows.archive import Archive

_MAX_BYTES = 64 << 10
_LOOK_AGAIN_SECONDS = 1.0


def read_upkeep(archive: Archive) -> UpkeepRecord:
    """Return the record; an empty one where there is none, or it does not parse. Raises StoreError, ManifestVersionUnknown."""
    store = archive.store
    key = archive.layout.upkeep
    try:
        return parse_record(UpkeepRecord, store.get(key, limit_bytes=_MAX_BYTES), subject=store.url(key))
    except ManifestVersionUnknown:
        raise
    except (ObjectMissing, ManifestInvalid):
        return UpkeepRecord()


def look_at_upkeep(archive: Archive) -> UpkeepRecord:
    """Return the record for work that goes on without it: an empty one where it cannot be read."""
    with suppress(StoreError, ManifestVersionUnknown):
        return read_upkeep(archive)
    return UpkeepRecord()


def write_upkeep(archive: Archive, record: UpkeepRecord) -> None:
    """Raises StoreError."""
    archive.store.put(archive.layout.upkeep, canonical_json(record), if_absent=False)


def await_defragmentation(archive: Archive, pause: Pause) -> bool:
    """Return when the member that is being defragmented is done, or its time is over, and whether there was one.

    One member is waited for, never the next: no snapshot or recovery is lost to upkeep. Raises Cancelled.
    """
    clock = archive.context.clock
    running = look_at_upkeep(archive).running(clock.now())
    if running is None:
        return False
    archive.emit("defragmentation.awaited", level="warning", member=running.member, by=running.by)
    while True:
        pause(_LOOK_AGAIN_SECONDS)
        if look_at_upkeep(archive).running(clock.now()) != running:
            return True
