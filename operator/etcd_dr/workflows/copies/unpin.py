"""Removes a pin from all of a cluster's stores."""

from __future__ import annotations

from collections.abc import Sequence

from etcd_dr.domain.layout import SnapshotId
from etcd_dr.errors import Busy, EtcdDrError, StoreError
from etcd_dr.workflows.archive import Archive
from etcd_dr.workflows.snapshots.pin_records import is_pinned, remove_pin

_MAX_PASSES = 5


def unpin_everywhere(archives: Sequence[Archive], snapshot_id: SnapshotId) -> dict[str, EtcdDrError]:
    """Remove a snapshot's pin from each store, and return the errors by store name.

    A concurrent copy run can copy the pin back between two deletions, so the stores are checked again until none has
    the pin. No manifest is required, because a copy that is in progress may already include the pin.
    """
    errors: dict[str, EtcdDrError] = {}
    for _ in range(_MAX_PASSES):
        unpinned = []
        for archive in archives:
            try:
                if archive.name not in errors and is_pinned(archive, snapshot_id):
                    remove_pin(archive, snapshot_id, supersedes_locked=True)
                    archive.emit("snapshot.unpinned", snapshot_id=str(snapshot_id))
                    unpinned.append(archive.name)
            except StoreError as error:
                errors[archive.name] = error
        if not unpinned:
            return errors
    return errors | dict.fromkeys(unpinned, Busy("the pin reappeared each time that it was removed"))
