"""Finds deleted blobs in a listing that includes previous versions and soft-deleted blobs."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import groupby

from azure.storage.blob import BlobProperties

from etcd_dr.adapters.stores.object_keys import is_valid_key
from etcd_dr.domain.snapshots.hidden import HiddenObject


def parse_hidden_objects(blobs: Iterable[BlobProperties]) -> Iterator[HiddenObject]:
    """Yield the newest version of each blob that has no current version. `blobs` must be sorted by name."""
    for key, group in groupby(blobs, key=lambda blob: blob.name):
        versions = list(group)
        if not is_valid_key(key) or any(map(_is_current, versions)):
            continue
        newest = max(versions, key=lambda blob: (blob.last_modified, blob.version_id or ""))
        yield HiddenObject(
            key=key,
            size_bytes=newest.size,
            version_id=newest.version_id or "",
            modified_at=newest.last_modified,
            # A version can be soft-deleted long after it stopped being the current version.
            hidden_at=None if newest.version_id else newest.deleted_time,
            is_soft_deleted=bool(newest.deleted),
        )


def _is_current(blob: BlobProperties) -> bool:
    # A blob that was written while versioning was disabled has no version ID.
    return not blob.deleted and bool(blob.is_current_version or not blob.version_id)
