"""Finds deleted objects in the listings of all versions and of soft-deleted objects."""

from __future__ import annotations

from collections.abc import Iterable

from google.cloud.storage import Blob

from etcd_dr.adapters.stores.object_keys import is_valid_key
from etcd_dr.domain.snapshots.hidden import HiddenObject


def parse_hidden_objects(blobs: Iterable[Blob]) -> list[HiddenObject]:
    """Return the newest generation of each object that has no live generation, in key order."""
    live_keys = set()
    newest: dict[str, HiddenObject] = {}
    for blob in blobs:
        deleted_at = blob.time_deleted or blob.soft_delete_time
        if deleted_at is None:
            live_keys.add(blob.name)
        elif blob.name not in newest or blob.generation > int(newest[blob.name].version_id):
            newest[blob.name] = HiddenObject(
                key=blob.name,
                size_bytes=blob.size or 0,
                version_id=str(blob.generation),
                modified_at=blob.time_created,
                hidden_at=deleted_at,
                is_soft_deleted=blob.soft_delete_time is not None,
            )
    return [newest[key] for key in sorted(newest.keys() - live_keys) if is_valid_key(key)]
